//! What `status` and `wait` say if nodes lack disk space.

use super::super::goal::Goal;
use super::goals::codes;
use super::*;

const LOW: &str = "so new data may be refused";
const GROWTH: &str = "so it refuses new data while it leads";
const CHECKPOINT: &str = "so a checkpoint does not fit, and it refuses to set keys while it leads";

fn with_disk(status: Status<'_>, text: &str) -> QueriedServer {
    let node = status.node.get();
    reported(status, &[(ProblemKind::DiskLow, node, text)])
}

fn with_disks(quorum: u8, texts: [&str; 3]) -> [QueriedServer; 3] {
    let obstacle = (texts[0] != LOW).then_some(Obstacle::DiskFull);
    let leader = Status { quorums: Quorums::new(3, quorum).unwrap(), obstacle, ..status(1) };
    [with_disk(leader, texts[0]), with_disk(status(2), texts[1]), with_disk(status(3), texts[2])]
}

#[test]
fn a_node_may_stop_unless_writes_need_its_room() {
    for full in [GROWTH, CHECKPOINT] {
        for (quorum, texts, expected) in [
            (2, [LOW, LOW, LOW], [0, 0, 0]),
            (2, [LOW, LOW, full], [4, 4, 0]),
            (2, [LOW, full, full], [4, 0, 0]),
            (2, [full, full, full], [0, 0, 0]),
            (1, [LOW, LOW, full], [0, 0, 0]),
            (1, [LOW, full, full], [4, 0, 0]),
        ] {
            assert_eq!(codes(Goal::MayStop, &with_disks(quorum, texts)), expected, "{quorum} {texts:?}");
        }
    }
}

#[test]
fn an_upgrade_stops_at_the_first_node_that_tells_of_a_lack_or_has_yet_to_measure() {
    let mut starting = with_disk(status(3), LOW);
    starting.answer.as_mut().unwrap().timings.usage.is_disk_unmeasured = true;
    for (upgraded, up) in
        [(with_disk(status(3), GROWTH), 0), (with_disk(status(3), CHECKPOINT), 4), (starting, 4)]
    {
        let asked = [answered(status(1)), answered(status(2)), upgraded];
        assert_eq!(codes(Goal::Up, &asked), [0, 0, up]);
        assert_eq!(codes(Goal::MayStop, &asked), [4, 4, 0]);
        assert_eq!(codes(|_| Goal::AllUp, &asked), [4; 3]);
    }
    assert_eq!(codes(|_| Goal::AllUp, &with_disks(2, [LOW; 3])), [0; 3]);
}

#[test]
fn status_names_the_follower_for_whose_disk_the_leader_refuses() {
    let leader = || Status { followers: vec![lost(2, 0, 0), follower(3)], ..status(1) };
    for (text, takes) in [(GROWTH, "only writes that fit"), (CHECKPOINT, "no writes")] {
        let refusing = Status { obstacle: Some(Obstacle::DiskFull), ..leader() };
        let refusing = reported(refusing, &[(ProblemKind::FollowerDiskFull, 3, text)]);
        let (verdict, states, _) = judged(&[refusing, silent(2), with_disk(status(3), text)]);
        assert_eq!(verdict, format!("takes {takes}: disk full at node 3; node 1 leads in term 3"));
        assert_eq!(states, ["up", "down", "disk full"]);
    }
    let unaware = [with_disk(leader(), LOW), silent(2), with_disk(status(3), CHECKPOINT)];
    assert!(judged(&unaware).0.starts_with("takes no writes"));
    assert!(judged(&with_disks(2, [LOW, LOW, CHECKPOINT])).0.starts_with("takes writes"));
}
