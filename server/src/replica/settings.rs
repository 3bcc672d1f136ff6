//! What a replica starts with: its settings, and the state that its node found on disk.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_protocol::{Incarnation, Index, Leadership, NodeId, NodeSet, Quorums, Term};

use super::{Membership, Tail, Terms};

/// The settings of one replica.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's number.
    pub node: NodeId,
    /// A random number that identifies the node's data directory.
    pub incarnation: Incarnation,
    /// The nodes that form the cluster.
    pub nodes: NodeSet,
    /// The number of replicas (m), and how many of them must hold a write before it is acknowledged (n).
    pub quorums: Quorums,
    /// Whether the settings name a fixed leader, or the replicas elect one.
    pub leadership: Leadership,
    /// The time between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// A node campaigns if it hears no leader for this time, plus a random part of up to the same length. A
    /// follower that does not answer for this time counts as unreachable.
    pub election_timeout: Duration,
    /// The seed for the random part of the timeouts. Nodes with the same seed still get different timeouts.
    pub election_seed: u64,
    /// The length of a leader's lease (R22). A node that has heard a leader, or has just started, votes for
    /// no other node during this time. So a leader that was just confirmed can answer reads for nine tenths
    /// of this time without asking again. With `None`, other replicas must confirm the leader for every read.
    pub lease: Option<Duration>,
    /// The limit for entries that are not committed, not applied, or not durable on the leader's own disk, in
    /// bytes. Above it the leader refuses writes.
    pub uncommitted_bytes_max: usize,
    /// The limit for bytes that were sent to one follower and are not acknowledged. At this limit the leader
    /// sends no more entries until the follower answers.
    pub window_bytes_max: usize,
    /// How many bytes of applied entries a leader keeps in memory, to send them to slower followers.
    pub tail_bytes_max: usize,
    /// The limit for checkpoint bytes sent to one follower per second; 0 for no limit.
    pub transfer_bytes_per_second: u64,
}

/// What a node has durably promised: the highest term that it has seen, and its vote in that term (R5).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HardState {
    /// The highest term that the node has seen. The node refuses messages of lower terms.
    pub term: Term,
    /// The node's vote in this term. It is cleared only when the term rises (R6).
    pub voted_for: Option<NodeId>,
}

impl HardState {
    /// Whether a node that has promised `earlier` may store this hard state. The term must not fall, and a vote
    /// must not change within its term (R6).
    pub(crate) fn may_follow(&self, earlier: &Self) -> bool {
        self.term > earlier.term
            || self.term == earlier.term
                && (earlier.voted_for.is_none() || self.voted_for == earlier.voted_for)
    }
}

/// The state that a node found in its data directory at the start.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The stored hard state.
    pub hard_state: HardState,
    /// The last term that this node has led, according to its disk; 0 for none.
    pub led: Term,
    /// The first of the consecutive terms up to `led` that this node has led; 0 if only `led` is known.
    pub led_since: Term,
    /// The first index of each term in the log and the checkpoint.
    pub terms: Terms,
    /// The voting members.
    pub members: Membership,
    /// The term and index at which the log ended before it was damaged; `None` if it is intact (R8).
    pub held: Option<(Term, Index)>,
    /// The last entry that is applied to the data in memory. All entries up to it were committed.
    pub applied: Index,
    /// The entries after `applied`. All of them are durable on this node, but they may be uncommitted (R17).
    pub tail: Tail,
    /// Whether the replica had withdrawn.
    pub has_withdrawn: bool,
}

impl Recovered {
    /// The consecutive terms up to `led` that this node has led. No other node can have led between them.
    pub(super) fn terms_led(&self) -> RangeInclusive<Term> {
        let first_term = if self.led_since == 0 { self.led } else { self.led_since };
        first_term..=self.led
    }
}

/// For a node that now leads in `term`, returns the first term of its unbroken run of terms as leader. Its
/// previous run lasted from `since` to `led`; `led` is 0 if it had never led.
pub(crate) fn led_since(since: Term, led: Term, term: Term) -> Term {
    if led > 0 && term <= led + 1 { since } else { term }
}
