//! The map against a plain model.

use std::collections::BTreeMap;

use quorate_protocol::extension::ValueKind;
use quorate_protocol::limits;

use super::page::PAGE_RECORDS;
use super::*;

/// A record that owns its value.
struct Stored(Record<'static>, Vec<u8>);

impl Stored {
    fn new(Record { revision, kind, deadline, value }: Record<'_>) -> Self {
        Self(Record { revision, kind, deadline, value: &[] }, value.to_vec())
    }

    fn record(&self) -> Record<'_> {
        Record { value: &self.1, ..self.0 }
    }
}

/// A map, and a model that gets the same calls.
#[derive(Default)]
struct Both {
    map: Map,
    model: BTreeMap<Vec<u8>, Stored>,
}

impl Both {
    fn put(&mut self, key: &[u8], record: Record<'_>) {
        let existed = self.map.put(self.map.hash(key), &Item { key, record });
        assert_eq!(existed, self.model.insert(key.to_vec(), Stored::new(record)).is_some());
        assert_eq!(self.map.get(self.map.hash(key), key), Some(record));
    }

    fn load(&mut self, key: &[u8], record: Record<'_>) {
        self.map.load(&Item { key, record });
        self.model.insert(key.to_vec(), Stored::new(record));
    }

    fn retime(&mut self, key: &[u8], Record { revision, deadline, .. }: Record<'_>) {
        let Some(stored) = self.model.get_mut(key) else { return };
        (stored.0.revision, stored.0.deadline) = (revision, deadline);
        self.map.end_load();
        self.map.retime(self.map.hash(key), key, revision, deadline);
        assert_eq!(self.map.get(self.map.hash(key), key), Some(stored.record()));
    }

    fn remove(&mut self, key: &[u8]) {
        assert_eq!(self.map.remove(self.map.hash(key), key), self.model.remove(key).is_some());
        assert_eq!(self.map.get(self.map.hash(key), key), None);
    }

    /// Compares everything, and the scans that begin or end at `bound`.
    fn check(&mut self, bound: &[u8]) {
        self.map.end_load();
        let map = &self.map;
        let all: Vec<_> =
            self.model.iter().map(|(key, expected)| Item { key, record: expected.record() }).collect();
        map.order.check(&map.records);
        map.expiries.check();
        map.look_ahead(all.iter().map(|item| (map.hash(item.key), MapChange::Remove)));
        assert!(all.iter().all(|item| map.get(map.hash(item.key), item.key) == Some(item.record)));
        assert!(map.ascending(b"").eq(all.iter().copied()));
        assert!(map.descending(None).eq(all.iter().rev().copied()));
        let (before, after) = all.split_at(all.partition_point(|item| item.key < bound));
        assert!(map.ascending(bound).eq(after.iter().copied()));
        assert!(map.descending(Some(bound)).eq(before.iter().rev().copied()));

        let mut expiring: Vec<_> =
            all.iter().filter_map(|item| Some((item.record.deadline?, item.key))).collect();
        let deadline = |key| map.get(map.hash(key), key).unwrap().deadline.unwrap();
        let mut due: Vec<_> = map.due(None, Timestamp::MAX).map(|(_, key)| (deadline(key), key)).collect();
        assert!(due.is_sorted_by_key(|(deadline, _)| *deadline));
        due.sort();
        expiring.sort();
        assert_eq!(due, expiring);

        let bytes: usize = all.iter().map(|item| item.key.len() + item.record.value.len()).sum();
        let allocated: u64 = all.iter().map(|item| record_bytes(item.key, stored_bytes(&item.record))).sum();
        assert_eq!((map.len(), map.bytes(), map.allocated), (all.len(), bytes as u64, allocated));
    }
}

#[test]
#[ignore = "slow: needs many keys"]
fn the_map_is_what_a_plain_model_says_while_it_grows_and_shrinks() {
    let key = |number: u32| number.to_be_bytes().repeat(if number.is_multiple_of(7) { 6 } else { 1 });
    let mut bytes = [0; 2000];
    fastrand::Rng::with_seed(0).fill(&mut bytes);
    // Few sizes give a class many pages, and many sizes make records change their class.
    for (seed, sizes) in (0..).zip([0..9, 0..2000, 1000..1100]) {
        let (mut random, mut both) = (fastrand::Rng::with_seed(seed), Both::default());
        for step in 0..24_000_u64 {
            let key = key(random.u32(..3000));
            let removals_percent = [10, 95, 50, 100][step as usize / 6000];
            let record = Record {
                revision: if random.u8(..50) == 0 { step << 48 } else { step },
                kind: if random.u8(..9) == 0 { ValueKind::HASH } else { ValueKind::STRING },
                deadline: (random.u8(..3) == 0).then(|| random.u64(1..100)),
                value: &bytes[bytes.len() - random.usize(sizes.clone())..],
            };
            match random.u8(..100) {
                number if number < removals_percent => both.remove(&key),
                99 => both.load(&key, record),
                90.. => both.retime(&key, record),
                _ => both.put(&key, record),
            }
            if step % 1000 == 999 {
                both.check(&key);
            }
        }
    }
}

#[test]
fn a_record_of_any_size_and_revision_is_read_as_it_was_written() {
    let (mut both, bytes) = (Both::default(), [0xFF; limits::KEY_BYTES_MAX]);
    for size in (0..1100).chain([limits::KEY_BYTES_MAX]) {
        for (revision, deadline) in [((1 << 48) - 1, None), (1, Some(limits::DEADLINE_MAX)), (1 << 48, None)]
        {
            both.put(&bytes[..size], Record { deadline, ..Record::plain(revision, b"") });
            both.put(b"key", Record { deadline, ..Record::plain(revision, &bytes[..size]) });
        }
    }
    both.check(b"key");
}

#[test]
#[ignore = "slow: needs many keys"]
fn records_around_the_size_of_each_wide_class_are_renewed_and_waste_little() {
    let (mut both, mut bytes) = (Both::default(), vec![0; 140 << 10]);
    fastrand::Rng::with_seed(0).fill(&mut bytes);
    let cells = (128..).map(page::place_bytes).take_while(|cell| *cell <= bytes.len());
    for size in cells.flat_map(|cell| [28, 27, 19, 18].map(|less| cell - less)) {
        both.put(b"key", Record::plain(1, &bytes[..size]));
        for (revision, deadline) in [(2, Some(7)), (3, Some(8)), (1 << 48, Some(9)), (4, None)] {
            both.retime(b"key", Record { deadline, ..Record::plain(revision, b"") });
        }
        assert!((size..size + size / 32 + 20).contains(&(both.map.allocated() as usize)), "{size}");
    }
    both.check(b"");
}

#[test]
fn pages_of_wide_cells_are_given_back_whichever_keys_go() {
    let (mut both, value) = (Both::default(), vec![7; 16_000]);
    (0..640_u32).for_each(|key| both.put(&key.to_be_bytes(), Record::plain(key.into(), &value)));
    assert_eq!(both.map.records.pages_and_holes(), (20, 0));
    (0..640_u32).filter(|key| key % 10 != 0).for_each(|key| both.remove(&key.to_be_bytes()));
    assert_eq!(both.map.records.pages_and_holes(), (3, 2));
    both.check(b"");
}

#[test]
fn a_scan_begins_and_ends_at_any_key_and_between_any_two() {
    let mut both = Both::default();
    both.check(b"");
    (0..300_u16).for_each(|key| both.load(&(2 * key + 1).to_be_bytes(), Record::plain(1, b"")));
    both.map.end_load();
    for bound in 0..=600_u16 {
        let (key, before) = (bound.to_be_bytes(), usize::from(bound / 2));
        assert_eq!(
            (both.map.descending(Some(&key)).count(), both.map.ascending(&key).count()),
            (before, 300 - before)
        );
    }
}

#[test]
fn keys_that_extend_each_other_or_differ_in_one_bit_are_in_order() {
    for (seed, prefix_bytes) in (0..).zip([0, 13, limits::KEY_BYTES_MAX - 5]) {
        let (mut random, mut both) = (fastrand::Rng::with_seed(seed), Both::default());
        let mut key = || {
            let end: Vec<_> =
                (0..random.usize(..=5)).map(|_| [0, 1, 0x80, 0xFF][random.usize(..4)]).collect();
            [vec![0; prefix_bytes], end].concat()
        };
        for _ in 0..800 {
            both.put(&key(), Record::plain(1, b""));
            both.put(&key(), Record::plain(1, b""));
            both.remove(&key());
            let bound = [key(), key()[prefix_bytes..].to_vec()].concat();
            let (after, before) =
                (both.map.ascending(&bound).next(), both.map.descending(Some(&bound)).next());
            let key_of = |(key, _): (&Vec<u8>, _)| key.clone();
            assert_eq!(
                after.map(|item| item.key.to_vec()),
                both.model.range(bound.clone()..).next().map(key_of)
            );
            assert_eq!(
                before.map(|item| item.key.to_vec()),
                both.model.range(..bound).next_back().map(key_of)
            );
        }
        both.check(&key());
    }
}

/// A key from families with long and nested prefixes. Many keys extend others, also by zeros.
fn random_key(random: &mut fastrand::Rng) -> Vec<u8> {
    let mut key = vec![b'p'; [0, 6, 21, 62][random.usize(..4)]];
    for _ in 0..random.usize(..7) {
        key.extend([&[0][..], &[1], b"p", &[0xFF], &[0; 7], b"/segment/"][random.usize(..6)]);
    }
    key
}

#[test]
fn keys_are_in_order_whether_they_were_inserted_or_sorted_later() {
    for seed in 0..3 {
        let (mut random, mut both) = (fastrand::Rng::with_seed(seed), Both::default());
        let mut keys = Vec::new();
        // The lengths give backlogs that overflow, that are inserted, and that are merged.
        for (round, steps) in (seed..).zip([5000, 40, 100, 0, 2500, 300, 7]) {
            if round % 3 != 2 {
                both.map.defer_order();
            }
            for step in 0..steps {
                // Values change their class, so that records move.
                let record = Record::plain(1, &[1; 40][..step / 500 % 2 * 40]);
                keys.push(random_key(&mut random));
                both.put(&keys[keys.len() - 1], record);
                let earlier = &keys[random.usize(keys.len().saturating_sub(1 << (step % 12))..keys.len())];
                both.map.look_ahead([(both.map.hash(earlier), MapChange::Remove)].into_iter());
                if random.u8(..8) == 0 { both.remove(earlier) } else { both.put(earlier, record) }
            }
            both.map.resume_order();
            both.check(&random_key(&mut random));
        }
        keys.iter().for_each(|key| both.remove(key));
        both.check(b"");
    }
}

#[test]
fn keys_in_the_inbox_are_found_after_all_others_are_removed() {
    let mut both = Both::default();
    for key in [b"z", b"m", b"c"] {
        both.put(key, Record::plain(1, b""));
    }
    both.remove(b"z");
    both.check(b"d");
    for key in [b"d", b"m", b"n"] {
        both.load(key, Record::plain(2, b""));
        both.check(key);
    }
}

#[test]
fn the_longest_keys_are_sorted_even_if_each_extends_the_one_before() {
    let (mut both, bytes) = (Both::default(), [0; limits::KEY_BYTES_MAX]);
    both.map.defer_order();
    (0..=bytes.len()).rev().step_by(7).for_each(|size| both.put(&bytes[..size], Record::plain(1, b"")));
    both.map.resume_order();
    both.check(b"");
}

#[test]
fn the_tree_of_starts_is_what_a_plain_model_says_while_it_grows_and_shrinks() {
    for seed in 0..4 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut starts, mut model) = (starts::Starts::new(0), BTreeMap::from([(Vec::new(), 0)]));
        for step in 1..1500 {
            let key = random_key(&mut random);
            let start = model.range(..=key.clone()).next_back().unwrap().0.clone();
            assert_eq!(*starts.leaf_for(&key), model[&start]);
            assert!(starts.ascending(&key).eq(model.range(start.clone()..).map(|(_, leaf)| *leaf)));
            assert!(starts.descending(&key).eq(model.range(..=key.clone()).rev().map(|(_, leaf)| *leaf)));
            if start != key && random.u32(..1000) > step {
                starts.insert(&key, step);
                model.insert(key, step);
            } else if !start.is_empty() {
                starts.remove(&start);
                model.remove(&start);
            }
        }
    }
}

#[test]
fn a_bulk_load_fills_its_leaves_and_takes_keys_out_of_order_too() {
    let mut both = Both::default();
    both.map.begin_load(2560);
    (0..2560_u16).for_each(|key| both.load(&key.to_be_bytes(), Record::plain(1, b"first")));
    assert_eq!((both.map.order.check(&both.map.records), both.map.records.pages_and_holes()), (20, (5, 0)));
    for key in [4000_u16, 4000, 7, 4001, 3500, 4002] {
        both.load(&key.to_be_bytes(), Record::plain(2, b"a value of another class"));
    }
    both.remove(&4002_u16.to_be_bytes());
    both.check(b"");
}

#[test]
fn keys_that_come_almost_in_order_fill_their_leaves() {
    let mut both = Both::default();
    (0..12_000_u16).for_each(|key| both.put(&(key ^ 15).to_be_bytes(), Record::plain(1, b"")));
    both.check(b"");
    let leaves = both.map.order.check(&both.map.records);
    assert!(leaves <= 12_000 / 96, "{leaves} leaves are less than three quarters full");
}

#[test]
fn pages_and_leaves_are_given_back_whichever_keys_go() {
    let (mut both, keys) = (Both::default(), 20 * PAGE_RECORDS as u32);
    (0..keys).for_each(|key| both.put(&key.to_be_bytes(), Record::plain(1, &[1; 50])));
    assert_eq!(both.map.records.pages_and_holes(), (20, 0));
    (0..keys).filter(|key| key % 10 != 0).for_each(|key| both.remove(&key.to_be_bytes()));
    assert_eq!(both.map.records.pages_and_holes(), (3, 64));
    let leaves = both.map.order.check(&both.map.records);
    assert!(leaves <= both.map.len() / 40, "{leaves} leaves");

    (0..keys).step_by(10).for_each(|key| both.put(&key.to_be_bytes(), Record::plain(2, b"shorter")));
    assert_eq!(both.map.records.pages_and_holes(), (1 + 2, 64), "the old class keeps only holes");
    both.check(b"");
    (0..keys).step_by(10).for_each(|key| both.remove(&key.to_be_bytes()));
    both.check(b"");
    assert_eq!((both.map.records.pages_and_holes(), both.map.order.check(&both.map.records)), ((2, 128), 1));
}
