//! Locks and leader election, on expiry and conditions alone.
//!
//! A lock is one key. A [`Claim`] sets it if it is absent, with a time to live. A [`LockGuard`] renews it, and
//! [`Holders`] follows it. `docs/client.md` says what that promises.
//!
//! # Invariants
//!
//! - Each write that may take the lock has a value of its own, which is never written again. So a key that has
//!   this value has had it without a break.
//! - Renewing and releasing have that value as their condition. So they never touch the lock of another holder,
//!   however late they arrive.
//! - A claim that may have set the key releases it when it is dropped. If that fails, the key expires.

mod claim;
mod guard;
mod holders;

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use self::claim::Claim;
pub use self::guard::{LockGuard, LockTrouble};
pub use self::holders::{Holder, Holders};
use super::{CallFuture, Data};
use crate::cluster::backoff::Backoff;
use crate::cluster::deadline::within;
use crate::runtime::{self, Timer};
use crate::{Client, Consistency, Error, ErrorKind};

/// The default time to live. It is long enough for a guard to outlast several elections in the cluster.
const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// With a shorter time to live, the first renewal is often due before the lock is known to be taken.
const TTL_MIN: Duration = Duration::from_millis(100);

/// How long a waiter gives way to another one of its client. The application may have stopped polling that one.
const QUEUE_WAIT_MAX: Duration = Duration::from_millis(500);

impl Client {
    /// Returns the lock that is kept in the key `name`. Await it to wait until you hold it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let guard = client.lock("locks/report").await?;
    /// client.set("report", "done").only_if(guard.name(), guard.condition()).await??;
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// To elect a leader, let each candidate wait for the same lock, with its address as the
    /// [`value`](Lock::value). Others follow the leader with [`holders`](Lock::holders).
    pub fn lock<'a>(&self, name: impl Into<Data<'a>>) -> Lock {
        let key = name.into().0.into_owned();
        Lock {
            terms: Terms { client: self.clone(), key, value: Vec::new(), ttl: DEFAULT_TTL },
            waiting: None,
        }
    }
}

/// A lock. Awaiting it waits without a time limit, and gives a [`LockGuard`].
///
/// Waiters are served in no order, and a holder that asks again waits for itself. If the future is dropped, it
/// releases what it may have taken.
///
/// You get the lock only if its write took less than a third of the time to live. Otherwise the client releases it,
/// and tries again until its deadline.
///
/// # In the cluster
///
/// - The key's value is 32 random hexadecimal digits, a space, and your [`value`](Self::value). Each renewal and
///   release has all of it as its condition, so keep yours short. Any other value in the key keeps waiters out, too.
/// - A user needs the permissions to read and to write the key.
/// - At the memory limit, locks are renewed and released, but no new one is taken.
/// - A waiter watches the key at one replica. If that is cut off from the leader, the waiter moves on as a
///   [watch](crate::Watch) does. Each release costs about one write for each client that waits.
/// - With `--watch-history-mib 0`, waiting is refused. [`try_once`](Self::try_once) works, and a guard learns of a
///   deleted key at its next renewal.
///
/// # Errors
///
/// The first try fails like any write. Once the lock was found held, the wait outlasts failures of the cluster,
/// and ends only with an error of the kind [`Refused`](ErrorKind::Refused). After any error, also an unknown
/// outcome, you do not hold the lock, and may ask again.
#[must_use = "a lock is taken when it is awaited"]
pub struct Lock {
    terms: Terms,
    waiting: Option<CallFuture<'static, LockGuard>>,
}

/// Another guard has the lock. This comes in a `Result`, so that the compiler warns if it is overlooked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the lock is held")]
#[non_exhaustive]
pub struct Held;

/// What is written to take a lock, and by which client.
#[derive(Clone)]
struct Terms {
    client: Client,
    key: Vec<u8>,
    value: Vec<u8>,
    ttl: Duration,
}

impl Lock {
    /// How long the lock lasts without a renewal, and so how long a dead holder keeps others waiting. Default:
    /// 10 s, and at least 100 ms. A guard outlasts an outage of about half this time.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.terms.ttl = ttl;
        self
    }

    /// What others see as [`Holder::value`], such as your address. It need not be unique. Default: empty.
    pub fn value<'a>(mut self, value: impl Into<Data<'a>>) -> Self {
        self.terms.value = value.into().0.into_owned();
        self
    }

    /// Takes the lock if it is free.
    pub async fn try_once(self) -> Result<Result<LockGuard, Held>, Error> {
        Ok(self.terms.take().await?.ok_or(Held))
    }

    /// Waits for the lock, for at most `timeout`. It then reads the key, so that an outage is an error, and not
    /// [`Held`]. That read and the first try may each take the client's timeout.
    pub async fn try_for(self, timeout: Duration) -> Result<Result<LockGuard, Held>, Error> {
        let timer = Timer::after(timeout);
        let guard = match self.terms.take().await? {
            None => within(timer, self.terms.wait()).await.transpose()?,
            guard => guard,
        };
        if guard.is_none() {
            self.terms.client.get(&self.terms.key).consistency(Consistency::Linearizable).await?;
        }
        Ok(guard.ok_or(Held))
    }

    /// Reads who holds the lock; none if it is free.
    pub async fn holder(self) -> Result<Option<Holder>, Error> {
        let found = self.terms.client.get(&self.terms.key).await?.value;
        Ok(found.map(|found| Holder::of(&found.value)))
    }

    /// Follows who holds the lock, without asking for it.
    pub fn holders(self) -> Holders {
        Holders::new(&self.terms.client, &self.terms.key)
    }
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock").field("ttl", &self.terms.ttl).finish_non_exhaustive()
    }
}

impl Future for Lock {
    type Output = Result<LockGuard, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { terms, waiting } = &mut *self;
        waiting.get_or_insert_with(|| Box::pin(terms.clone().acquire())).as_mut().poll(cx)
    }
}

impl Terms {
    async fn acquire(self) -> Result<LockGuard, Error> {
        match self.take().await? {
            Some(guard) => Ok(guard),
            None => self.wait().await,
        }
    }

    /// Takes the lock if it is free.
    async fn take(&self) -> Result<Option<LockGuard>, Error> {
        if self.ttl < TTL_MIN {
            return Err(Error::bad_request("the time to live of a lock must be at least 100 ms"));
        }
        let began = runtime::now();
        while let Some(claim) = Claim::make(self).await? {
            if claim.is_fresh() {
                return Ok(Some(LockGuard::new(claim)));
            }
            // The answer was so late that the lock may be another's by now, or before it can be renewed.
            claim.release().await?;
            if runtime::elapsed(began) >= self.client.deadline {
                return Err(Error::Deadline);
            }
        }
        Ok(None)
    }

    /// Tries to take the lock each time that it is free.
    async fn wait(&self) -> Result<LockGuard, Error> {
        let mut backoff = self.backoff();
        loop {
            match self.take_when_free().await {
                Ok(Some(guard)) => return Ok(guard),
                Ok(None) => backoff.reset(),
                Err(error) if error.kind() == ErrorKind::Refused => return Err(error),
                Err(_) => Timer::after(backoff.next_pause()).await,
            }
        }
    }

    async fn take_when_free(&self) -> Result<Option<LockGuard>, Error> {
        let (began, mut holders) = (runtime::now(), Holders::fresh(self));
        while holders.next().await.ok_or(Error::Closed)??.is_some() {}
        // All waiters of this client wake together. One tries, and the others look at the lock again.
        let ticket = self.client.handle.lock_waiters.join(&self.key);
        ticket.wait(QUEUE_WAIT_MAX).await;
        if ticket.known_since(began).is_some() {
            return Ok(None);
        }
        let sent = runtime::now();
        self.take().await.inspect(|_| ticket.share_known_value(sent, ()))
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(self.client.handle.shared.settings.pause_max)
    }
}
