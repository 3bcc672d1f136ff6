//! Runs whole nodes in one thread over a simulated disk. The code is that of production, without its threads
//! and sockets.
//!
//! - `process`: a node with its log and its checkpoints. `effects`: what it does in an iteration. `checkpoint`: the
//!   checkpoint that it writes. The tests in `node/tests` use these three, too.
//! - `node`: one such process, moved step by step for the tests of storage.
//! - `history`: records what the node has stored and promised, and derives what its directory must hold.
//! - `sessions`, `keys`: simple models of client sessions, and of the store.
//! - `script`: plays the rest of the cluster: a leader that changes its log, or clients and followers.
//! - `crash_points`: cuts the power after every change to the disk.
//! - `bit_rot`: flips bits, loses blocks and truncates files.
//! - `installs`: cuts the power while a follower installs a checkpoint from its leader.
//! - `io_errors`: makes every call to the disk fail.
//! - `world`: the simulator of machines, disks and links, on which clusters and the real client library run. Its
//!   scenarios are `cluster`, `shards` and `regions`. `clusters` has what the last two share.
//! - `silent_links`: when a node gives up a silent connection.
//! - `mutants`: switches on known bugs, each of which one of these tests must find.
//!
//! A seed determines everything. By default the tests try a sample. `QUORATE_EXHAUSTIVE=1` makes them try
//! everything.

mod bit_rot;
mod checkpoint;
mod cluster;
mod clusters;
mod crash_points;
pub(crate) mod effects;
mod history;
mod installs;
mod io_errors;
mod keys;
mod mutants;
mod node;
pub(crate) mod process;
mod regions;
mod script;
mod sessions;
mod shards;
mod silent_links;
mod vanished;
mod world;

/// Whether the tests must try everything, not only a sample.
pub(crate) fn is_exhaustive() -> bool {
    std::env::var_os("QUORATE_EXHAUSTIVE").is_some_and(|value| value != "0")
}

/// The number in a variable of the environment.
fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} is no number: {value}")))
}

/// All cases if the tests try everything. Otherwise `count` of them, which are the same in every run.
pub(crate) fn sample<T>(cases: impl IntoIterator<Item = T>, count: usize) -> Vec<T> {
    let mut cases: Vec<T> = cases.into_iter().collect();
    if is_exhaustive() || cases.len() <= count {
        return cases;
    }
    let mut random = Random::new(cases.len() as u64);
    (0..count).map(|_| cases.swap_remove(random.below(cases.len() as u64) as usize)).collect()
}

/// Random numbers that follow from a seed.
#[derive(Clone, Debug)]
struct Random(u64);

impl Random {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    fn next(&mut self) -> u64 {
        self.0 = crate::storage::disk::simulated::next_random(self.0);
        self.0 >> 11
    }

    /// A number below `end`, which must not be 0.
    fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    /// One of the given values.
    fn of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}
