//! Decides where calls go after a server has refused one, and whether the client
//! [dials that address again](crate::cluster::redial).
//!
//! An address may lead to another node each time, as that of a load balancer does. So there is one rule: **if a node
//! cannot serve a call, and the client knows no reachable leader, it dials the address again.** An address that is
//! dedicated to one node needs no new connection.

use std::time::Instant;

use quorate_protocol::response::Refusal;

use super::Route;

/// What the client does after a refusal.
#[derive(Debug)]
pub(crate) struct RouteDecision {
    /// Whether calls now go to another server.
    pub(crate) changes_server: bool,
    /// Whether the client looks for another node at the same address.
    pub(crate) should_redial: bool,
}

impl Route {
    /// Notes that a server has refused a call. Returns none if the refusal is no reason to leave the server.
    pub(crate) fn note_refusal(
        &mut self,
        index: usize,
        refusal: &Refusal,
        now: Instant,
    ) -> Option<RouteDecision> {
        let changes_server = match refusal {
            Refusal::NotLeader { leader } => self.note_not_leader(index, leader.as_ref()),
            Refusal::NotReady(_) => self.note_not_ready(index),
            Refusal::Behind { .. } => {
                self.mark_behind(index, now);
                true
            }
            Refusal::Stopping => {
                // A removed node says this for as long as it runs, and its address may pass to a new member.
                self.servers[index].is_dedicated = false;
                self.avoid(index, now);
                true
            }
            _ => return None,
        };
        // Without discovery, the leader is of no use to a read that may go only to the named servers.
        let is_for_leader = matches!(refusal, Refusal::NotLeader { .. });
        let leader = self.leader.map(|leader| &self.servers[leader]);
        let has_usable_leader = leader.is_some_and(|leader| {
            !leader.is_unreachable && (is_for_leader || self.is_read_candidate(leader))
        });
        Some(RouteDecision {
            changes_server,
            should_redial: !has_usable_leader && !self.servers[index].is_dedicated,
        })
    }

    /// Whether writes go to the silent server, and a new connection to the server at `index` may reach its node.
    pub(crate) fn may_bypass(&self, index: usize, silent_index: usize) -> bool {
        self.server_for_leader() == silent_index && !self.servers[index].is_dedicated
    }
}
