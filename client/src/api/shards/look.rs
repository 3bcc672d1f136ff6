//! Gathers a [`Survey`]. Nothing here writes, and nothing goes through the client's router, which trusts one map.

use std::collections::BTreeSet;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_lite::future;
use quorate_protocol::ClusterId;
use quorate_protocol::extension::Operation;
use quorate_protocol::reason::Reason;
use quorate_protocol::shard::{Answer, Map, Report, Request};
use quorate_protocol::user::RESERVED;

use super::users;
use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::{Deadline, within};
use crate::model::lock;
use crate::model::reply::Reply;
use crate::model::settings::Settings;
use crate::runtime::{self, Stream, Timer};
use crate::shards::join_all;
use crate::shards::overview::{ClusterReport, FlawKind, Silent, Survey};
use crate::{Client, Consistency, Error, Unreachable, internal};

/// The longest wait for an address that a command can do without.
pub(super) const GRACE_MAX: Duration = Duration::from_secs(3);

/// How often a silent address is checked for a reason not to wait for it.
const SILENCE_POLL: Duration = Duration::from_millis(100);

/// How often the shards are asked while their answers contradict each other in ever new ways.
const LOOKS_MAX: usize = 8;

/// How much a survey finds out.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Depth {
    /// What the named clusters are.
    Named,
    /// Where all shards are. This needs no leader, so reports may be old.
    Places,
    /// The survey also reads the users and the clocks of the clusters.
    Full,
}

/// Asks all of the client's addresses, and the shards to which they lead. Each has the client's timeout.
pub async fn survey(client: &Client, depth: Depth) -> Result<Survey, Error> {
    Ok(Look::begin(client, depth, client.deadline).await?.complete().await)
}

/// A survey that is being gathered.
pub(super) struct Look {
    /// The client whose timeout limits how long each shard may take to answer.
    client: Client,
    grace: Duration,
    depth: Depth,
    pub(super) seen: Vec<ClusterReport>,
    silent: Vec<Silent>,
    /// The locations that were followed.
    tried: Vec<(ClusterId, Vec<String>)>,
    examined: BTreeSet<[u8; 16]>,
}

impl Look {
    /// Asks the client's own addresses. Fails if none answers.
    pub(super) async fn begin(client: &Client, depth: Depth, patience: Duration) -> Result<Self, Error> {
        let (shared, grace) = (&client.handle.shared, client.deadline.min(GRACE_MAX));
        drop(shared.calls.enter(client.deadline)?);
        let mut look = Self {
            client: client.with_deadline(patience),
            grace,
            depth,
            seen: Vec::new(),
            silent: Vec::new(),
            tried: Vec::new(),
            examined: BTreeSet::new(),
        };
        let mut deadline = Deadline::after(patience);
        look.call_roll(&shared.settings.servers, shared.settings.cluster_id, false).await;
        // The members may have changed, so that a node at those addresses no longer knows them.
        if let (Some(cluster), nodes) = client.known_nodes()
            && nodes.iter().any(|(_, address)| {
                look.seen.iter().all(|cluster| !cluster.report.addresses.contains(address))
            })
        {
            let addresses: Vec<_> = nodes.into_iter().map(|(_, address)| address).collect();
            if let Ok(report) =
                identify(&client.with_deadline(grace), &addresses, Some(cluster), || false).await
            {
                look.note(report, Vec::new(), false);
            }
        }
        // A client that has run for long may know better addresses than it was given.
        if let Some(map) = client.handle.routing.router.map().filter(|_| look.seen.is_empty()) {
            look.follow(&[&map]).await;
        }
        if look.seen.is_empty() {
            let left = deadline.refresh().max(patience / 4);
            look.note(ask(&client.with_deadline(left), Request::Report).await?, Vec::new(), false);
            // The other nodes may have started by now, too.
            look.silent.clear();
            look.tried.clear();
            look.call_roll(&shared.settings.servers, shared.settings.cluster_id, false).await;
        }
        look.examine().await;
        Ok(look)
    }

    /// Asks the addresses that a command is about. Each must answer, or belong to a cluster that has.
    pub(super) async fn meet(&mut self, addresses: &[String]) -> Result<(), Error> {
        self.call_roll(addresses, None, true).await;
        for address in addresses {
            if self.seen.iter().any(|cluster| cluster.is_argument && cluster.addresses().contains(address)) {
                continue;
            }
            match ask(&connect(&self.client, vec![address.clone()], None), Request::Report).await {
                Ok(report) => self.note(report, vec![address.clone()], true),
                Err(Error::Unreachable(why)) => {
                    return Err(Error::bad_request(format!(
                        "{why}; check the address, and that the shard's nodes run"
                    )));
                }
                Err(error) => return Err(refused_at(address, error)),
            }
        }
        self.examine().await;
        Ok(())
    }

    /// Follows the maps of running shards until they name nothing new.
    pub(super) async fn complete(&mut self) -> Survey {
        let mut suspected = Vec::new();
        for _ in 0..LOOKS_MAX {
            while self.depth > Depth::Named {
                let survey = self.survey();
                let maps: Vec<_> =
                    survey.seen.iter().filter_map(ClusterReport::running).map(|state| &state.map).collect();
                if !self.follow(&maps).await {
                    break;
                }
                self.examine().await;
            }
            // The reports are of different moments, between which slots may have moved.
            let mut flaws = self.survey().flaws();
            flaws.retain(|flaw| matches!(flaw.kind, FlawKind::TwoOwners | FlawKind::Unowned));
            if flaws.is_empty() || flaws == suspected {
                break;
            }
            suspected = flaws;
            self.examine_again().await;
        }
        self.survey()
    }

    /// Asks the same clusters again, after a command has written.
    pub(super) async fn again(&mut self) -> Survey {
        self.examine_again().await;
        self.complete().await
    }

    /// Finds out which of the silent shards are only paused, or let no client in.
    pub(super) async fn knock(&mut self) -> Survey {
        let mut knocks = Vec::new();
        for silent in self.silent.iter_mut().filter(|silent| silent.cluster.is_some()) {
            let nodes: Vec<_> = silent.addresses.iter().cloned().map(hangs).collect();
            let is_shut = matches!(silent.error.reason(), Reason::TooManyConnections | Reason::Tls);
            knocks.push(async move { silent.listens = is_shut || join_all(nodes).await.contains(&true) });
        }
        join_all(knocks).await;
        self.survey()
    }

    /// A client that talks to this cluster, and to no other.
    pub(super) fn at(&self, cluster: &ClusterReport) -> Client {
        connect(&self.client, cluster.addresses(), Some(cluster.report.cluster))
    }

    fn survey(&self) -> Survey {
        Survey::new(self.seen.clone(), self.silent.clone())
    }

    async fn call_roll(&mut self, addresses: &[String], cluster: Option<ClusterId>, is_argument: bool) {
        let (client, claimed) = (&self.client.with_deadline(self.grace), &Mutex::new(Vec::new()));
        let call = |address: &String| {
            let addresses = vec![address.clone()];
            async move {
                let asked =
                    identify(client, &addresses, cluster, || lock(claimed).contains(&addresses[0])).await;
                lock(claimed).extend(asked.iter().flat_map(|silent| silent.addresses.clone()));
                (addresses, asked)
            }
        };
        let calls: Vec<_> = BTreeSet::from_iter(addresses).into_iter().map(call).collect();
        for (addresses, asked) in join_all(calls).await {
            match asked {
                Ok(report) => self.note(report, addresses, is_argument),
                Err(error) => self.silent.push(Silent { addresses, cluster: None, error, listens: false }),
            }
        }
    }

    /// Asks the shards of these maps that have not answered yet. Returns whether there was any.
    async fn follow(&mut self, maps: &[&Map]) -> bool {
        let (survey, mut calls) = (self.survey(), Vec::new());
        for (shard, location) in maps.iter().flat_map(|map| map.shards()) {
            let lead = (location.cluster, location.addresses.clone());
            // A node that was removed from its shard answers, too, but may not know the present members.
            let is_met = |cluster: &ClusterReport| {
                cluster.report.cluster == lead.0
                    && (cluster.doubt().is_none() || cluster.report.addresses == lead.1)
            };
            if self.tried.contains(&lead) || self.seen.iter().any(is_met) {
                continue;
            }
            let is_needed = survey.shards().any(|(_, mapped)| mapped == location)
                && self.seen.iter().all(|cluster| cluster.shard() != shard);
            // A short timeout of the operator must not let a repair take a slow shard for lost.
            let patience = self.client.deadline;
            let client =
                self.client.with_deadline(if is_needed { patience } else { patience.min(GRACE_MAX) });
            self.tried.push(lead.clone());
            calls.push(async move { (identify(&client, &lead.1, Some(lead.0), || false).await, lead) });
        }
        let has_asked = !calls.is_empty();
        for (asked, (cluster, addresses)) in join_all(calls).await {
            match asked {
                Ok(report) => self.note(report, Vec::new(), false),
                Err(error) => {
                    self.silent.push(Silent { addresses, cluster: Some(cluster), error, listens: false })
                }
            }
        }
        has_asked
    }

    fn note(&mut self, report: Report, named: Vec<String>, is_argument: bool) {
        let Some(known) = self.seen.iter_mut().find(|cluster| cluster.report.cluster == report.cluster)
        else {
            return self.seen.push(ClusterReport { named, is_argument, ..ClusterReport::new(report) });
        };
        known.named = BTreeSet::from_iter(known.named.drain(..).chain(named)).into_iter().collect();
        known.is_argument |= is_argument;
        if report.token.index > known.report.token.index {
            self.examined.remove(&report.cluster.0);
            known.report = report;
        }
    }

    /// Reads users and clocks of the clusters that lack them, and then their reports again, which are thus not old.
    async fn examine(&mut self) {
        let mut calls = Vec::new();
        for seen in self
            .seen
            .iter_mut()
            .filter(|seen| self.depth == Depth::Full && self.examined.insert(seen.report.cluster.0))
        {
            let client = connect(&self.client, seen.addresses(), Some(seen.report.cluster));
            calls.push(async move {
                // Every user may read this key, so a shard without a leader shows also to those who see no users.
                seen.users = match client.get(RESERVED).consistency(Consistency::Linearizable).await {
                    Ok(_) => users::read(&client).await,
                    Err(error) => Err(error),
                };
                if seen.doubt().is_none() {
                    match future::zip(ask(&client, Request::Report), clock(&client)).await {
                        (Ok(report), clock) => (seen.report, seen.clock) = (report, clock),
                        (Err(error), _) => seen.users = Err(error),
                    }
                }
                let Report { addresses, cluster, .. } = &seen.report;
                if seen.doubt().is_none() && seen.named.iter().any(|named| !addresses.contains(named)) {
                    let brief = client.with_deadline(client.deadline.min(GRACE_MAX));
                    seen.unreached = identify(&brief, addresses, Some(*cluster), || false).await.err();
                }
            });
        }
        join_all(calls).await;
    }

    /// Does not wait a second time for clusters without a leader.
    async fn examine_again(&mut self) {
        self.examined = self
            .seen
            .iter()
            .filter(|seen| seen.doubt().is_some())
            .map(|seen| seen.report.cluster.0)
            .collect();
        self.examine().await;
    }
}

/// Sends a request to the cluster at the client's own addresses.
pub(super) async fn ask(client: &Client, request: Request) -> Result<Report, Error> {
    let mut call =
        Call::new(&client.handle.shared, Deadline::after(client.deadline), Policy::Harmless(Target::Leader));
    let Reply::Shard(answer) = call.run(&Operation::Shard(request)).await? else {
        return Err(Error::BadAnswer);
    };
    if let Answer::Report(report) = *answer { Ok(*report) } else { Err(Error::BadAnswer) }
}

/// Says which address has refused the client, and what helps if a backup has older users.
pub(super) fn refused_at(address: &str, error: Error) -> Error {
    match error.reason() {
        _ if error.is_stranger() => {
            error.advised(&format!("that is the answer of {address}"))
        }
        Reason::Unauthenticated | Reason::NotAllowed => error.advised(
            &format!(
                "that is the answer of {address}. If it was restored with older users, restore the same moment again with \
                 `quorate-server restore --without-users`: the repair gives it those of the other shards"
            ),
        ),
        _ => error,
    }
}

fn connect(client: &Client, servers: Vec<String>, cluster_id: Option<ClusterId>) -> Client {
    client.changed(|settings| Settings { servers, cluster_id, exactly_once: false, ..settings })
}

/// Asks for a report. A client alone would try until its deadline, also if no node listens.
async fn identify(
    client: &Client,
    addresses: &[String],
    cluster: Option<ClusterId>,
    is_needless: impl Fn() -> bool,
) -> Result<Report, Error> {
    let needless = async {
        while !is_needless() {
            Timer::after(SILENCE_POLL).await;
        }
        Err(Error::Deadline)
    };
    let client = connect(client, addresses.to_vec(), cluster);
    unless_closed(addresses, future::or(ask(&client, Request::Report), needless)).await
}

/// Ends a call early if no node listens at its addresses.
pub(super) async fn unless_closed<T>(
    addresses: &[String],
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let closed = async {
        Timer::after(SILENCE_POLL).await;
        for address in addresses {
            let refusal = open_stream(address).await.err().map(|error| error.kind());
            if refusal != Some(io::ErrorKind::ConnectionRefused) {
                future::pending::<()>().await;
            }
        }
        let why = format!("no node listens at {}", addresses.join(","));
        Err(Error::Unreachable(Unreachable::new(Reason::Unavailable, &why)))
    };
    future::or(call, closed).await
}

/// Whether a paused or hanging process listens at `address`. The kernel accepts connections for such a process, but
/// only a running one closes them when the client does.
async fn hangs(address: String) -> bool {
    let Some(Ok(stream)) = within(Timer::after(GRACE_MAX), open_stream(&address)).await else {
        return false;
    };
    stream.socket.shutdown_write().is_ok()
        && within(Timer::after(GRACE_MAX), stream.receive(&mut [0])).await.is_none()
}

/// Connects to the first address of `server` that accepts. Otherwise returns the last error.
async fn open_stream(server: &str) -> io::Result<Stream> {
    let mut opened = Err(io::ErrorKind::NotFound.into());
    for address in async_net::resolve(server).await? {
        opened = Stream::connect(address).await;
        if opened.is_ok() {
            break;
        }
    }
    opened
}

/// See [`ClusterReport::clock`].
async fn clock(client: &Client) -> Option<RangeInclusive<i64>> {
    let ms = |time: SystemTime| time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64);
    let (asked, client) = (runtime::wall_clock(), client.with_consistency(Consistency::Linearizable));
    let now = ms(internal::records(&client, &[RESERVED.into()], false).await.ok()?.now);
    Some(now - ms(runtime::wall_clock())..=now - ms(asked))
}
