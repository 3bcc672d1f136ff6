//! Runs futures in simulated time, in the order in which they are woken.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_lite::future;

use super::seed::{Moment, advance_to, now};

pub(crate) type Local<T> = Pin<Box<dyn Future<Output = T>>>;

/// What is scheduled, by its time and then in the order of scheduling.
type Due = BTreeMap<(Moment, u64), Box<dyn FnOnce()>>;

thread_local! {
    static DUE: RefCell<Due> = RefCell::default();
    static SCHEDULED: Cell<u64> = const { Cell::new(0) };
    static SPAWNED: RefCell<Vec<Local<()>>> = RefCell::default();
    static WOKEN: RefCell<VecDeque<usize>> = RefCell::default();
}

/// The tasks of a run, by number; none once a task has ended.
pub(crate) struct Tasks(Vec<Option<(Local<()>, Waker)>>);

struct Number(usize);

impl Wake for Number {
    fn wake(self: Arc<Self>) {
        // The end of a thread drops the world, which closes connections.
        _ = WOKEN.try_with(|woken| woken.borrow_mut().push_back(self.0));
    }
}

impl Tasks {
    /// Forgets what an earlier run in this thread has left.
    pub(crate) fn new() -> Self {
        DUE.take();
        SPAWNED.take();
        WOKEN.take();
        Self(Vec::new())
    }

    /// Polls tasks until all of them wait.
    pub(crate) fn run_ready(&mut self) {
        loop {
            for future in SPAWNED.take() {
                let waker = Waker::from(Arc::new(Number(self.0.len())));
                waker.wake_by_ref();
                self.0.push(Some((future, waker)));
            }
            let Some(number) = WOKEN.with_borrow_mut(VecDeque::pop_front) else { return };
            self.0[number]
                .take_if(|(future, waker)| future.as_mut().poll(&mut Context::from_waker(waker)).is_ready());
        }
    }
}

pub(super) fn schedule(delay: Moment, happening: impl FnOnce() + 'static) {
    SCHEDULED.set(SCHEDULED.get() + 1);
    DUE.with_borrow_mut(|due| due.insert((now() + delay, SCHEDULED.get()), Box::new(happening)));
}

/// Advances the time to the next happening, and lets it happen.
pub(super) fn advance() {
    let ((at, _), happening) = DUE.with_borrow_mut(Due::pop_first).expect("the clocks of the nodes tick");
    advance_to(at);
    happening();
}

pub(crate) struct Task(Rc<Cell<bool>>);

impl Task {
    pub(crate) fn has_ended(&self) -> bool {
        self.0.get()
    }
}

pub(crate) fn spawn(future: impl Future<Output = ()> + 'static) -> Task {
    let has_ended = Rc::new(Cell::new(false));
    let task = Task(has_ended.clone());
    SPAWNED.with_borrow_mut(|spawned| {
        spawned.push(Box::pin(async move {
            future.await;
            has_ended.set(true);
        }));
    });
    task
}

/// Runs a future until a moment at the latest.
pub(crate) fn spawn_until(end: Moment, future: impl Future<Output = ()> + 'static) {
    spawn(async move { _ = within(end - now(), future).await });
}

pub(crate) async fn sleep(time: Moment) {
    let (until, mut is_set) = (now() + time, false);
    poll_fn(|cx| {
        if now() >= until {
            return Poll::Ready(());
        }
        if !std::mem::replace(&mut is_set, true) {
            let waker = cx.waker().clone();
            schedule(until - now(), || waker.wake());
        }
        Poll::Pending
    })
    .await;
}

/// Runs a future, and drops it if it takes longer than this time.
pub(crate) async fn within<T>(time: Moment, future: impl Future<Output = T>) -> Option<T> {
    let late = async {
        sleep(time).await;
        None
    };
    future::or(async { Some(future.await) }, late).await
}
