//! Joins a running cluster: the settings of a new replica come from one of its members.
//!
//! The replica asks any member over the client protocol who the members are and which settings they share. It
//! asks again until it gets an answer, because the member may be down or busy. From the answer, it creates
//! its data directory. At later starts, the directory has the settings, and no member is asked.
//!
//! The replica is no member yet. It connects to the members, which refuse it until the cluster is told to add
//! it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_protocol::request::Operation;
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::{Index, Members, NodeId};
use smol::Timer;

use super::probe::{Probe, ProbeError, within};
use super::{ServerError, ServerSettings};
use crate::clock::Clock;
use crate::directory::{self, DirectoryError, DirectorySettings, IDENTITY, Identity, JoinedCluster};
use crate::disk::Disk;
use crate::event_loop::dial::{NAME_TIMEOUT, WarningLimiter};
use crate::http::Inquiries;
use crate::net::HELLO_TIMEOUT;
use crate::net::tls::TlsSettings;
use crate::node::RecoveryError;

/// First and longest pause between two attempts to get the cluster's settings. The pause doubles each time.
const RETRY_PAUSE_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// What a member has answered.
#[derive(Debug)]
struct Answer {
    /// The cluster's name.
    cluster: String,
    members: Members,
}

/// The settings in the data directory of a replica.
struct Stored {
    identity: Identity,
    /// The address of each member, as far as log entries have set it.
    addresses: BTreeMap<NodeId, String>,
    /// The settings that this replica was told when it joined the cluster, if the directory has them.
    joined: Option<JoinedCluster>,
}

/// Why a member has not given the settings.
#[derive(Debug, thiserror::Error)]
enum AskError {
    #[error(transparent)]
    Probe(#[from] ProbeError),
    #[error("the member runs an older release, in which no node can join: upgrade it")]
    Older,
    #[error("the member does not say who the members are: {0}")]
    NoMembers(Refusal),
    #[error("the cluster is changing its members now")]
    Changing,
}

/// Adds the cluster's settings to those of a replica that joins the cluster ([`ServerSettings::join`]). If
/// the data directory is new, this waits until a member of the cluster has answered. For a replica that does
/// not join, the settings stay as they are.
pub(super) async fn complete(
    mut settings: ServerSettings,
    inquiries: &Inquiries,
) -> Result<ServerSettings, ServerError> {
    let Some(address) = settings.join.clone() else { return Ok(settings) };
    let (disk, data) = (settings.disk.clone(), settings.data.clone());
    if !smol::unblock(move || has_identity(&*disk, &data)).await {
        (settings.started)();
        let answer = ask_until_answered(&settings, &address, inquiries).await;
        inquiries.set_join_problem(None);
        create_data_directory(&settings, answer).await?;
    }
    let (disk, data) = (settings.disk.clone(), settings.data.clone());
    let load = move || check_not_alone(&*disk, &data).and_then(|()| load_stored_settings(&*disk, &data));
    let stored = smol::unblock(load).await.map_err(RecoveryError::from)?;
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
    let Answer { cluster, members } = answer;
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
    let create = move || directory::create_joined(&*disk, &data, &cluster, node, fresh, &members);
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
    Ok(Stored { identity, addresses, joined })
}

/// Replaces the settings by those in the data directory. Only the node number is kept, so that a later check
/// can refuse a directory that belongs to another node.
fn adopt_stored_settings(settings: &mut ServerSettings, stored: Stored) {
    let Stored { identity, addresses, joined } = stored;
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
async fn ask_until_answered(settings: &ServerSettings, address: &str, inquiries: &Inquiries) -> Answer {
    let clock = Clock::start();
    let mut warnings = WarningLimiter::default();
    let mut pause = RETRY_PAUSE_RANGE.0;
    loop {
        let reason = match ask_for_settings(settings, address).await {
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

/// Resolves `address`, a `HOST:PORT`, and asks for the cluster's settings at each resulting IP address until
/// one answers. The error says what is wrong at each of them.
async fn ask_for_settings(settings: &ServerSettings, address: &str) -> Result<Answer, String> {
    let (resolver, name) = (settings.resolver.clone(), address.to_owned());
    let looking_up = smol::unblock(move || resolver.resolve(&name));
    let found = within(NAME_TIMEOUT, looking_up).await;
    let found = found.ok_or("looking up the host name took too long")?;
    let found = found.map_err(|error| format!("the host name cannot be looked up: {error}"))?;
    let mut failures = Vec::new();
    for remote in found {
        match ask_at(remote, settings.tls.as_ref()).await {
            Ok(answer) => return Ok(answer),
            Err(error) => failures.push(format!("at {remote} {error}")),
        }
    }
    Err(failures.join("; "))
}

async fn ask_at(remote: SocketAddr, tls: Option<&TlsSettings>) -> Result<Answer, AskError> {
    let mut probe = Probe::connect(remote, tls, HELLO_TIMEOUT).await?;
    let members = probe.ask(Operation::Members, members_of).await??;
    Ok(Answer { cluster: probe.welcome.cluster, members })
}

/// The members in this answer, if a node can join them now.
fn members_of(outcome: Outcome<'_>) -> Result<Members, AskError> {
    match outcome {
        Outcome::Members(members) if members.settled => Ok(*members),
        // A change of the members that is in progress may still be undone. So the new node asks again later.
        Outcome::Members(_) => Err(AskError::Changing),
        Outcome::Refused(Refusal::Unsupported(_)) => Err(AskError::Older),
        Outcome::Refused(refusal) => Err(AskError::NoMembers(refusal)),
        _ => Err(ProbeError::Malformed.into()),
    }
}

#[cfg(test)]
mod tests;
