//! [`Claim`]: one try to take a lock, and the duty to release it.

use std::task::{Context, Waker};
use std::time::{Duration, Instant, SystemTime};

use super::{Holder, Terms};
use crate::runtime::{self, Timer};
use crate::{Error, ErrorKind};

/// A lock is renewed this many times within its time to live.
const RENEWALS_PER_TTL: u32 = 3;

/// A holder does not count on the last tenth of the time to live. Its clock may be slower than the leader's, and
/// the next leader's clock may be ahead.
const MARGIN_PARTS: u32 = 10;

pub(super) struct Claim {
    /// The lock's key, time to live and value. The value includes the holder's random id.
    pub(super) terms: Terms,
    /// The lease of the write that has set the key.
    pub(super) lease: Lease,
    /// The fencing token: the revision of the write that has set the key.
    pub(super) token: u64,
    needs_release: bool,
}

impl Claim {
    /// Sets the key if it is absent. If the future is dropped, the release follows the write on its connection.
    pub(super) async fn make(terms: &Terms) -> Result<Option<Self>, Error> {
        let stored = Terms { value: Holder::stamp(&terms.value), ..terms.clone() };
        let mut claim = Self { terms: stored, lease: Lease::begin(terms.ttl), token: 0, needs_release: true };
        let Terms { client, key, value, ttl } = &claim.terms;
        let answer = client.set(key, value).ttl(*ttl).if_absent().await;
        claim.needs_release =
            answer.as_ref().map_or_else(|e| e.kind() == ErrorKind::OutcomeUnknown, Result::is_ok);
        let Ok(written) = answer? else { return Ok(None) };
        claim.token = written.revision();
        Ok(Some(claim))
    }

    /// Whether the first renewal is not due yet.
    pub(super) fn is_fresh(&self) -> bool {
        !self.lease.until_renewal().is_zero()
    }

    /// Deletes the key if it is still that of this claim, and returns whether it was.
    pub(super) async fn release(mut self) -> Result<bool, Error> {
        let client = &self.terms.client;
        let released = client.handle.shared.calls.finish(client.deadline, delete(&self.terms)).await;
        self.needs_release = may_succeed_later(&released);
        released
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.needs_release {
            let terms = self.terms.clone();
            let mut release = Box::pin(async move {
                let client = &terms.client;
                client.handle.shared.calls.finish(client.deadline, keep_deleting(&terms)).await;
            });
            // The release is polled at once, so that a later `Client::close` waits for it.
            if release.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
                self.terms.client.handle.shared.spawn(release);
            }
        }
    }
}

/// Retries deleting the lock's key, at most until the key has expired or the client is closed.
async fn keep_deleting(terms: &Terms) {
    let calls = &terms.client.handle.shared.calls;
    let began = runtime::now();
    let mut backoff = terms.backoff();
    while may_succeed_later(&delete(terms).await) && runtime::elapsed(began) < terms.ttl && !calls.is_closed()
    {
        Timer::after(backoff.next_pause()).await;
    }
}

fn may_succeed_later(deleted: &Result<bool, Error>) -> bool {
    deleted.as_ref().is_err_and(|error| error.kind() != ErrorKind::Refused)
}

async fn delete(Terms { client, key, value, .. }: &Terms) -> Result<bool, Error> {
    Ok(client.delete(key).if_value(value).await?.is_ok())
}

/// The time for which one write keeps a lock. It begins before the write is sent, and so before the leader
/// begins to count.
#[derive(Clone, Copy)]
pub(super) struct Lease {
    ttl: Duration,
    /// This clock may stand still while the machine is suspended.
    steady: Instant,
    /// This clock goes on while the machine is suspended, but it can be set back.
    wall: SystemTime,
}

impl Lease {
    pub(super) fn begin(ttl: Duration) -> Self {
        Self { ttl, steady: runtime::now(), wall: runtime::wall_clock() }
    }

    pub(super) fn left(&self) -> Duration {
        (self.ttl - self.ttl / MARGIN_PARTS).saturating_sub(self.age())
    }

    pub(super) fn until_renewal(&self) -> Duration {
        (self.ttl / RENEWALS_PER_TTL).saturating_sub(self.age())
    }

    fn age(&self) -> Duration {
        runtime::elapsed(self.steady).max(runtime::wall_clock_elapsed(self.wall))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_lease_ends_before_its_time_to_live_by_the_clock_that_shows_more() {
        let new = Lease::begin(10 * HOUR);
        assert!(new.left() > 8 * HOUR && new.left() <= 9 * HOUR);
        let suspended = Lease { wall: new.wall - 9 * HOUR, ..new };
        assert_eq!((suspended.left(), suspended.until_renewal()), (Duration::ZERO, Duration::ZERO));
        let set_back = Lease { wall: new.wall + 9 * HOUR, ..new };
        assert!(set_back.left() > 8 * HOUR && set_back.left() <= 9 * HOUR);
    }
}
