//! What a node measures and counts. Nothing here decides anything.

mod batches;
mod calls;
mod histograms;
mod lag;
mod notes;
mod slow_calls;
mod times;

use quorate_protocol::NodeId;
use quorate_protocol::peer::Ack;
use quorate_protocol::response::MessageCounts;

use crate::replica::{Replica, Time};
use batches::{Batches, BatchesSerialised};
use histograms::Serialiser;
use notes::Notes;

pub use calls::Calls;
pub(crate) use calls::{CallGroup, CallMetrics};
pub(super) use lag::{Lag, LagSerialised};
pub(super) use slow_calls::Call;

/// The metrics of a node, apart from those of its [`Calls`].
#[derive(Debug)]
pub(super) struct Metrics {
    pub(super) batches: Batches,
    pub(super) lag: Lag,
    pub(super) notes: Notes,
    pub(super) sent: MessageCounts,
    pub(super) received: MessageCounts,
}

/// The histograms of a status. They stay empty unless the client asks for them.
#[derive(Default)]
pub(super) struct Histograms {
    pub(super) batches: BatchesSerialised,
    /// The lag of each follower, in the same order as the followers in the status.
    pub(super) lags: Vec<LagSerialised>,
}

impl Metrics {
    pub(super) fn new() -> Self {
        Self {
            batches: Batches::new(),
            lag: Lag::new(std::iter::empty(), 0),
            notes: Notes::default(),
            sent: MessageCounts::default(),
            received: MessageCounts::default(),
        }
    }

    /// Starts the lag measurements again, because this node has begun or stopped leading.
    pub(super) fn restart_lag(&mut self, replica: &Replica) {
        self.lag = Lag::new(replica.followers().map(|(node, _)| node), replica.leadership_start_index());
    }

    /// Measures how far a follower lags behind, from its acknowledgement `ack`. This node may have refused
    /// the indexes in `ack`, so the measurement uses the last ones that this node has accepted.
    pub(super) fn acknowledged(&mut self, now: Time, replica: &Replica, from: NodeId, ack: &Ack) {
        if let Some(progress) = replica.follower(from) {
            let ack = Ack { durable: progress.durable, applied: progress.applied, ..*ack };
            self.lag.acknowledged(from, &ack, now);
        }
    }

    pub(super) fn histograms(&self, followers: impl Iterator<Item = NodeId>) -> Histograms {
        let mut serialiser = Serialiser::new();
        Histograms {
            batches: self.batches.serialised(&mut serialiser),
            lags: followers.map(|node| self.lag.serialised(node, &mut serialiser)).collect(),
        }
    }
}
