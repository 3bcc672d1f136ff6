//! Tests of changes of users that are in a node's log, but not applied.

use quorate_protocol::ConfigurationChange;
use quorate_protocol::entry::Payload;
use quorate_protocol::peer::Append;
use quorate_protocol::request::Expected;
use quorate_protocol::user::{Right, key_of};

use super::configuring::{cluster, members};
use super::transfers::catch_up;
use super::users::{APP, ROOT, ask, connect, read, record, refused, set_users, token, with_users};
use super::*;

/// Adds the first user, an administrator with a token. No entry follows that would tell the log that the user
/// is committed.
fn add_the_first_user(world: &mut World, leader: u8) {
    connect(world, leader, ROOT, &token("root"));
    ask(world, leader, ROOT, set_root()).receipt();
}

fn set_root() -> Operation<'static> {
    let value = record("root", &[Right::Administer]).to_value();
    write(Mutation::Set { key: key_of("root").leak(), value: value.leak() })
}

/// Starts all nodes again. Only `one` and `other` are connected then.
fn restart_all(world: &mut World, one: u8, other: u8) {
    world.ids().for_each(|id| world.restart(id));
    world.meet(one, other).unwrap();
    world.meet(other, one).unwrap();
}

/// Lets time pass until a node leads. [`World::wait_for_leader`] cannot be used here, because its client may
/// not ask for the status.
fn elect(world: &mut World) -> u8 {
    for _ in 0..100 {
        world.advance(HEARTBEAT);
        world.settle();
        let leads = |world: &mut World, id| world.machine(id).node.replica().unwrap().is_leader();
        if let Some(leader) = world.ids().find(|id| leads(world, *id)) {
            return leader;
        }
    }
    panic!("no node is elected");
}

/// Lets messages arrive and time pass.
fn run(world: &mut World) {
    for _ in 0..10 {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

fn local(key: &str) -> Operation<'_> {
    get(Consistency::Local, key)
}

/// Asks without waiting for the log or for other nodes, and expects to be refused for now. Returns the reason.
fn refused_for_now(world: &mut World, node: u8, client: ClientId, operation: Operation<'_>) -> String {
    world.request(node, client, 1, operation);
    match world.answers(node).pop().expect("an answer at once").refusal() {
        Refusal::NotReady(why) => why,
        other => panic!("refused for another reason: {other:?}"),
    }
}

#[test]
fn a_node_that_starts_with_the_first_user_in_its_log_answers_no_other_client() {
    let mut world = World::formed(3, 2);
    add_the_first_user(&mut world, 1);
    world.restart(3);
    refused_for_now(&mut world, 3, 1, local("key"));
}

#[test]
fn a_leader_that_starts_with_the_first_user_in_its_log_takes_no_write_before_it_has_applied_it() {
    let mut world = World::formed(1, 1);
    add_the_first_user(&mut world, 1);
    world.restart(1);
    connect(&mut world, 1, ROOT, &token("root"));
    for client in [ROOT, 1] {
        refused_for_now(&mut world, 1, client, set("key", "1"));
    }
    world.settle();
    assert!(refused(&ask(&mut world, 1, 1, set("key", "1"))).contains("only clients with a token"));
    ask(&mut world, 1, ROOT, set("key", "1")).receipt();
}

#[test]
fn a_follower_goes_by_the_first_user_in_its_log_although_its_leader_cannot_commit_it() {
    let mut world = World::formed(3, 3);
    add_the_first_user(&mut world, 1);
    restart_all(&mut world, 1, 3);
    run(&mut world);
    assert_eq!(world.machine(3).node.store().reserved_written_at(), 0, "the user is not applied");
    let told = refused_for_now(&mut world, 3, 1, local("key"));
    assert!(told.contains("only clients with a token"), "{told}");
    connect(&mut world, 3, ROOT, &token("root"));
    let answer = ask(&mut world, 3, ROOT, local("key"));
    assert!(matches!(answer.outcome(), Outcome::Value { .. }), "{:?}", answer.outcome());
}

#[test]
fn a_follower_that_keeps_running_goes_by_the_first_user_once_its_leader_has_started_again() {
    let mut world = World::formed(3, 3);
    connect(&mut world, 1, ROOT, &token("root"));
    world.request(1, ROOT, 1, set_root());
    for node in [2, 3, 1] {
        world.deliver(node);
        world.work_log(node);
    }
    world.answers(1).pop().expect("an answer").receipt();
    world.restart(1); // No other node has heard that the entry is committed.
    world.meet(1, 3).unwrap();
    world.meet(3, 1).unwrap();
    run(&mut world);
    assert_eq!(world.machine(3).node.store().reserved_written_at(), 0, "the user is not applied");
    let told = refused_for_now(&mut world, 3, 1, local("key"));
    assert!(told.contains("only clients with a token"), "{told}");
}

#[test]
fn a_follower_finds_the_first_user_although_the_entry_arrives_in_one_iteration_with_the_next_term() {
    let mut world = World::formed(3, 3);
    connect(&mut world, 1, ROOT, &token("root"));
    world.request(1, ROOT, 1, set_root());
    world.work_log(1);
    let mut messages = std::mem::take(&mut world.machine(3).inbox);
    world.restart(1);
    world.meet(1, 3).unwrap();
    let (now, leader) = (world.now, world.identity(1));
    let machine = world.machine(3);
    messages.append(&mut machine.inbox);
    for (_, bytes) in &messages {
        let event = Event::message(leader, bytes).unwrap();
        machine.handle(now, event);
    }
    world.finish(3);
    refused_for_now(&mut world, 3, 1, local("key"));
}

#[test]
fn a_user_that_is_applied_in_one_iteration_with_a_truncation_has_its_permissions_at_once() {
    let mut world = with_users(3, 2);
    world.request(1, ROOT, 1, set("key", "1"));
    world.deliver(3); // No other node stores this entry, so the next term has another one in its place.
    let replica = world.machine(3).node.replica().unwrap();
    let (index, term) = (replica.last(), replica.term());
    let mut entries = Vec::new();
    for (at, name) in [(index, "applied"), (index + 1, "later")] {
        let (key, value) = (key_of(name), record(name, &[read("a/")]).to_value());
        let write = Write::One(Mutation::Set { key: &key, value: &value });
        entry::encode(term + 1, at, &Payload::Write { session: None, write }, &mut entries);
    }
    let (previous_index, leader) = (index - 1, world.identity(1));
    // The term begins with a heartbeat, so that it does not change in the iteration of the truncation.
    for (commit, entries) in [(previous_index, &entries[..0]), (index, &entries[..])] {
        let append =
            Append { term: term + 1, previous_index, previous_term: term, commit, round: 1, entries };
        world.event(
            3,
            Event::Message { from: leader, message: PeerMessage::Append(append), postscript: None },
        );
    }
    connect(&mut world, 3, 1, &token("applied"));
    let answer = world.ask_without_rest(3, local("a/1"));
    assert!(matches!(answer.outcome(), Outcome::Value { .. }), "{:?}", answer.outcome());
}

#[test]
fn a_node_that_lacks_the_first_user_answers_nobody_while_its_leader_cannot_commit_it() {
    let mut world = World::formed(5, 4);
    world.isolate(5);
    add_the_first_user(&mut world, 1);
    restart_all(&mut world, 1, 5);
    run(&mut world);
    let last = |world: &mut World, id| world.machine(id).node.replica().unwrap().last();
    assert_eq!(last(&mut world, 5), last(&mut world, 1), "it hears the leader");
    connect(&mut world, 5, ROOT, &token("root"));
    for client in [ROOT, 1] {
        let told = refused_for_now(&mut world, 5, client, local("key"));
        assert!(told.contains("not caught up"), "{told}");
    }
    catch_up(&mut world);
    assert!(matches!(ask(&mut world, 5, ROOT, local("key")).outcome(), Outcome::Value { .. }));
}

#[test]
fn a_leader_that_cannot_commit_the_first_user_lets_only_administrators_change_the_quorum() {
    let (mut world, leader) = cluster(3, 3);
    add_the_first_user(&mut world, leader);
    restart_all(&mut world, 1, 2);
    let leader = elect(&mut world);
    run(&mut world);
    let lower = || Operation::Configure(ConfigurationChange::SetQuorum(2));
    for operation in [lower(), Operation::OpenSession, Operation::CloseSession { session: 1 }] {
        let told = refused_for_now(&mut world, leader, 1, operation);
        assert!(told.contains("only clients with a token"), "{told}");
    }
    connect(&mut world, leader, ROOT, &token("root"));
    world.request(leader, ROOT, 1, lower());
    run(&mut world);
    members(&world.answers(leader).pop().expect("an answer"));
    assert!(refused(&ask(&mut world, leader, 1, set("key", "1"))).contains("only clients with a token"));
    ask(&mut world, leader, ROOT, set("key", "1")).receipt();
}

#[test]
fn a_right_that_was_taken_away_stays_away_although_the_leader_cannot_commit_the_change() {
    let mut world = with_users(3, 3);
    set_users(&mut world, ROOT, &[("app", &[read("b/")])]).receipt();
    restart_all(&mut world, 1, 3);
    run(&mut world);
    for node in [1, 3] {
        connect(&mut world, node, APP, &token("app"));
        for key in ["a/1", "b/1"] {
            let told = refused_for_now(&mut world, node, APP, local(key));
            assert!(told.contains("\"app\" may not read"), "{told}");
        }
    }
    catch_up(&mut world);
    assert!(matches!(ask(&mut world, 3, APP, local("b/1")).outcome(), Outcome::Value { .. }));
}

#[test]
fn a_change_whose_condition_does_not_hold_gives_no_right_and_takes_none_once_it_is_applied() {
    let mut world = with_users(1, 1);
    let (key, value) = (key_of("app"), record("app", &[read("b/")]).to_value());
    let change = Mutation::CompareAndSet { key: &key, expected: Expected::Absent, value: &value };
    let answer = ask(&mut world, 1, ROOT, write(change));
    assert!(matches!(answer.outcome(), Outcome::Written { result: WriteResult::ConditionFailed { .. }, .. }));
    world.restart(1);
    connect(&mut world, 1, APP, &token("app"));
    for key in ["a/1", "b/1"] {
        refused_for_now(&mut world, 1, APP, local(key));
    }
    world.settle();
    assert!(matches!(ask(&mut world, 1, APP, local("a/1")).outcome(), Outcome::Value { .. }));
    refused(&ask(&mut world, 1, APP, local("b/1")));
}

#[test]
fn users_that_were_removed_count_until_their_removal_is_applied() {
    let mut world = World::formed(1, 1);
    add_the_first_user(&mut world, 1);
    set_users(&mut world, ROOT, &[("root", &[])]).receipt();
    world.restart(1);
    refused_for_now(&mut world, 1, 1, local("key"));
    world.settle();
    ask(&mut world, 1, 1, set("key", "1")).receipt();
}

#[test]
fn the_first_user_is_forgotten_when_its_entry_is_truncated() {
    let (mut world, leader) = World::elected(3, 2);
    connect(&mut world, leader, ROOT, &token("root"));
    world.request(leader, ROOT, 1, set_root());
    world.work_log(leader);
    world.restart(leader); // No other node has received the entry.
    refused_for_now(&mut world, leader, 1, local("key"));
    let heir = elect(&mut world);
    assert_ne!(heir, leader);
    catch_up(&mut world);
    assert!(matches!(ask(&mut world, leader, 1, local("key")).outcome(), Outcome::Value { .. }));
}
