//! The narrow part of a day, and the latency of its links.
//!
//! Connections take turns on an emulated link. So other traffic takes its share of the rate, but builds no queue in
//! front of the application. The varying latency stands for such a queue.

use std::fmt::{self, Display};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use bench_harness::model::plan::{LinkSettings, Volume};
use bench_harness::systems::quorate::proxy::CLIENTS;
use fastrand::Rng;

use super::beside;
use crate::overload::scene::{Limit, Scene};

const STEP_INTERVAL: Duration = Duration::from_millis(250);

/// How often a round trip is drawn anew, between half of its maximum and all of it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Variation {
    Constant,
    /// For each packet.
    Jitter,
    /// After each [`STEP_INTERVAL`].
    Steps,
}

#[derive(Clone, Copy)]
pub(crate) struct Latency {
    /// The maximum.
    pub(crate) round_trip: Duration,
    pub(crate) variation: Variation,
}

impl Latency {
    pub(crate) fn constant(round_trip: Duration) -> Self {
        Self { round_trip, variation: Variation::Constant }
    }

    fn draw(self, bytes_per_second: Option<u64>, random: &mut Rng) -> LinkSettings {
        let one_way = self.round_trip / 2;
        let (delay, jitter) = match self.variation {
            Variation::Constant => (one_way, Duration::ZERO),
            Variation::Jitter => (one_way * 3 / 4, one_way / 4),
            Variation::Steps => (one_way * random.u32(50..=100) / 100, Duration::ZERO),
        };
        LinkSettings { delay, jitter, bytes_per_second }
    }
}

impl Display for Latency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.round_trip.as_millis() {
            0 => f.write_str("0ms"),
            time => f.write_str(&format!("{time}ms,{:?}", self.variation).to_lowercase()),
        }
    }
}

pub(in crate::overload) struct Network {
    pub(crate) limit: Limit,
    pub(crate) bytes_per_second: u64,
    pub(crate) clients: Latency,
    pub(crate) replicas: Latency,
}

impl Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, bytes_per_second, clients, replicas } = self;
        let megabits = bytes_per_second * 8 / 1_000_000;
        write!(f, "limit={limit},{megabits}Mbit/s client-rtt={clients} replica-rtt={replicas}")
    }
}

impl Network {
    /// Gives the scene this network during `work`. Afterwards its links are fast again.
    pub(super) fn during<T>(&self, scene: &Scene, seed: u64, work: impl FnOnce() -> T) -> T {
        let volume =
            self.rate(Limit::Disks).map(|bytes_per_second| Volume { bytes_per_second, ..Volume::CLOUD });
        for node in scene.setup.nodes() {
            scene.cluster.set_volume(node, volume).unwrap();
        }
        let mut random = Rng::with_seed(seed);
        self.step(scene, &mut random);
        // A change of its settings lets a link send a little more than its rate.
        let has_steps =
            [self.clients, self.replicas].iter().any(|link| matches!(link.variation, Variation::Steps));
        let vary = |ended: Receiver<()>| {
            while has_steps && ended.recv_timeout(STEP_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                self.step(scene, &mut random);
            }
        };
        let result = beside(vary, work);
        scene.heal();
        result
    }

    fn step(&self, scene: &Scene, random: &mut Rng) {
        let clients = self.clients.draw(self.rate(Limit::ClientLink), random);
        let replicas = self.replicas.draw(self.rate(Limit::Links), random);
        let front = scene.cluster.front().unwrap();
        for node in scene.setup.nodes() {
            front.set(CLIENTS, node, clients).unwrap();
            front.set(node, CLIENTS, clients).unwrap();
            scene.cluster.set_link(node, replicas).unwrap();
        }
    }

    fn rate(&self, part: Limit) -> Option<u64> {
        (self.limit == part).then_some(self.bytes_per_second)
    }
}
