//! Tests of admissions while a disk is full (R26).

use quorate_protocol::entry::MembershipChange;
use quorate_protocol::response::Obstacle;

use crate::storage::disk::simulated::Room;

use super::*;
use crate::support::mutant::{Mutant, shows};

/// A cluster in which node 2 has a new disk and has caught up, while the leader's disk is full.
fn replaced(admits_replaced: bool) -> World {
    let mut world = World::with(3, 2, |settings| settings.admits_replaced = admits_replaced).form();
    world.ask(1, set("a", "1"));
    world.replace(2);
    world.event(1, super::disks::log_is_full());
    world.meet_all();
    world.settle();
    world
}

#[test]
fn while_the_leaders_disk_is_full_no_replica_is_admitted() {
    shows(Mutant::AdmitsWithFullDisk, || {
        let mut world = replaced(false);
        let last = world.status(1).status().last;
        let admit = Operation::Admit { node: node_id(2) };
        assert_eq!(world.ask(1, admit.clone()).refusal(), Refusal::Blocked(Obstacle::DiskFull));
        assert_eq!(world.status(1).status().last, last, "nothing is appended");
        world.event(1, Event::Log(LogEvent::Resumed));
        world.ask(1, admit).receipt();
    });
}

#[test]
fn while_the_leaders_disk_is_full_it_admits_none_by_itself() {
    let mut world = replaced(true);
    let wait = |world: &mut World| {
        for _ in 0..5 {
            world.advance(HEARTBEAT);
            world.settle();
        }
        world.status(2).status().voting
    };
    assert!(!wait(&mut world));
    world.event(1, Event::Log(LogEvent::Resumed));
    assert!(wait(&mut world));
}

#[test]
fn from_its_start_on_a_node_needs_no_room_to_note_who_is_a_member() {
    let (disk, directory) = (World::new(3, 2).disk(1), Path::new(DATA));
    disk.fill(Room::None);
    let mut members = Membership::new([member(1), member(2), member(3)]);
    for incarnation in 100..200 {
        let member = Member { node: node_id(2), incarnation: Incarnation(incarnation) };
        members.set(incarnation, Some(MembershipChange::Admit(member)));
        members.commit(incarnation);
        crate::storage::directory::store_members(&disk, directory, &members).unwrap();
    }
    let noted = crate::storage::directory::load_members(&disk, directory).unwrap();
    assert_eq!(noted, Some(members));
}

#[test]
fn an_admission_is_answered_once_the_newcomer_knows_that_it_votes() {
    let mut world = World::formed(3, 2);
    world.ask(1, set("a", "1"));
    world.replace(2);
    world.meet_all();
    world.settle();
    let last = world.machine(1).node.replica().unwrap().last();
    world.request(1, 1, 1, Operation::Admit { node: node_id(2) });
    for _ in 0..5 {
        for id in [1, 3] {
            world.deliver(id);
            world.work_log(id);
        }
    }
    assert_eq!(
        world.machine(1).node.replica().unwrap().applied(),
        last + 1,
        "it is committed without node 2"
    );
    assert!(world.answers(1).is_empty());
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    assert!(world.machine(2).node.replica().unwrap().is_voting());
    world.answers(1).pop().expect("an answer").receipt();
}

#[test]
fn a_leader_whose_disk_is_full_refuses_a_session_only_for_now_if_another_is_to_lead() {
    let (mut world, leader) = World::elected(3, 2);
    world.ask(leader, set("a", "1"));
    world.event(leader, super::disks::log_is_full());
    for operation in [set("a", "2"), Operation::OpenSession] {
        let refusal = world.ask(leader, operation).refusal();
        assert!(matches!(refusal, Refusal::NotReady(_)), "{refusal}");
    }
}

/// Asks the leader to admit a node until it succeeds. The follower `late` learns of each commit last.
fn admit(world: &mut World, node: u8, late: u8) {
    for _ in 0..10 {
        super::transfers::catch_up(world);
        let leader = world.wait_for_leader();
        world.request(leader, 1, 1, Operation::Admit { node: node_id(node) });
        for round in 0.. {
            for id in world.ids() {
                let is_committed =
                    world.machine(leader).node.replica().unwrap().members().change_after(0).is_none();
                if id != late || id == leader || !is_committed || round > 5 {
                    world.deliver(id);
                    world.work_log(id);
                }
            }
            match world.answers(leader).pop() {
                Some(answer) if matches!(answer.outcome(), Outcome::Written { .. }) => return,
                Some(_) => break,
                None => world.advance(HEARTBEAT),
            }
        }
    }
    panic!("node {node} is not admitted");
}

#[test]
fn with_n_of_m_a_second_disk_may_be_lost_as_soon_as_an_admission_is_answered() {
    for (first, second) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        let third = 6 - first - second;
        let (mut world, leader) = World::elected(3, 3);
        world.ask(leader, set("a", "1")).receipt();
        world.replace(first);
        admit(&mut world, first, third);
        world.ids().for_each(|id| world.restart(id));
        let newcomer = world.identity(first);
        let knows = world.machine(third).node.replica().unwrap().members().has_committed(0, newcomer);
        assert!(knows, "node {third} has not stored that the admission is committed");
        world.replace(second);
        admit(&mut world, second, third);
        let leader = world.wait_for_leader();
        world.ask(leader, set("b", "2")).receipt();
        assert!(value(&world.ask(leader, get(Consistency::Linearizable, "a"))).1.is_some());
    }
}

#[test]
fn with_n_of_m_an_admission_whose_commit_only_the_leader_knows_is_no_success() {
    let mut world = World::formed(3, 3);
    world.replace(2);
    super::transfers::catch_up(&mut world);
    world.request(1, 1, 1, Operation::Admit { node: node_id(2) });
    for id in [2, 3, 1] {
        world.deliver(id);
        world.work_log(id);
    }
    assert_eq!(world.machine(1).node.replica().unwrap().members().change_after(0), None);
    world.advance(Duration::from_secs(2));
    assert!(matches!(world.answers(1)[0].outcome(), Outcome::Unknown { .. }));
}
