//! Tests of when a follower takes its leader for gone, and of what it tells clients until another one leads.

use super::*;
use crate::node::redirects::HOLD_MAX;
use crate::support::mutant::{Mutant, shows};

const TICK: Duration = Duration::from_millis(5);

/// A cluster of three whose nodes have just heard their leader. Returns the leader and the followers, too.
pub(super) fn cluster() -> (World, u8, [u8; 2]) {
    let (mut world, leader) = World::elected(3, 2);
    world.advance(HEARTBEAT);
    world.settle();
    let followers: Vec<_> = world.ids().filter(|id| *id != leader).collect();
    (world, leader, followers.try_into().unwrap())
}

fn fail_to_dial(world: &mut World, from: u8, to: u8, fault: LinkFault) {
    let state = LinkState::Down { address: String::new(), fault, why: "the cause".into(), split_brain: None };
    world.machine(from).node.note_link(node_id(to), Some(state));
}

/// Ends the leader's connections. The followers dial it in vain, and look at their clocks.
pub(super) fn lose(world: &mut World, leader: u8, fault: LinkFault) {
    world.isolate(leader);
    world.ids().filter(|id| *id != leader).for_each(|id| fail_to_dial(world, id, leader, fault));
    world.advance(TICK);
}

/// Lets the cluster work for less than an election timeout.
pub(super) fn run_briefly(world: &mut World) {
    for _ in 0..20 {
        world.advance(TICK);
        world.settle();
    }
}

pub(super) fn leader_of(world: &mut World, id: u8) -> Option<u8> {
    world.machine(id).node.replica().unwrap().leader().map(NodeId::get)
}

/// The leaders that the answers of a node name. All must be the refusal "not the leader".
fn named(world: &mut World, id: u8) -> Vec<Option<u8>> {
    let name = |answer: &Answer| match answer.refusal() {
        Refusal::NotLeader { leader } => leader.map(|leader| leader.node.get()),
        other => panic!("{other:?}"),
    };
    world.answers(id).iter().map(name).collect()
}

#[test]
fn a_leader_whose_address_refuses_connections_is_replaced_before_the_timeout() {
    shows(Mutant::GoneLeaderAwaited, || {
        let (mut world, leader, [first, second]) = cluster();
        lose(&mut world, leader, LinkFault::NotListening);
        run_briefly(&mut world);
        assert_eq!(leader_of(&mut world, second), Some(first));
    });
}

#[test]
fn a_leader_whose_connections_only_break_is_waited_for() {
    shows(Mutant::ClosedTakenForGone, || {
        let (mut world, leader, followers) = cluster();
        lose(&mut world, leader, LinkFault::NotReached);
        run_briefly(&mut world);
        assert_eq!(followers.map(|id| leader_of(&mut world, id)), [Some(leader); 2]);
    });
}

#[test]
fn a_leader_is_not_gone_while_its_own_connection_is_open() {
    let (mut world, leader, [follower, _]) = cluster();
    world.event(follower, Event::Accepted(member(leader)));
    lose(&mut world, leader, LinkFault::NotListening);
    assert_eq!(leader_of(&mut world, follower), Some(leader));
    world.event(follower, Event::Closed(node_id(leader)));
    world.advance(TICK);
    assert_eq!(leader_of(&mut world, follower), None);
}

#[test]
fn a_refusal_waits_until_the_new_leader_takes_writes_and_names_it() {
    let (mut world, leader, followers @ [first, second]) = cluster();
    lose(&mut world, leader, LinkFault::NotListening);
    world.request(first, 1, 1, set("a", "1"));
    world.request(second, 1, 1, get(Consistency::Linearizable, "a"));
    for _ in 0..20 {
        world.advance(TICK);
        followers.into_iter().for_each(|id| world.deliver(id));
    }
    assert_eq!(leader_of(&mut world, second), Some(first));
    assert_eq!(followers.map(|id| named(&mut world, id)), [[]; 2], "no disk has the leader's first entry");
    world.settle();
    assert_eq!(followers.map(|id| named(&mut world, id)), [[Some(first)]; 2]);
    world.ask_without_rest(second, set("a", "1")).refusal();
    world.ask(first, set("a", "1")).receipt();
}

#[test]
fn without_a_successor_a_refusal_waits_for_a_bounded_time() {
    let (mut world, leader, [follower, other]) = cluster();
    world.isolate(other);
    lose(&mut world, leader, LinkFault::NotListening);
    let hurried = Request { id: 1, deadline_ms: 40, operation: set("a", "1") };
    world.event(follower, Event::Request { client: 1, request: hurried.into() });
    world.request(follower, 1, 2, set("a", "2"));
    assert_eq!(named(&mut world, follower), []);
    world.advance(Duration::from_millis(20));
    assert_eq!(named(&mut world, follower), [None], "half of its time has passed");
    world.advance(HOLD_MAX);
    assert_eq!(named(&mut world, follower), [None]);

    world.advance(2 * world.settings.election_timeout);
    world.request(follower, 1, 3, set("a", "3"));
    assert_eq!(named(&mut world, follower), [None], "no successor is expected any more");
}

#[test]
fn a_node_that_stops_sends_the_held_refusals_of_the_clients_that_are_left() {
    let (mut world, leader, [follower, _]) = cluster();
    lose(&mut world, leader, LinkFault::NotListening);
    world.request(follower, 1, 1, set("a", "1"));
    world.request(follower, 2, 1, set("a", "2"));
    world.event(follower, Event::ClientClosed(2));
    let now = world.now;
    world.machine(follower).node.stop(now);
    assert!(world.machine(follower).node.is_busy());
    world.finish(follower);
    assert_eq!(named(&mut world, follower), [None]);
    assert!(!world.machine(follower).node.is_busy());
}
