//! Disks that answer late, so that a request of one term is answered in another.

use super::cluster::{Cluster, PendingRead};
use super::*;
use crate::support::mutant::{Mutant, shows};

/// A cluster of m nodes. Node 1, the leader of term 1, is isolated, and only it has entries 11 to 15. Node m
/// has only entry 1.
fn with_entries_that_only_node_1_has(m: u8) -> Cluster {
    let mut cluster = Cluster::elected(m, 2, |settings| settings.tail_bytes_max = 0);
    cluster.isolate(m);
    for _ in 2..=10 {
        cluster.propose(b"committed").unwrap();
        cluster.settle();
    }
    for _ in 11..=15 {
        cluster.propose_to(1, b"cut").unwrap();
    }
    cluster.isolate(1);
    cluster.sync(1);
    cluster
}

/// Connects a node with others, in both directions.
fn join(cluster: &mut Cluster, id: u8, others: &[u8]) {
    for other in others {
        cluster.connect(id, *other);
        cluster.connect(*other, id);
    }
}

/// Lets an election timeout pass, and a node win the next election.
fn win_election(cluster: &mut Cluster, id: u8) {
    cluster.now += ELECTION_TIMEOUT;
    cluster.campaign(id);
    while !cluster.replica(id).is_leader() {
        cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
    }
}

/// A cluster with a log read from term 1 that is not answered yet. Node 1 began it for node 3, when only node
/// 1 had entries 11 to 15. Node 2 led next, truncated these entries on node 1, and gave the leadership back.
/// Node 3 has only entry 1, and waits for the later ones.
fn with_a_read_of_an_earlier_term() -> (Cluster, PendingRead) {
    let mut cluster = with_entries_that_only_node_1_has(3);
    join(&mut cluster, 1, &[3]);
    while cluster.member(1).reads.is_empty() {
        cluster.deliver(1, 3);
        cluster.deliver(3, 1);
    }
    let late = cluster.member(1).reads.pop_front().unwrap();
    assert_eq!((late.to.node, late.from), (node(3), 2));
    cluster.isolate(1);
    join(&mut cluster, 2, &[3]);
    win_election(&mut cluster, 2);
    cluster.isolate(3);
    join(&mut cluster, 1, &[2]);
    cluster.settle();
    assert_eq!(cluster.member(1).log()[10..], [(2, 11)], "node 1 has cut what only it had");
    cluster.iterate(2, |replica, now| replica.hand_over(now, Some(node(1)))).unwrap();
    cluster.settle();
    assert!(cluster.replica(1).is_leader() && cluster.replica(1).commit() == 12);
    join(&mut cluster, 1, &[3]);
    while cluster.member(1).reads.is_empty() {
        cluster.deliver(1, 3);
        cluster.deliver(3, 1);
    }
    (cluster, late)
}

#[test]
fn a_log_read_of_an_earlier_term_sends_nothing_that_was_cut_since() {
    shows(Mutant::UncommittedLogSent, || {
        let (mut cluster, late) = with_a_read_of_an_earlier_term();
        for _ in 13..=15 {
            cluster.propose_to(1, b"new").unwrap();
        }
        cluster.sync(1);
        cluster.answer(1, late, usize::MAX);
        cluster.deliver(1, 3);
        cluster.sync(3);
        cluster.deliver(3, 1);
        assert_eq!(cluster.replica(1).commit(), 12, "no other node has the later entries");
        assert!(
            cluster.member(3).log().iter().all(|(_, index)| *index < 11),
            "{:?}",
            cluster.member(3).log()
        );
    });
}

#[test]
fn a_log_read_that_has_more_than_the_log_does_not_stop_the_leader() {
    shows(Mutant::UncommittedLogSent, || {
        let (mut cluster, late) = with_a_read_of_an_earlier_term();
        cluster.answer(1, late, usize::MAX);
        cluster.advance(HEARTBEAT);
        cluster.settle();
        assert_eq!(cluster.commits(), [12, 12, 12]);
    });
}

#[test]
fn a_leader_sends_nothing_that_its_disk_has_yet_to_truncate() {
    shows(Mutant::UncommittedLogSent, || {
        let mut cluster = with_entries_that_only_node_1_has(3);
        join(&mut cluster, 2, &[3]);
        win_election(&mut cluster, 2);
        cluster.isolate(3);
        join(&mut cluster, 1, &[2]);
        while cluster.replica(1).last() > 11 {
            cluster.deliver(2, 1);
            cluster.deliver(1, 2);
        }
        // Node 1 leads again before its disk has truncated the log, and reads what node 3 lacks.
        cluster.isolate(2);
        join(&mut cluster, 1, &[3]);
        win_election(&mut cluster, 1);
        while cluster.member(1).reads.is_empty() {
            cluster.deliver(1, 3);
            cluster.deliver(3, 1);
        }
        assert_eq!(cluster.member(1).log().last(), Some(&(1, 15)), "its disk is late");
        cluster.answer_read(1, usize::MAX);
        cluster.deliver(1, 3);
        cluster.sync(3);
        assert_eq!(cluster.member(3).log()[10..], [(2, 11), (3, 12)]);
    });
}

#[test]
fn a_follower_answers_no_round_of_an_earlier_leader() {
    shows(Mutant::RoundOfAnotherTerm, || {
        // Node 3 needs entries that the log no longer contains, and its disk stores the checkpoint slowly.
        let mut cluster = Cluster::elected(3, 2, |settings| settings.tail_bytes_max = 0);
        cluster.isolate(3);
        for _ in 0..20 {
            cluster.propose(b"value").unwrap();
            cluster.settle();
        }
        [1, 2].into_iter().for_each(|id| cluster.take_checkpoint(id));
        cluster.connect_all();
        let pass = |cluster: &mut Cluster| {
            for (from, to) in cluster.pairs() {
                cluster.deliver(from, to);
            }
            for id in [1, 2] {
                cluster.sync(id);
                cluster.answer_read(id, usize::MAX);
                cluster.work_transfer(id);
            }
            cluster.advance(HEARTBEAT);
        };
        for _ in 0..50 {
            pass(&mut cluster);
        }
        assert!(!cluster.member(3).transfers.is_empty(), "it has yet to say what it has");
        cluster.iterate(1, |replica, now| replica.hand_over(now, Some(node(2)))).unwrap();
        while !cluster.replica(2).has_applied_earlier_terms() {
            pass(&mut cluster);
            assert!(cluster.now < Duration::from_secs(60));
        }
        // Only now does node 3 answer a question of node 1, the earlier leader, because its disk was slow.
        // This answer must not confirm a read of node 2, which is isolated next: nodes 1 and 3 could then
        // elect another leader.
        cluster.work_transfer(3);
        cluster.deliver(3, 2);
        let ticket = cluster.iterate(2, |replica, now| replica.request_read(now)).unwrap();
        cluster.isolate(2);
        assert_eq!(cluster.replica(2).read_state(&ticket), ReadState::Waiting);
    });
}

#[test]
fn a_leader_sends_nothing_of_a_log_that_a_checkpoint_has_replaced() {
    shows(Mutant::UncommittedLogSent, || {
        let mut cluster = with_entries_that_only_node_1_has(4);
        join(&mut cluster, 4, &[2]);
        win_election(&mut cluster, 2);
        cluster.isolate(4);
        cluster.settle();
        for _ in 12..=20 {
            cluster.propose_to(2, b"value").unwrap();
            cluster.settle();
        }
        [2, 3].into_iter().for_each(|id| cluster.take_checkpoint(id));
        // Node 1 installs a checkpoint that replaces its log, but its disk still has the old log.
        join(&mut cluster, 1, &[2, 3]);
        while cluster.restored == [0, 0] {
            cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
            cluster.answer_read(2, usize::MAX);
            [1, 2].into_iter().for_each(|id| _ = cluster.work_transfer(id));
        }
        cluster.isolate(2);
        join(&mut cluster, 4, &[1, 3]);
        win_election(&mut cluster, 1);
        for _ in 0..10 {
            cluster.pairs().into_iter().for_each(|(from, to)| cluster.deliver(from, to));
            cluster.answer_read(1, usize::MAX);
            [3, 4].into_iter().for_each(|id| cluster.sync(id));
        }
        let terms: Vec<_> = cluster.member(4).log().into_iter().map(|(term, _)| term).collect();
        assert_eq!(terms, [1], "what it lacks is not in the log that node 1 has now");
        for _ in 0..30 {
            cluster.settle();
            cluster.advance(HEARTBEAT);
        }
        assert_eq!([1, 3, 4].map(|id| cluster.replica(id).commit()), [21; 3]);
        let applied: Vec<_> = cluster.members().map(|member| member.applied.clone()).collect();
        assert!(applied[3] == applied[0] && applied[3] == applied[2], "all apply the same entries");
    });
}
