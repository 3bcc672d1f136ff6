//! How busy a link is, and how fast its server has answered reads. Each read compares this for all replicas, so it
//! needs no lock. An update that another thread overwrites only loses one sample.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::time::{Duration, Instant};

use super::{ConnectionState, Link, Outgoing};
use crate::cluster::deadline::Deadline;
use crate::cluster::route::Load;
use crate::model::lock;
use crate::model::reply::Answer;
use crate::runtime;

#[derive(Default)]
pub(super) struct LoadMeter {
    open_calls: AtomicU32,
    /// The smoothed time of an answer, divided by the calls that were open, in nanoseconds; 0 before the first.
    pace_ns: AtomicU64,
}

/// A request whose answer shows how fast the server is.
#[derive(Clone, Copy)]
pub(crate) struct TimedRequest {
    sent_at: Instant,
    calls_ahead: u32,
}

/// Adds a slot to a link while it lives, so that a ping takes none from the application.
struct PingSlot<'a>(&'a Link);

impl LoadMeter {
    /// Notes that a call has begun or ended.
    #[inline]
    pub(super) fn count(&self, state: &ConnectionState) {
        self.open_calls.store(state.application_calls() as u32, Relaxed);
    }
}

impl Link {
    #[inline]
    pub(crate) fn load(&self) -> Load {
        let LoadMeter { open_calls, pace_ns } = &self.load;
        Load { open_calls: open_calls.load(Relaxed), pace_ns: pace_ns.load(Relaxed) }
    }

    /// Begins to time a request that is about to be sent.
    #[inline]
    pub(crate) fn time_request(&self, now: Instant) -> TimedRequest {
        TimedRequest { sent_at: now, calls_ahead: self.load.open_calls.load(Relaxed) }
    }

    /// Notes that a timed read was answered.
    #[inline]
    pub(crate) fn note_timed_answer(&self, request: TimedRequest) {
        let sample_ns = request.age().as_nanos() as u64 / u64::from(request.calls_ahead + 1);
        // With half the weight, one read makes the client leave a slow server, and a few probes bring it back.
        let pace_ns = match self.load.pace_ns.load(Relaxed) {
            0 => sample_ns,
            pace_ns => pace_ns.midpoint(sample_ns),
        };
        self.load.pace_ns.store(pace_ns, Relaxed);
    }

    /// Makes a request of the client's own. Returns the server's answer, and the request's timing without the handshake.
    pub(crate) async fn timed_exchange(
        &self,
        operation: &impl Outgoing,
        mut deadline: Deadline,
    ) -> Option<(Answer, TimedRequest)> {
        let _slot = PingSlot::new(self);
        loop {
            deadline.refresh();
            let request = self.time_request(deadline.refreshed_at());
            match self.exchange(operation, deadline).await.ok()? {
                Answer::Proceed(_) => {}
                answer @ (Answer::Reply(_) | Answer::Refused(_)) => return Some((answer, request)),
                _ => return None,
            }
        }
    }
}

impl TimedRequest {
    #[inline]
    pub(crate) fn age(self) -> Duration {
        runtime::elapsed(self.sent_at)
    }
}

impl<'a> PingSlot<'a> {
    fn new(link: &'a Link) -> Self {
        lock(&link.state).ping_slots += 1;
        Self(link)
    }
}

impl Drop for PingSlot<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.ping_slots -= 1;
        self.0.load.count(&state);
    }
}
