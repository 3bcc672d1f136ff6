//! Notices which connected clients belong to no user, as users come and go.

use std::rc::Rc;
use std::time::Duration;

use super::EventLoop;

/// The limits of a connection follow a change of users within this time. Its permissions follow at once.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

impl EventLoop {
    /// Whether any program could get past the users by posing as another member.
    pub(crate) fn exposes_users(&self) -> bool {
        self.node.borrow().exposes_users()
    }
}

/// Tells the guard which clients are [unauthenticated connections](crate::serve::net::guard). Returns only when
/// the node must stop, because it would [expose the users](EventLoop::exposes_users).
pub(crate) async fn keep_checking_clients(event_loop: Rc<EventLoop>) {
    loop {
        event_loop.reactor.sleep(RECHECK_INTERVAL).await;
        let now = event_loop.now();
        for (client, is_unauthenticated) in event_loop.node.borrow().judge_clients(now) {
            event_loop.guard.judge(client, is_unauthenticated, now);
        }
        // A node that catches up may pass users that a later entry removes.
        if event_loop.exposes_users() && event_loop.node.borrow().behind(now).is_some() {
            return;
        }
    }
}
