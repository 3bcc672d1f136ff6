//! Simulated time, and all scheduled events.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::rc::Rc;

use quorate_protocol::Member;
use quorate_protocol::handshake::ReplicaIdentity;

use super::faults::Repair;
use super::machine::Arrived;
use crate::sim::effects::LogRequest;

/// Nanoseconds since the beginning of the run.
pub(super) type Moment = u64;

pub(super) const MICROSECOND: Moment = 1_000;
pub(super) const MILLISECOND: Moment = 1_000_000;
pub(super) const SECOND: Moment = 1_000_000_000;

/// A node's index among the members, from 0. The node's id is one higher.
pub(super) type Host = usize;

/// The number of a node's process. Each restart gets the next number.
pub(super) type LifeNumber = u32;

/// An event for one process of a node.
#[derive(Debug)]
pub(super) enum Doing {
    /// The clock ticks.
    Tick,
    /// The event loop runs an iteration.
    Iteration,
    /// The log's present task is complete, such as a write with its sync.
    LogDone,
    /// The log thread wakes up, because there may be room again or it was idle for long enough.
    LogWake,
    /// The checkpoint thread does a step.
    Checkpoint,
    /// The log is read for a follower. The answer comes `answers` later.
    ReadLog { request: LogRequest, answers: Moment },
    /// A step of sending or receiving a checkpoint is done. The answer comes `answers` later.
    Transfer { answers: Moment },
    /// Another thread reports its result.
    Answer(Box<Arrived>),
    /// The node tries to connect to another one.
    Dial(Host),
    /// The answer to the node's hello arrives, from this process of the other node.
    Welcome(Host, LifeNumber, Box<ReplicaIdentity>),
}

/// Any event.
#[derive(Debug)]
pub(super) enum Happening {
    /// An event for a node. It is dropped if the node has restarted since.
    Node(Host, LifeNumber, Doing),
    /// A node's hello arrives at another node. It is meant for the node `wanted`. `lives` are the processes at the
    /// two ends of its connection.
    Hello {
        from: Host,
        lives: (LifeNumber, LifeNumber),
        wanted: Host,
        to: Host,
        identity: Box<ReplicaIdentity>,
    },
    /// A message arrives from this member. Without a connection it is a late copy.
    Arrival { from: Member, to: Host, connection: Option<u64>, message: Rc<[u8]> },
    /// A connection ends, and the node that has opened it notices.
    Break { from: Host, to: Host, connection: u64 },
    /// A client chooses its next action.
    Client(usize),
    /// A watcher chooses its next action.
    Watcher(usize),
    /// A client's request arrives at a node.
    Request { client: usize, to: Host, message: Rc<[u8]> },
    /// An answer arrives at a client.
    Response { client: usize, from: Host, message: Rc<[u8]> },
    /// A client stops waiting for the answer to a request.
    GiveUp { client: usize, request: u64 },
    /// A client could not send a request.
    Unsent { client: usize, request: u64 },
    /// A client tries a call again.
    Again { client: usize, number: u64 },
    /// A client frees the sequence number of a write whose result it has had for a while.
    EndLinger { client: usize, number: u64 },
    /// The operator handles replaced disks.
    Operator,
    /// A client asks for another configuration.
    Change,
    /// The node of an earlier release is upgraded.
    Upgrade,
    /// A wall clock jumps.
    ClockJump,
    /// The next fault occurs.
    Fault,
    /// A fault ends.
    Repair(Repair),
}

#[derive(Debug)]
struct Due {
    at: Moment,
    /// Events of the same time happen in the order in which they were scheduled.
    number: u64,
    what: Happening,
}

impl Due {
    fn key(&self) -> (Moment, u64) {
        (self.at, self.number)
    }
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> Ordering {
        self.key().cmp(&other.key())
    }
}

/// All scheduled events.
#[derive(Default)]
pub(super) struct Schedule {
    pub(super) now: Moment,
    number: u64,
    due: BinaryHeap<Reverse<Due>>,
}

impl Schedule {
    /// Schedules an event after a delay.
    pub(super) fn after(&mut self, delay: Moment, what: Happening) {
        self.at(self.now + delay, what);
    }

    /// Schedules an event for the time `at`, or for now if that time has passed.
    pub(super) fn at(&mut self, at: Moment, what: Happening) {
        self.number += 1;
        self.due.push(Reverse(Due { at: at.max(self.now), number: self.number, what }));
    }

    /// The next event, if it is due by `until`. Advances the time to that event, or to `until`.
    pub(super) fn next(&mut self, until: Moment) -> Option<Happening> {
        if self.due.peek().is_none_or(|Reverse(due)| due.at > until) {
            self.now = self.now.max(until);
            return None;
        }
        let Reverse(due) = self.due.pop()?;
        self.now = due.at;
        Some(due.what)
    }
}
