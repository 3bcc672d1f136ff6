//! [`Unit`]: what is atomic, and how it runs on an overlay.

use std::cell::Cell;
use std::time::{Duration, Instant};

use indexmap::{IndexMap, IndexSet};
use quorate_client::Index;
use quorate_protocol::limits::{REQUEST_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_protocol::shard::{Slot, slot_of};

use crate::redis::commands::{self, Action, Command, integer};
use crate::redis::errors::{COMMAND_TOO_LARGE, NO_SCRIPTS, REPLY_TOO_LARGE};
use crate::redis::overlay::Overlay;
use crate::redis::resp::{Bytes, Reply};
use crate::redis::scripts::Scripts;

/// The longest that one transaction may hold the thread. A script has a shorter limit of its own.
const UNIT_TIME_MAX: Duration = Duration::from_secs(1);

/// The keys of `WATCH`, and their revisions at that time.
pub(in crate::redis) type Watched = IndexMap<Bytes, Option<Index>>;

pub(in crate::redis) enum Unit {
    /// A reply that is known already, and only waits for its place.
    Said(Reply),
    /// A command on keys, or a script.
    Command(Command),
    Transaction(Box<(Watched, Vec<Unit>)>),
}

impl Unit {
    fn commands(&self) -> impl Iterator<Item = &Command> {
        let units = if let Self::Transaction(transaction) = self {
            &transaction.1
        } else {
            std::slice::from_ref(self)
        };
        units.iter().filter_map(|unit| if let Self::Command(command) = unit { Some(command) } else { None })
    }

    fn keys_of(&self, chosen: fn(&Command) -> bool) -> impl Iterator<Item = &Bytes> {
        let watched = if let Self::Transaction(transaction) = self { Some(&transaction.0) } else { None };
        let named = self.commands().filter(move |command| chosen(command)).flat_map(Command::keys);
        watched.into_iter().flat_map(Watched::keys).chain(named).filter(|key| commands::check(key).is_ok())
    }

    /// The keys that the unit names. A script may use others, too.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys_of(|_| true)
    }

    pub(super) fn keys_to_read(&self) -> impl Iterator<Item = &Bytes> {
        self.keys_of(Command::reads)
    }

    pub(super) fn may_write(&self) -> bool {
        self.commands().any(Command::may_write)
    }

    /// The memory that the unit takes.
    pub(in crate::redis) fn weight(&self) -> usize {
        match self {
            Self::Said(reply) => reply.weight(),
            Self::Command(command) => command.weight(),
            Self::Transaction(transaction) => {
                let watched = transaction.0.keys().map(|key| size_of::<Bytes>() + key.len());
                watched.chain(transaction.1.iter().map(Self::weight)).sum()
            }
        }
    }
}

/// Those of `keys` whose values the units may need; none if that is all of them.
pub(super) fn with_values(units: &[&Unit], keys: &IndexSet<Bytes>) -> Option<IndexSet<Bytes>> {
    let commands = || units.iter().flat_map(|unit| unit.commands());
    let is_plain = |unit: &&Unit| matches!(unit, Unit::Command(it) if it.reads_values() || !it.reads());
    // A script may read a key that only another command names.
    if units.iter().all(is_plain) || commands().any(|command| matches!(command.spec.action, Action::Script)) {
        return None;
    }
    let named = commands().filter(|command| command.reads_values()).flat_map(Command::keys);
    let needed: IndexSet<_> = named.filter(|key| keys.contains(*key)).cloned().collect();
    (needed.len() < keys.len()).then_some(needed)
}

/// How many of the first units stay within one slot. The first always counts.
pub(super) fn in_one_slot<'a>(units: impl Iterator<Item = &'a Unit>) -> usize {
    let mut first = None::<Option<Slot>>;
    let stays =
        |unit: &&Unit| unit.keys().map(|key| slot_of(key)).all(|slot| *first.get_or_insert(slot) == slot);
    units.take_while(stays).count().max(1)
}

/// A unit has gone over a limit, so the overlay must be thrown away. Holds the answer to the unit.
pub(super) struct OverLimit(pub(super) Reply);

/// Runs the units of one group.
pub(super) struct Runner<'a> {
    pub(super) overlay: Overlay<'a>,
    /// None if scripts are switched off.
    pub(super) scripts: Option<&'a Scripts>,
    pub(super) scripts_run: &'a Cell<u64>,
    /// How many bytes the replies may still have.
    pub(super) room: usize,
    pub(super) began: Instant,
}

impl Runner<'_> {
    pub(super) fn run(&mut self, unit: &Unit) -> Result<Reply, OverLimit> {
        match unit {
            Unit::Said(reply) => Ok(reply.clone()),
            Unit::Command(command) => {
                let reply = self.command(command)?;
                self.room = self.room.checked_sub(reply.weight()).ok_or(OverLimit(REPLY_TOO_LARGE))?;
                Ok(reply)
            }
            Unit::Transaction(transaction) => {
                let (watched, units) = &**transaction;
                if !watched.iter().all(|(key, revision)| self.overlay.is_unchanged(key, *revision)) {
                    return Ok(Reply::NullArray);
                }
                units.iter().map(|unit| self.check_time().and_then(|()| self.run(unit))).collect()
            }
        }
    }

    fn check_time(&self) -> Result<(), OverLimit> {
        let late = "ERR the transaction took more than a second, so nothing was written: split it";
        if self.began.elapsed() > UNIT_TIME_MAX { Err(OverLimit(Reply::error(late))) } else { Ok(()) }
    }

    fn command(&mut self, command: &Command) -> Result<Reply, OverLimit> {
        let answer = match command.spec.action {
            Action::Reads(run) | Action::Changes(run) | Action::Overwrites(run) => {
                command.check_keys().and_then(|()| run(&mut self.overlay, command))
            }
            _ => self.script(command).unwrap_or_else(Ok).map(Ok)?,
        };
        let large = "ERR a command, transaction or script may write 2 MiB, so nothing was written: split it";
        match answer {
            _ if self.overlay.bytes_written > REQUEST_BYTES_MAX => Err(OverLimit(Reply::error(large))),
            Ok(reply) | Err(reply) => Ok(reply),
        }
    }

    /// Runs `EVAL` or one of its like. The outer error says that the script has not begun.
    fn script(&mut self, command: &Command) -> Result<Result<Reply, OverLimit>, Reply> {
        let scripts = self.scripts.ok_or(NO_SCRIPTS)?;
        let count = usize::try_from(integer(&command[2])?)
            .or(Err(Reply::error("ERR Number of keys can't be negative")))?;
        let too_many = Reply::error("ERR Number of keys can't be greater than number of args");
        let (keys, arguments) = command[3..].split_at_checked(count).ok_or(too_many)?;
        let digest = if command.name().starts_with("evalsha") {
            command[1].clone()
        } else {
            scripts.load(&command[1])?.into()
        };
        self.scripts_run.update(|count| count + 1);
        let mut over = None;
        let ended = scripts.run(&digest, keys, arguments, &mut |words, may_write| {
            let called = match (&over, callable(words, may_write && command.may_write())) {
                (Some(OverLimit(reply)), _) => return Reply::clone(reply),
                (_, Err(reply)) => return reply,
                (None, Ok(called)) => called,
            };
            self.command(&called).unwrap_or_else(|limit| over.insert(limit).0.clone())
        });
        Ok(over.map_or(ended.map_err(OverLimit), Err))
    }
}

/// Reads a command that a script has called.
fn callable(words: Vec<Bytes>, may_write: bool) -> Result<Command, Reply> {
    let refused = |why| Err(Reply::error(why));
    if words.first().and_then(|name| commands::find(name)).is_none() {
        return refused("ERR Unknown Redis command called from script");
    }
    let Ok(command) = Command::new(words) else {
        return refused("ERR Wrong number of args calling Redis command from script");
    };
    match command.spec.action {
        Action::Reads(_) => Ok(command),
        Action::Changes(_) | Action::Overwrites(_) if may_write => {
            let fits = command.iter().all(|word| word.len() <= VALUE_BYTES_MAX);
            if fits { Ok(command) } else { Err(COMMAND_TOO_LARGE) }
        }
        Action::Changes(_) | Action::Overwrites(_) => {
            refused("ERR Write commands are not allowed from read-only scripts.")
        }
        _ => refused("ERR This Redis command is not allowed from script"),
    }
}
