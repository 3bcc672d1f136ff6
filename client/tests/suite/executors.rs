//! Tests of the client with executors other than smol's, and without any.

use std::pin::Pin;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use crate::alone::alone;
use crate::fake::calls::patient;
use crate::fake::{Fake, nobody, store, written};
use async_io::Timer;
use futures_lite::future::poll_once;
use quorate_client::blocking::{Wait, iter};
use quorate_client::{Client, Driver, Error, WhenFull, prefix};
use smol::LocalExecutor;

#[tokio::test]
async fn a_client_runs_under_tokio() {
    let (client, driver) = patient([store()]).build().unwrap();
    let driver = tokio::spawn(driver);
    let tasks: Vec<_> = (0..50)
        .map(|number| {
            let client = client.clone();
            tokio::spawn(async move { client.set(format!("key {number:02}"), "value").await })
        })
        .collect();
    for task in tasks {
        task.await.unwrap().unwrap();
    }
    assert!(client.get("key 49").await.unwrap().value.is_some());
    client.close().await;
    driver.await.unwrap();
}

#[test]
fn a_client_needs_no_executor() {
    let client = patient([store()]).connect().unwrap();
    for key in ["a", "b", "c"] {
        client.set(key, key).wait().unwrap();
    }
    let keys: Vec<_> = iter(client.scan(prefix(b""))).map(|item| item.unwrap().key).collect();
    assert_eq!(keys, [b"a", b"b", b"c"]);
    client.close().wait();
    assert_eq!(client.get("a").wait(), Err(Error::Closed));
}

#[test]
fn a_client_that_is_full_refuses_if_that_is_wanted() {
    let server = Fake::with_in_flight_max(1);
    let builder = patient([&server.address]).when_full(WhenFull::Refuse);
    let client = builder.exactly_once(false).connect().unwrap();
    let script = server.script(move |mut peer| {
        peer.pong(); // Now the client knows the server's limit on calls.
        let id = peer.id();
        (peer, id)
    });
    client.ping().wait().unwrap();
    let mut first = Box::pin(client.set("a", "1"));
    assert!(poll_once(first.as_mut()).wait().is_none());
    assert_eq!(client.set("b", "2").wait(), Err(Error::InFlight));
    let (mut peer, id) = script.join().unwrap();
    peer.answer(id, written(1));
    first.wait().unwrap();
}

/// A waker that blocks the thread that calls it. The thread continues when the test lets it.
struct HoldingUp {
    holds: Sender<()>,
    goes_on: Mutex<Receiver<()>>,
}

impl Wake for HoldingUp {
    fn wake(self: Arc<Self>) {
        // This fails if the test is over.
        let _ = self.holds.send(());
        let _ = self.goes_on.lock().unwrap().recv();
    }
}

#[test]
fn an_answer_that_has_come_is_not_too_late_although_nobody_ran_the_driver_or_told_it() {
    // The real reactor is the subject. Even a busy machine sends the write within this time.
    const TIMEOUT: Duration = Duration::from_secs(2);
    let Some(()) = alone() else { return };
    let server = Fake::start();
    let builder = patient([&server.address]).exactly_once(false);
    let (client, driver) = builder.build().unwrap();
    let ((rest, rests), (answered, is_answered)) = (channel(), channel());
    let script = server.script(move |mut peer| {
        peer.pong();
        let id = peer.id();
        rests.recv().unwrap();
        peer.answer(id, written(1));
        answered.send(()).unwrap();
        peer
    });
    let executor = LocalExecutor::new();
    let _driver = executor.spawn(driver);
    executor.run(client.ping()).wait().unwrap();
    let mut write = Box::pin(client.set("a", "1").deadline(TIMEOUT));
    assert!(poll_once(write.as_mut()).wait().is_none());
    while executor.try_tick() {}
    // From here on, the async runtime is blocked, so no task learns that a socket is readable. The same
    // happens when a paused machine continues, and the driver is the first task that runs.
    let ((holds, is_held), (go_on, goes_on)) = (channel(), channel());
    let holding_up = Waker::from(Arc::new(HoldingUp { holds, goes_on: Mutex::new(goes_on) }));
    let mut timer = Timer::after(TIMEOUT);
    assert!(Pin::new(&mut timer).poll(&mut Context::from_waker(&holding_up)).is_pending());
    is_held.recv().unwrap();
    rest.send(()).unwrap();
    is_answered.recv().unwrap();
    thread::sleep(TIMEOUT / 10);
    let mut other = Box::pin(client.ping());
    let mut context = Context::from_waker(Waker::noop());
    assert!(other.as_mut().poll(&mut context).is_pending(), "it wakes the driver");
    while executor.try_tick() {}
    let written = write.as_mut().poll(&mut context);
    drop(go_on);
    script.join().unwrap();
    assert!(matches!(written, Poll::Ready(Ok(_))), "{written:?}");
}

/// A task that only its wakers own, as in simple executors.
struct OwnedByWakers {
    _task: Mutex<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

#[expect(clippy::manual_noop_waker, reason = "this waker must own its task")]
impl Wake for OwnedByWakers {
    fn wake(self: Arc<Self>) {}
}

fn owner(task: impl Future<Output = ()> + Send + 'static) -> Waker {
    Arc::new(OwnedByWakers { _task: Mutex::new(Box::pin(task)) }).into()
}

/// Polls a task with a waker that is the last owner of another task, and then with a different waker. This
/// runs on its own thread, because it may never return.
fn replace_last_owner(task: impl Future + Send + 'static, other: impl Future<Output = ()> + Send + 'static) {
    let (done, is_done) = channel();
    thread::spawn(move || {
        let mut task = Box::pin(task);
        let owner = owner(other);
        assert!(task.as_mut().poll(&mut Context::from_waker(&owner)).is_pending());
        drop(owner);
        let _may_be_over = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        done.send(()).unwrap();
    });
    is_done.recv_timeout(Duration::from_secs(20)).expect("it waits for itself");
}

#[test]
fn a_waker_that_owns_a_task_with_another_call_can_be_replaced() {
    let (client, driver) = Client::builder().servers([nobody()]).build().unwrap();
    let another = client.clone();
    let mut other = Box::pin(async move { drop(another.get("b").await) });
    assert!(poll_once(other.as_mut()).wait().is_none());
    let call = async move {
        let _not_run = driver;
        client.get("a").await
    };
    replace_last_owner(call, other);
}

#[test]
fn a_waker_that_owns_the_last_handle_of_its_drivers_client_can_be_replaced() {
    let (client, driver) = patient([store()]).build().unwrap();
    replace_last_owner(driver, async move { client.close().await });
}

/// Makes a call whenever it is woken, like an executor that runs a task as soon as it is woken.
struct CallsWhenWoken(Client);

impl Wake for CallsWhenWoken {
    fn wake(self: Arc<Self>) {
        let _given_up = poll_once(Box::pin(self.0.get("b"))).wait();
    }
}

#[test]
fn the_first_call_wakes_a_driver_whose_executor_begins_another_at_once() {
    let (client, driver) = Client::builder().servers([nobody()]).build().unwrap();
    let (done, is_done) = channel();
    thread::spawn(move || {
        let mut driver = Box::pin(driver);
        let waker = Arc::new(CallsWhenWoken(client.clone())).into();
        assert!(driver.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        assert!(poll_once(Box::pin(client.get("a"))).wait().is_none());
        done.send(()).unwrap();
    });
    is_done.recv_timeout(Duration::from_secs(20)).expect("it waits for itself");
}

/// Drops the driver when it is woken, then makes a call, and stores the result.
struct DropsDriver {
    driver: Mutex<Option<Driver>>,
    client: Client,
    result: Mutex<Option<Result<(), Error>>>,
}

impl Wake for DropsDriver {
    fn wake(self: Arc<Self>) {
        let Some(driver) = self.driver.lock().unwrap().take() else { return };
        drop(driver);
        let begun = poll_once(Box::pin(self.client.get("b"))).wait();
        *self.result.lock().unwrap() = begun.map(|result| result.map(drop));
    }
}

#[test]
fn a_call_that_begins_while_the_driver_is_dropped_ends() {
    let (client, driver) = Client::builder().servers([nobody()]).build().unwrap();
    let dropping =
        Arc::new(DropsDriver { driver: Mutex::new(None), client: client.clone(), result: Mutex::new(None) });
    let mut driver = Box::pin(driver);
    assert!(driver.as_mut().poll(&mut Context::from_waker(&dropping.clone().into())).is_pending());
    *dropping.driver.lock().unwrap() = Some(*Pin::into_inner(driver));
    let _ = poll_once(Box::pin(client.set("a", "1"))).wait();
    assert_eq!(dropping.result.lock().unwrap().take(), Some(Err(Error::Closed)));
}

/// Begins a write whenever it is woken.
struct WritesWhenWoken(Client);

impl Wake for WritesWhenWoken {
    fn wake(self: Arc<Self>) {
        let _given_up = poll_once(Box::pin(self.0.set("b", "2"))).wait();
    }
}

#[test]
fn a_write_that_waits_for_a_session_may_begin_another_as_soon_as_it_is_woken() {
    let (done, is_done) = channel();
    thread::spawn(move || {
        let client =
            Client::builder().servers([nobody()]).deadline(Duration::from_millis(300)).connect().unwrap();
        let waker = Arc::new(WritesWhenWoken(client.clone())).into();
        let mut first = Box::pin(client.set("a", "1"));
        assert!(first.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        // Each of these writes waits for the same session.
        client.set("c", "3").wait().unwrap_err();
        client.set("d", "4").wait().unwrap_err();
        done.send(()).unwrap();
    });
    is_done.recv_timeout(Duration::from_secs(20)).expect("it waits for itself");
}
