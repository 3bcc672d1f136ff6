//! The client that writes to W and reads from R of m members.

use std::time::Duration;

use quorate_client::leaderless::{Leaderless, Mode};
use quorate_client::{Client, Error};
use smol::block_on;
use smol::future::zip;

use super::{add, arrives, clusters, is_refused, node, regions, replicate, tombstones_go};

const HOUR_MICROS: i64 = 3_600_000_000;

fn store(members: &[Client], mode: Mode) -> Leaderless {
    Leaderless::new(members.to_vec(), 2, 2, mode).unwrap()
}

fn text(store: &Leaderless, key: &str) -> Option<String> {
    block_on(store.get(key)).unwrap().value.map(|value| String::from_utf8(value).unwrap())
}

#[test]
fn no_member_is_needed_and_one_that_was_away_is_repaired() {
    for mode in [Mode::OneRound, Mode::TwoRounds] {
        let (mut clusters, members) = regions::<3>();
        let store = store(&members, mode);
        for (away, value) in ["0", "1", "2"].into_iter().enumerate() {
            clusters[away].stop(node()).unwrap();
            assert_eq!(block_on(store.set("shared/a", value)).unwrap().copies, 2);
            assert_eq!(text(&store, "shared/a").as_deref(), Some(value));
            clusters[away].restart(node()).unwrap();
        }
        let _replicators = members.each_ref().map(replicate);
        arrives(&members[2], "shared/a", Some("2"));
        block_on(store.delete("shared/a")).unwrap();
        assert_eq!(text(&store, "shared/a"), None);
    }
}

#[test]
fn with_a_late_clock_a_later_write_loses_in_one_round_and_wins_in_two() {
    let (_clusters, members) = regions::<3>();
    for (mode, key, winner) in
        [(Mode::OneRound, "shared/a", "first"), (Mode::TwoRounds, "shared/b", "second")]
    {
        let (right, late) = (store(&members, mode), store(&members, mode).clock_offset(-HOUR_MICROS));
        block_on(right.set(key, "first")).unwrap();
        assert_eq!(block_on(late.set(key, "second")).unwrap().is_superseded, winner == "first");
        assert_eq!(text(&right, key).as_deref(), Some(winner));
    }
}

#[test]
fn a_value_from_before_a_forgotten_delete_is_refused() {
    let (_clusters, members) = regions::<3>();
    let _replicators = members.each_ref().map(replicate);
    let all = Leaderless::new(members.to_vec(), 3, 1, Mode::OneRound).unwrap();
    block_on(all.delete("shared/a")).unwrap();
    tombstones_go(&members[0]);
    let late = |mode| store(&members, mode).clock_offset(-HOUR_MICROS);
    is_refused(block_on(late(Mode::OneRound).set("shared/a", "old")), "set this machine's clock");
    block_on(late(Mode::TwoRounds).set("shared/a", "new")).unwrap();
}

#[test]
fn a_write_that_fewer_than_w_members_hold_is_unknown() {
    let (mut clusters, members) = regions::<3>();
    clusters[1..].iter_mut().for_each(|cluster| cluster.stop(node()).unwrap());
    let store = store(&members, Mode::OneRound).with_deadline(Duration::from_secs(3));
    assert!(matches!(block_on(store.set("shared/a", "1")), Err(Error::OutcomeUnknown(_))));
    assert!(block_on(store.get("shared/a")).is_err());
}

#[test]
fn wrong_use_is_refused_with_its_reason() {
    let (_clusters, members) = regions::<3>();
    let new = |members: &[Client], w, r| Leaderless::new(members.to_vec(), w, r, Mode::TwoRounds);
    is_refused(new(&members, 1, 2), "W + R must be more");
    is_refused(new(&members, 4, 1), "W and R must be from 1");
    is_refused(new(&[], 1, 1), "W and R must be from 1");
    is_refused(block_on(new(&members[..1], 1, 1).unwrap().get("shared/a")), "more than the 3 members");
    let twice = [members[0].clone(), members[0].clone()];
    is_refused(block_on(new(&twice, 2, 2).unwrap().get("shared/a")), "named twice");

    let right = store(&members, Mode::OneRound);
    is_refused(block_on(right.set("local", "1")), "only keys that begin with \"shared/\"");
    is_refused(block_on(right.clock_offset(HOUR_MICROS).set("shared/a", "1")), "ms ahead");
    let (_clusters, others) = clusters::<2>();
    is_refused(block_on(store(&others, Mode::OneRound).set("shared/a", "1")), "the cluster is not a region");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_client_uses_the_member_that_has_replaced_another_at_its_address() {
    let ([mut first, second, mut third], members) = regions();
    let store = store(&members, Mode::TwoRounds);
    let all = Leaderless::new(members.to_vec(), 3, 1, Mode::TwoRounds).unwrap();
    block_on(all.set("shared/a", "1")).unwrap();
    block_on(store.get("shared/a")).unwrap();
    third.stop(node()).unwrap();
    block_on(members[0].with_deadline(Duration::from_secs(3)).regions().remove("asia", true)).unwrap();
    std::fs::remove_dir_all(third.directory().join("node-1")).unwrap();
    third.restart(node()).unwrap();
    add(&[&first, &second, &third]).unwrap();

    block_on(all.set("shared/b", "2")).unwrap();
    first.stop(node()).unwrap();
    assert_eq!(text(&store, "shared/a").as_deref(), Some("1"));
}

#[test]
fn a_clock_that_was_ahead_once_blocks_no_later_write() {
    let (_clusters, members) = regions::<3>();
    let store = store(&members, Mode::OneRound).with_deadline(Duration::MAX);
    let ahead = store.clone().clock_offset(HOUR_MICROS);
    let (one, other) = block_on(zip(ahead.set("shared/a", "1"), ahead.set("shared/b", "1")));
    [one, other].into_iter().for_each(|write| is_refused(write, "ms ahead"));
    block_on(store.set("shared/a", "2")).unwrap();
}

#[test]
fn clients_cannot_push_the_time_of_a_member_ahead_step_by_step() {
    let (_clusters, members) = regions::<1>();
    let store = Leaderless::new(members.to_vec(), 1, 1, Mode::OneRound).unwrap();
    let push =
        |step: i64| block_on(store.clone().clock_offset(step * 900_000).set("shared/a", "1")).map(drop);
    is_refused((1..100).try_for_each(push), "ms ahead");
}
