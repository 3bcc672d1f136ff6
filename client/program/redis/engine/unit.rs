//! [`Unit`]: a command, script or transaction that is atomic, and what is known about it before it runs.

use std::rc::Rc;
use std::time::Duration;

use indexmap::IndexMap;
use quorate_client::Index;

use super::layout::{Layout, are_in_one_slot};
use crate::redis::commands::{Action, Command, Keys};
use crate::redis::errors::NO_SCRIPTS;
use crate::redis::overlay::Need;
use crate::redis::resp::{Bytes, Reply};
use crate::redis::scripts::{Scripts, Source};

/// The longest that one transaction may hold the thread. A script has a shorter limit of its own.
pub(in crate::redis) const UNIT_TIME_MAX: Duration = Duration::from_secs(1);

/// The keys of `WATCH`, and their revisions at that time.
pub(in crate::redis) type Watched = IndexMap<Bytes, Option<Index>>;

pub(in crate::redis) enum Unit {
    /// A reply that is known already, and only waits until the earlier replies are sent.
    Reply(Reply),
    /// A command on keys, or a script.
    Command(Command),
    Transaction(Box<Transaction>),
}

pub(in crate::redis) struct Transaction {
    pub(in crate::redis) watched: Watched,
    /// What was queued between `MULTI` and `EXEC`. None of these is a transaction.
    pub(in crate::redis) units: Vec<Unit>,
}

/// Whether what cannot be atomic may run in parts, or has to fail: the flag `--split-across-slots`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Splitting {
    Allowed,
    Forbidden,
}

impl Unit {
    /// Answers a command at once if its words are enough for that. A script is kept or looked up now, in the order of the
    /// connection, as the cluster may answer in another order, or not at all.
    pub(in crate::redis) fn new(mut command: Command, scripts: Option<&Scripts>) -> Self {
        match command.spec.action {
            Action::Constant(answer) => Self::Reply(answer(&command).unwrap_or_else(|refusal| refusal)),
            Action::Script => {
                command.script = Some(script_of(&command, scripts).into());
                Self::Command(command)
            }
            _ => command.check_keys().map_or_else(Self::Reply, |()| Self::Command(command)),
        }
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        let units = match self {
            Self::Transaction(transaction) => &transaction.units,
            _ => std::slice::from_ref(self),
        };
        units.iter().filter_map(|unit| if let Self::Command(command) = unit { Some(command) } else { None })
    }

    pub(super) fn watched(&self) -> impl Iterator<Item = &Bytes> {
        let watched =
            if let Self::Transaction(transaction) = self { Some(&transaction.watched) } else { None };
        watched.into_iter().flat_map(Watched::keys)
    }

    /// The keys that the unit names. A script may use others, too.
    pub(in crate::redis) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.watched().chain(self.commands().flat_map(valid_keys))
    }

    /// The keys that the unit certainly reads.
    pub(super) fn keys_to_read(&self) -> impl Iterator<Item = (Bytes, Need)> {
        let need =
            |command: &Command, key| if command.uses_value(key) { Need::Value } else { Need::Metadata };
        let reading = self.commands().filter(|command| command.reads());
        let named = reading
            .flat_map(move |command| valid_keys(command).map(move |key| (key.clone(), need(command, key))));
        self.watched().map(|key| (key.clone(), Need::Metadata)).chain(named)
    }

    pub(super) fn keys_of_scripts(&self) -> impl Iterator<Item = &Bytes> {
        self.commands().filter(|command| command.is_script()).flat_map(valid_keys)
    }

    /// Whether the unit can run in a sharded cluster: it stays within one slot, or has to be atomic only for each.
    pub(in crate::redis) fn suits_shards(&self, splitting: Splitting) -> bool {
        // The usual command has one key, and then no slot has to be computed.
        matches!(self, Self::Command(command) if command.spec.keys == Keys::One)
            || self.is_divisible(splitting)
            || are_in_one_slot(self.keys())
    }

    fn is_divisible(&self, splitting: Splitting) -> bool {
        match self {
            Self::Reply(_) => true,
            // With shards, no write spans slots, so a read of each slot never shows half of one.
            Self::Command(command) if command.spec.keys == Keys::All && !command.may_write() => true,
            _ if splitting == Splitting::Forbidden => false,
            Self::Command(command) if command.spec.keys == Keys::All => true,
            // An `MSET` with a key too many stays whole, so that it fails as a whole.
            Self::Command(command) => command.name() == "mset" && command.len() % 2 == 1,
            Self::Transaction(transaction) => {
                // Nothing says to which part a script without keys belongs.
                let has_no_slot =
                    |command: &Command| command.is_script() && valid_keys(command).next().is_none();
                transaction.watched.is_empty()
                    && transaction.units.iter().all(|unit| unit.suits_shards(splitting))
                    && !self.commands().any(has_no_slot)
            }
        }
    }

    /// Whether `--split-across-slots` allows to run the unit in parts. Without shards, a script may use any slot.
    pub(super) fn has_parts(&self, layout: &Layout) -> bool {
        self.suits_shards(Splitting::Allowed)
            && (layout.is_sharded || !self.commands().any(Command::is_script))
            && !are_in_one_slot(self.keys())
    }

    pub(in crate::redis) fn may_write(&self) -> bool {
        self.commands().any(Command::may_write)
    }

    pub(in crate::redis) fn is_read_command(&self) -> bool {
        matches!(self, Self::Command(command) if !command.may_write())
    }

    /// Whether one read at any member is all that the unit needs. Only the leader has the time by which keys expire. And
    /// the longer a read takes, the likelier is a conflict for the write that follows it.
    pub(super) fn suits_any_member(&self) -> bool {
        let only_reads_keys =
            |command: &Command| !command.may_write() && !command.is_script() && !command.shows_time();
        self.watched().next().is_none() && self.commands().all(only_reads_keys)
    }

    /// Whether the unit writes the same whatever its keys hold. Only the count of a `DEL` depends on them.
    pub(super) fn only_sets_and_deletes(&self) -> bool {
        self.watched().next().is_none()
            && self.commands().all(|command| !command.reads() || matches!(command.name(), "del" | "unlink"))
    }

    /// The memory that the unit takes.
    pub(in crate::redis) fn weight(&self) -> usize {
        match self {
            Self::Reply(reply) => reply.weight(),
            Self::Command(command) => command.weight(),
            Self::Transaction(transaction) => {
                let watched = transaction.watched.keys().map(|key| size_of::<Bytes>() + key.len());
                watched.chain(transaction.units.iter().map(Self::weight)).sum()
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
pub(super) fn valid_keys(command: &Command) -> impl Iterator<Item = &Bytes> {
    command.keys().filter(|key| !command.is_script() || command.check(key).is_ok())
}
