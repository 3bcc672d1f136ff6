//! Runs two or three shards in one thread, from one seed: real nodes, and the client's own router, mover, legs,
//! merge and retries. Only time, links, disks and the applications are simulated.
//!
//! - `plan`: the keys. `faults`: what happens to moves, besides the faults of each [world](super::world).
//! - `calls`: a client's calls to one shard. `clients` and `watchers`: what applications do with them.
//! - `operator`: adds the shards, runs movers and drops them, and checks that all is well in the end.
//! - `oracle`: follows the logs, and knows who owns each slot and what each key holds.
//! - `campaign`: many seeds, and the known bugs.
//!
//! # What must hold
//!
//! - No slot has two owners. After each step, start and install, a store has the model's slots, keys, revisions and
//!   deadlines.
//! - A write happens in at most one shard, with the result that its client is told. A refused write never happens.
//! - A shard answers a read only for slots that it owns. No linearizable read and no session read is stale.
//! - Each page of a scan has exactly the keys of the part that it covers, and a watch reports exactly the changes
//!   of each slot, in order.
//! - After the faults, every slot is served without a mover. Once the moves are settled, no replica has keys of
//!   another shard.
//!
//! # Omissions
//!
//! - Disks that break or rot, and sessions that end. `cluster` has these.
//! - Users, and shards that are removed or restored.
//! - The client's connections. `calls`, `clients` and `watchers` join its pure parts as `client/src/api` does.

mod calls;
mod campaign;
mod clients;
mod faults;
mod operator;
mod oracle;
mod plan;
mod watchers;

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_protocol::Index;
use quorate_protocol::entry::Entry;
use quorate_protocol::shard::{ShardId, Step};

use super::world::seed::{MILLISECOND, Moment, note, one_in, one_of};
use super::world::{Notice, Plan, Scenario};
use crate::store::Store;
use oracle::Oracle;

type World = super::world::World<Shards>;

struct Shards {
    /// Whether the shards share the slots from the start. Otherwise the first one has keys before it is a shard.
    begins_divided: bool,
    movers: usize,
    /// One in so many requests of a move comes with a fault of a leader.
    strikes: u64,
    oracle: Oracle,
    /// The writes that each shard has refused as moved.
    sent_on: BTreeMap<ShardId, Vec<Rc<[u8]>>>,
}

impl Scenario for Shards {
    const HAS_SHARDS: bool = true;

    fn applied(world: &mut World, shard: ShardId, entry: &Entry<'_>) -> bool {
        if let Some(change) = world.oracle.applied(shard, entry) {
            world.owner_changed(change);
        }
        entry.shard_step().is_some_and(|step| !matches!(step, Step::Load(_)))
    }

    fn check_store(&self, shard: ShardId, applied: Index, store: &Store) {
        self.oracle.check_store(shard, applied, store);
    }

    fn notice(world: &mut World, notice: Notice) {
        world.count_or_strike(notice);
    }
}

/// Lets a task act on the world.
fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    super::world::with(act)
}

/// Runs the seed that has begun, with faults for this time.
fn run(faulty: Moment) {
    let quorums = (0..one_of(&[2, 3, 3])).map(|_| Plan::some_quorums(one_of(&[1, 1, 2, 3, 3, 3]))).collect();
    let (begins_divided, has_lease) = (one_in(2), one_in(4));
    let (checkpoint_bytes, movers) = (one_of(&[2, 4, 64]) << 10, one_of(&[1, 2]));
    let (delay, skew_ms) = (one_of(&[1, 2, 5]) * MILLISECOND, one_of(&[1, 100, 2000]));
    let (losses, strikes) = (one_of(&[15, 40, 200]), one_of(&[15, 40, 200]));
    let fault_pause = one_of(&[600, 1500, 4000]) * MILLISECOND;
    let plan = Plan {
        quorums,
        has_lease,
        checkpoint_bytes,
        delay,
        distance: 0,
        skew_ms,
        losses,
        fault_pause,
        faulty,
    };
    note(|| format!("begins divided: {begins_divided}, movers: {movers}, strikes: {strikes}"));
    let oracle = Oracle::new(plan.clusters());
    World::run(
        plan,
        Shards { begins_divided, movers, strikes, oracle, sent_on: BTreeMap::new() },
        operator::run(),
    );
}
