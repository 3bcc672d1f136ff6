//! An oracle that knows exactly what each of its keys must hold. It uses chains of compare-and-set
//! operations.
//!
//! Every key has one writer, which expects the revision of its own last write. So earlier acknowledgements
//! determine every answer of the store:
//!
//! - If a write is lost, applied twice, or applied although it was refused, the revision changes. The next
//!   write then finds a revision that nothing explains.
//! - A write with an unknown outcome stays open. All open writes of a key expect the same revision, so at
//!   most one of them was applied. Once a later write has been applied, no open write can be applied any
//!   more.
//! - No index is acknowledged twice, even for different keys.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_client::{Client, Error, ErrorKind, Expected, WriteResult};
use quorate_protocol::Index;
use smol::Timer;

/// Prefix of the keys of all chains.
pub(crate) const PREFIX: &str = "chain/";

/// Pause before a temporarily refused call is repeated.
const PAUSE: Duration = Duration::from_millis(5);

/// A write, with the index at which it was applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Link {
    revision: Index,
    attempt: u64,
}

/// A key with everything that its writer knows about it.
#[derive(Debug)]
pub(crate) struct Chain {
    number: u64,
    /// Number of attempted writes. The value of a write follows from its number.
    attempts: u64,
    /// The last write that is known to have been applied.
    known: Option<Link>,
    /// Later writes with an unknown outcome.
    open: Vec<u64>,
    counts: Counts,
}

/// Outcomes of the writes of all chains.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Counts {
    /// Writes that were acknowledged as applied.
    pub(crate) applied: u64,
    /// Writes that were acknowledged as not applied, because an earlier write with an unknown outcome had
    /// been applied. They still have a log entry.
    pub(crate) failed: u64,
    /// Writes with an unknown outcome.
    pub(crate) unknown: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.applied += other.applied;
        self.failed += other.failed;
        self.unknown += other.unknown;
    }
}

impl Chain {
    pub(crate) fn new(number: u64) -> Self {
        Self { number, attempts: 0, known: None, open: Vec::new(), counts: Counts::default() }
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    pub(crate) fn key(&self) -> String {
        format!("{PREFIX}{}", self.number)
    }

    /// The value that the write with this number stores. Its length varies from a few bytes to about 8,000.
    fn value(&self, attempt: u64) -> Vec<u8> {
        let mut random = fastrand::Rng::with_seed((self.number << 40) ^ attempt);
        let mut value = format!("chain {} attempt {attempt} ", self.number).into_bytes();
        let head = value.len();
        value.resize(head + random.usize(..8000), 0);
        random.fill(&mut value[head..]);
        value
    }

    /// Attempts one write. An error says what the store did wrong, such as losing an acknowledged write.
    async fn step(&mut self, client: &Client) -> Result<Option<Index>, String> {
        let attempt = self.attempts;
        self.attempts += 1;
        let expected = self.known.map_or(Expected::Absent, |link| Expected::Revision(link.revision));
        match client.set(self.key(), self.value(attempt)).only_if(self.key(), expected.into()).await {
            Ok(result) => {
                let written = result.unwrap_or_else(|unmet| unmet.written);
                match written.result {
                    Some(WriteResult::ConditionFailed { revision, .. }) => {
                        self.resolve(client, revision).await?
                    }
                    _ => self.applied(written.revision(), attempt)?,
                }
                Ok(Some(written.revision()))
            }
            Err(error) => {
                match error.kind() {
                    ErrorKind::OutcomeUnknown => {
                        self.open.push(attempt);
                        self.counts.unknown += 1;
                    }
                    ErrorKind::Retryable => {}
                    ErrorKind::Refused => return Err(format!("{}: refused for good: {error}", self.key())),
                }
                Timer::after(PAUSE).await;
                Ok(None)
            }
        }
    }

    fn applied(&mut self, revision: Index, attempt: u64) -> Result<(), String> {
        self.counts.applied += 1;
        self.advance(Link { revision, attempt })
    }

    /// Handles a write that failed because the key had another revision than expected. This is right only if
    /// an earlier write with an unknown outcome was applied.
    async fn resolve(&mut self, client: &Client, revision: Option<Index>) -> Result<(), String> {
        self.counts.failed += 1;
        let stored = loop {
            match client.get(self.key()).await {
                Ok(lookup) => break lookup.value,
                Err(error) if error.kind() == ErrorKind::Retryable => drop(Timer::after(PAUSE).await),
                Err(error) => return Err(format!("{} cannot be read: {error}", self.key())),
            }
        };
        let stored = stored.as_ref().map(|stored| (stored.revision, stored.value.as_slice()));
        if revision != stored.map(|(revision, _)| revision) {
            let read = stored.map(|(revision, _)| revision);
            return Err(self.violation(&format!(
                "a write found revision {revision:?}, and a later read found {read:?}"
            )));
        }
        let before = self.known;
        match self.explain(stored)? {
            Some(link) if Some(link) != before => self.advance(link),
            _ => Err(self.violation("a write was told that its revision is wrong, and it is right")),
        }
    }

    fn advance(&mut self, link: Link) -> Result<(), String> {
        if self.known.is_some_and(|known| known.revision >= link.revision) {
            return Err(self.violation(&format!("{link:?} was applied before the write that it follows")));
        }
        self.known = Some(link);
        self.open.clear();
        Ok(())
    }

    /// Finds the write that left the stored value: the last one that is known to have been applied, or a
    /// later one with an unknown outcome.
    fn explain(&self, stored: Option<(Index, &[u8])>) -> Result<Option<Link>, String> {
        let Some((revision, value)) = stored else {
            return match self.known {
                None => Ok(None),
                Some(_) => Err(self.violation("the key is gone")),
            };
        };
        let known = self.known.map_or(0, |known| known.revision);
        let attempt = match self.known {
            Some(link) if link.revision == revision => {
                (self.value(link.attempt) == value).then_some(link.attempt)
            }
            _ if revision > known => self.open.iter().copied().find(|open| self.value(*open) == value),
            _ => None,
        };
        match attempt {
            Some(attempt) => Ok(Some(Link { revision, attempt })),
            None => {
                let head = value.split(|byte| *byte == b' ').take(4).collect::<Vec<_>>().join(&b' ');
                let head = head.escape_ascii();
                Err(self.violation(&format!("nothing explains revision {revision}, \"{head}\"")))
            }
        }
    }

    fn violation(&self, what: &str) -> String {
        format!("{}: {what}; last applied {:?}, open {:?}", self.key(), self.known, self.open)
    }
}

/// The writers of all chains, in a separate thread.
pub(crate) struct Writers {
    shared: Arc<Shared>,
    thread: JoinHandle<Vec<Chain>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    violation: Mutex<Option<String>>,
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Records that the store did something wrong, and stops the writers. Only the first such error is kept,
    /// as later ones may follow from it.
    fn report(&self, violation: String) {
        self.violation.lock().unwrap().get_or_insert(violation);
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Writers {
    /// Starts a writer for each key. The writer continues from what its chain knows about earlier writes to
    /// the key.
    pub(crate) fn start(client: Client, chains: Vec<Chain>) -> Self {
        let shared = Arc::new(Shared::default());
        let thread = thread::spawn({
            let shared = Arc::clone(&shared);
            move || write(&client, chains, &shared)
        });
        Self { shared, thread }
    }

    /// What the store first did wrong, if anything.
    pub(crate) fn violation(&self) -> Option<String> {
        self.shared.violation.lock().unwrap().clone()
    }

    /// Stops the writers and waits for their calls. An error says what the store did wrong, such as losing an
    /// acknowledged write.
    pub(crate) fn stop(self) -> Result<Vec<Chain>, String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let chains = self.thread.join().unwrap();
        match self.shared.violation.lock().unwrap().take() {
            Some(violation) => Err(violation),
            None => Ok(chains),
        }
    }
}

fn write(client: &Client, chains: Vec<Chain>, shared: &Shared) -> Vec<Chain> {
    let indexes = std::cell::RefCell::new(HashSet::new());
    let executor = smol::LocalExecutor::new();
    let tasks: Vec<_> = chains
        .into_iter()
        .map(|mut chain| {
            let indexes = &indexes;
            executor.spawn(async move {
                while !shared.is_stopped() {
                    match chain.step(client).await {
                        Ok(Some(index)) if !indexes.borrow_mut().insert(index) => {
                            shared.report(format!("index {index} was acknowledged twice"));
                        }
                        Ok(_) => {}
                        Err(violation) => shared.report(violation),
                    }
                }
                chain
            })
        })
        .collect();
    smol::block_on(executor.run(async move {
        let mut chains = Vec::new();
        for task in tasks {
            chains.push(task.await);
        }
        chains
    }))
}

/// Checks the values that one node has for the keys of all chains. Returns them, so that they can be compared
/// with those of other nodes.
pub(crate) async fn check(
    client: &Client,
    chains: &[Chain],
) -> Result<Vec<Option<(Index, Vec<u8>)>>, String> {
    let mut copy = Vec::new();
    for chain in chains {
        let stored = client.get(chain.key()).await.map_err(|error: Error| error.to_string())?.value;
        let stored = stored.map(|stored| (stored.revision, stored.value));
        chain.explain(stored.as_ref().map(|(revision, value)| (*revision, value.as_slice())))?;
        copy.push(stored);
    }
    Ok(copy)
}
