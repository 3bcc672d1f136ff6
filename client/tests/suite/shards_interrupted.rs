//! Moves that stop halfway, and watches that are read while their slots change hands.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_lite::{StreamExt, future};
use quorate_client::shard::{Report, Slots, Standing, slot_of};
use quorate_client::{Client, Consistency, ErrorKind, Event, MoveStage, starting_with};
use quorate_protocol::request::{Range, RangeEnd};
use quorate_protocol::response::{Outcome, Response};
use quorate_protocol::{extension, parse, shard};
use quorate_server::testing::TestCluster;
use smol::block_on;

use crate::shards::{builder, connect};
use crate::shards_late::exchange;

fn slot(key: &str) -> Slots {
    slot_of(key.as_bytes()).into_iter().collect()
}

/// Two shards, of which the first has all slots.
fn two() -> ([TestCluster; 2], Client) {
    let shards = [1, 2].map(|shard| builder(1).shard(shard).start().unwrap());
    let client = connect(&shards[0]);
    block_on(client.shards().add(shards[1].addresses())).unwrap();
    (shards, client)
}

fn reports(client: &Client) -> Vec<Report> {
    block_on(client.shards().reports()).unwrap().into_iter().map(|(_, report)| report.unwrap()).collect()
}

/// Moves the slot of a key to shard 2, and drops the mover once the reports show that it is far enough.
fn interrupt_move(first: &TestCluster, key: &str, is_far_enough: impl Fn(&[Report]) -> bool) {
    let observer = connect(first);
    let mover = connect(first).shards().force(true);
    let slots = slot(key);
    loop {
        let mut moving = pin!(mover.move_slots(&slots, 2));
        let is_caught = poll_fn(|cx| match is_far_enough(&reports(&observer)) {
            true => Poll::Ready(true),
            false => moving.as_mut().poll(cx).map(|moved| moved.map(|()| false).unwrap()),
        });
        if block_on(is_caught) {
            return;
        }
        block_on(mover.move_slots(&slots, 1)).unwrap();
    }
}

fn has_released(source: &Report) -> bool {
    source.moving().is_some_and(|moving| moving.ticket.is_some())
}

#[test]
fn a_repair_does_not_remove_the_only_copy_of_released_keys_unless_it_may() {
    let ([first, second], client) = two();
    block_on(client.set("k", "the only copy")).unwrap();
    interrupt_move(&first, "k", |reports| has_released(&reports[0]));
    drop(second);
    let empty = builder(1).shard(2).start().unwrap();
    let client = connect(&first);
    let refused = block_on(client.shards().repair(&empty.addresses(), false)).unwrap_err();
    let source = block_on(quorate_client::internal::own_report(&client)).unwrap();
    assert!(has_released(&source) && source.keys == 1, "{source:?}");
    assert!(refused.to_string().contains("back up shard 1"), "{refused}");
    assert_eq!(block_on(client.shards().repair(&empty.addresses(), true)).unwrap().emptied, slot("k"));
}

#[test]
#[ignore = "slow: makes many writes"]
fn current_then_changes_misses_no_key_that_is_written_behind_an_empty_page() {
    let ([first, _second], client) = two();
    // Shard 2 keeps hidden copies of these keys. A page of a scan passes over less than half of them.
    let keys: Vec<_> = (0..17_000).map(|at| format!("{{x}}{at}")).collect();
    for keys in keys.chunks(1000) {
        block_on(client.batch_of(keys.iter().map(|key| client.set(key, "")))).unwrap();
    }
    block_on(client.shards().move_slots(&slot("other"), 2)).unwrap();
    interrupt_move(&first, "x", |reports| reports[1].keys == 17_000 && reports[1].moving().is_some());
    assert_eq!(block_on(client.delete_prefix("{x}")), Ok(17_000));
    for polls in 1..8 {
        let mut events = client.watch(..).with_current();
        let mut copy = BTreeMap::new();
        let mut left = polls;
        block_on(poll_fn(|cx| {
            left -= 1;
            if left == 0 { Poll::Ready(()) } else { events.poll_next(cx).map(drop) }
        }));
        block_on(client.set("a{t}", "")).unwrap();
        // The second of these comes as a change, and so after all earlier changes of its slot.
        for key in ["~{t}", "b{t}"] {
            block_on(client.set(key, "")).unwrap();
            while !copy.contains_key(key.as_bytes()) {
                block_on(events.next()).unwrap().unwrap().apply_to(&mut copy);
            }
        }
        assert!(copy.contains_key(&b"a{t}"[..]), "after {polls} polls");
        block_on(client.delete_range(..)).unwrap();
    }
}

#[test]
fn the_token_of_current_then_changes_does_not_go_back_when_its_key_moves_to_lower_revisions() {
    let (_shards, client) = two();
    (0..50).for_each(|_| _ = block_on(client.set("k", "raises the revisions")).unwrap());
    let mut events = client.watch_key(b"k").with_current();
    while !matches!(block_on(events.next()).unwrap().unwrap(), Event::Current) {}
    let reported = block_on(client.set("k", "reported")).unwrap().revision();
    block_on(events.next()).unwrap().unwrap();
    block_on(client.shards().move_slots(&slot("k"), 2)).unwrap();
    block_on(poll_fn(|cx| {
        assert!(events.poll_next(cx).is_pending());
        let Some(token) = events.token() else { return Poll::Pending };
        assert!(token.index() >= reported, "a watch after {token} would repeat the change {reported}");
        if token.shard() == Some(2) { Poll::Ready(()) } else { Poll::Pending }
    }));
}

#[test]
fn only_the_target_of_an_open_move_tells_a_watch_that_its_slots_are_arriving() {
    let ([first, second], client) = two();
    block_on(client.shards().move_slots(&slot("gone"), 2)).unwrap();
    interrupt_move(&first, "k", |reports| reports[1].moving().is_some() && !has_released(&reports[0]));
    let reports = reports(&client);
    for (shard, report, owned, expected) in [
        (&second, &reports[1], slot("k"), shard::arriving()),
        (&second, &reports[1], slot("other"), shard::moved()),
        (&first, &reports[0], Slots::all(), shard::moved()),
    ] {
        let (range, after) = (Range { start: b"a", end: RangeEnd::Before(b"z") }, Some(report.token));
        let answer = exchange(shard, extension::Operation::WatchShard { range, after, owned });
        assert_eq!(parse::<Response<'_>>(&answer).unwrap().outcome, Outcome::Refused(expected));
    }
}

#[test]
fn a_position_in_a_removed_shard_is_refused_also_if_another_shard_has_its_number() {
    let ([first, second], client) = two();
    block_on(client.shards().move_slots(&slot("k"), 2)).unwrap();
    let mut watch = client.watch(starting_with("k"));
    block_on(watch.begin()).unwrap();
    let position = watch.position().unwrap();
    block_on(client.set("k", "must not be missed")).unwrap();
    block_on(client.shards().remove(2)).unwrap();
    drop((watch, second));
    let again = builder(1).shard(2).start().unwrap();
    block_on(client.shards().add(again.addresses())).unwrap();
    block_on(client.shards().move_slots(&slot("other"), 2)).unwrap();
    let mut watch = connect(&first).watch(starting_with("k")).after_position(position);
    assert_ne!(block_on(watch.begin()).unwrap_err().kind(), ErrorKind::Retryable);
}

#[test]
fn current_then_changes_reads_again_if_its_shard_was_removed_and_another_has_the_number() {
    let ([first, second], client) = two();
    block_on(client.shards().move_slots(&slot("k"), 2)).unwrap();
    let watcher = connect(&first);
    let mut events = watcher.watch_key(b"k").with_current();
    assert_eq!(block_on(events.next()), Some(Ok(Event::Current)));
    block_on(client.set("k", "must not be missed")).unwrap();
    block_on(client.shards().remove(2)).unwrap();
    drop(second);
    let again = builder(1).shard(2).start().unwrap();
    block_on(client.shards().add(again.addresses())).unwrap();
    block_on(watcher.shards().map()).unwrap();
    assert!(matches!(block_on(events.next()), Some(Ok(Event::Set(_)))));
    assert_eq!(block_on(events.next()), Some(Ok(Event::Current)));
}

#[test]
fn closing_a_client_ends_its_watches_and_sessions_at_all_shards() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    ["a", "b"].into_iter().for_each(|key| _ = block_on(client.set(key, "")).unwrap());
    let mut watch = client.watch_key(b"a");
    block_on(watch.begin()).unwrap();
    block_on(client.clone().close());
    assert_eq!(block_on(watch.next()), Some(Err(quorate_client::Error::Closed)));
    for shard in &shards {
        assert_eq!(block_on(connect(shard).status(false)).unwrap().view().sessions, 0);
    }
}

/// A client of the second of two shards. It has written "a" there, and is given the token of an entry that is still
/// to come, as after a write that was acknowledged below the quorum.
fn with_early_token(entries_ahead: u64) -> (Vec<TestCluster>, Client) {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[1]).with_consistency(Consistency::Session);
    let old = block_on(client.set("a", "old")).unwrap().token();
    let early = format!("{}-{:x}", old.to_string().rsplit_once('-').unwrap().0, old.index() + entries_ahead);
    client.see(early.parse().unwrap());
    (shards, client)
}

#[test]
fn a_session_read_waits_for_the_entry_of_its_token_also_after_a_linearizable_read() {
    let (_shards, client) = with_early_token(1000);
    block_on(client.get("a").consistency(Consistency::Linearizable)).unwrap();
    let read = block_on(client.with_deadline(Duration::from_millis(200)).get("a"));
    assert_eq!(read.unwrap_err().kind(), ErrorKind::Retryable);
}

#[test]
fn a_session_read_sees_the_entry_of_its_token_also_if_another_call_has_seen_it_first() {
    let (_shards, client) = with_early_token(1);
    let mut read = pin!(client.get("a"));
    let early = block_on(future::poll_once(&mut read));
    block_on(client.set("a", "new")).unwrap();
    assert_eq!(early.unwrap_or_else(|| block_on(read)).unwrap().value.unwrap().value, b"new");
}

/// Fails the test if a future does not end.
fn without_hanging<T>(future: impl Future<Output = T>) -> T {
    block_on(future::or(future, async {
        smol::Timer::after(Duration::from_secs(60)).await;
        panic!("the call hangs")
    }))
}

#[test]
fn the_first_watch_of_a_client_does_not_wait_for_a_shard_without_its_keys() {
    let mut shards = builder(1).start_shards(2).unwrap();
    let writer = connect(&shards[1]);
    let [old, _] = ["old", "new"].map(|value| block_on(writer.set("{a}", value)).unwrap().token());
    drop(shards.remove(0));
    let client = connect(&shards[0]).with_deadline(Duration::from_secs(3600));
    let mut watch = client.watch(starting_with("{a}")).after(old).events();
    let event = without_hanging(watch.next()).unwrap().unwrap();
    assert!(matches!(&event, Event::Set(entry) if entry.value == b"new"), "{event:?}");
}

#[test]
fn two_commands_that_remove_the_last_two_shards_end_and_leave_one_that_takes_slots() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    block_on(client.set("a", "kept")).unwrap();
    let [one, other] = [0, 1].map(|at| connect(&shards[at]).shards());
    let removed = without_hanging(future::zip(one.remove(1), other.remove(2)));
    assert!(removed.0.is_err() || removed.1.is_err());
    reports(&client);
    let map = block_on(client.shards().map()).unwrap().unwrap();
    let (stays, _) =
        map.shards().find(|(_, location)| location.standing == Standing::Member).expect("a shard stays");
    block_on(client.shards().remove(3 - stays)).unwrap();
    assert_eq!(block_on(client.get("a")).unwrap().value.unwrap().value, b"kept");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_move_is_given_up_if_each_hold_ends_while_its_progress_is_reported() {
    let ([first, _second], client) = two();
    // These keys take two pages. During a hold, the first write waits for its end.
    let writer = connect(&first);
    let write = move || {
        for key in ["{k}1", "{k}2"] {
            block_on(writer.set(key, vec![7; 512 << 10])).unwrap();
        }
    };
    write();
    let is_aborted = Arc::new(AtomicBool::new(false));
    let has_aborted = is_aborted.clone();
    let mover = client.shards().on_progress(move |progress| {
        is_aborted.fetch_or(progress.stage == MoveStage::Aborted, Ordering::Relaxed);
        if progress.stage == MoveStage::Copying && progress.keys < 30 && !is_aborted.load(Ordering::Relaxed) {
            write();
        }
    });
    block_on(mover.move_slots(&slot("k"), 2)).unwrap();
    assert!(has_aborted.load(Ordering::Relaxed));
}

#[test]
fn a_token_of_a_removed_shard_holds_up_session_reads_only_if_its_number_is_used_again() {
    for (number, failure) in [(3, Some(ErrorKind::Retryable)), (4, None)] {
        let mut shards = builder(1).start_shards(3).unwrap();
        let client = connect(&shards[0]);
        (0..200).for_each(|_| _ = block_on(client.set("a", "raises the revisions")).unwrap());
        let token = block_on(client.set("a", "")).unwrap().token();
        let slots = block_on(client.shards().map()).unwrap().unwrap().slots_of(3);
        block_on(client.shards().move_slots(&slots, 1)).unwrap();
        block_on(client.shards().remove(3)).unwrap();
        shards[2] = builder(1).shard(number).start().unwrap();
        block_on(client.shards().add(shards[2].addresses())).unwrap();
        // This slot is from shard 2, whose revisions are below that of the token.
        block_on(client.shards().move_slots(&slot("c"), number)).unwrap();
        client.see(token);
        let read = client.get("c").consistency(Consistency::Session);
        let read = if failure.is_some() { read.deadline(Duration::from_millis(200)) } else { read };
        assert_eq!(block_on(read).err().map(|error| error.kind()), failure);
    }
}

#[test]
fn interrupted_adds_go_on_also_if_the_new_shards_have_the_lowest_numbers() {
    let [first, second, third, last] = [1, 2, 3, 4].map(|shard| builder(1).shard(shard).start().unwrap());
    let shards = connect(&first).shards();
    block_on(shards.add(last.addresses())).unwrap();
    block_on(shards.remove(1)).unwrap();
    block_on(future::zip(interrupt_add(&last, &second, 2), interrupt_add(&last, &third, 3)));
    let shards = connect(&last).shards();
    assert_eq!(block_on(shards.add(second.addresses())), Ok(2));
    assert_eq!(block_on(shards.add(third.addresses())), Ok(3));
}

/// Adds a shard, and drops the call once the map has its number.
pub(crate) async fn interrupt_add(home: &TestCluster, new: &TestCluster, number: u16) {
    let (observer, adder) = (connect(home).shards(), connect(home).shards());
    let mut adding = pin!(adder.add(new.addresses()));
    while observer.map().await.unwrap().is_none_or(|map| map.location(number).is_none()) {
        if let Some(added) = future::poll_once(&mut adding).await {
            assert_eq!(added, Ok(number));
            return;
        }
    }
}

#[test]
fn of_two_clusters_that_are_added_at_once_with_the_same_number_one_is_refused() {
    let ([first, _second], _client) = two();
    for number in 3..9 {
        let new = [number; 2].map(|shard| builder(1).shard(shard).start().unwrap());
        let [one, other] = [(); 2].map(|()| connect(&first).shards());
        let added = block_on(future::zip(one.add(new[0].addresses()), other.add(new[1].addresses())));
        assert!(added.0.is_ok() != added.1.is_ok(), "{added:?}");
        let refused = added.0.and(added.1).unwrap_err().to_string();
        assert!(refused.contains(&format!("there is a shard {number} already")), "{refused}");
        block_on(one.remove(number)).unwrap();
    }
}

/// Removes shard 2, and pauses the call after the first move that it has ended.
fn paused_removal(first: &TestCluster) -> Pin<Box<impl Future<Output = ()> + use<>>> {
    let (stages, seen) = smol::channel::unbounded();
    let shards = connect(first).shards().on_progress(move |progress| _ = stages.try_send(progress.stage));
    let mut removing = Box::pin(async move { shards.remove(2).await.unwrap() });
    let has_ended =
        async { while !matches!(seen.recv().await, Ok(MoveStage::Moved | MoveStage::Aborted)) {} };
    block_on(future::or(has_ended, async {
        removing.as_mut().await;
        panic!("the removal has ended no move")
    }));
    removing
}

#[test]
fn a_removal_leaves_no_move_open_that_needs_the_removed_shard() {
    let ([first, second], client) = two();
    let third = builder(1).shard(3).start().unwrap();
    block_on(client.shards().add(third.addresses())).unwrap();
    block_on(client.shards().move_slots(&slot("k"), 3)).unwrap();
    // The removal ends this move after it has looked at shard 1, where another command then begins one.
    interrupt_move(&first, "k", |reports| reports[2].moving().is_some());
    let removing = paused_removal(&first);
    interrupt_move(&first, "other", |reports| reports[0].moving().is_some());
    block_on(removing);
    drop(second);
    block_on(client.shards().rebalance()).unwrap();
}

#[test]
fn a_slow_removal_does_not_bring_back_a_shard_that_another_has_removed() {
    let ([first, second], client) = two();
    block_on(client.shards().move_slots(&slot("k"), 2)).unwrap();
    let mut removing = paused_removal(&first);
    block_on(client.shards().remove(2)).unwrap();
    let observer = connect(&second).shards();
    while block_on(future::poll_once(&mut removing)).is_none() {
        let map = block_on(observer.map()).unwrap().unwrap();
        assert_eq!(map.location(2).unwrap().standing, Standing::Removed);
    }
}
