//! The signals that stop a replica, or backups by schedule: SIGTERM, SIGINT (Ctrl-C), and SIGHUP, which means
//! that the terminal was closed. SIGHUP has no effect if the program was started to ignore it, as by `nohup`.
//!
//! A separate thread waits for signals. After a second request to stop, the process must end at once, even
//! while the event loop, a name server or a disk hangs.

use std::future::Future;
use std::time::{Duration, Instant};
use std::{io, process, thread};

use async_signal::{Signal, Signals};
use futures_lite::StreamExt;
use quorate_command_line::hangup;
use smol::channel;

use super::log_output::LogOutput;

/// Signals within this time count as one request to stop. The Unix command `timeout` sends each signal twice:
/// to its child, and to the process group that contains the child.
const ONE_REQUEST: Duration = Duration::from_millis(500);

/// Handles the signals that ask this process to stop. The returned future is ready after the first request. A
/// second request ends the process at once, with the exit code that shells report for a program ended by a
/// signal. `effect` is logged before such an exit, and tells the operator its consequences.
pub(super) fn stop_request(
    log: &LogOutput,
    effect: &'static str,
) -> io::Result<impl Future<Output = ()> + use<>> {
    let hang_up = (!hangup::is_ignored()).then_some(Signal::Hup);
    let mut signals = Signals::new([Signal::Term, Signal::Int].into_iter().chain(hang_up))?;
    let (request, requested) = channel::bounded::<()>(1);
    let log = log.clone();
    let wait = async move {
        signals.next().await;
        let first = Instant::now();
        request.close();
        // A closing terminal sends several signals, from its shell and from the kernel. So a SIGHUP never
        // counts as a second request to stop.
        while let Some(Ok(signal)) = signals.next().await {
            if signal != Signal::Hup && first.elapsed() > ONE_REQUEST {
                log.say(&format!("told to stop a second time: ending at once; {effect}"));
                log.flush();
                process::exit(128 + signal as i32);
            }
        }
    };
    thread::Builder::new().name("signals".to_owned()).spawn(|| smol::block_on(wait))?;
    Ok(async move {
        // Nothing is ever sent through this channel. The program must stop when the channel is closed.
        let _ = requested.recv().await;
    })
}
