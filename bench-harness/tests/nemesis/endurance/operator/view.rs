//! [`View`]: what one cluster holds and serves. The test speaks the protocol itself, because a client would follow
//! maps and end moves.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, bail, ensure};
use quorate_protocol::handshake::{Hello, Reply, Role};
use quorate_protocol::reason::Reason;
use quorate_protocol::request::{Consistency, Operation, Request};
use quorate_protocol::response::{self, Outcome, Refusal, Response, Status};
use quorate_protocol::shard::{self, Answer, Location, Report, ShardId, Slots, Standing, State};
use quorate_protocol::{ClusterId, Configuration, Index, extension, frame, parse, user};

use crate::support::{WAIT_MAX, text};

/// Each eighth of the slots has one of these keys.
pub(super) const KEYS: [&str; 8] = ["k2", "k12", "k3", "k13", "k0", "k10", "k1", "k11"];

#[derive(Clone, PartialEq, Debug)]
pub(super) struct View {
    pub(super) id: ClusterId,
    pub(super) shard: ShardId,
    pub(super) state: Option<State>,
    pub(super) members: Configuration,
    pub(super) users: BTreeSet<String>,
    /// The keys for which it answers, with their values.
    pub(super) keys: BTreeMap<&'static str, Option<String>>,
    /// Whether it refuses all keys, whoever owns them.
    pub(super) is_idle: bool,
}

impl View {
    /// Fails unless the node leads, and has done all that it was told.
    pub(super) fn take(address: &str, token: &str) -> Result<(Self, Seal)> {
        let mut probe = Probe::connect(address, token)?;
        let Status { role, last, applied, .. } = probe.status()?;
        ensure!(role == response::Role::Leader && applied == last, "{address} is no leader at rest");
        let mut keys = BTreeMap::new();
        let mut is_idle = false;
        let users = probe.users()?;
        for key in KEYS {
            match probe.ask(Operation::Get { consistency: Consistency::Local, key: key.as_bytes() })? {
                Outcome::Value { value, .. } => {
                    drop(keys.insert(key, value.map(|versioned| text(versioned.value))))
                }
                Outcome::Refused(refusal) if refusal.reason() == Reason::Moved => {}
                Outcome::Refused(Refusal::NotReady(_)) => is_idle = true,
                other => bail!("{address} answers a read with {other:?}"),
            }
        }
        let Outcome::Members(members) = probe.ask(Operation::Members)? else { bail!("no members") };
        let Report { cluster: id, shard, state, .. } = probe.report()?;
        let is_sweeping = state.as_ref().is_some_and(|state| state.is_sweeping);
        ensure!(!is_sweeping && probe.status()?.last == last, "{address} is still writing");
        Ok((
            Self { id, shard, state, members: members.configuration, users, keys, is_idle },
            Seal { probe, last },
        ))
    }

    /// Its state as a shard, unless that is from a backup.
    pub(super) fn joined(&self) -> Option<&State> {
        self.state.as_ref().filter(|state| !state.is_restored)
    }

    /// The slots that it serves as a shard.
    pub(super) fn slots(&self) -> Slots {
        self.state.as_ref().filter(|_| !self.is_idle).map(|state| state.owned.clone()).unwrap_or_default()
    }

    pub(super) fn location(&self, shard: ShardId) -> Option<&Location> {
        self.joined()?.map.location(shard)
    }

    /// Whether it takes the other for a shard of its cluster.
    pub(super) fn names(&self, other: &Self) -> bool {
        self.location(other.shard)
            .is_some_and(|location| location.cluster == other.id && location.standing != Standing::Removed)
    }

    /// Whether it takes itself for one.
    pub(super) fn is_shard(&self) -> bool {
        self.names(self)
    }

    pub(super) fn is_moving(&self) -> bool {
        self.state.as_ref().is_some_and(|state| state.moving.is_some())
    }
}

/// Tells with one request that a view is still true, as all of it follows from the log.
pub(super) struct Seal {
    probe: Probe,
    last: Index,
}

impl Seal {
    pub(super) fn is_intact(&mut self) -> bool {
        self.probe.status().is_ok_and(|status| status.last == self.last)
    }
}

/// A connection to one node.
pub(super) struct Probe {
    stream: TcpStream,
    body: Vec<u8>,
}

impl Probe {
    pub(super) fn connect(address: &str, token: &str) -> Result<Self> {
        let (stream, mut hello) = (TcpStream::connect(address).context(address.to_owned())?, Vec::new());
        stream.set_read_timeout(Some(WAIT_MAX))?;
        Hello { cluster: "quorate", authentication: token.as_bytes(), role: Role::Client }.encode(&mut hello);
        let mut probe = Self { stream, body: Vec::new() };
        match parse(probe.exchange(&hello)?)? {
            Reply::Welcome(_) => Ok(probe),
            Reply::Refused(refusal) => bail!("{address}: {refusal}"),
        }
    }

    pub(super) fn status(&mut self) -> Result<Status<'_>> {
        match self.ask(Operation::Status { histograms: false })? {
            Outcome::Status(status) => Ok(*status),
            other => bail!("no status: {other:?}"),
        }
    }

    fn users(&mut self) -> Result<BTreeSet<String>> {
        let (consistency, items_max) = (Consistency::Linearizable, user::USERS_MAX as u32);
        match self.ask(Operation::Scan { consistency, range: user::USERS_RANGE, items_max })? {
            Outcome::Page { items, more: false, .. } => {
                Ok(items.iter().filter_map(|item| user::name_of(item.key)).map(str::to_owned).collect())
            }
            other => bail!("no users: {other:?}"),
        }
    }

    fn report(&mut self) -> Result<Report> {
        let (operation, mut request) = (extension::Operation::Shard(shard::Request::Report), Vec::new());
        let mut asked = extension::Request::new(operation);
        asked.id = 1;
        frame::encode(&asked, &mut request);
        match parse::<extension::Response<'_>>(self.exchange(&request)?)?.outcome {
            extension::Outcome::Shard(Answer::Report(report)) => Ok(*report),
            other => bail!("no report: {other:?}"),
        }
    }

    fn ask(&mut self, operation: Operation<'_>) -> Result<Outcome<'_>> {
        let mut request = Vec::new();
        frame::encode(&Request { id: 1, deadline_ms: 0, operation }, &mut request);
        Ok(parse::<Response<'_>>(self.exchange(&request)?)?.outcome)
    }

    fn exchange(&mut self, request: &[u8]) -> Result<&[u8]> {
        let mut header = [0; frame::HEADER_BYTES];
        self.stream.write_all(request)?;
        self.stream.read_exact(&mut header)?;
        self.body.resize(u32::from_le_bytes(header[..4].try_into()?) as usize, 0);
        self.stream.read_exact(&mut self.body)?;
        Ok(&self.body)
    }
}
