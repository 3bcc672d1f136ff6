//! Detects a server that owes answers but is gone.
//!
//! A machine that loses power does not close its connections, and a suspended process does not close them
//! either. Calls there would wait until their deadlines, which may be days away. So a server that is silent
//! although calls are open gets a ping, and if it does not answer the ping, the client closes the connection.
//! A server that is merely slow answers the ping, however long its calls take.
//!
//! This module is pure logic. The link's task runs it every [`LOOK`] while the server owes an answer, even if
//! no call waits for that answer any more.
//!
//! # Limits
//!
//! On a very slow line, the ping may wait behind more bytes than the server gets time for. A live server that
//! answers nothing meanwhile loses its connection, too. Writes in a session are sent again, and others end as
//! unknown.

use std::time::Duration;

use quorate_protocol::{frame, limits};

/// The time between two checks whether the server is alive.
pub(super) const LOOK: Duration = Duration::from_millis(500);

/// The number of checks in a row for which a server may be silent, which means that nothing was received
/// since the previous check. The first silent check sends a ping. If the server is still silent at the third
/// check, it counts as gone.
const SILENT_LOOKS_MAX: u64 = 2;

/// The bytes that reach the server between two checks over the slowest supported connection: 1 Mbit/s, packet
/// headers included. If more bytes are on their way, the server gets more time, because it cannot answer a
/// request that has not arrived.
const ARRIVING_BYTES_MIN: u64 = 56 << 10;

/// A silent server gets more time if sent bytes are still on their way to it. At most this many bytes count:
/// those of the largest request. A server can answer each request when it has arrived, and need not wait for
/// later ones. Without this limit, a client with much to send would notice a dead server only after minutes.
const ARRIVING_BYTES_MAX: u64 = (frame::HEADER_BYTES + limits::REQUEST_BYTES_MAX) as u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ServerState {
    Alive,
    /// The server is silent, and should get a ping.
    Silent,
    Gone,
}

/// What the checks of one connection have found so far.
#[derive(Debug, Default)]
pub(super) struct Liveness {
    /// How many times data had been received from the server at the last check.
    heard: u64,
    /// The number of checks in a row that have found the server silent.
    silent_looks: u64,
    /// The number of extra silent checks that are tolerated, because requests were still on their way to the
    /// server at the first silent check.
    arriving_looks: u64,
}

impl Liveness {
    /// Counts silent checks from 0 again, because the server owes no answer, or has just sent something.
    pub(super) fn rest(&mut self, heard: u64) {
        *self = Self { heard, ..Self::default() };
    }

    /// Checks a server that owes an answer. `heard` is how many times data was received from the server so
    /// far. `under_way` is the number of sent bytes that are perhaps still on their way.
    pub(super) fn look(&mut self, heard: u64, under_way: u64) -> ServerState {
        if heard != self.heard {
            self.rest(heard);
            return ServerState::Alive;
        }
        self.silent_looks += 1;
        if self.silent_looks == 1 {
            self.arriving_looks = under_way.min(ARRIVING_BYTES_MAX) / ARRIVING_BYTES_MIN;
            return ServerState::Silent;
        }
        let is_late = self.silent_looks > SILENT_LOOKS_MAX + self.arriving_looks;
        if is_late { ServerState::Gone } else { ServerState::Alive }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_says_nothing_is_asked_once_and_then_gone() {
        let mut liveness = Liveness::default();
        let seen: Vec<_> = (0..3).map(|_| liveness.look(0, 100)).collect();
        assert_eq!(seen, [ServerState::Silent, ServerState::Alive, ServerState::Gone]);
    }

    #[test]
    fn a_server_that_answers_when_it_is_asked_stays_however_long_a_call_takes() {
        let (mut liveness, mut heard) = (Liveness::default(), 0);
        for _ in 0..1000 {
            let seen = liveness.look(heard, 100);
            assert_ne!(seen, ServerState::Gone);
            heard += u64::from(seen == ServerState::Silent);
        }
    }

    #[test]
    fn what_is_on_its_way_over_a_slow_connection_is_waited_for_and_nothing_that_follows() {
        let mut liveness = Liveness::default();
        let looks = (1..).find(|look| liveness.look(0, look << 20) == ServerState::Gone);
        assert_eq!(looks, Some(2 + 18 + 1), "a megabyte takes 9 s");
    }

    #[test]
    fn the_largest_request_has_time_to_arrive_over_a_line_of_1_mbit_per_second() {
        let bytes = (frame::HEADER_BYTES + limits::REQUEST_BYTES_MAX) as u64;
        let mut liveness = Liveness::default();
        let looks = (1..).find(|_| liveness.look(0, bytes) == ServerState::Gone).unwrap();
        // Ethernet, IP and TCP add 90 bytes to 1,448.
        let arrival = Duration::from_micros(8 * bytes * 1538 / 1448);
        assert!(looks * LOOK > arrival, "{:?} for {arrival:?}", looks * LOOK);
    }

    #[test]
    fn a_dead_server_is_noticed_within_20_seconds_however_much_is_queued_for_it() {
        let mut liveness = Liveness::default();
        let looks = (1..).find(|_| liveness.look(0, 16 << 20) == ServerState::Gone).unwrap();
        assert!(looks * LOOK <= Duration::from_secs(20), "{:?}", looks * LOOK);
    }
}
