//! Tests of scans over ranges of all forms, and of deleting ranges.

use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crate::fake::calls::patient;
use crate::programs::{cluster_and_client, text_of, wait_for};
use quorate_client::blocking::{Wait, iter};
use quorate_client::{
    Client, ErrorKind, KeyRange, Range, RangeEnd, Scan, exactly, limits, prefix, starting_with,
};
use quorate_protocol::user;

pub(crate) fn fill(client: &Client, keys: &[impl AsRef<[u8]>]) {
    client.batch_of(keys.iter().map(|key| client.set(key, "value"))).wait().unwrap();
}

/// Returns the keys with spaces between them. They come on pages of two.
pub(crate) fn keys(scan: Scan<'_>) -> String {
    let keys = iter(scan.items_per_page(2)).map(|item| String::from_utf8(item.unwrap().key).unwrap());
    keys.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_scan_takes_any_range_and_goes_in_both_directions() {
    let (_cluster, client) = cluster_and_client();
    fill(&client, &["a", "b", "b/1", "b/2", "b/3", "c", "cc"]);
    let owned = |name: &str| client.clone().scan(starting_with(format!("{name}/")));
    let scans = || {
        [
            (client.scan(..), "a b b/1 b/2 b/3 c cc"),
            (client.scan("b".."c"), "b b/1 b/2 b/3"),
            (client.scan(b"b/3"..=b"c/0"), "b/3 c"),
            (client.scan(String::from("c")..), "c cc"),
            (client.scan(.."b"), "a"),
            (client.scan(..="b"), "a b"),
            (client.scan((Bound::Excluded("b/2"), Bound::Included("c"))), "b/3 c"),
            (client.scan("c".."a"), ""),
            (client.scan("b".."b"), ""),
            (client.scan(Range { start: b"", end: RangeEnd::Prefix(b"b/") }), "b/1 b/2 b/3"),
            (owned("b"), "b/1 b/2 b/3"),
        ]
    };
    for ((forward, expected), (backward, _)) in scans().into_iter().zip(scans()) {
        assert_eq!(keys(forward), expected);
        assert_eq!(keys(backward.reverse()), expected.rsplit(' ').collect::<Vec<_>>().join(" "));
    }
}

#[test]
fn ranges_and_prefixes_are_exact_at_the_lowest_the_highest_and_the_longest_keys() {
    let (_cluster, client) = cluster_and_client();
    let longest = [0xff; limits::KEY_BYTES_MAX];
    let ends: [&[u8]; 6] = [b"", b"\0", b"\0\0", b"\xfe\xff", b"\xff", &longest];
    let stored = &ends[1..];
    fill(&client, stored);
    let check = |range: KeyRange, contains: &dyn Fn(&[u8]) -> bool| {
        let found =
            |scan: Scan<'_>| Vec::from_iter(iter(scan.items_per_page(1)).map(|item| item.unwrap().key));
        let mut expected: Vec<_> = stored.iter().copied().filter(|key| contains(key)).collect();
        assert_eq!(found(client.scan(range.clone())), expected, "{range:?}");
        expected.reverse();
        assert_eq!(found(client.scan(range.clone()).reverse()), expected, "{range:?}");
    };
    let bounds = [&ends.map(Bound::Included)[..], &ends.map(Bound::Excluded), &[Bound::Unbounded]].concat();
    for range in bounds.iter().flat_map(|start| bounds.iter().map(|end| (*start, *end))) {
        check(range.into(), &|key| RangeBounds::<[u8]>::contains(&range, key));
    }
    ends.iter().for_each(|start| check(prefix(start).into(), &|key| key.starts_with(start)));
}

#[test]
fn a_prefix_takes_the_bytes_that_it_always_took() {
    let text = "a".to_owned();
    let shared = std::sync::Arc::new(b"a".to_vec());
    let boxed = Box::<[u8]>::from(*b"a");
    assert_eq!([prefix(&[97]), prefix(text.as_ref()), prefix(&shared), prefix(&boxed)], [prefix(b"a"); 4]);
    assert_eq!(prefix(&[]), prefix(b""));
}

#[test]
fn a_scan_leaves_out_values_or_adds_when_keys_expire() {
    let (_cluster, client) = cluster_and_client();
    let late = UNIX_EPOCH + Duration::from_secs(4_000_000_000);
    let revision = client.set("a", "value").expires_at(late).wait().unwrap().revision();
    let item = client.scan(..).keys_only().next().wait().unwrap().unwrap();
    assert_eq!((item.key, item.revision, item.value), (b"a".into(), revision, vec![]));
    let page = client.scan(..).entries().next_page().wait().unwrap().unwrap();
    assert!(page.token.index() >= revision && !page.more);
    assert_eq!((&*page.entries[0].value, page.entries[0].expires_at), (&b"value"[..], Some(late)));
}

#[test]
fn a_watch_takes_text_and_standard_ranges() {
    let (_cluster, client) = cluster_and_client();
    let before = client.set("before", "").wait().unwrap().token();
    fill(&client, &["a", "b", "c"]);
    for watch in [client.watch("b"..="c"), client.watch(starting_with("b")), client.watch(exactly("b"))] {
        assert_eq!(watch.after(before).next().wait().unwrap().unwrap().key, b"b");
    }
}

#[test]
#[ignore = "slow: fills a limit"]
fn a_prefix_is_deleted_however_many_and_long_its_keys_are() {
    let (_cluster, client) = cluster_and_client();
    let short = (0..limits::BATCH_MUTATIONS_MAX + 1).map(|number| format!("p/{number}"));
    let long = (0..600).map(|number| format!("p/{number:0width$}", width = limits::KEY_BYTES_MAX - 2));
    let all: Vec<_> = short.chain(long).collect();
    all.chunks(400).for_each(|keys| fill(&client, keys));
    fill(&client, &["p", "p0"]);
    assert_eq!(client.delete_prefix("p/").wait(), Ok(all.len() as u64));
    assert_eq!(client.delete_prefix("p/").wait(), Ok(0));
    assert_eq!(keys(client.scan(..)), "p p0");
}

#[test]
fn all_keys_are_deleted_only_if_that_is_plainly_asked_for_and_never_those_of_the_cluster() {
    let (_cluster, client) = cluster_and_client();
    fill(&client, &["\0", "a"]);
    let error = client.delete_prefix("").wait().unwrap_err();
    assert!(error.kind() == ErrorKind::Refused && error.to_string().contains("delete_range(..)"), "{error}");
    assert_eq!(client.delete_range(..).wait(), Ok(2));

    // The fake shows and changes reserved keys like any others.
    let client = patient([crate::fake::store()]).connect().unwrap();
    fill(&client, &[user::key_of("ada")]);
    assert_eq!(client.delete_prefix(user::RESERVED).wait(), Ok(0));
    assert!(client.get(user::key_of("ada")).wait().unwrap().value.is_some());
}

#[test]
fn deleting_a_prefix_ends_although_a_writer_goes_on() {
    let (_cluster, client) = cluster_and_client();
    let is_deleted = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for batch in (0..).take_while(|_| !is_deleted.load(Ordering::Relaxed)) {
                fill(&client, &Vec::from_iter((0..500).map(|key| format!("p/{batch:06}/{key}"))));
            }
        });
        wait_for("there are several pages", || text_of(&client, "p/000004/0"));
        let deleted = client.delete_prefix("p/").wait();
        is_deleted.store(true, Ordering::Relaxed);
        assert!(deleted.unwrap() >= 2500);
    });
    assert_eq!(keys(client.scan(.."p/000005")), "");
}
