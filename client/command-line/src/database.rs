//! [`Database`]: where the keys of each database of Redis are in the cluster.
//!
//! ```text
//! database 0         KEY
//! database 1 to 15   \xffredis/NUMBER/ CHECKSUM KEY
//! ```
//!
//! No text has the byte `\xff`. The two bytes of the checksum bring the CRC of the prefix to zero, so a key has the same
//! slot in every database, with or without a tag.

use std::str::FromStr;

use crate::escapes::escaped;

/// The proxy keeps the keys that begin with this out of database 0.
pub const NAMESPACE: &[u8] = b"\xffredis/";

const PREFIXES: [&[u8]; 16] = [
    b"",
    b"\xffredis/1/\x01\x44",
    b"\xffredis/2/\x54\x17",
    b"\xffredis/3/\x67\x26",
    b"\xffredis/4/\xfe\xb1",
    b"\xffredis/5/\xcd\x80",
    b"\xffredis/6/\x98\xd3",
    b"\xffredis/7/\xab\xe2",
    b"\xffredis/8/\xbb\xdc",
    b"\xffredis/9/\x88\xed",
    b"\xffredis/10/\x92\xe1",
    b"\xffredis/11/\xa1\xd0",
    b"\xffredis/12/\xf4\x83",
    b"\xffredis/13/\xc7\xb2",
    b"\xffredis/14/\x5e\x25",
    b"\xffredis/15/\x6d\x14",
];

/// One of the 16 databases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Database(usize);

impl Database {
    /// The database with this number, if there is one.
    pub fn new(number: i64) -> Option<Self> {
        usize::try_from(number).ok().filter(|number| *number < PREFIXES.len()).map(Self)
    }

    /// The database of a key of the cluster; none for the keys that the proxy has for itself.
    #[inline]
    pub fn of(stored: &[u8]) -> Option<Self> {
        if !stored.starts_with(NAMESPACE) {
            return Some(Self(0));
        }
        (1..PREFIXES.len()).map(Self).find(|database| stored.starts_with(database.prefix()))
    }

    /// The database of a key or prefix of the cluster, and its name there. The proxy's own keys stay as they are.
    pub fn split(stored: &[u8]) -> (Self, &[u8]) {
        let database = Self::of(stored).unwrap_or_default();
        (database, &stored[database.prefix().len()..])
    }

    /// The words that follow a key in a message; none for database 0.
    pub fn in_words(self) -> String {
        if self.0 == 0 { String::new() } else { format!(" in database {}", self.0) }
    }

    /// From 0 to 15.
    #[inline]
    pub fn number(self) -> usize {
        self.0
    }

    /// What the cluster has before each key.
    #[inline]
    pub fn prefix(self) -> &'static [u8] {
        PREFIXES[self.0]
    }

    /// The key as the cluster has it.
    #[inline]
    pub fn stored(self, key: &[u8]) -> Vec<u8> {
        [self.prefix(), key].concat()
    }
}

/// A key of the cluster, for people: `user:7 in database 1`.
pub fn shown(stored: &[u8]) -> String {
    let (database, name) = Database::split(stored);
    escaped(name) + &database.in_words()
}

/// The keys with a prefix, for people: `keys in database 1 that begin with "user:"`.
pub fn keys_with(prefix: &[u8]) -> String {
    match Database::split(prefix) {
        (database, []) => format!("keys{}", database.in_words()),
        (database, name) => format!("keys{} that begin with \"{}\"", database.in_words(), escaped(name)),
    }
}

impl FromStr for Database {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().ok().and_then(Self::new).ok_or("the databases are 0 to 15")
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::shard::slot_of;

    use super::*;

    #[test]
    fn a_key_belongs_to_one_database_and_has_the_same_slot_in_all() {
        for database in (0..).map_while(Database::new) {
            for key in ["a", "{a}b", "b{a}", "{}a", "a}", "user:7"].map(str::as_bytes) {
                let stored = database.stored(key);
                assert_eq!((Database::of(&stored), slot_of(&stored)), (Some(database), slot_of(key)));
            }
        }
    }
}
