//! Finds what is wrong with a sharded cluster, and how to repair it. `quorate status` and all commands share this code.

use quorate_protocol::reason::Reason;
use quorate_protocol::shard::{Map, ShardId};

use super::fitness::{clocks_differ, wrong_address_warning};
use super::{ClusterReport, Survey};
use crate::model::error::{Error, ErrorKind, Explained};

/// What can be wrong, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FlawKind {
    /// An address leads to a cluster with other data.
    Foreign,
    /// Shards of the same data serve without knowing each other, as a copy and its original do.
    Apart,
    /// Two shards of the map own a slot.
    TwoOwners,
    /// A cluster serves, although another has its place.
    Replaced,
    /// A shard was restored, although it runs.
    Copy,
    /// A shard does not answer, or has no leader.
    NotReached,
    /// A restored shard waits for its repair.
    Restored,
    /// No shard owns a slot.
    Unowned,
    /// A shard is in the map, and has not joined.
    NotAdded,
    /// A shard lacks the newest users.
    Users,
    /// A shard answers, but not at the addresses that it advertises.
    Advertised,
    /// Two shards have different times.
    Clocks,
    /// A shard does not know where another is.
    Addresses,
    /// A replaced cluster runs, and serves nothing.
    Retired,
}

impl FlawKind {
    /// The name of this kind of flaw in machine-readable output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Foreign => "foreign",
            Self::Apart => "apart",
            Self::TwoOwners => "two-owners",
            Self::Replaced => "replaced",
            Self::Copy => "copy",
            Self::Restored => "restored",
            Self::NotReached => "not-reached",
            Self::Unowned => "unowned",
            Self::NotAdded => "not-added",
            Self::Users => "users",
            Self::Advertised => "advertised",
            Self::Clocks => "clocks",
            Self::Addresses => "addresses",
            Self::Retired => "retired",
        }
    }
}

/// One problem of a sharded cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flaw {
    /// What is wrong, for programs.
    pub kind: FlawKind,
    /// The shard that has the flaw.
    pub shard: Option<ShardId>,
    /// The addresses of the cluster that has the flaw.
    pub servers: Vec<String>,
    /// What is wrong and what to do, for people.
    pub text: String,
    /// The command that repairs the flaw, if one command is enough.
    pub command: Option<String>,
    /// The error with which the shard has answered, or failed to.
    cause: Option<Error>,
}

impl Flaw {
    fn new(kind: FlawKind, about: Option<&ClusterReport>, text: String) -> Self {
        let (shard, servers) =
            (about.map(ClusterReport::shard), about.map(ClusterReport::addresses).unwrap_or_default());
        Self { kind, shard, servers, text, command: None, cause: None }
    }

    fn mended_by(self, command: String) -> Self {
        Self { text: format!("{}: run `{command}`", self.text), command: Some(command), ..self }
    }
}

impl From<Flaw> for Error {
    fn from(flaw: Flaw) -> Self {
        let explained = match flaw.cause {
            Some(cause) => Explained::quoting(cause, flaw.text),
            None => Explained::new(ErrorKind::Refused, Reason::Other, flaw.text),
        };
        Explained { shard: flaw.shard, ..explained }.into()
    }
}

impl Survey {
    /// Returns all flaws of the shards, the worst first.
    pub fn flaws(&self) -> Vec<Flaw> {
        // A map that was merged from unrelated clusters is meaningless, so no further flaws are derived from it.
        if let Some(flaw) = self.other_origin().or_else(|| self.find_disconnected_shards()) {
            return vec![flaw];
        }
        let Some(map) = &self.map else { return Vec::new() };
        let mut flaws: Vec<_> = self.seen.iter().filter_map(|cluster| self.flaw_of(cluster, map)).collect();
        flaws.extend(self.shards().filter_map(|(shard, _)| self.not_reached(shard)));
        flaws.extend(self.find_slots_owned_twice());
        flaws.extend(self.members().filter_map(|cluster| {
            Some(Flaw::new(FlawKind::Advertised, Some(cluster), wrong_address_warning(cluster)?))
        }));
        flaws.extend(self.wrong_clocks());
        let unowned = self.unowned();
        if !unowned.is_empty() {
            let text = format!(
                "no shard owns the slots {unowned}: restore the shard that owned them last, or start an empty one, and \
                 run `quorate shards repair` with its address"
            );
            flaws.push(Flaw::new(FlawKind::Unowned, None, text));
        }
        flaws.sort_by_key(|flaw| flaw.kind);
        flaws
    }

    /// Fails with the worst flaw that `matters`.
    pub fn check(&self, matters: impl Fn(&Flaw) -> bool) -> Result<(), Error> {
        self.flaws().into_iter().find(matters).map_or(Ok(()), |flaw| Err(flaw.into()))
    }

    fn other_origin(&self) -> Option<Flaw> {
        let origin = |cluster: &ClusterReport| match cluster.state() {
            Some(state) => Some(state.map.origin()),
            None => (self.map.is_none() && cluster.shard() == 1 && !cluster.is_argument)
                .then_some(cluster.report.cluster),
        };
        let mut known = self.seen.iter().filter(|cluster| origin(cluster).is_some());
        let one = known.next()?;
        let other = known.find(|cluster| origin(cluster) != origin(one))?;
        let text = format!(
            "{} and {} belong to different clusters: check the addresses",
            one.address(),
            other.address()
        );
        Some(Flaw::new(FlawKind::Foreign, None, text))
    }

    /// Finds two serving clusters that no chain of maps connects. Also finds a cluster that counts as replaced although
    /// no shard in its own map confirms that.
    fn find_disconnected_shards(&self) -> Option<Flaw> {
        let (mut joined, mut others) =
            (Vec::new(), Vec::from_iter(self.seen.iter().filter(|cluster| cluster.serves())));
        let is_linked = |one: &ClusterReport, other: &ClusterReport| one.names(other) || other.names(one);
        while let Some(at) = others.iter().position(|cluster| {
            joined.is_empty() || joined.iter().any(|by: &&ClusterReport| is_linked(by, cluster))
        }) {
            joined.push(others.remove(at));
        }
        let has_witness = |cluster: &ClusterReport| {
            self.seen.iter().any(|by| cluster.names(by) && by.serves() && !by.names(cluster))
        };
        let other =
            others.first().copied().or_else(|| self.usurpers().find(|cluster| !has_witness(cluster)))?;
        let one = joined.iter().find(|cluster| !other.names(cluster)).or(joined.first())?;
        let text = format!(
            "shard {} at {} and shard {} at {} serve the same data as different clusters. If one belongs to a copy, \
             leave its addresses out. If it was replaced, stop it. If a repair has missed it, stop the shards of that \
             repair, restore each again to the same moment, and run `quorate shards repair` with an address of each shard",
            one.shard(),
            one.address(),
            other.shard(),
            other.address()
        );
        Some(Flaw::new(FlawKind::Apart, None, text))
    }

    /// Returns the worst flaw of one cluster.
    fn flaw_of(&self, cluster: &ClusterReport, map: &Map) -> Option<Flaw> {
        let shard = cluster.shard();
        let address = cluster.address();
        let is_member = self.is_member(cluster);
        let flaw = |kind, text| Flaw::new(kind, Some(cluster), text);
        let mended = |kind, text| flaw(kind, text).mended_by(self.command("repair"));
        let newest = self.newest_users();
        let newer = newest
            .filter(|(_, newest)| cluster.users.as_ref().is_ok_and(|users| users.records != newest.records));
        Some(match cluster.state() {
            _ if is_member && cluster.doubt().is_some() => return None,
            None if is_member => flaw(FlawKind::NotAdded, format!("shard {shard} was only partly added"))
                .mended_by(self.command(&format!("add {address}"))),
            None if shard == 1 && !cluster.is_argument => flaw(
                FlawKind::Foreign,
                format!("{address} and the shards belong to different clusters: check the addresses"),
            ),
            None => return None,
            Some(state) if state.is_restored => match self.member(shard).filter(|_| !is_member) {
                Some(original) => flaw(FlawKind::Copy, still_runs_message(original, cluster)),
                None => {
                    mended(FlawKind::Restored, format!("shard {shard}: it was restored, and serves nothing"))
                }
            },
            Some(_) if self.is_replaced(cluster) && cluster.serves() => mended(
                FlawKind::Replaced,
                format!("shard {shard} was replaced, but still serves at {address}"),
            ),
            Some(_) if self.is_replaced(cluster) && !cluster.named.is_empty() => flaw(
                FlawKind::Retired,
                format!("another cluster has replaced shard {shard} at {address}: stop it, and leave it out"),
            ),
            Some(_) if !is_member => return None,
            Some(state) => match newer {
                Some((newer, _)) => mended(
                    FlawKind::Users,
                    format!("shard {shard} has different users from shard {}", newer.shard()),
                ),
                None if shard_locations(&state.map).eq(shard_locations(map)) => return None,
                None => mended(
                    FlawKind::Addresses,
                    format!("shard {shard} has an old list of the shards' addresses"),
                ),
            },
        })
    }

    fn not_reached(&self, shard: ShardId) -> Option<Flaw> {
        let (seen, repair) = (self.cluster_of_shard(shard), self.command("repair HOST:PORT"));
        let error = match seen {
            Some(cluster) => Some(cluster.doubt()?),
            None => self.silence(shard),
        };
        let text = match error {
            Some(error) if seen.is_some() => format!("shard {shard}: {error}; start its nodes that are down"),
            Some(error @ Error::Refused(_)) if error.kind() == ErrorKind::Refused => format!(
                "shard {shard}: {error}; if its users differ, run `{}` with a token that all shards know. If \
                 there is none, back that shard up, stop it, and restore it with --without-users",
                self.command("repair")
            ),
            Some(error) => format!(
                "shard {shard}: {error}; start its nodes. If they have moved, run `{repair}` with a new address. If \
                 they are lost, run it with the address of a restored backup, or of an empty cluster with --shard {shard} --stand-in"
            ),
            None => format!(
                "shard {shard} is not among these addresses, and a restored shard cannot find the others: run `{repair}` \
                 with an address of shard {shard}. For a copy of the cluster, restore that shard, too"
            ),
        };
        let servers = self
            .map
            .as_ref()?
            .location(shard)
            .filter(|_| error.is_some())
            .map(|location| location.addresses.clone());
        Some(Flaw {
            shard: Some(shard),
            servers: servers.unwrap_or_default(),
            cause: error.cloned(),
            ..Flaw::new(FlawKind::NotReached, None, text)
        })
    }

    /// The shard whose time is nearest to that of this machine counts as right.
    fn wrong_clocks(&self) -> impl Iterator<Item = Flaw> {
        let right =
            self.members().min_by_key(|cluster| cluster.clock.as_ref().map_or(i64::MAX, |ms| ms.end().abs()));
        self.members().filter_map(move |cluster| {
            Some(Flaw::new(FlawKind::Clocks, Some(cluster), clocks_differ(right?, cluster)?))
        })
    }

    fn find_slots_owned_twice(&self) -> Vec<Flaw> {
        let sure = self.members().filter(|cluster| cluster.doubt().is_none());
        let owners: Vec<_> = sure.filter_map(|cluster| Some((cluster, &cluster.running()?.owned))).collect();
        let pairs = owners
            .iter()
            .enumerate()
            .flat_map(|(at, other)| owners[..at].iter().map(move |one| (one, other)));
        pairs
            .filter_map(|((one, slots), (other, others))| {
                let both = Some(slots.common(others)).filter(|both| !both.is_empty())?;
                let text = format!(
                    "shards {} and {} both own the slots {both}: back up both, stop them, restore them, and run \
                     `quorate shards repair` with their new addresses. The later owner keeps these slots",
                    one.shard(),
                    other.shard()
                );
                Some(Flaw::new(FlawKind::TwoOwners, Some(other), text))
            })
            .collect()
    }

    /// A command of `quorate shards` that sees the same shards as this survey.
    pub fn command(&self, words: &str) -> String {
        let is_copy = |cluster: &ClusterReport| {
            cluster.is_restored() && !self.is_member(cluster) && self.member(cluster.shard()).is_some()
        };
        let belongs = |cluster: &&ClusterReport| {
            self.is_member(cluster) || cluster.state().is_some() && !is_copy(cluster)
        };
        let servers: Vec<_> = self.seen.iter().filter(belongs).map(ClusterReport::address).collect();
        format!("quorate --servers {} shards {words}", servers.join(","))
    }
}

fn shard_locations(map: &Map) -> impl Iterator<Item = impl PartialEq> {
    map.shards().map(|(shard, location)| (shard, location.cluster, &location.addresses))
}

pub(super) fn still_runs_message(original: &ClusterReport, other: &ClusterReport) -> String {
    format!(
        "shard {} still runs at {}: stop its nodes before the cluster at {} replaces it, or leave that address out. \
         Replacing it loses its writes since the backup: to get only some keys back, use `quorate-server export \
         --before` with a moment at which they were right",
        original.shard(),
        original.report.addresses.join(","),
        other.address()
    )
}
