//! Copies of requests, which reach nodes that the client would not ask.
//!
//! The copy of a write in a session travels through failovers, restarts, checkpoints and truncations, and may arrive
//! long after its call has ended. Some copies have the same sequence number, but another write. Every answer must be
//! the first result, or say that the session no longer knows it.

use std::rc::Rc;

use quorate_protocol::request::{Consistency, Mutation, Operation, SessionSequence, Write, WriteOptions};

use super::Cluster;
use super::counts::Happened;
use super::oracle::value_of;
use super::requests::Question;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{MILLISECOND, among, below, count, one_in, one_of};

impl Cluster {
    pub(super) fn maybe_copy(&mut self, host: Host, request: &Rc<[u8]>) {
        let plan = self.workload.sessions;
        let copy = request.clone();
        match Question::parse(request) {
            Question::Write(WriteOptions { session: Some(at), .. }, _) if below(100) < plan.copied_in_100 => {
                let delay = below(one_of(&[3 * MILLISECOND, plan.copy_delay_max]));
                self.after(delay, move |cluster| cluster.repeat_write(host, at, copy));
            }
            Question::Read(..) if one_in(4) => {
                self.after(0, |cluster| _ = cluster.inject(among(cluster.machines.len()), copy));
            }
            _ => {}
        }
    }

    /// Clients soon leave a leader that has a successor. But only a read after the successor's commit can be stale.
    /// The same holds for the nodes that still follow the former leader.
    pub(super) fn read_in_former_terms(&mut self) {
        let term = self.oracle.term(self.oracle.last());
        let former =
            self.replicas().filter(|(_, replica)| replica.leader().is_some() && replica.term() < term);
        for (host, is_leader) in Vec::from_iter(former.map(|(host, replica)| (host, replica.is_leader()))) {
            let consistency =
                if is_leader { Consistency::Linearizable } else { Consistency::LinearizableAtMember };
            self.ask(host, 1000, Operation::Get { consistency, key: b"key 0" });
        }
    }

    fn repeat_write(&mut self, asked: Host, at: SessionSequence, request: Rc<[u8]>) {
        // TCP doubles nothing. So a client may rely on a refusal, and a copy must not be the first to take effect.
        if !self.oracle.has_executed(at) {
            let leader = self.machines[asked].replica().filter(|replica| replica.is_leader());
            if leader.is_some_and(|leader| self.oracle.has_appended(leader.term(), at)) {
                count(Happened::CopiesBeforeTheCommit);
                self.inject(asked, request);
            }
            return;
        }
        count(Happened::Copies);
        let host = self.leader().filter(|_| !one_in(3)).unwrap_or(among(self.machines.len()));
        if one_in(8) {
            let operation = self.next_operation();
            self.oracle.refused(operation);
            let options = WriteOptions { session: Some(at), ..WriteOptions::default() };
            let value = &value_of(operation, 3);
            self.ask(
                host,
                1000,
                Operation::Write { options, write: Write::One(Mutation::Set { key: b"other", value }) },
            );
        } else {
            self.inject(host, request);
        }
    }
}
