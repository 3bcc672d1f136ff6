//! The shards as real processes, their clients, and the checks of what they hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use quorate_client::shard::{Report, SLOTS, ShardId, Slot, Slots, slot_of};
use quorate_client::{Client, Durability, Error, KeyValue, NodeStatus, Quorums, Role, starting_with};
use smol::{LocalExecutor, Timer, block_on};
use tempfile::TempDir;

use super::watch::Watcher;
use crate::checker::check_sharded;
use crate::clients::{self, Clients, Counts, Load, is_of_the_moment, key_name};
use crate::history::{Action, Key, Outcome, Recorder};
use crate::increments::{self, counter_name};
use crate::support::{PROGRAM, WAIT_MAX, wait_for};

/// The keys that the clients write. Their hashes spread them over the slots.
const KEYS: Key = 96;
const COUNTERS: Key = 32;

/// These keys are written once. They come last in the order of keys, and so in a copy.
const UNTOUCHED: &str = "untouched/";

/// Deadline of each call, the same as the client's default.
const CALL: Duration = Duration::from_secs(2);

/// After a fault, each client has to get this many answers in a row.
const STREAK: u64 = 4;

/// The reserved keys in which a shard keeps its state. A node's status counts them.
const OWN_KEYS: u64 = 3;

const NODES: [u8; 3] = [1, 2, 3];

const OPTIONS: &str = "--segment-mib 1 --checkpoint-mib 4 --watch-history-mib 64 --disk-timeout-ms 600000";

struct Shard {
    cluster: Cluster,
    /// A client of each node.
    nodes: [Client; 3],
}

impl Shard {
    fn start(directory: &TempDir, shard: ShardId) -> Self {
        let directory = directory.path().join(format!("shard-{shard}"));
        std::fs::create_dir(&directory).unwrap();
        let options = if shard == 1 { OPTIONS.to_owned() } else { format!("{OPTIONS} --shard {shard}") };
        let cluster = Cluster::start(Settings {
            program: Program::harness(PROGRAM).with_options(options.split(' ')),
            quorums: Quorums::new(3, 2).unwrap(),
            durability: Durability::Fsync,
            leader: None,
            name: "nemesis".to_owned(),
            directory,
            links: Links::Direct,
        });
        let cluster = cluster.unwrap();
        Self { nodes: NODES.map(|node| cluster.client(node).unwrap().with_deadline(CALL)), cluster }
    }

    fn addresses(&self) -> Vec<String> {
        self.cluster.addresses().iter().map(ToString::to_string).collect()
    }

    fn statuses(&self) -> impl Iterator<Item = NodeStatus> {
        self.nodes.iter().filter_map(|node| block_on(node.status(false)).ok())
    }

    /// Waits for a leader that reaches both followers, and returns it.
    fn leader(&self) -> u8 {
        let leader = |status: NodeStatus| {
            let status = status.view();
            let followers =
                status.followers.iter().filter(|follower| follower.reachable && follower.voting).count();
            (status.role == Role::Leader && followers == 2).then(|| status.node.get())
        };
        wait_for("a leader with two followers", || self.statuses().find_map(leader))
    }

    /// Waits until each node has exactly this many keys of applications.
    fn wait_for_keys(&self, shard: ShardId, keys: u64) {
        wait_for(&format!("each node of shard {shard} has {keys} keys"), || {
            self.statuses().map(|status| status.view().keys).eq([keys + OWN_KEYS; 3]).then_some(())
        });
    }
}

pub(super) struct Scene {
    running: BTreeMap<ShardId, Shard>,
    /// They keep their addresses, so that no other cluster answers there.
    removed: Vec<Cluster>,
    /// The shard whose addresses the mover gets, and a client of it.
    entrance: (ShardId, Client),
    /// One more client from before the first shard was added.
    probe: Client,
    clients: Option<Clients>,
    watcher: Watcher,
    recorder: Arc<Recorder>,
    untouched: Vec<KeyValue>,
    /// The slot of each untouched key, sorted.
    untouched_slots: Vec<Slot>,
    directory: TempDir,
}

impl Drop for Scene {
    fn drop(&mut self) {
        if thread::panicking() {
            self.directory.disable_cleanup(true);
            println!("data and logs of the nodes stay in {}", self.directory.path().display());
        }
    }
}

impl Scene {
    /// Starts and fills shard 1, and starts the watch and the clients.
    pub(super) fn start(connections: usize, untouched: usize, seed: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let first = Shard::start(&directory, 1);
        first.leader();
        let (probe, recorder) = (connect(&first), Arc::new(Recorder::default()));
        let untouched = fill(&probe.with_deadline(WAIT_MAX), untouched);
        let mut untouched_slots: Vec<_> = untouched.iter().filter_map(|entry| slot_of(&entry.key)).collect();
        untouched_slots.sort_unstable();
        let watcher = Watcher::start(connect(&first), Arc::clone(&recorder));
        let keys = KEYS;
        let counters = COUNTERS;
        let pause = Duration::ZERO;
        let load = Load {
            connections,
            callers: 1,
            keys,
            counters,
            pause,
            deadline: CALL,
            patient: false,
            spreads: true,
            seed,
        };
        let mut scene = Self {
            clients: Some(Clients::start(first.addresses(), load, Arc::clone(&recorder))),
            entrance: (1, connect(&first)),
            running: [(1, first)].into(),
            removed: Vec::new(),
            probe,
            watcher,
            recorder,
            untouched,
            untouched_slots,
            directory,
        };
        scene.wait_for_progress("at the start");
        scene
    }

    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.running.keys().copied().collect()
    }

    pub(super) fn addresses(&self, shard: ShardId) -> Vec<String> {
        self.running[&shard].addresses()
    }

    /// The addresses that the mover gets.
    pub(super) fn entrance(&self) -> Vec<String> {
        self.addresses(self.entrance.0)
    }

    /// Starts empty shards until `count` are running, and returns their numbers, which no shard has had.
    pub(super) fn start_shards(&mut self, count: usize) -> Vec<ShardId> {
        let first = (self.running.len() + self.removed.len() + 1) as ShardId;
        let new: Vec<_> = (first..).take(count - self.running.len()).collect();
        self.running.extend(new.iter().map(|shard| (*shard, Shard::start(&self.directory, *shard))));
        new.iter().for_each(|shard| _ = self.running[shard].leader());
        new
    }

    /// Gives the mover the addresses of another shard than this one.
    pub(super) fn avoid(&mut self, shard: ShardId) {
        let (other, running) = self.running.iter().find(|(other, _)| **other != shard).unwrap();
        self.entrance = (*other, connect(running));
    }

    /// Checks that a removed shard is empty, and stops its nodes.
    pub(super) fn stop_removed(&mut self, shard: ShardId) {
        let mut removed = self.running.remove(&shard).unwrap();
        removed.wait_for_keys(shard, 0);
        NODES.into_iter().for_each(|node| removed.cluster.kill(node).unwrap());
        self.removed.push(removed.cluster);
    }

    /// Kills a shard's leader with SIGKILL, and returns it.
    pub(super) fn kill_leader(&mut self, shard: ShardId) -> u8 {
        self.check_up();
        let running = self.running.get_mut(&shard).unwrap();
        let leader = running.leader();
        running.cluster.kill(leader).unwrap();
        leader
    }

    pub(super) fn restart(&mut self, shard: ShardId, node: u8) {
        let running = self.running.get_mut(&shard).unwrap();
        running.cluster.restart(node).unwrap();
        running.leader();
    }

    pub(super) fn reports(&self) -> Result<BTreeMap<ShardId, Report>, Error> {
        let reports = block_on(self.entrance.1.shards().reports())?;
        reports.into_iter().map(|(shard, report)| Ok((shard, report?))).collect()
    }

    /// The number of untouched keys in these slots.
    pub(super) fn untouched_in(&self, slots: &Slots) -> u64 {
        let below = |slot| self.untouched_slots.partition_point(|untouched| *untouched < slot) as u64;
        slots.ranges().map(|range| below(range.end) - below(range.start)).sum()
    }

    /// Checks that no node has ended by itself, and that no client got an answer that no fault explains.
    pub(super) fn check_up(&mut self) {
        for (shard, running) in &mut self.running {
            running.cluster.check_running().unwrap_or_else(|error| panic!("shard {shard}: {error:#}"));
        }
        let trouble = self.clients.as_ref().and_then(Clients::trouble).or_else(|| self.watcher.trouble());
        assert_eq!(trouble, None, "a client met what no fault explains");
    }

    /// Waits until each key has taken a write and each client gets answers, and returns the time that it took.
    pub(super) fn wait_for_progress(&mut self, when: &str) -> Duration {
        let began = Instant::now();
        self.clients.iter().for_each(Clients::reset_streaks);
        let written = self.write_all();
        self.check_up();
        written.unwrap_or_else(|error| panic!("{when}: {error}\n{:#?}", self.reports()));
        wait_for(&format!("all clients get answers {when}"), || {
            self.check_up();
            self.clients.as_ref().is_none_or(|clients| clients.shortest_streak() >= STREAK).then_some(())
        });
        began.elapsed()
    }

    /// Writes to each key and each counter until that is acknowledged.
    fn write_all(&self) -> Result<(), String> {
        let probe = &self.probe;
        let recorder = &*self.recorder;
        let began = Instant::now();
        let write = |key: Key| async move {
            loop {
                let answered = match key.checked_sub(KEYS) {
                    Some(counter) => increments::call(probe, recorder, counter).await,
                    None => clients::call(probe, recorder, key, Action::Set(recorder.new_value()))
                        .await
                        .map(|outcome| outcome != Outcome::Open),
                };
                if answered == Ok(true) {
                    return Ok(());
                }
                if began.elapsed() > WAIT_MAX
                    || answered.as_ref().is_err_and(|error| !is_of_the_moment(error))
                {
                    return Err(format!("key {key} takes no write: {answered:?}"));
                }
                Timer::after(Duration::from_millis(5)).await;
            }
        };
        let executor = LocalExecutor::new();
        let writes: Vec<_> = (0..KEYS + COUNTERS).map(|key| executor.spawn(write(key))).collect();
        writes.into_iter().try_for_each(|write| block_on(executor.run(write)))
    }

    /// Checks that this many shards share the slots evenly, and that no move is open. Returns the slots of each.
    pub(super) fn check_slots(&mut self, count: usize) -> BTreeMap<ShardId, Slots> {
        self.wait_for_progress("after a change of the shards");
        // A new leader may report an old state, until it has applied its log.
        let owned = wait_for("shards without moves and sweeps", || {
            let settled = |(shard, report): (ShardId, Report)| {
                Some((
                    shard,
                    report.state.filter(|state| state.moving.is_none() && !state.is_sweeping)?.owned,
                ))
            };
            self.reports().ok()?.into_iter().map(settled).collect::<Option<BTreeMap<_, _>>>()
        });
        assert!(owned.len() == count && owned.keys().eq(self.running.keys()), "{owned:?}");
        let all = owned.values().fold(Slots::default(), |all, slots| {
            assert!(all.common(slots).is_empty(), "slots have two owners: {owned:?}");
            assert!(slots.len().abs_diff(usize::from(SLOTS) / count) <= 1, "slots are uneven: {owned:?}");
            all.with(slots)
        });
        assert_eq!(all, Slots::all(), "slots have no owner: {owned:?}");
        owned
    }

    /// Stops the clients, and checks their history, the watch and the keys. Returns words about what was checked.
    pub(super) fn finish(mut self) -> String {
        let clients = self.clients.take().unwrap();
        let Counts { refused, unknown, .. } = clients.counts();
        assert_eq!(clients.stop(), None, "a client met what no fault explains");
        let before_last_writes = self.recorder.tick();
        let owned = self.check_slots(self.running.len());
        for key in 0..KEYS {
            wait_for("a last read", || {
                block_on(clients::call(&self.probe, &self.recorder, key, Action::Get)).ok()
            });
        }
        let calls = self.recorder.take();
        let summary =
            check_sharded(&calls).unwrap_or_else(|violation| panic!("not linearizable: {violation}"));
        let steps = crate::porcupine::check(&calls).expect("porcupine finds an order");

        let stored = scan(&self.probe.with_deadline(WAIT_MAX), "");
        let (written, untouched) =
            stored.split_at(stored.partition_point(|entry| *entry.key < *UNTOUCHED.as_bytes()));
        let differs = untouched.iter().zip(&self.untouched).find(|(now, before)| now != before);
        assert_eq!(
            (untouched.len(), differs),
            (self.untouched.len(), None),
            "the untouched keys have changed"
        );
        for (shard, slots) in owned {
            let keys = stored.iter().filter(|entry| slots.has_key(&entry.key)).count();
            self.running[&shard].wait_for_keys(shard, keys as u64);
        }

        let increments = std::mem::take(&mut *self.recorder.increments.lock().unwrap());
        let counted = (0..COUNTERS).map(|counter| {
            let end = written.iter().find(|entry| entry.key == counter_name(counter).as_bytes()).unwrap();
            increments::check(&increments, counter, str::from_utf8(&end.value).unwrap().parse().unwrap())
        });
        let counted = counted.sum::<Result<u64, _>>().unwrap_or_else(|violation| panic!("{violation}"));

        self.watcher.wait_for(written, before_last_writes);
        let names = (0..KEYS).map(|key| (key_name(key).into_bytes(), key)).collect();
        let (changes, lost) =
            self.watcher.check(&calls, &names).unwrap_or_else(|why| panic!("the watch: {why}"));
        assert!(changes > 0, "the watch has reported nothing");
        self.check_up();
        format!(
            "calls: {} linearizable (porcupine: up to {steps} steps), \
             {counted} increments counted once, {refused} refused, {unknown} unknown\n\
             watch: {changes} changes, history lost {lost} times; {} untouched keys are there",
            summary.answered,
            untouched.len(),
        )
    }
}

fn connect(shard: &Shard) -> Client {
    Client::connect(shard.addresses()).unwrap().with_deadline(CALL)
}

/// Writes the untouched keys, and returns them as they are stored.
fn fill(client: &Client, count: usize) -> Vec<KeyValue> {
    let keys: Vec<_> = (0..count).map(|at| format!("{UNTOUCHED}{at:06}")).collect();
    for keys in keys.chunks(500) {
        let writes = keys.iter().map(|key| client.set(key, key.repeat(12)));
        block_on(async { client.batch_of(writes).await }).unwrap();
    }
    let stored = scan(client, UNTOUCHED);
    assert_eq!(stored.len(), count);
    stored
}

fn scan(client: &Client, prefix: &str) -> Vec<KeyValue> {
    let mut scan = client.scan(starting_with(prefix)).items_per_page(1000);
    std::iter::from_fn(|| block_on(scan.next())).collect::<Result<_, _>>().unwrap()
}
