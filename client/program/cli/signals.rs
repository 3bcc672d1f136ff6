//! Handles Ctrl-C, SIGTERM and SIGHUP for commands that must print something before they end.

use std::fmt::Display;
use std::future::{Future, pending};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use async_signal::{Signal, Signals};
use futures_lite::{StreamExt, future};
use quorate_command_line::hangup;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::low_level::emulate_default_handler;

use super::exit::{Failure, say};

/// How long a signal may go unnoticed before it ends the process as if it had not been caught.
const NOTICE_TIME_MAX: Duration = Duration::from_secs(2);

/// The first signal that was caught, and whether the command has noticed any.
static FIRST_SIGNAL: OnceLock<i32> = OnceLock::new();
static IS_ANY_NOTICED: AtomicBool = AtomicBool::new(false);

pub(super) struct StopSignals {
    signals: Signals,
    /// The number of signals that the command has noticed.
    noticed: Arc<AtomicUsize>,
}

impl StopSignals {
    /// Catches the signals. After this call, they end the process only if the command does not notice them.
    pub(super) fn new() -> io::Result<Self> {
        let (noticed, watched) = (Arc::new(AtomicUsize::new(0)), catch()?);
        let count = noticed.clone();
        thread::Builder::new().name("signals".into()).spawn(move || end_if_unnoticed(watched, &count))?;
        Ok(Self { signals: catch()?, noticed })
    }

    /// Waits for the next signal.
    pub(super) async fn asked(&mut self) {
        self.signal().await;
    }

    async fn signal(&mut self) -> i32 {
        let signal = next(&mut self.signals).await;
        IS_ANY_NOTICED.store(true, Ordering::Relaxed);
        self.noticed.fetch_add(1, Ordering::Relaxed);
        signal
    }
}

/// Returns the signals that ask a command to stop. Call this before any of them is caught.
pub(super) fn stop_signals() -> impl Iterator<Item = Signal> {
    // Do not catch SIGHUP if `nohup` has started the command. The command then continues without its
    // terminal.
    let hangup = (!hangup::is_ignored()).then_some(Signal::Hup);
    [Signal::Int, Signal::Term].into_iter().chain(hangup)
}

fn catch() -> io::Result<Signals> {
    Signals::new(stop_signals())
}

async fn next(signals: &mut Signals) -> i32 {
    match signals.next().await {
        Some(Ok(Signal::Hup)) => SIGHUP,
        Some(Ok(Signal::Term)) => SIGTERM,
        _ => SIGINT,
    }
}

/// Ends the process if the command does not notice a signal in time. It notices none while it writes to a
/// pipe that nobody reads, such as that of a pager.
fn end_if_unnoticed(mut signals: Signals, noticed: &AtomicUsize) {
    for received in 1..=usize::MAX {
        let signal = smol::block_on(next(&mut signals));
        FIRST_SIGNAL.get_or_init(|| signal);
        thread::sleep(NOTICE_TIME_MAX);
        if noticed.load(Ordering::Relaxed) < received {
            // This fails only for signals that the library does not know.
            let _ = emulate_default_handler(signal);
        }
    }
}

/// Ends the process by a signal that has come after the command's result, as while it closed its session. Otherwise a
/// shell loop would go on after Ctrl-C.
pub(super) fn end_if_missed() {
    if let Some(signal) = FIRST_SIGNAL.get()
        && !IS_ANY_NOTICED.load(Ordering::Relaxed)
    {
        let _ = emulate_default_handler(*signal);
    }
}

/// Waits for the result of a change to the cluster, or for a signal. If a signal comes first, prints that the
/// outcome is unknown, followed by the advice in `look`. The signal then ends the process as if it had not
/// been caught. That way, Ctrl-C also ends a shell loop that runs this command.
pub(super) async fn unless_interrupted<T>(
    change: impl Future<Output = Result<T, Failure>>,
    look: &(impl Display + ?Sized),
) -> Result<T, Failure> {
    let mut stop = StopSignals::new()?;
    let interrupted = async {
        let signal = stop.signal().await;
        say(format_args!("interrupted: the change may have been made, or may still be made; {look}"));
        emulate_default_handler(signal)?;
        pending().await
    };
    future::or(change, interrupted).await
}
