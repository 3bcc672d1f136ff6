//! Tests of clusters that have formed, where some nodes do not know it yet.

use quorate_protocol::vitals::Rank;

use super::*;
use crate::support::mutant::{Mutant, shows};

/// Node 1 knows that the cluster has formed. Node 3 does not, because it has not heard that node 2 has stored
/// the members. Then node 2 loses its disk, and can no longer tell node 3.
fn half_formed(leadership: Leadership) -> World {
    let mut world = World::led(3, 2, leadership, |_| {});
    for (id, other) in [(3, 1), (3, 2), (1, 2), (1, 3), (2, 1), (2, 3)] {
        world.meet(id, other).unwrap();
    }
    world.machine(3).inbox.retain(|(from, _)| from.get() != 2);
    world.deliver(3);
    world.deliver(1);
    let formed: Vec<_> = [1, 3].map(|id| world.status_without_rest(id).status().formed).into();
    assert_eq!(formed, [true, false]);
    world.replace(2);
    world
}

#[test]
fn a_node_that_hears_a_formed_one_as_a_replica_knows_that_the_cluster_has_formed() {
    shows(Mutant::FormedPeerIgnored, || {
        let mut world = half_formed(Leadership::Elected);
        let leader = world.wait_for_leader();
        world.ask(leader, set("a", "1")).receipt();
        assert!(world.status(3).status().formed);
    });
}

#[test]
fn a_node_that_meets_a_formed_one_knows_that_the_cluster_has_formed() {
    shows(Mutant::FormedPeerIgnored, || {
        let mut world = half_formed(Leadership::Configured(node_id(3)));
        for (id, other) in [(1, 2), (2, 1)] {
            world.meet(id, other).unwrap(); // The new disk learns from node 1 to which cluster it belongs.
        }
        assert_eq!(world.meet(3, 2), Ok(()));
        world.meet(2, 3).unwrap();
        world.settle();
        world.ask(3, set("a", "1")).receipt();
    });
}

#[test]
fn a_hello_of_another_cluster_that_refuses_this_node_does_not_keep_a_new_cluster_from_forming() {
    let (mut running, mut new) = (World::formed(3, 2), World::new(3, 2));
    [2, 3].into_iter().for_each(|id| new.replace(id)); // Other incarnations than in the running cluster.
    // The address that node 1 has for node 3 leads to node 3 of the new cluster.
    let hello = running.machine(1).node.introduction();
    let machine = new.machine(3);
    assert!(machine.meet_caller(&hello, "elsewhere:1").is_err());
    new.form().ask(1, set("a", "1")).receipt();
}

#[test]
fn a_node_whose_cluster_has_not_formed_answers_questions_about_itself() {
    let mut world = World::new(3, 2);
    assert!(matches!(world.ask_without_rest(1, Operation::Ping).outcome(), Outcome::Pong));
    let mut ask = |operation| world.ask_extension(1, 1, operation);
    assert!(matches!(
        ask(extension::Operation::Release).result(),
        extension::Outcome::Release(crate::RELEASE)
    ));
    assert!(matches!(ask(extension::Operation::Health).result(), extension::Outcome::Health(_)));
    let timings = ask(extension::Operation::Timings);
    assert!(matches!(timings.result(), extension::Outcome::Timings(timings) if timings.rank == Rank::Unable));
}

#[test]
fn a_node_whose_cluster_has_not_formed_lets_no_client_repeat_a_request_that_can_never_succeed() {
    let mut world = World::new(3, 2);
    let long_key = "k".repeat(limits::KEY_BYTES_MAX + 1);
    for operation in [set(&long_key, "v"), get(Consistency::Local, &long_key)] {
        assert!(matches!(world.ask_without_rest(1, operation).refusal(), Refusal::BadRequest(_)));
    }
    for operation in [set("k", "v"), get(Consistency::Local, "k")] {
        let refusal = world.ask_without_rest(1, operation).refusal();
        assert!(matches!(refusal, Refusal::NotReady(why) if why.contains("waits for node 2, 3")));
    }
}
