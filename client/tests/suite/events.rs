//! Tests of `Watch::events` and `Watch::with_current`, and of many watches, with a real cluster.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use futures_lite::future;
use quorate_client::blocking::Wait;
use quorate_client::{
    Client, Consistency, Entry, Error, ErrorKind, Event, Events, Index, InvalidRequest, ValueKind, limits,
    prefix,
};
use quorate_protocol::Durability;
use quorate_server::testing::TestCluster;

const PATIENCE: Duration = Duration::from_secs(120);

const HISTORY_BYTES: usize = 256 << 10;

/// More keys than two pages of a scan have.
const KEYS: usize = 2500;

fn start(replicas: u8, quorum: u8) -> (TestCluster, Client) {
    let builder = TestCluster::builder(replicas, quorum).durability(Durability::Os).patience(PATIENCE);
    let cluster = builder.settings(|node| node.watch_history_bytes = HISTORY_BYTES).start().unwrap();
    let client = Client::builder().servers(cluster.addresses()).deadline(PATIENCE).connect().unwrap();
    (cluster, client)
}

fn key(number: usize) -> String {
    format!("k/{number:05}")
}

fn set(client: &Client, key: &str) -> Index {
    client.set(key, "changed").wait().unwrap().revision()
}

fn delete(client: &Client, key: &str) -> Index {
    client.delete(key).wait().unwrap().revision()
}

fn fill(client: &Client) {
    client.batch_of((0..KEYS).map(|number| client.set(key(number), "first"))).wait().unwrap();
}

/// Writes an entry that is larger than the history, so that every watch loses its place.
fn lose_history(client: &Client) {
    client.set("large", vec![0; HISTORY_BYTES + 1]).wait().unwrap();
}

fn next(events: &mut Events) -> Event {
    loop {
        match events.next().wait_timeout(PATIENCE).expect("an event comes").expect("it has no end") {
            Ok(event) => return event,
            Err(error) => assert_eq!(error.kind(), ErrorKind::Retryable, "{error}"),
        }
    }
}

/// A copy of the keys with the prefix `k/`, which checks every event.
struct Mirror {
    events: Events,
    map: BTreeMap<Vec<u8>, Entry>,
    /// The index of the last event of each key.
    latest: BTreeMap<Vec<u8>, Index>,
    /// The key and the index of every event.
    log: Vec<(String, Index)>,
    /// How often `Current` has come.
    currents: usize,
}

impl Mirror {
    fn of(client: &Client) -> Self {
        let events = client.watch(prefix(b"k/")).with_current();
        Self { events, map: BTreeMap::new(), latest: BTreeMap::new(), log: Vec::new(), currents: 0 }
    }

    fn take(&mut self) {
        let event = next(&mut self.events);
        let (key, index) = match &event {
            Event::Set(entry) => (&entry.key, entry.revision),
            Event::Deleted { key, index, .. } | Event::Expired { key, index, .. } => {
                assert!(self.map.contains_key(key), "{event:?} is about a key that is absent");
                (key, *index)
            }
            _ => return self.currents += 1,
        };
        let before = self.latest.insert(key.clone(), index);
        assert!(before < Some(index), "{event:?} comes after index {before:?}");
        self.log.push((String::from_utf8(key.clone()).unwrap(), index));
        event.apply_to(&mut self.map);
    }

    fn take_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            self.take();
        }
    }

    /// Takes all events up to a write that is made now, and compares the copy with the store. Returns the events
    /// since the last call, without that write.
    fn catch_up(&mut self, client: &Client) -> Vec<(String, Index)> {
        let end = set(client, "k/end");
        self.take_until(|mirror| mirror.latest.get(&b"k/end"[..]) == Some(&end));
        // If a page has shown that write, changes of keys on earlier pages may follow. A later write follows them.
        let end = set(client, "k/end");
        self.take_until(|mirror| mirror.latest.get(&b"k/end"[..]) == Some(&end));
        let stored = quorate_client::blocking::iter(client.scan(prefix(b"k/"))).map(Result::unwrap);
        let stored: Vec<_> = stored.map(|item| (item.key, item.revision, item.value)).collect();
        let copied = self.map.values().cloned().map(|entry| (entry.key, entry.revision, entry.value));
        assert!(copied.eq(stored), "the copy differs from the store");
        self.log.drain(..).filter(|(key, _)| key != "k/end").collect()
    }
}

#[test]
fn a_change_during_the_first_reading_comes_once_whichever_page_has_its_key() {
    let (_cluster, client) = start(1, 1);
    fill(&client);
    let mut mirror = Mirror::of(&client);
    mirror.take(); // The first page has been read, and no other.
    let (first_page, second_page) = (key(999), key(1000));
    let late = [(first_page.clone(), set(&client, &first_page)), (key(5), delete(&client, &key(5)))];
    set(&client, &second_page);
    set(&client, &second_page);
    delete(&client, &key(2000));
    set(&client, "k/new");
    mirror.take_until(|mirror| mirror.currents == 1);
    assert_eq!(
        (mirror.log.len(), mirror.events.token()),
        (KEYS, None),
        "the first page is older than the last"
    );
    assert_eq!(mirror.catch_up(&client)[KEYS..], late);
    assert_eq!(mirror.currents, 1);
}

#[test]
fn after_a_lost_history_exactly_the_difference_comes() {
    let (_cluster, client) = start(1, 1);
    fill(&client);
    let mut mirror = Mirror::of(&client);
    mirror.catch_up(&client);
    for round in 0..3 {
        lose_history(&client);
        // The first and the last key, and those at which pages meet.
        let gone = [round, 999 - round, 1000 + round, KEYS - 1 - round].map(key);
        gone.iter().for_each(|key| _ = delete(&client, key));
        set(&client, &key(1500));
        set(&client, "k/brief");
        delete(&client, "k/brief");
        let changed = set(&client, &key(1500));
        mirror.take_until(|mirror| mirror.currents == round + 2);
        let events = mirror.catch_up(&client);
        assert!(events.contains(&(key(1500), changed)));
        assert_eq!(events.len(), gone.len() + 1, "{events:?}");
    }
}

#[test]
fn a_history_that_is_lost_during_each_reading_loses_and_doubles_nothing() {
    let (_cluster, client) = start(1, 1);
    fill(&client);
    let mut mirror = Mirror::of(&client);
    for round in 0..3 {
        mirror.take(); // An event of the first page.
        lose_history(&client);
        delete(&client, &key(round));
        delete(&client, &key(2000 + round));
        mirror.take_until(|mirror| mirror.currents == round + 1);
    }
    assert_eq!(mirror.catch_up(&client).len(), KEYS - 1 + 3 + 2, "one key was gone before its page was read");
    assert_eq!(mirror.currents, 4);
}

/// Writes and deletes keys while the leader is killed three times, and mirrors them. Returns the mirror with the
/// writes that have changed something.
fn mirror_through_failovers(consistency: Consistency, loses_history: bool) -> (Mirror, Vec<(String, Index)>) {
    let (mut cluster, client) = start(3, 2);
    fill(&client);
    let reader = Client::builder().servers(cluster.addresses()).consistency(consistency);
    let mut mirror = Mirror::of(&reader.deadline(PATIENCE).connect().unwrap());
    if !loses_history {
        mirror.catch_up(&client);
    }
    let writes = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let (mut random, mut writes) = (fastrand::Rng::with_seed(7), Vec::new());
            for round in 0..3 {
                let killed = cluster.kill_leader().unwrap();
                for step in 0..40 {
                    let key = key(random.usize(..25) * 100);
                    writes.push((key.clone(), set(&client, &key)));
                    if random.bool() {
                        writes.push((key.clone(), delete(&client, &key)));
                    }
                    if step == 10 * round + 5 {
                        cluster.restart(killed).unwrap();
                    }
                    if loses_history && step % 13 == 12 {
                        lose_history(&client);
                    }
                }
                cluster.wait_until_ready().unwrap();
            }
            set(&client, "k/done");
            writes
        });
        mirror.take_until(|mirror| mirror.map.contains_key(&b"k/done"[..]));
        writer.join().unwrap()
    });
    mirror.log = mirror.catch_up(&client);
    (mirror, writes)
}

#[test]
fn every_change_comes_across_failovers_while_the_history_lasts() {
    let (mirror, writes) = mirror_through_failovers(Consistency::Linearizable, false);
    assert_eq!((mirror.currents, &mirror.log[..mirror.log.len() - 1]), (1, &writes[..]));
}

#[test]
#[ignore = "slow: works through failovers"]
fn the_copy_equals_the_store_across_failovers_and_lost_histories() {
    for consistency in [Consistency::Linearizable, Consistency::Local] {
        let (mirror, _) = mirror_through_failovers(consistency, true);
        assert!(mirror.currents > 1, "the history was lost");
    }
}

#[test]
fn an_empty_range_is_current_at_once_and_its_token_continues_the_watch() {
    let (_cluster, client) = start(1, 1);
    let mut events = client.watch_key(b"k").with_current();
    assert_eq!((events.token(), next(&mut events)), (None, Event::Current));
    let revision = set(&client, "k");
    let mut continued = client.watch_key(b"k").after(events.token().unwrap()).events();
    let event = next(&mut events);
    assert!(matches!(&event, Event::Set(entry) if entry.revision == revision));
    assert_eq!(next(&mut continued), event);
}

#[test]
fn a_watch_that_has_begun_reports_the_next_write_and_loses_nothing_by_a_timeout() {
    let (_cluster, client) = start(1, 1);
    let (mut watch, mut events) = (client.watch_key(b"k"), client.watch_key(b"k").events());
    future::try_zip(watch.begin(), events.begin()).wait().unwrap();
    assert_eq!(watch.next().wait_timeout(Duration::from_millis(1)), None);
    watch.begin().wait().unwrap();
    let revision = set(&client, "k");
    assert_eq!(watch.next().wait_timeout(PATIENCE).unwrap().unwrap().unwrap().index, revision);
    assert!(matches!(next(&mut events), Event::Set(entry) if entry.revision == revision));
}

#[test]
fn events_of_nothing_fail_once_and_end() {
    let (_cluster, client) = start(1, 1);
    for mut events in [client.watch_key(b"").events(), client.watch_key(b"").with_current()] {
        let error = Error::Invalid(InvalidRequest::EmptyKey);
        assert_eq!(events.next().wait(), Some(Err(error.clone())));
        assert_eq!((events.next().wait(), events.begin().wait()), (None, Err(error)));
    }
}

#[test]
fn events_tell_deadlines_and_kinds_and_an_expiry_from_a_deletion() {
    let (_cluster, client) = start(1, 1);
    let mut events = client.watch(prefix(b"k")).events();
    events.begin().wait().unwrap();
    client.set("k", "v").ttl(Duration::from_secs(3600)).kind(ValueKind::HASH).wait().unwrap();
    let Event::Set(entry) = next(&mut events) else { panic!("the key is set") };
    assert_eq!((entry.kind, entry.expires_at.is_some()), (ValueKind::HASH, true));
    assert_eq!(next(&mut client.watch(prefix(b"k")).with_current()), Event::Set(entry));
    let deleted = delete(&client, "k");
    assert!(matches!(next(&mut events), Event::Deleted { index, .. } if index == deleted));
    client.set("k", "v").ttl(Duration::from_millis(1)).wait().unwrap();
    assert!(matches!(next(&mut events), Event::Set(_)));
    assert!(matches!(next(&mut events), Event::Expired { key, .. } if key == b"k"));
}

#[test]
#[ignore = "slow: fills a limit"]
fn ten_thousand_watches_share_a_connection_with_other_calls_and_survive_a_restart() {
    let (mut cluster, client) = start(1, 1);
    let executor = smol::LocalExecutor::new();
    let watch = |number| {
        let mut watch = client.watch_key(key(number).as_bytes());
        executor.spawn(async move { watch.begin().await.map(|()| watch) })
    };
    let begun: Vec<_> = (0..limits::WATCHES_MAX).map(watch).collect();
    let watches: Vec<_> = begun.into_iter().map(|task| executor.run(task).wait().unwrap()).collect();
    assert_eq!(client.status(false).wait().unwrap().view().watches as usize, limits::WATCHES_MAX);
    assert_eq!(client.watch_key(b"one more").begin().wait(), Err(Error::TooManyWatches));
    let node = cluster.leader().unwrap();
    cluster.restart(node).unwrap();
    fill(&client);
    let changes: Vec<_> =
        watches.into_iter().map(|mut watch| executor.spawn(async move { watch.next().await })).collect();
    for (number, change) in changes.into_iter().enumerate().take(KEYS) {
        let change = executor.run(change).wait_timeout(PATIENCE).unwrap().unwrap().unwrap();
        assert_eq!(change.key, key(number).as_bytes());
    }
}
