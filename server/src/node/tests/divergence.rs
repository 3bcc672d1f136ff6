//! Tests of replicas that have applied different entries (R31).

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::peer::Append;
use quorate_protocol::request::Expected;

use super::bounds::{retaining, write_checkpoints};
use super::*;

fn wait(world: &mut World, seconds: u32) {
    for _ in 0..20 * seconds {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

/// Commits a write. The followers `misled` get another one in its place, with the same term and index.
fn mislead(world: &mut World, leader: u8, misled: &[u8]) -> Index {
    let status = world.status(leader);
    let Status { term, last, commit, .. } = status.status();
    let (mut entries, write) = (Vec::new(), Write::One(Mutation::Set { key: b"a", value: b"other" }));
    entry::encode(term, last + 1, &Payload::Write { session: None, write }, &mut entries);
    for id in misled {
        let append =
            Append { term, previous_index: last, previous_term: term, commit, round: 0, entries: &entries };
        world.event(
            *id,
            Event::Message { from: member(leader), message: PeerMessage::Append(append), postscript: None },
        );
    }
    world.ask(leader, set("a", "value")).receipt().index
}

fn others(world: &World, id: u8) -> Vec<u8> {
    world.ids().filter(|other| *other != id).collect()
}

/// The nodes from which a node differs, and whether it has withdrawn.
fn verdict(world: &mut World, id: u8) -> Option<(Vec<u8>, bool)> {
    let divergence = world.machine(id).node.divergence()?;
    Some((divergence.nodes.iter().map(NodeId::get).collect(), divergence.is_outvoted))
}

fn replica(world: &mut World, id: u8) -> &Replica {
    world.machine(id).node.replica().unwrap()
}

#[test]
fn a_follower_that_differs_is_named_by_all_and_takes_no_part_until_it_has_a_new_directory() {
    let (mut world, leader) = World::elected(3, 2);
    let odd = others(&world, leader)[0];
    let index = mislead(&mut world, leader, &[odd]);
    wait(&mut world, 3);
    let rest = others(&world, odd);
    assert_eq!(verdict(&mut world, odd), Some((rest.clone(), true)));
    rest.iter().for_each(|id| assert_eq!(verdict(&mut world, *id), Some((vec![odd], false))));
    let said = world.machine(odd).node.divergence().unwrap().to_string();
    assert!(said.contains(&format!("entry {index}")) && said.contains("quorate admit"), "{said}");

    world.restart(odd);
    assert_eq!(verdict(&mut world, odd), Some((vec![], true)), "its directory remembers");
    world.meet_all();
    wait(&mut world, 1);
    assert!(!world.ask(leader, set("b", "value")).receipt().holders.contains(node_id(odd)));
    assert_eq!(replica(&mut world, odd).last(), index);

    world.replace(odd);
    world.meet_all();
    wait(&mut world, 3);
    world.ids().for_each(|id| assert_eq!(verdict(&mut world, id), None));
}

#[test]
fn a_replica_that_has_withdrawn_helps_to_elect_no_leader() {
    let (mut world, leader) = World::elected(3, 2);
    let followers = others(&world, leader);
    mislead(&mut world, leader, &followers[..1]);
    wait(&mut world, 3);
    world.isolate(leader);
    wait(&mut world, 5);
    followers.iter().for_each(|id| assert_eq!(replica(&mut world, *id).leader(), None));
}

#[test]
fn a_leader_that_differs_from_a_majority_withdraws_and_the_others_go_on() {
    let (mut world, leader) = World::elected(3, 2);
    let followers = others(&world, leader);
    mislead(&mut world, leader, &followers);
    wait(&mut world, 5);
    assert_eq!(verdict(&mut world, leader), Some((followers.clone(), true)));
    let next = replica(&mut world, followers[0]).leader().unwrap().get();
    assert!(next != leader && !replica(&mut world, leader).is_leader());
    assert_eq!(value(&world.ask(next, get(Consistency::Linearizable, "a"))).1.unwrap().1, "other");
}

#[test]
fn without_a_majority_against_them_replicas_that_differ_say_so_and_go_on() {
    for (m, misled) in [(2, &[2][..]), (4, &[3, 4])] {
        let mut world = World::formed(m, 2);
        mislead(&mut world, 1, misled);
        wait(&mut world, 3);
        assert_eq!(verdict(&mut world, 1), Some((misled.to_vec(), false)));
        world.ids().for_each(|id| assert!(verdict(&mut world, id).is_some_and(|(_, is_out)| !is_out)));
        world.ask(1, set("b", "value")).receipt();
    }
}

#[test]
fn a_difference_is_found_among_the_entries_that_a_restart_has_applied_again() {
    let mut world = World::formed(3, 2);
    mislead(&mut world, 1, &[3]);
    for _ in 0..3 {
        world.ask(1, set("b", "value"));
    }
    world.ids().for_each(|id| world.restart(id));
    world.meet_all();
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, 3), Some((vec![1, 2], true)));
}

#[test]
fn a_sound_replica_is_not_outvoted_by_two_that_differ_from_each_other() {
    let (mut world, leader) = World::elected(3, 2);
    let followers = others(&world, leader);
    mislead(&mut world, leader, &followers[..1]);
    wait(&mut world, 3);
    world.isolate(followers[0]); // It has withdrawn, and the operator has stopped it.
    mislead(&mut world, leader, &followers[1..]);
    wait(&mut world, 3);
    let withdrawn: Vec<_> = world.ids().filter(|id| replica(&mut world, *id).has_withdrawn()).collect();
    assert!(!withdrawn.contains(&leader), "nodes {withdrawn:?} are told to give up their directories");
}

#[test]
fn a_difference_is_found_although_all_have_restarted_from_later_checkpoints() {
    let mut world = World::with(3, 2, |settings| settings.checkpoint_interval_bytes = 1000).form();
    let odd = mislead(&mut world, 1, &[3]);
    while world.machines.iter().any(|machine| machine.checkpoints.is_empty()) {
        world.request(1, 1, 1, set("b", &"v".repeat(300)));
        world.settle();
    }
    for id in world.ids() {
        let header = world.machine(id).checkpoints.remove(0);
        super::disks::take_checkpoint(&mut world, id, &header);
        world.restart(id);
        assert!(world.status_without_rest(id).status().checkpoint > odd);
        assert_eq!(verdict(&mut world, id), None);
    }
    world.meet_all();
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, 3), Some((vec![1, 2], true)));
}

#[test]
fn a_sound_replica_is_not_outvoted_by_two_of_which_one_has_forgotten_that_they_differ() {
    let (mut world, leader) = World::elected(3, 2);
    let followers = others(&world, leader);
    mislead(&mut world, leader, &followers[..1]);
    wait(&mut world, 3);
    world.isolate(followers[0]);
    world.restart(followers[1]);
    world.meet(leader, followers[1]).unwrap();
    world.meet(followers[1], leader).unwrap();
    wait(&mut world, 1);
    mislead(&mut world, leader, &followers[1..]);
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, leader), Some((followers, false)));
}

#[test]
fn a_sound_replica_is_not_outvoted_by_two_that_have_not_compared_with_each_other() {
    let (mut world, leader) = World::elected(3, 2);
    let followers = others(&world, leader);
    wait(&mut world, 1);
    world.isolate(followers[0]);
    world.meet(leader, followers[0]).unwrap();
    world.meet(followers[0], leader).unwrap();
    for misled in followers.chunks(1) {
        wait(&mut world, 1);
        mislead(&mut world, leader, misled);
    }
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, leader), Some((followers, false)));
}

#[test]
fn a_replica_whose_data_a_checkpoint_has_replaced_does_not_help_to_outvote_its_sender() {
    let mut world = retaining(0);
    let link_3_to_leader = |world: &mut World| {
        world.meet(1, 3).unwrap();
        world.meet(3, 1).unwrap();
        wait(world, 2);
    };
    world.isolate(3);
    link_3_to_leader(&mut world);
    for misled in [2, 3] {
        mislead(&mut world, 1, &[misled]);
        wait(&mut world, 2);
    }
    world.isolate(3);
    write_checkpoints(&mut world, 3);
    link_3_to_leader(&mut world);
    // Node 3 has the data of node 1 now. It is equal to node 2 only in the entries after the checkpoint.
    assert_eq!(value(&world.ask(3, get(Consistency::Local, "a"))).1.unwrap().1, "value");
    world.meet_all();
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, 1), Some((vec![2, 3], false)));
}

#[test]
fn a_replica_that_differs_is_named_at_once_and_outvoted_when_a_majority_hears_it() {
    let mut world = World::formed(3, 2);
    world.links.remove(&(3, 2));
    mislead(&mut world, 1, &[3]);
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, 1), Some((vec![3], false)));
    assert_eq!(verdict(&mut world, 3), Some((vec![1, 2], false)));
    world.meet(3, 2).unwrap();
    wait(&mut world, 2);
    assert_eq!(verdict(&mut world, 3), Some((vec![1, 2], true)));
}

#[test]
fn a_replica_that_differs_is_outvoted_although_a_member_of_the_majority_has_begun_its_checksum_later() {
    let mut world = super::transfers::with_a_follower_far_behind();
    super::transfers::catch_up(&mut world);
    mislead(&mut world, 1, &[2]);
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, 2), Some((vec![1, 3], true)));
}

#[test]
fn a_replica_that_has_differed_from_a_majority_is_outvoted_also_after_a_checkpoint_has_replaced_its_data() {
    let mut world = retaining(0);
    mislead(&mut world, 1, &[3]);
    world.settle();
    world.links.remove(&(1, 2));
    world.links.remove(&(2, 1));
    wait(&mut world, 2);
    assert_eq!(verdict(&mut world, 3), Some((vec![1, 2], false)));
    world.isolate(3);
    world.meet(1, 2).unwrap();
    world.meet(2, 1).unwrap();
    write_checkpoints(&mut world, 3);
    world.meet(1, 3).unwrap();
    world.meet(3, 1).unwrap();
    wait(&mut world, 2);
    assert_eq!(value(&world.ask(3, get(Consistency::Local, "a"))).1.unwrap().1, "value");
    world.meet_all();
    wait(&mut world, 3);
    assert_eq!(verdict(&mut world, 3), Some((vec![1, 2], true)));
}

#[test]
fn a_wrong_store_is_found_by_its_keys_its_bytes_or_a_result_although_all_entries_are_equal() {
    for fault in [
        Mutation::Set { key: b"", value: b"" },
        Mutation::Set { key: b"a", value: b"longer" },
        Mutation::Set { key: b"b", value: b"2" },
    ] {
        let mut world = World::formed(3, 2);
        world.ask(1, set("a", "1"));
        let expected = Expected::Revision(world.ask(1, set("b", "2")).receipt().index);
        world.restart(1); // The fault takes the index of the next term's no-op.
        super::transfers::catch_up(&mut world);
        let index = replica(&mut world, 3).applied();
        world.machine(3).node.base.storage.store.apply(index, &Write::One(fault));
        world.ask(1, write(Mutation::CompareAndSet { key: b"b", expected, value: b"3" }));
        wait(&mut world, 3);
        assert_eq!(verdict(&mut world, 3), Some((vec![1, 2], true)), "{fault:?}");
    }
}
