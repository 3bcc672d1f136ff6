//! The course of a run: the shards are added, movers come and go during the faults, and then all must be well.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future;
use quorate_client::shards::{HOME, Mover, Router};
use quorate_client::{Consistency, Error};
use quorate_protocol::reason::Reason;
use quorate_protocol::request::{Mutation, Operation, Write, WriteOptions};
use quorate_protocol::shard::{Answer, Location, Map, Report, Request, SLOTS, ShardId, Slots, Step};

use super::calls::Caller;
use super::clients::Client;
use super::plan::{KEYS, TAGS, key, slot};
use super::{World, watchers, world};
use crate::sim::world::calls::plain;
use crate::sim::world::nodes::Arrived;
use crate::sim::world::seed::{
    MILLISECOND, Moment, SECOND, among, any, below, count, count_if, note, now, one_in, one_of,
};
use crate::sim::world::tasks::{Task, sleep, spawn, spawn_until, within};

const PATIENCE: Duration = Duration::from_secs(2);

pub(super) async fn run() {
    let (plan, begins_divided) = world(|world| (world.plan.clone(), world.begins_divided));
    let mut locations = Vec::new();
    for shard in plan.clusters() {
        // The step changes nothing, and is answered once the shard has a leader.
        let report = step(shard, Step::Sweep).await;
        locations.push(Location::new(report.cluster, report.addresses));
    }
    if begins_divided {
        for shard in plan.clusters() {
            step(shard, Step::Join { shard, map: Map::new(locations.clone()), replaces: false }).await;
        }
    }
    serve_all(&Client::new(1, false)).await;
    let end = now() + plan.faulty;
    let watchers = start_clients(end);
    if !begins_divided {
        sleep(50 * MILLISECOND).await;
        add(&locations).await;
    }
    world(|world| world.lengthen_log(some_shard(world), one_of(&[0, 300])));
    world(World::begin_faults);
    for _ in 0..world(|world| world.movers) {
        spawn_until(end, run_movers());
    }
    sleep(end - now()).await;
    world(World::heal);
    check_end(&watchers).await;
}

fn some_shard(world: &World) -> ShardId {
    1 + among(world.plan.quorums.len()) as ShardId
}

/// Appends a step while there are no faults.
async fn step(shard: ShardId, step: Step) -> Report {
    loop {
        let asked = Caller::new(shard, false).ask_shard(shard, Request::Step(step.clone()), SECOND).await;
        if let Ok(Answer::Report(report)) = asked {
            return *report;
        }
        sleep(20 * MILLISECOND).await;
    }
}

/// Makes the first cluster a shard with all slots, and adds the others.
async fn add(locations: &[Location]) {
    let mut map = Map::new(locations[..1].to_vec());
    for (shard, location) in (1..).zip(locations) {
        map.locate(shard, location);
        step(shard, Step::Join { shard, map: map.clone(), replaces: false }).await;
        for earlier in 1..shard {
            step(earlier, Step::Learn(map.clone())).await;
        }
    }
}

/// Tells a shard the map of another, as a second operator might at any time.
pub(super) async fn spread(from: ShardId, to: ShardId) {
    let caller = Caller::new(from, false);
    if let Ok(Answer::Report(report)) = caller.ask_shard(from, Request::Report, SECOND).await
        && let Some(state) = report.state
    {
        _ = caller.ask_shard(to, Request::Step(Step::Learn(state.map)), SECOND).await;
    }
}

/// Starts the applications. Returns the tasks of their watches.
fn start_clients(end: Moment) -> [Task; 2] {
    let home = || world(|world| if world.is_faulty || world.begins_divided { some_shard(world) } else { 1 });
    // A new process has no map, and an old one may have an old map.
    for is_released in [false, false, true] {
        spawn_until(end, async move {
            loop {
                let client = Client::new(home(), is_released);
                let second =
                    async { if is_released { future::pending().await } else { client.work().await } };
                within(below(4 * SECOND), future::or(client.work(), second)).await;
            }
        });
    }
    [false, one_in(2)].map(|is_of_one_key| {
        let client = Rc::new(Client::new(home(), false));
        let watch = spawn(watchers::watch(client.clone(), is_of_one_key, end + 100 * MILLISECOND));
        spawn_until(end, async move { client.work().await });
        watch
    })
}

/// Runs one mover after the other. Some are dropped wherever they wait, and replaced late or never.
async fn run_movers() {
    loop {
        sleep(below(100 * MILLISECOND)).await;
        let mut polls_left = if one_in(3) { below(30) } else { u64::MAX };
        let death = poll_fn(|_| match polls_left.checked_sub(1) {
            Some(left) => {
                polls_left = left;
                Poll::Pending
            }
            None => Poll::Ready(None),
        });
        match future::or(death, async { Some(move_some().await) }).await {
            Some(Ok(())) => count("movers that succeed"),
            Some(Err(error)) => {
                note(|| format!("a mover fails: {error}"));
                assert!(!error.to_string().contains("restored"), "a mover fails: {error}");
                count("movers that fail");
                count_if(error.reason() == Reason::MemoryFull, "movers whose target is full");
            }
            None => {
                note(|| "a mover is dropped".into());
                count("dropped movers");
                sleep(one_of(&[0, 0, 0, 100, 100, 700, 700, 100_000]) * MILLISECOND).await;
            }
        }
    }
}

fn mover(router: &Router) -> Mover<'_> {
    Mover {
        router,
        patience: PATIENCE,
        secret: &|| u128::from(any()).to_le_bytes(),
        progress: &|_| {},
        copies: None,
    }
}

async fn move_some() -> Result<(), Error> {
    let router = Router::new(Arc::new(Caller::new(world(|world| some_shard(world)), true)));
    router.report(HOME, Request::Report, PATIENCE).await?;
    let last = world(|world| world.oracle.moving.clone());
    let slots = match below(12) {
        0 => Slots::from(0..below(SLOTS.into()) as u16 + 1),
        1..7 if !last.is_empty() => last,
        _ => (0..1 + below(5)).map(|_| slot(among(TAGS))).collect(),
    };
    let others: Vec<_> =
        world(|world| world.plan.clusters().filter(|its| !world.oracle.owned(*its).covers(&slots)).collect());
    mover(&router).move_slots(&slots, one_of(&others)).await
}

/// Writes to every tag, and reads all slots.
async fn serve_all(client: &Client) {
    for tag in 0..TAGS {
        while client.fill(tag).await.is_err() {
            sleep(20 * MILLISECOND).await;
        }
    }
    while client.scan(0..KEYS, Consistency::Linearizable, KEYS).await.is_err() {
        sleep(20 * MILLISECOND).await;
    }
}

async fn check_end(watchers: &[Task]) {
    let (home, shards) = world(|world| (some_shard(world), world.plan.clusters()));
    if world(|world| world.machines.iter().any(|machine| machine.is_in_move())) {
        count("moves that are open after the faults");
    }
    world(|world| world.awaited = "every slot is served without a mover");
    let client = Client::new(home, false);
    // The scan comes first, as the writes replace what a move may have lost.
    while client.scan(0..KEYS, Consistency::Linearizable, KEYS).await.is_err() {
        sleep(20 * MILLISECOND).await;
    }
    serve_all(&client).await;
    world(|world| world.awaited = "all moves are settled, and no replica has keys of others");
    while !world(|world| world.is_settled()) {
        _ = client.router.report(HOME, Request::Report, PATIENCE).await;
        for shard in shards.clone() {
            _ = mover(&client.router).settle(shard).await;
        }
        sleep(20 * MILLISECOND).await;
    }
    world(|world| {
        (0..world.machines.len()).for_each(|host| world.check_store(host));
        let owned: usize = shards.map(|shard| world.oracle.owned(shard).len()).sum();
        assert_eq!(owned, usize::from(SLOTS), "not every slot has an owner");
        world.oracle.check_receipts();
        world.awaited = "the watches report all changes";
    });
    while !watchers.iter().all(Task::has_ended) {
        sleep(20 * MILLISECOND).await;
    }
}

impl World {
    /// Appends entries that change nothing, so that the indexes of the shards differ much.
    fn lengthen_log(&mut self, shard: ShardId, entries: usize) {
        let write = Write::One(Mutation::Delete { key: b"absent" });
        let request = Rc::<[u8]>::from(plain(Operation::Write { options: WriteOptions::default(), write }));
        let client = self.network.next();
        if let Some(life) = self.leader(shard).and_then(|leader| self.machines[leader].life.as_mut()) {
            life.inbox.extend((0..entries).map(|_| Arrived::Request(client, request.clone())));
        }
    }

    /// Whether all replicas have applied everything, and none takes part in a move or sweeps.
    fn is_settled(&self) -> bool {
        let is_settled = self.machines.iter().all(|machine| {
            let shard = machine.store().and_then(|store| store.shard());
            machine.applied() == Some(self.oracle.last(machine.cluster))
                && shard.is_some_and(|shard| shard.moving().is_none() && !shard.is_sweeping())
        });
        for machine in self.machines.iter().filter(|_| is_settled) {
            let (shard, store) = (machine.cluster, machine.store().expect("it runs"));
            let is_foreign = |number: &usize| !self.oracle.owned(shard).contains(slot(number % TAGS));
            let left = (0..KEYS).filter(is_foreign).find(|number| store.get(&key(*number)).is_some());
            assert_eq!(left, None, "shard {shard} keeps a key of another");
        }
        is_settled
    }
}
