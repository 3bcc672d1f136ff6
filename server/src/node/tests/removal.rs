//! Tests of a node that was removed from the cluster, but still runs and has clients.

use quorate_protocol::ConfigurationChange;
use quorate_protocol::handshake::Welcome;
use quorate_protocol::peer::Append;

use crate::node::{LinkFault, LinkState};

use super::configuring::{configure, follower, members, set_address};
use super::*;

fn watch() -> Operation<'static> {
    Operation::Watch { range: Range { start: b"", end: RangeEnd::Open }, after: None }
}

/// Lets enough time pass for a node to notice that it hears no leader.
fn wait(world: &mut World) {
    for _ in 0..30 {
        world.advance(HEARTBEAT);
        world.settle();
    }
}

fn down(fault: LinkFault) -> Option<LinkState> {
    Some(LinkState::Down { address: String::new(), fault, why: String::new(), split_brain: None })
}

#[test]
fn a_node_that_was_away_when_it_was_removed_learns_it_from_the_members() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    let removed = follower(leader);
    world.isolate(removed);
    members(&configure(&mut world, leader, ConfigurationChange::Remove { node: node_id(removed) }));
    wait(&mut world);
    world.request(removed, 7, 70, watch());
    let begun = world.answers(removed);
    assert!(begun.iter().all(|answer| !answer.outcome().is_last()), "it may only be cut off");
    assert_eq!(world.meet(leader, removed), Err(HelloRefusal::UnknownNode(node_id(removed))));
    world.machine(removed).node.note_link(node_id(leader), down(LinkFault::NotMember));
    world.advance(HEARTBEAT);
    let ended = world.answers(removed);
    assert_eq!(ended.iter().map(Answer::refusal).collect::<Vec<_>>(), [Refusal::Stopping]);
}

#[test]
fn a_member_serves_its_watches_although_a_node_that_once_refused_it_is_down() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    let member = follower(leader);
    // This refusal is from a time when the other node had not yet received the entry that added this member.
    world.machine(member).node.note_link(node_id(leader), down(LinkFault::NotMember));
    world.isolate(member);
    wait(&mut world);
    let node = &world.machine(member).node;
    assert!(node.base.members.is_removed(node.replica().unwrap()), "it may be");
    world.machine(member).node.note_link(node_id(leader), down(LinkFault::NotReached));
    world.request(member, 7, 70, watch());
    assert!(world.answers(member).iter().all(|answer| !answer.outcome().is_last()));
}

#[test]
fn a_member_serves_its_watches_although_an_entry_removes_it_that_may_be_truncated() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    let member = follower(leader);
    let remove = ConfigurationChange::Remove { node: node_id(member) };
    world.request(leader, 1, 1, Operation::Configure(remove));
    world.deliver(member);
    world.isolate(member);
    wait(&mut world);
    world.request(member, 7, 70, watch());
    assert!(world.answers(member).iter().all(|answer| !answer.outcome().is_last()));
}

#[test]
fn clients_are_told_the_addresses_of_members_only() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    let removed = node_id(follower(leader));
    let is_named = |world: &mut World| {
        let welcome = world.machine(leader).node.welcome(false);
        welcome.nodes.iter().any(|named| named.node == removed)
    };
    assert!(is_named(&mut world));
    members(&configure(&mut world, leader, ConfigurationChange::Remove { node: removed }));
    assert!(!is_named(&mut world));
}

#[test]
fn clients_are_not_told_of_a_removed_node_that_is_accepted_while_there_is_no_leader() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    let removed = follower(leader);
    members(&configure(&mut world, leader, ConfigurationChange::Remove { node: node_id(removed) }));
    wait(&mut world);
    let other = 6 - leader - removed;
    world.isolate(leader);
    wait(&mut world);
    world.meet(other, removed).unwrap();
    let welcome = world.machine(other).node.welcome(false);
    assert!(welcome.nodes.iter().all(|named| named.node != node_id(removed)), "{:?}", welcome.nodes);
}

#[test]
fn clients_can_read_the_addresses_if_there_is_a_leader_besides_as_many_members_as_there_may_be() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    for id in 4..=limits::REPLICAS_MAX {
        members(&configure(&mut world, leader, set_address(id, &format!("host:{id}"))));
    }
    let away = follower(leader);
    world.isolate(away);
    wait(&mut world);
    // Meanwhile another node has taken the place of a member, and leads.
    let newest = limits::REPLICAS_MAX + 1;
    for id in 4..=newest {
        let node = node_id(id);
        let incarnation = Incarnation(id.into());
        let advertise = format!("host:{id}");
        let introduction = world.machine(leader).node.introduction();
        let peer = ReplicaIdentity { node, incarnation, advertise, ..introduction };
        let Process { node, effects, .. } = &mut world.machine(away).process;
        node.meet(&peer, effects).unwrap();
    }
    let term = world.machine(away).node.replica().unwrap().term() + 1;
    let heartbeat = Append { term, previous_index: 0, previous_term: 0, commit: 0, round: 1, entries: &[] };
    world.event(
        away,
        Event::Message { from: member(newest), message: PeerMessage::Append(heartbeat), postscript: None },
    );
    let welcome = world.machine(away).node.welcome(false);
    assert_eq!(parse::<Welcome>(&encoded(&welcome)).unwrap(), welcome);
    let is_named = |id| welcome.nodes.iter().any(|named| named.node == node_id(id));
    assert!(is_named(away) && is_named(newest), "{:?}", welcome.nodes);
}

#[test]
fn a_removed_node_that_was_accepted_while_there_was_no_leader_is_refused_by_the_next_one() {
    let (mut world, leader) = super::configuring::cluster(4, 2);
    let removed = follower(leader);
    members(&configure(&mut world, leader, ConfigurationChange::Remove { node: node_id(removed) }));
    wait(&mut world);
    world.isolate(leader);
    let others: Vec<u8> = world.ids().filter(|id| ![leader, removed].contains(id)).collect();
    let next = loop {
        assert!(world.now < Duration::from_secs(60), "no node is elected");
        world.advance(HEARTBEAT);
        for id in &others {
            let _ = world.meet(*id, removed); // It is refused while there is a leader.
        }
        world.settle();
        let leads = |id: &u8| world.machine(*id).node.replica().unwrap().is_leader();
        if let Some(next) = others.iter().copied().find(leads) {
            break next;
        }
    };
    assert_eq!(world.meet(next, removed), Err(HelloRefusal::UnknownNode(node_id(removed))));
}

#[test]
fn a_removed_node_that_was_accepted_while_there_was_no_leader_is_refused_by_followers_too() {
    let (mut world, leader) = super::configuring::cluster(4, 2);
    let removed = follower(leader);
    members(&configure(&mut world, leader, ConfigurationChange::Remove { node: node_id(removed) }));
    wait(&mut world);
    let others: Vec<u8> = world.ids().filter(|id| *id != removed).collect();
    for id in &others {
        world.isolate(*id);
    }
    wait(&mut world);
    world.meet_all();
    world.wait_for_leader();
    wait(&mut world);
    for id in others {
        assert_eq!(world.meet(id, removed), Err(HelloRefusal::UnknownNode(node_id(removed))), "node {id}");
    }
}

#[test]
fn a_removed_node_sends_its_watches_and_reads_to_other_nodes() {
    let (mut world, leader) = super::configuring::cluster(3, 2);
    let removed = follower(leader);
    let Receipt { term, index, .. } = world.ask(leader, set("a", "1")).receipt();
    wait(&mut world);
    let seen = |index| get(Consistency::Session(Token { term, index }), "a");
    for (id, operation) in [(1, watch()), (2, seen(index + 1000))] {
        let request = Request { id, deadline_ms: u32::MAX, operation };
        world.event(removed, Event::Request { client: 7, request: request.into() });
    }
    members(&configure(&mut world, leader, ConfigurationChange::Remove { node: node_id(removed) }));
    wait(&mut world);
    let answers = world.answers(removed);
    let ended = answers.iter().filter(|answer| answer.outcome().is_last());
    let mut ended: Vec<_> = ended.map(|answer| (answer.id(), answer.refusal())).collect();
    ended.sort_by_key(|(id, _)| *id);
    assert_eq!(ended, [(1, Refusal::Stopping), (2, Refusal::Stopping)]);
    for operation in [watch(), seen(index), get(Consistency::Local, "a")] {
        assert_eq!(world.ask(removed, operation).refusal(), Refusal::Stopping);
    }

    members(&configure(&mut world, leader, set_address(removed, "elsewhere:1")));
    wait(&mut world);
    assert!(value(&world.ask(removed, seen(index))).1.is_some(), "it is a learner now");
}
