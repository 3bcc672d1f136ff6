//! Elections while not all nodes know that a change of the members is committed.

use quorate_protocol::response::Obstacle;

use super::super::cluster::LONG;
use super::*;

#[test]
fn a_removed_node_votes_for_a_member_that_lacks_only_entries_after_the_removal() {
    let mut cluster = cluster(4, 2);
    let target = configuration(2, &[1, 3, 4], &[]);
    let index = configure(&mut cluster, &target).unwrap();
    cluster.sync(1);
    cluster.deliver(1, 3);
    cluster.sync(3);
    cluster.deliver(3, 1);
    assert_eq!(cluster.replica(1).commit(), index);
    // Only node 2 learns that the change is committed. Then node 1 is lost.
    cluster.tick(1);
    cluster.deliver(1, 2);
    cluster.sync(2);
    cluster.isolate(1);
    assert_eq!([2, 3].map(|id| cluster.replica(id).last()), [index + 1, index]);
    // An election needs three of nodes 1 to 4, and node 1 is lost. So node 3 needs the vote of node 2,
    // although node 2 was removed.
    write(&mut cluster);
    assert!(has_settled(&cluster, cluster.leader().unwrap(), &target));
    assert_agreement(&cluster);
}

#[test]
fn a_removed_node_votes_for_a_member_that_lacks_what_a_later_leader_has_sent_to_no_other_node() {
    let mut cluster = Cluster::elected(6, 3, |_| {});
    let target = configuration(3, &[1, 3, 4, 5, 6], &[]);
    let index = configure(&mut cluster, &target).unwrap();
    cluster.sync(1);
    for other in [3, 4] {
        cluster.deliver(1, other);
        cluster.sync(other);
        cluster.deliver(other, 1);
    }
    assert_eq!(cluster.replica(1).commit(), index);
    // Only node 2 learns that the change is committed. Then node 1 is lost.
    cluster.tick(1);
    cluster.deliver(1, 2);
    cluster.sync(2);
    cluster.isolate(1);
    cluster.now += LONG;
    cluster.campaign(3);
    for _ in ["pre-votes", "votes"] {
        for other in [2, 4, 5, 6] {
            cluster.deliver(3, other);
            cluster.deliver(other, 3);
        }
    }
    assert!(cluster.replica(3).is_leader());
    // Only node 2 gets the first entries that node 3 appends as the leader. Then node 3 is lost, too.
    cluster.deliver(3, 2);
    cluster.deliver(2, 3);
    cluster.deliver(3, 2);
    cluster.isolate(3);
    let ends = [2, 4].map(|id| cluster.replica(id).terms().last_term());
    assert_eq!((ends, cluster.replica(4).last()), ([2, 1], index));
    // An election needs four of nodes 1 to 6, and nodes 1 and 3 are lost. So node 4 needs the vote of node 2,
    // although node 2 was removed.
    write(&mut cluster);
    assert!(has_settled(&cluster, cluster.leader().unwrap(), &target));
    assert_agreement(&cluster);
}

/// Lets a node campaign. Only `voters` hear it, and they get none of its entries.
fn elect_by(cluster: &mut Cluster, id: u8, voters: &[u8]) {
    cluster.now += LONG;
    cluster.campaign(id);
    for _ in ["pre-votes", "votes"] {
        for voter in voters {
            cluster.deliver(id, *voter);
        }
        for voter in voters {
            cluster.deliver(*voter, id);
        }
    }
    assert!(cluster.replica(id).is_leader());
}

/// Lets a leader and some other nodes exchange messages and sync, until they have nothing left to do.
fn exchange(cluster: &mut Cluster, leader: u8, others: &[u8]) {
    for _ in 0..6 {
        for other in others {
            cluster.deliver(leader, *other);
            cluster.sync(*other);
            cluster.deliver(*other, leader);
        }
        cluster.answer_read(leader, usize::MAX);
        cluster.sync(leader);
    }
}

#[test]
fn a_learner_votes_for_a_member_whose_last_term_it_has_never_seen() {
    for (learns_of_commit, restarts) in [(true, false), (true, true), (false, false)] {
        let mut cluster = cluster(3, 2);
        configure(&mut cluster, &configuration(2, &[1, 2, 3], &[4])).unwrap();
        exchange(&mut cluster, 1, &[4]);
        exchange(&mut cluster, 1, if learns_of_commit { &[2, 3, 4] } else { &[2, 3] });
        // Only node 1 stores the entry that makes node 4 a voting member, and an entry of term 2.
        configure(&mut cluster, &configuration(2, &[1, 2, 3, 4], &[])).unwrap();
        cluster.sync(1);
        cluster.crash(1);
        for other in [2, 3] {
            cluster.connect(1, other);
            cluster.connect(other, 1);
        }
        elect_by(&mut cluster, 1, &[2, 3]);
        cluster.isolate(1);
        // Only node 4 gets an entry of term 3. Then its leader is lost.
        elect_by(&mut cluster, 3, &[2]);
        exchange(&mut cluster, 3, &[4]);
        cluster.isolate(3);
        if restarts {
            cluster.crash(4);
        }
        assert_eq!([1, 2, 4].map(|id| cluster.replica(id).terms().last_term()), [2, 1, 3]);
        // Node 2 has too short a log for the vote of node 1, and node 1 needs the vote of node 4.
        for (one, other) in [(1, 2), (1, 4), (2, 4)] {
            cluster.connect(one, other);
            cluster.connect(other, one);
        }
        write(&mut cluster);
        assert_agreement(&cluster);
    }
}

#[test]
fn a_leader_that_restarts_while_the_quorum_falls_to_1_needs_no_dead_node() {
    let target = configuration(1, &[1, 2, 3], &[]);
    // The leader crashes before its disk has the change, or after that, or with a later write on its way.
    for (has_synced, writes) in [(false, 0), (true, 0), (true, 1)] {
        let mut cluster = cluster(3, 2);
        cluster.isolate(3);
        configure(&mut cluster, &target).unwrap();
        if has_synced {
            cluster.sync(1);
        }
        for _ in 0..writes {
            cluster.propose(b"not on the leader's disk").unwrap();
        }
        cluster.deliver(1, 2);
        cluster.sync(2);
        cluster.crash(1);
        cluster.connect(1, 2);
        cluster.connect(2, 1);
        write(&mut cluster);
        assert_eq!(has_settled(&cluster, cluster.leader().unwrap(), &target), has_synced);
        assert_agreement(&cluster);
    }
}

#[test]
fn the_quorum_falls_to_1_only_when_the_leaders_disk_has_the_entries_of_earlier_terms() {
    let mut cluster = cluster(3, 2);
    cluster.propose(b"not on the disk of node 2").unwrap();
    cluster.sync(1);
    cluster.deliver(1, 2);
    cluster.deliver(1, 3);
    cluster.sync(3);
    elect_by(&mut cluster, 2, &[3]);
    for other in [1, 3].repeat(4) {
        cluster.deliver(2, other);
        cluster.sync(other);
        cluster.deliver(other, 2);
    }
    assert_eq!(cluster.replica(2).commit(), cluster.replica(2).last());
    let target = configuration(1, &[1, 2, 3], &[]);
    assert_eq!(configure(&mut cluster, &target), Err(ConfigureError::Busy));
    cluster.sync(2);
    change(&mut cluster, &target);
}

#[test]
fn a_leader_whose_disk_is_too_full_for_a_change_to_a_quorum_of_1_transfers_its_leadership() {
    let mut cluster = cluster(3, 2);
    let target = configuration(1, &[1, 2, 3], &[]);
    configure(&mut cluster, &target).unwrap();
    cluster.set_obstacle(1, Some(Obstacle::DiskFull));
    for _ in 0..20 {
        cluster.advance(HEARTBEAT);
        for (from, to) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)].repeat(3) {
            cluster.deliver(from, to);
            [2, 3].into_iter().for_each(|id| cluster.sync(id));
        }
    }
    let leader = cluster.leader().filter(|leader| *leader != 1).expect("another node leads");
    assert!(has_settled(&cluster, leader, &target));
}

#[test]
fn a_leader_that_restarts_while_the_quorum_falls_to_1_does_not_replace_its_successor() {
    let mut cluster = cluster(3, 2);
    configure(&mut cluster, &configuration(1, &[1, 2, 3], &[])).unwrap();
    cluster.sync(1);
    cluster.crash(1); // No other node gets the change.
    write(&mut cluster);
    assert!(!cluster.replica(1).is_leader());
    cluster.connect_all();
    write(&mut cluster);
    assert_eq!(cluster.replica(1).quorums().quorum(), 2);
    assert_agreement(&cluster);
}

#[test]
fn a_follower_that_could_not_be_elected_does_not_offer_to_lead() {
    let mut cluster = cluster(5, 1);
    configure(&mut cluster, &configuration(4, &[1, 2, 3, 4, 5], &[])).unwrap();
    cluster.isolate(5);
    cut(&mut cluster, 1, 4);
    // Writes need four nodes now, and only nodes 2 and 3 reach four. But neither can be elected: until the
    // change is committed, an election also needs all five nodes.
    for _ in 0..200 {
        pass(&mut cluster, 1);
        assert!(!cluster.replica(1).is_handing_over());
    }
    assert_eq!(cluster.leader(), Some(1));
}
