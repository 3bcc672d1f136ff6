//! Reads the users and the shard of a backup or a data directory, without the memory that its data would take.
//!
//! The files may be damaged, and a node may be writing them. So nothing here fails: an outline says how far it is exact,
//! and keeps the changes of users that follow a gap apart.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::path::Path;

use quorate_protocol::entry::Entry;
use quorate_protocol::extension::Write;
use quorate_protocol::user::{self, USERS_MAX, User};
use quorate_protocol::{Index, Term, parse};

use super::{Users, access};
use crate::storage::checkpoint::{self, Item};
use crate::storage::disk::Disk;
use crate::storage::log::inspect::{LogBatchKind, LogItem, inspect};
use crate::storage::store::mutation::{user_after, written_key};
use crate::storage::store::{Shard, Store};
use crate::tools::offline::archive::Later;
use crate::tools::offline::{Manifest, checkpoints_of, log_of};

/// An entry's place in the history of its cluster. As in an election, the higher term counts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Position {
    pub(super) term: Term,
    pub(super) index: Index,
}

/// The entries that a log has not recorded as committed. A later leader may still replace them.
type Uncommitted = VecDeque<(Index, Vec<u8>)>;

#[derive(Default)]
pub(super) struct Outline {
    store: Store,
    /// The index of the checkpoint from which it was read, or 0.
    pub(super) first: Index,
    /// The users of that checkpoint and all that an entry has written or removed, with all that they have had.
    pub(super) named: Users,
    /// The last entry in `store`.
    pub(super) exact: Position,
    /// The last entry that was read. If it is beyond `exact`, entries before it are missing.
    pub(super) last: Position,
    /// The last write of each user beyond `exact`. Whether its condition was met is unknown.
    after_gap: BTreeMap<String, (Position, Option<User>)>,
    /// Whether a part of the files could not be read.
    pub(super) is_partial: bool,
}

impl Outline {
    /// The state after the entry `end`, or else the newest. It has the same entries as that of a restore.
    pub(super) fn of_backup(disk: &dyn Disk, backup: &Path, manifest: &Manifest, end: Index) -> Self {
        let mut outline = Self::of_newest_checkpoint(disk, backup, end);
        let uncommitted = outline.read_log(disk, backup, end);
        match Later::list(disk, backup, manifest) {
            Ok(Some(later)) => outline.read_later(disk, &later, end),
            Ok(None) => {}
            Err(_) => outline.is_partial = true,
        }
        outline.apply_uncommitted(&uncommitted);
        outline
    }

    pub(super) fn of_directory(disk: &dyn Disk, directory: &Path) -> Self {
        Self::of_directory_between(disk, directory, Index::MAX, Index::MAX)
    }

    /// Reads from a checkpoint that is not after `start` up to the entry `end`.
    pub(super) fn of_directory_between(disk: &dyn Disk, directory: &Path, start: Index, end: Index) -> Self {
        let mut outline = Self::of_newest_checkpoint(disk, directory, start);
        let uncommitted = outline.read_log(disk, directory, end);
        outline.apply_uncommitted(&uncommitted);
        outline
    }

    pub(super) fn shard(&self) -> Option<&Shard> {
        self.store.shard()
    }

    /// What a shard adds to an index to make a revision.
    pub(super) fn offset(&self) -> Index {
        self.store.revision(self.exact.index) - self.exact.index
    }

    /// The users as of `exact`. As at a node, one whose record cannot be read has no permissions.
    pub(super) fn users(&self) -> Users {
        let records = self.store.scan(&user::USERS_RANGE);
        records
            .filter_map(|item| {
                let user = User::from_value(item.record.value).unwrap_or_default();
                Some((user::name_of(item.key)?.to_owned(), user))
            })
            .collect()
    }

    /// The users as of `last`. The entries that are missing up to `since` have led to the `earlier` users.
    pub(super) fn users_since(&self, since: Position, earlier: &Users) -> Users {
        let mut users = if self.exact >= since { self.users() } else { earlier.clone() };
        for (name, (_, user)) in self.after_gap.iter().filter(|(_, (written, _))| *written > since) {
            match user {
                Some(user) => users.insert(name.clone(), user.clone()),
                None => users.remove(name),
            };
        }
        users
    }

    fn of_newest_checkpoint(disk: &dyn Disk, directory: &Path, index_max: Index) -> Self {
        let checkpoints = checkpoints_of(directory);
        let mut indexes = checkpoint::list(disk, &checkpoints).unwrap_or_default();
        indexes.retain(|index| *index <= index_max);
        let newest = indexes.iter().rev().find_map(|index| Self::of_checkpoint(disk, &checkpoints, *index));
        newest.unwrap_or_default()
    }

    fn of_checkpoint(disk: &dyn Disk, checkpoints: &Path, index: Index) -> Option<Self> {
        let mut store = Store::default();
        let path = checkpoint::path(checkpoints, index);
        let read = checkpoint::read_below(disk, &path, index, Store::OUTLINE_END, |item| match item {
            Item::Keys(count) => store.make_room(count.min(USERS_MAX as u64)),
            Item::Record(record) if !Store::is_in_outline(record.key) => {}
            item => item.restore(&mut store),
        });
        let position = Position { term: read.ok()?, index };
        store.restored(index);
        let outline = Self { store, first: index, exact: position, last: position, ..Self::default() };
        Some(Self { named: outline.users(), ..outline })
    }

    /// Applies the committed entries up to `end`, and returns the others.
    fn read_log(&mut self, disk: &dyn Disk, directory: &Path, end: Index) -> Uncommitted {
        let base = self.last.index;
        let mut uncommitted = Uncommitted::new();
        let mut committed = 0;
        let inspected = inspect(disk, &log_of(directory), base, true, |item| {
            match item {
                LogItem::Entry(entry) if entry.index <= base || entry.index > end => {}
                LogItem::Entry(entry) if entry.index <= committed && uncommitted.is_empty() => {
                    self.apply(&entry)
                }
                LogItem::Entry(entry) => uncommitted.push_back((entry.index, entry.bytes.to_vec())),
                LogItem::Batch(batch) => {
                    if let LogBatchKind::Truncate { after } = batch.what {
                        uncommitted.retain(|(index, _)| *index <= after);
                    }
                    committed = committed.max(batch.commit);
                }
                LogItem::Problem(_) => self.is_partial = true,
                LogItem::Segment { .. } | LogItem::ObsoleteProblem(_) => {}
            }
            let count = uncommitted.iter().take_while(|(index, _)| *index <= committed).count();
            uncommitted.drain(..count).for_each(|(_, bytes)| self.apply(&parse_checked(&bytes)));
        });
        self.is_partial |= inspected.is_err();
        uncommitted
    }

    fn read_later(&mut self, disk: &dyn Disk, later: &Later, end: Index) {
        let Ok(()) = later.read(disk, self.last.index + 1..=end, |item| {
            match item {
                Ok((_, entry)) => self.apply(&entry),
                Err(_) => self.is_partial = true,
            }
            Ok::<_, Infallible>(())
        });
    }

    /// These entries may have been acknowledged, so they count unless the later entries have replaced them.
    fn apply_uncommitted(&mut self, uncommitted: &Uncommitted) {
        for entry in uncommitted.iter().map(|(_, bytes)| parse_checked(bytes)) {
            if entry.index == self.last.index && entry.term != self.last.term {
                return;
            }
            self.apply(&entry);
        }
    }

    fn apply(&mut self, entry: &Entry<'_>) {
        // A log keeps entries of a lower term for a moment if a checkpoint from the leader has replaced it.
        if entry.index <= self.last.index || entry.term < self.last.term {
            return;
        }
        self.last = Position { term: entry.term, index: entry.index };
        if entry.index == self.exact.index + 1 && self.store.apply_to_outline(entry).is_ok() {
            self.exact = self.last;
        } else {
            self.is_partial = true;
        }
        self.note_users(entry);
    }

    /// Each write of a user has the whole record, so it shows a revocation without the entries before it.
    fn note_users(&mut self, entry: &Entry<'_>) {
        let Some(Ok(write)) = entry.any_write().map(|(_, _, bytes)| parse::<Write<'_>>(bytes)) else {
            return;
        };
        for step in write.steps() {
            if let Some(name) = written_key(&step).and_then(user::name_of)
                && let Ok(user) = user_after(&step)
            {
                access::add(&mut self.named, name, &user.clone().unwrap_or_default());
                if self.exact != self.last {
                    self.after_gap.insert(name.to_owned(), (self.last, user));
                }
            }
        }
    }
}

fn parse_checked(bytes: &[u8]) -> Entry<'_> {
    Entry::parse(bytes).expect("these bytes were copied from a checked entry")
}
