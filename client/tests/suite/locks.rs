//! Tests of locks and elections, with real clusters behind a network that fails.

use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use quorate_client::internal::{join_all, within};
use quorate_client::runtime::Timer;
use quorate_client::{Builder, Client, Error, ErrorKind, Lock, LockGuard};
use quorate_protocol::parse_prefix;
use quorate_server::testing::TestCluster;

use crate::fake::calls::{SteppedDriver, in_time};
use crate::fake::simulated::Simulation;
use crate::fake::written;
use crate::programs::{PATIENCE, cluster, wait_for};
use crate::proxy::{Network, Proxy};

/// A lock with this time to live neither expires nor is renewed during a test.
const LONG: Duration = Duration::from_secs(3600);

/// For locks that expire during a test.
const SHORT: Duration = Duration::from_secs(2);

/// For locks that a test sees renewed, and that a busy machine must not lose.
const RENEWED: Duration = Duration::from_secs(4);

/// The deadline of calls that a test lets fail.
const BRIEF: Duration = Duration::from_millis(200);

fn one_node() -> TestCluster {
    TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap()
}

fn builder(servers: &[String]) -> Builder {
    Client::builder().servers(servers).deadline(PATIENCE)
}

/// Returns a client that has its connection and its session.
fn connect(servers: &[String]) -> Client {
    let client = builder(servers).connect().unwrap();
    in_time(client.delete("nothing")).unwrap();
    client
}

fn lock(client: &Client, ttl: Duration) -> Lock {
    client.lock("lock").ttl(ttl)
}

fn revision(client: &Client) -> Option<u64> {
    in_time(client.get("lock")).unwrap().value.map(|found| found.revision)
}

fn wait_for_renewals(client: &Client, renewals: usize) {
    for _ in 0..renewals {
        let before = revision(client).unwrap();
        wait_for("the lock is renewed", || (revision(client).unwrap() > before).then_some(()));
    }
}

/// Whether a write that the guard fences is applied.
fn writes(client: &Client, guard: &LockGuard) -> bool {
    in_time(client.set("fenced", "").only_if(guard.name(), guard.condition())).unwrap().is_ok()
}

#[test]
fn a_lock_has_one_holder_and_the_next_has_a_higher_token() {
    let cluster = one_node();
    let client = connect(&cluster.addresses());
    let first = in_time(lock(&client, LONG)).unwrap();
    assert!(in_time(lock(&client, LONG).try_once()).unwrap().is_err());
    assert!(in_time(lock(&client, LONG).try_for(Duration::from_millis(50))).unwrap().is_err());
    let (token, waiting) = (first.token(), smol::spawn(lock(&client, LONG).try_for(Duration::MAX)));
    assert_eq!(in_time(smol::spawn(first.release())), Ok(true));
    assert!(in_time(waiting).unwrap().unwrap().token() > token);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_guard_renews_itself_while_its_thread_blocks_and_waiters_send_nothing_meanwhile() {
    let cluster = one_node();
    let (client, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let guard = in_time(lock(&client, RENEWED)).unwrap();
    let (token, waiting) = (guard.token(), smol::spawn(lock(&connect(proxy.addresses()), LONG)));
    wait_for_renewals(&client, 2);
    let asked = proxy.requests_with("lock");
    wait_for_renewals(&client, 2);
    assert!(asked > 0 && proxy.requests_with("lock") == asked);
    assert!(guard.is_held() && guard.token() == token && writes(&client, &guard));
    drop(guard);
    assert!(in_time(waiting).unwrap().token() > token);
}

#[test]
fn a_renewal_may_take_longer_than_a_call_and_is_sent_once() {
    let sim = Simulation::start();
    let server = sim.script(async |connection| {
        connection.welcome().await.answer_next(written(1)).await;
        connection.answer_next(written(2)).await;
        let next_renewal = async || loop {
            let body = connection.request().await.unwrap();
            if String::from_utf8_lossy(&body).contains("mine") {
                break parse_prefix(&body).unwrap();
            }
        };
        let renewal = next_renewal().await;
        assert_eq!(within(Timer::after(4 * BRIEF), next_renewal()).await, None);
        connection.answer(renewal, written(3));
        connection.serve(|_| None).await;
    });
    let client = builder(&[server.address()]).deadline(BRIEF).connect().unwrap();
    let guard = sim.run(lock(&client, 3 * RENEWED).value("mine")).unwrap();
    sim.sleep(RENEWED + 3 * BRIEF);
    assert!(guard.trouble().is_none() && guard.time_left() < 2 * RENEWED);
    sim.sleep(2 * BRIEF);
    assert!(guard.time_left() > 2 * RENEWED, "the answer counts");
}

#[test]
fn tasks_of_one_client_do_not_race_for_a_lock() {
    const TASKS: u64 = 50;
    let cluster = one_node();
    let (client, driver) = SteppedDriver::of(builder(&cluster.addresses()));
    let hold = async |_| {
        let guard = lock(&client, LONG).await.unwrap();
        client.get("other").await.unwrap();
        assert_eq!(guard.release().await, Ok(true));
    };
    driver.run(join_all((0..TASKS).map(hold).collect()));
    let entries = driver.run(client.set("last", "")).unwrap().revision();
    assert!(entries < 6 * TASKS, "{entries} entries");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_wait_that_ends_in_an_outage_does_not_say_that_the_lock_is_held() {
    let cluster = one_node();
    let (client, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let _guard = in_time(lock(&client, LONG)).unwrap();
    let mut waiting = pin!(lock(&connect(proxy.addresses()).with_deadline(SHORT), LONG).try_for(SHORT));
    wait_for("the waiter watches the lock", || {
        assert!(block_on(poll_once(&mut waiting)).is_none());
        (proxy.requests_with("lock") > 1).then_some(())
    });
    proxy.set(Network::Cut);
    assert_eq!(in_time(waiting).unwrap_err().kind(), ErrorKind::Retryable);
}

#[test]
fn a_holder_and_a_waiter_outlast_the_leader() {
    let mut cluster = cluster();
    let client = connect(&cluster.addresses());
    let guard = in_time(lock(&client, 3 * RENEWED)).unwrap();
    let waiting = smol::spawn(lock(&client, LONG));
    cluster.kill_leader().unwrap();
    wait_for_renewals(&client, 1);
    assert!(guard.is_held() && !waiting.is_finished());
    assert_eq!(in_time(guard.release()), Ok(true));
    assert!(in_time(waiting).unwrap().is_held());
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_waiter_outlasts_an_outage_that_is_longer_than_its_deadline() {
    let cluster = one_node();
    let (client, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let guard = in_time(lock(&client, LONG)).unwrap();
    let waiter = connect(proxy.addresses()).with_deadline(SHORT);
    let waiting = smol::spawn(lock(&waiter, LONG));
    wait_for("the waiter reads the lock", || (proxy.requests_with("lock") > 1).then_some(()));
    proxy.set(Network::Cut);
    assert_eq!(in_time(guard.release()), Ok(true));
    for _ in 0..2 {
        assert_eq!(in_time(waiter.get("other")).unwrap_err().kind(), ErrorKind::Retryable);
    }
    proxy.set(Network::Whole);
    assert!(in_time(waiting).unwrap().is_held());
}

#[test]
fn a_removed_lock_is_lost_at_once_and_its_guard_cannot_touch_the_next_with_the_same_value() {
    let cluster = one_node();
    let client = connect(&cluster.addresses());
    let first = in_time(lock(&client, LONG).value("same")).unwrap();
    in_time(client.delete("lock")).unwrap();
    let second = in_time(lock(&client, LONG).value("same")).unwrap();
    in_time(first.lost());
    assert!(!first.is_held() && !writes(&client, &first));
    assert_eq!(in_time(first.release()), Ok(false));
    assert!(second.is_held() && writes(&client, &second));

    in_time(client.set("lock", "no lock")).unwrap();
    in_time(second.lost());
    assert_eq!(in_time(second.release()), Ok(false));
    assert_eq!(in_time(client.lock("lock").holder()).unwrap().unwrap().value, b"no lock");
}

#[test]
fn without_watches_a_renewal_finds_that_the_lock_is_taken_and_leaves_it_alone() {
    let cluster = TestCluster::builder(1, 1).settings(|node| node.watch_history_bytes = 0).start().unwrap();
    let client = connect(&cluster.addresses());
    let guard = in_time(lock(&client, RENEWED)).unwrap();
    wait_for_renewals(&client, 1);
    assert!(guard.is_held());
    let taken = in_time(client.set("lock", "taken")).unwrap().revision();
    in_time(guard.lost());
    assert_eq!(revision(&client), Some(taken));
    assert_eq!(in_time(lock(&client, LONG)).unwrap_err().kind(), ErrorKind::Refused);
}

#[test]
fn closing_a_client_waits_for_dropped_guards_and_leaves_other_locks_to_expire() {
    let cluster = one_node();
    let (client, other) = (connect(&cluster.addresses()), connect(&cluster.addresses()));
    let kept = in_time(client.lock("kept").ttl(LONG)).unwrap();
    let waiting = smol::spawn(client.lock("kept"));
    drop(in_time(lock(&client, LONG)).unwrap());
    in_time(client.close());
    assert_eq!(revision(&other), None);
    in_time(kept.lost());
    assert_eq!(in_time(kept.release()), Err(Error::Closed));
    assert_eq!(in_time(waiting).unwrap_err(), Error::Closed);
    assert_eq!(in_time(lock(&client, LONG)).unwrap_err(), Error::Closed);
    assert!(in_time(other.lock("kept").holder()).unwrap().is_some());
}

#[test]
fn a_guard_whose_driver_stands_still_knows_that_it_is_lost_before_another_holds_the_lock() {
    let cluster = one_node();
    let (client, driver) = SteppedDriver::of(builder(&cluster.addresses()));
    let guard = driver.run(lock(&client, SHORT)).unwrap();
    let _next = in_time(lock(&connect(&cluster.addresses()), LONG)).unwrap();
    assert_eq!(block_on(poll_once(guard.lost())), Some(()));
    assert_eq!(driver.run(guard.release()), Ok(false));
}

#[test]
fn a_guard_whose_driver_is_dropped_is_lost() {
    let cluster = one_node();
    let (client, driver) = SteppedDriver::of(builder(&cluster.addresses()));
    let guard = driver.run(lock(&client, LONG)).unwrap();
    drop(driver);
    assert!(!guard.is_held());
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_guard_stays_lost_although_its_renewals_have_arrived() {
    let cluster = one_node();
    let proxy = Proxy::to(&cluster);
    let client = connect(proxy.addresses());
    let guard = in_time(lock(&client, RENEWED)).unwrap();
    proxy.set(Network::AnswersPaused);
    in_time(guard.lost());
    proxy.set(Network::Whole);
    in_time(client.ping()).unwrap();
    assert!(!guard.is_held());
    assert!(in_time(lock(&client, LONG)).unwrap().token() > guard.token(), "it is renewed no more");
}

#[test]
fn a_dropped_future_releases_the_lock_that_it_has_taken() {
    let cluster = one_node();
    let (direct, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let mut taking = lock(&connect(proxy.addresses()), LONG);
    proxy.set(Network::AnswersPaused);
    assert!(block_on(poll_once(&mut taking)).is_none());
    wait_for("the lock is taken", || revision(&direct));
    drop(taking);
    proxy.set(Network::Whole);
    assert!(in_time(lock(&direct, LONG)).unwrap().is_held());
}

#[test]
fn closing_a_client_waits_for_the_release_of_what_a_dropped_future_has_taken() {
    let cluster = one_node();
    let (direct, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let client = connect(proxy.addresses());
    let (mut taking, mut closing) = (lock(&client, LONG), pin!(client.close()));
    proxy.set(Network::AnswersPaused);
    assert!(block_on(poll_once(&mut taking)).is_none());
    wait_for("the lock is taken", || revision(&direct));
    drop(taking);
    assert!(block_on(poll_once(&mut closing)).is_none());
    proxy.set(Network::Whole);
    in_time(closing);
    assert_eq!(revision(&direct), None);
}

#[test]
fn a_guard_that_is_dropped_while_its_client_closes_is_released() {
    let cluster = one_node();
    let (client, driver) = SteppedDriver::of(builder(&cluster.addresses()));
    let (guard, mut closing) = (driver.run(lock(&client, LONG)).unwrap(), pin!(client.close()));
    driver.run(client.ping()).unwrap();
    assert!(block_on(poll_once(&mut closing)).is_none());
    drop(guard);
    driver.run(closing);
    assert_eq!(revision(&connect(&cluster.addresses())), None);
}

#[test]
fn a_guard_that_is_dropped_in_an_outage_is_released_after_it_but_does_not_hold_up_closing() {
    let cluster = one_node();
    let (direct, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let client = connect(proxy.addresses()).with_deadline(BRIEF);
    let drop_in_outage = || {
        let _guard = wait_for("the lock is taken", || in_time(lock(&client, LONG)).ok());
        proxy.set(Network::Cut);
    };
    drop_in_outage();
    in_time(client.get("other").deadline(3 * BRIEF)).unwrap_err();
    proxy.set(Network::Whole);
    wait_for("the lock is released", || revision(&direct).is_none().then_some(()));
    drop_in_outage();
    in_time(client.close());
}

#[test]
fn a_release_does_not_overtake_the_write_of_a_dropped_future() {
    let cluster = one_node();
    let client = connect(&cluster.addresses());
    for _ in 0..100 {
        let mut taking = lock(&client, LONG);
        drop(block_on(poll_once(&mut taking)));
        drop(taking);
        assert_eq!(in_time(in_time(lock(&client, LONG)).unwrap().release()), Ok(true));
    }
}

#[test]
fn a_lock_that_was_taken_with_an_unknown_outcome_is_released() {
    let cluster = one_node();
    let (direct, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let client = connect(proxy.addresses()).with_deadline(SHORT);
    proxy.set(Network::AnswersPaused);
    let taking = smol::spawn(lock(&client, LONG));
    wait_for("the lock is taken", || revision(&direct));
    assert_eq!(in_time(taking).unwrap_err().kind(), ErrorKind::OutcomeUnknown);
    proxy.set(Network::Whole);
    assert!(in_time(lock(&direct, LONG)).unwrap().is_held());
}

#[test]
fn an_answer_that_comes_after_the_time_to_live_gives_no_guard() {
    let cluster = one_node();
    let (direct, proxy) = (connect(&cluster.addresses()), Proxy::to(&cluster));
    let mut late = pin!(lock(&connect(proxy.addresses()), SHORT).try_once());
    proxy.set(Network::AnswersPaused);
    assert!(block_on(poll_once(&mut late)).is_none());
    wait_for("the lock is taken", || revision(&direct));
    let next = in_time(lock(&direct, LONG)).unwrap();
    proxy.set(Network::Whole);
    assert!(in_time(late).unwrap().is_err());
    assert!(writes(&direct, &next));
}

#[test]
fn at_the_memory_limit_a_lock_is_renewed_and_released() {
    let cluster =
        TestCluster::builder(1, 1).settings(|node| node.memory_bytes_max = 1 << 16).start().unwrap();
    let client = connect(&cluster.addresses());
    let guard = in_time(lock(&client, RENEWED)).unwrap();
    for bytes in [4096, 1] {
        let is_refused = |key| in_time(client.set(format!("{bytes}/{key}"), vec![0; bytes])).is_err();
        assert!((0..1000).any(is_refused));
    }
    assert_eq!(in_time(client.lock("another")).unwrap_err().kind(), ErrorKind::Refused);
    wait_for_renewals(&client, 1);
    assert_eq!(in_time(guard.release()), Ok(true));
}

#[test]
fn an_absurd_time_to_live_is_refused() {
    let cluster = one_node();
    let client = connect(&cluster.addresses());
    for ttl in [Duration::ZERO, Duration::from_millis(99), Duration::MAX] {
        assert!(in_time(lock(&client, ttl)).unwrap_err().to_string().contains("time to live"));
    }
}

#[test]
fn followers_learn_of_each_elected_leader_once() {
    let cluster = one_node();
    let client = connect(&cluster.addresses());
    let mut holders = client.lock("lock").holders();
    let mut next = || in_time(holders.next()).unwrap().unwrap();
    assert_eq!(next(), None);
    let first = in_time(lock(&client, RENEWED).value("a:1")).unwrap();
    let elected = next().unwrap();
    assert_eq!(elected.value, b"a:1");
    assert_eq!(in_time(client.lock("lock").holder()).unwrap().as_ref(), Some(&elected));
    let second = smol::spawn(lock(&client, LONG).value("a:1"));
    wait_for_renewals(&client, 1);
    drop(first);
    let _second = in_time(second).unwrap();
    assert_eq!(next(), None);
    assert!(next().is_some_and(|again| again.value == elected.value && again != elected));
}

/// A counter outside the cluster that checks fencing tokens. Holders read it, and then write the next number.
#[derive(Default)]
struct Resource {
    highest_token: u64,
    /// The numbers that were accepted, each with its token.
    written: Vec<(usize, u64)>,
    refused: usize,
    /// The failure that strikes the next holder between its read and its write.
    failure: Option<Network>,
    has_struck: bool,
}

impl Resource {
    fn admits(&mut self, token: u64) -> bool {
        self.highest_token = self.highest_token.max(token);
        token == self.highest_token
    }
}

/// Counts under the lock. The worker ignores what its guard says, as one would that was paused after it looked.
fn work(proxy: &Proxy, resource: &Mutex<Resource>, is_over: &AtomicBool) {
    let client = connect(proxy.addresses());
    while !is_over.load(Ordering::Relaxed) {
        let Ok(Ok(guard)) = block_on(lock(&client, SHORT).try_for(SHORT)) else { continue };
        let mut reading = resource.lock().unwrap();
        if !reading.admits(guard.token()) {
            continue;
        }
        let (count, failure) = (reading.written.len(), reading.failure.take());
        drop(reading);
        if let Some(failure) = failure {
            proxy.set(failure);
            resource.lock().unwrap().has_struck = true;
            wait_for("another holds the lock", || {
                (!resource.lock().unwrap().admits(guard.token())).then_some(())
            });
            assert!(!guard.is_held());
            proxy.set(Network::Whole);
            assert!(!writes(&client, &guard));
        }
        let mut writing = resource.lock().unwrap();
        match writing.admits(guard.token()) {
            true => writing.written.push((count, guard.token())),
            false => writing.refused += usize::from(failure.is_some()),
        }
    }
}

/// Ends the workers, also if the test fails.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow: works through failovers"]
fn a_resource_that_checks_the_token_never_accepts_two_holders() {
    let failures = [Network::Paused, Network::Cut, Network::AnswersPaused].repeat(2);
    let mut cluster = cluster();
    let proxies = [(); 3].map(|()| Proxy::to(&cluster));
    let (resource, is_over) = (Mutex::new(Resource::default()), AtomicBool::new(false));
    let until = |what, holds: &dyn Fn(&mut Resource) -> bool| {
        wait_for(what, || holds(&mut resource.lock().unwrap()).then_some(()));
    };
    thread::scope(|scope| {
        let _ending = Ending(&is_over);
        proxies.iter().for_each(|proxy| _ = scope.spawn(|| work(proxy, &resource, &is_over)));
        for (round, failure) in failures.iter().enumerate() {
            let written = resource.lock().unwrap().written.len();
            until("the workers count", &|resource| resource.written.len() > written + 5);
            // The leader dies while locks are taken and released, or while the stale holder's lock runs out.
            let early = (round % 2 == 0).then(|| cluster.kill_leader().unwrap());
            resource.lock().unwrap().failure = Some(*failure);
            until("the failure strikes", &|resource| std::mem::take(&mut resource.has_struck));
            let killed = early.unwrap_or_else(|| cluster.kill_leader().unwrap());
            until("the stale holder is refused", &|resource| resource.refused > round);
            cluster.restart(killed).unwrap();
            cluster.wait_until_ready().unwrap();
        }
    });
    let Resource { written, refused, .. } = resource.into_inner().unwrap();
    assert_eq!(refused, failures.len());
    assert!(written.iter().enumerate().all(|(at, (count, _))| at == *count), "a step was lost: {written:?}");
    assert!(written.is_sorted_by(|earlier, later| earlier.1 < later.1), "a token came twice: {written:?}");
}
