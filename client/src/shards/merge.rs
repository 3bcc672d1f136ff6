//! Makes one page of a scan from a page of each shard.
//!
//! All shards are asked for the same range. The merged page ends where the first of their pages ends, and what the
//! others have sent beyond that is read again. So a scan has no state but its range, wherever its slots move.

use quorate_protocol::Index;
use quorate_protocol::request::Token;
use quorate_protocol::shard::{Slots, slot_of};

use crate::model::reply::Entry;

/// Each shard is asked for this many items more than its share. Otherwise the one that has most keys at the start
/// would cut each page short.
const SPARE_ITEMS: usize = 32;

/// One shard's page.
#[derive(Debug)]
pub(crate) struct ShardPage {
    pub(crate) token: Token,
    pub(crate) entries: Vec<Entry>,
    /// The last key that the page covers; none if it covers the rest of the range.
    pub(crate) last: Option<Vec<u8>>,
}

/// A page of all slots.
#[derive(Debug)]
pub(crate) struct Merged {
    /// The entries in the order of the scan. There may be none although more follow.
    pub(crate) entries: Vec<Entry>,
    /// The last key that the page covers; none if it covers the rest of the range.
    pub(crate) last: Option<Vec<u8>>,
    /// The log position at which each slot of the page was read.
    pub(crate) seen: Seen,
}

/// The last log entry that a read has seen, for each of its slots. The revisions of a slot rise wherever it moves,
/// so they can be compared with those of other shards.
#[derive(Clone, Debug)]
pub(crate) struct Seen(pub(crate) Vec<(Slots, Token)>);

impl Seen {
    /// The last revision that the read has seen of a key.
    pub(crate) fn of(&self, key: &[u8]) -> Index {
        let slot = if self.0.len() > 1 { slot_of(key) } else { None };
        let part = slot.and_then(|slot| self.0.iter().find(|(slots, _)| slots.contains(slot)));
        part.unwrap_or(&self.0[0]).1.index
    }

    /// The token, if one shard has answered the whole read.
    pub(crate) fn single(&self) -> Option<Token> {
        if let [(_, token)] = self.0[..] { Some(token) } else { None }
    }
}

/// How many items to ask of a shard that has `part` of all `slots` of a page with `items_max` items.
pub(crate) fn items_per_shard(items_max: usize, part: &Slots, slots: &Slots) -> usize {
    (items_max * part.len() / slots.len().max(1) + SPARE_ITEMS).min(items_max)
}

/// Merges pages that begin at the same key. There must be at least one.
pub(crate) fn merge(pages: Vec<(Slots, ShardPage)>, reverse: bool, items_max: usize) -> Merged {
    let order = |one: &Vec<u8>, other: &Vec<u8>| if reverse { other.cmp(one) } else { one.cmp(other) };
    let mut entries = Vec::new();
    let mut lasts = Vec::new();
    let mut seen = Vec::new();
    for (slots, page) in pages {
        entries.extend(page.entries);
        lasts.extend(page.last);
        seen.push((slots, page.token));
    }
    let mut last = lasts.into_iter().min_by(order);
    entries.retain(|entry| last.as_ref().is_none_or(|last| order(&entry.key, last).is_le()));
    entries.sort_by(|one, other| order(&one.key, &other.key));
    if entries.len() > items_max {
        entries.truncate(items_max);
        last = entries.last().map(|entry| entry.key.clone());
    }
    Merged { entries, last, seen: Seen(seen) }
}
