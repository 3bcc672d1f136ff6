//! Runs two or three shards in one thread, from one seed: real nodes, and the client's own router, mover, legs,
//! merge and retries. Only time, links, disks and the applications are simulated.
//!
//! - `seed`: the time, the random numbers and the counts of a run. `plan`: what is fixed at its start.
//! - `tasks`: runs futures in simulated time.
//! - `nodes`: the processes of all shards. `faults`: what happens to them. `network`: the connections of clients,
//!   with requests that are lost, late or sent twice.
//! - `calls`: a client's calls to one shard. `clients` and `watchers`: what applications do with them.
//! - `operator`: adds the shards, runs movers and drops them, and checks that all is well in the end.
//! - `oracle`: follows the logs, and knows who owns each slot and what each key holds.
//! - `campaign`: many seeds, and the known bugs.
//!
//! # Omissions
//!
//! - Disks that fail, changes of the members, and sessions that end. `cluster` has these.
//! - Users, and shards that are removed or restored.
//! - The client's connections. `calls`, `clients` and `watchers` join its pure parts as `client/src/api` does.

mod calls;
mod campaign;
mod clients;
mod faults;
mod network;
mod nodes;
mod operator;
mod oracle;
mod plan;
mod seed;
mod tasks;
mod watchers;

use std::cell::RefCell;
use std::collections::BTreeMap;

use network::Network;
use nodes::{Link, Machine, Place};
use oracle::Oracle;
use plan::Plan;
use seed::{Moment, SECOND, now};
use tasks::Tasks;

/// How long a run may take besides its faults.
const HEALING_MAX: Moment = 30 * SECOND;

type Happening = Box<dyn FnOnce(&mut World)>;

/// Everything outside the clients.
struct World {
    plan: Plan,
    /// What is scheduled, by its time and then in the order of scheduling.
    due: BTreeMap<(Moment, u64), Happening>,
    scheduled: u64,
    machines: Vec<Machine>,
    /// The connections between nodes, by sender and receiver.
    links: BTreeMap<(Place, Place), Link>,
    network: Network,
    oracle: Oracle,
    is_faulty: bool,
    /// What the operator waits for, for the error of a run that does not end.
    awaited: &'static str,
}

thread_local! {
    /// The futures of the client's crate must be `Send`, so they cannot hold a reference to the world.
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
}

/// Lets a task act on the world.
fn world<T>(act: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(|world| act(world.as_mut().expect("a run has begun")))
}

impl World {
    fn after(&mut self, delay: Moment, happening: impl FnOnce(&mut Self) + 'static) {
        self.scheduled += 1;
        self.due.insert((now() + delay, self.scheduled), Box::new(happening));
    }

    /// Advances the time to the next happening, and lets it happen.
    fn advance(&mut self) {
        let ((at, _), happening) = self.due.pop_first().expect("the clocks of the nodes tick");
        assert!(at < self.plan.faulty + HEALING_MAX, "this does not happen: {}", self.awaited);
        seed::advance_to(at);
        happening(self);
    }
}

/// Runs the seed that has [begun](seed::begin), with faults for this time.
fn run(faulty: Moment) {
    let plan = Plan::new(faulty);
    seed::note(|| format!("{plan:?}"));
    WORLD.set(Some(World {
        due: BTreeMap::new(),
        scheduled: 0,
        machines: Machine::all(&plan),
        links: BTreeMap::new(),
        network: Network::default(),
        oracle: Oracle::new(plan.shards()),
        is_faulty: false,
        awaited: "the shards are added",
        plan,
    }));
    world(|world| (0..world.machines.len()).for_each(|place| world.start(place)));
    let mut tasks = Tasks::new();
    let operator = tasks::spawn(operator::run());
    loop {
        tasks.run_ready();
        if operator.has_ended() {
            return;
        }
        world(World::advance);
    }
}
