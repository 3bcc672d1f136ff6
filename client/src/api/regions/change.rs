//! [`Change`]: finds all clusters that a change of the regions concerns, and plans it. Only [`Change::make`] writes.

use std::fmt::Display;
use std::time::{Duration, Instant};

use futures_lite::future::zip;
use quorate_protocol::ClusterId;
use quorate_protocol::handshake::HelloRefusal::{TooManyConnections, WrongRole};
use quorate_protocol::region::{Conditions, Occupant, Position, Region, Report, Roster, Step, Survey};

use super::network::Clients;
use super::{Regions, no_region};
use crate::api::shards::{Depth, survey};
use crate::cluster::link::{ConnectError, ask_for_welcome};
use crate::regions::{
    self, ClusterIndex, Named, Plan, explained, if_moved, merged, not_removed, refuse, room, seat_of, state,
};
use crate::runtime::{self, Timer};
use crate::shards::join_all;
use crate::{Client, Error, ErrorKind, Reason};

/// How long tombstones stay after all regions have them, unless [`Regions::keep_tombstones`] is called.
const KEEP: Duration = Duration::from_secs(600);

/// For how long a forced removal listens for the changes of a region that has not answered. A replicator sends a page
/// at least every two seconds.
const LISTENING: Duration = Duration::from_secs(3);

/// A plan that no cluster has objected to.
#[derive(Debug)]
pub struct Change<'a> {
    /// What is to happen.
    pub plan: Plan,
    regions: &'a Regions,
    network: Clients,
}

/// A cluster that has answered.
#[derive(Clone)]
struct ReachedCluster {
    client: Client,
    report: Report,
    conditions: Conditions,
}

impl<'a> Change<'a> {
    /// Plans [`Regions::add`].
    pub async fn to_add(
        regions: &'a Regions,
        mut clusters: Vec<Named>,
        prefix: Option<&[u8]>,
    ) -> Result<Self, Error> {
        let met = join_all(clusters.iter().map(|cluster| regions.meet_named(cluster)).collect()).await;
        let mut met = met.into_iter().collect::<Result<Vec<_>, _>>()?;
        let homes = meet_all(&regions.home).await?;
        let known = regions.meet_the_rest(&homes, &mut clusters, &mut met).await?;
        let keep_ms = regions.keep.unwrap_or(KEEP).as_millis().try_into().unwrap_or(u64::MAX);
        match (&known, prefix) {
            (Some(known), _) if regions.keep.is_some() && known.keep_ms != keep_ms => {
                let keep = Duration::from_millis(known.keep_ms);
                return refuse(format!(
                    "the regions keep their tombstones for {keep:?}, and that cannot change"
                ));
            }
            (None, Some(prefix)) => put_founder_first(&mut clusters, &mut met, prefix).await,
            _ => {}
        }
        let reports: Vec<_> = met.iter().map(|cluster| cluster.report.clone()).collect();
        let empty = prefix.map(|prefix| Roster::new(runtime::random(), prefix.into(), keep_ms));
        let mut plan = Plan::to_add(&clusters, &reports, empty)?;
        // Unless they are given, new regions take the conditions of the present ones.
        let present = met
            .iter()
            .map(|cluster| cluster.conditions)
            .find(|conditions| *conditions != Conditions::default());
        for (at, cluster) in met.iter().enumerate() {
            let wanted = regions.conditions.or(present.filter(|_| plan.copying.contains(&at)));
            plan.steps.extend(
                wanted
                    .filter(|wanted| *wanted != cluster.conditions)
                    .map(|wanted| (at, Step::SetConditions(wanted))),
            );
        }
        if !homes.iter().any(|home| reports.iter().any(|report| report.cluster == home.report.cluster)) {
            return refuse(
                "the cluster of --servers would not be among the regions: name it, too, or give --servers one of them",
            );
        }
        let network = Clients::new(met.iter().map(|cluster| cluster.client.clone()).collect());
        plan.check(&network).await?;
        room::check(
            &network,
            &plan,
            &reports,
            known.as_ref().map(|roster| &roster.prefix[..]).or(prefix).unwrap_or_default(),
        )
        .await?;
        Ok(Self { plan, regions, network })
    }

    /// Plans [`Regions::remove`].
    pub async fn to_remove(regions: &'a Regions, name: &str, is_forced: bool) -> Result<Self, Error> {
        let homes = meet_all(&regions.home).await?;
        merged(homes.iter().map(|home| &home.report))?.ok_or_else(no_region)?;
        let mut knowing: Vec<_> = (homes.iter())
            .filter_map(|met| {
                state(&met.report).and_then(|state| Some((seat_of(&state.roster, name)?, state, met)))
            })
            .collect();
        knowing.sort_by_key(|(leaving, state, _)| (state.own != *leaving, state.own.seat));
        let Some(&(leaving, home, ReachedCluster { client, .. })) = knowing.first() else {
            return refuse(format!(
                "there is no region {name:?} here: see 'quorate regions'; if its removal was interrupted, run this \
                 with its own --servers"
            ));
        };
        if knowing.iter().any(|(other, ..)| *other != leaving) {
            return refuse(format!(
                "--servers leads to an old and a new {name}: name the nodes of only one cluster"
            ));
        }
        let mut seats: Vec<_> = home.roster.regions().collect();
        seats.sort_by_key(|(occupant, _)| *occupant != home.own);
        let leaving = seats.iter().take_while(|(occupant, _)| *occupant != leaving).count();
        let clusters: Vec<_> =
            seats.iter().map(|(_, region)| (region.name.clone(), region.addresses.clone())).collect();
        // If this region has missed its removal, its addresses may lead to its successor.
        let mut network = Clients::new(vec![client.clone()]);
        for (_, region) in &seats[1..] {
            network.all.push(regions.client_of(region)?);
        }
        let began = runtime::now();
        let planned = regions::plan_removal(&network, &clusters, (leaving, is_forced));
        let nodes = if is_forced { &clusters[leaving].1[..] } else { &[] };
        let knocks: Vec<_> =
            nodes.chunks(1).map(|node| regions.sign_of_life(seats[leaving].1, node)).collect();
        let (plan, signs) = zip(planned, join_all(knocks)).await;
        let change = Self { plan: plan?, regions, network };
        if let Some(positions) = &change.plan.unanswered {
            if let Some(sign) = signs.into_iter().flatten().next() {
                return Err(not_removed(name, sign));
            }
            if change.has_sent_since(seats[leaving].0, began, positions).await {
                return refuse(format!(
                    "{name} does not answer, but still sends changes: {}; to give it up, stop its nodes first",
                    if_moved(name)
                ));
            }
        }
        Ok(change)
    }

    /// Whether a region has sent a page to any remaining one since `began`, when they were at `positions`. It runs
    /// then, wherever that is.
    async fn has_sent_since(
        &self,
        region: Occupant,
        began: Instant,
        positions: &[(ClusterIndex, Position)],
    ) -> bool {
        Timer::after(LISTENING.saturating_sub(runtime::elapsed(began))).await;
        let waited = runtime::elapsed(began);
        let has_received = async |(at, position)| {
            let report = regions::report(&self.network, at, regions::PATIENCE).await.ok()?;
            let peer = state(&report)?.peer(region)?;
            // An idle region's pages move only the lag, and those of a backlog only the position.
            let has_caught_up =
                peer.lag_ms(report.now).is_some_and(|lag| Duration::from_millis(lag) < waited);
            Some(has_caught_up || peer.merged > position)
        };
        join_all(positions.iter().copied().map(has_received).collect()).await.contains(&Some(true))
    }

    /// Carries out the plan.
    pub async fn make(&self) -> Result<(), Error> {
        self.plan.carry_out(&self.network, &|from, to, at| self.regions.tell(from, to, Ok(at))).await
    }
}

impl Regions {
    /// What a node sends back, if anything. The error of a whole region may be that of another node, which is down.
    async fn sign_of_life(&self, region: &Region, node: &[String]) -> Option<Error> {
        let client = self.client(&region.name, node, None).ok()?;
        let runs = |but: &dyn Display| Error::bad_request(format!("its node at {} runs, but {but}", node[0]));
        match ask_for_welcome(&node[0].as_str().into(), &client.handle.shared.settings, client.deadline).await
        {
            Ok(welcome) => (welcome.cluster_id?.0 == region.cluster).then(|| runs(&"no leader has answered")),
            Err(
                error @ (ConnectError::Tls(_) | ConnectError::Refused(WrongRole(_) | TooManyConnections)),
            ) => Some(runs(&format!("{error}; see --credentials"))),
            Err(_) => None,
        }
    }

    async fn meet_named(&self, (name, addresses): &Named) -> Result<ReachedCluster, Error> {
        let named = |error: Error| match error.reason() {
            Reason::Unavailable => error.of_region(name).advised("check the address, and that its nodes run"),
            _ => error.of_region(name),
        };
        let met = meet_all(&self.client(name, addresses, None)?).await.map_err(named)?;
        match <[ReachedCluster; 1]>::try_from(met) {
            Ok([only]) => Ok(only),
            Err(_) => refuse(format!("the addresses of {name} lead to different clusters")),
        }
    }

    /// Meets a region of the roster. One of `homes` needs no listed address, so that outdated ones can be replaced.
    async fn meet_listed(&self, region: &Region, homes: &[ReachedCluster]) -> Result<ReachedCluster, Error> {
        match homes.iter().find(|home| home.report.cluster == ClusterId(region.cluster)) {
            Some(home) => Ok(home.clone()),
            None => meet(self.client_of(region)?).await.map_err(|error| explained(&region.name, error)),
        }
    }

    /// Adds the present regions that were not named, and returns their roster. Each may know of further ones.
    async fn meet_the_rest(
        &self,
        homes: &[ReachedCluster],
        clusters: &mut Vec<Named>,
        met: &mut Vec<ReachedCluster>,
    ) -> Result<Option<Roster>, Error> {
        let mut rest = Vec::<(Occupant, Result<ReachedCluster, Error>)>::new();
        loop {
            let all = homes.iter().chain(&*met).chain(rest.iter().flat_map(|(.., meeting)| meeting));
            let Some(roster) = merged(all.map(|cluster| &cluster.report))? else { return Ok(None) };
            let unasked = roster.regions().find(|(seat, region)| {
                met.iter().all(|cluster| cluster.report.cluster.0 != region.cluster)
                    && rest.iter().all(|(listed_seat, ..)| listed_seat != seat)
            });
            let Some((seat, region)) = unasked else {
                // A region's own roster may have newer addresses than those at which it was met.
                for (seat, meeting) in rest {
                    if let Some((_, region)) = roster.regions().find(|(listed, _)| *listed == seat) {
                        clusters.push((region.name.clone(), region.addresses.clone()));
                        met.push(meeting?);
                    }
                }
                return Ok(Some(roster));
            };
            rest.push((seat, self.meet_listed(region, homes).await));
        }
    }
}

/// Only the first region may bring shared keys, and the order of the names must not matter. If a cluster fails here, it
/// fails the plan's check, too.
async fn put_founder_first(clusters: &mut [Named], met: &mut [ReachedCluster], prefix: &[u8]) {
    for at in 0..met.len() {
        let mut keys = met[at].client.scan(crate::prefix(prefix)).keys_only().items_per_page(1);
        if let Some(Ok(_)) = keys.next().await {
            clusters.swap(0, at);
            return met.swap(0, at);
        }
    }
}

/// Returns a client of each cluster that answers at the addresses of this one.
pub async fn clusters_at(client: &Client) -> Result<Vec<Client>, Error> {
    let seen = match client.handle.shared.settings.servers.len() {
        1 => Vec::new(),
        _ => match survey(client, Depth::Named).await {
            // The next request is refused, too, in words that are about regions.
            Err(error) if error.kind() == ErrorKind::Refused => Vec::new(),
            survey => survey?.seen,
        },
    };
    if seen.len() < 2 {
        return Ok(vec![client.clone()]);
    }
    Ok(seen.iter().map(|cluster| client.beside(cluster.addresses(), Some(cluster.report.cluster))).collect())
}

async fn meet(client: Client) -> Result<ReachedCluster, Error> {
    let Survey { report, conditions, .. } =
        regions::survey(&Clients::new(vec![client.clone()]), 0, client.deadline).await?;
    Ok(ReachedCluster { client, report, conditions })
}

async fn meet_all(client: &Client) -> Result<Vec<ReachedCluster>, Error> {
    let calls: Vec<_> = clusters_at(client).await?.into_iter().map(meet).collect();
    join_all(calls).await.into_iter().collect()
}
