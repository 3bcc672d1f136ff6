//! The kernel drops all packets on some links for a while, and calls go on. A write must succeed soon after the
//! packets are back, and default locks must survive a short blackout.
//!
//! TCP doubles its pause after each lost retransmission. So a program that only waits for its connections stays
//! silent long after the network has returned. An emulated link does not show this.
//!
//! The clients are the library of this build, also with `QUORATE_OVERLOAD_PROGRAM`.

use std::fmt::{self, Display};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use quorate_client::blocking::Wait;

use super::commands::Commands;
use super::hosts::{HUB, Hosts};
use super::load::{Load, failures, leader_changes};
use super::scene::{Limit, Setup, TIMEOUT, report};
use crate::support::{WAIT_MAX, said, wait_for};

const BLACKOUT_SECONDS: [u64; 4] = [4, 8, 14, 25];

const RECOVERY_MAX: Duration = Duration::from_secs(2);

const CALLS_PER_SECOND: f64 = 20.0;

const BEFORE_BLACKOUT: Duration = Duration::from_secs(1);

/// This is over the TTL of a lock, and long enough to measure most recoveries that miss the bound.
const AFTER_BLACKOUT: Duration = Duration::from_secs(15);

const LOCKS: u32 = 12;

/// The locks are taken over a third of their TTL, so a blackout meets each at another time between two renewals.
const BETWEEN_LOCKS: Duration = Duration::from_millis(300);

const POLL: Duration = Duration::from_millis(20);

/// The links that lose their packets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Cut {
    /// All links between the nodes.
    Nodes,
    /// Those between a follower and the other nodes. The quorum needs it: at n = 2, the other follower is dead.
    Follower,
    /// Those between the clients and all nodes.
    Client,
    /// The link between two regions of one node. A write counts once the other region shows it.
    Region,
}

struct Cell {
    cut: Cut,
    quorum: u8,
    blackout: Duration,
    locks: u32,
}

impl Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cut, quorum, blackout, locks } = self;
        let cut = format!("{cut:?}").to_lowercase();
        write!(f, "cut={cut} m={} n={quorum} blackout={blackout:?} locks={locks}", self.setup().replicas)
    }
}

impl Cell {
    fn setup(&self) -> Setup {
        let (replicas, quorum) = (if self.cut == Cut::Region { 1 } else { 3 }, self.quorum);
        Setup { limit: Limit::Nothing, replicas, quorum, value_bytes: 256, clients: 1, timeout: TIMEOUT }
    }
}

struct Measured {
    /// From the return of the packets until a new write has succeeded. None if that takes over [`AFTER_BLACKOUT`].
    recovery: Option<Duration>,
    locks_lost: usize,
    details: String,
}

#[test]
#[ignore = "night: judges times"]
fn writes_succeed_soon_after_a_blackout_and_locks_survive_a_short_one() {
    let blackouts = BLACKOUT_SECONDS.map(Duration::from_secs);
    let cuts = [(Cut::Nodes, 2), (Cut::Follower, 3), (Cut::Follower, 2), (Cut::Client, 2), (Cut::Region, 1)];
    let mut cells = Vec::new();
    for (cut, quorum) in cuts {
        cells.extend(blackouts.map(|blackout| Cell { cut, quorum, blackout, locks: 0 }));
    }
    cells.extend([Cut::Nodes, Cut::Client].map(|cut| Cell {
        cut,
        quorum: 2,
        blackout: blackouts[0],
        locks: LOCKS,
    }));
    super::search(cells, passes);
}

fn passes(cell: &Cell) -> bool {
    let directory = tempfile::tempdir().unwrap();
    let Measured { recovery, locks_lost, details } = Hosts::with(3, directory.path(), |hosts| {
        let measured = match cell.cut {
            Cut::Region => between_regions(cell, hosts, directory.path()),
            _ => in_cluster(cell, hosts),
        };
        hosts.check_running();
        measured
    });
    let figure = match recovery {
        Some(time) => format!("first write after {:.2} s", time.as_secs_f64()),
        None => format!("no write within {AFTER_BLACKOUT:?}"),
    };
    let locks = if cell.locks > 0 { format!(", {locks_lost} locks lost") } else { String::new() };
    let passes = recovery.is_some_and(|time| time <= RECOVERY_MAX) && locks_lost == 0;
    report(&format!("{cell}: {figure}{locks}, {details}"), passes, directory)
}

fn in_cluster(cell: &Cell, hosts: &mut Hosts) -> Measured {
    let nodes = cell.setup().nodes();
    let members = hosts.start_cluster(&nodes, cell.quorum);
    let load = Load::new(cell.setup(), &members);
    let lock = |number| {
        let guard = hosts.client(&members).lock(format!("lock/{number}")).wait().unwrap();
        load.offer(CALLS_PER_SECOND, BETWEEN_LOCKS);
        guard
    };
    let guards: Vec<_> = (0..cell.locks).map(lock).collect();
    let leader = hosts.leader(&members);
    let followers: Vec<_> = members.others(leader).collect();
    if cell.cut == Cut::Follower && cell.quorum == 2 {
        hosts.kill_node(followers[1]);
    }
    load.offer(CALLS_PER_SECOND, BEFORE_BLACKOUT);

    match cell.cut {
        Cut::Nodes => hosts.separate(&nodes, &nodes),
        Cut::Follower => hosts.separate(&followers[..1], &[leader, followers[1]]),
        Cut::Client => hosts.separate(&[HUB], &nodes),
        Cut::Region => unreachable!("this is one cluster"),
    }
    let began = Instant::now();
    load.offer(CALLS_PER_SECOND, cell.blackout);
    let ending = Instant::now();
    hosts.heal();
    let healed = Instant::now();
    load.offer(CALLS_PER_SECOND, AFTER_BLACKOUT);
    let locks_lost = guards.iter().filter(|guard| !guard.is_held()).count();
    let calls = load.finish();

    let since = |time| &calls[calls.partition_point(|call| call.began < time)..];
    let first_success =
        |time| since(time).iter().filter(|call| call.result.is_ok()).map(|call| call.ended).min();
    assert!(first_success(began).is_none_or(|ended| ended > ending), "{cell}: a write passed the blackout");
    Measured {
        recovery: first_success(healed).map(|ended| ended - healed),
        locks_lost,
        details: format!("{}, {} new leaders", failures(since(healed)), leader_changes(&calls)),
    }
}

fn between_regions(cell: &Cell, hosts: &mut Hosts, logs: &Path) -> Measured {
    let regions = [1, 2].map(|host| hosts.start_cluster(&[host], cell.quorum));
    let commands = regions.each_ref().map(|members| Commands::new(members, logs));
    commands.iter().for_each(|commands| _ = commands.leader());
    // The load writes below this prefix, and half of its writes have a condition.
    let mut add = commands[0].quorate(&["regions", "add", "--prefix=open/", "--conditions=local"]);
    let added = add.args([0, 1].map(|at| format!("region{at}={}", commands[at].servers))).output().unwrap();
    assert!(added.status.success(), "{}", said(&added));
    let replicate = |(host, commands): (u8, &Commands)| {
        hosts.start(host, &mut commands.quorate(&["regions", "replicate"]), "replicator")
    };
    let _replicators: Vec<_> = (1..).zip(&commands).map(replicate).collect();

    let [near, far] = regions.each_ref().map(|members| hosts.client(members).with_deadline(WAIT_MAX));
    let write = |key: &str| _ = near.set(key, "").wait().unwrap();
    let has_arrived = |key: &str| far.get(key).wait().unwrap().value.is_some();
    let load = Load::new(cell.setup(), &regions[0]);
    write("open/before");
    wait_for("a write in the other region", || has_arrived("open/before").then_some(()));
    load.offer(CALLS_PER_SECOND, BEFORE_BLACKOUT);

    hosts.separate(&[1], &[2]);
    write("open/during");
    load.offer(CALLS_PER_SECOND, cell.blackout);
    assert!(!has_arrived("open/during"), "{cell}: a write passed the blackout");
    hosts.heal();
    let healed = Instant::now();
    write("open/after");
    while !has_arrived("open/after") && healed.elapsed() < AFTER_BLACKOUT {
        thread::sleep(POLL);
    }
    let recovery = Some(healed.elapsed()).filter(|time| *time < AFTER_BLACKOUT);
    Measured { recovery, locks_lost: 0, details: failures(&load.finish()) }
}
