//! Tests of writes in a session, with servers that lose connections, answers and sessions.

use std::thread;
use std::time::Duration;

use crate::fake::calls::{in_time, patient};
use crate::fake::simulated::{Connection, Simulation, TIMEOUT, success};
use crate::fake::{Fake, not_leader, store, value, written};
use futures_lite::future::{block_on, poll_once, zip};
use quorate_client::runtime::Timer;
use quorate_client::{
    Acks, Client, Consistency, Error, ErrorKind, Refusal, SessionError, Unknown, WhenFull, Why, limits,
};
use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::parse;
use quorate_protocol::request::{Operation, Request, SessionSequence};
use quorate_protocol::response::Outcome;

fn client(servers: &[&Fake]) -> Client {
    let addresses = servers.iter().map(|server| &server.address);
    patient(addresses).connect().unwrap()
}

fn place(session: u64, sequence: u64, lowest_open: u64) -> Option<SessionSequence> {
    Some(SessionSequence { session, sequence, lowest_open })
}

/// Opens a session and answers one write. Afterwards it answers only pings.
async fn answer_first_write(connection: Connection) {
    connection.welcome().await.answer_next(written(9)).await;
    connection.answer_next(written(20)).await;
    connection.serve(|_| None).await;
}

fn expired() -> Outcome<'static> {
    Outcome::Refused(SessionError::Expired.into())
}

#[test]
fn a_write_whose_connection_dies_is_sent_again_under_its_number() {
    let server = Fake::start();
    let client = client(&[&server]);
    let script = thread::spawn(move || {
        let mut peer = server.peer();
        peer.open_session(9);
        assert_eq!(peer.write().1, place(9, 1, 1));
        peer.close();
        let mut peer = server.peer();
        assert_eq!(peer.answer_write(written(20)), place(9, 1, 1));
        assert_eq!(peer.answer_write(written(21)), place(9, 2, 2), "the first has ended");
    });
    assert_eq!(block_on(client.set("a", "1")).unwrap().revision(), 20);
    assert_eq!(block_on(client.set("b", "2")).unwrap().revision(), 21);
    script.join().unwrap();
}

/// Only a write that finds an open session takes the short path.
#[test]
fn a_later_write_keeps_its_number_and_its_settings_and_frees_the_number_before_it_is_dropped() {
    let server = Fake::start();
    let client = client(&[&server]);
    let (polled, is_polled) = std::sync::mpsc::channel();
    let script = thread::spawn(move || {
        let mut peer = server.peer();
        peer.open_session(9);
        peer.answer_write(written(20));
        assert_eq!(peer.answer_write(written(21)), place(9, 2, 2));
        assert_eq!(peer.write().1, place(9, 3, 3));
        is_polled.recv().unwrap();
        peer.close();
        // The script cannot parse a write with a time to live.
        assert_eq!(server.peer().answer_write(written(22)), place(9, 3, 3));
    });
    block_on(client.set("a", "1")).unwrap();
    let (mut kept, mut repeated) = (client.set("b", "2"), client.set("c", "3"));
    block_on(&mut kept).unwrap();
    assert_eq!(block_on(poll_once(&mut repeated)), None);
    polled.send(()).unwrap();
    assert_eq!(block_on(repeated.ttl(Duration::from_secs(1))).unwrap().revision(), 22);
    script.join().unwrap();
}

#[test]
fn a_write_that_was_sent_is_unknown_even_if_no_server_lets_the_client_in_any_more() {
    for exactly_once in [true, false] {
        let server = Fake::once(HelloRefusal::OtherCluster("other".into()));
        let client = patient([&server.address]).exactly_once(exactly_once).connect().unwrap();
        let script = thread::spawn(move || {
            let mut peer = server.peer();
            if exactly_once {
                peer.open_session(9);
            }
            peer.answer_write(written(20));
            (server, peer)
        });
        block_on(client.set("a", "1")).unwrap();
        let (_server, mut peer) = script.join().unwrap();
        let mut write = client.set("b", "2");
        assert_eq!(block_on(poll_once(&mut write)), None);
        peer.write();
        peer.close();
        // The write is polled again only after the client has learned that the server refuses new
        // connections.
        let refused = block_on(client.ping()).unwrap_err();
        assert!(matches!(refused, Error::HelloRefused { .. }), "{refused}");
        let error = block_on(write).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error}");
    }
}

#[test]
fn a_write_goes_on_at_the_next_leader() {
    let (first, second) = (Fake::start(), Fake::start());
    let client = client(&[&first, &second]);
    let script = first.script(move |mut old| {
        old.open_session(9);
        assert_eq!(old.write().1, place(9, 1, 1));
        old.close();
        // The second server is not the leader yet when the client asks it for the first time.
        let mut new = second.peer();
        new.answer_write(not_leader(None));
        // The client has just lost its connection to the first server, so it asks the second one again.
        assert_eq!(new.answer_write(written(20)), place(9, 1, 1));
    });
    assert_eq!(block_on(client.set("a", "1")).unwrap().revision(), 20);
    script.join().unwrap();
}

#[test]
fn writes_made_together_share_one_session() {
    let server = Fake::start();
    let client = client(&[&server]);
    let script = server.script(move |mut peer| {
        peer.open_session(9);
        let mut writes = [peer.write(), peer.write()];
        writes.sort_by_key(|(_, place)| place.map(|place| place.sequence));
        assert_eq!(writes.map(|(_, place)| place), [place(9, 1, 1), place(9, 2, 1)]);
        writes.into_iter().for_each(|(id, _)| peer.answer(id, written(20)));
    });
    let (first, second) = block_on(zip(client.set("a", "1"), client.set("b", "2")));
    first.and(second).unwrap();
    script.join().unwrap();
}

#[test]
fn a_write_that_was_not_done_goes_on_in_another_session_when_its_own_has_expired() {
    let server = Fake::start();
    let client = client(&[&server]);
    let script = server.script(move |mut peer| {
        peer.open_session(9);
        peer.answer_write(expired());
        peer.open_session(30);
        assert_eq!(peer.answer_write(written(31)), place(30, 1, 1));
    });
    assert_eq!(block_on(client.set("a", "1")).unwrap().revision(), 31);
    script.join().unwrap();
}

#[test]
fn a_server_is_told_only_the_time_that_is_left_of_a_write_that_goes_on_in_another_session() {
    // This is longer than the difference between the deadlines of the client and of the server.
    const WAIT: Duration = Duration::from_millis(800);
    let server = Fake::start();
    let client = client(&[&server]);
    let script = server.script(move |mut peer| {
        peer.open_session(9);
        let [(first, _), (second, _)] = [peer.write(), peer.write()];
        peer.answer(first, expired());
        peer.open_session(30);
        let (id, _) = peer.write();
        peer.answer(id, written(31));
        thread::sleep(WAIT); // This leaves less time for the second write.
        peer.answer(second, expired());
        let body = peer.frame().unwrap();
        let again = parse::<Request<'_>>(&body).unwrap();
        peer.answer(again.id, written(32));
        Duration::from_millis(again.deadline_ms.into())
    });
    // A write that waits for all copies has only one try, which gets all of its time.
    let write = |key| client.set(key, "1").acks(Acks::All);
    let (first, second) = in_time(zip(write("a"), write("b")));
    first.and(second).unwrap();
    let told = script.join().unwrap();
    assert!(told <= Duration::from_secs(10) - WAIT, "{told:?}");
}

#[test]
fn a_write_that_may_have_been_done_is_unknown_when_its_session_has_expired_and_the_next_opens_another() {
    let server = Fake::start();
    let client = client(&[&server]);
    let script = thread::spawn(move || {
        let mut peer = server.peer();
        peer.open_session(9);
        peer.write();
        peer.close();
        let mut peer = server.peer();
        assert_eq!(peer.answer_write(expired()), place(9, 1, 1));
        peer.open_session(30);
        assert_eq!(peer.answer_write(written(31)), place(30, 1, 1));
    });
    let error = block_on(client.set("a", "1")).unwrap_err();
    let why = Why::Session(SessionError::Expired);
    assert_eq!(error, Error::OutcomeUnknown(Unknown { why, appended: None }));
    assert_eq!(block_on(client.set("b", "2")).unwrap().revision(), 31);
    script.join().unwrap();
}

#[test]
fn a_write_that_may_have_been_done_is_never_told_as_refused() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        connection.welcome().await;
        if connection.number == 0 {
            connection.answer_next(written(9)).await;
            let _write = connection.request().await;
        } else {
            connection.serve(|_| Some(Outcome::Refused(Refusal::NoQuorum { have: 1, need: 2 }))).await;
        }
    });
    let client = patient([server.address()]).connect().unwrap();
    let error = sim.run(client.set("a", "1").deadline(TIMEOUT)).unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown(Unknown { why: Why::ConnectionLost(_), .. })));
}

#[test]
fn a_session_that_cannot_be_opened_is_the_writes_error() {
    let server = Fake::start();
    let client = client(&[&server]);
    let script = server.script(move |mut peer| {
        for _ in 0..4 {
            let (id, ()) = peer.request(|operation| assert_eq!(operation, &Operation::OpenSession));
            peer.answer(id, Outcome::Refused(Refusal::NoQuorum { have: 1, need: 2 }));
        }
        // For the next write, the client tries again to open a session.
        peer.open_session(9);
        peer.answer_write(written(20));
    });
    assert_eq!(block_on(client.set("a", "1")), Err(Error::Refused(Refusal::NoQuorum { have: 1, need: 2 })));
    block_on(client.set("a", "1")).unwrap();
    script.join().unwrap();
}

#[test]
fn a_write_that_waits_for_copies_is_in_a_session_of_its_own() {
    let server = Fake::start();
    let client = client(&[&server]);
    let script = server.script(move |mut peer| {
        peer.open_session(9);
        peer.answer_write(written(20));
        peer.open_session(21);
        assert_eq!(
            peer.answer_write(written(22)),
            place(21, 1, 1),
            "however long it takes, it holds up none of the other session"
        );
    });
    block_on(client.set("a", "1")).unwrap();
    block_on(client.set("b", "2").acks(Acks::All)).unwrap();
    script.join().unwrap();
}

#[test]
fn closing_ends_the_session() {
    let server = Fake::start();
    let client = client(&[&server]);
    let script = server.script(move |mut peer| {
        peer.open_session(9);
        peer.answer_write(written(20));
        let ended = Operation::CloseSession { session: 9 };
        let (id, ()) = peer.request(|operation| assert_eq!(operation, &ended));
        peer.answer(id, written(21));
        assert_eq!(peer.frame(), None, "the connection ends");
    });
    block_on(client.set("a", "1")).unwrap();
    block_on(client.close());
    assert_eq!(block_on(client.set("a", "1")), Err(Error::Closed));
    script.join().unwrap();
}

#[test]
fn closing_waits_no_hour_for_the_end_of_the_session() {
    let sim = Simulation::start();
    let server = sim.script(answer_first_write);
    let client = patient([server.address()]).connect().unwrap().with_deadline(Duration::from_secs(3600));
    sim.run(client.set("a", "1")).unwrap();
    sim.run(client.close());
}

#[test]
fn a_write_that_is_not_polled_holds_up_no_other_before_there_is_a_session() {
    let client = patient([store()]).connect().unwrap();
    let mut first = Box::pin(client.set("a", "1"));
    // Usually the first poll only begins to open the session. On a busy machine, it may be answered meanwhile.
    let early = block_on(poll_once(first.as_mut()));
    in_time(client.set("b", "2")).unwrap();
    early.unwrap_or_else(|| in_time(first)).unwrap();
}

#[test]
fn a_write_with_an_hour_has_no_other_wait_that_long_for_the_session() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        // The first request for a session gets no answer, as at a leader that is cut off from the other nodes.
        connection.welcome().await.request().await;
        connection.serve(success).await;
    });
    let client = patient([server.address()]).connect().unwrap().with_deadline(Duration::from_secs(60));
    let mut first = Box::pin(client.set("a", "1").deadline(Duration::from_secs(3600)));
    assert_eq!(sim.run(poll_once(first.as_mut())), None);
    sim.run(client.set("b", "2")).unwrap();
}

#[test]
fn a_write_whose_session_finds_no_place_is_refused_at_once_if_that_is_wanted() {
    let server = Fake::with_in_flight_max(1);
    let builder = patient([&server.address]).when_full(WhenFull::Refuse);
    let client = builder.deadline(Duration::from_secs(60)).connect().unwrap();
    let _silent = server.connected(&client);
    let mut open = Box::pin(client.ping());
    assert_eq!(block_on(poll_once(open.as_mut())), None);
    assert_eq!(in_time(client.set("a", "1")), Err(Error::InFlight));
}

#[test]
fn writes_that_wait_for_a_session_say_nothing_of_the_bound_on_calls_in_flight() {
    let sim = Simulation::start();
    let server = sim.busy();
    let client = patient([server.address()]).connect().unwrap();
    let client = client.with_deadline(TIMEOUT);
    let writes = zip(client.set("a", "1"), zip(client.set("b", "2"), client.set("c", "3")));
    let (first, (second, third)) = sim.run(writes);
    let errors = [first, second, third].map(Result::unwrap_err);
    assert_eq!(errors, [const { Error::Deadline }; 3]);
    assert_eq!(Error::Deadline.kind(), ErrorKind::Retryable);
}

#[test]
fn a_write_that_finds_its_sessions_window_full_says_that_too_many_are_in_flight() {
    let sim = Simulation::start();
    let server = sim.script(answer_first_write);
    let client = patient([server.address()]).connect().unwrap();
    sim.run(client.set("a", "1")).unwrap();
    let mut open: Vec<_> = (0..limits::SESSION_WINDOW).map(|_| Box::pin(client.set("a", "1"))).collect();
    assert!(open.iter_mut().all(|write| sim.run(poll_once(write.as_mut())).is_none()));
    let deadline = Duration::from_millis(100);
    assert_eq!(sim.run(client.set("b", "2").deadline(deadline)), Err(Error::InFlight));

    let mut late = client.set("c", "3").deadline(deadline);
    assert_eq!(sim.run(poll_once(&mut late)), None);
    drop(open.remove(0));
    sim.sleep(deadline);
    let ended = sim.run(late);
    assert_eq!(ended, Err(Error::InFlight), "it was polled too late to take the free number");
}

#[test]
fn after_a_failover_writes_that_may_have_happened_wait_for_a_place_although_new_ones_are_refused() {
    let sim = Simulation::start();
    let old = sim.script(async |connection| {
        if connection.number == 0 {
            connection.welcome().await.answer_next(value(1, b"v")).await;
            connection.answer_next(written(9)).await;
            let _unanswered = (connection.request().await, connection.request().await);
        }
    });
    let new = sim.script(async |connection| {
        Timer::after(Duration::from_millis(10)).await; // So the read goes to the other server.
        connection.welcome_with_in_flight_max(1).await.serve(success).await;
    });
    let client = patient([old.address(), new.address()]).when_full(WhenFull::Refuse).connect().unwrap();
    // The pings of this read connect to both servers, so that the client knows their limits on calls in flight.
    sim.run(client.get("a").consistency(Consistency::Local)).unwrap();
    sim.sleep(Duration::from_millis(100));
    assert_eq!(new.open_connections(), 1);

    let (first, second) = sim.run(zip(client.set("a", "1"), client.set("b", "2")));
    first.and(second).unwrap();
    for number in [1, 2] {
        let has_number = |operation: &Operation<'_>| matches!(operation, Operation::Write { options, .. } if options.session.is_some_and(|place| place.sequence == number));
        assert_eq!(
            [old.count(has_number), new.count(has_number)],
            [1, 1],
            "it is sent again under its number"
        );
    }
}

#[test]
fn a_session_is_opened_also_if_that_takes_longer_than_each_write_may() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        let opening = connection.welcome().await.request().await.unwrap();
        Timer::after(Duration::from_millis(150)).await;
        connection.answer(parse::<Request<'_>>(&opening).unwrap().id, written(5));
        connection.serve(success).await;
    });
    let client = patient([server.address()]).connect().unwrap();
    sim.run(client.ping()).unwrap();
    let brief = client.with_deadline(Duration::from_millis(100));
    assert_eq!(sim.run(brief.set("a", "1")).unwrap_err(), Error::Deadline);
    sim.run(brief.set("a", "1")).unwrap();
    assert_eq!(server.count(|operation| *operation == Operation::OpenSession), 1);
}

#[test]
fn a_brief_first_write_passes_by_a_server_that_hangs() {
    let sim = Simulation::start();
    let hung = sim.script(async |connection| connection.welcome().await.hang().await);
    let client = Client::builder().servers([hung.address(), sim.serve(success).address()]).connect().unwrap();
    sim.run(client.set("a", "1").deadline(TIMEOUT)).unwrap();
}

#[test]
fn a_session_is_opened_also_if_that_takes_longer_than_half_the_time_of_each_write() {
    let sim = Simulation::start();
    const TAKES_MS: u32 = 1200;
    let server = sim.serve(|request| match request.operation {
        // The session is committed too late for this try.
        Operation::OpenSession if request.deadline_ms < TAKES_MS => {
            Some(Outcome::Unknown { index: 5, copies: 1 })
        }
        _ => success(request),
    });
    let client = patient([server.address()]).connect().unwrap().with_deadline(Duration::from_secs(2));
    sim.run(client.set("a", "1")).unwrap();
}
