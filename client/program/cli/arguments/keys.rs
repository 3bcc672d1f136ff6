//! The arguments for conditions, deadlines, counters and locks.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use clap::Args;
use quorate_client::{Condition, Expected};
use quorate_command_line::duration;
use quorate_protocol::limits::TTL_MS_MAX;

use super::expected;

/// What a write demands of its key.
#[derive(Args, Debug)]
#[group(multiple = false)]
pub(in crate::cli) struct Conditions {
    /// Only if the key is absent; otherwise the exit code is 1
    #[arg(long)]
    if_absent: bool,
    /// Only if the key exists
    #[arg(long)]
    if_present: bool,
    /// Only if the key has this revision, as `get --format json` prints it
    #[arg(long, alias = "revision", value_name = "R|absent", value_parser = expected)]
    if_revision: Option<Expected>,
    /// Only if the key has this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    pub(super) if_value: Option<OsString>,
}

impl Conditions {
    pub(in crate::cli) fn get(&self) -> Option<Condition<'_>> {
        match self {
            Self { if_absent: true, .. } => Some(Condition::Absent),
            Self { if_present: true, .. } => Some(Condition::Present),
            Self { if_value: Some(value), .. } => Some(Condition::value(value.as_bytes())),
            Self { if_revision, .. } => if_revision.map(Condition::from),
        }
    }
}

#[derive(Args, Debug)]
pub(in crate::cli) struct LockArguments {
    /// The key that stands for the lock. It exists while the lock is held, and names the holder's process and host
    pub(in crate::cli) name: OsString,
    /// The program and its arguments. For a line of the shell, write sh -c 'LINE'
    #[arg(last = true, required = true)]
    pub(in crate::cli) command: Vec<OsString>,
    /// End with exit code 4 if the lock is held, instead of waiting
    #[arg(long, conflicts_with = "wait")]
    pub(in crate::cli) no_wait: bool,
    /// End with exit code 4 if the lock is not free within this time [default: wait without a limit]
    #[arg(long, value_name = "DURATION", value_parser = time_to_live)]
    pub(in crate::cli) wait: Option<Duration>,
    /// How long the lock outlasts a holder that has crashed or is cut off; at least 1s. The lock is renewed
    /// while the command runs, so this does not limit the command
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = time_to_live_of_lock)]
    pub(in crate::cli) ttl: Duration,
}

/// How long a key has left; none if it does not expire.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct TimeToLive(pub(in crate::cli) Option<Duration>);

pub(super) fn time_to_live(text: &str) -> Result<Duration, String> {
    at_least(Duration::from_millis(1), text)
}

pub(super) fn time_to_live_or_none(text: &str) -> Result<TimeToLive, String> {
    let ttl = (text != "none").then(|| time_to_live(text)).transpose();
    ttl.map(TimeToLive).map_err(|reason| format!("{reason}; `none` removes the expiry"))
}

/// A shorter lock would leave no time to end the command.
fn time_to_live_of_lock(text: &str) -> Result<Duration, String> {
    at_least(Duration::from_secs(1), text)
}

fn at_least(min: Duration, text: &str) -> Result<Duration, String> {
    match duration::parse(text, (TTL_MS_MAX / 3_600_000) as u32)? {
        ttl if ttl < min => Err(format!("it must be at least {}", duration::text(min))),
        ttl => Ok(ttl),
    }
}

pub(super) fn amount(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| format!("expected a whole number from {} to {}", i64::MIN, i64::MAX))
}
