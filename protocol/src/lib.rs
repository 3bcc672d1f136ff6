//! The network protocol of Quorate: frames, the handshake, the messages of clients and replicas, and the log
//! entry, which has the same format on disk.
//!
//! This crate only converts between bytes and values. It uses no socket, clock, file or runtime, so the
//! server, the client, tests and fuzzers all run the same code. Numbers such as R26 are the rules in
//! `docs/internals/replication.md`. To write a client, begin with `docs/protocol.md`.
//!
//! - [`frame`]: length, checksum and body of a message. Decoding is a function over a buffer, and an
//!   incomplete frame is a normal result.
//! - [`handshake`]: the first message on a connection, and its answer.
//! - [`request`] and [`response`]: what clients ask, and what they are answered.
//! - [`reason`]: why a request was refused, and the texts that say so.
//! - [`extension`]: what was added after release 0.1.1: deadlines, conditions, counters, and a node's [`health`].
//! - [`shard`]: slots, the map of the shards, and the messages with which slots move.
//! - [`peer`]: the messages between replicas.
//! - [`entry`]: one entry of the replicated log, with the same bytes on every connection and disk.
//! - [`user`]: users, their permissions, and the keys that hold them.
//!
//! # Compatibility
//!
//! The [`handshake`] exchanges the protocol version. A node refuses clients with another version than
//! [`VERSION`]. Two replicas use the newest version that both know, from [`REPLICA_VERSION_MIN`] to
//! [`REPLICA_VERSION`].
//!
//! Within a version, structs do not change, and enums get new variants only at their end. New operations go
//! into [`extension`]. A node refuses a request with a variant that it does not know. In any other message, an
//! unknown variant ends the connection, so new variants may only be sent to programs that are known to
//! understand them. Every other change raises [`VERSION`]. `tests/golden.rs` pins the bytes of every message.

mod configuration;
pub mod entry;
pub mod extension;
pub mod frame;
pub mod handshake;
pub mod health;
mod ids;
pub mod limits;
mod message;
pub mod peer;
pub mod reason;
pub mod region;
pub mod request;
pub mod response;
#[doc(hidden)]
pub mod room;
mod settings;
pub mod shard;
mod status;
pub mod user;
pub mod vitals;
#[doc(hidden)]
pub mod window;

pub use configuration::{
    Configuration, ConfigurationChange, ConfigurationError, ConfiguredMember, MemberRole, Members,
};
pub use ids::{
    ClusterId, Incarnation, Index, Member, NodeId, NodeIdError, NodeSet, SequenceNumber, SessionId, Term,
};
pub use message::{MessageError, parse, parse_prefix};
pub use settings::{Durability, Leadership, QuorumError, Quorums};

/// The protocol version between clients and nodes.
pub const VERSION: u16 = 5;

/// The newest protocol version that two replicas use with each other.
pub const REPLICA_VERSION: u16 = 12;

/// The first version in which a follower may send a [`peer::ReadQuestion`].
pub const READ_QUESTION_VERSION: u16 = 12;

/// The oldest protocol version that a replica accepts from another.
pub const REPLICA_VERSION_MIN: u16 = 11;
