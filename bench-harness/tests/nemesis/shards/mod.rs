//! Tests a cluster that grows from one shard to four and shrinks to two, while leaders and the mover are killed.
//!
//! Each shard has three real processes, and the mover is one more. The clients are created before the first shard
//! is added, and are given only the addresses of shard 1. That shard is removed like any other.
//!
//! - The history of each key must be linearizable, and each increment must count once.
//! - A watch of all keys must report each change once (`watch.rs`).
//! - After a fault, all keys must take writes before the killed processes are started again.
//! - Each slot must have one owner, no key may be lost, and no node may keep keys of other shards.
//!
//! While time is left, the cluster grows and shrinks again. This command runs for five minutes with 64 clients:
//!
//! ```sh
//! QUORATE_EXHAUSTIVE=1 cargo test -p bench-harness --profile exhaustive --test nemesis shards -- --include-ignored --nocapture
//! ```
//!
//! `QUORATE_NEMESIS_SECONDS`, `QUORATE_NEMESIS_CLIENTS` and `QUORATE_NEMESIS_SEED` set other runs.

mod faults;
mod mover;
mod scene;
mod watch;

use std::time::{Duration, Instant};

use super::seed;
use super::support::{sample_or_all, setting};
use faults::Nemesis;
use mover::Task;
use scene::Scene;

/// The test gives up if it has to grow the cluster this often after its time, because a fault is still missing.
const LATE_ROUNDS_MAX: u32 = 5;

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn shards_come_and_go_while_leaders_and_the_mover_are_killed() {
    if mover::run_if_child() {
        return;
    }
    let time = Duration::from_secs(setting("QUORATE_NEMESIS_SECONDS").unwrap_or(sample_or_all(3, 300)));
    let clients = setting("QUORATE_NEMESIS_CLIENTS").unwrap_or(sample_or_all(8, 64));
    // A page has about 600 keys, and the first moves take a quarter of the keys each.
    let untouched = (200 * time.as_secs() as usize).clamp(10_000, 60_000);
    let mut scene = Scene::start(clients as usize, untouched, seed());
    let (began, mut random) = (Instant::now(), fastrand::Rng::with_seed(seed()));
    let mut nemesis = Nemesis::new(random.fork(), began + time);
    let (mut sizes, mut late_rounds) = ("1".to_owned(), 0);
    while nemesis.wants_more() && late_rounds < LATE_ROUNDS_MAX {
        late_rounds += u32::from(began.elapsed() > time);
        for shard in scene.start_shards(4) {
            let task = Task::Add(scene.addresses(shard));
            nemesis.carry_out(&mut scene, &task);
        }
        nemesis.carry_out(&mut scene, &Task::Rebalance);
        scene.check_slots(4);
        for left in [3, 2] {
            let shard = random.choice(scene.shards()).unwrap();
            scene.avoid(shard);
            nemesis.carry_out(&mut scene, &Task::Remove(shard));
            scene.stop_removed(shard);
            scene.check_slots(left);
        }
        sizes += " → 4 → 2";
        println!("{sizes} shards after {:.0?}: {:?} are left", began.elapsed(), scene.shards());
    }
    let took = began.elapsed();
    let checked = scene.finish();
    println!("{sizes} shards in {took:.0?}, with {clients} clients and seed {}", seed());
    println!("{}\n{checked}", nemesis.tally);
    assert_eq!(nemesis.tally.missing(), None, "this fault never happened");
}
