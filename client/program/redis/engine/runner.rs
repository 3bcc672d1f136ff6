//! [`Runner`]: runs the units of a group on an overlay. It does no I/O, so a run can be thrown away and repeated.

use std::rc::Rc;

use std::time::{Duration, Instant};

use quorate_command_line::database::Database;
use quorate_protocol::limits::{REQUEST_BYTES_MAX, VALUE_BYTES_MAX};

use super::layout::{Layout, are_in_one_slot};
use super::unit::{Transaction, UNIT_TIME_MAX, Unit, valid_keys};
use super::user::User;
use crate::redis::commands::{self, Action, Command};
use crate::redis::counts::Counts;
use crate::redis::errors::{
    COMMAND_TOO_LARGE, CROSS_SLOT, NO_SCRIPTS, REPLY_TOO_LARGE, TRANSACTION_TOO_SLOW, WRITE_TOO_LARGE,
};
use crate::redis::overlay::{Overlay, Snapshot};
use crate::redis::resp::{Bytes, Reply};
use crate::redis::scripts::{Scripts, Source};

/// After this time no further unit joins a run, so that other connections get their turn.
const RUN_TIME_MAX: Duration = Duration::from_millis(20);

/// A unit has gone over a limit, so the overlay must be thrown away. Holds the answer to the unit.
pub(super) struct OverLimit(pub(super) Reply);

pub(super) struct RunResult {
    /// The replies to the first units. They count only if the run has missed no key, and has exceeded no limit.
    pub(super) replies: Vec<Reply>,
    /// Set if the unit after those has exceeded a limit.
    pub(super) over_limit: Option<OverLimit>,
    /// How many units have run before the first miss. The next one is the one that needs more keys.
    pub(super) units_before_miss: usize,
}

/// A script that is ready to run.
struct Script<'a> {
    interpreter: &'a Scripts,
    source: &'a Rc<Source>,
    keys: Vec<Bytes>,
    arguments: &'a [Bytes],
}

pub(super) struct Runner<'a> {
    pub(super) overlay: Overlay<'a>,
    /// None if scripts are switched off.
    scripts: Option<&'a Scripts>,
    counts: &'a Counts,
    /// How many bytes the replies may still have.
    room: usize,
    began: Instant,
    is_sharded: bool,
    /// A key in the slot to which the current script has to keep, if there are shards.
    anchor: Option<Bytes>,
    /// Whether a script has used several slots. That is allowed only as long as the cluster has no shards.
    pub(super) has_left_slot: bool,
}

impl<'a> Runner<'a> {
    pub(super) fn new(user: &'a User, layout: &Layout, snapshot: &'a Snapshot) -> Self {
        Self {
            overlay: Overlay::new(snapshot),
            scripts: user.scripts.as_deref(),
            counts: &user.common.counts,
            room: user.common.counts.room(),
            began: Instant::now(),
            is_sharded: layout.is_sharded,
            anchor: None,
            has_left_slot: false,
        }
    }

    /// Runs units until one exceeds a limit, or the time of the run is over. A miss does not end the run, as the later
    /// units show which further keys the next read should fetch.
    pub(super) fn run_all(&mut self, units: &[&Unit]) -> RunResult {
        let mut result =
            RunResult { replies: Vec::with_capacity(units.len()), over_limit: None, units_before_miss: 0 };
        for unit in units {
            if !result.replies.is_empty() && self.began.elapsed() > RUN_TIME_MAX {
                break;
            }
            match self.run(unit) {
                Ok(reply) => result.replies.push(reply),
                Err(limit) => return RunResult { over_limit: Some(limit), ..result },
            }
            if self.overlay.missed.is_none() {
                result.units_before_miss += 1;
            }
        }
        result
    }

    fn run(&mut self, unit: &Unit) -> Result<Reply, OverLimit> {
        // With shards, a script that names no keys keeps to the slot of its transaction.
        if unit.commands().any(Command::is_script) {
            self.anchor = unit.keys().next().cloned();
        }
        self.run_unit(unit)
    }

    fn run_unit(&mut self, unit: &Unit) -> Result<Reply, OverLimit> {
        match unit {
            Unit::Reply(reply) => Ok(reply.clone()),
            Unit::Command(command) => {
                let reply = self.run_command(command)?;
                self.room = self.room.checked_sub(reply.weight()).ok_or(OverLimit(REPLY_TOO_LARGE))?;
                Ok(reply)
            }
            Unit::Transaction(transaction) => {
                let Transaction { watched, units } = &**transaction;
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
            _ => match self.script_of(command) {
                Ok(script) => Ok(self.run_script(command, script)?),
                Err(refusal) => Err(refusal),
            },
        };
        if self.overlay.bytes_written > REQUEST_BYTES_MAX {
            return Err(OverLimit(WRITE_TOO_LARGE));
        }
        // As in Redis, a command's error is only its reply. The rest of a transaction still runs.
        let (Ok(reply) | Err(reply)) = answer;
        Ok(reply)
    }

    /// Takes `EVAL` or a similar command apart. The error is the reply to a script that cannot begin.
    fn script_of<'c>(&self, command: &'c Command) -> Result<Script<'c>, Reply>
    where
        'a: 'c,
    {
        let (interpreter, source) = self.scripts.zip(command.script.as_deref()).ok_or(NO_SCRIPTS)?;
        let source = source.as_ref().map_err(Reply::clone)?;
        let (keys, arguments) = command.keys_and_arguments()?;
        // A script sees its keys as the client has named them. Each of its calls adds the database's prefix again.
        let keys = keys.iter().map(|key| key.slice(command.database.prefix().len()..)).collect();
        Ok(Script { interpreter, source, keys, arguments })
    }

    fn run_script(&mut self, command: &Command, script: Script<'_>) -> Result<Reply, OverLimit> {
        self.counts.scripts.update(|count| count + 1);
        if let Some(key) = valid_keys(command).next() {
            self.anchor = Some(key.clone());
        }
        let mut over_limit = None;
        let mut database = command.database;
        let mut call = |words: Vec<Bytes>, may_write: bool| {
            // A script can catch the error and go on, but must achieve nothing more.
            if let Some(OverLimit(reply)) = &over_limit {
                return Reply::clone(reply);
            }
            let name = words.first().cloned().unwrap_or_default();
            let called = match parse_script_call(words, database, may_write && command.may_write()) {
                Ok(called) => called,
                Err(reply) => {
                    // The script may swallow this error, and Redis's words for it do not name the command.
                    self.counts.refusals.log_in_script(&name, &reply);
                    return reply;
                }
            };
            if called.name() == "select" {
                database = commands::selected(&called).unwrap_or(database);
            }
            self.run_script_call(&called).unwrap_or_else(|limit| over_limit.insert(limit).0.clone())
        };
        let ended =
            script.interpreter.run(script.source, [&script.keys, script.arguments], command.seed, &mut call);
        match over_limit {
            Some(limit) => Err(limit),
            None => ended.map_err(OverLimit),
        }
    }

    /// Runs a command that a script has called. The keys and values that a script uses are known only now.
    fn run_script_call(&mut self, command: &Command) -> Result<Reply, OverLimit> {
        for key in command.keys() {
            let anchor = self.anchor.get_or_insert_with(|| key.clone());
            self.has_left_slot |= !are_in_one_slot([key, anchor].into_iter());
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
