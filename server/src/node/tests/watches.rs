//! Tests of watches.

use quorate_protocol::request::{Expected, OwnedRange};

use super::transfers::{catch_up, with_a_follower_far_behind};
use super::*;
use crate::node::reads::WORK;

const EVERYTHING: Range<'static> = Range { start: b"", end: RangeEnd::Open };

fn watch(after: Option<Token>) -> Operation<'static> {
    Operation::Watch { range: EVERYTHING, after }
}

fn watch_prefix(prefix: &str) -> Operation<'_> {
    Operation::Watch { range: Range { start: b"", end: RangeEnd::Prefix(prefix.as_bytes()) }, after: None }
}

fn delete(key: &str) -> Operation<'_> {
    write(Mutation::Delete { key: key.as_bytes() })
}

/// A page's position, and its changes as `entry key=value`, or `entry key` for a deleted key.
fn page(answer: &Answer) -> (Token, Vec<String>) {
    let Outcome::Changes { through, changes } = answer.outcome() else { panic!("{:?}", answer.outcome()) };
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let shown = changes.iter().map(|change| match change.value {
        Some(value) => format!("{} {}={}", change.index, text(change.key), text(value.0)),
        None => format!("{} {}", change.index, text(change.key)),
    });
    (through, shown.collect())
}

/// All changes that a watch has received since the last call, and its last position. The watch must not have
/// ended.
fn seen(world: &mut World, node: u8, request: u64) -> (Option<Token>, Vec<String>) {
    let answers = world.answers(node);
    let pages: Vec<_> = answers.iter().filter(|answer| answer.id() == request).map(page).collect();
    let through = pages.last().map(|(through, _)| *through);
    (through, pages.into_iter().flat_map(|(_, changes)| changes).collect())
}

/// The reason why a watch has ended.
fn end(world: &mut World, node: u8, request: u64) -> Refusal {
    let answers = world.answers(node);
    let last = answers.iter().rfind(|answer| answer.id() == request).expect("it was told something");
    last.refusal()
}

fn with_history(m: u8, n: u8, bytes: usize) -> World {
    World::with(m, n, |settings| settings.watch_history_bytes = bytes).form()
}

/// Sets a key `count` times to a value of 1000 bytes. Drops the answers to these writes, so that only the
/// answers to watches remain.
fn write_many(world: &mut World, count: usize) {
    for id in 0..count {
        world.request(1, 99, id as u64, set("many", &"v".repeat(1000)));
        world.settle();
        world.machine(1).answers.retain(|answer| answer.client != 99);
    }
}

#[test]
fn a_watch_is_told_every_effect_in_order_and_nothing_else_by_any_replica() {
    let mut world = World::formed(3, 2);
    world.ask(1, set("before", "1"));
    world.advance(HEARTBEAT);
    world.settle();
    for node in 1..=3 {
        world.request(node, 7, 70, watch(None));
        let answers = world.answers(node);
        assert_eq!(answers.iter().map(page).collect::<Vec<_>>(), [(Token { term: 1, index: 2 }, vec![])]);
    }
    let cas = |expected| write(Mutation::CompareAndSet { key: b"a", expected, value: b"3" });
    let batch = Write::Batch(vec![
        Mutation::Set { key: b"b", value: b"4" },
        Mutation::Delete { key: b"a" },
        Mutation::Delete { key: b"absent" },
    ]);
    let batch = Operation::Write { options: WriteOptions::default(), write: batch };
    let operations =
        [set("a", "1"), set("a", "2"), cas(Expected::Absent), delete("c"), cas(Expected::Revision(4)), batch];
    for (id, operation) in (1..).zip(operations) {
        world.request(1, 8, id, operation);
        world.settle();
    }
    world.advance(HEARTBEAT);
    world.settle();
    let expected = ["3 a=1", "4 a=2", "7 a=3", "8 b=4", "8 a"];
    for node in 1..=3 {
        let (through, changes) = seen(&mut world, node, 70);
        assert_eq!(
            (through, &*changes),
            (Some(Token { term: 1, index: 8 }), &expected.map(String::from)[..])
        );
    }
}

#[test]
fn a_watch_is_told_of_its_range_alone_and_how_far_it_is_about_once_a_second() {
    let mut world = World::formed(1, 1);
    world.request(1, 7, 70, watch_prefix("a"));
    let (start, end) = (&b"ab"[..], RangeEnd::Before(b"c"));
    world.request(1, 7, 71, Operation::Watch { range: Range { start, end }, after: None });
    for key in ["a", "ab", "b", "c", "d"] {
        world.request(1, 8, 1, set(key, "1"));
        world.settle();
    }
    let answers = world.answers(1);
    let of = |id: u64| {
        let pages = answers.iter().filter(|answer| answer.id() == id).map(page);
        pages.flat_map(|(_, changes)| changes).collect::<Vec<_>>()
    };
    assert_eq!(
        (of(70), of(71)),
        (vec!["2 a=1".into(), "3 ab=1".into()], vec!["3 ab=1".into(), "4 b=1".into()])
    );
    world.advance(Duration::from_millis(900));
    assert!(world.answers(1).is_empty());
    world.advance(Duration::from_millis(200));
    let through = Token { term: 1, index: 6 };
    assert_eq!(world.answers(1).iter().map(page).collect::<Vec<_>>(), [(through, vec![]), (through, vec![])]);
    world.advance(Duration::from_secs(10));
    assert!(world.answers(1).is_empty(), "nothing has moved since");
}

#[test]
fn a_watch_from_the_past_is_told_once_that_it_has_caught_up_without_waiting_for_the_second() {
    let mut world = World::formed(1, 1);
    let token = |index| Token { term: 1, index };
    for key in ["a", "b", "b"] {
        world.ask(1, set(key, "1"));
    }
    let Operation::Watch { range, .. } = watch_prefix("a") else { unreachable!() };
    for (after, positions) in [(1, &[1, 4][..]), (2, &[2, 4]), (4, &[4])] {
        world.request(1, 7, after, Operation::Watch { range, after: Some(token(after)) });
        let told = Vec::from_iter(world.answers(1).iter().map(|answer| page(answer).0.index));
        assert_eq!(told, positions);
    }
    write_many(&mut world, 1);
    world.advance(Duration::from_millis(900));
    assert!(world.answers(1).is_empty(), "now they are ordinary watches");
}

#[test]
fn a_watch_goes_on_across_an_election_and_can_be_resumed_at_another_replica() {
    let (mut world, leader) = World::elected(3, 2);
    let others: Vec<_> = world.ids().filter(|id| *id != leader).collect();
    let (stays, other) = (others[0], others[1]);
    world.request(stays, 7, 70, watch(None));
    world.ask(leader, set("a", "1"));
    world.advance(HEARTBEAT);
    world.settle();
    let (token, changes) = seen(&mut world, stays, 70);
    assert_eq!(changes.len(), 1);
    world.isolate(leader);
    world.advance(20 * HEARTBEAT); // The isolated leader must notice it, too.
    let successor = world.wait_for_leader();
    assert!(successor != leader);
    world.answers(stays);
    world.request(successor, 8, 1, set("a", "2"));
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    let index = world.machine(stays).node.replica().unwrap().applied();
    let expected = [format!("{index} a=2")];
    assert_eq!(seen(&mut world, stays, 70).1, expected);
    world.request(other, 9, 90, watch(token));
    let (through, changes) = seen(&mut world, other, 90);
    assert_eq!((through.unwrap().index, &*changes), (index, &expected[..]));
    world.request(leader, 9, 91, watch(through));
    assert!(world.answers(leader).is_empty(), "the old leader has yet to apply it");
    world.meet_all();
    for _ in 0..20 {
        world.advance(HEARTBEAT);
        world.settle();
    }
    assert_eq!(seen(&mut world, leader, 91), (through, vec![]));
}

#[test]
fn a_watch_that_wants_to_go_on_behind_what_is_not_applied_waits_until_its_deadline() {
    let mut world = World::formed(3, 2);
    world.request(2, 7, 70, watch(Some(Token { term: 1, index: 3 })));
    world.request(2, 7, 71, watch(Some(Token { term: 7, index: 1 })));
    assert_eq!(end(&mut world, 2, 71), Refusal::TokenLost, "R23");
    world.settle();
    world.advance(Duration::from_millis(1000));
    assert_eq!(end(&mut world, 2, 70), Refusal::Behind { applied: 1 });
    let request = Request { id: 72, deadline_ms: 0, operation: watch(Some(Token { term: 1, index: 3 })) };
    world.event(2, Event::Request { client: 7, request: request.into() });
    for value in ["1", "2", "3"] {
        world.advance(Duration::from_secs(100));
        world.settle();
        world.ask(1, set("a", value));
    }
    world.advance(HEARTBEAT);
    world.settle();
    assert_eq!(seen(&mut world, 2, 72).1, ["4 a=3"], "without a deadline it waits");
    world.request(2, 7, 73, watch(Some(Token { term: 2, index: 5 })));
    world.ask(1, set("a", "4"));
    world.advance(HEARTBEAT);
    world.settle();
    assert_eq!(end(&mut world, 2, 73), Refusal::TokenLost, "another entry has taken its place");
}

#[test]
fn what_is_older_than_the_history_is_lost_and_said_so_with_the_oldest() {
    let mut world = with_history(1, 1, 16 << 10);
    write_many(&mut world, 40);
    let answer = world.status(1);
    let (oldest, bytes) = (answer.status().history_first, answer.status().history_bytes);
    assert!((20..40).contains(&oldest) && bytes <= 16 << 10);
    let answer = world.ask(1, watch(Some(Token { term: 1, index: oldest - 1 })));
    assert_eq!(answer.refusal(), Refusal::HistoryLost { after: oldest - 1, oldest });
    let answer = world.ask(1, watch(Some(Token { term: 0, index: 0 })));
    assert_eq!(answer.refusal(), Refusal::HistoryLost { after: 0, oldest });
    world.request(1, 7, 71, watch(Some(Token { term: 1, index: oldest })));
    let (through, changes) = seen(&mut world, 1, 71);
    assert_eq!((through.unwrap().index, changes.len() as u64), (41, 41 - oldest));
}

#[test]
fn a_watcher_that_does_not_read_is_cut_off_and_costs_no_memory() {
    let mut world = with_history(1, 1, 16 << 10);
    world.request(1, 7, 70, watch(None));
    world.request(1, 8, 80, watch(None));
    world.answers(1);
    world.machine(1).effects.slow.insert(7);
    for _ in 0..60 {
        write_many(&mut world, 1);
        assert!(world.machine(1).node.store().history().bytes() <= 16 << 10);
    }
    let oldest = world.machine(1).node.store().history().oldest();
    let answers = world.answers(1);
    let of = |client: ClientId| answers.iter().filter(|answer| answer.client == client).collect::<Vec<_>>();
    let slow = of(7);
    let Refusal::HistoryLost { after: 1, oldest: then } = slow[0].refusal() else { panic!() };
    assert!(slow.len() == 1 && then <= oldest);
    assert_eq!(of(8).iter().map(|answer| page(answer).1.len()).sum::<usize>(), 60, "others go on");
    assert_eq!(world.status(1).status().watches, 1);
}

#[test]
fn a_watcher_that_reads_again_in_time_has_missed_nothing() {
    let mut world = World::formed(1, 1);
    world.request(1, 7, 70, watch(None));
    world.answers(1);
    world.machine(1).effects.slow.insert(7);
    write_many(&mut world, 1000); // This is several times the history that one iteration reads.
    assert!(world.answers(1).is_empty());
    world.machine(1).effects.slow.clear();
    let mut told: Vec<Index> = Vec::new();
    for iterations in 0.. {
        let (_, changes) = seen(&mut world, 1, 70);
        if changes.is_empty() && iterations > 0 {
            assert!(iterations > 3, "a turn takes only so much");
            break;
        }
        assert!(changes.len() < 500);
        told.extend(
            changes.into_iter().map(|change| change.split(' ').next().unwrap().parse::<Index>().unwrap()),
        );
        world.advance(Duration::from_millis(5));
    }
    assert_eq!(told, (2..=1001).collect::<Vec<Index>>());
}

#[test]
fn many_watches_share_what_an_iteration_looks_at_and_all_get_everything() {
    let mut world = World::formed(1, 1);
    write_many(&mut world, 500);
    for id in 0..20 {
        world.request(1, 7, id, watch(Some(Token { term: 1, index: 1 })));
    }
    let mut told = [0; 20];
    for _ in 0..40 {
        let answers = world.answers(1);
        answers.iter().for_each(|answer| told[answer.id() as usize] += page(answer).1.len());
        world.advance(Duration::from_millis(5));
    }
    assert_eq!(told, [500; 20]);
}

#[test]
fn the_changes_of_an_entry_are_in_one_page_however_many_and_large() {
    let mut world = World::formed(1, 1);
    let keys: Vec<_> = (0..limits::BATCH_MUTATIONS_MAX).map(|key| format!("{key}")).collect();
    let batch = |value: &'static [u8], count: usize| {
        let sets = keys[..count].iter().map(|key| Mutation::Set { key: key.as_bytes(), value });
        Operation::Write { options: WriteOptions::default(), write: Write::Batch(sets.collect()) }
    };
    world.request(1, 7, 70, watch(None));
    world.machine(1).effects.slow.insert(7);
    let large = vec![b'v'; limits::VALUE_BYTES_MAX].leak();
    let counts = [keys.len(), keys.len(), keys.len(), 1, 1, 1];
    for count in counts {
        world.request(1, 8, 1, batch(if count == 1 { large } else { b"" }, count));
        world.settle();
    }
    world.machine(1).effects.slow.clear();
    for _ in 0..10 {
        world.advance(Duration::from_millis(5));
    }
    let answers = world.answers(1);
    let pages =
        answers.iter().filter(|answer| answer.id() == 70).map(|answer| (answer.bytes.len(), page(answer)));
    let mut told = Vec::new();
    for (bytes, (through, changes)) in pages {
        assert!(bytes <= limits::RESPONSE_BYTES_MAX && changes.len() <= limits::SCAN_ITEMS_MAX);
        let entries =
            changes.iter().map(|change| change.split(' ').next().unwrap().parse::<Index>().unwrap());
        let entries: Vec<_> = entries.collect();
        assert!(entries.last().is_none_or(|last| *last <= through.index));
        told.extend(entries.chunk_by(|one, other| one == other).map(|run| (run[0], run.len())));
    }
    assert_eq!(told, (2..).zip(counts).collect::<Vec<_>>());
}

#[test]
fn a_watch_ends_when_it_is_cancelled_or_its_connection_does() {
    let mut world = World::formed(1, 1);
    for (client, id) in [(7, 70), (7, 71), (8, 70)] {
        world.request(1, client, id, watch(None));
    }
    world.answers(1);
    for _ in 0..2 {
        world.request(1, 7, 72, Operation::Cancel { request: 70 });
        assert_eq!(world.answers(1).iter().map(Answer::outcome).collect::<Vec<_>>(), [Outcome::Pong]);
    }
    write_many(&mut world, 1);
    let told = |world: &mut World| {
        let answers = world.answers(1);
        answers.iter().map(|answer| (answer.client, answer.id())).collect::<Vec<_>>()
    };
    assert_eq!(told(&mut world), [(7, 71), (8, 70)]);
    world.event(1, Event::ClientClosed(7));
    write_many(&mut world, 1);
    assert_eq!(told(&mut world), [(8, 70)]);
    assert_eq!(world.status(1).status().watches, 1);
}

#[test]
#[ignore = "slow: fills a limit"]
fn watches_of_a_connection_and_of_a_node_are_bounded() {
    let mut world = World::formed(1, 1);
    let per_client = limits::WATCHES_MAX as u64;
    for id in 0..per_client {
        world.request(1, 1, id, watch(None));
    }
    assert!(
        matches!(world.ask_without_rest(1, watch(None)).refusal(), Refusal::BadRequest(_)),
        "id 1 is taken"
    );
    world.request(1, 1, per_client, watch(None));
    assert!(matches!(end(&mut world, 1, per_client), Refusal::Overloaded(why) if why.contains("cancel")));
    for client in 2..=10 {
        (0..per_client).for_each(|id| world.request(1, client, id, watch(None)));
    }
    world.request(1, 17, 0, watch(None));
    assert!(matches!(end(&mut world, 1, 0), Refusal::Overloaded(why) if why.contains("another node")));
    assert_eq!(world.status(1).status().watches, 100_000);
    let long = "k".repeat(limits::KEY_BYTES_MAX + 2);
    world.request(1, 18, 0, watch_prefix(&long));
    assert!(matches!(end(&mut world, 1, 0), Refusal::BadRequest(_)));
}

#[test]
fn a_node_without_a_history_or_a_cluster_refuses_watches() {
    let mut world = with_history(1, 1, 0);
    let refusal = world.ask(1, watch(None)).refusal();
    assert!(
        matches!(&refusal, Refusal::Unsupported(why) if why.contains("--watch-history-mib")),
        "{refusal}"
    );
    let mut world = World::new(3, 2);
    assert!(matches!(world.ask(1, watch(None)).refusal(), Refusal::NotReady(_)));
}

#[test]
fn a_node_that_stops_tells_its_watches_and_does_not_wait_for_them() {
    let mut world = World::formed(3, 2);
    world.request(2, 7, 70, watch(None));
    world.request(2, 7, 71, watch(Some(Token { term: 1, index: 9 })));
    assert!(!world.machine(2).node.is_busy());
    let now = world.now;
    world.machine(2).node.stop(now);
    world.finish(2);
    let answers = world.answers(2);
    assert_eq!(
        answers[1..].iter().map(Answer::refusal).collect::<Vec<_>>(),
        [const { Refusal::Stopping }; 2]
    );
    assert!(!world.machine(2).node.is_busy());
}

#[test]
fn a_watch_of_a_quiet_prefix_continues_after_a_clean_restart_that_follows_a_checkpoint() {
    let mut world = World::with(1, 1, |settings| settings.checkpoint_interval_bytes = 10_000).form();
    world.request(1, 7, 70, watch_prefix("quiet"));
    write_many(&mut world, 12);
    files::pass(&mut world);
    assert_eq!(world.files(1, "checkpoint").len(), 1);
    let now = world.now;
    world.machine(1).node.stop(now);
    world.finish(1);
    let mut answers = world.answers(1);
    assert_eq!(answers.pop().unwrap().refusal(), Refusal::Stopping);
    let (position, _) = page(answers.last().unwrap());

    world.restart(1);
    world.settle();
    world.ask(1, set("quiet", "1")).receipt();
    world.request(1, 7, 70, watch(Some(position)));
    assert_eq!(seen(&mut world, 1, 70).1, ["15 quiet=1"]);
}

#[test]
fn the_history_is_there_again_after_a_restart_and_begins_behind_the_checkpoint() {
    let mut world = World::formed(3, 2);
    for value in ["1", "2", "3"] {
        world.ask(1, set("a", value));
    }
    world.advance(HEARTBEAT);
    world.settle();
    world.restart(2);
    world.meet_all();
    world.settle();
    world.advance(HEARTBEAT);
    world.settle();
    world.request(2, 7, 70, watch(Some(Token { term: 1, index: 2 })));
    assert_eq!(seen(&mut world, 2, 70).1, ["3 a=2", "4 a=3"]);
}

#[test]
fn a_watch_behind_a_checkpoint_that_was_installed_is_told_that_its_history_is_lost() {
    let mut world = with_a_follower_far_behind();
    let applied = world.machine(3).node.replica().unwrap().applied();
    world.request(3, 7, 70, watch(None));
    assert_eq!(seen(&mut world, 3, 70).0.unwrap().index, applied);
    let last = world.machine(1).node.replica().unwrap().applied();
    let request = Request { id: 71, deadline_ms: 0, operation: watch(Some(Token { term: 1, index: last })) };
    world.event(3, Event::Request { client: 7, request: request.into() });
    catch_up(&mut world);
    let answers = world.answers(3);
    let checkpoint = world.status(3).status().checkpoint;
    assert!(checkpoint > 0 && checkpoint <= last);
    let ended = answers.iter().filter(|answer| answer.id() == 70).map(Answer::refusal).collect::<Vec<_>>();
    assert_eq!(ended, [Refusal::HistoryLost { after: applied, oldest: checkpoint }]);
    let waited = answers.iter().filter(|answer| answer.id() == 71).map(page).collect::<Vec<_>>();
    assert_eq!(waited, [(Token { term: 1, index: last }, vec![])], "one that waited for what comes goes on");
}

/// Lets client 7 watch the keys `0000`, `0001` and so on, each with its number as the id.
fn watch_keys(world: &mut World, count: u64, after: Option<Token>) {
    for id in 0..count {
        let (start, end) = (format!("{id:04}"), format!("{id:04}\0"));
        let range = Range { start: start.as_bytes(), end: RangeEnd::Before(end.as_bytes()) };
        world.request(1, 7, id, Operation::Watch { range, after });
    }
}

/// The number of watches, prefixes and changes that the node looks at during `action`.
fn work(world: &mut World, action: impl FnOnce(&mut World)) -> usize {
    let before = WORK.get();
    action(world);
    WORK.get() - before
}

#[test]
fn the_work_for_a_write_an_iteration_and_a_watch_does_not_grow_with_the_other_watches() {
    let [few, many] = [10, limits::WATCHES_MAX as u64].map(|count| {
        let mut world = World::formed(1, 1);
        watch_keys(&mut world, count, None);
        world.answers(1);
        let write = |key| {
            move |world: &mut World| {
                world.request(1, 8, 1, set(key, "1"));
                world.settle();
            }
        };
        let work = [
            work(&mut world, write("0005")),
            work(&mut world, write("unwatched")),
            work(&mut world, |world| world.advance(Duration::from_millis(5))),
            work(&mut world, |world| world.request(1, 9, 1, watch_prefix("other"))),
            work(&mut world, |world| world.request(1, 7, count, Operation::Cancel { request: 3 })),
            work(&mut world, |world| world.event(1, Event::ClientClosed(9))),
        ];
        assert_eq!(seen(&mut world, 1, 5).1, ["2 0005=1"]);
        work
    });
    assert!(few.iter().zip(many).all(|(few, many)| many <= few + 2), "{few:?} and {many:?}");
}

#[test]
fn watches_that_continue_together_read_the_history_together() {
    const COUNT: u64 = 1000;
    let mut world = World::formed(1, 1);
    for id in 0..COUNT {
        world.ask(1, set(&format!("{id:04}"), "1"));
    }
    world.machine(1).effects.slow.insert(7);
    watch_keys(&mut world, COUNT, Some(Token { term: 1, index: 1 }));
    world.answers(1);
    assert_eq!(
        work(&mut world, |world| world.advance(Duration::from_millis(5))),
        0,
        "the client has no room"
    );
    world.machine(1).effects.slow.clear();
    let work = work(&mut world, |world| world.advance(Duration::from_millis(5)));
    assert!(work < 20 * COUNT as usize, "{work}");
    let pages: Vec<_> = world.answers(1).iter().map(|answer| (answer.id(), page(answer).1)).collect();
    assert_eq!(pages, (0..COUNT).map(|id| (id, vec![format!("{} {id:04}=1", id + 2)])).collect::<Vec<_>>());
}

#[test]
fn the_positions_of_many_watches_are_spread_over_iterations() {
    let mut world = World::formed(1, 1);
    watch_keys(&mut world, 5000, None);
    write_many(&mut world, 1);
    world.answers(1);
    world.advance(Duration::from_millis(995));
    let mut told = Vec::new();
    for _ in 0..10 {
        world.advance(Duration::from_millis(5));
        let answers = world.answers(1);
        assert!(answers.len() < 2500);
        told.extend(answers.iter().map(Answer::id));
    }
    assert_eq!(told, (0..5000).collect::<Vec<_>>());
}

#[test]
fn a_watch_of_quiet_keys_outlasts_the_history_although_its_client_does_not_read() {
    let mut world = with_history(1, 1, 16 << 10);
    world.request(1, 7, 70, watch_prefix("quiet"));
    world.machine(1).effects.slow.insert(7);
    write_many(&mut world, 60);
    world.machine(1).effects.slow.clear();
    world.request(1, 8, 1, set("quiet", "1"));
    world.settle();
    assert_eq!(seen(&mut world, 1, 70).1, ["62 quiet=1"]);
}

#[test]
#[ignore = "slow: tries many random cases"]
fn each_watch_gets_exactly_its_changes_whatever_its_range_and_whenever_its_client_reads() {
    for seed in 0..20 {
        let mut random = fastrand::Rng::with_seed(seed);
        let word = |random: &mut fastrand::Rng| -> String {
            (0..random.usize(1..4)).map(|_| random.char('a'..='c')).collect()
        };
        let mut world = World::formed(1, 1);
        let (mut writes, mut watches) = (Vec::new(), Vec::new());
        for _ in 0..300 {
            let client = random.u64(1..4);
            match random.u8(..10) {
                0 => {
                    let (start, end) = (word(&mut random), word(&mut random));
                    let ends =
                        [RangeEnd::Open, RangeEnd::Before(end.as_bytes()), RangeEnd::Prefix(end.as_bytes())];
                    let range = Range { start: &start.as_bytes()[1..], end: ends[random.usize(..3)] };
                    let index = random.u64(1..=writes.len() as u64 + 1);
                    let after = Some(Token { term: 1, index });
                    world.request(1, client, watches.len() as u64, Operation::Watch { range, after });
                    watches.push((OwnedRange::from(range), index));
                }
                1 => drop(world.machine(1).effects.slow.insert(client)),
                2 => drop(world.machine(1).effects.slow.remove(&client)),
                3 => world.advance(Duration::from_millis(random.u64(..600))),
                _ => {
                    // The long values make the readers take several iterations.
                    let (key, value) = (word(&mut random), "v".repeat([1, 1, 30_000][random.usize(..3)]));
                    world.request(1, 99, 0, set(&key, &value));
                    world.settle();
                    writes.push((writes.len() as Index + 2, key));
                }
            }
        }
        world.machine(1).effects.slow.clear();
        (0..500).for_each(|_| world.advance(Duration::from_millis(5)));
        let mut told = vec![(0, Vec::new()); watches.len()];
        for answer in world.answers(1).iter().filter(|answer| answer.client != 99) {
            let Outcome::Changes { through, changes } = answer.outcome() else { panic!("seed {seed}") };
            let (position, all) = &mut told[answer.id() as usize];
            assert!(changes.iter().all(|change| (*position + 1..=through.index).contains(&change.index)));
            *position = through.index;
            all.extend(changes.iter().map(|change| change.index));
        }
        for ((range, after), told) in watches.iter().zip(told) {
            let range = range.borrowed();
            let includes = |key: &[u8]| key >= range.start && range.end.includes(key);
            let expected = writes.iter().filter(|(index, key)| index > after && includes(key.as_bytes()));
            let expected = (writes.len() as Index + 1, expected.map(|(index, _)| *index).collect());
            assert_eq!(told, expected, "seed {seed}: {range:?}");
        }
    }
}

#[test]
fn the_ranges_of_all_watches_are_bounded() {
    let mut world = World::formed(1, 1);
    let long = "k".repeat(limits::KEY_BYTES_MAX);
    let range = Range { start: long.as_bytes(), end: RangeEnd::Prefix(long.as_bytes()) };
    for id in 0..11_000 {
        world.request(1, id % 2, id, Operation::Watch { range, after: None });
    }
    assert!(matches!(end(&mut world, 1, 10_999), Refusal::Overloaded(why) if why.contains("128 MiB")));
    assert_eq!(world.status(1).status().watches as usize, (128 << 20) / (3 * long.len()));
    world.event(1, Event::ClientClosed(0));
    world.request(1, 2, 0, Operation::Watch { range, after: None });
    assert!(seen(&mut world, 1, 0).0.is_some(), "there is room again");
}

#[test]
fn a_watch_that_is_furthest_behind_is_served_first_while_every_iteration_has_a_write() {
    const COUNT: u64 = 4000;
    let mut world = World::formed(1, 1);
    (0..COUNT).for_each(|id| world.request(1, 7, id, watch(None)));
    world.answers(1);
    // An iteration can send one of these changes to only half of the watches.
    (0..20).for_each(|id| world.request(1, 8, id, set("k", &"v".repeat(1000))));
    world.work_log(1);
    let answers = world.answers(1);
    let served: BTreeSet<_> = answers.iter().filter(|answer| answer.client == 7).map(Answer::id).collect();
    assert_eq!(served.len() as u64, COUNT);
}

/// The work for each of `count` watches of one prefix, until all have got a value of 1 kB. Each client has
/// `per_client` of them.
fn work_of_a_delivery(count: u64, per_client: u64, effects_with_room: usize) -> f64 {
    let mut world = World::formed(1, 1);
    (0..count).for_each(|id| world.request(1, 100 + id / per_client, id, watch_prefix("k")));
    world.answers(1);
    world.machine(1).effects.effects_with_room = effects_with_room;
    let work = work(&mut world, |world| {
        world.request(1, 8, 1, set("k", &"v".repeat(1000)));
        world.settle();
        // The clock stands still, so that no watch is sent its position.
        for _ in 0..count / 100 {
            world.finish(1);
        }
    });
    let answers = world.answers(1);
    let mut served: Vec<_> = answers.iter().filter(|answer| answer.client != 8).map(Answer::id).collect();
    served.sort_unstable();
    assert!(served.into_iter().eq(0..count), "each watch gets one page");
    work as f64 / count as f64
}

#[test]
#[ignore = "slow: begins 100,000 watches"]
fn a_delivery_to_30_000_watches_costs_at_most_twice_as_much_for_each_as_one_to_3_000() {
    let per_client_max = limits::WATCHES_MAX as u64;
    // In the last case, the output buffers fill up before an iteration has sent all that it may.
    for (per_client, room) in [(per_client_max, usize::MAX), (1, usize::MAX), (per_client_max, 250)] {
        let [few, many] = [3_000, 30_000].map(|count| work_of_a_delivery(count, per_client, room));
        assert!(many <= 2.0 * few, "{few} and {many}, with {per_client} for each client and room for {room}");
    }
}

#[test]
fn each_watch_is_served_in_turn_while_writes_come_faster_than_their_changes_can_be_sent() {
    const COUNT: u64 = 200;
    let mut world = World::formed(1, 1);
    (0..COUNT).for_each(|id| world.request(1, 100 + id % 4, id, watch(None)));
    world.answers(1);
    world.machine(1).effects.effects_with_room = 20;
    for _ in 0..3 {
        write_many(&mut world, 20);
        let served: BTreeSet<_> = world.answers(1).iter().map(Answer::id).collect();
        assert_eq!(served.len() as u64, COUNT);
    }
}

/// The pages that a node sends within this number of heartbeats. Ten are an election timeout.
fn pages_within(world: &mut World, node: u8, heartbeats: usize) -> Vec<(Token, Vec<String>)> {
    for _ in 0..heartbeats {
        world.advance(HEARTBEAT);
        world.settle();
    }
    world.answers(node).iter().map(page).collect()
}

#[test]
fn a_node_that_is_cut_off_warns_each_watch_once_and_goes_on_when_it_is_back() {
    for leads in [true, false] {
        let (mut world, leader) = World::elected(3, 2);
        let node = if leads { leader } else { leader % 3 + 1 };
        pages_within(&mut world, node, 2);
        world.request(node, 7, 70, watch(None));
        let position = pages_within(&mut world, node, 50);
        assert_eq!(position.len(), 1, "an idle cluster is not stale");
        world.isolate(node);
        assert_eq!(pages_within(&mut world, node, 20), [], "an election may take this long");
        assert_eq!(pages_within(&mut world, node, 25), position);
        assert_eq!(pages_within(&mut world, node, 100), [], "older clients need the silence");
        world.request(node, 7, 71, watch(None));
        assert_eq!(pages_within(&mut world, node, 0), [position.clone(), position].concat());

        let leader = world.wait_for_leader();
        let change = format!("{} a=1", world.ask(leader, set("a", "1")).receipt().index);
        world.meet_all();
        let changes = pages_within(&mut world, node, 5).into_iter().flat_map(|(_, changes)| changes);
        assert_eq!(Vec::from_iter(changes), [change.clone(), change]);
    }
}
