//! Runs commands, transactions and scripts against the cluster.
//!
//! A connection hands over its [`Job`]: the units that it has received, in order. The engine answers the first of them,
//! and as many more as fit into one *group*. A group is one read, a run on an overlay, and one write with conditions.
//! Jobs that want the same key wait in a *lane*, and form the next group together.

mod direct;
mod group;
mod lanes;
mod snapshot;
mod unit;
mod user;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use quorate_client::{Error, ErrorKind, Receipt};
use quorate_protocol::limits::BATCH_MUTATIONS_MAX;

pub(super) use self::snapshot::revisions;
pub(super) use self::unit::{Unit, Watched};
pub(super) use self::user::{Common, User};
use super::counts::Counts;
use super::resp::{Bytes, Reply};

/// The most units of one connection that wait for their answer.
pub(super) const UNITS_MAX: usize = BATCH_MUTATIONS_MAX;

/// The work of one connection.
pub(super) struct Job {
    pub(super) units: VecDeque<Unit>,
    /// The answers to the units that have left the front.
    pub(super) replies: Vec<Reply>,
    /// A key and the receipt of each write that was committed for them.
    pub(super) written: Vec<(Bytes, Receipt)>,
    /// Why the cluster has not answered, if it has not.
    pub(super) failure: Option<Error>,
    /// How many units may go into the next group. This follows the size of the groups that fit.
    share: usize,
    deadline: Instant,
}

impl Default for Job {
    fn default() -> Self {
        let (units, replies, written) = Default::default();
        Self { units, replies, written, failure: None, share: UNITS_MAX, deadline: Instant::now() }
    }
}

impl Job {
    fn offered(&self) -> impl Iterator<Item = &Unit> {
        self.units.iter().take(self.share)
    }

    fn is_answered(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Answers the first units.
    fn answer(&mut self, replies: impl Iterator<Item = Reply>) {
        let offered = self.share.min(self.units.len());
        self.replies.extend(replies.take(offered));
        self.units.drain(..self.replies.len());
        if self.is_answered() {
            self.share = 2 * if self.replies.len() < offered {
                self.replies.len()
            } else {
                self.share.min(UNITS_MAX / 2)
            };
        }
    }

    /// Answers the first `count` units with an error.
    pub(super) fn fail(&mut self, counts: &Counts, count: usize, error: &Error) {
        for unit in self.units.drain(..count) {
            self.replies.push(match unit {
                Unit::Said(reply) => reply,
                unit if error.kind() == ErrorKind::OutcomeUnknown && !unit.may_write() => {
                    counts.failed(&Error::Deadline)
                }
                _ => counts.failed(error),
            });
        }
        if count > 0 && error.kind() != ErrorKind::Refused {
            self.failure = Some(error.clone());
        }
    }

    /// Whether the job can be done without reading first, so that it cannot meet a conflict.
    fn is_blind(&self) -> bool {
        let is_direct = |unit| self.offered().nth(1).is_none() && direct::of(unit).is_some();
        self.offered().all(|unit| unit.keys_to_read().next().is_none() || is_direct(unit))
    }
}

/// Answers at least the first unit of a job.
pub(super) async fn run(user: &Rc<User>, mut job: Job) -> Job {
    job.deadline = Instant::now() + user.client.deadline();
    if user.is_sharded() {
        job.share = unit::in_one_slot(job.offered());
    }
    if job.offered().any(Unit::may_write) && (user.lanes.have_key_of(&job) || !job.is_blind()) {
        return lanes::run(user, job).await;
    }
    group::run_alone(user, &mut job).await;
    job
}
