//! Redis: a primary and its replicas.
//!
//! The primary is server 1. What an acknowledged write means depends on two things. The setting `appendfsync`
//! decides whether the primary syncs a write to disk before it answers. Afterwards, this client asks with
//! WAIT or WAITAOF whether replicas have the write.

mod connection;
pub(super) mod proxy;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use quorate_client::redis::resp::{self, Answers, Reply};
use quorate_protocol::{Durability, Quorums};
use rustix::process::Signal;

use super::installed::{InstalledPeer, version_at_least};
use super::servers::{ProcessSettings, Servers};
use super::stream::Stream;
use super::target::Store;
use super::{Settings, StartedPeer, survives};
use crate::model::report::PeerDescription;
use crate::systems::RESTART_TIME_MAX;
pub(super) use connection::Connection;

/// The first version of Redis that has the command WAITAOF.
const WAITAOF_SINCE: [u32; 2] = [7, 2];

/// A longer reply counts as an error.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The server that takes the writes, and how writes are confirmed.
#[derive(Clone, Debug)]
pub(super) struct Primary {
    /// The address at which the primary serves clients.
    pub(super) address: SocketAddr,
    /// What replicas must confirm after each write.
    pub(super) confirmation: Confirmation,
}

/// What replicas must confirm before a write counts as acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Confirmation {
    /// Nothing: the answer of the primary is enough.
    None,
    /// The replicas must have received the write (WAIT).
    Received {
        /// How many replicas must have received the write, in addition to the primary.
        replicas: u8,
    },
    /// The replicas and the primary must have synced the write (WAITAOF).
    Synced {
        /// How many replicas must have synced the write, in addition to the primary.
        replicas: u8,
    },
}

impl Confirmation {
    fn new(settings: &Settings, version: &str) -> Self {
        let replicas = settings.quorums.quorum() - 1;
        match settings.durability {
            _ if replicas == 0 => Self::None,
            Durability::Fsync if version_at_least(version, WAITAOF_SINCE) => Self::Synced { replicas },
            _ => Self::Received { replicas },
        }
    }

    /// Appends to `buffer` the commands that ask how many replicas hold the writes sent so far. Returns the
    /// number of appended commands. The server answers each command within `time_max`. Only the reply to the
    /// last command decides whether the writes are confirmed.
    fn write(self, buffer: &mut Vec<u8>, time_max: Duration) -> usize {
        let (Self::Received { replicas } | Self::Synced { replicas }) = self else { return 0 };
        let (replicas, time_max_ms) = (replicas.to_string(), time_max.as_millis().max(1).to_string());
        resp::command(&[b"WAIT", replicas.as_bytes(), time_max_ms.as_bytes()], buffer);
        if matches!(self, Self::Received { .. }) {
            return 1;
        }
        // If WAITAOF arrives before a replica has synced the write, its answer can take an extra second.
        // Sending WAIT first avoids this. With `appendfsync always`, a replica syncs a write before it
        // confirms the receipt, so the write is already synced when WAIT returns.
        resp::command(&[b"WAITAOF", b"1", replicas.as_bytes(), time_max_ms.as_bytes()], buffer);
        2
    }

    /// Whether this reply to WAIT or WAITAOF confirms the writes that were sent before that command.
    /// `Some(Err(…))` says what is missing. None if the command cannot have this reply.
    fn judge(self, reply: &Reply) -> Option<Result<(), String>> {
        let (have, need) = match (self, reply) {
            (_, Reply::Error(reason)) => return Some(Err(reason.to_string())),
            (Self::Received { replicas }, Reply::Integer(have)) => (*have, replicas),
            (Self::Synced { replicas }, Reply::Array(numbers)) => match numbers[..] {
                [Reply::Integer(synced), Reply::Integer(have)] if synced >= 1 => (have, replicas),
                [Reply::Integer(_), Reply::Integer(_)] => {
                    return Some(Err("the primary did not sync the write to its disk in time".to_owned()));
                }
                _ => return None,
            },
            _ => return None,
        };
        Some(if have >= i64::from(need) {
            Ok(())
        } else {
            Err(format!("{have} of {need} replicas confirmed the write in time"))
        })
    }
}

/// Starts the servers and waits until every replica follows the primary.
pub(super) async fn start(settings: &Settings, installed: &InstalledPeer) -> anyhow::Result<StartedPeer> {
    let process_settings =
        ProcessSettings { launcher: settings.launcher.clone(), end: Signal::KILL, user: None };
    let replicas = settings.quorums.replicas();
    let mut servers = Servers::prepare(process_settings, replicas, &settings.data_dirs)?;
    let primary = servers.client_address(1);
    for number in 1..=replicas {
        let mut arguments = own_arguments(&servers, number);
        for (name, value) in common_settings(settings.durability) {
            arguments.extend([format!("--{name}"), value.to_owned()]);
        }
        if number > 1 {
            let [host, port] = [primary.ip().to_string(), primary.port().to_string()];
            arguments.extend(["--replicaof".to_owned(), host, port]);
        }
        servers.start(number, installed.program(), &arguments)?;
    }
    servers.wait_until(async || replicas_follow(primary, replicas - 1).await).await?;
    let confirmation = Confirmation::new(settings, installed.version());
    Ok(StartedPeer {
        servers,
        store: Store::Redis(Primary { address: primary, confirmation }),
        acknowledgement: acknowledgement(confirmation, settings.quorums, settings.durability),
        settings: common_settings(settings.durability)
            .map(|(name, value)| format!("{name} {value:?}"))
            .into(),
    })
}

/// Kills the servers, and starts them again. Returns how long the primary took to answer with all its keys.
pub(super) async fn restart(servers: &mut Servers, primary: SocketAddr) -> anyhow::Result<Duration> {
    // Like a read, this command is refused while Redis loads its data.
    let keys = async || ask(primary, &[b"DBSIZE"]).await;
    let before = keys().await.map_err(anyhow::Error::msg)?;
    let (began, mut after) = (servers.restart()?, String::new());
    servers.wait_at_most(RESTART_TIME_MAX, async || keys().await.map(|keys| after = keys)).await?;
    ensure!(before == after, "Redis had {before} keys before its restart, and has {after} now");
    Ok(began.elapsed())
}

fn own_arguments(servers: &Servers, number: u8) -> Vec<String> {
    let address = servers.client_address(number);
    let data = servers.data_directory(number).display().to_string();
    let (host, port) = (address.ip().to_string(), address.port().to_string());
    ["--bind", &host, "--port", &port, "--dir", &data].map(str::to_owned).into()
}

/// Settings that differ from Redis's defaults.
fn common_settings(durability: Durability) -> [(&'static str, &'static str); 4] {
    let appendfsync = match durability {
        Durability::Fsync => "always",
        // With `no`, Redis hands each write to the operating system before it answers. With `everysec` it may
        // answer earlier, as it does not write to its log while an earlier sync runs.
        Durability::Os => "no",
    };
    [("appendonly", "yes"), ("appendfsync", appendfsync), ("save", ""), ("repl-diskless-sync-delay", "0")]
}

fn acknowledgement(confirmation: Confirmation, quorums: Quorums, durability: Durability) -> String {
    let less = match (confirmation, durability) {
        (Confirmation::Received { .. }, Durability::Fsync) => {
            format!(
                "{}: Redis before 7.2 cannot confirm that replicas have synced a write. ",
                PeerDescription::WEAKER
            )
        }
        _ => String::new(),
    };
    if quorums.quorum() == quorums.replicas() {
        return format!("{less}An acknowledged write survives {}.", survives(quorums, durability));
    }
    let survived = match durability {
        Durability::Fsync => "a power cut",
        Durability::Os => "the end of the server's process, but not a power cut",
    };
    format!(
        "{less}An acknowledged write survives {survived}. A failover may lose it, as it may promote a replica that \
         does not have it."
    )
}

/// Checks that all replicas follow the primary. The error says how many do.
async fn replicas_follow(primary: SocketAddr, replicas: u8) -> Result<(), String> {
    let information = ask(primary, &[b"INFO", b"replication"]).await?;
    let online = information.matches("state=online").count();
    if online == usize::from(replicas) {
        return Ok(());
    }
    Err(format!("{online} of {replicas} replicas follow the primary"))
}

/// Sends one command on a new connection and returns the text of the reply.
async fn ask(address: SocketAddr, command: &[&[u8]]) -> Result<String, String> {
    let mut request = Vec::new();
    resp::command(command, &mut request);
    let answer = async {
        let mut stream = Stream::connect(address).await?;
        stream.write_all(&request).await?;
        let mut answer = Vec::new();
        let mut chunk = [0; 4096];
        loop {
            let bytes = stream.read(&mut chunk).await?;
            answer.extend_from_slice(&chunk[..bytes]);
            match Answers::default().next(&mut &answer[..], REPLY_BYTES_MAX, REPLY_BYTES_MAX) {
                Ok(Some(Reply::Bulk(text))) => break Ok(String::from_utf8_lossy(&text).into_owned()),
                Ok(Some(Reply::Integer(number))) => break Ok(number.to_string()),
                Ok(Some(Reply::Error(reason))) => break Err(std::io::Error::other(reason)),
                Ok(None) if bytes > 0 => {}
                _ => {
                    break Err(std::io::Error::other("the primary does not answer as Redis does"));
                }
            }
        }
    };
    answer.await.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::PeerKind;

    #[test]
    fn a_write_is_confirmed_when_enough_replicas_say_so() {
        let wait = Confirmation::Received { replicas: 2 };
        assert_eq!(wait.judge(&Reply::Integer(2)), Some(Ok(())));
        let missing = "1 of 2 replicas confirmed the write in time".to_owned();
        assert_eq!(wait.judge(&Reply::Integer(1)), Some(Err(missing.clone())));
        assert_eq!(wait.judge(&Reply::OK), None);

        let numbers = |numbers: &[i64]| numbers.iter().copied().map(Reply::Integer).collect::<Reply>();
        let waitaof = Confirmation::Synced { replicas: 2 };
        assert_eq!(waitaof.judge(&numbers(&[1, 2])), Some(Ok(())));
        assert_eq!(waitaof.judge(&numbers(&[1, 1])), Some(Err(missing)));
        assert!(waitaof.judge(&numbers(&[0, 2])).is_some_and(|judged| judged.is_err()));
        assert_eq!(waitaof.judge(&numbers(&[1])), None);
        assert_eq!(waitaof.judge(&Reply::Integer(2)), None);
    }

    #[test]
    fn replicas_confirm_their_sync_since_version_7_2() {
        let confirmation = |quorum, durability, version| {
            let settings = Settings {
                kind: PeerKind::Redis,
                launcher: Default::default(),
                quorums: Quorums::new(3, quorum).unwrap(),
                durability,
                data_dirs: crate::systems::directories::DataDirs::shared(""),
            };
            Confirmation::new(&settings, version)
        };
        assert_eq!(confirmation(2, Durability::Fsync, "7.2.0"), Confirmation::Synced { replicas: 1 });
        assert_eq!(confirmation(2, Durability::Fsync, "7.0.15"), Confirmation::Received { replicas: 1 });
        assert_eq!(confirmation(3, Durability::Os, "8.0.1"), Confirmation::Received { replicas: 2 });
        assert_eq!(confirmation(1, Durability::Fsync, "7.2.0"), Confirmation::None);
    }

    #[test]
    fn people_are_told_what_an_acknowledged_write_survives_and_if_less_is_compared() {
        let told = |confirmation, quorum, durability| {
            acknowledgement(confirmation, Quorums::new(3, quorum).unwrap(), durability)
        };
        let synced = told(Confirmation::Synced { replicas: 1 }, 2, Durability::Fsync);
        assert_eq!(
            synced,
            "An acknowledged write survives a power cut. A failover may lose it, as it may promote a replica that \
             does not have it."
        );
        let received = told(Confirmation::Received { replicas: 1 }, 2, Durability::Fsync);
        assert!(received.starts_with("WEAKER THAN QUORATE") && received.ends_with(&synced), "{received}");
        assert_eq!(
            told(Confirmation::Synced { replicas: 2 }, 3, Durability::Fsync),
            "An acknowledged write survives a power cut, and the loss of any 2 of 3 servers."
        );
        let written = told(Confirmation::Received { replicas: 1 }, 2, Durability::Os);
        assert!(written.contains("but not a power cut. A failover may lose it"), "{written}");
    }

    #[test]
    fn a_confirmation_is_asked_for_with_a_time_limit() {
        let asked = |confirmation: Confirmation| {
            let mut buffer = Vec::new();
            (confirmation.write(&mut buffer, Duration::from_secs(5)), String::from_utf8(buffer).unwrap())
        };
        let wait = "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n5000\r\n";
        let waitaof = "*4\r\n$7\r\nWAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$4\r\n5000\r\n";
        assert_eq!(asked(Confirmation::None), (0, String::new()));
        assert_eq!(asked(Confirmation::Received { replicas: 1 }), (1, wait.to_owned()));
        assert_eq!(asked(Confirmation::Synced { replicas: 1 }), (2, format!("{wait}{waitaof}")));
    }
}
