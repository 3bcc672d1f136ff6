//! Tests of the limit on calls in flight, and of which call gets a free slot.

use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use crate::fake::calls::{brief, client, in_time, patient};
use crate::fake::simulated::{Simulation, TIMEOUT, is_write, success};
use crate::fake::{Fake, store, written};
use futures_lite::future::{block_on, or, poll_once, zip};
use quorate_client::{Acks, Error};
use quorate_protocol::parse;
use quorate_protocol::request::{Operation, Request};

#[test]
fn calls_above_the_bound_wait_for_a_place() {
    let server = Fake::with_in_flight_max(2);
    let client = client([&server.address]);
    let mut peer = server.connected(&client); // The client learns the server's limit when it connects.
    block_on(async {
        let mut calls = Box::pin(zip(zip(client.set("a", "1"), client.set("b", "2")), client.set("c", "3")));
        assert!(poll_once(calls.as_mut()).await.is_none());
        let late = brief(&client);
        assert_eq!(late.set("d", "4").await, Err(Error::InFlight));
        let script = smol::unblock(move || {
            let (first, second) = (peer.id(), peer.id());
            peer.answer(second, written(2));
            let third = peer.id();
            peer.answer(third, written(3));
            peer.answer(first, written(1));
        });
        let (((a, b), c), ()) = zip(calls, script).await;
        assert_eq!([a, b, c].map(|written| written.unwrap().revision()), [1, 2, 3]);
    });
}

#[test]
fn a_call_that_is_not_polled_keeps_no_free_place_from_the_next() {
    let server = Fake::with_in_flight_max(1);
    let client = client([&server.address]).with_deadline(Duration::from_secs(5));
    let (polled, are_polled) = channel();
    let script = server.script(move |mut peer| {
        peer.pong();
        are_polled.recv().unwrap();
        for index in [1, 2] {
            peer.answer_next(written(index));
        }
        peer
    });
    block_on(client.ping()).unwrap();
    let mut calls = ["a", "b", "c"].map(|key| Box::pin(client.set(key, "1")));
    assert!(calls.iter_mut().all(|call| block_on(poll_once(call.as_mut())).is_none()));
    polled.send(()).unwrap();
    let [first, _not_polled, last] = calls;
    in_time(first).unwrap();
    in_time(last).unwrap();
    script.join().unwrap();
}

#[test]
fn who_waits_for_a_place_at_a_server_that_says_nothing_goes_elsewhere() {
    let hung = Fake::hung_with_in_flight_max(1);
    let client = client([hung.address.clone(), store()]);
    let _silent = hung.connected(&client);
    let (first, second) = block_on(zip(client.get("a"), client.get("b")));
    first.and(second).unwrap();
}

#[test]
fn a_call_that_was_given_up_leaves_its_place() {
    let server = Fake::with_in_flight_max(1);
    let client = client([&server.address]);
    block_on(async {
        let received = smol::unblock(move || {
            let mut peer = server.peer();
            let id = peer.id();
            (peer, id)
        });
        let call = async { Err(client.set("a", "1").await) };
        let (mut peer, given_up) = or(call, async { Ok(received.await) }).await.unwrap();
        let script = smol::unblock(move || {
            let next = peer.id();
            peer.answer(given_up, written(1));
            peer.answer(next, written(2));
        });
        let (next, ()) = zip(client.set("b", "2"), script).await;
        assert_eq!(next.unwrap().revision(), 2);
    });
}

#[test]
fn a_write_that_was_given_up_while_it_waits_for_copies_leaves_its_place_at_the_server() {
    let server = Fake::start();
    let client = client([&server.address]);
    block_on(async {
        let received = smol::unblock(move || {
            let mut peer = server.peer();
            let (id, _) = peer.write();
            (peer, id)
        });
        let call = async { Err(client.set("a", "1").acks(Acks::All).await) };
        let (mut peer, given_up) = or(call, async { Ok(received.await) }).await.unwrap();
        let next = smol::unblock(move || {
            peer.request(|operation| match operation {
                Operation::Cancel { request } => *request,
                other => panic!("{other:?} cancels nothing"),
            })
        });
        assert_eq!(next.await.1, given_up);
    });
}

#[test]
fn a_server_is_told_only_the_time_that_is_left_of_a_call_that_has_waited_for_a_place() {
    const WAIT: Duration = Duration::from_millis(400);
    let server = Fake::with_in_flight_max(1);
    let client = client([&server.address]);
    let script = server.script(move |mut peer| {
        peer.pong(); // Now the client knows the server's limit on calls.
        let first = peer.id();
        thread::sleep(WAIT); // This leaves less time for the second call.
        peer.answer(first, written(1));
        let body = peer.frame().unwrap();
        let second = parse::<Request<'_>>(&body).unwrap();
        peer.answer(second.id, written(1));
        second.deadline_ms
    });
    block_on(client.ping()).unwrap();
    let began = Instant::now();
    let (first, second) = in_time(zip(client.set("a", "1"), client.set("b", "2")));
    first.and(second).unwrap();
    let told = Duration::from_millis(script.join().unwrap().into());
    assert!(told <= Duration::from_secs(10) - WAIT / 2, "{told:?} of 10 s, after {:?}", began.elapsed());
}

#[test]
fn a_write_that_is_polled_too_late_to_take_its_free_place_is_not_sent() {
    let sim = Simulation::start();
    let server = sim.serve(success);
    let client = patient([server.address()]).exactly_once(false).in_flight_max(1).connect().unwrap();
    sim.run(client.ping()).unwrap();
    let mut first = client.set("a", "1");
    let mut late = client.set("b", "2").deadline(TIMEOUT);
    assert_eq!(sim.run(poll_once(zip(&mut first, &mut late))), None);
    sim.run(first).unwrap();
    sim.sleep(TIMEOUT);
    assert_eq!(sim.run(late), Err(Error::InFlight));
    sim.sleep(TIMEOUT);
    assert_eq!(server.count(is_write), 1);
}

#[test]
fn a_call_that_waits_for_a_place_gets_one_although_others_follow_without_a_pause() {
    let client = patient([store()]).in_flight_max(1);
    let client = client.connect().unwrap();
    let executor = smol::LocalExecutor::new();
    let _busy = executor.spawn(async {
        loop {
            client.set("a", "1").await.unwrap();
        }
    });
    block_on(executor.run(async {
        for _ in 0..100 {
            client.set("b", "1").await.unwrap();
        }
    }));
}

#[test]
fn a_call_that_was_answered_and_is_not_polled_keeps_no_place_from_the_next() {
    let server = Fake::with_in_flight_max(1);
    let client = client([&server.address]).with_deadline(Duration::from_secs(5));
    let ((polled, is_polled), (answered, is_answered)) = (channel(), channel());
    let script = server.script(move |mut peer| {
        peer.pong();
        let id = peer.id();
        is_polled.recv().unwrap();
        peer.answer(id, written(1));
        answered.send(()).unwrap();
        peer.answer_next(written(2));
        peer
    });
    block_on(client.ping()).unwrap();
    let mut first = Box::pin(client.set("a", "1"));
    assert!(block_on(poll_once(first.as_mut())).is_none());
    polled.send(()).unwrap();
    is_answered.recv().unwrap();
    in_time(client.set("b", "1")).unwrap();
    in_time(first).unwrap();
    script.join().unwrap();
}
