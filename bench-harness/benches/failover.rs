//! Measures how long writes stop when the leader fails or leaves. Real processes with default settings are
//! used. The leader is killed, stopped, or asked to transfer its leadership.
//!
//! The time runs from the signal to the first write that is acknowledged in a later term. The client makes
//! one write after another and retries after every error. The cluster recovers completely before the next
//! measurement. Criterion reports the means. Median and 99th percentile are printed at the end.
//!
//! With n=2 of 3, the remaining two nodes elect a leader. With n=3, no write is acknowledged while a node is
//! missing, and with n=1, no other node can succeed a leader that is down. So in these cases the killed node
//! is restarted at once, and its start is part of the time.

use std::cell::{LazyCell, RefCell};
use std::thread;
use std::time::{Duration, Instant};

use bench_harness::systems::directories::on_disk;
use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion, SamplingMode, criterion_group, criterion_main};
use quorate_client::{Client, Durability, NodeStatus, Role};
use quorate_protocol::{Quorums, Term};
use rustix::process::{Pid, Signal, kill_process};
use smol::block_on;
use tempfile::TempDir;

const REPLICAS: u8 = 3;

/// Number of measurements for each way in which the leader leaves.
const TIMES: usize = 50;

/// How long the benchmark waits for a condition before it fails.
const PATIENCE: Duration = Duration::from_secs(60);

/// Time between two checks of a condition.
const POLL: Duration = Duration::from_millis(5);

/// Deadline of a write. A longer one would measure how long the client waits for a dead leader.
const CALL: Duration = Duration::from_millis(500);

/// How the leader leaves.
#[derive(Clone, Copy)]
enum LeaderExit {
    /// SIGKILL.
    Killed,
    /// SIGKILL, with a restart as soon as the process has ended.
    Restarted,
    /// SIGTERM.
    Stopped,
    /// A leadership transfer that a client requests.
    HandedOver,
}

/// A cluster and its client.
struct Running {
    cluster: Cluster,
    client: Client,
    _directory: TempDir,
}

impl Running {
    fn start(quorum: u8) -> Self {
        let directory = TempDir::new_in(on_disk(env!("CARGO_TARGET_TMPDIR")).unwrap()).unwrap();
        let mut cluster = Cluster::start(Settings {
            program: Program::harness(env!("CARGO_BIN_EXE_bench-harness")),
            quorums: Quorums::new(REPLICAS, quorum).unwrap(),
            durability: Durability::Fsync,
            leader: None,
            name: "failover".to_owned(),
            directory: directory.path().to_owned(),
            links: Links::Direct,
        })
        .unwrap();
        block_on(cluster.wait_ready(PATIENCE)).unwrap();
        let servers = cluster.addresses().into_iter().map(|address| address.to_string());
        let client = Client::builder().servers(servers).deadline(CALL).connect().unwrap();
        Self { cluster, client, _directory: directory }
    }

    fn status(&self, node: u8) -> Option<NodeStatus> {
        block_on(self.cluster.client(node).ok()?.with_deadline(CALL).status(false)).ok()
    }

    /// Waits until a leader reaches all other nodes and has acknowledged a write. Returns the leader's number
    /// and term.
    fn wait_whole(&self) -> (u8, Term) {
        let is_whole = |status: &NodeStatus| {
            let status = status.view();
            let reachable = status.followers.iter().filter(|follower| follower.reachable).count();
            status.role == Role::Leader && reachable + 1 == usize::from(REPLICAS)
        };
        wait_for("a leader that reaches all others", || {
            let leader = (1..=REPLICAS).filter_map(|node| self.status(node)).find(is_whole)?;
            let (node, term) = (leader.view().node.get(), leader.view().term);
            (block_on(self.client.set("key", "before")).ok()?.receipt.term == term).then_some((node, term))
        })
    }

    /// Makes the leader leave, and returns the time until the next acknowledged write.
    fn time(&mut self, end: LeaderExit) -> Duration {
        let (leader, term) = self.wait_whole();
        let began = Instant::now();
        match end {
            LeaderExit::Killed => self.cluster.kill(leader).unwrap(),
            LeaderExit::Restarted => {
                self.cluster.kill(leader).unwrap();
                self.cluster.restart(leader).unwrap();
            }
            LeaderExit::Stopped => self.request_stop(leader),
            LeaderExit::HandedOver => drop(block_on(self.client.hand_over(None)).unwrap()),
        }
        while !block_on(self.client.set("key", "after")).is_ok_and(|written| written.receipt.term > term) {
            assert!(began.elapsed() < PATIENCE, "no write succeeds after node {leader} is gone");
        }
        let took = began.elapsed();
        self.bring_back(leader, end);
        took
    }

    fn request_stop(&self, node: u8) {
        let process = self.cluster.process_id(node).unwrap();
        kill_process(Pid::from_raw(process as i32).unwrap(), Signal::TERM).unwrap();
    }

    fn bring_back(&mut self, node: u8, end: LeaderExit) {
        match end {
            LeaderExit::Restarted | LeaderExit::HandedOver => return,
            LeaderExit::Killed => {}
            // This waits for the end of the process and checks that it stopped cleanly.
            LeaderExit::Stopped => self.cluster.stop(node).unwrap(),
        }
        self.cluster.restart(node).unwrap();
    }
}

fn wait_for<T>(what: &str, mut ask: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(answer) = ask() {
            return answer;
        }
        assert!(Instant::now() < deadline, "never happened: {what}");
        thread::sleep(POLL);
    }
}

/// Runs one benchmark. Returns a line for the table, or none if the benchmark is filtered out.
fn bench(
    group: &mut BenchmarkGroup<'_, WallTime>,
    name: &str,
    quorum: u8,
    end: LeaderExit,
) -> Option<String> {
    // The cluster starts when it is first needed, and never if the benchmark is filtered out.
    let running = LazyCell::new(|| RefCell::new(Running::start(quorum)));
    let times = RefCell::new(Vec::new());
    group.bench_function(name, |bencher| {
        bencher.iter_custom(|count| {
            let new: Vec<_> = (0..count).map(|_| running.borrow_mut().time(end)).collect();
            times.borrow_mut().extend_from_slice(&new);
            new.iter().sum()
        });
    });
    let mut all = times.into_inner();
    // The first failover is Criterion's warm-up, which its means do not count either.
    line(name, all.split_off(all.len().saturating_sub(TIMES)))
}

fn line(name: &str, mut times: Vec<Duration>) -> Option<String> {
    times.sort_unstable();
    let at = |part: usize| times[(times.len() * part / 100).min(times.len() - 1)].as_secs_f64() * 1e3;
    let last = times.len().checked_sub(1)?;
    let max = times[last].as_secs_f64() * 1e3;
    Some(format!("{name:<24} {:>6} {:>8.0} {:>8.0} {max:>8.0}", times.len(), at(50), at(99)))
}

fn failover(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("failover");
    // With these settings, Criterion makes one failover to warm up, and one for each sample. More would only
    // take longer.
    group.sampling_mode(SamplingMode::Flat).sample_size(TIMES);
    group.warm_up_time(Duration::from_millis(1)).measurement_time(Duration::from_millis(1));
    let cases = [
        ("n1-killed-and-restarted", 1, LeaderExit::Restarted),
        ("n2-killed", 2, LeaderExit::Killed),
        ("n2-stopped", 2, LeaderExit::Stopped),
        ("n2-handed-over", 2, LeaderExit::HandedOver),
        ("n3-killed-and-restarted", 3, LeaderExit::Restarted),
        ("n3-handed-over", 3, LeaderExit::HandedOver),
    ];
    let lines: Vec<_> =
        cases.into_iter().filter_map(|(name, quorum, end)| bench(&mut group, name, quorum, end)).collect();
    group.finish();
    if !lines.is_empty() {
        println!("{:<24} {:>6} {:>8} {:>8} {:>8}", "leader of 3, ms", "times", "median", "p99", "longest");
        lines.iter().for_each(|line| println!("{line}"));
    }
}

criterion_group!(benches, failover);
criterion_main!(benches);
