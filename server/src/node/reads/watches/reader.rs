//! [`Reader`]: reads the history of changes once for many watches.

use std::cell::OnceCell;

use quorate_protocol::extension::{Change, Event};
use quorate_protocol::shard::Departure;
use quorate_protocol::{Index, limits, user};

use super::table::{Watch, count_work};
use crate::node::reads::range;
use crate::storage::store::{Cursor, History};

/// The limit of bytes of history that a reader reads in one look. The last entry that is read may go beyond the
/// limit.
pub(super) const LOOK_BYTES: usize = 256 << 10;

/// Once a look has this number of changes, later entries are left to the next one. So all its changes fit into one
/// page. Each step of a write can make two changes: its key expires, and is set again.
const LOOK_CHANGES: usize = limits::SCAN_ITEMS_MAX - 2 * limits::BATCH_MUTATIONS_MAX;

const _: () =
    assert!(limits::RESPONSE_BYTES_MAX > LOOK_BYTES + History::ENTRY_BYTES_MAX + limits::SCAN_ITEMS_MAX * 32);

/// A position in the log, and in the history of changes.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// All changes up to this entry have been read.
    through: Index,
    /// Where the history holds the next change; `None` if the history must be searched for it.
    cursor: Option<Cursor>,
}

/// The changes that a reader has read in one go.
pub(super) struct Look<'a> {
    /// The reader's position before the look, and after it.
    pub(super) after: Index,
    pub(super) through: Index,
    changes: Vec<Change<'a>>,
    /// The places in `changes` that are departures of slots.
    departures: Vec<usize>,
    /// The sum of [`bytes_of`] the changes.
    pub(super) bytes: usize,
    /// The places in `changes`, in the order of their keys. Most looks concern no watch, and need not sort.
    by_key: OnceCell<Vec<usize>>,
}

impl Reader {
    pub(super) fn after(through: Index) -> Self {
        Self { through, cursor: None }
    }

    pub(super) fn through(&self) -> Index {
        self.through
    }

    /// Reads the changes of a limited number of whole entries, at most up to the entry `end`. The history must
    /// still have them.
    pub(super) fn look<'a>(&mut self, history: &'a History, end: Index) -> Look<'a> {
        let known = self.cursor.filter(|cursor| history.has(*cursor));
        let mut cursor = known.or_else(|| history.seek(self.through)).expect("the history has these changes");
        let after = self.through;
        let mut changes = Vec::new();
        let mut bytes = 0;
        let mut entry = after;
        self.through = loop {
            let Some((change, next)) = history.read(cursor).filter(|(change, _)| change.index <= end) else {
                break end;
            };
            if change.index > entry {
                // All changes of the previous entry have been read, so a page may end here.
                if bytes >= LOOK_BYTES || changes.len() >= LOOK_CHANGES {
                    break entry;
                }
                entry = change.index;
            }
            count_work();
            bytes += bytes_of(&change);
            changes.push(change);
            cursor = next;
        };
        self.cursor = Some(cursor);
        let departures = (0..changes.len()).filter(|at| changes[*at].key == Departure::KEY).collect();
        Look { after, through: self.through, changes, departures, bytes, by_key: OnceCell::new() }
    }
}

impl<'a> Look<'a> {
    pub(super) fn keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.changes.iter().map(|change| change.key)
    }

    /// Whether slots leave the shard in this look. That concerns every watch.
    pub(super) fn has_departures(&self) -> bool {
        !self.departures.is_empty()
    }

    /// The places of the changes for a watch that come after the entry `after`, in no order.
    pub(super) fn find(&self, watch: &Watch, after: Index) -> impl Iterator<Item = usize> {
        let range = &watch.range;
        let is_wanted = watch.owned.is_some() && !range::includes(range, Departure::KEY);
        let departures = self.departures.iter().copied().filter(move |_| is_wanted);
        let by_key = self.by_key.get_or_init(|| {
            let mut cursors: Vec<_> = (0..self.changes.len()).collect();
            cursors.sort_unstable_by_key(|at| self.changes[*at].key);
            cursors
        });
        let bounds = range.borrowed();
        let lowest = bounds.start.max(user::common_prefix(&bounds));
        let from_lowest = &by_key[by_key.partition_point(|at| self.changes[*at].key < lowest)..];
        let within =
            from_lowest.iter().copied().take_while(move |at| bounds.end.includes(self.changes[*at].key));
        let included = within.filter(move |at| range::includes(range, self.changes[*at].key));
        included.chain(departures).filter(move |at| self.changes[*at].index > after)
    }

    /// The changes for a watch that come after the entry `after`, in log order.
    pub(super) fn page(&self, watch: &Watch, after: Index) -> Vec<Change<'a>> {
        let mut cursors: Vec<_> = self.find(watch, after).collect();
        cursors.sort_unstable();
        cursors.into_iter().map(|at| self.changes[at]).collect()
    }
}

/// What a change counts towards the limits of an iteration.
pub(super) fn bytes_of(change: &Change<'_>) -> usize {
    let value = if let Event::Set { value, .. } = change.event { value.len() } else { 0 };
    size_of::<Change<'_>>() + change.key.len() + value
}
