//! What a seed decides: the cluster, its load, and what becomes slow.

use quorate_protocol::Quorums;

use crate::sim::world::seed::{among, below, one_in, one_of};

pub(super) const WRITES_PER_SECOND: u64 = 20;

/// A thinner link would be full of heartbeats, as no real one is.
const LINK_BYTES_PER_SECOND_MIN: u64 = 4000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    SlowNodes,
    EqualOverload,
    Healthy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Direction {
    Out,
    In,
    Both,
}

/// What happens to a machine. It lasts until the end of the run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    /// Its bandwidth is this percentage of the healthy one.
    Bandwidth(Direction, u64),
    /// It may send the bytes of this many milliseconds at once, if it has saved them up.
    BurstMs(u64),
    DistanceMs(u64),
    LossPercent(u64),
    /// Nothing passes between it and the node that is this many hosts further.
    Cut(usize),
    SyncMs(u64),
    HungDisk,
    FullDisk,
}

impl Fault {
    pub(super) const COUNTED: [&str; 8] = [
        "bandwidths",
        "bursts",
        "distances",
        "lossy links",
        "cuts",
        "slow disks",
        "hung disks",
        "full disks",
    ];

    pub(super) fn name(self) -> &'static str {
        let [bandwidth, burst, distance, loss, cut, sync, hung, full] = Self::COUNTED;
        match self {
            Self::Bandwidth(..) => bandwidth,
            Self::BurstMs(_) => burst,
            Self::DistanceMs(_) => distance,
            Self::LossPercent(_) => loss,
            Self::Cut(_) => cut,
            Self::SyncMs(_) => sync,
            Self::HungDisk => hung,
            Self::FullDisk => full,
        }
    }
}

/// Faults that begin together. Nodes are counted from the leader of that time, which is 0.
pub(super) type Faults = Vec<(usize, Fault)>;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) m: usize,
    pub(super) n: usize,
    pub(super) value_bytes: u64,
    /// Whether all links of a node share its outgoing bandwidth, also those to clients.
    pub(super) is_shared: bool,
    /// How many times the load a healthy leader could send.
    pub(super) headroom: u64,
    pub(super) distance_ms: u64,
    pub(super) first: Faults,
    /// Further faults, and the milliseconds from the first until then.
    pub(super) second: Option<(u64, Faults)>,
}

impl Plan {
    pub(super) fn draw(kind: Kind) -> Self {
        let (n, m) = match one_in(4) {
            true => one_of(&[(1, 3), (2, 2), (3, 3), (2, 4), (3, 4), (2, 5), (4, 5)]),
            false => one_of(&[(2, 3), (2, 3), (3, 5)]),
        };
        let headroom = one_of(&[2, 3, 5, 10]);
        let first = match kind {
            Kind::SlowNodes => slow_nodes(m),
            Kind::EqualOverload => equal_overload(m, headroom),
            Kind::Healthy => unequal_links(m),
        };
        let has_second = kind == Kind::SlowNodes && one_in(4);
        Self {
            m,
            n,
            value_bytes: one_of(&[2000, 4000]),
            is_shared: one_in(2),
            headroom,
            distance_ms: one_of(&[0, 0, 0, 5, 20]),
            first,
            // Before that, a new leader that becomes slow looks like one that is equally overloaded (R45).
            second: has_second.then(|| (12_000 + below(4000), vec![(victim(m), fault(m))])),
        }
    }

    pub(super) fn has_several_faults(&self) -> bool {
        self.first.len() > 1 || self.second.is_some()
    }

    pub(super) fn quorums(&self) -> Quorums {
        Quorums::new(self.m as u8, self.n as u8).unwrap()
    }

    /// The bytes per second that each follower needs.
    pub(super) fn load(&self) -> u64 {
        self.value_bytes * WRITES_PER_SECOND
    }

    /// The number of links that share a bandwidth.
    pub(super) fn sharers(&self) -> u64 {
        if self.is_shared { self.m as u64 - 1 } else { 1 }
    }

    /// This percentage of the healthy bytes per second.
    pub(super) fn bandwidth(&self, percent: u64) -> u64 {
        self.sharers() * LINK_BYTES_PER_SECOND_MIN.max(self.load() * self.headroom * percent / 100)
    }
}

fn victim(m: usize) -> usize {
    if one_in(4) { among(m) } else { 0 }
}

fn fault(m: usize) -> Fault {
    let direction =
        one_of(&[Direction::Out, Direction::Out, Direction::In, Direction::Both, Direction::Both]);
    match below(12) {
        0..6 => Fault::Bandwidth(direction, one_of(&[1, 3, 10, 25])),
        6..8 => Fault::SyncMs(200 + below(2800)),
        8 => Fault::LossPercent(one_of(&[10, 20, 30])),
        9 => Fault::Cut(1 + among(m - 1)),
        10 => Fault::HungDisk,
        _ => Fault::FullDisk,
    }
}

fn slow_nodes(m: usize) -> Faults {
    let first = fault(m);
    let more = (1..m / 2 + 1).filter(|_| one_in(3)).map(|_| (among(m), one_of(&[first, fault(m)])));
    [(victim(m), first)].into_iter().chain(more).collect()
}

fn equal_overload(m: usize, headroom: u64) -> Faults {
    let percent = 20 + below(70);
    let links = Fault::Bandwidth(one_of(&[Direction::Out, Direction::Both]), percent / headroom);
    let faults = match below(3) {
        0 => vec![Fault::SyncMs(300 + below(1500))],
        1 => vec![links],
        // A new leader carries the load for up to 3 s. If it did for much longer, it would really do better.
        _ => vec![links, Fault::BurstMs((1 + below(8)) * 375 * (100 - percent) / percent)],
    };
    (0..m).flat_map(|node| faults.iter().map(move |fault| (node, *fault))).collect()
}

fn unequal_links(m: usize) -> Faults {
    let bandwidth = || Fault::Bandwidth(Direction::Both, one_of(&[100, 400, 10_000]));
    (0..m).flat_map(|node| [(node, bandwidth()), (node, Fault::DistanceMs(one_of(&[0, 20, 100])))]).collect()
}
