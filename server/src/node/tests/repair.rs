//! Tests of damaged logs, which are fetched from the other replicas if these are certain to have the entries.

use super::freshness::{begin_to_catch_up, write_much};
use super::transfers::catch_up;
use super::*;

/// Flips a bit in the first entry of a node's log.
fn damage(world: &World, id: u8) {
    let first = |bytes: &[u8]| bytes.windows(5).position(|window| window == b"first");
    assert!(world.flip(id, &world.files(id, "log")[0], first));
}

/// Removes a node's whole log.
fn lose(world: &World, id: u8) {
    world.files(id, "log").iter().for_each(|file| world.disk(id).remove(file).unwrap());
}

/// Removes the newest segment of a node's log.
fn lose_newest(world: &World, id: u8) {
    let mut files = world.files(id, "log").into_iter();
    let newest = files.rfind(|file| file.extension().is_some_and(|extension| extension == "log"));
    world.disk(id).remove(&newest.unwrap()).unwrap();
}

fn damaged(m: u8, n: u8) -> (World, u8, u8) {
    damaged_by(damage, m, n)
}

/// A cluster with some entries. The log of a follower is then damaged.
fn damaged_by(damage: fn(&World, u8), m: u8, n: u8) -> (World, u8, u8) {
    let (mut world, leader) = World::elected(m, n);
    for value in ["first", "second", "third"] {
        world.ask(leader, set("a", value));
    }
    let follower = world.ids().find(|id| *id != leader).unwrap();
    world.isolate(follower);
    damage(&world, follower);
    (world, leader, follower)
}

fn is_repairing(world: &mut World, id: u8) -> bool {
    world.status(id).status().repairing
}

#[test]
fn a_damaged_log_is_set_aside_and_got_from_the_leader() {
    let (mut world, leader, follower) = damaged(3, 2);
    world.restart(follower);
    assert!(is_repairing(&mut world, follower));
    assert!(!world.files(follower, "damaged").is_empty(), "it stays until it is not needed any more");
    world.meet_all();
    world.settle();
    let last = world.status(leader).status().last;
    assert_eq!(world.status(follower).status().durable, last);
    assert!(!is_repairing(&mut world, follower), "it has all that its leader had committed");
    assert!(world.files(follower, "damaged").is_empty());
    world.isolate(leader);
    let others: Vec<u8> = world.ids().filter(|id| *id != leader).collect();
    world.meet(others[0], others[1]).unwrap();
    world.meet(others[1], others[0]).unwrap();
    for _ in 0..100 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    let successor = world.wait_for_leader();
    assert_ne!(successor, leader, "it votes again, as node {leader} has given up");
    world.restart(follower);
    assert!(!is_repairing(&mut world, follower), "for good");
}

#[test]
fn a_node_whose_log_was_damaged_answers_no_reads_before_it_has_caught_up() {
    let (mut world, leader, follower) = damaged(3, 2);
    write_much(&mut world, leader);
    let read = |world: &mut World| world.ask_without_rest(follower, get(Consistency::Local, "key 39"));
    world.restart(follower);
    assert!(matches!(read(&mut world).refusal(), Refusal::NotReady(_)), "it has no data");
    begin_to_catch_up(&mut world, follower);
    world.restart(follower);
    assert!(matches!(read(&mut world).refusal(), Refusal::NotReady(_)), "it has only a part of the data");
    catch_up(&mut world);
    assert!(value(&read(&mut world)).1.is_some());
}

#[test]
fn a_node_with_a_damaged_log_votes_for_nobody_who_may_have_less() {
    [damage, lose, lose_newest].into_iter().for_each(votes_for_nobody_after);
}

fn votes_for_nobody_after(damage: fn(&World, u8)) {
    let (mut world, leader, follower) = damaged_by(damage, 3, 2);
    world.restart(follower);
    world.isolate(leader);
    let third = world.ids().find(|id| ![leader, follower].contains(id)).unwrap();
    world.meet(third, follower).unwrap();
    world.meet(follower, third).unwrap();
    for _ in 0..100 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    assert_ne!(
        world.status(third).status().role,
        Role::Leader,
        "node {leader} alone may hold what is damaged"
    );
    assert!(is_repairing(&mut world, follower));
}

#[test]
fn two_that_know_how_far_they_are_make_a_node_with_a_damaged_log_vote_again() {
    let (mut world, _, follower) = damaged(3, 2);
    world.ids().for_each(|id| world.restart(id));
    world.meet_all();
    let leader = world.wait_for_leader();
    world.ask(leader, set("a", "fourth"));
    world.settle();
    assert!(!is_repairing(&mut world, follower));
}

#[test]
fn where_one_disk_may_be_the_only_one_a_damaged_log_is_refused() {
    let (mut world, _, follower) = damaged(3, 1);
    assert_refused(&mut world, follower);
    assert!(!world.files(follower, "log").is_empty(), "and nothing of it is touched");
}

#[test]
fn where_one_disk_may_be_the_only_one_a_missing_log_is_refused() {
    for lose in [lose, lose_newest] {
        for (m, n) in [(3, 1), (1, 1)] {
            let (mut world, leader) = World::elected(m, n);
            world.ask(leader, set("a", "first"));
            lose(&world, leader);
            assert_refused(&mut world, leader);
        }
    }
}

/// The follower loses its log for the second time while it is getting the lost entries from the leader.
#[test]
fn a_log_that_is_lost_twice_is_got_from_the_leader() {
    let (mut world, leader, follower) = damaged_by(lose, 3, 2);
    world.restart(follower);
    world.isolate(follower);
    lose(&world, follower);
    world.restart(follower);
    assert!(is_repairing(&mut world, follower));
    world.meet_all();
    world.settle();
    let last = world.status(leader).status().last;
    assert_eq!(world.status(follower).status().durable, last);
}

/// Kills a node, and expects that it refuses to start on its directory.
fn assert_refused(world: &mut World, id: u8) {
    world.isolate(id);
    let why = format!("{:?}", world.open(id, &world.disk(id), Incarnation(0)).err().expect("it starts"));
    assert!(why.contains("Log(Damaged") || why.contains("Log(Missing"), "{why}");
}
