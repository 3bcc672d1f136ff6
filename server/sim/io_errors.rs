//! Makes calls to the disk fail: the k-th call of each kind, once or from then on.
//!
//! A node over such a disk continues or stops. In both cases, everything that it has acknowledged must be
//! there afterwards, whatever else a power loss keeps. The [`script`](super::script) checks all the time that
//! the node only acknowledges what its log has reported as durable. Therefore nothing is acknowledged after a
//! failed sync.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::node::NodeError;
use crate::storage::disk::simulated::{Call, Failure, Fault, Images, Kept, SimDisk};

use super::crash_points::{ALONE, FOLLOWER};
use super::history::History;
use super::node::{Shape, SimNode, recover};
use super::script::Script;
use super::{is_exhaustive, sample};

/// Limit of the tested calls of each kind.
const NUMBER_MAX: u64 = 500;

/// The state of a node at the end of a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum End {
    /// The node refused the directory, which is intact.
    Refused,
    /// The node has stopped.
    Stopped,
    /// The node waits for room.
    Waits,
    /// The node has continued.
    WentOn,
}

struct Run {
    end: End,
    faults: u64,
}

fn steps(script: &mut Script, node: &mut SimNode) -> Result<(), NodeError> {
    script.begin(node)?;
    for _ in 0..300 {
        script.step(node)?;
    }
    script.settle(node)
}

/// Runs a node on a disk with a fault, and then cuts the power.
fn run(shape: Shape, fault: Fault) -> Run {
    let disk = SimDisk::default();
    disk.fail(Some(fault));
    let Ok((mut node, _)) = SimNode::open(&disk, shape, History::new()) else {
        let faults = disk.faults_met();
        disk.fail(None);
        let disk = SimDisk::with(disk.images().crashed(Kept::Nothing));
        SimNode::open(&disk, shape, History::new()).unwrap_or_else(|error| panic!("{fault:?}: {error}"));
        return Run { end: End::Refused, faults };
    };
    let mut script = Script::new(shape, 4);
    let ended = steps(&mut script, &mut node);
    let faults = disk.faults_met();
    disk.fail(None);
    let end = match ended {
        Err(_) => End::Stopped,
        Ok(()) if node.is_blocked() => End::Waits,
        Ok(()) => End::WentOn,
    };
    if end == End::Waits {
        goes_on_by_itself(&mut script, &mut node).unwrap_or_else(|error| panic!("{fault:?}: {error}"));
    }
    let history = node.history;
    // The first case is a restart of the process without a power loss. The kernel then still has the pages of
    // a failed sync, but considers them clean and never writes them.
    let mut left = vec![disk.images()];
    left.extend(
        [Kept::Nothing, Kept::Everything, Kept::Random(fault.number)].map(|kept| disk.images().crashed(kept)),
    );
    for (how, images) in left.into_iter().enumerate() {
        let disk = SimDisk::with(images);
        let found = recover(&disk, shape);
        let judged = found
            .map_err(|error| format!("refused: {error}"))
            .and_then(|found| history.judge(history.expectation(), &found).map(|()| found));
        let found = judged.unwrap_or_else(|what| panic!("{shape:?}, {fault:?}, {end:?}, {how}: {what}"));
        // The recovery must have made its result durable (R18).
        let again = recover(&SimDisk::with(disk.images().crashed(Kept::Nothing)), shape);
        let again =
            again.unwrap_or_else(|error| panic!("{shape:?}, {fault:?}, {end:?}, {how}: then {error}"));
        assert!(found.is_same(&again), "{shape:?}, {fault:?}, {end:?}, {how}: not durable once found");
    }
    Run { end, faults }
}

/// Checks that the node continues by itself when there is room again.
fn goes_on_by_itself(script: &mut Script, node: &mut SimNode) -> Result<(), NodeError> {
    let before = script.acknowledged();
    script.settle(node)?;
    node.advance(Duration::from_millis(60))?;
    for _ in 0..40 {
        script.step(node)?;
    }
    script.settle(node)?;
    assert!(!node.is_blocked() && script.acknowledged() > before, "it does not go on");
    Ok(())
}

/// The number of calls of each kind to the disk in a run without a fault.
fn calls(shape: Shape) -> BTreeMap<Call, u64> {
    let disk = SimDisk::default();
    let (mut node, _) = SimNode::open(&disk, shape, History::new()).unwrap();
    steps(&mut Script::new(shape, 4), &mut node).unwrap();
    Call::ALL.map(|call| (call, disk.calls(call))).into()
}

#[test]
#[ignore = "slow: tries a fault at many points"]
fn whichever_call_to_the_disk_fails_nothing_acknowledged_is_lost() {
    let mut runs = 0u64;
    let mut ends: BTreeMap<(Failure, End), u64> = BTreeMap::new();
    for shape in [FOLLOWER, ALONE] {
        for (call, count) in calls(shape) {
            let faults = (1..=count.min(NUMBER_MAX)).flat_map(|number| {
                let of =
                    move |failure| [false, true].map(|for_ever| Fault { call, number, failure, for_ever });
                Failure::ALL.into_iter().flat_map(of)
            });
            for fault in sample(faults, 1) {
                let Run { end, faults } = run(shape, fault);
                assert!(faults > 0, "the fault has happened");
                *ends.entry((fault.failure, end)).or_default() += 1;
                runs += 1;
            }
        }
    }
    println!("{runs} runs with a failing call: 0 lost, 0 invented");
    for ((failure, end), count) in &ends {
        println!("{failure:?}: {end:?} {count} times");
    }
    let count = |failure, end| ends.get(&(failure, end)).copied().unwrap_or(0);
    if is_exhaustive() {
        assert!(count(Failure::Broken, End::Stopped) > 0 && count(Failure::ReadOnly, End::Stopped) > 0);
        assert!(count(Failure::Full, End::WentOn) > 0 && count(Failure::Full, End::Waits) > 0);
    }
    assert_eq!(count(Failure::Short, End::Stopped) + count(Failure::Short, End::Waits), 0);
}

#[test]
fn a_node_whose_sync_failed_acknowledges_nothing_more_and_stops() {
    for shape in [FOLLOWER, ALONE] {
        // The reason does not matter: a sync that found no room has failed like any other.
        for failure in [Failure::Broken, Failure::Full, Failure::ReadOnly, Failure::NoDescriptor] {
            for number in sample([20, 57, 101], 1) {
                let fault = Fault { call: Call::Sync, number, failure, for_ever: false };
                assert_eq!(run(shape, fault).end, End::Stopped, "{fault:?}");
            }
        }
    }
}

#[test]
#[ignore = "slow: tries a fault at many points"]
fn a_recovery_whose_calls_fail_loses_nothing() {
    let mut runs = 0;
    for shape in [FOLLOWER, ALONE] {
        let disk = SimDisk::default();
        let (mut node, _) = SimNode::open(&disk, shape, History::new()).unwrap();
        steps(&mut Script::new(shape, 6), &mut node).unwrap();
        let history = node.history;
        for killed in [disk.images(), disk.images().crashed(Kept::Random(3))] {
            for call in Call::ALL {
                // A recovery makes only a few calls of most kinds.
                let numbers = if is_exhaustive() { 1..60 } else { 1..3 };
                let cases = numbers.flat_map(|number| Failure::ALL.map(|failure| (number, failure)));
                for (number, failure) in sample(cases, 1) {
                    runs += u64::from(fail_recovery(&history, shape, &killed, call, number, failure));
                }
            }
        }
    }
    println!("{runs} recoveries with a failing call: 0 lost, 0 invented");
    assert!(runs > 20);
}

/// Recovers with a fault, cuts the power, and recovers without the fault. Returns whether the fault has
/// occurred.
fn fail_recovery(
    history: &History,
    shape: Shape,
    images: &Images,
    call: Call,
    number: u64,
    failure: Failure,
) -> bool {
    let disk = SimDisk::with(images.clone());
    disk.fail(Some(Fault { call, number, failure, for_ever: false }));
    let first = recover(&disk, shape);
    let has_failed = disk.faults_met() > 0;
    disk.fail(None);
    for kept in [Kept::Nothing, Kept::Everything, Kept::Random(number)] {
        let found = recover(&SimDisk::with(disk.images().crashed(kept)), shape)
            .unwrap_or_else(|error| panic!("{call:?} {number} {failure:?}, {kept:?}: refused: {error}"));
        let judged = history.judge(history.expectation(), &found);
        assert_eq!(judged, Ok(()), "{call:?} {number} {failure:?}, {kept:?}");
        if let Ok(first) = &first {
            assert!(first.is_same(&found), "{call:?} {number} {failure:?}, {kept:?}: not durable once found");
        }
    }
    has_failed
}

#[test]
fn a_node_without_room_waits_and_goes_on_when_there_is_some() {
    for shape in [FOLLOWER, ALONE] {
        let fault = Fault { call: Call::Allocate, number: 1, failure: Failure::Full, for_ever: true };
        assert_eq!(run(shape, fault).end, End::Waits, "{fault:?}");
        let once = Fault { for_ever: false, ..fault };
        assert_eq!(run(shape, once).end, End::WentOn, "{once:?}");
    }
}
