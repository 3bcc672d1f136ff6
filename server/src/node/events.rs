//! The events that a node handles, and the errors after which it must stop.

use std::time::Duration;

use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::{Member, MessageError, NodeId};
use thiserror::Error;

use super::effects::ClientId;
use super::operation::Request;
use super::transfer_worker::TransferEvent;
use crate::replica::{LogRead, ReadFor, Time};
use crate::storage::checkpoint::{CheckpointError, CheckpointEvent};
use crate::storage::directory::DirectoryError;
use crate::storage::log::{LogError, LogEvent};

/// An event for a node.
#[derive(Debug)]
pub enum Event<'a> {
    /// Time has passed. This event comes every few milliseconds.
    Tick,
    /// A client has sent a request.
    Request {
        /// The client's connection.
        client: ClientId,
        /// The request.
        request: Request<'a>,
    },
    /// This node has connected to another replica, and can now send to it. The value is the member that the
    /// replica claims to be.
    Connected(Member),
    /// The connection on which this node sends to another replica has ended.
    Disconnected(NodeId),
    /// Another replica has connected to this node, and can now send to it. This connection replaces an
    /// earlier one from the same replica.
    Accepted(Member),
    /// The connection on which another replica sends to this node has ended.
    Closed(NodeId),
    /// A client's connection has ended.
    ClientClosed(ClientId),
    /// Another replica has sent a message.
    Message {
        /// The sender, as it introduced itself when it connected.
        from: Member,
        /// The message.
        message: PeerMessage<'a>,
        /// What the sender has added to the message.
        postscript: Option<Postscript>,
    },
    /// Part of a message from another replica has arrived.
    Receiving {
        /// The sender of the message.
        from: NodeId,
        /// When the first part of the message arrived.
        began: Time,
    },
    /// The log reports what it has done.
    Log(LogEvent),
    /// Entries that a follower needs were read from the log's files.
    LogRead {
        /// The follower that needs the entries, and the period of leadership in which this node asked for
        /// them.
        to: ReadFor,
        /// The entries, or why they could not be read.
        read: LogRead,
    },
    /// A command for sending or receiving a checkpoint has finished.
    Transfer(TransferEvent),
    /// The checkpoint that this node is writing has made progress.
    Checkpoint(CheckpointEvent),
    /// The disk has this many free bytes; `None` if it does not say.
    FreeSpace(Option<u64>),
}

impl<'a> Event<'a> {
    /// The event for a frame with this `body` that another replica has sent.
    pub fn message(from: Member, body: &'a [u8]) -> Result<Self, MessageError> {
        PeerMessage::parse(body).map(|(message, postscript)| Self::Message { from, message, postscript })
    }
}

/// Why a node must stop. The node leaves its files as they are.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The log cannot be written.
    #[error("the log cannot be written any more: {0}{advice}", advice = advice(.0))]
    Log(#[from] LogError),
    /// A checkpoint cannot be written.
    #[error("a checkpoint cannot be written: {0}; check the disk, then start the node again")]
    Checkpoint(#[from] CheckpointError),
    /// The vote or the identity cannot be written.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The disk does not answer.
    #[error(
        "the disk has not answered for {:.1} s, so the last entries may not be stored: check the disk, then start the \
         node again", .0.as_secs_f32()
    )]
    DiskTimeout(Duration),
    /// A rule of replication would be broken if the node continued.
    #[error("{0}")]
    Rule(String),
}

/// Advice for the operator, if the disk is the cause of the error.
fn advice(error: &LogError) -> &'static str {
    match error {
        LogError::Io { .. } => "; check the disk, then start the node again",
        _ => "",
    }
}
