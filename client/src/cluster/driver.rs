//! [`Driver`]: runs the tasks of a client. There is one for the connection to each server, a few short ones,
//! and one that ends them all when the client is closed.
//!
//! Each task has its own waker, and the driver polls only the tasks that were woken. Usually most tasks have
//! nothing to do, because calls go to one or a few servers. An executor of smol could do the same, but a write
//! then took about 5 % more of the client's processor time.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use crate::model::lock;

/// Runs the connections of a [`Client`](crate::Client): it connects, sends and receives.
///
/// The driver is a future. It ends when the client was closed, or the last clone was dropped, and no call is
/// in flight. If the driver is dropped earlier, open calls end with an error.
///
/// The driver also enforces deadlines. Calls do not end unless it runs.
#[must_use = "a client without its driver does nothing"]
pub struct Driver {
    /// The task whose end also ends the driver. Dropping this task ends all calls and refuses new ones. It is
    /// the first field, so that it is dropped before the other tasks, and no call waits for a task that is
    /// gone.
    shutdown: Task,
    running_tasks: Vec<Task>,
    tasks: Arc<Tasks>,
}

impl Driver {
    /// Creates a driver that runs `tasks` until the future `shutdown` has ended.
    pub(crate) fn new(tasks: Arc<Tasks>, shutdown: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { shutdown: Task::new(shutdown, tasks.driver_waker.clone()), running_tasks: Vec::new(), tasks }
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let driver = &mut *self;
        // Set the waker first, so that everything woken or spawned from here on wakes the driver.
        driver.tasks.driver_waker.set(cx.waker());
        driver.running_tasks.append(&mut lock(&driver.tasks.new_tasks));
        driver.running_tasks.retain_mut(|task| !task.poll_if_woken());
        if driver.shutdown.poll_if_woken() { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// Passes new tasks to a client's driver.
#[derive(Default)]
pub(crate) struct Tasks {
    new_tasks: Mutex<Vec<Task>>,
    driver_waker: Arc<DriverWaker>,
}

impl Tasks {
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        let task = Task::new(future, self.driver_waker.clone());
        lock(&self.new_tasks).push(task);
        self.driver_waker.wake();
    }
}

/// The waker of the driver; none before the driver has run.
#[derive(Default)]
struct DriverWaker(Mutex<Option<Waker>>);

impl DriverWaker {
    fn set(&self, waker: &Waker) {
        let mut current = lock(&self.0);
        if current.as_ref().is_some_and(|current| current.will_wake(waker)) {
            return;
        }
        let old_waker = current.replace(waker.clone());
        drop(current);
        // Drop the old waker only after the lock is released. The waker may own a task that holds the last
        // clone of the client. Dropping that clone wakes the driver, and waking takes the same lock.
        drop(old_waker);
    }

    fn wake(&self) {
        // An executor may poll the driver inside `wake`, so the lock is released first.
        let waker = lock(&self.0).clone();
        waker.into_iter().for_each(Waker::wake);
    }
}

struct Task {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    task_waker: Arc<TaskWaker>,
    waker: Waker,
}

struct TaskWaker {
    was_woken: AtomicBool,
    driver_waker: Arc<DriverWaker>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        // If the task was already woken, the driver was woken, too, and has not polled the task since.
        if !self.was_woken.swap(true, Ordering::AcqRel) {
            self.driver_waker.wake();
        }
    }
}

impl Task {
    fn new(future: impl Future<Output = ()> + Send + 'static, driver_waker: Arc<DriverWaker>) -> Self {
        // A new task counts as woken, because nothing can wake it before its first poll.
        let task_waker = Arc::new(TaskWaker { was_woken: AtomicBool::new(true), driver_waker });
        Self { future: Box::pin(future), waker: Waker::from(task_waker.clone()), task_waker }
    }

    /// Polls the task if it was woken. Returns whether it has finished.
    fn poll_if_woken(&mut self) -> bool {
        // The flag is cleared before the poll, so that a wake-up during the poll is not lost.
        let is_woken = self.task_waker.was_woken.swap(false, Ordering::AcqRel);
        is_woken && self.future.as_mut().poll(&mut Context::from_waker(&self.waker)).is_ready()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Probe {
        polls: AtomicUsize,
        waker: Mutex<Option<Waker>>,
    }

    impl Probe {
        fn task(self: &Arc<Self>) -> Task {
            let probe = self.clone();
            let future = poll_fn(move |cx| {
                probe.polls.fetch_add(1, Ordering::Relaxed);
                *lock(&probe.waker) = Some(cx.waker().clone());
                Poll::<()>::Pending
            });
            Task::new(future, Arc::default())
        }

        fn wake(&self) {
            lock(&self.waker).as_ref().expect("it was polled").wake_by_ref();
        }

        fn polls(&self) -> usize {
            self.polls.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn only_a_task_that_was_woken_is_polled_and_one_that_wakes_itself_is_again() {
        let busy = Arc::new(Probe::default());
        let idle = Arc::new(Probe::default());
        let mut tasks = [busy.task(), idle.task()];
        let mut round = || tasks.iter_mut().for_each(|task| assert!(!task.poll_if_woken()));
        round();
        assert_eq!((busy.polls(), idle.polls()), (1, 1), "a new task is polled");
        for polls in 2..5 {
            busy.wake();
            busy.wake();
            round();
            round();
            assert_eq!((busy.polls(), idle.polls()), (polls, 1));
        }
    }

    #[test]
    fn whoever_wakes_a_task_wakes_the_driver_once_until_it_has_looked() {
        let count = Arc::new(Counting::default());
        let driver = Arc::new(DriverWaker::default());
        driver.set(&Waker::from(count.clone()));
        let mut task = Task::new(std::future::pending(), driver);
        assert!(!task.poll_if_woken());
        for wakes in 1..4 {
            task.waker.wake_by_ref();
            task.waker.wake_by_ref();
            assert_eq!(count.0.load(Ordering::Relaxed), wakes);
            assert!(!task.poll_if_woken());
        }
    }

    #[derive(Default)]
    struct Counting(AtomicUsize);

    impl Wake for Counting {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
}
