//! The course of a run: the shards are added, movers come and go during the faults, and then all must be well.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use futures_lite::future;
use quorate_client::shards::HOME;
use quorate_client::{Client, Error, internal};
use quorate_protocol::reason::Reason;
use quorate_protocol::request::{Mutation, Operation, Write, WriteOptions};
use quorate_protocol::shard::{Location, Map, Report, Request, SLOTS, ShardId, Slots, Step};

use super::clients::Application;
use super::plan::{KEYS, TAGS, key, slot};
use super::watchers::Watcher;
use super::{World, world};
use crate::sim::clusters::{SOON, succeed};
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{
    MILLISECOND, Moment, SECOND, among, below, count, count_if, note, one_in, one_of,
};
use crate::sim::world::tasks::{Task, sleep, within};
use crate::sim::world::wait;

pub(super) async fn run(machine: ClientMachine, faulty: Moment) {
    world(|world| world.start_clusters(one_of(&[1, 100, 2000])));
    let has_leaders =
        |world: &World| world.plan.cluster_numbers().all(|shard| world.leader_of(shard).is_some());
    wait(SOON, "the clusters do not form", has_leaders).await;
    // Otherwise the first cluster has keys and watches before it is a shard.
    let begins_divided = one_in(2);
    if begins_divided {
        divide().await;
    }
    Application::new(machine, 1).check_service().await;
    let home = || if begins_divided { some_shard() } else { 1 };
    let watchers = [false, one_in(2)].map(|is_of_one_key| {
        on_new_machine(|machine| work_and_watch(machine, home(), Watcher::new(is_of_one_key)))
    });
    if !begins_divided {
        sleep(50 * MILLISECOND).await;
        add().await;
    }
    let longer = some_shard();
    world(|world| {
        world.lengthen_log(longer, one_of(&[0, 300]));
        world.begin_faults(world.faults.clone());
    });
    let mut tasks = vec![on_new_machine(run_applications), on_new_machine(run_applications)];
    tasks.extend((0..one_of(&[1, 2])).map(|_| on_new_machine(|_| run_movers())));
    sleep(faulty).await;
    drop(tasks);
    world(|world| {
        count_if(
            world.machines.iter().any(|machine| machine.is_in_move()),
            "moves that are open after the faults",
        );
        world.heal_clusters();
        world.healed.notify(usize::MAX);
    });
    // No slot may wait for a mover.
    wait(3 * SOON, "the applications do not end", |_: &World| watchers.iter().all(Task::has_ended)).await;
    check_end().await;
}

fn on_new_machine<F: Future<Output = ()> + 'static>(program: impl FnOnce(ClientMachine) -> F) -> Task {
    let machine = ClientMachine::new(1, 0);
    machine.spawn(program(machine))
}

fn some_shard() -> ShardId {
    1 + among(world(|world| world.plan.clusters.len())) as ShardId
}

fn connect(shard: ShardId) -> Client {
    world(|world| world.client(shard)).connect().unwrap()
}

/// Gives each shard a share of the slots from the start, as a local cluster does.
async fn divide() {
    let mut locations = Vec::new();
    for shard in world(|world| world.plan.cluster_numbers()) {
        let report = ask(shard, Request::Report).await;
        locations.push(Location::new(report.cluster, world(|world| world.client_addresses(shard))));
    }
    for shard in world(|world| world.plan.cluster_numbers()) {
        ask(shard, Request::Step(Step::Join { shard, map: Map::new(locations.clone()), replaces: false }))
            .await;
    }
}

async fn ask(shard: ShardId, request: Request) -> Report {
    let client = connect(shard);
    succeed("a step", async || {
        internal::router(&client).report(HOME, request.clone(), client.deadline()).await
    })
    .await
}

/// Makes the first cluster a shard with all slots, and adds the others.
async fn add() {
    let shards = connect(1).shards();
    for shard in world(|world| world.plan.cluster_numbers()).skip(1) {
        succeed("adding a shard", async || shards.add(world(|world| world.client_addresses(shard))).await)
            .await;
    }
}

/// Runs one application after the other. A new process has no map, and an old one may have an old map.
async fn run_applications(machine: ClientMachine) {
    loop {
        let application = Application::new(machine, some_shard());
        within(below(4 * SECOND), future::or(application.work(), application.work())).await;
    }
}

/// Runs an application whose client lives through all faults, and must then be served.
async fn work_and_watch(machine: ClientMachine, home: ShardId, watcher: Watcher) {
    let application = Application::new(machine, home);
    let work = async {
        future::or(world(|world| world.healed.listen()), application.work()).await;
        application.check_service().await;
        wait(SOON, "a watch does not report all changes", |world: &World| {
            watcher.has_reported_all(&world.oracle)
        })
        .await;
    };
    future::or(work, watcher.run(&application)).await;
}

/// Runs one mover after the other. Those that are dropped are replaced late or never.
async fn run_movers() {
    loop {
        sleep(below(100 * MILLISECOND)).await;
        match stall_or_drop(move_some()).await {
            Some(Ok(())) => count("movers that succeed"),
            Some(Err(error)) => {
                note(|| format!("a mover fails: {error}"));
                assert!(!error.to_string().contains("was restored"), "a mover fails: {error}");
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

/// Runs a mover. Wherever it waits during a move, it may stand still for a while, or die.
async fn stall_or_drop<T>(mover: impl Future<Output = T>) -> Option<T> {
    let mut mover = pin!(async { Some(mover.await) });
    loop {
        let mut is_woken = false;
        let woken =
            poll_fn(
                |_| if std::mem::replace(&mut is_woken, true) { Poll::Ready(None) } else { Poll::Pending },
            );
        if let Some(result) = future::or(woken, &mut mover).await {
            return Some(result);
        }
        if !world(|world| world.machines.iter().any(|machine| machine.is_in_move())) {
            continue;
        }
        if one_in(150) {
            return None;
        }
        if one_in(if world(|world| world.holder().is_some()) { 10 } else { 200 }) {
            count("stalls of a mover");
            sleep(below(800 * MILLISECOND)).await;
        }
    }
}

async fn move_some() -> Result<(), Error> {
    let last = world(|world| world.oracle.moving.clone());
    let slots = match below(12) {
        0 => Slots::from(0..below(SLOTS.into()) as u16 + 1),
        1..7 if !last.is_empty() => last,
        _ => (0..1 + below(5)).map(|_| slot(among(TAGS))).collect(),
    };
    let others: Vec<_> = world(|world| {
        world.plan.cluster_numbers().filter(|shard| !world.oracle.owned(*shard).covers(&slots)).collect()
    });
    // The shards differ in n, and faults make them unfit. So few moves would begin without force.
    connect(some_shard()).shards().force(!one_in(10)).move_slots(&slots, one_of(&others)).await
}

async fn check_end() {
    let shards = connect(some_shard()).shards().force(true);
    // A request of a dead mover may still begin a move.
    let settle = async {
        while !world(|world| world.is_settled()) {
            succeed("a repair", async || shards.repair(&[], false).await).await;
            sleep(100 * MILLISECOND).await;
        }
    };
    within(2 * SOON, settle).await.expect("all moves are settled, and all replicas have caught up");
    world(|world| {
        (0..world.machines.len()).for_each(|host| world.check_store_of(host));
        let owned: usize = world.plan.cluster_numbers().map(|shard| world.oracle.owned(shard).len()).sum();
        assert_eq!(owned, usize::from(SLOTS), "not every slot has an owner");
        world.oracle.check_receipts();
    });
}

impl World {
    /// Appends entries that change nothing, so that the indexes of the shards differ much.
    fn lengthen_log(&mut self, shard: ShardId, entries: usize) {
        let Some(leader) = self.leader_of(shard) else { return };
        for _ in 0..entries {
            let write = Write::One(Mutation::Delete { key: b"none" });
            self.ask(leader, 0, Operation::Write { options: WriteOptions::default(), write });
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
