//! Earlier data directories of node 3 come back (R26, R27). The first is called A, the next ones B and C.

use quorate_protocol::Incarnation;

use super::super::cluster::{Disk, LONG};
use super::*;
use crate::mutant::{Mutant, shows};

fn link(cluster: &mut Cluster, one: u8, other: u8) {
    cluster.connect(one, other);
    cluster.connect(other, one);
}

/// Delivers messages between nodes 1 and 3, only until the leader knows where their logs match.
fn probe(cluster: &mut Cluster) {
    for _ in 0..20 {
        if cluster.replica(1).follower(node(3)).unwrap().flow == Flow::Streaming {
            return;
        }
        cluster.deliver(1, 3);
        cluster.deliver(3, 1);
    }
    panic!("the leader does not stream");
}

/// Lets the leader and one other node exchange and store all that they have.
fn talk(cluster: &mut Cluster, other: u8) {
    for _ in 0..10 {
        cluster.deliver(1, other);
        cluster.sync(other);
        cluster.deliver(other, 1);
        cluster.sync(1);
    }
}

fn admit(cluster: &mut Cluster) -> Result<Index, AdmitError> {
    cluster.turn(1, |replica, now| replica.admit(now, node(3)))
}

/// Gives node 3 an empty directory, and begins its admission. Returns A, and the index of the admission.
fn replace(cluster: &mut Cluster) -> ((Incarnation, Disk), Index) {
    let a = cluster.wipe(3);
    cluster.connect_all();
    pass(cluster, 2);
    (a, admit(cluster).unwrap())
}

/// Lets a node campaign with only node 3 in reach. Returns the term that it leads then.
fn campaign_with_3(cluster: &mut Cluster, id: u8) -> Option<Term> {
    link(cluster, id, 3);
    cluster.now += LONG;
    cluster.campaign(id);
    cluster.settle();
    cluster.replica(id).is_leader().then(|| cluster.replica(id).term())
}

/// Only node 1 has the second admission of A. Node 2 asks B for its vote, and node 1 asks A.
fn assert_one_leader(cluster: &mut Cluster, b: (Incarnation, Disk)) {
    cluster.sync(1);
    cluster.crash(1);
    let a = cluster.swap(3, b);
    assert!(campaign_with_3(cluster, 2).is_some());
    cluster.swap(3, a);
    assert_eq!(campaign_with_3(cluster, 1), None, "two nodes lead");
}

#[test]
fn a_former_directory_that_takes_itself_for_a_member_makes_no_second_leader() {
    shows(Mutant::FormerDiskVotes, || {
        let mut cluster = cluster(3, 2);
        let (a, _) = replace(&mut cluster);
        pass(&mut cluster, 3);
        let b = cluster.swap(3, a);
        link(&mut cluster, 1, 3);
        probe(&mut cluster);
        let _ = admit(&mut cluster);
        assert_one_leader(&mut cluster, b);
    });
}

#[test]
fn a_former_directory_that_has_its_replacement_but_not_its_commit_makes_no_second_leader() {
    shows(Mutant::FormerDiskVotes, || {
        let mut cluster = cluster(3, 2);
        let (a, first) = replace(&mut cluster);
        talk(&mut cluster, 3); // Node 2 is slow, so the admission is not committed.
        let b = cluster.swap(3, a);
        link(&mut cluster, 1, 3);
        talk(&mut cluster, 3);
        assert!(cluster.replica(3).durable() >= first && cluster.replica(1).commit() < first);
        talk(&mut cluster, 2); // Now it is, and A does not hear that.
        admit(&mut cluster).unwrap();
        cut(&mut cluster, 1, 2);
        let a = cluster.swap(3, b);
        link(&mut cluster, 1, 3);
        probe(&mut cluster); // B hears the commit index, and gets no entry.
        assert!(cluster.replica(3).is_voting() && cluster.replica(3).last() == first);
        let b = cluster.swap(3, a);
        assert_one_leader(&mut cluster, b);
    });
}

#[test]
fn a_directory_that_never_was_a_member_commits_nothing_in_the_place_of_one() {
    shows(Mutant::PassingDiskCounted, || {
        let mut cluster = cluster(3, 2);
        let (a, _) = replace(&mut cluster);
        cluster.propose(b"precious").unwrap();
        let b = cluster.wipe(3);
        link(&mut cluster, 1, 3);
        talk(&mut cluster, 3);
        admit(&mut cluster).unwrap();
        cluster.swap(3, b);
        link(&mut cluster, 1, 3);
        talk(&mut cluster, 3);
        cluster.isolate(1);
        cluster.swap(3, a);
        assert!(campaign_with_3(&mut cluster, 2).is_some());
        assert_agreement(&cluster);
    });
}

#[test]
fn a_former_directory_is_admitted_again_and_then_votes() {
    let mut cluster = cluster(3, 2);
    let (a, _) = replace(&mut cluster);
    pass(&mut cluster, 3);
    cluster.swap(3, a);
    cluster.connect_all();
    pass(&mut cluster, 3);
    assert!(!cluster.replica(3).is_voting());
    admit(&mut cluster).unwrap();
    pass(&mut cluster, 3);
    cluster.isolate(1);
    assert!(campaign_with_3(&mut cluster, 2).is_some());
    write(&mut cluster);
    assert_agreement(&cluster);
}

#[test]
fn a_candidate_that_does_not_know_of_the_commit_of_an_admission_counts_the_newcomer_that_does() {
    let mut cluster = cluster(3, 2);
    let (_, admission) = replace(&mut cluster);
    cluster.sync(1);
    cluster.deliver(1, 2);
    cluster.sync(2);
    cluster.deliver(2, 1);
    cut(&mut cluster, 1, 2);
    talk(&mut cluster, 3);
    assert!(cluster.replica(2).commit() < admission && cluster.replica(3).commit() >= admission);
    cluster.isolate(1);
    assert!(campaign_with_3(&mut cluster, 2).is_some());
}
