//! Tests of calls and their results, for every kind of answer.

use std::thread;
use std::time::Duration;

use crate::fake::calls::{client, in_time, patient};
use crate::fake::simulated::{Simulation, TIMEOUT, is_write, success};
use crate::fake::{Fake, always, nobody, store, token, value, written};
use futures_lite::future::{block_on, poll_once, zip};
use quorate_client::internal::within;
use quorate_client::runtime::{self, Timer};
use quorate_client::{
    Acks, Appended, Error, ErrorKind, Refusal, Role, SessionError, Unknown, Why, WriteResult, limits, prefix,
};
use quorate_protocol::parse;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Item, Outcome, Versioned};

#[test]
fn every_operation_has_its_result() {
    let client = client([store()]);
    block_on(async {
        assert_eq!(client.get("a").await.unwrap().value, None);
        let first = client.set("a", "1").await.unwrap();
        assert_eq!(first.result, Some(WriteResult::Applied { existed: 0 }));
        let found = client.get("a").await.unwrap();
        assert_eq!((found.token, found.value.unwrap().value), (first.token(), b"1".to_vec()));
        assert!(client.set("a", "2").if_absent().await.unwrap().is_err());
        assert!(client.set("a", "2").if_revision(first.revision()).await.unwrap().is_ok());
        client.batch_of([client.set("b", "3"), client.set("c", "4")]).await.unwrap();
        assert_eq!(client.delete("c").await.unwrap().result, Some(WriteResult::Applied { existed: 1 }));
        assert_eq!(client.status(false).await.unwrap().view().role, Role::Leader);
        client.ping().await.unwrap();
        client.close().await;
        assert_eq!(client.ping().await, Err(Error::Closed));
    });
}

#[test]
fn a_scan_goes_through_all_pages() {
    let client = client([store()]);
    block_on(async {
        for key in ["a1", "b1", "b2", "b3", "b4", "b5", "c1"] {
            client.set(key, key).await.unwrap();
        }
        let range = prefix(b"b");
        let mut scan = client.scan(range).items_per_page(2);
        let mut keys = Vec::new();
        while let Some(page) = scan.next_page().await {
            keys.push(page.unwrap().items.into_iter().map(|item| item.key).collect::<Vec<_>>());
        }
        assert_eq!(keys, [vec![b"b1", b"b2"], vec![b"b3", b"b4"], vec![b"b5"]]);
    });
}

#[test]
fn answers_in_any_order_find_their_calls() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = server.script(move |mut peer| {
        peer.pong();
        let ids: Vec<_> = (0..3).map(|_| peer.id()).collect();
        for (revision, id) in ids.into_iter().enumerate().rev() {
            peer.answer(id, written(revision as u64 + 1));
        }
    });
    block_on(client.ping()).unwrap();
    let calls = zip(zip(client.set("a", "1"), client.set("b", "2")), client.set("c", "3"));
    let ((a, b), c) = block_on(calls);
    assert_eq!([a, b, c].map(|written| written.unwrap().revision()), [1, 2, 3]);
    script.join().unwrap();
}

#[test]
fn a_value_longer_than_the_buffers_comes_whole() {
    let client = client([store()]);
    let long: Vec<u8> = (0..1 << 20).map(|i: u32| i as u8).collect();
    block_on(async {
        client.set("a", &long).await.unwrap();
        assert_eq!(client.get("a").await.unwrap().value.unwrap().value, long);
    });
}

#[test]
fn what_breaks_a_limit_is_not_sent() {
    let client = client([nobody()]);
    let error = block_on(client.set("", "1")).unwrap_err();
    assert_eq!(error.to_string(), "a key must have at least one byte");
    let value = vec![0; 1 << 20];
    let many = (0..limits::BATCH_MUTATIONS_MAX).map(|_| client.set("a", &value));
    let error = block_on(client.batch_of(many)).unwrap_err();
    assert!(matches!(error, Error::RequestTooLong(_)), "{error}");
    let client = self::client([store()]);
    block_on(client.ping()).unwrap();
    let three = (0..3).map(|_| client.set("a", &value));
    assert!(matches!(block_on(client.batch_of(three)), Err(Error::RequestTooLong(_))));
    block_on(client.ping()).unwrap();
}

#[test]
fn not_ready_is_tried_again_until_it_is() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = server.script(move |mut peer| {
        for _ in 0..3 {
            peer.answer_next(Outcome::Refused(Refusal::NotReady("forming".into())));
        }
        peer.answer_next(written(1));
    });
    block_on(client.set("a", "1")).unwrap();
    script.join().unwrap();
}

#[test]
fn not_ready_is_returned_at_the_deadline() {
    let sim = Simulation::start();
    let server = sim.always(Refusal::NotReady("forming".into()));
    let client = client([server.address()]);
    let not_ready = Error::Refused(Refusal::NotReady("forming".into()));
    let error = sim.run(client.set("a", "1").deadline(TIMEOUT)).unwrap_err();
    assert_eq!(error, not_ready);
    assert!(server.count(is_write) > 1);
    assert_eq!(not_ready.kind(), ErrorKind::Retryable);
}

#[test]
fn a_call_outside_a_session_ends_if_its_server_says_that_the_session_has_expired() {
    let expired = Refusal::from(SessionError::Expired);
    let (address, refused) = always(expired.clone());
    let client = client([address]);
    assert_eq!(in_time(client.set("a", "1")), Err(Error::Refused(expired.clone())));
    assert_eq!(in_time(client.get("a")), Err(Error::Refused(expired)));
    assert_eq!(refused.try_iter().count(), 2, "neither is sent again");
}

#[test]
fn no_quorum_is_believed_when_it_is_said_four_times() {
    let (address, refused) = always(Refusal::NoQuorum { have: 1, need: 2 });
    let client = client([address]);
    let error = block_on(client.set("a", "1")).unwrap_err();
    assert_eq!(error, Error::Refused(Refusal::NoQuorum { have: 1, need: 2 }));
    assert_eq!(refused.try_iter().count(), 4);
}

#[test]
fn a_write_whose_connection_dies_has_an_unknown_outcome() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = server.script(move |mut peer| {
        peer.id();
        peer.close();
    });
    let error = block_on(client.set("a", "1")).unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown(Unknown { why: Why::ConnectionLost(_), .. })), "{error}");
    assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);
    script.join().unwrap();
}

#[test]
fn an_uncommitted_write_has_an_unknown_outcome() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = server.script(move |mut peer| peer.answer_next(Outcome::Unknown { index: 5, copies: 1 }));
    let error = block_on(client.set("a", "1")).unwrap_err();
    let appended = Some(Appended { index: 5, copies: 1 });
    assert_eq!(error, Error::OutcomeUnknown(Unknown { why: Why::Uncommitted, appended }));
    script.join().unwrap();
}

#[test]
fn a_write_that_gets_the_answer_to_another_request_has_an_unknown_outcome() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = server.script(move |mut peer| {
        (0..2).for_each(|_| peer.pong());
        peer.answer_next(crate::fake::status()); // `hand_over` first asks who leads.
        (0..2).for_each(|_| peer.pong());
    });
    let unknown = Error::OutcomeUnknown(Unknown { why: Why::BadAnswer, appended: None });
    block_on(async {
        assert_eq!(client.set("a", "1").await, Err(unknown.clone()));
        assert_eq!(client.set("a", "1").progress().next().await, Some(Err(unknown.clone())));
        assert_eq!(client.hand_over(None).await, Err(unknown));
        assert_eq!(client.get("a").await, Err(Error::BadAnswer), "a read changes nothing");
    });
    script.join().unwrap();
}

#[test]
fn a_read_is_tried_again_on_a_new_connection() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = thread::spawn(move || {
        let mut peer = server.peer();
        peer.id();
        peer.close();
        let mut peer = server.peer();
        peer.answer_next(value(4, b"v"));
    });
    assert_eq!(block_on(client.get("a")).unwrap().value.unwrap().revision, 4);
    script.join().unwrap();
}

#[test]
fn the_deadline_makes_a_write_unknown_and_a_read_late() {
    let sim = Simulation::start();
    let server = sim.busy();
    let client = client([server.address()]);
    let unknown = Error::OutcomeUnknown(Unknown { why: Why::Deadline, appended: None });
    let (client, began) = (client.with_deadline(TIMEOUT), runtime::now());
    let ended = sim.run(zip(client.set("a", "1"), client.get("a")));
    assert!(runtime::elapsed(began) >= TIMEOUT);
    assert_eq!(ended, (Err(unknown.clone()), Err(Error::Deadline)));
}

#[test]
fn a_write_that_lacks_copies_at_the_deadline_has_its_result_also_from_a_distant_server() {
    let sim = Simulation::start();
    // The server answers such writes only at the deadline that it was told. Its answers travel this long.
    const TRAVEL: Duration = Duration::from_millis(200);
    let server = sim.script(async |connection| {
        connection.welcome().await;
        let bodies = [connection.request().await.unwrap(), connection.request().await.unwrap()];
        let writes = bodies.each_ref().map(|body| parse::<Request<'_>>(body).unwrap());
        let told_ms = writes.iter().map(|write| write.deadline_ms).max().unwrap();
        within(Timer::after(Duration::from_millis(told_ms.into()) + TRAVEL), connection.serve(|_| None))
            .await;
        writes.iter().for_each(|write| connection.answer(write.id, written(20)));
    });
    let client = client([server.address()]).with_deadline(Duration::from_secs(2));
    let mut progress = client.set("b", "2").progress();
    let ended = sim.run(zip(client.set("a", "1").acks(Acks::All), progress.next()));
    assert!(matches!(ended, (Ok(_), Some(Ok(_)))), "{ended:?}");
}

#[test]
fn a_write_whose_deadline_passes_before_it_is_polled_again_is_not_sent() {
    let sim = Simulation::start();
    for exactly_once in [false, true] {
        let server = sim.serve(success);
        let client = patient([server.address()]).exactly_once(exactly_once).connect().unwrap();
        let mut late = client.set("a", "1").deadline(TIMEOUT);
        assert_eq!(sim.run(poll_once(&mut late)), None);
        // This write opens the connection and the session. So the late write could be sent now, but it is
        // not polled.
        sim.run(client.set("b", "2")).unwrap();
        sim.sleep(TIMEOUT);
        let error = sim.run(late).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Retryable, "{error}");
        sim.sleep(TIMEOUT); // This would send the write if it were queued.
        assert_eq!(server.count(is_write), 1, "only one write is sent");
        assert_eq!(error, Error::Deadline);
    }
}

#[test]
fn garbage_from_the_server_ends_the_connection() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = thread::spawn(move || {
        for garbage in [&[0xff; 64][..], &[4, 0, 0, 0, 9, 9, 9, 9, 1, 2, 3, 4]] {
            let mut peer = server.peer();
            peer.id();
            peer.raw(garbage);
            assert_eq!(peer.frame(), None);
        }
        let mut peer = server.peer();
        peer.id();
        peer.answer(u64::from(u32::MAX), Outcome::Pong);
        assert_eq!(peer.frame(), None, "an answer that nobody asked for");
        let mut peer = server.peer();
        peer.answer_next(value(1, b"v"));
    });
    block_on(client.get("a")).unwrap();
    script.join().unwrap();
}

#[test]
fn a_range_is_deleted_only_up_to_the_key_that_was_last() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = server.script(|mut peer| {
        let page = |key, more| Outcome::Page {
            token: token(1),
            items: vec![Item { key, versioned: Versioned { revision: 1, value: b"" } }],
            more,
        };
        let mut pages = [page(b"a", false), page(b"b", true)].into_iter();
        while let Some(body) = peer.frame() {
            match crate::fake::plain(&body) {
                Some(Request { id, operation: Operation::Scan { .. }, .. }) => {
                    peer.answer(id, pages.next().unwrap())
                }
                other => panic!("the new key must stay: {other:?}"),
            }
        }
    });
    assert_eq!(in_time(client.delete_range(..)), Ok(0));
    drop(client);
    script.join().unwrap();
}
