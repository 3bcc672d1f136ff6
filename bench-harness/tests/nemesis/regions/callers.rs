//! Leaderless clients with W = R = 2 that call all the time, and record the answers with their stamps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_client::leaderless::{Found, Leaderless, Mode, Stored};
use quorate_client::{Error, ErrorKind, Refusal};
use smol::{LocalExecutor, Timer};

use super::order::{NO_STAMP, position};
use super::scene::{Links, SITES, Scene, key_name};
use crate::clients::{CALL, is_of_the_moment};
use crate::history::{Action, Key, Outcome, Recorder, Value, value_bytes, value_of};
use crate::support::wait_for;

pub(super) const KEYS: Key = 32;

/// These keys get most calls, so that calls meet. The others rest for long enough that their tombstones go.
const HOT_KEYS: Key = 3;

/// By how many microseconds the clocks of the clients are wrong. With three places, each place has each of them.
const CLOCKS: [i64; 4] = [0, -100_000, 300_000, -3_600_000_000];

/// Pause after a refused call.
const PAUSE: Duration = Duration::from_millis(10);

/// The clients, in a thread of their own. They stop when this is dropped.
pub(super) struct Callers {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    recorder: Arc<Recorder>,
    stop: AtomicBool,
    /// The clients connect again when this changes.
    generation: AtomicU64,
    /// The clients that have got an answer to a call from after `since`.
    answered: Mutex<BTreeSet<usize>>,
    since: AtomicU64,
    clients: usize,
    /// The keys that have taken a write.
    written: Mutex<BTreeSet<Key>>,
    counts: Mutex<Counts>,
}

#[derive(Clone, Default, Debug)]
pub(super) struct Counts {
    /// Reads that have found no stamp for a key that had one.
    pub(super) forgotten: u64,
    /// Calls that were certainly not carried out, by the first words of their reason.
    refused: BTreeMap<String, u64>,
}

impl Callers {
    pub(super) fn start(scene: &Scene, clients: usize, mode: Mode, seed: u64) -> Self {
        let (shared, links) = (Arc::new(Shared { clients, ..Shared::default() }), scene.links().clone());
        let thread = thread::spawn({
            let shared = Arc::clone(&shared);
            move || {
                let executor = LocalExecutor::new();
                let start = |number| executor.spawn(shared.call_until_stopped(&links, number, mode, seed));
                let callers: Vec<_> = (0..clients).map(start).collect();
                callers.into_iter().for_each(|caller| smol::block_on(executor.run(caller)));
            }
        });
        Self { shared, thread: Some(thread) }
    }

    pub(super) fn recorder(&self) -> &Recorder {
        &self.shared.recorder
    }

    pub(super) fn counts(&self) -> Counts {
        self.shared.counts.lock().unwrap().clone()
    }

    /// Makes the clients connect again. A client keeps to the cluster that it has first met at an address, and
    /// would never ask one with a new disk.
    pub(super) fn reconnect(&self) {
        self.shared.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Waits until this many more calls were answered.
    pub(super) fn wait_for_calls(&self, count: u64) {
        let wanted = self.recorder().acknowledged() + count;
        wait_for("more answers", || (self.recorder().acknowledged() >= wanted).then_some(()));
    }

    /// Waits until each client has got the answer to a new call.
    pub(super) fn wait_for_answers(&self, when: &str) {
        let Shared { answered, since, recorder, clients, .. } = &*self.shared;
        since.store(recorder.tick(), Ordering::SeqCst);
        answered.lock().unwrap().clear();
        wait_for(&format!("each client gets an answer {when}"), || {
            assert!(!self.thread.iter().any(JoinHandle::is_finished), "a client has failed {when}");
            (answered.lock().unwrap().len() == *clients).then_some(())
        });
    }

    pub(super) fn stop(mut self) -> (Counts, Arc<Recorder>) {
        self.shared.stop.store(true, Ordering::SeqCst);
        self.thread.take().unwrap().join().unwrap();
        (self.counts(), Arc::clone(&self.shared.recorder))
    }
}

impl Drop for Callers {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
    }
}

impl Shared {
    async fn call_until_stopped(&self, links: &Links, number: usize, mode: Mode, seed: u64) {
        let mut random = fastrand::Rng::with_seed(seed.wrapping_add(number as u64));
        while !self.stop.load(Ordering::SeqCst) {
            let generation = self.generation.load(Ordering::SeqCst);
            let client = Leaderless::new(links.clients(SITES[number % SITES.len()]), 2, 2, mode).unwrap();
            let client = client.with_deadline(CALL).clock_offset(CLOCKS[number % CLOCKS.len()]);
            while !self.stop.load(Ordering::SeqCst) && self.generation.load(Ordering::SeqCst) == generation {
                let keys = if random.u8(..4) == 0 { KEYS } else { HOT_KEYS };
                let action = match random.u8(..10) {
                    0..5 => Action::Get,
                    5..8 => Action::Set(self.recorder.new_value()),
                    _ => Action::Delete,
                };
                self.call_once(&client, number, random.u16(..keys), action).await;
            }
        }
    }

    async fn call_once(&self, client: &Leaderless, number: usize, key: Key, action: Action) {
        let (began, had_stamp) = (self.recorder.tick(), self.written.lock().unwrap().contains(&key));
        match call(client, &self.recorder, key, action).await {
            Ok(Outcome::Open) => return,
            Ok(Outcome::Read { at, .. }) => {
                self.counts.lock().unwrap().forgotten += u64::from(had_stamp && at == NO_STAMP);
            }
            Ok(_) => _ = self.written.lock().unwrap().insert(key),
            Err(error) => {
                // Members refuse while they leave or have a new disk, and so do their floors with a late clock.
                let is_explained = is_of_the_moment(&error)
                    || matches!(error, Error::Refused(Refusal::BadRequest(_)) | Error::HelloRefused { .. })
                    || matches!(error, Error::Explained(_)) && error.kind() == ErrorKind::Refused;
                assert!(is_explained, "no fault explains this answer to {action:?}: {error:?}");
                let reason = error
                    .to_string()
                    .chars()
                    .filter(|character| !character.is_ascii_digit())
                    .take(70)
                    .collect();
                *self.counts.lock().unwrap().refused.entry(reason).or_default() += 1;
                Timer::after(PAUSE).await;
                return;
            }
        }
        let mut answered = self.answered.lock().unwrap();
        answered.extend((began > self.since.load(Ordering::SeqCst)).then_some(number));
    }
}

/// Makes one call and records it. If the call was certainly not carried out, returns the error and records nothing.
pub(super) async fn call(
    client: &Leaderless,
    recorder: &Recorder,
    key: Key,
    action: Action,
) -> Result<Outcome, Error> {
    let applied = |stored: Stored| Outcome::Applied(position(&stored.stamp));
    let read = |Found { value, stamp, .. }| {
        let at = stamp.as_ref().map_or(NO_STAMP, position);
        // Bytes that are no valid value count as a value that was never written.
        Outcome::Read { at, found: value.map(|bytes| (at.index, value_of(&bytes).unwrap_or(Value::MAX))) }
    };
    let called = recorder.tick();
    let answer = match action {
        Action::Get => client.get(key_name(key)).await.map(read),
        Action::Set(value) => client.set(key_name(key), value_bytes(value)).await.map(applied),
        Action::Delete => client.delete(key_name(key)).await.map(applied),
        Action::CompareAndSet { .. } => unreachable!("shared keys have no conditions"),
    };
    let outcome = match answer {
        Err(error) if error.kind() == ErrorKind::OutcomeUnknown && action != Action::Get => Outcome::Open,
        answer => answer?,
    };
    recorder.record(key, action, called, outcome);
    Ok(outcome)
}
