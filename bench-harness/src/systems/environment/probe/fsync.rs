//! Measures what a sync costs in the directory of the nodes' data.
//!
//! The disk may still be busy with earlier work, such as freeing the space of deleted files. So the probe
//! measures in rounds. It ends when the medians of two successive rounds agree, but not before a minimum
//! time. Only these two rounds count.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use super::Times;
use crate::model::report::FsyncProbe;

/// Number of syncs in one round of the measurement.
const ROUND_SYNCS: usize = 200;

/// Syncs are measured in rounds, and this is the time limit of a round. On a slow disk a round makes fewer
/// syncs, but at least one.
const ROUND_TIME_MAX: Duration = Duration::from_millis(250);

/// Bytes that are written before each sync. The log of a node writes about as much for a small batch of
/// entries.
const BLOCK_BYTES: usize = 4096;

/// The measurement of syncs ends when two successive rounds have about the same median, but it takes at least
/// this long. Otherwise one short disturbance could slow both rounds, and would pass for the disk's usual
/// speed.
const TIME_MIN: Duration = Duration::from_millis(400);

/// After this time no further round of syncs begins, even if no two successive rounds had about the same
/// median.
const TIME_MAX: Duration = Duration::from_millis(1_750);

const _: () = assert!(
    TIME_MAX.as_millis() + ROUND_TIME_MAX.as_millis() <= 2_000,
    "`FsyncProbe::measure` promises at most two seconds"
);

/// Two medians agree if they differ by at most this percentage of the lower one.
const AGREE_PERCENT: u64 = 15;

impl FsyncProbe {
    /// Measures with a temporary file in `directory`. This takes half a second to two seconds, and longer
    /// only if a sync hangs. Fails if the directory cannot be written to.
    pub(crate) fn measure(directory: &Path) -> anyhow::Result<Self> {
        let advice =
            || format!("nothing can be written to {}: choose another --data-dir", directory.display());
        let file = tempfile::tempfile_in(directory).with_context(advice)?;
        let (times, settled) = sync_times(&file).with_context(advice)?;
        Ok(Self {
            syncs: times.count(),
            p10_us: times.us_at(10),
            p50_us: times.us_at(50),
            p90_us: times.us_at(90),
            p99_us: times.us_at(99),
            max_us: times.us_at(100),
            settled,
        })
    }
}

fn sync_times(file: &File) -> io::Result<(Times, bool)> {
    file.write_all_at(&vec![0; ROUND_SYNCS * BLOCK_BYTES], 0)?;
    file.sync_all()?;
    let begin = Instant::now();
    repeat_until_stable(|| round(file), || begin.elapsed())
}

/// Repeats `round` until two successive rounds have about the same median. Returns the times of both rounds,
/// with true. If the time runs out first, returns the times of the last round, with false.
fn repeat_until_stable(
    mut round: impl FnMut() -> io::Result<Times>,
    mut elapsed: impl FnMut() -> Duration,
) -> io::Result<(Times, bool)> {
    let mut before = round()?;
    loop {
        let now = round()?;
        let elapsed = elapsed();
        if elapsed >= TIME_MIN && medians_agree(before.us_at(50), now.us_at(50)) {
            return Ok((before.joined(now), true));
        }
        if elapsed >= TIME_MAX {
            return Ok((now, false));
        }
        before = now;
    }
}

fn medians_agree(one_us: u64, other_us: u64) -> bool {
    one_us.abs_diff(other_us) * 100 <= one_us.min(other_us) * AGREE_PERCENT
}

fn round(file: &File) -> io::Result<Times> {
    let begin = Instant::now();
    let mut times = Vec::with_capacity(ROUND_SYNCS);
    for block in 0..ROUND_SYNCS {
        let start = Instant::now();
        file.write_all_at(&[0xA5; BLOCK_BYTES], (block * BLOCK_BYTES) as u64)?;
        file.sync_data()?;
        times.push(start.elapsed());
        if begin.elapsed() > ROUND_TIME_MAX {
            break;
        }
    }
    Ok(Times::new(times))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `settle` on rounds of one sync each. Each round is given as the time of its sync in microseconds
    /// and the clock at its end in milliseconds.
    fn settled(rounds: &[(u64, u64)]) -> (Vec<u64>, bool) {
        let mut syncs = rounds.iter().map(|(sync_us, _)| *sync_us);
        let mut clock = rounds.iter().map(|(_, end_ms)| *end_ms).skip(1);
        let (times, settled) = repeat_until_stable(
            || Ok(Times::new(vec![Duration::from_micros(syncs.next().unwrap())])),
            || Duration::from_millis(clock.next().unwrap()),
        )
        .unwrap();
        assert_eq!(syncs.next(), None, "more rounds were expected");
        (times.0.iter().map(|time| time.as_micros() as u64).collect(), settled)
    }

    #[test]
    fn the_first_two_rounds_that_agree_are_what_counts() {
        assert_eq!(settled(&[(100, 200), (110, 500)]), (vec![100, 110], true));
        assert_eq!(
            settled(&[(900, 200), (400, 500), (120, 600), (130, 700)]),
            (vec![120, 130], true),
            "a disturbance that fades is left out"
        );
    }

    #[test]
    fn an_agreement_comes_too_early_to_count() {
        assert_eq!(settled(&[(900, 100), (900, 200), (120, 500), (120, 600)]), (vec![120, 120], true));
    }

    #[test]
    fn a_disk_that_does_not_rest_is_reported_as_such() {
        assert_eq!(settled(&[(900, 600), (100, 1_200), (700, 1_800)]), (vec![700], false));
    }

    #[test]
    fn medians_agree_within_fifteen_percent() {
        assert!(medians_agree(100, 115) && medians_agree(115, 100) && medians_agree(0, 0));
        assert!(!medians_agree(100, 116) && !medians_agree(0, 1));
    }

    #[test]
    fn the_probe_measures_and_leaves_nothing_behind() {
        let directory = tempfile::tempdir().unwrap();
        let probe = FsyncProbe::measure(directory.path()).unwrap();
        assert!(probe.syncs > 0, "{probe:?}");
        let figures = [probe.p10_us, probe.p50_us, probe.p90_us, probe.p99_us, probe.max_us];
        assert!(figures.is_sorted(), "{probe:?}");
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
