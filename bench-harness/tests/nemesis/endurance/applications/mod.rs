//! What applications do with a store. Each has its own thread, connections, keys and model.
//!
//! Sessions and documents fill the store. They make room before they write, so the live data always fits. Large
//! values carry the bulk, and all work is paced, so that several runs can share a small machine.

mod caller;
mod counters;
mod documents;
mod feeds;
mod jobs;
mod locks;
mod model;
mod population;
pub(crate) mod redis;
mod sessions;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread::{Scope, ScopedJoinHandle};

use anyhow::Result;
use fastrand::Rng;
use quorate_client::{Builder, Client};

use super::journal::Journal;
use super::plan::Plan;
use caller::Caller;

pub(crate) trait Application: Send + Snapshot {
    /// Runs at each start. It writes the data that is missing, and tells the journal what it requires.
    fn begin(&mut self, _caller: &mut Caller<'_>) -> Result<()> {
        Ok(())
    }

    /// Does a piece of work, checks the answers, and rests. An error ends the run.
    fn step(&mut self, caller: &mut Caller<'_>) -> Result<()>;

    /// Compares the application's keys at a replica with the model, if it keeps any.
    fn audit(&self, _replica: &Client) -> Result<()> {
        Ok(())
    }
}

pub(crate) trait Snapshot {
    /// The application with its present model, as it has to go on after a restore to this moment.
    fn snapshot(&self) -> Box<dyn Application>;
}

impl<A: Application + Clone + 'static> Snapshot for A {
    fn snapshot(&self) -> Box<dyn Application> {
        Box::new(self.clone())
    }
}

/// What applications are started with.
pub(crate) struct Setup<'a> {
    pub(crate) plan: Plan,
    pub(crate) journal: &'a Journal,
    pub(crate) demand: &'a Demand,
    pub(crate) client: Builder,
    /// The address of the Redis proxy.
    pub(crate) proxy: String,
    /// At a light load, applications rest between calls. They also write each key by itself, as shards require.
    pub(crate) is_light: bool,
}

pub(crate) fn all(plan: Plan, rng: &mut Rng) -> Vec<Box<dyn Application>> {
    let percent = plan.memory_bytes() as usize / 100;
    // The level swings by a few percent around `full`.
    let (full, sessions) = (rng.usize(74..=86), rng.usize(48..=66));
    let mut all: Vec<Box<dyn Application>> = vec![
        Box::new(sessions::Sessions::new(sessions * percent)),
        Box::new(documents::Documents::new((full - sessions) * percent)),
        Box::new(counters::Counters::default()),
        Box::new(jobs::Jobs::default()),
        Box::new(locks::Locks::default()),
    ];
    all.extend((0..feeds::FEEDS).map(|number| Box::new(feeds::Feed::new(number)) as _));
    all
}

/// What the run asks of the applications.
#[derive(Default)]
pub(crate) struct Demand {
    /// The number of applications that still write their first data.
    filling: AtomicUsize,
    is_rush: AtomicBool,
    is_over: AtomicBool,
}

impl Demand {
    pub(crate) fn is_filled(&self) -> bool {
        self.filling.load(Relaxed) == 0
    }

    /// In a rush, the log grows several times as fast.
    pub(crate) fn set_rush(&self, is_rush: bool) {
        self.is_rush.store(is_rush, Relaxed);
    }

    fn is_rush(&self) -> bool {
        self.is_rush.load(Relaxed)
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }
}

/// The threads of all applications. Dropping this value tells them to end.
pub(crate) struct Running<'a> {
    demand: &'a Demand,
    threads: Vec<ScopedJoinHandle<'a, Result<Box<dyn Application>>>>,
}

impl<'a> Running<'a> {
    pub(crate) fn start(
        scope: &'a Scope<'a, '_>,
        applications: Vec<Box<dyn Application>>,
        setup: &Setup<'a>,
        rng: &mut Rng,
    ) -> Result<Self> {
        let demand = setup.demand;
        demand.is_over.store(false, Relaxed);
        let mut running = Self { demand, threads: Vec::new() };
        for mut application in applications {
            let mut caller = Caller::new(setup, rng.fork())?;
            demand.filling.fetch_add(1, Relaxed);
            running.threads.push(scope.spawn(move || {
                let begun = application.begin(&mut caller);
                demand.filling.fetch_sub(1, Relaxed);
                begun?;
                while !demand.is_over() {
                    application.step(&mut caller)?;
                }
                Ok(application)
            }));
        }
        Ok(running)
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.threads.iter().any(ScopedJoinHandle::is_finished)
    }

    /// Lets each application finish its step, and returns them with their models.
    pub(crate) fn stop(mut self) -> Result<Vec<Box<dyn Application>>> {
        let threads = std::mem::take(&mut self.threads);
        drop(self);
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.demand.is_over.store(true, Relaxed);
    }
}
