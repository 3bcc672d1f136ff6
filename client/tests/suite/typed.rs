//! Tests of typed keys and values, and of the options that they share with untyped calls.

use std::time::Duration;

use crate::fake::calls::patient;
use crate::fake::simulated::Simulation;
use crate::fake::{Fake, store};
use futures_lite::future::block_on;
use quorate_client::blocking::{Wait, iter};
use quorate_client::{Acks, Client, Consistency, Error, Expected, SessionToken, TypedChange, WriteCall};
use quorate_protocol::request::{self, Operation, Token};
use quorate_protocol::response::{Change, NewValue, Outcome};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

fn client(server: &Fake) -> Client {
    patient([&server.address]).exactly_once(false).connect().unwrap()
}

#[test]
fn a_typed_read_is_as_fresh_and_takes_as_long_as_it_says() {
    let sim = Simulation::start();
    // Only local reads get an answer.
    let server = sim.serve(|request| match request.operation {
        Operation::Get { consistency: request::Consistency::Local, .. } => {
            Some(Outcome::Value { token: Token::default(), value: None })
        }
        Operation::Scan { consistency: request::Consistency::Local, .. } => {
            Some(Outcome::Page { token: Token::default(), items: Vec::new(), more: false })
        }
        _ => None,
    });
    let client = patient([server.address()]).connect().unwrap().with_deadline(Duration::from_secs(3600));
    let numbers = client.typed::<u8, u8>("n/");
    assert_eq!(sim.run(numbers.get(&1).consistency(Consistency::Local)), Ok(None));
    assert_eq!(sim.run(numbers.scan().consistency(Consistency::Local).next()), None);
    let brief = Duration::from_millis(150);
    assert_eq!(sim.run(numbers.get(&1).deadline(brief)), Err(Error::Deadline));
    let mut scan = numbers.scan().items_per_page(2).deadline(brief);
    assert_eq!(sim.run(scan.next()), Some(Err(Error::Deadline)));
}

/// A key that cannot be encoded.
struct Odd;

impl serde::Serialize for Odd {
    fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("odd"))
    }
}

#[test]
fn a_key_that_cannot_be_encoded_is_an_error_of_its_call() {
    let client = patient([store()]).connect().unwrap();
    let odd = client.typed::<Odd, u8>("odd/");
    assert!(matches!(odd.get(&Odd).deadline(Duration::from_secs(1)).wait(), Err(Error::Typed(_))));
    assert!(matches!(odd.set(&Odd, &1), Err(Error::Typed(_))));
    assert!(matches!(odd.watch_key(&Odd), Err(Error::Typed(_))));
}

#[test]
fn a_typed_watch_tells_changes_of_its_types_and_goes_on_behind_others() {
    let server = Fake::start();
    let client = client(&server);
    let names = client.typed::<u8, String>("n/");
    let script = server.script(move |mut peer| {
        let (id, after) = peer.request(|operation| match operation {
            Operation::Watch { range, after } if range.start == b"n/" => *after,
            other => panic!("{other:?} is no watch of the part"),
        });
        let through = |index| Token { term: 3, index };
        assert_eq!(after, Some(through(10)));
        let change =
            |index, key, value: Option<&'static [u8]>| Change { index, key, value: value.map(NewValue) };
        peer.answer(id, Outcome::Changes { through: through(10), changes: Vec::new() });
        let changes = vec![
            change(11, b"n/\x07", Some(b"\x05seven")),
            change(12, b"n/\x08", Some(b"\x05no")),
            change(13, b"n/\x07", None),
        ];
        peer.answer(id, Outcome::Changes { through: through(13), changes });
        peer
    });
    let mut watch = names.watch().after("q1-3-a".parse().unwrap());
    let mut next = || block_on(watch.next()).unwrap();
    assert_eq!(next(), Ok(TypedChange { index: 11, key: 7, value: Some("seven".to_owned()) }));
    assert!(matches!(next(), Err(Error::Typed(_))));
    assert_eq!(next(), Ok(TypedChange { index: 13, key: 7, value: None }));
    assert_eq!(watch.token().map(SessionToken::index), Some(13));
    script.join().unwrap();
}

#[test]
fn writes_of_several_parts_are_done_together_or_not_at_all() {
    let client = patient([store()]).connect().unwrap();
    let (names, ages) = (client.typed::<u8, String>("name/"), client.typed::<u8, u8>("age/"));
    let name = |key, name: &str| names.set(&key, &name.to_owned()).unwrap();
    client.batch_of([name(1, "Ada"), ages.set(&1, &36).unwrap(), client.set("count", "1")]).wait().unwrap();
    let found = names.get(&1).wait().unwrap().unwrap();
    assert_eq!((found.value.as_str(), ages.get(&1).wait().unwrap().unwrap().value), ("Ada", 36));

    let taken = ages.compare_and_set(&1, Expected::Absent, &40).unwrap();
    let written = client.batch_of([names.delete(&1).unwrap(), taken]).acks(Acks::All).wait().unwrap();
    assert!(!written.applied());
    let all: Vec<_> = iter(names.scan()).map(|item| item.unwrap().1.value).collect();
    assert_eq!(all, ["Ada"]);
}

#[test]
fn a_value_that_could_not_be_read_again_is_not_written() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Wash { tries: u32 },
    }
    #[derive(Serialize, Deserialize)]
    struct Gaps {
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<u8>,
    }
    let client = patient([store()]).connect().unwrap();
    let refused = |set: Result<WriteCall<'_>, Error>| {
        let Err(Error::Typed(reason)) = set else { panic!("it may be written") };
        assert!(reason.contains("it could not be read back"), "{reason}");
    };
    refused(client.typed::<u8, Json>("json/").set(&1, &serde_json::json!({"a": 1})));
    refused(client.typed::<u8, Json>("json/").compare_and_set(&1, Expected::Absent, &Json::Null));
    refused(client.typed::<u8, Tagged>("tagged/").set(&1, &Tagged::Wash { tries: 1 }));
    let gaps = client.typed::<u8, Gaps>("gaps/");
    refused(gaps.set(&1, &Gaps { name: None }));
    gaps.set(&1, &Gaps { name: Some(1) }).unwrap().wait().unwrap();
}

#[test]
fn a_type_that_is_only_written_needs_no_way_back() {
    fn write<V: Serialize>(client: &Client, value: V) {
        client.typed::<u8, V>("text/").set(&1, &value).unwrap().wait().unwrap();
    }
    let client = patient([store()]).connect().unwrap();
    client.typed::<&str, &str>("text/").set(&"a", &"seven").unwrap().wait().unwrap();
    write(&client, "eight");
    let read = client.typed::<u8, String>("text/").get(&1).wait().unwrap().unwrap();
    assert_eq!(read.value, "eight");
}

/// The documentation of `Typed` promises this.
#[test]
fn a_version_that_is_added_at_the_end_of_an_enum_reads_what_was_stored() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum Job {
        V1 { command: String },
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum Work {
        V1 { order: String },
        V2 { order: String, tries: u32 },
    }
    let client = patient([store()]).connect().unwrap();
    client.typed::<u8, Job>("job/").set(&1, &Job::V1 { command: "wash".into() }).unwrap().wait().unwrap();
    let jobs = client.typed::<u8, Work>("job/");
    assert_eq!(jobs.get(&1).wait().unwrap().unwrap().value, Work::V1 { order: "wash".into() });
    let new = Work::V2 { order: "iron".into(), tries: 2 };
    jobs.set(&1, &new).unwrap().wait().unwrap();
    assert_eq!(jobs.get(&1).wait().unwrap().unwrap().value, new);

    client.typed::<u8, u32>("number/").set(&1, &250).unwrap().wait().unwrap();
    assert_eq!(client.typed::<u8, i32>("number/").get(&1).wait().unwrap().unwrap().value, 125);
}
