//! Whether the applications are served again since the last healing.

use quorate_protocol::Index;

use crate::sim::world::seed::{Moment, now};

/// The calls that each application must have got through since any call has failed.
const CALLS_IN_A_ROW: u32 = 10;

#[derive(Default)]
pub(super) struct Service {
    since: Moment,
    /// The entry of the first acknowledged write that has begun since then.
    pub(super) first_write: Option<Index>,
    /// The successful calls of each application since then, or since the last failure.
    successes: Vec<u32>,
}

impl Service {
    /// Returns the number of the new application.
    pub(super) fn add_application(&mut self) -> usize {
        self.successes.push(0);
        self.successes.len() - 1
    }

    pub(super) fn restart(&mut self) {
        self.since = now();
        self.first_write = None;
        self.successes.fill(0);
    }

    pub(super) fn written(&mut self, began: Moment, index: Index) {
        if began >= self.since {
            self.first_write.get_or_insert(index);
        }
    }

    pub(super) fn ended(&mut self, application: usize, is_served: bool) {
        match is_served {
            true => self.successes[application] += 1,
            false => self.successes.fill(0),
        }
    }

    pub(super) fn serves_all(&self) -> bool {
        self.successes.iter().all(|successes| *successes >= CALLS_IN_A_ROW)
    }
}
