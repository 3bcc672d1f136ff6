//! Whom `quorate status` blames if something is slow.

use std::time::Duration;

use quorate_client::LinkTimings;
use quorate_client::ProblemKind::{SlowDisk, SlowLink, SlowWrites};

use super::*;

fn with_slow_links(node: u8, others: &[u8]) -> QueriedServer {
    reported(status(node), &Vec::from_iter(others.iter().map(|other| (SlowLink, *other, "slow"))))
}

#[test]
fn slow_links_are_held_against_their_common_end_whether_or_not_it_answers() {
    for third in [with_slow_links(3, &[1, 2]), with_slow_links(3, &[]), silent(3)] {
        let (verdict, states, below) = judged(&[with_slow_links(1, &[3]), with_slow_links(2, &[3]), third]);
        assert!(verdict.starts_with("takes writes, but has a problem (node 3: slow link)"), "{verdict}");
        assert_eq!(states, ["up", "up", "slow link"]);
        assert!(below.starts_with("nodes 1 and 2: slow\n"), "{below}");
    }
}

#[test]
fn one_slow_link_names_both_ends() {
    let (verdict, ..) = judged(&[answered(status(1)), with_slow_links(2, &[3]), answered(status(3))]);
    assert!(verdict.contains("(slow link at nodes 2 and 3)"), "{verdict}");
}

#[test]
fn a_new_member_that_catches_up_explains_one_slow_link_and_a_lagging_voter_none() {
    for (voting, slow_links, state) in
        [(false, [1].as_slice(), "not admitted"), (false, &[1, 2], "slow link"), (true, &[1], "slow link")]
    {
        let behind = FollowerStatus { voting, reachable: false, entries_behind: 900, ..follower(3) };
        let leader = answered(Status { followers: vec![follower(2), behind], ..status(1) });
        let (_, states, _) = judged(&[leader, answered(status(2)), with_slow_links(3, slow_links)]);
        assert_eq!(states, [if voting { state } else { "up" }, "up", state]);
    }
}

#[test]
fn followers_are_not_blamed_for_the_link_of_their_leader() {
    let with = |leader| judged(&[leader, with_slow_links(2, &[1]), with_slow_links(3, &[1])]);
    let followers = [2, 3].map(|node| FollowerStatus { lag_now_us: 20_000_000, ..follower(node) }).into();
    let (verdict, states, _) = with(reported(Status { followers, ..status(1) }, &[(SlowWrites, 1, "late")]));
    assert!(verdict.contains("overloaded, as the link of node 1 is too slow for this load"), "{verdict}");
    assert_eq!(states, ["slow link", "waits for leader", "waits for leader"]);
    for (round_trip_ms, state) in [(40, "up"), (300, "slow link")] {
        let mut queues = reported(status(1), &[(SlowWrites, 2, "late"), (SlowWrites, 3, "late")]);
        let link = |node| LinkTimings::new(id(node), Duration::from_millis(round_trip_ms), Duration::ZERO);
        queues.answer.as_mut().unwrap().timings.links = [2, 3].map(link).into();
        assert_eq!(judged(&[queues, answered(status(2)), answered(status(3))]).1, [state, "up", "up"]);
    }
    let (verdict, ..) = with(QueriedServer { is_named: false, ..silent(1) });
    assert_eq!(verdict, "node 1 leads in term 3, and has not answered in time; slow link at node 1");
}

#[test]
fn late_writes_are_put_down_to_the_slow_disks_or_else_to_the_load() {
    let with = |syncs_ms: [u64; 3]| {
        let mut asked =
            [reported(status(1), &[(SlowWrites, 1, "late")]), answered(status(2)), answered(status(3))];
        for (node, sync_ms) in asked.iter_mut().zip(syncs_ms) {
            node.answer.as_mut().unwrap().timings.sync = Duration::from_millis(sync_ms);
        }
        summary::text(&asked)
    };
    assert!(with([200, 300, 300]).starts_with("writes are late or fail: the cluster is overloaded"));
    let text = with([2, 300, 1500]);
    assert!(text.starts_with("writes are late or fail: slow disk at nodes 2 and 3"), "{text}");
    assert!(text.contains("│ 3    ┆ fit  ┆ 1.5 s"), "{text}");
}

#[test]
fn a_cluster_with_one_slow_disk_is_not_well() {
    let (first, rows) =
        said(&[answered(status(1)), answered(status(2)), reported(status(3), &[(SlowDisk, 3, "slow")])]);
    assert!(first.starts_with("takes writes, but has a problem (node 3: slow disk)"), "{first}");
    assert_eq!(rows[2][5], "slow");
}
