//! Finds out whether an idle link has more bandwidth than a slow leader achieves (R44).
//!
//! A [`BandwidthProbe`] sends ever more padding, until it is enough or delayed. So it never congests a slow link. It
//! times only the way there, against an empty message, as the way back may be the slow one.

use quorate_protocol::peer::BALLAST_BYTES_MAX;

use crate::replica::Time;

/// How many times the leader's load a link must carry. Of three nodes, a follower probes one link, while the leader
/// feeds two. So an equal machine may show twice the load.
const LOAD_FACTOR_MIN: f64 = 2.5;

const FIRST_BYTES: usize = 512;

/// The shortest delay that a probe attributes to the link. A shorter one may come from thread scheduling.
const NOTICEABLE_DELAY: Time = Time::from_millis(50);

/// Padding for this time is enough. A traffic shaper lets less through at any speed, and more could congest its link.
const PADDING_DURATION: Time = Time::from_millis(400);

/// TCP may need this many more round trips for padding that has grown fourfold.
const SLOW_START_ROUNDS: u32 = 3;

/// The pause between two probes. A result counts twice as long.
const PROBE_PAUSE: Time = Time::from_secs(3);

/// The load is measured over at least this time.
const LOAD_INTERVAL: Time = Time::from_millis(500);

/// The load counts for this long if no more entries come.
const LOAD_VALID_FOR: Time = Time::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct BandwidthProbe {
    /// When the padding that is on its way was sent, and its size.
    sent: Option<(Time, usize)>,
    /// The shortest one-way delay of this probe in seconds, plus the difference between the two clocks.
    shortest: f64,
    /// How often this probe has sent the largest padding. On a long route, TCP needs several to get up to speed.
    largest: u32,
    last: Option<Outcome>,
}

#[derive(Clone, Copy, Debug)]
struct Outcome {
    at: Time,
    bytes_per_second: f64,
    load: u64,
}

impl BandwidthProbe {
    /// The last outcome, unless the load has halved since. All links may have become slower then.
    fn outcome(&self, load: u64) -> Option<Outcome> {
        self.last.filter(|outcome| load >= outcome.load / 2)
    }

    /// Begins a probe if one is due. Returns the size of the padding to send.
    pub(super) fn begin(&mut self, now: Time, load: u64) -> Option<usize> {
        let last = self.sent.map(|(at, _)| at).or(self.outcome(load).map(|outcome| outcome.at));
        last.is_none_or(|at| now >= at + PROBE_PAUSE).then(|| self.sent.insert((now, 0)).1)
    }

    /// Notes that padding has arrived. Returns the size of the next, unless the probe is over.
    pub(super) fn go_on(
        &mut self,
        now: Time,
        [sent, arrived]: [Time; 2],
        round_trip_min: Time,
        load: u64,
    ) -> Option<usize> {
        let (_, bytes) = self.sent.take_if(|(at, _)| *at == sent)?;
        let way = arrived.as_secs_f64() - sent.as_secs_f64();
        self.shortest = if bytes == 0 { way } else { self.shortest.min(way) };
        let (took, noticeable) =
            (way - self.shortest, (NOTICEABLE_DELAY + SLOW_START_ROUNDS * round_trip_min).as_secs_f64());
        let enough =
            (LOAD_FACTOR_MIN * load as f64 * PADDING_DURATION.as_secs_f64().max(2.0 * noticeable)) as usize;
        self.largest = if bytes == BALLAST_BYTES_MAX { self.largest + 1 } else { 0 };
        if took >= noticeable || bytes >= enough.max(FIRST_BYTES) || self.largest == SLOW_START_ROUNDS {
            self.last = Some(Outcome { at: now, bytes_per_second: bytes as f64 / took, load });
            return None;
        }
        let growth = if took < noticeable / 2.0 { 4 } else { 2 };
        Some(self.sent.insert((now, enough.min(growth * bytes).clamp(FIRST_BYTES, BALLAST_BYTES_MAX))).1)
    }

    pub(super) fn beats(&self, now: Time, load: u64) -> bool {
        self.outcome(load).is_some_and(|outcome| {
            now < outcome.at + 2 * PROBE_PAUSE && outcome.bytes_per_second >= LOAD_FACTOR_MIN * load as f64
        })
    }
}

/// Measures the bytes per second that a follower gets from its leader while there are writes.
#[derive(Debug, Default)]
pub(super) struct LoadMeter {
    /// When the present interval began. Only an append ends it, so that a long one is not cut in two.
    pub(super) began: Time,
    bytes: usize,
    /// The load in the last two intervals with entries, and their ends. The writes may have filled only a part of one.
    last: [Option<(u64, Time)>; 2],
}

impl LoadMeter {
    pub(super) fn load(&self, now: Time) -> Option<u64> {
        self.last.iter().flatten().filter(|(_, at)| now < *at + LOAD_VALID_FOR).map(|(load, _)| *load).max()
    }

    #[inline]
    pub(super) fn count(&mut self, now: Time, bytes: usize) {
        self.bytes += bytes;
        if now >= self.began + LOAD_INTERVAL {
            if self.bytes > 0 {
                let load = self.bytes as f64 / (now - self.began).as_secs_f64();
                self.last = [self.last[1], Some((load as u64, now))];
            }
            (self.began, self.bytes) = (now, 0);
        }
    }
}
