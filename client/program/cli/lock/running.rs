//! The holder's part while the command runs: it tells the keeper of leases and signals, and explains a lost lock.

use std::io::{self, PipeReader, PipeWriter};
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use async_io::Timer;
use quorate_client::internal::within;
use quorate_client::{LockGuard, LockTrouble};
use quorate_command_line::duration;
use quorate_command_line::platform::uptime;
use rustix::process::{Pid, Signal, kill_process};

use super::keeper::{self, LEASE_OVER};
use super::notices::{Deadlines, Notice, Signals};
use super::processes::{adopt_orphans, exit_code, reap, signal_descendants};
use super::{GRACE_MAX, LOOK_PAUSE_MAX};
use crate::cli::arguments::LockArguments;
use crate::cli::exit::{Exit, Failure};

const TOKEN_VARIABLE: &str = "QUORATE_FENCING_TOKEN";

/// The grace period between SIGTERM and SIGKILL is at most the lock's time to live divided by this number.
const GRACE_PARTS: u32 = 5;

/// The holder sends the lease to the keeper at least this many times per grace period.
const LEASE_CHECKS_PER_GRACE: u32 = 10;

/// A command that has been started.
pub(super) struct Running<'a> {
    keeper: Pid,
    pipe: PipeWriter,
    /// The keeper opens the pipe through this descriptor.
    _reader: PipeReader,
    lease: Lease<'a>,
    pub(super) has_seen_ctrl_c: bool,
}

impl<'a> Running<'a> {
    pub(super) fn start(arguments: &LockArguments, guard: &'a LockGuard) -> io::Result<Self> {
        adopt_orphans()?;
        let (reader, pipe) = io::pipe()?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        let lease = Lease::new(guard, (arguments.ttl / GRACE_PARTS).min(GRACE_MAX));
        lease.notice().send(&pipe);
        let mut keeper = keeper::command(&reader, &arguments.command);
        let keeper = Pid::from_child(&keeper.env(TOKEN_VARIABLE, guard.token().to_string()).spawn()?);
        Ok(Self { keeper, pipe, _reader: reader, lease, has_seen_ctrl_c: false })
    }

    /// Waits until no process needs the lock, and returns the exit code of the command.
    pub(super) async fn ended(&mut self, signals: &mut Signals) -> Result<u8, Failure> {
        let mut status = None;
        let outcome = loop {
            for stop in signals.take() {
                self.has_seen_ctrl_c |= stop.is_ctrl_c;
                Notice::Stop(stop).send(&self.pipe);
            }
            let has_children = reap(self.keeper, &mut status);
            self.lease.refresh_end();
            self.lease.notice().send(&self.pipe);
            match status {
                // A keeper that was stopped would end nothing.
                None => _ = kill_process(self.keeper, Signal::CONT),
                Some(status) => match status.signal() {
                    Some(LEASE_OVER) if self.lease.lost_at.is_some() || !has_children => {
                        break "so the command was ended";
                    }
                    // The keeper was killed, and this process has adopted its descendants.
                    Some(_) if has_children => signal_descendants(Signal::KILL),
                    _ => return Ok(exit_code(status)),
                },
            }
            if self.lease.is_long_over() {
                break "and you must end a process of the command that could not be killed";
            }
            let pause = (self.lease.grace / LEASE_CHECKS_PER_GRACE).min(LOOK_PAUSE_MAX);
            within(Timer::after(pause), signals.arrived()).await;
        };
        let why = self.lease.why_lost().await;
        Err(Failure::new(Exit::LockLost, format!("the lock may be lost, {outcome}: {why}")))
    }
}

/// For how long the command may run. Its moments are [`uptime`]s.
struct Lease<'a> {
    guard: &'a LockGuard,
    grace: Duration,
    end: Duration,
    looked_at: Duration,
    /// When a check first found no more than `grace` left of the lease. Later renewals are ignored.
    lost_at: Option<Duration>,
    /// The time between the check at `lost_at` and the previous check.
    pause: Duration,
}

impl<'a> Lease<'a> {
    fn new(guard: &'a LockGuard, grace: Duration) -> Self {
        let now = uptime();
        Self {
            guard,
            grace,
            end: now + guard.time_left(),
            looked_at: now,
            lost_at: None,
            pause: Duration::ZERO,
        }
    }

    fn refresh_end(&mut self) {
        // The clock is read before the guard, so that a pause between them can only shorten the lease.
        let now = uptime();
        let pause = now - std::mem::replace(&mut self.looked_at, now);
        if self.lost_at.is_some() {
            return;
        }
        if now + self.grace < self.end {
            // A lock that was taken away leaves the usual time to clean up.
            self.end = now + self.guard.time_left().max(self.grace);
        }
        if now + self.grace >= self.end {
            (self.lost_at, self.pause) = (Some(now), pause);
        }
    }

    fn notice(&self) -> Notice {
        Notice::Lease(Deadlines { terminate: self.end.saturating_sub(self.grace), kill: self.end })
    }

    fn is_long_over(&self) -> bool {
        self.lost_at.is_some_and(|lost_at| self.looked_at > lost_at + self.grace + GRACE_MAX)
    }

    async fn why_lost(&self) -> String {
        if self.pause > self.grace {
            let pause = duration::text(Duration::from_millis(self.pause.as_millis() as u64));
            return format!("quorate was stopped or suspended for {pause}, and could not renew the lock");
        }
        if self.guard.trouble().is_none() {
            // The renewal that is under way has its error by the end of the lease.
            within(Timer::after(self.end.saturating_sub(uptime())), self.guard.lost()).await;
        }
        self.guard.trouble().unwrap_or(LockTrouble::Unanswered).to_string()
    }
}
