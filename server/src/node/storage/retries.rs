//! A checkpoint that has failed stays due until one succeeds. An attempt may fill the disk, so the pauses grow.

use crate::replica::Time;

const PAUSE_MIN: Time = Time::from_secs(1);
const PAUSE_MAX: Time = Time::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The failures since the node has started.
    pub(super) failures: u64,
    why: Option<String>,
    pause: Time,
    next: Time,
}

impl Retries {
    pub(super) fn failed(&mut self, now: Time, why: String) {
        self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        self.failures += 1;
        self.why = Some(why);
        self.next = now + self.pause;
    }

    pub(super) fn succeeded(&mut self) {
        *self = Self { failures: self.failures, ..Self::default() };
    }

    /// Why the last checkpoint has failed, if it has.
    pub(super) fn why(&self) -> Option<&str> {
        self.why.as_deref()
    }

    pub(super) fn may_try(&self, now: Time) -> bool {
        now >= self.next
    }
}
