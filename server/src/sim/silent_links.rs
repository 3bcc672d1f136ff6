//! When a node gives up a silent connection, in simulated time.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;

use super::world::seed::{self, MILLISECOND, Moment, SECOND, micros, now};
use super::world::tasks;
use crate::net::redial::{Destination, wait_until_stuck};

/// An address that drops the attempts of a time, and answers all others after a round trip.
struct Path {
    blackout: Range<Moment>,
    round_trip: Moment,
}

impl Destination for Path {
    type Connection = ();

    async fn attempt(&self) -> io::Result<()> {
        if self.blackout.contains(&now()) {
            future::pending::<()>().await;
        }
        tasks::sleep(self.round_trip).await;
        Ok(())
    }

    async fn sleep(&self, duration: Duration) {
        tasks::sleep(micros(duration)).await;
    }
}

/// Returns at which millisecond a connection is given up, if it is silent from time 0 until `acknowledged`.
fn given_up_at_ms(path: Path, acknowledged: Moment) -> Option<Moment> {
    let result = Rc::new(Cell::new(None));
    let given_up = result.clone();
    seed::begin(0, false);
    tasks::run(async move {
        let silence = || Duration::from_micros(if now() < acknowledged { now() } else { 0 });
        let stuck = tasks::within(60 * SECOND, wait_until_stuck(&path, silence)).await;
        given_up.set(stuck.map(|()| now() / MILLISECOND));
    });
    tasks::end();
    result.get()
}

#[test]
fn a_silent_connection_is_given_up_when_a_blackout_ends() {
    let after_blackout = |end| given_up_at_ms(Path { blackout: 0..end, round_trip: 0 }, Moment::MAX);
    assert_eq!(after_blackout(1410 * MILLISECOND), Some(2200));
    assert_eq!(after_blackout(4100 * MILLISECOND), Some(4200));
    assert_eq!(after_blackout(14 * SECOND), Some(14_200));
    assert_eq!(after_blackout(Moment::MAX), None);
}

#[test]
fn a_link_that_loses_only_some_packets_has_longer_to_recover() {
    let lossy = || Path { blackout: 0..0, round_trip: 0 };
    assert_eq!(given_up_at_ms(lossy(), 4 * SECOND), None);
    assert_eq!(given_up_at_ms(lossy(), Moment::MAX), Some(5000));
}

#[test]
fn a_connection_stays_on_a_link_with_a_long_queue() {
    assert_eq!(given_up_at_ms(Path { blackout: 0..0, round_trip: 4 * SECOND }, 4 * SECOND), None);
}
