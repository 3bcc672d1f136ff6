//! Tests of a leadership transfer that a follower passes on.

use quorate_protocol::user::{Right, key_of};

use super::failover::{cluster, leader_of, run_briefly};
use super::users::{APP, ROOT, ask, connect, record, token};
use super::*;

fn hand_over(to: Option<u8>) -> extension::Operation<'static> {
    extension::Operation::HandOver { to: to.map(node_id) }
}

#[test]
fn a_follower_passes_a_transfer_on_and_a_late_copy_does_nothing() {
    for at in [0, 1] {
        let (mut world, leader, followers @ [asked, _]) = cluster();
        let (term, heir) = (world.status(leader).status().term + 1, followers[at]);
        world.request_extension(asked, 1, hand_over(Some(heir)));
        let copy = world.machine(leader).inbox.clone();
        assert_eq!(world.only_answer(asked).outcome(), Outcome::HandedOver { term });
        assert_eq!(leader_of(&mut world, asked), Some(heir));

        world.ask_extension(heir, 1, hand_over(Some(leader)));
        world.machine(leader).inbox.extend(copy);
        run_briefly(&mut world);
        assert_eq!(leader_of(&mut world, asked), Some(leader));
    }
}

#[test]
fn a_follower_passes_nothing_on_that_is_wrong() {
    let (mut world, leader, [asked, _]) = cluster();
    for to in [leader, 9] {
        assert!(matches!(
            world.ask_extension(asked, 1, hand_over(Some(to))).refusal(),
            Refusal::BadRequest(_)
        ));
    }
    assert!(matches!(
        world.ask(asked, Operation::HandOver { to: None }).refusal(),
        Refusal::NotLeader { .. }
    ));
}

#[test]
fn only_a_present_administrator_moves_the_leader_through_a_follower() {
    let (mut world, leader, [asked, _]) = cluster();
    for (node, client, name) in [(leader, ROOT, "root"), (asked, ROOT, "root"), (asked, APP, "app")] {
        connect(&mut world, node, client, &token(name));
    }
    for name in ["root", "app"] {
        let (key, value) = (&key_of(name), &record(name, &[Right::Administer]).to_value());
        ask(&mut world, leader, ROOT, write(Mutation::Set { key, value })).receipt();
    }
    run_briefly(&mut world);
    world.request_extension(asked, APP, hand_over(None));
    let delayed = std::mem::take(&mut world.machine(leader).inbox);
    ask(&mut world, leader, ROOT, write(Mutation::Delete { key: &key_of("app") })).receipt();
    world.machine(leader).inbox.extend(delayed);
    (0..100).for_each(|_| run_briefly(&mut world));
    assert!(world.only_answer(asked).refusal().to_string().contains("still leads"));
    assert!(world.ask_extension(asked, APP, hand_over(None)).refusal().to_string().contains("token"));
    assert!(matches!(
        world.ask_extension(asked, ROOT, hand_over(None)).outcome(),
        Outcome::HandedOver { .. }
    ));
}
