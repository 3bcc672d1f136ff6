//! Records what a node has stored and promised. From this the tests know what a directory must hold after a
//! crash.
//!
//! The node's commands to its log determine the content of the log: everything up to the last completed step,
//! and any prefix of the step under way. When the node acknowledges something to others, this content must
//! include it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::request::{Expected, Mutation, Range, RangeEnd, Write};
use quorate_protocol::response::WriteResult;
use quorate_protocol::{Incarnation, Index};

use crate::replica::HardState;
use crate::storage::directory::Identity;
use crate::storage::log::{Durable, LogCommand, LogEvent};
use crate::storage::store::Store;

use super::node::Found;
use super::sessions::{self, First, Sessions, Verdict};

/// The required content of a directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Expectation {
    /// The log after the last completed step.
    log: Arc<Vec<Bytes>>,
    /// The entries that the step under way appends.
    appending: Arc<Vec<Bytes>>,
    /// The last entry that remains, if the log is just being truncated.
    cutting: Option<Index>,
    /// The stored term and vote, and those that are being stored.
    hard_states: (HardState, HardState),
    /// The stored incarnation, and whether the cluster had formed when it was stored.
    identity: Option<(Incarnation, bool)>,
    /// Whether the stored identity may say that the cluster has formed.
    may_have_formed: bool,
    /// The last entry known to be committed.
    committed: Index,
}

/// An expectation, and the number of disk changes from which it applies.
pub(super) struct Mark {
    pub(super) changes: usize,
    pub(super) expectation: Expectation,
}

/// Everything that has happened to a node.
#[derive(Default)]
pub(super) struct History {
    pub(super) marks: Vec<Mark>,
    now: Expectation,
    queue: VecDeque<LogCommand>,
    model: Model,
    /// Digests of the store after each committed entry, beginning with the empty store.
    digests: Vec<u32>,
    pub(super) truncations: u64,
    pub(super) hard_states: u64,
    pub(super) checkpoints: BTreeMap<Index, [u8; 32]>,
    /// Whether the log is ignored, because the test checks it by itself.
    is_off: bool,
}

impl History {
    pub(super) fn new() -> Self {
        Self { digests: vec![Model::default().digest()], ..Self::default() }
    }

    /// Creates a history that ignores the log.
    pub(super) fn off() -> Self {
        Self { is_off: true, ..Self::new() }
    }

    /// Continues from the content found in a directory.
    pub(super) fn resume(&self, found: &Found) -> Self {
        let log = self
            .now
            .log
            .iter()
            .chain(self.now.appending.iter())
            .take(found.first as usize - 1 + found.log.len())
            .cloned()
            .collect();
        let mut new = Self {
            now: Expectation {
                log: Arc::new(log),
                hard_states: (found.hard_state, found.hard_state),
                identity: Some((found.incarnation, found.formed)),
                may_have_formed: found.formed,
                ..Expectation::default()
            },
            digests: vec![Model::default().digest()],
            ..Self::default()
        };
        new.commit_own(found.applied);
        new
    }

    /// The present required content of the directory.
    pub(super) fn expectation(&self) -> &Expectation {
        &self.now
    }

    /// Creates a history with an earlier expectation.
    pub(super) fn at(&self, expectation: &Expectation) -> Self {
        Self { now: expectation.clone(), ..Self::default() }
    }

    fn mark(&mut self, changes: usize) {
        self.marks.push(Mark { changes, expectation: self.now.clone() });
    }

    /// The log after the last completed step.
    pub(super) fn log(&self) -> &[Bytes] {
        &self.now.log
    }

    pub(super) fn committed(&self) -> Index {
        self.now.committed
    }

    /// Records a command to the log.
    pub(super) fn asked(&mut self, command: &LogCommand) {
        if !self.is_off && !matches!(command, LogCommand::DropBefore(_)) {
            self.queue.push_back(command.clone());
        }
    }

    /// Records that the log begins a step.
    pub(super) fn step_begins(&mut self, changes: usize) {
        let mut appending = Vec::new();
        for command in &self.queue {
            match command {
                LogCommand::Append { entries, .. } => appending.extend(split(entries)),
                LogCommand::Truncate { after, .. } => {
                    if appending.is_empty() {
                        self.now.cutting = Some(*after);
                    }
                    break;
                }
                LogCommand::Restart { .. } => break,
                LogCommand::DropBefore(_) => {}
            }
        }
        self.now.appending = Arc::new(appending);
        self.mark(changes);
    }

    /// Records that the log has completed a write or a truncation, and has reported this event.
    pub(super) fn step_ends(&mut self, changes: usize, event: Option<&LogEvent>) {
        if self.is_off {
            return;
        }
        match event {
            Some(LogEvent::Durable(Durable { index, .. })) => {
                let log = Arc::make_mut(&mut self.now.log);
                while (log.len() as Index) < *index {
                    let Some(LogCommand::Append { entries, .. }) = self.queue.pop_front() else {
                        panic!("the log calls entry {index} durable, which it was not asked to append");
                    };
                    log.extend(split(&entries));
                }
            }
            Some(LogEvent::Truncated { after, .. }) => {
                let popped = self.queue.pop_front();
                assert!(matches!(popped, Some(LogCommand::Truncate { after: asked, .. }) if asked == *after));
                Arc::make_mut(&mut self.now.log).truncate(*after as usize);
                self.truncations += 1;
            }
            // The command that waited for room has been executed. The log reports the command's result when
            // it is called next.
            Some(LogEvent::Resumed) => return,
            _ => {}
        }
        self.now.appending = Arc::default();
        self.now.cutting = None;
        self.mark(changes);
    }

    pub(super) fn hard_state_begins(&mut self, changes: usize, hard_state: HardState) {
        self.now.hard_states.1 = hard_state;
        self.mark(changes);
    }

    pub(super) fn hard_state_ends(&mut self, changes: usize) {
        self.now.hard_states.0 = self.now.hard_states.1;
        self.hard_states += 1;
        self.mark(changes);
    }

    pub(super) fn identity_begins(&mut self, changes: usize, identity: &Identity) {
        self.now.may_have_formed |= identity.formed;
        self.mark(changes);
    }

    pub(super) fn identity_ends(&mut self, changes: usize, identity: &Identity) {
        self.now.identity = Some((identity.incarnation, identity.formed));
        self.now.may_have_formed |= identity.formed;
        self.mark(changes);
    }

    /// Records that the entries of `log` up to `index` are committed.
    pub(super) fn commit(&mut self, log: &[Bytes], index: Index) {
        for entry in &log[self.digests.len() - 1..(index as usize).max(self.digests.len() - 1)] {
            self.model.apply(entry);
            self.digests.push(self.model.digest());
        }
        self.now.committed = self.now.committed.max(index);
        if let Some(mark) = self.marks.last_mut() {
            mark.expectation.committed = self.now.committed;
        }
    }

    /// Records that the entries of the node's own log up to `index` are committed.
    pub(super) fn commit_own(&mut self, index: Index) {
        let log = self.now.log.clone();
        self.commit(&log, index);
    }

    /// Compares the content found in a directory with an expectation. The error says what is wrong.
    pub(super) fn judge(&self, wanted: &Expectation, found: &Found) -> Result<(), String> {
        let Expectation { log, appending, cutting, hard_states, identity, may_have_formed, committed } =
            wanted;
        if let Some((incarnation, formed)) = identity {
            if found.incarnation != *incarnation {
                return Err(format!("another incarnation: {found:?}"));
            }
            if found.formed && !formed && !may_have_formed || *formed && !found.formed {
                return Err(format!("formed: {}", found.formed));
            }
        }
        if found.hard_state != hard_states.0 && found.hard_state != hard_states.1 {
            return Err(format!("the promise is {:?}, not {hard_states:?}", found.hard_state));
        }
        let shortest = cutting.map_or(log.len(), |after| log.len().min(after as usize));
        let longest = log.len() + appending.len();
        let length = found.log.len() + found.first as usize - 1;
        if length < shortest {
            return Err(format!("lost: the log ends at entry {length}, not at {shortest} or later"));
        }
        if length > longest {
            return Err(format!("invented: the log ends at entry {length}, not at {longest} or before"));
        }
        for (index, checksum) in (found.first as usize..).zip(&found.log) {
            let entry = log.get(index - 1).unwrap_or_else(|| &appending[index - 1 - log.len()]);
            if *checksum != checksum_of(entry) {
                return Err(format!("invented: entry {index} is another one"));
            }
        }
        if found.applied > *committed {
            return Err(format!("entry {} is applied, but {committed} is committed", found.applied));
        }
        if found.digest != self.digests[found.applied as usize] {
            return Err(format!("the store is not what the entries up to {} make of it", found.applied));
        }
        Ok(())
    }
}

fn split(entries: &Bytes) -> Vec<Bytes> {
    entry::iterate(entries).map(|entry| entries.slice_ref(entry.unwrap().bytes)).collect()
}

/// The checksum in an entry.
pub(super) fn checksum_of(entry: &[u8]) -> u32 {
    u32::from_le_bytes(entry[4..8].try_into().unwrap())
}

/// A simple model of the store.
#[derive(Default)]
struct Model {
    keys: BTreeMap<Vec<u8>, (Index, Vec<u8>)>,
    sessions: Sessions,
}

impl Model {
    fn apply(&mut self, entry: &[u8]) {
        let entry = Entry::parse(entry).unwrap();
        match entry.payload().unwrap() {
            Payload::Noop | Payload::Admit(_) | Payload::Configure(_) | Payload::Settle => {}
            Payload::OpenSession => self.sessions.open(entry.index),
            Payload::EndSessions(ended) => drop(self.sessions.end(&ended)),
            Payload::Write { session: None, write } => drop(self.write(entry.index, &write)),
            Payload::Write { session: Some(at), write } => {
                let bytes = postcard::to_vec(&write).unwrap();
                if self.sessions.judge(entry.index, at, &bytes) == Verdict::Do {
                    let result = self.write(entry.index, &write).into();
                    self.sessions.done(at, First { index: entry.index, write: bytes, result });
                }
            }
        }
    }

    fn write(&mut self, index: Index, write: &Write<'_>) -> WriteResult {
        let revision = |key: &[u8]| self.keys.get(key).map(|(revision, _)| *revision);
        let fails = write.mutations().iter().position(|mutation| match mutation {
            Mutation::CompareAndSet { key, expected: Expected::Absent, .. } => revision(key).is_some(),
            Mutation::CompareAndSet { key, expected: Expected::Revision(wanted), .. } => {
                revision(key) != Some(*wanted)
            }
            _ => false,
        });
        if let Some(at) = fails {
            let revision = revision(write.mutations()[at].key());
            return WriteResult::ConditionFailed { mutation: at as u32, revision };
        }
        let mut existed = 0;
        for mutation in write.mutations() {
            let old = match mutation {
                Mutation::Set { key, value } | Mutation::CompareAndSet { key, value, .. } => {
                    self.keys.insert(key.to_vec(), (index, value.to_vec()))
                }
                Mutation::Delete { key } => self.keys.remove(*key),
            };
            existed += u32::from(old.is_some());
        }
        WriteResult::Applied { existed }
    }

    fn digest(&self) -> u32 {
        let keys = self.keys.iter().map(|(key, (revision, value))| (&**key, *revision, &**value));
        digest(self.sessions.digest(), keys)
    }
}

/// A checksum of the whole content of a store.
pub(super) fn digest_of(store: &Store) -> u32 {
    let everything = Range { start: b"", end: RangeEnd::Open };
    let keys = store.scan(&everything).map(|item| (item.key, item.record.revision, item.record.value));
    digest(sessions::digest_of(store), keys)
}

/// A checksum of the sessions, keys, revisions and values. `sessions` is the checksum of the sessions alone.
fn digest<'a>(sessions: u32, records: impl Iterator<Item = (&'a [u8], Index, &'a [u8])>) -> u32 {
    records.fold(sessions, |checksum, (key, revision, value)| {
        let checksum = crc32c::crc32c_append(checksum, &(key.len() as u64).to_le_bytes());
        let checksum = crc32c::crc32c_append(checksum, key);
        let checksum = crc32c::crc32c_append(checksum, &revision.to_le_bytes());
        let checksum = crc32c::crc32c_append(checksum, &(value.len() as u64).to_le_bytes());
        crc32c::crc32c_append(checksum, value)
    })
}
