//! Plans a repair: which clusters take the places of lost shards, and which slots and users they get.

use std::collections::BTreeMap;

use quorate_protocol::shard::{Location, Map, Move, ShardId, Slots, Standing, State};

use super::decision::check_name;
use super::flaws::still_runs_message;
use super::survey::newest_users;
use super::{ClusterReport, Flaw, FlawKind, Plan, Survey};
use crate::model::error::Error;
use crate::shards::plan::{Settlement, settle_restored};
use crate::shards::unknown;

/// How far the version of a location jumps when another cluster takes it. The old cluster may still run, and must not
/// win its place back by changing its addresses.
const VERSION_JUMP: u64 = 1 << 20;

/// The restored and empty clusters that are to serve.
type Heirs<'a> = BTreeMap<ShardId, &'a ClusterReport>;

pub(super) fn decide(survey: &Survey, accept_empty: bool) -> Result<Plan, Error> {
    // A cluster without shards is foreign, unless it is empty and stands for shard 1.
    survey.check(|flaw| {
        flaw.kind <= FlawKind::TwoOwners && (flaw.kind, flaw.shard) != (FlawKind::Foreign, Some(1))
    })?;
    let (known, heirs) = (survey.sharded()?, find_replacements(survey)?);
    let is_missing = |flaw: &Flaw| {
        flaw.kind == FlawKind::NotReached && flaw.shard.is_some_and(|shard| !heirs.contains_key(&shard))
    };
    if let Err(error) = survey.check(is_missing) {
        let has_news =
            survey.check(|flaw| matches!(flaw.kind, FlawKind::Replaced | FlawKind::Addresses)).is_err();
        return match has_news && heirs.is_empty() {
            true => Ok(Plan { hindrance: Some(error), ..Plan::new(known.clone()) }),
            false => Err(error),
        };
    }
    let are_all_lost = !survey.seen.iter().any(ClusterReport::serves);
    if let Some(silent) = survey.unexplained().next().filter(|_| are_all_lost) {
        return Err(Error::bad_request(format!(
            "{} does not answer, and may be a shard that the backups do not know: start it, or leave it out",
            silent.addresses.join(",")
        )));
    }
    let map = map_with_replacements(known, &heirs)?;
    let all = || survey.seen.iter().filter(|cluster| cluster.is_in(&map));
    let settlement = match heirs.is_empty() {
        true => survey.check(|flaw| flaw.kind == FlawKind::Unowned).map(|()| Settlement::default())?,
        false => assign_restored_slots(survey, &map, &heirs, accept_empty)?,
    };
    // If all shards were lost, a removed shard is as good a source of users as a backup.
    let sources = || {
        survey
            .seen
            .iter()
            .filter(|cluster| cluster.state().is_some() && (are_all_lost || cluster.is_in(&map)))
    };
    let newest = newest_users(sources());
    let users_from =
        newest.map(|(cluster, _)| cluster).or(sources().next()).map(|cluster| cluster.report.cluster);
    let differs = |cluster: &&ClusterReport| {
        cluster.users.as_ref().ok().map(|users| &users.records) != newest.map(|newest| &newest.1.records)
    };
    let users_to = all().filter(differs).map(ClusterReport::shard).collect();
    Ok(Plan { settlement, users_from, users_to, ..Plan::new(map) })
}

fn find_replacements(survey: &Survey) -> Result<Heirs<'_>, Error> {
    let (mut heirs, map) = (Heirs::new(), survey.sharded()?);
    for cluster in &survey.seen {
        let (shard, is_member) = (cluster.shard(), survey.is_member(cluster));
        let is_wanted =
            survey.shards().any(|(known, _)| known == shard) && survey.cluster_of_shard(shard).is_none();
        let is_blank =
            cluster.state().is_none() && !is_member && (cluster.is_argument || shard == 1 || is_wanted);
        if !cluster.is_restored() && !is_blank {
            continue;
        }
        map.location(shard).ok_or_else(|| unknown(shard))?;
        survey
            .members()
            .find(|member| member.serves())
            .map_or(Ok(()), |running| check_name(cluster, running))?;
        let why = if let Some(original) = survey.member(shard).filter(|_| !is_member) {
            still_runs_message(original, cluster)
        } else if let Some(error @ Error::Refused(_)) = survey.silence(shard).filter(|_| !is_member) {
            format!(
                "shard {shard} still runs, and says: {error}; stop its nodes before another cluster replaces it"
            )
        } else if let Some(paused) = survey.silent_as(shard).find(|silent| silent.listens && !is_member) {
            format!(
                "shard {shard} takes connections at {}, so it may only be paused or busy ({}): stop its nodes \
                 before another cluster replaces it, or use --force if they can never serve again",
                paused.addresses.join(","),
                paused.error
            )
        } else if is_blank && cluster.report.keys > 0 {
            format!(
                "the cluster that calls itself shard {shard} is neither empty nor restored from a backup of a shard: \
                 restore a state from after the first 'quorate shards add', or an empty cluster"
            )
        } else if let Some(other) = heirs.insert(shard, cluster) {
            format!(
                "both {} and {} would become shard {shard}: leave one out",
                other.address(),
                cluster.address()
            )
        } else {
            continue;
        };
        return Err(Error::bad_request(why));
    }
    Ok(heirs)
}

/// Returns the map with the replacement clusters in it. A restored shard merges its own map with the result, so changed
/// locations need higher versions.
fn map_with_replacements(known: &Map, heirs: &Heirs<'_>) -> Result<Map, Error> {
    let mut map = known.clone();
    heirs.values().filter_map(|cluster| cluster.state()).for_each(|state| map.merge(&state.map));
    for shard in
        Vec::from_iter(known.shards().chain(map.shards()).map(|entry| entry.0).chain(heirs.keys().copied()))
    {
        let (Some(known), Some(highest)) = (known.location(shard), map.location(shard)) else {
            return Err(Error::bad_request(format!(
                "a backup knows a shard {shard}, and the running shards do not: name an address of that shard, too, \
                 or restore an earlier backup"
            )));
        };
        let location = match heirs.get(&shard).map(|cluster| &cluster.report) {
            Some(heir) if heir.cluster != known.cluster => Location {
                // The backup may be older than the removal of its shard.
                standing: known.standing.min(Standing::Leaving),
                ..Location::new(heir.cluster, heir.addresses.clone())
            },
            _ => known.clone(),
        };
        if (Location { version: highest.version, ..location.clone() }) != *highest {
            map.locate(
                shard,
                &Location { version: highest.version.saturating_add(VERSION_JUMP), ..location },
            );
        }
    }
    Ok(map)
}

/// Assigns slots to the restored shards, as if all unfinished moves had ended.
fn assign_restored_slots(
    survey: &Survey,
    map: &Map,
    heirs: &Heirs<'_>,
    accept_empty: bool,
) -> Result<Settlement, Error> {
    let running = || survey.members().filter_map(|cluster| Some((cluster.shard(), cluster.running()?)));
    let mut states: BTreeMap<_, _> = running().map(|(shard, state)| (shard, state.clone())).collect();
    states.extend(heirs.iter().map(|(shard, cluster)| {
        (*shard, cluster.state().cloned().unwrap_or_else(|| empty_shard_state(map)))
    }));
    for (shard, state) in running() {
        // Clients would believe the backup, whose moves have higher numbers.
        if state.owned.iter().any(|slot| map.owner(slot).number > state.map.owner(slot).number) {
            return Err(Error::bad_request(format!(
                "a backup knows later moves of the slots of shard {shard} than that shard, so it is from a copy of the \
                 cluster: restore another backup, or back up shard {shard} now and restore it, too"
            )));
        }
        let Some(released @ Move { ticket: Some(_), to, slots, .. }) = &state.moving else { continue };
        if heirs.contains_key(to) && !accept_empty && has_only_copy(released, &states) {
            return Err(Error::bad_request(format!(
                "only shard {shard} has the latest keys of the slots {slots}, which it has released: back up shard \
                 {shard} now and restore it, too, or give them up with --accept-empty"
            )));
        }
        let expects =
            |state: &&mut State| state.moving.as_ref().is_some_and(|moving| moving.id == released.id);
        if let Some(target) = states.get_mut(to).filter(expects) {
            target.owned = target.owned.with(slots);
        }
    }
    let settlement = settle_restored(map, &states);
    if !settlement.lost.is_empty() && !accept_empty {
        return Err(Error::bad_request(format!(
            "no shard has the keys of the slots {0}. If you restored a time just after they had moved, restore all \
             shards again to a time 10 s earlier. Otherwise take them as empty with --accept-empty, and import them from \
             the shard that had them at the moment that you want: `quorate-server export BACKUPS --slots {0} --before \
             MOMENT | quorate import --if-absent`. Without --before, you get the latest state, with any mistake in it",
            settlement.lost
        )));
    }
    Ok(settlement)
}

/// The state of an empty cluster that stands for a lost shard.
fn empty_shard_state(map: &Map) -> State {
    let (map, owned) = (map.clone(), Slots::default());
    State { map, owned, is_divided: true, is_restored: true, is_sweeping: false, last_move: 0, moving: None }
}

/// Whether the move's source has the only copy of some released slots, because no shard has owned them since.
fn has_only_copy(Move { id, slots, .. }: &Move, states: &BTreeMap<ShardId, State>) -> bool {
    let later = states.values().filter(|state| state.map.last_move(slots) >= id.number);
    !later.fold(slots.clone(), |left, state| left.without(&state.owned)).is_empty()
}
