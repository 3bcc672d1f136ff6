//! Blocks of a snapshot whose store changes meanwhile.

use quorate_protocol::request::{Mutation, Write};

use super::*;

/// The blocks of a store's snapshot, and the number of calls that produced them.
fn read(store: &mut Store) -> (Vec<Block>, usize) {
    let mut blocks = Vec::new();
    let mut steps = 0;
    let mut is_last = false;
    while !is_last {
        let block;
        (block, is_last) = next_block(store);
        blocks.extend((!block.is_empty()).then_some(block));
        steps += 1;
    }
    (blocks, steps)
}

#[test]
fn new_keys_are_passed_over_in_many_steps_and_blocks_end_where_they_would_without_them() {
    let (mut store, mut index) = (Store::default(), 0);
    let mut set = |store: &mut Store, key: String| {
        index += 1;
        store.apply(index, &Write::One(Mutation::Set { key: key.as_bytes(), value: &[7; 100] }));
    };
    (0..1500).for_each(|key| set(&mut store, format!("key {key:04}")));
    set(&mut store, "the last key".into());
    store.begin_snapshot();
    let (expected, steps) = read(&mut store);
    assert_eq!((expected.len(), steps), (3, 3));

    store.begin_snapshot();
    (0..1500).for_each(|key| (0..4).for_each(|new| set(&mut store, format!("key {key:04} new {new}"))));
    (0..20_000).for_each(|key| set(&mut store, format!("last {key}")));
    let (blocks, steps) = read(&mut store);
    assert!(blocks == expected, "{} blocks", blocks.len());
    assert!(steps > 20, "26,000 keys were passed over in {steps} steps");
}

#[test]
#[ignore = "slow: needs many keys"]
fn a_snapshot_comes_to_its_end_although_each_iteration_brings_more_new_keys_than_few() {
    let (mut store, mut index) = (Store::default(), 1);
    let mut iterate = |store: &mut Store, keys: u32| {
        let first = index * 10_000;
        index += 1;
        let keys: Vec<_> = (first..first + u64::from(keys)).map(u64::to_be_bytes).collect();
        let new = keys.iter().map(|key| Mutation::Set { key, value: &[] });
        store.apply(index, &Write::Batch(new.collect()));
    };
    store.apply(1, &Write::One(Mutation::Set { key: b"after all new keys", value: &[] }));
    store.begin_snapshot();
    (0..5).for_each(|_| iterate(&mut store, 4000));
    let ends = (0..100).any(|_| {
        iterate(&mut store, 4000);
        next_block(&mut store).1
    });
    assert!(ends, "keys that come in order are never all passed over");
}
