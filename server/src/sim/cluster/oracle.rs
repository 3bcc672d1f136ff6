//! Holds everything that the cluster has committed, and checks the rules after every step.
//!
//! # Linearizability
//!
//! There is one list of committed entries. The first node that applies an index determines its entry, and all
//! others must apply the same one. Each operation of a client therefore has a position in a single order. For
//! a write this is the index of its entry. For a read it is the index in its token: the read saw the store as
//! it was after that entry. An operation takes effect during its call if
//!
//! - a write's index was not committed at any node when the call began, and was committed when it returned;
//! - a read's token is at least the highest committed index at any node when the call began, and at most the
//!   highest one when it returned.
//!
//! The list then reached the operation's position between call and return, and the operation took effect at
//! that moment. This is the definition of linearizability, so the test need not search for an order. A simple
//! model at the same position gives the expected result of each operation. This check is stricter than
//! necessary: the order that the server itself reports must be right, and a read must see all committed
//! entries, acknowledged or not (R21). A write without an answer may be in the list or not.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::entry::{self, EndedSession, Entry, MembershipChange, Payload};
use quorate_protocol::request::{Expected, Mutation, SessionSequence, Token, Write};
use quorate_protocol::response::{Change, Item, NewValue, SessionError, Versioned, WriteResult};
use quorate_protocol::{Incarnation, Index, Member, NodeId, Quorums, SequenceNumber, SessionId, Term};

use super::configurations::{Configurations, Roster};
use super::holdings::Mark;
use super::schedule::{Moment, Place};
use super::text::{Text, shown_payload};
use crate::replica::Promise;
use crate::sim::history::checksum_of;
use crate::sim::node::node_id;
use crate::sim::sessions::{self, First, Sessions, Verdict};
use crate::store::Store;

/// An entry that a node has applied.
pub(super) struct Committed {
    pub(super) term: Term,
    /// The term of the node that applied the entry first. The entry was committed in this term or earlier.
    pub(super) by: Term,
    pub(super) bytes: Bytes,
    /// The entry's result according to the model.
    pub(super) came: Came,
    /// The digest of the model's sessions after this entry.
    sessions: u32,
    /// The time at which the first node applied the entry.
    at: Moment,
}

/// The result of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Came {
    /// The result of a client's write.
    To(WriteResult),
    /// The entry has no effect, because no client asked for it or its session does not allow it.
    ToNothing,
}

/// A key's value from an index on; none if the key was deleted there.
type Version = (Index, Option<Vec<u8>>);

/// The facts about the whole cluster.
#[derive(Default)]
pub(super) struct Oracle {
    committed: Vec<Committed>,
    /// The values of each key, oldest first.
    versions: BTreeMap<Vec<u8>, Vec<Version>>,
    /// Every entry that a leader has ever created, by index: its term, its checksum, and the term of the
    /// previous entry.
    made: Vec<Vec<(Term, u32, Term)>>,
    /// The effects of the committed entries on keys, in order.
    effects: Vec<(Index, Vec<u8>, Option<Vec<u8>>)>,
    leaders: BTreeMap<Term, Member>,
    /// The terms whose leaders were seen to begin. Their first appends are recorded earlier, in `leaders`.
    won: BTreeSet<Term>,
    /// The vote of each disk in each term.
    votes: BTreeMap<(Term, Member), NodeId>,
    /// The candidates of each term, with the ends of their logs.
    stands: BTreeMap<(Term, NodeId), (Term, Index)>,
    /// The members at each index (R27).
    pub(super) configurations: Configurations,
    checkpoints: BTreeMap<Index, [u8; 32]>,
    /// The numbers of operations: `done` has those that were committed, `changed` those that have also
    /// written their value, and `refused` those that were refused.
    done: BTreeSet<u64>,
    changed: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    sessions: Sessions,
    /// The index at which the write with each sequence number of each session was executed. The sessions may
    /// have ended.
    firsts: BTreeMap<(SessionId, SequenceNumber), Index>,
    /// A session that was used within this time must not end.
    session_timeout: Moment,
}

/// The value that an operation writes: its number, and dots. It contains no zero bytes, because a sector of
/// zeros would look as if it had never been written.
pub(super) fn value_of(operation: u64, dots: usize) -> Vec<u8> {
    format!("{operation} {:.<dots$}", "").into()
}

/// The value that an operation writes when it increments a counter to `count`.
pub(super) fn value_of_count(operation: u64, count: u64) -> Vec<u8> {
    format!("{operation} {count}").into()
}

/// The count in a value; 0 if it has none.
pub(super) fn count_of(value: &[u8]) -> u64 {
    let count = value.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    str::from_utf8(count).ok().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// The number of the operation that has written a value.
fn operation_of(value: &[u8]) -> u64 {
    let digits = value.split(|byte| *byte == b' ').next().unwrap_or_default();
    str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).expect("a value begins with a number")
}

impl Oracle {
    /// Creates an oracle for a cluster that forms with these quorums.
    pub(super) fn new(session_timeout: Moment, founding: Quorums) -> Self {
        Self { session_timeout, configurations: Configurations::new(founding), ..Self::default() }
    }

    /// The last entry that any node has applied.
    pub(super) fn last(&self) -> Index {
        self.committed.len() as Index
    }

    pub(super) fn committed(&self, index: Index) -> Option<&Committed> {
        self.committed.get(index.checked_sub(1)? as usize)
    }

    pub(super) fn mark(&self, index: Index) -> Option<Mark> {
        self.committed(index).map(|entry| (entry.term, checksum_of(&entry.bytes)))
    }

    pub(super) fn term(&self, index: Index) -> Term {
        self.committed(index).map_or(0, |entry| entry.term)
    }

    /// Records that a node has applied an entry, in the term `by`. Returns whether it is the first node to do
    /// so.
    pub(super) fn applied(&mut self, entry: &Entry<'_>, by: Term, at: Moment) -> bool {
        let Entry { term, index, bytes } = *entry;
        if let Some(known) = self.committed(index) {
            assert!(
                known.term == term && known.bytes == bytes,
                "entry {index} is applied with term {term}, but was with term {} elsewhere: {} and {}",
                known.term,
                shown_payload(entry),
                shown_payload(&Entry::parse(&known.bytes).unwrap())
            );
            return false;
        }
        assert_eq!(index, self.last() + 1, "an entry is applied before the one before it");
        assert!(term >= self.term(index - 1), "entry {index} is of an older term than the one before it");
        let came = match entry.payload().expect("an entry that is applied can be read") {
            Payload::Noop => Came::ToNothing,
            Payload::Admit(member) => {
                self.configurations.admit(index, member);
                Came::ToNothing
            }
            Payload::Configure(configuration) => {
                self.configurations.configure(index, &configuration);
                Came::ToNothing
            }
            Payload::Settle => {
                self.configurations.settle(index);
                Came::ToNothing
            }
            Payload::Write { session: None, write } => Came::To(self.apply(index, &write)),
            Payload::Write { session: Some(place), write } => self.apply_in_session(index, place, &write),
            Payload::OpenSession => {
                self.sessions.open(index);
                Came::To(WriteResult::Applied { existed: 0 })
            }
            Payload::EndSessions(ended) => {
                self.check_expiry(&ended, at);
                Came::To(WriteResult::Applied { existed: self.sessions.end(&ended) })
            }
        };
        let (bytes, sessions) = (Bytes::copy_from_slice(bytes), self.sessions.digest());
        self.committed.push(Committed { term, by, bytes, came, sessions, at });
        true
    }

    fn apply_in_session(&mut self, index: Index, place: SessionSequence, write: &Write<'_>) -> Came {
        let bytes = postcard::to_stdvec(write).unwrap();
        if self.sessions.judge(index, place, &bytes) != Verdict::Do {
            return Came::ToNothing;
        }
        let SessionSequence { session, sequence, .. } = place;
        let first = self.firsts.insert((session, sequence), index);
        assert_eq!(first, None, "number {sequence} of session {session} is done for the second time");
        let result = self.apply(index, write);
        self.sessions.done(place, First { index, write: bytes, result });
        Came::To(result)
    }

    /// Checks that a leader only ends sessions that were unused for the timeout. The leader's clock may run a
    /// little too fast.
    fn check_expiry(&self, ended: &[EndedSession], now: Moment) {
        let ends = |ended: &&EndedSession| {
            let session = self.sessions.get(ended.session);
            ended.last_used != Index::MAX && session.is_some_and(|known| known.last_used <= ended.last_used)
        };
        for EndedSession { session, last_used } in ended.iter().filter(ends) {
            let used = self.committed(*last_used).map_or(0, |entry| entry.at);
            assert!(
                now - used >= self.session_timeout / 10 * 9,
                "session {session} ends {} s after entry {last_used} has used it",
                (now - used) as f64 / 1e9
            );
        }
    }

    /// Checks a session's refusal of a write. The reason must stay true from then on.
    pub(super) fn check_session_error(&self, id: SessionId, sequence: SequenceNumber, error: SessionError) {
        let session = self.sessions.get(id);
        let is_so = match error {
            SessionError::Expired => session.is_none(),
            SessionError::SequencePassed => session.is_none_or(|session| session.lowest > sequence),
            SessionError::SequenceReused => self.firsts.contains_key(&(id, sequence)),
            SessionError::SequenceBeyondWindow => false,
        };
        assert!(
            is_so,
            "number {sequence} of session {id} is refused ({error}), but the session is {session:?}"
        );
    }

    /// Whether the value of an operation was written.
    pub(super) fn has_changed(&self, operation: u64) -> bool {
        self.changed.contains(&operation)
    }

    fn apply(&mut self, index: Index, write: &Write<'_>) -> WriteResult {
        for (at, mutation) in (0..).zip(write.mutations()) {
            if let Mutation::Set { value, .. } | Mutation::CompareAndSet { value, .. } = mutation {
                let operation = operation_of(value);
                assert!(
                    self.done.insert(operation),
                    "operation {operation} is committed for the second time"
                );
                assert!(
                    !self.refused.contains(&operation),
                    "operation {operation} is committed, but was refused"
                );
            }
            let Mutation::CompareAndSet { key, expected, .. } = mutation else { continue };
            let revision = self.value(key, index).map(|(revision, _)| revision);
            let holds = match expected {
                Expected::Absent => revision.is_none(),
                Expected::Revision(wanted) => revision == Some(*wanted),
            };
            if !holds {
                return WriteResult::ConditionFailed { mutation: at, revision };
            }
        }
        let mut existed = 0;
        for mutation in write.mutations() {
            let is_there = self.value(mutation.key(), index).is_some();
            existed += u32::from(is_there);
            let value = match mutation {
                Mutation::Set { value, .. } | Mutation::CompareAndSet { value, .. } => Some(value.to_vec()),
                Mutation::Delete { .. } => None,
            };
            self.changed.extend(value.as_deref().map(operation_of));
            if is_there || value.is_some() {
                self.effects.push((index, mutation.key().to_vec(), value.clone()));
            }
            self.versions.entry(mutation.key().to_vec()).or_default().push((index, value));
        }
        WriteResult::Applied { existed }
    }

    /// A key's revision and value after an entry.
    pub(super) fn value(&self, key: &[u8], index: Index) -> Option<(Index, &[u8])> {
        let versions = self.versions.get(key)?;
        let known = versions.partition_point(|(revision, _)| *revision <= index);
        let (revision, value) = versions.get(known.checked_sub(1)?)?;
        Some((*revision, value.as_deref()?))
    }

    /// The effects on keys of the entries after `after`, up to `through`.
    pub(super) fn effects(&self, after: Index, through: Index) -> impl Iterator<Item = Change<'_>> {
        let [first, end] = [after, through].map(|at| self.effects.partition_point(|effect| effect.0 <= at));
        self.effects[first..end].iter().map(|(index, key, value)| Change {
            index: *index,
            key,
            value: value.as_deref().map(NewValue),
        })
    }

    /// Checks that a store, or the part of it with this prefix, has exactly the items that the entries up to
    /// `index` produce.
    pub(super) fn check_store<'a>(
        &self,
        index: Index,
        prefix: &[u8],
        items: impl Iterator<Item = Item<'a>>,
        what: &str,
    ) {
        let here = self.versions.range(prefix.to_vec()..).take_while(|(key, _)| key.starts_with(prefix));
        let wanted = here.filter_map(|(key, _)| Some((&**key, self.value(key, index)?)));
        let wanted = wanted.map(|(key, (revision, value))| (Text(key), (revision, Text(value))));
        let found = items.map(|item| (Text(item.key), (item.versioned.revision, Text(item.versioned.value))));
        let differs =
            wanted.map(Some).chain(std::iter::once(None)).zip(found.map(Some).chain(std::iter::once(None)));
        for (wanted, found) in differs {
            assert_eq!(found, wanted, "{what} is not what the entries up to {index} make of it");
        }
    }

    /// Checks that a store has exactly the sessions that the entries up to `index` produce.
    pub(super) fn check_sessions(&self, index: Index, store: &Store, what: &str) {
        let wanted = self.committed(index).map_or(0, |entry| entry.sessions);
        assert_eq!(
            sessions::digest_of(store),
            wanted,
            "{what} has other sessions than the entries up to {index} make: {:?}",
            store.all_sessions()
        );
    }

    /// Checks the result of a read: it must be the key's value after the entry that the read's token names.
    pub(super) fn check_read(&self, key: &[u8], token: Token, value: Option<Versioned<'_>>) {
        let wanted = self.value(key, token.index).map(|(revision, value)| (revision, Text(value)));
        let found = value.map(|value| (value.revision, Text(value.value)));
        let key = Text(key);
        assert_eq!(found, wanted, "a read of {key:?} that saw the entries up to {}", token.index);
        self.check_token(token);
    }

    pub(super) fn check_token(&self, token: Token) {
        assert!(token.index <= self.last(), "a read saw entry {}, which nobody has committed", token.index);
        assert_eq!(token.term, self.term(token.index), "the term of a token at entry {}", token.index);
    }

    /// Records that an operation was refused. It must never take effect.
    pub(super) fn refused(&mut self, operation: u64) {
        assert!(!self.done.contains(&operation), "operation {operation} was refused, but is committed");
        self.refused.insert(operation);
    }

    /// Records an entry that a node has given to its log. `previous` is the term of the entry before it in
    /// this log. Checks the log matching property.
    pub(super) fn made(&mut self, index: Index, (term, checksum): Mark, previous: Term) {
        if self.made.len() <= index as usize {
            self.made.resize_with(index as usize + 1, Vec::new);
        }
        let made = &mut self.made[index as usize];
        match made.iter().find(|(known, ..)| *known == term) {
            Some(known) => assert_eq!(
                *known,
                (term, checksum, previous),
                "entry {index} of term {term} is not the same everywhere"
            ),
            None => made.push((term, checksum, previous)),
        }
    }

    /// The entries that leaders have created at an index, whether they were committed or not.
    pub(super) fn made_at(&self, index: Index) -> impl Iterator<Item = Mark> {
        self.made.get(index as usize).into_iter().flatten().map(|(term, checksum, _)| (*term, *checksum))
    }

    /// Records that a node leads a term with this disk.
    pub(super) fn leads(&mut self, term: Term, member: Member) {
        let known = self.leaders.insert(term, member);
        assert!(known.is_none_or(|known| known == member), "{known:?} and {member:?} both lead term {term}");
    }

    /// Records that the election of a term is won. Returns whether that is new.
    pub(super) fn wins(&mut self, term: Term) -> bool {
        self.won.insert(term)
    }

    pub(super) fn leader(&self, term: Term) -> Option<NodeId> {
        self.leaders.get(&term).map(|member| member.node)
    }

    /// Records a promise of a node.
    pub(super) fn promised(&mut self, member: Member, earlier: Promise, promise: Promise) {
        let node = member.node;
        assert!(promise.may_follow(&earlier), "node {node} promises {promise:?} after {earlier:?}");
        if let Some(candidate) = promise.voted_for {
            self.voted(member, promise.term, candidate);
        }
    }

    /// Records a vote of a node. The vote also counts after a restart with the same disk.
    pub(super) fn voted(&mut self, member: Member, term: Term, candidate: NodeId) {
        let (node, known) = (member.node, self.votes.insert((term, member), candidate));
        assert!(
            known.is_none_or(|known| known == candidate),
            "node {node} votes for {candidate} in term {term}, and has voted for {known:?}"
        );
    }

    /// Records the changes of the members among entries that a node has given to its log.
    pub(super) fn appended(&mut self, entries: &[u8]) {
        for entry in entry::iterate(entries).flatten() {
            match entry.membership_change() {
                Some(MembershipChange::Configure(its)) => self.configurations.append(entry.index, &its),
                Some(MembershipChange::Admit(its)) => self.configurations.append_admission(entry.index, its),
                Some(MembershipChange::Settle) | None => {}
            }
        }
    }

    /// The members of every configuration that may count for quorums now: the newest, and others while a
    /// change has not settled.
    pub(super) fn counting(&self) -> Vec<&Roster> {
        self.configurations.counting(self.last())
    }

    /// The disks that have voted for a candidate.
    pub(super) fn voters(&self, term: Term, candidate: NodeId) -> impl Iterator<Item = Member> {
        let first = Member { node: node_id(1), incarnation: Incarnation(0) };
        let votes = self.votes.range((term, first)..(term + 1, first));
        votes.filter(move |(_, voted_for)| **voted_for == candidate).map(|((_, voter), _)| *voter)
    }

    /// Records that a node is a candidate, and where its log ends.
    pub(super) fn stands(&mut self, term: Term, node: NodeId, last: (Term, Index)) {
        self.stands.insert((term, node), last);
    }

    /// The end of a candidate's log.
    pub(super) fn log_of_candidate(&self, term: Term, node: NodeId) -> Option<(Term, Index)> {
        self.stands.get(&(term, node)).copied()
    }

    /// Records a checkpoint. All checkpoints of the same index must be equal.
    pub(super) fn checkpoint(&mut self, place: Place, index: Index, hash: [u8; 32]) {
        let known = *self.checkpoints.entry(index).or_insert(hash);
        assert_eq!(known, hash, "the checkpoint of node {} at entry {index} is another one", place + 1);
    }
}
