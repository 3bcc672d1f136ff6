//! A simple model of client sessions. It follows the rules (R24, R25) and shares no code with the store. It
//! keeps whole writes where the store keeps checksums.

use std::collections::BTreeMap;

use quorate_protocol::entry::EndedSession;
use quorate_protocol::extension::WriteResult;
use quorate_protocol::request::SessionSequence;
use quorate_protocol::response::SessionError;
use quorate_protocol::{Index, SequenceNumber, SessionId, limits};

use crate::storage::store::Store;

/// The first time that a write was done.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct First {
    pub(super) index: Index,
    pub(super) write: Vec<u8>,
    pub(super) result: WriteResult,
}

/// The model of one session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Session {
    pub(super) last_used: Index,
    pub(super) lowest: SequenceNumber,
    pub(super) results: BTreeMap<SequenceNumber, First>,
}

/// The models of all sessions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    /// A checksum of all sessions that does not depend on their order. It is updated with each change,
    /// because the tests need it after every entry.
    digest: u32,
}

/// The result of a write in a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// The write must be done.
    Do,
    /// The write was done before.
    Done(First),
    Refused(SessionError),
}

impl Sessions {
    pub(super) fn get(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id)
    }

    pub(super) fn open(&mut self, index: Index) {
        if self.sessions.len() >= limits::SESSIONS_MAX {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.last_used).map(|(id, _)| *id);
            oldest.into_iter().for_each(|id| self.remove(id));
        }
        self.sessions.insert(index, Session { last_used: index, lowest: 0, results: BTreeMap::new() });
        self.toggle(index);
    }

    /// Ends sessions, and returns their number.
    pub(super) fn end(&mut self, ended: &[EndedSession]) -> u32 {
        let before = self.sessions.len();
        for EndedSession { session, last_used } in ended {
            if self.get(*session).is_some_and(|known| known.last_used <= *last_used) {
                self.remove(*session);
            }
        }
        (before - self.sessions.len()) as u32
    }

    /// Judges the write of a session in entry `index`.
    pub(super) fn judge(&mut self, index: Index, at: SessionSequence, write: &[u8]) -> Verdict {
        self.toggle(at.session);
        let verdict = self.sessions.get_mut(&at.session).map(|session| session.judge(index, at, write));
        self.toggle(at.session);
        verdict.unwrap_or(Verdict::Refused(SessionError::Expired))
    }

    /// Records the result of a write that was done.
    pub(super) fn done(&mut self, at: SessionSequence, first: First) {
        self.toggle(at.session);
        let session = self.sessions.get_mut(&at.session).expect("it was there a moment ago");
        session.results.insert(at.sequence, first);
        self.toggle(at.session);
    }

    pub(super) fn digest(&self) -> u32 {
        self.digest
    }

    fn remove(&mut self, id: SessionId) {
        self.toggle(id);
        self.sessions.remove(&id);
    }

    /// Adds a session to the digest, or removes it.
    fn toggle(&mut self, id: SessionId) {
        let Some(session) = self.sessions.get(&id) else { return };
        let results = session
            .results
            .iter()
            .map(|(sequence, first)| (*sequence, first.index, crc32c::crc32c(&first.write), first.result));
        self.digest ^= digest_session(id, session.last_used, session.lowest, results);
    }
}

impl Session {
    fn judge(&mut self, index: Index, at: SessionSequence, write: &[u8]) -> Verdict {
        self.last_used = index;
        if at.lowest_open > self.lowest {
            self.lowest = at.lowest_open;
            self.results = self.results.split_off(&at.lowest_open);
        }
        if at.sequence < self.lowest {
            return Verdict::Refused(SessionError::SequencePassed);
        }
        if at.sequence - self.lowest >= limits::SESSION_WINDOW {
            return Verdict::Refused(SessionError::SequenceBeyondWindow);
        }
        match self.results.get(&at.sequence) {
            None => Verdict::Do,
            Some(first) if first.write == write => Verdict::Done(first.clone()),
            Some(_) => Verdict::Refused(SessionError::SequenceReused),
        }
    }
}

/// The digest of a store's sessions.
pub(super) fn digest_of(store: &Store) -> u32 {
    let sessions = store.all_sessions().into_iter().map(|(id, session)| {
        let results = session.results().map(|done| (done.sequence, done.index, done.checksum, done.result));
        digest_session(id, session.last_used, session.lowest, results)
    });
    sessions.fold(0, |all, session| all ^ session)
}

fn digest_session(
    id: SessionId,
    last_used: Index,
    lowest: SequenceNumber,
    results: impl Iterator<Item = (SequenceNumber, Index, u32, WriteResult)>,
) -> u32 {
    let numbers =
        [id, last_used, lowest].into_iter().chain(results.flat_map(|(sequence, index, checksum, result)| {
            let (what, number, revision) = match result {
                WriteResult::Applied { existed } => (0, existed.into(), None),
                WriteResult::ConditionFailed { step, revision } => (1, step.into(), revision),
                WriteResult::Counted(sum) => (2, sum.cast_unsigned(), None),
                WriteResult::NotANumber => (3, 0, None),
                WriteResult::Overflow => (4, 0, None),
                WriteResult::WrongKind => (5, 0, None),
                _ => panic!("the model does not know {result:?}"),
            };
            [sequence, index, checksum.into(), what, number, revision.unwrap_or(Index::MAX)]
        }));
    numbers.fold(0, |checksum, number| crc32c::crc32c_append(checksum, &number.to_le_bytes()))
}
