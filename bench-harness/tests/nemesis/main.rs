//! Tests of real server processes under a nemesis, which injects faults: SIGKILL, SIGSTOP, cut and slow links
//! in one or both directions, and hanging disks. Among these faults, the members and the quorum change.
//!
//! - The history of all calls must be linearizable, whatever happened. `checker.rs` and `porcupine.rs` both judge it.
//!   Half of the clients also read at followers and learners.
//! - Writes must succeed during faults that leave a quorum, and after all faults.
//! - `/livez` must succeed on each running node, whatever its links and its disk do (`liveness.rs`).
//! - At the end, all nodes must hold the same data.
//!
//! `shards/` has a cluster of several shards, whose slots move. `regions/` has clusters that share keys.
//! `endurance/` has a nearly full cluster in everyday use, and checks its resources, too.
//! `overload/` has clusters that are too slow for their load. In `kernel.rs`, the kernel drops packets.
//!
//! By default each cluster gets about one round of faults. These commands run a million calls, or a longer
//! time with another seed, or with 64 clients that make one call at a time:
//!
//! ```sh
//! QUORATE_NEMESIS_OPS=1000000 cargo test -p bench-harness --test nemesis linearizable -- --include-ignored --nocapture
//! QUORATE_NEMESIS_SECONDS=600 QUORATE_NEMESIS_SEED=7 cargo test -p bench-harness --test nemesis linearizable -- --include-ignored
//! QUORATE_NEMESIS_SECONDS=300 QUORATE_NEMESIS_CLIENTS=64 cargo test -p bench-harness --test nemesis linearizable -- --include-ignored
//! ```
//!
//! The seed determines the faults. The machine determines when processes run, so a seed does not repeat a run
//! exactly. If a test fails, the nodes' data and logs are kept.

mod changes;
mod checker;
#[cfg(test)]
mod checker_tests;
mod clients;
mod counters;
mod endurance;
mod failovers;
mod faults;
mod gray;
mod history;
mod increments;
mod kernel;
mod liveness;
mod overload;
mod partitions;
mod porcupine;
#[cfg(test)]
mod porcupine_tests;
mod regions;
mod scene;
mod shards;
#[path = "../support/mod.rs"]
mod support;

use std::time::{Duration, Instant};

use checker::Summary;
use clients::{CALL, Load};
use faults::{Nemesis, Tally};
use quorate_protocol::Quorums;
use scene::{Scene, Setup};
use support::{sample_or_all, setting};

/// From this number of answered calls on, every kind of fault must have occurred.
const CALLS_LONG: u64 = 1_000_000;

/// Number of replicas (m) and quorum (n) of each cluster.
const CLUSTERS: [(u8, u8); 5] = [(3, 2), (3, 1), (3, 3), (5, 3), (4, 3)];

/// MiB of entries between two checkpoints, unless `QUORATE_NEMESIS_CHECKPOINT_MIB` is set.
const CHECKPOINT_MIB: u64 = 1;

fn seed() -> u64 {
    setting("QUORATE_NEMESIS_SEED").unwrap_or(2026)
}

/// Injects faults into one cluster under load, for at least this time and until this many calls were
/// answered.
fn torment((replicas, quorum): (u8, u8), seed: u64, time: Duration, calls: u64) -> (Summary, Tally) {
    let (connections, callers) = match setting("QUORATE_NEMESIS_CLIENTS") {
        Some(clients) => (clients as usize, 1),
        None => (8, 4),
    };
    let load = Load {
        connections,
        callers,
        keys: 12,
        counters: 0,
        pause: Duration::ZERO,
        deadline: CALL,
        patient: true,
        spreads: true,
        seed,
    };
    let checkpoint_mib = setting("QUORATE_NEMESIS_CHECKPOINT_MIB").unwrap_or(CHECKPOINT_MIB);
    println!("{replicas} replicas, n = {quorum}, seed {seed}:");
    let mut scene =
        Scene::start(Setup { quorums: Quorums::new(replicas, quorum).unwrap(), load, checkpoint_mib });
    let began = Instant::now();
    let mut nemesis = Nemesis::new(seed);
    while began.elapsed() < time || scene.recorder.acknowledged() < calls {
        nemesis.round(&mut scene);
    }
    println!("    {}", nemesis.tally);
    let summary = scene.finish();
    println!("    {:.0?}", began.elapsed());
    (summary, nemesis.tally)
}

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn real_processes_are_linearizable_under_a_nemesis_and_go_on_while_there_is_a_quorum() {
    let calls = setting("QUORATE_NEMESIS_OPS")
        .unwrap_or(sample_or_all(0, CALLS_LONG))
        .div_ceil(CLUSTERS.len() as u64);
    let seconds = setting("QUORATE_NEMESIS_SECONDS").unwrap_or(sample_or_all(5, 120));
    let time = Duration::from_secs(seconds) / CLUSTERS.len() as u32;
    let (mut summary, mut tally) = (Summary::default(), Tally::default());
    for (position, cluster) in CLUSTERS.into_iter().enumerate() {
        let (new, faults) = torment(cluster, seed() + position as u64, time, calls);
        summary += new;
        tally += faults;
    }
    println!("all: {tally}; {summary:?}");
    assert!(tally.changes() > 0, "no change of the members or the quorum succeeded");
    if summary.answered >= CALLS_LONG {
        assert!(tally.missing().is_empty(), "there was never {}", tally.missing().join(", "));
    }
}
