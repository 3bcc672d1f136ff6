//! Compares what the archive of node 1 restores with a model. Each export must be right, or be refused for a reason.
//!
//! A run has rounds of writes, events and a pass. Nodes fail over and catch up in each run, and the backup process
//! restarts and pauses. The lowest bits of the seed add the other [`Kind`]s of events.
//!
//! | file | job |
//! |---|---|
//! | `scenario`, `moves` | run the cluster, and keep a `history` of its states |
//! | `clock` | the machine's clock, and when it has shown a time |
//! | `schedule` | makes passes and backups on a `storage` that may be full, and keeps a `journal` of them |
//! | `events` | draws what happens between two passes |
//! | `judge`, `copies` | compare the answers of the tools with the history, the clock and the journal |
//!
//! All moments of the model are uptimes. Only the tools get the time of day.

mod clock;
mod copies;
mod events;
mod history;
mod journal;
mod judge;
mod moves;
mod scenario;
mod schedule;
mod storage;

use super::*;
use events::Kind;
use schedule::Schedule;

const SECOND: Duration = Duration::from_secs(1);

/// What the seeds must bring about between them, so that no rule of the judge is idle.
const EXPECTED: [&str; 31] = [
    "checkpoint",
    "failover",
    "truncation",
    "transfer",
    "pause",
    "backup before the log has recorded a commit",
    "restore",
    "two restores in a row",
    "empty cluster",
    "move out",
    "move in",
    "correction of the clock",
    "step of the clock",
    "jump of the clock",
    "jump with a restart",
    "failure on a full disk",
    "loss of entries",
    "copy that lacks its end",
    "copy with a hole",
    "required time",
    "time that is close to complete",
    "time after a jump",
    "time of a former cluster",
    "time in a gap",
    "time that was shown twice",
    "answered index",
    "index of a former cluster",
    "index of several clusters",
    "repeated answer",
    "state with keys of other slots",
    "state with revisions above its index",
];

#[test]
fn with_all_kinds_of_events_the_state_before_a_random_moment_is_that_of_the_model() {
    Schedule::new(31).run();
}

#[test]
#[ignore = "slow: runs many seeds"]
fn the_state_before_a_random_moment_is_that_of_the_model() {
    let is_exhaustive = std::env::var_os("QUORATE_EXHAUSTIVE").is_some();
    // No further kind of event, each kind alone, and mixtures.
    let sample = [0, 32, 1, 2, 4, 36, 68, 8, 16, 48, 9, 21, 53, 61, 31, 63];
    let seeds = if is_exhaustive { Vec::from_iter(0..320) } else { sample.into() };
    let mut seen = BTreeSet::new();
    for seed in seeds {
        eprintln!("seed {seed}: {:?}", Kind::of_seed(seed));
        seen.extend(Schedule::new(seed).run());
    }
    let missing: Vec<_> = EXPECTED.iter().filter(|expected| !seen.contains(*expected)).collect();
    assert!(missing.is_empty(), "no seed has brought about {missing:?}");
}

#[test]
fn an_idle_log_records_that_its_last_write_is_committed_but_not_one_without_a_quorum() {
    let (mut world, leader) = World::elected(3, 2);
    let recorded_commit = |world: &mut World| {
        let log = &mut world.machine(leader).log;
        log.request_durable_mark();
        log.step(Instant::now).unwrap();
        crate::tools::offline::check(&world.disk(leader), DATA.as_ref()).unwrap().log.unwrap().committed
    };
    let index = world.ask(leader, set("key", "value")).receipt().index;
    assert_eq!(recorded_commit(&mut world), index);
    assert!(!world.machine(leader).log.awaits_commit());
    world.isolate(leader);
    world.request(leader, 1, 1, set("key", "value"));
    world.settle();
    assert_eq!(recorded_commit(&mut world), index);
}
