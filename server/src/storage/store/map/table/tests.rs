//! A table that grows while it is used.

use std::collections::BTreeMap;

use quorate_protocol::extension::{Item, Record};

use super::*;
use crate::storage::store::map::Map;

/// The number of slots in all parts.
fn places(map: &Map) -> usize {
    map.table.parts.iter().map(|part| part.keys.num_buckets()).sum()
}

fn put(map: &mut Map, key: u64, revision: u64) -> bool {
    let key = &key.to_be_bytes();
    map.put(map.hash(key), &Item { key, record: Record::plain(revision, &[]) })
}

fn insert_new(map: &mut Map, key: u64) {
    assert!(!put(map, key, key));
}

fn revision(map: &Map, key: u64) -> Option<u64> {
    let key = &key.to_be_bytes();
    map.get(map.hash(key), key).map(|found| found.revision)
}

fn remove(map: &mut Map, key: u64) -> bool {
    let key = &key.to_be_bytes();
    map.remove(map.hash(key), key)
}

#[test]
#[ignore = "slow: needs many keys"]
fn a_write_moves_few_keys_when_the_table_grows_and_all_are_found_meanwhile() {
    let (mut map, mut model) = (Map::default(), BTreeMap::new());
    let mut random = 1;
    for step in 0..150_000_u64 {
        random = crate::storage::disk::simulated::next_random(random);
        let (moved, key) = (map.table.moved, (random >> 20) % 100_000);
        assert_eq!(revision(&map, key), model.get(&key).copied(), "step {step}");
        if random.is_multiple_of(5) {
            assert_eq!(remove(&mut map, key), model.remove(&key).is_some());
        } else {
            assert_eq!(put(&mut map, key, step), model.insert(key, step).is_some());
        }
        let moved = map.table.moved - moved;
        assert!(moved <= PART_KEYS, "step {step}: one write has moved {moved} keys");
        assert_eq!(map.len(), model.len());
    }
    assert!(map.table.parts.len() > 50, "nothing was shown");
    assert_eq!(map.table.parts.iter().map(|part| part.keys.len()).sum::<usize>(), model.len());
    assert!(model.into_iter().all(|(key, expected)| revision(&map, key) == Some(expected)));
}

/// A write may move all keys of one part, so the size of a part limits the cost of a write.
#[test]
#[ignore = "slow: needs many keys"]
fn no_part_is_larger_than_others_however_many_keys_there_are() {
    let mut map = Map::default();
    for key in 0..200_000 {
        insert_new(&mut map, key);
        let last = map.table.parts.last().expect("there is always one");
        assert!(last.keys.num_buckets() <= 1024 && last.keys.capacity() <= PART_KEYS);
    }
    assert!(map.table.parts.iter().all(|part| part.keys.num_buckets() == 1024));
    assert!((2 * 200_000..4 * 200_000).contains(&(places(&map) * 7 / 4)), "{} places", places(&map));
}

#[test]
#[ignore = "slow: needs many keys"]
fn a_table_whose_room_deleted_keys_take_stays_as_large_as_it_is() {
    let mut map = Map::default();
    let keys = 20_000;
    (0..keys).for_each(|key| insert_new(&mut map, key));
    let (before, moved) = (places(&map), map.table.moved);
    // The number of keys is constant, but the keys change.
    for key in keys..20 * keys {
        assert_eq!(revision(&map, key - keys), Some(key - keys));
        assert!(remove(&mut map, key - keys));
        insert_new(&mut map, key);
    }
    assert!(places(&map) <= before * 5 / 4, "{} places, and {before} before", places(&map));
    let moved = (map.table.moved - moved) as u64;
    assert!((1..4 * 19 * keys).contains(&moved), "{moved} keys were moved by {} writes", 19 * keys);
    assert!((19 * keys..20 * keys).all(|key| revision(&map, key) == Some(key)));
}

#[test]
#[ignore = "slow: needs many keys"]
fn a_table_that_was_told_the_number_of_keys_moves_few_of_them_and_is_no_larger() {
    for keys in [1, 800, 30_000, 55_000, 200_000] {
        let (mut map, mut grown) = (Map::default(), Map::default());
        map.begin_load(keys);
        (0..keys as u64).for_each(|key| insert_new(&mut map, key));
        (0..keys as u64).for_each(|key| insert_new(&mut grown, key));
        assert!((0..keys as u64).all(|key| revision(&map, key) == Some(key)));
        assert!(map.table.moved <= keys / 4, "{} of {keys} keys have moved", map.table.moved);
        assert!(places(&map) <= places(&grown).max(1024) * 5 / 4, "{} places", places(&map));
    }
}
