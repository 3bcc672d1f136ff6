//! [`LeaderPosition`]: shows the client which replicas lack committed entries.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_protocol::Index;
use quorate_protocol::request::{Consistency, Operation, Token};

use crate::cluster::call::{Call, Policy};
use crate::cluster::changes::Changes;
use crate::cluster::deadline::{Deadline, within};
use crate::cluster::readers::{PROBE_KEY, PROBE_TIMEOUT};
use crate::cluster::shared::Shared;
use crate::model::lock;
use crate::model::reply::Reply;
use crate::runtime::{self, Timer};

/// The least time between two requests for the leader's commit index on behalf of watches at stale replicas.
const LEADER_QUERY_PAUSE: Duration = Duration::from_millis(250);

/// How far the log was committed when the client last asked the leader. A replica that has applied less is
/// behind. All watches of the client share this value, so the leader is asked only once for all of them.
#[derive(Default)]
pub(crate) struct LeaderPosition {
    state: Mutex<PositionState>,
    /// Wakes waiting tasks when a request for the leader's commit index has ended.
    query_ended: Changes,
}

#[derive(Default)]
struct PositionState {
    /// The term and index of the last entry that the leader had committed; index 0 if the leader did not
    /// answer.
    committed: Token,
    queried_at: Option<Instant>,
    is_querying: bool,
}

impl LeaderPosition {
    /// Returns the last entry that the leader had committed; index 0 if it is not known.
    pub(crate) fn committed(&self) -> Token {
        lock(&self.state).committed
    }

    /// Whether the caller has to ask the leader for its commit index again, because the last request was at
    /// least `pause` ago.
    fn begin_query_if_due(&self, pause: Duration) -> bool {
        let now = runtime::now();
        let mut state = lock(&self.state);
        let is_due = !state.is_querying
            && state.queried_at.is_none_or(|queried_at| now.saturating_duration_since(queried_at) >= pause);
        if is_due {
            state.queried_at = Some(now);
            state.is_querying = true;
        }
        is_due
    }
}

/// Returns the commit index that the leader has last reported; 0 if it is not known. If the leader was last
/// asked long ago, also starts a background task that asks again.
pub(crate) fn committed(shared: &Arc<Shared>) -> Index {
    refresh_commit_index_if_due(shared, shared.settings.nodes_pause);
    shared.leader_log_position.committed().index
}

/// Waits until the next request for the commit index has ended, and returns whether a leader has answered it.
pub(crate) async fn has_leader(shared: &Arc<Shared>) -> bool {
    // Listen before asking, so that a quick answer is not missed.
    let mut query_ended = shared.leader_log_position.query_ended.listen();
    loop {
        // No request may be due yet, so this is repeated until one has ended.
        refresh_commit_index_if_due(shared, LEADER_QUERY_PAUSE);
        if within(Timer::after(LEADER_QUERY_PAUSE), &mut query_ended).await.is_some() {
            return shared.leader_log_position.committed().index > 0;
        }
    }
}

fn refresh_commit_index_if_due(shared: &Arc<Shared>, pause: Duration) {
    if shared.leader_log_position.begin_query_if_due(pause) {
        let task_shared = shared.clone();
        // The call may first have to look up the leader's address and connect. Each of these steps may take
        // `connect_timeout`, and the first server may be a follower: hence the factor 4. The
        // limit `nodes_pause` makes the call end before the leader is asked again.
        let connect_time = shared.settings.connect_timeout.saturating_mul(4);
        let deadline =
            Deadline::after(PROBE_TIMEOUT.saturating_add(connect_time).min(shared.settings.nodes_pause));
        shared.spawn(async move {
            let mut call = Call::new(&task_shared, deadline, Policy::Brief);
            // The token of a linearizable read is a committed position, and every user may read this key.
            let operation = Operation::Get { consistency: Consistency::Linearizable, key: PROBE_KEY };
            let committed = match call.run(&operation).await {
                Ok(Reply::Lookup(lookup)) => lookup.token.0,
                // Perhaps there is no leader, so that no replica gets new entries. With index 0, no replica
                // counts as stuck.
                _ => Token::default(),
            };
            let mut state = lock(&task_shared.leader_log_position.state);
            state.committed = committed;
            state.is_querying = false;
            drop(state);
            task_shared.leader_log_position.query_ended.notify_all();
        });
    }
}
