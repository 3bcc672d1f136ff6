//! When a node dials another one. The event loop and the simulator share these rules.
//!
//! TCP doubles its pause each time that a packet stays unanswered. After 7 s without a network, a connection would stay
//! silent for another 6 s, and an attempt to connect behaves alike. So a node does not rely on these timers:
//!
//! - While an address is silent, the node begins a new attempt four times a second.
//! - While a connection is silent, the node dials beside it, and changes over once that handshake has succeeded. So a
//!   connection stays if it is merely slow, or if no new one works, as with an expired certificate.

use std::cell::Cell;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::future;

use crate::support::mutant::{Mutant, is_on};

/// The time between two attempts at a silent address, and between two looks at a connection.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);

/// This many attempts go on at once. The first one is always among them, so that any distance works.
const ATTEMPTS_MAX: usize = 4;

/// A connection is silent if nothing was acknowledged for this long.
pub(super) const SILENCE_MIN: Duration = Duration::from_millis(800);

/// A silence is a blackout if the address accepts neither of the two attempts of this time. Both are made before TCP's
/// third try, so no blackout that has outlasted that try is missed.
const BLACKOUT_TEST: Duration = Duration::from_millis(450);

/// The silence after which a connection is replaced in a blackout. TCP repeats a packet after 0.2, 0.6 and 1.4 s,
/// which is soon enough after shorter outages. Its next try would come after 3 s.
const BLACKOUT_PATIENCE: Duration = Duration::from_secs(2);

/// The same if new connections have got through all along. The link then loses only some packets, which a new
/// connection would suffer, too. Or it loses the large ones, and TCP tries smaller ones after 3 s. But a firewall may
/// also have forgotten the connection.
const LOSS_PATIENCE: Duration = Duration::from_secs(5);

/// The first and the longest time between two dials that fail.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The first pause after the loss of a long-lived connection. The next dial shows whether the replica's process has
/// ended, and an election may wait for that. A dying process may still accept that dial, and then reset it, so the
/// following pauses grow from this one.
const PAUSE_AFTER_LOSS: Duration = Duration::from_millis(1);

/// The real or the simulated time.
pub(crate) trait Clock {
    async fn sleep(&self, duration: Duration);
}

/// Whether a dial may send its hello on a new connection to this address. A hello makes the other node close the
/// dialling node's earlier connection.
pub(crate) type MayGreet<'a> = &'a dyn Fn(SocketAddr) -> bool;

/// Connects as soon as the network lets it. An `attempt` does not end while the address is silent. The first one that
/// ends decides, so a refusal is reported at once.
pub(crate) async fn connect<T>(clock: &impl Clock, attempt: impl AsyncFn() -> T) -> T {
    let mut attempts = Vec::new();
    loop {
        if attempts.len() == ATTEMPTS_MAX {
            drop(attempts.remove(1));
        }
        if attempts.is_empty() || !is_on(Mutant::SilentAddressAwaited) {
            attempts.push(Box::pin(attempt()));
        }
        let first_result = poll_fn(|context| poll_any(&mut attempts, context));
        if let Some(result) = within(clock, ATTEMPT_INTERVAL, first_result).await {
            return result;
        }
    }
}

/// Like [`connect`], at whichever address answers first. The others are tried only if the first one is silent.
pub(crate) async fn connect_to_any<T>(
    clock: &impl Clock,
    addresses: &[SocketAddr],
    attempt: impl AsyncFn(SocketAddr) -> T,
) -> (SocketAddr, T) {
    let connect_to = async |address| {
        if address != addresses[0] {
            clock.sleep(ATTEMPT_INTERVAL).await;
        }
        (address, connect(clock, async || attempt(address).await).await)
    };
    let mut attempts: Vec<_> = addresses.iter().map(|address| Box::pin(connect_to(*address))).collect();
    poll_fn(|context| poll_any(&mut attempts, context)).await
}

/// Dials whenever the connection to `remote` is silent, and returns the first link whose handshake has succeeded.
/// `unacknowledged_for` returns the length of the present silence.
pub(crate) async fn replacement<Link>(
    clock: &impl Clock,
    remote: SocketAddr,
    unacknowledged_for: impl Fn() -> Duration,
    mut dial: impl AsyncFnMut(MayGreet<'_>) -> Option<Link>,
) -> Link {
    loop {
        clock.sleep(ATTEMPT_INTERVAL).await;
        let test_end = unacknowledged_for() + BLACKOUT_TEST;
        let patience = Cell::new(BLACKOUT_PATIENCE);
        // On a full link, a new connection queues behind the old one's packets. So these are acknowledged by now.
        let may_greet = |address| {
            if address == remote && unacknowledged_for() < test_end {
                patience.set(LOSS_PATIENCE);
            }
            unacknowledged_for() >= patience.get()
        };
        while unacknowledged_for() >= SILENCE_MIN && !is_on(Mutant::SilentLinkKept) {
            let is_waiting = (test_end..patience.get()).contains(&unacknowledged_for());
            if !is_waiting && let Some(link) = dial(&may_greet).await {
                return link;
            }
            clock.sleep(ATTEMPT_INTERVAL).await;
        }
    }
}

/// The pauses between the dials of one link. They double while dials fail, or connections end at once.
pub(crate) struct Pauses {
    next: Duration,
}

impl Pauses {
    pub(crate) fn new() -> Self {
        Self { next: PAUSE_MIN }
    }

    /// The pause after the end of a connection that has lasted this long.
    pub(crate) fn after_loss(&mut self, lifetime: Duration) -> Duration {
        if lifetime >= PAUSE_MAX {
            self.next = PAUSE_AFTER_LOSS;
        }
        self.take()
    }

    /// The pause after a dial that has failed. The dial's own time counts, so a silent address is dialled without a gap.
    pub(crate) fn after_failure(&mut self, dial_time: Duration) -> Pause {
        let pause = self.take();
        let required = pause.min(PAUSE_MIN);
        Pause { required, optional: pause.saturating_sub(required + dial_time) }
    }

    fn take(&mut self) -> Duration {
        let pause = self.next;
        self.next = (2 * pause).min(PAUSE_MAX);
        pause
    }
}

/// The pause after a failed dial, in two parts.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Pause {
    /// Without this part, nodes with wrong addresses could make each other reconnect in a tight loop.
    pub(crate) required: Duration,
    /// This part ends early if a replica connects to this node. It may have restarted, and writes may wait for it.
    pub(crate) optional: Duration,
}

fn poll_any<F: Future>(futures: &mut [Pin<Box<F>>], context: &mut Context<'_>) -> Poll<F::Output> {
    let mut polls = futures.iter_mut().map(|future| future.as_mut().poll(context));
    polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
}

/// Runs `work`, and drops it if it takes longer than `duration`.
pub(crate) async fn within<T>(
    clock: &impl Clock,
    duration: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let late = async {
        clock.sleep(duration).await;
        None
    };
    future::or(async { Some(work.await) }, late).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::net::HELLO_TIMEOUT;

    #[test]
    fn an_address_that_refuses_is_dialled_once_a_second_in_the_end() {
        let mut pauses = Pauses::new();
        let total_ms = |pause: Pause| (pause.required + pause.optional).as_millis();
        let pauses_ms = [(); 7].map(|()| total_ms(pauses.after_failure(Duration::ZERO)));
        assert_eq!(pauses_ms, [50, 100, 200, 400, 800, 1000, 1000]);
    }

    #[test]
    fn a_dial_that_has_timed_out_is_followed_only_by_the_shortest_pause() {
        let mut pauses = Pauses { next: PAUSE_MAX };
        assert_eq!(
            pauses.after_failure(HELLO_TIMEOUT),
            Pause { required: PAUSE_MIN, optional: Duration::ZERO }
        );
    }

    #[test]
    fn only_a_lasting_connection_restarts_the_pauses() {
        let mut pauses = Pauses { next: PAUSE_MAX };
        assert_eq!(pauses.after_loss(PAUSE_MAX / 2), PAUSE_MAX);
        assert_eq!(pauses.after_loss(PAUSE_MAX), PAUSE_AFTER_LOSS);
    }

    #[test]
    fn the_time_of_a_dial_shortens_only_the_optional_part_of_the_pause() {
        let pause = Pauses { next: PAUSE_MAX }.after_failure(Duration::from_millis(300));
        assert_eq!(pause, Pause { required: PAUSE_MIN, optional: Duration::from_millis(650) });
    }

    /// A clock whose pauses end at once.
    struct Hurried;

    impl Clock for Hurried {
        async fn sleep(&self, _: Duration) {}
    }

    #[test]
    fn the_first_attempt_and_the_newest_ones_go_on_at_a_silent_address() {
        let answered = |slow_attempt: usize| {
            let begun = Cell::new(0);
            let attempt = async || {
                let number = begun.replace(begun.get() + 1);
                let has_answer = || number == slow_attempt && begun.get() == 10 || number == 10;
                poll_fn(|_| if has_answer() { Poll::Ready(number) } else { Poll::Pending }).await
            };
            // The new attempt is polled last, so the others see its start only in the next round.
            future::block_on(connect(&Hurried, attempt))
        };
        assert_eq!([0, 1, 7, 8].map(answered), [0, 10, 10, 8]);
    }
}
