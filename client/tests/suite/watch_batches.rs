//! Tests of `Events::batches`, with a real cluster: after each batch, a copy is in a state that the cluster had.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use futures_lite::future::poll_once;
use quorate_client::blocking::{Wait, iter};
use quorate_client::shard::slot_of;
use quorate_client::{Batches, Client, Entry, Event, Events, starting_with, table};
use quorate_server::testing::TestCluster;

use crate::programs::PATIENCE;
use crate::shards::{builder, connect};

type Map = BTreeMap<Vec<u8>, Entry>;

/// More than a page of a scan has.
const ACCOUNTS: usize = 1500;

const HISTORY_BYTES: usize = 256 << 10;

fn start() -> (TestCluster, Client) {
    let cluster = builder(1).settings(|node| node.watch_history_bytes = HISTORY_BYTES).start().unwrap();
    let client = connect(&cluster);
    (cluster, client)
}

/// Applies the next batch, and returns its events.
fn step(batches: &mut Batches, copy: &mut Map) -> Vec<Event> {
    let events = batches.next().wait_timeout(PATIENCE).expect("a batch comes").unwrap().unwrap();
    events.iter().cloned().for_each(|event| event.apply_to(copy));
    events
}

/// Sets the host and the password to the same value.
fn set_database(client: &Client, tag: &str, version: usize) {
    let set = |name| client.set(format!("db/{{{tag}}}/{name}"), version.to_string());
    client.batch_of(["host", "password"].map(set)).wait().unwrap();
}

fn is_matching(copy: &Map) -> bool {
    Vec::from_iter(copy.values()).chunks(2).all(|pair| pair.len() == 2 && pair[0].value == pair[1].value)
}

fn account(number: usize) -> String {
    format!("account/{{bank}}{number:04}")
}

fn open_accounts(client: &Client) {
    client.batch_of((0..ACCOUNTS).map(|number| client.set(account(number), "0"))).wait().unwrap();
}

/// Makes an account on the first page owe `amount` to one on the last page.
fn transfer(client: &Client, amount: usize) {
    let from = amount % 100;
    let sets = [(from, format!("-{amount}")), (ACCOUNTS - 1 - from, amount.to_string())];
    client.batch_of(sets.map(|(number, balance)| client.set(account(number), balance))).wait().unwrap();
}

fn sum(copy: &Map) -> i64 {
    assert_eq!(copy.len(), ACCOUNTS);
    copy.values().map(|entry| str::from_utf8(&entry.value).unwrap().parse::<i64>().unwrap()).sum()
}

/// Returns a watch that has read its first page and no other, with a copy that has its first event.
fn after_first_page(client: &Client) -> (Events, Map) {
    let (mut events, mut copy) = (client.watch(starting_with("account/")).with_current(), Map::new());
    events.next().wait().unwrap().unwrap().apply_to(&mut copy);
    (events, copy)
}

#[test]
fn a_copy_never_has_the_new_host_with_the_old_password() {
    let (_cluster, client) = start();
    set_database(&client, "a", 0);
    let (mut batches, mut copy) = (client.watch(starting_with("db/")).with_current().batches(), Map::new());
    assert_eq!(step(&mut batches, &mut copy)[2..], [Event::Current]);
    let (mut events, mut by_event) =
        (client.watch(..).after(batches.token().unwrap()).events(), copy.clone());
    (1..=100).for_each(|version| set_database(&client, "a", version));
    for version in 1..=100 {
        assert_eq!(step(&mut batches, &mut copy).len(), 2);
        assert!(copy.values().all(|entry| entry.value == version.to_string().as_bytes()));
        if version % 10 == 0 {
            batches = client.watch(starting_with("db/")).after(batches.token().unwrap()).events().batches();
        }
    }
    events.next().wait().unwrap().unwrap().apply_to(&mut by_event);
    assert!(!is_matching(&by_event), "single events show half of a write");
}

#[test]
fn the_first_batch_includes_a_transfer_between_two_pages() {
    let (_cluster, client) = start();
    open_accounts(&client);
    let [(events, mut by_event), (batched, mut copy)] = [(); 2].map(|()| after_first_page(&client));
    transfer(&client, 7);
    // The last page has seen this entry, too, of which the watch learns only by its position.
    client.set("elsewhere", "").wait().unwrap();
    let until_current = iter(events).map(Result::unwrap).take_while(|event| *event != Event::Current);
    until_current.for_each(|event| event.apply_to(&mut by_event));
    assert_eq!(sum(&by_event), 7, "the pages are no snapshot");
    assert_eq!(step(&mut batched.batches(), &mut copy).last(), Some(&Event::Current));
    assert_eq!(sum(&copy), 0);
}

#[test]
fn a_history_that_is_lost_within_a_batch_does_not_split_it() {
    let (_cluster, client) = start();
    open_accounts(&client);
    let (events, mut copy) = after_first_page(&client);
    client.set("large", vec![0; HISTORY_BYTES + 1]).wait().unwrap();
    transfer(&client, 7);
    let batch = step(&mut events.batches(), &mut copy);
    assert_eq!(sum(&copy), 0);
    assert_eq!(batch.len(), ACCOUNTS, "each key but the first comes once, and so does `Current`");
}

#[test]
fn the_sum_is_right_after_each_batch_during_transfers_although_futures_are_dropped() {
    let (_cluster, client) = start();
    open_accounts(&client);
    let is_done = AtomicBool::new(false);
    let copy_sums = || {
        let (mut batches, mut copy) =
            (client.watch(starting_with("account/")).with_current().batches(), Map::new());
        let mut next_sum = || loop {
            let Some(batch) = poll_once(batches.next()).wait() else {
                thread::yield_now();
                continue;
            };
            batch.unwrap().unwrap().into_iter().for_each(|event| event.apply_to(&mut copy));
            return sum(&copy);
        };
        [(); 5].map(|()| next_sum())
    };
    let sums = thread::scope(|scope| {
        scope.spawn(|| {
            (1..)
                .take_while(|_| !is_done.load(Ordering::Relaxed))
                .for_each(|amount| transfer(&client, amount))
        });
        let sums = scope.spawn(|| [(); 10].map(|()| copy_sums())).join();
        is_done.store(true, Ordering::Relaxed);
        sums.unwrap()
    });
    assert_eq!(sums, [[0; 5]; 10]);
}

#[test]
fn the_keys_of_each_shard_are_in_a_state_that_it_had_while_slots_move() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    let slot = |tag: &str| slot_of(tag.as_bytes()).unwrap();
    let map = client.shards().map().wait().unwrap().unwrap();
    let tag_in =
        |shard| ["a", "b", "c", "d"].into_iter().find(|tag| map.owner(slot(tag)).shard == shard).unwrap();
    let (moving, staying) = (tag_in(1), tag_in(2));
    [moving, staying].iter().for_each(|tag| set_database(&client, tag, 0));
    let (mut batches, mut copy) = (client.watch(starting_with("db/")).with_current().batches(), Map::new());
    assert_eq!(step(&mut batches, &mut copy).len(), 5);
    // The source has so many changes before its departure that the watch is ahead at the target by then.
    (1..=10).for_each(|version| set_database(&client, moving, version));
    client.shards().move_slots(&[slot(moving)].into_iter().collect(), 2).wait().unwrap();
    for version in 11..=20 {
        [moving, staying].iter().for_each(|tag| set_database(&client, tag, version));
    }
    loop {
        step(&mut batches, &mut copy);
        assert!(is_matching(&copy), "{copy:?}");
        let [moved, stayed] = [moving, staying].map(|tag| {
            let host = &copy[format!("db/{{{tag}}}/host").as_bytes()];
            str::from_utf8(&host.value).unwrap().parse::<usize>().unwrap()
        });
        assert!(
            moved <= 10 && stayed == 0 || (stayed.max(10)..=stayed.max(10) + 1).contains(&moved),
            "{moved} and {stayed}"
        );
        if (moved, stayed) == (20, 20) {
            break;
        }
    }
}

#[test]
fn a_row_that_cannot_be_decoded_hides_no_other_row_of_its_batch() {
    let (_cluster, client) = start();
    let table = client.table::<u8, u8>("t");
    let mut batches = iter(table.watch().with_current().batches());
    assert_eq!(batches.next(), Some(Ok(vec![Ok(table::Event::Current)])));
    client.batch_of([client.set(table.key(&1), "no JSON"), table.set(&2, &5)]).wait().unwrap();
    let batch = batches.next().unwrap().unwrap();
    assert!(matches!(&batch[..], [Err(_), Ok(table::Event::Set(row))] if row.value == 5), "{batch:?}");
}

#[test]
fn a_watch_that_has_begun_misses_no_write_and_another_continues_at_its_position() {
    let (_cluster, client) = start();
    let (mut batches, mut copy) = (client.watch(starting_with("db/")).events().batches(), Map::new());
    batches.begin().wait().unwrap();
    assert!(batches.position().is_some());
    (1..=2).for_each(|version| set_database(&client, "a", version));
    let first = step(&mut batches, &mut copy);
    assert!(first.len() == 2 && copy.values().all(|entry| entry.value == b"1"));
    let continued = client.watch(starting_with("db/")).after_position(batches.position().unwrap());
    step(&mut continued.events().batches(), &mut copy);
    assert!(copy.values().all(|entry| entry.value == b"2"));
}
