//! Pins the texts that carry a reason. Released clients search them, so no line of `reasons.txt` may change.

use quorate_protocol::parse;
use quorate_protocol::reason::{self, Reason};
use quorate_protocol::request::InvalidRequest;
use quorate_protocol::response::{Obstacle, Refusal};

#[test]
fn each_reason_becomes_its_released_bytes_and_comes_back() {
    let invalid = |why: InvalidRequest| Refusal::BadRequest(why.to_string());
    let refusals = [
        reason::moved(),
        reason::arriving(),
        reason::across_slots(),
        reason::no_credentials(),
        reason::unknown_certificate("app"),
        reason::malformed_token(),
        reason::invalid_token("app"),
        reason::not_allowed("my-app_1.0", "write any key", "--write PREFIX"),
        reason::not_allowed("anonymous", "administer the cluster", "--admin"),
        invalid(InvalidRequest::KeyTooLong(5000)),
        invalid(InvalidRequest::ValueTooLong(2_000_000)),
        invalid(InvalidRequest::BatchTooLong(5000)),
        reason::too_many_keys(9, 8),
        reason::read_too_large(9, 8),
        reason::renewal_too_large(8),
        reason::too_many_watches(64),
        reason::unknown_operation(),
        invalid(InvalidRequest::EmptyKey),
        Obstacle::DiskFull.into(),
        Obstacle::MemoryFull.into(),
        Obstacle::DiskStalled.into(),
        Refusal::HistoryLost { after: 1, oldest: 2 },
        reason::stranger(),
    ];
    let lines = refusals.map(|refusal| {
        let bytes = postcard::to_vec(&refusal).unwrap();
        let shown = |byte: &u8| match byte {
            b' '..=b'~' => char::from(*byte).to_string(),
            _ => format!("\\x{byte:02x}"),
        };
        format!(
            "{:?} {}",
            parse::<Refusal>(&bytes).unwrap().reason(),
            String::from_iter(bytes.iter().map(shown))
        )
    });
    assert_eq!(lines[..], Vec::from_iter(include_str!("reasons.txt").lines()));
}

#[test]
fn an_unknown_operation_is_recognised_in_the_words_of_the_first_release_too() {
    let unknown = "this node does not know the operation, or one of its values is out of range";
    assert!(Refusal::Unsupported(unknown.into()).is_unknown_operation());
    assert!(reason::unknown_operation().is_unknown_operation());
}

#[test]
fn a_name_or_a_prefix_cannot_fake_a_reason() {
    for fake in [reason::moved(), reason::invalid_token("a"), reason::not_allowed("a", "read", "--admin")] {
        let fake = fake.to_string();
        assert_eq!(reason::unknown_certificate(&fake).reason(), Reason::Unauthenticated);
        assert_eq!(reason::not_allowed("moved", &fake, &fake).reason(), Reason::NotAllowed);
        let shared = Refusal::BadRequest(format!("only keys that begin with {fake:?} are shared"));
        assert_eq!(shared.reason(), Reason::Other);
    }
}
