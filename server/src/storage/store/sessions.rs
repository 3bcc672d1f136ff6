//! Client sessions. A session remembers which writes were executed and their results, so that a repeated
//! write is not executed again (R24, R25).
//!
//! A client opens a session, whose id is the index of the entry that opens it. The client gives each write in
//! the session a sequence number. Each write also carries the lowest open number: the lowest sequence number
//! whose answer the client still waits for. The session decides on a write when the write's entry is applied.
//! The decision depends only on earlier entries, so it is the same on all replicas:
//!
//! 1. If there is no such session, the answer is [`SessionError::Expired`].
//! 2. Results below the lowest open number are removed, because the client has them. The lowest open number
//!    never falls.
//! 3. If the write's sequence number is below the lowest open number, or [`limits::SESSION_WINDOW`] or more
//!    above it, the answer is an error.
//! 4. If the session has a result of the same write, that result is the answer. If it has a result of another
//!    write with the same sequence number, the answer is an error.
//! 5. In all other cases the write is executed. Its result is kept, whether the write changed anything or
//!    not.
//!
//! If the answer to a write is an error, the write's entry has executed nothing. A write in a session is
//! executed at most once while the session exists. A session ends in three cases: its client closes it; the
//! leader ends it with an entry after a time without use; or a new session would exceed
//! [`limits::SESSIONS_MAX`]. In the last case the least recently used session ends.
//!
//! # Invariants
//!
//! - The results that a session keeps have ascending sequence numbers. None is below the lowest open number,
//!   and all are less than [`limits::SESSION_WINDOW`] above it.
//! - No two sessions were last used by the same entry.
//!
//! # Memory
//!
//! The sessions are in a tree, ordered by id, so a new session never moves all the others. A snapshot reads
//! the sessions one after the other, so it costs nothing to begin. If a session changes before the snapshot
//! has read it, its old state is saved. A queue of results doubles when it is full, and shrinks when less
//! than a quarter of it is used.

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::mem::size_of;

use quorate_protocol::entry::EndedSession;
use quorate_protocol::extension::WriteResult;
use quorate_protocol::request::SessionSequence;
use quorate_protocol::response::SessionError;
use quorate_protocol::{Index, SequenceNumber, SessionId, limits};

use super::allocation::{allocation, tree_bytes};
use crate::support::mutant::{Mutant, is_on};

/// The memory of a session without results: its place in the tree.
const EMPTY_BYTES: u64 = tree_bytes(size_of::<(SessionId, Session)>());

/// The memory of a session whose queue of results has its initial capacity, in bytes.
pub(super) const SESSION_BYTES: u64 = EMPTY_BYTES + allocation(RESULTS_MIN * size_of::<Done>());

/// The most memory that each further result needs: the queue may just have doubled.
pub(super) const RESULT_BYTES_MAX: u64 = 2 * size_of::<Done>() as u64;

/// The initial capacity of a queue of results, which is also the smallest capacity after shrinking.
const RESULTS_MIN: usize = 4;

/// How many of the least recently used sessions one search finds. When there are too many sessions, the least
/// recently used one ends. Searching for it is slow, so each search also finds the next ones to end.
const OLDEST_FOUND: usize = 1024;

/// An executed write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Done {
    /// The write's sequence number in its session.
    pub sequence: SequenceNumber,
    /// The entry that executed the write.
    pub index: Index,
    /// The CRC-32C of [the write's bytes](quorate_protocol::entry::Entry::any_write), which distinguishes it from
    /// other writes.
    pub checksum: u32,
    /// The result.
    pub result: WriteResult,
}

/// A client's session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Session {
    /// The last entry that used the session.
    pub last_used: Index,
    /// The lowest sequence number whose answer the client still waits for.
    pub lowest: SequenceNumber,
    results: VecDeque<Done>,
}

impl Session {
    /// Creates a session from a checkpoint. The results must be ordered by sequence number, and none may be
    /// below `lowest`.
    pub fn new(last_used: Index, lowest: SequenceNumber, results: impl IntoIterator<Item = Done>) -> Self {
        Self { last_used, lowest, results: results.into_iter().collect() }
    }

    /// The results, ordered by sequence number.
    pub fn results(&self) -> impl ExactSizeIterator<Item = &Done> {
        self.results.iter()
    }

    fn result(&self, sequence: SequenceNumber) -> Option<&Done> {
        if self.results.back().is_none_or(|last| last.sequence < sequence) {
            return None; // This is the usual case: the write is new.
        }
        let at = self.results.binary_search_by_key(&sequence, |done| done.sequence).ok()?;
        self.results.get(at)
    }

    /// The answer to a write that must not be executed: its earlier result, or an error. `None` if the write
    /// must be executed. `lowest` is the lowest sequence number whose answer the client still waits for.
    fn answer_without_executing(
        &self,
        sequence: SequenceNumber,
        lowest: SequenceNumber,
        checksum: u32,
    ) -> Option<Result<Done, SessionError>> {
        match sequence.checked_sub(lowest) {
            None => return Some(Err(SessionError::SequencePassed)),
            Some(limits::SESSION_WINDOW..) => return Some(Err(SessionError::SequenceBeyondWindow)),
            Some(_) => {}
        }
        let done = self.result(sequence)?;
        Some(if done.checksum == checksum { Ok(*done) } else { Err(SessionError::SequenceReused) })
    }

    fn bytes(&self) -> u64 {
        EMPTY_BYTES + allocation(self.results.capacity() * size_of::<Done>())
    }
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    all: BTreeMap<SessionId, Session>,
    results: u64,
    /// The estimated memory of the sessions in bytes.
    bytes: u64,
    snapshot: Option<Snapshot>,
    /// The least recently used sessions that the last search has found, oldest first, each with the entry
    /// that last used it. If a session was used again after the search, its item is ignored.
    oldest: VecDeque<(Index, SessionId)>,
    /// The number of searches through all sessions.
    #[cfg(test)]
    searches: usize,
}

/// The progress of a snapshot of the sessions, and the old states that it still needs.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    /// The last session that was read. The snapshot has read all sessions up to it.
    read: SessionId,
    /// The last session that existed when the snapshot began.
    last: SessionId,
    /// The old states of sessions that have changed or ended since the snapshot began.
    aside: BTreeMap<SessionId, Session>,
    aside_bytes: u64,
}

impl Snapshot {
    /// Saves the state of a session before it changes or ends, if the snapshot has not read the session yet.
    fn set_aside(&mut self, id: SessionId, state: impl FnOnce() -> Session) {
        if self.read < id
            && id <= self.last
            && let btree_map::Entry::Vacant(place) = self.aside.entry(id)
        {
            self.aside_bytes += place.insert(state()).bytes();
        }
    }
}

impl Sessions {
    pub(super) fn count(&self) -> u64 {
        self.all.len() as u64
    }

    pub(super) fn has(&self, id: SessionId) -> bool {
        self.all.contains_key(&id)
    }

    pub(super) fn results(&self) -> u64 {
        self.results
    }

    /// The final answer to a write, if it is known without applying an entry: its result, or the reason why
    /// it will never be executed. `checksum` is called only if the session has a result with the same
    /// sequence number.
    pub(super) fn known(
        &self,
        at: &SessionSequence,
        applied: Index,
        checksum: impl FnOnce() -> u32,
    ) -> Option<Result<Done, SessionError>> {
        let Some(session) = self.all.get(&at.session) else {
            // A session's id is the index of the entry that opens it. If that entry has been applied and the
            // session is not here, the session has ended.
            return (at.session <= applied).then_some(Err(SessionError::Expired));
        };
        if at.sequence < session.lowest {
            return Some(Err(SessionError::SequencePassed));
        }
        session.result(at.sequence)?;
        session.answer_without_executing(at.sequence, session.lowest, checksum())
    }

    /// Opens a session, whose id is `index`. If there are too many sessions, the least recently used one
    /// ends.
    pub(super) fn open(&mut self, index: Index) {
        if self.all.len() >= limits::SESSIONS_MAX {
            self.end_oldest();
        }
        self.insert(index, Session::new(index, 0, []));
    }

    /// Ends the least recently used session.
    fn end_oldest(&mut self) {
        loop {
            let Some((last_used, id)) = self.oldest.pop_front() else {
                self.find_oldest();
                continue;
            };
            if self.all.get(&id).is_some_and(|session| session.last_used == last_used) {
                return self.remove(id);
            }
        }
    }

    /// Searches all sessions for the least recently used ones. There must be at least one session. The search
    /// is slow, so it finds many at once.
    fn find_oldest(&mut self) {
        let mut oldest: Vec<_> = self.all.iter().map(|(id, session)| (session.last_used, *id)).collect();
        if oldest.len() > OLDEST_FOUND {
            oldest.select_nth_unstable(OLDEST_FOUND);
            oldest.truncate(OLDEST_FOUND);
        }
        oldest.sort_unstable();
        self.oldest = oldest.into();
        #[cfg(test)]
        {
            self.searches += 1;
        }
    }

    /// Adds a session from a checkpoint.
    pub(super) fn put(&mut self, id: SessionId, session: Session) {
        self.oldest.clear(); // The added session may have been unused for longer than those in this list.
        self.insert(id, session);
    }

    fn insert(&mut self, id: SessionId, session: Session) {
        self.bytes += session.bytes();
        self.results += session.results.len() as u64;
        self.all.insert(id, session);
    }

    /// Ends a session, unless an entry after `ended.last_used` has used it. Returns whether the session has
    /// ended.
    pub(super) fn end(&mut self, ended: EndedSession) -> bool {
        let ends = self.all.get(&ended.session).is_some_and(|session| session.last_used <= ended.last_used);
        if ends {
            self.remove(ended.session);
        }
        ends
    }

    /// Begins to apply entry `index`, a write in a session. Forgets the results that the client no longer
    /// waits for. Returns the answer if the write must not be executed, and otherwise `None`.
    pub(super) fn begin(
        &mut self,
        index: Index,
        at: &SessionSequence,
        checksum: u32,
    ) -> Option<Result<Done, SessionError>> {
        let Some(session) = self.all.get_mut(&at.session) else {
            return Some(Err(SessionError::Expired));
        };
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.set_aside(at.session, || session.clone());
        }
        session.last_used = index;
        session.lowest = session.lowest.max(at.lowest_open);
        let answer = session.answer_without_executing(at.sequence, session.lowest, checksum);
        let answer = answer.filter(|answer| answer.is_err() || !is_on(Mutant::DoneAgain));
        if answer.is_some() {
            self.update_results(at.session, None);
        }
        answer
    }

    /// Removes the results that a session's client no longer waits for. Then adds the result of a write that
    /// [`begin`](Self::begin) has allowed, if there is one.
    pub(super) fn update_results(&mut self, session: SessionId, done: Option<Done>) {
        let session = self.all.get_mut(&session).expect("it was there a moment before");
        self.bytes -= session.bytes();
        let results = &mut session.results;
        self.results -= forget_results_below(results, session.lowest);
        if let Some(done) = done {
            // The results are in the order of their sequence numbers. Usually a new one comes last.
            match results.back() {
                Some(last) if last.sequence > done.sequence => {
                    let at = results.partition_point(|known| known.sequence < done.sequence);
                    results.insert(at, done);
                }
                _ => results.push_back(done),
            }
            self.results += 1;
        }
        self.bytes += session.bytes();
    }

    /// The sessions that no entry after `since` has used: at most `count_max`, those with the lowest ids. An
    /// entry with the returned list ends these sessions.
    pub(super) fn unused(&self, since: Index, count_max: usize) -> Vec<EndedSession> {
        let unused = self.all.iter().filter(|(_, session)| session.last_used <= since);
        let ended =
            |(id, session): (&_, &Session)| EndedSession { session: *id, last_used: session.last_used };
        unused.map(ended).take(count_max).collect()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// The estimated memory of the sessions in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.bytes
    }

    /// The estimated memory of their snapshot in bytes.
    pub(super) fn saved_bytes(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |snapshot| snapshot.aside_bytes)
    }

    pub(super) fn begin_snapshot(&mut self) {
        let last = self.all.last_key_value().map_or(0, |(id, _)| *id);
        self.snapshot = Some(Snapshot { last, ..Snapshot::default() });
    }

    /// Ends the snapshot, and returns the saved states that it still holds.
    pub(super) fn end_snapshot(&mut self) -> Option<Snapshot> {
        self.snapshot.take()
    }

    /// Passes the snapshot's next sessions to `take`, in the order of their ids, until it returns false.
    /// Returns whether there are more.
    pub(super) fn read_snapshot(&mut self, mut take: impl FnMut(SessionId, &Session) -> bool) -> bool {
        let Some(snapshot) = &mut self.snapshot else { return false };
        let mut goes_on = true;
        while goes_on && snapshot.read < snapshot.last {
            let next = self.all.range(snapshot.read + 1..=snapshot.last).next();
            // If a session has changed since the snapshot began, the snapshot uses its saved state.
            let aside = snapshot.aside.first_entry();
            let aside = aside.filter(|aside| next.is_none_or(|(next, _)| aside.key() <= next));
            (snapshot.read, goes_on) = match (aside, next) {
                (Some(aside), _) => {
                    let (id, session) = aside.remove_entry();
                    snapshot.aside_bytes -= session.bytes();
                    (id, take(id, &session))
                }
                (None, Some((id, session))) => (*id, take(*id, session)),
                (None, None) => (snapshot.last, false),
            };
        }
        snapshot.read < snapshot.last
    }

    fn remove(&mut self, id: SessionId) {
        let Some(session) = self.all.remove(&id) else { return };
        self.results -= session.results.len() as u64;
        self.bytes -= session.bytes();
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.set_aside(id, || session);
        }
    }

    #[cfg(test)]
    pub(super) fn all(&self) -> std::collections::BTreeMap<SessionId, &Session> {
        self.all.iter().map(|(id, session)| (*id, session)).collect()
    }
}

/// Removes the results whose sequence numbers are below `lowest`, and returns how many it removed.
fn forget_results_below(results: &mut VecDeque<Done>, lowest: SequenceNumber) -> u64 {
    let mut count = 0;
    while results.pop_front_if(|done| done.sequence < lowest).is_some() {
        count += 1;
    }
    if results.len() < results.capacity() / 4 && results.capacity() > RESULTS_MIN {
        results.shrink_to((2 * results.len()).max(RESULTS_MIN));
    }
    count
}

#[cfg(test)]
mod tests;
