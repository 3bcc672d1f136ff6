//! A lock that is nearly always held, and a rival that tries to take it. A healthy cluster loses no lock.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_client::blocking::Wait;
use quorate_client::{Client, LockGuard};

use super::Application;
use super::caller::{Caller, NATIVE};
use crate::endurance::journal::Violation;
use crate::support::WAIT_MAX;

const NAME: &str = "lock";

/// The library's default. A guard outlasts about six seconds without a renewal.
const TTL: Duration = Duration::from_secs(10);

const PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Default)]
pub(super) struct Locks {
    rival: Option<Client>,
    /// The fencing token of the last holder. Snapshots share it, as it must rise even after a restore.
    token: Arc<AtomicU64>,
}

impl Locks {
    fn hold(&self, caller: &Caller<'_>, guard: &LockGuard, time: Duration) -> Result<()> {
        let (began, rival) = (Instant::now(), self.rival.as_ref().expect("the application has begun"));
        let (mut held_at, mut time_left) = (began, guard.time_left());
        while began.elapsed() < time && !caller.demand.is_over() {
            thread::sleep(PAUSE);
            let rival = caller.call("try a held lock", |_| Ok(rival.lock(NAME).try_once().wait()?))?;
            let now = Instant::now();
            if !guard.is_held() {
                let text = format!("a lock was lost after {:.1?}", began.elapsed());
                caller.journal.suspicion(Violation::LostLock, held_at - TTL, text);
                break;
            }
            held_at = now;
            if rival.is_ok() {
                caller.journal.violation(Violation::Model, "a lock has two holders");
            }
            if std::mem::replace(&mut time_left, guard.time_left()) < time_left {
                caller.journal.count("seen", "renewal of a lock");
            }
        }
        Ok(())
    }
}

impl Application for Locks {
    fn begin(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        caller.journal.require(NATIVE, &["lock", "try a held lock"]);
        caller.journal.require("seen", &["renewal of a lock"]);
        self.rival = Some(caller.connect()?);
        Ok(())
    }

    fn step(&mut self, caller: &mut Caller<'_>) -> Result<()> {
        let guard = caller.call("lock", |client| {
            client.lock(NAME).ttl(TTL).try_for(WAIT_MAX).wait()?.ok().context("the lock is not free")
        })?;
        let earlier = self.token.swap(guard.token(), Relaxed);
        if guard.token() <= earlier {
            let text = format!("the fencing token {} follows {earlier}", guard.token());
            caller.journal.violation(Violation::Model, text);
        }
        let time = TTL.mul_f64(0.5 + 3.0 * caller.rng.f64());
        self.hold(caller, &guard, time)?;
        if let Err(error) = guard.release().wait() {
            caller
                .journal
                .violation(Violation::FailedCall, format!("the release of a lock has failed: {error}"));
        }
        Ok(())
    }
}
