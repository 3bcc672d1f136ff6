//! Tests of this client with a node that knows only the operations of the first release.

use std::time::Duration;

use crate::fake::calls::patient;
use crate::fake::store;
use crate::programs::text_of;
use crate::ranges::{fill, keys};
use quorate_client::blocking::Wait;
use quorate_client::{Condition, Error, ErrorKind, Refusal, ValueKind};

#[test]
fn what_the_old_operations_can_say_works() {
    let client = patient([store()]).connect().unwrap();
    let revision =
        client.set("a", "1").if_absent().kind(ValueKind::STRING).wait().unwrap().unwrap().revision();
    let unmet = client.set("a", "2").if_absent().wait().unwrap().unwrap_err();
    assert_eq!((unmet.key, unmet.revision, unmet.value), (b"a".into(), Some(revision), None));
    let batch = client.batch_of([client.delete("b").ttl(Duration::from_secs(1)), client.set("a", "3")]);
    batch.only_if("a", Condition::Revision(revision)).wait().unwrap().unwrap();

    fill(&client, &["p/1", "p/2", "p/3"]);
    assert_eq!(keys(client.scan("p"..).keys_only()), "p/1 p/2 p/3");
    assert_eq!(client.scan(..).keys_only().next().wait().unwrap().unwrap().value, b"");
    let entry = client.scan(..).entries().next().wait().unwrap().unwrap();
    assert_eq!((entry.value, entry.kind, entry.expires_at), (b"3".into(), ValueKind::STRING, None));
    assert_eq!(client.delete_prefix("p/").wait(), Ok(3));
}

#[test]
fn what_they_cannot_say_is_refused_and_the_session_goes_on() {
    let client = patient([store()]).connect().unwrap();
    client.set("a", "1").wait().unwrap();
    for error in [
        client.set("a", "2").ttl(Duration::from_secs(1)).wait().unwrap_err(),
        client.delete("a").if_present().wait().unwrap_err(),
        client.increment("a", 1).wait().unwrap_err().into(),
        client.update("a", |_| Some("2")).wait().unwrap_err(),
        client.get_many(["a"]).wait().unwrap_err(),
        client.ttl("a").wait().unwrap_err(),
        client.scan(..).reverse().next().wait().unwrap().unwrap_err(),
    ] {
        assert!(matches!(error, Error::Refused(Refusal::Unsupported(_))), "{error}");
        assert!(
            error.kind() == ErrorKind::Refused && error.to_string().ends_with("upgrade it first"),
            "{error}"
        );
    }
    assert_eq!(text_of(&client, "a").unwrap(), "1");
    assert_eq!(client.delete("a").wait().unwrap().existed(), Some(1));
}
