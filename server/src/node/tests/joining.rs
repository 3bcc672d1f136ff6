//! Tests of empty nodes whose settings are older or newer than the founding of their cluster (R26).

use std::collections::BTreeMap;

use quorate_protocol::ConfigurationChange;

use super::configuring::{configure, members, set_address};
use super::*;

fn address(id: u8) -> String {
    format!("host:{id}")
}

fn addresses(ids: &[u8]) -> BTreeMap<NodeId, String> {
    ids.iter().map(|id| (node_id(*id), address(*id))).collect()
}

impl World {
    /// Creates nodes that know each other's addresses, and have not met.
    pub(super) fn listing(m: u8, n: u8) -> Self {
        let all = Vec::from_iter(1..=m);
        Self::led(m, n, Leadership::Elected, |settings| settings.replica_addresses = addresses(&all))
    }

    /// Creates a cluster of these founders with the key "a", and lets it grow to `m` nodes. Node `m` leads.
    pub(super) fn grown(founders: u8, m: u8) -> Self {
        let mut world = Self::listing(founders, founders / 2 + 1).form();
        let leader = world.wait_for_leader();
        world.ask(leader, set("a", "1")).receipt();
        (founders + 1..=m).for_each(|id| world.add(leader, id));
        if leader != m {
            world.hand_over(leader, m);
        }
        world
    }

    pub(super) fn add(&mut self, leader: u8, id: u8) {
        members(&configure(self, leader, set_address(id, &address(id))));
        self.set_members(&Vec::from_iter(1..=id), id / 2 + 1);
        let mut machine = self.open(id, &SimDisk::default(), Incarnation(id.into())).unwrap();
        machine.effects.wall_clock = self.machine(leader).effects.wall_clock;
        self.machines.push(machine);
        self.run(&Vec::from_iter(1..=id), 3);
        members(&configure(self, leader, ConfigurationChange::Promote { node: node_id(id) }));
        self.run(&Vec::from_iter(1..=id), 3);
    }

    fn hand_over(&mut self, leader: u8, to: u8) {
        self.request(leader, 1, 1, Operation::HandOver { to: Some(node_id(to)) });
        self.run(&Vec::from_iter(self.ids()), 5);
        let answer = self.only_answer(leader);
        assert!(matches!(answer.outcome(), Outcome::HandedOver { .. }), "{:?}", answer.outcome());
    }

    /// Sets the members and the n with which the next node starts.
    fn set_members(&mut self, ids: &[u8], n: u8) {
        self.settings.nodes = ids.iter().copied().map(node_id).collect();
        self.settings.replica_addresses = addresses(ids);
        self.quorums = Quorums::new(ids.len() as u8, n).unwrap();
    }

    /// Starts a node with an empty directory, and with settings that list these members.
    pub(super) fn empty(&mut self, id: u8, listed: &[u8], n: u8) {
        self.set_members(listed, n);
        self.replace(id);
    }

    /// Both sides of the handshake in which `from` calls `to`.
    pub(super) fn call(&mut self, from: u8, to: u8) -> Result<(), HelloRefusal> {
        let hello = self.machine(from).node.introduction();
        self.hello(to, &hello, &address(from))?;
        self.meet(from, to)
    }

    pub(super) fn hello(
        &mut self,
        to: u8,
        hello: &ReplicaIdentity,
        address: &str,
    ) -> Result<(), HelloRefusal> {
        let Process { node, effects, .. } = &mut self.machine(to).process;
        node.meet_caller(hello, address, effects)?;
        node.note_address(hello.node, address, effects);
        self.finish(to);
        Ok(())
    }

    /// Lets heartbeats pass. Meanwhile the `reachable` nodes call each other, as far as they know the addresses.
    pub(super) fn run(&mut self, reachable: &[u8], heartbeats: u32) {
        for _ in 0..heartbeats {
            for &from in reachable {
                for &to in reachable.iter().filter(|to| **to != from) {
                    let is_known = self.addresses_of(from).get(&node_id(to)) == Some(&address(to));
                    if is_known && !self.links.contains(&(from, to)) {
                        _ = self.call(from, to);
                    }
                }
            }
            self.advance(HEARTBEAT);
            self.settle();
        }
    }

    fn addresses_of(&mut self, id: u8) -> BTreeMap<NodeId, String> {
        self.machine(id).node.member_addresses().clone()
    }

    pub(super) fn has_formed(&mut self, id: u8) -> bool {
        self.machine(id).node.introduction().formed
    }

    pub(super) fn has_key(&mut self, id: u8) -> bool {
        value(&self.ask(id, get(Consistency::Local, "a"))).1.is_some()
    }

    /// Checks that a node gets the data and today's members, and a vote only once it is admitted.
    pub(super) fn assert_rejoins(&mut self, id: u8, reachable: &[u8]) {
        self.run(reachable, 30);
        let leader = self.wait_for_leader();
        assert!(self.has_key(id));
        assert_eq!(self.status(id).status().quorums, self.status(leader).status().quorums);
        assert!(!self.status(id).status().voting);
        self.ask(leader, Operation::Admit { node: node_id(id) }).receipt();
        self.run(reachable, 3);
        assert!(self.status(id).status().voting);
        for other in reachable.iter().filter(|other| **other != id) {
            assert!(self.links.contains(&(id, *other)) && self.links.contains(&(*other, id)), "node {other}");
        }
    }
}

/// Runs the cluster until just before an empty node follows its callers.
fn wait_for_callers(world: &mut World, reachable: &[u8]) {
    while world.now + 2 * HEARTBEAT < CALLERS_FOLLOWED_AFTER {
        world.run(reachable, 1);
    }
}

#[test]
fn an_empty_node_joins_with_the_settings_of_the_founding_of_today_or_of_any_time_between() {
    let all = [1, 2, 3, 4, 5];
    let mut world = World::grown(3, 5);
    members(&configure(&mut world, 5, ConfigurationChange::SetQuorum(4)));
    let cases: [(u8, &[u8], u8); 4] = [(1, &[1, 2, 3], 2), (2, &all, 4), (3, &all, 3), (4, &[1, 2, 3, 4], 3)];
    for (id, listed, n) in cases {
        world.empty(id, listed, n);
        world.assert_rejoins(id, &all);
    }
}

#[test]
fn each_node_of_a_cluster_that_one_node_has_founded_joins_it_again() {
    let mut world = World::grown(1, 3);
    let cases: [(u8, &[u8]); 3] = [(1, &[1, 2, 3]), (2, &[1, 2]), (3, &[1, 2, 3])];
    for (id, listed) in cases {
        world.empty(id, listed, 2);
        world.assert_rejoins(id, &[1, 2, 3]);
    }
}

#[test]
fn a_node_that_restarts_just_after_it_has_joined_is_found_by_the_members_although_the_founder_is_gone() {
    let mut world = World::grown(1, 4);
    members(&configure(&mut world, 4, ConfigurationChange::Remove { node: node_id(1) }));
    world.isolate(1);
    world.empty(2, &[2, 3, 4], 2);
    world.call(2, 3).unwrap();
    world.restart(2);
    world.assert_rejoins(2, &[2, 3, 4]);
}

#[test]
fn the_only_founder_does_not_lead_alone_after_it_has_joined_with_an_empty_directory() {
    let mut world = World::grown(1, 3);
    world.empty(1, &[1, 2], 2);
    world.call(1, 2).unwrap();
    for _ in 0..2 {
        world.run(&[1], 30);
        assert!(matches!(world.ask(1, set("a", "2")).refusal(), Refusal::NotLeader { .. }));
        world.restart(1);
    }
    world.assert_rejoins(1, &[1, 2, 3]);
}

#[test]
fn an_added_node_does_not_take_the_members_from_before_its_addition_for_its_removal() {
    let mut world = World::grown(1, 3);
    world.empty(3, &[1, 2, 3], 2);
    world.call(3, 1).unwrap();
    let mut before = World::grown(1, 2);
    let replica = before.machine(2).node.replica().unwrap();
    assert!(!world.machine(3).node.base.members.notice_removal(replica));
    let mut listed = World::grown(1, 3);
    assert!(listed.machine(3).node.base.members.notice_removal(replica));
}

#[test]
fn an_empty_node_whose_listed_nodes_are_gone_follows_a_caller_but_only_after_a_while() {
    let mut world = World::grown(1, 3);
    world.empty(2, &[2, 9], 2);
    wait_for_callers(&mut world, &[1, 2, 3]);
    assert!(!world.has_formed(2));
    assert_eq!(world.addresses_of(2), addresses(&[2, 9]));
    world.assert_rejoins(2, &[1, 2, 3]);
    assert_eq!(world.addresses_of(2), addresses(&[1, 2, 3]));
}

#[test]
fn an_empty_node_that_no_member_lists_does_not_join() {
    let mut world = World::grown(1, 3);
    members(&configure(&mut world, 3, ConfigurationChange::Remove { node: node_id(2) }));
    world.run(&[1, 3], 3);
    world.empty(2, &[1, 2, 3], 2);
    for member in [1, 3] {
        assert_eq!(world.call(2, member), Err(HelloRefusal::UnknownNode(node_id(2))));
    }
    assert!(!world.has_formed(2));
}

#[test]
fn a_majority_of_empty_nodes_does_not_replace_the_node_that_has_the_data() {
    for founders in [1, 3] {
        let mut world = World::grown(founders, 3);
        world.empty(1, &[1, 2, 3], 2);
        world.empty(2, &[1, 2, 3], 2);
        world.run(&[1, 2], 30);
        assert!(!world.has_formed(1) && !world.has_formed(2));
        world.run(&[1, 2, 3], 60);
        for id in [1, 2] {
            assert_eq!(
                world.machine(id).node.introduction().stored,
                world.machine(3).node.introduction().stored
            );
            assert!(!world.status(id).status().voting);
            world.ask(id, set("a", "2")).refusal();
        }
        assert!(world.has_key(3));
    }
}

/// Three empty nodes, whose directories differ from those of every other world.
pub(super) fn new_cluster() -> World {
    let mut world = World::listing(3, 2);
    world.ids().for_each(|id| world.replace(id));
    world
}

#[test]
fn a_caller_of_another_cluster_neither_captures_an_empty_node_nor_keeps_a_new_cluster_from_forming() {
    let (mut foreign, mut new) = (World::grown(3, 4), new_cluster());
    new.advance(CALLERS_FOLLOWED_AFTER);
    let own_hello = new.machine(3).node.introduction();
    for id in [1, 4] {
        let hello = foreign.machine(id).node.introduction();
        new.hello(3, &hello, "foreign:1").unwrap_err();
        assert_eq!(new.addresses_of(3)[&node_id(id)], "foreign:1");
        let refusal = foreign.hello(id, &own_hello, &address(3)).unwrap_err();
        assert!(matches!(refusal, HelloRefusal::NodeTaken { .. }), "{refusal}");
    }
    // Without a leader, a dialer also tries the address in the settings.
    assert!(new.machine(3).node.has_no_leader());
    new.call(3, 1).unwrap();
    new.run(&[1, 2, 3], 3);
    let leader = new.wait_for_leader();
    new.ask(leader, set("a", "2")).receipt();
    assert_eq!(new.addresses_of(3), addresses(&[1, 2, 3]));
}

#[test]
fn a_caller_of_another_cluster_does_not_take_the_place_of_a_node_that_answers() {
    let (mut foreign, mut new) = (World::grown(3, 3), new_cluster());
    new.call(3, 1).unwrap();
    new.advance(CALLERS_FOLLOWED_AFTER);
    new.hello(3, &foreign.machine(1).node.introduction(), "foreign:1").unwrap_err();
    assert_eq!(new.addresses_of(3), addresses(&[1, 2, 3]));
}

#[test]
fn a_node_of_another_cluster_with_the_same_name_and_addresses_is_refused_and_keeps_its_data() {
    let mut world = World::grown(1, 3);
    let mut other = new_cluster().form();
    let leader = other.wait_for_leader();
    other.ask(leader, set("b", "1")).receipt();
    other.run(&[1, 2, 3], 3);
    let disk = other.disk(2);
    let foreign = other.machine(2).node.introduction();
    drop(other);
    world.restart_on(2, &disk, Incarnation(0));
    for (from, to) in [(2, 1), (2, 3), (1, 2), (3, 2)] {
        assert!(matches!(world.call(from, to), Err(HelloRefusal::OtherFormation(_))), "{from} calls {to}");
    }
    world.run(&[1, 2, 3], 3);
    assert!(!world.ask(3, set("a", "2")).receipt().holders.contains(node_id(2)));
    world.ask(3, Operation::Admit { node: node_id(2) }).refusal();
    assert_eq!(world.machine(2).node.introduction(), foreign);
    assert!(!world.has_key(2));
}
