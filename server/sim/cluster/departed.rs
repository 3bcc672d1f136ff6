//! Clients that request entries which may never come, with the longest deadline, and disconnect at once.
//!
//! A node must forget their requests. When the other clients have their answers, no node may have work left.

use quorate_protocol::Term;
use quorate_protocol::request::{Consistency, Operation, Token};

use super::Cluster;
use crate::node::Event;
use crate::sim::world::network::Host;

impl Cluster {
    pub(super) fn ask_and_depart(&mut self, host: Host) {
        let token = Token { term: Term::MAX, index: self.oracle.last() + 1_000_000 };
        let operation = Operation::Get { consistency: Consistency::Session(token), key: b"key 0" };
        let client = self.ask(host, u32::MAX, operation);
        self.tell(host, Event::ClientClosed(client));
    }

    /// Whether no node has an open request.
    pub(super) fn nobody_is_busy(&self) -> bool {
        self.machines
            .iter()
            .filter_map(|member| member.life.as_ref())
            .all(|life| !life.process.node.is_busy())
    }
}
