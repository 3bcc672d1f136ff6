//! What the client reports with the feature `tracing`. Without the feature, all of this compiles to nothing.
//!
//! No report has a value or a token. The caller must hold no lock, because a subscriber may use the client.

#![cfg_attr(not(feature = "tracing"), allow(unused_variables))]

use std::fmt::Display;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_protocol::NodeId;

use crate::cluster::call::Target;
use crate::cluster::link::Outgoing;
use crate::cluster::retry::TryFailure;
use crate::cluster::shared::Shared;
use crate::model::error::{Error, ErrorKind};
use crate::model::lock;

/// The least time between the warnings of two outages. In an overload, failures and successes alternate.
const WARNING_PAUSE: Duration = Duration::from_secs(5);

/// The span of one call, from its first try until it is dropped. Its parent is the span of the caller.
#[derive(Default)]
pub(crate) struct CallTrace {
    #[cfg(feature = "tracing")]
    span: Option<tracing::Span>,
    /// Why the last try has failed, until the next one begins.
    #[cfg(feature = "tracing")]
    failure: Option<Box<TryFailure>>,
}

impl CallTrace {
    #[inline]
    pub(crate) fn note_try(&mut self, operation: &impl Outgoing, server: &str) {
        #[cfg(feature = "tracing")]
        {
            let new_span =
                || tracing::debug_span!(target: "quorate_client", "call", operation = operation.name());
            let span = &*self.span.get_or_insert_with(new_span);
            if let Some(after) = self.failure.take() {
                tracing::debug!(target: "quorate_client", parent: span, server, ?after, "sent again");
            }
        }
    }

    pub(crate) fn note_failure(&mut self, failure: &TryFailure) {
        #[cfg(feature = "tracing")]
        self.failure.replace(failure.clone().into());
    }
}

pub(crate) fn connected(server: &str, node: NodeId) {
    #[cfg(feature = "tracing")]
    tracing::debug!(target: "quorate_client", server, node = node.get(), "connected");
}

pub(crate) fn disconnected(server: &str, reason: &str) {
    #[cfg(feature = "tracing")]
    tracing::debug!(target: "quorate_client", server, reason, "disconnected");
}

pub(crate) fn leader_changed(server: &str) {
    #[cfg(feature = "tracing")]
    tracing::info!(target: "quorate_client", server, "leader is now");
}

pub(crate) fn lock_lost(name: &[u8], why: &impl Display) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "quorate_client", name = %name.escape_ascii(), %why, "a lock may be lost");
}

/// The last outage of a cluster that was reported.
#[derive(Default)]
pub(crate) struct Outage {
    /// This flag changes only while `start` is locked. Calls that succeed read the flag without the lock.
    is_ongoing: AtomicBool,
    /// When the first call has failed, and which servers could have answered it.
    start: Mutex<Option<(Instant, Target)>>,
}

impl Outage {
    /// Returns whether this failure begins an outage.
    fn begin(&self, target: Target, now: Instant) -> bool {
        let mut start = lock(&self.start);
        let is_due = start.is_none_or(|(started_at, _)| now >= started_at + WARNING_PAUSE);
        let is_new_outage = is_due && !self.is_ongoing.swap(true, Ordering::Relaxed);
        if is_new_outage {
            *start = Some((now, target));
        }
        is_new_outage
    }

    /// Returns the length of the outage that this success ends. A follower's answer says nothing about the leader.
    fn end(&self, target: Target, now: Instant) -> Option<Duration> {
        let start = lock(&self.start);
        let (started_at, _) =
            start.filter(|(_, failed_target)| target == Target::Leader || *failed_target == Target::Any)?;
        self.is_ongoing.swap(false, Ordering::Relaxed).then(|| now - started_at)
    }
}

/// Notes how a read, a write or the beginning of a watch has ended, to report an outage once, and its end.
#[inline]
pub(crate) fn call_ended(shared: &Shared, target: Target, error: Option<&Error>) {
    // Only a failure outside an outage, or a success within one, can change anything.
    if cfg!(feature = "tracing") && error.is_some() != shared.outage.is_ongoing.load(Ordering::Relaxed) {
        report_outage(shared, target, error);
    }
}

#[cold]
fn report_outage(shared: &Shared, target: Target, error: Option<&Error>) {
    let outage = &shared.outage;
    let servers = &shared.settings.servers;
    let now = crate::runtime::now();
    if let Some(error) = error {
        // An available cluster gives permanent refusals and limits watches, too, so neither begins an outage.
        if error.kind() != ErrorKind::Refused && *error != Error::TooManyWatches && outage.begin(target, now)
        {
            #[cfg(feature = "tracing")]
            tracing::warn!(target: "quorate_client", ?servers, %error, "the cluster is unavailable");
        }
    } else if let Some(after) = outage.end(target, now) {
        #[cfg(feature = "tracing")]
        tracing::info!(target: "quorate_client", ?servers, ?after, "the cluster is available again");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_answers_of_followers_nor_an_overload_repeat_the_warning() {
        let outage = Outage::default();
        let now = Instant::now();
        assert!(outage.begin(Target::Leader, now));
        assert_eq!(outage.end(Target::Any, now), None);
        assert_eq!(outage.end(Target::Leader, now), Some(Duration::ZERO));
        assert!(!outage.begin(Target::Leader, now));
        assert!(outage.begin(Target::Any, now + WARNING_PAUSE));
        assert!(!outage.begin(Target::Any, now + 9 * WARNING_PAUSE));
        assert_eq!(outage.end(Target::Any, now + 9 * WARNING_PAUSE), Some(8 * WARNING_PAUSE));
    }
}
