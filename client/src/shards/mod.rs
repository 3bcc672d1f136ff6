//! The client logic that involves several shards. A cluster that was never divided needs none of it.
//!
//! The [`Router`] sends each call to the shard that owns its keys, `Legs` follow the slots of a watch,
//! `merge()` makes one page of a scan from several, and the [`Mover`] moves slots. They reach the shards only
//! through a [`Network`]. The [`overview`] decides what an administrative command does.
//!
//! | term | meaning |
//! |---|---|
//! | slot | One of 16,384 groups of keys, as in Redis. Each has one *owner* among the shards |
//! | map | The owner of each slot, and the addresses and cluster id of each shard. Copies merge in any order |
//! | home | The cluster at the addresses that the application has named |
//! | move | The transfer of some slots from a *source* to a *target* |
//! | release, take | The log entries with which the source gives the slots up, and the target becomes their owner |
//! | ticket | The source's proof that it has released the slots. Any client can bring it to the target |
//! | report | What a cluster says about itself as a shard |

pub(crate) mod clusters;
mod legs;
mod merge;
mod mover;
pub mod overview;
pub mod plan;
mod router;

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use quorate_protocol::shard::{Answer, Location, Request, ShardId};

use crate::model::error::Error;

pub use legs::{InvalidPosition, WatchPosition};
pub(crate) use merge::{Merged, Seen, ShardPage, items_per_shard, merge};
pub use mover::{Copies, MoveProgress, MoveStage, Mover};
pub use router::{HOME, Router, SearchLimit};
pub(crate) use {legs::Legs, legs::ResumePoint, router::OWNER_PAUSE_MAX, router::no_owner, router::unknown};

/// A future that any thread can run.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The shards, as a [`Router`] uses them.
pub trait Network: Send + Sync {
    /// Sends a request to the leader of a shard, again and again, until there is an answer or no time is left. Only
    /// [`HOME`] has no location.
    fn ask<'a>(
        &'a self,
        to: Option<(ShardId, &'a Location)>,
        request: Request,
        within: Duration,
    ) -> Boxed<'a, Result<Answer, Error>>;
}

/// Runs futures at the same time, and returns their results in their order.
pub async fn join_all<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let mut all: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    poll_fn(|cx| {
        for (future, result) in all.iter_mut().filter(|(_, result)| result.is_none()) {
            if let Poll::Ready(done) = future.as_mut().poll(cx) {
                *result = Some(done);
            }
        }
        if all.iter().all(|(_, result)| result.is_some()) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    all.into_iter().filter_map(|(_, result)| result).collect()
}
