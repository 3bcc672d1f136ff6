//! Tests of what a node says about its own health, and of the refusals that draw on it.

use quorate_protocol::health::ProblemKind;
use quorate_protocol::response::Obstacle;

use super::configuring::{cluster, follower};
use super::*;
use crate::node::{LinkFault, LinkState};

/// Lets the last attempt of node `from` to connect to node `to` succeed, or fail in this way.
fn dialed(world: &mut World, from: u8, to: u8, fault: Option<LinkFault>) {
    let (address, incarnation) = (String::new(), world.identity(to).incarnation);
    let state = match fault {
        Some(fault) => LinkState::Down { address, fault, why: "the cause".into(), split_brain: None },
        None => LinkState::Up { address, incarnation },
    };
    world.machine(from).node.note_link(node_id(to), Some(state));
}

/// Opens both connections between node `id` and each other node.
fn link_all(world: &mut World, id: u8) {
    for other in world.ids().filter(|other| *other != id) {
        dialed(world, id, other, None);
        let other = world.identity(other);
        world.event(id, Event::Accepted(other));
    }
}

fn kinds(world: &mut World, id: u8) -> Vec<ProblemKind> {
    world.machine(id).node.health().problems.iter().map(|problem| problem.kind).collect()
}

fn needed_links(world: &mut World, id: u8) -> usize {
    let now = world.now;
    world.machine(id).node.needed_links(now).len()
}

fn wait(world: &mut World, time: Duration) {
    for _ in 0..time.div_duration_f32(HEARTBEAT) as u32 {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

#[test]
fn a_link_that_works_one_way_makes_a_new_follower_unready_and_a_member_that_is_down_does_not() {
    let mut world = World::formed(3, 2);
    link_all(&mut world, 2);
    assert_eq!((kinds(&mut world, 2), needed_links(&mut world, 2)), (vec![], 0));
    world.restart(2);
    world.meet_all();
    link_all(&mut world, 2);
    world.event(2, Event::Closed(node_id(3)));
    assert_eq!((kinds(&mut world, 2), needed_links(&mut world, 2)), (vec![ProblemKind::NotHeard], 1));
    dialed(&mut world, 2, 3, Some(LinkFault::NotReached));
    assert_eq!((kinds(&mut world, 2), needed_links(&mut world, 2)), (vec![ProblemKind::NotReached], 0));
}

#[test]
fn a_link_that_has_worked_counts_as_one_way_only_after_a_while_and_only_where_it_is_needed() {
    for (m, n, id, needed) in [(3, 2, 2, 1), (3, 2, 1, 0), (5, 3, 2, 0)] {
        let mut world = World::formed(m, n);
        link_all(&mut world, id);
        wait(&mut world, 3 * HEARTBEAT);
        dialed(&mut world, id, 3, Some(LinkFault::NotReached));
        assert_eq!(needed_links(&mut world, id), 0);
        wait(&mut world, Duration::from_secs(31));
        assert_eq!(needed_links(&mut world, id), needed, "node {id} of {m}");
    }
}

#[test]
fn a_node_without_a_leader_tells_clients_that_it_is_refused_or_no_member() {
    let (mut world, leader) = cluster(3, 2);
    let id = follower(leader);
    world.isolate(id);
    wait(&mut world, 30 * HEARTBEAT);
    assert_eq!(world.ask(id, set("a", "1")).refusal(), Refusal::NotLeader { leader: None });
    dialed(&mut world, id, leader, Some(LinkFault::Refused));
    assert!(world.ask(id, set("a", "1")).refusal().to_string().ends_with("refuse each other: the cause"));
    dialed(&mut world, id, leader, Some(LinkFault::NotMember));
    assert_eq!(kinds(&mut world, id)[0], ProblemKind::NotMember);
    for operation in [set("a", "1"), get(Consistency::Linearizable, "a"), get(Consistency::Local, "a")] {
        assert_eq!(world.ask(id, operation).refusal(), Refusal::Stopping);
    }
}

#[test]
fn a_node_that_refuses_values_for_lack_of_memory_says_so_until_they_fit() {
    for bytes in [100, 4000, 30_000] {
        let mut world = World::with(1, 1, |settings| settings.memory_bytes_max = 100 << 10).form();
        let value = "v".repeat(bytes);
        let mut is_refused =
            |key: u32| matches!(world.ask(1, set(&key.to_string(), &value)).outcome(), Outcome::Refused(_));
        (0..).find(|key| is_refused(*key));
        wait(&mut world, 3 * HEARTBEAT);
        assert_eq!(world.status(1).status().obstacle, Some(Obstacle::MemoryFull), "{bytes}");
        assert_eq!(kinds(&mut world, 1), [ProblemKind::Obstacle]);
        for key in [b"0", b"1", b"2"] {
            world.ask(1, write(Mutation::Delete { key })).receipt();
        }
        assert_eq!((world.status(1).status().obstacle, kinds(&mut world, 1)), (None, vec![]), "{bytes}");
    }
}

#[test]
fn a_write_that_can_never_fit_is_forgotten_once_others_go_on() {
    let mut world = World::with(1, 1, |settings| settings.memory_bytes_max = 100 << 10).form();
    world.ask(1, set("a", &"v".repeat(200 << 10))).refusal();
    for obstacle in [Some(Obstacle::MemoryFull), None] {
        world.ask(1, set("a", "1")).receipt();
        assert_eq!(world.status(1).status().obstacle, obstacle);
        world.advance(Duration::from_secs(60));
    }
}

#[test]
fn the_health_needs_the_same_right_as_the_status() {
    let mut world = users::with_users(1, 1);
    users::connect(&mut world, 1, 8, "");
    users::connect(&mut world, 1, 9, &users::token("root"));
    assert!(matches!(
        world.ask_extension(1, 8, extension::Operation::Health).refusal(),
        Refusal::BadRequest(_)
    ));
    let answer = world.ask_extension(1, 9, extension::Operation::Health);
    assert_eq!(answer.result(), extension::Outcome::Health(world.machine(1).node.health()));
}
