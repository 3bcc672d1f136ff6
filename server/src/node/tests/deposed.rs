//! Tests of the answers from a leader that has stepped down.

use super::sessions::{open_session, write_in};
use super::*;

fn at_all_copies(operation: Operation<'static>) -> Operation<'static> {
    let Operation::Write { options, write } = operation else { unreachable!() };
    Operation::Write { options: WriteOptions { acks: Acks::All, ..options }, write }
}

fn wait_patiently(world: &mut World, node: u8, id: u64, operation: Operation<'_>) {
    world.event(
        node,
        Event::Request { client: 1, request: Request { id, deadline_ms: 100_000, operation }.into() },
    );
}

/// Lets time pass until an isolated leader steps down.
fn step_down(world: &mut World, leader: u8) {
    for _ in 0..20 {
        world.advance(HEARTBEAT);
    }
    assert!(!world.machine(leader).node.replica().unwrap().is_leader());
}

#[test]
fn a_write_that_can_be_sent_again_is_unknown_as_soon_as_its_leader_steps_down() {
    let (mut world, leader) = World::elected(3, 2);
    let session = open_session(&mut world, leader);
    wait_patiently(&mut world, leader, 1, write_in(session, 1, "one"));
    wait_patiently(&mut world, leader, 2, at_all_copies(write_in(session, 2, "two")));
    wait_patiently(&mut world, leader, 3, Operation::OpenSession);
    wait_patiently(&mut world, leader, 4, set("a", "in no session"));
    world.work_log(leader);
    world.isolate(leader);
    assert!(world.answers(leader).is_empty());
    step_down(&mut world, leader);
    let answers = world.answers(leader);
    assert!(answers.iter().all(|answer| matches!(answer.outcome(), Outcome::Unknown { copies: 1, .. })));
    let mut unknown: Vec<_> = answers.iter().map(Answer::id).collect();
    unknown.sort_unstable();
    assert_eq!(unknown, [1, 2, 3]);

    world.meet_all();
    for _ in 0..20 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let rest: Vec<_> = world.answers(leader).iter().map(Answer::id).collect();
    assert_eq!(
        rest,
        [4],
        "what is in no session waits for what becomes of its entry, and no client is told twice"
    );
    let heir = world.wait_for_leader();
    world.ask(heir, write_in(session, 1, "one")).receipt();
}

#[test]
fn a_hand_over_is_answered_when_another_leads() {
    let (mut world, leader) = World::elected(3, 2);
    let term = world.status(leader).status().term;
    let answer = world.ask(leader, Operation::HandOver { to: None });
    assert_eq!(answer.outcome(), Outcome::HandedOver { term: term + 1 });
    assert_ne!(world.wait_for_leader(), leader);
}

#[test]
fn a_hand_over_to_a_replica_that_is_gone_says_so_although_another_could_lead() {
    let (mut world, leader) = World::elected(3, 2);
    let gone = world.ids().find(|id| *id != leader).unwrap();
    world.isolate(gone);
    let told = world.ask(leader, Operation::HandOver { to: Some(node_id(gone)) }).refusal().to_string();
    assert!(told.contains(&format!("node {gone} cannot be reached")), "{told}");
}

#[test]
fn a_hand_over_to_a_replica_that_does_not_catch_up_names_its_lag() {
    let (mut world, leader) = World::elected(3, 2);
    let slow = leader % 3 + 1;
    world.request(leader, 1, 1, set("key", "value"));
    world.deliver(slow);
    world.machine(slow).commands.clear();
    world.only_answer(leader).receipt();
    wait_patiently(&mut world, leader, 1, Operation::HandOver { to: Some(node_id(slow)) });
    for _ in 0..35 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let told = world.only_answer(leader).refusal().to_string();
    assert!(told.contains(&format!("node {slow} has not caught up in time (entries behind: 1)")), "{told}");
}

#[test]
fn a_hand_over_is_not_called_done_while_nobody_is_known_to_lead() {
    let (mut world, leader) = World::elected(3, 2);
    wait_patiently(&mut world, leader, 1, Operation::HandOver { to: None });
    world.isolate(leader);
    step_down(&mut world, leader);
    for _ in 0..130 {
        world.advance(HEARTBEAT);
    }
    let answers = world.answers(leader);
    assert_eq!(answers.len(), 1);
    assert!(
        matches!(answers[0].outcome(), Outcome::Refused(Refusal::NotReady(_))),
        "{:?}",
        answers[0].outcome()
    );
}

#[test]
fn a_hand_over_that_may_still_succeed_is_not_refused_at_its_deadline() {
    let (mut world, leader) = World::elected(3, 2);
    world.request(leader, 1, 1, Operation::HandOver { to: None });
    world.isolate(leader);
    step_down(&mut world, leader);
    world.advance(HEARTBEAT);
    assert!(world.answers(leader).is_empty());
}

#[test]
fn a_hand_over_to_one_replica_is_not_called_done_when_another_leads() {
    let (mut world, leader) = World::elected(3, 2);
    let others: Vec<_> = world.ids().filter(|id| *id != leader).collect();
    let [wanted, other] = others[..] else { unreachable!() };
    wait_patiently(&mut world, leader, 1, Operation::HandOver { to: Some(node_id(wanted)) });
    for _ in ["pre-vote", "vote"] {
        world.deliver(wanted); // This node asks for a vote, and is lost before it gets it.
        world.deliver(leader);
    }
    world.isolate(wanted);
    assert!(!world.machine(leader).node.replica().unwrap().is_leader());
    for _ in 0..50 {
        world.now += HEARTBEAT;
        world.event(other, Event::Tick);
        world.settle();
    }
    assert!(world.machine(other).node.replica().unwrap().is_leader());
    let answers = world.answers(leader);
    assert_eq!(answers.len(), 1);
    assert!(
        matches!(answers[0].outcome(), Outcome::Refused(Refusal::NotReady(_))),
        "{:?}",
        answers[0].outcome()
    );
}
