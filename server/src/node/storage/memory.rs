//! The memory limit of the store, and what the node refuses at the limit.
//!
//! A leader refuses a write that could make the store larger than the limit. It assumes that all keys of the
//! write are new, and also counts the entries that are appended but not applied yet, those of earlier leaders
//! included. These requests are accepted even at the limit:
//!
//! - deletes outside a session, so that clients can make room;
//! - deletes in a session, until the data is 1/16 above the limit, because the session stores their results;
//! - conditions and renewals of a deadline, on the same terms as deletes, so that locks are kept and released;
//! - writes that make no existing key larger, on the same terms, so that a hash can lose a field;
//! - counters that gain a digit, and changes of users, until the data is 1/32 above the limit;
//! - new sessions, because their number is bounded.
//!
//! A follower must accept every entry that a leader with the same limit accepts. If all followers refused an
//! entry, no later one could be committed, and then no client could delete anything. So a follower counts
//! only its **data**: the keys, their values and the results of sessions. All replicas with the same entries
//! have the same data, and the leader lets it exceed the limit by at most 1/16. A follower does not count:
//!
//! - the sessions themselves, apart from their results, because the leader accepts new ones even at the
//!   limit. They take up to 20 MB.
//! - memory that deleted keys and forgotten results have left behind, because a leader that has restarted
//!   does not have it. The hash table never shrinks. Its unused part is largest if the deleted keys had empty
//!   values, and then takes up to 1/3 of the limit. A session's queue of results may have four times the
//!   capacity that it needs.
//!
//! A follower refuses entries when its data is 1/8 above the limit, which happens only if its leader has a higher
//! limit.
//!
//! Background work is bounded apart from this: [writing](super::pressure) a checkpoint, and
//! [loading](super::transfers) one.
//!
//! # Omissions
//!
//! A follower above its limit cannot take deletes either, because they come after the entries that it refuses. It
//! continues after a restart with a larger limit.
//!
//! A new leader counts the entries of earlier leaders only at the end of the iteration in which it was elected.
//! With a quorum of 1, it may already accept writes in that iteration, and exceed the limit. With a higher quorum,
//! it accepts none before followers have answered it.

use std::collections::VecDeque;

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::extension::{Step, Write};
use quorate_protocol::response::{Obstacle, Refusal};
use quorate_protocol::{Index, parse};

use crate::replica::{Replica, Time};
use crate::storage::store::{Growth, Store, mutation};

/// A leader that has refused a write counts as full until the write would fit. But a write may be too large
/// ever to fit. So the refusal is forgotten when the leader accepts other keys this long after it.
const REFUSAL_REMEMBERED_FOR: Time = Time::from_secs(60);

/// The log says that the memory has room again only after this time. At the limit, room comes and goes with
/// each write.
const RECOVERY_REPORT_DELAY: Time = Time::from_secs(10);

/// While entries wait for a checkpoint, a leader lets records of this size wait. Reads and the renewals of locks wait
/// behind them.
const THROTTLED_BYTES_MAX: u64 = 4 << 20;

/// The memory limit of the store, and how much the store may grow with the entries that are not applied yet.
#[derive(Debug)]
pub(crate) struct MemoryLimit {
    bytes_max: u64,
    /// The expected growth of the store from each write that is in the leader's log but not applied, oldest
    /// first.
    pending: VecDeque<(Index, Growth)>,
    /// The sum of the growth in `pending`.
    growth: Growth,
    /// The number of entries in `pending` that open a session.
    opening: u64,
    /// When this leader last refused a write for lack of memory, and the growth of that write.
    refused: Option<(Time, Growth)>,
    /// The last time at which the memory was at its limit; `None` once the log has said that this is over.
    full_at: Option<Time>,
    /// Whether entries are applied only as fast as a checkpoint advances.
    pub(super) is_throttled: bool,
}

impl MemoryLimit {
    pub(super) fn new(bytes_max: u64) -> Self {
        let (pending, growth) = (VecDeque::new(), Growth::default());
        Self { bytes_max, pending, growth, opening: 0, refused: None, full_at: None, is_throttled: false }
    }

    pub(crate) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// The most bytes that the unapplied entries may add to the store.
    pub(super) fn pending_bytes(&self) -> u64 {
        self.growth.size().bytes
    }

    /// The memory above the limit that the results of deletes may take. Background work may take as much again.
    pub(super) fn margin(&self) -> u64 {
        self.bytes_max / 16
    }

    /// What the store and a checkpoint leave of the limit and of the margin for background work.
    pub(crate) fn unused_bytes(&self, store: &Store) -> u64 {
        self.bytes_max
            .saturating_add(self.margin())
            .saturating_sub(store.memory_bytes() + store.saved_bytes())
    }

    /// Refuses a write for which a leader has no room. Otherwise returns how much it may add to the store.
    #[inline]
    pub(crate) fn admit_write(
        &mut self,
        now: Time,
        store: &Store,
        write: &Write<'_>,
        is_in_session: bool,
    ) -> Result<Growth, Refusal> {
        let most = growth(write, is_in_session, store, mutation::growth);
        if self.try_admit(now, store, most, is_in_session) {
            return Ok(most);
        }
        let has_margin = store.data_memory_bytes_with(Growth::default())
            < self.bytes_max.saturating_add(self.margin() / 2);
        let in_place = growth(write, is_in_session, store, |step, store| {
            let growth = mutation::growth_in_place(step, store);
            if has_margin && mutation::is_essential(step, store) { growth.as_replacing() } else { growth }
        });
        self.admit(now, store, in_place, is_in_session).map(|()| in_place)
    }

    /// Refuses an entry that may make the store grow by `growth`, if a leader has no room for it.
    pub(crate) fn admit(
        &mut self,
        now: Time,
        store: &Store,
        growth: Growth,
        is_in_session: bool,
    ) -> Result<(), Refusal> {
        if self.try_admit(now, store, growth, is_in_session) {
            return Ok(());
        }
        // The entries under way count as new keys, but may turn out to replace old ones.
        if self.fits(store, growth, Growth::default(), is_in_session) {
            return Err(Refusal::NotReady(
                "the writes under way may take the rest of its memory: try again".into(),
            ));
        }
        self.refused = Some((now, growth));
        Err(Obstacle::MemoryFull.into())
    }

    #[inline]
    fn try_admit(&mut self, now: Time, store: &Store, growth: Growth, is_in_session: bool) -> bool {
        let fits = self.fits(store, growth, self.growth, is_in_session);
        self.refused.take_if(|(at, _)| {
            fits && growth.has_keys() && now.saturating_sub(*at) >= REFUSAL_REMEMBERED_FOR
        });
        fits
    }

    #[inline]
    fn fits(&self, store: &Store, growth: Growth, pending: Growth, is_in_session: bool) -> bool {
        if self.is_throttled && growth.written_bytes() > 0 && pending.written_bytes() > THROTTLED_BYTES_MAX {
            return false;
        }
        let mut all = pending.and(growth);
        if growth.has_keys() {
            // Records that replace others seldom need memory, so they may take it from the margin.
            all.replacing_bytes = all.replacing_bytes.saturating_sub(self.margin() / 2);
            return self.has_room(store, all);
        }
        let keeps_new_keys_out = growth.replacing_bytes > 0 && pending.replacing_bytes > self.margin() / 4;
        !keeps_new_keys_out && (!is_in_session || self.has_room_for_result(store, all))
    }

    /// Whether the limit keeps this node from taking writes if it `leads`, or entries otherwise.
    pub(super) fn obstacle(&self, store: &Store, leads: bool) -> Option<Obstacle> {
        let is_reached = if leads { self.is_reached(store) } else { self.is_exceeded(store) };
        is_reached.then_some(Obstacle::MemoryFull)
    }

    /// Called at each heartbeat interval. Logs when the memory reaches its limit, and when it has room again.
    pub(crate) fn watch(&mut self, now: Time, store: &Store, leads: bool) {
        if self.review_refusal(store, leads) || self.obstacle(store, leads).is_some() {
            if self.full_at.replace(now).is_none() {
                let (bytes, limit) = (store.memory_bytes(), self.bytes_max);
                tracing::error!(bytes, limit, "writes are refused, because {}", Obstacle::MemoryFull);
            }
        } else if self.full_at.take_if(|at| now.saturating_sub(*at) >= RECOVERY_REPORT_DELAY).is_some() {
            tracing::info!("there is enough free memory for writes again");
        }
    }

    /// Counts the entries that earlier leaders have appended and that this new leader has not applied yet.
    pub(crate) fn count_unapplied(&mut self, replica: &Replica, store: &Store) {
        self.truncated(replica.applied()); // Some are counted already if this node has led before.
        for entries in replica.unapplied() {
            for entry in entry::iterate(&entries).flatten() {
                if let Some((_, session, write)) = entry.any_write()
                    && let Ok(write) = parse(write)
                {
                    self.appended(
                        entry.index,
                        growth(&write, session.is_some(), store, mutation::growth_in_place),
                    );
                } else if let Ok(Payload::OpenSession) = entry.payload() {
                    self.opens_session(entry.index);
                } else if let Some(step) = entry.shard_step() {
                    self.appended(entry.index, Store::growth_by(&step));
                } else if let Some(step) = entry.region_step() {
                    self.appended(entry.index, store.growth_by_region(&step));
                }
            }
        }
    }

    /// Forgets the last refusal if its write would fit now, or if this node no longer leads. Returns whether
    /// there was such a refusal to review.
    fn review_refusal(&mut self, store: &Store, leads: bool) -> bool {
        let refused = self.refused.take();
        self.refused = refused.filter(|(_, growth)| leads && !self.has_room(store, *growth));
        refused.is_some()
    }

    /// Records by how much the store may grow when an entry that this leader has appended is applied.
    pub(crate) fn appended(&mut self, index: Index, growth: Growth) {
        self.pending.push_back((index, growth));
        self.growth = self.growth.and(growth);
    }

    /// Records an entry that opens a session, appended by this leader.
    pub(crate) fn opens_session(&mut self, index: Index) {
        self.appended(index, Growth::of_session());
        self.opening += 1;
    }

    /// The number of sessions that are being opened: their entry is appended, but not applied yet.
    pub(crate) fn sessions_opening(&self) -> u64 {
        self.opening
    }

    /// Removes the pending entries up to `index`, because they are applied.
    pub(crate) fn applied(&mut self, index: Index) {
        while let Some((_, growth)) = self.pending.pop_front_if(|(pending, _)| *pending <= index) {
            self.subtract_pending_growth(growth);
        }
    }

    /// Removes the pending entries above `after`, because they were truncated.
    pub(crate) fn truncated(&mut self, after: Index) {
        while let Some((_, growth)) = self.pending.pop_back_if(|(pending, _)| *pending > after) {
            self.subtract_pending_growth(growth);
        }
    }

    /// Subtracts the growth that was expected from an entry, because the entry is applied or truncated.
    fn subtract_pending_growth(&mut self, growth: Growth) {
        self.growth = self.growth.without(growth);
        self.opening -= u64::from(growth == Growth::of_session());
    }

    /// Whether a leader would refuse the last refused write again, or even the smallest new key. The latter
    /// assumes a write in a session, because most clients use one.
    pub(crate) fn is_reached(&self, store: &Store) -> bool {
        self.refused.is_some_and(|(_, growth)| !self.has_room(store, growth))
            || !self.has_room(store, Growth::of(&[0], &[]).and(Growth::of_result()))
    }

    fn has_room(&self, store: &Store, growth: Growth) -> bool {
        store.memory_bytes_with(growth) <= self.bytes_max && store.has_addresses_for(growth)
    }

    /// Whether there is room for the result of a delete in a session. These deletes may exceed the memory
    /// limit by 1/16, and the memory of the sessions themselves is not counted. So clients can still delete
    /// keys at the limit.
    fn has_room_for_result(&self, store: &Store, growth: Growth) -> bool {
        let bytes_max = self.bytes_max.saturating_add(self.margin());
        store.data_memory_bytes_with(growth) <= bytes_max
    }

    /// Whether a follower is so far above its memory limit that it takes no more entries.
    fn is_exceeded(&self, store: &Store) -> bool {
        let bytes_max = self.bytes_max.saturating_add(self.bytes_max / 8);
        store.data_memory_bytes_with(Growth::default()) > bytes_max
    }
}

/// The most that a write can add to the store. `of_step` says that for each step.
#[inline]
fn growth(
    write: &Write<'_>,
    is_in_session: bool,
    store: &Store,
    of_step: impl Fn(&Step<'_>, &Store) -> Growth,
) -> Growth {
    let result = if is_in_session { Growth::of_result() } else { Growth::default() };
    if !store.owns_all(write) {
        return result; // Otherwise a full shard could not tell its clients that their slots have left.
    }
    let growth = write.steps().map(|step| of_step(&step, store)).fold(result, Growth::and);
    match store.region() {
        Some(_) => write.steps().map(|step| store.growth_of_stamp(step.key)).fold(growth, Growth::and),
        None => growth,
    }
}
