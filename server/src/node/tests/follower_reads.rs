//! Tests of linearizable reads at followers and learners (R46).

use quorate_protocol::shard::{Location, Step};
use quorate_protocol::user::Right;
use quorate_protocol::{ClusterId, REPLICA_VERSION_MIN};

use super::configuring::follower;
use super::expiry::{jump, set_expiring};
use super::holds::{join, step};
use super::transfers::catch_up;
use super::users::{self, APP, ROOT, set_users, with_users};
use super::*;
use crate::support::mutant::{Mutant, shows};

fn read(key: &str) -> Operation<'_> {
    get(Consistency::LinearizableAtMember, key)
}

fn text(answer: &Answer) -> Option<String> {
    value(answer).1.map(|(_, text)| text)
}

/// The node to which a refusal sends the client.
fn redirect(answer: &Answer) -> Option<u8> {
    match answer.refusal() {
        Refusal::NotLeader { leader } => leader.map(|leader| leader.node.get()),
        other => panic!("no redirect: {other:?}"),
    }
}

/// Runs `work`, of which node 3 learns nothing until the cluster runs again.
fn without_node_3(world: &mut World, work: impl FnOnce(&mut World)) {
    let links = world.links.clone();
    world.mute(3);
    work(world);
    world.links = links;
}

fn is_stale(world: &mut World, node: u8) -> bool {
    world.request_extension(node, 9, extension::Operation::Staleness);
    let answer = world.machine(node).answers.pop_back().expect("an answer at once");
    let extension::Outcome::Staleness { is_stale } = answer.result() else { panic!("{:?}", answer.result()) };
    is_stale
}

#[test]
fn a_follower_that_has_missed_a_write_answers_with_it() {
    shows(Mutant::FollowerReadsWithoutAsking, || {
        let mut world = World::formed(3, 2);
        without_node_3(&mut world, |world| _ = world.ask(1, set("key", "new")).receipt());
        assert_eq!(text(&world.ask_without_rest(3, get(Consistency::Local, "key"))), None);
        assert_eq!(text(&world.ask(3, read("key"))).as_deref(), Some("new"));
    });
}

#[test]
fn a_learner_and_the_leader_answer_such_a_read_too() {
    let mut world = World::formed(3, 2);
    world.replace(3);
    world.meet_all();
    catch_up(&mut world);
    assert!(!world.machine(3).node.replica().unwrap().is_voting());
    world.ask(1, set("key", "new")).receipt();
    for node in [1, 3] {
        assert_eq!(text(&world.ask(node, read("key"))).as_deref(), Some("new"));
    }
}

#[test]
fn a_follower_answers_after_one_round_trip_without_waiting_for_a_heartbeat() {
    let (mut world, leader) = World::elected(3, 2);
    let follower = follower(leader);
    world.ask(leader, set("key", "new")).receipt();
    world.request(follower, 1, 1, read("key"));
    world.deliver(leader);
    world.deliver(follower);
    assert_eq!(text(&world.answers(follower)[0]).as_deref(), Some("new"));
}

#[test]
fn a_follower_answers_without_waiting_for_its_own_disk() {
    let mut world = World::formed(3, 2);
    world.request(1, 1, 1, set("key", "new"));
    world.deliver(3);
    world.deliver(2);
    [1, 2].into_iter().for_each(|id| world.work_log(id));
    world.deliver(1);
    world.answers(1)[0].receipt();
    world.request(3, 1, 1, read("key"));
    world.deliver(1);
    world.deliver(3);
    assert_eq!(text(&world.answers(3)[0]).as_deref(), Some("new"));
}

#[test]
fn a_leader_stays_awake_while_a_question_waits_for_its_round_to_begin() {
    let (mut world, leader) = World::elected(5, 3);
    world.advance(HEARTBEAT);
    world.settle();
    let mut may_sleep_after_question_of = |follower| {
        world.request(follower, 1, 1, read("key"));
        world.machine(follower).inbox.clear();
        world.deliver(leader);
        let now = world.now;
        let machine = world.machine(leader);
        machine.node.rest(now, &machine.effects).is_some()
    };
    let mut followers = (1..=5).filter(|id| *id != leader);
    assert!(may_sleep_after_question_of(followers.next().unwrap()), "its round has begun");
    assert!(!may_sleep_after_question_of(followers.next().unwrap()));
}

#[test]
fn a_read_that_asks_for_the_leader_is_still_sent_there() {
    let mut world = World::formed(3, 2);
    assert_eq!(redirect(&world.ask(2, get(Consistency::Linearizable, "key"))), Some(1));
}

#[test]
fn a_follower_asks_no_leader_of_the_last_release() {
    let mut world = World::formed(3, 2);
    world.machine(2).effects.link_version = REPLICA_VERSION_MIN;
    assert_eq!(redirect(&world.ask_without_rest(2, read("key"))), Some(1));
    assert!(world.machine(1).inbox.is_empty());
}

#[test]
fn a_follower_that_loses_its_link_to_the_leader_sends_the_waiting_reads_away() {
    let mut world = World::formed(3, 2);
    world.request(2, 1, 1, read("key"));
    assert!(world.answers(2).is_empty());
    world.isolate(2);
    assert_eq!(redirect(&world.only_answer(2)), Some(1));
    assert_eq!(redirect(&world.ask(2, read("key"))), Some(1));
}

#[test]
fn a_follower_that_hears_nothing_becomes_stale_and_then_lets_no_read_wait() {
    let mut world = World::formed(3, 2);
    assert!(!is_stale(&mut world, 3));
    world.mute(3);
    for _ in 0..30 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    assert_eq!([1, 2, 3].map(|node| is_stale(&mut world, node)), [false, false, true]);
    assert_eq!(redirect(&world.ask(3, read("key"))), Some(1));
}

#[test]
fn a_key_that_is_due_by_either_clock_is_left_to_the_leader() {
    for ahead in [1, 2] {
        let mut world = World::formed(3, 2);
        set_expiring(&mut world, 1, &["due"]);
        world.ask(1, set("plain", "v")).receipt();
        assert!(text(&world.ask(2, read("due"))).is_some());
        jump(&mut world, ahead, 501);
        world.request(2, 1, 1, read("due"));
        world.request(2, 2, 1, read("plain"));
        world.settle();
        let mut answers = world.answers(2);
        answers.sort_by_key(|answer| answer.client);
        assert_eq!(redirect(&answers[0]), Some(1), "the clock of node {ahead}");
        assert_eq!(text(&answers[1]).as_deref(), Some("v"));
    }
}

#[test]
fn a_follower_that_has_missed_the_replacement_of_its_shard_reads_nothing() {
    let mut world = World::formed(3, 2);
    let mut map = step(&mut world, join(true)).map;
    assert_eq!(text(&world.ask(3, read("key"))), None);
    map.locate(1, &Location { version: 1, ..Location::new(ClusterId([9; 16]), vec!["other:1".into()]) });
    without_node_3(&mut world, |world| _ = step(world, Step::Learn(map)));
    assert_eq!(redirect(&world.ask(3, read("key"))), Some(1));
}

#[test]
fn a_user_reads_nothing_at_a_follower_that_has_missed_its_revocation() {
    let elsewhere = [users::read("b/")];
    for rights in [&[] as &[Right], &elsewhere] {
        let mut world = with_users(3, 2);
        users::ask(&mut world, 1, ROOT, set("a/key", "secret")).receipt();
        assert!(text(&users::ask(&mut world, 3, APP, read("a/key"))).is_some());
        without_node_3(&mut world, |world| _ = set_users(world, ROOT, &[("app", rights)]).receipt());
        users::ask(&mut world, 3, APP, read("a/key")).refusal();
        users::refused(&users::ask(&mut world, 1, APP, read("a/key")));
    }
}
