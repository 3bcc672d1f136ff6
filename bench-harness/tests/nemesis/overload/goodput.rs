//! The table of goodput: how much of its capacity a cluster delivers in time, while it is offered a multiple of it.
//!
//! The disks are the limit. Unlike those of the simulator, they also need time for the padding and the zeros of the log.

use std::fmt::{self, Display};
use std::time::{Duration, Instant};

use quorate_client::ErrorKind;

use super::load::Call;
use super::scene::{Limit, Scene, Setup, TIMEOUT};

/// The first calls succeed even in a cluster that collapses, as its queues are still empty.
const WARMUP: Duration = Duration::from_secs(4);

const WINDOW: Duration = Duration::from_secs(8);

/// The multiples of the capacity that are offered, each with the least goodput in percent.
const LOADS: [(f64, f64); 3] = [(2.0, 80.0), (5.0, 80.0), (10.0, 0.0)];

struct Cell {
    setup: Setup,
    multiple: f64,
    percent_min: f64,
}

impl Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} load={}x", self.setup, self.multiple)
    }
}

#[test]
#[ignore = "night: judges times"]
fn an_overloaded_cluster_delivers_most_of_its_capacity() {
    let mut cells = Vec::new();
    for quorum in 1..=3 {
        for value_bytes in [256, 32 << 10] {
            let setup =
                Setup { limit: Limit::Disks, replicas: 3, quorum, value_bytes, clients: 4, timeout: TIMEOUT };
            cells.extend(LOADS.map(|(multiple, percent_min)| Cell { setup, multiple, percent_min }));
        }
    }
    super::search(cells, passes);
}

fn passes(cell: &Cell) -> bool {
    let scene = Scene::start(cell.setup);
    let load = scene.load();
    let capacity = load.capacity();
    let from = Instant::now() + WARMUP;
    load.offer(cell.multiple * capacity, WARMUP + WINDOW);
    let calls = load.finish();

    let goodput = 100.0 * successes_per_second(&calls, from) / capacity;
    let ended = || calls.iter().filter(|call| (from..from + WINDOW).contains(&call.ended));
    let [refused, unknown] = [false, true].map(|is_unknown| {
        let errors = ended().filter_map(|call| call.result.as_ref().err());
        let errors = errors.filter(|error| (error.kind() == ErrorKind::OutcomeUnknown) == is_unknown);
        100.0 * errors.count() as f64 / ended().count() as f64
    });
    let line = format!(
        "{cell}: goodput {goodput:.0} % of {capacity:.0}/s, {refused:.1} % refused, {unknown:.1} % unknown"
    );
    scene.finish(&calls, &line, goodput >= cell.percent_min)
}

/// Calls succeed in batches. So each end of the window moves back to the last success, unless that is long ago.
fn successes_per_second(calls: &[Call], from: Instant) -> f64 {
    let successes = || calls.iter().filter(|call| call.result.is_ok()).map(|call| call.ended);
    let [from, to] = [from, from + WINDOW]
        .map(|end| successes().filter(|at| (end - TIMEOUT / 2..end).contains(at)).max().unwrap_or(end));
    successes().filter(|at| from < *at && *at <= to).count() as f64 / (to - from).as_secs_f64()
}
