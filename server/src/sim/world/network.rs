//! The connections of clients. Each try of a call has its own. Requests and answers are lost or late, and copies of
//! requests arrive when they could do most harm.

use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_protocol::response::{Obstacle, Outcome};
use smol::channel::{self, Receiver, Sender};

use super::calls::outcome;
use super::nodes::{Arrived, Host};
use super::seed::{self, MILLISECOND, Moment, SECOND, among, below, count, now, one_in, one_of};
use super::{Cluster, Notice, Scenario, Trouble, World};
use crate::node::{ClientId, Event};

/// The answers to a request. The channel closes when the connection ends.
pub(crate) type Answers = Receiver<Vec<u8>>;

/// What a request does, as far as its faults depend on that.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Read,
    /// A read that a node may answer only after a second.
    WaitingRead,
    Write,
    /// A request that must do no harm, however late and often it arrives.
    Step,
}

#[derive(Default)]
pub(crate) struct Network {
    connections: BTreeMap<ClientId, Connection>,
    last: ClientId,
    /// The steps that each cluster was sent, in order.
    pub(crate) steps: BTreeMap<Cluster, Vec<Rc<[u8]>>>,
    /// Until when nothing gets from the site of one cluster to that of another.
    pub(crate) cuts: BTreeMap<(Cluster, Cluster), Moment>,
}

struct Connection {
    /// The cluster at whose site the client runs.
    site: Cluster,
    to: Host,
    answers: Sender<Vec<u8>>,
    /// When its last answer arrives.
    busy_until: Moment,
}

impl Network {
    pub(crate) fn close_all(&mut self, to: Host) {
        self.connections.retain(|_, connection| connection.to != to);
    }

    fn is_cut(&self, from: Cluster, to: Cluster) -> bool {
        self.cuts.get(&(from, to)).is_some_and(|until| *until > now())
    }

    /// The id of a new connection.
    pub(crate) fn next(&mut self) -> ClientId {
        self.last += 1;
        self.last
    }
}

impl<S: Scenario> World<S> {
    /// Sends a request to one of the replicas of a cluster. Returns none if that is down.
    pub(crate) fn request(
        &mut self,
        (site, cluster): (Cluster, Cluster),
        replica: usize,
        kind: Kind,
        request: &[u8],
    ) -> Option<Answers> {
        let hosts = self.hosts(cluster);
        let to = hosts.start + replica % hosts.len();
        self.machines[to].life.as_ref()?;
        let (client, request) = (self.network.next(), Rc::<[u8]>::from(request));
        let (sender, answers) = channel::unbounded();
        self.network.connections.insert(client, Connection { site, to, answers: sender, busy_until: 0 });
        if self.network.is_cut(site, cluster) {
            count("requests that a cut stops");
            self.break_connection(client);
            return Some(answers);
        }
        if kind == Kind::Step {
            self.network.steps.entry(cluster).or_default().push(request.clone());
            S::notice(self, Notice::StepSent(cluster));
        }
        // A write has a late copy only if a try was not answered, as TCP doubles nothing. A refusal relies on that.
        if kind == Kind::Step && self.is_unlucky() {
            self.repeat(below(one_of(&[20 * MILLISECOND, 3 * SECOND])), cluster, vec![request.clone()]);
        }
        if self.is_unlucky() {
            count("lost requests");
            self.break_connection(client);
            if matches!(kind, Kind::Write | Kind::Step) && one_in(2) {
                self.repeat(below(3 * SECOND), cluster, vec![request]);
            }
        } else {
            self.after(self.delay() + self.distance(site, cluster), move |world| {
                world.arrives(to, Arrived::Request(client, request))
            });
        }
        Some(answers)
    }

    pub(crate) fn respond(&mut self, from: Host, client: ClientId, answer: Vec<u8>) {
        seed::hash(&answer);
        if self.machines[from].memory_bytes_max.is_some()
            && matches!(outcome(&answer), Some(Outcome::Refused(refusal)) if refusal == Obstacle::MemoryFull.into())
        {
            S::notice(self, Notice::Troubled(from, Trouble::MemoryLimit));
        }
        let (mut delay, is_unlucky) = (self.delay(), self.is_unlucky());
        let Some(&Connection { site, .. }) = self.network.connections.get(&client) else { return };
        let cluster = self.machines[from].cluster;
        let (is_cut, distance) = (self.network.is_cut(cluster, site), self.distance(cluster, site));
        let connection = self.network.connections.get_mut(&client).expect("it was just found");
        if connection.answers.is_closed() || is_cut || is_unlucky && !one_in(3) {
            seed::count_if(is_unlucky, "lost answers");
            self.break_connection(client);
            return self.after(delay, move |world| world.tell(from, Event::ClientClosed(client)));
        }
        if is_unlucky {
            count("late answers");
            delay = below(400 * MILLISECOND);
        }
        connection.busy_until = connection.busy_until.max(now() + delay + distance);
        let (answers, delay) = (connection.answers.clone(), connection.busy_until - now());
        self.after(delay, move |_| _ = answers.try_send(answer));
    }

    /// Now and then repeats some of the steps that a cluster was sent.
    pub(crate) fn repeat_old_steps(&mut self) {
        if !self.is_faulty {
            return;
        }
        self.after(below(SECOND), Self::repeat_old_steps);
        let cluster = self.machines[among(self.machines.len())].cluster;
        if let Some(steps) = self.network.steps.get(&cluster) {
            let part = steps[among(steps.len())..].iter().take(12).cloned().collect();
            self.repeat(0, cluster, part);
        }
    }

    /// Lets requests arrive at the leader of a cluster, on connections that their clients have given up.
    pub(crate) fn repeat(&mut self, delay: Moment, cluster: Cluster, requests: Vec<Rc<[u8]>>) {
        self.after(delay, move |world| {
            let Some(leader) = world.leader(cluster).filter(|_| world.is_faulty) else { return };
            for request in requests {
                count("late copies of requests");
                let client = world.network.next();
                world.arrives(leader, Arrived::Request(client, request));
            }
        });
    }

    fn distance(&self, from: Cluster, to: Cluster) -> Moment {
        if from == to { 0 } else { self.plan.distance }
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
