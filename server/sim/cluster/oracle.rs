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
use quorate_protocol::extension::{self, Action, Item, Timestamp, Write, WriteResult};
use quorate_protocol::request::{Range, RangeEnd, SessionSequence, Token};
use quorate_protocol::response::SessionError;
use quorate_protocol::{Incarnation, Index, Member, NodeId, Quorums, SequenceNumber, SessionId, Term, parse};

use super::configurations::{Configurations, MemberSet};
use super::holdings::Mark;
use super::increments::Increments;
use super::locks::LOCK;
use super::requests::{Query, is_in};
use crate::replica::HardState;
use crate::sim::history::checksum_of;
use crate::sim::keys::Keys;
use crate::sim::node::node_id;
use crate::sim::sessions::{self, First, Sessions, Verdict};
use crate::sim::world::network::Host;
use crate::sim::world::seed::{Moment, seconds};
use crate::sim::world::text::{shown_items, shown_payload};
use crate::storage::store::Store;

/// An entry that a node has applied.
pub(super) struct Committed {
    pub(super) term: Term,
    /// The term of the node that applied the entry first. The entry was committed in this term or earlier.
    pub(super) by: Term,
    pub(super) bytes: Bytes,
    checksum: u32,
    /// The entry's result according to the model.
    pub(super) result: EntryResult,
    /// The digest of the model's sessions after this entry.
    sessions: u32,
    /// The time at which the first node applied the entry.
    at: Moment,
}

/// The result of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum EntryResult {
    /// The result of a client's write.
    Written(WriteResult),
    /// The entry has no effect, because no client asked for it or its session does not allow it.
    NoEffect,
}

/// The facts about the whole cluster.
#[derive(Default)]
pub(super) struct Oracle {
    committed: Vec<Committed>,
    pub(super) keys: Keys,
    pub(super) increments: Increments,
    /// Every entry that a leader has ever created, by index: its term, its checksum, and the term of the
    /// previous entry.
    made: Vec<Vec<(Term, u32, Term)>>,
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
    /// The numbers of operations: `done` has those that were committed, with their entries, `changed` those that have also
    /// written their value, and `refused` those that were refused.
    done: BTreeMap<u64, Index>,
    changed: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    sessions: Sessions,
    /// The index at which the write with each sequence number of each session was executed. The sessions may
    /// have ended.
    firsts: BTreeMap<(SessionId, SequenceNumber), Index>,
    /// The writes in sessions that the leader of each term has appended.
    appended: BTreeSet<(Term, SessionId, SequenceNumber)>,
    /// A session that was used within this time must not end.
    session_timeout: Moment,
}

/// The value that an operation writes: its number, and dots. It contains no zero bytes, because a sector of
/// zeros would look as if it had never been written.
pub(super) fn value_of(operation: u64, dots: usize) -> Vec<u8> {
    [format!("{operation} ").into_bytes(), vec![b'.'; dots]].concat()
}

/// The value that an operation writes when it increments a counter to `count`.
pub(super) fn value_of_count(operation: u64, count: u64) -> Vec<u8> {
    format!("{operation} {count}").into()
}

/// The count at the end of a value; 0 if it has none.
pub(super) fn count_of(value: &[u8]) -> u64 {
    let count = value.rsplit(|byte| *byte == b' ').next().unwrap_or_default();
    str::from_utf8(count).ok().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// The number of the operation that a write belongs to. Its values begin with it, and its amount has it in the
/// lower half of its bits. `None` if it has neither.
pub(super) fn operation_of(write: &Write<'_>) -> Option<u64> {
    write.steps().filter(|step| step.key != LOCK).find_map(|step| match step.action {
        Action::Put { value, .. } => {
            let digits = value.split(|byte| *byte == b' ').next().unwrap_or_default();
            Some(String::from_utf8_lossy(digits).parse().expect("a value begins with a number"))
        }
        Action::Add { amount, .. } => Some(amount.unsigned_abs() % (1 << 32)),
        _ => None,
    })
}

/// The leader's time in an entry, if it has one.
pub(super) fn time_of(entry: &Entry<'_>) -> Option<Timestamp> {
    match entry.extension()?.expect("what a leader appends can be read") {
        extension::Payload::Write { now, .. } | extension::Payload::Expire { now, .. } => Some(now),
        other => panic!("the oracle does not know {other:?}"),
    }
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

    /// The last entry that any node had applied before a moment.
    pub(super) fn last_at(&self, moment: Moment) -> Index {
        self.committed.partition_point(|entry| entry.at < moment) as Index
    }

    pub(super) fn committed(&self, index: Index) -> Option<&Committed> {
        self.committed.get(index.checked_sub(1)? as usize)
    }

    pub(super) fn mark(&self, index: Index) -> Option<Mark> {
        self.committed(index).map(|entry| (entry.term, entry.checksum))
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
        let result = self.apply(entry, at);
        let (bytes, sessions) = (Bytes::copy_from_slice(bytes), self.sessions.digest());
        self.committed.push(Committed {
            term,
            by,
            checksum: checksum_of(&bytes),
            bytes,
            result,
            sessions,
            at,
        });
        true
    }

    fn apply(&mut self, entry: &Entry<'_>, at: Moment) -> EntryResult {
        let index = entry.index;
        if let Some((now, session, write)) = entry.any_write() {
            return match session {
                None => EntryResult::Written(self.execute(index, now, write)),
                Some(host) => self.apply_in_session(index, now, host, write),
            };
        }
        if let Some(Ok(extension::Payload::Expire { now, keys })) = entry.extension() {
            keys.0.iter().for_each(|key| self.keys.expire(index, now, key));
            return EntryResult::NoEffect;
        }
        match entry.payload().expect("an entry that is applied can be read") {
            Payload::Noop => EntryResult::NoEffect,
            Payload::Admit(member) => {
                self.configurations.admit(index, member);
                EntryResult::NoEffect
            }
            Payload::Configure(configuration) => {
                self.configurations.configure(index, &configuration);
                EntryResult::NoEffect
            }
            Payload::Settle => {
                self.configurations.settle(index);
                EntryResult::NoEffect
            }
            Payload::Write { .. } => unreachable!("writes are handled above"),
            Payload::OpenSession => {
                self.sessions.open(index);
                EntryResult::Written(WriteResult::Applied { existed: 0 })
            }
            Payload::EndSessions(ended) => {
                self.check_expiry(&ended, at);
                EntryResult::Written(WriteResult::Applied { existed: self.sessions.end(&ended) })
            }
        }
    }

    fn apply_in_session(
        &mut self,
        index: Index,
        now: Timestamp,
        host: SessionSequence,
        write: &[u8],
    ) -> EntryResult {
        if self.sessions.judge(index, host, write) != Verdict::Do {
            return EntryResult::NoEffect;
        }
        let SessionSequence { session, sequence, .. } = host;
        let first = self.firsts.insert((session, sequence), index);
        assert_eq!(first, None, "number {sequence} of session {session} is done for the second time");
        let result = self.execute(index, now, write);
        self.sessions.done(host, First { index, write: write.to_vec(), result });
        EntryResult::Written(result)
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
                seconds(now - used)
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

    /// The entry that has executed an operation.
    pub(super) fn entry_of(&self, operation: u64) -> Option<Index> {
        self.done.get(&operation).copied()
    }

    /// Whether the write with this sequence number was executed.
    pub(super) fn has_executed(&self, at: SessionSequence) -> bool {
        self.firsts.contains_key(&(at.session, at.sequence))
    }

    pub(super) fn has_appended(&self, term: Term, at: SessionSequence) -> bool {
        self.appended.contains(&(term, at.session, at.sequence))
    }

    /// Whether the value of an operation was written.
    pub(super) fn has_changed(&self, operation: u64) -> bool {
        self.changed.contains(&operation)
    }

    fn execute(&mut self, index: Index, now: Timestamp, write: &[u8]) -> WriteResult {
        let write = parse(write).expect("a write that is applied can be read");
        let result = self.keys.write(index, now, &write);
        self.increments.executed(index, now, &write);
        if let Some(operation) = operation_of(&write) {
            assert!(
                self.done.insert(operation, index).is_none(),
                "operation {operation} is committed for the second time"
            );
            assert!(
                !self.refused.contains(&operation),
                "operation {operation} is committed, but was refused"
            );
            if matches!(result, WriteResult::Applied { .. } | WriteResult::Counted(_)) {
                self.changed.insert(operation);
            }
        }
        result
    }

    /// Checks that a store has exactly the keys and the sessions that the entries up to `index` produce.
    pub(super) fn check_store(&self, index: Index, store: &Store, what: &str) {
        let found: Vec<_> = store.scan(&Range { start: b"", end: RangeEnd::Open }).collect();
        let wanted: Vec<_> = self.keys.items(index).collect();
        assert!(
            found == wanted,
            "{what} has [{}], but the entries up to {index} make [{}]",
            shown_items(&found),
            shown_items(&wanted)
        );
        let expiring = wanted.iter().filter(|item| item.record.deadline.is_some()).count();
        assert_eq!(store.expiring_keys(), expiring as u64, "the keys with a deadline in {what}");
        let wanted = self.committed(index).map_or(0, |entry| entry.sessions);
        assert_eq!(
            sessions::digest_of(store),
            wanted,
            "{what} has other sessions than the entries up to {index} make: {:?}",
            store.all_sessions()
        );
    }

    /// What a read finds after an entry, and whether its range has more.
    pub(super) fn read<'a>(&'a self, query: &Query<'a>, index: Index) -> (Vec<Item<'a>>, bool) {
        let (mut items, limit, values): (Vec<_>, _, _) = match *query {
            Query::Keys { ref keys, values } => {
                let item = |key: &&'a [u8]| Some(Item { key, record: self.keys.get(key, index)? });
                (keys.iter().filter_map(item).collect(), keys.len(), values)
            }
            Query::Range { range, items_max, values, .. } => (
                self.keys.items(index).filter(|item| is_in(&range, item.key)).collect(),
                items_max as usize,
                values,
            ),
        };
        if matches!(query, Query::Range { reverse: true, .. }) {
            items.reverse();
        }
        if !values {
            items.iter_mut().for_each(|item| item.record.value = &[]);
        }
        let more = items.len() > limit;
        items.truncate(limit);
        (items, more)
    }

    pub(super) fn check_token(&self, token: Token) {
        assert!(token.index <= self.last(), "a read saw entry {}, which nobody has committed", token.index);
        assert_eq!(token.term, self.term(token.index), "the term of a token at entry {}", token.index);
    }

    /// Records that an operation was refused. It must never take effect.
    pub(super) fn refused(&mut self, operation: u64) {
        assert!(!self.done.contains_key(&operation), "operation {operation} was refused, but is committed");
        self.refused.insert(operation);
    }

    /// Records an entry that a node has given to its log. `previous` is the term of the entry before it in
    /// this log. Checks the log matching property. Returns whether the entry is new.
    pub(super) fn made(&mut self, index: Index, (term, checksum): Mark, previous: Term) -> bool {
        if self.made.len() <= index as usize {
            self.made.resize_with(index as usize + 1, Vec::new);
        }
        let made = &mut self.made[index as usize];
        let known = made.iter().find(|(known, ..)| *known == term).copied();
        match known {
            Some(known) => assert_eq!(
                known,
                (term, checksum, previous),
                "entry {index} of term {term} is not the same everywhere"
            ),
            None => made.push((term, checksum, previous)),
        }
        known.is_none()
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

    /// The leaders of this term and of all later ones.
    pub(super) fn leaders_since(&self, term: Term) -> impl Iterator<Item = NodeId> {
        self.leaders.range(term..).map(|(_, member)| member.node)
    }

    /// Records a hard state of a node.
    pub(super) fn promised(&mut self, member: Member, earlier: HardState, hard_state: HardState) {
        let node = member.node;
        assert!(hard_state.may_follow(&earlier), "node {node} promises {hard_state:?} after {earlier:?}");
        if let Some(candidate) = hard_state.voted_for {
            self.voted(member, hard_state.term, candidate);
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

    /// Records the writes in sessions and the changes of the members among entries that a node has given to its log.
    pub(super) fn appended(&mut self, entries: &[u8]) {
        for entry in entry::iterate(entries).flatten() {
            if let Some((_, Some(at), _)) = entry.any_write() {
                self.appended.insert((entry.term, at.session, at.sequence));
            }
            match entry.membership_change() {
                Some(MembershipChange::Configure(configuration)) => {
                    self.configurations.append(entry.index, &configuration)
                }
                Some(MembershipChange::Admit(member)) => {
                    self.configurations.append_admission(entry.index, member)
                }
                Some(MembershipChange::Settle) | None => {}
            }
        }
    }

    /// The members of every configuration that may count for quorums now: the newest, and others while a
    /// change has not settled.
    pub(super) fn counting(&self) -> Vec<&MemberSet> {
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

    /// Records a checkpoint. All checkpoints of the same index must be equal. Returns whether it is the first.
    pub(super) fn checkpoint(&mut self, host: Host, index: Index, hash: [u8; 32]) -> bool {
        let known = self.checkpoints.insert(index, hash);
        assert_eq!(
            known.unwrap_or(hash),
            hash,
            "the checkpoint of node {} at entry {index} is another one",
            host + 1
        );
        known.is_none()
    }
}
