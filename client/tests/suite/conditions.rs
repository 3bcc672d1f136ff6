//! Tests of conditions in writes, and of errors by what the caller can do.

use crate::fake::calls::patient;
use crate::fake::{nobody, store};
use crate::programs::{cluster_and_client, text_of};
use quorate_client::blocking::Wait;
use quorate_client::{
    Client, Condition, Conditional, Conflict, Driver, Error, ErrorKind, Expected, GetCall, Obstacle,
    Progress, Refusal, Scan, Typed, TypedGet, TypedScan, TypedWatch, Watch, WriteCall,
};

#[test]
fn a_checked_write_says_by_a_result_of_its_own_whether_its_condition_held() {
    let client = patient([store()]).connect().unwrap();
    let take = |expected| client.compare_and_set("lock", expected, "me").checked().wait().unwrap();
    let revision = take(Expected::Absent).unwrap().revision();
    let conflict: Conflict = take(Expected::Absent).unwrap_err();
    assert_eq!((conflict.mutation, conflict.revision), (0, Some(revision)));
    let expected =
        format!("the condition did not hold, so nothing was written: the key has revision {revision}");
    assert_eq!(conflict.to_string(), expected);

    let release = [client.set("log", "mine"), client.compare_and_set("other", Expected::Revision(7), "")];
    let conflict = client.batch_of(release).checked().wait().unwrap().unwrap_err();
    assert_eq!((conflict.mutation, conflict.revision), (1, None));
    assert_eq!(conflict.to_string(), "the condition did not hold, so nothing was written: the key is absent");
    assert!(client.set("a", "1").checked().wait().unwrap().is_ok(), "it has no condition");
}

#[test]
fn a_condition_that_does_not_hold_says_what_was_found_and_changes_nothing() {
    let (_cluster, client) = cluster_and_client();
    let revision = client.set("a", "1").wait().unwrap().revision();
    let found = |write: Conditional<'_>| {
        let unmet = write.wait().unwrap().unwrap_err();
        (String::from_utf8(unmet.key).unwrap(), unmet.revision, unmet.value)
    };
    let (a, b) = (("a".into(), Some(revision), Some(b"1".into())), ("b".into(), None, None));
    assert_eq!(found(client.delete("a").if_absent()), a);
    assert_eq!(found(client.delete("a").if_revision(revision + 1)), a);
    assert_eq!(found(client.set("a", "2").if_value("0")), a);
    assert_eq!(found(client.set("a", "2").if_present().if_value("0")), a, "each condition counts");
    assert_eq!(found(client.set("a", "2").if_value("0").if_present()), a);
    assert_eq!(found(client.set("b", "2").if_present()), b);
    assert_eq!(found(client.set("b", "2").if_value("")), b, "an absent key has no value");
    assert_eq!(found(client.set("b", "2").only_if("a", Condition::Absent)), a);
    assert_eq!(found(client.batch_of([client.delete("a"), client.set("b", "2")]).if_present()), b);
    assert_eq!([text_of(&client, "a"), text_of(&client, "b")], [Some("1".into()), None]);

    let unmet = client.delete("b").if_present().wait().unwrap().unwrap_err();
    assert_eq!(
        unmet.to_string(),
        "the condition on \"b\" did not hold, so nothing was written: the key is absent"
    );
}

#[test]
fn a_key_that_is_only_checked_keeps_its_revision() {
    let (_cluster, client) = cluster_and_client();
    client.batch_of([client.set("guard", "on"), client.set("todo", "wash")]).wait().unwrap();
    let read = |key| client.get(key).wait().unwrap().value;
    let (guard, done) = (read("guard"), read("done"));
    let write = client.batch_of([client.delete("todo"), client.set("done", "wash")]);
    let write = write.only_if("guard", Condition::of(&guard)).only_if("done", Condition::of(&done));
    write.only_if("todo", Condition::value("wash")).wait().unwrap().unwrap();
    assert_eq!((read("guard"), read("todo")), (guard, None));
    let write = client.set("new", "").only_if("guard", Condition::Present).if_absent();
    assert!(write.wait().unwrap().is_ok(), "`if_absent` is about the written key alone");
}

#[test]
fn what_passes_by_itself_is_retryable() {
    for passes in [
        Error::TooManyWatches,
        Error::InFlight,
        Error::Refused(Refusal::Blocked(Obstacle::DiskStalled)),
        Error::Refused(Refusal::NoQuorum { have: 1, need: 2 }),
        Error::Refused(Refusal::Stopping),
    ] {
        assert_eq!(passes.kind(), ErrorKind::Retryable, "{passes}");
    }
    for stays in [Obstacle::DiskFull, Obstacle::MemoryFull] {
        assert_eq!(Error::Refused(Refusal::Blocked(stays)).kind(), ErrorKind::Refused, "{stays}");
    }
}

/// An application's type that contains the client's types and derives `Debug`.
#[derive(Debug)]
#[allow(dead_code, reason = "it is only shown")]
struct Application<'a> {
    client: Client,
    driver: Option<Driver>,
    names: Typed<'a, u8, NotDebug>,
    watch: Watch,
    calls: (WriteCall<'a>, GetCall<'a>, Progress<'a>, Scan<'a>),
    typed: (TypedGet<'a, u8>, TypedScan<'a, u8, u8>, TypedWatch<u8, u8>),
}

struct NotDebug;

#[test]
fn what_applications_keep_can_be_shown_and_shows_no_values() {
    let server = nobody();
    let client = patient([&server]).connect().unwrap();
    let numbers = client.typed::<u8, u8>("n/");
    let application = Application {
        client: client.clone(),
        driver: None,
        names: client.typed("name/"),
        watch: client.watch_key(b"k"),
        calls: (
            client.set("k", "secret"),
            client.get("k"),
            client.set("k", "secret").progress(),
            client.scan(quorate_client::prefix(b"")),
        ),
        typed: (numbers.get(&1), numbers.scan(), numbers.watch()),
    };
    let shown = format!("{application:?}");
    assert!(shown.contains(&server) && shown.contains("name/"), "{shown}");
    assert!(!shown.contains("secret") && !shown.contains("115, 101"), "{shown}");
}
