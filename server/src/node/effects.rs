//! What a node can do to the world outside: send messages, answer clients, and use the disk.

use std::collections::BTreeMap;

use quorate_protocol::entry::Entry;
use quorate_protocol::extension::{self, Timestamp};
use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::response::Response;
use quorate_protocol::{Index, NodeId, REPLICA_VERSION, Term};

use crate::replica::{HardState, Membership, ReadFor};
use crate::storage::checkpoint::{Block, BlockPace, CheckpointHeader};
use crate::storage::directory::{DirectoryError, Identity, Mark};
use crate::storage::log::LogCommand;
use crate::storage::store::{EndedSnapshot, Store};

use super::metrics::Calls;
use super::transfer_worker::TransferCommand;

/// The number of a client connection. No two connections of a node have the same number.
pub type ClientId = u64;

/// What a node can do to the world outside. Production implements it with sockets and threads, the simulator
/// with a simulated network and disk.
///
/// The `store_…` methods that have a result return only when the data is durable. All others return at once. If they have a
/// result, it comes back as an [`Event`](super::Event).
pub trait Effects {
    /// Sends a message to another replica, if this node is connected to it.
    fn send(&mut self, to: NodeId, message: &PeerMessage<'_>, postscript: Option<&Postscript>);

    /// The protocol version of the connection on which this node sends to another replica, if there is one.
    fn version_of_link(&self, _: NodeId) -> Option<u16> {
        Some(REPLICA_VERSION)
    }

    /// Answers a client, if it is still connected.
    fn respond(&mut self, to: ClientId, response: &Response<'_>);

    /// Like [`respond`](Self::respond), with the result of an extension.
    fn respond_extension(&mut self, to: ClientId, response: &extension::Response<'_>);

    /// The time of this machine's wall clock. It may be wrong or jump, so the node compares it with others (R40).
    fn wall_clock(&self) -> Timestamp;

    /// The counters of answers to clients; `None` if answers are not counted, as in tests.
    fn calls(&mut self) -> Option<&mut Calls> {
        None
    }

    /// What is wrong with this node's certificates; `None` if nothing is, or if it has none, as in tests.
    fn certificate_problem(&self) -> Option<String> {
        None
    }

    /// Whether no new connection can begin, because this node's certificate is not valid now.
    fn is_certificate_out_of_date(&self) -> bool {
        false
    }

    /// Whether a client's output buffer has room for more answers to reads, or for more changes of watched
    /// keys. If not, these answers and changes have to wait.
    fn has_room(&self, client: ClientId) -> bool;

    /// While memory for answers is short, the size from which answers to reads and watches have to wait.
    /// `None` if memory is not short.
    fn answer_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Gives the log a command. The result comes back as [`Event::Log`](super::Event::Log).
    fn log(&mut self, command: LogCommand);

    /// Reads the entries `from..=through` from the log's files. If they are larger than `bytes_max`, reads
    /// only the first ones. The result comes back as [`Event::LogRead`](super::Event::LogRead).
    fn read_log(&mut self, to: ReadFor, from: Index, through: Index, bytes_max: usize);

    /// Carries out a command for sending or receiving a checkpoint, with a
    /// `TransferWorker`. The result comes back as
    /// [`Event::Transfer`](super::Event::Transfer). [`TransferCommand::InstallPart`] first gives up a
    /// checkpoint that this node is [writing itself](Self::begin_checkpoint).
    fn transfer(&mut self, command: TransferCommand);

    /// Lets [`TransferCommand::RemoveOlder`] verify the first `urgent_bytes` of the newest checkpoint at full speed, and
    /// the rest at a limited rate. This also applies to a verification that is under way.
    fn pace_verification(&mut self, _urgent_bytes: u64) {}

    /// Lets the checkpoint under way, if any, fail at its end unless it is intact on the device.
    fn verify_checkpoint(&mut self) {}

    /// Finds out how much space the disk has. The result comes back as [`Event::FreeSpace`](super::Event::FreeSpace).
    fn measure_disk(&mut self) {}

    /// Frees the memory of a store that is no longer used. This may take seconds, so it happens in the
    /// background.
    fn discard(&mut self, store: Store);

    /// Frees the old values that a snapshot of the store had kept. This may take long, so it happens in the
    /// background.
    fn discard_snapshot(&mut self, _: EndedSnapshot) {}

    /// Stores the term and the vote that this node has promised. Returns when they are durable (R5).
    fn store_hard_state(&mut self, hard_state: HardState) -> Result<(), DirectoryError>;

    /// Stores that this node leads in the term of `hard_state`, and returns when this is durable. At n = 1, this
    /// record lets the node lead again after a restart without votes (docs/internals/replication.md#at-n--1).
    fn store_led(&mut self, hard_state: HardState) -> Result<(), DirectoryError>;

    /// Stores the term and the index of the last entry that the log held before it was damaged; `None` once
    /// the log is repaired. Returns when this is durable (R8).
    fn store_held(&mut self, held: Option<(Term, Index)>) -> Result<(), DirectoryError>;

    /// Stores the members of the cluster. Returns when they are durable (R26).
    fn store_members(&mut self, members: &Membership) -> Result<(), DirectoryError>;

    /// Stores that this node must stay out of service. Returns when this is durable.
    fn store_mark(&mut self, _: Mark) -> Result<(), DirectoryError> {
        Ok(())
    }

    /// Stores the running checksum of the applied entries at these indexes, in the background (R31).
    fn store_checksum(&mut self, _: &BTreeMap<Index, u64>) {}

    /// Connects this node to the other members in this map, at their `HOST:PORT`, and to no other node. Only
    /// production uses it, because tests connect the nodes themselves.
    fn connect_to(&mut self, _: &BTreeMap<NodeId, String>) {}

    /// Stores the identity of this node. Returns when it is durable.
    fn store_identity(&mut self, identity: &Identity) -> Result<(), DirectoryError>;

    /// Begins to write a checkpoint. Progress comes back as [`Event::Checkpoint`](super::Event::Checkpoint).
    fn begin_checkpoint(&mut self, header: CheckpointHeader);

    /// Adds the next block of data to the checkpoint that is being written. The block may be empty. `pace`
    /// says whether it counts towards the checkpoint's rate, and `is_last` marks the last one.
    fn checkpoint_block(&mut self, block: Block, pace: BlockPace, is_last: bool);

    /// Gives up the checkpoint that is being written, before its last block. Its end comes back as
    /// [`Event::Checkpoint`](super::Event::Checkpoint).
    fn give_up_checkpoint(&mut self) {}

    /// Reports that a committed entry was applied. Only tests use it.
    fn applied(&mut self, _: &Entry<'_>) {}
}
