//! [`LockGuard`]: a lock that is held, and the task that keeps it.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_lite::future;

use super::claim::{Claim, Lease};
use super::{Holder, Holders, Terms};
use crate::cluster::changes::Changes;
use crate::cluster::deadline::within;
use crate::cluster::trace;
use crate::model::lock;
use crate::runtime::Timer;
use crate::{Condition, Error};

/// The longest time between two checks of a lock's lease. Timers stand still while the machine is suspended.
const LEASE_CHECK_PAUSE_MAX: Duration = Duration::from_millis(250);

/// A lock that you hold. Dropping the guard releases it in the background, which
/// [`Client::close`](crate::Client::close) waits for.
///
/// The client's [`Driver`](crate::Driver) renews the lock. By default it has a thread of its own, so your code
/// may block. A guard that is alive when the client is closed counts as lost, and its lock expires.
///
/// The guard uses the steady clock or the wall clock, whichever shows more time. So it counts suspension, and a jump
/// forward can end it early. [`lost`](Self::lost) ends within 250 ms after the machine wakes. A virtual machine whose
/// clocks both stood still notices only when it reaches the cluster.
///
/// **A lock can be lost at any moment**, also right after [`is_held`](Self::is_held). Stop your work when
/// [`lost`](Self::lost) ends, and protect what it changes with [`token`](Self::token) or
/// [`condition`](Self::condition).
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    tenure: Tenure,
    claim: Claim,
}

impl LockGuard {
    pub(super) fn new(claim: Claim) -> Self {
        let state = Arc::new(LockState {
            name: claim.terms.key.clone(),
            lease: Mutex::new(Some(claim.lease)),
            trouble: Mutex::default(),
            ended: Changes::default(),
        });
        let keeping = Tenure(state.clone()).keep_renewed(claim.terms.clone(), claim.lease);
        claim.terms.client.handle.shared.spawn(keeping);
        Self { tenure: Tenure(state), claim }
    }

    /// The key of the lock.
    pub fn name(&self) -> &[u8] {
        &self.claim.terms.key
    }

    /// The fencing token. It is higher than those of all earlier holders, and renewals do not change it. Send it
    /// with each request to a resource, which refuses the request if it has seen a higher token.
    pub fn token(&self) -> u64 {
        self.claim.token
    }

    /// The condition that fences a write to Quorate itself: `.only_if(guard.name(), guard.condition())`. It holds
    /// until the lock expires or is released, and then never again.
    pub fn condition(&self) -> Condition<'static> {
        Condition::value(self.claim.terms.value.clone())
    }

    /// Whether the lock is certainly still yours. Once this is false, it stays false.
    pub fn is_held(&self) -> bool {
        !self.time_left().is_zero()
    }

    /// How long the lock stays yours if no further renewal succeeds; zero once it may be lost.
    pub fn time_left(&self) -> Duration {
        self.tenure.left()
    }

    /// Waits until the lock may be lost. If renewals fail, that is before the lock can expire. It also ends soon
    /// after the key was deleted or overwritten, or the client was closed.
    pub async fn lost(&self) {
        self.tenure.ended().await;
    }

    /// Why the lock may be lost. While it is held, this is why the last renewal has failed, if it has.
    pub fn trouble(&self) -> Option<LockTrouble> {
        // A lock is lost without a recorded reason only if the client's driver has ended.
        let closed = (!self.is_held()).then_some(LockTrouble::NotRenewed(Error::Closed));
        lock(&self.tenure.0.trouble).clone().or(closed)
    }

    /// Releases the lock. Returns false if it had expired or was removed, so that another may have held it. After
    /// an error the client keeps trying in the background, until the lock expires or the client is closed.
    pub async fn release(self) -> Result<bool, Error> {
        drop(self.tenure);
        self.claim.release().await
    }
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard").field("token", &self.token()).finish_non_exhaustive()
    }
}

/// What has gone wrong with a lock since its last renewal.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockTrouble {
    /// The lock's key is gone.
    #[error("its key was deleted, or the leader's clock let it expire early")]
    Deleted,
    /// The lock's key has another value.
    #[error("another client has taken its key")]
    Taken,
    /// A renewal has failed.
    #[error("no renewal succeeded in time: {0}")]
    NotRenewed(Error),
    /// The lease has ended before a renewal had an answer. The cluster is slow, or this process was paused.
    #[error("no renewal succeeded in time: the cluster did not answer")]
    Unanswered,
}

impl LockTrouble {
    fn displaced(key_exists: bool) -> Self {
        if key_exists { Self::Taken } else { Self::Deleted }
    }
}

/// The time for which a lock is held. The guard and the task that keeps the lock have one each, and dropping
/// either ends both.
struct Tenure(Arc<LockState>);

struct LockState {
    name: Vec<u8>,
    /// The lease of the last write that has succeeded; none once the tenure has ended.
    lease: Mutex<Option<Lease>>,
    trouble: Mutex<Option<LockTrouble>>,
    ended: Changes,
}

impl Drop for Tenure {
    fn drop(&mut self) {
        *lock(&self.0.lease) = None;
        self.0.ended.notify_all();
    }
}

impl Tenure {
    fn left(&self) -> Duration {
        let left = lock(&self.0.lease).map_or(Duration::ZERO, |lease| lease.left());
        // The end is recorded, because the wall clock may be set back.
        if left.is_zero() {
            self.mark_lost();
        }
        left
    }

    /// Marks the lock as lost, and traces the loss once.
    fn mark_lost(&self) {
        let mut lease = lock(&self.0.lease);
        if lease.take().is_some() {
            let why = lock(&self.0.trouble).get_or_insert(LockTrouble::Unanswered).clone();
            drop(lease);
            trace::lock_lost(&self.0.name, &why);
        }
    }

    async fn ended(&self) {
        loop {
            let ended = self.0.ended.listen();
            match self.left() {
                Duration::ZERO => return,
                left => _ = within(Timer::after(left.min(LEASE_CHECK_PAUSE_MAX)), ended).await,
            }
        }
    }

    /// Keeps the lock for as long as it can. It does not release a lock that may be lost: the holder may need the
    /// rest of the time to live to stop its work.
    async fn keep_renewed(self, terms: Terms, lease: Lease) {
        let gone = async {
            let trouble = future::or(self.renew(&terms, lease), displaced(&terms)).await;
            *lock(&self.0.trouble) = Some(trouble);
            self.mark_lost();
        };
        future::or(self.ended(), gone).await;
    }

    /// Renews the lock until it turns out to be gone.
    async fn renew(&self, terms: &Terms, first: Lease) -> LockTrouble {
        let Terms { client, key, value, ttl } = terms;
        let (mut pause, mut backoff) = (first.until_renewal(), terms.backoff());
        loop {
            Timer::after(pause).await;
            // A renewal may take the rest of the lease, which is too long for `close` to wait.
            let (next, renewal) = (Lease::begin(*ttl), client.expire(key, *ttl).deadline(self.left()));
            let closed = async {
                client.handle.shared.calls.closed().await;
                Err(Error::Closed)
            };
            pause = match future::or(renewal.if_value(value), closed).await {
                Ok(Ok(_)) => {
                    lock(&self.0.lease).iter_mut().for_each(|lease| *lease = next);
                    *lock(&self.0.trouble) = None;
                    backoff.reset();
                    next.until_renewal()
                }
                Ok(Err(failed)) => return LockTrouble::displaced(failed.revision.is_some()),
                Err(Error::Closed) => return LockTrouble::NotRenewed(Error::Closed),
                // Whatever became of this renewal, the last lease still holds.
                Err(error) => {
                    let mut trouble = lock(&self.0.trouble);
                    // The last tries have too little time to find the cause.
                    if trouble.is_none() || error != Error::Deadline {
                        *trouble = Some(LockTrouble::NotRenewed(error));
                    }
                    backoff.next_pause()
                }
            };
        }
    }
}

/// Waits until the key is no longer that of this holder. If it cannot be watched, the next renewal finds out.
async fn displaced(terms: &Terms) -> LockTrouble {
    let own = Holder::of(&terms.value);
    let mut holders = Holders::fresh(terms);
    let mut backoff = terms.backoff();
    while let Some(holder) = holders.next().await {
        match holder {
            Ok(Some(holder)) if holder == own => backoff.reset(),
            Ok(other) => return LockTrouble::displaced(other.is_some()),
            Err(Error::Closed) => return LockTrouble::NotRenewed(Error::Closed),
            Err(_) => Timer::after(backoff.next_pause()).await,
        }
    }
    future::pending().await
}
