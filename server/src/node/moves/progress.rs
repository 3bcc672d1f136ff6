//! What operators learn about a node's shard: log lines, and metrics. Nothing here decides anything.

use quorate_protocol::ClusterId;
use quorate_protocol::shard::{Move, ShardId};

use crate::node::base::Base;
use crate::node::health::ShardWait;
use crate::replica::Time;

/// A node's shard at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardMetrics {
    pub(crate) id: ShardId,
    /// The first shard's cluster, which is the same in all shards; none until this one was added.
    pub(crate) origin: Option<ClusterId>,
    pub(crate) slots: usize,
    pub(crate) wait: Option<ShardWait>,
    pub(crate) is_sweeping: bool,
    /// For how long this node has known the open move; zero if there is none.
    pub(crate) move_age: Time,
    pub(crate) move_pages: u64,
    pub(crate) batches_across_slots: u64,
}

/// The shard as it was last logged.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// None until the node has caught up, so that a start does not log old steps again.
    logged: Option<(ShardMetrics, Option<Move>)>,
    move_began: Time,
}

impl Progress {
    /// The metrics now; none if the cluster is no shard, and is not to become one.
    pub(super) fn metrics(&self, base: &Base, now: Time) -> Option<ShardMetrics> {
        let (store, wait) = (&base.storage.store, ShardWait::of(base));
        let Some(own) = store.shard() else {
            return wait.map(|_| ShardMetrics { id: base.shard, wait, ..Default::default() });
        };
        let stored = own.moving().map(|moving| moving.pages);
        Some(ShardMetrics {
            id: own.id(),
            origin: Some(own.origin()),
            slots: own.owned().len(),
            wait,
            is_sweeping: own.is_sweeping(),
            move_age: stored.map_or(Time::ZERO, |_| now.saturating_sub(self.move_began)),
            move_pages: store.copy_progress().map(|copy| copy.pages).or(stored).unwrap_or(0),
            batches_across_slots: 0,
        })
    }

    /// Logs what has changed since the last call. The first call that `has_caught_up` logs what the shard is.
    pub(crate) fn notice(&mut self, base: &Base, now: Time, has_caught_up: bool) {
        if self.logged.is_none() && !has_caught_up {
            return;
        }
        let new = self.metrics(base, now).unwrap_or_default();
        let moving = base.storage.store.shard().and_then(|own| own.moving());
        let (old, moved) = self.logged.replace((new.clone(), moving.cloned())).unwrap_or_default();
        let (shard, slots) = (new.id, new.slots);
        if new.origin.is_some() && old.origin.is_none() {
            tracing::info!("this node belongs to shard {shard}, which owns {slots} slots");
            if base.shard != 1 && base.shard != shard {
                tracing::warn!(
                    "--shard is {}, but the data is that of shard {shard}, and the data takes precedence: \
                     correct --shard or --data",
                    base.shard
                );
            }
        }
        match (old.wait, new.wait) {
            (None, Some(wait)) => tracing::warn!(shard, "this node serves no key, as {}", wait.why()),
            (Some(ShardWait::Repair), None) => {
                tracing::info!(shard, "the shard serves again, with {slots} slots")
            }
            _ => {}
        }
        let say = |moving: &Move, what: &str| {
            let number = moving.id.number;
            let from = moving.id.from;
            let to = moving.to;
            tracing::info!(
                shard,
                "move {number} of {} slots from shard {from} to shard {to} {what}",
                moving.slots.len()
            );
        };
        match (&moved, moving) {
            (Some(old), Some(new)) if old.id == new.id && old.ticket == new.ticket => {}
            (Some(old), Some(new)) if old.id == new.id => {
                say(new, "is released: this shard has given the slots away")
            }
            (_, Some(new)) => {
                self.move_began = now;
                say(new, "has begun");
            }
            (Some(moving), None) if slots > old.slots => {
                say(moving, "is done: this shard has taken the slots")
            }
            (Some(moving), None) if moving.ticket.is_some() || slots < old.slots => say(moving, "is done"),
            (Some(moving), None) => say(moving, "was given up"),
            (None, None) => {}
        }
        if old.is_sweeping && !new.is_sweeping {
            tracing::info!(shard, "the sweep has ended: no keys of other shards are left");
        }
    }
}
