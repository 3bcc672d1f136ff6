//! Keeps this node connected to the members of the cluster.
//!
//! Log entries can change the members and their addresses. This node has a link to each other member, which
//! reconnects whenever its connection ends. After a change, this node ends the links to removed members and
//! to old addresses, and begins the missing links. All other links stay up. This node also closes the
//! connection that a removed member has opened. When that member connects again, it is refused, and so learns
//! that it was removed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use futures_lite::future::{self, BoxedLocal};
use quorate_protocol::NodeId;

use super::EventLoop;
use super::dial::PeerDialer;
use super::peers::keep_link;
use crate::node::LinkState;

/// A link to a member: its address, and the work that keeps it connected.
struct Link {
    address: String,
    keeping: BoxedLocal<()>,
}

/// Keeps this node connected to all other members of the cluster, also after the members have changed. Never
/// returns. If the future is dropped, all connections end with it.
pub(crate) async fn keep_links(event_loop: Rc<EventLoop>, dialer: impl Fn(NodeId, String) -> PeerDialer) {
    let own = event_loop.introduction().node;
    let begin = |node: NodeId, address: &str| -> BoxedLocal<()> {
        Box::pin(keep_link(event_loop.clone(), dialer(node, address.to_owned())))
    };
    let mut links = BTreeMap::new();
    loop {
        let changed = event_loop.members.changed.listen();
        let mut members = event_loop.members.addresses.borrow().clone();
        members.remove(&own);
        for node in match_links_to_members(&mut links, &members, begin) {
            tracing::info!(%node, "ended the link to a node: it is no longer a member, or has a new address");
            event_loop.remove_peer(node);
            event_loop.node.borrow_mut().note_link(node, None);
            if !members.contains_key(&node) {
                event_loop.close_accepted(node);
            }
        }
        // One task polls all links, so that no link can outlive the task. That costs little, because there
        // are few links and they rarely wake.
        let keeping = poll_fn(|context| {
            for link in links.values_mut() {
                // This future is never ready, because a link is kept for ever.
                let _ = link.keeping.as_mut().poll(context);
            }
            Poll::Pending
        });
        future::or(changed, keeping).await;
    }
}

/// Ends each link whose node is not in `members`, or has another address there. Begins a link to each member
/// that has none. Returns the nodes whose link has ended.
fn match_links_to_members(
    links: &mut BTreeMap<NodeId, Link>,
    members: &BTreeMap<NodeId, String>,
    begin: impl Fn(NodeId, &str) -> BoxedLocal<()>,
) -> Vec<NodeId> {
    let mut ended = Vec::new();
    links.retain(|node, link| {
        let stays = members.get(node) == Some(&link.address);
        if !stays {
            ended.push(*node);
        }
        stays
    });
    for (node, address) in members {
        links
            .entry(*node)
            .or_insert_with(|| Link { address: address.clone(), keeping: begin(*node, address) });
    }
    ended
}

impl EventLoop {
    /// Records the `HOST:PORT` that a replica has given as its own address. `address` is empty if the replica
    /// has given none.
    pub(super) fn note_address(&self, node: NodeId, address: &str) {
        if !address.is_empty() {
            self.members.stated.borrow_mut().insert(node, address.to_owned());
        }
        self.node.borrow_mut().note_address(node, address, &mut *self.effects.borrow_mut());
    }

    /// The `HOST:PORT` that a replica has given as its own address. `None` if the replica is not connected to
    /// this node now, or if this node is sure that its own addresses of the members are up to date.
    pub(super) fn stated_address(&self, node: NodeId) -> Option<String> {
        let is_here = self.effects.borrow().accepted.contains_key(&node);
        let may_have_moved = is_here && self.node.borrow().may_lack_addresses();
        self.members.stated.borrow().get(&node).filter(|_| may_have_moved).cloned()
    }

    pub(super) fn note_link(&self, node: NodeId, state: LinkState) {
        self.node.borrow_mut().note_link(node, Some(state));
    }

    /// Closes the connection that another replica has opened to this one.
    fn close_accepted(&self, node: NodeId) {
        let accepted = self.effects.borrow().accepted.get(&node).cloned();
        accepted.iter().for_each(|stream| stream.close());
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn members<const N: usize>(members: [(u8, &str); N]) -> BTreeMap<NodeId, String> {
        members.map(|(node, address)| (NodeId::try_from(node).unwrap(), address.to_owned())).into()
    }

    #[test]
    fn only_links_to_former_members_and_former_addresses_end() {
        let begun = Cell::new(0);
        let mut links = BTreeMap::new();
        let mut change_to = |members: BTreeMap<NodeId, String>| {
            begun.set(0);
            let begin = |_: NodeId, _: &str| -> BoxedLocal<()> {
                begun.set(begun.get() + 1);
                Box::pin(future::pending::<()>())
            };
            let ended = match_links_to_members(&mut links, &members, begin);
            (ended.into_iter().map(NodeId::get).collect::<Vec<_>>(), begun.get())
        };
        assert_eq!(change_to(members([(2, "b:1"), (3, "c:1")])), (vec![], 2));
        assert_eq!(change_to(members([(2, "b:1"), (3, "c:1"), (4, "d:1")])), (vec![], 1));
        assert_eq!(change_to(members([(2, "b:1"), (3, "c:2")])), (vec![3, 4], 1));
        assert_eq!(change_to(members([(2, "b:1"), (3, "c:2")])), (vec![], 0));
    }
}
