//! Applications on a sharded cluster, while its slots move.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_lite::future;
use quorate_client::shard::{SLOTS, ShardId, Slots, slot_of};
use quorate_client::{
    Acks, Client, Condition, Consistency, Durability, ErrorKind, Event, MoveStage, SessionToken, Table,
    WatchPosition, internal, starting_with,
};
use quorate_server::testing::{TestCluster, TestClusterBuilder};
use smol::block_on;

use crate::programs::{Program, quorate, servers};

const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) fn builder(replicas: u8) -> TestClusterBuilder {
    TestCluster::builder(replicas, replicas / 2 + 1).durability(Durability::Os).patience(PATIENCE)
}

pub(crate) fn connect(cluster: &TestCluster) -> Client {
    Client::connect(cluster.addresses()).unwrap().with_deadline(PATIENCE)
}

fn slot(key: &str) -> Slots {
    slot_of(key.as_bytes()).into_iter().collect()
}

fn owner(client: &Client, key: &str) -> ShardId {
    block_on(client.shards().map()).unwrap().unwrap().owner(slot_of(key.as_bytes()).unwrap()).shard
}

/// Returns a key that this shard owns.
pub(crate) fn key_in(shards: &[TestCluster], shard: ShardId) -> String {
    let client = connect(&shards[0]);
    keys(100).into_iter().find(|key| owner(&client, key) == shard).unwrap()
}

/// Moves the slot of a key to the other of two shards, with a client of its own.
fn move_away(shards: &[TestCluster], key: &str) {
    let mover = connect(&shards[0]);
    block_on(mover.shards().move_slots(&slot(key), 3 - owner(&mover, key))).unwrap();
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|at| format!("key/{at:04}")).collect()
}

fn fill(client: &Client, keys: &[String]) {
    keys.iter().for_each(|key| _ = block_on(client.set(key, key)).unwrap());
}

fn scanned(mut scan: quorate_client::Scan<'_>) -> Vec<String> {
    let next = || block_on(scan.next()).map(|item| String::from_utf8(item.unwrap().key).unwrap());
    std::iter::from_fn(next).collect()
}

fn key_counts(client: &Client) -> Vec<u64> {
    block_on(client.shards().reports()).unwrap().into_iter().map(|(_, report)| report.unwrap().keys).collect()
}

#[test]
fn a_client_with_the_address_of_any_shard_reads_and_writes_all_keys() {
    let (shards, keys) = (builder(1).start_shards(3).unwrap(), keys(200));
    fill(&connect(&shards[2]), &keys);
    for consistency in [Consistency::Linearizable, Consistency::Session, Consistency::Local] {
        let client = || connect(&shards[1]).with_consistency(consistency);
        assert!(block_on(client().get(&keys[0])).unwrap().value.is_some());
        assert_eq!(scanned(client().scan(..).items_per_page(7)), keys);
        assert!(scanned(client().scan(..).reverse().keys_only()).iter().eq(keys.iter().rev()));
        let found = block_on(client().get_many(keys.iter().map(String::as_str).chain(["absent"]))).unwrap();
        let values: Vec<_> = found.entries.into_iter().map(|entry| entry.map(|entry| entry.value)).collect();
        assert!(values.into_iter().eq(keys.iter().map(|key| Some(key.clone().into_bytes())).chain([None])));
    }
    let client = connect(&shards[0]);
    assert!(key_counts(&client).iter().all(|count| (50..85).contains(count)));
    assert_eq!(block_on(connect(&shards[0]).delete_prefix("key/01")), Ok(100));
    assert_eq!(scanned(client.scan(..)), keys[..100]);
}

#[test]
fn a_batch_needs_one_slot_and_its_refusal_explains_tags() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    let refused = block_on(client.batch_of([client.set("b", "1"), client.set("c", "2")])).unwrap_err();
    assert!(refused.is_across_slots() && refused.to_string().contains("{user/7}/name"), "{refused}");
    assert_eq!(refused.kind(), ErrorKind::Refused);
    block_on(client.batch_of([client.set("{a}1", "1"), client.set("{a}2", "2")])).unwrap();
    assert_eq!(scanned(client.scan(..)), ["{a}1", "{a}2"]);
}

#[test]
fn a_cluster_grows_and_shrinks_under_load_and_counts_each_increment_once() {
    let first = builder(3).start().unwrap();
    let client = connect(&first);
    let admin = connect(&first);
    let keys = keys(300);
    fill(&client, &keys);
    let others = [2, 3].map(|shard| builder(3).shard(shard).start().unwrap());
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let count = |task: usize| {
            let mut counted = 0;
            while !is_done.load(Ordering::Relaxed) {
                let sum = block_on(client.increment(format!("count/{task}/{}", counted % 16), 1)).unwrap();
                assert_eq!(sum, counted / 16 + 1);
                counted += 1;
            }
        };
        (0..3).for_each(|task| _ = scope.spawn(move || count(task)));
        let changed = block_on(async {
            let shards = admin.shards();
            for other in &others {
                shards.add(other.addresses()).await?;
            }
            shards.rebalance().await?;
            let even = shards
                .reports()
                .await?
                .into_iter()
                .map(|(_, report)| report.unwrap().state.unwrap().owned.len());
            let even = even.collect::<Vec<_>>();
            shards.remove(1).await.map(|()| even)
        });
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(changed, Ok(vec![5462, 5461, 5461]));
    });
    assert_eq!(block_on(client.status(false)).unwrap().view().keys, 3, "only its own keys are left");
    drop(first);
    assert_eq!(scanned(connect(&others[1]).scan(starting_with("key/"))), keys);
}

#[test]
fn revisions_conditions_and_deadlines_hold_across_a_move() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    (0..50).for_each(|_| _ = block_on(client.set("{k}other", "raises the revisions")).unwrap());
    let mut last = block_on(client.set("{k}", "0").ttl(Duration::from_secs(3600))).unwrap().revision();
    let deadline = || block_on(client.get_many(["{k}"])).unwrap().entries.remove(0).unwrap().expires_at;
    let first_deadline = deadline();
    for acks in [Acks::Quorum, Acks::All, Acks::Copies(1)] {
        move_away(&shards, "{k}");
        let written =
            block_on(client.set("{k}", "1").keep_ttl().if_revision(last).acks(acks)).unwrap().unwrap();
        assert!(written.revision() > last);
        assert!(block_on(client.set("{k}", "stale").if_revision(last)).unwrap().is_err());
        last = written.revision();
        assert_eq!(block_on(client.get("{k}")).unwrap().value.unwrap().revision, last);
    }
    assert!(first_deadline.is_some() && deadline() == first_deadline);
    move_away(&shards, "{k}");
    let receipt = block_on(client.set("{k}", "2").progress().next()).unwrap().unwrap();
    assert!(receipt.index > last);
}

#[test]
fn a_lock_is_kept_across_a_move_and_the_next_holder_has_a_higher_token() {
    let shards = builder(1).start_shards(2).unwrap();
    let (client, other) = (connect(&shards[0]), connect(&shards[1]));
    let guard = block_on(client.lock("{job}lock").ttl(PATIENCE)).unwrap();
    let mut holders = other.lock("{job}lock").holders();
    assert!(block_on(holders.next()).unwrap().unwrap().is_some());
    move_away(&shards, "{job}");
    assert!(block_on(other.lock("{job}lock").try_once()).unwrap().is_err());
    block_on(client.set("{job}result", "done").only_if(guard.name(), guard.condition())).unwrap().unwrap();
    let token = guard.token();
    block_on(guard.release()).unwrap();
    assert!(block_on(holders.next()).unwrap().unwrap().is_none());
    assert!(block_on(other.lock("{job}lock")).unwrap().token() > token);
}

#[test]
fn a_watch_from_before_the_first_shard_gets_each_change_once_while_slots_move_there_and_back() {
    let shards = [builder(1).start().unwrap(), builder(1).shard(2).start().unwrap()];
    let client = connect(&shards[0]);
    let admin = connect(&shards[0]);
    let keys = keys(20);
    let mut watch = client.watch(starting_with("key/"));
    block_on(watch.begin()).unwrap();
    block_on(admin.shards().add(shards[1].addresses())).unwrap();
    let mut expected = BTreeMap::<Vec<u8>, Vec<u64>>::new();
    for (slots, to) in [(0..8000, 2), (4000..12_000, 1), (2000..SLOTS, 2), (0..3000, 1)] {
        for key in &keys {
            expected
                .entry(key.clone().into())
                .or_default()
                .push(block_on(admin.set(key, "v")).unwrap().revision());
        }
        block_on(admin.shards().move_slots(&slots.into(), to)).unwrap();
    }
    expected
        .entry(b"key/last".into())
        .or_default()
        .push(block_on(admin.set("key/last", "")).unwrap().revision());
    let mut seen = BTreeMap::<Vec<u8>, Vec<u64>>::new();
    for at in 0..81 {
        let change = block_on(watch.next()).unwrap().unwrap();
        seen.entry(change.key).or_default().push(change.index);
        // From here on, each tenth change comes from a new watch of a new client.
        if at >= 30 && at % 10 == 0 {
            let position: WatchPosition = watch.position().unwrap().to_string().parse().unwrap();
            watch = connect(&shards[at / 10 % 2]).watch(starting_with("key/")).after_position(position);
        }
    }
    assert_eq!(seen, expected);
}

#[test]
fn a_token_starts_a_watch_only_if_its_shard_had_all_keys_of_the_watch() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    let token = block_on(client.set("a", "0")).unwrap().token();
    move_away(&shards, "a");
    let revision = block_on(client.set("a", "1")).unwrap().revision();
    let mut watch = connect(&shards[1]).watch_key(b"a").after(token);
    assert_eq!(block_on(watch.next()).unwrap().unwrap().index, revision);
    assert_eq!(watch.token().unwrap().shard(), Some(owner(&client, "a")));
    let refused = block_on(client.watch(..).after(token).next()).unwrap().unwrap_err();
    assert!(refused.to_string().contains("position of a watch"), "{refused}");
}

#[test]
fn current_then_changes_of_a_table_follows_all_shards() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    let table: Table<i64, i64> = client.table("squares");
    (0..40).for_each(|at| _ = block_on(table.set(&at, &0)).unwrap());
    let (mut events, mut copy) = (connect(&shards[1]).watch(..).with_current(), BTreeMap::new());
    loop {
        match block_on(events.next()).unwrap().unwrap() {
            Event::Current => break,
            event => event.apply_to(&mut copy),
        }
    }
    assert_eq!(copy.len(), 40);
    block_on(client.shards().move_slots(&(0..6000).into(), 2)).unwrap();
    (0..40)
        .for_each(|at| _ = block_on(table.delete(&at).only_if(table.key(&at), Condition::Present)).unwrap());
    for left in (0..40).rev() {
        block_on(events.next()).unwrap().unwrap().apply_to(&mut copy);
        assert_eq!(copy.len(), left);
    }
}

#[test]
fn a_session_read_sees_the_write_of_its_token_at_any_replica_after_a_move() {
    let shards = builder(3).start_shards(2).unwrap();
    let (writer, reader) = (connect(&shards[0]), connect(&shards[1]).with_consistency(Consistency::Session));
    for round in 0..4 {
        move_away(&shards, "k");
        let revision = block_on(writer.set("k", round.to_string())).unwrap().revision();
        reader.see(writer.session_token().to_string().parse().unwrap());
        (0..3).for_each(|_| assert_eq!(block_on(reader.get("k")).unwrap().value.unwrap().revision, revision));
    }
}

#[test]
fn a_session_read_is_refused_if_its_token_names_a_write_that_a_failover_has_dropped() {
    let mut shards = builder(3).start_shards(2).unwrap();
    let writer = connect(&shards[0]);
    let kept = block_on(writer.set("a", "1")).unwrap().token();
    shards[1].kill_leader().unwrap();
    let later = block_on(writer.set("a", "2")).unwrap().token();
    // The entry of the later write, as if the first leader had appended it.
    let lost =
        format!("{}-{:x}", kept.to_string().rsplit_once('-').unwrap().0, later.index()).parse().unwrap();
    for (token, error) in [(kept, None), (lost, Some(quorate_client::Refusal::TokenLost.into()))] {
        let reader = connect(&shards[0]).with_consistency(Consistency::Session);
        reader.see(token);
        assert_eq!(block_on(reader.get("a")).err(), error);
    }
}

#[test]
fn a_move_that_is_dropped_after_any_number_of_polls_leaves_every_key_served() {
    let (shards, keys) = (builder(1).start_shards(2).unwrap(), keys(30));
    fill(&connect(&shards[0]), &keys);
    for polls in 1..30 {
        let (mover, slots) = (connect(&shards[0]).shards(), Slots::from(0..4000));
        let (mut moving, mut left) = (Box::pin(mover.move_slots(&slots, polls % 2 + 1)), polls);
        block_on(future::poll_fn(|cx| {
            left -= 1;
            if left == 0 { ().into() } else { moving.as_mut().poll(cx).map(Result::unwrap) }
        }));
        drop(moving);
        assert_eq!(scanned(connect(&shards[1]).scan(..)), keys);
    }
    let client = connect(&shards[0]);
    block_on(client.shards().repair(&[], false)).unwrap();
    assert_eq!(key_counts(&client).iter().sum::<u64>(), 30);
}

#[test]
#[ignore = "slow: works through failovers"]
fn a_move_begins_again_when_its_source_loses_its_leader_and_shards_restart_with_their_slots() {
    let (mut shards, keys) = (builder(3).start_shards(2).unwrap(), keys(40));
    let client = connect(&shards[0]);
    keys.iter().for_each(|key| _ = block_on(client.set(key, vec![7; 30_000])).unwrap());
    let (stages, seen) = smol::channel::unbounded();
    let mover = client.shards().on_progress(move |progress| _ = stages.try_send(progress.stage));
    let all = Slots::all();
    let mut moving = Box::pin(mover.move_slots(&all, 2));
    block_on(future::or(async { _ = seen.recv().await }, async { _ = (&mut moving).await }));
    let killed = shards[0].kill_leader().unwrap();
    block_on(moving).unwrap();
    assert!(std::iter::from_fn(|| seen.try_recv().ok()).any(|stage| stage == MoveStage::Aborted));
    shards[0].restart(killed).unwrap();
    for node in shards[1].nodes().collect::<Vec<_>>() {
        shards[1].kill(node).unwrap();
        shards[1].restart(node).unwrap();
    }
    assert_eq!(scanned(client.scan(..)), keys);
    assert_eq!(key_counts(&client), [0, 40]);
}

#[test]
fn only_an_empty_cluster_that_was_started_as_a_free_shard_is_added() {
    let (first, plain) = (builder(1).start().unwrap(), builder(1).start().unwrap());
    let [second, twin] = [(); 2].map(|()| builder(1).shard(2).start().unwrap());
    let named = builder(1).name("other").shard(3).start().unwrap();
    let waiting = block_on(connect(&second).with_deadline(Duration::from_secs(1)).get("k")).unwrap_err();
    assert_eq!(waiting.kind(), ErrorKind::Retryable, "it must not say that the key is absent");
    let shards = connect(&first).shards();
    let refusal = |cluster: &TestCluster| block_on(shards.add(cluster.addresses())).unwrap_err().to_string();
    assert!(refusal(&plain).contains("--shard"));
    assert!(refusal(&named).contains("--cluster \"test\""));
    assert_eq!(block_on(shards.map()), Ok(None));
    (0..2).for_each(|_| assert_eq!(block_on(shards.add(second.addresses())), Ok(2)));
    assert!(refusal(&twin).contains("there is a shard 2 already"));
}

#[test]
fn the_first_move_has_to_be_forced_if_applications_send_batches_across_slots() {
    let (first, second) = (builder(1).start().unwrap(), builder(1).shard(2).start().unwrap());
    let client = connect(&first);
    block_on(client.shards().add(second.addresses())).unwrap();
    block_on(client.batch_of([client.set("a", "1"), client.set("b", "2")])).unwrap();
    assert!(block_on(client.shards().rebalance()).unwrap_err().to_string().contains("--force"));
    block_on(client.shards().force(true).rebalance()).unwrap();
    assert_eq!(key_counts(&client), [1, 1]);
}

#[test]
fn a_move_to_a_shard_without_room_is_given_up_and_blocks_no_other_command() {
    let first = builder(1).start().unwrap();
    let small = builder(1).shard(2).settings(|node| node.memory_bytes_max = 1 << 16).start().unwrap();
    let (client, keys) = (connect(&first), keys(40));
    keys.iter().for_each(|key| _ = block_on(client.set(key, "x".repeat(1 << 16))).unwrap());
    block_on(client.shards().add(small.addresses())).unwrap();
    let refused = block_on(client.shards().force(true).rebalance()).unwrap_err().to_string();
    assert!(refused.contains("shard 2 has no memory"), "{refused}");
    block_on(client.shards().remove(2)).unwrap();
    assert_eq!(scanned(client.scan(..)), keys);
}

#[test]
fn a_client_can_still_be_used_inside_catch_unwind() {
    let cluster = builder(1).start().unwrap();
    let client = connect(&cluster);
    let (borrowed, owned) = (&client, client.clone());
    let read = std::panic::catch_unwind(move || {
        block_on(owned.set("key", "value").into_future()).unwrap();
        crate::programs::text_of(borrowed, "key")
    });
    assert_eq!(read.unwrap().as_deref(), Some("value"));
}

#[test]
fn many_keys_take_one_write_for_each_shard_and_follow_slots_that_have_moved() {
    let (shards, keys) = (builder(1).start_shards(2).unwrap(), keys(100));
    let client = connect(&shards[0]);
    block_on(client.shards().map()).unwrap();
    let set_all = || {
        let writes = internal::write_batches(&client, &keys, |key| key.as_bytes(), |key| client.set(key, ""));
        block_on(writes).unwrap().len()
    };
    assert_eq!(set_all(), 2);
    move_away(&shards, &keys[50]);
    assert_eq!(block_on(connect(&shards[0]).delete_prefix("key/")), Ok(100));
    set_all();
    assert_eq!(scanned(client.scan(..)), keys);
    assert_eq!((key_counts(&client).iter().sum::<u64>(), set_all()), (100, 2));
}

#[test]
fn commands_print_a_token_of_the_shard_that_has_their_key() {
    let shards = builder(1).start_shards(2).unwrap();
    let mut last = block_on(connect(&shards[0]).set("a", "1")).unwrap().revision();
    for line in ["increment a", "ttl a", "lock {a}lock -- true"] {
        let arguments: Vec<_> = ["--format", "json"].into_iter().chain(line.split(' ')).collect();
        let printed = quorate(&servers(&shards[0]), &arguments).printed();
        let token: SessionToken = printed.split('"').find_map(|text| text.parse().ok()).expect(&printed);
        assert!(token.shard() == Some(2) && token.index() > last, "{printed}");
        last = token.index() - 1;
    }
}

#[test]
fn a_watch_refuses_a_token_that_names_no_entry() {
    let shards = builder(1).start_shards(2).unwrap();
    let mut watch = connect(&shards[0]).watch_key(b"b").after("q1-10000000000-0".parse().unwrap());
    let refused = block_on(watch.begin()).unwrap_err();
    assert!(refused.to_string().contains("this token does not say"), "{refused}");
}
