//! Tests of empty nodes that begin a cluster beside the one whose members they are, and of clusters that must keep
//! working although another one calls them (R26).

use quorate_protocol::ClusterId;
use quorate_protocol::handshake::Origin;
use quorate_protocol::health::ProblemKind;

use super::joining::new_cluster;
use super::*;

/// How long a cluster is new, according to the manual.
const NEW_FOR: Duration = Duration::from_secs(600);

/// A cluster that has grown from one node to three. Its founder has lost its directory, and leads a cluster of its own.
fn with_second_cluster() -> World {
    let mut world = World::grown(1, 3);
    world.empty(1, &[1], 1);
    world.run(&[1], 1);
    world.ask(1, set("b", "1")).receipt();
    world
}

fn has_problem(world: &mut World, id: u8, kind: ProblemKind) -> bool {
    world.machine(id).node.health().problem(kind).is_some()
}

fn assert_stopped(world: &mut World, id: u8) {
    for operation in [set("b", "2"), get(Consistency::Local, "b"), get(Consistency::Linearizable, "b")] {
        let refusal = world.ask(id, operation).refusal();
        assert!(
            matches!(&refusal, Refusal::NotReady(why) if why.contains("new, empty cluster")),
            "{refusal:?}"
        );
    }
    assert!(!world.status(id).status().voting);
    assert!(has_problem(world, id, ProblemKind::SecondCluster));
    assert!(!has_problem(world, id, ProblemKind::Outvoted));
    let node = &world.machine(id).node;
    assert!(node.second_cluster().is_some());
    assert_eq!(node.welcome(false).cluster_id, None);
}

fn assert_works(world: &mut World, leader: u8) {
    world.ask(leader, set("b", "2")).receipt();
    for id in world.ids() {
        assert_eq!(world.machine(id).node.second_cluster(), None);
    }
    assert!(world.machine(leader).node.welcome(false).cluster_id.is_some());
}

#[test]
fn a_new_cluster_of_one_stops_for_good_when_its_former_cluster_calls() {
    let mut world = with_second_cluster();
    for _ in 0..2 {
        let refusal = world.call(3, 1).unwrap_err().to_string();
        assert!(refusal.contains("node 1 began a new, empty cluster, and has stopped serving"), "{refusal}");
        assert_stopped(&mut world, 1);
        world.restart(1);
        assert_stopped(&mut world, 1);
    }
    world.ask(3, set("a", "2")).receipt();
}

#[test]
fn a_stopped_node_joins_with_an_empty_directory_and_all_members_in_its_settings() {
    let mut world = with_second_cluster();
    world.call(3, 1).unwrap_err();
    world.empty(1, &[1, 2, 3], 2);
    world.assert_rejoins(1, &[1, 2, 3]);
    assert_eq!(value(&world.ask(1, get(Consistency::Local, "b"))).1, None);
}

#[test]
fn a_stopped_node_works_again_without_its_mark() {
    let mut world = with_second_cluster();
    world.call(3, 1).unwrap_err();
    world.disk(1).remove(&Path::new(DATA).join(crate::storage::directory::SECOND_CLUSTER)).unwrap();
    world.restart(1);
    world.run(&[1, 2, 3], 3);
    assert_works(&mut world, 1);
}

#[test]
fn a_node_that_stops_ends_its_waiting_requests_and_watches_and_acknowledges_nothing() {
    let mut world = with_second_cluster();
    let later = Consistency::Session(Token { term: 1, index: 1000 });
    world.request(
        1,
        7,
        1,
        Operation::Watch { range: Range { start: b"", end: RangeEnd::Open }, after: None },
    );
    world.request(1, 7, 2, get(later, "b"));
    world.request(1, 7, 3, set("b", "2"));
    assert!(world.answers(1).iter().all(|answer| !answer.outcome().is_last()));
    world.call(3, 1).unwrap_err();
    world.run(&[1], 1);
    let mut refused = Vec::from_iter(world.answers(1).iter().map(|answer| (answer.id(), answer.refusal())));
    refused.sort_by_key(|(id, _)| *id);
    assert_eq!(refused, [(1, Refusal::Stopping), (2, Refusal::Stopping)]);
    // Like any former leader, it cannot tell before the deadline what becomes of the write.
    world.run(&[1], 25);
    assert!(matches!(world.only_answer(1).outcome(), Outcome::Unknown { .. }));
    assert!(!world.machine(1).node.is_busy());
}

#[test]
fn three_empty_founders_of_a_cluster_of_five_stop_when_the_added_nodes_call() {
    let mut world = World::grown(3, 5);
    (1..=3).for_each(|id| world.empty(id, &[1, 2, 3], 2));
    world.run(&[1, 2, 3], 30);
    assert!((1..=3).all(|id| world.has_formed(id)));
    world.run(&[1, 2, 3, 4, 5], 3);
    for id in 1..=3 {
        assert_stopped(&mut world, id);
        world.restart(id);
    }
    world.run(&[1, 2, 3], 30);
    (1..=3).for_each(|id| assert_stopped(&mut world, id));
    assert!(world.has_key(4) && world.has_key(5));
}

#[test]
fn a_single_node_that_has_restarted_with_data_keeps_working_and_reports_the_other_cluster() {
    let mut world = with_second_cluster();
    world.restart(1);
    world.run(&[1, 2, 3], 3);
    assert_works(&mut world, 1);
    assert!(has_problem(&mut world, 1, ProblemKind::SplitBrain));
    world.advance(Duration::from_secs(10));
    assert!(!has_problem(&mut world, 1, ProblemKind::SplitBrain), "the calls have ended");
}

#[test]
fn a_founder_that_has_restarted_without_keys_stops() {
    let mut world = World::grown(1, 3);
    world.empty(1, &[1], 1);
    world.run(&[1], 1);
    world.restart(1);
    world.run(&[1, 2, 3], 3);
    assert_stopped(&mut world, 1);
}

#[test]
fn a_new_single_node_that_a_cluster_with_other_founders_calls_stops_only_without_keys() {
    for has_keys in [false, true] {
        let mut world = World::grown(3, 3);
        world.empty(1, &[1], 1);
        world.run(&[1], 1);
        if has_keys {
            world.ask(1, set("b", "1")).receipt();
        }
        world.call(3, 1).unwrap_err();
        match has_keys {
            true => assert_works(&mut world, 1),
            false => assert_stopped(&mut world, 1),
        }
        assert_eq!(has_problem(&mut world, 1, ProblemKind::SplitBrain), has_keys);
    }
}

#[test]
fn an_empty_node_does_not_join_a_second_cluster_that_has_stopped() {
    let mut world = World::grown(3, 5);
    (1..=3).for_each(|id| world.empty(id, &[1, 2, 3], 2));
    world.run(&[1, 2, 3], 30);
    world.run(&[1, 2, 3, 4, 5], 3);
    world.restart_on(1, &SimDisk::default(), Incarnation(999));
    world.call(1, 2).unwrap_err();
    assert!(!world.has_formed(1));
    world.call(1, 4).unwrap();
    assert_eq!(world.machine(1).node.introduction().stored, world.machine(4).node.introduction().stored);
}

#[test]
fn a_cluster_in_use_keeps_working_while_it_has_no_keys() {
    let mut world = with_second_cluster();
    world.restart(1);
    world.run(&[1], 1);
    for _ in 0..50 {
        world.ask(1, set("b", "1")).receipt();
        world.ask(1, write(Mutation::Delete { key: b"b" })).receipt();
    }
    assert_eq!(world.status(1).status().keys, 0);
    world.call(3, 1).unwrap_err();
    assert_works(&mut world, 1);
}

#[test]
fn an_empty_node_joins_through_a_new_member_only_once_that_has_data() {
    let mut world = World::grown(3, 5);
    world.empty(1, &[1, 2, 3], 2);
    world.empty(2, &[1, 2], 2);
    world.call(1, 3).unwrap();
    assert!(world.call(2, 1).unwrap_err().to_string().contains("node 1 has no data yet"));
    world.run(&[1, 3, 4, 5], 30);
    world.call(2, 1).unwrap();
    assert!(world.has_formed(2));
}

#[test]
fn a_cluster_is_new_for_ten_minutes() {
    let (mut new, mut older) = (with_second_cluster(), with_second_cluster());
    new.advance(NEW_FOR - Duration::from_secs(1));
    new.call(3, 1).unwrap_err();
    assert_stopped(&mut new, 1);
    older.advance(NEW_FOR);
    older.call(3, 1).unwrap_err();
    assert_works(&mut older, 1);
    assert!(has_problem(&mut older, 1, ProblemKind::SplitBrain));
}

#[test]
fn the_time_before_a_cluster_has_formed_does_not_make_it_older() {
    let mut world = new_cluster();
    world.advance(HEARTBEAT);
    world.advance(NEW_FOR);
    world.run(&[1, 2, 3], 3);
    world.hello(1, &World::grown(3, 4).machine(4).node.introduction(), "foreign:1").unwrap_err();
    assert_stopped(&mut world, 1);
}

/// A single node on its first start after a restore or a takeover. `predecessors` are the clusters that it replaces.
fn restored(predecessors: Vec<ClusterId>) -> World {
    let mut world = World::listing(1, 1);
    let (disk, settings) = (SimDisk::default(), world.settings.clone());
    let directory = DirectorySettings {
        cluster: "test".into(),
        node: node_id(1),
        quorums: world.quorums,
        leadership: world.leadership,
        durability: Durability::Fsync,
    };
    let mut opened =
        process::open(&disk, &directory, Incarnation(101), LogSettings::default(), &settings).unwrap();
    opened.state.identity.origin = Some(Origin { index: 0, hash: [7; 32] });
    opened.state.predecessors = predecessors;
    let machine = world.machine(1);
    machine.process = Process::new(&disk, opened, settings, usize::MAX);
    machine.commands.clear();
    world.run(&[1], 1);
    world
}

#[test]
fn a_restored_cluster_and_a_takeover_keep_working_while_the_old_nodes_call() {
    let hello = World::grown(1, 3).machine(3).node.introduction();
    for is_takeover in [false, true] {
        let mut world = restored(if is_takeover { vec![hello.stored.unwrap()] } else { Vec::new() });
        let refusal = world.hello(1, &hello, "old:1").unwrap_err().to_string();
        assert_eq!(refusal.contains("has taken over"), is_takeover, "{refusal}");
        assert_works(&mut world, 1);
        assert_eq!(has_problem(&mut world, 1, ProblemKind::SplitBrain), is_takeover);
    }
}

#[test]
fn a_new_cluster_that_has_grown_keeps_working_when_another_one_calls() {
    let hello = World::grown(3, 4).machine(4).node.introduction();
    let mut world = World::grown(1, 3);
    for id in world.ids() {
        assert!(matches!(world.hello(id, &hello, "foreign:1"), Err(HelloRefusal::OtherFormation(_))));
    }
    assert_works(&mut world, 3);
}

#[test]
fn a_new_cluster_keeps_working_when_the_caller_has_a_listed_number_or_no_cluster() {
    let listed = World::grown(3, 3).machine(2).node.introduction();
    let empty = World::listing(4, 3).machine(4).node.introduction();
    let mut world = new_cluster().form();
    let leader = world.wait_for_leader();
    for id in [1, 3] {
        assert!(matches!(world.hello(id, &listed, "foreign:1"), Err(HelloRefusal::OtherFormation(_))));
        assert_eq!(world.hello(id, &empty, "foreign:1"), Err(HelloRefusal::UnknownNode(node_id(4))));
    }
    assert_works(&mut world, leader);
}

#[test]
fn a_node_that_has_just_joined_keeps_working_when_another_cluster_calls() {
    let hello = World::grown(3, 4).machine(4).node.introduction();
    let mut world = World::grown(1, 3);
    world.empty(1, &[1, 2], 2);
    world.call(1, 2).unwrap();
    world.hello(1, &hello, "foreign:1").unwrap_err();
    world.assert_rejoins(1, &[1, 2, 3]);
}
