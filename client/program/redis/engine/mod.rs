//! Runs commands, transactions and scripts against the cluster.
//!
//! The cluster knows no Redis commands. It can read many keys at one moment, and write a batch if conditions hold. So
//! the engine works optimistically: it reads the keys, runs the commands on a copy, and writes the result on the
//! condition that nothing that it has read has changed. If something has, it begins again.
//!
//! | term | meaning |
//! |---|---|
//! | [`Unit`] | A command, a script, or a transaction from `MULTI` to `EXEC`. It is atomic, unless [`Splitting`] allows to divide it |
//! | [`Destination`] | Where one request can go: the cluster, one of its shards, or a single slot |
//! | [`Job`] | The next units of one connection for one destination, in order. A pipeline becomes rounds of one job for each destination |
//! | group | The units, of one job or of several, that share one read and one write |
//! | snapshot, overlay | What the read has found, and the copy of it that the commands change |
//! | miss | A command needs a key that the snapshot lacks. The group reads again, with that key |
//! | conflict | Another writer has changed a key between the read and the write. Nothing was written |
//! | blind | A job that needs only a read or only a write, and has no script. It cannot meet a conflict |
//! | pool | Joins the blind jobs of many connections into one group, to save requests |
//! | lane | Lets the jobs that want the same key take turns, to save conflicts |
//! | ticket, claim | The same between proxies: for one hot key, and for the slots of a large transaction |
//!
//! Only the conditions make a group atomic. Pools, lanes, tickets and claims save work, and may fail without harm.
//!
//! With `--spread-reads`, any member may answer a group that only reads keys. The order of a connection does not depend on
//! who answers: its job is in one group, which is read at one moment, and its next job begins only afterwards.
//!
//! # An example
//!
//! A client sends this pipeline to a cluster without shards. There `a` is 5, `next` holds the name `c`, and `c` is absent:
//!
//! ```text
//! SET b 1                                                        unit 1
//! MULTI, INCR a, GET b, EXEC                                     unit 2
//! EVAL "return redis.call('INCR', redis.call('GET', 'next'))" 0  unit 3
//! ```
//!
//! 1. The connection makes one job of the three units. The job reads and writes, so [`run`] puts it into a lane.
//! 2. The lane forms a group, which reads `a` and `b`: the keys of the commands that read.
//! 3. The units run on the overlay. The script misses `next`, so the run is thrown away, and the group reads again. In the
//!    second run it misses `c`. The third run has all its keys.
//! 4. One batch sets `b` to 1, `a` to 6 and `c` to 1. Its conditions are the revisions of `a` and `next`, and that `c` is
//!    absent. `b` needs none, as it was overwritten before any command looked at it.
//! 5. If the conditions hold, the client gets its replies. Otherwise the lane goes back to step 2, together with the jobs
//!    that have arrived meanwhile.
//!
//! `WATCH` reads revisions. Its transaction reads these keys again, and answers nil if one differs. A lone `INCR` or `DEL`
//! needs no read, as the store can do it itself (`direct`).
//!
//! A group need not take a whole job. It ends early at a limit of size or time, and is halved if the cluster refuses it,
//! until only the unit at fault fails. The job then returns to its connection with the first units answered, and the
//! connection hands the rest over again.

pub(super) mod changes;
mod claims;
mod direct;
mod group;
mod lanes;
mod layout;
mod mailbox;
mod pools;
mod runner;
mod snapshot;
mod tickets;
mod unit;
mod user;

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use quorate_client::{Error, ErrorKind, Receipt};
use quorate_protocol::limits::BATCH_MUTATIONS_MAX;

pub(super) use self::claims::Hold;
pub(super) use self::layout::{Destination, Layout};
use self::pools::Access;
pub(super) use self::snapshot::revisions;
pub(crate) use self::unit::Splitting;
pub(super) use self::unit::{Transaction, UNIT_TIME_MAX, Unit, Watched};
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
            // A unit that only reads has no unknown outcome, even if it has shared a group with a write.
            let is_certain = error.kind() == ErrorKind::OutcomeUnknown && !unit.may_write();
            let reply = counts.failed(if is_certain { &Error::Deadline } else { error });
            let is_starved = self.conflicts > 1 && error.kind() != ErrorKind::Refused;
            self.replies.push(match reply {
                Reply::Error(text) if is_starved => Reply::error(format!(
                    "{text}; it had {} conflicts with other writers of its keys",
                    self.conflicts
                )),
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

/// Answers at least the first unit of a job, unless the layout changes or that unit has to be divided.
pub(super) async fn run(user: &Rc<User>, mut job: Job) -> Job {
    if job.may_write() {
        user.tickets.follow(user);
        // Even a blind write waits for its turn at a contested key, as it would make the others there lose.
        if !job.is_blind() || has_rivals(user, &job) {
            job = lanes::run(user, job).await;
            job.units.append(&mut job.deferred);
            return job;
        }
        // The other blind writes are direct ones, which need a request of their own.
        if job.only_overwrites() {
            job = pools::run(user, job, Access::Write).await;
        }
    } else {
        let source = user.source_for(job.destination, job.units.iter());
        job = pools::run(user, job, Access::Read(source)).await;
    }
    // This does nothing if the pool has answered the job.
    group::run_alone(user, &mut job).await;
    job
}

/// Whether other jobs, here or at another proxy, are known to compete for a key of this one.
fn has_rivals(user: &User, job: &Job) -> bool {
    user.lanes.have_key_of(job)
        || user.tickets.hot(job.keys()).is_some()
        || user.tickets.claims().cover_any(job.keys())
}
