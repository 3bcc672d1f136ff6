//! The effects of a simulated node. What the node stores is written to its disk at once. All effects are
//! recorded in order, and the test carries them out after the iteration.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::path::Path;

use quorate_protocol::entry::Entry;
use quorate_protocol::extension::{self, Timestamp};
use quorate_protocol::peer::{PeerMessage, Postscript};
use quorate_protocol::response::Response;
use quorate_protocol::{Index, NodeId, NodeSet, Term};

use crate::node::{Calls, ClientId, Effects, TransferCommand};
use crate::replica::{HardState, Membership, ReadFor};
use crate::storage::checkpoint::{Block, BlockPace, CheckpointHeader};
use crate::storage::directory::{self, DirectoryError, Identity, VoteFile};
use crate::storage::disk::simulated::SimDisk;
use crate::storage::log::LogCommand;
use crate::storage::store::{EndedSnapshot, Store};

use super::checkpoint::CheckpointJob;
use super::process::DATA;

/// An effect of an iteration outside the node.
pub(crate) enum Effect {
    Send {
        to: NodeId,
        message: Vec<u8>,
    },
    Respond {
        client: ClientId,
        message: Vec<u8>,
    },
    Log(LogCommand),
    ReadLog(LogRequest),
    MeasureDisk,
    /// The node has waited for its disk. `changes` are the numbers of the disk's recorded changes meanwhile.
    Store {
        what: Stored,
        changes: Range<usize>,
        is_durable: bool,
    },
    Checksums(BTreeMap<Index, u64>),
    ConnectTo(NodeSet),
    Applied {
        index: Index,
        bytes: Vec<u8>,
    },
    /// A command was added to [`Recorder::transfers`].
    Transfer,
    /// A store with this number of keys is not used any more.
    Discard {
        keys: u64,
    },
    CheckpointBegins(CheckpointHeader),
    CheckpointBlock {
        block: Block,
        is_last: bool,
    },
}

/// The content of one of the small files of a data directory.
pub(crate) enum Stored {
    HardState(HardState),
    Identity(Identity),
    Held(Option<(Term, Index)>),
    Members,
    Mark,
}

/// A read of the log for a follower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogRequest {
    pub(crate) to: ReadFor,
    pub(super) from: Index,
    pub(super) through: Index,
    pub(super) bytes_max: usize,
}

/// Records the effects of a simulated node.
pub(crate) struct Recorder {
    pub(crate) disk: SimDisk,
    vote: VoteFile,
    pub(super) recorded: Vec<Effect>,
    /// Commands to send, receive or install checkpoints.
    pub(crate) transfers: VecDeque<TransferCommand>,
    /// The last argument of [`Effects::pace_verification`].
    pub(crate) urgent_verification_bytes: u64,
    pub(super) checkpoint: Option<CheckpointJob>,
    /// Clients that do not read their answers.
    pub(crate) slow: BTreeSet<ClientId>,
    /// After this number of effects, no client has room for the rest of the iteration.
    pub(crate) effects_with_room: usize,
    /// When the node next stores something, the power fails after this number of changes to the disk.
    pub(crate) torn_after: Option<u64>,
    /// How often the node has asked whether a client has room.
    pub(crate) looks_for_room: Cell<usize>,
    pub(crate) snapshots_discarded: usize,
    /// What the wall clock shows. It stands still unless the test sets it.
    pub(crate) wall_clock: Timestamp,
    pub(crate) is_certificate_out_of_date: bool,
    /// The protocol version on which the node has agreed with the others.
    pub(crate) link_version: u16,
    /// Answers are counted only if a test sets this.
    pub(crate) calls: Option<Calls>,
}

impl Recorder {
    pub(super) fn new(disk: SimDisk, vote: VoteFile) -> Self {
        Self {
            disk,
            vote,
            recorded: Vec::new(),
            transfers: VecDeque::new(),
            urgent_verification_bytes: 0,
            checkpoint: None,
            slow: BTreeSet::new(),
            torn_after: None,
            effects_with_room: usize::MAX,
            looks_for_room: Cell::new(0),
            snapshots_discarded: 0,
            is_certificate_out_of_date: false,
            wall_clock: 1_000_000_000_000,
            link_version: quorate_protocol::REPLICA_VERSION,
            calls: None,
        }
    }

    /// The effects since the last call.
    pub(crate) fn take(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.recorded)
    }

    fn store(
        &mut self,
        what: Stored,
        write: impl FnOnce(&mut Self) -> Result<(), DirectoryError>,
    ) -> Result<(), DirectoryError> {
        if let Some(changes) = self.torn_after {
            self.disk.cut_power_after(changes);
        }
        let before = self.disk.recorded();
        let written = write(self);
        let changes = before..self.disk.recorded();
        self.recorded.push(Effect::Store { what, changes, is_durable: written.is_ok() });
        written
    }
}

pub(crate) fn encoded(message: &impl serde::Serialize) -> Vec<u8> {
    postcard::to_vec(message).unwrap()
}

impl Effects for Recorder {
    fn send(&mut self, to: NodeId, message: &PeerMessage<'_>, postscript: Option<&Postscript>) {
        let message =
            postscript.map_or_else(|| encoded(message), |postscript| encoded(&(message, postscript)));
        self.recorded.push(Effect::Send { to, message });
    }

    fn version_of_link(&self, _: NodeId) -> Option<u16> {
        Some(self.link_version)
    }

    fn respond(&mut self, client: ClientId, response: &Response<'_>) {
        self.recorded.push(Effect::Respond { client, message: encoded(response) });
    }

    fn respond_extension(&mut self, client: ClientId, response: &extension::Response<'_>) {
        self.recorded.push(Effect::Respond { client, message: encoded(response) });
    }

    fn is_certificate_out_of_date(&self) -> bool {
        self.is_certificate_out_of_date
    }

    fn wall_clock(&self) -> Timestamp {
        self.wall_clock
    }

    fn calls(&mut self) -> Option<&mut Calls> {
        self.calls.as_mut()
    }

    fn has_room(&self, client: ClientId) -> bool {
        self.looks_for_room.update(|looks| looks + 1);
        !self.slow.contains(&client) && self.recorded.len() < self.effects_with_room
    }

    fn log(&mut self, command: LogCommand) {
        self.recorded.push(Effect::Log(command));
    }

    fn read_log(&mut self, to: ReadFor, from: Index, through: Index, bytes_max: usize) {
        self.recorded.push(Effect::ReadLog(LogRequest { to, from, through, bytes_max }));
    }

    fn transfer(&mut self, command: TransferCommand) {
        self.transfers.push_back(command);
        self.recorded.push(Effect::Transfer);
    }

    fn pace_verification(&mut self, urgent_bytes: u64) {
        self.urgent_verification_bytes = urgent_bytes;
    }

    fn measure_disk(&mut self) {
        self.recorded.push(Effect::MeasureDisk);
    }

    fn discard(&mut self, store: Store) {
        self.recorded.push(Effect::Discard { keys: store.keys() });
    }

    fn discard_snapshot(&mut self, _: EndedSnapshot) {
        self.snapshots_discarded += 1;
    }

    fn store_hard_state(&mut self, hard_state: HardState) -> Result<(), DirectoryError> {
        self.store(Stored::HardState(hard_state), |own| own.vote.store(hard_state))
    }

    fn store_led(&mut self, hard_state: HardState) -> Result<(), DirectoryError> {
        self.store(Stored::HardState(hard_state), |own| own.vote.store_led(hard_state))
    }

    fn store_held(&mut self, held: Option<(Term, Index)>) -> Result<(), DirectoryError> {
        self.store(Stored::Held(held), |own| directory::store_held(&own.disk, Path::new(DATA), held))
    }

    fn store_members(&mut self, members: &Membership) -> Result<(), DirectoryError> {
        self.store(Stored::Members, |own| directory::store_members(&own.disk, Path::new(DATA), members))
    }

    fn store_mark(&mut self, mark: directory::Mark) -> Result<(), DirectoryError> {
        self.store(Stored::Mark, |own| mark.store(&own.disk, Path::new(DATA)))
    }

    fn store_identity(&mut self, identity: &Identity) -> Result<(), DirectoryError> {
        self.store(Stored::Identity(identity.clone()), |own| identity.store(&own.disk, Path::new(DATA)))
    }

    fn store_checksum(&mut self, marks: &BTreeMap<Index, u64>) {
        self.recorded.push(Effect::Checksums(marks.clone()));
    }

    fn connect_to(&mut self, members: &BTreeMap<NodeId, String>) {
        self.recorded.push(Effect::ConnectTo(members.keys().copied().collect()));
    }

    fn begin_checkpoint(&mut self, header: CheckpointHeader) {
        self.checkpoint = Some(CheckpointJob::new(header.clone()));
        self.recorded.push(Effect::CheckpointBegins(header));
    }

    fn verify_checkpoint(&mut self) {
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.verifies = true;
        }
    }

    fn give_up_checkpoint(&mut self) {
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.is_abandoned = true;
        }
    }

    fn checkpoint_block(&mut self, block: Block, _: BlockPace, is_last: bool) {
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.give(block.clone(), is_last);
        }
        self.recorded.push(Effect::CheckpointBlock { block, is_last });
    }

    fn applied(&mut self, entry: &Entry<'_>) {
        self.recorded.push(Effect::Applied { index: entry.index, bytes: entry.bytes.to_vec() });
    }
}
