//! [`Unapplied`]: finds the entry of a write that its session does not know yet, so that no retry is appended.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::request::SessionSequence;
use quorate_protocol::{Index, SequenceNumber, SessionId};

/// The writes of each session in this leader's log, ordered by their numbers. Applied ones are removed lazily.
#[derive(Debug, Default)]
pub(super) struct Unapplied(BTreeMap<SessionId, VecDeque<(SequenceNumber, Index)>>);

impl Unapplied {
    #[inline]
    pub(super) fn insert(&mut self, at: &SessionSequence, index: Index, applied: Index) {
        let writes = self.0.entry(at.session).or_default();
        while writes.pop_front_if(|(_, index)| *index <= applied).is_some() {}
        if writes.back().is_none_or(|(last, _)| *last < at.sequence) {
            return writes.push_back((at.sequence, index));
        }
        match writes.binary_search_by_key(&at.sequence, |(sequence, _)| *sequence) {
            Ok(found) => writes[found].1 = index,
            Err(place) => writes.insert(place, (at.sequence, index)),
        }
    }

    /// The entry after `applied` that has a write with this number.
    #[inline]
    pub(super) fn find(&self, at: &SessionSequence, applied: Index) -> Option<Index> {
        let writes = self.0.get(&at.session)?;
        writes.back().filter(|(last, _)| *last >= at.sequence)?;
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
