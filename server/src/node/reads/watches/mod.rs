//! Watches, with which clients receive every change in a range of keys, in order, from any replica.
//!
//! A watch consists of a range of keys, and a position in the history of changes that the store keeps. The
//! node buffers no changes for it. If the client reads too slowly, the history drops changes that it has not
//! received. The watch then ends with an error that says so.
//!
//! Every page tells the client the position of its watch. If nothing changes in the range, the node sends the
//! position about once a second. The client can continue from this position at any replica. The position is a
//! log index, and only committed entries are applied, so the later changes are the same everywhere.
//! A watch that begins in the past is sent its position as soon as it has caught up, as a reader may be waiting for that.
//! A node that stops sends the position once more, as its history begins at its newest checkpoint after a restart.
//!
//! A [stale](Freshness::is_stale) node *warns* its watches with an empty page that repeats their position. It does not
//! end them, as no other node may have more. It warns again only after another page: clients before release 0.1.4
//! see no meaning in a warning, and leave a node only when it is silent.
//!
//! # How watches share the work
//!
//! Watches do not read the history by themselves. At the end of each iteration of the event loop, a [`Reader`] reads the
//! next changes once, and looks their keys up among the prefixes of the ranges. Only the watches that it finds
//! are visited. The others move with the reader, at no cost.
//!
//! ```text
//! Waiting ──► Live ◄────────────┐ the second reader has reached the first
//!    │         │ no room        │
//!    │         ▼       room     │
//!    └─────► Parked ◄───────► CatchingUp
//!     begins          no room
//!     in the past
//! ```
//!
//! One reader follows the end of the history. A watch that cannot be sent its page leaves that reader, and is
//! parked at its position. A second reader begins at the earliest parked watch whose client has room. It takes the
//! parked watches that it passes, as many as it can serve, and brings them back to the first. So when thousands of
//! watches come from a lost replica, the history is not read once for each. And when one change concerns more watches
//! than an iteration can serve, the others wait at no cost.
//!
//! # Invariants
//!
//! - A watch receives every change after the position at which it began, exactly once, in log order.
//! - All changes of an entry are in one page. All changes of a page are from entries of one term.
//! - In an iteration, each reader reads a bounded part of the history, and sends a bounded number of bytes. The watches
//!   that it does not reach are parked, and served in turn by later iterations.

mod prefixes;
mod reader;
mod round;
mod table;

use quorate_protocol::request::{Range, Token};
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::Slots;
use quorate_protocol::{Index, limits, reason};

use super::freshness::Freshness;
use super::range;
use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::health::ShardWait;
use crate::node::operation::Operation;
use crate::node::requester::Requester;
use crate::replica::Time;
use crate::storage::store::Store;
use reader::Reader;
use round::Round;
use table::{Stage, Table, Watch};

#[cfg(test)]
pub(crate) use table::WORK;

/// The greatest number of watches of all clients together.
const WATCHES_MAX: usize = 100_000;

/// The most bytes that the ranges of all watches may take, with the copies of their prefixes.
const RANGES_BYTES_MAX: usize = 128 << 20;

// One connection can have all its watches, however long their ranges are.
const _: () = assert!(RANGES_BYTES_MAX > limits::WATCHES_MAX * 3 * (limits::KEY_BYTES_MAX + 1));

/// The watches of all clients.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    table: Table,
    /// Reads for the watches that are [live](Stage::Live).
    live: Reader,
    /// Reads for the watches that are [catching up](Stage::CatchingUp). It never passes `live`.
    catching_up: Reader,
    /// Whether this node was stale in the last round.
    is_stale: bool,
}

impl Watches {
    pub(crate) fn count(&self) -> usize {
        self.table.len()
    }

    /// Whether a watch needs an iteration by this time, even if no entry follows `applied`.
    pub(crate) fn is_due(&self, at: Time, applied: Index) -> bool {
        self.live.through() < applied
            || [Stage::Parked, Stage::CatchingUp]
                .into_iter()
                .any(|stage| self.table.clients(stage).next().is_some())
            || self.table.next_alarm(at).is_some()
    }

    /// Drops the watches of a client that has disconnected.
    pub(crate) fn forget(&mut self, client: ClientId) {
        for id in self.table.ids((client, 0)..=(client, u64::MAX)) {
            self.table.remove(id);
        }
    }

    /// Cancels the watch that a client has begun with this request.
    pub(crate) fn cancel(&mut self, client: ClientId, request: u64) {
        self.table.remove((client, request));
    }

    /// Ends the watches of ranges that their users may not read any more, and those that cannot follow a division.
    /// In a replaced shard it ends all, as they would never see another change.
    pub(crate) fn end_forbidden(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        let replaced = ShardWait::of(context.base).filter(|wait| *wait == ShardWait::Replaced);
        let serves = || replaced.map_or(Ok(()), |wait| Err(Refusal::NotReady(wait.why().into())));
        for id in self.table.ids(..) {
            let watch = self.table.get(id);
            let operation = Operation::Watch { range: watch.range.borrowed(), after: None, owned: None };
            if let Err(refusal) = context
                .check_permissions(id.0, &operation)
                .and(watch.check_complete(&context.base.storage.store))
                .and(serves())
            {
                self.table.end(id, refusal, effects);
            }
        }
    }

    /// Forgets where the history holds the next changes, because the store was replaced and has a new
    /// history.
    pub(crate) fn store_replaced(&mut self) {
        self.live = Reader::after(self.live.through());
        self.catching_up = Reader::after(self.catching_up.through());
    }

    fn check_bounds(&self, watch: &Watch) -> Result<(), Refusal> {
        let (client, request) = watch.id();
        if self.table.contains(watch.id()) {
            return Err(Refusal::BadRequest(format!(
                "request {request} of this connection is a watch already: give each request its own id"
            )));
        }
        if self.table.count_of(client) >= limits::WATCHES_MAX {
            return Err(reason::too_many_watches(limits::WATCHES_MAX));
        }
        let why = if self.table.len() >= WATCHES_MAX {
            format!(
                "the node that answered already serves {WATCHES_MAX} watches, its limit: ask another node"
            )
        } else if self.table.bytes() + watch.bytes() > RANGES_BYTES_MAX {
            let mib = RANGES_BYTES_MAX >> 20;
            format!("the node that answered has {mib} MiB of watched ranges, its limit: ask another node")
        } else {
            return Ok(());
        };
        Err(Refusal::Overloaded(why))
    }

    /// Registers a watch. Its first answer comes at the end of this iteration of the event loop, if the watch can
    /// begin then.
    pub(crate) fn begin(
        &mut self,
        store: &Store,
        requester: Requester,
        range: &Range<'_>,
        after: Option<Token>,
        owned: Option<Slots>,
    ) -> Result<(), Refusal> {
        range::check(range).map_err(|error| Refusal::BadRequest(error.to_string()))?;
        if !store.history().is_kept() {
            return Err(Refusal::Unsupported(
                "it keeps no changes for watches; ask another node, or restart it with a --watch-history-mib \
                 above 0"
                    .into(),
            ));
        }
        let watch = Watch::new(requester, range::bounded_copy(range), after, owned);
        watch.check_complete(store)?;
        self.check_bounds(&watch)?;
        self.table.insert(watch);
        Ok(())
    }

    /// Schedules a visit of every watch for now if this node has become stale, or has caught up.
    fn set_stale(&mut self, is_stale: bool, now: Time) {
        if std::mem::replace(&mut self.is_stale, is_stale) != is_stale {
            self.table.ids(..).into_iter().for_each(|id| self.table.set_alarm(id, now));
        }
    }

    /// Sends every watch the changes that it has not received.
    pub(super) fn tell(&mut self, context: &Context<'_>, freshness: &Freshness, effects: &mut impl Effects) {
        let Context { now, replica, base } = context;
        if self.table.len() == 0 {
            self.live = Reader::after(replica.applied());
            return;
        }
        let may_serve = match base.members.is_left_behind(replica) {
            true => Err(Refusal::Stopping),
            false => freshness.check_complete(context),
        };
        if may_serve.is_ok() {
            self.set_stale(freshness.is_stale(context), *now);
            let mut round = Round { watches: self, now: *now, replica, store: &base.storage.store, effects };
            round.run();
            if base.is_stopping {
                round.send_last_positions();
            }
        }
        // The clients must continue at another node.
        if let Some(refusal) = base.is_stopping.then_some(Refusal::Stopping).or(may_serve.err()) {
            self.table.ids(..).into_iter().for_each(|id| self.table.end(id, refusal.clone(), effects));
        }
    }
}
