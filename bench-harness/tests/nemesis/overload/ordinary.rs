//! Searches for an ordinary day on which a load that fits fails.
//!
//! A load fits if it needs at most half of its equal share of the capacity, and a lone call at most a quarter of its
//! timeout. Each day is drawn within both bounds, and some are close to them.

use std::time::Duration;

use fastrand::Rng;

use super::day::{Application, Day, Event, Latency, Network, Route, Variation};
use super::scene::{Limit, TIMEOUT};

/// A call takes at most these bytes beside its value.
const OVERHEAD_BYTES: u64 = 200;

/// The part of a lone call's time that is left for the processors, the disks and the transmission of its value.
const SERVICE_TIME: Duration = Duration::from_millis(80);

/// The longest round trip between replicas, and of commands. Both keep their default timeouts.
const NEAR: Duration = Duration::from_millis(60);

/// Bulk work would take this long with the whole capacity.
const BULK_SECONDS: u64 = 4;

#[test]
#[ignore = "night: judges times"]
fn no_call_of_a_load_that_fits_fails() {
    super::search_seeds(draw, |day| day.passes(None));
}

fn draw(seed: u64) -> Day {
    let random = &mut Rng::with_seed(seed);
    let event = draw_event(seed, random);
    let timeout = match event {
        // A lone call waits for the stall.
        Event::LeaderStall(length) => 4 * (length + NEAR + SERVICE_TIME),
        _ => random.choice([TIMEOUT / 2, TIMEOUT, TIMEOUT, 2 * TIMEOUT]).unwrap(),
    };
    let network = draw_network(event, timeout / 4 - SERVICE_TIME, random);
    let application = draw_application(network.bytes_per_second / event.loads(), timeout, random);
    Day { seed, event, bulk_bytes: BULK_SECONDS * network.bytes_per_second, network, application }
}

/// The events take turns, so that a short search has them all.
fn draw_event(seed: u64, random: &mut Rng) -> Event {
    // A leader keeps its role during the shorter stall, and transfers it during the longer.
    let stall = Duration::from_millis(random.choice([350, 3000, 3000]).unwrap());
    let writer = Event::Writer(random.u64(6..=12));
    let uploads = Event::Uploads(random.u64(2..=6));
    let follower_stall = Event::FollowerStall(Duration::from_secs(random.u64(1..=3)));
    let events = [
        Event::Nothing,
        writer,
        uploads,
        Event::Import,
        Event::LeaderStall(stall),
        Event::RegionCatchUp,
        Event::Nothing,
        writer,
        Event::Pipeline,
        Event::Move,
        if seed.is_multiple_of(2) { Event::FollowerCatchUp } else { follower_stall },
    ];
    events[seed as usize % events.len()]
}

fn draw_network(event: Event, round_trip_max: Duration, random: &mut Rng) -> Network {
    let limit = match event {
        Event::Uploads(_) => Limit::ClientLink,
        Event::FollowerCatchUp => random.choice([Limit::Links, Limit::Disks]).unwrap(),
        _ => random.choice([Limit::Links, Limit::Links, Limit::Disks, Limit::ClientLink]).unwrap(),
    };
    let megabits = match (limit, event) {
        // The log also writes zeros ahead of its end, for which a lone call would wait too long on a slower disk.
        (Limit::Disks, _) => 16,
        // These need several megabytes to fill their windows.
        (_, Event::Move | Event::RegionCatchUp) => 8,
        _ => random.choice([2, 4]).unwrap(),
    };
    let round_trip = match event {
        Event::Nothing | Event::Uploads(_) => round_trip_max * random.u32(3..=4) / 4,
        _ => NEAR * random.u32(0..=2) / 2,
    };
    let between_replicas = random.choice([Duration::ZERO, NEAR.min(round_trip / 2)]).unwrap();
    let [clients, replicas] = [round_trip - between_replicas, between_replicas].map(|round_trip| {
        let variations = [Variation::Jitter, Variation::Steps, Variation::Steps, Variation::Constant];
        Latency { round_trip, variation: random.choice(variations).unwrap() }
    });
    Network { limit, bytes_per_second: megabits * 1_000_000 / 8, clients, replicas }
}

/// The size of the values sets the load, as a high rate of calls would keep the processors busy.
fn draw_application(share_bytes_per_second: u64, timeout: Duration, random: &mut Rng) -> Application {
    let calls_per_second = random.choice([20, 30, 50]).unwrap();
    let value_bytes_max = share_bytes_per_second / 2 / calls_per_second - OVERHEAD_BYTES;
    Application {
        route: random.choice([Route::Library, Route::Library, Route::Proxy]).unwrap(),
        calls_per_second,
        value_bytes: random.choice([100, value_bytes_max / 4, value_bytes_max]).unwrap(),
        read_percent: random.choice([0, 0, 50, 80]).unwrap(),
        timeout,
    }
}
