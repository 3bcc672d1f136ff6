//! Which right each operation needs.
//!
//! [`check`] has one `match` over all operations, without a wildcard. So the compiler demands that each new
//! operation is added here.

use quorate_command_line::database::Database;
use quorate_protocol::response::Refusal;
use quorate_protocol::user::{self, Right, User};
use quorate_protocol::{reason, region, shard};

use crate::node::operation::{Operation, Query};
use crate::storage::store::mutation::{read_key, written_key};

/// A refusal shows at most this many bytes of a key's prefix. A permission for this shorter prefix covers the key,
/// too.
const SHOWN_BYTES: usize = 64;

/// A permission that a request needs, but its user does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MissingPermission<'a> {
    /// The client belongs to no user, so it has no permissions at all.
    Any,
    /// The permission to read the keys that begin with this prefix.
    Read(&'a [u8]),
    /// The permission to write the keys that begin with this prefix.
    Write(&'a [u8]),
    /// The permission to write any keys at all.
    WriteAny,
    Administer,
}

/// Checks whether a user may carry out an operation. `user` is `None` if the client belongs to no user.
pub(super) fn check<'a>(
    user: Option<&User>,
    operation: &'a Operation<'_>,
) -> Result<(), MissingPermission<'a>> {
    match operation {
        // A node that joins the cluster asks for the members before it belongs to the cluster. Every client
        // learns most of them anyway, when it connects.
        Operation::Ping | Operation::Staleness | Operation::Cancel { .. } | Operation::Members => Ok(()),
        // This key never exists, so the answer tells only how far the node has applied the log.
        Operation::Read { query: Query::Key(user::RESERVED), .. } => Ok(()),
        // A user who deletes keys needs the index of that entry for an undo, and a shard's receipts have revisions.
        Operation::Read { query: Query::Key(shard::Eras::KEY), .. } => known(user).map(|_| ()),
        Operation::Read { query: Query::Key(key), .. } => may_read(known(user)?, key),
        Operation::Read { query: Query::Version(key), .. } => may_read(known(user)?, key),
        Operation::Read { query: Query::Keys { keys, .. }, .. } => {
            let user = known(user)?;
            keys.iter().filter(|key| **key != user::RESERVED).try_for_each(|key| may_read(user, key))
        }
        Operation::Read { query: Query::Range(range, ..), .. } | Operation::Watch { range, .. } => {
            match known(user)?.may_read_range(range) {
                true => Ok(()),
                false if user::begins_reserved(range) => Err(MissingPermission::Administer),
                false => Err(MissingPermission::Read(user::common_prefix(range))),
            }
        }
        Operation::Write { write, .. } => {
            let user = known(user)?;
            write.steps().try_for_each(|step| {
                written_key(&step).map_or(Ok(()), |key| may_write(user, key))?;
                read_key(&step).map_or(Ok(()), |key| may_read(user, key))
            })?;
            may_write_any(user) // A write that has only conditions still takes a log entry.
        }
        Operation::Status { .. }
        | Operation::Warnings
        | Operation::Health
        | Operation::Timings
        | Operation::Release => known(user).map(|_| ()),
        // Only writes need a session, and the number of sessions is limited. So the user must be allowed to
        // write.
        Operation::OpenSession | Operation::CloseSession { .. } => may_write_any(known(user)?),
        // Each client has to find the shards, and to end a move whose mover has died.
        Operation::Shard(request)
            if matches!(**request, shard::Request::Report | shard::Request::Take(_)) =>
        {
            known(user).map(|_| ())
        }
        Operation::Region(request)
            if matches!(**request, region::Request::Report | region::Request::Survey) =>
        {
            known(user).map(|_| ())
        }
        Operation::Region(request) if let region::Request::Step(region::Step::Put(version)) = &**request => {
            may_write(known(user)?, &version.key)
        }
        Operation::Admit { .. }
        | Operation::HandOver { .. }
        | Operation::Configure(_)
        | Operation::Region(_)
        | Operation::Shard(_) => match known(user)?.administers() {
            true => Ok(()),
            false => Err(MissingPermission::Administer),
        },
    }
}

fn known<'a>(user: Option<&User>) -> Result<&User, MissingPermission<'a>> {
    user.ok_or(MissingPermission::Any)
}

fn may_read<'a>(user: &User, key: &'a [u8]) -> Result<(), MissingPermission<'a>> {
    match user.may_read(key) {
        true => Ok(()),
        false if user::is_reserved(key) => Err(MissingPermission::Administer),
        false => Err(MissingPermission::Read(folder(key))),
    }
}

fn may_write<'a>(user: &User, key: &'a [u8]) -> Result<(), MissingPermission<'a>> {
    match user.may_write(key) {
        true => Ok(()),
        false if user::is_reserved(key) => Err(MissingPermission::Administer),
        false => Err(MissingPermission::Write(folder(key))),
    }
}

fn may_write_any<'a>(user: &User) -> Result<(), MissingPermission<'a>> {
    let writes = |right: &Right| matches!(right, Right::Write(_) | Right::Administer);
    if user.rights.iter().any(writes) { Ok(()) } else { Err(MissingPermission::WriteAny) }
}

/// The prefix for which an administrator would probably allow access to a key: everything up to its last
/// slash, or the whole key if it has none.
fn folder(key: &[u8]) -> &[u8] {
    let after_slash = Database::split(key).1.iter().rev().position(|byte| *byte == b'/');
    &key[..key.len() - after_slash.unwrap_or(0)]
}

impl MissingPermission<'_> {
    /// Tells a client what its user may not do, and how an administrator can allow it.
    pub(super) fn told_to(self, name: &str) -> Refusal {
        let (act, flag, prefix) = match self {
            Self::Read(prefix) => ("read", "--read", prefix),
            Self::Write(prefix) => ("write", "--write", prefix),
            Self::WriteAny => return reason::not_allowed(name, "write any key", "--write PREFIX"),
            Self::Any | Self::Administer => {
                return reason::not_allowed(name, "administer the cluster", "--admin");
            }
        };
        let (database, prefix) = Database::split(&prefix[..prefix.len().min(SHOWN_BYTES)]);
        let keys = match prefix {
            [] => "all keys".into(),
            prefix => format!("keys that begin with {:?}", String::from_utf8_lossy(prefix)),
        };
        let options = match database.number() {
            0 => format!("{flag} {}", argument(prefix)),
            number => format!("--database {number} {flag} {}", argument(prefix)),
        };
        reason::not_allowed(name, &format!("{act} {keys}{}", database.in_words()), &options)
    }
}

/// Writes a prefix as an argument of a command that a person can paste into a shell. The client chooses the
/// prefix, and could hide another command in it. So a prefix with unusual characters is replaced by the word
/// `PREFIX`.
fn argument(prefix: &[u8]) -> &str {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/_.:@-".contains(byte);
    match str::from_utf8(prefix) {
        Ok("") => "\"\"",
        Ok(text) if !text.starts_with('-') && prefix.iter().all(is_plain) => text,
        _ => "PREFIX",
    }
}

/// The name of an operation, for log messages.
pub(super) fn name(operation: &Operation<'_>) -> &'static str {
    match operation {
        Operation::Read { query: Query::Key(_) | Query::Version(_) | Query::Keys { .. }, .. } => "get",
        Operation::Read { query: Query::Range(..), .. } => "scan",
        Operation::Write { .. } => "write",
        Operation::Status { .. } | Operation::Health | Operation::Timings | Operation::Release => "status",
        Operation::Ping | Operation::Staleness => "ping",
        Operation::Admit { .. } => "admit",
        Operation::HandOver { .. } => "hand-over",
        Operation::OpenSession => "open-session",
        Operation::CloseSession { .. } => "close-session",
        Operation::Watch { .. } => "watch",
        Operation::Cancel { .. } => "cancel",
        Operation::Members => "members",
        Operation::Configure(_) => "configure",
        Operation::Warnings => "warnings",
        Operation::Shard(_) => "shards",
        Operation::Region(_) => "regions",
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::{Consistency, Expected, Mutation, Range, RangeEnd, Write, WriteOptions};

    use super::*;
    use crate::node::operation::Paging;

    fn app() -> User {
        let orders = || b"orders/".to_vec();
        User { tokens: Vec::new(), rights: vec![Right::Read(orders()), Right::Write(b"log/".into())] }
    }

    fn write(mutations: Vec<Mutation<'_>>) -> Operation<'_> {
        Operation::Write { options: WriteOptions::default(), write: Write::Batch(mutations).into() }
    }

    #[test]
    fn a_refusal_names_the_right_that_is_missing_and_the_command_that_allows_it() {
        let set = write(vec![
            Mutation::Set { key: b"log/1", value: b"" },
            Mutation::Set { key: b"orders/2024/7", value: b"" },
        ]);
        let missing = check(Some(&app()), &set).unwrap_err();
        assert_eq!(missing, MissingPermission::Write(b"orders/2024/"));
        assert_eq!(
            missing.told_to("app").to_string(),
            "user \"app\" may not write keys that begin with \"orders/2024/\": an administrator can allow it with \
             'quorate users allow app --write orders/2024/'"
        );
        let everything = Range { start: b"", end: RangeEnd::Open };
        let scan = Operation::Read {
            consistency: Consistency::Local,
            query: Query::Range(everything, Paging { items_max: 1, reverse: false, values: true }, None),
        };
        let told = check(Some(&app()), &scan).unwrap_err().told_to(user::ANONYMOUS).to_string();
        assert!(told.starts_with("a client without a token may not read all keys"), "{told}");
        assert!(told.ends_with("'quorate users allow anonymous --read \"\"'"), "{told}");
        let told = check(Some(&app()), &Operation::HandOver { to: None, may_pass_on: false })
            .unwrap_err()
            .told_to("app")
            .to_string();
        assert!(told.contains("may not administer") && told.contains("allow app --admin"), "{told}");
    }

    #[test]
    fn a_refusal_never_suggests_a_command_with_what_a_client_has_made_up() {
        for key in [&b"a b"[..], b"'; rm -rf ~; '", b"$(id)", b"--admin", b"\xff\n", &[b'k'; 4096]] {
            let told = MissingPermission::Write(key).told_to("app").to_string();
            assert!(!told.contains('\n') && told.len() < 400, "{told}");
            let (_, command) = told.rsplit_once("'quorate users allow app --write ").unwrap();
            assert!(command == "PREFIX'" || command == format!("{}'", "k".repeat(SHOWN_BYTES)), "{told}");
        }
    }

    #[test]
    fn a_condition_needs_the_right_to_read_because_its_answer_tells_a_revision() {
        let cas = |key| write(vec![Mutation::CompareAndSet { key, expected: Expected::Absent, value: b"" }]);
        assert_eq!(check(Some(&app()), &cas(b"log/1")), Err(MissingPermission::Read(b"log/")));
        assert_eq!(check(Some(&app()), &cas(b"orders/1")), Err(MissingPermission::Write(b"orders/")));
        assert_eq!(check(Some(&app()), &write(vec![Mutation::Delete { key: b"log/1" }])), Ok(()));
    }

    #[test]
    fn reserved_keys_are_for_administrators_alone() {
        let everything = User { tokens: Vec::new(), rights: vec![Right::Read(vec![]), Right::Write(vec![])] };
        let key = user::key_of("app");
        let get = Operation::Read { consistency: Consistency::Local, query: Query::Key(&key) };
        let delete = write(vec![Mutation::Delete { key: &key }]);
        let watch = Operation::Watch { range: user::USERS_RANGE, after: None, owned: None };
        for operation in [get, delete, watch] {
            assert_eq!(check(Some(&everything), &operation), Err(MissingPermission::Administer));
            assert_eq!(check(None, &operation), Err(MissingPermission::Any));
        }
        let probe = Operation::Read { consistency: Consistency::Local, query: Query::Key(user::RESERVED) };
        assert_eq!(check(None, &probe), Ok(()), "no such key exists");
    }
}
