//! [`Unit`]: a command, script or transaction that is atomic, and how it runs on an overlay.

use std::rc::Rc;
use std::time::{Duration, Instant};

use indexmap::IndexMap;
use quorate_client::Index;
use quorate_command_line::database::Database;
use quorate_protocol::limits::{REQUEST_BYTES_MAX, VALUE_BYTES_MAX};

use super::layout::are_in_one_slot;
use crate::redis::commands::{self, Action, Command, Keys};
use crate::redis::counts::Counts;
use crate::redis::errors::{
    COMMAND_TOO_LARGE, CROSS_SLOT, NO_SCRIPTS, REPLY_TOO_LARGE, TRANSACTION_TOO_SLOW, WRITE_TOO_LARGE,
};
use crate::redis::overlay::Overlay;
use crate::redis::resp::{Bytes, Reply};
use crate::redis::scripts::{Scripts, Source};

/// The longest that one transaction may hold the thread. A script has a shorter limit of its own.
pub(in crate::redis) const UNIT_TIME_MAX: Duration = Duration::from_secs(1);

/// The keys of `WATCH`, and their revisions at that time.
pub(in crate::redis) type Watched = IndexMap<Bytes, Option<Index>>;

pub(in crate::redis) enum Unit {
    /// A reply that is known already, and only waits until the earlier replies are sent.
    Said(Reply),
    /// A command on keys, or a script.
    Command(Command),
    Transaction(Box<(Watched, Vec<Unit>)>),
}

impl Unit {
    /// Answers a command at once if its words are enough for that. A script is kept or looked up now, in the order of the
    /// connection, as the cluster may answer in another order, or not at all.
    pub(in crate::redis) fn new(mut command: Command, scripts: Option<&Scripts>) -> Self {
        match command.spec.action {
            Action::Constant(answer) => Self::Said(answer(&command).unwrap_or_else(|refusal| refusal)),
            Action::Script => {
                command.script = Some(script_of(&command, scripts).into());
                Self::Command(command)
            }
            _ => command.check_keys().map_or_else(Self::Said, |()| Self::Command(command)),
        }
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        let units = if let Self::Transaction(transaction) = self {
            &transaction.1
        } else {
            std::slice::from_ref(self)
        };
        units.iter().filter_map(|unit| if let Self::Command(command) = unit { Some(command) } else { None })
    }

    pub(super) fn watched(&self) -> impl Iterator<Item = &Bytes> {
        let watched = if let Self::Transaction(transaction) = self { Some(&transaction.0) } else { None };
        watched.into_iter().flat_map(Watched::keys)
    }

    /// The keys that the unit names. A script may use others, too.
    pub(in crate::redis) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.watched().chain(self.commands().flat_map(valid_keys))
    }

    /// Returns the keys that the unit reads, each with whether its value is certainly needed.
    pub(super) fn keys_to_read(&self) -> impl Iterator<Item = (Bytes, bool)> {
        let reading = self.commands().filter(|command| command.reads());
        let named =
            reading.flat_map(|command| valid_keys(command).map(|key| (key.clone(), command.uses_value(key))));
        self.watched().map(|key| (key.clone(), false)).chain(named)
    }

    pub(super) fn keys_of_scripts(&self) -> impl Iterator<Item = &Bytes> {
        self.commands().filter(|command| command.is_script()).flat_map(valid_keys)
    }

    /// Whether the unit stays within one slot, or has to be atomic only for each. `splits` is `--split-across-slots`.
    pub(in crate::redis) fn suits_shards(&self, splits: bool) -> bool {
        let may_divide = || match self {
            Self::Said(_) => true,
            Self::Command(command) => {
                command.spec.keys == Keys::All || splits && command.name() == "mset" && command.len() % 2 == 1
            }
            Self::Transaction(transaction) => {
                let has_no_slot =
                    |command: &Command| command.is_script() && valid_keys(command).next().is_none();
                splits
                    && transaction.0.is_empty()
                    && transaction.1.iter().all(|unit| unit.suits_shards(true))
                    && !self.commands().any(has_no_slot)
            }
        };
        matches!(self, Self::Command(command) if command.spec.keys == Keys::One)
            || may_divide()
            || are_in_one_slot(self.keys())
    }

    /// Whether `--split-across-slots` allows to run the unit in parts. Without shards, a script may use any slot.
    pub(super) fn has_parts(&self, is_sharded: bool) -> bool {
        self.suits_shards(true)
            && (is_sharded || !self.commands().any(Command::is_script))
            && !are_in_one_slot(self.keys())
    }

    pub(in crate::redis) fn may_write(&self) -> bool {
        self.commands().any(Command::may_write)
    }

    /// Whether the unit writes the same whatever its keys hold. Only the count of a `DEL` depends on them.
    pub(super) fn only_sets_and_deletes(&self) -> bool {
        self.watched().next().is_none()
            && self.commands().all(|command| !command.reads() || matches!(command.name(), "del" | "unlink"))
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

fn script_of(command: &Command, scripts: Option<&Scripts>) -> Result<Rc<Source>, Reply> {
    let scripts = scripts.ok_or(NO_SCRIPTS)?;
    command.keys_and_arguments()?;
    if command.name().starts_with("evalsha") {
        scripts.source(&command[1])
    } else {
        scripts.load(&command[1])
    }
}

/// Returns the valid keys of a command. Only a script may name an invalid key, as long as it does not use the key.
fn valid_keys(command: &Command) -> impl Iterator<Item = &Bytes> {
    command.keys().filter(|key| !command.is_script() || command.check(key).is_ok())
}

/// A unit has gone over a limit, so the overlay must be thrown away. Holds the answer to the unit.
pub(super) struct OverLimit(pub(super) Reply);

/// Runs the units of one group.
pub(super) struct Runner<'a> {
    pub(super) overlay: Overlay<'a>,
    /// None if scripts are switched off.
    pub(super) scripts: Option<&'a Scripts>,
    pub(super) counts: &'a Counts,
    /// How many bytes the replies may still have.
    pub(super) room: usize,
    pub(super) began: Instant,
    pub(super) is_sharded: bool,
    /// A key in the slot to which the current script has to keep, if there are shards.
    pub(super) anchor: Option<Bytes>,
    pub(super) has_left_slot: bool,
}

impl Runner<'_> {
    pub(super) fn run(&mut self, unit: &Unit) -> Result<Reply, OverLimit> {
        if unit.commands().any(Command::is_script) {
            self.anchor = unit.keys().next().cloned();
        }
        self.run_unit(unit)
    }

    fn run_unit(&mut self, unit: &Unit) -> Result<Reply, OverLimit> {
        match unit {
            Unit::Said(reply) => Ok(reply.clone()),
            Unit::Command(command) => {
                let reply = self.run_command(command)?;
                self.room = self.room.checked_sub(reply.weight()).ok_or(OverLimit(REPLY_TOO_LARGE))?;
                Ok(reply)
            }
            Unit::Transaction(transaction) => {
                let (watched, units) = &**transaction;
                if !watched.iter().all(|(key, revision)| self.overlay.is_unchanged(key, *revision)) {
                    return Ok(Reply::NullArray);
                }
                units.iter().map(|unit| self.check_time().and_then(|()| self.run_unit(unit))).collect()
            }
        }
    }

    fn check_time(&self) -> Result<(), OverLimit> {
        if self.began.elapsed() > UNIT_TIME_MAX { Err(OverLimit(TRANSACTION_TOO_SLOW)) } else { Ok(()) }
    }

    fn run_command(&mut self, command: &Command) -> Result<Reply, OverLimit> {
        let answer = match command.spec.action {
            Action::Reads(run) | Action::Changes(run) | Action::Overwrites(run) => {
                run(&mut self.overlay, command)
            }
            Action::Constant(answer) => answer(command),
            _ => self.run_script(command).unwrap_or_else(Ok).map(Ok)?,
        };
        match answer {
            _ if self.overlay.bytes_written > REQUEST_BYTES_MAX => Err(OverLimit(WRITE_TOO_LARGE)),
            Ok(reply) | Err(reply) => Ok(reply),
        }
    }

    /// Runs `EVAL` or one of its like. The outer error says that the script has not begun.
    fn run_script(&mut self, command: &Command) -> Result<Result<Reply, OverLimit>, Reply> {
        let (scripts, source) = self.scripts.zip(command.script.as_deref()).ok_or(NO_SCRIPTS)?;
        let (source, (keys, arguments)) = (&source.clone()?, command.keys_and_arguments()?);
        self.counts.scripts.update(|count| count + 1);
        self.anchor = valid_keys(command).next().cloned().or(self.anchor.take());
        let (mut over, mut database) = (None, command.database);
        let keys: Vec<_> = keys.iter().map(|key| key.slice(database.prefix().len()..)).collect();
        let ended = scripts.run(source, [&keys, arguments], command.seed, &mut |words, may_write| {
            let name = words.first().cloned().unwrap_or_default();
            let called = match (&over, parse_script_call(words, database, may_write && command.may_write())) {
                (Some(OverLimit(reply)), _) => return Reply::clone(reply),
                (_, Err(reply)) => {
                    // The script may swallow this error, and Redis's words for it do not name the command.
                    self.counts.refusals.log_in_script(&name, &reply);
                    return reply;
                }
                (None, Ok(called)) => called,
            };
            if called.name() == "select" {
                database = commands::selected(&called).unwrap_or(database);
            }
            self.run_script_call(&called).unwrap_or_else(|limit| over.insert(limit).0.clone())
        });
        Ok(over.map_or(ended.map_err(OverLimit), Err))
    }

    /// Runs a command that a script has called. The keys and values that a script uses are known only now.
    fn run_script_call(&mut self, command: &Command) -> Result<Reply, OverLimit> {
        for key in command.keys() {
            self.has_left_slot |=
                !are_in_one_slot([key, self.anchor.get_or_insert_with(|| key.clone())].into_iter());
            if self.has_left_slot && self.is_sharded {
                return Err(OverLimit(CROSS_SLOT));
            }
            if command.uses_value(key) {
                self.overlay.need_value(key);
            }
        }
        self.run_command(command)
    }
}

/// Reads a command that a script has called.
fn parse_script_call(words: Vec<Bytes>, database: Database, may_write: bool) -> Result<Command, Reply> {
    let refused = |why| Err(Reply::error(why));
    if words.first().and_then(|name| commands::find(name)).is_none() {
        return refused("ERR Unknown Redis command called from script");
    }
    let Ok(command) = Command::new(words, database) else {
        return refused("ERR Wrong number of args calling Redis command from script");
    };
    command.check_keys()?;
    match command.spec.action {
        Action::Constant(_) | Action::Reads(_) => Ok(command),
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
