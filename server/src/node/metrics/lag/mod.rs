//! Measures how far each follower lags behind the leader, in stages. All points in time are on the leader's
//! clock. Followers report only durations, so clocks are never compared.
//!
//! ```text
//! appended ─queue─▶ sent ─network─▶ received ─disk─▶ durable ─network─▶ acknowledged ─apply─▶ applied
//! └───────────────────────────────────── lag ──────────────────────────────────────┘
//! ```
//!
//! - Queue: from the append until the leader last sent the entry to this follower. The entry waits for its batch,
//!   for room in the follower's window, for a connection, or for a read of the log.
//! - Disk: from the arrival of the entry at the follower until the entry is durable there, including the wait
//!   for the disk. The follower reports this time in its acknowledgement.
//! - Sync: the part of the disk time that the write and the sync took.
//! - Network: the rest of the time until the leader receives the acknowledgement. This includes both
//!   directions, the sockets and the event loops.
//! - Apply: from the acknowledgement until the follower has applied the entry.
//!
//! An acknowledgement may cover many entries, but contains only the disk time of the oldest one. For each
//! later entry, the leader subtracts how much later it was sent than the oldest one. The disk time is at
//! least the time of the sync, and at most the time from sending to acknowledgement. It is only an estimate
//! if the follower wrote messages with different network delays in one batch.
//!
//! Each acknowledgement also says how long ago the follower last applied an entry. The leader subtracts this
//! from the time at which the acknowledgement arrives. So the result is too late by the network delay. All
//! entries applied between two acknowledgements count as applied together with the last of them. If other
//! replicas form the quorum, a follower may apply an entry before its acknowledgement arrives here. The apply
//! time of such an entry is 0.
//!
//! # Invariants
//!
//! - Every entry that this leader appends is counted once in every stage: at the follower's first
//!   acknowledgement, and for "apply" when the leader first knows that the follower has applied it.
//! - Queue + network + disk = lag, in whole microseconds.
//! - The cost grows with the number of appends and acknowledgements, not with the number of entries. Memory
//!   is bounded, as [`Times`] stores a limited number of times.
//!
//! Entries from before this node led are not in the histograms, because their append time is unknown.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use quorate_protocol::peer::Ack;
use quorate_protocol::{Index, NodeId};

use super::histograms::{self, Serialiser, micros};
use super::times::Times;
use crate::replica::Time;

/// The lag of all followers.
#[derive(Debug)]
pub(crate) struct Lag {
    /// Entries after this index are measured.
    since: Index,
    last: Index,
    appended: Times,
    followers: BTreeMap<NodeId, FollowerLag>,
}

#[derive(Debug)]
struct FollowerLag {
    acknowledged: Index,
    applied: Index,
    /// When the entries above `acknowledged` were sent.
    sent: Times,
    /// When the follower acknowledged the entries that it has not applied yet.
    acknowledgements: Times,
    histograms: Histograms,
}

#[derive(Debug)]
struct Histograms {
    total: Histogram<u64>,
    queue: Histogram<u64>,
    network: Histogram<u64>,
    disk: Histogram<u64>,
    sync: Histogram<u64>,
    apply: Histogram<u64>,
    entries: Histogram<u64>,
}

/// A follower's serialised histograms. They stay empty unless a client asks for them.
#[derive(Default)]
pub(crate) struct LagSerialised {
    pub(crate) total: Vec<u8>,
    pub(crate) queue: Vec<u8>,
    pub(crate) network: Vec<u8>,
    pub(crate) disk: Vec<u8>,
    pub(crate) sync: Vec<u8>,
    pub(crate) apply: Vec<u8>,
    pub(crate) entries: Vec<u8>,
}

impl Lag {
    /// Begins to measure the lag of the entries after `last`.
    pub(super) fn new(followers: impl Iterator<Item = NodeId>, last: Index) -> Self {
        let followers = followers.map(|node| (node, FollowerLag::new())).collect();
        Self { since: last, last, appended: Times::default(), followers }
    }

    /// From now on, measures the lag of exactly these followers. Those that were measured before keep their
    /// histograms.
    pub(crate) fn follow(&mut self, followers: impl Iterator<Item = NodeId>) {
        let mut known = std::mem::take(&mut self.followers);
        self.followers =
            followers.map(|node| (node, known.remove(&node).unwrap_or_else(FollowerLag::new))).collect();
    }

    /// The last entry from before this node became leader. `since` is the entry with which its leadership
    /// began.
    pub(crate) fn last_before_term(&self) -> Index {
        self.since.saturating_sub(1)
    }

    /// Records that the entries from `first` to `last` were appended now.
    pub(crate) fn appended(&mut self, first: Index, last: Index, now: Time) {
        if !self.followers.is_empty() {
            self.last = last;
            self.appended.push(first, now);
        }
    }

    /// Records that the entries from `first` on were sent to a follower now.
    pub(crate) fn sent(&mut self, node: NodeId, first: Index, now: Time) {
        if let Some(follower) = self.followers.get_mut(&node) {
            follower.sent.push(first, now);
        }
    }

    /// Records that the entries that count as sent from `since` on were held back until now.
    pub(crate) fn held_back(&mut self, since: Time, now: Time) {
        self.followers.values_mut().for_each(|follower| follower.sent.postpone(since, now));
    }

    /// Records a follower's acknowledgement. The caller has checked the indexes in it.
    pub(super) fn acknowledged(&mut self, node: NodeId, ack: &Ack, now: Time) {
        let Some(follower) = self.followers.get_mut(&node) else { return };
        if ack.durable > follower.acknowledged {
            let first = follower.acknowledged.max(self.since) + 1;
            if ack.durable >= first {
                follower.histograms.entries.saturating_record((self.last + 1).saturating_sub(first));
                follower.record_acknowledged(first, &self.appended, ack, now);
            }
            follower.acknowledged = ack.durable;
            follower.sent.forget_below(ack.durable + 1);
        }
        follower.record_applied(self.since, ack, now);
        let all = self.followers.values().map(|follower| follower.acknowledged).min();
        self.appended.forget_below(all.map_or(0, |index| index + 1));
    }

    /// The age in microseconds of the oldest entry that a follower has not acknowledged; 0 if there is none.
    /// For entries from before this node led, the age counts from the beginning of its leadership.
    pub(crate) fn now_us(&self, node: NodeId, now: Time) -> u64 {
        match self.followers.get(&node) {
            Some(follower) if follower.acknowledged < self.last => {
                let oldest = self.appended.of(follower.acknowledged + 1);
                oldest.map_or(0, |(appended, _)| micros(now.saturating_sub(appended)))
            }
            _ => 0,
        }
    }

    /// A follower's histograms.
    pub(super) fn serialised(&self, node: NodeId, serialiser: &mut Serialiser) -> LagSerialised {
        let Some(FollowerLag { histograms, .. }) = self.followers.get(&node) else {
            return LagSerialised::default();
        };
        LagSerialised {
            total: serialiser.bytes(&histograms.total),
            queue: serialiser.bytes(&histograms.queue),
            network: serialiser.bytes(&histograms.network),
            disk: serialiser.bytes(&histograms.disk),
            sync: serialiser.bytes(&histograms.sync),
            apply: serialiser.bytes(&histograms.apply),
            entries: serialiser.bytes(&histograms.entries),
        }
    }
}

impl FollowerLag {
    fn new() -> Self {
        Self {
            acknowledged: 0,
            applied: 0,
            sent: Times::default(),
            acknowledgements: Times::default(),
            histograms: Histograms::new(),
        }
    }

    /// Records that the entries from `first` to the durable index of `ack` are acknowledged now.
    fn record_acknowledged(&mut self, first: Index, appended: &Times, ack: &Ack, now: Time) {
        let mut oldest_sent = None;
        let mut index = first;
        while index <= ack.durable {
            let (appended, appended_last) = appended.of(index).unwrap_or((now, Index::MAX));
            let (sent, sent_last) = self.sent.of(index).unwrap_or((appended, Index::MAX));
            let later = sent.saturating_sub(*oldest_sent.get_or_insert(sent));
            let through = ack.durable.min(appended_last).min(sent_last);
            self.histograms.record(&Stages::new(appended, sent, now, later, ack), through + 1 - index);
            index = through + 1;
        }
        self.acknowledgements.push(first, now);
    }

    /// Records that the follower has applied the entries up to the applied index of `ack`.
    fn record_applied(&mut self, since: Index, ack: &Ack, now: Time) {
        let applied_at = now.saturating_sub(Time::from_micros(ack.applied_ago_us.into()));
        let last = ack.applied.min(self.acknowledged);
        let mut index = self.applied.max(since) + 1;
        while index <= last {
            let Some((acknowledged, acknowledged_last)) = self.acknowledgements.of(index) else { break };
            let through = last.min(acknowledged_last);
            let apply = micros(applied_at.saturating_sub(acknowledged));
            self.histograms.apply.saturating_record_n(apply, through + 1 - index);
            index = through + 1;
        }
        self.applied = self.applied.max(last);
        self.acknowledgements.forget_below(self.applied + 1);
    }
}

/// The lag of one entry by stages, in microseconds. Queue + network + disk = total, and sync ≤ disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Stages {
    total: u64,
    queue: u64,
    network: u64,
    disk: u64,
    sync: u64,
}

impl Stages {
    /// Computes the stages of an entry. `later` is how much later the entry was sent than the oldest entry
    /// that `ack` covers.
    fn new(appended: Time, sent: Time, acknowledged: Time, later: Time, ack: &Ack) -> Self {
        let (disk, sync) = (u64::from(ack.disk_us), u64::from(ack.sync_us));
        let total = micros(acknowledged.saturating_sub(appended));
        let queue = micros(sent.saturating_sub(appended)).min(total);
        let disk = disk.saturating_sub(micros(later)).max(sync).min(total - queue);
        Self { total, queue, network: total - queue - disk, disk, sync: sync.min(disk) }
    }
}

impl Histograms {
    fn new() -> Self {
        Self {
            total: histograms::of_micros(),
            queue: histograms::of_micros(),
            network: histograms::of_micros(),
            disk: histograms::of_micros(),
            sync: histograms::of_micros(),
            apply: histograms::of_micros(),
            entries: histograms::of_counts(),
        }
    }

    fn record(&mut self, stages: &Stages, entries: u64) {
        self.total.saturating_record_n(stages.total, entries);
        self.queue.saturating_record_n(stages.queue, entries);
        self.network.saturating_record_n(stages.network, entries);
        self.disk.saturating_record_n(stages.disk, entries);
        self.sync.saturating_record_n(stages.sync, entries);
    }
}
