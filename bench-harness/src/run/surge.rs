//! A surge: further clients that add to the load of a case for a time.

use std::time::Duration;

use quorate_client::load::{self, FailedWrites};

use crate::model::plan::Load;
use crate::systems::generator::Generator;

pub(super) struct Surge {
    pub(super) generator: Generator,
    /// When the surge began, counted from the beginning of the run.
    began: Duration,
}

impl Surge {
    /// Begins a load that lasts until it is stopped, or the run ends.
    pub(super) fn begin(mut generator: Generator, load: &Load, began: Duration, seed: u64) -> Self {
        let left = load.duration.saturating_sub(began).max(Duration::from_millis(1));
        generator.begin(load, left, seed, None);
        Self { generator, began }
    }

    /// Waits for the open calls, and adds all calls to those of the case's own load.
    pub(super) async fn add_to(mut self, sum: &mut load::Report) -> anyhow::Result<()> {
        let more = self.generator.finish().await?;
        self.generator.close().await;
        for (sum, more) in [(&mut sum.writes, more.writes), (&mut sum.reads, more.reads)] {
            sum.acknowledged += more.acknowledged;
            sum.refused += more.refused;
            sum.unknown += more.unknown;
            sum.latency_ns += more.latency_ns;
            sum.service_ns += more.service_ns;
            for (reason, calls) in more.reasons {
                *sum.reasons.entry(reason).or_default() += calls;
            }
        }
        sum.taken = sum.taken.max(self.began + more.taken);
        // Calls that were due but not sent by the end of the surge do not count as scheduled.
        sum.scheduled += more.issued;
        sum.issued += more.issued;
        sum.generator.schedule_lag_ns += more.generator.schedule_lag_ns;
        sum.generator.waited_for_slot += more.generator.waited_for_slot;
        sum.generator.late_wakes += more.generator.late_wakes;
        sum.failed_writes.extend(more.failed_writes.into_iter().map(|failed| FailedWrites {
            first_sent: self.began + failed.first_sent,
            last_ended: self.began + failed.last_ended,
            ..failed
        }));
        let first = self.began.as_secs_f64().round() as usize;
        for (sum, more) in sum.seconds.iter_mut().skip(first).zip(more.seconds) {
            sum.writes += more.writes;
            sum.reads += more.reads;
            sum.refused += more.refused;
            sum.unknown += more.unknown;
            // Percentiles cannot be added. They come from the journal.
            sum.max_us = sum.max_us.max(more.max_us);
        }
        Ok(())
    }
}
