//! Tests of where a watch continues when its replica is lost, lacks the history, has stopped applying
//! entries, or accepts no more watches.

use std::rc::Rc;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use crate::fake::calls::{brief, in_time, patient};
use crate::fake::simulated::{Server, Simulation, TIMEOUT};
use crate::fake::{Fake, Peer, always, changes, nobody, not_leader, plain, token, value};
use futures_lite::future::{block_on, or, poll_once};
use quorate_client::runtime::Timer;
use quorate_client::{Change, Client, Consistency, Error, ErrorKind, Event, Refusal, Watch, limits, prefix};
use quorate_protocol::handshake::{HelloRefusal, Reply};
use quorate_protocol::parse_prefix;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Item, Outcome, Versioned};

fn client<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> Client {
    patient(servers).connect().unwrap()
}

fn forgotten() -> Refusal {
    Refusal::HistoryLost { after: 10, oldest: 20 }
}

/// Returns a watch that continues after index 10.
fn watch_after_10(client: &Client) -> Watch {
    client.watch(prefix(b"")).after("q1-3-a".parse().unwrap())
}

fn next(watch: &mut Watch) -> Result<Change, Error> {
    block_on(watch.next()).expect("it has no end")
}

#[test]
fn a_watch_goes_on_at_a_replica_whose_connection_broke_if_no_other_remembers() {
    let server = Fake::start();
    let client = client([server.address.clone(), always(forgotten()).0]);
    let script = thread::spawn(move || {
        let mut peer = server.peer();
        peer.answer_watch(changes(10, &[]));
        peer.close();
        let mut peer = server.peer();
        assert_eq!(peer.answer_watch(changes(11, &[(11, "a")])), Some(10));
        peer
    });
    assert_eq!(next(&mut client.watch(prefix(b""))).unwrap().index, 11);
    script.join().unwrap();
}

#[test]
fn a_watch_that_only_an_unreachable_replica_could_remember_is_over_at_its_deadline() {
    let sim = Simulation::start();
    let client = client([nobody(), sim.always(forgotten()).address()]);
    let mut watch = watch_after_10(&client.with_deadline(TIMEOUT));
    assert_eq!(sim.run(watch.next()).unwrap().unwrap_err(), Error::Refused(forgotten()));
    assert!(sim.run(watch.next()).is_none());
}

/// Accepts as many watches on one connection as a server allows, and sends each the same page.
fn take_all(server: &Fake, page: fn() -> Outcome<'static>) -> Peer {
    let mut peer = server.peer();
    for _ in 0..limits::WATCHES_MAX {
        peer.answer_watch(page());
    }
    peer
}

#[test]
#[ignore = "slow: fills a limit"]
fn a_watch_that_only_an_unreachable_replica_has_a_place_for_can_be_asked_again() {
    let sim = Simulation::start();
    let server = sim.serve(|_| Some(changes(11, &[(11, "a")])));
    let client = client([nobody(), server.address()]);
    let mut watches: Vec<_> = (0..limits::WATCHES_MAX).map(|_| client.watch(prefix(b""))).collect();
    watches.iter_mut().for_each(|watch| assert_eq!(sim.run(watch.next()).unwrap().unwrap().index, 11));
    let mut one_more = client.with_deadline(Duration::from_millis(300)).watch(prefix(b""));
    for _ in 0..2 {
        let error = sim.run(one_more.next()).unwrap().unwrap_err();
        assert!(
            matches!(&error, Error::Stale(Some(cause)) if matches!(**cause, Error::Unreachable(_))),
            "{error}"
        );
    }
}

#[test]
fn watches_go_on_at_a_replica_whose_connection_broke_if_the_others_are_full() {
    let (first, other) = (Fake::start(), Fake::start());
    let client = client([&first.address, &other.address]);
    let (cut, is_cut) = channel();
    let full = thread::spawn(move || take_all(&other, || changes(10, &[])));
    let script = thread::spawn(move || {
        let peer = take_all(&first, || changes(10, &[]));
        is_cut.recv().unwrap();
        peer.close();
        take_all(&first, || changes(11, &[(11, "a")]))
    });
    let mut watches: Vec<_> = (0..2 * limits::WATCHES_MAX).map(|_| client.watch(prefix(b""))).collect();
    let began = Instant::now();
    let mut poll_all = |is_done: &dyn Fn(&[Watch]) -> bool| {
        while !is_done(&watches) {
            assert!(began.elapsed() < Duration::from_secs(20), "it does not end");
            for watch in &mut watches {
                if let Some(change) = block_on(poll_once(watch.next())) {
                    change.expect("it has no end").unwrap();
                }
            }
            thread::yield_now();
        }
    };
    poll_all(&|watches| watches.iter().all(|watch| watch.token().is_some()));
    cut.send(()).unwrap();
    poll_all(&|_| script.is_finished());
    full.join().unwrap();
}

#[test]
fn a_watch_passes_by_a_replica_that_keeps_no_history() {
    let (without, _) = always(Refusal::Unsupported("watches: ask another replica".into()));
    let server = Fake::start();
    let watching = client([without.clone(), server.address.clone()]);
    let script = server.script(move |mut peer| {
        assert_eq!(peer.answer_watch(changes(11, &[(11, "a")])), Some(10));
        peer
    });
    assert_eq!(next(&mut watch_after_10(&watching)).unwrap().index, 11);
    script.join().unwrap();
    let error = next(&mut watch_after_10(&client([without]))).unwrap_err();
    assert!(matches!(error, Error::Refused(Refusal::Unsupported(_))), "{error}");
    assert_eq!(error.kind(), ErrorKind::Refused);
}

#[test]
fn a_watch_finds_the_one_replica_that_has_a_place_for_it() {
    let full = || {
        always(Refusal::Overloaded("it already serves 1024 watches, its limit: ask another replica".into())).0
    };
    let server = Fake::start();
    let client = client([full(), full(), server.address.clone()]);
    let script = server.script(move |mut peer| {
        peer.answer_watch(changes(11, &[(11, "a")]));
        peer
    });
    assert_eq!(next(&mut client.watch(prefix(b""))).unwrap().index, 11);
    script.join().unwrap();
}

#[test]
fn a_replica_that_had_no_place_for_a_watch_is_asked_again_while_another_cannot_be_reached() {
    let server = Fake::start();
    let client = client([server.address.clone(), nobody()]);
    let script = server.script(move |mut peer| {
        peer.answer_watch(Outcome::Refused(Refusal::Overloaded("it already serves 1024 watches".into())));
        peer.answer_watch(changes(11, &[(11, "a")]));
        peer
    });
    assert_eq!(next(&mut client.watch(prefix(b""))).unwrap().index, 11);
    script.join().unwrap();
}

/// Starts a replica that has stopped applying entries at `applied`, and names this leader.
fn follower(sim: &'static Simulation, applied: u64, leader: String) -> Rc<Server> {
    sim.serve(move |request| match request.operation {
        Operation::Watch { .. } => Some(changes(applied, &[])),
        _ => Some(not_leader(Some(&leader))),
    })
}

/// Returns the first item of a watch at a replica that is stuck at index 10. The leader has committed index 12, takes
/// `delay` for a handshake, and answers watches with `told`.
fn first_at_a_stuck_replica(delay: Duration, told: fn() -> Outcome<'static>) -> Result<Change, Error> {
    let sim = Simulation::start();
    let leader = sim.script(async move |connection| {
        Timer::after(delay).await;
        let answer = |request: &Request<'_>| match request.operation {
            Operation::Watch { .. } => Some(told()),
            _ => Some(value(12, b"v")),
        };
        connection.welcome().await.serve(answer).await;
    });
    let builder = patient([follower(sim, 10, leader.address()).address(), leader.address()]);
    // The client waits for the leader's position for this time, and for a connection for half of it.
    let client = builder.nodes_pause(Duration::from_secs(4)).connect().unwrap();
    sim.run(client.watch(..).next()).unwrap()
}

#[test]
fn a_watch_leaves_a_replica_that_has_stopped_applying_entries() {
    let first = first_at_a_stuck_replica(Duration::ZERO, || changes(12, &[(12, "a")]));
    assert_eq!(first.unwrap().index, 12);
}

#[test]
fn a_watch_ends_if_the_changes_that_its_stuck_replica_lacks_are_forgotten_elsewhere() {
    let first = first_at_a_stuck_replica(Duration::ZERO, || Outcome::Refused(forgotten()));
    assert_eq!(first, Err(Error::Refused(forgotten())));
}

/// Returns the index of the first change of a watch whose replica warns it at index 10, and knows no leader. After some
/// `questions` for the leader, that replica catches up with a change at index 11.
fn first_at_a_stale_replica(sim: &'static Simulation, questions: usize, other: &Server) -> u64 {
    let stale = sim.script(async move |connection| {
        let watch = parse_prefix(&connection.welcome().await.request().await.unwrap()).unwrap();
        (0..2).for_each(|_| connection.answer(watch, changes(10, &[])));
        for _ in 0..questions {
            connection.answer_next(not_leader(None)).await;
        }
        connection.answer(watch, changes(11, &[(11, "a")]));
        connection.serve(|_| None).await;
    });
    // With this pause, the client never guesses whether a replica is stuck.
    let builder = patient([stale.address(), other.address()]).nodes_pause(Duration::from_secs(3600));
    sim.run(builder.connect().unwrap().watch(..).next()).unwrap().unwrap().index
}

#[test]
fn a_watch_leaves_a_replica_that_says_that_it_is_stale() {
    let sim = Simulation::start();
    let leader = sim.serve(|request| match request.operation {
        Operation::Watch { after, .. } if after == Some(token(10)) => Some(changes(12, &[(12, "a")])),
        _ => Some(value(12, b"v")),
    });
    assert_eq!(first_at_a_stale_replica(sim, 1000, &leader), 12);
}

#[test]
fn a_watch_stays_at_a_stale_replica_while_no_node_leads() {
    let sim = Simulation::start();
    let other = sim.serve(|request| match request.operation {
        Operation::Watch { .. } => Some(changes(12, &[(12, "a")])),
        _ => Some(not_leader(None)),
    });
    assert_eq!(first_at_a_stale_replica(sim, 3, &other), 11);
}

/// Runs `work` while a watch of the client waits for a change, which must not come.
fn while_silent<T>(sim: &Simulation, client: &Client, work: impl Future<Output = T>) -> T {
    let mut watch = client.watch(prefix(b""));
    let change = async {
        let change = watch.next().await;
        panic!("nothing has changed: {change:?}")
    };
    sim.run(or(work, change))
}

/// Waits until a silent watch has asked the leader for its position. Returns whether the client then closes
/// the connection. Otherwise the next question comes on the same connection.
fn closes_after_question(is_answered: bool) -> bool {
    let sim = Simulation::start();
    let (sender, is_closed) = smol::channel::unbounded();
    let leader = sim.script(async move |connection| {
        // The client also connects only to learn which nodes there are, and then sends no request.
        let Some(question) = connection.welcome().await.request().await else { return };
        if is_answered {
            connection.answer(parse_prefix(&question).unwrap(), value(12, b"v"));
        }
        sender.try_send(connection.request().await.is_none()).unwrap();
    });
    let builder = patient([follower(sim, 12, leader.address()).address(), leader.address()]);
    let client = builder.nodes_pause(Duration::from_millis(50)).connect().unwrap();
    while_silent(sim, &client, is_closed.recv()).unwrap()
}

#[test]
fn a_silent_watch_keeps_no_connection_to_the_leader() {
    assert!(closes_after_question(true));
}

#[test]
fn a_silent_watch_waits_for_the_leader_no_longer_than_until_its_next_question() {
    assert!(closes_after_question(false));
}

#[test]
fn a_silent_watch_does_not_ask_again_at_once_if_the_leader_has_too_many_connections() {
    let sim = Simulation::start();
    let full = sim.script(async |connection| {
        connection.endpoint.send(&Reply::Refused(HelloRefusal::TooManyConnections))
    });
    let replica = follower(sim, 12, full.address());
    let client = patient([replica.address()]).nodes_pause(Duration::from_millis(80)).connect().unwrap();
    while_silent(sim, &client, Timer::after(TIMEOUT));
    let told = replica.deadlines_ms(|operation| matches!(operation, Operation::Get { .. }));
    assert!(told[1..3].iter().all(|ms| *ms >= told[0]), "a repeated question has less time than a new one");
}

#[test]
fn a_watch_leaves_a_stuck_replica_although_the_leader_is_far_away() {
    let first = first_at_a_stuck_replica(Duration::from_millis(1200), || changes(12, &[(12, "a")]));
    assert_eq!(first.unwrap().index, 12);
}

#[test]
fn the_history_is_lost_if_only_a_replica_that_never_catches_up_may_have_it() {
    for refusal in [Refusal::Behind { applied: 3 }, Refusal::NotReady("it has no data".into())] {
        let sim = Simulation::start();
        let servers = [forgotten(), refusal].map(|refusal| sim.always(refusal));
        let client = brief(&client(servers.iter().map(|server| server.address())));
        let error = sim.run(watch_after_10(&client).next()).unwrap().unwrap_err();
        assert_eq!(error, Error::Refused(forgotten()));
    }
}

#[test]
fn the_keys_are_read_again_although_a_replica_does_not_say_whether_it_has_the_history() {
    let [behind, not_ready] = [Refusal::Behind { applied: 3 }, Refusal::NotReady("it has no data".into())];
    for other in [always(behind).0, always(not_ready).0, nobody()] {
        let server = Fake::start();
        let client = client([server.address.clone(), other]).with_deadline(Duration::MAX);
        server.script(|mut peer| {
            while let Some(body) = peer.frame() {
                let Request { id, operation, .. } = plain(&body).unwrap();
                let answers = match operation {
                    Operation::Watch { after: None, .. } => {
                        vec![changes(10, &[]), Outcome::Refused(forgotten())]
                    }
                    Operation::Watch { .. } => vec![Outcome::Refused(forgotten())],
                    Operation::Scan { .. } => {
                        vec![Outcome::Page { token: token(10), items: Vec::new(), more: false }]
                    }
                    _ => vec![Outcome::Pong],
                };
                answers.into_iter().for_each(|answer| peer.answer(id, answer));
            }
        });
        let mut events = client.with_consistency(Consistency::Session).watch(prefix(b"")).with_current();
        for _ in 0..2 {
            assert_eq!(in_time(events.next()), Some(Ok(Event::Current)));
        }
    }
}

#[test]
fn a_page_that_goes_backwards_is_a_bad_answer() {
    let server = Fake::start();
    let mut events = client([&server.address]).watch(..).with_current();
    let _script = server.script(|mut peer| {
        peer.answer_watch(changes(10, &[]));
        for key in [b"b", b"a"] {
            let items = vec![Item { key, versioned: Versioned { revision: 1, value: b"" } }];
            peer.answer_next(Outcome::Page { token: token(10), items, more: true });
        }
        peer
    });
    assert!(matches!(in_time(events.next()), Some(Ok(Event::Set(_)))));
    assert_eq!(in_time(events.next()), Some(Err(Error::BadAnswer)));
}
