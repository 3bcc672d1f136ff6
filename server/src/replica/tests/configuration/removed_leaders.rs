//! Leaders that a change of the members removes. Another leader has begun the change, as no leader removes
//! itself.

use super::super::cluster::LONG;
use super::*;

/// Lets node 1 begin to remove node 2. Then node 1 restarts without this change, but all other nodes have it.
/// Returns the configuration without node 2.
fn begin_removal(cluster: &mut Cluster, m: u8, n: u8) -> Configuration {
    let rest: Vec<u8> = (1..=m).filter(|id| *id != 2).collect();
    let target = configuration(n, &rest, &[]);
    configure(cluster, &target).unwrap();
    for other in 2..=m {
        cluster.deliver(1, other);
        cluster.sync(other);
    }
    cluster.crash(1); // Its own disk does not have the change yet.
    cluster.connect_all();
    target
}

/// A cluster that has just removed its leader, node 2.
fn with_a_removed_leader() -> Cluster {
    let mut cluster = cluster(3, 2);
    let target = begin_removal(&mut cluster, 3, 2);
    cluster.elect(2);
    assert!(has_settled(&cluster, 2, &target) && !cluster.replica(2).is_voting());
    cluster
}

/// Elects node 2, and stops before node 1 gets an entry from it.
fn elect_without_rest(cluster: &mut Cluster, m: u8) {
    cluster.now += LONG;
    cluster.campaign(2);
    for _ in ["pre-votes", "votes"] {
        for other in (1..=m).filter(|id| *id != 2) {
            cluster.deliver(2, other);
            cluster.deliver(other, 2);
        }
    }
    assert!(cluster.replica(2).is_leader());
}

#[test]
fn a_removed_leader_completes_the_change_and_gives_way() {
    let mut cluster = with_a_removed_leader();
    assert_eq!(cluster.replica(2).reachable(cluster.now), 2, "its own copies do not count");
    pass(&mut cluster, 20);
    let leader = cluster.leader().filter(|leader| *leader != 2).expect("a member leads");
    cluster.propose_to(leader, b"value").unwrap();
    pass(&mut cluster, 100);
    assert_eq!((cluster.leader(), leaders(&cluster).len()), (Some(leader), 1), "node 2 is quiet");
}

#[test]
fn a_removed_leader_goes_on_until_another_node_can_be_elected() {
    let mut cluster = with_a_removed_leader();
    cluster.isolate(1);
    pass(&mut cluster, 40);
    assert_eq!(leaders(&cluster), [2], "node 3 needs the vote of node 1");
    cluster.connect_all();
    pass(&mut cluster, 20);
    let leader = cluster.leader().filter(|leader| *leader != 2).expect("a member leads");
    cluster.propose_to(leader, b"value").unwrap();
}

#[test]
fn a_removed_leader_gives_way_although_the_first_node_that_it_asks_hears_no_other_member() {
    let mut cluster = cluster(4, 2);
    begin_removal(&mut cluster, 4, 2);
    cluster.elect(2);
    [3, 4].into_iter().for_each(|other| cut(&mut cluster, 1, other));
    pass(&mut cluster, 200);
    assert_ne!(cluster.leader(), Some(2), "nodes 3 and 4 can elect another leader");
    write(&mut cluster);
}

#[test]
fn a_removed_leader_takes_writes_while_the_members_do_not_hear_each_other() {
    let mut cluster = with_a_removed_leader();
    cut(&mut cluster, 1, 3);
    let mut taken = 0;
    for _ in 0..400 {
        pass(&mut cluster, 1);
        taken += usize::from(cluster.propose_to(2, b"value").is_ok());
    }
    assert!(taken > 200, "{taken} of 400 writes");
    cluster.connect_all();
    pass(&mut cluster, 400);
    assert_ne!(cluster.leader(), Some(2), "the members hear each other again");
}

#[test]
fn a_removed_leader_gives_way_although_the_log_of_a_member_was_damaged_meanwhile() {
    let mut cluster = with_a_removed_leader();
    cut(&mut cluster, 1, 3);
    cluster.damage(3, 1);
    cluster.connect(2, 3);
    cluster.connect(3, 2);
    pass(&mut cluster, 20);
    assert_eq!(leaders(&cluster), [2], "nodes 1 and 3 do not hear each other");
    assert_eq!(cluster.replica(3).held(), None, "its leader has sent everything again");
    cluster.connect_all();
    pass(&mut cluster, 200);
    assert_ne!(cluster.leader(), Some(2), "node 3 votes again");
    write(&mut cluster);
}

#[test]
fn a_leader_that_an_impossible_change_removes_can_make_the_next_changes() {
    let mut cluster = cluster(3, 2);
    begin_removal(&mut cluster, 3, 2);
    elect_without_rest(&mut cluster, 3);
    cluster.isolate(1);
    pass(&mut cluster, 3);
    // The removal of node 2 cannot be committed without node 1. The next change can, because nodes 2 and 3
    // are two of the three members before the removal.
    change(&mut cluster, &configuration(1, &[1, 3], &[]));
    write(&mut cluster);
    change(&mut cluster, &configuration(1, &[3], &[]));
    pass(&mut cluster, 20);
    assert_eq!(cluster.leader(), Some(3));
    write(&mut cluster);
}

#[test]
fn a_leader_that_is_being_removed_gives_way_to_one_that_reaches_more_members() {
    let mut cluster = cluster(4, 3);
    begin_removal(&mut cluster, 4, 3);
    elect_without_rest(&mut cluster, 4);
    cut(&mut cluster, 1, 2);
    pass_with_vitals(&mut cluster, 200);
    // Writes need nodes 1, 3 and 4. Node 2 does not reach node 1, so it has transferred its leadership to a
    // node that does.
    assert_ne!(cluster.leader(), Some(2));
    write(&mut cluster);
}

#[test]
fn a_removed_leader_answers_no_read_that_no_member_has_confirmed() {
    let mut cluster = with_a_removed_leader();
    let ticket = cluster.iterate(2, |replica, now| replica.request_read(now)).unwrap();
    assert_eq!(cluster.replica(2).read_state(&ticket), ReadState::Waiting, "r is 1, and it is no member");
    cluster.settle();
    assert_eq!(cluster.replica(2).read_state(&ticket), ReadState::Ready);
}

#[test]
fn a_removed_leader_has_no_lease() {
    let mut cluster = Cluster::with(3, 2, |settings| {
        settings.leadership = Leadership::Elected;
        settings.lease = Some(ELECTION_TIMEOUT);
    });
    cluster.advance(HEARTBEAT); // For one lease after this, no node gives a vote.
    cluster.elect(1);
    begin_removal(&mut cluster, 3, 2);
    cluster.tick(1);
    cluster.elect(2);
    let ticket = cluster.iterate(2, |replica, now| replica.request_read(now)).unwrap();
    assert_eq!(cluster.replica(2).read_state(&ticket), ReadState::Waiting);
}
