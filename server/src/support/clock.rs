//! The clock of a node. It is monotonic, and continues while the machine is suspended (CLOCK_BOOTTIME).
//!
//! A replica measures its leases and timeouts with this clock. The usual monotonic clock stops while the
//! machine sleeps, so a leader that slept during its lease would still answer reads after the lease has ended
//! (R22). Reading this clock takes as long as reading the usual one, and mostly needs no system call.
//!
//! The clock does not count time in which a virtual machine was stopped from outside: when QEMU resumes,
//! moves or restores a guest, the guest's clock continues where it stopped. In such a guest, a leader may
//! therefore use its lease for too long, which is why leases are off by default.

use std::time::Duration;

use quorate_command_line::platform::uptime;

/// Measures the time since the clock was created.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    origin: Duration,
}

impl Clock {
    /// Creates a clock that begins now.
    pub(crate) fn start() -> Self {
        Self { origin: uptime() }
    }

    /// Time since the clock began.
    pub(crate) fn elapsed(&self) -> Duration {
        uptime().saturating_sub(self.origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_begins_at_zero_and_never_goes_back() {
        let clock = Clock::start();
        let times: Vec<_> = (0..1000).map(|_| clock.elapsed()).collect();
        assert!(times.is_sorted(), "{times:?}");
        assert!(times[0] < Duration::from_secs(60), "it counts from its start, not from the machine's");
    }
}
