//! What ends a running replica, and how it then shuts down.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;
use quorate_protocol::Index;
use smol::Task;

use super::{ServerError, ServerSettings};
use crate::node::NodeError;
use crate::serve::event_loop::{EventLoop, StopRequest, unauthenticated};
use crate::serve::net::reactor::Reactor;
use crate::storage::directory::LockLocation;

/// While the cluster forms, a restored replica checks at this interval whether it must raise its origin.
const ORIGIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which a replica checks that its data directory still exists, and the number of consecutive
/// checks that must fail before it stops. A single failure is allowed: an operator may move the directory and
/// put a link in its place.
const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const DIRECTORY_MISSES_MAX: u32 = 2;

/// Why a running replica ends.
pub(super) enum EndReason {
    Stopped,
    Killed,
    UsersWithoutTls,
    HigherOrigin(Index),
    Failed(NodeError),
}

/// Waits until the replica fails, or is told to stop. If it is told to stop, this also lets the
/// event loop finish its pending work.
pub(super) async fn wait_for_end(
    event_loop: &Rc<EventLoop>,
    stop_request: &StopRequest,
    iterations: Task<NodeError>,
    gone: impl Future<Output = NodeError>,
) -> EndReason {
    let told = async {
        stop_request.wait().await;
        EndReason::Stopped
    };
    let exposed = async {
        unauthenticated::keep_checking_clients(event_loop.clone()).await;
        EndReason::UsersWithoutTls
    };
    let stop = async {
        let reason = future::or(told, exposed).await;
        tracing::info!("stopping");
        event_loop.drain().await;
        reason
    };
    let failed = async { EndReason::Failed(iterations.await) };
    let gone = async { EndReason::Failed(gone.await) };
    let must_rise = async { EndReason::HigherOrigin(wait_for_higher_origin(event_loop).await) };
    future::or(failed, future::or(gone, future::or(stop, must_rise))).await
}

/// Waits until this restored replica must raise its origin, which may be never.
async fn wait_for_higher_origin(event_loop: &EventLoop) -> Index {
    while !event_loop.awaited().is_empty() {
        if let Some(index) = event_loop.higher_origin() {
            tracing::info!(
                index,
                "the restored nodes have agreed on their first index: loading the data again"
            );
            return index;
        }
        event_loop.reactor.sleep(ORIGIN_CHECK_INTERVAL).await;
    }
    future::pending().await
}

/// Waits until the data directory is gone. Another thread checks this, because the disk may hang.
pub(super) async fn directory_gone(
    reactor: &Reactor,
    settings: &ServerSettings,
    lock: LockLocation,
) -> NodeError {
    let mut misses = 0;
    while misses < DIRECTORY_MISSES_MAX {
        reactor.sleep(DIRECTORY_CHECK_INTERVAL).await;
        let (disk, lock) = (settings.disk.clone(), lock.clone());
        let is_lost = smol::unblock(move || lock.is_lost(&*disk)).await;
        misses = if is_lost { misses + 1 } else { 0 };
    }
    lock.error().into()
}

/// Ends the tasks, and then the event loop.
pub(super) async fn shut_down(
    event_loop: &EventLoop,
    tasks: Vec<Task<()>>,
    reason: EndReason,
) -> Result<(), ServerError> {
    // Every task is cancelled and awaited, so that the ports close before the node waits for its disk.
    for task in tasks {
        task.cancel().await;
    }
    match reason {
        EndReason::Stopped | EndReason::HigherOrigin(_) => Ok(event_loop.stop()?),
        EndReason::UsersWithoutTls => {
            event_loop.stop()?;
            Err(ServerError::UsersWithoutTls)
        }
        EndReason::Killed => {
            event_loop.abort();
            Ok(())
        }
        EndReason::Failed(error) => {
            event_loop.abort();
            Err(error.into())
        }
    }
}
