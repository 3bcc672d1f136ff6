//! What the holder and the keeper learn: from signals, and through the pipe between them.

use std::io::{self, PipeWriter, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use async_io::Async;
use serde::{Deserialize, Serialize};
use signal_hook::consts::{SIGCHLD, SIGINT};
use signal_hook::iterator::backend::SignalDelivery;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use crate::cli::signals::stop_signals;

/// The size of each notice in the pipe. A write of this size is atomic: see pipe(7).
const NOTICE_BYTES: usize = 32;

/// The `si_code` of a signal that no process has sent: see sigaction(2).
const SI_KERNEL: i32 = 0x80;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Notice {
    Lease(Deadlines),
    Stop(Stop),
}

/// At which uptime of the machine the command's processes get SIGTERM, and SIGKILL.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Deadlines {
    pub(super) terminate: Duration,
    pub(super) kill: Duration,
}

/// A signal that asks the command to stop.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Stop {
    pub(super) signal: i32,
    /// Whether the terminal has sent the signal, which then has reached the whole process group.
    pub(super) is_ctrl_c: bool,
}

impl Notice {
    /// A full pipe drops the notice. That is safe, as the keeper's last lease then runs out.
    pub(super) fn send(self, mut pipe: &PipeWriter) {
        let mut bytes = [0; NOTICE_BYTES];
        postcard::to_slice(&self, &mut bytes).expect("two durations take at most 30 bytes");
        let _ = pipe.write_all(&bytes);
    }

    pub(super) fn receive(mut pipe: impl Read) -> io::Result<Self> {
        let mut bytes = [0; NOTICE_BYTES];
        pipe.read_exact(&mut bytes)?;
        postcard::from_bytes(&bytes).map_err(io::Error::other)
    }
}

pub(super) struct Signals(SignalDelivery<Async<UnixStream>, WithRawSiginfo>);

impl Signals {
    pub(super) fn catch() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        let numbers = stop_signals().map(|signal| signal as i32).chain([SIGCHLD]);
        SignalDelivery::with_pipe(Async::new(reader)?, writer, WithRawSiginfo, numbers).map(Self)
    }

    /// Waits until there may be something to [`take`](Self::take), or a child may have ended.
    pub(super) async fn arrived(&self) {
        let _ = self.0.get_read().readable().await;
    }

    pub(super) fn take(&mut self) -> impl Iterator<Item = Stop> + use<> {
        self.0.pending().filter(|info| info.si_signo != SIGCHLD).map(|info| Stop {
            signal: info.si_signo,
            is_ctrl_c: (info.si_signo, info.si_code) == (SIGINT, SI_KERNEL),
        })
    }
}
