//! [`EndingTask`]: ends a client that was closed.

use std::sync::Arc;

use async_io::Timer;
use futures_lite::future;

use crate::cluster::shared::Shared;

/// The task that shuts a client down once the client is closed. Until then, the task keeps the list of nodes
/// up to date.
///
/// If the [`Driver`](crate::Driver) that runs this task is dropped earlier, this task is dropped, too. Its
/// `drop` then ends all open calls with an error. Nothing else would end them.
pub(crate) struct EndingTask(Arc<Shared>);

impl EndingTask {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Waits until the client is closed and no call is open, and then ends all connections.
    pub(crate) async fn run(self) {
        future::or(self.0.calls.down_to(0), follow_nodes(&self.0)).await;
        self.0.finish();
    }
}

impl Drop for EndingTask {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// Asks again and again which nodes the cluster has. An idle client asks, too: otherwise all nodes that it
/// knows could be replaced before its next call.
async fn follow_nodes(shared: &Arc<Shared>) {
    loop {
        // The pause is random, so that clients which started together do not ask together.
        Timer::after(shared.settings.nodes_pause.mul_f64(1.0 + fastrand::f64())).await;
        shared.ask_for_nodes().await;
    }
}
