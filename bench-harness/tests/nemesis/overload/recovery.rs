//! Searches for a passing slowness from which a cluster does not recover, although its load fits.
//!
//! The seed determines the setup and the fault. The time to recover runs from the end of the fault to the beginning
//! of the last call that fails.

use std::fmt::{self, Display};
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::scene::{Limit, Scene, Setup};
use crate::support::wait_for;

/// The usual load, as a share of the capacity.
const LOAD: f64 = 0.7;

const BEFORE_FAULT: Duration = Duration::from_secs(1);

const RECOVERY_MAX: Duration = Duration::from_secs(5);

/// How long the load goes on after the fault.
const AFTER_FAULT: Duration = Duration::from_secs(9);

/// Links get a rate in bytes per second, and disks a delay of each sync.
#[derive(Clone, Copy)]
enum Fault {
    Links(u64),
    LeaderLinks(u64),
    ClientLink(u64),
    Disks(Duration),
    LeaderDisk(Duration),
    /// The load is this multiple of the capacity.
    Surge(u8),
}

struct Run {
    seed: u64,
    setup: Setup,
    fault: Fault,
    length: Duration,
}

impl Run {
    fn draw(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let limit = random.choice([Limit::Links, Limit::Links, Limit::Disks, Limit::ClientLink]).unwrap();
        let sizes: &[u64] = match limit {
            // After small batches the log fills its next file with zeros, which stalls so slow a volume.
            Limit::Disks => &[16 << 10, 32 << 10],
            _ => &[256, 1 << 10, 4 << 10, 32 << 10],
        };
        let setup = Setup {
            limit,
            replicas: 3,
            quorum: random.u8(if limit == Limit::Links { 2..=3 } else { 1..=3 }),
            value_bytes: *random.choice(sizes).unwrap(),
            clients: random.choice([1, 2, 8, 16]).unwrap(),
            timeout: Duration::from_millis(random.choice([500, 1000, 2000, 2000, 4000]).unwrap()),
        };
        let rate = setup.bytes_per_second() / random.u64(2..=20);
        let delay = Duration::from_millis(100 * random.u64(2..=15));
        let faults = [
            Fault::Links(rate),
            Fault::LeaderLinks(rate),
            Fault::ClientLink(rate),
            Fault::Disks(delay),
            Fault::LeaderDisk(delay),
            Fault::Surge(random.u8(2..=10)),
        ];
        let fault = random.choice(faults).unwrap();
        Self { seed, setup, fault, length: Duration::from_secs(random.u64(1..=10)) }
    }
}

impl Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fault = match self.fault {
            Fault::Links(rate) => format!("links,{rate}B/s"),
            Fault::LeaderLinks(rate) => format!("leader-links,{rate}B/s"),
            Fault::ClientLink(rate) => format!("client-link,{rate}B/s"),
            Fault::Disks(delay) => format!("disks,{delay:?}"),
            Fault::LeaderDisk(delay) => format!("leader-disk,{delay:?}"),
            Fault::Surge(multiple) => format!("surge,{multiple}x"),
        };
        write!(f, "seed={} {} fault={fault} for={:?}", self.seed, self.setup, self.length)
    }
}

#[test]
#[ignore = "night: judges times"]
fn all_calls_succeed_soon_after_a_slowness_has_passed() {
    super::search_seeds(Run::draw, passes);
}

fn passes(run: &Run) -> bool {
    let scene = Scene::start(run.setup);
    let load = scene.load();
    let capacity = load.capacity();
    let leader = wait_for("a leader", || scene.leader());
    load.offer(LOAD * capacity, BEFORE_FAULT);
    let mut share = LOAD;
    match run.fault {
        Fault::Links(rate) => scene.slow_links(&run.setup.nodes(), Some(rate)),
        Fault::LeaderLinks(rate) => scene.slow_links(&[leader], Some(rate)),
        Fault::ClientLink(rate) => scene.slow_client_link(Some(rate)),
        Fault::Disks(delay) => scene.slow_disks(&run.setup.nodes(), delay),
        Fault::LeaderDisk(delay) => scene.slow_disks(&[leader], delay),
        Fault::Surge(multiple) => share = multiple.into(),
    }
    load.offer(share * capacity, run.length);
    scene.heal();
    let healed = Instant::now();
    load.offer(LOAD * capacity, AFTER_FAULT);
    let calls = load.finish();

    let failures = || calls.iter().filter_map(|call| Some((call.began, call.result.as_ref().err()?)));
    let last = failures().next_back().map(|(began, error)| (began.saturating_duration_since(healed), error));
    let recovery = last.map_or(Duration::ZERO, |(time, _)| time);
    let seconds = recovery.as_secs_f64();
    let verdict = match last {
        Some((_, error)) if recovery >= RECOVERY_MAX => {
            format!("calls fail after {seconds:.1} s ({error:?})")
        }
        _ => format!("recovered in {seconds:.1} s"),
    };
    let (failed, all) = (failures().count(), calls.len());
    let line = format!("{run}: {verdict}, {failed} of {all} calls failed, capacity {capacity:.0}/s");
    scene.finish(&calls, &line, recovery < RECOVERY_MAX)
}
