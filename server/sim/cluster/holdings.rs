//! The entries that a node's disk must hold.
//!
//! They follow from the node's commands to its log. The effect of a completed step must survive any crash. Of
//! the step under way, any part may survive. The check therefore never relies on what a disk reports.

use std::collections::VecDeque;

use quorate_protocol::{Index, Term, entry};

use crate::sim::history::checksum_of;
use crate::storage::log::{Durable, LogCommand, LogEvent};

/// An entry's term and checksum, which stand for its bytes.
pub(super) type Mark = (Term, u32);

/// The marks of several entries.
pub(super) fn marks(entries: &[u8]) -> impl Iterator<Item = Mark> {
    entry::iterate(entries).map(|entry| {
        let entry = entry.expect("a node gives its log whole entries");
        (entry.term, checksum_of(entry.bytes))
    })
}

#[derive(Debug)]
enum Asked {
    Append {
        last: Index,
        marks: Vec<Mark>,
    },
    Truncate {
        after: Index,
    },
    /// An empty log that begins after `after` replaces the log. A checkpoint holds all entries up to `after`.
    Restart {
        after: Index,
    },
}

/// The entries that a node's disk must hold after any crash.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    log: Vec<Mark>,
    /// The entries in an installed checkpoint, from entry 1 on.
    installed: Vec<Mark>,
    queue: VecDeque<Asked>,
    /// How many of the commands in the queue the log thread has already received.
    taken: usize,
}

impl Holdings {
    /// The last entry.
    pub(super) fn last(&self) -> Index {
        self.log.len().max(self.installed.len()) as Index
    }

    /// Records a durable checkpoint that holds everything up to `index`.
    pub(super) fn install(&mut self, index: Index, committed: impl Fn(Index) -> Option<Mark>) {
        if index > self.installed.len() as Index {
            let marks =
                (1..=index).map(|index| committed(index).expect("a checkpoint holds what is committed"));
            self.installed = marks.collect();
        }
    }

    /// Whether the log matches the installed checkpoint. Otherwise the log may be gone after a crash.
    fn leads_to_installed(&self) -> bool {
        let at = self.installed.len();
        at == 0 || self.log.get(at - 1) == self.installed.last()
    }

    /// An entry, if the disk holds it durably.
    pub(super) fn get(&self, index: Index) -> Option<Mark> {
        let at = index.checked_sub(1)? as usize;
        self.installed.get(at).or(self.log.get(at)).copied()
    }

    /// All entries that the disk holds durably, from entry 1 on.
    pub(super) fn everything(&self) -> Vec<Mark> {
        (1..=self.last()).filter_map(|index| self.get(index)).collect()
    }

    /// Records a command to the log.
    pub(super) fn asked(&mut self, command: &LogCommand) {
        match command {
            LogCommand::Append { last, entries, .. } => {
                self.queue.push_back(Asked::Append { last: *last, marks: marks(entries).collect() });
            }
            LogCommand::Truncate { after, .. } => self.queue.push_back(Asked::Truncate { after: *after }),
            LogCommand::Restart { after, .. } => self.queue.push_back(Asked::Restart { after: *after }),
            LogCommand::DropBefore(_) => {}
        }
    }

    /// The term of an entry that the node has given to its log, whether the entry is on the disk yet or not.
    pub(super) fn given_term(&self, index: Index) -> Option<Term> {
        for asked in self.queue.iter().rev() {
            match asked {
                Asked::Append { last, marks } => {
                    let first = last + 1 - marks.len() as Index;
                    if (first..=*last).contains(&index) {
                        return Some(marks[(index - first) as usize].0);
                    }
                }
                Asked::Truncate { after } | Asked::Restart { after } if index > *after => return None,
                Asked::Truncate { .. } => {}
                Asked::Restart { .. } => break,
            }
        }
        if index == 0 { Some(0) } else { self.get(index).map(|(term, _)| term) }
    }

    /// Records that the log has taken all commands but the last `held`.
    pub(super) fn taken(&mut self, held: usize) {
        // A log that restarts forgets all earlier commands.
        if let Some(restart) = self.queue.iter().rposition(|asked| matches!(asked, Asked::Restart { .. })) {
            self.queue.drain(..restart);
        }
        self.taken = self.queue.len() - held;
    }

    /// Whether the log was asked to truncate the entry at `index`, but has not reported this as done yet.
    pub(super) fn is_cut_below(&self, index: Index) -> bool {
        self.queue.iter().any(
            |asked| matches!(asked, Asked::Truncate { after } | Asked::Restart { after } if *after < index),
        )
    }

    /// Records that a step of the log has completed.
    pub(super) fn done(&mut self, event: &LogEvent) {
        match event {
            LogEvent::Durable(Durable { index, .. }) => {
                while (self.log.len() as Index) < *index {
                    let Some(Asked::Append { last, marks }) = self.queue.pop_front() else {
                        panic!("the log calls entry {index} durable, which it was not asked to append");
                    };
                    self.taken -= 1;
                    self.log.extend(marks);
                    assert_eq!(self.log.len() as Index, last, "the log skips entries");
                }
            }
            LogEvent::Truncated { after, .. } => {
                let asked = self.queue.pop_front();
                self.taken -= 1;
                match asked {
                    Some(Asked::Truncate { after: asked }) if asked == *after => {
                        self.log.truncate(asked as usize)
                    }
                    Some(Asked::Restart { after: asked }) if asked == *after => {
                        self.log = self.installed[..asked as usize].to_vec();
                    }
                    other => panic!("the log ends at {after}, but was asked for {other:?}"),
                }
            }
            _ => {}
        }
    }

    /// Checks the entries found after a crash, from `first` on, and adopts them. Earlier entries are in a
    /// checkpoint, and `committed` gives them. The error says what is wrong.
    pub(super) fn recover(
        &mut self,
        first: Index,
        found: &[Mark],
        committed: impl Fn(Index) -> Option<Mark>,
    ) -> Result<(), String> {
        let mut cut = self.last();
        if !self.leads_to_installed() {
            cut = self.installed.len() as Index;
        }
        // A node's own checkpoint may be ahead of its log on disk. The log may then still hold an entry that
        // a leader has replaced, and the node removes it.
        let previous = first - 1;
        let held = previous.checked_sub(1).and_then(|at| self.log.get(at as usize));
        if held.is_some_and(|held| committed(previous) != Some(*held)) {
            cut = cut.min(previous);
        }
        let mut appending: Vec<Mark> = Vec::new();
        for asked in self.queue.iter().take(self.taken) {
            match asked {
                Asked::Append { marks, .. } => appending.extend(marks),
                Asked::Truncate { after } => {
                    if appending.is_empty() {
                        cut = cut.min(*after);
                    }
                    break;
                }
                Asked::Restart { after } => {
                    cut = cut.min(*after);
                    break;
                }
            }
        }
        let last = first - 1 + found.len() as Index;
        let longest = self.last() + appending.len() as Index;
        if last < cut {
            return Err(format!("lost: the log ends at entry {last}, but held {cut}"));
        }
        if !found.is_empty() && last > longest {
            return Err(format!("invented: the log ends at entry {last}, but was given {longest}"));
        }
        for (index, mark) in (first..).zip(found) {
            let given = self
                .get(index)
                .or_else(|| appending.get((index as usize).checked_sub(self.log.len() + 1)?).copied());
            if given != Some(*mark) {
                return Err(format!("entry {index} is {mark:?}, but {given:?} was given"));
            }
        }
        let mut log = Vec::with_capacity(last as usize);
        for index in 1..first {
            let mark = committed(index);
            log.push(
                mark.ok_or_else(|| format!("a checkpoint holds entry {index}, which nobody committed"))?,
            );
        }
        log.extend_from_slice(found);
        *self = Self { log, ..Self::default() };
        Ok(())
    }
}
