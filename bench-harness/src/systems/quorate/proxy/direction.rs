//! The traffic from one node to another: decides when bytes arrive, and whether they pass at all.
//!
//! Functions that compute times take the current time as an argument, so that tests can choose it.

use std::io;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use event_listener::{Event, EventListener};
use fastrand::Rng;
use futures_lite::future;
use smol::Timer;

use crate::model::plan::LinkSettings;

/// Highest number of bytes in a chunk. The bytes of a chunk are read together and arrive together.
pub(super) const CHUNK_BYTES_MAX: usize = 64 << 10;

/// Smallest size of a chunk if the rate is limited: as many bytes as an Ethernet packet carries.
const CHUNK_BYTES_LOW: usize = 1460;

/// If the rate is limited, the size of a chunk is chosen so that this many chunks are sent per second.
const CHUNKS_PER_SECOND: u64 = 1000;

/// Chunks per second on rate-limited client links. These links are always full, so small chunks would cost much CPU.
const CLIENT_CHUNKS_PER_SECOND: u64 = 200;

/// With a rate limit, the next chunk may be read this long before the previous one is completely sent. So the
/// link does not fall idle if the proxy's thread wakes up late.
const READ_AHEAD: Duration = Duration::from_millis(5);

/// If the proxy's thread wakes up late, waiting bytes may exceed the rate to make up for at most this much time.
const CREDIT_MAX: Duration = Duration::from_millis(250);

/// Traffic between two nodes in one direction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    /// Bytes that were written to the receiving node's socket.
    pub forwarded_bytes: u64,
    /// Bytes that the proxy has read and not yet passed on, because they are delayed or held back.
    pub waiting_bytes: u64,
}

/// The traffic from one node to another, with its delay and rate limit. The [`Proxy`](super::Proxy) handle
/// changes these settings, and the proxy's thread applies them.
#[derive(Debug)]
pub(super) struct Direction {
    state: Mutex<State>,
    /// Notified when the settings change, and when the direction is cut or healed.
    changed: Event,
    /// Held by the connection whose turn is next. Otherwise a busy one could take the whole rate.
    next: smol::lock::Mutex<()>,
}

#[derive(Debug)]
struct State {
    settings: LinkSettings,
    chunks_per_second: u64,
    is_cut: bool,
    /// Rises when the sender's machine is lost during a cut. Connections of an earlier generation deliver nothing more.
    generation: u64,
    /// The time by which all bytes that were read so far will have been sent at the limited rate. None if no
    /// bytes were read under the present limit.
    sent_at: Option<Instant>,
    random: Rng,
    traffic: Traffic,
}

impl State {
    /// A direction that is not cut and has no delay or rate limit.
    fn new(seed: u64) -> Self {
        Self {
            settings: LinkSettings::default(),
            chunks_per_second: CHUNKS_PER_SECOND,
            is_cut: false,
            generation: 0,
            sent_at: None,
            random: Rng::with_seed(seed),
            traffic: Traffic::default(),
        }
    }

    /// The time from which the next bytes may be read. None if they may be read now.
    fn throttled_until(&self, now: Instant) -> Option<Instant> {
        self.sent_at.map(|sent_at| sent_at - READ_AHEAD).filter(|until| *until > now)
    }

    /// Highest number of bytes that may be read at once.
    fn chunk_bytes(&self) -> usize {
        let Some(rate) = self.settings.bytes_per_second else { return CHUNK_BYTES_MAX };
        let bytes = usize::try_from(rate / self.chunks_per_second).unwrap_or(CHUNK_BYTES_MAX);
        bytes.clamp(CHUNK_BYTES_LOW, CHUNK_BYTES_MAX)
    }

    /// The time at which bytes that are read now are to arrive.
    fn arrival(&mut self, bytes: usize, now: Instant, have_waited: bool) -> Instant {
        let mut sent_at = now;
        if let Some(rate) = self.settings.bytes_per_second {
            let earliest = if have_waited { now - CREDIT_MAX } else { now };
            let begin = self.sent_at.map_or(now, |sent_at| sent_at.max(earliest));
            let end = begin + Duration::from_secs_f64(bytes as f64 / rate as f64);
            (self.sent_at, sent_at) = (Some(end), end.max(now));
        }
        let LinkSettings { delay, jitter, .. } = self.settings;
        if jitter.is_zero() {
            return sent_at + delay;
        }
        // Nothing overflows here: the jitter is at most the delay, and the delay is limited.
        let jitter_ns = jitter.as_nanos() as u64;
        sent_at + (delay - jitter) + Duration::from_nanos(self.random.u64(0..=2 * jitter_ns))
    }
}

impl Direction {
    /// A direction that is not cut and has no delay or rate limit.
    pub(super) fn new(seed: u64) -> Self {
        Self { state: Mutex::new(State::new(seed)), changed: Event::new(), next: ().into() }
    }

    /// Like [`Direction::new`], between a node and its clients.
    pub(super) fn of_clients(seed: u64) -> Self {
        let new = Self::new(seed);
        new.state().chunks_per_second = CLIENT_CHUNKS_PER_SECOND;
        new
    }

    /// Changes the settings. The caller must have checked them.
    pub(super) fn set(&self, settings: LinkSettings) {
        let mut state = self.state();
        (state.settings, state.sent_at) = (settings, None);
        drop(state);
        self.changed.notify(usize::MAX);
    }

    /// Cuts or heals the direction.
    pub(super) fn set_cut(&self, is_cut: bool) {
        self.state().is_cut = is_cut;
        self.changed.notify(usize::MAX);
    }

    /// Whether the direction is cut. All its bytes are then held back.
    pub(super) fn is_cut(&self) -> bool {
        self.state().is_cut
    }

    /// If the direction is cut, what its present connections hold back never arrives.
    pub(super) fn lose_held_bytes(&self) {
        let mut state = self.state();
        state.generation += u64::from(state.is_cut);
    }

    pub(super) fn generation(&self) -> u64 {
        self.state().generation
    }

    /// Completes when the settings change, or when the direction is cut or healed.
    pub(super) fn change(&self) -> EventListener {
        self.changed.listen()
    }

    /// The traffic so far.
    pub(super) fn traffic(&self) -> Traffic {
        self.state().traffic
    }

    /// Waits until the rate limit allows reading more bytes.
    pub(super) async fn wait_for_turn(&self) {
        let _next = self.next.lock().await;
        loop {
            let change = self.change();
            let throttled_until = self.state().throttled_until(Instant::now());
            match throttled_until {
                Some(later) => wait_until(later, change).await,
                None => return,
            }
        }
    }

    /// Highest number of bytes that may be read at once.
    pub(super) fn chunk_bytes(&self) -> usize {
        self.state().chunk_bytes()
    }

    /// Records that bytes were read, and returns when they are to arrive at the receiving node. They `have_waited` if
    /// their socket was not found empty since the bytes before them.
    pub(super) fn send(&self, bytes: usize, have_waited: bool) -> Instant {
        let mut state = self.state();
        state.traffic.waiting_bytes += bytes as u64;
        state.arrival(bytes, Instant::now(), have_waited)
    }

    /// Waits until the time `due`, or longer if the direction is cut.
    pub(super) async fn wait_for_arrival(&self, due: Instant) {
        loop {
            let change = self.change();
            let is_due = due <= Instant::now();
            match self.is_cut() {
                true => change.await,
                false if is_due => return,
                false => wait_until(due, change).await,
            }
        }
    }

    /// Calls `write`, which passes bytes on and returns how many. If the direction is cut, returns None
    /// without calling `write`. `write` must not block, as the direction cannot be cut until it returns.
    pub(super) fn pass(&self, write: impl FnOnce() -> io::Result<usize>) -> io::Result<Option<usize>> {
        let mut state = self.state();
        if state.is_cut {
            return Ok(None);
        }
        let bytes = write()?;
        state.traffic.forwarded_bytes += bytes as u64;
        state.traffic.waiting_bytes -= bytes as u64;
        Ok(Some(bytes))
    }

    /// Records that bytes were dropped because their connection is closed.
    pub(super) fn discard(&self, bytes: usize) {
        self.state().traffic.waiting_bytes -= bytes as u64;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

async fn wait_until(time: Instant, change: EventListener) {
    let timer = async {
        Timer::at(time).await;
    };
    future::or(change, timer).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn state(link: &str) -> State {
        State { settings: link.parse().unwrap(), ..State::new(7) }
    }

    #[test]
    fn bytes_arrive_after_the_delay_give_or_take_the_jitter() {
        let now = Instant::now();
        assert_eq!(state("20ms").arrival(1000, now, false), now + 20 * MS);
        let mut jittery = state("20ms±5ms");
        let arrivals: Vec<_> = (0..1000).map(|_| jittery.arrival(1000, now, false) - now).collect();
        assert!(arrivals.iter().all(|arrival| (15 * MS..=25 * MS).contains(arrival)));
        let (first, last) = (arrivals.iter().min().unwrap(), arrivals.iter().max().unwrap());
        assert!(*first < 16 * MS && *last > 24 * MS, "{first:?} to {last:?} is no use of ±5ms");
    }

    #[test]
    fn the_same_seed_gives_the_same_jitter() {
        let now = Instant::now();
        let arrivals = || {
            let mut state = state("20ms±5ms");
            (0..100).map(|_| state.arrival(1, now, false)).collect::<Vec<_>>()
        };
        assert_eq!(arrivals(), arrivals());
    }

    #[test]
    fn bytes_are_sent_one_after_the_other_at_the_rate() {
        let now = Instant::now();
        let mut narrow = state("20ms,1MB/s");
        let arrivals = [now, now, now + 50 * MS].map(|now| narrow.arrival(10_000, now, false));
        assert_eq!(arrivals, [now + 30 * MS, now + 40 * MS, now + 80 * MS]);
    }

    #[test]
    fn what_is_too_much_for_the_rate_is_not_read() {
        let now = Instant::now();
        let mut narrow = state("1MB/s");
        assert_eq!(narrow.throttled_until(now), None);
        narrow.arrival(10_000, now, false);
        assert_eq!(narrow.throttled_until(now), Some(now + 5 * MS));
        assert_eq!(narrow.throttled_until(now + 5 * MS), None);
    }

    #[test]
    fn chunks_are_small_where_a_byte_would_wait_long_for_those_before_it() {
        let sizes = ["1kB/s", "1MB/s", "10MB/s", "1000MB/s", "20ms"].map(|link| state(link).chunk_bytes());
        assert_eq!(sizes, [1460, 1460, 10_000, 65_536, 65_536]);
    }

    #[test]
    fn a_full_link_carries_its_rate_even_if_the_proxy_wakes_late() {
        for sleep_ms in [1, 20, 200] {
            let start = Instant::now();
            let mut narrow = state("20ms,1MB/s");
            let mut bytes = 0;
            for now in (0..=1000).step_by(sleep_ms).map(|ms| start + ms * MS) {
                while narrow.throttled_until(now).is_none() {
                    assert!(narrow.arrival(1000, now, true) >= now + 20 * MS);
                    bytes += 1000;
                }
            }
            assert_eq!(bytes, 1_006_000, "with what is read ahead, at {sleep_ms} ms");
        }
    }
}
