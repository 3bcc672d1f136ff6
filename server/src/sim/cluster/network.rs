//! The links between the nodes. Each node connects to every other one, and only sends on that connection.
//!
//! A connection keeps the order of messages and loses none until it breaks. Messages under way are then lost,
//! or still arrive. A link that is cut holds its messages, as TCP does, until the cut ends or the connection
//! breaks. The plan may also let messages arrive twice, arrive much later even without their connection, or
//! overtake others. That is more than TCP may do, but the core must survive it.

use std::collections::VecDeque;
use std::rc::Rc;

use quorate_protocol::Member;

use super::plan::NetworkPlan;
use super::schedule::{Happening, Host, LifeNumber, MILLISECOND, Moment, SECOND, Schedule};
use crate::sim::Random;

/// First and longest pause between two connection attempts. The pause doubles each time.
const REDIAL: (Moment, Moment) = (50 * MILLISECOND, SECOND);

/// The first pause after a connection that has lasted for the longest pause.
const REDIAL_AFTER_LOSS: Moment = MILLISECOND;

/// A link from one node to another.
#[derive(Debug)]
pub(super) struct Link {
    /// The number of the present connection; none if the link is down.
    pub(super) connection: Option<u64>,
    /// The processes of the connecting and the listening node at the time of the connection.
    pub(super) lives: (LifeNumber, LifeNumber),
    /// The identity with which the connecting node introduced itself.
    dialler: Option<Member>,
    /// The previous connection and the process that listens to it, if its messages may still arrive.
    lingering: Option<(u64, LifeNumber)>,
    /// When the last message on the link arrives.
    last_arrival: Moment,
    /// Messages that wait until the cut ends.
    held: VecDeque<Rc<[u8]>>,
    /// Number of faults that cut the link now.
    cuts: u32,
    slow_until: Moment,
    connected_at: Moment,
    redial: Moment,
}

/// All links.
pub(super) struct Network {
    plan: NetworkPlan,
    members: usize,
    links: Vec<Link>,
    connections: u64,
    pub(super) is_faulty: bool,
}

/// The faults that a message meets.
#[derive(Clone, Copy, Default)]
pub(super) struct Fate {
    pub(super) is_copied: bool,
    pub(super) overtakes: bool,
}

impl Network {
    pub(super) fn new(plan: NetworkPlan, members: usize) -> Self {
        let link = |_| Link {
            connection: None,
            lives: (0, 0),
            dialler: None,
            lingering: None,
            last_arrival: 0,
            held: VecDeque::new(),
            cuts: 0,
            slow_until: 0,
            connected_at: 0,
            redial: REDIAL.0,
        };
        let links = (0..members * members).map(link).collect();
        Self { plan, members, links, connections: 0, is_faulty: true }
    }

    pub(super) fn link(&mut self, from: Host, to: Host) -> &mut Link {
        &mut self.links[from * self.members + to]
    }

    pub(super) fn is_cut(&self, from: Host, to: Host) -> bool {
        self.links[from * self.members + to].cuts > 0
    }

    /// The time that a message takes.
    pub(super) fn delay(&mut self, from: Host, to: Host, now: Moment, random: &mut Random) -> Moment {
        let NetworkPlan { delay, jitter, slow_in_1000, .. } = self.plan;
        let is_slow = self.link(from, to).slow_until > now;
        let mut delay = delay + random.below(jitter + 1);
        if is_slow || self.is_faulty && random.below(1000) < slow_in_1000 {
            delay += random.below(200 * MILLISECOND);
        }
        delay
    }

    /// Sends a message, if the link is up.
    pub(super) fn send(
        &mut self,
        (from, to): (Host, Host),
        at: Moment,
        message: Rc<[u8]>,
        schedule: &mut Schedule,
        random: &mut Random,
    ) -> Fate {
        let link = self.link(from, to);
        let (Some(connection), Some(dialler)) = (link.connection, link.dialler) else {
            return Fate::default();
        };
        if link.cuts > 0 {
            link.held.push_back(message);
            return Fate::default();
        }
        let mut fate = Fate::default();
        let delay = self.delay(from, to, at, random);
        let NetworkPlan { copied_in_1000, overtaking_in_1000, .. } = self.plan;
        let link = self.link(from, to);
        let mut arrival = at + delay;
        if arrival <= link.last_arrival {
            fate.overtakes = random.below(1000) < overtaking_in_1000;
            if !fate.overtakes {
                arrival = link.last_arrival + 1;
            }
        }
        link.last_arrival = link.last_arrival.max(arrival);
        if self.is_faulty && random.below(1000) < copied_in_1000 {
            fate.is_copied = true;
            let within = if random.below(4) == 0 { 3 * SECOND } else { 20 * MILLISECOND };
            let late = arrival + random.below(within);
            let message = message.clone();
            schedule.at(late, Happening::Arrival { from: dialler, to, connection: None, message });
        }
        schedule.at(arrival, Happening::Arrival { from: dialler, to, connection: Some(connection), message });
        fate
    }

    /// Adds a cut to a link in one direction.
    pub(super) fn cut(&mut self, from: Host, to: Host) {
        self.link(from, to).cuts += 1;
    }

    /// Cuts a link, or keeps it cut. Its messages wait until [`mend`](Self::mend) is called once, whatever
    /// number of faults had cut the link before.
    pub(super) fn keep_cut(&mut self, from: Host, to: Host) {
        self.link(from, to).cuts = 1;
    }

    /// Removes one cut. If it was the last, the waiting messages are sent.
    pub(super) fn mend(&mut self, from: Host, to: Host, schedule: &mut Schedule, random: &mut Random) {
        let link = self.link(from, to);
        link.cuts = link.cuts.saturating_sub(1);
        if link.cuts == 0 {
            for message in std::mem::take(&mut link.held) {
                self.send((from, to), schedule.now, message, schedule, random);
            }
        }
    }

    /// Removes all cuts of a link.
    pub(super) fn mend_all(&mut self, from: Host, to: Host, schedule: &mut Schedule, random: &mut Random) {
        let link = self.link(from, to);
        link.cuts = link.cuts.min(1);
        link.slow_until = 0;
        self.mend(from, to, schedule, random);
    }

    pub(super) fn slow(&mut self, from: Host, to: Host, until: Moment) {
        self.link(from, to).slow_until = until;
    }

    /// Records a new connection.
    pub(super) fn connect(
        &mut self,
        from: Host,
        to: Host,
        dialler: Member,
        lives: (LifeNumber, LifeNumber),
        now: Moment,
    ) -> u64 {
        self.connections += 1;
        let connection = self.connections;
        let link = self.link(from, to);
        link.connection = Some(connection);
        (link.lives, link.dialler) = (lives, Some(dialler));
        link.last_arrival = now;
        link.held.clear();
        (link.connected_at, link.redial) = (now, REDIAL.0);
        connection
    }

    /// Ends a connection. Messages under way are lost, unless `lingers` is true.
    pub(super) fn disconnect(&mut self, from: Host, to: Host, lingers: bool) {
        let link = self.link(from, to);
        let listening = link.lives.1;
        link.lingering = link.connection.take().filter(|_| lingers).map(|connection| (connection, listening));
        link.held.clear();
    }

    /// Whether a message on a connection reaches this process of the listening node.
    pub(super) fn reaches(&mut self, from: Host, to: Host, connection: u64, life: LifeNumber) -> bool {
        let link = self.link(from, to);
        link.connection == Some(connection) && link.lives.1 == life
            || link.lingering == Some((connection, life))
    }

    /// Notes that a node has lost its connection, and wants to find out why.
    pub(super) fn notice_loss(&mut self, from: Host, to: Host, now: Moment) {
        let link = self.link(from, to);
        if now - link.connected_at >= REDIAL.1 {
            link.redial = REDIAL_AFTER_LOSS;
        }
    }

    /// The pause before the next connection attempt.
    pub(super) fn redial_after(&mut self, from: Host, to: Host) -> Moment {
        let link = self.link(from, to);
        let pause = link.redial;
        link.redial = (pause * 2).min(REDIAL.1);
        pause
    }
}
