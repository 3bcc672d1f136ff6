//! The links between the nodes. As in TCP, each keeps its order, drops nothing, and gets a fair share of a bandwidth.

use std::collections::VecDeque;

use super::STEP;
use super::conditions::Conditions;
use crate::sim::world::nodes::Host;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, now};

/// Packets are small, as the links are thin.
const PACKET_BYTES: usize = 1000;
const RETRANSMISSION_TIMEOUT: Moment = 200 * MILLISECOND;

/// What a packet brings.
pub(super) enum Arrival {
    /// A part of the frame whose first part arrived at this time.
    Part(Moment),
    Frame(Vec<u8>),
}

#[derive(Default)]
struct Link {
    frames: VecDeque<Vec<u8>>,
    /// How many bytes of the first frame are sent, and when the first of them arrived.
    sent: usize,
    began: Moment,
    stalled_until: Moment,
    last_arrival: Moment,
}

pub(super) struct Network {
    links: Vec<Vec<Link>>,
    /// The links that have frames, in the order in which they get to send.
    waiting: Vec<(Host, Host)>,
    /// Until when each node's outgoing and incoming bandwidth is used up, for each of its links.
    used_until: Vec<Vec<[Moment; 2]>>,
    /// The packets on their way to each node, with their senders, by their time of arrival.
    packets: Vec<VecDeque<(Moment, Host, Arrival)>>,
}

impl Network {
    pub(super) fn new(m: usize) -> Self {
        Self {
            links: (0..m).map(|_| (0..m).map(|_| Link::default()).collect()).collect(),
            waiting: Vec::new(),
            used_until: vec![vec![[0; 2]; m]; m],
            packets: (0..m).map(|_| VecDeque::new()).collect(),
        }
    }

    pub(super) fn send(&mut self, from: Host, to: Host, frame: Vec<u8>) {
        let frames = &mut self.links[from][to].frames;
        if frames.is_empty() {
            self.waiting.push((from, to));
        }
        frames.push_back(frame);
    }

    pub(super) fn receive(&mut self, to: Host) -> Option<(Host, Arrival)> {
        self.packets[to].front().filter(|(at, ..)| *at <= now())?;
        self.packets[to].pop_front().map(|(_, from, arrival)| (from, arrival))
    }

    pub(super) fn step(&mut self, conditions: &Conditions<'_>) {
        let mut next = 0;
        while let Some(&(from, to)) = self.waiting.get(next) {
            if !self.maybe_send_packet(from, to, conditions) {
                next += 1;
                continue;
            }
            self.waiting.remove(next);
            if !self.links[from][to].frames.is_empty() {
                self.waiting.push((from, to));
            }
        }
    }

    fn maybe_send_packet(&mut self, from: Host, to: Host, conditions: &Conditions<'_>) -> bool {
        let (link, sender, receiver) = (&mut self.links[from][to], &conditions.of[from], &conditions.of[to]);
        let share = |other| if conditions.plan.is_shared { 0 } else { other };
        let ends = [(from, share(to), 0, sender.outgoing), (to, share(from), 1, receiver.incoming)];
        let is_used_up =
            ends.iter().any(|&(node, share, way, _)| self.used_until[node][share][way] >= now() + STEP);
        if is_used_up || link.stalled_until > now() || conditions.is_cut(from, to) {
            return false;
        }
        let bytes = PACKET_BYTES.min(link.frames[0].len() - link.sent);
        link.stalled_until = now() + stall(sender.loss_percent.max(receiver.loss_percent));
        let mut leaves = link.stalled_until;
        for (node, share, way, rate) in ends {
            let until = &mut self.used_until[node][share][way];
            *until =
                now().saturating_sub(conditions.of[node].burst).max(*until) + bytes as u64 * SECOND / rate;
            leaves = leaves.max(*until);
        }
        link.last_arrival = link.last_arrival.max(leaves + sender.distance.max(receiver.distance));
        if link.sent == 0 {
            link.began = link.last_arrival;
        }
        link.sent = (link.sent + bytes) % link.frames[0].len();
        let arrival = match link.sent {
            0 => Arrival::Frame(link.frames.pop_front().unwrap()),
            _ => Arrival::Part(link.began),
        };
        let position = self.packets[to].partition_point(|(at, ..)| *at <= link.last_arrival);
        self.packets[to].insert(position, (link.last_arrival, from, arrival));
        true
    }
}

/// For how long a packet stalls its link. TCP repeats a lost one at once, and then after timeouts that double.
fn stall(loss_percent: u64) -> Moment {
    let losses = (0..8).take_while(|_| loss_percent > 0 && below(100) < loss_percent).count();
    RETRANSMISSION_TIMEOUT * ((1 << losses.saturating_sub(1)) - 1)
}
