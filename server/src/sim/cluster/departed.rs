//! Clients that request entries which may never come, with the longest deadline, and disconnect at once.
//!
//! A node must forget their requests. When the other clients have their answers, no node may have work left.

use quorate_protocol::Term;
use quorate_protocol::request::{Consistency, Operation, Request, Token};

use super::Cluster;
use super::machine::Arrived;
use super::schedule::Host;

/// The lowest number of a client that disconnects at once.
const FIRST: u64 = 1 << 32;

impl Cluster {
    pub(super) fn ask_and_depart(&mut self, host: Host) {
        self.calls += 1;
        let client = FIRST + self.calls;
        let token = Token { term: Term::MAX, index: self.oracle.last() + 1_000_000 };
        let operation = Operation::Get { consistency: Consistency::Session(token), key: b"key 0" };
        let request = Request { id: self.calls, deadline_ms: u32::MAX, operation };
        let message = postcard::to_stdvec(&request).unwrap().into();
        self.arrives(host, Arrived::Request { client, message });
        self.arrives(host, Arrived::ClientClosed(client));
    }

    /// Whether no node has an open request.
    pub(super) fn nobody_is_busy(&self) -> bool {
        self.members.iter().filter_map(|member| member.life.as_ref()).all(|life| !life.process.node.is_busy())
    }
}
