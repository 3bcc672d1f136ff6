//! Tests of keys that expire, and of reading several keys.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::commands::{error, quorate};
use crate::fake::always;
use crate::programs::{cluster_and_client, text_of, wait_for};
use quorate_client::blocking::{Wait, iter};
use quorate_client::{Acks, Client, Error, ErrorKind, InvalidRequest, Ttl, ValueKind, WriteResult, limits};
use quorate_protocol::response::{Obstacle, Refusal};

const HOUR: Duration = Duration::from_secs(3600);

/// A time in the year 2096.
fn late() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(4_000_000_000)
}

fn expires_at(client: &Client, key: &str) -> Option<SystemTime> {
    client.get_many([key]).wait().unwrap().entries.remove(0).unwrap().expires_at
}

#[test]
fn a_key_goes_away_when_its_time_is_over() {
    let (_cluster, client) = cluster_and_client();
    client.set("brief", "1").ttl(Duration::from_nanos(1)).wait().unwrap();
    wait_for("it expires", || text_of(&client, "brief").is_none().then_some(()));
    for time in [UNIX_EPOCH, UNIX_EPOCH + HOUR] {
        client.set("past", "1").expires_at(time).wait().unwrap();
        assert_eq!(client.ttl("past").wait(), Ok(Ttl::Absent));
    }
    assert!(client.set("past", "2").if_absent().wait().unwrap().is_ok());
}

#[test]
fn a_time_to_live_is_read_renewed_kept_and_removed() {
    let (_cluster, client) = cluster_and_client();
    client.set("key", "1").ttl(HOUR).wait().unwrap();
    assert!(matches!(client.ttl("key").wait(), Ok(Ttl::Left(left)) if left <= HOUR));
    assert_eq!(client.expire("key", 9 * HOUR).wait().unwrap().existed(), Some(1));
    assert!(matches!(client.ttl("key").wait(), Ok(Ttl::Left(left)) if left > HOUR));

    client.expire_at("key", late()).wait().unwrap();
    client.set("key", "2").keep_ttl().wait().unwrap();
    assert_eq!(expires_at(&client, "key"), Some(late()));
    client.persist("key").wait().unwrap();
    assert_eq!((client.ttl("key").wait(), text_of(&client, "key")), (Ok(Ttl::Forever), Some("2".into())));

    client.expire("key", HOUR).wait().unwrap();
    client.set("key", "3").wait().unwrap();
    assert_eq!(client.ttl("key").wait(), Ok(Ttl::Forever), "a plain set removes it");
    assert_eq!(client.expire("absent", HOUR).wait().unwrap().existed(), Some(0));
    assert_eq!(client.ttl("absent").wait(), Ok(Ttl::Absent));
}

#[test]
fn an_absurd_time_is_refused_and_changes_nothing() {
    let (_cluster, client) = cluster_and_client();
    client.set("key", "1").wait().unwrap();
    let refused = |error: Error, words: &str| {
        assert!(error.kind() == ErrorKind::Refused && error.to_string().contains(words), "{error}");
    };
    for ttl in [Duration::ZERO, Duration::from_millis(limits::TTL_MS_MAX + 1), Duration::MAX] {
        refused(client.set("key", "2").ttl(ttl).wait().unwrap_err(), "1 ms to 100 years");
        refused(client.set("key", "2").if_present().ttl(ttl).wait().unwrap_err(), "1 ms to 100 years");
        refused(client.expire("key", ttl).wait().unwrap_err(), "1 ms to 100 years");
        refused(client.increment("key", 1).ttl(ttl).wait().unwrap_err().into(), "1 ms to 100 years");
    }
    for time in [UNIX_EPOCH - HOUR, UNIX_EPOCH + Duration::from_millis(limits::DEADLINE_MAX + 1)] {
        refused(client.set("key", "2").expires_at(time).wait().unwrap_err(), "1970 to 9999");
    }
    assert_eq!((client.ttl("key").wait(), text_of(&client, "key")), (Ok(Ttl::Forever), Some("1".into())));
}

#[test]
fn the_writes_of_a_batch_have_their_own_times_unless_the_batch_names_one() {
    let (_cluster, client) = cluster_and_client();
    let batch =
        || client.batch_of([client.set("a", "").expires_at(late()), client.set("b", ""), client.delete("c")]);
    batch().wait().unwrap();
    assert_eq!(["a", "b"].map(|key| expires_at(&client, key)), [Some(late()), None]);
    batch().expires_at(late() + HOUR).wait().unwrap();
    assert_eq!(["a", "b"].map(|key| expires_at(&client, key)), [Some(late() + HOUR); 2]);
}

#[test]
fn a_write_that_expires_says_how_many_copies_it_has() {
    let (_cluster, client) = cluster_and_client();
    assert_eq!(client.set("a", "").ttl(HOUR).acks(Acks::All).wait().unwrap().receipt.holders.len(), 3);
    assert!(client.set("a", "").ttl(HOUR).acks(Acks::Copies(1)).wait().unwrap().applied());
    let mut progress = client.set("a", "").ttl(HOUR).progress();
    assert_eq!(iter(&mut progress).last().unwrap().unwrap().holders.len(), 3);
    assert_eq!(progress.result(), Some(WriteResult::Applied { existed: 1 }));
    let mut progress = client.delete("a").if_value("other").progress();
    assert!(iter(&mut progress).all(|receipt| receipt.is_ok()));
    assert!(matches!(progress.result(), Some(WriteResult::ConditionFailed { .. })));
}

#[test]
fn several_keys_are_read_in_the_order_in_which_they_are_named() {
    let (_cluster, client) = cluster_and_client();
    client.set("a", "1").wait().unwrap();
    let revision = client.set("b", "2").kind(ValueKind::HASH).expires_at(late()).wait().unwrap().revision();
    let found = client.get_many(["b", "absent", "a"]).wait().unwrap();
    let [Some(b), None, Some(a)] = &found.entries[..] else { panic!("{found:?}") };
    assert_eq!((&*b.key, &*b.value, b.revision), (&b"b"[..], &b"2"[..], revision));
    assert_eq!((b.kind, b.expires_at), (ValueKind::HASH, Some(late())));
    assert_eq!((&*a.key, a.kind, a.expires_at), (&b"a"[..], ValueKind::STRING, None));
    assert!(found.token.index() >= revision);

    assert_eq!(client.get_many([""; 0]).wait().unwrap().entries, []);
    assert_eq!(client.get_many(["a", ""]).wait(), Err(InvalidRequest::EmptyKey.into()));
    let error = client.get_many(["a"; limits::BATCH_MUTATIONS_MAX + 1]).wait().unwrap_err();
    assert_eq!(error.to_string(), "a read of 4097 keys is over the limit of 4096: split it");
}

#[test]
fn a_read_that_is_refused_like_a_write_names_the_expired_key_and_the_way_out() {
    let no_quorum = Refusal::NoQuorum { have: 2, need: 3 };
    for (refusal, code) in [(Obstacle::DiskFull.into(), 1), (Obstacle::DiskStalled.into(), 4), (no_quorum, 4)]
    {
        let (server, _calls) = always(refusal.clone());
        for command in ["get", "scan", "export", "ttl", "delete"] {
            let said = error(&quorate(&server, &[command, "k"]).code(code));
            assert!(said.starts_with(&format!("quorate: {refusal}")), "{said}");
            assert_eq!(said.contains("expired key") && said.contains("--read local"), command != "delete");
        }
    }
}
