//! A feed overwrites one large value as fast as it may, but only in a rush. So the log grows, and the store does not.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_client::Client;

use super::Application;
use super::caller::Caller;
use super::model::{Record, check_scan};
use super::population::pace;
use crate::endurance::MIB;

/// On a busy machine, a single writer mostly waits for its answers.
pub(super) const FEEDS: u8 = 4;

const BYTES_PER_SECOND: u64 = 24 * MIB;
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct Feed {
    key: String,
    latest: Option<Record>,
}

impl Feed {
    pub(super) fn new(number: u8) -> Self {
        Self { key: format!("feed/{number}"), latest: None }
    }
}

impl Application for Feed {
    fn step(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        if !caller.demand.is_rush() {
            thread::sleep(PAUSE);
            return Ok(());
        }
        let (began, bytes) = (Instant::now(), MIB.min(caller.plan.memory_bytes() / 256) as usize);
        self.latest = Some(Record::random(self.key.clone(), bytes, None, &mut caller.rng));
        caller.set(self.latest.as_slice())?;
        pace(began, self.latest.as_slice(), BYTES_PER_SECOND);
        Ok(())
    }

    fn audit(&self, replica: &Client) -> Result<()> {
        check_scan(replica, &self.key, &self.latest)
    }
}
