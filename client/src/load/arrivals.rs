//! Schedules the calls of an open-loop load test: when each call should start, and which task makes it.
//!
//! [`Schedule`] computes when each call should start: its intended start. When a call is due, [`Pacer`] hands
//! it to one of the tasks that make calls. Another task, the timer task, waits until the next call is due,
//! and wakes the task that has been idle longest. This task takes the call, and wakes the next idle task if
//! more calls are due. A task that has finished a call takes the next due call by itself. While all tasks are
//! busy, due calls wait. They take no memory, because the schedule computes a call only when a task takes the
//! previous one.
//!
//! Each client has a slot for each call that it may have in flight. An idle task takes the slot that has been free longest,
//! so a stalled client gets calls until its slots are full. Tasks are added only when none is idle: to start one for each
//! slot in advance could delay the first calls by seconds.
//!
//! No call is left out, and a call that is late keeps its intended start. Calls are sent in the order of
//! their intended starts.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use async_io::Timer;

use super::workload::Spacing;

/// This number is combined with the workload's seed, so that the schedule and the contents of calls use
/// different random numbers.
const SEED: u64 = 0x6172_7269_7661_6c73;

/// Computes the intended starts of all calls in order, counted from the beginning of the load test.
#[derive(Debug)]
pub(super) struct Schedule {
    per_second: f64,
    spacing: Spacing,
    /// The number of calls scheduled so far.
    count: u64,
    /// With [`Spacing::Poisson`], the intended start of the latest call, in seconds.
    position: f64,
    random: fastrand::Rng,
    end: Duration,
}

impl Schedule {
    /// Creates a schedule that contains no call at or after `end`.
    pub(super) fn new(per_second: f64, spacing: Spacing, seed: u64, end: Duration) -> Self {
        let random = fastrand::Rng::with_seed(seed ^ SEED);
        Self { per_second, spacing, count: 0, position: 0.0, random, end }
    }
}

impl Iterator for Schedule {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let seconds = match self.spacing {
            // Do not add up the gaps, because their rounding errors would add up, too.
            Spacing::Constant => self.count as f64 / self.per_second,
            Spacing::Poisson => {
                // Turns a uniform random number into an exponentially distributed gap.
                self.position -= (1.0 - self.random.f64()).ln() / self.per_second;
                self.position
            }
        };
        self.count += 1;
        let intended = Duration::from_secs_f64(seconds);
        (intended < self.end).then_some(intended)
    }
}

/// A scheduled call that a task should send now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Arrival {
    pub(super) intended: Instant,
    /// Whether all slots were in use when the call was due.
    pub(super) waited: bool,
}

/// Hands the scheduled calls to the tasks that make them.
#[derive(Debug)]
pub(super) struct Pacer {
    start: Instant,
    state: RefCell<ArrivalState>,
}

#[derive(Debug)]
struct ArrivalState {
    schedule: Schedule,
    /// The intended start of the next call that no task has taken; `None` after the last call.
    next: Option<Instant>,
    /// Whether the load test was stopped. Tasks then get no further calls.
    closed: bool,
    /// When the timer task last read the clock. Idle tasks are woken only for calls that were due by that
    /// time.
    seen: Instant,
    /// The numbers of the idle tasks. The task that has been idle longest comes first.
    idle: VecDeque<usize>,
    /// The waker of each task that is idle.
    wakers: Vec<Option<Waker>>,
    /// The waker of the timer task, while it waits until tasks have taken all due calls.
    source: Option<Waker>,
    /// The waker of [`Pacer::add_tasks`], while it waits until no task is idle.
    spawner: Option<Waker>,
    /// The client of each free slot, in the order in which they are used.
    free_slots: VecDeque<u32>,
    /// For each task that is not idle, the client whose slot it has.
    client_of: Vec<u32>,
}

impl Pacer {
    /// Creates a pacer without tasks. At most one task may be added for each slot.
    pub(super) fn new(start: Instant, mut schedule: Schedule, clients: u32, in_flight: u32) -> Self {
        let next = schedule.next().map(|intended| start + intended);
        let state = ArrivalState {
            schedule,
            next,
            closed: false,
            seen: start,
            idle: VecDeque::new(),
            wakers: Vec::new(),
            source: None,
            spawner: None,
            free_slots: (0..in_flight).flat_map(|_| 0..clients).collect(),
            client_of: Vec::new(),
        };
        Self { start, state: RefCell::new(state) }
    }

    /// Waits until no task is idle, and adds `count` tasks with the next numbers, which the caller must start. Returns
    /// false instead if there are no more calls.
    pub(super) async fn add_tasks(&self, count: usize) -> bool {
        poll_fn(|cx| self.state.borrow_mut().poll_add_tasks(count, cx.waker())).await
    }

    /// The timer task: wakes idle tasks when calls are due. Ends when the last call was taken.
    pub(super) async fn issue(&self) {
        let mut timer = Timer::never();
        while let Some(next) = self.upcoming() {
            if next > Instant::now() {
                timer.set_at(next);
                (&mut timer).await;
            }
            self.state.borrow_mut().see(Instant::now());
            poll_fn(|cx| self.state.borrow_mut().poll_taken(cx.waker())).await;
        }
    }

    /// Waits until `task` should make its next call, and returns this call. Returns `None` if there are no
    /// more calls. `free_since` is when the task has finished its previous call; `None` if this is its first
    /// one.
    pub(super) async fn next(&self, task: usize, free_since: Option<Instant>) -> Option<Arrival> {
        if let Some(now) = free_since
            && let Some(due) = self.state.borrow_mut().take_or_idle(task, now, self.start)
        {
            return Some(due);
        }
        poll_fn(|cx| self.state.borrow_mut().poll_idle(task, cx.waker(), self.start)).await
    }

    /// The client with which a task must make the call that it has just got.
    pub(super) fn client_of(&self, task: usize) -> usize {
        self.state.borrow().client_of[task] as usize
    }

    /// Hands out no further calls. Each task ends after its current call.
    pub(super) fn close(&self) {
        let mut state = self.state.borrow_mut();
        state.closed = true;
        state.wake_all();
    }

    /// Returns how many calls should have started between `from` and `to`, but were never made.
    pub(super) fn left(self, from: Instant, to: Instant) -> u64 {
        let ArrivalState { schedule, next, .. } = self.state.into_inner();
        let rest = next.into_iter().chain(schedule.map(|intended| self.start + intended));
        rest.take_while(|intended| *intended < to).filter(|intended| *intended >= from).count() as u64
    }

    fn upcoming(&self) -> Option<Instant> {
        self.state.borrow().upcoming()
    }
}

impl ArrivalState {
    fn upcoming(&self) -> Option<Instant> {
        self.next.filter(|_| !self.closed)
    }

    fn is_due(&self, now: Instant) -> bool {
        self.upcoming().is_some_and(|next| next <= now)
    }

    /// Stores the current time, and wakes an idle task if a call is due.
    fn see(&mut self, now: Instant) {
        self.seen = now;
        self.wake_first();
    }

    /// Wakes the task that has been idle longest, if a call was due when the timer task last read the clock.
    fn wake_first(&mut self) {
        if self.is_due(self.seen)
            && let Some(first) = self.idle.front()
        {
            self.wakers[*first].take().into_iter().for_each(Waker::wake);
        }
    }

    /// Takes the next call from the schedule. Panics if there is none.
    fn take(&mut self, waited: bool, start: Instant) -> Arrival {
        let following = self.schedule.next().map(|intended| start + intended);
        let intended = std::mem::replace(&mut self.next, following).expect("there is a next arrival");
        if following.is_none() {
            self.wake_all();
        } else if !self.is_due(self.seen) {
            self.source.take().into_iter().for_each(Waker::wake);
        }
        Arrival { intended, waited }
    }

    /// Returns the next call to a task that has just finished one. If no call is due yet, the task becomes
    /// idle.
    fn take_or_idle(&mut self, task: usize, now: Instant, start: Instant) -> Option<Arrival> {
        if self.is_due(now) {
            // This task takes the call even if another task is idle and has not been woken yet. The call
            // counts as having waited for a slot only if no other is free.
            let waited = self.free_slots.is_empty();
            return Some(self.take(waited, start));
        }
        self.idle.push_back(task);
        self.free_slots.push_back(self.client_of[task]);
        None
    }

    /// Gives a due call to an idle task if no other task has been idle longer.
    fn poll_idle(&mut self, task: usize, waker: &Waker, start: Instant) -> Poll<Option<Arrival>> {
        if self.upcoming().is_none() {
            return Poll::Ready(None);
        }
        if self.is_due(self.seen) && self.idle.front() == Some(&task) {
            self.idle.pop_front();
            self.client_of[task] = self.free_slots.pop_front().expect("there is a slot for each task");
            self.spawner.take_if(|_| self.idle.is_empty()).into_iter().for_each(Waker::wake);
            let arrival = self.take(false, start);
            self.wake_first();
            return Poll::Ready(Some(arrival));
        }
        self.wakers[task] = Some(waker.clone());
        Poll::Pending
    }

    fn poll_add_tasks(&mut self, count: usize, waker: &Waker) -> Poll<bool> {
        if self.upcoming().is_none() {
            return Poll::Ready(false);
        }
        if !self.idle.is_empty() {
            self.spawner = Some(waker.clone());
            return Poll::Pending;
        }
        let first = self.wakers.len();
        self.idle.extend(first..first + count);
        self.wakers.resize(first + count, None);
        self.client_of.resize(first + count, 0);
        Poll::Ready(true)
    }

    /// Ready when tasks have taken all calls that were due when the timer task last read the clock.
    fn poll_taken(&mut self, waker: &Waker) -> Poll<()> {
        if !self.is_due(self.seen) {
            return Poll::Ready(());
        }
        self.source = Some(waker.clone());
        Poll::Pending
    }

    fn wake_all(&mut self) {
        let wakers = self.wakers.iter_mut().filter_map(Option::take);
        wakers.chain(self.source.take()).chain(self.spawner.take()).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn schedule(per_second: f64, spacing: Spacing, end: Duration) -> Schedule {
        Schedule::new(per_second, spacing, 7, end)
    }

    #[test]
    fn constant_arrivals_are_as_many_as_rate_and_time_say() {
        for per_second in [0.5, 1.0, 3.0, 7.0, 1000.0, 50_000.0] {
            let arrivals = schedule(per_second, Spacing::Constant, 10 * SECOND).count() as f64;
            assert!((arrivals - per_second * 10.0).abs() <= 1.0, "{arrivals} at {per_second} per second");
        }
    }

    #[test]
    fn constant_arrivals_do_not_drift() {
        let mut seconds = schedule(3.0, Spacing::Constant, 100_001 * SECOND).step_by(3);
        assert_eq!(seconds.next(), Some(Duration::ZERO), "the first is at the start");
        assert_eq!(seconds.nth(99_999), Some(100_000 * SECOND));
    }

    #[test]
    fn poisson_arrivals_have_the_rate_and_gaps_of_a_poisson_process() {
        let starts: Vec<_> = schedule(1000.0, Spacing::Poisson, 100 * SECOND).collect();
        let (count, mean) = (starts.len() as f64, 100_000.0_f64);
        assert!((count - mean).abs() < 5.0 * mean.sqrt(), "{count}");
        // The share of gaps longer than t is e^-t, with t in multiples of the mean gap.
        for length in [0.1_f64, 1.0, 3.0] {
            let gaps = starts.windows(2).map(|pair| (pair[1] - pair[0]).as_secs_f64() * 1000.0);
            let longer = gaps.filter(|gap| *gap > length).count() as f64;
            let share = (-length).exp();
            let deviation = (count * share * (1.0 - share)).sqrt();
            assert!((longer - count * share).abs() < 5.0 * deviation, "{longer} gaps over {length}");
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_arrivals_however_long_they_go_on() {
        let start = |seed, end| Schedule::new(50.0, Spacing::Poisson, seed, end).take(50).collect::<Vec<_>>();
        assert_eq!(start(1, 100 * SECOND), start(1, 200 * SECOND));
        assert_ne!(start(1, 100 * SECOND), start(2, 100 * SECOND));
    }

    /// Returns a pacer with ten arrivals, one per second.
    fn pacer(tasks: usize) -> Pacer {
        with_slots(tasks as u32, 1)
    }

    /// The same with several slots for each client, but only one task.
    fn with_slots(clients: u32, in_flight: u32) -> Pacer {
        let pacer =
            Pacer::new(Instant::now(), schedule(1.0, Spacing::Constant, 10 * SECOND), clients, in_flight);
        assert!(smol::block_on(pacer.add_tasks(clients as usize)));
        pacer
    }

    /// Runs an idle task, and returns the arrival that it takes.
    fn run(pacer: &Pacer, task: usize) -> Option<Arrival> {
        match pacer.state.borrow_mut().poll_idle(task, Waker::noop(), pacer.start) {
            Poll::Ready(Some(arrival)) => Some(arrival),
            Poll::Ready(None) => panic!("there are arrivals left"),
            Poll::Pending => None,
        }
    }

    /// Returns the arrival that a task takes when it becomes free after this many seconds.
    fn free(pacer: &Pacer, task: usize, second: u32) -> Option<Arrival> {
        pacer.state.borrow_mut().take_or_idle(task, pacer.start + second * SECOND, pacer.start)
    }

    fn arrival(pacer: &Pacer, second: u32, waited: bool) -> Option<Arrival> {
        Some(Arrival { intended: pacer.start + second * SECOND, waited })
    }

    fn see(pacer: &Pacer, second: u32) {
        pacer.state.borrow_mut().see(pacer.start + second * SECOND);
    }

    #[test]
    fn arrivals_go_round_the_idle_tasks() {
        let pacer = pacer(3);
        see(&pacer, 1);
        assert_eq!(run(&pacer, 1), None, "it is the turn of task 0");
        assert_eq!(run(&pacer, 0), arrival(&pacer, 0, false));
        assert_eq!(run(&pacer, 1), arrival(&pacer, 1, false));
        assert_eq!(run(&pacer, 2), None, "nothing more is due");
        assert_eq!(free(&pacer, 0, 1), None);
        see(&pacer, 3);
        assert_eq!(run(&pacer, 2), arrival(&pacer, 2, false));
        assert_eq!(run(&pacer, 0), arrival(&pacer, 3, false));
    }

    #[test]
    fn who_takes_an_arrival_wakes_the_next_idle_task_as_long_as_more_is_due() {
        let pacer = pacer(3);
        let woken = |task: usize| pacer.state.borrow().wakers[task].is_none();
        // The tasks wait for their turn.
        assert_eq!([2, 1].map(|task| run(&pacer, task)), [None, None]);
        see(&pacer, 1);
        assert_eq!([1, 2].map(woken), [false, false]);
        assert_eq!(run(&pacer, 0), arrival(&pacer, 0, false));
        assert_eq!([1, 2].map(woken), [true, false]);
        assert_eq!(run(&pacer, 1), arrival(&pacer, 1, false));
        assert!(!woken(2));
    }

    #[test]
    fn a_task_that_becomes_free_does_not_overtake_those_that_were_woken_before() {
        let pacer = pacer(2);
        see(&pacer, 0);
        assert_eq!(run(&pacer, 0), arrival(&pacer, 0, false));
        // Task 1 is woken for the call that is due at second 1, but task 0 becomes free first, and takes that
        // call.
        see(&pacer, 2);
        assert_eq!(free(&pacer, 0, 2), arrival(&pacer, 1, false), "task 1 was idle all the time");
        assert_eq!(run(&pacer, 1), arrival(&pacer, 2, false));
    }

    #[test]
    fn what_is_due_while_all_are_busy_keeps_its_intended_start() {
        let pacer = pacer(1);
        see(&pacer, 0);
        assert_eq!(run(&pacer, 0), arrival(&pacer, 0, false));
        see(&pacer, 3);
        for second in 1..=3 {
            assert_eq!(free(&pacer, 0, 3), arrival(&pacer, second, true));
        }
        assert_eq!(free(&pacer, 0, 3), None, "the next is not due");
        assert_eq!(pacer.state.borrow().idle, [0]);
    }

    #[test]
    fn tasks_are_added_only_when_none_is_idle_and_calls_are_left() {
        let pacer = with_slots(2, 3);
        let add = || pacer.state.borrow_mut().poll_add_tasks(2, Waker::noop());
        let is_woken = || pacer.state.borrow().spawner.is_none();
        see(&pacer, 3);
        for task in 0..2 {
            assert_eq!(add(), Poll::Pending);
            assert_eq!(run(&pacer, task), arrival(&pacer, task as u32, false));
            assert_eq!(is_woken(), task == 1);
        }
        assert_eq!(free(&pacer, 0, 3), arrival(&pacer, 2, false), "slots were free");
        assert_eq!([add(), add()], [Poll::Ready(true), Poll::Pending]);
        assert_eq!(run(&pacer, 2), arrival(&pacer, 3, false));
        pacer.close();
        assert!(is_woken() && add() == Poll::Ready(false));
    }

    #[test]
    fn a_stalled_client_gets_its_share_of_the_calls_until_its_slots_are_full() {
        let pacer = with_slots(2, 3);
        let clients = (0..8).map(|second| {
            let _ = pacer.state.borrow_mut().poll_add_tasks(2, Waker::noop());
            see(&pacer, second);
            let task = pacer.state.borrow().idle[0];
            assert_eq!(run(&pacer, task), arrival(&pacer, second, false));
            let client = pacer.client_of(task);
            if client == 1 {
                assert_eq!(free(&pacer, task, second), None);
            }
            client
        });
        assert_eq!(clients.collect::<Vec<_>>(), [0, 1, 0, 1, 0, 1, 1, 1]);
    }

    #[test]
    fn closed_it_gives_nothing_more_and_knows_what_is_left() {
        let pacer = pacer(1);
        see(&pacer, 0);
        assert_eq!(run(&pacer, 0), arrival(&pacer, 0, false));
        pacer.close();
        let start = pacer.start;
        assert_eq!(smol::block_on(pacer.next(0, Some(start + 5 * SECOND))), None);
        smol::block_on(pacer.issue());
        assert_eq!(pacer.left(start + 2 * SECOND, start + 5 * SECOND), 3);
    }
}
