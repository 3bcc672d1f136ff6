//! What the client reports with the feature `tracing`. Without the feature, all of this compiles to nothing.
//!
//! No report has a value or a token. The caller must hold no lock, because a subscriber may use the client.

#![cfg_attr(not(feature = "tracing"), allow(unused_variables))]

use quorate_protocol::NodeId;

use crate::cluster::link::Outgoing;
use crate::cluster::retry::TryFailure;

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
    pub(crate) fn trying(&mut self, operation: &impl Outgoing, server: &str) {
        #[cfg(feature = "tracing")]
        {
            let new = || tracing::debug_span!(target: "quorate_client", "call", operation = operation.name());
            let span = &*self.span.get_or_insert_with(new);
            if let Some(after) = self.failure.take() {
                tracing::debug!(target: "quorate_client", parent: span, server, ?after, "sent again");
            }
        }
    }

    pub(crate) fn failed(&mut self, failure: &TryFailure) {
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

pub(crate) fn leader_is_now(server: &str) {
    #[cfg(feature = "tracing")]
    tracing::info!(target: "quorate_client", server, "leader is now");
}
