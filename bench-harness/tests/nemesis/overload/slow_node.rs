//! One node becomes slow for good. Goodput must come back soon, a lock must be kept, and `status` must be right.

use std::fmt::{self, Display};
use std::path::Path;
use std::time::{Duration, Instant};

use bench_harness::systems::quorate::members::Members;

use super::commands::Commands;
use super::hosts::{Hosts, Way};
use super::load::{Call, Load, failures, leader_changes};
use super::scene::{Limit, Scene, Setup, TIMEOUT, report};

const CALLS_PER_SECOND: f64 = 20.0;

const BEFORE_FAULT: Duration = Duration::from_secs(2);

/// This is well over the TTL of the lock.
const AFTER_FAULT: Duration = Duration::from_secs(25);

const RECOVERY_MAX: Duration = Duration::from_secs(10);

/// Goodput is back once at most a tenth of any so many calls in a row fail.
const WINDOW_CALLS: usize = 40;

/// The sizes of values, each with the bytes per second of a slow link: a hundredth of 10 and of 200 Mbit/s.
const SIZES: [(u64, u64); 2] = [(256, 12_500), (20_000, 250_000)];

const SYNCS_MS: [u64; 5] = [200, 600, 1500, 2200, 3000];

const LOSS: f64 = 0.2;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Sync(Duration),
    /// The node's links to the other replicas share this rate in equal parts.
    Proxy(u64),
    Kernel(Packets, Way),
}

#[derive(Clone, Copy, Debug)]
enum Packets {
    Rate(u64),
    Loss,
}

struct Cell {
    setup: Setup,
    is_leader: bool,
    fault: Fault,
}

impl Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Setup { replicas, quorum, value_bytes, .. } = self.setup;
        let node = if self.is_leader { "leader" } else { "follower" };
        let fault = format!("{:?}", self.fault).to_lowercase().replace(' ', "");
        write!(f, "m={replicas} n={quorum} value={value_bytes}B slow={node} fault={fault}")
    }
}

#[test]
#[ignore = "night: judges times"]
fn one_slow_node_stops_no_cluster() {
    let mut faults = SYNCS_MS.map(|time| (256, Fault::Sync(Duration::from_millis(time)))).to_vec();
    for (size, rate) in SIZES {
        faults.push((size, Fault::Proxy(rate)));
        for packets in [Packets::Rate(rate), Packets::Loss] {
            faults.extend([Way::Out, Way::Both].map(|way| (size, Fault::Kernel(packets, way))));
        }
    }
    let mut cells = Vec::new();
    for is_leader in [true, false] {
        for &(value_bytes, fault) in &faults {
            for (replicas, quorum) in [(3, 2), (5, 3)] {
                let setup = Setup {
                    limit: Limit::Nothing,
                    replicas,
                    quorum,
                    value_bytes,
                    clients: 2,
                    timeout: TIMEOUT,
                };
                cells.push(Cell { setup, is_leader, fault });
            }
        }
    }
    super::search(cells, passes);
}

fn passes(cell: &Cell) -> bool {
    let links = u64::from(cell.setup.replicas - 1);
    match cell.fault {
        Fault::Sync(delay) => in_scene(cell, |scene, node| scene.slow_disks(&[node], delay)),
        Fault::Proxy(rate) => in_scene(cell, |scene, node| scene.slow_links(&[node], Some(rate / links))),
        Fault::Kernel(Packets::Rate(rate), way) => on_hosts(cell, |hosts, node| hosts.limit(node, way, rate)),
        Fault::Kernel(Packets::Loss, way) => on_hosts(cell, |hosts, node| hosts.lose(node, way, LOSS)),
    }
}

fn in_scene(cell: &Cell, slow: impl Fn(&Scene, u8)) -> bool {
    let scene = Scene::start(cell.setup);
    let (members, logs) = (scene.cluster.advertised(), scene.cluster.directory());
    let (calls, line, passes) = judge(cell, &members, logs, |node| slow(&scene, node));
    scene.finish(&calls, &line, passes)
}

fn on_hosts(cell: &Cell, slow: impl Fn(&Hosts, u8) + Sync) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let (_, line, passes) = Hosts::with(cell.setup.replicas, directory.path(), |hosts| {
        let members = hosts.start_cluster(&cell.setup.nodes(), cell.setup.quorum);
        judge(cell, &members, directory.path(), |node| slow(hosts, node))
    });
    report(&line, passes, directory)
}

/// Returns the calls, the line of the cell, and whether it passes.
fn judge(cell: &Cell, members: &Members, logs: &Path, slow: impl Fn(u8)) -> (Vec<Call>, String, bool) {
    let (load, commands) = (Load::new(cell.setup, members), Commands::new(members, logs));
    let mut holder = commands.lock();
    load.offer(CALLS_PER_SECOND, BEFORE_FAULT);
    let leader = commands.leader();
    let node = if cell.is_leader { leader } else { members.others(leader).next().unwrap() };
    slow(node);
    let began = Instant::now();
    let verdicts = commands.watch(|| load.offer(CALLS_PER_SECOND, AFTER_FAULT));
    let has_lock = holder.child.try_wait().unwrap().is_none();
    let calls = load.finish();

    let recovery = recovered(&calls).unwrap_or(began).saturating_duration_since(began);
    let wrong = verdicts.iter().find(|verdict| verdict.is_wrong(&calls, &[node]));
    let line = format!(
        "{cell}: node {node}, goodput {}, {}, {} new leaders, lock {}, status {:?}",
        if recovery < AFTER_FAULT - TIMEOUT {
            format!("back in {:.1} s", recovery.as_secs_f64())
        } else {
            "not back".to_owned()
        },
        failures(&calls[calls.partition_point(|call| call.began < began)..]),
        leader_changes(&calls),
        if has_lock { "kept" } else { "lost" },
        wrong.map_or("right", |verdict| &verdict.sentence),
    );
    (calls, line, recovery <= RECOVERY_MAX && has_lock && wrong.is_none())
}

/// The last failure in a window with too many. None if there is no such window.
fn recovered(calls: &[Call]) -> Option<Instant> {
    let windows = calls.windows(WINDOW_CALLS).map(|calls| calls.iter().filter(|call| call.result.is_err()));
    windows.filter(|failed| failed.clone().count() > WINDOW_CALLS / 10).flatten().map(|call| call.ended).max()
}
