//! A table that grows while it is used.

use quorate_protocol::extension::Record;
use std::collections::BTreeMap;

use super::*;

fn stored(revision: u64) -> Stored {
    Stored::new(Record::plain(revision, &[]))
}

/// The number of slots in all parts.
fn places(table: &Table) -> usize {
    table.parts.iter().map(|part| part.keys.num_buckets()).sum()
}

fn insert_new(table: &mut Table, key: u64) {
    let bytes = key.to_be_bytes();
    let hash = table.hash(&bytes);
    assert!(table.get_mut(hash, &bytes).is_none());
    table.insert(hash, Key::from_slice(&bytes), stored(key));
}

#[test]
fn a_write_moves_few_keys_when_the_table_grows_and_all_are_found_meanwhile() {
    let (mut table, mut model) = (Table::default(), BTreeMap::new());
    let mut random = 1;
    for step in 0..150_000_u64 {
        random = crate::disk::simulated::next_random(random);
        let (moved, key) = (table.moved, (random >> 20) % 100_000);
        let bytes = key.to_be_bytes();
        let hash = table.hash(&bytes);
        assert_eq!(
            table.get(hash, &bytes).map(|found| found.record().revision),
            model.get(&key).copied(),
            "step {step}"
        );
        if random.is_multiple_of(5) {
            assert_eq!(table.remove(hash, &bytes).map(|found| found.record().revision), model.remove(&key));
        } else if let Some(found) = table.get_mut(hash, &bytes) {
            *found = stored(step);
            model.insert(key, step);
        } else {
            table.insert(hash, Key::from_slice(&bytes), stored(step));
            model.insert(key, step);
        }
        let moved = table.moved - moved;
        assert!(moved <= PART_KEYS, "step {step}: one write has moved {moved} keys");
        assert_eq!(table.len(), model.len());
    }
    assert!(table.parts.len() > 50, "nothing was shown");
    let found: BTreeMap<_, _> =
        table.iter().map(|(key, stored)| (key.to_vec(), stored.record().revision)).collect();
    assert!(
        found.into_iter().eq(model.into_iter().map(|(key, revision)| (key.to_be_bytes().to_vec(), revision)))
    );
}

/// A write may move all keys of one part, so the size of a part limits the cost of a write.
#[test]
fn no_part_is_larger_than_others_however_many_keys_there_are() {
    let mut table = Table::default();
    for key in 0..200_000 {
        insert_new(&mut table, key);
        let last = table.parts.last().expect("there is always one");
        assert!(last.keys.num_buckets() <= 1024 && last.keys.capacity() <= PART_KEYS);
    }
    assert!(table.parts.iter().all(|part| part.keys.num_buckets() == 1024));
    assert!((2 * 200_000..4 * 200_000).contains(&(places(&table) * 7 / 4)), "{} places", places(&table));
}

#[test]
fn a_table_whose_room_deleted_keys_take_stays_as_large_as_it_is() {
    let mut table = Table::default();
    let keys = 20_000;
    (0..keys).for_each(|key| insert_new(&mut table, key));
    let (before, moved) = (places(&table), table.moved);
    // The number of keys is constant, but the keys change.
    for key in keys..20 * keys {
        let oldest = (key - keys).to_be_bytes();
        assert_eq!(table.remove(table.hash(&oldest), &oldest).unwrap().record().revision, key - keys);
        insert_new(&mut table, key);
    }
    assert!(places(&table) <= before * 5 / 4, "{} places, and {before} before", places(&table));
    let moved = (table.moved - moved) as u64;
    assert!((1..4 * 19 * keys).contains(&moved), "{moved} keys were moved by {} writes", 19 * keys);
    let is_found = |key: [u8; 8]| table.get(table.hash(&key), &key).is_some();
    assert!((19 * keys..20 * keys).map(u64::to_be_bytes).all(is_found));
}

#[test]
fn a_table_that_was_told_the_number_of_keys_moves_few_of_them_and_is_no_larger() {
    for keys in [1, 800, 30_000, 55_000, 200_000] {
        let (mut table, mut grown) = (Table::default(), Table::default());
        table.make_parts(keys);
        (0..keys as u64).for_each(|key| insert_new(&mut table, key));
        (0..keys as u64).for_each(|key| insert_new(&mut grown, key));
        assert!((0..keys as u64).all(|key| {
            let bytes = key.to_be_bytes();
            table.get(table.hash(&bytes), &bytes) == Some(&stored(key))
        }));
        assert!(table.moved <= keys / 4, "{} of {keys} keys have moved", table.moved);
        assert!(places(&table) <= places(&grown).max(1024) * 5 / 4, "{} places", places(&table));
    }
}
