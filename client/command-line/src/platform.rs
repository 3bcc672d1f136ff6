//! The calls about time and processes that only Linux has, with stand-ins that are good enough to develop on a Mac.

use std::time::Duration;

use rustix::time::clock_gettime;

pub use system::{adopt_orphans, become_user, disable_huge_pages, signal_at_end_of_parent};

/// The time since the machine has started. It includes the time in which it was suspended.
#[inline]
pub fn uptime() -> Duration {
    let time = clock_gettime(system::UPTIME);
    // The kernel returns no negative time, and less than 10^9 nanoseconds.
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(target_os = "linux")]
mod system {
    use std::io;

    use rustix::process::{self, Gid, Signal, Uid};
    use rustix::thread;
    use rustix::time::ClockId;

    pub(super) const UPTIME: ClockId = ClockId::Boottime;

    /// Has this process get a signal when the *thread* ends that has started it: see prctl(2). The caller must check
    /// afterwards that its parent still runs.
    pub fn signal_at_end_of_parent(signal: Signal) -> io::Result<()> {
        Ok(process::set_parent_process_death_signal(Some(signal))?)
    }

    /// Makes this process the parent of each descendant whose own parent ends.
    pub fn adopt_orphans() -> io::Result<()> {
        Ok(process::set_child_subreaper(Some(process::getpid()))?)
    }

    /// Changes the user and group for good. The process must have only one thread.
    pub fn become_user(uid: u32, gid: u32) -> io::Result<()> {
        thread::set_thread_groups(&[Gid::from_raw(gid)])?;
        thread::set_thread_gid(Gid::from_raw(gid))?;
        Ok(thread::set_thread_uid(Uid::from_raw(uid))?)
    }

    /// Turns transparent huge pages off for this process, if it may.
    pub fn disable_huge_pages() {
        _ = thread::disable_transparent_huge_pages(true);
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::time::Duration;
    use std::{io, thread};

    use rustix::process::{Signal, getpid, getppid, kill_process};
    use rustix::time::ClockId;

    /// On macOS, this clock goes on while the machine sleeps: see clock_gettime(3).
    pub(super) const UPTIME: ClockId = ClockId::Monotonic;

    const PARENT_POLL: Duration = Duration::from_millis(200);

    /// Starts a thread that signals this process when its parent ends. The thread does not outlive an `exec`.
    pub fn signal_at_end_of_parent(signal: Signal) -> io::Result<()> {
        let parent = getppid();
        let watch = move || {
            while getppid() == parent {
                thread::sleep(PARENT_POLL);
            }
            kill_process(getpid(), signal)
        };
        thread::Builder::new().name("parent".into()).spawn(watch).map(drop)
    }

    /// Fails.
    pub fn adopt_orphans() -> io::Result<()> {
        Err(needs_linux())
    }

    /// Fails.
    pub fn become_user(_uid: u32, _gid: u32) -> io::Result<()> {
        Err(needs_linux())
    }

    /// Does nothing.
    pub fn disable_huge_pages() {}

    fn needs_linux() -> io::Error {
        io::Error::new(io::ErrorKind::Unsupported, "this needs Linux")
    }
}
