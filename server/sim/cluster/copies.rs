//! Writes that are acknowledged with fewer or more copies than the quorum (n). This module chooses the
//! options, and checks the receipts.

use quorate_protocol::Quorums;
use quorate_protocol::request::{Acks, WriteOptions};
use quorate_protocol::response::{Outcome, Receipt};

use super::counts::Happened;
use super::{Cluster, host_of};
use crate::sim::world::answer::Answer;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{Moment, below, count, now};

/// Chooses how many replicas must hold a write before it is acknowledged: usually the quorum, sometimes
/// another allowed number. Some writes also ask for an answer after each new copy.
pub(super) fn choose(is_conditional: bool, quorums: Quorums) -> WriteOptions {
    let lowest = if is_conditional { quorums.quorum() } else { 1 };
    let copies = lowest + below(u64::from(quorums.replicas() - lowest) + 1) as u8;
    let (acks, progress) = match below(16) {
        0..2 => (Acks::Copies(copies), false),
        2 => (Acks::All, false),
        3 => (Acks::Copies(copies), true),
        _ => (Acks::Quorum, false),
    };
    WriteOptions { acks, progress, ..WriteOptions::default() }
}

/// The number of copies that a write asks for, if the leader has these quorums.
fn wanted(options: WriteOptions, quorums: Quorums) -> u8 {
    match options.acks {
        _ if options.progress => quorums.replicas(),
        Acks::Quorum => quorums.quorum(),
        Acks::Copies(copies) => copies,
        Acks::All => quorums.replicas(),
    }
}

impl Cluster {
    /// Checks the replicas that an answer names as holders of an entry, at the time when the answer is sent.
    /// Each of them must have the entry on its disk, unless it has heard of a later leader, which may have
    /// replaced the entry.
    pub(super) fn check_copies(&mut self, answer: &Answer<'_>) {
        let receipt = match (answer, answer.written()) {
            (Answer::Released(Outcome::Progress { receipt }), _) => {
                count(Happened::Progresses);
                *receipt
            }
            (Answer::Released(Outcome::Stored { receipt }), _) => *receipt,
            (_, Some(written)) => written.receipt,
            _ => return,
        };
        let Receipt { term, index, survives_failover, survivable_losses, .. } = receipt;
        for holder in receipt.holders.iter() {
            let member = &self.machines[host_of(holder)];
            let holds = member.model.hard_state.term > term || member.has_ever_had(index, term);
            assert!(holds, "node {holder} is said to hold entry {index} of term {term}");
        }
        let is_committed = self.oracle.committed(index).is_some_and(|entry| entry.term == term);
        assert!(is_committed || !survives_failover, "entry {index} is said to be safe, and is not committed");
        assert!(
            survives_failover || survivable_losses == 0,
            "entry {index} survives losses, but no failover"
        );
    }

    /// Checks an acknowledgement that says that the write is not committed yet. This answer is right only if
    /// the write asked for fewer copies than the quorum. The quorum may have changed since the leader took
    /// the write, so this tries every quorum that the cluster has had.
    pub(super) fn stored(&mut self, options: WriteOptions, receipt: &Receipt) {
        let known = self.oracle.configurations.quorums();
        let is_right = |asked: &Quorums| {
            let copies = wanted(options, *asked);
            let is_below = known.iter().any(|quorums| copies < quorums.quorum());
            is_below && receipt.holders.len() >= usize::from(copies)
        };
        assert!(known.iter().any(is_right), "a write is stored that was to be committed: {receipt:?}");
        assert!(!receipt.survives_failover, "{receipt:?}");
        count(Happened::StoredBelowN);
    }

    /// Checks that a receipt names as many replicas that hold the write as the client has asked for. There
    /// may be fewer only at the deadline, or if the node is stopping or no longer leads.
    pub(super) fn check_wish(
        &mut self,
        options: WriteOptions,
        (arrived, deadline): (Moment, Moment),
        from: Host,
        receipt: &Receipt,
    ) {
        let quorums = self.oracle.configurations.newest().quorums();
        let wanted = wanted(options, quorums);
        if wanted <= quorums.quorum() {
            return;
        }
        if receipt.holders.len() >= usize::from(wanted) {
            return count(Happened::WrittenAboveN);
        }
        count(Happened::WrittenWithFewerCopies);
        let is_early = now() - arrived < deadline - deadline / 50; // The node's clock may be fast.
        // If the quorums have changed, the leader may have waited for another number of copies.
        let is_certain = is_early && self.oracle.configurations.quorums().len() == 1;
        let Some(life) = self.machines[from].life.as_ref().filter(|_| is_certain) else { return };
        let leads = life
            .process
            .node
            .replica()
            .is_some_and(|replica| replica.is_leader() && replica.term() == receipt.term);
        assert!(
            !leads || life.process.node.is_stopping(),
            "of {wanted} copies only {receipt:?} are waited for"
        );
    }
}
