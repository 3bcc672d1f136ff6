//! Applications that write in their own region, and applications without a leader.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_client::Error;
use quorate_client::regions::{ClusterIndex, Mode, Network, Quorum};
use quorate_protocol::extension::{Action, Expiry, ValueKind};
use quorate_protocol::region::{Conditions, Request, Step};

use super::site::{Site, cluster};
use super::{ONE_ROUND_KEYS, PLAIN_KEYS, PREFIX, REGIONS, TWO_ROUNDS_KEYS, key, world};
use crate::sim::world::network::Kind;
use crate::sim::world::seed::{MILLISECOND, among, any, below, count, count_if, note, now, one_in, one_of};
use crate::sim::world::tasks::sleep;

/// No two values are the same.
pub(super) fn some_value() -> Vec<u8> {
    format!("{:.<1$}", any(), among(50)).into()
}

/// The first writer of the leaderless client that has this one.
pub(super) fn client_of(writer: u64) -> u64 {
    writer >> 20 << 20
}

async fn pause() {
    sleep(below(world(|world| world.habits.pause))).await;
}

/// Sets and deletes shared keys in one region, for ever.
pub(super) async fn write_in_region(home: ClusterIndex) {
    let site = Site::new(home);
    loop {
        pause().await;
        // Keys that it writes in an ordinary cluster would keep that from joining.
        if !world(|world| world.oracle.is_region(cluster(home))) {
            continue;
        }
        let (number, value) = (among(PLAIN_KEYS.end), some_value());
        let set = |expiry| Action::Put { value: &value, kind: ValueKind::STRING, expiry };
        let steps = match below(8) {
            0..3 => vec![(number, set(Expiry::Never))],
            3..5 => vec![(number, Action::Delete)],
            5 => vec![(number, set(Expiry::Never)), ((number + 1) % PLAIN_KEYS.end, Action::Delete)],
            _ => vec![(number, set(Expiry::After(1 + below(400))))],
        };
        count_if(site.write(Kind::Write, &steps).await.is_ok(), "plain writes");
    }
}

/// Creates, renews and deletes sessions in one region, for ever. Each has a new key, and soon leaves a tombstone.
pub(super) async fn fill_region(home: ClusterIndex) {
    const ROUND: u64 = 150 * MILLISECOND;
    let site = Site::new(home);
    let session = |of: ClusterIndex, round: u64, number: usize| {
        [PREFIX, &[of as u8, round as u8, number as u8]].concat()
    };
    loop {
        sleep(ROUND).await;
        if !world(|world| world.oracle.is_region(cluster(home))) {
            continue;
        }
        let (round, expiry) = (now() / ROUND, Expiry::After(1 + below(600)));
        let actions = [Action::Put { value: b"", kind: ValueKind::STRING, expiry }, Action::Delete];
        let steps: Vec<_> =
            (0..among(40) + 1).map(|at| (session(home, round, at), one_of(&actions))).collect();
        _ = site.write_keys(Kind::Write, &steps).await;
        let renewal = [(session(among(REGIONS), round - 1, 0), Action::Retime(expiry))];
        if site.write_keys(Kind::Write, &renewal).await.is_ok() {
            count("renewals");
        } else {
            let allow = Request::Step(Step::SetConditions(Conditions::Local));
            _ = site.ask(home, allow, Duration::from_micros(ROUND)).await;
        }
    }
}

/// Makes one leaderless call after the other, for ever.
pub(super) async fn call_members(home: ClusterIndex, mode: Mode) {
    let (keys, quorums) = match mode {
        Mode::TwoRounds => (TWO_ROUNDS_KEYS, world(|world| world.habits.quorums)),
        _ => (ONE_ROUND_KEYS, (1 + among(REGIONS), 1 + among(REGIONS))),
    };
    let (site, writer) = (Site::new(home), client_of(any() >> 1));
    let quorum = Quorum::new(REGIONS, quorums, mode, writer).unwrap();
    loop {
        pause().await;
        let (number, within) = (keys.start + among(keys.len()), Duration::from_millis(one_of(&[100, 800])));
        let (key, reads) = (key(number), one_in(2));
        site.is_reading.store(reads && mode == Mode::TwoRounds, Relaxed);
        world(|world| world.oracle.call_begins(writer, number));
        note(|| format!("client {writer} begins a call of key {number}"));
        if reads {
            let found = quorum.get(&site, &key, within).await;
            note(|| format!("client {writer} reads key {number}: {found:?}"));
            let Ok(found) = found else { continue };
            count(if mode == Mode::TwoRounds { "reads with two rounds" } else { "reads with one round" });
            world(|world| world.oracle.found(writer, number, &found));
            continue;
        }
        let value = (!one_in(3)).then(some_value);
        let stored = quorum.put(&site, (&key, value.as_deref()), within).await;
        note(|| format!("client {writer} writes key {number}: {stored:?}"));
        match stored {
            Ok(stored) => {
                count(if mode == Mode::TwoRounds {
                    "writes with two rounds"
                } else {
                    "writes with one round"
                });
                count_if(stored.is_superseded, "superseded writes");
                world(|world| world.oracle.acknowledged(writer, number, quorums.0));
            }
            Err(Error::OutcomeUnknown(_)) => count("unknown outcomes"),
            Err(error) => {
                count_if(error.to_string().contains("ms ahead"), "stamps that are too far ahead");
                world(|world| world.oracle.refused(writer, number));
            }
        }
    }
}
