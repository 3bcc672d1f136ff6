//! The links between all machines: how long a packet takes, and whether it gets through.
//!
//! A packet needs the bandwidth of its sender, of its link and of its receiver. Each [connection](super::stream)
//! reserves that for one packet at a time, so all get a fair share, as in TCP.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::ClusterNumber;
use super::entrance::Entrance;
use super::seed::{MICROSECOND, MILLISECOND, Moment, SECOND, below, now, one_in, one_of};
use super::stream::{Connections, SEND_BUFFER_BYTES};

/// The index of a machine. Those of the nodes come first, and then those of applications.
pub(crate) type Host = usize;

/// On a quick link, a packet stands for all that is sent in this time.
const PACKET_TIME: Moment = 2 * MILLISECOND;
const PACKET_BYTES_MIN: usize = 1000;

/// Linux repeats a packet after this time at the earliest, and doubles the time with each further try.
pub(super) const RETRANSMISSION_TIMEOUT: Moment = 200 * MILLISECOND;

/// The behaviour of all links. The shares of 1000 apply only while there are faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkPlan {
    /// The shortest time from one machine to another, and the longest random addition.
    pub(crate) delay: Moment,
    pub(crate) jitter: Moment,
    /// What a packet takes in addition, from the site of one cluster to that of another.
    pub(crate) distance: Moment,
    /// A connection ends if nothing gets through for this time.
    pub(crate) timeout: Moment,
    /// Whether a link that is cut both ways refuses connections, as a firewall may. A node then seems gone.
    pub(crate) cuts_refuse: bool,
    /// Whether a cut drops packets, so that connections wait for TCP's next try. Otherwise it only holds them back, and
    /// nodes meet again in the middle of what they were doing.
    pub(crate) cuts_drop: bool,
    /// What the kernel of a client takes from it at once.
    pub(crate) send_buffer_bytes: usize,
    /// Packets that take much longer.
    pub(crate) slow_in_1000: u64,
    /// Requests at which a client's connection stalls or breaks.
    pub(crate) disturbed_in_1000: u64,
    /// Messages of nodes that arrive once more, even after their connection has ended, and those that overtake
    /// others. TCP does neither, but the core must survive both.
    pub(crate) copied_in_1000: u64,
    pub(crate) overtaking_in_1000: u64,
    pub(crate) entrance: Entrance,
}

impl Default for NetworkPlan {
    fn default() -> Self {
        Self {
            delay: 100 * MICROSECOND,
            jitter: 50 * MICROSECOND,
            distance: 0,
            timeout: 20 * SECOND,
            cuts_refuse: false,
            cuts_drop: true,
            send_buffer_bytes: SEND_BUFFER_BYTES,
            slow_in_1000: 0,
            disturbed_in_1000: 0,
            copied_in_1000: 0,
            overtaking_in_1000: 0,
            entrance: Entrance::default(),
        }
    }
}

impl NetworkPlan {
    pub(crate) fn draw() -> Self {
        Self {
            delay: one_of(&[20, 100, 1000]) * MICROSECOND,
            jitter: one_of(&[50, 500, 5000]) * MICROSECOND,
            distance: 0,
            timeout: one_of(&[300, 2000, 20_000]) * MILLISECOND,
            cuts_refuse: one_in(2),
            cuts_drop: one_in(2),
            send_buffer_bytes: one_of(&[100, 1000, SEND_BUFFER_BYTES]),
            slow_in_1000: one_of(&[0, 0, 5, 30]),
            disturbed_in_1000: one_of(&[0, 5, 25, 60]),
            copied_in_1000: one_of(&[0, 0, 10, 100]),
            overtaking_in_1000: one_of(&[0, 0, 20, 200]),
            entrance: Entrance::default(),
        }
    }
}

/// A token bucket.
#[derive(Clone, Copy, Default)]
pub(crate) struct Bandwidth {
    /// None if there is no limit.
    pub(crate) bytes_per_second: Option<u64>,
    /// The bytes of this time pass at once, if they were saved up.
    pub(crate) burst: Moment,
    used_until: Moment,
}

impl Bandwidth {
    /// Returns when these bytes have passed.
    fn reserve(&mut self, bytes: usize) -> Moment {
        let Some(rate) = self.bytes_per_second else { return now() };
        self.used_until =
            now().saturating_sub(self.burst).max(self.used_until) + bytes as u64 * SECOND / rate;
        self.used_until
    }
}

/// What all links of a machine share.
#[derive(Default)]
pub(crate) struct Interface {
    pub(crate) site: ClusterNumber,
    pub(crate) outgoing: Bandwidth,
    pub(crate) incoming: Bandwidth,
    /// A packet takes the greater distance of its two machines in addition.
    pub(crate) distance: Moment,
    pub(crate) loss_percent: u64,
    /// A machine without power is silent.
    pub(super) is_off: bool,
}

/// The way from one machine to another.
#[derive(Default)]
pub(crate) struct Link {
    pub(crate) bandwidth: Bandwidth,
    /// Until then, all packets take much longer.
    pub(super) slow_until: Moment,
    /// The number of faults that cut it now.
    cuts: u32,
}

#[derive(Default)]
pub(crate) struct Network {
    pub(super) plan: NetworkPlan,
    pub(super) is_faulty: bool,
    pub(crate) interfaces: Vec<Interface>,
    links: BTreeMap<(Host, Host), Link>,
    /// The machine to which each address leads.
    pub(crate) addresses: BTreeMap<SocketAddr, Host>,
    pub(super) connections: Connections,
    /// The attempts of applications to connect, and those among them that the balancer has got.
    pub(crate) dials: usize,
    pub(super) balanced: usize,
}

thread_local! {
    /// The network is apart from the world, as the client's sockets use it whenever they are polled or dropped.
    static NETWORK: RefCell<Network> = RefCell::default();
}

pub(super) fn begin(plan: NetworkPlan) {
    NETWORK.set(Network { plan, ..Network::default() });
}

pub(crate) fn network<T>(act: impl FnOnce(&mut Network) -> T) -> T {
    NETWORK.with_borrow_mut(act)
}

impl Network {
    pub(super) fn add_host(&mut self, site: ClusterNumber) -> Host {
        self.interfaces.push(Interface { site, ..Interface::default() });
        self.interfaces.len() - 1
    }

    pub(crate) fn link(&mut self, from: Host, to: Host) -> &mut Link {
        self.links.entry((from, to)).or_default()
    }

    /// Cuts links, each in one direction. Their connections keep what is sent, until the cut or the connection ends.
    pub(crate) fn cut(&mut self, links: &[(Host, Host)]) {
        links.iter().for_each(|&(from, to)| self.link(from, to).cuts += 1);
    }

    /// Takes back one cut of each link.
    pub(crate) fn mend(&mut self, links: &[(Host, Host)]) {
        links.iter().for_each(|&(from, to)| self.link(from, to).cuts -= 1);
        self.resume();
    }

    /// Ends all faults and limits of links.
    pub(super) fn heal(&mut self) {
        self.is_faulty = false;
        self.links.clear();
        for interface in &mut self.interfaces {
            *interface = Interface { site: interface.site, is_off: interface.is_off, ..Interface::default() };
        }
        self.resume();
    }

    pub(super) fn is_cut(&mut self, from: Host, to: Host) -> bool {
        self.link(from, to).cuts > 0
    }

    pub(super) fn carries(&mut self, from: Host, to: Host) -> bool {
        !self.is_cut(from, to) && !self.interfaces[from].is_off && !self.interfaces[to].is_off
    }

    /// The lowest limit on the way, in bytes per second.
    pub(crate) fn bottleneck(&mut self, from: Host, to: Host) -> Option<u64> {
        let limits =
            [self.interfaces[from].outgoing, self.link(from, to).bandwidth, self.interfaces[to].incoming];
        limits.iter().filter_map(|limit| limit.bytes_per_second).min()
    }

    /// Reserves the bandwidth for the next packet of these bytes. Returns its size, and when it has passed.
    pub(super) fn reserve(&mut self, from: Host, to: Host, bytes: usize) -> (usize, Moment) {
        let Some(rate) = self.bottleneck(from, to) else { return (bytes, now()) };
        let bytes = bytes.min(PACKET_BYTES_MIN.max((rate * PACKET_TIME / SECOND) as usize));
        let passed = [
            self.interfaces[from].outgoing.reserve(bytes),
            self.link(from, to).bandwidth.reserve(bytes),
            self.interfaces[to].incoming.reserve(bytes),
        ];
        (bytes, passed.into_iter().fold(now(), Moment::max))
    }

    pub(super) fn loses_packet(&self, from: Host, to: Host) -> bool {
        let loss_percent = self.interfaces[from].loss_percent.max(self.interfaces[to].loss_percent);
        loss_percent > 0 && below(100) < loss_percent
    }

    /// Draws for how long a packet stalls its connection. TCP repeats a lost one at once, and then after its timeouts.
    pub(super) fn retransmission_time(&self, from: Host, to: Host) -> Moment {
        let losses = (0..6).take_while(|_| self.loses_packet(from, to)).count();
        RETRANSMISSION_TIMEOUT * ((1 << losses.saturating_sub(1)) - 1)
    }

    /// Draws the time that a packet is under way.
    pub(super) fn latency(&mut self, from: Host, to: Host) -> Moment {
        let (sender, receiver) = (&self.interfaces[from], &self.interfaces[to]);
        let mut latency =
            self.plan.delay + below(self.plan.jitter + 1) + sender.distance.max(receiver.distance);
        if sender.site != receiver.site {
            latency += self.plan.distance;
        }
        if self.is_faulty && (self.link(from, to).slow_until > now() || below(1000) < self.plan.slow_in_1000)
        {
            latency += below(200 * MILLISECOND);
        }
        latency
    }
}
