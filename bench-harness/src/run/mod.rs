//! One measurement: prepares a system, puts load on it, injects faults, and verifies that it kept all
//! acknowledged writes. The system is a new cluster, a cluster that is already running, or another store.
//!
//! The load runs in a thread of its own, as it keeps a processor busy. The calling thread starts the nodes
//! and observes the run: see `watch`. The nodes end when the calling thread ends.

mod catch_up;
mod effects;
mod faults;
mod generator;
mod watch;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::anyhow;
use quorate_client::load::{self, KeyPrefix, QuorateTarget, Reads};
use quorate_client::{Client, Mutation, Range, prefix};
use quorate_protocol::limits;

use crate::cluster::{Cluster, Links, Program, Settings};
use crate::copies;
use crate::environment::Environment;
use crate::failure::Failure;
use crate::floor::{Floor, FloorInputs, follower_delays_us};
use crate::interrupt::Interrupt;
use crate::lag;
use crate::members::{ClusterInfo, Members};
use crate::peers::{self, PeerCluster, PeerKind};
use crate::place::WorkDir;
use crate::plan::{Case, ReadFrom, Step, System};
use crate::probes::ProbeThread;
use crate::progress::Progress;
use crate::pulse;
use crate::report::{Copies, Node, Run, tenths};
use crate::resources::{Resources, Usage};
use crate::token::Token;
use crate::verify::{Verified, verify};
use crate::visible;

use faults::Faults;
use generator::Generator;
use watch::{Observations, watch};

/// How long a new cluster may take from its start until it takes writes.
const READY_TIME_MAX: Duration = Duration::from_secs(30);

/// Everything that a measurement needs besides the case to measure.
pub struct RunContext<'a> {
    /// The position of the case in the plan, and the number of this repetition.
    pub step: Step,
    /// Seed of the plan.
    pub seed: u64,
    /// The directory for the nodes' data.
    pub work_dir: &'a WorkDir,
    /// The machine and the software of the measurement, with measured properties such as the time of a sync.
    pub environment: &'a Environment,
    /// Tells whether the harness was asked to stop.
    pub interrupt: &'a Interrupt,
    /// Shows the progress to the user.
    pub progress: &'a Progress,
    /// The token for a cluster that is already running.
    pub token: Option<&'a Token>,
}

/// The system that the load generator writes to and reads from.
enum SystemUnderTest {
    /// A cluster that the harness started.
    Started(Cluster),
    /// A cluster that was already running.
    Connected(Members),
    /// Another store.
    Peer(PeerCluster),
}

impl SystemUnderTest {
    /// The nodes, if the system is Quorate. None for another store.
    fn members(&self) -> Option<Members> {
        match self {
            Self::Started(cluster) => Some(cluster.members()),
            Self::Connected(members) => Some(members.clone()),
            Self::Peer(_) => None,
        }
    }

    fn cluster(&mut self) -> Option<&mut Cluster> {
        match self {
            Self::Started(cluster) => Some(cluster),
            Self::Connected(_) | Self::Peer(_) => None,
        }
    }

    /// Fails if a node has ended by itself.
    fn check_running(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Started(cluster) => cluster.check_running(),
            Self::Connected(_) => Ok(()),
            Self::Peer(peer) => peer.check_running(),
        }
    }

    /// The number and the process id of each node that the harness started.
    fn processes(&self) -> Vec<(u8, u32)> {
        match self {
            Self::Started(cluster) => {
                let ids = cluster.members().ids().collect::<Vec<_>>();
                ids.into_iter().filter_map(|node| Some((node, cluster.process_id(node)?))).collect()
            }
            Self::Connected(_) => Vec::new(),
            // The processes of a compared store have no node numbers. They are numbered from 1, beginning
            // with the first server.
            Self::Peer(peer) => peer.processes().into_iter().zip(1..).map(|(id, node)| (node, id)).collect(),
        }
    }
}

/// Makes one measurement. An interrupt during the measured time ends it early, and the result covers the time
/// until then. If the interrupt comes before the measured time, it is returned as an error.
pub async fn run(case: &Case, context: &RunContext<'_>) -> Result<Run, Failure> {
    match &case.system {
        System::Quorate => started(case, context).await,
        System::Connected(servers) => connected(case, servers, context).await,
        System::Peer(kind) => peer(case, *kind, context).await,
    }
}

/// Measures a cluster that the harness starts and stops.
async fn started(case: &Case, context: &RunContext<'_>) -> Result<Run, Failure> {
    context.progress.phase("starting");
    let mut cluster = Cluster::start(Settings {
        program: Program::this()?.with_options(case.server_options()).with_tls(case.tls),
        quorums: case.quorums()?,
        durability: case.durability,
        leader: case.leadership.leader,
        name: "bench".to_owned(),
        directory: context.work_dir.path().to_owned(),
        links: if case.needs_proxy() { Links::Proxied { seed: context.seed } } else { Links::Direct },
    })?;
    let leader = context.interrupt.or(cluster.wait_ready(READY_TIME_MAX)).await?;
    let mut faults = Faults::of(case);
    faults.set_links(&cluster)?;
    let target = target(case, &cluster.members(), leader);
    let mut system = SystemUnderTest::Started(cluster);
    let measured = measure(case, context, &mut system, target, KeyPrefix::DEFAULT, &mut faults).await?;
    let mut run = describe(case, context, &measured)?;
    let delays = follower_delays_us(&case.links, leader, case.replicas);
    run.floor = Floor::of(case.quorum, case.durability, &FloorInputs::new(context.environment, delays));
    let SystemUnderTest::Started(mut cluster) = system else { unreachable!("it was started above") };
    context.progress.phase("verifying");
    let record = &measured.load.record;
    let members = cluster.members();
    let verified =
        context.interrupt.or(verify(&members, record, true, &mut || cluster.check_running())).await;
    run.verified = verified_unless_interrupted(verified)?;
    run.interrupted = run.verified.is_none();
    cluster.shut_down()?;
    Ok(run)
}

/// Measures a cluster that is already running. The keys of the load get a unique prefix, and are removed at
/// the end.
async fn connected(case: &Case, servers: &[String], context: &RunContext<'_>) -> Result<Run, Failure> {
    context.progress.phase("connecting");
    let found = ClusterInfo::ask(servers, context.token)
        .await
        .map_err(|error| Failure::WrongUse(format!("{error:#}")))?;
    let mut case = case.clone();
    found.describe(&mut case);
    let prefix = unique_prefix();
    let run = measure_connected(&case, &found.members, found.leader, prefix, context).await;
    context.progress.phase("removing the keys that were written");
    let removed = remove_keys(&found.members, &prefix).await;
    if let (Err(_), Err(error)) = (&run, &removed) {
        context.progress.warn(format!("keys that begin with {prefix:?} remain in the cluster: {error:#}"));
    }
    let run = run?;
    removed?;
    Ok(run)
}

async fn measure_connected(
    case: &Case,
    members: &Members,
    leader: u8,
    prefix: KeyPrefix,
    context: &RunContext<'_>,
) -> Result<Run, Failure> {
    let (mut system, target) = (SystemUnderTest::Connected(members.clone()), target(case, members, leader));
    let measured = measure(case, context, &mut system, target, prefix, &mut Faults::of(case)).await?;
    let mut run = describe(case, context, &measured)?;
    // The figures of this machine are left out. The nodes may run on other machines, and if they run on this
    // one, their work would count as that of other programs.
    (run.machine, run.others_share) = (None, None);
    context.progress.phase("verifying");
    let verified = context.interrupt.or(verify(members, &measured.load.record, false, &mut || Ok(()))).await;
    run.verified = verified_unless_interrupted(verified)?;
    run.interrupted = run.verified.is_none();
    Ok(run)
}

/// Measures another store that the harness starts and stops.
async fn peer(case: &Case, kind: PeerKind, context: &RunContext<'_>) -> Result<Run, Failure> {
    context.progress.phase("starting");
    let mut case = case.clone();
    if reads_at_the_leader(&mut case) {
        context.progress.warn(format!(
            "reads of {kind} went to its leader: --read-from followers works only with Quorate"
        ));
    }
    let case = &case;
    let settings = peers::Settings {
        kind,
        launcher: peers::Settings::this()?,
        quorums: case.quorums()?,
        durability: case.durability,
        directory: context.work_dir.path().to_owned(),
    };
    let peer = context.interrupt.or(PeerCluster::start(&settings)).await?;
    let description = peer.description().clone();
    let target = peer.target(case.load.deadline);
    let mut system = SystemUnderTest::Peer(peer);
    let measured =
        measure(case, context, &mut system, target, KeyPrefix::DEFAULT, &mut Faults::of(case)).await?;
    let mut run = describe(case, context, &measured)?;
    run.peer = Some(description);
    run.interrupted = context.interrupt.requested();
    if let SystemUnderTest::Peer(peer) = system {
        peer.shut_down()?;
    }
    Ok(run)
}

/// Changes a case that reads from followers so that it reads from the leader. This is for stores other than
/// Quorate, whose followers the harness cannot read from. The report then says where the reads really went.
/// Returns whether the case has changed.
fn reads_at_the_leader(case: &mut Case) -> bool {
    let load = &mut case.load;
    let is_asked = load.reads > 0.0 && load.read_from == ReadFrom::Followers;
    if is_asked {
        load.read_from = ReadFrom::Leader;
    }
    is_asked
}

/// The results of the load, and the observations during it.
struct Measurement {
    load: load::Report,
    watched: Observations,
    receipts: Option<Vec<Copies>>,
    /// When the small extra writes of [`crate::pulse`] were acknowledged, counted from the beginning of the
    /// measured time.
    pulse: Vec<Duration>,
    members: Option<Members>,
}

async fn measure(
    case: &Case,
    context: &RunContext<'_>,
    system: &mut SystemUnderTest,
    target: impl load::Target + Send + 'static,
    key_prefix: KeyPrefix,
    faults: &mut Faults,
) -> Result<Measurement, Failure> {
    let members = system.members();
    let probes = |leader| {
        let per_second = case.probes_per_second;
        let members = members.clone().filter(|members| per_second > 0 && members.ids().count() > 1);
        members.map(|members| visible::start(members, leader, key_prefix, per_second)).transpose()
    };
    let workload = generator::workload(&case.load, context.seed, key_prefix);
    let generator = Generator::start(workload, target, None)?;
    let copies = members
        .clone()
        .filter(|_| case.probes_per_second > 0)
        .map(|members| copies::start(members, key_prefix, case, generator.control().clone()))
        .transpose()?;
    let pulse = members
        .as_ref()
        .filter(|_| !case.faults.is_empty())
        .map(|members| pulse::start(members, &key_prefix))
        .transpose()?;
    let watched = watch(case, system, &generator, probes, faults, context.progress, context.interrupt).await;
    copies.iter().for_each(ProbeThread::stop);
    pulse.iter().for_each(ProbeThread::stop);
    // Calls that are still unanswered can succeed on slow links and disks, but not while nodes are stopped or
    // cut off. So bring back such nodes before the load ends. If `watch` failed, this is skipped: the run
    // then has no result, so it does not matter if these calls time out.
    if let Some(cluster) = system.cluster()
        && watched.is_ok()
    {
        faults.end_standstills(cluster)?;
        generator.end(|| context.interrupt.requested()).await;
        faults.undo(cluster)?;
    }
    let since = generator.control().measuring_since();
    let load = generator.finish();
    let receipts = copies.map(ProbeThread::finish).transpose();
    let pulse = pulse.map(ProbeThread::finish).transpose();
    let (watched, load, receipts, pulse) = (watched?, load?, receipts?, pulse?.unwrap_or_default());
    let pulse = pulse.into_iter().filter_map(|at| at.checked_duration_since(since?)).collect();
    let Some(watched) = watched else {
        return Err(if context.interrupt.requested() {
            Failure::Interrupted
        } else {
            nothing_done(&load).into()
        });
    };
    if load.writes.acknowledged + load.reads.acknowledged == 0 && !context.interrupt.requested() {
        return Err(nothing_done(&load).into());
    }
    for fault in faults.left() {
        context.progress.warn(format!(
            "the fault \"{fault}\" did not happen, as its condition was not met during the run"
        ));
    }
    Ok(Measurement { load, watched, receipts, pulse, members })
}

/// Where the load generator sends its calls. If the case reads from followers, reads go to all nodes except
/// `leader`.
fn target(case: &Case, members: &Members, leader: u8) -> impl load::Target + Send + use<> {
    let reads = match case.load.read_from {
        ReadFrom::Followers if members.ids().count() > 1 => Reads::Follower {
            servers: members.others(leader).map(|node| members.address(node).to_owned()).collect(),
        },
        _ => Reads::Leader,
    };
    let target = QuorateTarget {
        servers: members.addresses_from(leader),
        deadline: case.load.deadline,
        cluster: Some(members.cluster().to_owned()),
        reads,
        exactly_once: true,
    };
    let members = members.clone();
    target.with_builder(move || members.credentials())
}

/// Creates the result of a run. The caller adds what is known only about some kinds of systems, such as lost
/// writes.
fn describe(case: &Case, context: &RunContext<'_>, measured: &Measurement) -> anyhow::Result<Run> {
    let Measurement { load, watched, receipts, pulse, members } = measured;
    let resources = Resources::between(&watched.begin.resources, &watched.end.resources);
    let taken_s = load.taken.as_secs_f64();
    let samples = |node: u8| watched.samples.get(&node).map_or(&[][..], Vec::as_slice);
    let mut followers = watched.lag_of_followers()?;
    for follower in &mut followers {
        lag::add_samples(follower, samples(follower.node), watched.visible.get(&follower.node));
    }
    let ids: Vec<_> = followers.iter().map(|follower| follower.node).collect();
    let catch_ups = catch_up::catch_ups(&watched.injected, samples, &ids);
    Ok(Run {
        case_number: context.step.case,
        repeat: context.step.repeat,
        case: case.clone(),
        began_unix_ms: unix_ms(watched.began),
        duration_s: (taken_s * 1e3).round() / 1e3,
        interrupted: false,
        writes: generator::calls(&load.writes, taken_s),
        reads: (case.load.reads > 0.0).then(|| generator::calls(&load.reads, taken_s)),
        generator: generator::schedule(load),
        seconds: generator::seconds(load),
        followers,
        nodes: nodes(members.as_ref(), watched, &resources, load.writes.acknowledged)?,
        harness: resources.harness,
        machine: resources.machine,
        others_share: resources.others_share,
        events: watched.events(),
        effects: effects::effects(&watched.injected, load, pulse, &watched.leaders, &catch_ups),
        catch_ups,
        floor: None,
        peer: None,
        verified: None,
        leaders: watched.leaders.clone(),
        receipts: receipts.clone(),
    })
}

/// The resources that each node used, and how it wrote its log.
fn nodes(
    members: Option<&Members>,
    watched: &Observations,
    resources: &Resources,
    acknowledged: u64,
) -> anyhow::Result<Vec<Node>> {
    let seconds = (watched.end.at - watched.begin.at).as_secs_f64();
    let usage = |node| resources.nodes.iter().find(|used| used.node == node).map(|used| used.usage.clone());
    let ids: Vec<u8> = match members {
        Some(members) => members.ids().collect(),
        None => resources.nodes.iter().map(|used| used.node).collect(),
    };
    let per_write = |number: f64| (acknowledged > 0).then(|| tenths(number / acknowledged as f64));
    let node = |node| {
        let usage: Option<Usage> = usage(node);
        let written = usage.as_ref().and_then(|usage| usage.storage_write_bytes);
        let (begin, end) = (watched.begin.statuses.get(&node), watched.end.statuses.get(&node));
        Ok(Node {
            node,
            leader: if members.is_some() { watched.leader() == Some(node) } else { node == 1 },
            cpu_us_per_write: usage.as_ref().and_then(|usage| per_write(usage.cpu_s() * 1e6)),
            disk_bytes_per_write: written.and_then(|bytes| per_write(bytes as f64)),
            usage,
            log: end.map(|end| lag::log_usage(begin, end, seconds)).transpose()?,
        })
    };
    let mut nodes = ids.into_iter().map(node).collect::<anyhow::Result<Vec<_>>>()?;
    nodes.sort_by_key(|node| node.node);
    Ok(nodes)
}

fn verified_unless_interrupted(verified: Result<Verified, Failure>) -> Result<Option<Verified>, Failure> {
    match verified {
        Ok(verified) => Ok(Some(verified)),
        Err(Failure::Interrupted) => Ok(None),
        Err(failure) => Err(failure),
    }
}

fn nothing_done(load: &load::Report) -> anyhow::Error {
    match &load.last_error {
        Some(error) => anyhow!("no call was acknowledged: {error}"),
        None => anyhow!("no call was acknowledged: choose a longer --duration"),
    }
}

/// A random prefix that no other run or application uses.
fn unique_prefix() -> KeyPrefix {
    let random = fastrand::u64(..);
    KeyPrefix::new(&format!("bench-{random:016x}-")).expect("short and printable")
}

/// Removes the keys that the load generator wrote to a cluster that was already running.
async fn remove_keys(members: &Members, keys: &KeyPrefix) -> anyhow::Result<()> {
    let client: Client = members.client_of_all()?;
    loop {
        let range: Range<'_> = prefix(keys.as_bytes());
        let mut scan = client.scan(range).items_per_page(limits::BATCH_MUTATIONS_MAX);
        let Some(page) = scan.next_page().await.transpose()?.filter(|page| !page.items.is_empty()) else {
            return Ok(());
        };
        let deletes = page.items.iter().map(|item| Mutation::Delete { key: &item.key }).collect();
        client.batch(deletes).await?;
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::tests::case;

    #[test]
    fn the_report_says_that_other_systems_were_read_at_their_leader() {
        let mut case = case(2);
        assert!(!reads_at_the_leader(&mut case), "there are no reads");
        (case.load.reads, case.load.read_from) = (0.5, ReadFrom::Followers);
        assert!(reads_at_the_leader(&mut case) && case.load.read_from == ReadFrom::Leader);
    }
}
