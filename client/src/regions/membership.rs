//! Adds and removes regions. Each function can be dropped at any time, and be called again.

use quorate_protocol::region::{Position, REGIONS_MAX, Report, Request, Roster, Stage, State, Step};
use quorate_protocol::response::Refusal;

use super::exchange::{self, PATIENCE};
use super::{Network, Place, Until, report, step};
use crate::model::error::Error;
use crate::shards::join_all;

/// The name and the addresses of the cluster at one place.
pub type Named = (String, Vec<String>);

/// Is told the names of a sender and a receiver, and how many of the sender's changes the receiver has merged.
type Progress<'a> = &'a (dyn Fn(&str, &str, Position) + Send + Sync);

/// Makes all of these clusters regions, and copies the shared keys to the new ones. They must include all present
/// regions. If there are none, `empty` says what is shared, and the first cluster may have such keys.
pub async fn add(
    network: &dyn Network,
    clusters: &[Named],
    empty: Option<Roster>,
    progress: Progress<'_>,
) -> Result<(), Error> {
    let of = |at: Place| move |error: Error| error.of_region(&clusters[at].0);
    let reports = reports(network, clusters).await.into_iter().enumerate();
    let reports: Vec<_> = reports.map(|(at, report)| report.map_err(of(at))).collect::<Result<_, _>>()?;
    let (mut roster, is_new) = match (merged(reports.iter())?, empty) {
        (Some(known), Some(asked)) if known.prefix != asked.prefix => {
            let prefix = String::from_utf8_lossy(&known.prefix);
            return refuse(format!("the regions share {prefix:?}, and that cannot change"));
        }
        (Some(known), _) => (known, false),
        (None, Some(empty)) => (empty, true),
        (None, None) => {
            return refuse("none of these is a region yet: say with --prefix which keys they share".into());
        }
    };
    let is_present = |cluster| reports.iter().any(|report| report.cluster.0 == cluster);
    if let Some((_, absent)) = roster.regions().find(|(_, region)| !is_present(region.cluster)) {
        let name = &absent.name;
        return refuse(format!(
            "another cluster is in the place of {name}: run 'quorate regions remove {name}'"
        ));
    }
    let mut joins = Vec::new();
    for (at, ((name, addresses), report)) in clusters.iter().zip(&reports).enumerate() {
        if let Some((_, its)) = roster.find(report.cluster).filter(|(_, its)| its.name != *name) {
            return refuse(format!("the addresses of {name} lead to region {}", its.name));
        }
        let Some(own) = roster.add(report.cluster, name, addresses) else {
            return refuse(format!("there can be at most {REGIONS_MAX} regions: remove one first"));
        };
        // A cluster that has left must not get its old seat again, as the others have positions of it.
        let mut peers = reports.iter().filter_map(|other| state(other)?.peer(own));
        let has_left = state(report).is_none() && peers.any(|peer| peer.merged > 0);
        if has_left || state(report).is_some_and(|its| its.stage == Stage::Closed || its.own != own) {
            return refuse(format!(
                "{name} is being removed: complete that with 'quorate --servers {} regions remove {name}'",
                addresses.join(",")
            ));
        } else if clusters[..at].iter().any(|(other, _)| other == name) {
            return refuse(format!("{name} is named twice, or another cluster has that name already"));
        }
        joins.push((at, own.seat));
    }
    if !roster.is_valid() {
        let why = "a name needs 1 to 64 letters, digits, '-', '_' or '.', a region 1 to 15 addresses, and the prefix at \
                   most 256 bytes";
        return refuse(why.into());
    }
    // The present regions first. Once a new one can get a page, all must keep their tombstones for it (R38).
    joins.sort_by_key(|(at, _)| state(&reports[*at]).is_none());
    // Nothing changes unless all can join. Otherwise the others would wait for a region that never comes.
    let join = |(at, own)| Step::Join { roster: roster.clone(), own, is_first: is_new && at == 0 };
    for &(at, own) in &joins {
        let check = Request::Check(join((at, own)));
        network.ask(at, check, PATIENCE).await.map_err(of(at))?;
    }
    for &(at, own) in &joins {
        step(network, at, join((at, own)), PATIENCE).await.map_err(of(at))?;
    }
    let copies =
        |to: &Place| state(&reports[*to]).map_or(!is_new || *to > 0, |its| its.stage == Stage::Copying);
    let pairs =
        (0..clusters.len()).filter(copies).flat_map(|to| (0..clusters.len()).map(move |from| (from, to)));
    let pairs = pairs.filter(|(from, to)| from != to).map(|pair| catch_up(network, clusters, pair, progress));
    join_all(pairs.collect()).await.into_iter().collect()
}

/// Takes the cluster at one place out of the regions, which `clusters` must all be. It keeps its keys, as an
/// ordinary cluster. First the others get its last writes. If that fails and `is_forced`, they go on without.
pub async fn remove(
    network: &dyn Network,
    clusters: &[Named],
    (leaving, is_forced): (Place, bool),
    progress: Progress<'_>,
) -> Result<(), Error> {
    let name = &clusters[leaving].0;
    let mut reports = reports(network, clusters).await;
    // A cluster that shares keys with other regions by now has left those of the first.
    let id = reports.iter().flatten().find_map(state).map(|its| its.roster.id);
    reports.iter_mut().flatten().for_each(|report| _ = report.state.take_if(|its| Some(its.roster.id) != id));
    let Some(mut roster) = merged(reports.iter().flatten())? else {
        return reports.into_iter().try_for_each(|report| report.map(drop));
    };
    let is_region = |at: &Place| reports[*at].as_ref().is_ok_and(|report| state(report).is_some());
    // The others pass on both the last writes and the new roster, so some may be out of reach.
    let others: Vec<_> = (0..clusters.len()).filter(|at| *at != leaving).filter(is_region).collect();
    let seated = roster.regions().find(|(_, region)| region.name == *name).map(|(own, _)| own);
    // A region that has missed its removal may have the name of its successor, which must stay.
    let is_it = |own: &_| reports[leaving].iter().filter_map(state).all(|its| its.own == *own);
    if let Some(own) = seated.filter(is_it) {
        if others.is_empty() && roster.regions().count() > 1 {
            return refuse(
                "no other region can be reached: remove those that are gone for good first".into(),
            );
        }
        let hands_over = async {
            // A cluster that has never joined has no writes. One that has replaced a lost disk has none either.
            if reports[leaving].as_ref().map(state).map_err(Error::clone)?.is_none() {
                return Ok(());
            }
            step(network, leaving, Step::Close, PATIENCE).await?;
            let closed = exchange::state(network, leaving).await?;
            let hand_over = async |to: &Place| {
                catch_up(network, clusters, (leaving, *to), progress).await?;
                // A leader that is deposed, and does not know it yet, answers without the last writes.
                let merged = exchange::state(network, *to).await?.peer(own).map_or(0, |peer| peer.merged);
                let is_whole = closed.stage == Stage::Closed && merged >= closed.last;
                is_whole
                    .then_some(())
                    .ok_or(Error::Refused(Refusal::NotReady("its leader has changed".into())))
            };
            join_all(others.iter().map(hand_over).collect()).await.into_iter().collect()
        };
        hands_over.await.or_else(|error| if is_forced { Ok(()) } else { Err(error.of_region(name)) })?;
        roster.remove(own);
    }
    // It is told last. So it has always lost its seat at the others before it can be added again.
    for at in others.into_iter().chain([leaving].into_iter().filter(is_region)) {
        let learned = step(network, at, Step::Learn(roster.clone()), PATIENCE).await;
        learned.map_err(|error| error.of_region(&clusters[at].0))?;
    }
    Ok(())
}

async fn reports(network: &dyn Network, clusters: &[Named]) -> Vec<Result<Report, Error>> {
    join_all((0..clusters.len()).map(|at| report(network, at, PATIENCE)).collect()).await
}

/// The state of a cluster that has a seat, as far as it knows.
pub(crate) fn state(report: &Report) -> Option<&State> {
    report.state.as_ref().filter(|its| its.stage != Stage::Left)
}

/// The newest roster that follows from some reports; none if they are not of regions.
pub(crate) fn merged<'a>(reports: impl Iterator<Item = &'a Report>) -> Result<Option<Roster>, Error> {
    let mut all: Option<Roster> = None;
    for State { roster, .. } in reports.filter_map(state) {
        let all = all.get_or_insert_with(|| roster.clone());
        if all.id != roster.id {
            return refuse("some of these clusters share their keys with other regions already".into());
        }
        all.merge(roster);
    }
    Ok(all)
}

async fn catch_up(
    network: &dyn Network,
    clusters: &[Named],
    (from, to): (Place, Place),
    progress: Progress<'_>,
) -> Result<(), Error> {
    let (sender, receiver) = (&clusters[from].0, &clusters[to].0);
    let copied = exchange::exchange(network, (from, to), Until::CaughtUp, &|merged| {
        progress(sender, receiver, merged)
    })
    .await;
    copied.map_err(|error| error.of_region(&format!("{sender} to {receiver}")))
}

fn refuse<T>(why: String) -> Result<T, Error> {
    Err(Error::bad_request(why))
}
