//! The connections of clients. Each try of a call has its own. Requests and answers are lost or late, and copies of
//! requests arrive when they could do most harm.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_protocol::shard::ShardId;
use smol::channel::{self, Receiver, Sender};

use super::World;
use super::nodes::{Arrived, Place};
use super::operator;
use super::oracle::OwnerChange;
use super::seed::{self, MILLISECOND, Moment, SECOND, among, below, count, now, one_in, one_of};
use super::tasks::spawn;
use crate::node::{ClientId, Event};

/// The answers to a request. The channel closes when the connection ends.
pub(super) type Answers = Receiver<Vec<u8>>;

/// What a request does, as far as its faults depend on that.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write,
    OfMove,
}

#[derive(Default)]
pub(super) struct Network {
    connections: BTreeMap<ClientId, Connection>,
    last: ClientId,
    /// The requests of moves that each shard was sent, in order.
    steps: BTreeMap<ShardId, Vec<Rc<[u8]>>>,
    /// The writes that each shard has refused as moved.
    sent_on: BTreeMap<ShardId, Vec<Rc<[u8]>>>,
}

struct Connection {
    to: Place,
    answers: Sender<Vec<u8>>,
    /// When its last answer arrives.
    busy_until: Moment,
}

impl Network {
    pub(super) fn close_all(&mut self, to: Place) {
        self.connections.retain(|_, connection| connection.to != to);
    }

    pub(super) fn note_sent_on(&mut self, shard: ShardId, write: &[u8]) {
        self.sent_on.entry(shard).or_default().push(write.into());
    }

    /// The id of a new connection.
    pub(super) fn next(&mut self) -> ClientId {
        self.last += 1;
        self.last
    }
}

impl World {
    /// Sends a request to one of the replicas of a shard. Returns none if that is down.
    pub(super) fn request(
        &mut self,
        shard: ShardId,
        replica: usize,
        kind: Kind,
        request: &[u8],
    ) -> Option<Answers> {
        let places = self.places(shard);
        let to = places.start + replica % places.len();
        self.machines[to].life.as_ref()?;
        let (client, request) = (self.network.next(), Rc::<[u8]>::from(request));
        let (sender, answers) = channel::unbounded();
        self.network.connections.insert(client, Connection { to, answers: sender, busy_until: 0 });
        if kind == Kind::OfMove {
            self.network.steps.entry(shard).or_default().push(request.clone());
            self.maybe_strike(shard);
        }
        // A write has a late copy only if a try was not answered, as TCP doubles nothing. A refusal relies on that.
        if kind == Kind::OfMove && self.is_unlucky() {
            self.repeat(below(one_of(&[20 * MILLISECOND, 3 * SECOND])), shard, vec![request.clone()]);
        }
        if self.is_unlucky() {
            count("lost requests");
            self.break_connection(client);
            if kind != Kind::Read && one_in(2) {
                self.repeat(below(3 * SECOND), shard, vec![request]);
            }
        } else {
            self.after(self.delay(), move |world| world.arrives(to, Arrived::Request(client, request)));
        }
        Some(answers)
    }

    pub(super) fn respond(&mut self, from: Place, client: ClientId, answer: Vec<u8>) {
        seed::hash(&answer);
        let (mut delay, is_unlucky) = (self.delay(), self.is_unlucky());
        let Some(connection) = self.network.connections.get_mut(&client) else { return };
        if connection.answers.is_closed() || is_unlucky && !one_in(3) {
            seed::count_if(is_unlucky, "lost answers");
            self.break_connection(client);
            return self.after(delay, move |world| world.tell(from, Event::ClientClosed(client)));
        }
        if is_unlucky {
            count("late answers");
            delay = below(400 * MILLISECOND);
        }
        connection.busy_until = connection.busy_until.max(now() + delay);
        let (answers, delay) = (connection.answers.clone(), connection.busy_until - now());
        self.after(delay, move |_| _ = answers.try_send(answer));
    }

    /// Repeats old requests at the shard that gets slots.
    pub(super) fn owner_changed(&mut self, change: OwnerChange) {
        match change {
            OwnerChange::Released { from, to } if self.is_faulty => {
                let steps = &self.network.steps[&to];
                let recent = &steps[steps.len().saturating_sub(5)..];
                self.repeat(0, to, vec![recent[among(recent.len())].clone()]);
                if one_in(2) {
                    spawn(operator::spread(from, to));
                }
            }
            OwnerChange::Taken { by } if one_in(2) => {
                let writes = self.network.sent_on.remove(&by).unwrap_or_default();
                self.repeat(0, by, writes);
            }
            _ => {}
        }
    }

    /// Now and then repeats a part of what a shard was sent in earlier moves.
    pub(super) fn repeat_old_steps(&mut self) {
        if !self.is_faulty {
            return;
        }
        self.after(below(SECOND), Self::repeat_old_steps);
        let shard = self.machines[among(self.machines.len())].shard;
        if let Some(steps) = self.network.steps.get(&shard) {
            let part = steps[among(steps.len())..].iter().take(12).cloned().collect();
            self.repeat(0, shard, part);
        }
    }

    /// Lets requests arrive at the leader of a shard, on connections that their clients have given up.
    fn repeat(&mut self, delay: Moment, shard: ShardId, requests: Vec<Rc<[u8]>>) {
        self.after(delay, move |world| {
            let Some(leader) = world.leader(shard).filter(|_| world.is_faulty) else { return };
            for request in requests {
                count("late copies of requests");
                let client = world.network.next();
                world.arrives(leader, Arrived::Request(client, request));
            }
        });
    }

    fn is_unlucky(&self) -> bool {
        self.is_faulty && one_in(self.plan.losses)
    }

    /// The client notices some time later.
    fn break_connection(&mut self, client: ClientId) {
        let connection = self.network.connections.remove(&client);
        self.after(below(one_of(&[5, 300]) * MILLISECOND), move |_| drop(connection));
    }
}
