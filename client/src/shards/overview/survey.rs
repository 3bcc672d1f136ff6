//! [`Survey`]: what all clusters have said, and the map that follows from it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quorate_protocol::shard::{Location, Map, Move, Report, ShardId, Slots, Standing, State};
use quorate_protocol::{ClusterId, Index};

use crate::model::error::{Error, ErrorKind};

/// The reports of all clusters that a command has asked, and the shard map that follows from them.
#[derive(Clone, Debug)]
pub struct Survey {
    /// Each cluster once, in the order of the shards.
    pub seen: Vec<ClusterReport>,
    /// The addresses that have not answered.
    pub silent: Vec<Silent>,
    /// The merged shard map of the clusters, with their present addresses; none if no cluster is a shard.
    pub map: Option<Map>,
}

/// A cluster that has answered.
#[derive(Clone, Debug)]
pub struct ClusterReport {
    /// The cluster's report about its shard.
    pub report: Report,
    /// The addresses that the operator has named and that lead to this cluster.
    pub named: Vec<String>,
    /// Whether an address in `named` is an argument of the command, and not only a server to connect to.
    pub is_argument: bool,
    /// The cluster's users. They are read linearizably, before the report.
    pub users: Result<Users, Error>,
    /// By how many milliseconds the cluster's clock may be ahead of this machine's; none if that is unknown.
    pub clock: Option<RangeInclusive<i64>>,
    /// Why the cluster cannot be reached at the addresses that it advertises.
    pub unreached: Option<Error>,
}

/// Addresses that have not answered.
#[derive(Clone, Debug)]
pub struct Silent {
    /// The addresses.
    pub addresses: Vec<String>,
    /// The cluster that a map expects there; none if the operator has named the address.
    pub cluster: Option<ClusterId>,
    /// The error with which the request to these addresses has failed.
    pub error: Error,
    /// Whether a process has one of the addresses, and hangs or lets no client in. Only a repair finds that out.
    pub listens: bool,
}

/// The users of one shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Users {
    /// The version of the list of users. It rises with each change, and is copied with the users.
    pub version: u64,
    /// The revision of the key that holds the version, if it exists.
    pub revision: Option<Index>,
    /// The keys of the users, with their values.
    pub records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl ClusterReport {
    /// A cluster of which only the report is known.
    pub fn new(report: Report) -> Self {
        Self {
            report,
            named: Vec::new(),
            is_argument: false,
            users: Err(Error::Deadline),
            clock: None,
            unreached: None,
        }
    }

    /// The shard number that the cluster has, or will have once it is added.
    pub fn shard(&self) -> ShardId {
        self.report.shard
    }

    /// The cluster's state as a shard; none until the cluster has joined.
    pub fn state(&self) -> Option<&State> {
        self.report.state.as_ref()
    }

    /// Whether the cluster was restored from a backup, and waits for a repair.
    pub fn is_restored(&self) -> bool {
        self.state().is_some_and(|state| state.is_restored)
    }

    /// The cluster's state as a shard, unless that state is from a backup.
    pub fn running(&self) -> Option<&State> {
        self.state().filter(|state| !state.is_restored)
    }

    /// Whether the cluster's own map lists it as a shard that is neither removed nor replaced.
    pub fn serves(&self) -> bool {
        self.names(self)
    }

    /// The error that shows that the cluster has no working leader, so that its report may be stale.
    pub fn doubt(&self) -> Option<&Error> {
        self.users.as_ref().err().filter(|error| error.kind() != ErrorKind::Refused)
    }

    /// An address for messages.
    pub fn address(&self) -> &str {
        self.named.iter().chain(&self.report.addresses).next().map_or("?", String::as_str)
    }

    /// All addresses that may lead to the cluster.
    pub fn addresses(&self) -> Vec<String> {
        let further = self.named.iter().filter(|address| !self.report.addresses.contains(address));
        self.report.addresses.iter().chain(further).cloned().collect()
    }

    /// Whether this cluster is a running shard whose map lists `other`.
    pub(super) fn names(&self, other: &Self) -> bool {
        self.running().is_some_and(|state| other.is_in(&state.map))
    }

    pub(crate) fn is_in(&self, map: &Map) -> bool {
        let location = map.location(self.shard());
        location.is_some_and(|location| {
            location.cluster == self.report.cluster && location.standing != Standing::Removed
        })
    }
}

impl Survey {
    /// Creates a survey from the clusters' answers, and merges their shard maps.
    pub fn new(mut seen: Vec<ClusterReport>, mut silent: Vec<Silent>) -> Self {
        seen.sort_by_key(|cluster| (cluster.shard(), cluster.report.cluster.0));
        silent.sort_by(|one, other| one.addresses.cmp(&other.addresses));
        let is_any_serving = seen.iter().any(ClusterReport::serves);
        let counts = |cluster: &&ClusterReport| {
            !is_any_serving
                || cluster.running().is_some() && seen.iter().any(|by| by.serves() && by.names(cluster))
        };
        let maps = seen.iter().filter(counts).filter_map(|cluster| Some(cluster.state()?.map.clone()));
        let mut map = maps.reduce(|mut map, other| {
            map.merge(&other);
            map
        });
        for cluster in seen.iter().filter(|cluster| cluster.doubt().is_none()) {
            if let Some(map) = map.as_mut().filter(|map| cluster.is_in(map))
                && let Some(known) = map.location(cluster.shard()).cloned()
                && known.addresses != cluster.report.addresses
            {
                let addresses = cluster.report.addresses.clone();
                map.locate(
                    cluster.shard(),
                    &Location { version: known.version.saturating_add(1), addresses, ..known },
                );
            }
        }
        Self { seen, silent, map }
    }

    /// The shards of the map that are not removed.
    pub fn shards(&self) -> impl Iterator<Item = (ShardId, &Location)> {
        self.map.iter().flat_map(Map::shards)
    }

    /// The clusters that the map lists as shards, and that have answered.
    pub fn members(&self) -> impl Iterator<Item = &ClusterReport> {
        self.seen.iter().filter(|cluster| self.is_member(cluster))
    }

    /// The cluster that is this shard, if it has answered.
    pub fn member(&self, shard: ShardId) -> Option<&ClusterReport> {
        self.members().find(|cluster| cluster.shard() == shard)
    }

    /// The cluster that the map lists as `shard`, or else another with that number, such as a restored or removed one.
    pub fn cluster_of_shard(&self, shard: ShardId) -> Option<&ClusterReport> {
        let fits = |cluster: &&ClusterReport| {
            cluster.shard() == shard && cluster.state().is_some() && !self.is_replaced(cluster)
        };
        self.member(shard).or_else(|| self.seen.iter().find(fits))
    }

    /// The cluster with this id, if it has answered.
    pub fn cluster(&self, id: ClusterId) -> Option<&ClusterReport> {
        self.seen.iter().find(|cluster| cluster.report.cluster == id)
    }

    /// Why the cluster of a shard has not answered; none if it was not asked.
    pub fn silence(&self, shard: ShardId) -> Option<&Error> {
        self.silent_as(shard).next().map(|silent| &silent.error)
    }

    pub(super) fn silent_as(&self, shard: ShardId) -> impl Iterator<Item = &Silent> {
        let cluster = self.map.as_ref().and_then(|map| map.location(shard)).map(|location| location.cluster);
        self.silent.iter().filter(move |silent| cluster.is_some() && silent.cluster == cluster)
    }

    /// The operator's addresses that have not answered, and that no cluster which has answered calls its own.
    pub fn unexplained(&self) -> impl Iterator<Item = &Silent> {
        let is_known = |address| {
            let placed =
                self.seen.iter().filter_map(|cluster| cluster.running()?.map.location(cluster.shard()));
            let reported = self.seen.iter().map(|cluster| &cluster.report.addresses);
            reported.chain(placed.map(|location| &location.addresses)).any(|all| all.contains(address))
        };
        self.silent
            .iter()
            .filter(move |silent| silent.cluster.is_none() && !silent.addresses.iter().any(is_known))
    }

    /// The lowest shard that has joined. Changes of users and new shards go through its log first.
    pub fn first(&self) -> Option<ShardId> {
        let has_not_joined = |cluster: &ClusterReport| cluster.state().is_none() && cluster.doubt().is_none();
        self.shards().map(|(shard, _)| shard).find(|shard| !self.member(*shard).is_some_and(has_not_joined))
    }

    /// The shard that has the newest users.
    pub fn newest_users(&self) -> Option<(&ClusterReport, &Users)> {
        newest_users(self.members())
    }

    /// Each open move once, although two shards report it.
    pub fn moves(&self) -> impl Iterator<Item = &Move> {
        let moves = self.members().filter_map(|cluster| cluster.report.moving());
        BTreeMap::from_iter(moves.map(|moving| ((moving.id.from, moving.id.number), moving))).into_values()
    }

    /// The slots that a shard owns. If it cannot tell, they are those that the map gives it.
    pub fn slots_of(&self, shard: ShardId) -> Slots {
        match self.cluster_of_shard(shard).filter(|cluster| cluster.doubt().is_none()) {
            Some(cluster) => cluster.state().map(|state| state.owned.clone()).unwrap_or_default(),
            None => self.map.as_ref().map(|map| map.slots_of(shard)).unwrap_or_default(),
        }
    }

    /// The slots that no shard owns. Moving slots do not count: the first client that needs them ends their move.
    pub fn unowned(&self) -> Slots {
        let all = self.map.as_ref().map(|_| Slots::all()).unwrap_or_default();
        let owned = self.shards().map(|(shard, _)| self.slots_of(shard));
        owned
            .chain(self.moves().map(|moving| moving.slots.clone()))
            .fold(all, |left, slots| left.without(&slots))
    }

    /// The clusters that still serve, although other clusters have replaced them in the map.
    pub fn usurpers(&self) -> impl Iterator<Item = &ClusterReport> {
        self.seen.iter().filter(|cluster| cluster.serves() && self.is_replaced(cluster))
    }

    /// The running clusters whose shard map is out of date, each with the map to send to it.
    pub fn news(&self) -> Vec<(&ClusterReport, Map)> {
        let news = |cluster: &ClusterReport| {
            let (mut own, map) = (cluster.running()?.map.clone(), self.map.as_ref()?);
            if self.is_member(cluster) {
                return (own != *map).then(|| map.clone());
            }
            // A shard that has slots ignores a map that calls it removed, and its replacement may be removed by now.
            let place = map.location(cluster.shard()).filter(|_| cluster.serves())?;
            let limit = if self.is_replaced(cluster) { Standing::Leaving } else { Standing::Removed };
            own.locate(cluster.shard(), &Location { standing: place.standing.min(limit), ..place.clone() });
            Some(own)
        };
        self.seen
            .iter()
            .filter(|cluster| cluster.doubt().is_none())
            .filter_map(|cluster| Some((cluster, news(cluster)?)))
            .collect()
    }

    pub(super) fn is_member(&self, cluster: &ClusterReport) -> bool {
        self.map.as_ref().is_some_and(|map| cluster.is_in(map))
    }

    pub(super) fn is_replaced(&self, cluster: &ClusterReport) -> bool {
        cluster.running().is_some()
            && self.map.as_ref().is_some_and(|map| !map.names(cluster.shard(), cluster.report.cluster))
    }
}

/// Returns the cluster with the newest users. On equal versions the lowest shard wins: they come from release 0.1.2 or
/// from an interrupted command, and both change the lowest shard first.
pub(super) fn newest_users<'a>(
    of: impl Iterator<Item = &'a ClusterReport>,
) -> Option<(&'a ClusterReport, &'a Users)> {
    let known = of.filter_map(|cluster| Some((cluster, cluster.users.as_ref().ok()?, cluster.state()?)));
    let newest = known.max_by_key(|(cluster, users, state)| {
        // A restore may have left the users out, and must not open the cluster.
        let counts = cluster.serves() || !users.records.is_empty();
        let is_blank = !cluster.serves() && state.owned.is_empty();
        (counts, users.version, cluster.serves(), !is_blank, Reverse(cluster.shard()))
    });
    newest.map(|(cluster, users, _)| (cluster, users))
}
