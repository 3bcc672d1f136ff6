//! [`Refusals`]: tells the operator what the proxy refuses, as frameworks often swallow the error.
//!
//! Errors that Redis would give, too, are the application's business. No line of the log has a key or a value.

use std::cell::Cell;

use smol::channel::Sender;

use super::resp::Reply;

/// A longer word is no command, and may be a secret.
const NAME_BYTES_MAX: usize = 24;

pub(super) const NO_TICKETS: &str = "no_tickets";

struct Reason {
    label: &'static str,
    /// How its errors begin.
    starts: &'static [&'static str],
    remedy: &'static str,
}

const REASONS: [Reason; 12] = [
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
        remedy: "send SCAN, KEYS, FLUSHDB, SELECT, WAIT and their like outside transactions and scripts",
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
        remedy: "keep keys within 4 KiB and values within 1 MiB, name the keys of scripts in KEYS, and let transactions and scripts do less at once",
    },
    Reason {
        label: "login",
        starts: &["NOAUTH", "WRONGPASS", "ERR a client on another", "ERR the cluster has no users"],
        remedy: "the password is the access token of a user, and clients on other machines need TLS or --trust-network",
    },
    Reason {
        label: "permission",
        starts: &["NOPERM"],
        remedy: "grant it with 'quorate users allow', with --database for a database other than 0",
    },
    Reason {
        label: "memory",
        starts: &["OOM"],
        remedy: "nothing is evicted, so delete keys, give them a TTL, or raise --memory-mib of the nodes",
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
    log: Option<Sender<String>>,
}

impl Refusals {
    pub(super) fn new(log: Sender<String>) -> Self {
        Self { log: Some(log), ..Self::default() }
    }

    /// Counts the refusals in a reply.
    pub(super) fn note(&self, reply: &Reply) {
        match reply {
            Reply::Array(items) => items.iter().for_each(|item| self.note(item)),
            Reply::Error(text) => {
                if let Some(reason) =
                    REASONS.iter().find(|its| its.starts.iter().any(|start| text.starts_with(start)))
                {
                    self.count(reason.label, unknown_name(text).unwrap_or_default());
                }
            }
            _ => {}
        }
    }

    /// Counts a refusal, and logs it if it is the first for its reason. `name` is that of the command, or empty.
    pub(super) fn count(&self, label: &str, name: &str) {
        let (reason, count) =
            REASONS.iter().zip(&self.counts).find(|(its, _)| its.label == label).expect("it is listed");
        if count.replace(count.get() + 1) == 0
            && let Some(log) = &self.log
        {
            let what = if name.is_empty() { "a request" } else { name };
            _ = log.try_send(format!("{what} was refused ({label}, logged only once): {}", reason.remedy));
        }
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASONS.iter().zip(&self.counts).map(|(reason, count)| (reason.label, count.get()))
    }
}

fn unknown_name(error: &str) -> Option<&str> {
    let name = error.strip_prefix("ERR unknown ")?.split('\'').nth(1)?;
    (name.len() <= NAME_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic())).then_some(name)
}
