//! Tests of conditions in writes, and of errors by what the caller can do.

use crate::fake::calls::patient;
use crate::fake::{nobody, store};
use crate::programs::{cluster_and_client, text_of};
use quorate_client::blocking::Wait;
use quorate_client::{
    Client, Condition, Conditional, Driver, Error, ErrorKind, GetCall, Obstacle, Progress, Refusal, Scan,
    Watch, WriteCall,
};

#[test]
fn an_unmet_condition_on_a_revision_names_its_key_and_the_revision() {
    let client = patient([store()]).connect().unwrap();
    let take = || client.set("lock", "me").if_absent().wait().unwrap();
    let revision = take().unwrap().revision();
    let unmet = take().unwrap_err();
    assert_eq!((&unmet.key[..], unmet.revision), (&b"lock"[..], Some(revision)));
    assert!(unmet.to_string().ends_with(&format!("the key has revision {revision}")), "{unmet}");

    let release = client.batch_of([client.set("log", "mine"), client.set("other", "")]);
    let unmet = release.only_if("other", Condition::Revision(7)).wait().unwrap().unwrap_err();
    assert_eq!((&unmet.key[..], unmet.revision), (&b"other"[..], None));
    assert_eq!(text_of(&client, "log"), None);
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
    watch: Watch,
    calls: (WriteCall<'a>, GetCall<'a>, Progress<'a>, Scan<'a>),
}

#[test]
fn what_applications_keep_can_be_shown_and_shows_no_values() {
    let server = nobody();
    let client = patient([&server]).connect().unwrap();
    let application = Application {
        client: client.clone(),
        driver: None,
        watch: client.watch_key(b"k"),
        calls: (
            client.set("k", "secret"),
            client.get("k"),
            client.set("k", "secret").progress(),
            client.scan(quorate_client::prefix(b"")),
        ),
    };
    let shown = format!("{application:?}");
    assert!(shown.contains(&server), "{shown}");
    assert!(!shown.contains("secret") && !shown.contains("115, 101"), "{shown}");
}
