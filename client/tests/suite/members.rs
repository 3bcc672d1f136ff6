//! Tests of `Client::members` and `Client::configure`: a change has its result whatever happens to the leader
//! meanwhile.

use std::thread;

use crate::fake::calls::{client, in_time};
use crate::fake::cluster::{address, cluster};
use crate::fake::simulated::{Simulation, TIMEOUT};
use crate::fake::{Fake, Peer, node, not_leader, status};
use quorate_client::blocking::Wait;
use quorate_client::{ConfigurationChange, Error, ErrorKind, MemberRole, Refusal, Role, Unknown, Why};
use quorate_protocol::request::Operation;
use quorate_protocol::response::Outcome;

const CHANGE: ConfigurationChange = ConfigurationChange::SetQuorum(1);

/// Takes the next request, which must be [`CHANGE`], and returns its id.
fn change(peer: &mut Peer) -> u64 {
    let (id, is_change) = peer.request(|operation| *operation == Operation::Configure(CHANGE));
    assert!(is_change);
    id
}

#[test]
fn a_change_returns_the_members_that_hold_and_later_calls_find_them() {
    let cluster = cluster(3, 2);
    let client = client([&cluster.address]);
    let added = ConfigurationChange::SetAddress { node: node(4), address: address(4) };
    let changed = client.configure(added).wait().unwrap();
    assert_eq!(changed.configuration.member(node(4)).unwrap().role, MemberRole::Learner);
    assert_eq!(changed.configuration.quorums().replicas(), 3, "a learner does not count");
    assert_eq!(client.members().wait().unwrap(), changed);
}

#[test]
fn the_leader_is_asked_although_a_node_that_was_removed_answers_first() {
    let (removed, current) = (cluster(2, 1), cluster(3, 2));
    removed.lock().is_cut_off = true;
    let voters = |servers: &[&String]| {
        let client = client(servers.iter().copied());
        let members = in_time(client.members()).unwrap();
        members.configuration.quorums().replicas()
    };
    assert_eq!(voters(&[&removed.address, &current.address]), 3);
    assert_eq!(voters(&[&removed.address]), 2, "no server knows a leader");
    let client = client([&removed.address, &current.address]);
    assert_eq!(in_time(client.status(false)).unwrap().view().role, Role::Leader);
}

#[test]
fn a_change_is_asked_for_again_when_another_node_becomes_leader() {
    let (old_leader, new_leader) = (Fake::start(), cluster(3, 2));
    let client = client([&old_leader.address]);
    let address = new_leader.address.clone();
    let script = old_leader.script(move |mut peer| {
        let id = change(&mut peer);
        peer.answer(id, Outcome::Unknown { index: 7, copies: 1 });
        let id = change(&mut peer);
        peer.answer(id, not_leader(Some(&address)));
    });
    let changed = in_time(client.configure(CHANGE)).unwrap();
    assert_eq!(changed.configuration.quorums().quorum(), 1);
    script.join().unwrap();
}

#[test]
fn a_change_is_asked_for_again_on_a_new_connection_and_waits_for_what_passes() {
    let server = Fake::start();
    let client = client([&server.address]);
    let script = thread::spawn(move || {
        let mut peer = server.peer();
        change(&mut peer);
        peer.close();
        let mut peer = server.peer();
        for _ in 0..3 {
            let id = change(&mut peer);
            peer.answer(id, Outcome::Refused(Refusal::NotReady("it has not caught up".into())));
        }
        let id = change(&mut peer);
        peer.answer(id, Outcome::Refused(Refusal::BadRequest("there are no such members".into())));
    });
    let error = in_time(client.configure(CHANGE)).unwrap_err();
    let why = Why::Refused("there are no such members".into());
    assert_eq!(error, Error::OutcomeUnknown(Unknown { why, appended: None }), "the first leader may have it");
    script.join().unwrap();
}

#[test]
fn a_change_that_was_only_refused_was_not_made() {
    let sim = Simulation::start();
    let not_ready = Refusal::NotReady("it has not caught up".into());
    let address = sim.always(not_ready.clone()).address();
    let busy = client([address]);
    let error = sim.run(busy.with_deadline(TIMEOUT).configure(CHANGE)).unwrap_err();
    assert_eq!(error, Error::Refused(not_ready.clone()));
}

#[test]
fn an_impossible_change_is_refused() {
    let cluster = cluster(3, 2);
    let client = client([&cluster.address]);
    let error = in_time(client.configure(ConfigurationChange::SetQuorum(4))).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused);
    assert!(error.to_string().contains("a quorum of 4 is impossible with 3 replicas"), "{error}");
}

#[test]
fn a_change_without_any_answer_has_an_unknown_outcome() {
    let sim = Simulation::start();
    let silent = sim.busy();
    let client = client([silent.address()]);
    let client = client.with_deadline(TIMEOUT);
    let asked = sim.run(client.members()).unwrap_err();
    let changed = sim.run(client.configure(CHANGE)).unwrap_err();
    let unknown = Error::OutcomeUnknown(Unknown { why: Why::Deadline, appended: None });
    assert_eq!(asked, Error::Deadline);
    assert_eq!(changed, unknown);
}

#[test]
fn a_question_for_the_leader_takes_one_round_trip() {
    let server = Fake::start();
    let client = client([&server.address]);
    let _script = server.script(|mut peer| {
        let requests = [(); 2].map(|()| peer.request(|operation| *operation == Operation::Warnings));
        for (id, is_question) in requests {
            peer.answer(id, if is_question { Outcome::Warnings("late") } else { status() });
        }
        peer
    });
    assert_eq!(in_time(client.warnings()).unwrap(), ["late"]);
}
