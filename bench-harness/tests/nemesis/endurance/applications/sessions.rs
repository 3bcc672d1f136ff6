//! A session store. Users come back in waves, which renew their sessions. Other sessions expire, and new ones begin.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_client::Client;

use super::Application;
use super::caller::Caller;
use super::model::Deadline;
use super::population::{Population, pace};
use crate::endurance::MIB;

/// Longer than any run, so that only those sessions expire that are meant to.
const TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// The typical sizes of sessions, of which a run has one.
const SIZES: [usize; 3] = [6_000, 20_000, 60_000];

const RENEWED_BYTES_PER_SECOND: u64 = 128 * MIB;

/// One of this many steps is a wave.
const WAVE_ODDS: u8 = 4;

#[derive(Clone)]
pub(super) struct Sessions {
    population: Population,
    size: usize,
}

impl Sessions {
    pub(super) fn new(budget_bytes: usize) -> Self {
        Self { population: Population::new("session/", budget_bytes), size: 0 }
    }

    fn renew_all(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        self.population.shuffle(&mut caller.rng);
        let mut renewed = 0;
        while renewed < self.population.keys() && !caller.demand.is_over() {
            let (began, mut batch) = (Instant::now(), self.population.take(caller));
            caller.expire(&mut batch, Deadline::after(TTL))?;
            pace(began, &batch, RENEWED_BYTES_PER_SECOND);
            renewed += batch.len();
            self.population.put(batch);
        }
        caller.journal.count("seen", "wave of renewals");
        Ok(())
    }

    fn let_some_expire(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        let mut batch = self.population.take(caller);
        let deadline = Deadline::after(Duration::from_millis(caller.rng.u64(..2000)));
        caller.expire(&mut batch, deadline)?;
        thread::sleep(deadline.time_left() / 2);
        caller.expect_present(&batch)?;
        thread::sleep(deadline.time_left() + Duration::from_millis(1));
        self.population.fill(caller, self.size, Some(Deadline::after(TTL)))?;
        caller.journal.count("seen", "expiry");
        caller.expect_absent(&batch)
    }
}

impl Application for Sessions {
    fn begin(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        caller.journal.require("seen", &["wave of renewals", "expiry"]);
        self.size = caller.rng.choice(SIZES).unwrap();
        self.population.fill(caller, self.size, Some(Deadline::after(TTL)))
    }

    fn step(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        if caller.rng.u8(..WAVE_ODDS) == 0 {
            self.renew_all(caller)?;
        }
        self.let_some_expire(caller)
    }

    fn audit(&self, replica: &Client) -> Result<()> {
        self.population.audit(replica)
    }
}
