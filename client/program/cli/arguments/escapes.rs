//! `--escaped` and `--database`: turns arguments into the keys and values that the cluster has.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use quorate_command_line::database::{Database, NAMESPACE};
use quorate_command_line::escapes::decoded;

use super::{Arguments, Command, RegionsCommand, ShardsCommand, UsersArguments, UsersChange};
use crate::cli::exit::{Exit, Failure, say};
use crate::cli::write;

pub(in crate::cli) const ESCAPES_HINT: &str =
    "if the backslashes are escapes, as `scan` prints them, add --escaped";

impl Arguments {
    /// Replaces each key, prefix and value by the bytes that it stands for.
    pub(in crate::cli) fn decode(&mut self) -> Result<(), Failure> {
        let is_escaped = self.escaped;
        let decode = |argument: &mut OsString| {
            if is_escaped {
                let wrong = |why| Failure::new(Exit::WrongUse, format!("--escaped: {why}"));
                *argument = OsString::from_vec(decoded(argument.as_bytes()).map_err(wrong)?);
            }
            Ok::<_, Failure>(())
        };
        for key in self.command.keys() {
            self.looks_escaped |=
                !is_escaped && decoded(key.as_bytes()).is_ok_and(|bytes| bytes != key.as_bytes());
            decode(key)?;
        }
        if let Command::Set { conditions, .. } | Command::Delete { conditions, .. } = &mut self.command {
            conditions.if_value.iter_mut().try_for_each(decode)?;
        }
        if let Command::Set { value, .. } | Command::Cas { value, .. } = &mut self.command {
            match value == "-" {
                // The command may run twice, and standard input can be read only once.
                true => *value = OsString::from_vec(write::input()?),
                false => decode(value)?,
            }
        }
        let placed = self.database.map_or(Ok(()), |database| self.command.put_into(database));
        placed.map_err(|why| Failure::new(Exit::WrongUse, format!("--database {why}")))
    }

    /// For commands that succeed without finding a key, so that a missing `--escaped` would go unnoticed.
    pub(in crate::cli) fn hint_if_none(&self, keys_found: u64) {
        if self.looks_escaped && keys_found == 0 {
            say(format_args!("no key was found; {ESCAPES_HINT}"));
        }
    }
}

impl Command {
    fn put_into(&mut self, database: Database) -> Result<(), &'static str> {
        match self {
            Self::Import { .. } => return Ok(()),
            // The command refuses this itself.
            Self::Delete { prefix: Some(prefix), .. } if prefix.is_empty() => return Ok(()),
            Self::Users(UsersArguments {
                change: Some(UsersChange::Add { permissions, .. } | UsersChange::Allow { permissions, .. }),
                ..
            }) if permissions.admin => return Err("cannot limit --admin: leave one out"),
            _ => {}
        }
        // These leave out the keys of other databases by themselves.
        let is_filtered = matches!(self, Self::Scan { .. } | Self::Export { .. });
        let keys = self.keys();
        if keys.is_empty() {
            return Err("has no effect without a key or prefix: give one, or leave it out");
        }
        for key in keys {
            let stored = database.stored(key.as_bytes());
            if NAMESPACE.starts_with(&stored) && !is_filtered {
                return Err(
                    "0 needs a longer prefix, as this one covers the databases 1 to 15, too: for all keys, leave it out",
                );
            }
            *key = OsString::from_vec(stored);
        }
        Ok(())
    }

    /// The arguments that are keys or prefixes. All commands are named, so that a new one is not forgotten.
    fn keys(&mut self) -> Vec<&mut OsString> {
        match self {
            Self::Set { key, .. }
            | Self::Get { key, .. }
            | Self::Ttl { key, .. }
            | Self::Increment { key, .. }
            | Self::Cas { key, .. }
            | Self::Scan { prefix: key, .. }
            | Self::Export { prefix: key, .. }
            | Self::Shards { command: Some(ShardsCommand::Slot { key }) } => vec![key],
            Self::Delete { key, prefix, .. } => key.iter_mut().chain(prefix).collect(),
            Self::Watch(watch) => vec![watch.key.as_mut().unwrap_or(&mut watch.prefix)],
            Self::Lock(lock) => vec![&mut lock.name],
            Self::Regions {
                command: Some(RegionsCommand::Add { prefix: key, .. } | RegionsCommand::Conflicts { key, .. }),
            } => key.iter_mut().collect(),
            Self::Users(users) => match &mut users.change {
                Some(
                    UsersChange::Add { permissions, .. }
                    | UsersChange::Allow { permissions, .. }
                    | UsersChange::Deny { permissions, .. },
                ) => permissions.read.iter_mut().chain(&mut permissions.write).collect(),
                _ => Vec::new(),
            },
            Self::Import { .. }
            | Self::Status { .. }
            | Self::Wait(_)
            | Self::Admit { .. }
            | Self::HandOver { .. }
            | Self::Members(_)
            | Self::Quorum { .. }
            | Self::Shards { .. }
            | Self::Regions { .. }
            | Self::Redis(_)
            | Self::Reference(_) => Vec::new(),
        }
    }
}
