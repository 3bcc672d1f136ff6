//! Tests of calls that find no room in the client's output, because the server does not read.

use std::thread;
use std::time::Duration;

use crate::fake::calls::SteppedDriver;
use crate::fake::{Fake, Peer, always, changes, written};
use futures_lite::future::{block_on, poll_once};
use quorate_client::{Client, Error, ErrorKind, WriteCall};
use quorate_protocol::parse;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::Refusal;

/// The deadline of the calls that must run out of time.
const SHORT: Duration = Duration::from_millis(200);

/// Returns a client without sessions, and the other end of its connection, which reads only when the test
/// does. The client also knows the servers in `others`.
fn connected(others: &[String]) -> (Client, SteppedDriver, Peer) {
    let server = Fake::hung();
    let servers = [&server.address].into_iter().chain(others);
    let (client, driver) = SteppedDriver::of(Client::builder().servers(servers).exactly_once(false));
    let script = server.script(move |mut peer| {
        peer.pong();
        peer
    });
    driver.run(client.ping()).unwrap();
    (client, driver, script.join().unwrap())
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
fn fill_socket_and_output<'a>(client: &'a Client, driver: &SteppedDriver) -> Vec<WriteCall<'a>> {
    let mut writes = begin_large_writes(client);
    for _ in 0..5 {
        driver.step();
        poll_all(&mut writes);
    }
    writes
}

fn poll_all(writes: &mut [WriteCall<'_>]) {
    assert!(writes.iter_mut().all(|write| block_on(poll_once(write)).is_none()));
}

#[test]
fn writes_that_find_no_room_say_that_too_much_is_in_flight() {
    let (client, driver, _silent) = connected(&[]);
    let client = client.with_deadline(SHORT);
    let errors = begin_large_writes(&client).into_iter().map(|write| driver.run(write).unwrap_err());
    let unsent: Vec<_> = errors.filter(|error| error.kind() == ErrorKind::Retryable).collect();
    assert!(!unsent.is_empty() && unsent.iter().all(|error| *error == Error::InFlight), "{unsent:?}");
}

#[test]
fn a_write_that_is_polled_too_late_to_take_the_room_says_that_too_much_is_in_flight() {
    let (client, driver, _silent) = connected(&[]);
    let _writes = begin_large_writes(&client);
    let mut late = client.set("b", "1").deadline(SHORT);
    assert_eq!(block_on(poll_once(&mut late)), None);
    driver.step(); // The driver takes the output, which makes room.
    thread::sleep(SHORT);
    assert_eq!(driver.run(late), Err(Error::InFlight));
}

#[test]
fn a_watch_passes_the_writes_that_find_no_room() {
    let (client, driver, mut slow) = connected(&[]);
    let _writes = fill_socket_and_output(&client, &driver);
    thread::spawn(move || {
        while let Some(body) = slow.frame() {
            if let Ok(Request { id, operation: Operation::Watch { .. }, .. }) = parse(&body) {
                slow.answer(id, changes(10, &[]));
            }
        }
    });
    driver.run(client.watch_key(b"b").begin()).unwrap();
}

#[test]
fn a_server_that_reads_slowly_gets_the_next_call_although_one_has_found_no_room() {
    let (client, driver, mut slow) = connected(&[always(Refusal::NotLeader { leader: None }).0]);
    let patient = client.with_deadline(Duration::from_secs(3600));
    let _writes = fill_socket_and_output(&patient, &driver);
    assert_eq!(driver.run(client.set("b", "1").deadline(SHORT)), Err(Error::InFlight));
    thread::spawn(move || {
        while let Some(body) = slow.frame() {
            slow.answer(parse::<Request<'_>>(&body).unwrap().id, written(7));
        }
    });
    assert_eq!(driver.run(client.set("c", "1")).unwrap().revision(), 7);
}
