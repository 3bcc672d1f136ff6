//! [`LeaderPosition`]: shows the client which replicas lack committed entries.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_protocol::request::Token;

use crate::model::lock::lock;

/// How far the log was committed when the client last asked the leader. A replica that has applied less is
/// behind. All watches of the client share this value, so the leader is asked only once for all of them.
#[derive(Default)]
pub(crate) struct LeaderPosition(Mutex<State>);

#[derive(Default)]
struct State {
    /// The term and index of the last entry that the leader had committed; index 0 if the leader did not
    /// answer.
    committed: Token,
    asked: Option<Instant>,
}

impl LeaderPosition {
    /// Returns the last entry that the leader had committed; index 0 if it is not known.
    pub(crate) fn committed(&self) -> Token {
        lock(&self.0).committed
    }

    /// Notes the answer of the leader.
    pub(crate) fn set(&self, committed: Token) {
        lock(&self.0).committed = committed;
    }

    /// Whether the caller has to ask the leader for its commit index again, because the last request was at
    /// least `pause` ago.
    pub(crate) fn is_due(&self, pause: Duration) -> bool {
        let now = Instant::now();
        let mut state = lock(&self.0);
        let is_due = state.asked.is_none_or(|asked| now.saturating_duration_since(asked) >= pause);
        if is_due {
            state.asked = Some(now);
        }
        is_due
    }
}
