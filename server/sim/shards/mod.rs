//! Runs two or three shards in the [simulator](super::world), with applications and operators that use the real client.
//!
//! - `plan`: the keys. `faults`: what happens to moves, besides the faults of all [clusters](super::clusters).
//! - `clients` and `watchers`: what applications do and check. `answers`: checks what each node tells them.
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
//! - Soon after the faults, the same clients are served for every slot, without a mover. After a repair, no replica has
//!   keys of another shard.
//!
//! # Omissions
//!
//! - Disks that are lost or rot. `cluster` has these.
//! - Users, and shards that are removed or restored.

mod answers;
mod campaign;
mod clients;
mod faults;
mod operator;
mod oracle;
mod plan;
mod watchers;

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_client::SessionToken;
use quorate_protocol::Index;
use quorate_protocol::entry::Entry;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::{ShardId, Step};

use super::clusters::{Clusters, Requests, draw_plan};
use super::world::answer::Answer;
use super::world::faults::Fault;
use super::world::network::Host;
use super::world::plan::Plan;
use super::world::runtime::ClientMachine;
use super::world::seed::{Moment, one_of};
use super::world::{Notice, Scenario};
use crate::node::ClientId;
use crate::storage::store::Store;
use oracle::Oracle;

type World = super::world::World<Shards>;

struct Shards {
    /// The faults that this seed has switched on.
    faults: Vec<Fault<Self>>,
    /// One in so many requests of a move comes with a fault.
    strikes: u64,
    healed: event_listener::Event,
    oracle: Oracle,
    /// The writes that each shard has refused as moved.
    sent_on: BTreeMap<ShardId, Vec<Rc<[u8]>>>,
    /// What an application has last passed on to the others.
    token: SessionToken,
}

impl Scenario for Shards {
    type Model = Requests;

    const HAS_SHARDS: bool = true;
    const FAULTS: &'static [Fault<Self>] =
        &[World::MEMBER_CHANGES, World::MEMORY_LIMITS, World::STALE_FOLLOWERS];

    fn notice(world: &mut World, host: Host, notice: Notice<'_>) {
        match notice {
            Notice::Fault => world.count_fault(host),
            notice => world.follow_node(host, notice),
        }
    }

    fn intercept(world: &mut World, _: Host, host: Host, request: &mut Rc<[u8]>) -> Result<(), Refusal> {
        world.disturb_request(host, request);
        Ok(())
    }
}

impl Clusters for Shards {
    fn applied(world: &mut World, host: Host, entry: &Entry<'_>) -> bool {
        if let Some(change) = world.scenario.oracle.applied(world.machines[host].cluster, entry) {
            world.owner_changed(host, change);
        }
        entry.shard_step().is_some_and(|step| !matches!(step, Step::Load(_)))
    }

    fn last(&self, shard: ShardId) -> Index {
        self.oracle.last(shard)
    }

    fn check_store(&self, shard: ShardId, applied: Index, store: &Store) {
        self.oracle.check_store(shard, applied, store);
    }

    fn answered(world: &mut World, host: Host, client: ClientId, request: Rc<[u8]>, answer: &Answer<'_>) {
        world.check_answer(host, client, request, answer);
    }
}

/// Lets a task act on the world.
fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    super::world::with(act)
}

/// Runs the seed that has begun, with faults for this time.
fn run(faulty: Moment) {
    let plan =
        draw_plan((0..one_of(&[2, 3, 3])).map(|_| Plan::some_quorums(one_of(&[1, 1, 2, 3, 3, 3]))).collect());
    let shards = Shards {
        faults: World::some_faults(),
        strikes: one_of(&[15, 40, 200]),
        healed: event_listener::Event::new(),
        oracle: Oracle::new(plan.cluster_numbers()),
        sent_on: BTreeMap::new(),
        token: SessionToken::default(),
    };
    World::run(plan, shards, async move {
        let machine = ClientMachine::new(1, 0);
        machine.run(operator::run(machine, faulty)).await;
    });
}
