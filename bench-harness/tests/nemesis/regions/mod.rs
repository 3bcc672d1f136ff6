//! Tests three regions of real processes, whose replicators run in this process.
//!
//! Here each region is one node, and leaderless clients with wrong clocks call them (`callers.rs`) under faults
//! (`faults.rs`). `leaders.rs` has regions of three nodes.
//!
//! - With two rounds, the history of each key must be linearizable (`order.rs` and `porcupine.rs`), also while
//!   tombstones go.
//! - Each client must get answers while one member is missing, and after each fault.
//! - At the end all members must hold the same, and no tombstone.
//!
//! By default each fault happens once. This command goes on until 100,000 calls were answered:
//!
//! ```sh
//! QUORATE_EXHAUSTIVE=1 cargo test -p bench-harness --profile exhaustive --test nemesis regions -- --include-ignored --nocapture
//! ```
//!
//! `QUORATE_NEMESIS_OPS`, `QUORATE_NEMESIS_SECONDS`, `QUORATE_NEMESIS_CLIENTS` and `QUORATE_NEMESIS_SEED` set other
//! runs.

mod callers;
mod faults;
mod leaders;
mod order;
mod scene;

use std::time::{Duration, Instant};

use quorate_client::leaderless::{Leaderless, Mode};
use smol::block_on;

use super::history::{Action, Outcome, Recorder, value_bytes};
use super::porcupine;
use super::seed;
use super::support::{WAIT_MAX, sample_or_all, setting, wait_for};
use callers::{Callers, KEYS, call};
use faults::Nemesis;
use scene::{REGIONS, SITES, Scene, key_name};

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn calls_with_two_rounds_are_linearizable_under_cuts_kills_and_lost_disks() {
    let calls = setting("QUORATE_NEMESIS_OPS").unwrap_or(sample_or_all(0, 100_000));
    let time = Duration::from_secs(setting("QUORATE_NEMESIS_SECONDS").unwrap_or(sample_or_all(0, 120)));
    let clients = setting("QUORATE_NEMESIS_CLIENTS").unwrap_or(sample_or_all(12, 48)) as usize;
    let mut scene = Scene::start(1);
    scene.start_replicators();
    let callers = Callers::start(&scene, clients, Mode::TwoRounds, seed());
    let (began, mut nemesis) = (Instant::now(), Nemesis::new(seed()));
    while nemesis.tally.is_empty() || began.elapsed() < time || callers.recorder().acknowledged() < calls {
        nemesis.round(&mut scene, &callers);
    }
    wait_for("a read of a key whose tombstone is gone", || (callers.counts().forgotten > 0).then_some(()));
    let (counts, recorder) = callers.stop();

    // A write with an unknown outcome may still arrive, so the last reads are repeated until they agree.
    let reader = Leaderless::new(scene.links().clients(SITES[0]), 2, 2, Mode::TwoRounds).unwrap();
    wait_for("all members hold what is read", || {
        let held = scene.settled()?;
        let agrees = |key| match block_on(call(&reader, &recorder, key, Action::Get)) {
            Ok(Outcome::Read { found, .. }) => {
                found.map(|(_, value)| value_bytes(value)).as_ref() == held.get(key_name(key).as_bytes())
            }
            _ => false,
        };
        (0..KEYS).all(agrees).then_some(())
    });
    let history = recorder.take();
    let steps = porcupine::check(&history);
    let summary = order::check(history).unwrap_or_else(|why| panic!("not linearizable: {why}"));
    println!("porcupine's longest search has {} steps", steps.expect("porcupine finds an order"));
    scene.check_up();
    println!("{clients} clients and seed {}, in {:.0?}: {:?}", seed(), began.elapsed(), nemesis.tally);
    println!(
        "{} calls are linearizable; {} writes were unknown, of which {} were seen; {counts:#?}",
        summary.answered, summary.open, summary.open_seen
    );
}

#[test]
fn a_late_clock_loses_a_write_in_one_round_and_none_in_two_and_the_check_tells_them_apart() {
    let scene = Scene::start(1);
    let history = |key, mode| {
        let recorder = Recorder::default();
        let client = |offset| {
            let client = Leaderless::new(scene.links().clients(SITES[0]), 2, 2, mode).unwrap();
            client.with_deadline(WAIT_MAX).clock_offset(offset)
        };
        let (exact, late) = (client(0), client(-3_600_000_000));
        block_on(call(&exact, &recorder, key, Action::Set(1))).unwrap();
        block_on(call(&late, &recorder, key, Action::Set(2))).unwrap();
        let read = block_on(call(&exact, &recorder, key, Action::Get)).unwrap();
        let Outcome::Read { found: Some((_, value)), .. } = read else { panic!("{read:?}") };
        (value, order::check(recorder.take()).map(|summary| summary.answered))
    };
    assert_eq!(history(0, Mode::TwoRounds), (2, Ok(3)));
    let (value, checked) = history(1, Mode::OneRound);
    assert_eq!(value, 1);
    assert!(checked.as_ref().is_err_and(|why| why.contains("which had returned")), "{checked:?}");
}

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn the_clients_of_the_nemesis_are_not_linearizable_with_one_round() {
    let mut scene = Scene::start(1);
    scene.start_replicators();
    let callers = Callers::start(&scene, 12, Mode::OneRound, seed());
    callers.wait_for_calls(500);
    let violation = order::check(callers.stop().1.take()).expect_err("late clocks have done no harm");
    assert!(violation.contains("which had returned"), "{violation}");
}

/// No replicator runs here, so only the client can bring a value to a member.
#[test]
fn a_write_reaches_the_members_beyond_w_and_a_read_repairs_although_no_call_waits_for_that() {
    let scene = Scene::start(1);
    let client = Leaderless::new(scene.links().clients(SITES[0]), 2, 3, Mode::OneRound).unwrap();
    let client = client.with_deadline(WAIT_MAX);
    let holds = |region, key| {
        block_on(async { scene.client(region).get(key_name(key)).await }).unwrap().value.is_some()
    };
    // This read waits for all members, so the client is connected to each.
    assert_eq!(block_on(client.get(key_name(0))).unwrap().value, None);

    scene.proxy().cut(SITES[0], 3).unwrap();
    assert_eq!(block_on(client.set(key_name(0), "written")).unwrap().copies, 2);
    assert_eq!(REGIONS.map(|region| holds(region, 0)), [true, true, false]);
    scene.proxy().heal_all();
    wait_for("the write at the third member", || holds(3, 0).then_some(()));

    block_on(async { scene.client(1).set(key_name(1), "repaired").await }).unwrap();
    assert_eq!(REGIONS.map(|region| holds(region, 1)), [true, false, false]);
    assert_eq!(block_on(client.get(key_name(1))).unwrap().value.as_deref(), Some(&b"repaired"[..]));
    wait_for("the repair of both members", || (holds(2, 1) && holds(3, 1)).then_some(()));
}
