//! Runs three regions in one thread, from one seed: real nodes, and the client's own replicator, membership and
//! leaderless calls. Only time, links, disks and the applications are simulated, by [`world`](super::world).
//!
//! - `site`: how the client's code reaches the regions. `clients`: what applications do.
//! - `operator`: adds the regions, runs exchanges and drops them, cuts links, replaces regions, and waits for the end.
//! - `copies`: some runs end with an earlier copy of a region.
//! - `oracle`: follows the logs, and knows each write and what its writer had seen. `register`: the order of ABD's calls.
//! - `campaign`: many seeds, and the known bugs.
//! - `log`: one store without a node. `merges`, `schedules` and `parcels` use it for tests without a lucky seed.
//!
//! # What must hold
//!
//! - A write beats all that its region has seen. No version falls, no page is skipped, and no deleted value is
//!   back.
//! - Each conflict is between concurrent writes. Each plain write that loses was overwritten knowingly, or is kept
//!   as a conflict in some region. That is not one conflict for each concurrent pair, as a page has only the latest
//!   version of a key.
//! - Calls with two rounds are linearizable. A refused leaderless write never happens, and one that two members
//!   hold outlives a disk.
//! - After the faults, all regions have the highest version that any of them had. Then all tombstones go. That also
//!   holds under a memory limit that stays, and that tombstones have reached.
//! - No region says that it differs, or is an earlier copy. Once a copy is put back, they are equal or say so.
//!
//! # Omissions
//!
//! - Disks that break or rot, and sessions. `cluster` has these.
//! - Clocks that are more than a few seconds apart. `parcels` has these.
//! - Two regions that are replaced at once, and a `Join` or a `Close` that arrives long after its command has ended.
//! - The client's connections. `site` and `operator` join its pure parts as `client/src/api/regions` does.

mod campaign;
mod clients;
mod copies;
mod log;
mod merges;
mod operator;
mod oracle;
mod parcels;
mod register;
mod schedules;
mod site;

use std::ops::Range;

use quorate_protocol::Index;
use quorate_protocol::entry::Entry;
use quorate_protocol::region::Step;

use super::world::seed::{MILLISECOND, Moment, below, count, count_if, note, one_in, one_of};
use super::world::{Cluster, Notice, Plan, Scenario, Trouble};
use crate::store::Store;
use oracle::Oracle;

type World = super::world::World<Regions>;

const REGIONS: usize = 3;

const PREFIX: &[u8] = b"s/";

/// The numbers of the keys that get plain writes, calls of one round, and calls of two rounds.
const PLAIN_KEYS: Range<usize> = 0..6;
const ONE_ROUND_KEYS: Range<usize> = 4..6;
const TWO_ROUNDS_KEYS: Range<usize> = 6..KEYS;
const KEYS: usize = 8;

struct Regions {
    habits: Habits,
    oracle: Oracle,
    /// Until then, no parcel reaches each region. Its own replicators go on.
    deaf_until: [Moment; REGIONS],
}

/// What the applications and the operator do in one run.
#[derive(Clone, Copy, Debug)]
struct Habits {
    /// How long tombstones stay after all regions have them. Calls and late requests often take longer.
    keep_ms: u64,
    /// W and R of the calls with two rounds.
    quorums: (usize, usize),
    /// The longest pause of an application between two calls.
    pause: Moment,
    replaces_regions: bool,
    /// Whether applications write many keys with short lives, whose tombstones fill a small memory.
    fills_memory: bool,
    /// Whether one region is cut off during all faults.
    has_absence: bool,
    /// Until then, each region goes by the rules of release 0.1.2.
    upgrades: [Moment; REGIONS],
}

impl Scenario for Regions {
    const HAS_SHARDS: bool = false;

    fn applied(world: &mut World, cluster: Cluster, entry: &Entry<'_>) -> bool {
        world.oracle.applied(cluster, entry);
        if matches!(entry.region_step(), Some(Step::Merge(_) | Step::Deliver(_))) {
            count_if(world.n_of_m(cluster) == Some((1, 3)), "merges at n = 1 of 3");
            count_if(world.n_of_m(cluster) == Some((3, 3)), "merges at n = 3 of 3");
        }
        false
    }

    fn check_store(&self, cluster: Cluster, applied: Index, store: &Store) {
        self.oracle.check_store(cluster, applied, store);
    }

    fn memory_bytes_max(&self) -> u64 {
        if self.habits.fills_memory { 32 << 10 } else { u64::MAX }
    }

    fn notice(world: &mut World, notice: Notice) {
        let (host, what) = match notice {
            Notice::Started(host) => (host, "starts of a region's node"),
            Notice::Installed(host) => (host, "installs in a region"),
            Notice::Checkpointed(host) => (host, "checkpoints in a region"),
            Notice::Troubled(host, Trouble::FullDisk) => (host, "full disks during an exchange"),
            Notice::Troubled(host, Trouble::StalledDisk) => (host, "stalled disks during an exchange"),
            Notice::Troubled(host, Trouble::MemoryLimit) => {
                (host, "refusals for lack of memory during an exchange")
            }
            Notice::Troubled(host, Trouble::LeadershipTransfer) => {
                (host, "leadership transfers during an exchange")
            }
            Notice::Troubled(host, Trouble::ChangeOfMembers) => {
                (host, "changes of members during an exchange")
            }
            Notice::Struck(_) | Notice::StepSent(_) => return,
        };
        if world.machines[host].store().and_then(Store::region).is_some() {
            count(what);
        }
    }
}

/// Lets a task act on the world.
fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    super::world::with(act)
}

fn key(number: usize) -> Vec<u8> {
    [PREFIX, &[b'0' + number as u8]].concat()
}

/// Whether this is a [`key`], and not one of those that only fill the memory.
fn is_followed(key: &[u8]) -> bool {
    key.len() == PREFIX.len() + 1
}

/// The number of a [`key`].
fn number_of(key: &[u8]) -> usize {
    usize::from(key[PREFIX.len()] - b'0')
}

/// Runs the seed that has begun, with faults for this time.
fn run(faulty: Moment) {
    let has_absence = one_in(4);
    let faulty = if has_absence && one_in(4) { 4 * faulty } else { faulty };
    let plan = Plan {
        quorums: one_of(&[[1, 1, 1], [1, 1, 1], [1, 3, 1], [3, 3, 3]]).map(Plan::some_quorums).into(),
        has_lease: one_in(4),
        checkpoint_bytes: one_of(&[4, 16, 64]) << 10,
        delay: one_of(&[1, 2, 5]) * MILLISECOND,
        distance: one_of(&[0, 5, 30]) * MILLISECOND,
        skew_ms: one_of(&[1, 100, 100, 1500]),
        losses: one_of(&[15, 40, 200]),
        fault_pause: one_of(&[600, 1500, 4000]) * MILLISECOND,
        faulty,
    };
    let quorums = one_of(&[(2, 2), (2, 2), (2, 2), (2, 2), (3, 1), (1, 3), (2, 3), (3, 2), (3, 3)]);
    let habits = Habits {
        keep_ms: one_of(&[0, 0, 50, 600]),
        quorums,
        pause: one_of(&[80, 200, 500]) * MILLISECOND,
        // A write with W = 1 does not outlive its only disk.
        replaces_regions: quorums.0 > 1 && !one_in(3),
        fills_memory: one_in(if has_absence { 2 } else { 4 }),
        has_absence,
        upgrades: [one_in(4); REGIONS].map(|is_late| if is_late { below(faulty) } else { 0 }),
    };
    note(|| format!("{habits:?}"));
    World::run(
        plan,
        Regions { habits, oracle: Oracle::default(), deaf_until: [0; REGIONS] },
        operator::run(),
    );
}
