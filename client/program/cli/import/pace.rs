//! [`Pace`]: how many bytes an import has in flight.
//!
//! Applications may share the import's link, and wait in the queue that it causes there. So the import has as much in
//! flight as is written in one round trip plus [`QUEUE_TIME`]. It begins with little, and at most doubles that in each
//! round trip, as a link may let a first burst pass at any speed.

use std::time::Duration;

/// This queue keeps the link busy, and costs other calls a tenth of the default timeout.
const QUEUE_TIME: Duration = Duration::from_millis(200);

/// The round trip is not raised beyond this. Two imports would take each other's queue for it, again and again.
const RAISED_ROUND_TRIP_MAX: Duration = Duration::from_millis(400);

/// The first window takes half a second at 1 Mbit/s.
const WINDOW_BYTES_FIRST: usize = 64 << 10;
const WINDOW_BYTES_MAX: usize = 8 << 20;

/// With several batches in the window, the link stays busy while an answer travels.
const BATCHES_PER_WINDOW: usize = 4;
const BATCH_BYTES_MIN: usize = WINDOW_BYTES_FIRST / BATCHES_PER_WINDOW;
const BATCH_BYTES_MAX: usize = 128 << 10;

pub(super) struct Pace {
    window_bytes: usize,
    flight_bytes: usize,
    /// The time of a batch that waits behind no other.
    round_trip: Duration,
}

/// The bytes of a batch, and those that were in flight before it.
#[derive(Clone, Copy)]
pub(super) struct Load {
    bytes: usize,
    ahead_bytes: usize,
}

impl Pace {
    pub(super) fn new() -> Self {
        Self { window_bytes: WINDOW_BYTES_FIRST, flight_bytes: 0, round_trip: Duration::MAX }
    }

    /// The most bytes of keys and values in a batch. Only a batch with a single line may have more.
    pub(super) fn batch_bytes_max(&self) -> usize {
        (self.window_bytes / BATCHES_PER_WINDOW).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX)
    }

    /// Whether a batch may be sent. The window is rounded to the nearest number of batches, but at least to one.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.flight_bytes == 0 || self.flight_bytes + bytes / 2 <= self.window_bytes
    }

    pub(super) fn begin(&mut self, bytes: usize) -> Load {
        let ahead_bytes = self.flight_bytes;
        self.flight_bytes += bytes;
        Load { bytes, ahead_bytes }
    }

    pub(super) fn finish(&mut self, Load { bytes, ahead_bytes }: Load, took: Duration) {
        self.flight_bytes -= bytes;
        // A lone batch has not waited for the import, so it can show that the round trip has risen.
        if ahead_bytes == 0 {
            self.round_trip = self.round_trip.max(RAISED_ROUND_TRIP_MAX);
        }
        self.round_trip = self.round_trip.min(took);
        let target = self.round_trip + QUEUE_TIME;
        let fitting_bytes = ((ahead_bytes + bytes) as f64 * target.div_duration_f64(took)) as usize;
        self.window_bytes = match took <= target {
            // One more batch lets a small window grow, too, where the gain would be rounded away.
            true => (fitting_bytes + BATCH_BYTES_MIN)
                .clamp(self.window_bytes, WINDOW_BYTES_MAX.min(self.window_bytes + bytes)),
            false => fitting_bytes.min(self.window_bytes),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Imports 40 MB in simulated seconds. Returns the share of the link that was used, and its longest queue.
    fn import(mbit_per_second: f64, round_trip_at: impl Fn(f64) -> f64) -> (f64, f64) {
        const BYTES: usize = 40_000_000;
        let seconds = |bytes: usize| bytes as f64 * 8e-6 / mbit_per_second;
        let mut pace = Pace::new();
        let mut flights = VecDeque::new();
        let [mut now, mut busy_until, mut queue_max] = [0.0_f64; 3];
        let mut left = BYTES;
        loop {
            let bytes = pace.batch_bytes_max().min(left);
            if bytes > 0 && pace.has_room(bytes) {
                left -= bytes;
                busy_until = busy_until.max(now) + seconds(bytes);
                queue_max = queue_max.max(busy_until - now);
                flights.push_back((pace.begin(bytes), now, busy_until + round_trip_at(now)));
            } else if let Some((load, sent, answered)) = flights.pop_front() {
                now = now.max(answered);
                pace.finish(load, Duration::from_secs_f64(now - sent));
            } else {
                return (seconds(BYTES) / now, queue_max);
            }
        }
    }

    #[test]
    fn an_import_fills_its_link_and_keeps_the_queue_short() {
        // The queue exceeds its target by about one batch, which takes longer on a thin link.
        for (rate, queue_max) in [(1.0, 0.6), (5.0, 0.35), (20.0, 0.3), (100.0, 0.3)] {
            for round_trip in [0.0, 0.03, 0.2] {
                let (share, queue) = import(rate, |_| round_trip);
                assert!(share > 0.7 && queue < queue_max, "{rate}, {round_trip}: {share}, {queue}");
            }
        }
    }

    #[test]
    fn a_round_trip_that_rises_does_not_starve_an_import() {
        let (share, queue) = import(5.0, |now| if now < 1.0 { 0.02 } else { 0.4 });
        assert!(share > 0.7 && queue < 0.4, "{share}, {queue}");
    }
}
