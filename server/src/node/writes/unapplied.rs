//! [`Unapplied`]: finds the entry of a write that its session does not know yet, so that no retry is appended.

use std::collections::BTreeMap;

use quorate_protocol::request::SessionSequence;
use quorate_protocol::{Index, SequenceNumber, SessionId};

/// The writes of each session in this leader's log, ordered by their numbers. Applied ones stay until the next sweep.
#[derive(Debug, Default)]
pub(super) struct Unapplied(BTreeMap<SessionId, Vec<(SequenceNumber, Index)>>);

impl Unapplied {
    #[inline(always)]
    pub(super) fn insert(&mut self, at: &SessionSequence, index: Index) {
        match self.0.get_mut(&at.session) {
            Some(writes) if writes.last().is_some_and(|(last, _)| *last < at.sequence) => {
                writes.push((at.sequence, index))
            }
            _ => self.insert_anywhere(at, index),
        }
    }

    #[cold]
    fn insert_anywhere(&mut self, at: &SessionSequence, index: Index) {
        let writes = self.0.entry(at.session).or_default();
        match writes.binary_search_by_key(&at.sequence, |(sequence, _)| *sequence) {
            Ok(found) => writes[found].1 = index,
            Err(place) => writes.insert(place, (at.sequence, index)),
        }
    }

    /// The entry after `applied` that has a write with this number.
    #[inline(always)]
    pub(super) fn find(&self, at: &SessionSequence, applied: Index) -> Option<Index> {
        let writes = self.0.get(&at.session)?;
        writes.last().filter(|(last, _)| *last >= at.sequence)?;
        let found = writes.binary_search_by_key(&at.sequence, |(sequence, _)| *sequence).ok()?;
        Some(writes[found].1).filter(|index| *index > applied)
    }

    pub(super) fn sweep(&mut self, applied: Index) {
        self.0.retain(|_, writes| {
            writes.retain(|(_, index)| *index > applied);
            !writes.is_empty()
        });
    }
}
