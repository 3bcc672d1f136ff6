//! Tests of what session reads see, and of which replicas answer them.

use std::cell::Cell;
use std::thread;
use std::time::{Duration, Instant};

use crate::fake::calls::patient;
use crate::fake::simulated::{OUT_OF_REACH, Simulation, is_read, is_write, success};
use crate::fake::{Fake, Peer, always, changes, store, value, written};
use async_io::Timer;
use futures_lite::future::{block_on, poll_once, zip};
use quorate_client::{Builder, Consistency, Error, ReadFrom, Refusal, prefix};
use quorate_protocol::request::{self, Operation};
use quorate_protocol::response::Outcome;

fn reader<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> Builder {
    patient(servers).consistency(Consistency::Session)
}

/// Makes a client read from two replicas, of which one always refuses.
fn read_beside(refusal: Refusal) {
    let sim = Simulation::start();
    for discovers in [true, false] {
        let refusing = sim.always(refusal.clone());
        // Reads are spread over both servers, so each server would normally get every second read.
        let builder = reader([sim.serve(success).address(), refusing.address()]).read_from(ReadFrom::Spread);
        let client = builder.discover(discovers).connect().unwrap();
        for _ in 0..20 {
            sim.run(client.get("a")).unwrap();
        }
        assert_eq!(refusing.count(is_read), 1, "{refusal}");
    }
}

#[test]
fn a_replica_that_is_behind_gets_no_more_reads_while_another_can_answer() {
    read_beside(Refusal::Behind { applied: 1 });
}

#[test]
fn a_replica_that_has_no_state_yet_gets_no_more_reads_while_another_can_answer() {
    read_beside(Refusal::NotReady("the cluster has not formed".into()));
}

#[test]
fn a_follower_that_leaves_the_refusal_of_a_read_to_the_leader_still_gets_reads() {
    let sim = Simulation::start();
    let is_first = Cell::new(true);
    let unsure = Refusal::NotReady("as far as it knows, the user may not read this key".into());
    let follower = sim.serve(move |_| {
        Some(if is_first.take() { Outcome::Refused(unsure.clone()) } else { value(1, b"v") })
    });
    let leader = sim.always(Refusal::BadRequest("the user may not read this key".into()));
    let builder = reader([follower.address(), leader.address()]).probe_pause(Duration::from_secs(3600));
    let client = builder.read_from(ReadFrom::Spread).connect().unwrap();
    let answered = (0..10).filter(|_| sim.run(client.get("a")).is_ok()).count();
    assert!(answered >= 4, "only {answered} reads have reached the follower after its refusal");
}

/// Answers the next request, which must be a read. Returns whether it comes from the application, which reads
/// only "a". The client itself reads another key to probe a replica.
fn answer_read(peer: &mut Peer, outcome: Outcome<'_>) -> bool {
    let (id, is_of_application) = peer.request(|operation| match operation {
        Operation::Get { key, .. } => *key == b"a",
        other => panic!("{other:?} is no read"),
    });
    peer.answer(id, outcome);
    is_of_application
}

#[test]
fn a_replica_that_was_behind_gets_reads_when_it_has_shown_that_it_has_caught_up() {
    let lagging = Fake::start();
    let builder = reader([store(), lagging.address.clone()]).read_from(ReadFrom::Spread);
    let client = builder.probe_pause(Duration::from_millis(200)).connect().unwrap();
    let script = lagging.script(move |mut peer| {
        let behind = || Outcome::Refused(Refusal::Behind { applied: 1 });
        assert!(answer_read(&mut peer, behind()));
        assert!(!answer_read(&mut peer, behind()), "a probe comes next");
        assert!(!answer_read(&mut peer, value(1, b"v")), "a probe that is refused brings no reads back");
        while !answer_read(&mut peer, value(1, b"v")) {} // On a busy machine, further probes may be on their way.
    });
    let began = Instant::now();
    while !script.is_finished() && began.elapsed() < Duration::from_secs(40) {
        block_on(client.get("a")).unwrap();
        block_on(Timer::after(Duration::from_millis(2))); // The application does something else.
    }
    drop(client);
    script.join().unwrap();
}

#[test]
fn a_replica_that_answers_too_late_gets_no_more_reads_while_another_can_answer() {
    let sim = Simulation::start();
    let late = sim.busy();
    let servers = [sim.serve(success).address(), late.address()];
    let client =
        reader(servers).read_from(ReadFrom::Spread).deadline(Duration::from_secs(2)).connect().unwrap();
    let failed = (0..8).filter(|_| sim.run(client.get("a")).is_err()).count();
    let late = late.count(is_read);
    assert!(failed <= late && late <= 1, "{late} of 8 reads have waited there");
}

#[test]
fn writes_stay_where_the_leader_is_when_it_answers_a_read_too_late() {
    let sim = Simulation::start();
    let leader = sim.serve(|request| is_write(&request.operation).then(|| written(20)));
    let builder = reader([leader.address(), sim.serve(success).address()]).exactly_once(false);
    let client = builder.deadline(Duration::from_secs(2)).connect().unwrap();
    sim.run(client.ping()).unwrap();
    let (ping, read) = sim.run(zip(client.ping(), client.get("a")));
    ping.unwrap();
    assert_eq!(read, Err(Error::Deadline));
    assert_eq!(sim.run(client.set("a", "1")).unwrap().receipt.index, 20);
}

#[test]
fn writes_stay_where_the_leader_is_when_it_begins_a_watch_too_late() {
    let sim = Simulation::start();
    let leader = sim.serve(|request| is_write(&request.operation).then(|| written(20)));
    let other = sim.serve(|_| Some(changes(11, &[(11, "a")])));
    let builder = reader([leader.address(), other.address()]).exactly_once(false);
    let client = builder.deadline(Duration::from_secs(2)).connect().unwrap();
    sim.run(client.ping()).unwrap();
    let mut watch = client.watch(prefix(b""));
    let (ping, change) = sim.run(zip(client.ping(), watch.next()));
    ping.unwrap();
    assert_eq!(change, Some(Err(Error::Stale(Some(Error::Deadline.into())))));
    assert_eq!(sim.run(watch.next()).unwrap().unwrap().index, 11);
    assert_eq!(sim.run(client.set("a", "1")).unwrap().receipt.index, 20);
    assert_eq!(leader.count(|operation| matches!(operation, Operation::Cancel { .. })), 1);
}

#[test]
fn a_read_finds_the_one_replica_that_is_not_silent() {
    let silent = [Fake::hung(), Fake::hung()];
    let [first, second] = silent.each_ref().map(|server| server.address.clone());
    block_on(reader([first, second, store()]).connect().unwrap().get("a")).unwrap();
}

#[test]
fn a_session_read_sees_what_a_watch_has_shown() {
    let server = Fake::start();
    let client = reader([&server.address]).connect().unwrap();
    let script = server.script(move |mut peer| {
        let (id, _) = peer.watch();
        peer.answer(id, changes(10, &[]));
        peer.answer(id, changes(14, &[(11, "a"), (12, "b")]));
        let (id, consistency) = peer.request(|operation| match operation {
            Operation::Get { consistency, .. } => *consistency,
            other => panic!("{other:?} is no read"),
        });
        peer.answer(id, value(12, b"v"));
        consistency
    });
    let mut watch = client.watch(prefix(b""));
    assert_eq!(block_on(watch.next()).unwrap().unwrap().index, 11);
    assert_eq!(client.session_token().to_string(), "q1-3-b");
    assert_eq!(block_on(watch.next()).unwrap().unwrap().index, 12);
    block_on(client.get("b")).unwrap();
    let request::Consistency::Session(seen) = script.join().unwrap() else { panic!("it is no session read") };
    assert!(seen.index >= 12, "{seen:?}");
}

#[test]
fn a_session_read_sees_what_a_watch_does_not_tell_as_it_was_there_before() {
    let server = Fake::start();
    let client = reader([&server.address]).connect().unwrap();
    let script = server.script(move |mut peer| {
        peer.answer_watch(changes(10, &[]));
        peer
    });
    let mut watch = client.watch(prefix(b""));
    while watch.token().is_none() {
        assert_eq!(block_on(poll_once(watch.next())), None, "nothing has changed");
        thread::yield_now();
    }
    assert_eq!(client.session_token(), watch.token().unwrap());
    script.join().unwrap();
}

#[test]
fn a_token_of_an_earlier_term_gives_way_to_what_is_committed_later_at_a_lower_index() {
    let client = reader([store()]).connect().unwrap();
    // This token belongs to a write that was acknowledged by fewer replicas than the quorum, and then dropped
    // by a failover.
    client.see("q1-0-96".parse().unwrap());
    let written = block_on(client.set("a", "1")).unwrap();
    assert_eq!(client.session_token(), written.token());
}

#[test]
fn a_read_finds_the_one_replica_that_is_not_behind() {
    let behind = || always(Refusal::Behind { applied: 1 }).0;
    let client = reader([behind(), behind(), store()]).connect().unwrap();
    block_on(client.get("a")).unwrap();
}

#[test]
fn a_replica_that_was_cut_off_keeps_no_read_and_no_watch_for_half_of_an_hour() {
    let sim = Simulation::start();
    let is_watch = |operation: &Operation<'_>| matches!(operation, Operation::Watch { .. });
    for watches in [false, true] {
        let is_first = Cell::new(true);
        let server = sim.serve(move |request| match is_first.take() {
            true => Some(Outcome::Refused(Refusal::Behind { applied: 1 })),
            false if is_watch(&request.operation) => Some(changes(11, &[(11, "a")])),
            false => success(request),
        });
        let builder = reader([server.address(), OUT_OF_REACH.into()]);
        let client = builder.deadline(Duration::from_secs(3600)).connect().unwrap();
        match watches {
            true => _ = sim.run(client.watch(prefix(b"")).next()).unwrap().unwrap(),
            false => _ = sim.run(client.get("a")).unwrap(),
        }
        let deadlines_ms = server.deadlines_ms(|operation| is_read(operation) || is_watch(operation));
        assert!(deadlines_ms.len() >= 2 && deadlines_ms[0] <= 10_000, "{deadlines_ms:?}");
    }
}
