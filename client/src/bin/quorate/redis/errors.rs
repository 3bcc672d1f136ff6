//! The error replies that many commands share, and the replies for failed calls to the cluster.
//!
//! Libraries act on the first word of an error. After `TRYAGAIN`, `NOREPLICAS`, `LOADING`, `READONLY`, `CLUSTERDOWN`
//! or `MASTERDOWN`, some send a whole pipeline again, with the writes that have succeeded. So the proxy never says these.

use std::borrow::Cow;

use quorate_client::{Error, ErrorKind, Reason};

use super::resp::Reply;

const fn static_error(text: &'static str) -> Reply {
    Reply::Error(Cow::Borrowed(text))
}

pub(super) const SYNTAX: Reply = static_error("ERR syntax error");
pub(super) const NOT_AN_INTEGER: Reply = static_error("ERR value is not an integer or out of range");
pub(super) const OVERFLOW: Reply = static_error("ERR increment or decrement would overflow");
pub(super) const WRONG_TYPE: Reply =
    static_error("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(super) const NO_AUTH: Reply = static_error("NOAUTH Authentication required.");
pub(super) const WRONG_PASSWORD: Reply =
    static_error("WRONGPASS invalid username-password pair or user is disabled.");
pub(super) const NO_SCRIPTS: Reply =
    static_error("ERR scripts are switched off: start `quorate redis` without --no-scripts");
pub(super) const CROSS_SLOT: Reply = static_error(
    "CROSSSLOT Keys in request don't hash to the same slot: in a sharded cluster, give them the same tag in braces, as \
     in {user:7}:name and {user:7}:email",
);
pub(super) const COMMAND_TOO_LARGE: Reply = static_error(
    "ERR the command is too large: a value may have 1 MiB, and a command or transaction 16 MiB, or less while other \
     connections hold much memory",
);
pub(super) const REPLY_TOO_LARGE: Reply = static_error(
    "ERR the reply is too large, so nothing was written: it may have 64 MiB, or less while other connections hold much \
     memory",
);
pub(super) const WRITE_TOO_LARGE: Reply =
    static_error("ERR a command, transaction or script may write 2 MiB, so nothing was written: split it");
pub(super) const TRANSACTION_TOO_SLOW: Reply =
    static_error("ERR the transaction took more than a second, so nothing was written: split it");
pub(super) const LOCAL_TOO_LARGE: Reply = static_error(
    "ERR SCRIPT, CONFIG, INFO and their like may have 1 MiB in a transaction, with their replies, so nothing was \
     written: send them before it",
);

pub(super) fn arity(name: &str) -> Reply {
    Reply::error(format!("ERR wrong number of arguments for '{name}' command"))
}

/// The start of what a client has sent, to be quoted in an error.
pub(super) fn quoted(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(128)])
}

/// The answer to a command whose call to the cluster has failed.
pub(super) fn of_call(error: &Error) -> Reply {
    let word = match error.reason() {
        _ if error.kind() == ErrorKind::Retryable => "UNAVAILABLE",
        Reason::OutcomeUnknown => "UNKNOWN",
        Reason::AcrossSlots => return CROSS_SLOT,
        Reason::TooLarge => "ERR over a limit:",
        Reason::MemoryFull => "OOM",
        Reason::Unauthenticated => "NOAUTH",
        Reason::NotAllowed => "NOPERM",
        _ => "ERR",
    };
    Reply::error(format!("{word} {error}"))
}

/// Whether a call has failed because the client belongs to no user.
pub(super) fn is_unauthenticated(error: &Error) -> bool {
    error.reason() == Reason::Unauthenticated
}
