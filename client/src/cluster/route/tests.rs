//! Which server a call goes to, after what the client has heard from the servers.

use quorate_protocol::handshake::Limits;
use quorate_protocol::response::Refusal;

use super::*;
use crate::ReadFrom;
use crate::cluster::link::Fitness::{AcceptsAny, NoLeader, Refuses, Serves, ShardWaits, Unready};

fn node(id: u8) -> NodeAddress {
    NodeAddress { node: NodeId::try_from(id).unwrap(), address: format!("host{id}:7401") }
}

fn welcome(id: u8, leader: Option<u8>, nodes: &[u8]) -> Welcome {
    Welcome {
        version: 0,
        node: node(id).node,
        cluster: "test".into(),
        cluster_id: None,
        leader: leader.map(node),
        nodes: nodes.iter().map(|id| node(*id)).collect(),
        limits: Limits { key_bytes_max: 1, value_bytes_max: 1, request_bytes_max: 1, in_flight_max: 1 },
        replica: None,
    }
}

fn route(addresses: &[&str]) -> Route {
    Route::new(&addresses.iter().map(|address| (*address).to_owned()).collect::<Vec<_>>(), true)
}

fn reader(route: &mut Route, policy: ReadFrom, now: Instant) -> usize {
    route.server_for_read(policy, now, |_| Load::default()).index
}

fn address_of(route: &Route, index: usize) -> &str {
    &route.servers[index].address
}

#[test]
fn the_nodes_that_a_server_names_are_found_and_its_leader_is_asked() {
    let mut route = route(&["host1:7401"]);
    route.note_welcome(0, &welcome(1, Some(3), &[1, 2, 3])).unwrap();
    assert_eq!(route.addresses().count(), 3);
    assert_eq!(address_of(&route, route.server_for_leader()), "host3:7401");
}

#[test]
fn a_server_that_is_not_ready_is_left_unless_it_leads() {
    let mut route = route(&["host1:7401", "host2:7401"]);
    assert!(route.note_not_ready(0));
    route.note_welcome(1, &welcome(2, Some(2), &[])).unwrap();
    assert!(!route.note_not_ready(1), "it soon will be");
    assert_eq!(address_of(&route, route.server_for_leader()), "host2:7401");
    route.note_welcome(1, &welcome(2, None, &[])).unwrap(); // The disk of node 2 was replaced.
    assert!(route.note_not_ready(1));
    assert_eq!(address_of(&route, route.server_for_leader()), "host1:7401");
}

#[test]
fn a_server_that_was_named_otherwise_is_kept_as_it_was_named() {
    let mut route = route(&["proxy1:1", "proxy2:1"]);
    route.note_welcome(1, &welcome(2, None, &[])).unwrap();
    route.note_welcome(0, &welcome(1, Some(2), &[1, 2, 3])).unwrap();
    assert_eq!(address_of(&route, route.server_for_leader()), "proxy2:1");
    assert_eq!(route.addresses().count(), 3, "only node 3 is new");
}

#[test]
fn a_node_that_has_moved_is_found_where_it_is_said_to_be_now() {
    let mut route = route(&["proxy1:1", "host2:7401"]);
    let now = Instant::now();
    route.note_welcome(0, &welcome(1, None, &[1, 2, 3])).unwrap();
    route.note_welcome(1, &welcome(2, None, &[1, 2, 3])).unwrap();
    let count = route.addresses().count();
    for round in 1..100 {
        let moved = |id| NodeAddress { address: format!("moved{round}:{id}"), ..node(id) };
        for id in [1, 3] {
            let index = route.find_or_add(&moved(id)).unwrap();
            while route.find_or_add(&moved(id)) == Some(index)
                && address_of(&route, index) != moved(id).address
            {
                route.note_connection_loss(index, None, now); // Two failures show that the node has moved.
            }
            let index = route.find_or_add(&moved(id)).unwrap();
            assert_eq!(address_of(&route, index), moved(id).address);
            route.note_welcome(index, &welcome(id, None, &[])).unwrap();
            assert!(
                route.available_readers().any(|readable| readable == index),
                "it is reached by no other address"
            );
        }
    }
    assert_eq!(route.addresses().count(), count + 1, "node 1, beside what the caller has named");
    route.note_welcome(0, &welcome(1, None, &[])).unwrap();
    let index = route.find_or_add(&node(1)).unwrap();
    assert_eq!(address_of(&route, index), "proxy1:1", "as it was named, if it can be");
    assert_eq!(route.available_readers().count(), 3);
}

#[test]
fn a_proxy_whose_connection_broke_is_tried_again_before_what_is_behind_it() {
    let mut route = route(&["proxy1:1", "proxy2:1"]);
    let now = Instant::now();
    for id in [1, 2] {
        route.note_welcome(usize::from(id) - 1, &welcome(id, None, &[1, 2])).unwrap();
    }
    route.note_connection_loss(0, None, now);
    assert_eq!(route.find_or_add(&node(1)), Some(0), "it may only have broken");
    route.note_connection_loss(0, None, now);
    let behind = route.find_or_add(&node(1)).unwrap();
    assert_eq!(address_of(&route, behind), "host1:7401");
    for _ in 0..2 {
        route.note_connection_loss(behind, None, now);
    }
    assert_eq!(route.find_or_add(&node(1)), Some(0), "both are tried in turn");
}

#[test]
fn many_calls_with_the_same_news_move_on_once() {
    let mut route = route(&["a:1", "b:1", "c:1"]);
    assert!(route.note_not_leader(0, None));
    assert!(route.note_not_leader(0, None), "that is no news of the one that is asked now");
    assert_eq!(route.server_for_leader(), 1);
}

#[test]
fn a_later_refusal_may_name_the_leader_that_the_first_could_not() {
    let mut route = route(&["host1:7401", "host2:7401", "host3:7401"]);
    route.note_not_leader(0, None);
    route.note_not_leader(0, Some(&node(3)));
    assert_eq!(route.server_for_leader(), 2);
    route.note_not_leader(0, Some(&node(2)));
    assert_eq!(route.server_for_leader(), 2, "a known leader has to refuse for itself");
}

#[test]
fn a_leader_that_is_lost_is_left_for_one_that_is_not() {
    let mut route = route(&["a:1", "b:1", "c:1"]);
    route.note_connection_loss(1, None, Instant::now());
    route.note_connection_loss(0, None, Instant::now());
    assert_eq!(route.server_for_leader(), 2, "b is lost, too");
}

#[test]
fn a_leader_without_a_quorum_is_left_for_the_server_that_was_asked_last() {
    let mut route = route(&["host1:7401", "host2:7401", "host3:7401"]);
    for _ in 0..3 {
        route.avoid_without_quorum(0, Instant::now());
        assert_eq!(route.server_for_leader(), 1, "host3 may hang");
        assert!(route.note_not_leader(1, Some(&node(1))));
        assert_eq!(route.server_for_leader(), 0);
    }
    route.note_connection_loss(1, None, Instant::now());
    route.avoid_without_quorum(0, Instant::now());
    assert_eq!(route.server_for_leader(), 2, "the one that was asked last is lost");
}

#[test]
fn a_leader_that_cannot_be_reached_at_its_own_address_is_found_at_the_one_that_the_caller_named() {
    let mut route = route(&["proxy1:1", "proxy2:1", "proxy3:1"]);
    for _ in 0..10 {
        match route.server_for_leader() {
            index @ 0..3 => {
                route.note_welcome(index, &welcome(index as u8 + 1, Some(3), &[1, 2, 3])).unwrap();
                route.note_not_leader(index, Some(&node(3)));
            }
            index => route.note_connection_loss(index, None, Instant::now()), // Only the nodes can connect to `host3`.
        }
    }
    assert_eq!(address_of(&route, route.server_for_leader()), "proxy3:1");
}

#[test]
fn a_leader_is_found_although_the_machine_that_it_has_replaced_still_answers() {
    let leader = NodeAddress { address: "new3:7401".into(), ..node(3) };
    for has_state in [true, false] {
        let mut route = route(&["host1:7401", "proxy3:1"]);
        route.note_welcome(1, &welcome(3, None, &[1, 3])).unwrap();
        assert!(route.note_not_leader(0, Some(&leader)));
        assert_eq!(route.server_for_leader(), 1, "it is node 3, as far as the client knows");
        let goes_on = if has_state { route.note_not_leader(1, None) } else { route.note_not_ready(1) };
        assert!(goes_on);
        assert!(route.note_not_leader(0, Some(&leader)));
        assert_eq!(address_of(&route, route.server_for_leader()), "new3:7401");
    }
}

#[test]
fn a_leader_that_has_moved_is_asked_at_its_new_address_at_once() {
    let leader = NodeAddress { address: "new3:7401".into(), ..node(3) };
    for named in [&["host1:7401"][..], &["host1:7401", "host3:7401"]] {
        let mut route = route(named);
        route.note_welcome(0, &welcome(1, None, &[1, 3])).unwrap();
        assert_eq!(address_of(&route, 1), "host3:7401");
        assert!(route.note_not_leader(0, Some(&leader)));
        assert_eq!(address_of(&route, route.server_for_leader()), "new3:7401");
        let found = route.available_readers().find(|index| address_of(&route, *index) == "new3:7401");
        assert!(found.is_some(), "its old address keeps no reads from it");
    }
}

#[test]
fn a_leader_that_stays_reports_new_nodes_which_take_the_positions_of_those_that_have_left() {
    let mut route = route(&["host1:7401"]);
    route.note_welcome(0, &welcome(1, Some(1), &[1])).unwrap();
    for new in 3..=NodeId::MAX.get() {
        route.note_reported_nodes(&welcome(1, Some(1), &[1, new - 1, new])).unwrap();
        assert_eq!(route.addresses().count(), 3);
    }
    route.note_connection_loss(0, None, Instant::now());
    assert!(["host62:7401", "host63:7401"].contains(&address_of(&route, route.server_for_leader())));
}

#[test]
fn a_server_that_has_only_reported_the_nodes_is_not_available_again() {
    let mut route = route(&["host1:7401", "host2:7401"]);
    route.note_welcome(0, &welcome(1, Some(1), &[1, 2])).unwrap();
    route.note_connection_loss(0, None, Instant::now());
    route.note_reported_nodes(&welcome(1, Some(1), &[1, 2])).unwrap();
    assert_eq!(route.server_for_leader(), 1);
    assert_eq!(route.available_readers().collect::<Vec<_>>(), [1]);
}

#[test]
fn a_node_that_was_removed_is_not_taken_for_another_that_has_its_number_now() {
    let mut route = route(&["host1:7401", "host3:7401"]);
    route.note_welcome(1, &welcome(3, None, &[1])).unwrap();
    assert!(route.note_not_leader(0, Some(&NodeAddress { address: "new3:7401".into(), ..node(3) })));
    assert_eq!(address_of(&route, route.server_for_leader()), "new3:7401");
}

#[test]
fn a_node_that_names_itself_as_it_did_in_its_welcome_is_the_leader() {
    let mut route = route(&["proxy1:1", "host2:7401"]);
    route.note_welcome(0, &welcome(1, None, &[1, 2])).unwrap();
    assert!(!route.note_not_leader(0, Some(&node(1))));
    assert_eq!(route.leader(), Some(0));
}

#[test]
fn a_server_whose_address_is_named_is_otherwise_asked_again_only_after_the_others() {
    let mut route = route(&["host1:7401", "host2:7401"]);
    assert!(route.note_not_leader(0, Some(&node(1))));
    assert_eq!(route.server_for_leader(), 1);
}

#[test]
fn a_server_that_was_lost_is_probed_now_and_then_and_gets_reads_when_it_is_back() {
    let mut route = route(&["a:1", "b:1"]);
    let lost = Instant::now();
    route.note_connection_loss(0, None, lost);
    assert_eq!(route.next_probe(lost, AVOIDED_FOR), None, "it has just been found out");
    let reads = |route: &mut Route, now| {
        [ReadFrom::Nearest, ReadFrom::Spread].map(|read_from| reader(route, read_from, now))
    };
    for round in 1..3 {
        let now = lost + AVOIDED_FOR * round;
        assert_eq!(route.next_probe(now, AVOIDED_FOR), Some(0));
        assert_eq!(route.next_probe(now, AVOIDED_FOR), None, "one at a time");
        assert_eq!(reads(&mut route, now), [1, 1]);
    }
    route.mark_available(0);
    assert_eq!(reads(&mut route, lost + AVOIDED_FOR * 2), [0, 0]);
    assert_eq!(route.next_probe(lost + AVOIDED_FOR * 9, AVOIDED_FOR), None);
}

#[test]
fn reads_that_have_nowhere_else_to_go_show_that_a_server_is_back() {
    let mut route = route(&["a:1", "b:1"]);
    let now = Instant::now();
    route.note_connection_loss(1, None, now);
    route.note_connection_loss(0, None, now + AVOIDED_FOR);
    for read_from in [ReadFrom::Nearest, ReadFrom::Spread] {
        assert_eq!(reader(&mut route, read_from, now), 1, "the one that was lost first");
    }
    route.mark_available(0);
    assert_eq!(route.available_readers().collect::<Vec<_>>(), [0]);
}

#[test]
fn without_discovery_only_the_leader_is_found() {
    let mut route = Route::new(&["host1:7401".to_owned()], false);
    route.note_welcome(0, &welcome(1, Some(3), &[1, 2, 3])).unwrap();
    assert_eq!(address_of(&route, route.server_for_leader()), "host3:7401");
    let now = Instant::now();
    assert_eq!(reader(&mut route, ReadFrom::Nearest, now), 0);
    route.note_connection_loss(0, None, now);
    assert_eq!(reader(&mut route, ReadFrom::Nearest, now), 0, "there is no other");
    assert_eq!(reader(&mut route, ReadFrom::Spread, now), 0);
}

#[test]
fn a_server_of_another_cluster_of_the_same_name_is_refused() {
    let mut route = route(&["a:1", "b:1"]);
    let of = |id| Welcome { cluster_id: Some(ClusterId([id; 16])), ..welcome(id, None, &[]) };
    route.note_welcome(0, &welcome(1, None, &[])).unwrap(); // The cluster had not formed yet.
    route.note_welcome(0, &of(1)).unwrap();
    let refusal = HelloRefusal::OtherFormation(ClusterId([2; 16]));
    assert_eq!(route.note_reported_nodes(&of(2)), Err(refusal.clone()));
    assert_eq!(route.note_welcome(1, &of(2)), Err(refusal));
}

#[test]
fn a_client_that_nobody_lets_in_is_told_why() {
    let mut route = route(&["a:1", "b:1"]);
    let refused = |server: &str| {
        let refusal = HelloRefusal::OtherCluster("other".into());
        Some(Error::HelloRefused { server: server.into(), refusal })
    };
    route.note_connection_loss(0, refused("a:1"), Instant::now());
    assert_eq!(route.error_if_all_refused(), None);
    route.note_connection_loss(1, refused("b:1"), Instant::now());
    assert_eq!(route.error_if_all_refused(), refused("b:1"));
}

#[test]
fn a_follower_that_is_asked_for_the_nodes_tells_where_the_leader_is_now() {
    let mut route = route(&["host1:7401"]);
    route.note_welcome(0, &welcome(1, Some(1), &[1, 2, 3])).unwrap();
    let moved = NodeAddress { address: "new2:7401".into(), ..node(2) };
    let mut report = welcome(1, Some(2), &[1, 2, 3]);
    (report.leader, report.nodes[1]) = (Some(moved.clone()), moved);
    assert_eq!(route.note_reported_nodes(&report), Ok(false), "the leader is asked, too");
    assert!(route.addresses().any(|address| **address == *"new2:7401"));
}

const NO_LEADER: Refusal = Refusal::NotLeader { leader: None };

fn formed(id: u8, leader: Option<u8>) -> Welcome {
    Welcome { cluster_id: Some(ClusterId([1; 16])), ..welcome(id, leader, &[1, 2, 3]) }
}

fn redials(route: &mut Route, refusal: &Refusal) -> bool {
    route.note_refusal(0, refusal, Instant::now()).is_some_and(|decision| decision.should_redial)
}

#[test]
fn only_an_address_that_may_lead_to_another_node_is_dialled_again() {
    let mut shared = formed(1, None);
    shared.nodes[1].address = node(1).address;
    for (address, welcome, refusal, expected) in [
        ("host1:7401", formed(1, None), NO_LEADER, false),
        ("balancer:1", formed(1, None), NO_LEADER, true),
        ("balancer:1", formed(1, None), Refusal::Overloaded("write less".into()), false),
        ("host1:7401", shared, NO_LEADER, true),
        ("host1:7401", welcome(1, None, &[1]), NO_LEADER, true),
        ("host1:7401", formed(1, None), Refusal::Stopping, true),
    ] {
        let mut route = route(&[address]);
        route.note_welcome(0, &welcome).unwrap();
        assert_eq!(redials(&mut route, &refusal), expected, "{address}, {welcome:?}, {refusal:?}");
    }
}

#[test]
fn once_an_advertised_address_has_failed_the_others_are_dialled_in_the_background() {
    let naming = |id| Refusal::NotLeader { leader: Some(node(id)) };
    let mut route = route(&["balancer:1"]);
    route.note_welcome(0, &formed(1, None)).unwrap();
    assert!(!redials(&mut route, &naming(2)));
    assert_eq!((route.server_for_leader(), route.take_dials()), (1, vec![]));

    route.mark_unreachable(1, Instant::now());
    assert_eq!((route.server_for_leader(), route.take_dials()), (0, vec![2]));
    assert!(redials(&mut route, &naming(3)));
    assert!(route.server_for_leader() == 0 && route.take_dials().contains(&2));

    route.note_welcome(2, &formed(3, Some(3))).unwrap();
    assert_eq!(route.leader(), Some(2));
    assert!(!redials(&mut route, &naming(3)));
}

#[test]
fn a_reader_without_discovery_dials_again_although_it_knows_the_leader() {
    for is_discovery_enabled in [false, true] {
        let mut route = Route::new(&["balancer:1".to_owned()], is_discovery_enabled);
        route.note_welcome(0, &formed(1, Some(2))).unwrap();
        assert_eq!(redials(&mut route, &Refusal::Stopping), !is_discovery_enabled);
    }
}

#[test]
fn a_balancer_is_asked_although_it_has_led_to_the_same_node_as_a_tunnel() {
    let mut route = route(&["tunnel:1", "balancer:1"]);
    (0..2).for_each(|index| route.note_welcome(index, &formed(1, None)).unwrap());
    assert!(route.note_not_leader(0, None));
    assert_eq!(route.server_for_leader(), 1);
}

#[test]
fn an_address_that_has_led_to_two_nodes_is_dialled_again() {
    for (earlier, expected) in [(1, false), (2, true)] {
        let mut route = route(&["host1:7401"]);
        [earlier, 1].into_iter().for_each(|id| route.note_welcome(0, &formed(id, None)).unwrap());
        assert_eq!(redials(&mut route, &NO_LEADER), expected);
    }
}

#[test]
fn a_leader_is_out_of_reach_only_until_another_address_has_led_to_it() {
    let mut route = route(&["balancer:1"]);
    route.note_welcome(0, &formed(1, Some(2))).unwrap();
    route.note_connection_loss(1, None, Instant::now());
    assert_eq!(route.unreachable_leader(), Some(1));
    route.note_welcome(0, &formed(2, Some(2))).unwrap();
    assert_eq!(route.unreachable_leader(), None);
}

const OTHER: Option<ClusterId> = Some(ClusterId([2; 16]));

fn of_other(id: u8) -> Welcome {
    Welcome { cluster_id: OTHER, ..welcome(id, Some(id), &[id]) }
}

/// Whether a client passes over the second of two clusters, after a failed attempt at the first.
fn passes_over_second(first: Option<Fitness>, second: Fitness, demands_users: bool) -> bool {
    let mut route = route(&["host1:7401", "host2:7401"]);
    route.note_connection_loss(0, None, Instant::now());
    first.inspect(|first| route.note_unfitness(0, None, *first));
    route.may_find_better_cluster(1, &of_other(2), second, demands_users)
}

#[test]
fn a_client_goes_back_only_to_a_better_cluster() {
    let ascending = [ShardWaits, Unready, Refuses, NoLeader, Serves];
    for (rank, worse) in ascending.into_iter().enumerate() {
        assert!(!passes_over_second(Some(worse), worse, false));
        for better in &ascending[rank + 1..] {
            assert!(passes_over_second(Some(*better), worse, false));
            assert!(!passes_over_second(Some(worse), *better, false));
        }
    }
}

#[test]
fn a_cluster_without_users_is_passed_over_after_a_refusal_or_for_a_demand() {
    let untried = route(&["host1:7401", "host2:7401"]);
    for demands_users in [false, true] {
        assert_eq!(
            untried.may_find_better_cluster(1, &of_other(2), AcceptsAny, demands_users),
            demands_users
        );
        for first in [None, Some(Unready), Some(NoLeader)] {
            assert_eq!(passes_over_second(first, AcceptsAny, demands_users), demands_users);
        }
        assert_eq!(passes_over_second(Some(AcceptsAny), Unready, demands_users), demands_users);
        assert!(passes_over_second(Some(Refuses), AcceptsAny, demands_users));
        assert!(!passes_over_second(Some(AcceptsAny), AcceptsAny, demands_users));
        assert!(!passes_over_second(None, Refuses, demands_users));
        assert!(!untried.may_find_better_cluster(
            0,
            &welcome(1, Some(1), &[1, 2]),
            AcceptsAny,
            demands_users
        ));
    }
}

#[test]
fn a_new_client_asks_the_known_leader_first_and_takes_no_known_address_for_another_cluster() {
    let mut known = route(&["alias:1"]);
    let cluster_id = formed(1, None).cluster_id;
    known.note_welcome(0, &Welcome { cluster_id, ..welcome(1, Some(3), &[1, 2, 3, 4]) }).unwrap();
    let new = known.for_new_client();
    let leader = new.server_for_leader();
    assert_eq!(address_of(&new, leader), "host3:7401");
    // Node 4 was removed meanwhile.
    assert!(!new.may_find_better_cluster(leader, &formed(3, Some(3)), Refuses, false));
    assert!(new.may_find_better_cluster(leader, &of_other(3), AcceptsAny, true));
}

#[test]
fn a_node_that_has_not_formed_is_no_reason_to_pass_over_a_cluster() {
    let mut route = route(&["host1:7401", "host2:7401"]);
    let of_cluster = welcome(1, Some(1), &[1]);
    assert!(route.may_find_better_cluster(0, &of_cluster, Refuses, false));
    route.note_welcome(1, &welcome(2, None, &[2])).unwrap();
    assert!(!route.may_find_better_cluster(0, &of_cluster, Refuses, false));
}

#[test]
fn neither_a_node_that_has_not_formed_nor_one_that_it_names_is_inside_a_cluster() {
    let mut route = route(&["host1:7401", "host2:7401", "host3:7401"]);
    route.note_welcome(0, &welcome(1, None, &[1, 2])).unwrap();
    route.note_welcome(2, &of_other(3)).unwrap();
    assert_eq!(route.outside_servers(), [("host1:7401".into(), None), ("host2:7401".into(), None)]);
}

#[test]
fn a_cluster_counts_as_replaced_once_most_of_its_own_nodes_are_foreign() {
    let mut route = route(&["host1:7401", "stranger:1"]);
    route.note_welcome(0, &formed(1, Some(1))).unwrap();
    let refusal = route.note_welcome(1, &Welcome { cluster_id: Some(ClusterId([2; 16])), ..formed(1, None) });
    let error = Error::HelloRefused { server: "host".into(), refusal: refusal.unwrap_err() };
    for index in 0..3 {
        assert!(!route.is_replaced());
        route.note_connection_loss(index, Some(error.clone()), Instant::now());
    }
    assert!(route.is_replaced());
}
