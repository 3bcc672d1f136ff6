//! Handles requests to stop: Ctrl-C, SIGTERM, and SIGHUP when the terminal closes.
//!
//! After [`Interrupt::listen`], these signals no longer end the process by themselves. So long work has to
//! check [`Interrupt::requested`], or run inside [`Interrupt::or`], which drops the work when a signal
//! arrives.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use async_signal::{Signal, Signals};
use futures_lite::{FutureExt, StreamExt};
use quorate_command_line::hangup;
use smol::Timer;

use crate::model::failure::Failure;

/// How often waiting code checks for a request to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether the harness was asked to stop. Clones share this state.
#[derive(Clone, Debug, Default)]
pub struct Interrupt {
    requested: Arc<AtomicBool>,
}

impl Interrupt {
    /// Handles the signals that ask the harness to stop, from now on until the process ends.
    pub fn listen() -> anyhow::Result<Self> {
        // A harness that was started with nohup must keep running when the terminal closes.
        let hangup = (!hangup::is_ignored()).then_some(Signal::Hup);
        let asked = [Signal::Int, Signal::Term].into_iter().chain(hangup);
        let mut signals =
            Signals::new(asked).context("the harness cannot handle Ctrl-C and other signals")?;
        let interrupt = Self::default();
        let requested = interrupt.requested.clone();
        smol::spawn(async move {
            while signals.next().await.is_some() {
                requested.store(true, Ordering::Relaxed);
            }
        })
        .detach();
        Ok(interrupt)
    }

    /// Whether the harness was asked to stop.
    pub fn requested(&self) -> bool {
        self.requested.load(Ordering::Relaxed)
    }

    /// Fails if the harness was asked to stop.
    pub fn check(&self) -> Result<(), Failure> {
        if self.requested() { Err(Failure::Interrupted) } else { Ok(()) }
    }

    /// The result of `work`. If a request to stop comes first, `work` is dropped and the result is
    /// [`Failure::Interrupted`].
    pub async fn or<T, E: Into<Failure>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Failure> {
        let work = async { work.await.map_err(Into::into) };
        let interrupted = async {
            while !self.requested() {
                Timer::after(POLL_INTERVAL).await;
            }
            Err(Failure::Interrupted)
        };
        interrupted.or(work).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupt_ends_what_would_wait_for_ever() {
        let interrupt = Interrupt::default();
        assert_eq!(smol::block_on(interrupt.or(async { anyhow::Ok(7) })).unwrap(), 7);
        interrupt.requested.store(true, Ordering::Relaxed);
        let ended = smol::block_on(interrupt.or(futures_lite::future::pending::<anyhow::Result<()>>()));
        assert!(matches!(ended, Err(Failure::Interrupted)));
    }
}
