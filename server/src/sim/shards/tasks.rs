//! Runs futures in simulated time, in the order in which they are woken.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use futures_lite::future;

use super::seed::{Moment, now};
use super::world;

pub(super) type Local<T> = Pin<Box<dyn Future<Output = T>>>;

thread_local! {
    static SPAWNED: RefCell<Vec<Local<()>>> = RefCell::default();
    static WOKEN: RefCell<VecDeque<usize>> = RefCell::default();
}

/// The tasks of a run, by number; none once a task has ended.
pub(super) struct Tasks(Vec<Option<(Local<()>, Waker)>>);

struct Number(usize);

impl Wake for Number {
    fn wake(self: Arc<Self>) {
        // The end of a thread drops the world, which closes connections.
        _ = WOKEN.try_with(|woken| woken.borrow_mut().push_back(self.0));
    }
}

impl Tasks {
    /// Forgets what an earlier run in this thread has left.
    pub(super) fn new() -> Self {
        SPAWNED.take();
        WOKEN.take();
        Self(Vec::new())
    }

    /// Polls tasks until all of them wait.
    pub(super) fn run_ready(&mut self) {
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

pub(super) struct Task(Rc<Cell<bool>>);

impl Task {
    pub(super) fn has_ended(&self) -> bool {
        self.0.get()
    }
}

pub(super) fn spawn(future: impl Future<Output = ()> + 'static) -> Task {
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

pub(super) async fn sleep(time: Moment) {
    let (until, mut is_set) = (now() + time, false);
    poll_fn(|cx| {
        if now() >= until {
            return Poll::Ready(());
        }
        if !std::mem::replace(&mut is_set, true) {
            let waker = cx.waker().clone();
            world(|world| world.after(until - now(), |_| waker.wake()));
        }
        Poll::Pending
    })
    .await;
}

/// Runs a future, and drops it if it takes longer than this time.
pub(super) async fn within<T>(time: Moment, future: impl Future<Output = T>) -> Option<T> {
    let late = async {
        sleep(time).await;
        None
    };
    future::or(async { Some(future.await) }, late).await
}
