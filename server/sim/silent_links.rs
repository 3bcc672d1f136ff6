//! When a node gives up a silent connection, in simulated time.

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;

use super::world::peers::SimulatedClock;
use super::world::seed::{self, MILLISECOND, Moment, SECOND, now};
use super::world::tasks;
use crate::serve::net::redial::{MayGreet, connect_to_any, replacement};

/// The address of the silent connection, and another one of the same node.
const USED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);
const OTHER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 2);

const ALWAYS: Range<Moment> = 0..Moment::MAX;

/// A node whose addresses answer after a round trip, except in their blackouts.
struct Peer {
    addresses: &'static [SocketAddr],
    blackout: Range<Moment>,
    blackout_of_other: Range<Moment>,
    round_trip: Moment,
    /// The time in which handshakes fail.
    refusal: Range<Moment>,
}

const REACHABLE: Peer =
    Peer { addresses: &[USED], blackout: 0..0, blackout_of_other: 0..0, round_trip: 0, refusal: 0..0 };

impl Peer {
    async fn dial(&self, may_greet: MayGreet<'_>) -> Option<()> {
        let attempt = async |address| {
            let blackout = if address == USED { &self.blackout } else { &self.blackout_of_other };
            if blackout.contains(&now()) {
                future::pending::<()>().await;
            }
            tasks::sleep(self.round_trip).await;
        };
        let (address, ()) = connect_to_any(&SimulatedClock, self.addresses, attempt).await;
        (may_greet(address) && !self.refusal.contains(&now())).then_some(())
    }
}

/// Returns at which millisecond a connection is given up, if it is silent from time 0 until `acknowledged`.
fn given_up_at_ms(peer: Peer, acknowledged: Moment) -> Option<Moment> {
    let result = Rc::new(Cell::new(None));
    let given_up = result.clone();
    seed::begin(0, false);
    tasks::run(async move {
        let silence = || Duration::from_micros(if now() < acknowledged { now() } else { 0 });
        let dial = async |may_greet: MayGreet<'_>| peer.dial(may_greet).await;
        let replaced = tasks::within(60 * SECOND, replacement(&SimulatedClock, USED, silence, dial)).await;
        given_up.set(replaced.map(|()| now() / MILLISECOND));
    });
    tasks::end();
    result.get()
}

#[test]
fn a_silent_connection_is_given_up_when_a_blackout_ends() {
    let after_blackout = |end| given_up_at_ms(Peer { blackout: 0..end, ..REACHABLE }, Moment::MAX);
    assert_eq!(after_blackout(1410 * MILLISECOND), Some(2000));
    assert_eq!(after_blackout(4100 * MILLISECOND), Some(4250));
    assert_eq!(after_blackout(14 * SECOND), Some(14_000));
    assert_eq!(after_blackout(Moment::MAX), None);
}

#[test]
fn a_link_that_loses_only_some_packets_has_longer_to_recover() {
    assert_eq!(given_up_at_ms(REACHABLE, 4 * SECOND), None);
    assert_eq!(given_up_at_ms(REACHABLE, Moment::MAX), Some(5000));
}

#[test]
fn a_connection_stays_on_a_link_with_a_long_queue() {
    assert_eq!(given_up_at_ms(Peer { round_trip: 4 * SECOND, ..REACHABLE }, 4 * SECOND), None);
}

#[test]
fn a_connection_stays_until_a_handshake_succeeds() {
    let refusing =
        |refusal| given_up_at_ms(Peer { blackout: 0..3 * SECOND, refusal, ..REACHABLE }, Moment::MAX);
    assert_eq!(refusing(ALWAYS), None);
    assert_eq!(refusing(0..10 * SECOND), Some(10_000));
}

#[test]
fn another_address_takes_over_as_soon_as_after_a_blackout() {
    let at = |addresses| given_up_at_ms(Peer { addresses, blackout: ALWAYS, ..REACHABLE }, Moment::MAX);
    assert_eq!(at(&[OTHER]), Some(2000));
    assert_eq!(at(&[USED, OTHER]), Some(2250));
}

#[test]
fn another_address_that_is_silent_delays_nothing() {
    let peer =
        Peer { addresses: &[USED, OTHER], blackout: 0..4 * SECOND, blackout_of_other: ALWAYS, ..REACHABLE };
    assert_eq!(given_up_at_ms(peer, Moment::MAX), Some(4000));
}
