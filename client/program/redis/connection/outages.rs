//! [`Outages`]: the shards that have not answered a connection.
//!
//! The commands that had come by then fail at once if they need such a shard. If each waited in turn, the library would give
//! up, and send the pipeline again. Nor may a command overtake a write whose outcome is unknown.

use quorate_client::shards::HOME;
use quorate_client::{Error, ErrorKind};

use crate::redis::engine::Destination;
use crate::redis::proxy::Order;

#[derive(Default)]
pub(super) struct Outages {
    known: Vec<(Destination, Error)>,
    /// Whether an outage was noted since the connection last read its input.
    pub(super) has_news: bool,
}

impl Outages {
    pub(super) fn note(&mut self, destination: Destination, error: Error) {
        if error.kind() != ErrorKind::Refused {
            self.known.push((destination, error));
            self.has_news = true;
        }
    }

    /// The error of a command that needs several shards, or all.
    pub(super) fn any_error(&self) -> Option<Error> {
        self.error_at(self.known.first()?.0, false, Order::Slot)
    }

    /// The error of a command that must not be tried.
    pub(super) fn error_at(&self, destination: Destination, writes: bool, order: Order) -> Option<Error> {
        self.known.iter().find_map(|(failed, error)| {
            let needs_failed_shard = [destination.shard(), Some(HOME)].contains(&failed.shard());
            if error.kind() == ErrorKind::Retryable {
                return needs_failed_shard.then(|| error.clone());
            }
            let would_overtake = [destination, *failed].contains(&Destination::Anywhere)
                || writes && order == Order::Connection;
            (needs_failed_shard || would_overtake).then_some(Error::Deadline)
        })
    }
}
