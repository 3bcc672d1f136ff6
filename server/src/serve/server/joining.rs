//! Joins a running cluster: the settings of a new replica come from one of its members.
//!
//! The replica asks any member over the client protocol who the members are and which settings they share. It
//! asks again until it gets an answer, because the member may be down or busy. From the answer, it creates
//! its data directory. At later starts, the directory has the settings, and no member is asked.
//!
//! A cluster that waits to become a shard has the number only in the settings of its nodes. The replica asks for that,
//! too, and stores it. Otherwise it would serve all keys as the leader.
//!
//! The replica is no member yet. It connects to the members, which refuse it until the cluster is told to add
//! it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use quorate_protocol::health::ProblemKind;
use quorate_protocol::reason::Reason;
use quorate_protocol::request::Operation;
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::shard::{self, ShardId};
use quorate_protocol::user::PROBE_TOKEN;
use quorate_protocol::{Index, Members, NodeId};
use smol::Timer;

use super::callers::Callers;
use super::probe::{Probe, ProbeError, within};
use super::{Listeners, ServerError, ServerSettings};
use crate::node::{CALLERS_FOLLOWED_AFTER, RecoveryError};
use crate::serve::event_loop::dial::{NAME_TIMEOUT, WarningLimiter};
use crate::serve::http::Inquiries;
use crate::serve::net::HELLO_TIMEOUT;
use crate::serve::net::reactor::Reactor;
use crate::storage::directory::{
    self, DirectoryError, DirectorySettings, IDENTITY, Identity, JoinedCluster, SHARD,
};
use crate::storage::disk::Disk;
use crate::support::clock::Clock;

/// First and longest pause between two attempts to get the cluster's settings. The pause doubles each time.
const RETRY_PAUSE_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// What a member has answered.
#[derive(Debug)]
struct Answer {
    /// The cluster's name.
    cluster: String,
    members: Members,
    /// The shard that the cluster waits to become.
    awaited_shard: Option<ShardId>,
}

/// The settings in the data directory of a replica.
struct Stored {
    identity: Identity,
    /// The address of each member, as far as log entries have set it.
    addresses: BTreeMap<NodeId, String>,
    /// The settings that this replica was told when it joined the cluster, if the directory has them.
    joined: Option<JoinedCluster>,
    /// The shard that the cluster then waited to become.
    awaited_shard: Option<ShardId>,
}

/// Why a member has not given the settings.
#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error("the member does not say who the members are: {0}")]
    NoMembers(ProbeError),
    #[error("the cluster is changing its members now")]
    Changing,
    #[error(
        "the cluster waits to become a shard, and its leader does not say which ({0}): give its number with --shard"
    )]
    NoShard(String),
}

/// Adds the cluster's settings to those of a replica that joins the cluster ([`ServerSettings::join`]). If
/// the data directory is new, this waits until a member of the cluster has answered. For a replica that does
/// not join, the settings stay as they are.
pub(super) async fn complete(
    mut settings: ServerSettings,
    listeners: &Listeners,
    reactor: &Rc<Reactor>,
    inquiries: &Inquiries,
) -> Result<ServerSettings, ServerError> {
    let Some(address) = settings.join.clone() else { return Ok(settings) };
    let (disk, data) = (settings.disk.clone(), settings.data.clone());
    if !smol::unblock(move || has_identity(&*disk, &data)).await {
        (settings.started)();
        let callers = Callers {
            node: settings.identity.node,
            listeners: listeners.duplicate()?.into_sockets().1,
            reactor: reactor.clone(),
            tls: settings.tls.clone(),
        };
        let has_met_member = Cell::new(false);
        // These futures are large, and unboxed, every node would copy them on its stack.
        let asked = Box::pin(ask_until_answered(&settings, &address, &has_met_member, inquiries));
        let answer = future::or(asked, Box::pin(ask_callers(&settings, callers, &has_met_member))).await;
        inquiries.set_join_problem(None);
        create_data_directory(&settings, answer).await?;
    }
    let (disk, data) = (settings.disk.clone(), settings.data.clone());
    let load = move || check_not_alone(&*disk, &data).and_then(|()| load_stored_settings(&*disk, &data));
    let stored = smol::unblock(load).await.map_err(RecoveryError::from)?;
    if let Some(awaited) = stored.awaited_shard {
        adopt_shard(&mut settings, awaited);
    }
    adopt_stored_settings(&mut settings, stored);
    Ok(settings)
}

/// Whether the data directory was created before. If the directory cannot be read, this is `false`, and the
/// attempt to create the directory then reports the error.
fn has_identity(disk: &dyn Disk, data: &Path) -> bool {
    disk.list(data).is_ok_and(|names| names.iter().any(|name| name == IDENTITY))
}

/// Creates the data directory from a member's answer.
async fn create_data_directory(settings: &ServerSettings, answer: Answer) -> Result<(), ServerError> {
    let Answer { cluster, members, awaited_shard } = answer;
    if let Some((given, awaited)) = settings.shard.zip(awaited_shard)
        && given != awaited
    {
        let why = format!(
            "--shard is {given}, but that of the cluster is {awaited}: leave out --shard, or correct --join"
        );
        return Err(
            RecoveryError::from(DirectoryError::CannotJoin { path: settings.data.clone(), why }).into()
        );
    }
    let node = settings.identity.node;
    tracing::info!(
        "node {node} joins the cluster \"{cluster}\", with the settings that node {} has sent",
        members.identity.node
    );
    match members.configuration.member(node) {
        None => tracing::info!(
            "now add node {node} to the cluster: 'quorate members add {node}=HOST:PORT', with the address at \
             which the members can connect to it. Until then they refuse it"
        ),
        Some(member) if member.is_voter() => tracing::info!(
            "node {node} has a new, empty data directory, so it does not vote for now: make it a voting member \
             again with 'quorate members replace {node}=HOST:PORT', with its address for the other members"
        ),
        Some(_) => {}
    }
    let fresh = directory::random_incarnation().map_err(ServerError::Random)?;
    let (disk, data) = (settings.disk.clone(), settings.data.clone());
    let create =
        move || directory::create_joined(&*disk, &data, &cluster, node, fresh, &members, awaited_shard);
    Ok(smol::unblock(create).await.map_err(RecoveryError::from)?)
}

/// Refuses a directory that was started as a cluster of its own, and still is one. The node would acknowledge writes
/// that the cluster of `--join` never gets. A standby that has taken over is alone on purpose.
fn check_not_alone(disk: &dyn Disk, data: &Path) -> Result<(), DirectoryError> {
    let identity = Identity::load(disk, data)?.into_formed();
    let members = directory::load_members(disk, data)?;
    let configuration = members.and_then(|members| members.configuration_at(Index::MAX));
    let nodes = configuration.map_or(identity.quorums.replicas().into(), |present| present.members().len());
    if nodes > 1 || !identity.is_founder() || directory::load_predecessors(disk, data).is_some() {
        return Ok(());
    }
    let differences = "the settings of a cluster of its own, not with --join, which needs an empty directory";
    Err(DirectoryError::OtherSettings { path: data.to_owned(), differences: differences.into() })
}

fn load_stored_settings(disk: &dyn Disk, data: &Path) -> Result<Stored, DirectoryError> {
    let identity = Identity::load(disk, data)?;
    if !identity.formed && identity.quorums.replicas() > 1 {
        let differences =
            "--replica and --quorum for a cluster that has not formed, not with --join, which needs an \
             empty directory"
                .to_owned();
        return Err(DirectoryError::OtherSettings { path: data.to_owned(), differences });
    }
    let joined = match directory::load_joined(disk, data) {
        // The node can run without the file `joined`. So it logs a warning instead of this error, whose text
        // advises to start with an empty directory.
        Err(DirectoryError::Damaged { path, why }) => {
            tracing::warn!(
                "{} is damaged ({why}), so this node does not know the --lease-ms of its cluster: if the \
                 other nodes run with --lease-ms, start this one with the same value",
                path.display()
            );
            None
        }
        loaded => loaded?,
    };
    let members = directory::load_members(disk, data)?;
    let configuration = members.and_then(|members| members.configuration_at(Index::MAX));
    let members = configuration.iter().flat_map(|configuration| configuration.members());
    let addresses = members.map(|member| (member.node, member.address.clone())).collect();
    // Once the shard is added, the file is of no use. So it must not keep a node from starting.
    let awaited_shard = directory::load_awaited_shard(disk, data).unwrap_or_else(|_| {
        tracing::warn!(
            "the file 'shard' in {} cannot be read: unless the shard was added already, start this node with the \
             same --shard and --stand-in as the others",
            data.display()
        );
        None
    });
    Ok(Stored { identity, addresses, joined, awaited_shard })
}

/// Makes the replica serve no key until its cluster is a shard. What the operator has set takes precedence, because
/// the settings of the cluster can change until it is added.
fn adopt_shard(settings: &mut ServerSettings, awaited: ShardId) {
    let file = settings.data.join(SHARD);
    let file = file.display();
    match settings.shard {
        Some(given) if given != awaited => tracing::warn!(
            "--shard is {given} here, but was {awaited} in the cluster when this node joined it: if it was changed on \
             all nodes, delete {file}, and otherwise start this one without --shard"
        ),
        None if awaited != 1 => {
            tracing::info!(
                "this node takes --shard={awaited} from {file}: if its cluster is to be no shard after all, start it \
                 with --shard=1"
            );
            settings.shard = Some(awaited);
        }
        _ if awaited == 1 && settings.is_stand_in.is_none() => {
            tracing::info!(
                "this node takes --stand-in from {file}: if its cluster is to be no stand-in after all, start it with \
                 --stand-in=false"
            );
            settings.is_stand_in = Some(true);
        }
        _ => {}
    }
}

/// Replaces the settings by those in the data directory. Only the node number is kept, so that a later check
/// can refuse a directory that belongs to another node.
fn adopt_stored_settings(settings: &mut ServerSettings, stored: Stored) {
    let Stored { identity, addresses, joined, .. } = stored;
    if joined.is_none() && (!identity.formed || identity.is_founder()) {
        tracing::warn!(
            "--join has no effect, because this node already belongs to the cluster \"{}\": to join another \
             one, start with an empty data directory",
            identity.cluster
        );
    }
    let Identity { cluster, quorums, leadership, durability, .. } = identity;
    let node = settings.identity.node;
    settings.identity = DirectorySettings { cluster, node, quorums, leadership, durability };
    let known = addresses.into_iter().filter(|(_, address)| !address.is_empty());
    settings.node.replica_addresses.extend(known);
    if let Some(JoinedCluster { lease_ms, addresses }) = joined {
        adopt_lease(settings, Duration::from_millis(lease_ms.into()));
        for (node, address) in addresses {
            settings.node.replica_addresses.entry(node).or_insert(address);
        }
    }
}

/// Sets the length of the leader's read lease to `joined`, the cluster's value when this replica joined. A
/// value that the operator has set takes precedence, because the cluster's value may have changed since, and
/// replicas with different values refuse each other.
fn adopt_lease(settings: &mut ServerSettings, joined: Duration) {
    let lease = *settings.node.lease.get_or_insert(joined);
    if lease != joined {
        tracing::warn!(
            "--lease-ms is {} here, but was {} in the cluster when this node joined it. All nodes need the \
             same value: unless it was changed on all of them, start this node without --lease-ms",
            lease.as_millis(),
            joined.as_millis()
        );
    }
    // No other leader may be elected while a lease runs, so the election timeout is at least the lease.
    settings.node.election_timeout = settings.node.election_timeout.max(lease);
}

/// Asks for the settings at `address` until there is an answer. Logs each new reason for a failure at once,
/// and the same reason again only rarely.
async fn ask_until_answered(
    settings: &ServerSettings,
    address: &str,
    has_met_member: &Cell<bool>,
    inquiries: &Inquiries,
) -> Answer {
    let clock = Clock::start();
    let mut warnings = WarningLimiter::default();
    let mut pause = RETRY_PAUSE_RANGE.0;
    loop {
        let asked = ask_at(settings, address, async |probe: Probe| {
            has_met_member.set(has_met_member.get() || probe.welcome.cluster_id.is_some());
            ask_for_settings(settings, probe).await
        });
        let reason = match asked.await {
            Ok(answer) => return answer,
            Err(reason) => reason,
        };
        let problem = format!("cannot join the cluster of {address} yet, trying again: {reason}");
        if warnings.is_due(clock.elapsed(), &reason) {
            tracing::warn!("{problem}");
        }
        inquiries.set_join_problem(Some(problem));
        Timer::after(pause).await;
        pause = (pause * 2).min(RETRY_PAUSE_RANGE.1);
    }
}

/// Asks the members that call this replica for the settings, once the address in `--join` has had its time. A caller may
/// be of another cluster, so it counts only if no member has ever answered at that address.
async fn ask_callers(settings: &ServerSettings, callers: Callers, has_met_member: &Cell<bool>) -> Answer {
    Timer::after(CALLERS_FOLLOWED_AFTER).await;
    loop {
        let address = callers.next().await;
        let asked = ask_at(settings, &address, async |probe| ask_for_settings(settings, probe).await);
        if let Ok(answer) = asked.await
            && !has_met_member.get()
            && answer.members.configuration.member(callers.node).is_some()
        {
            tracing::warn!(
                "--join has led to no member, so this node has asked {address}, which has called it"
            );
            return answer;
        }
    }
}

/// Resolves `address`, a `HOST:PORT`, and asks at each resulting IP address until one answers. The error says what
/// is wrong at each of them.
async fn ask_at<T>(
    settings: &ServerSettings,
    address: &str,
    ask: impl AsyncFn(Probe) -> Result<T, AskError>,
) -> Result<T, String> {
    let (resolver, name) = (settings.resolver.clone(), address.to_owned());
    let looking_up = smol::unblock(move || resolver.resolve(&name));
    let found = within(NAME_TIMEOUT, looking_up).await;
    let found = found.ok_or("looking up the host name took too long")?;
    let found = found.map_err(|error| format!("the host name cannot be looked up: {error}"))?;
    let mut failures = Vec::new();
    for remote in found {
        // A new node has no user. With this token, a cluster with users refuses it without an audit warning.
        let connecting = Probe::connect_with_token(remote, settings.tls.as_ref(), HELLO_TIMEOUT, PROBE_TOKEN);
        let asked = async { ask(connecting.await?).await };
        match asked.await {
            Ok(answer) => return Ok(answer),
            Err(error) => failures.push(format!("at {remote} {error}")),
        }
    }
    Err(failures.join("; "))
}

async fn ask_for_settings(settings: &ServerSettings, mut probe: Probe) -> Result<Answer, AskError> {
    let members = probe.ask(Operation::Members, members_of).await??;
    let awaited_shard = ask_for_awaited_shard(settings, &mut probe).await?;
    Ok(Answer { cluster: probe.welcome.cluster, members, awaited_shard })
}

/// Asks a member which shard its cluster waits to become. Only a cluster that waits needs its leader for that.
async fn ask_for_awaited_shard(
    settings: &ServerSettings,
    probe: &mut Probe,
) -> Result<Option<ShardId>, AskError> {
    let waits = match probe.ask_health().await {
        // A new shard gets its users only when it is added.
        Err(ProbeError::Refused(refusal)) if refusal.reason() == Reason::Unauthenticated => {
            return Ok(None);
        }
        health => health?.problem(ProblemKind::ShardWaits).is_some(),
    };
    let report = match probe.ask_shard(shard::Request::Report).await {
        Err(ProbeError::Refused(Refusal::NotLeader { leader: Some(leader) })) if waits => {
            let ask = async |mut probe: Probe| Ok(probe.ask_shard(shard::Request::Report).await?);
            match Box::pin(ask_at(settings, &leader.address, ask)).await {
                Ok(report) => report,
                Err(why) => return settings.shard.map(Some).ok_or(AskError::NoShard(why)),
            }
        }
        // A member reports a wait only while it knows a leader, as this one has done before and after the question.
        Err(ProbeError::Refused(Refusal::NotLeader { .. })) if !waits && probe.welcome.leader.is_some() => {
            return Ok(None);
        }
        report => report?,
    };
    Ok((report.state.is_none() && (waits || report.shard != 1)).then_some(report.shard))
}

/// The members in this answer, if a node can join them now.
fn members_of(outcome: Outcome<'_>) -> Result<Members, AskError> {
    match outcome {
        Outcome::Members(members) if members.settled => Ok(*members),
        // A change of the members that is in progress may still be undone. So the new node asks again later.
        Outcome::Members(_) => Err(AskError::Changing),
        Outcome::Refused(refusal) => Err(AskError::NoMembers(ProbeError::Refused(refusal))),
        _ => Err(ProbeError::Malformed.into()),
    }
}

#[cfg(test)]
mod tests;
