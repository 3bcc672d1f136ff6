//! [`Plan`]: a change of the regions, and how one is made for adding regions. [`removal`](super::removal) makes the
//! other. All of it is pure.

use std::time::Duration;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::region::{Occupant, Position, REGIONS_MAX, Report, Roster, Stage, State, Step};

use super::{ClusterIndex, if_replaced};
use crate::model::error::Error;

/// The name and the addresses of the cluster at one index.
pub type Named = (String, Vec<String>);

/// A change of the regions, with its parts in the order in which they happen.
#[derive(Debug, Default)]
pub struct Plan {
    /// All clusters that take part in the change, by their indexes.
    pub clusters: Vec<Named>,
    /// How a region that leaves gets its last writes to the others.
    pub drain: Option<Drain>,
    /// The writes that are given up if the leaving region cannot send them.
    pub loss: Option<Loss>,
    /// If the writes in `loss` are given up because the leaving region has not answered: each remaining region, and the
    /// last change of the leaving one that it had merged.
    pub(crate) unanswered: Option<Vec<(ClusterIndex, Position)>>,
    /// The steps that change the rosters.
    pub steps: Vec<(ClusterIndex, Step)>,
    /// The regions that copy from all others.
    pub copying: Vec<ClusterIndex>,
}

/// The transfer of a leaving region's last writes to the remaining regions.
#[derive(Debug)]
pub struct Drain {
    /// The region that leaves.
    pub from: ClusterIndex,
    /// The remaining regions that answer. They pass the last writes and the new membership on to those that do not.
    pub to: Vec<ClusterIndex>,
    /// The region that leaves, as the others know it.
    pub(super) occupant: Occupant,
    /// The position of the leaving region's last change when the plan was made.
    pub(super) last: Position,
}

/// The writes that a region has not sent before its removal.
#[derive(Clone, Copy, Debug)]
pub struct Loss {
    /// The time up to which a remaining region has all changes of the removed one, by the remaining region's clock;
    /// none if no region ever caught up.
    pub since: Option<Timestamp>,
    /// How long ago `since` was.
    pub within: Option<Duration>,
}

impl Plan {
    /// See [`add`](super::add). `reports` has the report of each cluster, in the order of `clusters`.
    pub(crate) fn to_add(
        clusters: &[Named],
        reports: &[Report],
        empty: Option<Roster>,
    ) -> Result<Self, Error> {
        let known = merged(reports.iter())?;
        // If there are no regions yet, the first cluster founds them. It has nothing to copy.
        let founder = known.is_none().then_some(0);
        let mut roster = roster_to_extend(known, empty)?;
        let occupants = assign_seats(&mut roster, clusters, reports)?;

        let mut plan = Self { clusters: clusters.into(), ..Self::default() };
        for (at, (occupant, report)) in occupants.iter().zip(reports).enumerate() {
            let is_first = founder == Some(at);
            plan.steps.push((at, Step::Join { roster: roster.clone(), own: occupant.seat, is_first }));
            // A region that is still copying was left so by an interrupted command.
            if state(report).map_or(!is_first, |state| state.stage == Stage::Copying) {
                plan.copying.push(at);
            }
        }
        // Existing regions come first: all must keep tombstones for a new region before it can get a page (R38).
        plan.steps.sort_by_key(|(at, _)| state(&reports[*at]).is_none());
        Ok(plan)
    }

    /// The name of the cluster at an index.
    pub fn name(&self, at: ClusterIndex) -> &str {
        &self.clusters[at].0
    }
}

/// Returns the roster of the existing regions, or else the empty one that the operator has described.
fn roster_to_extend(known: Option<Roster>, empty: Option<Roster>) -> Result<Roster, Error> {
    match (known, empty) {
        (Some(known), Some(asked)) if known.prefix != asked.prefix => {
            let prefix = String::from_utf8_lossy(&known.prefix);
            refuse(format!("the regions share {prefix:?}, and that cannot change"))
        }
        (Some(roster), _) | (None, Some(roster)) => Ok(roster),
        (None, None) => refuse("none of these is a region yet: say with --prefix which keys they share"),
    }
}

/// Gives each cluster a seat in `roster`, unless it has one. Returns the occupants in the order of the clusters.
fn assign_seats(roster: &mut Roster, clusters: &[Named], reports: &[Report]) -> Result<Vec<Occupant>, Error> {
    // The clusters include all regions. So if one is missing, its addresses lead to another cluster by now.
    let has_answered = |cluster| reports.iter().any(|report| report.cluster.0 == cluster);
    if let Some((_, absent)) = roster.regions().find(|(_, region)| !has_answered(region.cluster)) {
        return refuse(if_replaced(&absent.name));
    }
    let mut occupants = Vec::new();
    for (at, ((name, addresses), report)) in clusters.iter().zip(reports).enumerate() {
        if let Some((_, region)) = roster.find(report.cluster)
            && region.name != *name
        {
            return refuse(format!("the addresses of {name} lead to region {}", region.name));
        }
        let Some(occupant) = roster.add(report.cluster, name, addresses) else {
            return refuse(format!("there can be at most {REGIONS_MAX} regions: remove one first"));
        };
        if is_half_removed(report, occupant, reports) {
            return refuse(format!(
                "{name} is being removed: complete that with 'quorate --servers {} regions remove {name}'",
                addresses.join(",")
            ));
        }
        if clusters[..at].iter().any(|(other, _)| other == name) {
            return refuse(format!("{name} is named twice, or another cluster has that name already"));
        }
        occupants.push(occupant);
    }
    if !roster.is_valid() {
        return refuse(
            "a name needs 1 to 64 letters, digits, '-', '_' or '.', a region 1 to 15 addresses, and the prefix at \
             most 256 bytes",
        );
    }
    Ok(occupants)
}

/// Whether a cluster and the others disagree about its removal. `occupant` is what the merged roster makes of it.
fn is_half_removed(report: &Report, occupant: Occupant, all: &[Report]) -> bool {
    match state(report) {
        Some(state) => state.stage == Stage::Closed || state.own != occupant,
        // It is no region, but others have merged its changes. If it joined again, its positions would begin at 1, and the
        // others would skip as many as they have merged.
        None => all.iter().filter_map(|other| state(other)?.peer(occupant)).any(|peer| peer.merged > 0),
    }
}

/// The region state in a report; none if the cluster is no region, or knows that it has left.
pub(crate) fn state(report: &Report) -> Option<&State> {
    report.state.as_ref().filter(|state| state.stage != Stage::Left)
}

/// The newest roster that follows from some reports; none if they are not of regions.
pub(crate) fn merged<'a>(reports: impl Iterator<Item = &'a Report>) -> Result<Option<Roster>, Error> {
    let mut all: Option<Roster> = None;
    for State { roster, .. } in reports.filter_map(state) {
        let all = all.get_or_insert_with(|| roster.clone());
        if all.id != roster.id {
            return refuse("some of these clusters share their keys with other regions already");
        }
        all.merge(roster);
    }
    Ok(all)
}

pub(crate) fn seat_of(roster: &Roster, name: &str) -> Option<Occupant> {
    roster.regions().find(|(_, region)| region.name == name).map(|(occupant, _)| occupant)
}

pub(crate) fn refuse<T>(why: impl std::fmt::Display) -> Result<T, Error> {
    Err(Error::bad_request(why))
}
