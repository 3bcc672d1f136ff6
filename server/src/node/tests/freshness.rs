//! Tests of reads and watches on a node that has not caught up since it started. In a cluster with users, it
//! may not know which permissions were taken away. If its disk is new or its log was damaged, it may lack most
//! keys.

use quorate_protocol::user::{ANONYMOUS, Right, key_of};

use super::transfers::{catch_up, receive_some, with_a_large_checkpoint_after};
use super::users::{record, set_users};
use super::*;
use crate::node::reads::SILENCE_TIMEOUTS;

/// Adds users, and lets clients without a token do everything. The log of each node then has the users as
/// committed.
fn add_users(world: &mut World) {
    let all = &[Right::Administer][..];
    set_users(world, 1, &[("root", all), (ANONYMOUS, all)]).receipt();
    world.ask(1, set("other", "1")).receipt();
}

/// Asks node 3 for a key that it lacks. Returns whether it has answered.
fn answers(world: &mut World) -> bool {
    let answer = world.ask_without_rest(3, get(Consistency::Local, "key 0"));
    match answer.outcome() {
        Outcome::Value { value: None, .. } => true,
        Outcome::Refused(Refusal::NotReady(why)) if why.contains("not caught up") => false,
        other => panic!("{other:?}"),
    }
}

/// Writes more than fits into one message to a node that catches up.
pub(super) fn write_much(world: &mut World, leader: u8) {
    for key in 0..40 {
        world.ask(leader, set(&format!("key {key}"), &"v".repeat(100_000))).receipt();
    }
}

/// Runs step by step until a node without data has applied some of the entries that [`write_much`] wrote.
pub(super) fn begin_to_catch_up(world: &mut World, id: u8) {
    world.meet_all();
    let applied = |world: &mut World| world.machine(id).node.replica().unwrap().applied();
    for _ in 0..1000 {
        if applied(world) > 0 {
            break;
        }
        for id in world.ids() {
            world.deliver(id);
            world.work_log(id);
        }
    }
    assert!((1..40).contains(&applied(world)));
}

/// Lets the time pass for which a node waits for a leader.
fn wait_in_silence(world: &mut World) {
    world.advance(HEARTBEAT);
    world.advance(SILENCE_TIMEOUTS * world.settings.election_timeout);
}

#[test]
fn without_users_a_node_with_data_answers_local_reads_as_soon_as_it_has_started() {
    let mut world = with_a_large_checkpoint_after(|_| {});
    world.restart(3);
    assert!(answers(&mut world), "it reaches no leader");
    receive_some(&mut world);
    assert!(answers(&mut world), "it is far behind");
}

#[test]
fn a_node_with_a_new_disk_answers_no_reads_and_no_watches_before_it_has_caught_up() {
    let mut world = World::formed(3, 2);
    world.ask(1, set("a", "1")).receipt();
    world.replace(3);
    world.meet(3, 1).unwrap();
    let range = Range { start: b"", end: RangeEnd::Open };
    let session = Consistency::Session(Token::default());
    for operation in
        [get(Consistency::Local, "a"), get(session, "a"), Operation::Watch { range, after: None }]
    {
        let refusal = world.ask_without_rest(3, operation).refusal();
        assert!(matches!(refusal, Refusal::NotReady(_)), "{refusal:?}");
    }
    catch_up(&mut world);
    assert!(value(&world.ask_without_rest(3, get(Consistency::Local, "a"))).1.is_some());
    world.restart(3);
    let answer = world.ask_without_rest(3, get(Consistency::Local, "a"));
    assert!(matches!(answer.outcome(), Outcome::Value { .. }), "it has data: {:?}", answer.outcome());
}

#[test]
fn a_new_node_that_loses_the_others_while_it_catches_up_answers_after_a_long_silence() {
    let mut world = World::formed(3, 2);
    write_much(&mut world, 1);
    world.replace(3);
    begin_to_catch_up(&mut world, 3);
    world.isolate(3);
    let local = || get(Consistency::Local, "key 39");
    assert!(matches!(world.ask_without_rest(3, local()).refusal(), Refusal::NotReady(_)));
    wait_in_silence(&mut world);
    let answer = world.ask_without_rest(3, local());
    assert!(matches!(answer.outcome(), Outcome::Value { .. }), "{:?}", answer.outcome());
}

#[test]
fn a_new_node_does_not_count_as_left_alone_while_a_long_message_arrives() {
    let (mut world, leader) = World::elected(3, 2);
    write_much(&mut world, leader);
    let new = world.ids().find(|id| *id != leader).unwrap();
    world.replace(new);
    begin_to_catch_up(&mut world, new);
    let began = world.now;
    for _ in 0..2 * SILENCE_TIMEOUTS {
        world.advance(world.settings.election_timeout);
        world.event(new, Event::Receiving { from: node_id(leader), began });
    }
    let refusal = world.ask_without_rest(new, get(Consistency::Local, "key 39")).refusal();
    assert!(matches!(refusal, Refusal::NotReady(_)), "{refusal:?}");
}

#[test]
fn with_users_a_node_that_has_not_caught_up_answers_only_after_a_long_silence() {
    let mut world = with_a_large_checkpoint_after(add_users);
    world.restart(3);
    assert!(!answers(&mut world), "a leader may still connect to it");
    wait_in_silence(&mut world);
    assert!(answers(&mut world));
    receive_some(&mut world);
    assert!(!answers(&mut world));
    world.isolate(3);
    assert!(!answers(&mut world));
    wait_in_silence(&mut world);
    assert!(answers(&mut world), "the other nodes may be lost for ever");
    catch_up(&mut world);
    let caught_up = world.ask_without_rest(3, get(Consistency::Local, "key 0"));
    assert!(value(&caught_up).1.is_some());
}

#[test]
fn a_node_that_was_down_when_the_first_user_was_added_learns_of_users_from_the_others() {
    let mut world = with_a_large_checkpoint_after(|_| {});
    add_users(&mut world);
    world.restart(3);
    assert!(answers(&mut world), "its own data have no users");
    world.meet(3, 1).unwrap();
    assert!(!answers(&mut world));
    world.isolate(3);
    wait_in_silence(&mut world);
    assert!(!answers(&mut world), "it does not know who may read");
}

#[test]
fn a_leader_that_falls_behind_later_keeps_its_watches() {
    let (mut world, leader) = World::elected(3, 2);
    let (key, value) = (key_of(ANONYMOUS), record(ANONYMOUS, &[Right::Administer]).to_value());
    world.ask(leader, write(Mutation::Set { key: &key, value: &value })).receipt();
    let everything = Range { start: b"", end: RangeEnd::Open };
    world.request(leader, 7, 70, Operation::Watch { range: everything, after: None });
    world.advance(HEARTBEAT);
    world.settle();
    world.isolate(leader);
    for _ in 0..100 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let heir = world.wait_for_leader();
    assert_ne!(heir, leader);
    world.ask(heir, set("a", "1")).receipt();
    world.meet_all();
    for _ in 0..5 {
        world.settle();
        world.advance(HEARTBEAT);
    }
    let answers = world.answers(leader);
    let mut keys = Vec::new();
    for answer in answers.iter().filter(|answer| answer.id() == 70) {
        let Outcome::Changes { changes, .. } = answer.outcome() else { panic!("{:?}", answer.outcome()) };
        keys.extend(changes.iter().map(|change| change.key.to_vec()));
    }
    assert_eq!(keys, [b"a".to_vec()]);
}
