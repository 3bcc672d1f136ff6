//! [`Refusals`]: tells the operator what the proxy refuses, as frameworks often swallow the error.
//!
//! Errors that Redis would give, too, are the application's business. No line of the log has a key or a value.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;

use smol::channel::Sender;

use super::errors::{Cause, FROM_ELSEWHERE, Refusal};
use super::resp::Reply;

/// The longest command name that is logged. A longer word is no command, and may be a secret.
const NAME_BYTES_MAX: usize = 24;

/// The most commands that are logged for one reason.
const NAMES_MAX: usize = 128;

struct Reason {
    cause: Cause,
    label: &'static str,
    remedy: &'static str,
}

const REASONS: [Reason; 15] = [
    Reason {
        cause: Cause::UnknownCommand,
        label: "unknown_command",
        remedy: "the proxy has only strings and hashes, so keep queues, sets and pub/sub in a Redis",
    },
    Reason {
        cause: Cause::UnknownSubcommand,
        label: "unknown_subcommand",
        remedy: "libraries and tools often only try whether it exists, and then nothing needs to change",
    },
    Reason {
        cause: Cause::CrossSlot,
        label: "cross_slot",
        remedy: "give keys that are used together the same {tag}, or for a cache start the proxy with --split-across-slots",
    },
    Reason {
        cause: Cause::Flush,
        label: "flush",
        remedy: "nothing was cleared, so give the application a database from 1 to 15, or start the proxy with --allow-flush",
    },
    Reason {
        cause: Cause::Database,
        label: "database",
        remedy: "the connection stays in its database, so give the application one from 0 to 15",
    },
    Reason {
        cause: Cause::NotAtomic,
        label: "not_atomic",
        remedy: "send SCAN, KEYS, FLUSHDB, SELECT, WAIT and similar commands outside transactions and scripts",
    },
    Reason { cause: Cause::NoScripts, label: "no_scripts", remedy: "start the proxy without --no-scripts" },
    Reason {
        cause: Cause::Limit,
        label: "limit",
        remedy: "keep keys within 4 KiB and values within 1 MiB, name the keys of scripts in KEYS, and let transactions and scripts do less at once. For the batches and flushes of a cache, start the proxy with --split-across-slots",
    },
    Reason {
        cause: Cause::Login,
        label: "login",
        remedy: "the password must be a valid access token, so check with 'quorate users' that its user exists, and that it was not revoked",
    },
    Reason {
        cause: Cause::Permission,
        label: "permission",
        remedy: "grant it with 'quorate users allow', as the error says. Without --database, the empty prefix opens all 16 databases",
    },
    Reason {
        cause: Cause::Memory,
        label: "memory",
        remedy: "nothing is evicted, so delete keys, give them a TTL, or raise --memory-mib of the nodes",
    },
    Reason {
        cause: Cause::ScriptLibrary,
        label: "script_library",
        remedy: "scripts have no cmsgpack and no struct, so keep this library on a Redis",
    },
    Reason {
        cause: Cause::UnknownScript,
        label: "unknown_script",
        remedy: "the rest of its transaction has run, so let the application load its scripts on each new connection",
    },
    Reason {
        cause: Cause::SharedKey,
        label: "shared_key",
        remedy: "keep locks and counters outside the shared prefix, and for sessions run 'quorate regions add' with --conditions local",
    },
    Reason {
        cause: Cause::NoTickets,
        label: "no_tickets",
        remedy: r"proxies race for a hot key until you run: quorate --escaped users allow NAME --read '\xffredis/ticket/' --write '\xffredis/ticket/'",
    },
];

#[derive(Default)]
pub(super) struct Refusals {
    counts: [Cell<u64>; REASONS.len()],
    /// The commands and remedies that were logged, for each reason.
    logged: [RefCell<HashSet<(String, &'static str)>>; REASONS.len()],
    log: Option<Sender<String>>,
}

impl Refusals {
    pub(super) fn new(log: Sender<String>) -> Self {
        Self { log: Some(log), ..Self::default() }
    }

    /// Counts the refusals in the reply to a command.
    pub(super) fn note(&self, command: &str, reply: &Reply) {
        match reply {
            Reply::Array(items) => items.iter().for_each(|item| self.note(command, item)),
            Reply::Error(text) => {
                let Some(refusal) = Refusal::parse(text) else { return };
                // Outside a transaction, this only tells a library to send the script.
                if refusal.cause == Cause::UnknownScript && command != "exec" {
                    return;
                }
                let at = reason_index(refusal.cause);
                self.counts[at].update(|count| count + 1);
                // `log_in_script` has already logged the command that the script called.
                if text.ends_with(FROM_ELSEWHERE) {
                    self.log_with(at, command, FROM_ELSEWHERE);
                } else if !refusal.is_from_script {
                    self.log(at, format!("{command} {}", as_name(refusal.unknown_name)).trim());
                }
            }
            _ => {}
        }
    }

    /// Logs the refusal of a command that a script has called. It counts once it reaches the client.
    pub(super) fn log_in_script(&self, command: &[u8], reply: &Reply) {
        if let Reply::Error(text) = reply
            && let Some(refusal) = Refusal::parse(text)
        {
            self.log(reason_index(refusal.cause), as_name(str::from_utf8(command).unwrap_or_default()));
        }
    }

    /// Counts a refusal that no client sees.
    pub(super) fn count(&self, cause: Cause) {
        let at = reason_index(cause);
        self.counts[at].update(|count| count + 1);
        self.log(at, "");
    }

    fn log(&self, at: usize, command: &str) {
        self.log_with(at, command, REASONS[at].remedy);
    }

    /// Logs a refusal if it is the first of this command with this remedy. The name may be empty.
    fn log_with(&self, at: usize, command: &str, remedy: &'static str) {
        let mut logged = self.logged[at].borrow_mut();
        let key = (if command.is_empty() { "a request".into() } else { command.to_uppercase() }, remedy);
        if let Some(log) = &self.log
            && logged.len() < NAMES_MAX
            && !logged.contains(&key)
            && log
                .try_send(format!(
                    "{} was refused ({}, logged only once): {remedy}",
                    key.0, REASONS[at].label
                ))
                .is_ok()
        {
            logged.insert(key);
        }
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASONS.iter().zip(&self.counts).map(|(reason, count)| (reason.label, count.get()))
    }
}

fn reason_index(cause: Cause) -> usize {
    REASONS.iter().position(|reason| reason.cause == cause).expect("each cause is listed")
}

/// Returns a word if it looks like a command, and else nothing.
fn as_name(word: &str) -> &str {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphabetic() || b"._-".contains(&byte));
    if is_plain && word.len() <= NAME_BYTES_MAX { word } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::errors::WRONG_PASSWORD;

    #[test]
    fn only_a_client_on_another_machine_gets_the_advice_to_use_tls() {
        let (log, lines) = smol::channel::unbounded();
        let refusals = Refusals::new(log);
        for (reply, advises_tls) in
            [(WRONG_PASSWORD, false), (Reply::error(format!("ERR {FROM_ELSEWHERE}")), true)]
        {
            refusals.note("auth", &reply);
            let line = lines.try_recv().unwrap();
            assert_eq!([line.contains("TLS"), line.contains("--trust-network")], [advises_tls; 2], "{line}");
        }
    }
}
