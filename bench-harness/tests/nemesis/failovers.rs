//! Tests what applications see of failovers: clients with default settings call while one leader after
//! another is killed.
//!
//! The history must pass the checker, and no acknowledged write may be lost. The test prints the number of
//! unknown outcomes: with sessions, a write is sent again until its result is known. By default two leaders
//! are killed. This command kills ten in a minute:
//!
//! ```sh
//! QUORATE_FAILOVERS=10 QUORATE_FAILOVER_SECONDS=60 cargo test -p bench-harness --test nemesis failovers -- --include-ignored --nocapture
//! ```

use std::thread;
use std::time::{Duration, Instant};

use quorate_protocol::Quorums;

use super::clients::{Counts, Load};
use super::scene::{Scene, Setup};
use super::seed;
use super::support::{sample_or_all, setting, wait_for};

/// Deadline of each call, the same as the client's default.
const WAIT_MAX: Duration = Duration::from_secs(2);

const CLIENTS: usize = 64;

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn clients_outlive_failovers_and_lose_nothing() {
    let kills = setting("QUORATE_FAILOVERS").unwrap_or(sample_or_all(2, 10));
    let time = Duration::from_secs(setting("QUORATE_FAILOVER_SECONDS").unwrap_or(sample_or_all(2, 60)));
    let load = Load {
        connections: CLIENTS,
        callers: 1,
        keys: 200,
        counters: 0,
        pause: Duration::ZERO,
        deadline: WAIT_MAX,
        patient: false,
        spreads: false,
        seed: seed(),
    };
    let mut scene = Scene::start(Setup { quorums: Quorums::new(3, 2).unwrap(), load, checkpoint_mib: 1 });
    let began = Instant::now();
    let mut outages = Vec::new();
    for kill in 1..=kills {
        let leader = wait_for("a leader", || scene.leader());
        scene.kill(leader);
        outages.push(scene.wait_for_progress("after a leader was killed"));
        scene.restart(leader);
        // The load continues until the next kill.
        while began.elapsed() < time * kill as u32 / kills as u32 {
            scene.check_up();
            thread::sleep(Duration::from_millis(10));
        }
    }
    let Counts { refused, unknown, latest } = scene.counts();
    let took = began.elapsed();
    let summary = scene.finish();
    outages.sort_unstable();
    let share = 100.0 * unknown as f64 / summary.answered as f64;
    println!(
        "{kills} leaders killed in {took:.1?}: {} calls answered, {refused} refused, {unknown} unknown ({share:.4} %); \
         the latest call took {latest:.1?} beyond its deadline; until a write succeeded {outages:.0?}",
        summary.answered,
    );
    assert!(summary.terms > 1, "leaders were killed, and none followed");
}
