//! Decides which slots go where.

use std::collections::BTreeMap;

use quorate_protocol::shard::{Map, SLOTS, ShardId, Slot, Slots, Standing, State};

/// Slots that are to move.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PlannedMove {
    /// The shard that owns the slots now.
    pub from: ShardId,
    /// The shard that gets the slots.
    pub to: ShardId,
    /// The slots.
    pub slots: Slots,
}

/// The fewest moves after which all shards that stay have the same number of slots, or one more. With `only_from`,
/// no other shard gives slots away.
pub fn balance(map: &Map, only_from: Option<ShardId>) -> Vec<PlannedMove> {
    let mut owned = map.split(&Slots::all());
    let count = |owned: &BTreeMap<_, Slots>, shard| owned.get(&shard).map_or(0, Slots::len);
    let members = map.shards().filter(|(_, location)| location.standing == Standing::Member);
    let mut members: Vec<_> = members.map(|(shard, _)| shard).collect();
    // If the slots do not divide evenly, the shards that have the most keep one more.
    members.sort_by_key(|shard| std::cmp::Reverse(count(&owned, *shard)));
    let share = |at: usize| (usize::from(SLOTS) + members.len() - 1 - at) / members.len();
    let shares: BTreeMap<_, _> = members.iter().enumerate().map(|(at, shard)| (*shard, share(at))).collect();
    let mut moves = Vec::new();
    let sources: Vec<_> =
        owned.keys().copied().filter(|from| only_from.is_none_or(|only| only == *from)).collect();
    for from in sources {
        for (&to, share) in &shares {
            let spare = count(&owned, from).saturating_sub(shares.get(&from).copied().unwrap_or(0));
            let wanted = share.saturating_sub(count(&owned, to));
            let slots: Slots = owned[&from].iter().rev().take(spare.min(wanted)).collect();
            if !slots.is_empty() {
                owned.insert(from, owned[&from].without(&slots));
                owned.insert(to, owned.get(&to).unwrap_or(&slots).with(&slots));
                moves.push(PlannedMove { from, to, slots });
            }
        }
    }
    moves
}

/// Which slots the shards that were restored from backups get.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settlement {
    /// The slots of each restored shard, with the lost ones that it gets.
    pub slots: BTreeMap<ShardId, Slots>,
    /// The slots whose keys no shard has.
    pub lost: Slots,
}

/// Gives each slot to the shard with its newest keys. `states` has all shards, and none takes part in a move.
pub fn settle_restored(map: &Map, states: &BTreeMap<ShardId, State>) -> Settlement {
    let mut won: BTreeMap<ShardId, Vec<Slot>> =
        states.iter().filter(|(_, state)| state.is_restored).map(|(shard, _)| (*shard, Vec::new())).collect();
    let mut lost = Vec::new();
    for slot in 0..SLOTS {
        // A restored source keeps the slots that it had released, although its map names the target.
        let rank = |(shard, state): &(&ShardId, &State)| {
            let owner = state.map.owner(slot);
            (!state.is_restored, owner.number, owner.shard == **shard)
        };
        let winner = states.iter().filter(|(_, state)| state.owned.contains(slot)).max_by_key(rank);
        let heir = || {
            Some(map.owner(slot).shard).filter(|owner| won.contains_key(owner)).or(won.keys().next().copied())
        };
        lost.extend(winner.is_none().then_some(slot));
        let shard = winner.map(|(shard, _)| *shard).or_else(heir);
        shard.and_then(|shard| won.get_mut(&shard)).into_iter().for_each(|slots| slots.push(slot));
    }
    let slots = won.into_iter().map(|(shard, slots)| (shard, slots.into_iter().collect())).collect();
    Settlement { slots, lost: lost.into_iter().collect() }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::ClusterId;
    use quorate_protocol::shard::{Location, Owner};

    use super::*;

    fn location(at: u8) -> Location {
        Location::new(ClusterId([at; 16]), vec![format!("host{at}:7401")])
    }

    /// Carries out a plan, and returns how many slots each shard has then.
    fn carry_out(map: &mut Map, only_from: Option<ShardId>) -> Vec<usize> {
        for PlannedMove { from, to, slots } in balance(map, only_from) {
            assert!(map.slots_of(from).covers(&slots));
            map.assign(&slots, Owner { number: map.last_move(&slots) + 1, shard: to });
        }
        map.shards().map(|(shard, _)| map.slots_of(shard).len()).collect()
    }

    #[test]
    fn a_plan_evens_out_the_slots_and_moves_none_that_can_stay() {
        let mut map = Map::new(vec![location(1)]);
        map.locate(2, &location(2));
        map.locate(3, &location(3));
        assert_eq!(carry_out(&mut map, None), [5462, 5461, 5461]);
        assert_eq!(balance(&map, None), []);
        map.locate(4, &location(4));
        assert_eq!(balance(&map, None).iter().map(|planned| planned.slots.len()).sum::<usize>(), 4096);
        assert_eq!(carry_out(&mut map, None), [4096; 4]);
    }

    #[test]
    fn a_shard_that_leaves_gives_all_its_slots_to_those_that_have_fewest() {
        let mut map = Map::new((1..=3).map(location).collect());
        map.assign(&(0..5000).into(), Owner { number: 1, shard: 2 });
        map.locate(3, &Location { version: 1, standing: Standing::Leaving, ..location(3) });
        assert_eq!(carry_out(&mut map, Some(3)), [5923, 10_461, 0]);
    }

    #[test]
    fn after_a_restore_a_slot_goes_to_the_newest_backup_that_has_it() {
        let before = Map::new((1..=2).map(location).collect());
        let (moved, mut after) = (Slots::from(0..10), before.clone());
        after.assign(&moved, Owner { number: 7, shard: 2 });
        let state = |map: &Map, owned| State {
            map: map.clone(),
            owned,
            is_divided: true,
            is_restored: true,
            is_sweeping: false,
            last_move: 0,
            moving: None,
        };
        let settle = |one, two| settle_restored(&after, &[(1, one), (2, two)].into());
        let (old, new) = (|id| state(&before, before.slots_of(id)), |id| state(&after, after.slots_of(id)));
        let released = || state(&after, before.slots_of(1));
        for (settled, owner, lost) in [
            (settle(old(1), new(2)), 2, 0),
            (settle(released(), new(2)), 2, 0),
            (settle(released(), old(2)), 1, 0),
            (settle(new(1), old(2)), 2, 10),
        ] {
            assert!(settled.slots[&owner].covers(&moved));
            assert_eq!(settled.slots[&1].difference(&settled.slots[&2]), Slots::all());
            assert_eq!(settled.lost.len(), lost);
        }
    }
}
