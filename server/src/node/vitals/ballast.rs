//! Finds out whether an idle link would carry more than a late leader gets through (R44).
//!
//! A [`Test`] sends ever more ballast, until that is enough or begins to take time. So it never clogs a slow link.

use quorate_protocol::peer::BALLAST_BYTES_MAX;

use crate::replica::Time;

/// How many times the leader's load a link must carry. Of three nodes, a follower tests one link, while the leader
/// feeds two. So an equal machine may show twice the load.
const ADVANTAGE: f64 = 2.5;

const FIRST_BYTES: usize = 2 << 10;

/// A shorter delay may come from a late thread.
const NOTICEABLE: Time = Time::from_millis(50);

/// TCP may need this many more round trips for ballast that has grown fourfold.
const SLOW_START_ROUNDS: u32 = 3;

/// The pause between two tests. A result counts twice as long.
const PAUSE: Time = Time::from_secs(3);

/// The load is measured over at least this time.
const LOAD_INTERVAL: Time = Time::from_millis(500);

/// The load counts for this long if no more entries come.
const LOAD_COUNTS: Time = Time::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Test {
    /// When the ballast that is on its way was sent, and its size.
    sent: Option<(Time, usize)>,
    /// When the last test ended, and the bytes per second that it found.
    result: Option<(Time, f64)>,
}

impl Test {
    /// Begins a test if one is due. Returns the size of the ballast to send.
    pub(super) fn begin(&mut self, now: Time) -> Option<usize> {
        let last = self.sent.map(|(at, _)| at).or(self.result.map(|(at, _)| at));
        last.is_none_or(|at| now >= at + PAUSE).then(|| self.sent.insert((now, FIRST_BYTES)).1)
    }

    /// Notes that ballast has arrived. Returns the size of the next, unless the test is over.
    pub(super) fn go_on(&mut self, now: Time, sent: Time, distance: Time, load: u64) -> Option<usize> {
        let (_, bytes) = self.sent.take_if(|(at, _)| *at == sent)?;
        let (took, noticeable) =
            (now.saturating_sub(sent + distance), NOTICEABLE + SLOW_START_ROUNDS * distance);
        // A traffic shaper lets a short burst through at any speed.
        let is_enough = bytes as f64 >= ADVANTAGE * load as f64 * (8 * noticeable).as_secs_f64();
        if took >= noticeable || is_enough || bytes == BALLAST_BYTES_MAX {
            self.result = Some((now, bytes as f64 / took.as_secs_f64()));
            return None;
        }
        let growth = if took < noticeable / 2 { 4 } else { 2 };
        Some(self.sent.insert((now, BALLAST_BYTES_MAX.min(growth * bytes))).1)
    }

    pub(super) fn beats(&self, now: Time, load: u64) -> bool {
        self.result.is_some_and(|(at, rate)| now < at + 2 * PAUSE && rate >= ADVANTAGE * load as f64)
    }
}

/// Measures the bytes per second that a follower gets from its leader while there are writes.
#[derive(Debug, Default)]
pub(super) struct LoadMeter {
    /// When the present interval began. Only an append ends it, so that a long one is not cut in two.
    pub(super) began: Time,
    bytes: usize,
    /// The load in the last interval with entries, and its end.
    last: Option<(u64, Time)>,
}

impl LoadMeter {
    pub(super) fn load(&self, now: Time) -> Option<u64> {
        self.last.filter(|(_, at)| now < *at + LOAD_COUNTS).map(|(load, _)| load)
    }

    #[inline]
    pub(super) fn count(&mut self, now: Time, bytes: usize) {
        self.bytes += bytes;
        if now >= self.began + LOAD_INTERVAL {
            if self.bytes > 0 {
                self.last = Some(((self.bytes as f64 / (now - self.began).as_secs_f64()) as u64, now));
            }
            (self.began, self.bytes) = (now, 0);
        }
    }
}
