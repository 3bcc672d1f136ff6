//! Users, their permissions, and the keys that hold them.
//!
//! A user is an ordinary key of the store, so all replicas, checkpoints and backups have it:
//!
//! ```text
//! key     \0quorate\0user\0NAME
//! value   format   u8, now 1
//!         user     postcard `User`
//! ```
//!
//! All keys that begin with [`RESERVED`] belong to the cluster and not to its applications. Only
//! administrators read and write them, except that every user may read a shard's eras. Scans and watches leave them out,
//! unless the range begins among them.
//!
//! A client shows a *token*, `NAME.SECRET`, whose secret is 32 random bytes in base64url. The store has only
//! the token's BLAKE3 hash. The hash need not be slow like that of a password, because nobody can guess a
//! random token.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::message::{append, bounded};
use crate::parse;
use crate::request::{Range, RangeEnd};

/// The prefix of all keys that belong to the cluster itself. The key that consists only of this prefix never
/// has a value. Every client may read that key, even without permissions, because the answer tells up to which
/// entry the node has applied the log.
pub const RESERVED: &[u8] = b"\0quorate\0";

/// The prefix of the keys that hold users.
const USERS: &[u8] = b"\0quorate\0user\0";

/// The range of the keys that hold users.
pub const USERS_RANGE: Range<'static> = Range { start: USERS, end: RangeEnd::Prefix(USERS) };

/// The user name for a client that shows neither a token nor the certificate of a user.
pub const ANONYMOUS: &str = "anonymous";

/// A token that no user has. A cluster accepts it only if it has no users, and the Redis proxy regularly tests that.
/// Nodes leave its refusals out of their audit log.
pub const PROBE_TOKEN: &str = "redis-face-probe.0000000000000000000000000000000000000000000";

/// The most users of a cluster.
pub const USERS_MAX: usize = 1000;

/// The longest name of a user, in letters.
pub const NAME_LETTERS_MAX: usize = 64;

/// The maximum number of tokens of a user. Two are allowed, so that the old token stays valid while clients
/// change to a new one.
pub const TOKENS_MAX: usize = 2;

/// The most permissions of a user.
pub const RIGHTS_MAX: usize = 64;

/// The longest prefix of keys in a permission, in bytes.
pub const PREFIX_BYTES_MAX: usize = 256;

/// The number of random bytes in a token.
pub const SECRET_BYTES: usize = 32;

/// The length of a token's secret in base64url without padding.
const SECRET_LETTERS: usize = (8 * SECRET_BYTES).div_ceil(6);

/// The version of the format of users, which is the first byte of a user's value.
const FORMAT: u8 = 1;

/// The BLAKE3 hash of a token's text.
pub type TokenHash = [u8; 32];

/// A user: the hashes of its tokens, and its permissions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// The hashes of the valid tokens, the oldest first; at most [`TOKENS_MAX`].
    #[serde(deserialize_with = "bounded::<_, _, TOKENS_MAX>")]
    pub tokens: Vec<TokenHash>,
    /// What the user may do; at most [`RIGHTS_MAX`] permissions.
    #[serde(deserialize_with = "bounded::<_, _, RIGHTS_MAX>")]
    pub rights: Vec<Right>,
}

/// Something that a user may do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[doc(alias = "permission")]
pub enum Right {
    /// Read the keys that begin with this prefix. An empty prefix stands for all keys.
    Read(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Set and delete the keys that begin with this prefix. A write with a condition also needs the permission to
    /// read its key, because the answer tells the key's revision.
    Write(#[serde(with = "serde_bytes")] Vec<u8>),
    /// Do everything: read and write all keys, and change users, members, the quorum and the leader.
    Administer,
}

/// Why a user is not valid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum InvalidUser {
    /// The value has a format that this version does not know.
    #[error("the record of the user has format {0}, which this release does not know: upgrade the program")]
    Format(u8),
    /// The value is not a user.
    #[error("the value is not a valid record of a user: change users only with 'quorate users'")]
    Malformed,
    /// A right has a prefix of more than [`PREFIX_BYTES_MAX`] bytes.
    #[error("a prefix of {0} bytes is over the limit of {PREFIX_BYTES_MAX}: use a shorter one")]
    PrefixTooLong(usize),
}

impl User {
    /// Reads a user from the value of its key.
    pub fn from_value(value: &[u8]) -> Result<Self, InvalidUser> {
        let user: Self = match value {
            [FORMAT, user @ ..] => parse(user).map_err(|_| InvalidUser::Malformed)?,
            [format, ..] => return Err(InvalidUser::Format(*format)),
            [] => return Err(InvalidUser::Malformed),
        };
        let lengths = user.rights.iter().map(|right| right.prefix().len());
        match lengths.max() {
            Some(length) if length > PREFIX_BYTES_MAX => Err(InvalidUser::PrefixTooLong(length)),
            _ => Ok(user),
        }
    }

    /// Returns the value of the user's key.
    pub fn to_value(&self) -> Vec<u8> {
        let mut value = vec![FORMAT];
        append(self, &mut value);
        value
    }

    /// Whether the user may do everything.
    pub fn administers(&self) -> bool {
        self.rights.contains(&Right::Administer)
    }

    /// Whether the user may read a key.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.may(key, |right| matches!(right, Right::Read(_)))
    }

    /// Whether the user may set and delete a key.
    pub fn may_write(&self, key: &[u8]) -> bool {
        self.may(key, |right| matches!(right, Right::Write(_)))
    }

    fn may(&self, key: &[u8], is_of_kind: impl Fn(&Right) -> bool) -> bool {
        let allows = |right: &Right| is_of_kind(right) && key.starts_with(right.prefix());
        self.administers() || !is_reserved(key) && self.rights.iter().any(allows)
    }

    /// Whether the user may read all keys of a range. One right must cover the whole range.
    pub fn may_read_range(&self, range: &Range<'_>) -> bool {
        let allows = |right: &Right| matches!(right, Right::Read(prefix) if covers(prefix, range));
        self.administers() || !begins_reserved(range) && self.rights.iter().any(allows)
    }
}

impl Right {
    /// The prefix of the keys that the right is for.
    pub fn prefix(&self) -> &[u8] {
        match self {
            Self::Read(prefix) | Self::Write(prefix) => prefix,
            Self::Administer => &[],
        }
    }
}

/// Whether a text can be the name of a user: 1 to [`NAME_LETTERS_MAX`] ASCII letters, digits, `-`, `_` and
/// `.`.
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=NAME_LETTERS_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// The key that holds the user with this name.
pub fn key_of(name: &str) -> Vec<u8> {
    [USERS, name.as_bytes()].concat()
}

/// The user name in a key of the store; none if the key is not `USERS` followed by a valid name.
pub fn name_of(key: &[u8]) -> Option<&str> {
    let name = str::from_utf8(key.strip_prefix(USERS)?).ok()?;
    is_name(name).then_some(name)
}

/// The name of the user that a token belongs to; none if the text does not have the form of a token.
pub fn name_in_token(token: &str) -> Option<&str> {
    let (name, secret) = token.rsplit_once('.')?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_secret = secret.len() == SECRET_LETTERS && secret.bytes().all(is_allowed);
    (is_secret && is_name(name)).then_some(name)
}

/// Whether a text that should be something else, such as a name, probably contains a token.
pub fn has_token(text: &str) -> bool {
    tokens_in(text).next().is_some()
}

/// Returns the words of a text that are probably tokens. A long name can have the form of a token, but a
/// random secret also has small and capital letters.
pub fn tokens_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_.".contains(letter));
    words.filter(|word| {
        let secret = name_in_token(word).map_or("", |name| &word[name.len()..]).as_bytes();
        secret.iter().any(u8::is_ascii_lowercase) && secret.iter().any(u8::is_ascii_uppercase)
    })
}

/// Whether a key belongs to the cluster and not to its applications.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED)
}

/// Whether the lowest key that can be in a range belongs to the cluster and not to its applications.
pub fn begins_reserved(range: &Range<'_>) -> bool {
    is_reserved(lowest(range))
}

/// Whether scans and watches of a range leave out a key of the range. They leave out reserved keys, unless
/// the range begins among them.
#[inline]
pub fn is_hidden(range: &Range<'_>, key: &[u8]) -> bool {
    is_reserved(key) && !begins_reserved(range)
}

/// The longest prefix that all keys of a range have in common.
pub fn common_prefix<'a>(range: &Range<'a>) -> &'a [u8] {
    let end = match range.end {
        RangeEnd::Open => return &[],
        RangeEnd::Prefix(prefix) => return prefix,
        RangeEnd::Before(end) => end,
    };
    let common = range.start.iter().zip(end).take_while(|(one, other)| one == other).count();
    // In the range from `ab` to `b`, all keys begin with `a`, although the end does not.
    match range.start.get(..=common) {
        Some(longer) if is_next(longer, end) => longer,
        _ => &range.start[..common],
    }
}

/// The lowest key that can be in a range.
fn lowest<'a>(range: &Range<'a>) -> &'a [u8] {
    match range.end {
        RangeEnd::Prefix(prefix) => range.start.max(prefix),
        RangeEnd::Open | RangeEnd::Before(_) => range.start,
    }
}

/// Whether all keys of a range begin with a prefix.
fn covers(prefix: &[u8], range: &Range<'_>) -> bool {
    let ends_within = match range.end {
        RangeEnd::Open => prefix.is_empty(),
        RangeEnd::Before(end) => end.starts_with(prefix) || is_next(prefix, end),
        RangeEnd::Prefix(longer) => longer.starts_with(prefix),
    };
    ends_within && lowest(range).starts_with(prefix)
}

/// Whether `end` is the lowest key above all keys that begin with `prefix`.
fn is_next(prefix: &[u8], end: &[u8]) -> bool {
    let Some(last) = prefix.iter().rposition(|byte| *byte != u8::MAX) else { return false };
    let Some((raised, before)) = end.split_last() else { return false };
    before == &prefix[..last] && *raised == prefix[last] + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(rights: &[Right]) -> User {
        User { tokens: vec![[7; 32]], rights: rights.to_vec() }
    }

    fn read(prefix: &str) -> Right {
        Right::Read(prefix.into())
    }

    #[test]
    fn a_long_name_in_small_letters_is_not_taken_for_a_token() {
        let name = "service.payments-reconciliation-worker-eu-central-1";
        assert!(name_in_token(name).is_some() && !has_token(name));
        assert!(has_token(&format!("orders/{}\r", name.replace('w', "W"))));
    }

    #[test]
    fn a_user_is_read_back_from_its_value_and_nothing_else_is_a_user() {
        let app = user(&[read("orders/"), Right::Write(b"orders/".into()), Right::Administer]);
        let value = app.to_value();
        assert_eq!(User::from_value(&value), Ok(app));
        for end in 0..value.len() {
            assert_eq!(User::from_value(&value[..end]), Err(InvalidUser::Malformed), "{end} bytes");
        }
        assert_eq!(User::from_value(&[&value[..], &[0]].concat()), Err(InvalidUser::Malformed));
        assert_eq!(User::from_value(&[2, 0, 0]), Err(InvalidUser::Format(2)));
    }

    #[test]
    fn a_user_has_no_more_tokens_permissions_and_bytes_of_a_prefix_than_allowed() {
        let valid = |user: &User| User::from_value(&user.to_value()).map(drop);
        let many = |tokens, rights, bytes| User {
            tokens: vec![[7; 32]; tokens],
            rights: vec![Right::Read(vec![7; bytes]); rights],
        };
        assert_eq!(valid(&many(TOKENS_MAX, RIGHTS_MAX, PREFIX_BYTES_MAX)), Ok(()));
        assert_eq!(valid(&many(TOKENS_MAX + 1, 0, 0)), Err(InvalidUser::Malformed));
        assert_eq!(valid(&many(0, RIGHTS_MAX + 1, 0)), Err(InvalidUser::Malformed));
        let long = PREFIX_BYTES_MAX + 1;
        assert_eq!(valid(&many(0, 1, long)), Err(InvalidUser::PrefixTooLong(long)));
    }

    #[test]
    fn names_and_tokens_have_a_form() {
        for name in ["a", "app-1", "db_2.example", &"n".repeat(NAME_LETTERS_MAX)] {
            assert!(is_name(name), "{name}");
            assert_eq!(name_of(&key_of(name)), Some(name));
            let token = format!("{name}.{}", &"-_aZ9".repeat(9)[..SECRET_LETTERS]);
            assert_eq!(name_in_token(&token), Some(name));
            assert_eq!(name_in_token(&token[..token.len() - 1]), None, "its end is missing");
        }
        for name in ["", "a b", "a/b", "gr\u{fc}n", "a\0", &"n".repeat(NAME_LETTERS_MAX + 1)] {
            assert!(!is_name(name), "{name}");
            assert_eq!(name_of(&key_of(name)), None);
        }
        assert_eq!(name_of(b"\0quorate\0other"), None);
    }

    #[test]
    fn a_right_to_read_is_no_right_to_write_and_none_reaches_reserved_keys() {
        let reader = user(&[read("")]);
        assert!(reader.may_read(b"any") && !reader.may_write(b"any"));
        let app = user(&[read("a/"), Right::Write(b"b/".into())]);
        let may = |key: &[u8]| (app.may_read(key), app.may_write(key));
        assert_eq!([may(b"a/1"), may(b"b/1"), may(b"a")], [(true, false), (false, true), (false, false)]);
        let administrator = user(&[Right::Administer]);
        for key in [RESERVED, &key_of("app")] {
            assert!(!reader.may_read(key) && administrator.may_read(key) && administrator.may_write(key));
        }
    }

    #[test]
    fn one_right_must_cover_a_whole_range() {
        let app = user(&[read("a/"), read("b"), read("c")]);
        let before = |start: &'static str, end: &'static str| Range {
            start: start.as_bytes(),
            end: RangeEnd::Before(end.as_bytes()),
        };
        let prefix = |prefix: &'static str| Range { start: b"", end: RangeEnd::Prefix(prefix.as_bytes()) };
        for range in [
            prefix("a/"),
            prefix("a/x"),
            before("a/", "a0"),
            before("a/x", "a/y"),
            before("b", "c"),
            Range { start: b"a/x", end: RangeEnd::Prefix(b"a/") },
        ] {
            assert!(app.may_read_range(&range), "{range:?}");
        }
        for range in [
            prefix(""),
            prefix("a"),
            before("", "a0"),
            before("a/", "a1"),
            before("b", "d"),
            Range { start: b"b", end: RangeEnd::Open },
            Range { start: b"a/x", end: RangeEnd::Prefix(b"a") },
        ] {
            assert!(!app.may_read_range(&range), "{range:?}");
            assert!(user(&[read("")]).may_read_range(&range), "{range:?}");
        }
        assert!(!user(&[read("")]).may_read_range(&USERS_RANGE));
        assert!(user(&[Right::Administer]).may_read_range(&USERS_RANGE));
    }

    #[test]
    fn a_range_is_described_by_the_prefix_of_its_keys() {
        let of = |start: &'static [u8], end| common_prefix(&Range { start, end });
        assert_eq!(of(b"a", RangeEnd::Open), b"");
        assert_eq!(of(b"ab/c", RangeEnd::Prefix(b"ab/")), b"ab/");
        assert_eq!(of(b"ab/c", RangeEnd::Before(b"ab/d")), b"ab/c");
        assert_eq!(of(b"ab/c", RangeEnd::Before(b"ab/f")), b"ab/");
        assert_eq!(of(b"key", RangeEnd::Before(b"key\0")), b"key");
        assert_eq!(of(b"", RangeEnd::Before(b"b")), b"");
    }

    #[test]
    fn reserved_keys_are_shown_only_by_ranges_that_begin_among_them() {
        let key = key_of("app");
        let everything = Range { start: b"", end: RangeEnd::Open };
        assert!(is_hidden(&everything, &key) && !is_hidden(&everything, b"\0"));
        assert!(is_hidden(&Range { start: b"", end: RangeEnd::Prefix(b"\0quor") }, &key));
        assert!(!is_hidden(&USERS_RANGE, &key));
        assert!(!is_hidden(&Range { start: RESERVED, end: RangeEnd::Open }, &key));
    }
}
