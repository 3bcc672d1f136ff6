//! Nodes whose election timeouts end together, so that their requests for pre-votes cross.

use super::cluster::Cluster;
use super::*;

/// Node 1 has led term 1 and is cut off. The requests of nodes 2 and 3 for pre-votes are both on their way.
fn with_crossing_requests() -> Cluster {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    cluster.isolate(1);
    cluster.now += 4 * ELECTION_TIMEOUT;
    cluster.tick(2);
    cluster.tick(3);
    assert!(cluster.replica(2).is_candidate() && cluster.replica(3).is_candidate());
    cluster
}

#[test]
fn crossing_requests_for_pre_votes_elect_the_lower_number_in_one_term() {
    for (first, second) in [(2, 3), (3, 2)] {
        let mut cluster = with_crossing_requests();
        for _ in 0..8 {
            cluster.deliver(first, second);
            cluster.deliver(second, first);
        }
        assert!(cluster.replica(2).is_leader());
        assert_eq!(cluster.replica(2).term(), 2);
        assert_eq!(cluster.replica(3).elections().stood, 0);
    }
}

#[test]
fn better_candidates_that_cannot_win_cost_one_round() {
    let mut cluster = Cluster::elected(5, 3, |_| {});
    cluster.isolate(1);
    cluster.isolate(5);
    cluster.disconnect(2, 3);
    cluster.disconnect(3, 2);
    for should_lead in [false, true] {
        cluster.now += 4 * ELECTION_TIMEOUT;
        (2..=4).for_each(|id| cluster.tick(id));
        cluster.settle();
        assert_eq!(cluster.replica(4).is_leader(), should_lead);
    }
}

#[test]
fn a_better_candidate_that_hears_nothing_does_not_hold_up_the_others() {
    let mut cluster = Cluster::elected(3, 2, |_| {});
    cluster.crash(1);
    cluster.connect(1, 2);
    cluster.tick(1);
    cluster.now += 4 * ELECTION_TIMEOUT;
    cluster.tick(1);
    cluster.tick(2);
    cluster.deliver(1, 2);
    cluster.settle();
    assert!(cluster.replica(2).is_leader());
}

#[test]
fn a_leader_resumes_its_term_with_the_answer_of_a_better_candidate() {
    let mut cluster = Cluster::elected(5, 2, |_| {});
    cluster.elect(2);
    let term = cluster.replica(2).term();
    (1..=5).for_each(|id| cluster.isolate(id));
    for _ in 0..2 {
        cluster.now += 4 * ELECTION_TIMEOUT;
        cluster.tick(2);
    }
    assert!(!cluster.replica(2).is_leader());
    cluster.connect(1, 2);
    cluster.connect(2, 1);
    cluster.now += 4 * ELECTION_TIMEOUT;
    cluster.tick(1);
    cluster.tick(2);
    cluster.deliver(2, 1);
    cluster.deliver(1, 2);
    assert!(cluster.replica(2).is_leader());
    assert_eq!(cluster.replica(2).term(), term);
}
