//! Named scenarios: common faults, whose times are fractions of the measured time.

use std::time::Duration;

use super::link::RATES;
use super::{Action, Case, Fault, FaultTarget, Load, Trigger};
use crate::model::plan::LinkSettings;

/// Delay that a slow disk adds to each sync, and a slow link to each message.
const ADDED_DELAY: Duration = Duration::from_millis(10);

/// `overload` multiplies the load by this factor, and `slow-leader` divides the bandwidth by it.
const OVERLOAD_FACTOR: u64 = 5;

/// How long a leader is cut off before it loses its disk. Without the cut, the entries that are already on the wire
/// would still reach the followers, and hardly any write would be lost.
pub const CUT_BEFORE_DISK_LOSS: Duration = Duration::from_secs(1);

/// A named scenario.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Scenario {
    /// A follower is paused for the second quarter of the run (SIGSTOP)
    FollowerPause,
    /// A follower is killed after a quarter of the run and restarted after half of it
    FollowerRestart,
    /// A follower is cut off in both directions for the second quarter of the run
    FollowerCut,
    /// A follower receives nothing for the second quarter of the run, but can still send
    OneWayCut,
    /// A follower's syncs take 10 ms longer for the second quarter of the run
    SlowDisk,
    /// A follower's links take 10 ms longer each way for the second quarter of the run
    SlowLink,
    /// A follower is paused until it lacks --backlog of the leader's log, and then catches up under load
    CatchUp,
    /// The leader is killed after a quarter of the run and restarted after half of it
    LeaderKill,
    /// The leader is paused for the second quarter of the run (SIGSTOP)
    LeaderPause,
    /// The leader is cut off from its followers after a quarter of the run, and loses its disk 1 s later. After the
    /// load, the harness repairs the cluster and counts the lost writes
    LeaderDiskLoss,
    /// The load is 5 times as high for the second quarter of the run. By default it fills 70 % of links of 1MB/s
    Overload,
    /// The leader's links have a fifth of their bandwidth for the second quarter of the run, so it should step down. The
    /// defaults are those of overload
    SlowLeader,
}

impl Scenario {
    /// The bandwidth of the links in `overload` and `slow-leader`, unless the user chooses limits.
    pub const BYTES_PER_SECOND: u64 = 1_000_000;

    /// When `catch-up` pauses its follower.
    pub fn catch_up_pause_at(load: &Load) -> Duration {
        load.duration / 8
    }

    /// Returns the faults of this scenario, at times that fit the duration of `case`.
    pub fn faults(self, case: &Case, backlog_bytes: u64) -> Vec<Fault> {
        let (node, leader) = (FaultTarget::Follower, FaultTarget::Leader);
        let quarter = case.load.duration / 4;
        let from_to = |begin, end| vec![Fault::at(quarter, begin), Fault::at(2 * quarter, end)];
        match self {
            Self::FollowerPause => from_to(Action::Pause(node), Action::Resume(node)),
            Self::FollowerRestart => from_to(Action::Kill(node), Action::Restart(node)),
            Self::FollowerCut => from_to(Action::Isolate(node), Action::Heal),
            Self::OneWayCut => from_to(Action::Cut { from: leader, to: node }, Action::Heal),
            Self::SlowDisk => {
                from_to(Action::SlowSync(node, ADDED_DELAY), Action::SlowSync(node, Duration::ZERO))
            }
            Self::SlowLink => from_to(Action::Link(node, LinkSettings::delay(ADDED_DELAY)), Action::Heal),
            Self::LeaderKill => from_to(Action::Kill(leader), Action::Restart(leader)),
            Self::LeaderPause => from_to(Action::Pause(leader), Action::Resume(leader)),
            Self::LeaderDiskLoss => leader_disk_loss(quarter),
            Self::Overload => {
                let mut faults = from_to(Action::Surge(OVERLOAD_FACTOR as f64), Action::Surge(1.0));
                faults[0].trigger = Trigger::At(Duration::from_secs(quarter.as_secs()));
                faults
            }
            Self::SlowLeader => {
                let links = case.links.iter().map(|node_link| node_link.link);
                let usual =
                    links.min_by_key(|link| link.bytes_per_second.unwrap_or(u64::MAX)).unwrap_or_default();
                let rate = usual.bytes_per_second.unwrap_or(Self::BYTES_PER_SECOND) / OVERLOAD_FACTOR;
                let slow = LinkSettings { bytes_per_second: Some(rate.max(*RATES.start())), ..usual };
                from_to(Action::Link(leader, slow), Action::Heal)
            }
            Self::CatchUp => {
                let pause = Fault::at(Self::catch_up_pause_at(&case.load), Action::Pause(node));
                let trigger = Trigger::Behind { node, bytes: backlog_bytes };
                vec![pause, Fault { trigger, action: Action::Resume(node) }]
            }
        }
    }
}

/// Cuts the leader off at this time, and then destroys its disk.
pub(super) fn leader_disk_loss(cut_at: Duration) -> Vec<Fault> {
    vec![
        Fault::at(cut_at, Action::Isolate(FaultTarget::Leader)),
        Fault::at(cut_at + CUT_BEFORE_DISK_LOSS, Action::DestroyDisk(FaultTarget::Leader)),
    ]
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::super::tests::case;
    use super::super::{Arrivals, Spacing};
    use super::*;

    #[test]
    fn every_scenario_ends_what_it_begins_within_the_measured_time() {
        for scenario in Scenario::value_variants() {
            let mut case = case(2);
            case.load.arrivals = Arrivals::Open { per_second: 100.0, spacing: Spacing::Poisson };
            case.faults = scenario.faults(&case, 1 << 20);
            assert_eq!(case.faults.len(), 2, "{scenario:?}");
            case.check().unwrap_or_else(|error| panic!("{scenario:?}: {error}"));
        }
    }

    #[test]
    fn a_follower_pauses_for_the_second_quarter() {
        let faults = Scenario::FollowerPause.faults(&case(2), 0);
        assert_eq!(
            faults.iter().map(Fault::to_string).collect::<Vec<_>>(),
            ["2500ms pause follower", "5s resume follower"]
        );
    }
}
