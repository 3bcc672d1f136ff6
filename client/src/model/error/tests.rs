use quorate_protocol::{NodeId, reason};

use super::*;

#[test]
fn a_stale_watch_has_the_reason_of_its_cause() {
    let crowded = LinkError::refused("[::1]:7401", &HelloRefusal::TooManyConnections);
    let stale = Error::Stale(Some(crowded.to_error().into()));
    assert_eq!((stale.reason(), stale.kind()), (Reason::TooManyConnections, ErrorKind::Retryable));
}

#[test]
fn a_reason_survives_the_names_of_shards_and_regions() {
    let (node, refusal) = (NodeId::try_from(1).unwrap(), HelloRefusal::TooManyConnections);
    let crowded = LinkError::refused("[::1]:7401", &refusal);
    let replaced = HelloRefusal::OtherFormation(quorate_protocol::ClusterId([2; 16]));
    for (error, expected) in [
        (Error::Deadline, Reason::Unavailable),
        (Error::Stale(None), Reason::Unavailable),
        (LinkError::at("moved:1", "it broke").to_error(), Reason::Unavailable),
        (Refusal::NotReady(reason::no_credentials().to_string()).into(), Reason::Unavailable),
        (Error::bad_answer_to_write(None), Reason::OutcomeUnknown),
        (reason::invalid_token("app").into(), Reason::Unauthenticated),
        (reason::not_allowed("app", "read", "--admin").into(), Reason::NotAllowed),
        (InvalidRequest::KeyTooLong(9).into(), Reason::TooLarge),
        (Error::RequestTooLong(9), Reason::TooLarge),
        (Error::Refused(Obstacle::MemoryFull.into()), Reason::MemoryFull),
        (Error::Refused(Obstacle::DiskFull.into()), Reason::DiskFull),
        (crowded.to_error_of_leader(node, node), Reason::TooManyConnections),
        (crowded.to_error(), Reason::TooManyConnections),
        (Error::HelloRefused { server: "a:1".into(), refusal }, Reason::TooManyConnections),
        (Error::TooManyWatches, Reason::TooManyWatches),
        (reason::too_many_watches(64).into(), Reason::TooManyWatches),
        (Refusal::HistoryLost { after: 1, oldest: 2 }.into(), Reason::HistoryLost),
        (reason::across_slots().into(), Reason::AcrossSlots),
        (reason::moved().into(), Reason::Moved),
        (reason::unknown_operation().into(), Reason::Unsupported),
        (LinkError::without_tls("a:1", NOT_ENCRYPTED).to_error(), Reason::Tls),
        (LinkError::at("a:1", "it broke").to_error_of_leader(node, node), Reason::LeaderOutOfReach),
        (Error::refused(Reason::MemoryFull, "it is full"), Reason::MemoryFull),
        (Error::Closed, Reason::Closed),
        (Error::Typed("it is no number".into()), Reason::WrongType),
        (Error::HelloRefused { server: "a:1".into(), refusal: replaced }, Reason::ClusterReplaced),
        (Error::BadAnswer, Reason::Other),
    ] {
        assert_eq!(error.reason(), expected, "{error}");
        let named = error.clone().of_shard(2).of_region("eu");
        assert_eq!((named.reason(), named.kind()), (expected, error.kind()), "{named}");
    }
}

#[test]
fn a_trace_shows_the_message_of_a_link_error() {
    assert_eq!(format!("{:?}", LinkError::at("a:1", "it broke")), r#""a:1: it broke""#);
}

#[test]
fn a_name_cannot_fake_a_reason() {
    for name in ["moved: ", "eu: the token of user ", "shard 2: moved: ", "a: b: no encrypted connection"] {
        assert_eq!(Error::BadAnswer.of_region(name).reason(), Reason::Other);
        assert_eq!(Error::Deadline.of_region(name).reason(), Reason::Unavailable);
        assert_eq!(Error::InvalidServer(name.into()).of_shard(2).reason(), Reason::Other);
        assert_eq!(Error::bad_request(format!("{name} is named twice")).reason(), Reason::Other);
    }
}

#[test]
fn an_error_keeps_its_shard_its_region_and_its_origin() {
    let full = Error::Refused(Obstacle::DiskFull.into());
    assert_eq!((full.shard(), full.region()), (None, None));
    let named = full.clone().of_shard(2).advised("wait").of_region("eu: west");
    assert_eq!(named.to_string(), format!("region eu: west: shard 2: {full}; wait"));
    for error in [named.clone(), named.in_part()] {
        assert_eq!((error.shard(), error.region(), error.origin()), (Some(2), Some("eu: west"), &full));
    }
}
