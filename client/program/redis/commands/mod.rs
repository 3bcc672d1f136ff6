//! The table of all commands. Those on keys are pure functions over an [`Overlay`].

mod expiry;
mod hashes;
mod keys;
pub(super) mod pattern;
mod strings;

use std::ops::Deref;
use std::rc::Rc;

use quorate_command_line::database::Database;
use quorate_protocol::request::check_key;
use quorate_protocol::user::is_reserved;

pub(super) use self::expiry::plain_expiry;
pub(super) use self::strings::amount;
use super::errors::{self, NOT_AN_INTEGER, quoted};
use super::overlay::Overlay;
use super::resp::{self, ARGUMENT_OVERHEAD_BYTES, Bytes, Reply};
use super::scripts::Source;

/// The answer to a command. Both `Ok` and `Err` hold a reply for the client.
pub(super) type Answer = Result<Reply, Reply>;

type Run = fn(&mut Overlay<'_>, &Command) -> Answer;

/// What is known of a command before it runs.
pub(super) struct Spec {
    pub(super) name: &'static str,
    /// The number of words with the name, as Redis counts it: -2 means two or more.
    pub(super) arity: i8,
    pub(super) keys: Keys,
    pub(super) action: Action,
}

/// Which words of a command are keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Keys {
    None,
    One,
    Two,
    All,
    /// Every other word, as keys and values take turns.
    Pairs,
    /// The third word gives the number of keys, as in `EVAL`.
    Counted,
}

#[derive(Clone, Copy)]
pub(super) enum Action {
    /// The command's answer depends only on its arguments.
    Constant(fn(&Command) -> Answer),
    Reads(Run),
    /// The command reads its keys, and what it writes depends on them.
    Changes(Run),
    /// Writes without looking at the keys, unless an option asks for it.
    Overwrites(Run),
    Script,
    /// The connection answers the command by itself.
    Local,
    /// The connection waits for the cluster outside of any group, so this cannot be part of a transaction.
    Alone,
    /// Begins or ends a transaction, or the connection. It is never queued.
    Control,
}

macro_rules! table {
    ($($($name:literal)|+, $arity:literal, $keys:ident, $action:expr;)*) => {{
        use Action::*;
        &[$($(Spec { name: $name, arity: $arity, keys: Keys::$keys, action: $action },)+)*]
    }};
}

pub(super) static TABLE: &[Spec] = table! {
    "get", 2, One, Reads(strings::get);
    "set", -3, One, Overwrites(strings::set);
    "setnx", 3, One, Changes(strings::set_all);
    "setex" | "psetex", 4, One, Overwrites(strings::set_expiring);
    "getset", 3, One, Changes(strings::get_and_set);
    "getdel", 2, One, Changes(strings::get_and_delete);
    "getex", -2, One, Changes(strings::get_and_expire);
    "mget", -2, All, Reads(strings::get_all);
    "mset", -3, Pairs, Overwrites(strings::set_all);
    "msetnx", -3, Pairs, Changes(strings::set_all);
    "incr" | "decr", 2, One, Changes(strings::add);
    "incrby" | "decrby", 3, One, Changes(strings::add);
    "incrbyfloat", 3, One, Changes(strings::add_fraction);
    "append", 3, One, Changes(strings::append);
    "strlen", 2, One, Reads(strings::length);
    "getrange" | "substr", 4, One, Reads(strings::get_range);
    "setrange", 4, One, Changes(strings::set_range);

    "del" | "unlink", -2, All, Changes(keys::delete);
    "exists" | "touch", -2, All, Reads(keys::exists);
    "type", 2, One, Reads(keys::type_of);
    "rename" | "renamenx", 3, Two, Changes(keys::rename);
    "expire" | "pexpire" | "expireat" | "pexpireat", -3, One, Changes(expiry::expire);
    "ttl" | "pttl" | "expiretime" | "pexpiretime", 2, One, Reads(expiry::time_left);
    "persist", 2, One, Changes(expiry::persist);
    "scan", -2, None, Alone;
    "keys", 2, None, Alone;
    "dbsize", 1, None, Alone;
    "flushdb" | "flushall", -1, None, Alone;

    "hset" | "hmset", -4, One, Changes(hashes::set);
    "hsetnx", 4, One, Changes(hashes::set_if_absent);
    "hget" | "hexists" | "hstrlen", 3, One, Reads(hashes::field);
    "hmget", -3, One, Reads(hashes::fields);
    "hgetall" | "hkeys" | "hvals" | "hlen", 2, One, Reads(hashes::read_all_fields);
    "hdel", -3, One, Changes(hashes::delete);
    "hincrby", 4, One, Changes(hashes::add);
    "hincrbyfloat", 4, One, Changes(hashes::add_fraction);
    "hscan", -3, One, Reads(hashes::scan);

    "multi" | "exec" | "discard" | "reset", 1, None, Control;
    "watch", -2, All, Control;
    "unwatch", 1, None, Local;
    "eval" | "evalsha" | "eval_ro" | "evalsha_ro", -3, Counted, Script;
    "script" | "function" | "client" | "config", -2, None, Local;

    "ping", -1, None, Constant(echo);
    "echo", 2, None, Constant(echo);
    "select", 2, None, Constant(|command| selected(command).map(|_| Reply::OK));
    "time", 1, None, Reads(time);
    "info" | "command", -1, None, Local;
    "hello", -1, None, Alone;
    "auth" | "cluster", -2, None, Alone;
    "wait", 3, None, Alone;
    "waitaof", 4, None, Alone;
    "quit", -1, None, Control;
};

pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    TABLE.iter().find(|spec| is(name, spec.name))
}

/// A known command with a possible number of words. The first word is its name.
pub(super) struct Command {
    pub(super) spec: &'static Spec,
    /// The selected database. The keys in `words` already have its prefix.
    pub(super) database: Database,
    /// The seed of a script's random numbers, so that they are the same each time the command is retried.
    pub(super) seed: i32,
    /// The command's script, or the error of loading it. Set when the connection accepts the command.
    pub(super) script: Option<Box<Result<Rc<Source>, Reply>>>,
    words: Vec<Bytes>,
}

impl Command {
    pub(super) fn new(words: Vec<Bytes>, database: Database) -> Result<Self, Reply> {
        let spec = find(&words[0]).ok_or_else(|| unknown(&words))?;
        let fewest = spec.arity.unsigned_abs().into();
        if words.len() < fewest || words.len() > fewest && spec.arity > 0 {
            return Err(errors::arity(spec.name));
        }
        let mut command = Self { spec, database, seed: fastrand::i32(..), script: None, words };
        if database.number() > 0 {
            for at in command.key_positions() {
                command.words[at] = database.stored(&command[at]).into();
            }
        }
        Ok(command)
    }

    /// The same command with other arguments, which are taken from this one.
    pub(super) fn with(&self, arguments: Vec<Bytes>) -> Self {
        Self { words: [self[0].clone()].into_iter().chain(arguments).collect(), script: None, ..*self }
    }

    pub(super) fn is_script(&self) -> bool {
        matches!(self.spec.action, Action::Script)
    }

    /// The keys and the other arguments of a script.
    pub(super) fn keys_and_arguments(&self) -> Result<(&[Bytes], &[Bytes]), Reply> {
        let count = usize::try_from(integer(&self[2])?)
            .or(Err(Reply::error("ERR Number of keys can't be negative")))?;
        self[3..]
            .split_at_checked(count)
            .ok_or(Reply::error("ERR Number of keys can't be greater than number of args"))
    }

    pub(super) fn name(&self) -> &'static str {
        self.spec.name
    }

    /// The keys that the command names. Some of them may be invalid.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> + Clone {
        self.key_positions().map(|at| &self[at])
    }

    fn key_positions(&self) -> impl Iterator<Item = usize> + Clone + use<> {
        let (first, count, step) = match self.spec.keys {
            Keys::None => (0, 0, 1),
            Keys::One => (1, 1, 1),
            Keys::Two => (1, 2, 1),
            Keys::All => (1, self.len(), 1),
            Keys::Pairs => (1, self.len(), 2),
            Keys::Counted => (3, integer(&self[2]).unwrap_or(0).max(0) as usize, 1),
        };
        (first..self.len()).step_by(step).take(count)
    }

    pub(super) fn check_keys(&self) -> Result<(), Reply> {
        self.keys().try_for_each(|key| self.check(key))
    }

    /// Refuses a key that the store cannot have, or that is not for applications.
    pub(super) fn check(&self, key: &[u8]) -> Result<(), Reply> {
        check_key(key).map_err(|invalid| Reply::error(format!("ERR {invalid}")))?;
        match is_reserved(key) || Database::of(key) != Some(self.database) {
            true => Err(Reply::error("ERR this key belongs to the cluster itself")),
            false => Ok(()),
        }
    }

    /// Whether the command will probably look at its keys.
    pub(super) fn reads(&self) -> bool {
        match self.spec.action {
            Action::Overwrites(_) => {
                self.name() == "set" && self[3..].iter().any(|word| strings::looks(word))
            }
            _ => true,
        }
    }

    /// Whether the command needs more of a key than its existence, type and expiry. Of a script, only its run tells.
    pub(super) fn uses_value(&self, key: &Bytes) -> bool {
        match self.name() {
            "del" | "unlink" | "exists" | "touch" | "type" | "setnx" | "msetnx" => false,
            "expire" | "pexpire" | "expireat" | "pexpireat" | "persist" => false,
            "ttl" | "pttl" | "expiretime" | "pexpiretime" => false,
            "set" => self[3..].iter().any(|word| is(word, "get")),
            "rename" | "renamenx" => *key == self[1],
            _ => self.reads() && !self.is_script(),
        }
    }

    pub(super) fn shows_time(&self) -> bool {
        matches!(self.name(), "time" | "ttl" | "pttl" | "expiretime" | "pexpiretime")
    }

    pub(super) fn may_write(&self) -> bool {
        match self.spec.action {
            Action::Changes(_) | Action::Overwrites(_) => true,
            Action::Script => !self.name().ends_with("_ro"),
            _ => false,
        }
    }

    /// The memory that the command takes.
    pub(super) fn weight(&self) -> usize {
        size_of::<Self>() + self.iter().map(|word| word.len() + ARGUMENT_OVERHEAD_BYTES).sum::<usize>()
    }
}

impl Deref for Command {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        &self.words
    }
}

fn unknown(words: &[Bytes]) -> Reply {
    let mut shown = String::new();
    for word in &words[1..] {
        let Some(room @ 1..) = 128usize.checked_sub(shown.len()) else { break };
        shown += &format!("'{}' ", quoted(&word[..word.len().min(room)]));
    }
    let between = if shown.is_empty() { "" } else { ", with args beginning with: " };
    Reply::error(format!("ERR unknown command '{}'{between}{shown}", quoted(&words[0])))
}

/// Whether a word is this name, in any case.
pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// Returns which of the names a word is.
pub(super) fn one_of(word: &[u8], names: &[&'static str]) -> Option<&'static str> {
    names.iter().copied().find(|name| is(word, name))
}

pub(super) fn integer(word: &[u8]) -> Result<i64, Reply> {
    resp::integer(word).ok_or(NOT_AN_INTEGER)
}

fn echo(command: &Command) -> Answer {
    match &command[1..] {
        [] => Ok(Reply::Status("PONG".into())),
        [text] => Ok(Reply::Bulk(text.clone())),
        _ => Err(errors::arity(command.name())),
    }
}

/// The database that a `SELECT` names.
pub(super) fn selected(command: &Command) -> Result<Database, Reply> {
    Database::new(integer(&command[1])?).ok_or(Reply::error("ERR DB index is out of range"))
}

fn time(overlay: &mut Overlay<'_>, _: &Command) -> Answer {
    let now = overlay.time_shown();
    Ok([now / 1000, now % 1000 * 1000].iter().map(|part| Reply::bulk(part.to_string())).collect())
}
