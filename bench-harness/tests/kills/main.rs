//! Kills real server processes with SIGKILL at random moments. The oracle is outside of them: it is this
//! process, which knows what its clients were told.
//!
//! Two kinds of clients write all the time. The load's clients overwrite a few keys with large values, so
//! that new segments and checkpoints are frequent. The load's record says which values each key may hold. The
//! chains (`chains.rs`) know exactly what each of their keys must hold, and notice with their next write if
//! one was lost or applied twice. In addition, the log must not have more entries than were sent.
//!
//! Most kills happen at random moments. Others are aimed at critical ones: while a checkpoint is written,
//! during a segment roll, at a truncation, and during the recovery from the previous kill. The files that a
//! node leaves behind show what a kill has hit (`scene.rs`). The test prints a summary at the end.
//!
//! ```sh
//! QUORATE_KILLS=1000 cargo test -p bench-harness --test kills -- --include-ignored --nocapture
//! ```
//!
//! `QUORATE_KILLS_SEED` selects other moments. If the test fails, the nodes' data and logs are kept.

mod chains;
mod scene;
#[path = "../support/mod.rs"]
mod support;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use bench_harness::systems::quorate::verify::verify;
use chains::{Chain, Counts, Writers};
use quorate_client::load::{self, Control, QuorateTarget, Reads, Record, Report, Workload};
use quorate_client::{Client, Durability};
use quorate_protocol::Quorums;
use scene::{Output, Tally};
use support::{PROGRAM, WAIT_MAX, sample_or_all, setting};
use tempfile::TempDir;

/// With at least this many kills, every kind of moment must have been hit, such as the writing of a
/// checkpoint.
const KILLS_LONG: u64 = 1000;

/// Number of kills between two complete checks.
const KILLS_PER_PHASE: u64 = 25;

/// Number of replicas (m) and quorum (n) of each cluster.
const CLUSTERS: [(u8, u8); 4] = [(1, 1), (3, 1), (3, 2), (3, 3)];

/// Options that make segments small, and checkpoints continuous and slow: each takes some tenths of a second.
const OPTIONS: [&str; 6] =
    ["--segment-mib", "1", "--checkpoint-mib", "1", "--checkpoint-mib-per-second", "8"];

const CHAINS: u64 = 8;

/// Some kills are aimed at a moment that may never come, such as the start of a new segment. After this time,
/// the kill happens anyway.
const AIM_PATIENCE: Duration = Duration::from_secs(2);

/// Deadline of a call.
const CALL: Duration = Duration::from_secs(1);

const LEADER: u8 = 1;

/// The moment at which a kill is aimed.
#[derive(Clone, Copy, Debug)]
enum Aim {
    Anything,
    Checkpoint,
    Roll,
    Truncation,
    Recovery,
}

/// The load's clients, in a separate thread.
struct Load {
    control: Arc<Control>,
    thread: JoinHandle<Report>,
}

impl Load {
    fn start(cluster: &Cluster, record: Option<Record>) -> Self {
        let target = QuorateTarget {
            servers: addresses(cluster),
            deadline: CALL,
            cluster: None,
            reads: Reads::Leader,
            exactly_once: false,
        };
        let workload = Workload {
            clients: 8,
            in_flight: 4,
            value_bytes: 100..=16_000,
            keys: 200,
            seed: 2026,
            warmup: Duration::ZERO,
            duration: load::DURATION_MAX,
            ..Workload::default()
        };
        let control = Arc::new(Control::default());
        let watched = Arc::clone(&control);
        let thread = thread::spawn(move || load::run(&workload, &target, &watched, record).unwrap());
        Self { control, thread }
    }

    fn stop(self) -> Report {
        self.control.stop();
        self.thread.join().unwrap()
    }
}

fn addresses(cluster: &Cluster) -> Vec<String> {
    cluster.addresses().iter().map(ToString::to_string).collect()
}

/// All clients that write.
struct Clients {
    load: Load,
    writers: Writers,
}

/// A cluster whose nodes are killed, with the state of the test.
struct Run {
    quorums: Quorums,
    cluster: Cluster,
    random: fastrand::Rng,
    /// The output of each node, node 1 first.
    outputs: Vec<Output>,
    tally: Tally,
    /// Writes that are known to have a log entry: they were acknowledged, or failed because of their expected
    /// revision.
    entries: u64,
    /// Writes that may have a log entry.
    entries_maybe: u64,
    directory: TempDir,
}

impl Drop for Run {
    fn drop(&mut self) {
        if thread::panicking() {
            self.directory.disable_cleanup(true);
            println!("data and logs of the nodes stay in {}", self.directory.path().display());
        }
    }
}

impl Run {
    fn start(quorums: Quorums, seed: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::start(Settings {
            program: Program::harness(PROGRAM).with_options(OPTIONS),
            quorums,
            durability: Durability::Fsync,
            leader: Some(LEADER),
            name: "kills".to_owned(),
            directory: directory.path().to_owned(),
            links: Links::Direct,
        })
        .unwrap();
        let outputs = (1..=quorums.replicas()).map(|node| Output::new(cluster.log(node))).collect();
        let random = fastrand::Rng::with_seed(seed);
        let tally = Tally::default();
        Self { quorums, cluster, random, outputs, tally, entries: 0, entries_maybe: 0, directory }
    }

    /// Kills nodes and checks the cluster, until the number of kills is reached.
    fn until(&mut self, kills: u64) {
        self.ready();
        let mut chains: Vec<_> = (0..CHAINS).map(Chain::new).collect();
        let mut record = None;
        while self.tally.kills < kills {
            let clients = self.start_clients(record, chains);
            let end = kills.min(self.tally.kills + KILLS_PER_PHASE);
            while self.tally.kills < end {
                self.kill_once(&clients);
            }
            self.wait_for_writes(&clients, 1);
            (record, chains) = self.stop_and_check(clients);
        }
        for node in 1..=self.quorums.replicas() {
            let said = self.outputs[usize::from(node) - 1].take();
            self.tally.read(&said);
        }
    }

    fn start_clients(&self, record: Option<Record>, chains: Vec<Chain>) -> Clients {
        // This client never sends a request twice, so each log entry belongs to one call and the entries can
        // be counted.
        let builder = Client::builder().servers(addresses(&self.cluster)).deadline(CALL).exactly_once(false);
        let client = builder.connect().unwrap();
        Clients { load: Load::start(&self.cluster, record), writers: Writers::start(client, chains) }
    }

    /// Makes one kill, or a few that belong together. All nodes run again afterwards.
    fn kill_once(&mut self, clients: &Clients) {
        let replicas = self.quorums.replicas();
        let aim = match self.random.u8(..10) {
            0..4 => Aim::Anything,
            4 => Aim::Checkpoint,
            5..7 => Aim::Roll,
            7..9 if replicas > 1 => Aim::Truncation,
            _ => Aim::Recovery,
        };
        let victims = match self.random.u8(..10) {
            0..4 => vec![LEADER],
            4..8 => vec![self.random.u8(1..=replicas)],
            _ => (1..=replicas).collect(),
        };
        match aim {
            Aim::Anything => {
                self.moment(200);
                self.kill_and_restart(&victims);
            }
            Aim::Checkpoint => {
                self.aim_at(victims[0], scene::in_checkpoint);
                self.moment(20);
                self.kill_and_restart(&victims);
            }
            Aim::Roll => {
                self.slow_sync(victims[0], 20);
                self.aim_at(victims[0], scene::in_roll);
                self.kill_and_restart(&victims);
                self.slow_sync(victims[0], 0);
            }
            Aim::Recovery => {
                self.kill_and_restart(&victims);
                self.moment(30);
                self.kill_and_restart(&victims);
            }
            Aim::Truncation => self.kill_around_a_truncation(),
        }
        self.check_up(clients);
        // Usually writes are made before the next kill, so that every kind of kill has data to lose.
        // Sometimes kills follow each other directly.
        if self.random.u8(..4) > 0 {
            let writes = self.random.u64(1..200);
            self.wait_for_writes(clients, writes);
        }
    }

    /// Kills the leader while followers hold entries that the leader has only in memory. The leader returns
    /// in a new term without them, and the followers truncate them. One of the followers is then killed.
    fn kill_around_a_truncation(&mut self) {
        let follower = self.random.u8(2..=self.quorums.replicas());
        self.slow_sync(LEADER, 150);
        self.moment(400);
        self.kill(&[LEADER]);
        self.slow_sync(LEADER, 0);
        self.slow_sync(follower, 60);
        let before = self.outputs[usize::from(follower) - 1].peek().matches(scene::TRUNCATION).count();
        self.restart(&[LEADER]);
        self.wait_a_while(|run| {
            run.outputs[usize::from(follower) - 1].peek().matches(scene::TRUNCATION).count() > before
        });
        self.moment(120);
        let victims = if self.random.u8(..4) > 0 { vec![follower] } else { vec![LEADER, follower] };
        self.kill(&victims);
        self.slow_sync(follower, 0);
        self.restart(&victims);
    }

    fn slow_sync(&self, node: u8, milliseconds: u64) {
        self.cluster.slow_sync(node, Duration::from_millis(milliseconds)).unwrap();
    }

    /// Waits for a random time, which determines the moment of a kill.
    fn moment(&mut self, milliseconds_max: u64) {
        thread::sleep(Duration::from_micros(self.random.u64(..=milliseconds_max * 1000)));
    }

    /// Waits until the files of a node are in the state in which it is to be killed, such as during a
    /// checkpoint. Gives up after [`AIM_PATIENCE`].
    fn aim_at(&self, node: u8, is_there: fn(&std::path::Path) -> bool) {
        let directory = self.cluster.data_directory(node);
        self.wait_a_while(|_| is_there(&directory));
    }

    fn wait_a_while(&self, is_there: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + AIM_PATIENCE;
        while !is_there(self) && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn kill_and_restart(&mut self, victims: &[u8]) {
        self.kill(victims);
        self.restart(victims);
    }

    fn kill(&mut self, victims: &[u8]) {
        // A node that ended by itself is a failure of the test, so this is checked before the kill.
        self.check_running();
        for victim in victims {
            self.cluster.kill(*victim).unwrap();
            let said = self.outputs[usize::from(*victim) - 1].take();
            self.tally.look_at(&said, &self.cluster.data_directory(*victim));
        }
        self.tally.kills += victims.len() as u64;
        match victims {
            _ if victims.len() == usize::from(self.quorums.replicas()) && victims.len() > 1 => {
                self.tally.all += 1
            }
            [LEADER] => self.tally.leader += 1,
            [_] => self.tally.follower += 1,
            _ => {}
        }
    }

    fn restart(&mut self, victims: &[u8]) {
        for victim in victims {
            self.cluster.restart(*victim).unwrap();
        }
    }

    fn check_running(&mut self) {
        if let Err(error) = self.cluster.check_running() {
            panic!("after {}: {error:#}", self.tally);
        }
    }

    /// Checks that no node has ended by itself, and that the writers have seen no wrong answer.
    fn check_up(&mut self, clients: &Clients) {
        self.check_running();
        if let Some(violation) = clients.writers.violation() {
            panic!("after {}: {violation}", self.tally);
        }
    }

    /// Waits until this many more writes have been acknowledged, which shows that the cluster still works.
    fn wait_for_writes(&mut self, clients: &Clients, writes: u64) {
        let wanted = clients.load.control.acknowledged() + writes;
        let deadline = Instant::now() + WAIT_MAX;
        while clients.load.control.acknowledged() < wanted {
            self.check_up(clients);
            assert!(Instant::now() < deadline, "no write is acknowledged after {}", self.tally);
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn ready(&mut self) {
        if let Err(error) = smol::block_on(self.cluster.wait_ready(WAIT_MAX)) {
            panic!("after {}: {error:#}", self.tally);
        }
    }

    /// Stops the clients and checks that every replica has every acknowledged write and nothing else, and
    /// that all replicas are equal.
    fn stop_and_check(&mut self, clients: Clients) -> (Option<Record>, Vec<Chain>) {
        let Clients { load, writers } = clients;
        let report = load.stop();
        let chains = writers.stop().unwrap_or_else(|violation| panic!("after {}: {violation}", self.tally));
        self.ready();
        let members = self.cluster.members();
        let mut check_running = || self.cluster.check_running();
        let verified = smol::block_on(verify(&members, &report.record, false, &mut check_running)).unwrap();
        assert!(verified.is_clean(), "after {}: {verified:?}", self.tally);
        assert!(verified.keys > 0 && report.writes.acknowledged > 0, "nothing was written");
        self.check_chains(&chains);
        self.entries += report.writes.acknowledged;
        self.entries_maybe += report.writes.unknown;
        self.check_entries(&chains);
        (Some(report.record), chains)
    }

    fn check_chains(&self, chains: &[Chain]) {
        let check = |node| {
            let client = self.cluster.client(node).unwrap();
            smol::block_on(chains::check(&client, chains))
                .unwrap_or_else(|violation| panic!("node {node}, after {}: {violation}", self.tally))
        };
        let leaders = check(LEADER);
        for follower in self.cluster.members().others(LEADER) {
            assert!(
                check(follower) == leaders,
                "node {follower} differs from the leader after {}",
                self.tally
            );
        }
    }

    /// Checks the number of log entries: one for each acknowledged write, at most one for each write with an
    /// unknown outcome, and at most one for each term.
    fn check_entries(&self, chains: &[Chain]) {
        let mut counts = Counts::default();
        chains.iter().for_each(|chain| counts += chain.counts());
        let status = smol::block_on(self.cluster.client(LEADER).unwrap().status(false)).unwrap();
        let (last, term) = (status.view().last, status.view().term);
        let least = self.entries + counts.applied + counts.failed;
        let most = least + self.entries_maybe + counts.unknown + term;
        assert!(
            (least..=most).contains(&last),
            "after {}: the log has {last} entries, but {least} to {most} were written",
            self.tally
        );
        println!("    {last} entries, {least} acknowledged, {most} at most; term {term}");
    }
}

#[test]
#[ignore = "slow: kills real nodes under load"]
fn kills_at_any_moment_lose_nothing_and_double_nothing() {
    let kills = setting("QUORATE_KILLS").unwrap_or(sample_or_all(32, KILLS_LONG));
    let seed = setting("QUORATE_KILLS_SEED").unwrap_or(2026);
    let mut total = Tally::default();
    for (place, (replicas, quorum)) in CLUSTERS.into_iter().enumerate() {
        let began = Instant::now();
        println!("{replicas} replicas, n = {quorum}, seed {seed}:");
        let mut run = Run::start(Quorums::new(replicas, quorum).unwrap(), seed + place as u64);
        run.until(kills.div_ceil(CLUSTERS.len() as u64));
        println!("    {}; {:.0?}", run.tally, began.elapsed());
        total += run.tally;
    }
    println!("all: {total}");
    assert!(total.kills >= kills && kills > 0);
    if kills >= KILLS_LONG {
        assert!(total.missing().is_empty(), "no kill has hit {}", total.missing().join(", "));
    }
}
