//! Tells a server that is gone from one that is slow.
//!
//! A machine that loses power does not close its connections, and neither does a suspended process. So a server that
//! is silent although it owes answers gets a ping. If that stays unanswered, the client
//! [looks further](crate::cluster::silence). It closes the connection only once no call waits there, or a new
//! connection works, or after [`SILENCE_MAX`]. Watches leave it sooner, so that they can report that they are stale.
//!
//! This module is pure logic. The link's task runs it regularly while the server owes an answer.

use std::time::{Duration, Instant};

use quorate_protocol::{frame, limits};

pub(super) const NO_ANSWER: &str = "the server does not answer, not even a ping";

/// The time between two checks while only watches are open.
pub(super) const WATCH_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The longest time between two checks while a call waits.
pub(super) const CALL_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// While a call waits, a server gets a ping after this many silent checks, and is suspected after as many again. That
/// is about when the other nodes begin an election.
const SILENT_CHECKS_BEFORE_PING: u32 = 3;

/// No connection is closed before a ping has been unanswered for this long.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_millis(1250);

const SILENCE_MAX: Duration = Duration::from_secs(30);

/// An answer to a ping that takes this much longer than the fastest has waited behind other bytes.
const PING_QUEUEING_MIN: Duration = Duration::from_millis(50);

/// The time for a byte on the slowest supported connection: 1 Mbit/s, packet headers included.
pub(crate) const TIME_PER_BYTE_MAX: Duration = Duration::from_nanos(8700);

const PACKET_BYTES: u32 = 1500;

/// A silent server gets more time for the bytes that are on their way to it, but only for those of the largest request.
/// It can answer each request when that has arrived.
const ARRIVING_BYTES_MAX: u64 = (frame::HEADER_BYTES + limits::REQUEST_BYTES_MAX) as u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ServerState {
    Alive,
    /// The server should get a ping.
    Silent,
    /// The server does not answer the ping, and a call waits. This state is reported once for each silence.
    Suspected,
    /// The server would be gone, but calls still wait for it. Watches do not. This is reported once for each silence.
    Overdue,
    Gone,
}

/// A ping that is not answered yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ping {
    pub(super) id: u64,
    pub(super) sent_at: Instant,
    /// The position of the ping's frame among all bytes ever queued on the link.
    pub(super) frame_offset: u64,
    /// Whether it was lost in an outage. Data from the server then does not show that the connection works.
    pub(super) is_stuck: bool,
}

/// What the checks of one connection have found so far.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    pub(super) ping: Option<Ping>,
    /// The shortest time in which the server has answered the handshake or a ping.
    pub(super) round_trip: Duration,
    /// How many times data had been received from the server at the last check.
    receive_count: u64,
    silence: Option<Silence>,
}

#[derive(Debug)]
struct Silence {
    since: Instant,
    is_suspected: bool,
    is_overdue: bool,
    /// If the server has accepted another connection meanwhile: how long its last welcome has taken.
    welcome_time: Option<Duration>,
}

impl Liveness {
    pub(super) fn new(round_trip: Duration) -> Self {
        Self { round_trip, ..Self::default() }
    }

    /// Ends a silence, because the server owes no answer, or has just sent something.
    pub(super) fn end_silence(&mut self, receive_count: u64) {
        self.receive_count = receive_count;
        self.silence = None;
    }

    /// Notes how long a ping has taken. Returns whether the ping was too quick to have queued behind other bytes.
    pub(super) fn note_ping_time(&mut self, ping_time: Duration) -> bool {
        self.round_trip = self.round_trip.min(ping_time);
        ping_time < self.round_trip + PING_QUEUEING_MIN
    }

    /// Notes that the server answers on another connection.
    pub(super) fn note_answer_elsewhere(&mut self, welcome_time: Duration) {
        self.silence.iter_mut().for_each(|silence| silence.welcome_time = Some(welcome_time));
    }

    /// Whether the server is still [suspected](ServerState::Suspected), and a request of `arriving_bytes` does not
    /// explain its silence. It has sent data `receive_count` times.
    pub(super) fn is_suspected(&self, now: Instant, receive_count: u64, arriving_bytes: usize) -> bool {
        let silence = self
            .silence
            .as_ref()
            .filter(|silence| silence.is_suspected && receive_count == self.receive_count);
        silence.is_some_and(|silence| now >= silence.since + TIME_PER_BYTE_MAX * arriving_bytes as u32)
    }

    /// Checks a server that owes an answer. It has sent data `receive_count` times, and received the bytes up to
    /// `arrived_offset`. `interval` is the time between two checks if a call waits, and otherwise `None`.
    pub(super) fn check_liveness(
        &mut self,
        now: Instant,
        receive_count: u64,
        arrived_offset: u64,
        interval: Option<Duration>,
    ) -> ServerState {
        if receive_count != self.receive_count {
            self.end_silence(receive_count);
        }
        let silence = self.silence.get_or_insert(Silence {
            since: now,
            is_suspected: false,
            is_overdue: false,
            welcome_time: None,
        });
        // No call waits if only watches are open, so the ping is less urgent then.
        let grace_period = interval
            .map_or(WATCH_CHECK_INTERVAL, |interval| interval * SILENT_CHECKS_BEFORE_PING + self.round_trip);
        let Some(ping) = self.ping else {
            return if now >= silence.since + grace_period {
                ServerState::Silent
            } else {
                ServerState::Alive
            };
        };
        // Data that has arrived after the ping was sent shows that the server was still alive then.
        let unanswered_for = now.saturating_duration_since(ping.sent_at.max(silence.since));
        // The server cannot answer the ping before the bytes in front of it have arrived.
        let bytes_ahead = ping.frame_offset.saturating_sub(arrived_offset).min(ARRIVING_BYTES_MAX) as u32;
        // On a link that other connections fill, each packet may be as late as the welcome was. With TLS, that
        // needs two round trips in any case.
        let packet_delay = silence.welcome_time.unwrap_or_default().saturating_sub(2 * self.round_trip);
        let shared_link_time = (packet_delay * (bytes_ahead / PACKET_BYTES)).min(SILENCE_MAX);
        let upload_time = shared_link_time.max(TIME_PER_BYTE_MAX * bytes_ahead);
        let ping_time_max = PING_TIMEOUT + self.round_trip + upload_time;
        let wait_max = match interval {
            // Closing would lose the answers of a server that is only slow, and make the outcomes of writes unknown.
            Some(_) if silence.welcome_time.is_none() => SILENCE_MAX,
            _ => ping_time_max,
        };
        if unanswered_for >= wait_max || ping.is_stuck {
            ServerState::Gone
        } else if interval.is_some()
            && unanswered_for >= grace_period
            && !std::mem::replace(&mut silence.is_suspected, true)
        {
            ServerState::Suspected
        } else if unanswered_for >= ping_time_max && !std::mem::replace(&mut silence.is_overdue, true) {
            ServerState::Overdue
        } else {
            ServerState::Alive
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ServerState::{Alive, Gone, Overdue, Silent, Suspected};
    use super::*;

    /// What the checks of a server that stays silent find, with the milliseconds.
    fn found(
        interval: Option<Duration>,
        under_way: u64,
        welcome_time: Option<Duration>,
    ) -> Vec<(ServerState, u128)> {
        let mut liveness = Liveness::default();
        let began = Instant::now();
        let mut found = Vec::new();
        for time in (0..).map(|look| look * interval.unwrap_or(WATCH_CHECK_INTERVAL)) {
            let state = liveness.check_liveness(began + time, 0, 0, interval);
            found.extend((state != Alive).then_some((state, time.as_millis())));
            match state {
                Silent => {
                    liveness.ping =
                        Some(Ping { id: 1, sent_at: began + time, frame_offset: under_way, is_stuck: false })
                }
                Suspected => welcome_time.into_iter().for_each(|time| liveness.note_answer_elsewhere(time)),
                Gone => break,
                _ => {}
            }
        }
        found
    }

    #[test]
    fn a_silent_connection_without_calls_is_asked_once_and_then_closed() {
        assert_eq!(found(None, 100, None), [(Silent, 500), (Gone, 2000)]);
    }

    #[test]
    fn a_call_keeps_its_silent_connection_unless_a_new_one_works() {
        assert_eq!(
            found(Some(CALL_CHECK_INTERVAL), 100, None),
            [(Silent, 150), (Suspected, 300), (Overdue, 1450), (Gone, 30_150)]
        );
        assert_eq!(
            found(Some(CALL_CHECK_INTERVAL), 100, Some(Duration::ZERO)),
            [(Silent, 150), (Suspected, 300), (Gone, 1450)]
        );
    }

    #[test]
    fn a_late_welcome_gives_more_time_only_to_a_connection_with_a_backlog() {
        let gone = |bytes| found(Some(CALL_CHECK_INTERVAL), bytes, Some(Duration::from_millis(200)))[2].1;
        assert_eq!([100, 30_000, 1 << 20].map(gone), [1450, 5400, 31_400]);
    }

    #[test]
    fn the_largest_request_has_time_to_arrive_over_1_mbit_per_second_and_later_ones_have_none() {
        let gone = |bytes| found(Some(CALL_CHECK_INTERVAL), bytes, Some(Duration::ZERO))[2].1;
        // Ethernet, IP and TCP add 90 bytes to 1,448.
        assert!(gone(ARRIVING_BYTES_MAX) > u128::from(8 * ARRIVING_BYTES_MAX * 1538 / 1448 / 1000));
        assert!(gone(16 << 20) <= 20_000);
    }
}
