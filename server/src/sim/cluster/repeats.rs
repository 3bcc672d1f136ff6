//! Repeated writes, and the checks of their results.
//!
//! Many attempts of writes in a session are copied. A copy travels through failovers, restarts, checkpoints
//! and truncations, and may reach any node long after its call has ended. Some calls **linger**: the client
//! has the result but does not tell the node yet, so the session keeps it. Meanwhile, copies are sent with
//! the same write, and with another one. Every answer must be the first result, or say that the session no
//! longer knows it.
//!
//! # Counters
//!
//! Some writes increment a counter, based on the value that their client has read, or with one step. At the end,
//! every counter that lasts must equal the sum of the increments that took effect: those answered as done, and
//! those with an unknown outcome that are committed.

use std::collections::BTreeMap;

use quorate_protocol::extension::WriteResult;
use quorate_protocol::response::{Outcome, Refusal};

use super::Cluster;
use super::answers::{Answer, Written};
use super::clients::{COPY, TRIES};
use super::deeds::Deed;
use super::oracle::{count_of, value_of};
use super::schedule::{Happening, Host, MILLISECOND, Moment, SECOND};
use super::trace::Happened;

/// The attempt number of a copy that writes something else.
pub(super) const OTHER_PAYLOAD: u64 = COPY + 1;

/// The results of the writes that increment counters.
#[derive(Default)]
pub(super) struct Counters(BTreeMap<u64, Counting>);

struct Counting {
    key: Vec<u8>,
    amount: u64,
    /// Whether the client was told that its increment took effect; `None` without an answer.
    told: Option<bool>,
}

impl Counters {
    pub(super) fn begins(&mut self, deed: &Deed) {
        if let Some(amount) = deed.counts() {
            self.0.insert(deed.number, Counting { key: deed.key.clone(), amount, told: None });
        }
    }

    pub(super) fn told(&mut self, deed: &Deed, result: WriteResult) {
        if let Some(counting) = self.0.get_mut(&deed.number) {
            counting.told = Some(matches!(result, WriteResult::Applied { .. } | WriteResult::Counted(_)));
        }
    }
}

impl Cluster {
    /// Sends a copy of a call, which arrives within `delay_max` at some node.
    pub(super) fn send_copy(&mut self, client: usize, deed: &Deed, delay_max: Moment) {
        self.repeated.insert(deed.number, deed.clone());
        self.send_aside(client, deed, deed.number * TRIES + COPY, delay_max);
    }

    fn send_aside(&mut self, client: usize, deed: &Deed, id: u64, delay_max: Moment) {
        let session = deed.slot.map(|slot| self.clients[client].sequences.stamp(slot));
        let message = deed.request(id, self.plan.clients.deadline_ms(), session).into();
        let to = match self.random.below(3) {
            0 => self.random.below(self.plan.members() as u64) as Host,
            _ => self.clients[client].leader,
        };
        let delay = self.plan.network.delay + self.random.below(delay_max + 1);
        self.schedule.after(delay, Happening::Request { client, to, message });
        self.counts.add(Happened::Copies);
    }

    /// Keeps the sequence number of a write in use although the client has the result. Meanwhile, sends
    /// copies of the write, which the nodes must not execute again.
    pub(super) fn linger(&mut self, client: usize, deed: &Deed) {
        let longest = self.random.of(&[50 * MILLISECOND, SECOND, 4 * SECOND]);
        for _ in 0..self.random.below(3) {
            self.send_copy(client, deed, longest);
        }
        if deed.is_marked() && self.random.below(3) == 0 {
            self.calls += 1;
            let other = deed.with_value(value_of(self.calls, 3));
            self.oracle.refused(self.calls);
            self.repeated.insert(deed.number, deed.clone());
            self.send_aside(client, &other, deed.number * TRIES + OTHER_PAYLOAD, longest);
        }
        self.schedule.after(longest, Happening::EndLinger { client, number: deed.number });
        self.lingering.insert(deed.number, deed.clone());
    }

    pub(super) fn end_linger(&mut self, client: usize, number: u64) {
        if let Some(slot) = self.lingering.remove(&number).and_then(|deed| deed.slot) {
            self.clients[client].sequences.end(slot);
        }
    }

    /// Checks the answer to a copy, for which no client waits.
    pub(super) fn copy_answered(&mut self, number: u64, is_other: bool, from: Host, answer: &Answer<'_>) {
        let deed = self.repeated.get(&number).cloned().expect("a copy of it was sent");
        let slot = deed.slot.expect("only writes of sessions are copied");
        if let Some(written) = answer.written() {
            assert!(!is_other, "number {slot:?} is answered although it is another write");
            self.check_written(&deed, written);
            return self.count_repeat(from, written);
        }
        let Answer::Released(outcome) = answer else { panic!("{answer:?} is no answer to a write") };
        match outcome {
            Outcome::Refused(Refusal::Session(error)) => {
                self.oracle.check_session_error(slot.session, slot.sequence, *error);
                self.counts.add(match is_other {
                    true => Happened::OtherPayloadsRefused,
                    false => Happened::CopiesRefused,
                });
            }
            // A new leader gives this answer if it does not know yet that the write was executed before. It
            // finds out when it applies the new entry.
            Outcome::Stored { receipt } => self.stored(deed.options, receipt),
            Outcome::Refused(_) | Outcome::Unknown { .. } => {}
            other => panic!("{other:?} is no answer to a write"),
        }
    }

    /// Counts an answer to a write that was done before.
    pub(super) fn count_repeat(&mut self, from: Host, written: Written<'_>) {
        self.counts.add(Happened::Repeats);
        if matches!(written.result, WriteResult::Counted(_)) {
            self.counts.add(Happened::RepeatedIncrements);
        }
        let index = written.receipt.index;
        let Some(life) = &self.members[from].life else { return };
        if life.term > self.oracle.term(index) {
            self.counts.add(Happened::RepeatsAfterFailover);
        }
        if life.log_first() > index {
            self.counts.add(Happened::RepeatsOfLogThatIsGone);
        }
    }

    /// Checks that every counter equals the sum of the successful increments.
    pub(super) fn check_counters(&mut self) {
        let last = self.oracle.last();
        let mut sums: BTreeMap<&[u8], u64> = BTreeMap::new();
        for (number, counting) in &self.counters.0 {
            // Without an answer, either outcome is correct.
            let has_counted = counting.told.unwrap_or_else(|| self.oracle.has_changed(*number));
            *sums.entry(&counting.key).or_default() += u64::from(has_counted) * counting.amount;
        }
        for (key, sum) in sums {
            let stands = self.oracle.keys.get(key, last).map_or(0, |record| count_of(record.value));
            assert_eq!(
                stands,
                sum,
                "{:?} does not stand where the answers say",
                String::from_utf8_lossy(key)
            );
        }
    }
}
