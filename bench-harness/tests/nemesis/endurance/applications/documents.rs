//! Values that change their size. In each *era*, most documents are replaced by ones of another size, in a random
//! order. So the memory that becomes free has the wrong shape, and lies between the survivors.

use std::time::Instant;

use anyhow::Result;
use quorate_client::Client;

use super::Application;
use super::caller::Caller;
use super::population::{Population, pace};
use crate::endurance::MIB;

/// The typical sizes of the eras. The store packs records of up to 1,000 bytes, and allocates larger ones.
const SIZES: [usize; 6] = [600, 2_000, 10_000, 40_000, 200_000, 1_000_000];

/// The size with which the store is filled.
const FIRST_SIZE: usize = 40_000;

#[derive(Clone)]
pub(super) struct Documents {
    population: Population,
    size: usize,
    /// The number of documents that this era has yet to replace.
    remaining: usize,
}

impl Documents {
    pub(super) fn new(budget_bytes: usize) -> Self {
        Self { population: Population::new("document/", budget_bytes), size: FIRST_SIZE, remaining: 0 }
    }

    fn begin_era(&mut self, caller: &mut Caller<'_>) {
        self.population.shuffle(&mut caller.rng);
        self.size = caller.rng.choice(SIZES).unwrap();
        self.remaining = self.population.keys() * caller.rng.usize(50..=90) / 100;
        caller.journal.count("seen", "change of size");
    }
}

impl Application for Documents {
    fn begin(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        caller.journal.require("seen", &["change of size"]);
        self.population.fill(caller, self.size, None)
    }

    fn step(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        if self.remaining == 0 {
            self.begin_era(caller);
        }
        let began = Instant::now();
        let mut old = if self.population.has_room() { Vec::new() } else { self.population.take(caller) };
        self.remaining = self.remaining.saturating_sub(old.len());
        if !old.is_empty() && caller.rng.u8(..4) == 0 {
            caller.expect_present(&old)?;
        }

        // New documents overwrite old ones. The old ones that are left over are deleted.
        let mut new = self.population.invent(caller, self.size, None);
        let surplus = old.split_off(new.len().min(old.len()));
        new.iter_mut().zip(old).for_each(|(new, old)| new.key = old.key);
        if !surplus.is_empty() {
            caller.delete(&surplus)?;
        }
        if !new.is_empty() {
            caller.set(&new)?;
        }
        pace(began, &new, (caller.plan.memory_bytes() / 32).clamp(2 * MIB, 16 * MIB));
        self.population.put(new);
        Ok(())
    }

    fn audit(&self, replica: &Client) -> Result<()> {
        self.population.audit(replica)
    }
}
