//! Writes that begin at a steady rate, however the earlier ones fare. They find the newest leader at once.

use std::collections::BTreeMap;

use quorate_protocol::request::{Mutation, Operation, Request, Write, WriteOptions};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{Index, parse};

use super::machine::Machine;
use crate::sim::effects::encoded;
use crate::sim::world::nodes::Host;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, now};

pub(super) const WRITES_PER_SECOND: u64 = 20;
pub(super) const TIMEOUT: Moment = 2 * SECOND;

/// The time at which a write began is also its id and its key.
#[derive(Default)]
pub(super) struct Load {
    /// The writes without a result, and the node that has each.
    open: BTreeMap<Moment, Option<Host>>,
    pub(super) acknowledged: Vec<(Moment, Index)>,
    /// The newest write that has failed.
    pub(super) failed: Moment,
    /// When the last series of failures began and ended. A second without one ends it.
    pub(super) failing: (Moment, Moment),
}

impl Load {
    /// Begins a write, and sends all that the leader does not have.
    pub(super) fn write(&mut self, value_bytes: u64, leader: Option<Host>, machines: &mut [Machine]) {
        self.open.insert(now(), None);
        if let Some(began) = now().checked_sub(TIMEOUT) {
            self.fail(began);
        }
        let Some(leader) = leader else { return };
        let value = &vec![1; value_bytes as usize];
        for (&id, node) in self.open.iter_mut().filter(|(_, node)| **node != Some(leader)) {
            *node = Some(leader);
            let key = &id.to_be_bytes();
            let write = Write::One(Mutation::Set { key, value });
            let operation = Operation::Write { options: WriteOptions::default(), write };
            let deadline_ms = ((id + TIMEOUT - now()) / MILLISECOND) as u32;
            machines[leader].requests.push(encoded(&Request { id, deadline_ms, operation }));
        }
    }

    pub(super) fn hear(&mut self, from: Host, answer: &[u8]) {
        let Response { id, outcome } = parse(answer).unwrap();
        match outcome {
            Outcome::Written { receipt, .. } => {
                self.open.remove(&id);
                self.acknowledged.push((id, receipt.index));
            }
            _ if self.open.get(&id) != Some(&Some(from)) => {}
            Outcome::Refused(Refusal::Overloaded(_)) => self.fail(id),
            _ => _ = self.open.insert(id, None),
        }
    }

    fn fail(&mut self, id: Moment) {
        if self.open.remove(&id).is_some() {
            let (first, last) = self.failing;
            self.failing = (if now() > last + SECOND { now() } else { first }, now());
            self.failed = self.failed.max(id);
        }
    }
}
