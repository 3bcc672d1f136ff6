//! [`Cursors`]: where the scans of one user go on.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::resp::Reply;

/// The most cursors that the proxy remembers for a user. The oldest is forgotten first.
const CURSORS_MAX: usize = 16 << 10;

/// Maps each cursor to the key after which its scan continues. Libraries need a number as the cursor, not a key.
#[derive(Default)]
pub(super) struct Cursors(RefCell<BTreeMap<u64, Cursor>>);

struct Cursor {
    after: Vec<u8>,
    /// The cursor of the page before. It stays until this one is used, as its page may be asked for again.
    before: u64,
}

impl Cursors {
    /// Returns the cursor for the page that follows that of `before`, whose last key is `after`.
    pub(super) fn add(&self, before: u64, after: Vec<u8>) -> u64 {
        let mut places = self.0.borrow_mut();
        // Another proxy, or this one after a restart, does not know the number. JavaScript counts exactly up to 2^53.
        let cursor =
            places.last_key_value().map_or_else(|| fastrand::u64(1 << 40..1 << 52), |(last, _)| last + 1);
        places.insert(cursor, Cursor { after, before });
        if places.len() > CURSORS_MAX {
            places.pop_first();
        }
        cursor
    }

    /// Returns the key after which the page of a cursor begins.
    pub(super) fn find(&self, cursor: u64) -> Result<Vec<u8>, Reply> {
        let mut places = self.0.borrow_mut();
        let unknown = "ERR invalid cursor: it is too old, or from another proxy, so begin again with 0";
        let (after, before) = places
            .get(&cursor)
            .map(|place| (place.after.clone(), place.before))
            .ok_or(Reply::error(unknown))?;
        places.remove(&before);
        Ok(after)
    }
}
