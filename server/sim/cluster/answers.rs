//! Compares each answer of a node with the committed entries and the model, when the node sends it.

use quorate_protocol::entry::{Entry, Payload};
use quorate_protocol::extension::{self, Item, Record, Write, WriteResult};
use quorate_protocol::parse;
use quorate_protocol::request::{Acks, Consistency, SessionSequence, Token, WriteOptions};
use quorate_protocol::response::{Obstacle, Outcome, Receipt, Refusal, SessionError, Versioned};

use super::counts::Happened;
use super::oracle::EntryResult;
use super::plan::key;
use super::requests::{Asked, Query, Question, is_in};
use super::{Cluster, host_of};
use crate::node::ClientId;
use crate::sim::world::answer::Answer;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{count, count_if};
use crate::sim::world::text::{Text, shown_items, shown_payload};

/// The result of a committed write.
#[derive(Clone, Copy)]
pub(super) struct Written<'a> {
    pub(super) receipt: Receipt,
    result: WriteResult,
    found: Option<&'a [u8]>,
}

/// The result of a read.
struct Read<'a> {
    token: Token,
    /// The keys that are there.
    items: Vec<Item<'a>>,
    more: bool,
}

impl<'a> Answer<'a> {
    pub(super) fn written(&self) -> Option<Written<'a>> {
        match *self {
            Self::Released(Outcome::Written { receipt, result }) => {
                Some(Written { receipt, result: result.into(), found: None })
            }
            Self::Extension(extension::Outcome::Written { receipt, result, found }) => {
                Some(Written { receipt, result, found })
            }
            _ => None,
        }
    }

    fn read(&self, query: &Query<'a>) -> Read<'a> {
        let plain = |key, Versioned { revision, value }| Item::plain(key, revision, value);
        let (token, items, more) = match (self, query) {
            (Self::Released(Outcome::Value { token, value }), Query::Keys { keys, .. }) => {
                (token, value.iter().map(|value| plain(keys[0], *value)).collect(), false)
            }
            (Self::Released(Outcome::Page { token, items, more }), Query::Range { .. }) => {
                (token, items.iter().map(|item| plain(item.key, item.versioned)).collect(), *more)
            }
            (
                Self::Extension(extension::Outcome::Records { token, records, .. }),
                Query::Keys { keys, .. },
            ) => {
                assert_eq!(records.len(), keys.len(), "the number of records");
                let items = keys
                    .iter()
                    .zip(records)
                    .filter_map(|(key, record)| Some(Item { key, record: (*record)? }));
                (token, items.collect(), false)
            }
            (Self::Extension(extension::Outcome::Page { token, items, more, .. }), Query::Range { .. }) => {
                (token, items.clone(), *more)
            }
            _ => panic!("{self:?} is no answer to this read"),
        };
        Read { token: *token, items, more }
    }
}

impl Cluster {
    pub(super) fn check_answer(&mut self, host: Host, client: ClientId, message: &[u8]) {
        let (id, answer) = Answer::parse(message);
        let mut asked =
            self.asked.remove(&(client, id)).unwrap_or_else(|| panic!("nobody has asked for {answer:?}"));
        self.check_copies(&answer);
        self.check_time_of_answer(host, &answer);
        let request = asked.message.clone();
        let is_write = |question: &Question<'_>| !matches!(question, Question::Read(..));
        match (Question::parse(&request), &answer) {
            (Question::Cancel(_) | Question::Other, _) => {}
            (Question::Configure, _) => self.change_answered(host, client, message),
            (Question::Watch(range, after), _) => self.check_watch(&mut asked, range, after, &answer),
            (question, Answer::Released(Outcome::Refused(refusal))) => self.check_refusal(&question, refusal),
            (question, Answer::Released(Outcome::Unknown { .. } | Outcome::Progress { .. }))
                if is_write(&question) => {}
            (Question::Write(options, _), Answer::Released(Outcome::Stored { receipt })) => {
                self.stored(options, receipt)
            }
            _ if matches!(answer, Answer::Extension(_)) != asked.is_extension => {
                panic!("{answer:?} has the wrong form")
            }
            (Question::Read(consistency, query), _) => {
                let read = answer.read(&query);
                self.check_freshness(host, &asked, consistency, &query, &read);
                self.check_read(&asked, &query, &read);
            }
            (question, _) => {
                let written =
                    answer.written().unwrap_or_else(|| panic!("{answer:?} is no answer to a write"));
                self.check_entry(&question, written);
                match &question {
                    Question::Write(options, write) => {
                        self.check_write(host, &asked, *options, write, written)
                    }
                    _ => assert!(
                        written.receipt.index > asked.floor,
                        "a session has an entry from before its request"
                    ),
                }
            }
        }
        if !answer.is_last() {
            self.asked.insert((client, id), asked);
        }
    }

    /// An acknowledged write must be committed at the index in its receipt, with the effect in its result.
    fn check_entry(&self, question: &Question<'_>, Written { receipt, result, .. }: Written<'_>) {
        let index = receipt.index;
        let entry = self.oracle.committed(index);
        let entry = entry.unwrap_or_else(|| panic!("entry {index} is acknowledged, but not committed"));
        let parsed = Entry::parse(&entry.bytes).unwrap();
        let number = |at: Option<SessionSequence>| at.map(|at| (at.session, at.sequence));
        let is_asked = match (question, parsed.any_write(), parsed.payload()) {
            (Question::Write(options, write), Some((_, session, logged)), _) => {
                number(session) == number(options.session) && parse::<Write<'_>>(logged).unwrap() == *write
            }
            (Question::OpenSession, _, Ok(Payload::OpenSession)) => true,
            (Question::CloseSession(session), _, Ok(Payload::EndSessions(ended))) => {
                ended.iter().map(|ended| ended.session).eq([*session])
            }
            _ => false,
        };
        assert!(is_asked, "entry {index} is acknowledged, but is another write: {}", shown_payload(&parsed));
        assert_eq!(receipt.term, entry.term, "the term of the receipt of entry {index}");
        assert_eq!(EntryResult::Written(result), entry.result, "what entry {index} did");
        for holder in receipt.holders.iter() {
            let held = self.machines[host_of(holder)].has_ever_held(index, self.oracle.mark(index));
            assert!(held, "node {holder} is said to hold entry {index}");
        }
    }

    fn check_write(
        &mut self,
        host: Host,
        asked: &Asked,
        options: WriteOptions,
        write: &Write<'_>,
        written: Written<'_>,
    ) {
        let Written { receipt, result, found } = written;
        let index = receipt.index;
        count_if(options.session.is_some(), Happened::SessionWrites);
        self.check_increment(write, index, result);
        self.check_wish(options, (asked.arrived, asked.timeout), host, &receipt);
        if let Some(found) = found {
            let WriteResult::ConditionFailed { step, .. } = result else { panic!("{result:?} has a value") };
            let wanted =
                write.steps().nth(step as usize).and_then(|step| self.oracle.keys.get(step.key, index));
            assert_eq!(
                Some(Text(found)),
                wanted.map(|record| Text(record.value)),
                "what entry {index} found"
            );
            count(Happened::ValuesFoundByConditions);
        }
        if index > asked.floor {
            return self.check_conditions(asked.arrived, index, write, result);
        }
        assert!(options.session.is_some(), "entry {index} was committed before it was asked for");
        count(Happened::Repeats);
        count_if(matches!(result, WriteResult::Counted(_)), Happened::RepeatedIncrements);
        count_if(self.machines[host].model.term > receipt.term, Happened::RepeatsAfterFailover);
        count_if(self.life(host).process.log.reader().first() > index, Happened::RepeatsOfLogThatIsGone);
    }

    fn check_freshness(
        &mut self,
        host: Host,
        asked: &Asked,
        consistency: Consistency,
        query: &Query<'_>,
        read: &Read<'_>,
    ) {
        let index = read.token.index;
        self.oracle.check_token(read.token);
        match consistency {
            Consistency::Linearizable | Consistency::LinearizableAtMember => {
                let floor = asked.floor;
                assert!(
                    index >= floor,
                    "a read saw the entries up to {index}, but {floor} were committed when it arrived"
                );
                let covered: Vec<Vec<u8>> = match query {
                    Query::Keys { keys, .. } => keys.iter().map(|key| key.to_vec()).collect(),
                    Query::Range { range, .. } => (0..self.workload.clients.keys)
                        .map(key)
                        .filter(|key| !read.more && is_in(range, key))
                        .collect(),
                };
                self.check_linearizable(asked.arrived, (host, index), &covered, &read.items);
                self.count_read_at_member(host, read);
            }
            Consistency::Session(seen) => {
                assert!(
                    index >= seen.index,
                    "a read saw the entries up to {index}, but its session {}",
                    seen.index
                );
                count(Happened::SessionReads);
            }
            Consistency::Local => {}
        }
    }

    /// Counts a linearizable read if another node than the leader has answered it (R46).
    fn count_read_at_member(&self, host: Host, read: &Read<'_>) {
        let Some(replica) = self.machines[host].replica().filter(|replica| !replica.is_leader()) else {
            return;
        };
        count(if replica.is_voting() { Happened::ReadsAtFollowers } else { Happened::ReadsAtLearners });
        count_if(!replica.members().is_settled(replica.commit()), Happened::ReadsAtMembersDuringChanges);
        let may_expire = read.items.iter().any(|item| item.record.deadline.is_some());
        count_if(may_expire, Happened::ReadsAtMembersOfExpiringKeys);
    }

    /// The result of a read must be what the keys held after the entry that its token names.
    fn check_read(&self, asked: &Asked, query: &Query<'_>, read: &Read<'_>) {
        let index = read.token.index;
        let (mut wanted, more) = self.oracle.read(query, index);
        if !asked.is_extension {
            wanted
                .iter_mut()
                .for_each(|item| item.record = Record::plain(item.record.revision, item.record.value));
        }
        assert!(
            (&read.items, read.more) == (&wanted, more),
            "a read that saw the entries up to {index} has [{}] and more: {}, not [{}] and {more}",
            shown_items(&read.items),
            read.more,
            shown_items(&wanted)
        );
        count_if(matches!(query, Query::Keys { keys, .. } if keys.len() > 1), Happened::ReadsOfMany);
        count_if(matches!(query, Query::Keys { values: false, .. }), Happened::ReadsWithoutValues);
        count_if(matches!(query, Query::Range { reverse: true, .. }), Happened::ReverseScans);
    }

    fn check_refusal(&self, question: &Question<'_>, refusal: &Refusal) {
        let options =
            if let Question::Write(options, _) = question { *options } else { WriteOptions::default() };
        match refusal {
            // This number of copies is impossible with the present members, or with those that a leader was about to
            // append to its log.
            Refusal::BadRequest(_)
                if matches!(options.acks, Acks::Copies(_)) && self.workload.changes.is_some() => {}
            Refusal::BadRequest(_) | Refusal::Unsupported(_) | Refusal::BadFrame(_) | Refusal::TokenLost => {
                panic!("a good request is refused: {refusal}");
            }
            Refusal::Session(error) => {
                let at = options.session.unwrap_or_else(|| panic!("{error}, but no session was named"));
                self.oracle.check_session_error(at.session, at.sequence, *error);
                count(match error {
                    SessionError::Expired => Happened::ExpiredWrites,
                    SessionError::SequencePassed => Happened::SequencesPassed,
                    _ => Happened::SequencesReused,
                });
            }
            Refusal::Blocked(Obstacle::MemoryFull) => count(Happened::FullMemory),
            Refusal::Behind { .. } => count(Happened::Behind),
            _ => {}
        }
    }
}
