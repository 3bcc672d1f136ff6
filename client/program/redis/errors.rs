//! The error replies that many commands share, and the replies for failed calls to the cluster.
//!
//! Libraries act on the first word of an error. After `TRYAGAIN`, `NOREPLICAS`, `LOADING`, `READONLY`, `CLUSTERDOWN`
//! or `MASTERDOWN`, some send a whole pipeline again, with the writes that have succeeded. So the proxy never says these.
//!
//! An error reply is only text, also on its way through a script, which may catch, change or create it. So this file
//! has the proxy's only parser of errors, next to the proxy's own sentences that the parser must recognise.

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
     in {user:7}:name and {user:7}:email, or for a cache start `quorate redis` with --split-across-slots",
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
pub(super) const HASH_TOO_LARGE: Reply =
    static_error("ERR a hash may have 1 MiB with all its fields: spread them over several keys");
pub(super) const PATTERN_TOO_SLOW: Reply =
    static_error("ERR the pattern takes too long to match: shorten what follows its *");
pub(super) const TOO_MANY_READS: Reply = static_error(
    "ERR the script found too many of its keys one by one, and nothing was written. Name them in KEYS",
);
pub(super) const TOO_BUSY: Reply = static_error(
    "ERR the read is too large to be atomic while so much is written: read fewer keys at once, raise \
     --watch-history-mib of the nodes, or start `quorate redis` with --split-across-slots",
);
pub(super) const FLUSH_TOO_LARGE: Reply = static_error(
    "ERR the flush is too large to be atomic, so nothing was deleted: one write takes 4,096 keys and 2 MiB. For a cache, \
     start `quorate redis` with --split-across-slots",
);
pub(super) const FLUSH_TOO_BUSY: Reply = static_error(
    "ERR the flush is too slow to be atomic while its keys keep changing, so nothing was deleted: try again, or for a \
     cache start `quorate redis` with --split-across-slots",
);
pub(super) const NO_FLUSH: Reply = static_error(
    "ERR this would delete all keys of database 0, also locks and the keys of other applications: use FLUSHDB in \
     another database, or start `quorate redis` with --allow-flush",
);
pub(super) const NO_USERS: Reply =
    static_error("ERR the cluster has no users: add one with 'quorate users add'");
pub(super) const FROM_ELSEWHERE: &str =
    "a client on another machine must log in over TLS, unless `quorate redis` runs with --trust-network";

pub(super) fn script_over_limit(excess: &str, advice: &str) -> Reply {
    Reply::error(format!("ERR the script {excess}, and nothing was written. {advice}"))
}

/// The reply to an `EXEC` that was itself refused with `error`.
pub(super) fn exec_abort(error: &str) -> Reply {
    Reply::error(format!("EXECABORT Transaction discarded because of: {}", error.trim_start_matches("ERR ")))
}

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
        _ if is_unauthenticated(error) => "NOAUTH",
        Reason::NotAllowed => "NOPERM",
        _ => "ERR",
    };
    Reply::error(format!("{word} {error}"))
}

/// Whether a call has failed because the client belongs to no user. A cluster without users may refuse the proxy
/// itself, which says nothing about a token, and which no login changes.
pub(super) fn is_unauthenticated(error: &Error) -> bool {
    error.reason() == Reason::Unauthenticated && !error.is_stranger()
}

/// Whether a command was refused, with no effect, because its client belongs to no user.
pub(super) fn is_no_auth(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(error) if error.starts_with("NOAUTH"))
}

/// Whether an error reply says that the write may have happened.
pub(super) fn is_outcome_unknown(error: &str) -> bool {
    error.starts_with("UNKNOWN")
}

/// The kinds of refusals that the proxy counts and logs for its operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    UnknownCommand,
    UnknownSubcommand,
    CrossSlot,
    Flush,
    Database,
    NotAtomic,
    NoScripts,
    Limit,
    Login,
    Permission,
    Memory,
    ScriptLibrary,
    UnknownScript,
    SharedKey,
    NoTickets,
}

/// How the error replies of each cause begin. `*` stands for any text, and the first match counts.
const PREFIXES: [(&str, Cause); 32] = [
    ("ERR unknown command", Cause::UnknownCommand),
    ("ERR Unknown Redis command", Cause::UnknownCommand),
    ("ERR unknown subcommand", Cause::UnknownSubcommand),
    ("CROSSSLOT", Cause::CrossSlot),
    ("ERR this would delete", Cause::Flush),
    ("ERR DB index", Cause::Database),
    ("ERR Command not allowed inside", Cause::NotAtomic),
    ("ERR This Redis command is not allowed", Cause::NotAtomic),
    ("ERR scripts are switched off", Cause::NoScripts),
    ("ERR over a limit", Cause::Limit),
    ("ERR the command is too", Cause::Limit),
    ("ERR the reply is too", Cause::Limit),
    ("ERR the read is too", Cause::Limit),
    ("ERR the flush is too", Cause::Limit),
    ("ERR a command, transaction", Cause::Limit),
    ("ERR a hash may", Cause::Limit),
    ("ERR a key ", Cause::Limit),
    ("ERR string exceeds", Cause::Limit),
    ("ERR the script ", Cause::Limit),
    ("ERR the transaction took", Cause::Limit),
    ("ERR the pattern", Cause::Limit),
    ("ERR SCRIPT, CONFIG", Cause::Limit),
    ("NOAUTH", Cause::Login),
    ("WRONGPASS", Cause::Login),
    ("ERR a client on another", Cause::Login),
    ("ERR the cluster has no users", Cause::Login),
    ("NOPERM", Cause::Permission),
    ("OOM", Cause::Memory),
    ("ERR *global variable 'cmsgpack'", Cause::ScriptLibrary),
    ("ERR *global variable 'struct'", Cause::ScriptLibrary),
    ("NOSCRIPT", Cause::UnknownScript),
    ("ERR * are shared with other regions", Cause::SharedKey),
];

/// An error reply that has a [`Cause`].
pub(super) struct Refusal<'a> {
    pub(super) cause: Cause,
    /// Whether a script has called a command that is not available to scripts.
    pub(super) is_from_script: bool,
    /// The command or subcommand that the proxy does not know. Empty if the error names none.
    pub(super) unknown_name: &'a str,
}

impl<'a> Refusal<'a> {
    pub(super) fn parse(error: &'a str) -> Option<Self> {
        let cause = PREFIXES.into_iter().find_map(|(pattern, cause)| {
            let (start, later) = pattern.split_once('*').unwrap_or((pattern, ""));
            error.strip_prefix(start)?.contains(later).then_some(cause)
        })?;
        let name = error.strip_prefix("ERR unknown ").and_then(|rest| rest.split('\'').nth(1));
        Some(Self {
            cause,
            is_from_script: error.contains(" from script"),
            unknown_name: name.unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_refuses_the_proxy_as_a_stranger_asks_for_no_login() {
        use quorate_protocol::reason::{no_credentials, stranger};
        assert!(is_unauthenticated(&no_credentials().into()));
        assert!(!is_unauthenticated(&stranger().into()));
    }

    #[test]
    fn each_refusal_in_the_words_of_the_proxy_has_its_cause() {
        for (reply, cause) in [
            (CROSS_SLOT, Cause::CrossSlot),
            (NO_FLUSH, Cause::Flush),
            (NO_SCRIPTS, Cause::NoScripts),
            (NO_USERS, Cause::Login),
            (Reply::error(format!("ERR {FROM_ELSEWHERE}")), Cause::Login),
            (COMMAND_TOO_LARGE, Cause::Limit),
            (REPLY_TOO_LARGE, Cause::Limit),
            (WRITE_TOO_LARGE, Cause::Limit),
            (TRANSACTION_TOO_SLOW, Cause::Limit),
            (LOCAL_TOO_LARGE, Cause::Limit),
            (HASH_TOO_LARGE, Cause::Limit),
            (PATTERN_TOO_SLOW, Cause::Limit),
            (TOO_BUSY, Cause::Limit),
            (FLUSH_TOO_LARGE, Cause::Limit),
            (FLUSH_TOO_BUSY, Cause::Limit),
            (TOO_MANY_READS, Cause::Limit),
            (script_over_limit("is too long", "Shorten it"), Cause::Limit),
        ] {
            let Reply::Error(text) = &reply else { panic!("{reply:?} is no error") };
            assert_eq!(Refusal::parse(text).map(|refusal| refusal.cause), Some(cause), "{text}");
        }
    }
}
