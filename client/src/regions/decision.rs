//! Decides from the reports of all clusters how regions are added or removed, or refuses. All of it is pure.

use std::time::Duration;

use quorate_protocol::extension::Timestamp;
use quorate_protocol::health::ProblemKind;
use quorate_protocol::reason::Reason;
use quorate_protocol::region::{Occupant, Position, REGIONS_MAX, Report, Roster, Stage, State, Step, Survey};

use super::ClusterIndex;
use crate::model::error::{Error, ErrorKind};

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
    /// Whether the writes in `loss` are given up because the leaving region has not answered.
    pub(crate) is_unanswered: bool,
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
    pub(super) own: Occupant,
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
    /// See [`add`](super::add).
    pub(crate) fn to_add(
        clusters: &[Named],
        reports: &[Report],
        empty: Option<Roster>,
    ) -> Result<Self, Error> {
        let (mut roster, is_new) = match (merged(reports.iter())?, empty) {
            (Some(known), Some(asked)) if known.prefix != asked.prefix => {
                let prefix = String::from_utf8_lossy(&known.prefix);
                return refuse(format!("the regions share {prefix:?}, and that cannot change"));
            }
            (Some(known), _) => (known, false),
            (None, Some(empty)) => (empty, true),
            (None, None) => {
                return refuse("none of these is a region yet: say with --prefix which keys they share");
            }
        };
        let mut seats: Vec<_> =
            assign_member_slots(&mut roster, clusters, reports)?.into_iter().enumerate().collect();
        // Existing regions come first: all must keep tombstones for a new region before it can get a page (R38).
        seats.sort_by_key(|(at, _)| state(&reports[*at]).is_none());
        let is_first = |at| is_new && at == 0;
        let join = |(at, own): (ClusterIndex, Occupant)| {
            (at, Step::Join { roster: roster.clone(), own: own.seat, is_first: is_first(at) })
        };
        let copies = |at: &ClusterIndex| {
            state(&reports[*at]).map_or(!is_first(*at), |state| state.stage == Stage::Copying)
        };
        Ok(Self {
            clusters: clusters.into(),
            steps: seats.into_iter().map(join).collect(),
            copying: (0..clusters.len()).filter(copies).collect(),
            ..Self::default()
        })
    }

    /// See [`remove`](super::remove).
    pub(crate) fn to_remove(
        clusters: &[Named],
        surveys: Vec<Result<Survey, Error>>,
        (leaving, is_forced): (ClusterIndex, bool),
    ) -> Result<Self, Error> {
        let (name, mut plan) = (&clusters[leaving].0, Self { clusters: clusters.into(), ..Self::default() });
        let mut reports: Vec<_> =
            surveys.iter().map(|survey| survey.clone().map(|answer| answer.report)).collect();
        let is_earlier_copy = |at: &ClusterIndex| {
            surveys[*at]
                .iter()
                .flat_map(|survey| &survey.problems)
                .any(|problem| problem.kind == ProblemKind::RegionEarlierCopy)
        };
        // Old addresses may lead to another region, or to a cluster that shares keys with others by now.
        let id = reports.iter().flatten().find_map(state).map(|state| state.roster.id);
        for ((name, _), report) in clusters.iter().zip(&mut reports) {
            let is_other = |state: &mut State| {
                Some(state.roster.id) != id || seat_of(&state.roster, name) != Some(state.own)
            };
            report.iter_mut().for_each(|report| _ = report.state.take_if(is_other));
        }
        let Some(mut roster) = merged(reports.iter().flatten())? else {
            return reports.into_iter().try_for_each(|report| report.map(drop)).map(|()| plan);
        };
        let state_at = |at: ClusterIndex| reports[at].as_ref().ok().and_then(state);
        let others: Vec<_> =
            (0..clusters.len()).filter(|at| *at != leaving && state_at(*at).is_some()).collect();
        let copies = |at: &ClusterIndex| state_at(*at).is_some_and(|state| state.stage == Stage::Copying);
        // A region that has missed its removal may have the name of its successor, which must stay.
        if let Some(own) =
            seat_of(&roster, name).filter(|own| state_at(leaving).is_none_or(|state| state.own == *own))
        {
            let has_seat =
                |report: &Report| roster.find(report.cluster).is_some_and(|(occupant, _)| occupant == own);
            match (&reports[leaving], state_at(leaving)) {
                _ if others.is_empty() && roster.regions().count() > 1 => {
                    return refuse(
                        "no other region can be reached: remove those that are gone for good first",
                    );
                }
                (_, Some(_)) if is_forced && is_earlier_copy(&leaving) => {
                    plan.loss = Some(Loss::of(own, &reports))
                }
                (_, Some(_)) if !copies(&leaving) && !others.is_empty() && others.iter().all(copies) => {
                    let new = &clusters[others[0]].0;
                    return refuse(format!(
                        "{new} is still being added: complete that, or remove {new} first"
                    ));
                }
                (_, Some(state)) => {
                    if let Some(at) = [leaving].iter().chain(&others).copied().find(is_earlier_copy) {
                        let name = plan.name(at);
                        return refuse(format!(
                            "the data of {name} is an earlier copy: remove {name} with --force"
                        ));
                    }
                    plan.drain = Some(Drain { from: leaving, to: others.clone(), own, last: state.last })
                }
                // The leaving cluster has never joined, and so has no writes.
                (Ok(report), _) if has_seat(report) && Loss::of(own, &reports).within.is_none() => {}
                (Err(error), _) if !is_forced || error.kind() == ErrorKind::Refused => {
                    return Err(not_removed(name, error.clone()));
                }
                (report, _) => {
                    (plan.loss, plan.is_unanswered) = (Some(Loss::of(own, &reports)), report.is_err())
                }
            }
            roster.remove(own);
        }
        // The leaving region is told last. So the other regions have freed its member slot before it can be added
        // again.
        let told = others.into_iter().chain(state_at(leaving).map(|_| leaving));
        Ok(Self { steps: told.map(|at| (at, Step::Learn(roster.clone()))).collect(), ..plan })
    }

    /// The name of the cluster at an index.
    pub fn name(&self, at: ClusterIndex) -> &str {
        &self.clusters[at].0
    }
}

impl Loss {
    fn of(region: Occupant, reports: &[Result<Report, Error>]) -> Self {
        let lag = |report: &Report| {
            let since = state(report)?.peer(region)?.caught_up_at?;
            Some((Duration::from_millis(report.now.checked_sub(since)?), since))
        };
        let (within, since) = reports.iter().flatten().filter_map(lag).min().unzip();
        Self { since, within }
    }
}

/// Gives each cluster a member slot in `roster`, unless it has one.
fn assign_member_slots(
    roster: &mut Roster,
    clusters: &[Named],
    reports: &[Report],
) -> Result<Vec<Occupant>, Error> {
    let is_present = |cluster| reports.iter().any(|report| report.cluster.0 == cluster);
    if let Some((_, absent)) = roster.regions().find(|(_, region)| !is_present(region.cluster)) {
        let name = &absent.name;
        return refuse(format!(
            "another cluster is in the place of {name}: run 'quorate regions remove {name}'"
        ));
    }
    let mut seats = Vec::new();
    for (at, ((name, addresses), report)) in clusters.iter().zip(reports).enumerate() {
        if let Some((_, region)) = roster.find(report.cluster).filter(|(_, region)| region.name != *name) {
            return refuse(format!("the addresses of {name} lead to region {}", region.name));
        }
        let Some(own) = roster.add(report.cluster, name, addresses) else {
            return refuse(format!("there can be at most {REGIONS_MAX} regions: remove one first"));
        };
        // A cluster that has left must not get its old member slot again, as other regions still store positions for
        // it.
        let mut peers = reports.iter().filter_map(|other| state(other)?.peer(own));
        let has_left = state(report).is_none() && peers.any(|peer| peer.merged > 0);
        if has_left || state(report).is_some_and(|state| state.stage == Stage::Closed || state.own != own) {
            return refuse(format!(
                "{name} is being removed: complete that with 'quorate --servers {} regions remove {name}'",
                addresses.join(",")
            ));
        } else if clusters[..at].iter().any(|(other, _)| other == name) {
            return refuse(format!("{name} is named twice, or another cluster has that name already"));
        }
        seats.push(own);
    }
    if !roster.is_valid() {
        return refuse(
            "a name needs 1 to 64 letters, digits, '-', '_' or '.', a region 1 to 15 addresses, and the prefix at \
             most 256 bytes",
        );
    }
    Ok(seats)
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
    roster.regions().find(|(_, region)| region.name == name).map(|(own, _)| own)
}

/// The refusal to remove a region that has failed with this error.
pub(crate) fn not_removed(name: &str, error: Error) -> Error {
    let advice = match error.reason() {
        Reason::Tls | Reason::Unauthenticated => {
            format!("give its CA and access token with --credentials; or {}", how_to_give_up(name))
        }
        _ => how_to_give_up(name),
    };
    error.of_region(name).advised(&advice)
}

pub(super) fn how_to_give_up(name: &str) -> String {
    format!("to give up the writes that {name} has not sent, use --force while its nodes are down")
}

pub(crate) fn refuse<T>(why: impl std::fmt::Display) -> Result<T, Error> {
    Err(Error::bad_request(why))
}
