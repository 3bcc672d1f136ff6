//! The disk of one node, in memory. Operations become durable in order, and a restart finds what is durable.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_protocol::entry::{self, Entry};

use super::super::super::{HardState, Membership, Recovered, Tail, Terms};
use super::*;

/// Which data directory of a node is meant: 0 for its first one, 1 for the next, and so on. Unlike an
/// incarnation, this does not depend on the number of the node.
pub(super) type Directory = u64;

pub(super) fn directory_of(incarnation: Incarnation) -> Directory {
    incarnation.0 / 100
}

pub(super) fn incarnation_of(node: NodeId, directory: Directory) -> Incarnation {
    Incarnation(100 * directory + u64::from(node.get()))
}

/// The data directories that a node does not use now.
#[derive(Clone, Debug, Default)]
pub(super) struct Shelf {
    /// The last directory that the node got.
    pub(super) newest: Directory,
    /// The directories that may come back, as they were when last used.
    pub(super) disks: BTreeMap<Directory, Disk>,
}

/// The data that a node has given to its disk, and the part of it that is durable. A hard state (a new term or
/// vote) is durable at once.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    /// The last term for which the node has stored that it led.
    pub(super) led: Term,
    /// Where the log ended before it was damaged.
    pub(super) held: Option<(Term, Index)>,
    /// The members that the node has stored last.
    pub(super) members: Option<Membership>,
    /// The durable entries, from entry 1 on.
    pub(super) entries: Vec<Bytes>,
    /// The commit index that the log received last.
    pub(super) commit: Index,
    /// Operations that are not durable yet.
    pub(super) submitted: VecDeque<Operation>,
}

#[derive(Clone, Debug)]
pub(super) enum Operation {
    Append { generation: u64, first: Index, commit: Index, entries: Bytes },
    Truncate { after: Index },
}

impl Disk {
    /// Makes the next operation durable. Returns the generation and index to report to the replica, if any.
    pub(super) fn sync(&mut self) -> Option<(u64, Index)> {
        match self.submitted.pop_front()? {
            Operation::Append { generation, first, commit, entries } => {
                assert_eq!(first, self.entries.len() as Index + 1, "a log has no holes");
                self.entries.extend(split(&entries));
                let last = self.entries.len() as Index;
                self.commit = self.commit.max(commit.min(last));
                Some((generation, last))
            }
            Operation::Truncate { after } => {
                assert!(after >= self.commit, "R16: what is committed was cut");
                self.entries.truncate(after as usize);
                None
            }
        }
    }

    /// Makes the next appends durable together: all up to the next truncation. Truncations before these
    /// appends also become durable. Returns the generation and index to report to the replica, if any.
    pub(super) fn sync_batch(&mut self) -> Option<(u64, Index)> {
        let mut done = None;
        while let Some(next) = self.submitted.front() {
            let goes_on = match (next, done) {
                (_, None) => true,
                (Operation::Append { generation, .. }, Some((of, _))) => *generation == of,
                (Operation::Truncate { .. }, Some(_)) => false,
            };
            if !goes_on {
                break;
            }
            done = self.sync().or(done);
        }
        done
    }

    /// Makes the next `kept` operations durable, and loses the others.
    pub(super) fn crash(&mut self, kept: usize) {
        for _ in 0..kept {
            self.sync();
        }
        self.submitted.clear();
    }

    /// Makes the entries after the first `kept` unreadable.
    pub(super) fn damage(&mut self, kept: usize) {
        let last = self.entries.last().map(|bytes| Entry::parse(bytes).unwrap());
        self.held = self.held.max(last.map(|last| (last.term, last.index)));
        self.entries.truncate(kept);
        self.commit = self.commit.min(kept as Index);
    }

    pub(super) fn recover(&self, founders: Membership, is_prompt: bool) -> Recovered {
        let mut members = Membership::of_checkpoint(founders, 0, self.members.as_ref());
        let mut terms = Terms::default();
        for bytes in &self.entries {
            let entry = Entry::parse(bytes).unwrap();
            terms.push(entry.index, entry.term);
            members.set(entry.index, entry.membership_change());
        }
        if let (Some(_), Some(noted)) = (self.held, &self.members) {
            members.add_lost(noted, self.entries.len() as Index);
        }
        let commit = if is_prompt { 0 } else { self.commit };
        let (mut tail, mut first) = (Tail::default(), commit + 1);
        let maybe = &self.entries[commit as usize..];
        for entries in maybe.chunks(if is_prompt { 1 } else { maybe.len().max(1) }) {
            let last = first + entries.len() as Index - 1;
            tail.push(first, last, entries.concat().into());
            first = last + 1;
        }
        Recovered {
            hard_state: self.hard_state,
            led: self.led,
            led_since: 0, // Only several restarts during one change of the members need this.
            terms,
            members,
            held: self.held,
            applied: commit,
            tail,
            has_withdrawn: false,
        }
    }
}

/// Splits encoded entries into single ones.
pub(super) fn split(entries: &Bytes) -> impl Iterator<Item = Bytes> {
    entry::iterate(entries).map(|entry| entries.slice_ref(entry.unwrap().bytes))
}
