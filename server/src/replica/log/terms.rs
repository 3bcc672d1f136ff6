//! The term of each index.

use quorate_protocol::{Index, Term};

/// The first index of every term since the beginning of the log. This includes entries that a checkpoint has
/// replaced.
///
/// There are few terms, so this list fits in memory. It gives the term of any index without reading the log.
/// A replica needs such terms to compare its log with an append's previous entry, or with what a client's
/// session has seen (R23). After a mismatch, a follower also uses them to tell the leader where to continue.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Terms {
    /// Pairs of first index and term, both strictly ascending.
    starts: Vec<(Index, Term)>,
    last: Index,
}

impl Terms {
    /// Creates the list from the result of [`Terms::starts`]. `last` is the last index of the log.
    pub(crate) fn from_starts(starts: Vec<(Index, Term)>, last: Index) -> Self {
        debug_assert!(starts.windows(2).all(|pair| pair[0].0 < pair[1].0 && pair[0].1 < pair[1].1));
        Self { starts, last }
    }

    /// Records the term of the next entry of the log.
    pub fn push(&mut self, index: Index, term: Term) {
        debug_assert_eq!(index, self.last + 1);
        // A peer must not be able to stop a release build here. Its checkpoint could hold a term above the one in
        // which this node leads next.
        debug_assert!(term >= self.last_term());
        if term > self.last_term() {
            self.starts.push((index, term));
        }
        self.last = index;
    }

    /// The term of an index: 0 for index 0, `None` after the last index.
    pub fn term(&self, index: Index) -> Option<Term> {
        if index > self.last {
            return None;
        }
        let next_position = self.starts.partition_point(|(first, _)| *first <= index);
        Some(next_position.checked_sub(1).map_or(0, |position| self.starts[position].1))
    }

    /// The last index.
    pub fn last(&self) -> Index {
        self.last
    }

    /// The term of the last entry; 0 if there is none.
    pub(crate) fn last_term(&self) -> Term {
        self.starts.last().map_or(0, |(_, term)| *term)
    }

    /// The first index of the term to which the entry at `index` belongs; 0 for index 0.
    pub(crate) fn first_of_same_term(&self, index: Index) -> Index {
        let next_position = self.starts.partition_point(|(first, _)| *first <= index);
        next_position.checked_sub(1).map_or(0, |position| self.starts[position].0)
    }

    /// Whether an entry of `term` can never be at `index`, because an earlier entry has a later term. Only
    /// entries up to `committed` are considered, because later ones may still be truncated.
    pub(crate) fn rule_out(&self, term: Term, index: Index, committed: Index) -> bool {
        self.starts(committed.min(index)).last().is_some_and(|(_, last)| *last > term)
    }

    /// The last index of the term to which the entry at `index` belongs.
    pub(crate) fn last_of_same_term(&self, index: Index) -> Index {
        let next_position = self.starts.partition_point(|(first, _)| *first <= index);
        self.starts.get(next_position).map_or(self.last, |(first, _)| first - 1)
    }

    /// The last index of `term`; 0 if there is no entry of this term.
    pub(crate) fn last_of(&self, term: Term) -> Index {
        let search_result = self.starts.binary_search_by_key(&term, |(_, start_term)| *start_term);
        search_result.map_or(0, |position| self.last_of_same_term(self.starts[position].0))
    }

    /// Removes the entries after an index.
    pub fn truncate(&mut self, after: Index) {
        self.starts.retain(|(first, _)| *first <= after);
        self.last = self.last.min(after);
    }

    /// The first index and the term of every term that begins at or before `through`. A checkpoint at that
    /// index contains this list.
    pub fn starts(&self, through: Index) -> &[(Index, Term)] {
        &self.starts[..self.starts.partition_point(|(first, _)| *first <= through)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms() -> Terms {
        let mut terms = Terms::default();
        for (index, term) in [(1, 1), (2, 1), (3, 4), (4, 4), (5, 6)] {
            terms.push(index, term);
        }
        terms
    }

    #[test]
    fn every_index_has_the_term_that_it_was_pushed_with() {
        let found: Vec<_> = (0..=6).map(|index| terms().term(index)).collect();
        assert_eq!(found, [Some(0), Some(1), Some(1), Some(4), Some(4), Some(6), None]);
    }

    #[test]
    fn truncation_forgets_terms_that_begin_after_it() {
        let mut terms = terms();
        terms.truncate(3);
        assert_eq!((terms.term(3), terms.term(4), terms.last_term()), (Some(4), None, 4));
        terms.truncate(2);
        assert_eq!(terms.last_term(), 1);
    }

    #[test]
    fn a_checkpoint_carries_the_terms_up_to_its_index() {
        assert_eq!(terms().starts(4), [(1, 1), (3, 4)]);
        assert_eq!(terms().first_of_same_term(4), 3);
        assert_eq!([1, 3, 5].map(|index| terms().last_of_same_term(index)), [2, 4, 5]);
        assert_eq!([1, 4, 5, 6].map(|term| terms().last_of(term)), [2, 4, 0, 5]);
    }

    #[test]
    fn an_entry_behind_one_of_a_later_term_can_never_come() {
        assert!(terms().rule_out(1, 9, 3), "entry 3 is of term 4");
        assert!(!terms().rule_out(1, 9, 2), "entry 3 may be removed");
        assert!(!terms().rule_out(4, 9, 3) && !terms().rule_out(1, 2, 5));
    }
}
