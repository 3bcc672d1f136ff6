//! Tests of the feature `tracing`.

use std::fs;

use crate::alone::alone;
use crate::fake::calls::{brief, patient};
use crate::fake::{Fake, not_leader, store};
use crate::programs::wait_for;
use crate::proxy::{Network, Proxy};
use crate::shards::builder;
use quorate_client::LockTrouble;
use quorate_client::blocking::Wait;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::FmtSpan;

#[test]
fn a_trace_tells_calls_connections_leaders_and_retries_and_no_secrets() {
    // The subscriber is that of the whole process.
    let Some(()) = alone() else { return };
    let file = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt().with_max_level(LevelFilter::DEBUG).with_ansi(false);
    subscriber.with_span_events(FmtSpan::CLOSE).with_writer(file.reopen().unwrap()).init();

    let (follower, leader) = (Fake::start(), store());
    let secret = "aZ9".repeat(14) + "A";
    let builder = patient([&follower.address]).exactly_once(false).token(format!("ada.{secret}"));
    let (client, hint) = (builder.connect().unwrap(), not_leader(Some(&leader)));
    let _follower = follower.script(|mut peer| {
        peer.answer_next(hint);
        peer
    });
    client.set("key", "hidden").wait().unwrap();
    client.get("key").wait().unwrap();

    let trace = fs::read_to_string(file.path()).unwrap();
    for line in [
        format!("connected server={leader:?}"),
        format!("leader is now server={leader:?}"),
        format!(
            "call{{operation=\"write\"}}: quorate_client: sent again server={leader:?} after=Refused(NotLeader"
        ),
        "call{operation=\"get\"}: quorate_client: close".into(),
    ] {
        assert_eq!(trace.matches(&line).count(), 1, "{line} in {trace}");
    }
    assert!(["hidden", "104, 105", &secret].iter().all(|secret| !trace.contains(secret)), "{trace}");
}

#[test]
fn an_outage_its_end_and_a_lost_lock_are_reported_once() {
    let Some(()) = alone() else { return };
    let file = tempfile::NamedTempFile::new().unwrap();
    tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).init();
    let reported = || {
        let trace = fs::read_to_string(file.path()).unwrap();
        ["is unavailable", "is available again", "a lock may be lost"].map(|line| trace.matches(line).count())
    };
    let cluster = builder(1).start().unwrap();
    let proxy = Proxy::to(&cluster);
    let client = patient(proxy.addresses()).connect().unwrap();
    client.lock("released").wait().unwrap().release().wait().unwrap();
    assert_eq!(reported(), [0, 0, 0]);

    proxy.set(Network::Cut);
    brief(&client).set("key", "").wait().unwrap_err();
    brief(&client).get("key").wait().unwrap_err();
    assert_eq!(reported(), [1, 0, 0]);

    proxy.set(Network::Whole);
    let guard = client.lock("deleted").wait().unwrap();
    assert_eq!((reported(), guard.trouble()), ([1, 1, 0], None));
    client.delete("deleted").wait().unwrap();
    wait_for("the loss is reported", || (reported() == [1, 1, 1]).then_some(()));
    assert_eq!(guard.trouble(), Some(LockTrouble::Deleted));
}
