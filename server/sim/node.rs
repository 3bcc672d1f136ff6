//! A node with its log and its checkpoints over a simulated disk. The test moves it step by step.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quorate_protocol::peer::PeerMessage;
use quorate_protocol::{Durability, Incarnation, Index, Leadership, Member, NodeId, NodeSet, Quorums};

use crate::node::{Event, NodeError, NodeSettings, Opened, RecoveryError, State};
use crate::replica::{HardState, Time};
use crate::storage::checkpoint::CheckpointEvent;
use crate::storage::directory::DirectorySettings;
use crate::storage::disk::simulated::SimDisk;
use crate::storage::log::{LogEvent, LogSettings, ReadError};

use super::effects::{Effect, Stored};
use super::history::{History, digest_of};
use super::process::{self, Process, marks_of};

/// The node's incarnation, which belongs to its directory.
const INCARNATION: Incarnation = Incarnation(11);

/// Small sizes, so that a short run has several segments and checkpoints.
const SEGMENT_BYTES: u64 = 64 << 10;
const CHECKPOINT_BYTES: u64 = 64 << 10;
const BATCH_BYTES_MAX: usize = 32 << 10;

/// The node's number, and the size of its cluster. Node 1 is the configured leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) id: u8,
    pub(super) m: u8,
    pub(super) n: u8,
}

/// The identity of another replica.
pub(super) fn peer(id: u8) -> Member {
    Member { node: node_id(id), incarnation: Incarnation(u64::from(id) * 100) }
}

pub(super) fn node_id(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

impl Shape {
    pub(super) fn nodes(self) -> NodeSet {
        (1..=self.m).map(node_id).collect()
    }

    fn directory(self) -> DirectorySettings {
        DirectorySettings {
            cluster: "sim".into(),
            node: node_id(self.id),
            quorums: Quorums::new(self.m, self.n).unwrap(),
            leadership: Leadership::Configured(node_id(1)),
            durability: Durability::Fsync,
        }
    }

    fn settings(self) -> NodeSettings {
        NodeSettings { checkpoint_interval_bytes: CHECKPOINT_BYTES, ..NodeSettings::new(self.nodes()) }
    }
}

/// The content found in a directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Found {
    pub(super) incarnation: Incarnation,
    pub(super) formed: bool,
    pub(super) hard_state: HardState,
    /// The first entry in the log.
    pub(super) first: Index,
    /// The checksums of the entries.
    pub(super) log: Vec<u32>,
    pub(super) applied: Index,
    /// The digest of the store.
    pub(super) digest: u32,
}

impl Found {
    fn of(opened: &Opened) -> Result<Self, ReadError> {
        let State { identity, reader, store, recovered, .. } = &opened.state;
        let reader = &reader.verified_copy()?;
        Ok(Self {
            incarnation: identity.incarnation,
            formed: identity.formed,
            hard_state: recovered.hard_state,
            first: reader.first(),
            log: marks_of(reader)?.into_iter().map(|(_, checksum)| checksum).collect(),
            applied: recovered.applied,
            digest: digest_of(store),
        })
    }

    /// Whether two recoveries found the same. The later one may have removed old parts of the log.
    pub(super) fn is_same(&self, again: &Self) -> bool {
        let first = self.first.max(again.first);
        self.from(first) == again.from(first)
    }

    /// This content without the log entries before `first`.
    fn from(&self, first: Index) -> Self {
        let skipped = first.saturating_sub(self.first) as usize;
        let log = self.log.get(skipped..).unwrap_or_default().to_vec();
        Self { first: self.first + skipped as Index, log, ..self.clone() }
    }
}

/// A node over a simulated disk.
pub(super) struct SimNode {
    pub(super) process: Process,
    pub(super) history: History,
    /// The messages and answers that the test has not taken yet.
    pub(super) said: Vec<Effect>,
    events: VecDeque<LogEvent>,
    now: Time,
}

impl SimNode {
    /// Opens the directory on a disk. Also returns what was found there.
    pub(super) fn open(disk: &SimDisk, shape: Shape, mut history: History) -> Result<(Self, Found), String> {
        let opened = open(disk, shape).map_err(|error| format!("refused: {error}"))?;
        let found = Found::of(&opened).map_err(|error| format!("unreadable: {error}"))?;
        history.identity_ends(disk.recorded(), &opened.state.identity);
        let process = Process::new(disk, opened, shape.settings(), BATCH_BYTES_MAX);
        let now = Duration::from_secs(1);
        Ok((Self { process, history, said: Vec::new(), events: VecDeque::new(), now }, found))
    }

    /// Runs an iteration with one event.
    pub(super) fn handle(&mut self, event: Event<'_>) -> Result<(), NodeError> {
        self.process.handle(self.now, event);
        self.finish_iteration()
    }

    /// Runs an iteration with a message of another replica.
    pub(super) fn hear(&mut self, from: u8, message: PeerMessage<'_>) -> Result<(), NodeError> {
        self.handle(Event::Message { from: peer(from), message, postscript: None })
    }

    /// Runs an iteration without an event, such as the first one.
    pub(super) fn finish_iteration(&mut self) -> Result<(), NodeError> {
        let done = self.process.finish_iteration(self.now);
        for effect in self.process.effects.take() {
            match effect {
                Effect::Send { .. } | Effect::Respond { .. } => self.said.push(effect),
                Effect::Log(command) => {
                    self.history.asked(&command);
                    self.process.log.push(Instant::now(), command);
                }
                Effect::Store { what: Stored::HardState(hard_state), changes, is_durable } => {
                    self.history.hard_state_begins(changes.start, hard_state);
                    if is_durable {
                        self.history.hard_state_ends(changes.end);
                    }
                }
                Effect::Store { what: Stored::Identity(identity), changes, is_durable } => {
                    self.history.identity_begins(changes.start, &identity);
                    if is_durable {
                        self.history.identity_ends(changes.end, &identity);
                    }
                }
                _ => {}
            }
        }
        done
    }

    /// Introduces another replica that has the same settings and has stored the same cluster.
    pub(super) fn meet(&mut self, id: u8) -> Result<(), NodeError> {
        let mut introduction = self.process.node.introduction();
        let Member { node, incarnation } = peer(id);
        (introduction.node, introduction.incarnation) = (node, incarnation);
        self.process.meet(&introduction).unwrap();
        self.handle(Event::Connected(peer(id)))
    }

    /// Advances the node's clock.
    pub(super) fn advance(&mut self, by: Duration) -> Result<(), NodeError> {
        self.now += by;
        self.handle(Event::Tick)
    }

    /// Lets the log do its next task, such as a write with its sync.
    /// The node does not hear of the result yet. Returns false if the log had no work.
    pub(super) fn work_log(&mut self) -> bool {
        self.history.step_begins(self.process.effects.disk.recorded());
        // The log writes zeros according to the times of its syncs, so its clock stands still to keep runs equal.
        let now = Instant::now();
        let done = self.process.log.step(|| now);
        // A task that waits for room counts as still under way, because a truncation may already have removed
        // some segments.
        if let Ok(event) = &done
            && !self.process.log.is_blocked()
        {
            self.history.step_ends(self.process.effects.disk.recorded(), event.as_ref());
        }
        match done {
            Ok(None) => return false,
            Ok(Some(event)) => self.events.push_back(event),
            Err(error) => self.events.push_back(LogEvent::Failed(error)),
        }
        true
    }

    /// Does what the log thread does while it is idle.
    pub(super) fn rest(&mut self) {
        if self.process.log.needs_mark() {
            self.process.log.request_durable_mark();
            self.work_log();
        }
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.process.log.is_blocked()
    }

    /// Delivers one result of the log to the node. Returns false if there is none.
    pub(super) fn deliver(&mut self) -> Result<bool, NodeError> {
        let Some(event) = self.events.pop_front() else { return Ok(false) };
        self.handle(Event::Log(event)).map(|()| true)
    }

    /// Does one step of sending or receiving a checkpoint. Returns false if there is none.
    pub(super) fn work_transfer(&mut self) -> Result<bool, NodeError> {
        let Some(command) = self.process.effects.transfers.pop_front() else { return Ok(false) };
        if let Some(event) = self.process.transfer(command) {
            self.handle(Event::Transfer(event))?;
        }
        Ok(true)
    }

    /// Does one step of the node's own checkpoint. Returns false if there is none.
    pub(super) fn work_checkpoint(&mut self) -> Result<bool, NodeError> {
        if !self.process.takes_checkpoint() {
            return Ok(false);
        }
        let Some(event) = self.process.work_checkpoint() else { return Ok(true) };
        if let CheckpointEvent::Written(info) = &event {
            self.history.checkpoints.insert(info.index, info.hash);
        }
        self.handle(Event::Checkpoint(event)).map(|()| true)
    }
}

fn open(disk: &SimDisk, shape: Shape) -> Result<Opened, RecoveryError> {
    let log = LogSettings { segment_bytes: SEGMENT_BYTES, salt_seed: Some(7), ..LogSettings::default() };
    process::open(disk, &shape.directory(), INCARNATION, log, &shape.settings())
}

/// Opens a directory as a node does, and returns its content.
pub(super) fn recover(disk: &SimDisk, shape: Shape) -> Result<Found, RecoveryError> {
    let opened = open(disk, shape)?;
    Found::of(&opened).map_err(RecoveryError::from)
}
