//! Runs three regions in the [simulator](super::world), with applications, exchanges and an operator that use the real
//! client.
//!
//! - `clients`: what applications do. `faults`: what happens besides the faults of all [clusters](super::clusters).
//! - `operator`: adds the regions, runs exchanges and drops them, replaces regions, and waits for the end.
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
//! - The same clients are then served again. Leaderless clients need clocks that are less than a second apart for that.
//! - No region says that it differs, or is an earlier copy. Once a copy is put back, they are equal or say so.
//!
//! # Omissions
//!
//! - Disks that rot. `cluster` has these.
//! - Clocks that are more than a few seconds apart. `parcels` has these.
//! - Two regions that are replaced at once, and a `Join` or a `Close` that arrives long after its command has ended.

mod campaign;
mod clients;
mod copies;
mod faults;
mod log;
mod merges;
mod operator;
mod oracle;
mod parcels;
mod register;
mod schedules;

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::Client;
use quorate_protocol::Index;
use quorate_protocol::entry::Entry;
use quorate_protocol::region::Step;
use quorate_protocol::response::Refusal;

use super::clusters::{Clusters, Requests, draw_plan};
use super::world::faults::Fault;
use super::world::network::Host;
use super::world::plan::Plan;
use super::world::runtime::ClientMachine;
use super::world::seed::{MILLISECOND, Moment, below, count_if, note, one_in, one_of};
use super::world::{ClusterNumber, Notice, Scenario};
use crate::storage::store::Store;
use operator::Operator;
use oracle::Oracle;

type World = super::world::World<Regions>;

const REGIONS: usize = 3;
const SITES: [ClusterNumber; REGIONS] = [1, 2, 3];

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
    /// Whether the faults have ended, and all regions have merged the changes from that time.
    has_recovered: bool,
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
    /// The most by which a wall clock is ahead.
    skew_ms: u64,
    replaces_regions: bool,
    /// Whether applications write many keys with short lives, whose tombstones fill a small memory.
    fills_memory: bool,
    /// Whether one region is cut off during all faults.
    has_absence: bool,
    /// Whether some leaderless writes reach only one member, and no exchange spreads them during the faults.
    has_partial_writes: bool,
}

impl Scenario for Regions {
    type Model = Requests;

    const FAULTS: &'static [Fault<Self>] = &[
        World::MEMBER_CHANGES,
        World::MEMORY_LIMITS,
        World::STALE_FOLLOWERS,
        ("jumps of a clock", World::set_clock),
    ];

    fn notice(world: &mut World, host: Host, notice: Notice<'_>) {
        world.follow_node(host, notice);
    }

    fn intercept(world: &mut World, from: Host, host: Host, request: &mut Rc<[u8]>) -> Result<(), Refusal> {
        world.disturb_request(from, host, request)
    }
}

impl Clusters for Regions {
    fn applied(world: &mut World, host: Host, entry: &Entry<'_>) -> bool {
        let machine = &world.machines[host];
        world.scenario.oracle.applied(machine.cluster, entry);
        if let Some((n @ (1 | 3), 3)) = machine.n_of_m() {
            let is_merge = matches!(entry.region_step(), Some(Step::Merge(_) | Step::Deliver(_)));
            count_if(is_merge, if n == 1 { "merges at n = 1 of 3" } else { "merges at n = 3 of 3" });
        }
        false
    }

    fn last(&self, cluster: ClusterNumber) -> Index {
        self.oracle.last(cluster)
    }

    fn check_store(&self, cluster: ClusterNumber, applied: Index, store: &Store) {
        self.oracle.check_store(cluster, applied, store);
    }
}

/// Lets a task act on the world.
fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    super::world::with(act)
}

/// The index of a site in lists of all.
fn at(site: ClusterNumber) -> usize {
    usize::from(site) - 1
}

fn some_site() -> ClusterNumber {
    one_of(&SITES)
}

fn new_machine(site: ClusterNumber) -> ClientMachine {
    ClientMachine::new(site, below(world(|world| world.habits.skew_ms)))
}

fn connect(site: ClusterNumber) -> Client {
    world(|world| world.client(site)).deadline(Duration::from_secs(1)).connect().unwrap()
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
    let mut plan =
        draw_plan(one_of(&[[1, 1, 1], [1, 1, 1], [1, 3, 1], [3, 3, 3]]).map(Plan::some_quorums).into());
    plan.network.distance = one_of(&[0, 5, 30]) * MILLISECOND;
    let quorums = one_of(&[(2, 2), (2, 2), (2, 2), (2, 2), (3, 1), (1, 3), (2, 3), (3, 2), (3, 3)]);
    let habits = Habits {
        keep_ms: one_of(&[0, 0, 50, 600]),
        quorums,
        pause: one_of(&[80, 200, 500]) * MILLISECOND,
        skew_ms: one_of(&[1, 100, 100, 1500]),
        // A write with W = 1 does not outlive its only disk.
        replaces_regions: quorums.0 > 1 && !one_in(3),
        fills_memory: one_in(if has_absence { 2 } else { 4 }),
        has_absence,
        has_partial_writes: !has_absence && one_in(4),
    };
    note(|| format!("{habits:?}"));
    if habits.fills_memory {
        plan.settings.memory_bytes_max = 32 << 10;
    }
    let regions =
        Regions { habits, oracle: Oracle::default(), deaf_until: [0; REGIONS], has_recovered: false };
    World::run(plan, regions, async move {
        let machine = new_machine(some_site());
        machine.run(Operator(machine.host).run(faulty)).await;
    });
}
