use futures_lite::future::{block_on, poll_once};
use quorate_protocol::handshake::{Limits, NodeAddress, Welcome};
use quorate_protocol::request::{Operation, Range, RangeEnd, Request};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{VERSION, frame};

use super::liveness::{Ping, ServerState, WATCH_CHECK_INTERVAL};
use super::*;
use crate::cluster::deadline::TIMEOUT_MAX;
use crate::cluster::retry::TryFailure;
use crate::cluster::shared::Shared;
use crate::runtime::simulation::Simulation;

/// Returns a link that accepts calls, but has no driver. The clock stands still.
fn open_link() -> Arc<Link> {
    Simulation::start();
    let link = Link::new("a:1".into(), 0, Arc::default());
    lock(&link.state).open(Duration::ZERO);
    Arc::new(link)
}

/// What node 3 answers to a client's hello.
pub(super) fn welcome() -> Welcome {
    Welcome {
        version: VERSION,
        node: 3.try_into().unwrap(),
        cluster: "test".into(),
        cluster_id: None,
        leader: None,
        nodes: Vec::new(),
        limits: Limits { key_bytes_max: 1, value_bytes_max: 1, request_bytes_max: 1, in_flight_max: 9 },
        replica: None,
    }
}

pub(super) async fn ping(link: &Link) -> Result<Answer, Error> {
    link.exchange(&Operation::Ping, Deadline::after(TIMEOUT_MAX)).await
}

fn watch(link: &Arc<Link>) -> Parts {
    let watch = Operation::Watch { range: Range { start: b"", end: RangeEnd::Open }, after: None };
    block_on(link.open(&watch, Deadline::after(Duration::from_secs(1)), AnswerMode::Watch)).unwrap().unwrap()
}

#[test]
fn an_operation_is_sent_as_a_request() {
    let operation = Operation::Cancel { request: 5 };
    let mut sent = Vec::new();
    let mut request = Vec::new();
    operation.encode(300, 70_000, &mut sent);
    frame::encode(&Request { id: 300, deadline_ms: 70_000, operation }, &mut request);
    assert_eq!(sent, request);
}

#[test]
fn a_watch_ends_by_no_deadline_as_its_server_would_go_on_with_it() {
    let link = open_link();
    let watch = watch(&link);
    lock(&link.state).expire(runtime::now() + 2 * TIMEOUT_MAX, &mut Vec::new());
    assert!(lock(&link.state).slots.is_queued(watch.id));
}

#[test]
fn watches_leave_the_slots_to_other_calls() {
    let link = open_link();
    lock(&link.state).in_flight_max = 1;
    let watches = [watch(&link), watch(&link)];
    assert!(lock(&link.state).has_free_slot());
    drop(watches);
    assert_eq!(lock(&link.state).slots.watch_count, 0);
}

#[test]
fn a_dead_server_of_an_old_watch_is_noticed_as_soon_as_that_of_a_new_one() {
    let link = open_link();
    let watch = watch(&link);
    let mut state = lock(&link.state);
    let mut now = runtime::now();
    state.slots.answer_part(watch.id, crate::model::reply::Reply::Pong, 0, &mut Vec::new());
    for _ in 0..100_001 {
        now += WATCH_CHECK_INTERVAL;
        assert_ne!(state.check_liveness(now), ServerState::Gone);
        if let Some(Ping { id, .. }) = state.liveness.ping {
            let pong = Response { id, outcome: Outcome::Pong };
            connection::handle_response(&mut state, pong, &[], &mut Vec::new()).unwrap();
            state.note_data_received();
        }
    }
    let looks = (1..100).find(|_| {
        now += WATCH_CHECK_INTERVAL;
        state.check_liveness(now) == ServerState::Gone
    });
    assert!(looks.is_some_and(|looks| looks <= 4), "{looks:?}");
}

#[test]
fn calls_that_are_given_up_together_keep_no_place_from_the_next() {
    let link = open_link();
    lock(&link.state).in_flight_max = 1;
    let mut calls = [(); 2].map(|()| Box::pin(ping(&link)));
    assert!(calls.iter_mut().all(|call| block_on(poll_once(call)).is_none()));
    drop(calls); // The first call leaves its slot to the second, which is gone, too.
    assert!(lock(&link.state).has_free_slot());
}

#[test]
fn places_that_become_free_together_are_kept_for_all_who_have_waited() {
    let link = open_link();
    lock(&link.state).in_flight_max = 2;
    let first = Box::pin(ping(&link));
    let second = Box::pin(ping(&link));
    let mut third = Box::pin(ping(&link));
    let mut fourth = Box::pin(ping(&link));
    let mut late = Box::pin(ping(&link));
    let mut open = [first, second];
    assert!(open.iter_mut().all(|call| block_on(poll_once(call)).is_none()));
    assert!([&mut third, &mut fourth].into_iter().all(|call| block_on(poll_once(call)).is_none()));
    drop(open);
    for call in [&mut third, &mut late, &mut fourth] {
        assert!(block_on(poll_once(call)).is_none());
    }
    drop(late);
    let slot_waiters = lock(&link.state).slot_waiters;
    assert_eq!(slot_waiters, 0, "the late call has taken no place that was kept for the fourth");
}

#[test]
fn a_call_that_has_waited_and_cannot_be_sent_leaves_its_place_to_the_next() {
    let link = open_link();
    lock(&link.state).in_flight_max = 1;
    let long = vec![0; limits::REQUEST_BYTES_MAX + 1];
    let ask = async |key: &[u8]| {
        let range = Range { start: key, end: RangeEnd::Open };
        let operation = Operation::Watch { range, after: None };
        link.exchange(&operation, Deadline::after(Duration::from_secs(1))).await
    };
    let mut first = Box::pin(ask(&b""[..]));
    let mut too_long = Box::pin(ask(&long[..]));
    let mut next = Box::pin(ask(&b""[..]));
    for call in [&mut first, &mut too_long, &mut next] {
        assert!(block_on(poll_once(call)).is_none());
    }
    drop(first);
    assert!(matches!(block_on(poll_once(&mut too_long)), Some(Err(Error::RequestTooLong(_)))));
    assert!(block_on(poll_once(&mut next)).is_none());
    let open = lock(&link.state).slots.open_calls();
    assert_eq!(open, 1, "the next call is sent");
}

#[test]
fn a_call_that_has_waited_for_room_and_goes_elsewhere_leaves_its_place_to_the_next() {
    let link = open_link();
    lock(&link.state).in_flight_max = 1;
    lock(&link.state).output = vec![0; OUTPUT_BYTES_MAX];
    let mut first = Box::pin(ping(&link));
    let mut next = Box::pin(ping(&link));
    assert!([&mut first, &mut next].into_iter().all(|call| block_on(poll_once(call)).is_none()));
    link.take_output(&mut Vec::new(), &mut Vec::new());
    assert!(matches!(block_on(poll_once(&mut first)), Some(Ok(Answer::Proceed(Awaited::BufferSpace)))));
    assert!(block_on(poll_once(&mut next)).is_none());
    let queued_count = lock(&link.state).slots.queued_count;
    assert_eq!(queued_count, 1, "the next call is sent");
}

#[test]
fn a_lack_of_room_is_blamed_on_the_client_unless_the_server_is_overloaded() {
    let link = open_link();
    assert!(matches!(link.congestion_cause(), TryFailure::Full));
    link.note_overload(&Refusal::Overloaded("write less".into()));
    assert!(matches!(link.congestion_cause(), TryFailure::Refused(Refusal::Overloaded(_))));
}

#[test]
fn the_address_of_a_follower_is_dialled_again_although_a_brief_connection_has_met_the_leader_there() {
    Simulation::start();
    let (handle, _driver) = Shared::start(Settings { servers: vec!["a:1".into()], ..Settings::default() });
    let link = handle.shared.leader_link();
    let leader = NodeAddress { node: welcome().node, address: "a:1".into() };
    let of_leader = Welcome { leader: Some(leader.clone()), nodes: vec![leader.clone()], ..welcome() };
    let of_follower = Welcome { node: 2.try_into().unwrap(), ..of_leader.clone() };

    assert!(handle.shared.note_welcome(&link, &of_follower).is_ok());
    lock(&link.state).open(Duration::ZERO);
    assert!(handle.shared.note_welcome(&link, &of_leader).is_ok());
    let refusal = Refusal::NotLeader { leader: Some(leader) };
    let decision =
        handle.shared.update_server(&link, |route, at| route.note_refusal(at, &refusal, runtime::now()));
    assert!(decision.flatten().unwrap().should_redial);
}
