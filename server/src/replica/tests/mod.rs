//! Tests of the replication core:
//!
//! - tests of one or a few replicas: [`commit`], [`configuration`], [`feeding`], [`follower`],
//!   [`late_answers`], [`obstacles`], [`leadership`], [`read_questions`], [`read_rounds`], [`repair`],
//!   [`slow_disks`], [`slow_lines`], [`split_votes`], [`successors`], [`transfer`];
//! - scripts of commands with the resulting actions: [`scripts`];
//! - every possible event in a small cluster: [`model`].
//!
//! The cluster simulation (`sim/cluster`) runs the core under random faults.

mod cluster;
mod commit;
mod configuration;
mod feeding;
mod follower;
mod late_answers;
mod leadership;
mod model;
mod obstacles;
mod read_questions;
mod read_rounds;
mod repair;
mod scripts;
mod slow_disks;
mod slow_lines;
mod split_votes;
mod successors;
mod transfer;

use std::time::Duration;

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Incarnation, Index, Leadership, Member, NodeId, Quorums, Term};

use super::{
    Durable, Input, Membership, Output, QuestionTicket, ReadState, ReadTicket, Recovered, Replica, Settings,
    Time,
};

const HEARTBEAT: Duration = Duration::from_millis(50);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// What a linearizable read waits for: a leader for its confirmation, and a follower for its leader's answer.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Ticket {
    Confirmation(ReadTicket),
    Answer(QuestionTicket),
}

impl Ticket {
    fn state(self, replica: &Replica) -> ReadState {
        match self {
            Self::Confirmation(ticket) => replica.read_state(&ticket),
            Self::Answer(ticket) => replica.follower_read_state(ticket),
        }
    }
}

fn node(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

/// The incarnation of a node whose disk was never replaced.
fn incarnation(id: u8) -> Incarnation {
    Incarnation(id.into())
}

fn member(id: u8) -> Member {
    Member { node: node(id), incarnation: incarnation(id) }
}

/// The log's report of a sync. The replica does not look at the size of the batch.
fn durable(generation: u64, index: Index, disk: Duration, sync: Duration) -> Input<'static> {
    Input::Durable(Durable { generation, index, disk, sync, entries: 0, bytes: 0 })
}

/// The members that formed the cluster.
fn founders(m: u8) -> Membership {
    Membership::new((1..=m).map(member))
}

/// The empty directory of a founding member.
fn fresh(m: u8) -> Recovered {
    Recovered { members: founders(m), ..Recovered::default() }
}

/// The settings of a cluster that node 1 leads.
fn settings(id: u8, m: u8, n: u8) -> Settings {
    Settings {
        node: node(id),
        incarnation: incarnation(id),
        nodes: (1..=m).map(node).collect(),
        quorums: Quorums::new(m, n).unwrap(),
        leadership: Leadership::Configured(node(1)),
        heartbeat: HEARTBEAT,
        election_timeout: ELECTION_TIMEOUT,
        election_seed: 0,
        lease: None,
        uncommitted_bytes_max: 1 << 20,
        window_bytes_max: 1 << 20,
        tail_bytes_max: 1 << 20,
        transfer_bytes_per_second: 0,
    }
}

/// The log entry that sets a key to `value`.
fn entry(term: Term, index: Index, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    entry::encode(term, index, &set(value), &mut bytes);
    bytes
}

/// One entry for each index, all of one term.
fn entries(term: Term, indexes: impl IntoIterator<Item = Index>) -> Vec<u8> {
    indexes.into_iter().flat_map(|index| entry(term, index, b"value")).collect()
}

fn set(value: &[u8]) -> Payload<'_> {
    Payload::Write { session: None, write: Write::One(Mutation::Set { key: b"key", value }) }
}

/// Runs an iteration with one input.
fn iterate(replica: &mut Replica, now: Time, input: Input<'_>) -> Vec<Output> {
    replica.step(now, input);
    finish(replica, now)
}

/// Ends an iteration, and returns the outputs without the notes.
fn finish(replica: &mut Replica, now: Time) -> Vec<Output> {
    let mut outputs = Vec::new();
    replica.finish_iteration(now, &mut outputs);
    outputs.retain(|output| !matches!(output, Output::Note(_)));
    outputs
}

fn reports(outputs: &[Output]) -> usize {
    outputs.iter().filter(|output| matches!(output, Output::Report(_))).count()
}
