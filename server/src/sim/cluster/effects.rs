//! The effects of a simulated node. They are recorded in order during a turn, and the cluster carries them
//! out afterwards. Only the node's own writes to its disk happen at once.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::rc::Rc;

use quorate_protocol::entry::Entry;
use quorate_protocol::peer::{POSTSCRIPT_VERSION, PeerMessage, Postscript};
use quorate_protocol::response::Response;
use quorate_protocol::{Index, NodeId, NodeSet, Term};

use super::machine::place_of;
use super::plan::DiskPlan;
use super::rounds::RoundSaid;
use super::schedule::{Moment, Place};
use crate::checkpoint::{Block, BlockPace, CheckpointHeader};
use crate::directory::{self, DirectoryError, Identity, VoteFile};
use crate::disk::simulated::SimDisk;
use crate::log::LogCommand;
use crate::node::{ClientId, Effects, TransferCommand};
use crate::replica::{Membership, Promise, ReadFor};
use crate::sim::Random;
use crate::sim::checkpoint::CheckpointJob;
use crate::sim::node::DATA;
use crate::store::Store;

/// The parts of a message that the rules depend on.
pub(super) enum Said {
    Append {
        term: Term,
    },
    Ack {
        term: Term,
        durable: Index,
    },
    /// A request for a vote, with the end of the candidate's log.
    RequestVote {
        term: Term,
        last: (Term, Index),
    },
    Vote {
        term: Term,
    },
    /// The end of a replica's log (R19).
    Position,
    TimeoutNow,
    Other,
}

impl Said {
    fn of(message: &PeerMessage<'_>) -> Self {
        match message {
            PeerMessage::Append(append) => Self::Append { term: append.term },
            PeerMessage::Ack(ack) => Self::Ack { term: ack.term, durable: ack.durable },
            PeerMessage::RequestVote(request) if !request.pre_vote => {
                Self::RequestVote { term: request.term, last: (request.last_term, request.last_index) }
            }
            PeerMessage::Vote(vote) if vote.granted && !vote.pre_vote => Self::Vote { term: vote.term },
            PeerMessage::Position(position) if !position.pre_vote => Self::Position,
            PeerMessage::TimeoutNow(_) => Self::TimeoutNow,
            _ => Self::Other,
        }
    }
}

/// An effect of a turn outside the node.
pub(super) enum Effect {
    Send { to: Place, said: Said, round: RoundSaid, message: Rc<[u8]> },
    Respond { client: ClientId, message: Rc<[u8]> },
    Log(LogCommand),
    ReadLog { to: ReadFor, from: Index, through: Index, bytes_max: usize },
    Promised(Promise),
    Held(Option<(Term, Index)>),
    ConnectTo(NodeSet),
    Formed,
    Applied { index: Index, bytes: Vec<u8> },
    Transfer,
    Restored,
    CheckpointBegins,
    CheckpointBlock,
}

/// Records what a simulated node sends and requests.
pub(super) struct SimEffects {
    disk: SimDisk,
    vote: VoteFile,
    random: Random,
    /// Clients that do not read their answers.
    pub(super) slow: BTreeSet<ClientId>,
    /// The protocol version of the last connection to each node.
    pub(super) versions: BTreeMap<NodeId, u16>,
    /// The effects of this turn, each with its delay since the beginning of the turn.
    pub(super) recorded: Vec<(Moment, Effect)>,
    /// Time that this turn has spent waiting for the disk.
    pub(super) spent: Moment,
    disk_delay: Moment,
    /// Additional time to write each of the two copies of the node's term and vote.
    promise_sync: Moment,
    /// When the node next stores its term and vote, or its identity, the power fails after this number of
    /// changes to the disk.
    pub(super) torn_after: Option<u64>,
    /// The term and vote that are being stored. They may already be on the disk.
    pub(super) promising: Option<Promise>,
    pub(super) checkpoint: Option<CheckpointJob>,
    /// Commands to send, receive or install checkpoints.
    pub(super) transfers: VecDeque<TransferCommand>,
}

impl SimEffects {
    pub(super) fn new(disk: SimDisk, vote: VoteFile, random: Random, plan: &DiskPlan) -> Self {
        Self {
            disk,
            vote,
            random,
            slow: BTreeSet::new(),
            versions: BTreeMap::new(),
            recorded: Vec::new(),
            spent: 0,
            disk_delay: plan.delay,
            promise_sync: plan.promise_sync(),
            torn_after: None,
            promising: None,
            checkpoint: None,
            transfers: VecDeque::new(),
        }
    }

    fn effect(&mut self, effect: Effect) {
        self.recorded.push((self.spent, effect));
    }

    fn store(&mut self) {
        self.spent += self.disk_delay + self.random.below(self.disk_delay + 1) + 2 * self.promise_sync;
        if let Some(changes) = self.torn_after {
            self.disk.cut_power_after(changes);
        }
    }
}

fn encoded(message: &impl serde::Serialize) -> Rc<[u8]> {
    postcard::to_stdvec(message).unwrap().into()
}

impl Effects for SimEffects {
    fn send(&mut self, to: NodeId, message: &PeerMessage<'_>, postscript: Option<&Postscript>) {
        let (said, round) = (Said::of(message), RoundSaid::of(message));
        let postscript = postscript.filter(|_| self.versions.get(&to) >= Some(&POSTSCRIPT_VERSION));
        let message = postscript.map_or_else(|| encoded(message), |its| encoded(&(message, its)));
        self.effect(Effect::Send { to: place_of(to), said, round, message });
    }

    fn respond(&mut self, client: ClientId, response: &Response<'_>) {
        self.effect(Effect::Respond { client, message: encoded(response) });
    }

    fn log(&mut self, command: LogCommand) {
        self.effect(Effect::Log(command));
    }

    fn read_log(&mut self, to: ReadFor, from: Index, through: Index, bytes_max: usize) {
        self.effect(Effect::ReadLog { to, from, through, bytes_max });
    }

    fn store_promise(&mut self, promise: Promise) -> Result<(), DirectoryError> {
        self.promising = Some(promise);
        self.store();
        self.vote.store(promise)?;
        self.promising = None;
        self.effect(Effect::Promised(promise));
        Ok(())
    }

    fn store_led(&mut self, promise: Promise) -> Result<(), DirectoryError> {
        self.promising = Some(promise);
        self.store();
        self.vote.store_led(promise)?;
        self.promising = None;
        self.effect(Effect::Promised(promise));
        Ok(())
    }

    fn store_members(&mut self, members: &Membership) -> Result<(), DirectoryError> {
        self.store();
        directory::store_members(&self.disk, Path::new(DATA), members)
    }

    fn connect_to(&mut self, members: &BTreeMap<NodeId, String>) {
        self.effect(Effect::ConnectTo(members.keys().copied().collect()));
    }

    fn store_held(&mut self, held: Option<(Term, Index)>) -> Result<(), DirectoryError> {
        self.store();
        directory::store_held(&self.disk, Path::new(DATA), held)?;
        self.effect(Effect::Held(held));
        Ok(())
    }

    fn store_identity(&mut self, identity: &Identity) -> Result<(), DirectoryError> {
        self.store();
        identity.store(&self.disk, Path::new(DATA))?;
        if identity.formed {
            self.effect(Effect::Formed);
        }
        Ok(())
    }

    fn transfer(&mut self, command: TransferCommand) {
        self.transfers.push_back(command);
        self.effect(Effect::Transfer);
    }

    fn has_room(&self, client: ClientId) -> bool {
        !self.slow.contains(&client)
    }

    fn discard(&mut self, _: Store) {
        self.effect(Effect::Restored);
    }

    fn begin_checkpoint(&mut self, header: CheckpointHeader) {
        self.checkpoint = Some(CheckpointJob::new(header));
        self.effect(Effect::CheckpointBegins);
    }

    fn checkpoint_block(&mut self, block: Block, _: BlockPace, is_last: bool) {
        if let Some(checkpoint) = &mut self.checkpoint {
            checkpoint.give(block, is_last);
        }
        self.effect(Effect::CheckpointBlock);
    }

    fn applied(&mut self, entry: &Entry<'_>) {
        self.effect(Effect::Applied { index: entry.index, bytes: entry.bytes.to_vec() });
    }
}
