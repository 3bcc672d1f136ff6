//! Properties of all messages and of arbitrary bytes: values survive a round trip, no prefix of a message is
//! a message, no input makes a decoder panic, and damage is detected.
//!
//! All runs use the same cases; `PROPTEST_RNG_SEED` and `PROPTEST_CASES` select others.

mod strategies;

use std::ops::RangeInclusive;

use proptest::array;
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::Index as Pick;
use proptest::test_runner::RngSeed;
use quorate_protocol::entry::{self, EndedSession, Entry, EntryError, Payload};
use quorate_protocol::frame::{self, FrameError};
use quorate_protocol::handshake::{
    Hello, HelloError, HelloRefusal, Limits, NodeAddress, Origin, ReplicaIdentity, Reply, Role as HelloRole,
    Welcome,
};
use quorate_protocol::peer::{
    Ack, Append, CheckpointAck, CheckpointChunk, CheckpointState, Inquire, PeerMessage, Position, ReadIndex,
    ReadQuestion, Reject, RejectReason, RequestVote, TimeoutNow, Vote,
};
use quorate_protocol::request::{
    Acks, Consistency, Expected, Mutation, Operation, Range, RangeEnd, Request, SessionSequence, Token,
    Write, WriteOptions,
};
use quorate_protocol::response::{
    Change, CheckpointTransfer, DiskStatus, ElectionStatus, FollowerStatus, Item, MessageCounts, NewValue,
    Obstacle, Outcome, Receipt, Refusal, Response, Role, SessionError, Status, Versioned, WriteResult,
};
use quorate_protocol::{
    ClusterId, Configuration, ConfigurationChange, ConfiguredMember, Durability, Incarnation, Leadership,
    Member, MemberRole, Members, MessageError, NodeId, NodeSet, Quorums, limits, parse,
};

use strategies::*;

fn config() -> ProptestConfig {
    let mut config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    config
}

// --- random values of all kinds of messages ----------------------------------------------------------------

/// Tests the properties of one kind of message, whose values come from `$strategy`.
macro_rules! message_properties {
    ($module:ident, $message:ident, $strategy:expr) => {
        mod $module {
            use super::*;

            fn encode(message: &impl serde::Serialize) -> Vec<u8> {
                let mut framed = Vec::new();
                frame::encode(message, &mut framed);
                framed.split_off(frame::HEADER_BYTES)
            }

            proptest! {
                #![proptest_config(config())]

                #[test]
                fn a_message_is_decoded_to_what_was_encoded(message in $strategy) {
                    let body = encode(&message);
                    prop_assert_eq!(parse::<$message>(&body), Ok(message));
                }

                #[test]
                fn no_prefix_of_a_message_is_a_message(message in $strategy) {
                    let body = encode(&message);
                    for length in 0..body.len() {
                        prop_assert_eq!(parse::<$message>(&body[..length]), Err(MessageError::Malformed));
                    }
                }

                #[test]
                fn bytes_after_a_message_are_refused(message in $strategy, more in vec(any::<u8>(), 1..20)) {
                    let mut body = encode(&message);
                    body.extend_from_slice(&more);
                    prop_assert_eq!(
                        parse::<$message>(&body),
                        Err(MessageError::TrailingBytes(more.len()))
                    );
                }

                #[test]
                fn a_damaged_message_never_panics_and_what_it_decodes_to_is_a_message(
                    message in $strategy,
                    damage in vec((any::<Pick>(), any::<u8>()), 1..4),
                ) {
                    let mut body = encode(&message);
                    for (place, byte) in damage {
                        let place = place.index(body.len());
                        body[place] = byte;
                    }
                    if let Ok(other) = parse::<$message>(&body) {
                        let again = encode(&other);
                        prop_assert_eq!(parse::<$message>(&again), Ok(other));
                    }
                }

                #[test]
                fn random_bytes_never_panic_and_what_they_decode_to_is_a_message(
                    body in vec(any::<u8>(), 0..300),
                ) {
                    if let Ok(message) = parse::<$message>(&body) {
                        let again = encode(&message);
                        prop_assert_eq!(parse::<$message>(&again), Ok(message));
                    }
                }
            }
        }
    };
}

message_properties!(requests, Request, any_request());
message_properties!(responses, Response, any_response());
message_properties!(peer_messages, PeerMessage, any_peer_message());
message_properties!(replies, Reply, any_reply());
message_properties!(payloads, Payload, any_payload());

// --- hellos ------------------------------------------------------------------------------------------------

/// Replicas may use a newer protocol version with each other than with clients.
const KNOWN_VERSIONS: RangeInclusive<u16> = quorate_protocol::VERSION..=quorate_protocol::REPLICA_VERSION;

fn hello_body(hello: &Hello<'_>) -> Vec<u8> {
    let mut framed = Vec::new();
    hello.encode(&mut framed);
    framed.split_off(frame::HEADER_BYTES)
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_hello_is_decoded_to_what_was_encoded_and_none_of_its_prefixes_is(hello in any_hello()) {
        let body = hello_body(&hello);
        prop_assert_eq!(Hello::parse(&body), Ok(hello));
        for length in 0..body.len() {
            prop_assert!(Hello::parse(&body[..length]).is_err());
        }
    }

    #[test]
    fn bytes_after_a_hello_are_refused(hello in any_hello(), more in vec(any::<u8>(), 1..20)) {
        let mut body = hello_body(&hello);
        body.extend_from_slice(&more);
        prop_assert_eq!(Hello::parse(&body), Err(HelloError::Malformed));
    }

    #[test]
    fn a_hello_of_another_version_is_told_from_damage(
        version in any::<u16>().prop_filter("another", |version| !KNOWN_VERSIONS.contains(version)),
        rest in vec(any::<u8>(), 0..100),
    ) {
        let prelude = (quorate_protocol::handshake::MAGIC, version);
        let mut framed = Vec::new();
        frame::encode(&prelude, &mut framed);
        framed.extend_from_slice(&rest);
        prop_assert_eq!(Hello::parse(&framed[frame::HEADER_BYTES..]), Err(HelloError::Version(version)));
    }

    #[test]
    fn random_bytes_are_never_a_hello(body in vec(any::<u8>(), 0..300)) {
        prop_assert_eq!(Hello::parse(&body), Err(HelloError::NotQuorate));
    }

    #[test]
    fn a_damaged_hello_never_panics(hello in any_hello(), place in any::<Pick>(), byte in any::<u8>()) {
        let mut body = hello_body(&hello);
        let place = place.index(body.len());
        body[place] = byte;
        let _ = Hello::parse(&body);
    }
}

// --- frames ------------------------------------------------------------------------------------------------

const LIMIT: usize = 1 << 16;

fn framed(body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&crc32c::crc32c(body).to_le_bytes());
    bytes.extend_from_slice(body);
    bytes
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_frame_is_found_whatever_follows_it_and_no_prefix_of_it_is_a_frame(
        body in vec(any::<u8>(), 0..500),
        more in vec(any::<u8>(), 0..50),
    ) {
        let mut bytes = framed(&body);
        let whole = bytes.len();
        bytes.extend_from_slice(&more);
        let frame = frame::decode(&bytes, LIMIT).unwrap().unwrap();
        prop_assert_eq!((frame.body, frame.bytes), (&body[..], whole));
        for length in 0..whole {
            prop_assert_eq!(frame::decode(&bytes[..length], LIMIT), Ok(None));
        }
    }

    #[test]
    fn frames_behind_each_other_are_found_one_by_one(bodies in vec(vec(any::<u8>(), 0..50), 0..10)) {
        let bytes: Vec<u8> = bodies.iter().flat_map(|body| framed(body)).collect();
        let mut rest = &bytes[..];
        for body in &bodies {
            let frame = frame::decode(rest, LIMIT).unwrap().unwrap();
            prop_assert_eq!(frame.body, &body[..]);
            rest = &rest[frame.bytes..];
        }
        prop_assert!(rest.is_empty());
    }

    /// CRC-32C detects every burst of up to 32 bits.
    #[test]
    fn flipped_bits_in_a_body_are_found(
        body in vec(any::<u8>(), 1..500),
        place in any::<Pick>(),
        flips in 1..=u32::MAX,
    ) {
        let mut bytes = framed(&body);
        let first = frame::HEADER_BYTES + place.index(body.len());
        for (byte, flips) in bytes[first..].iter_mut().zip(flips.to_le_bytes()) {
            *byte ^= flips;
        }
        prop_assume!(bytes[frame::HEADER_BYTES..] != body[..]); // All flips may be past the end.
        prop_assert_eq!(frame::decode(&bytes, LIMIT), Err(FrameError::Checksum));
    }

    #[test]
    fn flipped_bits_in_a_checksum_are_found(body in vec(any::<u8>(), 0..100), flips in 1..=u32::MAX) {
        let mut bytes = framed(&body);
        for (byte, flips) in bytes[4..8].iter_mut().zip(flips.to_le_bytes()) {
            *byte ^= flips;
        }
        prop_assert_eq!(frame::decode(&bytes, LIMIT), Err(FrameError::Checksum));
    }

    #[test]
    fn a_length_over_the_limit_is_refused_before_the_body_is_there(
        limit in 0..LIMIT,
        above in 1..LIMIT,
        rest in vec(any::<u8>(), 4..20),
    ) {
        let length = limit + above;
        let mut bytes = (length as u32).to_le_bytes().to_vec();
        bytes.extend_from_slice(&rest);
        prop_assert_eq!(frame::decode(&bytes, limit), Err(FrameError::TooLong { length, limit }));
    }

    #[test]
    fn random_bytes_in_front_of_the_frame_decoder_never_panic(bytes in vec(any::<u8>(), 0..100)) {
        let _ = frame::decode(&bytes, LIMIT);
        let _ = frame::decode(&bytes, usize::MAX);
    }
}

#[test]
fn a_body_at_the_limit_is_taken_and_one_byte_more_is_not() {
    let bytes = framed(&[7; 100]);
    assert_eq!(frame::decode(&bytes, 100).unwrap().unwrap().body, [7; 100]);
    assert_eq!(frame::decode(&bytes, 99), Err(FrameError::TooLong { length: 100, limit: 99 }));
}

// --- entries -----------------------------------------------------------------------------------------------

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_run_of_entries_is_read_entry_by_entry(
        entries in vec((any::<u64>(), any::<u64>(), any_payload()), 0..5),
    ) {
        let mut bytes = Vec::new();
        for (term, index, payload) in &entries {
            let before = bytes.len();
            let length = entry::encode(*term, *index, payload, &mut bytes);
            prop_assert_eq!(before + length, bytes.len());
        }
        let read: Vec<_> = entry::iterate(&bytes)
            .map(|entry| entry.unwrap())
            .map(|entry| (entry.term, entry.index, entry.payload().unwrap()))
            .collect();
        prop_assert_eq!(read, entries);
    }

    #[test]
    fn no_prefix_of_an_entry_is_an_entry(payload in any_payload()) {
        let mut bytes = Vec::new();
        entry::encode(7, 300, &payload, &mut bytes);
        for length in 0..bytes.len() {
            prop_assert_eq!(Entry::parse(&bytes[..length]), Err(EntryError::Incomplete));
        }
    }

    #[test]
    fn a_flipped_bit_in_an_entry_is_found_and_ends_the_run(
        payload in any_payload(),
        place in any::<Pick>(),
        bit in 0..8,
    ) {
        let mut bytes = Vec::new();
        let length = entry::encode(7, 300, &payload, &mut bytes);
        entry::encode(7, 301, &Payload::Noop, &mut bytes);
        bytes[place.index(length)] ^= 1_u8 << bit;
        let read: Vec<_> = entry::iterate(&bytes).collect();
        prop_assert!(matches!(read[..], [Err(_)]), "{:?}", read);
    }

    #[test]
    fn random_bytes_are_never_an_entry(bytes in vec(any::<u8>(), 1..300)) {
        prop_assert!(matches!(entry::iterate(&bytes).collect::<Vec<_>>()[..], [Err(_)]));
    }

    #[test]
    fn an_impossible_length_of_an_entry_is_refused_although_more_bytes_could_come(
        length in prop_oneof![0..16_u32, (limits::ENTRY_BYTES_MAX as u32 - 7)..],
        rest in vec(any::<u8>(), 20..40),
    ) {
        let mut bytes = length.to_le_bytes().to_vec();
        bytes.extend_from_slice(&rest);
        prop_assert_eq!(Entry::parse(&bytes), Err(EntryError::Length(length as usize)));
    }
}

// --- sequences ---------------------------------------------------------------------------------------------

/// Returns the start of a message up to the element count of its last sequence. This sequence must be empty
/// in `message`.
fn before_count(message: &impl serde::Serialize, bytes_after_count: usize) -> Vec<u8> {
    let mut framed = Vec::new();
    frame::encode(message, &mut framed);
    let count_at = framed.len() - bytes_after_count - 1;
    assert_eq!(framed[count_at], 0, "an empty sequence");
    framed[frame::HEADER_BYTES..count_at].to_vec()
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

const HUGE: [u64; 4] = [u16::MAX as u64, u32::MAX as u64, i64::MAX as u64, u64::MAX];

#[test]
fn a_batch_with_too_many_mutations_is_refused_and_the_longest_is_taken() {
    let batch = Operation::Write { options: WriteOptions::default(), write: Write::Batch(Vec::new()) };
    let start = before_count(&Request { id: 1, deadline_ms: 0, operation: batch }, 0);
    let delete: &[u8] = &[1, 1, b'k'];
    let with =
        |count: u64, mutations: usize| [&start[..], &varint(count), &delete.repeat(mutations)].concat();

    let most = limits::BATCH_MUTATIONS_MAX;
    let longest = with(most as u64, most);
    let request: Request<'_> = parse(&longest).expect("the longest batch is allowed");
    let Operation::Write { write, .. } = request.operation else { panic!("a write was sent") };
    assert_eq!(write.mutations().len(), most);

    let too_long = with(most as u64 + 1, most + 1);
    assert_eq!(parse::<Request<'_>>(&too_long), Err(MessageError::Unknown));
    for count in HUGE {
        assert!(parse::<Request<'_>>(&with(count, 3)).is_err(), "{count}");
    }
}

#[test]
fn a_page_with_too_many_items_is_refused_and_the_longest_is_taken() {
    let page = Outcome::Page { token: Token::default(), items: Vec::new(), more: false };
    let start = before_count(&Response { id: 1, outcome: page }, 1);
    let item: &[u8] = &[1, b'k', 5, 0];
    let with = |count: u64, items: usize| [&start[..], &varint(count), &item.repeat(items), &[0]].concat();

    let most = limits::SCAN_ITEMS_MAX;
    let longest = with(most as u64, most);
    let response: Response<'_> = parse(&longest).expect("the longest page is allowed");
    let Outcome::Page { items, .. } = response.outcome else { panic!("a page was sent") };
    assert_eq!(items.len(), most);

    let too_long = with(most as u64 + 1, most + 1);
    assert_eq!(parse::<Response<'_>>(&too_long), Err(MessageError::Unknown));
    for count in HUGE {
        assert!(parse::<Response<'_>>(&with(count, 3)).is_err(), "{count}");
    }
}

#[test]
fn bytes_that_claim_to_be_longer_than_their_message_are_refused() {
    let get = Operation::Get { consistency: Consistency::Local, key: b"" };
    let start = before_count(&Request { id: 1, deadline_ms: 0, operation: get }, 0);
    for length in HUGE.into_iter().chain([4]) {
        let body = [&start[..], &varint(length), b"key"].concat();
        assert_eq!(parse::<Request<'_>>(&body), Err(MessageError::Malformed), "{length}");
    }
}

#[test]
fn a_variant_that_this_version_does_not_know_is_refused() {
    let unknown_operation = [1, 0, 100];
    assert_eq!(parse::<Request<'_>>(&unknown_operation), Err(MessageError::Unknown));
    let unknown_outcome = [1, 100];
    assert_eq!(parse::<Response<'_>>(&unknown_outcome), Err(MessageError::Unknown));
    let unknown_peer_message = [100];
    assert_eq!(parse::<PeerMessage<'_>>(&unknown_peer_message), Err(MessageError::Unknown));
}

#[test]
fn numbers_outside_their_range_are_refused() {
    let refused_with_node = |node: u8| [1, 5, node]; // Reply::Refused(UnknownNode)
    assert!(parse::<Reply>(&refused_with_node(1)).is_ok());
    for node in [0, 64, 255] {
        assert_eq!(parse::<Reply>(&refused_with_node(node)), Err(MessageError::Unknown), "node {node}");
    }
    for (replicas, quorum) in [(0, 0), (3, 0), (3, 4), (16, 1)] {
        assert_eq!(parse::<Quorums>(&[replicas, quorum]), Err(MessageError::Unknown));
    }
}

proptest! {
    #![proptest_config(config())]

    /// The refusals contain arbitrary texts, because a client shows whatever text a server has sent.
    #[test]
    fn every_refusal_can_be_shown(refusal in any_refusal(), hello_refusal in any_hello_refusal()) {
        prop_assert!(!refusal.to_string().is_empty() || matches!(refusal, Refusal::BadRequest(_)));
        prop_assert!(!hello_refusal.to_string().is_empty());
    }
}

proptest! {
    #[test]
    fn a_range_is_refused_if_and_only_if_no_key_can_be_in_it(range in any_range(), key in any_bytes()) {
        let has = |key: &[u8]| !key.is_empty() && key >= range.start && range.end.includes(key);
        let lowest = range.start.max(match range.end {
            RangeEnd::Prefix(prefix) => prefix,
            _ => &[],
        });
        let lowest = if lowest.is_empty() { &[0] } else { lowest };
        prop_assert_eq!(range.check().is_ok(), has(lowest));
        prop_assert!(range.check().is_ok() || !has(key));
    }
}
