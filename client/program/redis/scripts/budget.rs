//! [`Budget`]: the time and the memory that one run of a script may take.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::redis::errors::script_over_limit;
use crate::redis::resp::Reply;

/// The most CPU time of one run. With wall-clock time, a busy machine could end a short script.
const TIME_MAX: Duration = Duration::from_millis(250);
/// The interval between readings of the CPU time. Each is a system call, which most scripts end too soon to need.
const TIME_STEP: Duration = Duration::from_millis(5);
/// The limit for Lua's memory, and separately for the commands and the answer that one run produces.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The deepest nesting of a script's answer, as replies are converted, encoded and dropped by recursion.
pub(super) const ANSWER_DEPTH_MAX: usize = 100;

#[derive(Clone, Copy)]
pub(super) enum Limit {
    Time,
    Memory,
    Depth,
    Search,
}

impl From<Limit> for Reply {
    fn from(limit: Limit) -> Self {
        let excess = match limit {
            Limit::Time => format!("ran for more than {} ms", TIME_MAX.as_millis()),
            Limit::Memory => format!("needed more than {} MiB of memory", MEMORY_BYTES_MAX >> 20),
            Limit::Depth => format!("returned tables that are nested more than {ANSWER_DEPTH_MAX} deep"),
            Limit::Search => "searched too long a string for too long a pattern".into(),
        };
        script_over_limit(&excess, "Let it do less at once")
    }
}

#[derive(Default)]
pub(super) struct Budget {
    next_reading: Cell<Option<Instant>>,
    /// The thread's CPU time at which the run must end; none before the first reading of that clock.
    deadline: Cell<Option<Duration>>,
    bytes: Cell<usize>,
    /// The limit that the run has exceeded. Once it is set, every step of the script fails.
    pub(super) exceeded: Cell<Option<Limit>>,
}

impl Budget {
    pub(super) fn renew(&self) {
        self.next_reading.set(Some(Instant::now() + TIME_STEP));
        self.deadline.set(None);
        self.bytes.set(0);
        self.exceeded.set(None);
    }

    /// Counts bytes that are about to be allocated outside Lua, and looks at the time.
    pub(super) fn spend(&self, bytes: usize) -> mlua::Result<()> {
        self.bytes.set(self.bytes.get() + bytes);
        match self.exceeded.get() {
            Some(limit) => self.exceed(limit),
            None if self.bytes.get() > MEMORY_BYTES_MAX => self.exceed(Limit::Memory),
            None if self.is_late() => self.exceed(Limit::Time),
            None => Ok(()),
        }
    }

    pub(super) fn exceed<T>(&self, limit: Limit) -> mlua::Result<T> {
        self.exceeded.set(Some(limit));
        Err(mlua::Error::runtime("over a limit"))
    }

    fn is_late(&self) -> bool {
        let now = Instant::now();
        if Some(now) < self.next_reading.get() {
            return false;
        }
        self.next_reading.set(Some(now + TIME_STEP));
        let used = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let deadline = self.deadline.get().unwrap_or(used + TIME_MAX - TIME_STEP);
        self.deadline.set(Some(deadline));
        used >= deadline
    }
}
