//! Tests of calls that find no room in the client's output, because the server does not read.

use std::time::Duration;

use crate::fake::calls::client;
use crate::fake::simulated::{Simulation, TIMEOUT, success};
use crate::fake::{changes, value};
use futures_lite::future::{block_on, poll_once};
use quorate_client::runtime::Timer;
use quorate_client::{Client, Error, ErrorKind, WriteCall};
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Outcome, Refusal};

/// The deadline of the calls that must run out of time.
const SHORT: Duration = Duration::from_millis(200);

/// Lets the client's driver do all that it can do at once.
const MOMENT: Duration = Duration::from_millis(1);

/// Returns a client without sessions, whose server answers one read and then reads nothing for a [`TIMEOUT`]. The client
/// also knows the servers in `others`.
fn connected(
    sim: &'static Simulation,
    others: &[String],
    answer: fn(&Request<'_>) -> Option<Outcome<'static>>,
) -> Client {
    let server = sim.script(async move |connection| {
        connection.welcome().await.answer_next(value(1, b"v")).await;
        Timer::after(TIMEOUT).await;
        connection.serve(answer).await;
    });
    let client = client([&server.address()].into_iter().chain(others));
    sim.run(client.get("a")).unwrap();
    client
}

/// Begins more writes than the buffers between client and server can hold. They fill the client's output,
/// and the rest of them wait for room.
fn begin_large_writes(client: &Client) -> Vec<WriteCall<'_>> {
    static VALUE: [u8; 1 << 20] = [0; 1 << 20];
    let mut writes: Vec<_> = (0..60).map(|_| client.set("a", VALUE.as_slice())).collect();
    poll_all(&mut writes);
    writes
}

/// Fills the socket, and then the client's output again. So the driver cannot make room any more.
fn fill_socket_and_output<'a>(client: &'a Client, sim: &Simulation) -> Vec<WriteCall<'a>> {
    let mut writes = begin_large_writes(client);
    for _ in 0..5 {
        sim.sleep(MOMENT);
        poll_all(&mut writes);
    }
    writes
}

fn poll_all(writes: &mut [WriteCall<'_>]) {
    assert!(writes.iter_mut().all(|write| block_on(poll_once(write)).is_none()));
}

#[test]
fn writes_that_find_no_room_say_that_too_much_is_in_flight() {
    let sim = Simulation::start();
    let client = connected(sim, &[], |_| None);
    let client = client.with_deadline(SHORT);
    let errors = begin_large_writes(&client).into_iter().map(|write| sim.run(write).unwrap_err());
    let unsent: Vec<_> = errors.filter(|error| error.kind() == ErrorKind::Retryable).collect();
    assert!(!unsent.is_empty() && unsent.iter().all(|error| *error == Error::InFlight), "{unsent:?}");
}

#[test]
fn a_write_that_is_polled_too_late_to_take_the_room_says_that_too_much_is_in_flight() {
    let sim = Simulation::start();
    let client = connected(sim, &[], |_| None);
    let _writes = begin_large_writes(&client);
    let mut late = client.set("b", "1").deadline(SHORT);
    assert_eq!(sim.run(poll_once(&mut late)), None);
    sim.sleep(MOMENT); // The driver takes the output, which makes room.
    sim.sleep(SHORT);
    assert_eq!(sim.run(late), Err(Error::InFlight));
}

#[test]
fn a_watch_passes_the_writes_that_find_no_room() {
    let sim = Simulation::start();
    let client = connected(sim, &[], |request| {
        matches!(request.operation, Operation::Watch { .. }).then(|| changes(10, &[]))
    });
    let _writes = fill_socket_and_output(&client, sim);
    sim.run(client.watch_key(b"b").begin()).unwrap();
}

#[test]
fn a_server_that_reads_slowly_gets_the_next_call_although_one_has_found_no_room() {
    let sim = Simulation::start();
    let client = connected(sim, &[sim.always(Refusal::NotLeader { leader: None }).address()], success);
    let patient = client.with_deadline(Duration::from_secs(3600));
    let _writes = fill_socket_and_output(&patient, sim);
    assert_eq!(sim.run(client.set("b", "1").deadline(SHORT)), Err(Error::InFlight));
    assert_eq!(sim.run(client.set("c", "1")).unwrap().revision(), 7);
}
