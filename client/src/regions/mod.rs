//! The client logic that involves several regions. A cluster that shares no keys needs none of it.
//!
//! [`replicate()`] carries the changes of one region to another, [`add`] and [`remove`] change who takes part, and a
//! [`Quorum`] reads and writes without a leader. They reach the regions and the clock only through a [`Network`],
//! so tests can give them answers in an exact order.
//!
//! | term | meaning |
//! |---|---|
//! | roster | The list of the regions. Each region has a copy, and copies merge in any order |
//! | seat | A region's number in the roster. After a removal, another region may get it |
//! | occupant | A seat and its *turn*, which rises when it is taken or left. Unlike a seat or a name, it never stands for a second region |
//! | change, position | The latest version of a shared key, and its number among the changes of its region |
//! | page, parcel | Some consecutive changes. A parcel is a page with the facts that let its receiver check it |
//! | report, survey | What a cluster says about itself. A survey is a report with the cluster's problems |
//! | step | A log entry that changes a region's state. Applying it twice does no harm |
//! | drain | The transfer of a leaving region's last writes to the others |
//! | earlier copy | A region that runs on an old copy of its disks, and so lacks changes that others got from it |
//!
//! Adding or removing a region has three parts. `membership` asks all clusters, `decision` and `removal` turn their
//! reports into a [`Plan`] without any I/O, and `membership` carries that out. The command line prints it.

mod addresses;
mod decision;
mod membership;
mod quorum;
mod removal;
mod replicator;
pub(crate) mod room;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use quorate_protocol::region::{Answer, Micros, Outcome, Report, Request, Step, Survey};

use crate::model::error::Error;
use crate::shards::Boxed;

pub(crate) use addresses::{explained, to_list};
pub use addresses::{if_moved, if_replaced};
pub use decision::{Drain, Loss, Named, Plan};
pub(crate) use decision::{merged, refuse, seat_of, state};
pub(crate) use membership::plan_removal;
pub use membership::{add, remove};
pub use quorum::{Found, Mode, Quorum, Stored};
pub(crate) use removal::not_removed;
pub(crate) use replicator::PATIENCE;
pub use replicator::{Until, replicate};

/// A cluster's index among those that a [`Network`] reaches.
pub type ClusterIndex = usize;

/// Access to the regions' clusters and to the clock, which tests can replace.
pub trait Network: Send + Sync {
    /// Sends a request to the leader of a cluster, again and again, until there is an answer or no time is left. For a
    /// page of changes, the time begins again whenever the link has got further.
    ///
    /// The first poll sends the request if there is a connection, and it may then arrive although the future is
    /// dropped. If a [`Step::Put`] may have been applied, the error is [`Error::OutcomeUnknown`].
    fn ask(&self, to: ClusterIndex, request: Request, within: Duration) -> Boxed<'_, Result<Answer, Error>>;

    /// Returns a future that sleeps for `time`.
    fn pause(&self, time: Duration) -> Boxed<'_, ()>;

    /// The present time.
    fn now(&self) -> Instant;

    /// The time of the wall clock. It may jump.
    fn wall_clock(&self) -> Micros;
}

/// Asks a cluster for its id and its state as a region.
pub async fn report(network: &dyn Network, at: ClusterIndex, within: Duration) -> Result<Report, Error> {
    match network.ask(at, Request::Report, within).await? {
        Answer::Report(report) => Ok(report),
        _ => Err(Error::BadAnswer),
    }
}

/// Asks a cluster for its state as a region, and for its problems.
pub async fn survey(network: &dyn Network, at: ClusterIndex, within: Duration) -> Result<Survey, Error> {
    match network.ask(at, Request::Survey, within).await? {
        Answer::Survey(survey) => Ok(survey),
        _ => Err(Error::BadAnswer),
    }
}

pub(crate) async fn step(
    network: &dyn Network,
    at: ClusterIndex,
    step: Step,
    within: Duration,
) -> Result<Outcome, Error> {
    outcome(network.ask(at, Request::Step(step), within).await?)
}

fn outcome(answer: Answer) -> Result<Outcome, Error> {
    match answer {
        Answer::Stepped { outcome, .. } => Ok(outcome),
        _ => Err(Error::BadAnswer),
    }
}

/// Calls that run at the same time. They are polled in their order, so their requests are sent in that order.
struct Calls<'a, T> {
    running: Vec<Boxed<'a, T>>,
    ended: VecDeque<T>,
}

impl<'a, T> Calls<'a, T> {
    fn new(running: Vec<Boxed<'a, T>>) -> Self {
        Self { running, ended: VecDeque::new() }
    }

    fn len(&self) -> usize {
        self.running.len() + self.ended.len()
    }

    /// The result of the next call that ends. Without calls, this waits for ever.
    async fn next(&mut self) -> T {
        poll_fn(|cx| {
            self.running
                .retain_mut(|call| call.poll(cx).map(|result| self.ended.push_back(result)).is_pending());
            self.ended.pop_front().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
