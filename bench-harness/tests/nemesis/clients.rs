//! Clients that call all the time and record the answers.
//!
//! Most clients have short deadlines and leave a server that does not answer. Some are patient readers: from
//! time to time they ask a node that does not answer, and wait. If a leader was stopped, it finds their
//! requests after another leader has followed it. It must not answer them from its memory.
//!
//! With [`Load::spreads`], followers and learners answer reads, too.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_client::{
    Builder, Client, Error, ErrorKind, Expected, ReadFrom, Receipt, Refusal, WriteResult, Written,
};
use quorate_protocol::{Index, shard};
use smol::{LocalExecutor, Timer};

use super::history::{Action, Key, LogPosition, Outcome, Recorder, Value, value_bytes, value_of};
use super::increments;

/// Deadline of a call. It is long enough for a write without faults, and short enough that a client has time
/// for many calls.
pub(crate) const CALL: Duration = Duration::from_millis(500);

/// Deadline of calls by patient readers, which wait for a server even if its process is stopped. The first
/// attempt takes up to half of this time, which is longer than any process is stopped.
const PATIENT_CALL: Duration = Duration::from_secs(8);

/// Longest pause between two calls of a patient reader, which waits even for a server whose process is
/// stopped.
const PATIENT_PAUSE: Duration = Duration::from_millis(1500);

/// For each server, this many readers wait for its answer even if its process is stopped. They share one
/// connection.
const PATIENT_READERS: usize = 8;

/// How long a connection attempt may take before the client tries another server.
const CONNECT: Duration = Duration::from_millis(200);

/// Pause after a refused call.
const PAUSE: Duration = Duration::from_millis(10);

/// The calls and the number of callers.
#[derive(Clone, Debug)]
pub(crate) struct Load {
    /// Number of connections. Each begins with another server.
    pub(crate) connections: usize,
    /// Callers on each connection. Each makes one call at a time.
    pub(crate) callers: usize,
    /// Number of keys. They are numbered from 0.
    pub(crate) keys: Key,
    /// Number of further keys, which are only incremented.
    pub(crate) counters: Key,
    /// Pause between two calls of a caller.
    pub(crate) pause: Duration,
    /// Deadline of each call.
    pub(crate) deadline: Duration,
    /// Whether there are patient readers in addition.
    pub(crate) patient: bool,
    /// Whether every second connection spreads its reads. If there are patient readers, each server also gets some that
    /// read there, whether or not it leads.
    pub(crate) spreads: bool,
    pub(crate) seed: u64,
}

/// The clients, in a separate thread.
pub(crate) struct Clients {
    shared: Arc<Shared>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The first answer that no fault explains.
    trouble: Mutex<Option<String>>,
    counts: Mutex<Counts>,
    /// For each caller, how many of its latest calls were answered in a row.
    streaks: Mutex<Vec<u64>>,
}

/// Numbers of calls that were not answered, by outcome, and the longest delay.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Counts {
    /// Calls that were certainly not carried out.
    pub(crate) refused: u64,
    /// Calls with an unknown outcome.
    pub(crate) unknown: u64,
    /// The longest time by which any call, answered or not, exceeded its deadline.
    pub(crate) latest: Duration,
}

impl Clients {
    /// The outcomes so far.
    pub(crate) fn counts(&self) -> Counts {
        *self.shared.counts.lock().unwrap()
    }

    pub(crate) fn start(servers: Vec<String>, load: Load, recorder: Arc<Recorder>) -> Self {
        let shared = Arc::new(Shared::default());
        let thread = thread::spawn({
            let shared = Arc::clone(&shared);
            move || run(&servers, &load, &recorder, &shared)
        });
        Self { shared, thread }
    }

    /// Begins to count the answers of each caller.
    pub(crate) fn reset_streaks(&self) {
        self.shared.streaks.lock().unwrap().fill(0);
    }

    /// Every caller has got at least this many answers since [`reset_streaks`](Self::reset_streaks), and since
    /// its last call without one.
    pub(crate) fn shortest_streak(&self) -> u64 {
        self.shared.streaks.lock().unwrap().iter().copied().min().unwrap_or(0)
    }

    /// The first answer that no fault explains.
    pub(crate) fn trouble(&self) -> Option<String> {
        self.shared.trouble.lock().unwrap().clone()
    }

    /// Stops the clients and waits for their calls. Returns the first answer that no fault explains.
    pub(crate) fn stop(self) -> Option<String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        self.shared.trouble.lock().unwrap().take()
    }
}

/// The settings of a client of these servers that begins with the server at position `first`.
fn builder(servers: &[String], first: usize, deadline: Duration) -> Builder {
    let mut servers = servers.to_vec();
    let count = servers.len();
    servers.rotate_left(first % count);
    Client::builder().servers(servers).deadline(deadline).connect_timeout(CONNECT)
}

fn run(servers: &[String], load: &Load, recorder: &Recorder, shared: &Shared) {
    let executor = LocalExecutor::new();
    let known: Rc<[Cell<Option<Index>>]> = (0..load.keys).map(|_| Cell::new(None)).collect();
    let mut callers = Vec::new();
    let mut start = |client: &Client, patient| {
        let seed = load.seed.wrapping_add(callers.len() as u64);
        shared.streaks.lock().unwrap().push(0);
        let caller = Caller {
            number: callers.len(),
            counters: load.counters,
            client: client.clone(),
            random: fastrand::Rng::with_seed(seed),
            known: Rc::clone(&known),
            pause: load.pause,
            deadline: if patient { PATIENT_CALL } else { load.deadline },
            patient,
        };
        callers.push(executor.spawn(caller.call_until_stopped(recorder, shared)));
    };
    let connect = |builder: Builder| {
        let (client, driver) = builder.build().unwrap();
        executor.spawn(driver).detach();
        client
    };
    for connection in 0..load.connections {
        let read_from =
            if load.spreads && connection % 2 == 1 { ReadFrom::Spread } else { ReadFrom::Nearest };
        let client = connect(builder(servers, connection, load.deadline).read_from(read_from));
        (0..load.callers).for_each(|_| start(&client, false));
    }
    for server in (0..servers.len()).filter(|_| load.patient) {
        let client = connect(builder(servers, server, PATIENT_CALL));
        (0..PATIENT_READERS).for_each(|_| start(&client, true));
        if load.spreads {
            let at_member = builder(&servers[server..=server], 0, PATIENT_CALL).discover(false);
            let client = connect(at_member.read_from(ReadFrom::Spread));
            (0..PATIENT_READERS).for_each(|_| start(&client, true));
        }
    }
    smol::block_on(executor.run(async {
        for caller in callers {
            caller.await;
        }
    }));
}

/// One caller of a connection.
struct Caller {
    number: usize,
    counters: Key,
    client: Client,
    random: fastrand::Rng,
    /// For each key, the last revision that any caller saw. It may be outdated.
    known: Rc<[Cell<Option<Index>>]>,
    pause: Duration,
    deadline: Duration,
    /// Whether this caller is a patient reader.
    patient: bool,
}

impl Caller {
    async fn call_until_stopped(mut self, recorder: &Recorder, shared: &Shared) {
        while !shared.stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            let (what, answered) = self.call_once(recorder).await;
            self.count(&answered, began.elapsed(), shared);
            let pause = match answered {
                Ok(_) => self.next_pause(),
                Err(error) if is_of_the_moment(&error) => self.pause.max(PAUSE),
                Err(error) => {
                    shared.trouble.lock().unwrap().get_or_insert(format!("{what:?}: {error:?}"));
                    return;
                }
            };
            if !pause.is_zero() {
                Timer::after(pause).await;
            }
        }
    }

    /// Returns the action, which is none for an increment, and whether its outcome is known.
    async fn call_once(&mut self, recorder: &Recorder) -> (Option<Action>, Result<bool, Error>) {
        if self.counters > 0 && self.random.u8(..5) == 0 {
            let counter = self.random.u16(..self.counters);
            return (None, increments::call(&self.client, recorder, counter).await);
        }
        let key = self.random.u16(..self.known.len() as Key);
        let action = self.choose(key, recorder);
        let called = call(&self.client, recorder, key, action).await;
        let called = called.inspect(|outcome| self.learn(key, action, *outcome));
        (Some(action), called.map(|outcome| outcome != Outcome::Open))
    }

    fn count(&self, answered: &Result<bool, Error>, took: Duration, shared: &Shared) {
        let mut counts = shared.counts.lock().unwrap();
        counts.latest = counts.latest.max(took.saturating_sub(self.deadline));
        counts.unknown += u64::from(*answered == Ok(false));
        counts.refused += u64::from(answered.is_err());
        let streak = &mut shared.streaks.lock().unwrap()[self.number];
        *streak = if *answered == Ok(true) { *streak + 1 } else { 0 };
    }

    fn next_pause(&mut self) -> Duration {
        if self.patient { PATIENT_PAUSE.mul_f64(self.random.f64()) } else { self.pause }
    }

    fn choose(&mut self, key: Key, recorder: &Recorder) -> Action {
        match self.random.u8(..10) {
            _ if self.patient => Action::Get,
            0..4 => Action::Get,
            4..6 => Action::Set(recorder.new_value()),
            6 => Action::Delete,
            _ => Action::CompareAndSet {
                expected: self.known[usize::from(key)].get(),
                value: recorder.new_value(),
            },
        }
    }

    fn learn(&self, key: Key, action: Action, outcome: Outcome) {
        let revision = match (action, outcome) {
            (_, Outcome::Open) => return,
            (Action::Delete, Outcome::Applied(_)) => None,
            (_, Outcome::Applied(at)) => Some(at.index),
            (_, Outcome::Failed { found, .. }) => found,
            (_, Outcome::Read { found, .. }) => found.map(|(revision, _)| revision),
        };
        self.known[usize::from(key)].set(revision);
    }
}

/// Whether an error is normal during a fault. The call was then not carried out.
pub(crate) fn is_of_the_moment(error: &Error) -> bool {
    error.kind() == ErrorKind::Retryable || matches!(error, Error::Refused(Refusal::Blocked(_)))
}

/// Makes one call and records it. If the call was certainly not carried out, returns the error and records
/// nothing.
pub(crate) async fn call(
    client: &Client,
    recorder: &Recorder,
    key: Key,
    action: Action,
) -> Result<Outcome, Error> {
    let called = recorder.tick();
    match ask(client, key_name(key), action).await {
        Ok(outcome) => {
            recorder.record(key, action, called, outcome);
            Ok(outcome)
        }
        Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {
            recorder.record(key, action, called, Outcome::Open);
            Ok(Outcome::Open)
        }
        Err(error) => Err(error),
    }
}

async fn ask(client: &Client, key: String, action: Action) -> Result<Outcome, Error> {
    match action {
        Action::Set(value) => client.set(key, value_bytes(value)).await.map(|written| outcome(&written)),
        Action::Delete => client.delete(key).await.map(|written| outcome(&written)),
        Action::CompareAndSet { expected, value } => {
            let expected = expected.map_or(Expected::Absent, Expected::Revision);
            let result = client.set(&key, value_bytes(value)).only_if(&key, expected.into()).await?;
            Ok(outcome(&result.unwrap_or_else(|unmet| unmet.written)))
        }
        Action::Get => client.get(key).await.map(|lookup| Outcome::Read {
            at: LogPosition {
                index: lookup.token.index(),
                term: shard::mark(lookup.token.term(), lookup.token.shard().unwrap_or(0)),
            },
            // Bytes that are no valid value count as a value that was never written.
            found: lookup
                .value
                .map(|stored| (stored.revision, value_of(&stored.value).unwrap_or(Value::MAX))),
        }),
    }
}

fn outcome(written: &Written) -> Outcome {
    let Receipt { term, index, .. } = written.receipt;
    let at = LogPosition { index, term };
    match written.result {
        Some(WriteResult::ConditionFailed { revision, .. }) => Outcome::Failed { at, found: revision },
        _ => Outcome::Applied(at),
    }
}

pub(crate) fn key_name(key: Key) -> String {
    format!("key/{key}")
}
