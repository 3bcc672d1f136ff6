//! Tests of gray failures: a node that is slow or stuck, but still reachable, must not slow down the others.
//!
//! The tests assert that the others continue. They print how fast, compared with the same cluster a moment
//! before.

use std::thread;
use std::time::Duration;

use bench_harness::model::plan::LinkSettings;
use quorate_client::NodeStatus;

use super::clients::{CALL, Load};
use super::scene::{Scene, Setup};
use super::support::{sample_or_all, wait_for};
use quorate_protocol::Quorums;

const SLOW_SYNC: Duration = Duration::from_millis(100);

const SLOW_LINK: Duration = Duration::from_millis(100);

/// Rate of a narrow link, in bytes per second.
const NARROW_LINK: u64 = 50_000;

/// A disk that makes no progress for this long is stuck.
const STUCK: Duration = Duration::from_millis(300);

fn start() -> Scene {
    let pause = Duration::from_millis(1);
    let load = Load {
        connections: 6,
        callers: 2,
        keys: 8,
        counters: 0,
        pause,
        deadline: CALL,
        patient: true,
        spreads: false,
        seed: 2026,
    };
    Scene::start(Setup { quorums: Quorums::new(3, 2).unwrap(), load, checkpoint_mib: 1 })
}

/// The numbers of the leader and of one follower.
fn leader_and_follower(scene: &Scene) -> (u8, u8) {
    let leader = wait_for("a leader", || scene.leader());
    (leader, scene.nodes().rev().find(|node| *node != leader).unwrap())
}

/// The 99th percentile of the time of a write. The writes are made one after another beside the load.
fn p99(scene: &mut Scene, when: &str) -> Duration {
    let writes = sample_or_all(50, 500);
    let mut times: Vec<_> = (0..writes).map(|_| scene.wait_for_progress(when)).collect();
    times.sort_unstable();
    times[writes * 99 / 100]
}

/// Measures how long writes take before and during a fault, which `begin` injects. Prints the 99th percentile
/// during the fault, and its ratio to the one before.
fn compare(scene: &mut Scene, what: &str, begin: impl FnOnce(&mut Scene)) {
    let healthy = p99(scene, "a healthy cluster");
    begin(scene);
    let slow = p99(scene, what);
    println!(
        "{what}: p99 of a write {:.2} ms, {:.2} times that before",
        slow.as_secs_f64() * 1e3,
        slow.as_secs_f64() / healthy.as_secs_f64(),
    );
}

/// Mean time of a node's synced writes between two statuses. None if there were no writes.
fn mean_sync(from: &NodeStatus, to: &NodeStatus) -> Option<Duration> {
    let (from, to) = (from.view().disk, to.view().disk);
    let syncs = to.syncs.checked_sub(from.syncs).filter(|syncs| *syncs > 0)?;
    Some(Duration::from_micros((to.busy_us - from.busy_us) / syncs))
}

/// Waits until the leader reports that the follower is this far behind. On a busy machine, the follower may
/// have become leader. It is then asked to transfer its leadership.
fn wait_behind(scene: &Scene, follower: u8, lag: Duration) {
    wait_for("a follower that is behind", || {
        let leader = scene.leader()?;
        if leader == follower {
            let _ = smol::block_on(scene.cluster.client(leader).unwrap().hand_over(None));
        }
        let status = scene.status(leader)?;
        let known = status.view().followers.iter().find(|known| known.node.get() == follower)?.lag_now_us;
        (Duration::from_micros(known) >= lag).then_some(())
    });
}

/// Waits until a node has entries that its disk does not store.
fn wait_stuck(scene: &Scene, node: u8) {
    wait_for("a disk that takes nothing", || {
        let before = scene.status(node)?.view().durable;
        thread::sleep(STUCK);
        let status = scene.status(node)?;
        (status.view().durable == before && status.view().last > before).then_some(())
    });
}

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn a_follower_that_is_slow_in_any_way_holds_nobody_up() {
    let mut scene = start();
    let (_, slow) = leader_and_follower(&scene);

    let before = wait_for("its status", || scene.status(slow));
    compare(&mut scene, "a follower whose syncs take 100 ms longer", |scene| {
        scene.slow_disk(slow, SLOW_SYNC)
    });
    wait_for("a slow sync", || (mean_sync(&before, &scene.status(slow)?)? >= SLOW_SYNC / 10).then_some(()));
    scene.heal_disk(slow);

    compare(&mut scene, "a follower whose links take 100 ms each way", |scene| {
        scene.cluster.set_link(slow, LinkSettings::delay(SLOW_LINK)).unwrap();
        wait_behind(scene, slow, SLOW_LINK / 2);
    });
    scene.heal_links();

    compare(&mut scene, "a follower whose links carry 50 kB/s", |scene| {
        let narrow = LinkSettings { bytes_per_second: Some(NARROW_LINK), ..LinkSettings::default() };
        scene.cluster.set_link(slow, narrow).unwrap();
        scene.write_much();
        wait_behind(scene, slow, SLOW_LINK);
    });
    scene.heal_links();

    compare(&mut scene, "a follower whose disk hangs", |scene| {
        scene.hang_disk(slow);
        wait_behind(scene, slow, SLOW_SYNC);
    });
    scene.finish();
}

#[test]
fn a_leader_whose_disk_hangs_gives_way_while_its_process_goes_on() {
    let mut scene = start();
    let (old, _) = leader_and_follower(&scene);
    let process = scene.cluster.process_id(old);
    scene.hang_disk(old);
    wait_stuck(&scene, old);
    let took = scene.wait_for_progress("the leader's disk hangs");
    let new = wait_for("another leader", || scene.leader().filter(|leader| *leader != old));
    assert_eq!(scene.cluster.process_id(old), process);
    println!("a leader whose disk hangs: node {new} followed node {old}, a write succeeded after {took:.1?}");
    scene.finish();
}

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn writes_go_on_if_a_cut_makes_the_leaders_slow_disk_necessary() {
    let mut scene = start();
    let (leader, follower) = leader_and_follower(&scene);
    // The disk counts as stalled during each sync, but answers before the leader has found a successor.
    scene.slow_disk(leader, Duration::from_millis(650));
    scene.cut(leader, follower);
    scene.cut(follower, leader);
    wait_stuck(&scene, leader);
    let took = scene.wait_for_progress("the leader's disk is slow, and one of its links is cut");
    println!("a slow leader that reaches only one follower: a write succeeded after {took:.1?}");
    scene.finish();
}
