//! Decides where calls go after a server has refused one.
//!
//! An address may lead to another node each time, for example through a load balancer. So if a refusal shows that a
//! new connection could do better, the client gives up the present one.

use std::time::{Duration, Instant};

use quorate_protocol::handshake::NodeAddress;
use quorate_protocol::response::Refusal;

use super::Route;

/// How often the client connects again to an address that will probably lead to the same node.
const RECONNECTION_INTERVAL: Duration = Duration::from_secs(1);

/// What the client does after a refusal.
#[derive(Debug, Default)]
pub(crate) struct Detour {
    /// Whether calls now go to another server.
    pub(crate) changes_server: bool,
    /// The connection that has brought the refusal is given up if it has this age.
    pub(crate) reconnects_from_age: Option<Duration>,
}

impl Route {
    /// Notes that a server has refused a call.
    pub(crate) fn refused(&mut self, at: usize, refusal: &Refusal, now: Instant) -> Detour {
        match refusal {
            Refusal::NotLeader { leader: Some(leader) } => {
                let changes_server = self.not_leader(at, Some(leader));
                let is_balanced = self.retry_via_load_balancer(at) || self.has_missed(at, leader);
                Detour { changes_server, reconnects_from_age: is_balanced.then_some(Duration::ZERO) }
            }
            Refusal::NotLeader { leader: None } => {
                // The leader's address has led to another node. If that is cut off, it never names a leader.
                let reconnects_from_age = self.only_has_number_of_leader(at).then_some(RECONNECTION_INTERVAL);
                Detour { changes_server: self.not_leader(at, None), reconnects_from_age }
            }
            Refusal::NotReady(_) => {
                // Only a new welcome tells which cluster the node has joined.
                let reconnects_from_age = self.is_unformed(at).then_some(Duration::ZERO);
                Detour { changes_server: self.not_ready(at), reconnects_from_age }
            }
            Refusal::Stopping => {
                // A removed node says this for as long as it runs, but the address may lead to a member by now.
                self.avoid(at, now);
                Detour { changes_server: true, reconnects_from_age: Some(RECONNECTION_INTERVAL) }
            }
            _ => Detour::default(),
        }
    }

    /// Whether a server has the leader's address, which has led to another node.
    fn has_missed(&self, at: usize, leader: &NodeAddress) -> bool {
        *self.servers[at].address == *leader.address && self.met_instead_of(leader).is_some()
    }
}
