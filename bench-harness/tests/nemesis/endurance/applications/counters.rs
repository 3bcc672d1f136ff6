//! Counters, which show each write that is lost or happens twice.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_client::Client;
use quorate_client::blocking::Wait;

use super::Application;
use super::caller::Caller;
use crate::endurance::journal::Violation;

const COUNTERS: u8 = 16;
const PAUSE: Duration = Duration::from_millis(80);

#[derive(Clone, Default)]
pub(super) struct Counters {
    sums: BTreeMap<String, i64>,
}

impl Application for Counters {
    fn step(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        let (key, amount) = (format!("counter/{}", caller.rng.u8(..COUNTERS)), caller.rng.i64(1..1000));
        let sum = caller.increment(&key, amount)?;
        let before = self.sums.insert(key.clone(), sum).unwrap_or(0);
        if sum != before + amount {
            caller.journal.violation(Violation::Model, format!("{key} is {sum} after {before} + {amount}"));
        }
        thread::sleep(PAUSE);
        Ok(())
    }

    fn audit(&self, replica: &Client) -> Result<()> {
        for (key, sum) in &self.sums {
            let found = replica.get(key).wait()?.value.map(|found| found.value.escape_ascii().to_string());
            ensure!(found == Some(sum.to_string()), "{key} is {found:?}, not {sum}");
        }
        Ok(())
    }
}
