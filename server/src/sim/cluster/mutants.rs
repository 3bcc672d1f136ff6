//! Switches on known bugs, each in every node of a cluster, and checks that a run finds it.
//!
//! ```text
//! QUORATE_EXHAUSTIVE=1 cargo test --profile exhaustive -p quorate-server --lib sim::cluster::mutants -- --include-ignored --nocapture
//! ```
//!
//! This command prints a table with the seed and the error that found each mutant.
//! `QUORATE_SIM_FIRST` is the first seed, and `QUORATE_SIM_SEEDS` the number of seeds. `QUORATE_SIM_MUTANTS`
//! selects mutants by name, as in `AckBeforeSync,DoneAgain`. Without `QUORATE_EXHAUSTIVE`, only a sample is
//! tried. Tests that need no lucky seed find each mutant, too.
//!
//! Some mutants are missing here, because random runs hardly ever trigger them, or because they break no rule
//! of a whole cluster. A separate test finds each of them:
//!
//! - `UncommittedLogSent`: a read must outlast two changes of leader, and its result must fit the log of the
//!   second one (`replica/tests/late_answers.rs`).
//! - `AdmitsWhileHandingOver`: it only costs less than a second without a leader
//!   (`replica/tests/successors.rs`).
//! - `StandsUnasked`: only a node of an older release is asked to count pre-votes (`replica/tests/successors.rs`).
//! - `FormedPeerIgnored`: a single message must be lost while the cluster forms, and no node may restart
//!   later (`node/tests/half_formed.rs`).
//! - `CheckpointBelowNewest`: the next start gives up the older checkpoint, and nothing else is lost
//!   (`node/tests/transfers/overtaken.rs`).
//! - `OpenedSessionForgotten`: it needs 65,536 open sessions (`node/tests/session_ends.rs`).
//! - `EndOfSessionsKept`: a leader refuses some writes for a while, which breaks no rule
//!   (`node/tests/session_ends.rs`).
//! - `ReadsWithoutBound`: the clients here read every answer (`node/tests/waiting_reads.rs`).
//! - `DelayTakenForSkew`: all answers of a node must be late for seconds (`node/tests/clocks.rs`).
//! - `PartsUnheard`: messages arrive whole here (`replica/tests/slow_lines.rs`).
//! - `ClosedTakenForGone`, `GoneLeaderAwaited`, `ReconnectionIgnored`: they only change when an election begins
//!   (`node/tests/failover.rs`, scripts).
//! - `LeaseEndsWithConnections`: a leader that runs must seem gone to an election quorum within its lease
//!   (script `a_lease_outlasts_a_leader_that_seems_gone`).

use super::campaign::run;
use super::plan::Plan;
use crate::mutant::Mutant;
use crate::sim::world::campaign::find_mutants;
use crate::sim::{is_exhaustive, setting};

/// Number of seeds within which a mutant must be found.
const SEEDS: u64 = 1000;

/// Simulated seconds per run.
const SECONDS: u64 = 10;

/// The sample: mutants that many seeds find, each with such a seed. Any change of a node may change what a
/// seed does. The search then goes on with the next seeds, and the table shows which one to write here.
const SAMPLE: [(Mutant, u64); 8] = [
    (Mutant::AckBeforeSync, 0),
    (Mutant::ElectionWithoutMajority, 7),
    (Mutant::FollowerAppliesAboveCommit, 4),
    (Mutant::TokenIgnored, 4),
    (Mutant::DoneAgain, 1),
    (Mutant::ExpiriesNotInCheckpoint, 0),
    (Mutant::BusyKeyNeverExpires, 1),
    (Mutant::VersionsIgnored, 18),
];

const MUTANTS: [Mutant; 34] = [
    Mutant::AckBeforeSync,
    Mutant::SegmentNameNotSynced,
    Mutant::CheckpointNameNotSynced,
    Mutant::LogDroppedEarly,
    Mutant::SessionsNotInCheckpoint,
    Mutant::ReplayFromCheckpoint,
    Mutant::VoteNotSynced,
    Mutant::VoteClearedOnLeaderChange,
    Mutant::OldTermCommitted,
    Mutant::ElectionWithoutMajority,
    Mutant::ReadConfirmedByTooFew,
    Mutant::ReadBeforeNoop,
    Mutant::CorruptCountedAsAbsent,
    Mutant::DamageCutAsTorn,
    Mutant::LearnerCounted,
    Mutant::WipedNodeVotes,
    Mutant::DamagedLogForgotten,
    Mutant::AckWithoutTerm,
    Mutant::TailNotWrittenAgain,
    Mutant::FollowerAppliesAboveCommit,
    Mutant::OldTailAcknowledged,
    Mutant::StaleSyncCounted,
    Mutant::CommitWithoutOwnDisk,
    Mutant::RoundOfAnotherTerm,
    Mutant::HandOverWithoutVoters,
    Mutant::ElectionsWithoutPatience,
    Mutant::OwnDiskWithoutBound,
    Mutant::SilenceIsForGood,
    Mutant::AdmitsWithFullDisk,
    Mutant::TokenIgnored,
    Mutant::DoneAgain,
    Mutant::HelloForAnyNode,
    Mutant::FormerDiskVotes,
    Mutant::PassingDiskCounted,
];

/// The mutants that need steps. The others are looked for in runs without steps, like a third of a campaign.
const OF_STEPS: [Mutant; 9] = [
    Mutant::AppliedWithOwnClock,
    Mutant::DueKeyShown,
    Mutant::DueKeyOnlyHidden,
    Mutant::ExpiriesNotInCheckpoint,
    Mutant::BusyKeyNeverExpires,
    Mutant::IncrementNotRemembered,
    Mutant::VersionsIgnored,
    Mutant::JumpBelieved,
    Mutant::MajorityOfClocksIgnored,
];

/// The mutants to look for, each with its first seed.
fn wanted() -> Vec<(Mutant, u64)> {
    let first = setting("QUORATE_SIM_FIRST").unwrap_or(0);
    let all = MUTANTS.into_iter().chain(OF_STEPS).map(|mutant| (mutant, first));
    match std::env::var("QUORATE_SIM_MUTANTS") {
        Ok(names) => {
            all.filter(|(mutant, _)| names.split(',').any(|name| name == format!("{mutant:?}"))).collect()
        }
        Err(_) if is_exhaustive() => all.collect(),
        Err(_) => SAMPLE.into(),
    }
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn known_bugs_are_found() {
    let seeds = setting("QUORATE_SIM_SEEDS").unwrap_or(SEEDS);
    find_mutants(wanted(), seeds, |mutant, seed| {
        let plan = if OF_STEPS.contains(&mutant) { Plan::new } else { Plan::without_steps };
        run(plan(seed), SECONDS, false).err()
    });
}
