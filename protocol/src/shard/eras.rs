//! [`Eras`]: the offset of a shard's revisions and its slots, at each of its latest entries.
//!
//! Receipts, tokens and changes have revisions. The status, the ids of sessions and the numbers in refusals are
//! indexes. A watch from before the oldest era has lost its history.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{ShardId, Slots, mark};
use crate::Index;
use crate::request::Token;

/// The most eras that are kept, and the most ranges of slots in them. With these limits they fit into a value.
const ERAS_MAX: usize = 1024;
const RANGES_MAX: usize = 64 << 10;

/// How a shard names its log entries. A new era begins whenever its slots change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Eras {
    /// The shard's number, once it marks its terms with it.
    pub marks: Option<ShardId>,
    /// The oldest first. There is always one.
    list: Vec<Era>,
}

/// A stretch of the log in which the shard's slots stay the same.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Era {
    /// The entry with which the era begins.
    pub first: Index,
    /// What is added to the indexes of its entries.
    pub offset: Index,
    /// The slots that the shard gained or lost when the era began.
    pub changed: Slots,
    /// The entry from which the change of slots counts for watches. For gained slots it is the entry of their last
    /// page, because their keys cannot change after that page.
    pub watched_from: Index,
}

impl Eras {
    /// The key in which a shard stores its eras. Every user may read it.
    pub const KEY: &[u8] = b"\0quorate\0shard\0eras";

    /// One era, without an offset.
    pub fn new(marks: Option<ShardId>) -> Self {
        Self { marks, list: vec![Era::default()] }
    }

    /// The first entry whose revision is still known.
    pub fn oldest(&self) -> Index {
        self.list[0].first
    }

    /// The revision of an entry from [`oldest`](Self::oldest) on.
    pub fn revision(&self, index: Index) -> Index {
        index + self.list.iter().rfind(|era| era.first <= index).map_or(0, |era| era.offset)
    }

    /// The index of the entry with this revision; none if it is too old to be known.
    pub fn index(&self, revision: Index) -> Option<Index> {
        let era = self.list.iter().rfind(|era| era.first.saturating_add(era.offset) <= revision)?;
        Some(revision - era.offset)
    }

    /// Whether one of these entries has taken slots from another shard.
    pub fn has_gained_slots(&self, entries: Range<Index>) -> bool {
        self.list.iter().any(|era| entries.contains(&era.first) && era.watched_from < era.first)
    }

    /// The entries with which the shard has gained or lost slots, and those slots. The oldest comes first.
    pub fn changes(&self) -> impl DoubleEndedIterator<Item = (Index, &Slots)> {
        self.list.iter().filter(|era| !era.changed.is_empty()).map(|era| (era.first, &era.changed))
    }

    /// Converts an entry's position to the form that clients see, with its revision in place of its index.
    pub fn public(&self, Token { term, index }: Token) -> Token {
        Token { term: self.marks.map_or(term, |shard| mark(term, shard)), index: self.revision(index) }
    }

    /// The entry with the revision in a token. Revisions that are too old to be known count as the start of the log.
    pub fn local(&self, token: Token) -> Token {
        let Some(at) = self.list.iter().rposition(|era| era.first + era.offset <= token.index) else {
            return Token::default();
        };
        let last = self.list.get(at + 1).map_or(Index::MAX, |next| next.first - 1);
        let index = token.index - self.list[at].offset;
        // A revision that the offset has skipped is from another log, so it gets a term that no entry has.
        if index > last { Token { term: 0, index: last } } else { Token { index, ..token } }
    }

    /// The slots that the shard had at an entry, if it has `owned` now.
    pub fn owned_at(&self, index: Index, owned: &Slots) -> Slots {
        let later = self.list.iter().rev().take_while(|era| era.watched_from > index);
        later.fold(owned.clone(), |owned, era| owned.difference(&era.changed))
    }

    /// Adds an era, and forgets the oldest ones if there are too many.
    pub fn begin(&mut self, era: Era) {
        self.list.push(era);
        let ranges = |list: &[Era]| list.iter().map(|era| era.changed.ranges().count()).sum::<usize>();
        while self.list.len() > ERAS_MAX || ranges(&self.list) > RANGES_MAX {
            self.list.remove(0);
        }
    }
}
