//! Tests of how a client ends: by closing it, or by dropping its driver.

use std::sync::{Arc, Mutex};
use std::task::{Context, Wake};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::fake::calls::{SteppedDriver, brief, client, in_time};
use crate::fake::simulated::{Simulation, is_read};
use crate::fake::{nobody, value};
use crate::shards::{builder, connect};
use futures_lite::future::{block_on, poll_once, zip};
use quorate_client::internal::join_all;
use quorate_client::{Client, Error, Lookup, starting_with};

#[test]
fn a_dropped_driver_ends_its_calls() {
    let (client, driver) = Client::builder().servers([nobody()]).build().unwrap();
    let mut call = Box::pin(client.set("a", "1"));
    assert!(block_on(poll_once(call.as_mut())).is_none());
    drop(driver);
    assert_eq!(block_on(call), Err(Error::Closed));
}

/// A waker that makes a call when it is woken.
struct BeginsWhenWoken {
    client: Client,
    begun: Mutex<Option<JoinHandle<Result<Lookup, Error>>>>,
}

impl Wake for BeginsWhenWoken {
    fn wake(self: Arc<Self>) {
        let mut begun = self.begun.lock().unwrap();
        if begun.is_none() {
            let client = self.client.clone();
            let mut call = Box::pin(async move { client.get("a").await });
            let answer = block_on(poll_once(call.as_mut()));
            *begun = Some(thread::spawn(|| answer.unwrap_or_else(|| in_time(call))));
        }
    }
}

#[test]
fn the_first_call_ends_although_its_driver_is_dropped_while_it_begins() {
    let (client, driver) = Client::builder().servers([nobody()]).build().unwrap();
    let woken = Arc::new(BeginsWhenWoken { client: client.clone(), begun: Mutex::default() });
    // The driver does not run, so the write waits for a session, and there is no connection yet. Dropping the
    // driver wakes the write, and its waker then makes the first call that needs a connection.
    let mut write = Box::pin(client.set("a", "1"));
    assert!(write.as_mut().poll(&mut Context::from_waker(&woken.clone().into())).is_pending());
    drop(driver);
    let begun = woken.begun.lock().unwrap().take().expect("the write was woken");
    assert_eq!(begun.join().unwrap(), Err(Error::Closed));
    assert_eq!(in_time(write), Err(Error::Closed));
}

#[test]
fn closing_waits_for_calls_that_nobody_polls_until_their_deadlines_and_no_longer() {
    let sim = Simulation::start();
    let server = sim.busy();
    let client = brief(&client([server.address()]));
    let mut forgotten = Box::pin(client.set("a", "1"));
    assert!(sim.run(poll_once(forgotten.as_mut())).is_none());
    sim.run(client.close());
    let error = sim.run(forgotten).unwrap_err();
    // `Unreachable` and `Deadline` are the errors of a write that was not sent in time.
    let is_expected =
        matches!(error, Error::Closed | Error::OutcomeUnknown(_) | Error::Unreachable(_) | Error::Deadline);
    assert!(is_expected, "{error}");
}

#[test]
fn closing_does_not_wait_for_deadlines_of_calls_that_have_ended() {
    let sim = Simulation::start();
    let server = sim.serve(|request| is_read(&request.operation).then(|| value(1, b"v")));
    let client = brief(&client([server.address()]));
    sim.run(client.get("a").deadline(Duration::from_secs(3600))).unwrap();
    let mut forgotten = Box::pin(client.get("unanswered"));
    assert!(sim.run(poll_once(forgotten.as_mut())).is_none());
    sim.run(client.close());
    assert!(sim.run(forgotten).is_err());
}

#[test]
fn closing_ends_a_watch_that_finds_no_server() {
    let sim = Simulation::start();
    let server = sim.busy();
    let client = client([server.address()]).with_deadline(Duration::from_secs(3600));
    let mut events = client.watch(starting_with("a"));
    let (begun, ()) = sim.run(zip(events.begin(), client.close()));
    assert_eq!(begun, Err(Error::Closed));
}

#[test]
fn who_closes_again_does_not_depend_on_who_has_given_up_closing() {
    let sim = Simulation::start();
    let server = sim.busy();
    let client = brief(&client([server.address()]));
    let mut forgotten = Box::pin(client.set("a", "1"));
    assert!(sim.run(poll_once(forgotten.as_mut())).is_none());
    assert!(sim.run(poll_once(Box::pin(client.close()))).is_none());
    sim.run(client.close());
    assert!(sim.run(forgotten).is_err());
}

#[test]
fn closing_finishes_updates_and_deletions_of_ranges_that_have_begun() {
    for shards in [vec![builder(1).start().unwrap()], builder(1).start_shards(2).unwrap()] {
        let other = connect(&shards[0]);
        (0..20).for_each(|at| _ = in_time(other.set(format!("old/{at}"), "")).unwrap());
        let (client, driver) = SteppedDriver::of(Client::builder().servers(shards[0].addresses()));
        let append = |_| client.update("key", |old| Some([old.unwrap_or_default(), b"x"].concat()));
        let begun = zip(join_all((0..3).map(append).collect()), client.delete_prefix("old/"));
        let ((updated, deleted), ((), late)) = driver.run(zip(begun, zip(client.close(), append(3))));
        assert!(updated.iter().all(Result::is_ok), "{updated:?}");
        assert_eq!((deleted, late), (Ok(20), Err(Error::Closed)));
        assert_eq!(in_time(other.get("key")).unwrap().value.unwrap().value, b"xxx");
    }
}

#[test]
fn closing_finishes_a_move_of_slots() {
    let shards = builder(1).start_shards(2).unwrap();
    let client = connect(&shards[0]);
    assert_eq!(in_time(zip(client.shards().move_slots(&(0..1).into(), 2), client.close())).0, Ok(()));
}

#[test]
fn a_task_that_closes_beside_its_own_update_sleeps_while_it_waits() {
    let sim = Simulation::start();
    let server = sim.busy();
    let client = brief(&client([server.address()]));
    let update = client.update("a", |_| Some("1"));
    let (mut both, mut polls) = (std::pin::pin!(zip(update, client.close())), 0);
    let (updated, ()) = sim.run(std::future::poll_fn(|cx| {
        polls += 1;
        both.as_mut().poll(cx)
    }));
    assert!(updated.is_err() && polls < 100, "{polls} polls");
}
