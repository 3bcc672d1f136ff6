//! [`Refusals`]: tells the operator what the proxy refuses, as frameworks often swallow the error.
//!
//! Errors that Redis would give, too, are the application's business. No line of the log has a key or a value.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;

use smol::channel::Sender;

use super::resp::Reply;

/// The longest command name that is logged. A longer word is no command, and may be a secret.
const NAME_BYTES_MAX: usize = 24;

/// The most commands that are logged for one reason.
const NAMES_MAX: usize = 128;

pub(super) const NO_TICKETS: &str = "no_tickets";

struct Reason {
    label: &'static str,
    /// The prefixes of the error replies that have this reason. `*` stands for any text.
    starts: &'static [&'static str],
    remedy: &'static str,
}

const REASONS: [Reason; 15] = [
    Reason {
        label: "unknown_command",
        starts: &["ERR unknown command", "ERR Unknown Redis command"],
        remedy: "the proxy has only strings and hashes, so keep queues, sets and pub/sub in a Redis",
    },
    Reason {
        label: "unknown_subcommand",
        starts: &["ERR unknown subcommand"],
        remedy: "libraries and tools often only try whether it exists, and then nothing needs to change",
    },
    Reason {
        label: "cross_slot",
        starts: &["CROSSSLOT"],
        remedy: "give keys that change together the same {tag}, or for a cache start the proxy with --split-across-slots",
    },
    Reason {
        label: "flush",
        starts: &["ERR this would delete"],
        remedy: "nothing was cleared, so give the application a database from 1 to 15, or start the proxy with --allow-flush",
    },
    Reason {
        label: "database",
        starts: &["ERR DB index"],
        remedy: "the connection stays in its database, so give the application one from 0 to 15",
    },
    Reason {
        label: "not_atomic",
        starts: &["ERR Command not allowed inside", "ERR This Redis command is not allowed"],
        remedy: "send SCAN, KEYS, FLUSHDB, SELECT, WAIT and similar commands outside transactions and scripts",
    },
    Reason {
        label: "no_scripts",
        starts: &["ERR scripts are switched off"],
        remedy: "start the proxy without --no-scripts",
    },
    Reason {
        label: "limit",
        starts: &[
            "ERR over a limit",
            "ERR the command is too",
            "ERR the reply is too",
            "ERR a command, transaction",
            "ERR a hash may",
            "ERR a key ",
            "ERR string exceeds",
            "ERR the script ",
            "ERR the transaction took",
            "ERR the pattern",
            "ERR SCRIPT, CONFIG",
        ],
        remedy: "keep keys within 4 KiB and values within 1 MiB, name the keys of scripts in KEYS, and let transactions and scripts do less at once. For the batches of a cache, start the proxy with --split-across-slots",
    },
    Reason {
        label: "login",
        starts: &["NOAUTH", "WRONGPASS", "ERR a client on another", "ERR the cluster has no users"],
        remedy: "the password is the access token of a user, and clients on other machines need TLS or --trust-network",
    },
    Reason {
        label: "permission",
        starts: &["NOPERM"],
        remedy: "grant it with 'quorate users allow', as the error says. Without --database, the empty prefix opens all 16 databases",
    },
    Reason {
        label: "memory",
        starts: &["OOM"],
        remedy: "nothing is evicted, so delete keys, give them a TTL, or raise --memory-mib of the nodes",
    },
    Reason {
        label: "script_library",
        starts: &["ERR *global variable 'cmsgpack'", "ERR *global variable 'struct'"],
        remedy: "scripts have no cmsgpack and no struct, so keep this library on a Redis",
    },
    Reason {
        label: "unknown_script",
        starts: &["NOSCRIPT"],
        remedy: "the rest of its transaction has run, so let the application load its scripts on each new connection",
    },
    Reason {
        label: "shared_key",
        starts: &["ERR * are shared with other regions"],
        remedy: "keep locks and counters outside the shared prefix, and for sessions run 'quorate regions add' with --conditions local",
    },
    Reason {
        label: NO_TICKETS,
        starts: &[],
        remedy: r"proxies race for a hot key until you run: quorate --escaped users allow NAME --read '\xffredis/ticket/' --write '\xffredis/ticket/'",
    },
];

#[derive(Default)]
pub(super) struct Refusals {
    counts: [Cell<u64>; REASONS.len()],
    /// The commands that were logged, for each reason.
    logged: [RefCell<HashSet<String>>; REASONS.len()],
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
            // Outside a transaction, this only tells a library to send the script.
            Reply::Error(text) if text.starts_with("NOSCRIPT") && command != "exec" => {}
            Reply::Error(text) => {
                if let Some(at) = reason_of(text) {
                    self.counts[at].update(|count| count + 1);
                    // The script's own line has named the command that it lacks.
                    if !text.contains(" from script") {
                        let unknown =
                            text.strip_prefix("ERR unknown ").and_then(|rest| rest.split('\'').nth(1));
                        self.log(at, format!("{command} {}", as_name(unknown.unwrap_or_default())).trim());
                    }
                }
            }
            _ => {}
        }
    }

    /// Logs the refusal of a command that a script has called. It counts once it reaches the client.
    pub(super) fn log_in_script(&self, command: &[u8], reply: &Reply) {
        if let Reply::Error(text) = reply
            && let Some(at) = reason_of(text)
        {
            self.log(at, as_name(str::from_utf8(command).unwrap_or_default()));
        }
    }

    /// Counts a refusal that no client sees.
    pub(super) fn count(&self, label: &str) {
        let at = REASONS.iter().position(|reason| reason.label == label).expect("it is listed");
        self.counts[at].update(|count| count + 1);
        self.log(at, "");
    }

    /// Logs a refusal if it is the first of this command for its reason. The name may be empty.
    fn log(&self, at: usize, command: &str) {
        let (Reason { label, remedy, .. }, mut logged) = (&REASONS[at], self.logged[at].borrow_mut());
        let what = if command.is_empty() { "a request".into() } else { command.to_uppercase() };
        if let Some(log) = self.log.as_ref().filter(|_| logged.len() < NAMES_MAX && !logged.contains(&what))
            && log.try_send(format!("{what} was refused ({label}, logged only once): {remedy}")).is_ok()
        {
            logged.insert(what);
        }
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASONS.iter().zip(&self.counts).map(|(reason, count)| (reason.label, count.get()))
    }
}

fn reason_of(error: &str) -> Option<usize> {
    let fits = |pattern: &&str| {
        let (start, later) = pattern.split_once('*').unwrap_or((pattern, ""));
        error.strip_prefix(start).is_some_and(|rest| rest.contains(later))
    };
    REASONS.iter().position(|reason| reason.starts.iter().any(fits))
}

/// Returns a word if it looks like a command, and else nothing.
fn as_name(word: &str) -> &str {
    let is_plain = word.bytes().all(|byte| byte.is_ascii_alphabetic() || b"._-".contains(&byte));
    if is_plain && word.len() <= NAME_BYTES_MAX { word } else { "" }
}
