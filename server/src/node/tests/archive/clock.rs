//! The clock of the machine with the backups. It remembers its steps, so it knows when it has shown a time.

use super::*;
use crate::tools::offline::archive::PASS_INTERVAL;

/// 2026-12-24 03:15:00 UTC.
const BOOTED_AT: Duration = Duration::from_secs(1_798_082_100);

/// The model knows the clock for this long before and after a run.
pub(super) const HORIZON: Duration = Duration::from_secs(60);

/// A small step may blur the times that are this near.
const BLUR_REACH: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StepKind {
    /// Up to 2 s. It must cause no refusal and no backup.
    Correction,
    /// The times around it may be refused.
    Lasting,
    /// An hour or more, or the return from there. It excuses nothing that was before or after.
    Jump,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ClockStep {
    pub(super) kind: StepKind,
    pub(super) at: Duration,
    /// What the clock has shown on both sides.
    pub(super) before: Duration,
    pub(super) after: Duration,
}

impl ClockStep {
    fn offset(&self) -> Duration {
        self.after - self.at
    }

    fn size(&self) -> Duration {
        self.after.abs_diff(self.before)
    }
}

#[derive(Debug)]
pub(super) struct MachineClock {
    pub(super) uptime: Duration,
    /// The first is the boot.
    pub(super) steps: Vec<ClockStep>,
}

impl MachineClock {
    pub(super) fn new() -> Self {
        let boot =
            ClockStep { kind: StepKind::Correction, at: Duration::ZERO, before: BOOTED_AT, after: BOOTED_AT };
        Self { uptime: HORIZON, steps: vec![boot] }
    }

    pub(super) fn now(&self) -> Duration {
        self.shown_at(self.uptime)
    }

    pub(super) fn shown_at(&self, moment: Duration) -> Duration {
        moment + self.steps.iter().rfind(|step| step.at <= moment).unwrap().offset()
    }

    pub(super) fn step(&mut self, kind: StepKind, milliseconds: i64) {
        let before = self.now();
        let size = Duration::from_millis(milliseconds.unsigned_abs());
        let after = if milliseconds < 0 { before - size } else { before + size };
        self.steps.push(ClockStep { kind, at: self.uptime, before, after });
    }

    /// The moments at which the clock has shown a time.
    pub(super) fn showings(&self, time: Duration) -> Vec<Duration> {
        let ends = self.steps.iter().skip(1).map(|next| next.at).chain([self.uptime + HORIZON]);
        let shown = |(step, end): (&ClockStep, Duration)| {
            time.checked_sub(step.offset()).filter(|moment| (step.at..=end).contains(moment))
        };
        self.steps.iter().zip(ends).filter_map(shown).collect()
    }

    /// How far steps that are too small to be noticed may shift the times around a moment.
    pub(super) fn blur(&self, moment: Duration) -> Duration {
        let near = self.steps.iter().filter(|step| step.at.abs_diff(moment) < BLUR_REACH);
        near.map(ClockStep::size).filter(|size| *size < PASS_INTERVAL).sum()
    }
}
