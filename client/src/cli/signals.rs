//! Handles Ctrl-C, SIGTERM and SIGHUP for commands that must print something before they end.

use std::future::{Future, pending};
use std::io;

use async_signal::{Signal, Signals};
use futures_lite::{StreamExt, future};
use quorate_command_line::hangup;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::low_level::emulate_default_handler;

use super::exit::{Failure, say};

/// The signals that ask the command to stop.
pub(super) struct StopSignals(Signals);

impl StopSignals {
    /// Catches the signals. After this call, they no longer end the process by themselves.
    pub(super) fn new() -> io::Result<Self> {
        // Do not catch SIGHUP if `nohup` has started the command. The command then continues without its
        // terminal.
        let hangup = (!hangup::is_ignored()).then_some(Signal::Hup);
        Signals::new([Signal::Int, Signal::Term].into_iter().chain(hangup)).map(Self)
    }

    /// Waits for the next signal.
    pub(super) async fn asked(&mut self) {
        self.signal().await;
    }

    async fn signal(&mut self) -> i32 {
        match self.0.next().await {
            Some(Ok(Signal::Hup)) => SIGHUP,
            Some(Ok(Signal::Term)) => SIGTERM,
            _ => SIGINT,
        }
    }
}

/// Waits for the result of a change to the cluster, or for a signal. If a signal comes first, prints that the
/// outcome is unknown, followed by the advice in `look`. The signal then ends the process as if it had not
/// been caught. That way, Ctrl-C also ends a shell loop that runs this command.
pub(super) async fn unless_interrupted<T>(
    change: impl Future<Output = Result<T, Failure>>,
    look: &str,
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
