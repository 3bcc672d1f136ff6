//! [`Pools`]: joins the reads of many connections into one request, and their overwrites into another.
//!
//! A pool stays open only until the connections that are ready have had their turn. So it waits for no timer and for no
//! earlier request, and it grows with the load. Reads that any member may answer become one request for each member.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;

use futures_lite::future::yield_now;
use quorate_client::internal;

use super::mailbox::Mailbox;
use super::snapshot::Source;
use super::{Destination, Job, Unit, User, group};

/// A job that would make a pool larger runs alone. Little would be saved, and small commands would wait for large ones.
const POOL_BYTES_MAX: usize = 256 << 10;

/// What the jobs of a pool do. Reads and writes stay apart, as a group with both could meet a conflict.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Read(Source),
    Write,
}

/// The open pools of one user.
#[derive(Default)]
pub(super) struct Pools(RefCell<BTreeMap<(Destination, Access), Pool>>);

struct Pool {
    /// The jobs after the first, each with the mailbox that returns it to its connection.
    joined: Vec<(Job, Mailbox)>,
    bytes: usize,
}

/// What has become of a job that wanted to share a group.
enum Admission {
    /// The job is the first of a new pool, and its connection has to run that.
    Opened(Job),
    Joined(Mailbox),
    TooLarge(Job),
}

impl Pools {
    fn admit(&self, job: Job, access: Access) -> Admission {
        let bytes = job.units.iter().map(Unit::weight).sum();
        match self.0.borrow_mut().entry((job.destination, access)) {
            Entry::Vacant(vacant) => {
                vacant.insert(Pool { joined: Vec::new(), bytes });
                Admission::Opened(job)
            }
            Entry::Occupied(pool) if pool.get().bytes + bytes > POOL_BYTES_MAX => Admission::TooLarge(job),
            Entry::Occupied(pool) => {
                let pool = pool.into_mut();
                let mailbox = Mailbox::default();
                pool.bytes += bytes;
                pool.joined.push((job, mailbox.clone()));
                Admission::Joined(mailbox)
            }
        }
    }
}

/// Tries to run a job in one group with the jobs of other connections. The job may come back unanswered.
pub(super) async fn run(user: &Rc<User>, job: Job, access: Access) -> Job {
    // A script may take long, or need further reads.
    if job.units.iter().flat_map(Unit::commands).any(|command| command.is_script()) {
        return job;
    }
    match user.pools.admit(job, access) {
        // The box keeps this future small for the many jobs that only join.
        Admission::Opened(first) => Box::pin(close_and_run_pool(user, first, access)).await,
        Admission::Joined(mailbox) => mailbox.take().await,
        Admission::TooLarge(job) => job,
    }
}

async fn close_and_run_pool(user: &Rc<User>, first: Job, access: Access) -> Job {
    // The other connections that are ready get their turn now, and join.
    yield_now().await;
    let mut pool =
        user.pools.0.borrow_mut().remove(&(first.destination, access)).expect("only this closes the pool");
    if let Access::Read(Source::Member(shard)) = access {
        // As one request, the pool would keep only one member busy. Its connections would get their replies together, and
        // so form the next pool together, too.
        let share = (1 + pool.joined.len()).div_ceil(internal::node_count(&user.client, shard).max(1));
        while pool.joined.len() >= share {
            let part = pool.joined.split_off(pool.joined.len() - share);
            // With a task of its own, a part waits for no slower member than its own.
            let owner = user.clone();
            user.common.executor.spawn(async move { _ = run_group(&owner, None, part).await }).detach();
        }
    }
    run_group(user, Some(first), pool.joined).await.expect("the first job has no mailbox")
}

/// Runs jobs as one group. Returns the first, and puts the others into their mailboxes.
async fn run_group(user: &User, first: Option<Job>, joined: Vec<(Job, Mailbox)>) -> Option<Job> {
    let (mut jobs, mailboxes): (Vec<_>, Vec<_>) = joined.into_iter().unzip();
    jobs.splice(..0, first);
    group::run(user, &mut jobs, None).await;
    jobs.drain(jobs.len() - mailboxes.len()..).zip(mailboxes).for_each(|(job, mailbox)| mailbox.put(job));
    jobs.pop()
}
