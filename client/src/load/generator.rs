//! Runs a load test of any [`Target`] on the calling thread. Each task makes one call at a time, so there are
//! up to as many tasks as calls that may be in flight.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::Future;
use std::rc::Rc;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures_lite::future;
use smol::LocalExecutor;

use super::arrivals::{Pacer, Schedule};
use super::content::{CallId, Content, ContentRules, Kind};
use super::control::{Control, Live};
use super::keys::{KeyPrefix, key};
use super::record::Record;
use super::report::{CallError, Report, Second};
use super::tally::{Call, Tally, Window};
use super::workload::{Arrivals, Workload, WorkloadError};

/// How long a task of a closed loop pauses after a failed call.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// How often the timekeeping task runs. This keeps the load test's thread from sleeping for long. During a
/// long sleep, a helper thread of the async runtime would take over reading the sockets, and every answer
/// would have to pass between the two threads.
const TICK: Duration = Duration::from_millis(5);

/// A key-value store that a load test can use.
///
/// Everything runs on the thread that called [`run`](super::run). If the store's client library needs its own
/// async runtime, the target has to start it.
pub trait Target {
    /// The connection of one client.
    type Connection: Connection + 'static;

    /// Opens the connection of client `number`, counted from 0. The connection can run background tasks on
    /// `executor`, which ends with the [`Clients`].
    fn connect(
        &self,
        number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> impl Future<Output = Result<Self::Connection, CallError>>;
}

/// The connection of one client. [`Workload::in_flight`] tasks make calls on it at the same time.
///
/// Every call must end within a time limit that the target sets. Every call must also yield to the executor
/// at least once, because all tasks share one thread.
pub trait Connection {
    /// Sets the value of `key`.
    ///
    /// Returns the revision of the write: a number that rises with every write to the same key. If a store
    /// returns `None`, it cannot be checked after the load test.
    fn write(&self, key: &[u8], value: &[u8]) -> impl Future<Output = Result<Option<u64>, CallError>>;

    /// Reads `key`. Reading an absent key succeeds, too.
    fn read(&self, key: &[u8]) -> impl Future<Output = Result<(), CallError>>;

    /// Like [`write`](Self::write), for a connection that measures times of its own. They count from `due`.
    fn write_due(
        &self,
        key: &[u8],
        value: &[u8],
        _due: Instant,
    ) -> impl Future<Output = Result<Option<u64>, CallError>> {
        self.write(key, value)
    }

    /// Like [`read`](Self::read), and says whether the key has a value. By default every key counts as found.
    fn find(&self, key: &[u8]) -> impl Future<Output = Result<bool, CallError>> {
        async { self.read(key).await.map(|()| true) }
    }

    /// Like [`find`](Self::find), for a connection that measures times of its own. They count from `due`.
    fn find_due(&self, key: &[u8], _due: Instant) -> impl Future<Output = Result<bool, CallError>> {
        self.find(key)
    }

    /// Like [`find_due`](Self::find_due), for a store whose reads tell their revision. The load test then counts
    /// [stale](Control::stale) reads.
    fn look_up(&self, key: &[u8], due: Instant) -> impl Future<Output = Result<Found, CallError>> {
        async move { self.find_due(key, due).await.map(|has_value| Found::Unnumbered { has_value }) }
    }

    /// Does what the first call of `workload` would otherwise wait for, such as opening a session. Changes no key.
    fn prepare(&self, _workload: &Workload) -> impl Future<Output = Result<(), CallError>> {
        future::ready(Ok(()))
    }

    /// Waits for what the calls of a load test have left running in the background.
    fn finish(&self) -> impl Future<Output = ()> {
        future::ready(())
    }

    /// Makes the calls of a load test. `QuorateConnection` overrides this method with the same code, so that
    /// its load test is compiled and optimised in this crate and not in the caller's.
    #[doc(hidden)]
    fn make_calls(test: LoadTest<'_, Self>) -> Report
    where
        Self: Sized + 'static,
    {
        test.make_calls()
    }
}

/// What a read has found.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Found {
    /// The revision of the value, as [`Connection::write`] has returned it; `None` if the key is absent.
    Revision(Option<u64>),
    /// The store tells no revisions.
    Unnumbered {
        /// Whether the key has a value.
        has_value: bool,
    },
}

/// Runs a load test. Returns when the test is over or stopped, and all its calls have ended. An open loop
/// that is behind its schedule still makes all scheduled calls, unless it is stopped.
///
/// To test the same store again, pass the [`Record`] from the previous report. Without a record, the store
/// can be checked afterwards only if it has contained none of the workload's keys before.
///
/// The whole load test runs on the calling thread, and blocks it.
pub fn run<T: Target>(
    workload: &Workload,
    target: &T,
    control: &Control,
    record: Option<Record>,
) -> Result<Report, WorkloadError> {
    Clients::new(target).run(workload, control, record)
}

/// Clients whose connections stay open from one load test to the next. So a short test measures no
/// connecting.
pub struct Clients<'a, T: Target> {
    target: &'a T,
    callers: Vec<Rc<Caller<T::Connection>>>,
    executor: Rc<LocalExecutor<'static>>,
    /// The sequence number with which the first load test began.
    origin: Option<u64>,
}

impl<'a, T: Target> Clients<'a, T> {
    /// Clients of this target. They connect when a load test needs them.
    pub fn new(target: &'a T) -> Self {
        Self { target, callers: Vec::new(), executor: Rc::new(LocalExecutor::new()), origin: None }
    }

    /// Opens and [prepares](Connection::prepare) the connections of `workload`, so that its first calls take no longer
    /// than later ones. After an error, a load test can still run.
    pub async fn prepare(&mut self, workload: &Workload) -> Result<(), WorkloadError> {
        workload.check()?;
        let executor = self.executor.clone();
        let prepared = async {
            self.connect(workload.clients).await?;
            let prepare = |caller: &Rc<Caller<T::Connection>>| {
                let caller = caller.clone();
                let workload = workload.clone();
                executor.spawn(async move { caller.connection.prepare(&workload).await })
            };
            let tasks: Vec<_> = self.callers.iter().map(prepare).collect();
            let mut result = Ok(());
            for (client, task) in (0..).zip(tasks) {
                result = result.and(task.await.map_err(|error| WorkloadError::Connect { client, error }));
            }
            result
        };
        executor.run(prepared).await
    }

    /// Runs a load test like [`run`]. Sequential keys go on where the previous test has ended.
    pub fn run(
        &mut self,
        workload: &Workload,
        control: &Control,
        record: Option<Record>,
    ) -> Result<Report, WorkloadError> {
        workload.check()?;
        let mut record = record.unwrap_or_else(|| Record::new(workload.key_prefix));
        let rules = record.begin(workload, self.origin)?;
        self.origin = Some(rules.origin);
        let executor = self.executor.clone();
        smol::block_on(executor.run(self.connect(workload.clients)))?;
        let callers: Callers<_> = self.callers[..workload.clients as usize].into();
        callers.iter().for_each(|caller| caller.sequence.set(rules.first));
        Ok(T::Connection::make_calls(LoadTest { workload, control, record, rules, executor, callers }))
    }

    /// Opens connections until there are `clients` of them.
    async fn connect(&mut self, clients: u32) -> Result<(), WorkloadError> {
        for number in self.callers.len() as u32..clients {
            let connection = self.target.connect(number, &self.executor).await;
            let connection = connection.map_err(|error| WorkloadError::Connect { client: number, error })?;
            self.callers.push(Rc::new(Caller { number, connection, sequence: Cell::default() }));
        }
        Ok(())
    }
}

impl<T: Target> fmt::Debug for Clients<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clients").field("connected", &self.callers.len()).finish_non_exhaustive()
    }
}

/// A load test whose connections are open.
#[doc(hidden)]
pub struct LoadTest<'a, C> {
    workload: &'a Workload,
    control: &'a Control,
    record: Record,
    rules: ContentRules,
    executor: Rc<LocalExecutor<'static>>,
    callers: Callers<C>,
}

impl<C> fmt::Debug for LoadTest<'_, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadTest").field("workload", self.workload).finish_non_exhaustive()
    }
}

impl<C: Connection + 'static> LoadTest<'_, C> {
    pub(super) fn make_calls(self) -> Report {
        let Self { workload, control, record, rules, executor, callers } = self;
        let run = Rc::new(Run::new(workload, rules, control.clone(), record));
        let pacer = run.pacer(workload).map(Rc::new);
        let tasks =
            spawn_callers(workload.in_flight, executor.clone(), callers.clone(), run.clone(), pacer.clone());
        let mut beside = vec![spawn(&executor, Box::pin(keep_time(run.clone(), pacer.clone())))];
        beside.extend(
            pacer.clone().map(|pacer| spawn(&executor, Box::pin(async move { pacer.issue().await }))),
        );
        let (whole, finished) = (run.clone(), callers.clone());
        // Wait for the end of the load test in a task of its own. As the executor's main future, this code
        // would be polled each time that any task wakes.
        let over = async move {
            for task in tasks.await {
                task.await;
            }
            whole.over().await;
            for caller in finished.iter() {
                caller.connection.finish().await;
            }
            for task in beside {
                task.cancel().await;
            }
        };
        smol::block_on(executor.run(spawn(&executor, Box::pin(over))));
        let next = callers.iter().map(|caller| caller.sequence.get()).max().unwrap_or_default();
        let run = Rc::into_inner(run).expect("every task has ended");
        let pacer = pacer.map(|pacer| Rc::into_inner(pacer).expect("every task has ended"));
        run.report(pacer, next)
    }
}

/// Starts the tasks that make calls: all at once in a closed loop, and as they are needed in an open one.
async fn spawn_callers<C: Connection + 'static>(
    in_flight: u32,
    executor: Rc<LocalExecutor<'static>>,
    callers: Callers<C>,
    run: Rc<Run>,
    pacer: Option<Rc<Pacer>>,
) -> Vec<smol::Task<()>> {
    let mut tasks = Vec::new();
    for _ in 0..in_flight {
        if let Some(pacer) = &pacer
            && !pacer.add_tasks(callers.len()).await
        {
            break;
        }
        for _ in 0..callers.len() {
            let calls = call(callers.clone(), run.clone(), pacer.clone(), tasks.len());
            tasks.push(spawn(&executor, Box::pin(calls)));
        }
    }
    tasks
}

/// Starts a task. Its future is boxed, so that the executor's code is compiled once, and not for each type of
/// future.
fn spawn(executor: &LocalExecutor<'static>, task: future::BoxedLocal<()>) -> smol::Task<()> {
    executor.spawn(task)
}

/// The clients of a load test, by their numbers.
type Callers<C> = Rc<[Rc<Caller<C>>]>;

/// A client with its connection.
struct Caller<C> {
    number: u32,
    connection: C,
    sequence: Cell<u64>,
}

/// The state that all tasks of a load test share.
struct Run {
    control: Control,
    prefix: KeyPrefix,
    rules: ContentRules,
    start: Instant,
    window: Window,
    /// When a task noticed that the load test was stopped early.
    stopped: Cell<Option<Instant>>,
    /// When the last call was acknowledged.
    answered: Cell<Instant>,
    tally: RefCell<Tally>,
}

impl Run {
    fn new(workload: &Workload, rules: ContentRules, control: Control, record: Record) -> Self {
        let start = Instant::now();
        let begin = start + workload.warmup;
        let window = Window { begin, end: begin + workload.duration };
        let is_open_loop = matches!(workload.arrivals, Arrivals::Open { .. });
        let tally = RefCell::new(Tally::new(start, window, is_open_loop, record));
        let prefix = workload.key_prefix;
        Self {
            control,
            prefix,
            rules,
            start,
            window,
            stopped: Cell::new(None),
            answered: Cell::new(start),
            tally,
        }
    }

    /// Returns the [`Pacer`] of an open loop. A closed loop needs none.
    fn pacer(&self, workload: &Workload) -> Option<Pacer> {
        let Arrivals::Open { per_second, spacing } = workload.arrivals else { return None };
        let schedule = Schedule::new(per_second, spacing, workload.seed, self.window.end - self.start);
        Some(Pacer::new(self.start, schedule, workload.clients, workload.in_flight))
    }

    /// Waits until the measurement is over or the load test is stopped.
    async fn over(&self) {
        loop {
            let now = Instant::now();
            if self.control.is_stopped() {
                self.stopped.set(self.stopped.get().or(Some(now)));
                return;
            }
            if now >= self.window.end {
                return;
            }
            Timer::at(self.window.end.min(now + TICK)).await;
        }
    }

    /// Returns what the next call of a client does, and gives it the next sequence number.
    fn next_call<C>(&self, caller: &Caller<C>, value: &mut [u8]) -> (CallId, Content) {
        let id = CallId { client: caller.number, sequence: caller.sequence.get() };
        caller.sequence.set(id.sequence + 1);
        (id, self.rules.content(id, value))
    }

    /// The end of the measurement, which may be in the future. It is earlier than planned if the load test
    /// was stopped.
    fn measured_until(&self) -> Instant {
        self.stopped.get().unwrap_or(self.window.end).min(self.window.end)
    }

    /// Creates the report. `next` is higher than all sequence numbers that clients have used.
    fn report(self, pacer: Option<Pacer>, next: u64) -> Report {
        let (begin, ended) = (self.window.begin, self.measured_until());
        let left = pacer.map_or(0, |pacer| pacer.left(begin, ended));
        let elapsed = ended.saturating_duration_since(begin);
        let taken = self.answered.get().saturating_duration_since(begin).max(elapsed);
        let mut report = self.tally.into_inner().report(elapsed, taken, left);
        report.record.end(next);
        report
    }
}

/// A task that makes one call after another. In an open loop, the pacer decides when each call starts. In a
/// closed loop, it starts when the previous call has ended.
///
/// This function is not split into several async functions, because the future of a call is large, and each
/// function around it would store and move another copy of it.
async fn call<C: Connection>(callers: Callers<C>, run: Rc<Run>, pacer: Option<Rc<Pacer>>, task: usize) {
    let mut value = vec![0; run.rules.value_bytes_max()];
    let mut free_since = None;
    while !run.control.is_stopped() {
        let arrival = match &pacer {
            None => None,
            Some(pacer) => match pacer.next(task, free_since).await {
                None => return,
                due => due,
            },
        };
        let caller = &callers[pacer.as_ref().map_or(task % callers.len(), |pacer| pacer.client_of(task))];
        let (id, content) = run.next_call(caller, &mut value);
        let sent = Instant::now();
        let intended = arrival.map_or(sent, |arrival| arrival.intended);
        if intended >= run.window.end {
            return;
        }
        run.tally.borrow_mut().begin(arrival, sent);
        let key = key(&run.prefix, content.number);
        let result = match content.kind {
            Kind::Write(length) => caller.connection.write_due(&key, &value[..length], intended).await,
            Kind::Read => {
                let acknowledged = run.tally.borrow().record().revision(content.number);
                caller.connection.look_up(&key, intended).await.map(|found| {
                    run.control.count_read(found, acknowledged);
                    None
                })
            }
        };
        let ended = Instant::now();
        let is_acknowledged = result.is_ok();
        run.tally.borrow_mut().end(&Call { id, content, intended, sent, ended }, result);
        free_since = Some(ended);
        if is_acknowledged {
            run.answered.set(ended);
            run.control.acknowledge();
        } else if pacer.is_none() {
            Timer::after(FAILURE_PAUSE.mul_f64(0.5 + fastrand::f64())).await;
        }
    }
}

/// The timekeeping task: stores when the measurement begins, updates the live results every second, and ends
/// the schedule when the load test is stopped.
async fn keep_time(run: Rc<Run>, pacer: Option<Rc<Pacer>>) {
    let mut last_update = LastUpdate { at: run.start, acknowledged: 0, seconds: 0 };
    loop {
        let now = Instant::now();
        if run.control.is_stopped() {
            run.stopped.set(Some(now));
            pacer.inspect(|pacer| pacer.close());
            return;
        }
        if now >= run.window.begin {
            run.control.measure_since(run.window.begin);
        }
        last_update.update(&run, now);
        let tick = now + TICK;
        Timer::at(if now < run.window.begin { tick.min(run.window.begin) } else { tick }).await;
    }
}

/// The state at the last update of the live results.
struct LastUpdate {
    at: Instant,
    acknowledged: u64,
    /// The number of complete seconds since the load test began.
    seconds: usize,
}

impl LastUpdate {
    /// Updates the live results once after each complete second.
    fn update(&mut self, run: &Run, now: Instant) {
        let tally = run.tally.borrow();
        let seconds = tally.series().number(now);
        if seconds == self.seconds {
            return;
        }
        let Second { p50_us, p99_us, .. } = tally.series().second(seconds - 1);
        let acknowledged = run.control.acknowledged();
        let per_second = (acknowledged - self.acknowledged) as f64 / (now - self.at).as_secs_f64();
        run.control.show(Live { per_second, p50_us, p99_us });
        *self = Self { at: now, acknowledged, seconds };
    }
}
