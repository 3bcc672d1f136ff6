//! Tests every state of the links between three nodes, in which each of the six directions is open or cut.
//!
//! One cluster goes through these states under load, while checkpoints are written. The seed determines the
//! order. Usually the cluster is healed between two states. Sometimes a state follows directly, in the middle
//! of an election. If two nodes reach each other in both directions, writes must succeed, which requires a
//! leader. In all other states no write can succeed. All acknowledged calls form a single history.
//!
//! By default only some of the states are tested. This command tests all of them in another order:
//!
//! ```sh
//! QUORATE_PARTITIONS=64 QUORATE_NEMESIS_SEED=7 cargo test -p bench-harness --test nemesis states -- --include-ignored --nocapture
//! ```

use std::thread;
use std::time::Duration;

use super::clients::{CALL, Load};
use super::scene::{Scene, Setup};
use super::seed;
use super::support::{sample_or_all, setting, wait_for};
use quorate_protocol::Quorums;

/// Bit i of a state cuts direction i.
const DIRECTIONS: [(u8, u8); 6] = [(1, 2), (2, 1), (1, 3), (3, 1), (2, 3), (3, 2)];

const STATES: u8 = 1 << DIRECTIONS.len();

/// Longest default time that a node waits for a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(600);

/// How long the links stay in a state that allows no leader. The previous leader steps down within this time.
const HOLD: Duration = Duration::from_millis(700);

/// Observations in one state.
struct Observations {
    /// Time until a write succeeded. None if no write could succeed.
    until_write: Option<Duration>,
    /// Number of cut directions that held back bytes.
    held: usize,
}

fn enter(scene: &mut Scene, state: u8) {
    for (bit, (from, to)) in DIRECTIONS.into_iter().enumerate() {
        let cut = state & 1 << bit != 0;
        if cut && !scene.broken.cut.contains(&(from, to)) {
            scene.cut(from, to);
        } else if !cut && scene.broken.cut.contains(&(from, to)) {
            scene.heal(from, to);
        }
    }
}

fn go_through(scene: &mut Scene, state: u8) -> Observations {
    let leader = scene.leader();
    enter(scene, state);
    let until_write = if scene.must_go_on(leader) {
        Some(scene.wait_for_progress(&format!("state {state:06b}, node {leader:?} led")))
    } else {
        thread::sleep(HOLD);
        None
    };
    let proxy = scene.cluster.proxy().unwrap();
    let is_held = |(from, to): &&(u8, u8)| proxy.traffic(*from, *to).unwrap().waiting_bytes > 0;
    Observations { until_write, held: scene.broken.cut.iter().filter(is_held).count() }
}

fn print(seen: &[Observations]) {
    let mut times: Vec<_> = seen.iter().filter_map(|seen| seen.until_write).collect();
    times.sort_unstable();
    let timeouts = |time: Duration| time.as_secs_f64() / ELECTION_TIMEOUT.as_secs_f64();
    let within = |most: f64| times.iter().filter(|time| timeouts(**time) <= most).count();
    println!(
        "{} states, {} of them with a quorum: a write succeeded within half an election timeout ({ELECTION_TIMEOUT:?}) \
         in {}, 1 in {}, 2 in {}, 3 in {}, 5 in {}; median {:.2}, longest {:.2}; bytes held back in {} directions",
        seen.len(),
        times.len(),
        within(0.5),
        within(1.0),
        within(2.0),
        within(3.0),
        within(5.0),
        timeouts(times[times.len() / 2]),
        timeouts(times[times.len() - 1]),
        seen.iter().map(|seen| seen.held).sum::<usize>(),
    );
}

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn in_all_states_of_the_links_a_node_that_reaches_a_quorum_both_ways_leads() {
    let mut random = fastrand::Rng::with_seed(seed());
    let load = Load {
        connections: 6,
        callers: 2,
        keys: 8,
        counters: 0,
        pause: Duration::from_millis(1),
        deadline: CALL,
        patient: true,
        spreads: false,
        seed: seed(),
    };
    let mut scene = Scene::start(Setup { quorums: Quorums::new(3, 2).unwrap(), load, checkpoint_mib: 1 });
    let mut states: Vec<u8> = (0..STATES).collect();
    random.shuffle(&mut states);
    states.truncate(setting("QUORATE_PARTITIONS").unwrap_or(sample_or_all(8, STATES.into())) as usize);
    let mut seen = Vec::new();
    for state in states {
        if random.u8(..3) > 0 {
            scene.heal_links();
            scene.wait_for_progress(&format!("healed, before state {state:06b}"));
            scene.write_much();
        }
        seen.push(go_through(&mut scene, state));
    }
    print(&seen);
    assert!(seen.iter().any(|seen| seen.held > 0), "nothing was sent into any cut");
    scene.heal_links();
    for node in scene.nodes() {
        wait_for("a checkpoint", || {
            scene.write_much();
            (scene.status(node)?.view().checkpoint > 0).then_some(())
        });
    }
    scene.finish();
}

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn a_leader_that_hears_too_few_for_a_write_gives_way_to_one_that_hears_enough() {
    let load = Load {
        connections: 2,
        callers: 2,
        keys: 8,
        counters: 0,
        pause: Duration::from_millis(1),
        deadline: CALL,
        patient: true,
        spreads: false,
        seed: seed(),
    };
    let mut scene = Scene::start(Setup { quorums: Quorums::new(4, 3).unwrap(), load, checkpoint_mib: 1 });
    scene.wait_for_progress("nothing is broken");
    let leader = wait_for("a leader", || scene.leader());
    let kept = scene.nodes().find(|node| *node != leader).unwrap();
    for cut in scene.nodes().filter(|node| *node != leader && *node != kept) {
        scene.cut(leader, cut);
        scene.cut(cut, leader);
    }
    assert!(scene.must_go_on(Some(leader)), "the three others hear each other");
    scene.wait_for_progress("the leader hears one of the three others");
    // The next leader is the node that still hears the old one, as this node votes for no other. On a busy
    // machine, there may be a further election, so any new leader is accepted.
    wait_for("another leader", || scene.leader().filter(|new| *new != leader));
    scene.finish();
}
