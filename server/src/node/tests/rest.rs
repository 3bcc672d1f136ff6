//! Tests that an idle node needs few ticks, and that nothing happens later for it.

use quorate_protocol::extension::Expiry;

use super::failover::{cluster, leader_of, lose};
use super::steps::{put, steps};
use super::*;

const TICK: Duration = Duration::from_millis(5);

/// For how long a node can sleep.
fn rest(world: &mut World, id: u8) -> Duration {
    let now = world.now;
    let machine = world.machine(id);
    machine.node.rest(now, &machine.effects).unwrap_or_default()
}

/// A cluster of three whose nodes all rest. Returns the leader and a follower, too.
fn idle() -> (World, u8, u8) {
    let (mut world, leader, [follower, _]) = cluster();
    world.advance(HEARTBEAT);
    world.settle();
    assert!(world.ids().all(|id| rest(&mut world, id) >= HEARTBEAT));
    (world, leader, follower)
}

/// Ticks until `has_happened`, and checks that the node `id` would not have slept through the last tick.
fn is_awake_for(world: &mut World, id: u8, has_happened: impl Fn(&mut World) -> bool) {
    let (mut sleeps_until, end) = (world.now, world.now + 100 * HEARTBEAT);
    assert!(!has_happened(world));
    while !has_happened(world) {
        assert!(world.now < end, "it never happens");
        sleeps_until = sleeps_until.max(world.now + rest(world, id));
        world.advance(TICK);
        world.settle();
    }
    assert!(sleeps_until <= world.now, "it sleeps until {sleeps_until:?}, and is needed at {:?}", world.now);
}

#[test]
fn an_idle_leader_sleeps_until_its_next_heartbeat() {
    let (mut world, leader, _) = idle();
    world.advance(TICK);
    assert_eq!(rest(&mut world, leader), HEARTBEAT - TICK);
}

#[test]
fn a_follower_is_awake_when_its_leader_has_been_silent_for_too_long() {
    let (mut world, _, follower) = idle();
    world.links.clear();
    is_awake_for(&mut world, follower, |world| leader_of(world, follower).is_none());
}

#[test]
fn a_leader_is_awake_when_its_followers_have_been_silent_for_too_long() {
    let (mut world, leader, _) = idle();
    // The followers are last heard between two heartbeats.
    world.advance(TICK);
    world.ask(leader, get(Consistency::Linearizable, "k"));
    world.links.clear();
    is_awake_for(&mut world, leader, |world| leader_of(world, leader).is_none());
}

#[test]
fn a_node_that_has_lost_a_link_does_not_rest() {
    let (mut world, leader, _) = idle();
    lose(&mut world, leader, LinkFault::NotReached);
    assert!(world.ids().all(|id| rest(&mut world, id).is_zero()));
}

#[test]
fn a_leader_is_awake_when_a_key_expires() {
    let (mut world, leader, _) = idle();
    world.ask_extension(leader, 1, steps([put(b"k", Expiry::After(512))])).result();
    is_awake_for(&mut world, leader, |world| world.machine(leader).node.store().keys() == 0);
}

#[test]
fn a_node_is_awake_at_the_deadline_of_a_read() {
    let (mut world, _, follower) = idle();
    world.request(follower, 1, 1, get(Consistency::Session(Token { term: 99, index: 99 }), "k"));
    is_awake_for(&mut world, follower, |world| !world.answers(follower).is_empty());
}

#[test]
fn a_node_rests_with_a_watch_unless_that_is_behind() {
    let (mut world, leader, _) = idle();
    let range = Range { start: b"", end: RangeEnd::Prefix(b"k") };
    world.request(leader, 7, 1, Operation::Watch { range, after: None });
    world.settle();
    assert!(!rest(&mut world, leader).is_zero());
    world.machine(leader).effects.slow.insert(7);
    world.request(leader, 1, 1, set("k", "v"));
    world.settle();
    world.advance(TICK);
    assert!(rest(&mut world, leader).is_zero());
}

#[test]
fn after_an_entry_a_node_rests_only_when_a_tick_has_added_no_other() {
    let (mut world, leader, _) = idle();
    world.ask(leader, set("k", "v"));
    assert!(rest(&mut world, leader).is_zero());
    world.advance(TICK);
    assert!(!rest(&mut world, leader).is_zero());
}
