//! [`Pools`]: joins the reads of many connections into one request, and their overwrites into another.
//!
//! A pool stays open only until the connections that are ready have had their turn. So it waits for no timer and for no
//! earlier request, and it grows with the load.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use futures_lite::future::yield_now;

use super::mailbox::Mailbox;
use super::{Destination, Job, Unit, User, group};

/// A job that would make a pool larger runs alone. Little would be saved, and small commands would wait for large ones.
const POOL_BYTES_MAX: usize = 256 << 10;

/// The open pools of one user, by their destination and whether they write.
#[derive(Default)]
pub(super) struct Pools(RefCell<BTreeMap<(Destination, bool), Pool>>);

struct Pool {
    /// The jobs after the first, each with the mailbox that returns it to its connection.
    joined: Vec<(Job, Mailbox)>,
    bytes: usize,
}

/// Tries to run a job in one group with the jobs of other connections. The job may come back unanswered.
pub(super) async fn run(user: &User, job: Job, writes: bool) -> Job {
    // A script may take long, or need further reads.
    if job.units.iter().flat_map(Unit::commands).any(|command| command.is_script()) {
        return job;
    }
    let (name, bytes) = ((job.destination, writes), job.units.iter().map(Unit::weight).sum());
    let joined = match user.pools.0.borrow_mut().entry(name) {
        Entry::Vacant(vacant) => {
            vacant.insert(Pool { joined: Vec::new(), bytes });
            Err(job)
        }
        Entry::Occupied(pool) if pool.get().bytes + bytes > POOL_BYTES_MAX => return job,
        Entry::Occupied(pool) => {
            let (pool, back) = (pool.into_mut(), Mailbox::default());
            pool.bytes += bytes;
            pool.joined.push((job, back.clone()));
            Ok(back)
        }
    };
    match joined {
        Ok(back) => back.take().await,
        Err(first) => Box::pin(close_and_run_pool(user, first, name)).await,
    }
}

/// The connection that has opened a pool runs its group.
async fn close_and_run_pool(user: &User, first: Job, name: (Destination, bool)) -> Job {
    yield_now().await;
    let pool = user.pools.0.borrow_mut().remove(&name).expect("only this closes the pool");
    let (mut jobs, backs): (Vec<_>, Vec<_>) = pool.joined.into_iter().unzip();
    jobs.insert(0, first);
    group::run(user, &mut jobs, None).await;
    jobs.drain(1..).zip(backs).for_each(|(job, back)| back.put(job));
    jobs.remove(0)
}
