//! A queue of small jobs. A worker hears of them through a watch, scans them, and deletes them by their prefix.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_client::blocking::Wait;
use quorate_client::{Client, Entry, ErrorKind, Events, starting_with};

use super::Application;
use super::caller::{Caller, NATIVE};
use super::model::{Record, check_scan};
use crate::endurance::journal::Violation;
use crate::support::WAIT_MAX;

const PREFIX: &str = "job/";
const JOBS_MAX: usize = 200;
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Jobs {
    /// One watch from the start on. The other applications overrun the history, which it has to survive.
    events: Option<Events>,
    /// The jobs according to the watch.
    mirror: BTreeMap<Vec<u8>, Entry>,
}

/// Between two steps, there are no jobs.
impl Clone for Jobs {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Jobs {
    /// Checks that the watch and a scan both find just these jobs.
    fn expect(&mut self, caller: &Caller<'_>, jobs: &[Record]) -> Result<()> {
        let (began, events) = (Instant::now(), self.events.as_mut().expect("the application has begun"));
        while self.mirror.len() != jobs.len() {
            let event = events.next().wait_timeout(WAIT_MAX.saturating_sub(began.elapsed())).flatten();
            match event
                .with_context(|| format!("a watch has {} jobs, not {}", self.mirror.len(), jobs.len()))?
            {
                Ok(event) => event.apply_to(&mut self.mirror),
                Err(error) if error.kind() == ErrorKind::Retryable => {
                    caller.journal.violation(Violation::FailedCall, format!("watch: {error}"));
                }
                Err(error) => bail!("a watch has ended: {error}"),
            }
        }
        let watched = jobs.iter().zip(self.mirror.values()).try_for_each(|(job, seen)| job.check_entry(seen));
        caller.judge(watched.context("in a watch"));
        caller.journal.count(NATIVE, "watch");
        caller.judge(check_scan(&caller.client, PREFIX, jobs));
        caller.journal.count(NATIVE, "scan");
        thread::sleep(PAUSE);
        Ok(())
    }
}

impl Application for Jobs {
    fn begin(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        caller.journal.require(NATIVE, &["watch", "scan", "delete a prefix"]);
        let events = caller.connect()?.watch(starting_with(PREFIX)).with_current();
        Ok(self.events.insert(events).begin().wait()?)
    }

    fn step(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        let rng = &mut caller.rng;
        let jobs: Vec<_> = (0..rng.usize(1..=JOBS_MAX))
            .map(|number| Record::random(format!("{PREFIX}{number:04}"), rng.usize(..200), None, rng))
            .collect();
        caller.set(&jobs)?;
        self.expect(caller, &jobs)?;
        caller.call("delete a prefix", |client| Ok(client.delete_prefix(PREFIX).wait()?))?;
        self.expect(caller, &[])
    }

    fn audit(&self, replica: &Client) -> Result<()> {
        check_scan(replica, PREFIX, [])
    }
}
