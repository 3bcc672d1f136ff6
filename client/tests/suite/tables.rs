//! Tables on a real cluster. `table_keys.rs` tests the bytes of their keys.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Bound;
use std::thread;
use std::time::Duration;

use futures_lite::Stream;
use quorate_client::blocking::{Wait, iter};
use quorate_client::table::{Codec, Event, Events, Key, Postcard, Reason, Row, Rows};
use quorate_client::{Client, Condition, Error, Table};
use quorate_server::testing::TestCluster;
use serde::{Deserialize, Serialize};

use crate::programs::users::{add, quorate_as};
use crate::programs::{PATIENCE, Program, servers};

pub(crate) fn start() -> (TestCluster, Client) {
    let cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    let client = Client::connect(cluster.addresses()).unwrap().with_deadline(PATIENCE);
    (cluster, client)
}

/// Returns a table that has these keys.
fn filled<K: Key>(client: &Client, name: &str, keys: impl IntoIterator<Item = K>) -> Table<K, u8> {
    let table = client.table(name);
    client.batch_of(keys.into_iter().map(|key| table.set(&key, &0))).wait().unwrap();
    table
}

fn all<T>(rows: impl Stream<Item = Result<T, Error>> + Unpin) -> Vec<T> {
    iter(rows).map(Result::unwrap).collect()
}

fn keys<K, V>(rows: Rows<K, V>) -> Vec<K> {
    all(rows).into_iter().map(|row| row.key).collect()
}

fn value<K: Key, V>(table: &Table<K, V>, key: K) -> Option<V> {
    table.get(&key).wait().unwrap().map(|row| row.value)
}

/// Returns the text of an [`Error::Typed`].
fn reason(result: Result<impl Debug, Error>) -> String {
    match result {
        Err(Error::Typed(reason)) => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_range_has_the_keys_that_it_has_in_a_map() {
    let (_cluster, client) = start();
    let numbers = [-300, -1, 0, 129, 256];
    let table = filled(&client, "n", numbers.into_iter().rev());
    client.batch_of([client.set("n?", ""), client.set("nA", "")]).wait().unwrap();
    let ends = [-1, 128, 256];
    let bounds = [&ends.map(Bound::Included)[..], &ends.map(Bound::Excluded), &[Bound::Unbounded]].concat();
    for range in bounds.iter().flat_map(|start| bounds.iter().map(|end| (*start, *end))) {
        let mut expected = numbers.to_vec();
        expected.retain(|number| std::ops::RangeBounds::contains(&range, number));
        assert_eq!(keys(table.range(range)), expected, "{range:?}");
        expected.reverse();
        assert_eq!(all(table.range(range).reverse().keys()), expected, "{range:?}");
    }
    assert_eq!(keys(table.scan().limit(2)), [-300, -1]);
    assert_eq!(keys(table.range(0..).limit(0)), [0; 0]);
    assert_eq!(table.scan().keys().reverse().first().wait(), Ok(Some(256)));
    assert_eq!(table.range(1..129).first().wait(), Ok(None));
}

#[test]
fn prefixes_find_their_tuples_and_texts() {
    let (_cluster, client) = start();
    let texts = ["", "a", "a\0", "ab", "b"];
    let names = filled(&client, "names", texts.map(String::from));
    assert_eq!(keys(names.prefix("")), texts);
    assert_eq!(keys(names.prefix("a")), ["a", "a\0", "ab"]);
    assert_eq!(keys(names.range("a\0".."b")), ["a\0", "ab"]);
    assert_eq!(keys(names.range(..="a")), ["", "a"]);
    assert_eq!(names.get("").wait().unwrap().unwrap().key, "");
    let pairs = texts.into_iter().flat_map(|text| [(text.to_owned(), 0), (text.to_owned(), u64::MAX)]);
    let pairs = filled(&client, "pairs", pairs);
    assert_eq!(keys(pairs.prefix(&("a",))), [("a".into(), 0), ("a".into(), u64::MAX)]);
}

#[test]
fn a_table_neither_sees_nor_clears_another() {
    let (_cluster, client) = start();
    let names = ["user", "user-by-age", "user/a", "user@", ""];
    let tables: Vec<_> = names.iter().zip(0u8..).map(|(name, key)| filled(&client, name, [key])).collect();
    for (table, key) in tables.iter().zip(0..) {
        assert_eq!(keys(table.scan()), [key]);
        assert_eq!(table.clear().wait(), Ok(1));
        assert_eq!(value(table, key), None);
    }
}

#[test]
fn a_right_for_a_table_is_its_name_and_an_at_sign() {
    let (cluster, _) = start();
    let servers = servers(&cluster);
    let root = add("", &servers, &["root", "--admin"]);
    let token = add(&root, &servers, &["app", "--read", "user@", "--write", "user@"]);
    let client = Client::builder().servers(cluster.addresses()).deadline(PATIENCE).token(&token);
    let client = client.connect().unwrap();
    let users = filled(&client, "user", ["ada".to_owned()]);
    for rows in [users.scan(), users.range("a"..), users.range(.."b"), users.prefix("a")] {
        assert_eq!(keys(rows), ["ada"]);
    }
    let other = client.table::<u8, u8>("user-by-age").set(&1, &1).wait();
    assert!(matches!(other, Err(Error::Refused(_))), "{other:?}");
    assert_eq!(quorate_as(&token, &servers, &["scan", "user@"]).printed(), "user@\\x02ada\\x00\t0\n");
    assert_eq!(users.clear().wait(), Ok(1));
}

#[test]
fn writes_take_conditions_and_join_batches_across_tables() {
    let (_cluster, client) = start();
    let (jobs, results) = (client.table::<u64, String>("jobs"), client.table::<String, u64>("results"));
    let revision = jobs.set(&1, &"first".into()).if_absent().wait().unwrap().unwrap().revision();
    jobs.set(&1, &"second".into()).if_absent().wait().unwrap().unwrap_err();
    let found = jobs.get(&1).wait().unwrap();
    assert_eq!(Condition::of(&found), Condition::Revision(revision));
    let Row { key, value: job, revision: read, .. } = found.unwrap();
    assert_eq!((key, &*job, read), (1, "first", revision));
    let finish = |revision| {
        let both = jobs.client().batch_of([jobs.delete(&1), results.set("first", &7)]);
        both.only_if(jobs.key(&1), Condition::Revision(revision)).wait().unwrap()
    };
    assert!(finish(revision + 1).is_err() && finish(revision).is_ok());
    let found = results.get_many(["none", "first"]).wait().unwrap();
    let found: Vec<_> = found.into_iter().map(|row| row.map(|row| (row.key, row.value))).collect();
    assert_eq!((value(&jobs, 1), found), (None, vec![None, Some(("first".into(), 7))]));
}

#[test]
fn updates_from_several_threads_lose_no_step() {
    let (_cluster, client) = start();
    let counts = client.table::<String, u32>("counts");
    let count = |counts: Table<String, u32>| {
        for _ in 0..10 {
            counts.update("n", |old| Some(old.unwrap_or(0) + 1)).wait().unwrap();
        }
    };
    let threads = [counts.clone(), counts.clone()].map(|counts| thread::spawn(move || count(counts)));
    threads.into_iter().for_each(|thread| thread.join().unwrap());
    assert_eq!(counts.update("n", |old| old).wait(), Ok(Some(20)));
    assert_eq!(counts.update("n", |_| None).wait(), Ok(None));
    assert_eq!(value(&counts, "n".into()), None);
}

#[test]
fn json_values_survive_changes_of_their_type() {
    #[derive(Serialize, Deserialize)]
    struct Old {
        tries: u32,
        dropped: bool,
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct New {
        #[serde(default)]
        added: String,
        tries: i32,
    }
    let (_cluster, client) = start();
    client.table::<u32, Old>("jobs").set(&250, &Old { tries: 250, dropped: true }).wait().unwrap();
    assert_eq!(value(&client.table("jobs"), 250i64), Some(New { added: String::new(), tries: 250 }));
}

#[test]
fn what_could_not_be_read_back_is_not_written() {
    #[derive(Serialize, Deserialize, Debug)]
    enum Nested {
        Some { numbers: BTreeMap<u8, Vec<(Option<f32>,)>> },
    }
    struct Forgetful;
    impl Key for Forgetful {
        fn encode(&self, bytes: &mut Vec<u8>) {
            7.encode(bytes);
        }
        fn decode(_: &mut &[u8]) -> Result<Self, Reason> {
            Ok(Self)
        }
    }
    let (_cluster, client) = start();
    let floats = client.table::<u8, Option<f64>>("floats");
    assert!(reason(floats.set(&1, &Some(f64::NAN)).wait()).ends_with("JSON cannot hold NaN"));
    reason(floats.set(&1, &Some(f64::NAN)).ttl(PATIENCE).if_absent().wait());
    reason(client.batch_of([floats.set(&1, &None), floats.set(&2, &Some(f64::INFINITY))]).wait());
    reason(floats.update(&1, |_| Some(Some(f64::NAN))).wait());
    let nested = Nested::Some { numbers: [(1, vec![(Some(f32::NEG_INFINITY),)])].into() };
    reason(client.table::<u8, Nested>("nested").set(&1, &nested).wait());
    reason(client.table_with::<u8, serde_json::Value>("any", Postcard).set(&1, &7.into()).wait());
    let forgetful = client.table::<Forgetful, u8>("keys").set(&Forgetful, &1).wait();
    assert!(reason(forgetful).ends_with("2 bytes are left over"));
    reason(client.table::<Vec<Forgetful>, u8>("keys").set(&vec![Forgetful], &1).wait());
    assert_eq!(all(client.scan(..)), []);
}

#[test]
fn a_codec_decides_what_is_stored() {
    struct Text;
    impl Codec<String> for Text {
        fn encode(&self, value: &String) -> Result<Vec<u8>, Reason> {
            Ok(value.clone().into())
        }
        fn decode(&self, bytes: &[u8]) -> Result<String, Reason> {
            Ok(String::from_utf8(bytes.into())?)
        }
    }
    let (_cluster, client) = start();
    let tables = [client.table("t"), client.table_with("t", Postcard), client.table_with("t", Text)];
    for (table, stored) in tables.iter().zip([&b"\"ada\""[..], b"\x03ada", b"ada"]) {
        table.set(&1u8, &"ada".into()).wait().unwrap();
        assert_eq!(client.get(table.key(&1)).wait().unwrap().value.unwrap().value, stored);
        assert_eq!(value(table, 1).unwrap(), "ada");
    }
}

#[test]
fn a_row_that_cannot_be_decoded_is_named_and_hides_no_other() {
    let (_cluster, client) = start();
    let table = filled(&client, "t", [1u8, 3]);
    client.batch_of([client.set(table.key(&2), "no JSON"), client.set("t@\x02", "0")]).wait().unwrap();
    let scanned: Vec<_> = iter(table.scan()).map(|row| row.ok().map(|row| row.key)).collect();
    assert_eq!(scanned, [None, Some(1), None, Some(3)]);
    assert_eq!(all(table.range(0..).keys()), [1, 2, 3]);
    assert!(reason(table.get(&2).wait()).starts_with("at t@\\x15\\x02, the value cannot be read as `u8`"));
    reason(table.update(&2, |_| unreachable!("there is no old value to give")).wait());
    let watched: Vec<_> = iter(table.watch().with_current()).take(5).map(|event| event.is_ok()).collect();
    assert_eq!(watched, [false, true, false, true, true]);
    assert_eq!(table.clear().wait(), Ok(4));
}

/// Returns the next events as text.
fn told(events: &mut Events<(u8, u8), u8>, count: usize) -> Vec<String> {
    let text = |event: Result<_, Error>| match event.unwrap() {
        Event::Set(Row { key, value, .. }) => format!("{key:?} = {value}"),
        Event::Deleted { key, .. } => format!("{key:?} deleted"),
        Event::Expired { key, .. } => format!("{key:?} expired"),
        other => format!("{other:?}"),
    };
    iter(events).take(count).map(text).collect()
}

#[test]
fn watches_report_the_rows_of_a_table_a_prefix_or_a_key() {
    let (_cluster, client) = start();
    let table = filled(&client, "t", [(1, 1), (2, 1)]);
    let (mut of_prefix, mut of_key) = (table.prefix(&(2,)).watch().with_current(), table.watch_key(&(1, 1)));
    assert_eq!(told(&mut of_prefix, 2), ["(2, 1) = 0", "Current"]);
    of_key.begin().wait().unwrap();
    let mut of_table = table.watch().after(of_key.token().unwrap());
    table.delete(&(2, 1)).wait().unwrap();
    table.set(&(1, 1), &5).wait().unwrap();
    table.set(&(2, 2), &6).ttl(Duration::from_millis(1)).wait().unwrap();
    drop((table, client));
    assert_eq!(told(&mut of_prefix, 3), ["(2, 1) deleted", "(2, 2) = 6", "(2, 2) expired"]);
    assert_eq!(told(&mut of_key, 1), ["(1, 1) = 5"]);
    assert_eq!(told(&mut of_table, 3), ["(2, 1) deleted", "(1, 1) = 5", "(2, 2) = 6"]);
}

/// `Client::typed` of releases up to 0.1.7 stored a prefix and the key as postcard, and the value as postcard.
#[test]
fn stored_postcard_keys_and_values_move_to_a_table() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Account {
        owner: String,
        cents: i64,
    }
    let (_cluster, client) = start();
    client.set(b"accounts/\x81\x01", b"\x03Ada\xD0\x0F").wait().unwrap();
    let table = client.table::<u64, Account>("accounts");
    let stored = || all(client.scan(quorate_client::prefix(b"accounts/")));
    for old in stored() {
        let id: u64 = Postcard.decode(&old.key["accounts/".len()..]).unwrap();
        let account: Account = Postcard.decode(&old.value).unwrap();
        client.batch_of([table.set(&id, &account), client.delete(&old.key)]).wait().unwrap();
    }
    assert_eq!(value(&table, 129), Some(Account { owner: "Ada".into(), cents: 1000 }));
    assert!(stored().is_empty());
}

#[test]
fn postcard_reads_what_was_stored_before_a_variant_was_added_at_the_end() {
    #[derive(Serialize, Deserialize)]
    enum Job {
        V1 { command: String },
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum Work {
        V1 { order: String },
        V2 { order: String, tries: u32 },
    }
    let stored = Postcard.encode(&Job::V1 { command: "wash".into() }).unwrap();
    let work: Work = Postcard.decode(&stored).unwrap();
    assert_eq!(work, Work::V1 { order: "wash".into() });
}

#[test]
fn a_table_can_be_kept_and_its_calls_can_be_spawned() {
    fn kept(value: impl Debug + Send + 'static) -> String {
        format!("{value:?}")
    }
    fn shared(_: &(impl Clone + Sync)) {}
    fn spawned(_: impl Future + Send + 'static) {}
    #[derive(Serialize, Deserialize)]
    struct Plain;
    let (client, _driver) = Client::builder().servers(["127.0.0.1:1"]).build().unwrap();
    let table = client.table::<String, Plain>("jobs");
    shared(&table);
    assert_eq!(kept(table.clone()), r#"Table { prefix: "jobs@", .. }"#);
    assert!(kept(table.scan()).contains("jobs@") && kept(table.watch()).contains("jobs@"));
    spawned(async move {
        let names = ["a".to_owned()];
        table.set("a", &Plain).await?;
        table.get("a").await?;
        table.get_many(&names).await?;
        table.get_many(["a", "b"]).await?;
        table.update("a", |old| old).await?;
        table.range("a"..).first().await?;
        table.watch().next().await;
        table.clear().await
    });
}
