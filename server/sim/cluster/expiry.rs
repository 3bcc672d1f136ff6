//! Checks what expiry promises (R32). Agreement with the model is not enough for that: the model applies the
//! entries that there are, whatever times they have, and does not miss one that no leader has appended.
//!
//! - The time in an entry or an answer is the one that its node goes by (`clocks`).
//! - A linearizable read shows no key that was due when the read arrived. At a follower, that holds by its own
//!   time and by its leader's.
//! - A version of a key that a client has found gone never comes back.
//! - No key expires early, and a healed cluster leaves no expired key.

use std::collections::BTreeMap;

use quorate_protocol::entry::Entry;
use quorate_protocol::extension::{
    Action, Change, Condition, Event, Expiry, Item, Outcome, Step, Timestamp, Write, WriteResult,
};
use quorate_protocol::{Index, parse};

use super::counts::Happened;
use super::healing::wait;
use super::oracle::time_of;
use super::{Cluster, cluster};
use crate::sim::keys::has_passed;
use crate::sim::world::answer::Answer;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{Moment, count, now, seconds};
use crate::sim::world::text::Text;

/// For each key: the moments at which a client has learnt that all its revisions below some index are gone. Both
/// numbers ascend.
#[derive(Default)]
pub(super) struct Gone(BTreeMap<Vec<u8>, Vec<(Moment, Index)>>);

/// The expiries that a watcher knows from an unbroken series of changes.
#[derive(Default)]
pub(super) struct WatchedExpiries(BTreeMap<Vec<u8>, Option<Timestamp>>);

impl Cluster {
    /// Checks the time in an entry that a leader has just given to its log. A write has the time of this iteration. An
    /// entry for a read may be from the end of the last iteration, and have the earlier time at which the read was
    /// confirmed. But it must not have a later time, from before the clock jumped back.
    pub(super) fn check_time_of_entry(&self, host: Host, entry: &Entry<'_>) {
        let Some(time) = time_of(entry) else { return };
        let (clock, now) = (&self.machines[host].clock, now());
        let last: Vec<_> = clock.used_since(clock.iteration_before(now)).collect();
        let is_right = match entry.any_write() {
            Some(_) => clock.used_since(now).any(|shown| shown == time),
            None => last.iter().any(|last| time <= *last) && clock.used_since(0).any(|shown| shown == time),
        };
        assert!(
            is_right,
            "entry {} has the time {time}, but its leader's clock showed {last:?}",
            entry.index
        );
    }

    /// Checks the time in an answer, when the answer is sent.
    pub(super) fn check_time_of_answer(&self, host: Host, answer: &Answer<'_>) {
        if let Answer::Extension(Outcome::Records { now: told, .. } | Outcome::Page { now: told, .. }) =
            answer
        {
            let mut times = self.machines[host].clock.used_since(now());
            assert!(times.any(|time| time == *told), "{told} is not the time of node {}", host + 1);
        }
    }

    /// Checks what a linearizable read has `found` of the keys that it `covers`, after the entry
    /// `index`. It `arrived` at the node `from`.
    pub(super) fn check_linearizable(
        &mut self,
        arrived: Moment,
        (from, index): (Host, Index),
        covers: &[Vec<u8>],
        found: &[Item<'_>],
    ) {
        let time = self.time_of_read(arrived, from);
        for Item { key, record } in found {
            // The older form of an answer has no expiries.
            let deadline = record.deadline.or_else(|| self.oracle.keys.get(key, record.revision)?.deadline);
            assert!(
                !has_passed(deadline, time),
                "a read that arrived at {time} shows {:?}, whose deadline is {deadline:?}",
                Text(key)
            );
            self.has_seen(arrived, key, record.revision);
        }
        let before = self.oracle.last_at(arrived);
        for key in covers.iter().filter(|key| found.iter().all(|item| item.key != *key)) {
            self.has_gone(key, index + 1);
            if self.oracle.keys.get(key, before).is_some_and(|record| has_passed(record.deadline, time)) {
                count(Happened::ReadsOfDueKeys);
            }
        }
    }

    /// The time by which a linearizable read must show no due key. A clock that has jumped back since the read
    /// `arrived` counts with its lowest time. Of the leaders that have answered a follower since, any may have served
    /// the read.
    fn time_of_read(&self, arrived: Moment, host: Host) -> Timestamp {
        let time_of = |host: Host| self.machines[host].clock.used_since(arrived).min();
        let own = time_of(host).expect("it has answered in a turn");
        if self.machines[host].replica().is_some_and(|replica| replica.is_leader()) {
            return own;
        }
        let answers = self.read_indexes.iter().filter(|((to, _), sent)| *to == host && **sent >= arrived);
        let of_leader = answers.filter_map(|((_, leader), _)| time_of(*leader)).min();
        of_leader.map_or(own, |time| time.max(own))
    }

    /// Checks what the conditions of a write that `began` have found in entry `index`.
    pub(super) fn check_conditions(
        &mut self,
        began: Moment,
        index: Index,
        write: &Write<'_>,
        result: WriteResult,
    ) {
        for (at, Step { key, condition, .. }) in (0..).zip(write.steps()) {
            let found = match (result, condition) {
                (WriteResult::ConditionFailed { step, .. }, _) if step < at => break,
                (WriteResult::ConditionFailed { step, revision }, _) if step == at => revision,
                (_, Some(Condition::Revision(revision))) => Some(revision),
                (_, Some(Condition::Absent)) => None,
                _ => continue,
            };
            match found {
                Some(revision) => self.has_seen(began, key, revision),
                None => self.has_gone(key, index),
            }
        }
    }

    fn has_seen(&mut self, began: Moment, key: &[u8], revision: Index) {
        let known = self.gone.0.get(key).map_or(&[][..], |known| known);
        if let Some((when, below)) = known[..known.partition_point(|(when, _)| *when < began)].last() {
            assert!(
                revision >= *below,
                "revision {revision} of {:?} is back, although it was found gone after {:.6} s",
                Text(key),
                seconds(*when)
            );
        }
        self.has_gone(key, revision);
    }

    fn has_gone(&mut self, key: &[u8], below: Index) {
        if self.gone.0.get(key).and_then(|known| known.last()).is_none_or(|(_, known)| *known < below) {
            self.gone.0.entry(key.to_vec()).or_default().push((now(), below));
        }
    }

    /// Checks that a watcher is told of no expiry before the time that it was told.
    pub(super) fn check_watched(
        &self,
        WatchedExpiries(expiries): &mut WatchedExpiries,
        Change { index, key, event }: Change<'_>,
    ) {
        let deadline = match event {
            Event::Set { deadline, .. } => expiries.insert(key.to_vec(), deadline),
            _ => expiries.remove(key),
        };
        let (Event::Expired, Some(deadline)) = (event, deadline) else { return };
        count(Happened::WatchedExpiries);
        let entry = Entry::parse(&self.oracle.committed(index).expect("its token is checked").bytes).unwrap();
        let time = time_of(&entry).unwrap_or(0);
        let sets_passed = |step: Step<'_>| match step.action {
            Action::Put { expiry: Expiry::At(at), .. } | Action::Retime(Expiry::At(at)) => {
                step.key == key && at < time
            }
            _ => false,
        };
        let write = entry.any_write().map(|(.., bytes)| parse::<Write<'_>>(bytes).unwrap());
        assert!(
            has_passed(deadline, time) || write.is_some_and(|write| write.steps().any(sets_passed)),
            "{:?} expires with entry {index} at {time}, but its deadline is {deadline:?}",
            Text(key)
        );
    }

    /// Whether no key is left that was due at `time`.
    pub(super) fn is_swept(&self, time: Timestamp) -> bool {
        self.oracle.keys.items(self.oracle.last()).all(|item| !has_passed(item.record.deadline, time))
    }

    /// Counts an event if a key has an expiry after the entry `index`.
    pub(super) fn count_if_expiring(&mut self, index: Index, what: Happened) {
        if self.oracle.keys.items(index).any(|item| item.record.deadline.is_some()) {
            count(what);
        }
    }

    /// Counts what an entry has done that has just been committed.
    pub(super) fn count_expiries(&mut self, entry: &Entry<'_>) {
        let is_write = entry.any_write().is_some();
        if is_write && entry.is_extension() {
            count(Happened::TimedWrites);
        }
        let changes = self.oracle.keys.changes(entry.index - 1, entry.index);
        for _ in changes.filter(|change| change.event == Event::Expired) {
            count(if is_write { Happened::ExpiriesByWrites } else { Happened::ExpiriesByLeader });
        }
    }
}

/// Checks that a healed cluster removes the due keys although no client asks for them. Then all expiries pass, and it
/// must do so again.
pub(super) async fn check_sweeps() {
    let is_swept = |cluster: &Cluster| {
        cluster.leader().is_some_and(|leader| cluster.is_swept(cluster.machines[leader].clock.shows()))
    };
    wait("a due key is not removed", is_swept).await;
    cluster(|cluster| (0..cluster.machines.len()).for_each(|host| cluster.set_clock(host, 2)));
    wait("a key outlasts its deadline", is_swept).await;
}
