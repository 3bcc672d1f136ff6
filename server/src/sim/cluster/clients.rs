//! The clients, and what they do with their answers.
//!
//! A client has several calls under way, and does not wait for a call that is being retried. Most of its
//! writes are in its session. The code that applications use, `quorate_client::retry`, numbers and retries
//! them. Other writes are only retried if that is known to be harmless. A call without an answer stays open:
//! it may have taken effect, or may still do so. A call that was refused, and not tried elsewhere, must never
//! take effect. The module `repeats` handles copies of requests.

use std::collections::BTreeMap;

use quorate_client::retry::{Attempts, RetryDecision, RetryPolicy, Sequences, TryFailure, WriteId};
use quorate_client::{Appended, Error};
use quorate_protocol::extension::{self, WriteResult};
use quorate_protocol::request::{Acks, Consistency, Expected, Token};
use quorate_protocol::response::{Obstacle, Outcome, Receipt, Refusal, Response, SessionError};
use quorate_protocol::{Index, parse, parse_prefix};

use super::Cluster;
use super::answers::{Answer, Read, Written};
use super::changes::CHANGER;
use super::deeds::{Deed, OperationKind, Paging};
use super::machine::host_of;
use super::oracle::{count_of, value_of, value_of_count};
use super::plan::key;
use super::repeats::OTHER_PAYLOAD;
use super::schedule::{Happening, Host, MILLISECOND, Moment, SECOND};
use super::trace::{Happened, Line};
use crate::sim::effects::encoded;

/// The client number of the operator, who requests leadership transfers and admissions, and does not wait for
/// the answers.
pub(super) const OPERATOR: usize = 999;

/// A request's id is the number of its call, multiplied by this constant, plus the number of the attempt.
pub(super) const TRIES: u64 = 1000;

/// The attempt number that marks a copy of a request. The client does not wait for the answer to a copy. Real
/// attempts have lower numbers.
pub(super) const COPY: u64 = 998;

/// With this number of open calls, a client begins no new call until one of them has ended.
const CALLS_MAX: usize = 12;

/// A client.
#[derive(Default)]
pub(super) struct Client {
    /// The token of the newest state that the client has seen, and the replica that has answered the client's
    /// last session read.
    token: Token,
    read_from: Host,
    /// The replica that the client considers the leader.
    pub(super) leader: Host,
    /// For each key that the client has read or written: the key's revision at that time, and the count in
    /// its value if the key is a counter.
    revisions: BTreeMap<Vec<u8>, (Index, u64)>,
    pub(super) sequences: Sequences,
    /// The open calls, by their numbers.
    calls: BTreeMap<u64, Call>,
    /// The client is idle until this time.
    wakes: Moment,
}

/// A call under way.
struct Call {
    deed: Deed,
    attempts: Attempts,
    /// Number of attempts so far, and whether the client still waits for the answer to the last one.
    tries: u64,
    is_under_way: bool,
    node: Host,
    /// The index of the last committed entry when the first attempt began (`floor`), and when the last
    /// attempt began (`tried`).
    floor: Index,
    tried: Index,
    tried_at: Moment,
    /// When the first attempt began, and when the last one arrived at its node.
    began: Moment,
    arrived: Moment,
    /// The deadline, after which there is no further attempt.
    ends: Moment,
    /// Whether the client makes no other call until this one has ended.
    is_awaited: bool,
    /// Whether the call has left an ended session and waits for a new one.
    waits_for_session: bool,
    is_sent_again: bool,
}

impl Cluster {
    pub(super) fn add_clients(&mut self) {
        for client in 0..self.plan.clients.clients {
            self.clients.push(Client::default());
            for _ in 0..self.plan.sessions.in_flight {
                let begins = self.random.below(100 * MILLISECOND);
                self.schedule.after(begins, Happening::Client(client));
            }
        }
    }

    /// Lets a client make another call after a pause.
    fn go_on(&mut self, client: usize) {
        let mut pause = self.random.below(2 * self.plan.clients.pause + 1);
        if self.random.below(300) == 0 {
            // This pause is long enough for a session to expire, unless the plan keeps sessions for hours.
            self.clients[client].wakes = self.schedule.now + self.random.below(2 * SECOND);
        }
        pause += self.clients[client].wakes.saturating_sub(self.schedule.now);
        self.schedule.after(pause, Happening::Client(client));
    }

    pub(super) fn client_acts(&mut self, client: usize) {
        if self.is_quiet {
            return;
        }
        let deed = self.choose_deed(client);
        self.call(client, deed);
    }

    fn call(&mut self, client: usize, deed: Deed) {
        let (now, plan, floor) = (self.schedule.now, self.plan.clients, self.oracle.last());
        let is_patient = deed.slot.is_some() || matches!(deed.what, OperationKind::OpenSession);
        let tries = if is_patient { 1 + self.random.below(8) } else { 1 };
        let repeat = match (&deed.slot, deed.write()) {
            (Some(slot), _) => RetryPolicy::InSession(*slot),
            (None, Some(_)) => RetryPolicy::Never,
            (None, None) => RetryPolicy::Harmless,
        };
        if deed.slot.is_some() {
            self.counts.add(Happened::SessionWrites);
        }
        self.counters.begins(&deed);
        let number = deed.number;
        let call = Call {
            attempts: Attempts::new(repeat),
            tries: 0,
            is_under_way: false,
            node: 0,
            floor,
            tried: floor,
            tried_at: now,
            began: now,
            arrived: now,
            ends: now + tries * plan.deadline,
            is_awaited: !matches!(deed.what, OperationKind::OpenSession | OperationKind::CloseSession(_)),
            waits_for_session: false,
            is_sent_again: false,
            deed,
        };
        self.clients[client].calls.insert(number, call);
        self.try_call(client, number);
    }

    /// Sends a call. A call that only a leader can answer usually goes to the node that the client considers
    /// the leader. Other calls go to a random node.
    fn try_call(&mut self, client: usize, number: u64) {
        let (plan, members) = (self.plan.clients, self.plan.members() as u64);
        let goes_to_leader = self.random.below(10) > 0;
        let somebody = self.random.below(members) as Host;
        let (tried, now) = (self.oracle.last(), self.schedule.now);
        let Client { calls, leader, sequences, .. } = &mut self.clients[client];
        let Some(call) = calls.get_mut(&number) else { return };
        call.node = if call.deed.is_for_leader() && goes_to_leader { *leader } else { somebody };
        (call.tries, call.is_under_way) = (call.tries + 1, true);
        (call.tried, call.tried_at) = (tried, now);
        let stamp = call.deed.slot.map(|slot| sequences.stamp(slot));
        let id = number * TRIES + call.tries;
        let message = call.deed.request(id, plan.deadline_ms(), stamp).into();
        let (to, deed) = (call.node, call.deed.clone());
        let delay = self.plan.network.delay + self.random.below(MILLISECOND);
        self.schedule.after(delay, Happening::Request { client, to, message });
        let patience = plan.deadline + 50 * MILLISECOND;
        self.schedule.after(patience, Happening::GiveUp { client, request: id });
        if deed.slot.is_some() && self.random.below(100) < self.plan.sessions.copied_in_100 {
            self.send_copy(client, &deed, self.plan.sessions.copy_delay_max);
            // For the client, the copy is an attempt without an answer.
            self.count_sent_again(client, number);
            let calls = &mut self.clients[client].calls;
            let _ = calls.get_mut(&number).map(|call| call.attempts.failed(TryFailure::Late));
        }
    }

    fn choose_deed(&mut self, client: usize) -> Deed {
        self.calls += 1;
        let (number, plan) = (self.calls, self.plan.clients);
        let quorums = self.oracle.configurations.newest().quorums();
        let random = &mut self.random;
        let (mut key, other) = (plan.key(random), plan.key(random));
        let is_write = random.below(100) < plan.writes_in_100;
        let counter = format!("count {}", random.below(2)).into_bytes();
        let Client { token, revisions, .. } = &self.clients[client];
        let seen = |key: &[u8]| revisions.get(key).copied();
        let mut value = value_of(number, random.below(plan.value_bytes_max + 1) as usize);
        let what = match (is_write, random.below(14)) {
            (true, 0) => OperationKind::Delete,
            (true, 1) if other != key => OperationKind::Batch,
            (true, 2) => OperationKind::CompareAndSet(Expected::Absent),
            (true, 3..6) => match seen(&key) {
                Some((revision, _)) => OperationKind::CompareAndSet(Expected::Revision(revision)),
                None => OperationKind::Set,
            },
            (true, 10..14) => {
                let (expected, count) = match seen(&counter) {
                    Some((revision, count)) => (Expected::Revision(revision), count + 1),
                    None => (Expected::Absent, 1),
                };
                (key, value) = (counter, value_of_count(number, count));
                OperationKind::Count(expected)
            }
            (true, _) => OperationKind::Set,
            (false, 0) => OperationKind::Scan(Consistency::Linearizable, Paging::ALL),
            (false, 1) => OperationKind::Scan(Consistency::Local, Paging::ALL),
            (false, 2) => OperationKind::Get(Consistency::Local),
            (false, 3..8) => OperationKind::Get(Consistency::Session(*token)),
            (false, 8) => OperationKind::Scan(Consistency::Session(*token), Paging::ALL),
            (false, 10..14) => {
                key = counter;
                OperationKind::Get(Consistency::Linearizable)
            }
            (false, _) => OperationKind::Get(Consistency::Linearizable),
        };
        let mut deed = Deed { key, other, value, ..Deed::new(number, what) };
        self.extend(&mut deed);
        let is_conditional = deed.write().is_some_and(|write| write.is_conditional());
        deed.options = super::copies::choose(is_conditional, quorums, &mut self.random);
        let is_in_session =
            deed.write().is_some() && self.random.below(100) < self.plan.sessions.writes_in_100;
        // A counter's write must be in a session. Outside of a session, a client without an answer would have
        // to guess whether the counter has changed.
        let counts = matches!(deed.what, OperationKind::Count(_));
        if is_in_session || counts {
            deed.slot = self.slot(client);
            if deed.slot.is_none() && counts {
                (deed.what, deed.is_extension) = (OperationKind::Get(Consistency::Linearizable), false);
            }
        }
        deed
    }

    /// Takes the next sequence number of a client's session. `None` if the client has no session, or too many
    /// open calls in it. The client then opens a new session.
    fn slot(&mut self, client: usize) -> Option<WriteId> {
        if self.random.below(self.plan.sessions.length) == 0 {
            self.leave_session(client);
        }
        if let Ok(slot) = self.clients[client].sequences.begin() {
            return Some(slot);
        }
        let is_opening = |call: &Call| call.deed.what == OperationKind::OpenSession;
        if !self.clients[client].calls.values().any(is_opening) {
            self.call_beside(client, OperationKind::OpenSession);
        }
        None
    }

    /// Lets a client close or forget its session. Calls under way may continue in it.
    fn leave_session(&mut self, client: usize) {
        let Some(session) = self.clients[client].sequences.session() else { return };
        self.clients[client].sequences.expired(session);
        if self.random.below(2) == 0 {
            self.call_beside(client, OperationKind::CloseSession(session));
        }
    }

    /// Makes a call in addition to the others.
    fn call_beside(&mut self, client: usize, what: OperationKind) {
        self.calls += 1;
        self.call(client, Deed::new(self.calls, what));
    }

    /// Tries a call again, if its deadline allows it.
    pub(super) fn try_again(&mut self, client: usize, number: u64) {
        let Some(call) = self.clients[client].calls.get(&number) else { return };
        if self.is_quiet || self.schedule.now >= call.ends || call.tries >= COPY - 1 {
            let error = call.attempts.out_of_time();
            return self.ended(client, number, Some(&error));
        }
        if call.waits_for_session && !self.moves(client, number) {
            return self.again_later(client, number);
        }
        self.try_call(client, number);
    }

    /// Moves a call from an ended session to the client's new session, if there is one yet. This is safe,
    /// because the call had no effect in the ended session.
    fn moves(&mut self, client: usize, number: u64) -> bool {
        let slot = self.slot(client);
        let Some(call) = self.clients[client].calls.get_mut(&number) else { return false };
        call.waits_for_session = slot.is_none();
        if let Some(slot) = slot {
            call.deed.slot = Some(slot);
            call.attempts.set_write_id(slot);
        }
        slot.is_some()
    }

    /// Retries a call later, while the client continues with another one.
    fn again_later(&mut self, client: usize, number: u64) {
        let pause = MILLISECOND + self.random.below(80 * MILLISECOND);
        self.schedule.after(pause, Happening::Again { client, number });
        let calls = &mut self.clients[client].calls;
        let may_go_on = calls.len() < CALLS_MAX;
        let Some(call) = calls.get_mut(&number).filter(|call| call.is_awaited && may_go_on) else { return };
        call.is_awaited = false;
        self.go_on(client);
    }

    /// Gives up waiting for the answer to an attempt.
    pub(super) fn give_up(&mut self, client: usize, request: u64, failed: TryFailure) {
        let members = self.plan.members() as u64;
        let number = request / TRIES;
        let Client { calls, leader, .. } = &mut self.clients[client];
        let Some(call) = calls.get(&number).filter(|call| call.waits_for(request)) else { return };
        // In half of the cases, the client now takes a random node for the leader.
        if self.random.below(2) == 0 {
            *leader = self.random.below(members) as Host;
        }
        if call.deed.slot.is_some() && matches!(failed, TryFailure::Late) {
            self.count_sent_again(client, number);
        }
        self.failed(client, number, failed);
    }

    /// Counts the calls that are sent again although they may have taken effect. A call that is sent several
    /// times more is counted only the first time.
    fn count_sent_again(&mut self, client: usize, number: u64) {
        let Some(call) = self.clients[client].calls.get_mut(&number) else { return };
        if !std::mem::replace(&mut call.is_sent_again, true) {
            self.counts.add(Happened::SentAgain);
        }
    }

    /// Handles an attempt without a result.
    fn failed(&mut self, client: usize, number: u64, failed: TryFailure) {
        let Some(call) = self.clients[client].calls.get_mut(&number) else { return };
        if call.deed.consistency().is_some() {
            return self.ended(client, number, None);
        }
        call.is_under_way = false; // A later answer to this attempt is ignored.
        match call.attempts.failed(failed) {
            RetryDecision::Fail(error) => self.ended(client, number, Some(&error)),
            RetryDecision::Retry => self.again_later(client, number),
            RetryDecision::RetryInNewSession => {
                self.counts.add(Happened::CallsMoved);
                self.moves(client, number);
                self.again_later(client, number);
            }
        }
    }

    /// Ends a call without a result.
    fn ended(&mut self, client: usize, number: u64, error: Option<&Error>) {
        let Client { calls, sequences, .. } = &mut self.clients[client];
        let Some(Call { deed, is_awaited, .. }) = calls.remove(&number) else { return };
        if let Some(slot) = deed.slot {
            sequences.end(slot);
        }
        match error {
            Some(Error::OutcomeUnknown(_)) => {
                self.clients[client].knows(&deed.key, None);
                if deed.write().is_some() {
                    self.counts.add(Happened::UnknownOutcomes);
                }
            }
            // `quorate_client::retry`, the code that applications use, has decided that this write had no
            // effect. So the write must never take effect later.
            Some(_) if deed.is_marked() => self.oracle.refused(deed.number),
            _ => {}
        }
        if is_awaited {
            self.go_on(client);
        }
    }

    /// Breaks the connections of all clients to a node.
    pub(super) fn break_clients(&mut self, node: Host) {
        for client in 0..self.clients.len() {
            let calls = self.clients[client].calls.values();
            let broken = calls.filter(|call| call.node == node && call.is_under_way).map(Call::id);
            let broken: Vec<_> = broken.collect();
            for request in broken {
                let delay = self.random.below(5 * MILLISECOND);
                self.schedule.after(delay, Happening::GiveUp { client, request });
            }
        }
    }

    pub(super) fn answered(&mut self, client: usize, from: Host, message: &[u8]) {
        match client {
            OPERATOR => return,
            CHANGER => return self.change_answered(from, message),
            _ => {}
        }
        let (id, answer) = Answer::parse(message);
        if matches!(&answer, Answer::Released(outcome) if !outcome.is_last()) {
            return; // The answer was checked when the node sent it, and more answers follow.
        }
        let (number, a_try) = (id / TRIES, id % TRIES);
        if a_try >= COPY {
            return self.copy_answered(number, a_try == OTHER_PAYLOAD, from, &answer);
        }
        let call = self.clients[client].calls.get(&number).filter(|call| call.waits_for(id));
        let Some(&Call { ref deed, floor, tried, tried_at, began, arrived, .. }) = call else { return };
        let deed = deed.clone();
        let has_its_form = matches!(answer, Answer::Extension(_)) == deed.is_extension;
        if let Some(written @ Written { receipt, result, .. }) = answer.written().filter(|_| has_its_form) {
            assert!(receipt.index > floor, "entry {} was committed before it was asked for", receipt.index);
            if let Some(write) = deed.write() {
                self.check_conditions(began, receipt.index, &write, result);
            }
            self.check_written(&deed, written);
            self.check_wish(deed.options, tried_at, from, &receipt);
            if receipt.index <= tried {
                self.count_repeat(from, written);
            }
            return self.written(client, number, &receipt, result);
        }
        if let Some(read) = answer.read(&deed).filter(|_| has_its_form) {
            self.has_read(client, &deed, floor, from, read.token);
            if deed.is_for_leader() {
                let covers = self.covered(&deed, &read);
                self.check_linearizable((began, arrived), (from, read.token.index), &covers, &read.items);
            }
            self.check_read(&deed, &read);
            if let OperationKind::Get(_) = deed.what {
                let seen = read.items.first().map(|its| (its.record.revision, count_of(its.record.value)));
                self.clients[client].knows(&deed.key, seen);
            }
            return self.ended(client, number, None);
        }
        let Answer::Released(outcome) = &answer else { panic!("{answer:?} is no answer to what was asked") };
        match outcome {
            Outcome::Stored { receipt } => {
                self.stored(deed.options, receipt);
                self.ended(client, number, None);
            }
            Outcome::Unknown { index, copies } => {
                let appended = Appended { index: *index, copies: *copies };
                if deed.slot.is_some() {
                    self.count_sent_again(client, number);
                }
                self.failed(client, number, TryFailure::Uncommitted(appended));
            }
            Outcome::Refused(refusal) => self.was_refused(client, &deed, refusal),
            other => panic!("{other:?} is no answer to what was asked"),
        }
    }

    /// The keys that a read shows if they are there.
    fn covered(&self, deed: &Deed, read: &Read<'_>) -> Vec<Vec<u8>> {
        match deed.what {
            OperationKind::Scan(..) if !read.more => (0..self.plan.clients.keys).map(key).collect(),
            _ => deed.keys().into_iter().map(Vec::from).collect(),
        }
    }

    /// Ends a call with its result.
    fn written(&mut self, client: usize, number: u64, receipt: &Receipt, result: WriteResult) {
        let (Receipt { term, index, .. }, lingers) = (*receipt, self.random.below(4) == 0);
        let Client { calls, sequences, .. } = &mut self.clients[client];
        let Some(Call { deed, tried, tried_at, is_awaited, .. }) = calls.remove(&number) else { return };
        match (deed.what, result) {
            (OperationKind::OpenSession, _) => sequences.opened(index),
            (OperationKind::Count(_), WriteResult::Applied { .. }) => {
                self.clients[client].knows(&deed.key, Some((index, count_of(&deed.value))));
            }
            (OperationKind::Count(_), WriteResult::ConditionFailed { .. }) => {
                self.clients[client].knows(&deed.key, None);
            }
            _ => {}
        }
        self.clients[client].saw(Token { term, index });
        if deed.write().is_some() {
            self.counts.add(Happened::Writes);
        }
        self.counters.told(&deed, result);
        let is_new = tried_at >= self.healed_at && index > tried;
        if is_new && self.written_since_healed.is_none() {
            self.written_since_healed = Some(index);
        }
        match deed.slot {
            Some(_) if lingers => self.linger(client, &deed),
            Some(slot) => drop(self.clients[client].sequences.end(slot)),
            None => {}
        }
        if is_awaited {
            self.go_on(client);
        }
    }

    fn has_read(&mut self, client: usize, deed: &Deed, floor: Index, from: Host, token: Token) {
        let consistency = deed.consistency().expect("what was written is not answered as a read");
        self.oracle.check_token(token);
        match consistency {
            Consistency::Linearizable => assert!(
                token.index >= floor,
                "a read saw the entries up to {}, but {floor} were committed when it was asked for",
                token.index,
            ),
            Consistency::Session(seen) => {
                assert!(
                    token.index >= seen.index,
                    "a read saw the entries up to {}, but its session {}",
                    token.index,
                    seen.index
                );
                self.counts.add(Happened::SessionReads);
                if std::mem::replace(&mut self.clients[client].read_from, from) != from {
                    self.counts.add(Happened::SessionReadsElsewhere);
                }
            }
            Consistency::Local => {}
        }
        self.counts.add(Happened::Reads);
        self.clients[client].saw(token);
    }

    fn was_refused(&mut self, client: usize, deed: &Deed, refusal: &Refusal) {
        let members = self.plan.members() as u64;
        let has_copies = matches!(deed.options.acks, Acks::Copies(_));
        match refusal {
            // This number of copies is impossible with the present members, or with those that a leader was
            // about to append to its log.
            Refusal::BadRequest(_) if has_copies && self.plan.changes.is_some() => {}
            Refusal::NotLeader { leader: Some(hint) } => self.clients[client].leader = host_of(hint.node),
            Refusal::TokenLost => panic!("what client {client} has seen is lost"),
            // A leader knows of an upgrade only when that node has connected again.
            Refusal::Unsupported(_) if deed.is_extension && self.older.has_run => {
                self.counts.add(Happened::RefusedForOlder);
            }
            Refusal::BadRequest(_) | Refusal::Unsupported(_) | Refusal::BadFrame(_) => {
                panic!("a good request is refused: {refusal}");
            }
            Refusal::Session(error) => self.session_refused(client, deed, *error),
            Refusal::Blocked(Obstacle::MemoryFull) => self.counts.add(Happened::FullMemory),
            Refusal::Behind { .. } => self.counts.add(Happened::Behind),
            _ => self.clients[client].leader = self.random.below(members) as Host,
        }
        self.counts.add(Happened::Refusals);
        self.failed(client, deed.number, TryFailure::Refused(refusal.clone()));
    }

    /// Checks the refusal of a call in a session. Only an ended session may refuse it.
    fn session_refused(&mut self, client: usize, deed: &Deed, error: SessionError) {
        let Some(slot) = deed.slot else { panic!("{error}, but no session was named") };
        assert_eq!(error, SessionError::Expired, "call {} goes on in {slot:?}", deed.number);
        self.oracle.check_session_error(slot.session, slot.sequence, error);
        self.clients[client].sequences.expired(slot.session);
        self.counts.add(Happened::ExpiredWrites);
    }

    pub(super) fn request_arrives(&mut self, client: usize, to: Host, message: std::rc::Rc<[u8]>) {
        let request = parse_prefix::<u64>(&message).expect("a request begins with its id");
        let Some(life) = &mut self.members[to].life else {
            // A node that is down refuses the connection.
            if ![OPERATOR, CHANGER].contains(&client) {
                self.schedule.after(MILLISECOND, Happening::Unsent { client, request });
            }
            return;
        };
        if life.is_older() && parse::<extension::Request<'_>>(&message).is_ok() {
            let outcome = Outcome::Refused(Refusal::Unsupported("this release does not know that".into()));
            let message = encoded(&Response { id: request, outcome }).into();
            return self.schedule.after(MILLISECOND, Happening::Response { client, from: to, message });
        }
        let call = self.clients.get_mut(client).and_then(|its| its.calls.get_mut(&(request / TRIES)));
        if let Some(call) = call.filter(|call| call.waits_for(request)) {
            call.arrived = self.schedule.now;
        }
        let arrived = super::machine::Arrived::Request { client: client as u64, message: message.clone() };
        life.inbox.push_back(arrived);
        self.trace.note(self.schedule.now, Line::Asked { client, to, message });
        self.want_iteration(to);
    }
}

impl Call {
    /// The request id of the last attempt.
    fn id(&self) -> u64 {
        self.deed.number * TRIES + self.tries
    }

    fn waits_for(&self, id: u64) -> bool {
        self.is_under_way && self.id() == id
    }
}

impl Client {
    /// Records what the client has read or written: the key's revision, and the count in its value if the key
    /// is a counter.
    fn knows(&mut self, key: &[u8], seen: Option<(Index, u64)>) {
        self.revisions.remove(key);
        self.revisions.extend(seen.map(|seen| (key.to_vec(), seen)));
    }

    fn saw(&mut self, token: Token) {
        if token.index > self.token.index {
            self.token = token;
        }
    }
}
