//! Regions of three nodes take plain writes to the same keys, while their leaders are killed.
//!
//! All nodes must end equal. They share this machine's clock, so an acknowledged write may lose only against one
//! that had not returned before the millisecond in which it was made.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use quorate_client::{Client, ErrorKind};
use smol::block_on;

use super::scene::{REGIONS, Scene, key_name};
use crate::clients::is_of_the_moment;
use crate::history::{Key, Value, value_bytes, value_of};
use crate::support::{sample_or_all, wait_for};

/// After this many writes the next key follows. Only the last writes to a key show in the end, so each gets few.
const WRITES_PER_KEY: u64 = 4;

const PAUSE: Duration = Duration::from_millis(2);

#[derive(Debug)]
struct Write {
    /// None for a delete.
    value: Option<Value>,
    called_ms: u128,
    /// None if the outcome is unknown.
    returned_ms: Option<u128>,
}

/// What the writers share.
#[derive(Default)]
struct Counters {
    next: AtomicU64,
    acknowledged: [AtomicU64; REGIONS.len()],
}

#[test]
#[ignore = "slow: puts real nodes through rounds of faults"]
fn regions_whose_leaders_are_killed_end_equal_and_lose_no_write_against_an_earlier_one() {
    let (mut scene, counters) = (Scene::start(3), Arc::new(Counters::default()));
    let (running, stopped) = smol::channel::bounded::<()>(1);
    let writers = REGIONS.map(|region| {
        let client = scene.client(region);
        let counters = Arc::clone(&counters);
        let stopped = stopped.clone();
        thread::spawn(move || {
            let writes =
                std::iter::from_fn(|| (!stopped.is_closed()).then(|| write(&client, region, &counters)));
            let writes = writes.inspect(|_| thread::sleep(PAUSE));
            writes.flatten().collect::<Vec<_>>()
        })
    });
    let go_on = || {
        for acknowledged in &counters.acknowledged {
            let wanted = acknowledged.load(Ordering::SeqCst) + 30;
            wait_for("writes in each region", || {
                (acknowledged.load(Ordering::SeqCst) >= wanted).then_some(())
            });
        }
    };
    go_on(); // Without replicators, these writes conflict.
    scene.start_replicators();
    let rounds = sample_or_all(1, 10);
    for victims in [&[1][..], &[2], &REGIONS].into_iter().cycle().take(3 * rounds) {
        go_on();
        let leaders: Vec<_> = victims.iter().map(|region| (*region, scene.leader(*region))).collect();
        leaders.iter().for_each(|(region, node)| scene.cluster(*region).kill(*node).unwrap());
        go_on();
        leaders.iter().for_each(|(region, node)| scene.cluster(*region).restart(*node).unwrap());
        scene.check_up();
    }
    drop(running);
    let mut keys: BTreeMap<Key, Vec<Write>> = BTreeMap::new();
    for (key, write) in writers.into_iter().flat_map(|writer| writer.join().unwrap()) {
        keys.entry(key).or_default().push(write);
    }

    let mut held = wait_for("all nodes of all regions hold the same", || scene.settled());
    for (key, writes) in &keys {
        let value = held.remove(key_name(*key).as_bytes()).map(|bytes| value_of(&bytes).unwrap());
        let latest =
            writes.iter().filter(|write| write.returned_ms.is_some()).map(|write| write.called_ms).max();
        let may_win =
            |write: &Write| write.value == value && write.returned_ms.is_none_or(|ms| Some(ms) >= latest);
        let is_untouched = value.is_none() && latest.is_none();
        assert!(is_untouched || writes.iter().any(may_win), "key {key} has {value:?} after {writes:#?}");
    }
    assert_eq!(held.keys().next(), None, "no write explains this key");
    let conflicts: u64 = wait_for("reports", || scene.states()).iter().map(|state| state.conflicts).sum();
    assert!(conflicts > 0, "no conflict was counted");
    scene.check_up();
    let writes: usize = keys.values().map(Vec::len).sum();
    println!("{writes} writes to {} keys, {conflicts} conflicts, {} leaders killed", keys.len(), 5 * rounds);
}

/// Makes the next write. Returns none if it was certainly not carried out.
fn write(client: &Client, region: u8, counters: &Counters) -> Option<(Key, Write)> {
    let now_ms = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis();
    let number = counters.next.fetch_add(1, Ordering::SeqCst);
    let (key, value) = ((number / WRITES_PER_KEY) as Key, (!number.is_multiple_of(5)).then_some(number));
    let called_ms = now_ms();
    let written = block_on(async {
        match value {
            Some(value) => client.set(key_name(key), value_bytes(value)).await,
            None => client.delete(key_name(key)).await,
        }
    });
    let returned_ms = match written {
        Ok(_) => Some(now_ms()),
        Err(error) if error.kind() == ErrorKind::OutcomeUnknown => None,
        Err(error) if is_of_the_moment(&error) => return None,
        Err(error) => panic!("no fault explains this answer in region {region}: {error:?}"),
    };
    counters.acknowledged[usize::from(region - 1)].fetch_add(returned_ms.is_some().into(), Ordering::SeqCst);
    Some((key, Write { value, called_ms, returned_ms }))
}
