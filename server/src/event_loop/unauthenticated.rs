//! Notices which connected clients belong to no user, as users come and go.

use std::rc::Rc;
use std::time::Duration;

use super::EventLoop;

/// The limits of a connection follow a change of users within this time. Its permissions follow at once.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Tells the guard which clients are [unauthenticated connections](crate::net::guard). Warns once if there are users, but the node
/// does not demand TLS. Never returns.
pub(crate) async fn keep_checking_clients(event_loop: Rc<EventLoop>, demands_tls: bool) {
    let mut must_warn = !demands_tls;
    loop {
        event_loop.reactor.sleep(RECHECK_INTERVAL).await;
        let (node, now) = (event_loop.node.borrow(), event_loop.now());
        for (client, is_unauthenticated) in node.judge_clients(now) {
            event_loop.guard.judge(client, is_unauthenticated, now);
        }
        if must_warn && node.has_users() {
            must_warn = false;
            tracing::warn!(
                "the cluster has users, but this node takes connections without TLS: a program that reaches the \
                 port for nodes can pose as a node, and gets all data without an access token. Give all nodes \
                 --tls DIR, and leave out --tls-optional"
            );
        }
    }
}
