//! Runs commands, transactions and scripts against the cluster.
//!
//! A connection hands over a [`Job`]: units for one shard, in order. The engine answers as many of the first as fit into
//! one *group*. A group is one read, a run on an overlay, and one write with conditions. The jobs of several connections
//! form a group in a *pool* if they cannot meet a conflict, and in a *lane* if they want the same key.

mod claims;
mod direct;
mod group;
mod lanes;
mod layout;
mod mailbox;
mod pools;
mod snapshot;
mod tickets;
mod unit;
mod user;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use quorate_client::{Error, ErrorKind, Receipt};
use quorate_protocol::limits::BATCH_MUTATIONS_MAX;

pub(super) use self::layout::{Destination, Layout};
pub(super) use self::snapshot::revisions;
pub(super) use self::unit::{UNIT_TIME_MAX, Unit, Watched};
pub(super) use self::user::{Common, User};
use super::counts::Counts;
use super::resp::{Bytes, Reply};

/// The most units of a group, and of one connection that wait for their answer.
pub(super) const UNITS_MAX: usize = BATCH_MUTATIONS_MAX;

/// The work of one connection at one destination.
pub(super) struct Job {
    pub(super) destination: Destination,
    pub(super) units: VecDeque<Unit>,
    /// Later units, which go back to the connection without being tried.
    deferred: VecDeque<Unit>,
    /// The replies to the units that are done, and were removed from the front of `units`.
    pub(super) replies: Vec<Reply>,
    /// A key and the receipt of each write that was committed for the answered units.
    pub(super) written: Vec<(Bytes, Receipt)>,
    /// Why the cluster has not answered, if it has not.
    pub(super) failure: Option<Error>,
    /// Whether the first unit has to be divided.
    pub(super) is_too_large: bool,
    /// How often another writer has changed a key between the job's read and its write.
    conflicts: u32,
    /// The layout by which the units belong to the destination.
    layout: Layout,
    deadline: Instant,
}

impl Job {
    pub(super) fn new(user: &User, layout: Layout, destination: Destination) -> Self {
        Self {
            destination,
            units: VecDeque::new(),
            deferred: VecDeque::new(),
            replies: Vec::new(),
            written: Vec::new(),
            failure: None,
            is_too_large: false,
            conflicts: 0,
            layout,
            deadline: Instant::now() + user.client.deadline(),
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.units.iter().flat_map(Unit::keys)
    }

    /// Whether the job goes back to its connection: with answers, to be divided, or because its keys may be elsewhere now.
    fn is_over(&self, user: &User) -> bool {
        !self.replies.is_empty() || self.is_too_large || self.layout != user.layout()
    }

    /// Answers the first units.
    fn answer(&mut self, replies: impl Iterator<Item = Reply>) {
        self.replies.extend(replies.take(self.units.len()));
        self.units.drain(..self.replies.len());
    }

    /// Answers the first `count` units with an error.
    fn fail(&mut self, counts: &Counts, count: usize, error: &Error) {
        for unit in self.units.drain(..count) {
            let is_certain = error.kind() == ErrorKind::OutcomeUnknown && !unit.may_write();
            self.replies.push(match counts.failed(if is_certain { &Error::Deadline } else { error }) {
                Reply::Error(text) if self.conflicts > 1 && error.kind() != ErrorKind::Refused => {
                    Reply::error(format!(
                        "{text}; it had {} conflicts with other writers of its keys",
                        self.conflicts
                    ))
                }
                reply => reply,
            });
        }
        if count > 0 {
            self.failure = Some(error.clone());
        }
    }

    fn may_write(&self) -> bool {
        self.units.iter().any(Unit::may_write)
    }

    /// Defers all units from the first one that uses `key`. The job always keeps its very first unit.
    fn cut_at(&mut self, key: &Bytes) {
        if let Some(at) = self.units.iter().position(|unit| unit.keys().any(|used| used == key)) {
            self.units.drain(at.max(1)..).rev().for_each(|unit| self.deferred.push_front(unit));
        }
    }

    fn only_overwrites(&self) -> bool {
        self.units.iter().flat_map(Unit::commands).all(|command| !command.reads())
            && self.units.iter().all(|unit| unit.watched().next().is_none())
    }

    /// Whether the job needs only a read or only a write, so that it cannot meet a conflict.
    fn is_blind(&self) -> bool {
        !self.may_write()
            || self.only_overwrites()
            || self.units.len() == 1 && direct::of(&self.units[0]).is_some()
    }
}

/// Answers at least the first unit of a job, unless the layout changes.
pub(super) async fn run(user: &Rc<User>, mut job: Job) -> Job {
    let writes = job.may_write();
    if writes {
        user.tickets.follow(user);
    }
    let has_rivals = |job: &Job| {
        user.lanes.have_key_of(job)
            || user.tickets.hot(job.keys()).is_some()
            || user.tickets.claims().cover_any(job.keys())
    };
    if writes && (!job.is_blind() || has_rivals(&job)) {
        job = lanes::run(user, job).await;
        job.units.append(&mut job.deferred);
        return job;
    }
    if !writes || job.only_overwrites() {
        job = pools::run(user, job, writes).await;
    }
    group::run_alone(user, &mut job).await;
    job
}
