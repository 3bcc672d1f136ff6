//! Switches on known bugs, each in every node of a cluster, and checks that a run finds it.
//!
//! ```text
//! QUORATE_EXHAUSTIVE=1 cargo test --release -p quorate-server --lib sim::cluster::mutants -- --nocapture
//! ```
//!
//! This command prints a table with the seed, the time and the error that found each mutant.
//! `QUORATE_SIM_FIRST` is the first seed, and `QUORATE_SIM_SEEDS` the number of seeds. `QUORATE_SIM_MUTANTS`
//! selects mutants by name, as in `AckBeforeSync,DoneAgain`. Without `QUORATE_EXHAUSTIVE`, only the mutants
//! that are found soon are tried.
//!
//! Some mutants are missing here, because random runs hardly ever trigger them, or because they break no rule
//! of a whole cluster. A separate test finds each of them:
//!
//! - `UncommittedLogSent`: a read must outlast two changes of leader, and its result must fit the log of the
//!   second one (`replica/tests/late_answers.rs`).
//! - `AdmitsWhileHandingOver`: it only costs less than a second without a leader
//!   (`replica/tests/successors.rs`).
//! - `FormedPeerIgnored`: a single message must be lost while the cluster forms, and no node may restart
//!   later (`node/tests/half_formed.rs`).
//! - `CheckpointBelowNewest`: the next start gives up the older checkpoint, and nothing else is lost
//!   (`node/tests/transfers/overtaken.rs`).
//! - `OpenedSessionForgotten`: it needs 65,536 open sessions (`node/tests/session_ends.rs`).
//! - `EndOfSessionsKept`: a leader refuses some writes for a while, which breaks no rule
//!   (`node/tests/session_ends.rs`).
//! - `ReadsWithoutBound`: the clients here read every answer (`node/tests/waiting_reads.rs`).
//! - `PartsUnheard`: messages arrive whole here (`replica/tests/slow_lines.rs`).

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use super::campaign::{run, setting};
use crate::mutant::{Mutant, with};
use crate::sim::is_exhaustive;

/// Number of seeds within which a mutant must be found.
const SEEDS: u64 = 1000;

/// Simulated seconds per run.
const SECONDS: u64 = 10;

/// Mutants that take more than a few seconds to find.
const SLOW: [Mutant; 11] = [
    Mutant::CheckpointNameNotSynced,
    Mutant::OldTermCommitted,
    Mutant::ReadConfirmedByTooFew,
    Mutant::AckWithoutTerm,
    Mutant::StaleSyncCounted,
    Mutant::RoundOfAnotherTerm,
    Mutant::HandOverWithoutVoters,
    Mutant::OwnDiskWithoutBound,
    Mutant::SilenceIsForGood,
    Mutant::StandsUnasked,
    Mutant::AdmitsWithFullDisk,
];

const MUTANTS: [Mutant; 35] = [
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
    Mutant::StandsUnasked,
    Mutant::AdmitsWithFullDisk,
    Mutant::TokenIgnored,
    Mutant::DoneAgain,
    Mutant::HelloForAnyNode,
    Mutant::FormerDiskVotes,
    Mutant::PassingDiskCounted,
];

/// The result of the search for a mutant.
struct Find {
    mutant: Mutant,
    /// The seed and the error, if the mutant was found.
    found: Option<(u64, String)>,
    seeds: u64,
    took: Duration,
}

fn is_wanted(mutant: &Mutant) -> bool {
    match std::env::var("QUORATE_SIM_MUTANTS") {
        Ok(names) => names.split(',').any(|name| name == format!("{mutant:?}")),
        Err(_) => is_exhaustive() || !SLOW.contains(mutant),
    }
}

/// Runs one seed after the other, with a known bug (a mutant) in every node, until a run fails.
fn cluster_finds(mutant: Mutant, first: u64, seeds: u64) -> Find {
    let began = Instant::now();
    let failed = with(mutant, || {
        (first..first + seeds).find_map(|seed| run(seed, SECONDS, false).err().map(|what| (seed, what)))
    });
    let found = failed.map(|(seed, what)| (seed, what.lines().next().unwrap_or_default().to_owned()));
    let seeds = found.as_ref().map_or(seeds, |(seed, _)| seed - first + 1);
    Find { mutant, found, seeds, took: began.elapsed() }
}

#[test]
fn known_bugs_are_found() {
    let first = setting("QUORATE_SIM_FIRST").unwrap_or(0);
    let seeds = setting("QUORATE_SIM_SEEDS").unwrap_or(SEEDS);
    let tried: Vec<Mutant> = MUTANTS.into_iter().filter(is_wanted).collect();
    let next = AtomicUsize::new(0);
    let finds = Mutex::new(Vec::new());
    let workers = thread::available_parallelism().map_or(1, |count| count.get());
    thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(mutant) = tried.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let find = cluster_finds(*mutant, first, seeds);
                    finds.lock().unwrap().push(find);
                }
            });
        }
    });
    let mut finds = finds.into_inner().unwrap();
    finds.sort_by_key(|find| MUTANTS.iter().position(|mutant| *mutant == find.mutant));
    for Find { mutant, found, seeds, took } in &finds {
        let what = found.as_ref().map_or("NOT FOUND", |(_, what)| what);
        let mutant = format!("{mutant:?}");
        println!("{mutant:<28} {seeds:>5} seeds {:>7.2} s  {what}", took.as_secs_f32());
    }
    let missed: Vec<_> = finds.iter().filter(|find| find.found.is_none()).map(|find| find.mutant).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
