//! Real clients offer a cluster of real processes more than it can do.
//!
//! A [`scene`] has one narrow part, so its capacity is low and does not depend on the processors. The [`load`]
//! measures that capacity, and then calls at a multiple of it. [`goodput`] judges how much succeeds during an
//! overload, and [`recovery`] how soon all succeeds after one. Both check that [`writes`] happen exactly once.
//!
//! [`slow_node`] makes one node slow for good, also on [`hosts`] whose network the kernel limits. [`steady_leader`]
//! judges whether a leader stays if no other would do better. Both run an operator's [`commands`] meanwhile.
//!
//! The control of overload must not harm a load that fits. [`ordinary`] searches for a [`day`] on which it does, and
//! [`import`] also judges the speed of bulk work.
//!
//! [`blackouts`] drops all packets on some links of such hosts, and judges how soon writes succeed afterwards.
//!
//! These seven judge times, so they run at night, or alone:
//!
//! ```sh
//! cargo test --test nemesis overload::recovery -- --ignored --nocapture
//! QUORATE_OVERLOAD_ONLY='n=2 !load=10x' cargo test --test nemesis overload::goodput -- --ignored --nocapture
//! ```
//!
//! # Omissions
//!
//! No node crashes, and the processors never limit the capacity. The socket buffers of an emulated link hold seconds
//! of its traffic, which is more than most real links do.

mod blackouts;
mod commands;
mod day;
mod goodput;
pub(crate) mod hosts;
mod import;
mod load;
mod ordinary;
mod recovery;
mod scene;
mod slow_node;
mod steady_leader;
mod writes;

use std::fmt::Display;
use std::time::Duration;

use crate::support::{WAIT_MAX, failing, setting};
use scene::{Limit, Scene, Setup};

/// Makes the runs that the variables ask for. Each word of `QUORATE_OVERLOAD_ONLY` must be in the name of a run,
/// or must not if it begins with `!`.
fn search<T: Display + Send>(mut runs: Vec<T>, passes: fn(&T) -> bool) {
    let only = std::env::var("QUORATE_OVERLOAD_ONLY").unwrap_or_default();
    for word in only.split_whitespace() {
        runs.retain(|run| run.to_string().contains(word.trim_start_matches('!')) != word.starts_with('!'));
    }
    assert!(!runs.is_empty(), "the variables QUORATE_OVERLOAD_… leave no run");
    let count = runs.len();
    let failed = failing(runs.into_iter(), setting("QUORATE_OVERLOAD_AT_ONCE").unwrap_or(5), passes);
    assert!(failed.is_empty(), "{} of {count} runs have failed", failed.len());
}

/// Makes a run for each of the seeds that the variables ask for.
fn search_seeds<T: Display + Send>(draw: fn(u64) -> T, passes: fn(&T) -> bool) {
    let [seed, seeds] = ["SEED", "SEEDS"].map(|name| setting(&format!("QUORATE_OVERLOAD_{name}")));
    let (first, count) = (seed.unwrap_or(1), seeds.unwrap_or(if seed.is_some() { 1 } else { 50 }));
    search((first..first + count).map(draw).collect(), passes);
}

#[test]
fn writes_happen_once_and_refused_ones_never_while_the_links_are_full() {
    let timeout = Duration::from_millis(300);
    let scene = Scene::start(Setup {
        limit: Limit::Links,
        replicas: 3,
        quorum: 2,
        value_bytes: 4096,
        clients: 2,
        timeout,
    });
    let load = scene.load();
    load.offer_patient_call();
    load.offer(3.0 * scene.setup.calls_per_second(), Duration::from_secs(1));
    let calls = load.finish();
    assert!(calls[0].result.is_ok(), "{:?}", calls[0].result);
    writes::check(&scene, &calls, WAIT_MAX).unwrap();
}
