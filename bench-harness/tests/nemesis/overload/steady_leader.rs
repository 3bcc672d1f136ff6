//! A leader stays while no other node would do better, and so does one that an operator has chosen.

use std::fmt::{self, Display};
use std::time::{Duration, Instant};
use std::{fs, hint, thread};

use super::commands::Commands;
use super::load::{failures, leader_changes};
use super::scene::{Limit, Scene, Setup, TIMEOUT};
use crate::support::{said, setting};

/// The load as a multiple of the capacity.
const OVERLOAD: f64 = 2.0;

const HEALTHY_CALLS_PER_SECOND: f64 = 20.0;

const OVERLOAD_CHANGES_MAX: usize = 2;

/// The queues are full after this time.
const BEFORE_TRANSFER: Duration = Duration::from_secs(10);

/// The links of the leader, which are the worst. The others have no limit.
const FAR: &str = "80ms±10ms,1MB/s";

const BUSY_THREADS_PER_CPU: usize = 2;

#[derive(Clone, Copy, Debug)]
enum Trial {
    Overload,
    Transfer,
    Far,
    Busy,
}

struct Cell {
    setup: Setup,
    trial: Trial,
}

impl Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} trial={}", self.setup, format!("{:?}", self.trial).to_lowercase())
    }
}

#[test]
#[ignore = "night: judges times"]
fn leadership_does_not_go_round() {
    let trials = [
        (Trial::Overload, Limit::Links),
        (Trial::Overload, Limit::Disks),
        (Trial::Transfer, Limit::Links),
        (Trial::Transfer, Limit::Disks),
        (Trial::Far, Limit::Nothing),
        (Trial::Busy, Limit::Nothing),
    ];
    let cells = trials.into_iter().flat_map(|(trial, limit)| {
        [(3, 2), (5, 3)].map(|(replicas, quorum)| {
            let setup = Setup { limit, replicas, quorum, value_bytes: 2048, clients: 4, timeout: TIMEOUT };
            Cell { setup, trial }
        })
    });
    super::search(cells.collect(), passes);
}

fn passes(cell: &Cell) -> bool {
    let time = Duration::from_secs(setting("QUORATE_OVERLOAD_SECONDS").unwrap_or(600));
    let scene = Scene::start(cell.setup);
    let commands = Commands::new(&scene.cluster.advertised(), scene.cluster.directory());
    let (load, nodes) = (scene.load(), cell.setup.nodes());
    let (rate, slow) = match cell.setup.limit {
        Limit::Nothing => (HEALTHY_CALLS_PER_SECOND, &[][..]),
        _ => (OVERLOAD * cell.setup.calls_per_second(), &nodes[..]),
    };
    let (verdicts, transferred) = thread::scope(|scope| {
        let mut operator = None;
        match cell.trial {
            Trial::Overload => {}
            Trial::Transfer => operator = Some(scope.spawn(|| transfer(&commands, cell.setup.replicas))),
            Trial::Far => scene.cluster.set_link(commands.leader(), FAR.parse().unwrap()).unwrap(),
            Trial::Busy => {
                for _ in 0..BUSY_THREADS_PER_CPU * thread::available_parallelism().unwrap().get() {
                    scope.spawn(|| spin(time));
                }
            }
        }
        (commands.watch(|| load.offer(rate, time)), operator.map(|operator| operator.join().unwrap()))
    });
    let calls = load.finish();

    let changes = leader_changes(&calls);
    let (is_steady, words) = match transferred {
        Some(Err(error)) => (false, format!("the transfer failed ({error})")),
        Some(Ok((chosen, at))) => {
            let later = leader_changes(&calls[calls.partition_point(|call| call.began < at)..]);
            (later == 0 && commands.leader() == chosen, format!("{later} after node {chosen} was chosen"))
        }
        None => {
            let logs = nodes.iter().map(|node| fs::read_to_string(scene.cluster.log(*node)).unwrap());
            let ranked = logs.collect::<String>().lines().filter(|line| line.contains("ranks")).count();
            let is_steady = if slow.is_empty() { ranked == 0 } else { changes <= OVERLOAD_CHANGES_MAX };
            (is_steady, format!("{ranked} log lines on ranks"))
        }
    };
    let wrong = verdicts.iter().find(|verdict| verdict.is_wrong(&calls, slow));
    let status = wrong.map_or("right", |verdict| &verdict.sentence);
    let (failures, has_written) = (failures(&calls), calls.iter().any(|call| call.result.is_ok()));
    let line = format!("{cell}: {changes} new leaders, {words}, {failures}, status {status:?}");
    scene.finish(&calls, &line, is_steady && has_written && wrong.is_none())
}

/// Returns the chosen node and since when it leads, or the words of the command.
fn transfer(commands: &Commands, replicas: u8) -> Result<(u8, Instant), String> {
    thread::sleep(BEFORE_TRANSFER);
    let chosen = commands.leader() % replicas + 1;
    let output = commands.quorate(&["transfer-leader", "--to", &chosen.to_string()]).output().unwrap();
    output.status.success().then(|| (chosen, Instant::now())).ok_or_else(|| said(&output))
}

fn spin(time: Duration) {
    let began = Instant::now();
    while began.elapsed() < time {
        hint::spin_loop();
    }
}
