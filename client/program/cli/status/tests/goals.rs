//! When `quorate wait` lets a script go on.

use super::super::goal::Goal;
use super::*;

/// The exit code of a goal for each of the three nodes.
pub(super) fn codes(goal: fn(NodeId) -> Goal, asked: &[QueriedServer]) -> [u8; 3] {
    let cluster = summary::Cluster::new(&Vec::from_iter(asked));
    [1, 2, 3].map(|node| goal(id(node)).judge(&cluster, 9).map_or_else(|failure| failure.exit as u8, |_| 0))
}

fn led_by(leader: Status<'_>) -> [QueriedServer; 3] {
    [answered(leader), answered(status(2)), answered(status(3))]
}

fn with_third(third: QueriedServer) -> [QueriedServer; 3] {
    [answered(status(1)), answered(status(2)), third]
}

#[test]
fn a_node_without_which_there_are_no_writes_is_refused_at_once() {
    for (quorum, expected) in [(1, [0; 3]), (2, [0; 3]), (3, [1; 3])] {
        let asked = led_by(Status { quorums: Quorums::new(3, quorum).unwrap(), ..status(1) });
        assert_eq!((codes(Goal::MayStop, &asked), codes(Goal::Up, &asked)), (expected, [0; 3]));
    }
    let fixed = led_by(Status { leadership: Leadership::Configured(id(1)), ..status(1) });
    assert_eq!(codes(Goal::MayStop, &fixed), [1, 0, 0]);
    let alone =
        [answered(Status { quorums: Quorums::new(1, 1).unwrap(), followers: Vec::new(), ..status(1) })];
    assert_eq!((codes(Goal::MayStop, &alone), codes(Goal::Up, &alone)), ([1; 3], [0, 1, 1]));
}

#[test]
fn while_one_of_three_is_not_back_only_that_one_may_stop() {
    let lags = FollowerStatus { lag_now_us: 1_500_000, ..follower(3) };
    for asked in [
        with_third(silent(3)),
        with_third(answered(Status { applied: 8, ..status(3) })),
        with_third(answered(Status { voting: false, ..status(3) })),
        with_third(answered(Status { repairing: true, ..status(3) })),
        with_third(answered(Status { obstacle: Some(Obstacle::DiskFull), ..status(3) })),
        with_third(QueriedServer { server: "another-name:7402".into(), ..answered(status(2)) }),
        led_by(Status { followers: vec![follower(2), lags], ..status(1) }),
    ] {
        assert_eq!((codes(Goal::MayStop, &asked), codes(Goal::Up, &asked)), ([4, 4, 0], [0, 0, 4]));
    }
}

#[test]
fn the_others_need_fast_disks_and_good_links_with_each_other() {
    let with = |kind| with_third(reported(status(3), &[(kind, 2, "")]));
    assert_eq!(codes(Goal::MayStop, &with(ProblemKind::SlowDisk)), [4, 4, 0]);
    assert_eq!(codes(Goal::MayStop, &with(ProblemKind::SlowLink)), [4, 0, 0]);
    assert_eq!(codes(Goal::MayStop, &with(ProblemKind::NotHeard)), [4, 0, 0]);
    assert_eq!(codes(Goal::Up, &with(ProblemKind::NotHeard)), [0, 4, 4]);
}

#[test]
fn full_memory_does_not_hold_up_the_restarts_that_cure_it() {
    let full = |node| Status { obstacle: Some(Obstacle::MemoryFull), ..status(node) };
    assert_eq!(codes(Goal::MayStop, &led_by(full(1))), [0; 3]);
    assert_eq!(codes(Goal::MayStop, &[status(1), full(2), full(3)].map(answered)), [4, 0, 0]);
}

#[test]
fn a_learner_or_a_node_that_is_down_may_stop_although_writes_need_all_voters() {
    let mut asked = led_by(Status { quorums: Quorums::new(2, 2).unwrap(), ..status(1) });
    asked[0].answer.as_mut().unwrap().learners.insert(id(3));
    assert_eq!(codes(Goal::MayStop, &asked), [1, 1, 0]);
    let misses = |status| reported(status, &[(ProblemKind::NotReached, 3, "")]);
    let leader = Status { quorums: Quorums::new(3, 3).unwrap(), ..status(1) };
    assert_eq!(codes(Goal::MayStop, &[misses(leader), misses(status(2)), silent(3)]), [1, 1, 0]);
}
