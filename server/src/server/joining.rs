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

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use quorate_protocol::request::{Consistency, Operation};
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::shard::{self, ShardId};
use quorate_protocol::{Index, Members, NodeId};
use smol::Timer;

use super::callers::Callers;
use super::probe::{Probe, ProbeError, within};
use super::{ExtendedSettings, Listeners, ServerError, ServerSettings};
use crate::clock::Clock;
use crate::directory::{self, DirectoryError, DirectorySettings, IDENTITY, Identity, JoinedCluster};
use crate::disk::Disk;
use crate::event_loop::dial::{NAME_TIMEOUT, WarningLimiter};
use crate::http::Inquiries;
use crate::net::HELLO_TIMEOUT;
use crate::net::reactor::Reactor;
use crate::node::{CALLERS_FOLLOWED_AFTER, RecoveryError, ShardWait};

/// First and longest pause between two attempts to get the cluster's settings. The pause doubles each time.
const RETRY_PAUSE_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// What a member has answered.
#[derive(Debug)]
struct Answer {
    /// The cluster's name.
    cluster: String,
    members: Members,
    shard: ClusterShard,
}

/// Which shard a cluster is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClusterShard {
    /// The cluster serves no key until it is added as this shard.
    Awaited(ShardId),
    /// Its log says this number. A cluster without shards is shard 1.
    Serving(ShardId),
    /// It does not wait, and the number was not needed or not told.
    Unknown,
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
    #[error("the member runs an older release, in which no node can join: upgrade it")]
    Older,
    #[error("the member does not say who the members are: {0}")]
    NoMembers(Refusal),
    #[error("the cluster is changing its members now")]
    Changing,
    #[error("the cluster waits to become a shard, and its leader does not say which: {0}")]
    NoShard(String),
}

/// Adds the cluster's settings to those of a replica that joins the cluster ([`ServerSettings::join`]). If
/// the data directory is new, this waits until a member of the cluster has answered. For a replica that does
/// not join, the settings stay as they are.
pub(super) async fn complete(
    mut extended: ExtendedSettings,
    listeners: &Listeners,
    reactor: &Rc<Reactor>,
    inquiries: &Inquiries,
) -> Result<ExtendedSettings, ServerError> {
    let settings = &extended.server;
    let Some(address) = settings.join.clone() else { return Ok(extended) };
    let (disk, data) = (settings.disk.clone(), settings.data.clone());
    if !smol::unblock(move || has_identity(&*disk, &data)).await {
        (settings.started)();
        let callers = Callers {
            node: settings.identity.node,
            listeners: listeners.duplicate()?.into_sockets().1,
            reactor: reactor.clone(),
            tls: settings.tls.clone(),
        };
        // These futures are large, and unboxed, every node would copy them on its stack.
        let asked = Box::pin(ask_until_answered(&extended, &address, inquiries));
        let answer = future::or(asked, Box::pin(ask_callers(&extended, callers))).await;
        inquiries.set_join_problem(None);
        create_data_directory(&extended, answer).await?;
    }
    let (disk, data) = (settings.disk.clone(), settings.data.clone());
    let load = move || check_not_alone(&*disk, &data).and_then(|()| load_stored_settings(&*disk, &data));
    let stored = smol::unblock(load).await.map_err(RecoveryError::from)?;
    if let Some(awaited) = stored.awaited_shard {
        adopt_shard(&mut extended, awaited);
    }
    adopt_stored_settings(&mut extended.server, stored);
    Ok(extended)
}

/// Whether the data directory was created before. If the directory cannot be read, this is `false`, and the
/// attempt to create the directory then reports the error.
fn has_identity(disk: &dyn Disk, data: &Path) -> bool {
    disk.list(data).is_ok_and(|names| names.iter().any(|name| name == IDENTITY))
}

/// Creates the data directory from a member's answer.
async fn create_data_directory(extended: &ExtendedSettings, answer: Answer) -> Result<(), ServerError> {
    let Answer { cluster, members, shard } = answer;
    let settings = &extended.server;
    let awaited_shard = shard_to_store(extended.shard, shard).map_err(|why| {
        RecoveryError::from(DirectoryError::CannotJoin { path: settings.data.clone(), why })
    })?;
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

/// The shard that a new replica has to remember. `given` is its setting, in which 1 is the default.
fn shard_to_store(given: ShardId, cluster: ClusterShard) -> Result<Option<ShardId>, String> {
    match cluster {
        ClusterShard::Awaited(shard) | ClusterShard::Serving(shard) if given != 1 && given != shard => {
            Err(format!(
                "--shard is {given}, but that of the cluster is {shard}: leave out --shard, or correct --join"
            ))
        }
        ClusterShard::Awaited(shard) => Ok(Some(shard)),
        ClusterShard::Serving(_) | ClusterShard::Unknown => Ok(None),
    }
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

/// Makes the replica serve no key until its cluster is a shard. A number that the operator has set takes precedence,
/// because that of the cluster can change until it is added.
fn adopt_shard(settings: &mut ExtendedSettings, awaited: ShardId) {
    if settings.shard == 1 {
        settings.shard = awaited;
        settings.is_stand_in |= awaited == 1;
    } else if settings.shard != awaited {
        tracing::warn!(
            "--shard is {} here, but was {awaited} in the cluster when this node joined it: unless it was changed \
             on all nodes, start this one without --shard",
            settings.shard
        );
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
async fn ask_until_answered(settings: &ExtendedSettings, address: &str, inquiries: &Inquiries) -> Answer {
    let clock = Clock::start();
    let mut warnings = WarningLimiter::default();
    let mut pause = RETRY_PAUSE_RANGE.0;
    loop {
        let asked = ask_at(&settings.server, address, async |probe| ask_for_settings(settings, probe).await);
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

/// Asks the members that call this replica for the settings, once the address in `--join` has had its time.
async fn ask_callers(settings: &ExtendedSettings, callers: Callers) -> Answer {
    Timer::after(CALLERS_FOLLOWED_AFTER).await;
    loop {
        let address = callers.next().await;
        let asked = ask_at(&settings.server, &address, async |probe| ask_for_settings(settings, probe).await);
        if let Ok(answer) = asked.await {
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
        let asked = async { ask(Probe::connect(remote, settings.tls.as_ref(), HELLO_TIMEOUT).await?).await };
        match asked.await {
            Ok(answer) => return Ok(answer),
            Err(error) => failures.push(format!("at {remote} {error}")),
        }
    }
    Err(failures.join("; "))
}

async fn ask_for_settings(settings: &ExtendedSettings, mut probe: Probe) -> Result<Answer, AskError> {
    let members = probe.ask(Operation::Members, members_of).await??;
    let shard = ask_for_shard(settings, &mut probe).await?;
    Ok(Answer { cluster: probe.welcome.cluster, members, shard })
}

/// Only a cluster that waits must tell its number. Any other may have users, and this replica has no token.
async fn ask_for_shard(settings: &ExtendedSettings, probe: &mut Probe) -> Result<ClusterShard, AskError> {
    // Every member answers this, even without a leader, and also for a stand-in of shard 1.
    let read = Operation::Get { consistency: Consistency::Local, key: b"shard" };
    let is_wait = |outcome: Outcome<'_>| matches!(outcome, Outcome::Refused(Refusal::NotReady(why)) if why == ShardWait::Add.why());
    if probe.ask(read, is_wait).await? {
        let shard = ask_for_number(&settings.server, probe).await.map_err(AskError::NoShard)?;
        return Ok(ClusterShard::Awaited(shard));
    }
    // Without a leader, a member may not have applied the entry that has made its cluster a shard.
    if settings.shard == 1 || probe.welcome.leader.is_none() {
        return Ok(ClusterShard::Unknown);
    }
    Ok(ask_for_number(&settings.server, probe).await.map_or(ClusterShard::Unknown, ClusterShard::Serving))
}

/// Asks a member for the number of its shard, or else the leader that it names.
async fn ask_for_number(settings: &ServerSettings, probe: &mut Probe) -> Result<ShardId, String> {
    let report = match probe.ask_shard(shard::Request::Report).await {
        Err(ProbeError::Refused(Refusal::NotLeader { leader: Some(leader) })) => {
            let ask = async |mut probe: Probe| Ok(probe.ask_shard(shard::Request::Report).await?);
            ask_at(settings, &leader.address, ask).await
        }
        answer => answer.map_err(|error| error.to_string()),
    };
    Ok(report?.shard)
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
