//! Properties of plans, for random histories of three shards.

use fastrand::Rng;
use quorate_protocol::ClusterId;
use quorate_protocol::request::Token;
use quorate_protocol::shard::{Location, Map, Owner, Report, SLOTS, ShardId, Slots, State};

use super::*;

const SEEDS: u64 = 40;
const REPAIR: Task = Task::Repair { accept_empty: true };

fn location(cluster: u16) -> Location {
    Location::new(ClusterId([cluster as u8; 16]), vec![format!("host{cluster}:1")])
}

/// A shard at the time of this map. A restored one is another cluster.
fn seen(map: &Map, shard: ShardId, is_restored: bool) -> ClusterReport {
    let Location { cluster, addresses, .. } = location(shard + 10 * u16::from(is_restored));
    let version = map.last_move(&Slots::all());
    let owned = map.slots_of(shard);
    let mut map = map.clone();
    if is_restored {
        map.hide_addresses();
    }
    let state = Some(State {
        map,
        owned,
        is_divided: true,
        is_restored,
        is_sweeping: false,
        last_move: 0,
        moving: None,
    });
    let (name, token) = (String::new(), Token::default());
    let report = Report { cluster, name, addresses, shard, token, keys: 0, batches_across_slots: 0, state };
    let users = Ok(Users { version, revision: None, records: [(vec![version as u8], Vec::new())].into() });
    ClusterReport { users, ..ClusterReport::new(report) }
}

/// The shards after some moves, and a restored backup of each from any time.
fn history(random: &mut Rng) -> (Vec<ClusterReport>, Vec<ClusterReport>) {
    let mut maps = vec![Map::new((1..=3).map(location).collect())];
    for number in 1..=4 {
        let (mut map, first) = (maps[maps.len() - 1].clone(), random.u16(..SLOTS));
        map.assign(&(first..random.u16(first..SLOTS) + 1).into(), Owner { number, shard: random.u16(1..=3) });
        maps.push(map);
    }
    (1..=3).map(|shard| (seen(&maps[4], shard, false), seen(&maps[random.usize(..5)], shard, true))).unzip()
}

fn survey(seen: &[ClusterReport]) -> Survey {
    Survey::new(seen.to_vec(), Vec::new())
}

/// The clusters after their repair.
fn repaired(mut seen: Vec<ClusterReport>) -> Vec<ClusterReport> {
    let Plan { mut map, settlement, users_from, .. } = decide(&survey(&seen), &REPAIR, false).unwrap();
    settlement
        .slots
        .iter()
        .for_each(|(shard, slots)| map.assign(slots, Owner { number: 100, shard: *shard }));
    let users = survey(&seen).cluster(users_from.unwrap()).unwrap().users.clone();
    for cluster in &mut seen {
        let state = cluster.report.state.as_mut().unwrap();
        state.map.merge(&map);
        state.owned = settlement.slots.get(&cluster.report.shard).unwrap_or(&state.owned).clone();
        (state.is_restored, cluster.users) = (false, users.clone());
    }
    seen
}

fn tasks() -> [Task; 4] {
    [REPAIR, Task::Rebalance, Task::Remove(2), Task::Move((0..9).into(), 3)]
}

#[test]
fn neither_flaws_nor_plans_depend_on_the_order_of_the_answers() {
    for seed in 0..SEEDS {
        let random = &mut Rng::with_seed(seed);
        let (running, restored) = history(random);
        let mut seen: Vec<_> = running.into_iter().chain(restored).filter(|_| random.bool()).collect();
        let judge = |survey: Survey| (survey.flaws(), tasks().map(|task| decide(&survey, &task, false)));
        let before = judge(survey(&seen));
        random.shuffle(&mut seen);
        assert_eq!(judge(survey(&seen)), before, "seed {seed}");
    }
}

#[test]
fn a_repair_replaces_only_lost_shards() {
    for seed in 0..SEEDS {
        let random = &mut Rng::with_seed(seed);
        let (running, restored) = history(random);
        let mut seen = Vec::from_iter((0..3).map(|at| [&running, &restored][random.usize(..2)][at].clone()));
        seen.iter_mut()
            .flat_map(|cluster| &mut cluster.users)
            .for_each(|users| users.version = random.u64(..9));
        let newest = seen.iter().flat_map(|cluster| &cluster.users).map(|users| users.version).max();
        let lost = Vec::from_iter(
            running.into_iter().filter(|cluster| seen[usize::from(cluster.shard()) - 1].is_restored()),
        );
        let seen = repaired(seen);
        assert_eq!(survey(&seen).flaws(), [], "seed {seed}");
        assert_eq!(seen[0].users.as_ref().ok().map(|users| users.version), newest, "seed {seed}");
        if lost.len() < 3 {
            let flaws = survey(&[&seen[..], &lost].concat()).flaws();
            let expected = lost.iter().map(|cluster| (FlawKind::Replaced, cluster.addresses()));
            assert!(
                flaws.iter().map(|flaw| (flaw.kind, flaw.servers.clone())).eq(expected),
                "seed {seed}: {flaws:?}"
            );
        }
    }
}

#[test]
fn no_plan_mixes_a_copy_with_its_running_original() {
    for seed in 0..SEEDS {
        let random = &mut Rng::with_seed(seed);
        let (running, restored) = history(random);
        for copy in [repaired(restored.clone()), restored] {
            let mixed = survey(&[&running[..], &copy[random.usize(..3)..]].concat());
            assert!(tasks().iter().all(|task| decide(&mixed, task, true).is_err()), "seed {seed}");
        }
    }
}

#[test]
fn the_backup_of_a_copy_does_not_replace_a_shard_of_the_original() {
    let map = Map::new((1..=2).map(location).collect());
    let copy = repaired(vec![seen(&map, 1, true), seen(&map, 2, true)]);
    let mixed = survey(&[seen(&map, 1, false), seen(&copy[1].state().unwrap().map, 2, true)]);
    assert!(decide(&mixed, &REPAIR, false).unwrap_err().to_string().contains("from a copy"));
}

#[test]
fn a_restored_shard_without_users_does_not_open_the_cluster() {
    let map = Map::new((1..=2).map(location).collect());
    let open = ClusterReport { users: Ok(Users { version: 9, ..Users::default() }), ..seen(&map, 1, true) };
    for is_restored in [false, true] {
        let closed = seen(&map, 2, is_restored);
        let plan = decide(&survey(&[open.clone(), closed.clone()]), &REPAIR, false).unwrap();
        assert_eq!((plan.users_from, plan.users_to), (Some(closed.report.cluster), vec![1]));
    }
}

#[test]
fn a_cluster_with_another_name_replaces_no_shard() {
    let map = Map::new((1..=2).map(location).collect());
    let mut heir = seen(&map, 2, true);
    heir.report.name = "drill".into();
    let refusal = decide(&survey(&[seen(&map, 1, false), heir]), &REPAIR, false).unwrap_err();
    assert!(refusal.to_string().contains("--cluster"), "{refusal}");
}
