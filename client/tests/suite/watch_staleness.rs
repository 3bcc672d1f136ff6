//! Tests of when a watch reports that it is stale, and that it is current again.

use std::cell::{Cell, RefCell};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use futures_lite::{Stream, StreamExt};
use quorate_client::blocking::{Wait, iter};
use quorate_client::runtime::{Runtime, Timer};
use quorate_client::{Client, Error, ErrorKind, Event, table};
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Item, Outcome, Versioned};

use crate::commands::end;
use crate::fake::calls::patient;
use crate::fake::simulated::{Connection, Simulation};
use crate::fake::{changes, not_leader, plain, token, value};
use crate::shards::{builder, connect, key_in};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Long enough for several reports.
const LONG: Duration = Duration::from_secs(15);

/// A node that warns its watches as a real one does. Its log ends at entry 10 at first.
#[derive(Default)]
struct Node {
    is_stale: Cell<bool>,
    /// Whether the node reads nothing, as if the network were down.
    is_silent: Cell<bool>,
    /// Whether the client's questions for the leader get an answer.
    shows_leader: Cell<bool>,
    /// The number of entries after entry 10. Each has set the key `a`.
    writes: Cell<u64>,
    /// The latest watch.
    watch: RefCell<Option<(Rc<Connection>, u64)>>,
}

impl Node {
    fn start() -> (&'static Simulation, Rc<Self>, Client) {
        let (sim, node) = (Simulation::start(), Rc::new(Self::default()));
        let serving = node.clone();
        let server = sim.script(async move |connection| serving.serve(Rc::new(connection)).await);
        (sim, node, patient([server.address()]).deadline(TIMEOUT).connect().unwrap())
    }

    async fn serve(&self, connection: Rc<Connection>) {
        self.wait_while(true).await;
        connection.welcome().await;
        while let Some(body) = self.request(&connection).await {
            let Request { id, operation, .. } = plain(&body).unwrap();
            match operation {
                Operation::Watch { after, .. } => {
                    self.watch.replace(Some((connection.clone(), id)));
                    let after = after.map_or(self.last(), |after| after.index);
                    self.send(changes(after, &[]));
                    (after + 1..=self.last()).for_each(|index| self.send(changes(index, &[(index, "a")])));
                    self.set_stale(self.is_stale.get());
                }
                // The page has seen one more entry than the watch gets until the next write.
                Operation::Scan { .. } => {
                    let items = vec![Item { key: b"b", versioned: Versioned { revision: 1, value: b"" } }];
                    let more = matches!(operation, Operation::Scan { range, .. } if range.start.is_empty());
                    let (seen, items) = if more { (10, items) } else { (11, Vec::new()) };
                    connection.answer(id, Outcome::Page { token: token(seen), items, more });
                }
                _ if self.shows_leader.get() => connection.answer(id, value(self.last(), b"")),
                _ => connection.answer(id, not_leader(None)),
            }
        }
    }

    async fn wait_while(&self, is_silent: bool) {
        while self.is_silent.get() == is_silent {
            Timer::after(Duration::from_millis(10)).await;
        }
    }

    /// Returns the next request. A silence also holds up the answers to pings.
    async fn request(&self, connection: &Connection) -> Option<Vec<u8>> {
        loop {
            self.wait_while(true).await;
            let silence = async {
                self.wait_while(false).await;
                None
            };
            if let Some(request) = or(silence, async { Some(connection.request().await) }).await {
                return request;
            }
        }
    }

    fn last(&self) -> u64 {
        10 + self.writes.get()
    }

    fn send(&self, page: Outcome<'_>) {
        self.watch.borrow().iter().for_each(|(connection, id)| connection.answer(*id, page.clone()));
    }

    fn set_stale(&self, is_stale: bool) {
        self.is_stale.set(is_stale);
        if is_stale {
            self.send(changes(self.last(), &[]));
        }
    }

    fn write(&self) {
        self.writes.set(self.writes.get() + 1);
        self.send(changes(self.last(), &[(self.last(), "a")]));
    }
}

/// The next item of a watch, if it comes within this time.
fn next<S: Stream + Unpin>(sim: &Simulation, watch: &mut S, time: Duration) -> Option<S::Item> {
    let late = async {
        Timer::after(time).await;
        None
    };
    sim.run(or(async { Some(watch.next().await.expect("the watch has no end")) }, late))
}

#[track_caller]
fn assert_stale<T: std::fmt::Debug>(item: Option<Result<T, Error>>) {
    let error = item.expect("the watch reports something").unwrap_err();
    assert!(error.is_stale() && error.kind() == ErrorKind::Retryable, "{error}");
}

#[test]
fn a_watch_that_is_cut_off_from_all_nodes_is_stale_although_calls_keep_its_connection_open() {
    for has_calls in [false, true] {
        let (sim, node, client) = Node::start();
        let mut events = client.watch(..).events();
        sim.run(events.begin()).unwrap();
        node.is_silent.set(true);
        let calls = async {
            if has_calls {
                loop {
                    client.get("a").deadline(LONG).await.unwrap_err();
                }
            }
            std::future::pending().await
        };
        let began = sim.now();
        let report = sim.run(or(events.next(), calls));
        assert!(sim.now() - began <= 3 * TIMEOUT, "{:?}", sim.now() - began);
        assert_stale(report);
        assert_stale(next(sim, &mut events, LONG));
        node.is_silent.set(false);
        let mut later = (0..5).filter_map(|_| next(sim, &mut events, LONG)?.ok());
        assert_eq!(later.next(), Some(Event::Resumed));
    }
}

#[test]
fn a_watch_outlasts_a_short_silence_and_a_short_election_even_with_a_tiny_timeout() {
    let (sim, node, client) = Node::start();
    let mut events = client.with_deadline(TIMEOUT / 20).watch(..).events();
    sim.run(events.begin()).unwrap();
    for (is_silent, is_stale) in [(true, false), (false, true)] {
        node.is_silent.set(is_silent);
        node.set_stale(is_stale);
        assert_eq!(next(sim, &mut events, TIMEOUT * 2 / 5), None);
        node.is_silent.set(false);
        node.set_stale(false);
        node.write();
        assert!(matches!(next(sim, &mut events, LONG), Some(Ok(Event::Set(_)))));
        assert_eq!(next(sim, &mut events, LONG), None);
    }
}

#[test]
fn the_holders_of_a_lock_are_stale_like_a_watch_and_then_repeat_the_holder() {
    let (sim, node, client) = Node::start();
    let mut holders = client.lock("a").holders();
    assert_eq!(next(sim, &mut holders, LONG), Some(Ok(None)));
    node.set_stale(true);
    assert_stale(next(sim, &mut holders, LONG));
    node.set_stale(false);
    assert_eq!(next(sim, &mut holders, LONG), Some(Ok(None)));
    assert_eq!(next(sim, &mut holders, LONG), None);
}

#[test]
fn a_stale_watch_says_so_after_each_timeout_and_goes_on_without_a_gap() {
    // If the client reaches a leader, the watch begins again and again, but only at the stale node.
    for shows_leader in [false, true] {
        let (sim, node, client) = Node::start();
        node.shows_leader.set(shows_leader);
        let mut watch = client.watch(..);
        assert_eq!(next(sim, &mut watch, LONG), None, "an idle watch is not stale");
        node.set_stale(true);
        for _ in 0..3 {
            let began = sim.now();
            assert_stale(next(sim, &mut watch, LONG));
            assert_eq!(sim.now() - began, TIMEOUT);
        }
        node.set_stale(false);
        // The watch gets these changes only if it asks for them from its position.
        node.writes.set(2);
        for index in [11, 12] {
            assert_eq!(next(sim, &mut watch, LONG).unwrap().unwrap().index, index);
        }
        assert_eq!(next(sim, &mut watch, LONG), None);
    }
}

#[test]
fn elections_that_are_shorter_than_the_timeout_report_nothing() {
    let (sim, node, client) = Node::start();
    let mut events = client.watch(..).events();
    sim.run(events.begin()).unwrap();
    for _ in 0..3 {
        node.set_stale(true);
        assert_eq!(next(sim, &mut events, TIMEOUT * 3 / 4), None);
        node.set_stale(false);
        node.write();
        assert!(matches!(next(sim, &mut events, LONG), Some(Ok(Event::Set(_)))));
        assert_eq!(next(sim, &mut events, TIMEOUT), None);
    }
}

#[test]
fn a_watch_says_once_that_it_is_current_again_although_nothing_changes() {
    for shows_leader in [false, true] {
        let (sim, node, client) = Node::start();
        node.set_stale(true);
        let mut events = client.watch(..).events();
        (0..3).for_each(|_| assert_stale(next(sim, &mut events, LONG)));
        node.set_stale(false);
        node.shows_leader.set(shows_leader);
        assert_eq!(next(sim, &mut events, Duration::from_secs(3)), Some(Ok(Event::Resumed)));
        assert_eq!(next(sim, &mut events, LONG), None);
    }
}

#[test]
fn changes_from_a_node_that_lags_do_not_hide_that_it_is_stale() {
    let (sim, node, client) = Node::start();
    let mut events = client.watch(..).events();
    sim.run(events.begin()).unwrap();
    let mut reports = 0;
    for _ in 0..10 {
        node.set_stale(true);
        node.write();
        while let Some(event) = next(sim, &mut events, Duration::from_secs(1)) {
            assert_ne!(event, Ok(Event::Resumed));
            reports += usize::from(event.is_err_and(|error| error.is_stale()));
        }
    }
    assert!(reports >= 3, "{reports}");
}

#[test]
fn a_report_in_the_middle_of_a_batch_does_not_split_it() {
    let (sim, node, client) = Node::start();
    node.set_stale(true);
    let mut batches = client.watch(..).with_current().batches();
    assert_stale(next(sim, &mut batches, LONG));
    node.set_stale(false);
    assert_eq!(next(sim, &mut batches, LONG), None, "the first page is older than the last");
    assert_eq!(batches.position(), None);
    node.write();
    let batch = next(sim, &mut batches, LONG).unwrap().unwrap();
    let [Event::Set(a), Event::Set(b), Event::Current, Event::Resumed] = &batch[..] else {
        panic!("{batch:?}")
    };
    assert_eq!((&a.key[..], &b.key[..], batches.token().unwrap().index()), (&b"a"[..], &b"b"[..], 11));
}

#[test]
fn the_watch_of_a_table_and_its_batches_report_that_they_are_stale() {
    let (sim, node, client) = Node::start();
    node.set_stale(true);
    let (table, after) = (client.table::<u8, u8>("t"), "q1-3-a".parse().unwrap());
    assert_stale(next(sim, &mut table.watch().after(after), LONG));
    let mut batches = table.watch().after(after).batches();
    assert_stale(next(sim, &mut batches, LONG));
    node.set_stale(false);
    assert_eq!(next(sim, &mut batches, LONG), Some(Ok(vec![Ok(table::Event::Resumed)])));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn one_shard_without_a_majority_makes_a_watch_stale_and_the_others_go_on() {
    let mut shards = builder(3).start_shards(2).unwrap();
    let keys = [1, 2].map(|shard| key_in(&shards, shard));
    let client = connect(&shards[0]);
    let mut events = client.with_deadline(TIMEOUT).watch(..).with_current();
    let mut events = iter(&mut events);
    events.find(|event| *event == Ok(Event::Current));
    let lost: Vec<_> = shards[1].nodes().take(2).collect();
    lost.iter().for_each(|node| shards[1].kill(*node).unwrap());
    assert!(events.any(|event| event.is_err_and(|error| error.is_stale())));
    let mut next_event = || events.find_map(Result::ok).unwrap();
    client.set(&keys[0], "").wait().unwrap();
    assert!(matches!(next_event(), Event::Set(entry) if entry.key == keys[0].as_bytes()));
    shards[1].restart(lost[0]).unwrap();
    assert_eq!(next_event(), Event::Resumed);
    client.set(&keys[1], "").wait().unwrap();
    assert!(matches!(next_event(), Event::Set(entry) if entry.key == keys[1].as_bytes()));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_command_says_when_it_is_stale_and_when_it_is_current_again_but_nothing_in_an_election() {
    let mut cluster = builder(3).start().unwrap();
    let client = connect(&cluster);
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", &cluster.addresses().join(","), "--timeout", "5s"]);
    command.args(["watch", "--with-current", "--count", "2"]);
    let mut watch = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut said = BufReader::new(watch.stderr.take().unwrap()).lines().map(Result::unwrap);
    let set = |key: &str| format!("set\t{}\t{key}\t1", client.set(key, "1").wait().unwrap().revision());
    assert_eq!(printed.next().unwrap(), "current");
    let first = cluster.kill_leader().unwrap();
    assert_eq!(set("a"), printed.next().unwrap());

    cluster.kill_leader().unwrap();
    assert_eq!(
        said.next().unwrap(),
        "quorate: the watch is stale: its node has no leader, or lags behind it"
    );
    cluster.restart(first).unwrap();
    assert_eq!(said.next().unwrap(), "quorate: the watch is current again");
    assert_eq!([set("b")], *Vec::from_iter(printed));
    assert!(matches!(&Vec::from_iter(said)[..], [last] if last.contains("to continue from here")));
    assert_eq!(end(watch).0, Some(0));
}
