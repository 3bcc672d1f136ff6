//! A large import with default flags must use most of a narrow link, and fail no call of an application on that link.
//!
//! The fastest link needs optimised programs, as a debug build reads only about 5 MB of lines a second.

use std::time::Duration;

use super::day::{Application, Day, Event, Latency, Network, Route};
use super::scene::{Limit, TIMEOUT};

const MEGABITS_PER_SECOND: [u64; 3] = [5, 20, 100];

const LINK_PERCENT_MIN: f64 = 70.0;

#[test]
#[ignore = "night: judges times"]
fn an_import_uses_most_of_its_link_and_fails_no_other_call() {
    let day = |megabits: u64| Day {
        seed: 0,
        event: Event::Import,
        bulk_bytes: 40_000_000,
        network: Network {
            limit: Limit::ClientLink,
            bytes_per_second: megabits * 1_000_000 / 8,
            clients: Latency::constant(Duration::from_millis(30)),
            replicas: Latency::constant(Duration::ZERO),
        },
        application: Application {
            route: Route::Library,
            calls_per_second: 50,
            value_bytes: 100,
            read_percent: 50,
            timeout: TIMEOUT,
        },
    };
    super::search(MEGABITS_PER_SECOND.map(day).into(), |day| day.passes(Some(LINK_PERCENT_MIN)));
}
