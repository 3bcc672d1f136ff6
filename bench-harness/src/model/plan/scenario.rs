//! Named scenarios: common faults, whose times are fractions of the measured time.

use std::time::Duration;

use super::{Action, Case, Fault, FaultTarget, Trigger};
use crate::model::plan::LinkSettings;

/// Delay that a slow disk adds to each sync, and a slow link to each message.
const SLOW: Duration = Duration::from_millis(10);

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
}

impl Scenario {
    /// Returns the faults of this scenario, at times that fit the duration of `case`.
    pub fn faults(self, case: &Case, backlog_bytes: u64) -> Vec<Fault> {
        let (node, leader) = (FaultTarget::Follower, FaultTarget::Leader);
        let quarter = case.load.duration / 4;
        let from_to = |begin, end| {
            let at = |quarters, action| Fault { trigger: Trigger::At(quarter * quarters), action };
            vec![at(1, begin), at(2, end)]
        };
        match self {
            Self::FollowerPause => from_to(Action::Pause(node), Action::Resume(node)),
            Self::FollowerRestart => from_to(Action::Kill(node), Action::Restart(node)),
            Self::FollowerCut => from_to(Action::Isolate(node), Action::Heal),
            Self::OneWayCut => from_to(Action::Cut { from: leader, to: node }, Action::Heal),
            Self::SlowDisk => from_to(Action::SlowSync(node, SLOW), Action::SlowSync(node, Duration::ZERO)),
            Self::SlowLink => from_to(Action::Link(node, LinkSettings::delay(SLOW)), Action::Heal),
            Self::LeaderKill => from_to(Action::Kill(leader), Action::Restart(leader)),
            Self::LeaderPause => from_to(Action::Pause(leader), Action::Resume(leader)),
            Self::CatchUp => {
                let pause = Fault { trigger: Trigger::At(quarter / 2), action: Action::Pause(node) };
                let trigger = Trigger::Behind { node, bytes: backlog_bytes };
                vec![pause, Fault { trigger, action: Action::Resume(node) }]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::super::tests::case;
    use super::*;

    #[test]
    fn every_scenario_ends_what_it_begins_within_the_measured_time() {
        for scenario in Scenario::value_variants() {
            let mut case = case(2);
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
