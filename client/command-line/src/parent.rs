//! Ends the processes of `quorate-server local` together with it.

use std::os::unix::process::parent_id;
use std::{env, process};

/// The variable in which a process gets the id of the `local` that has started it.
pub const VARIABLE: &str = "QUORATE_LOCAL_PID";

/// If `local` has started this process, has the kernel kill it when `local` ends. The process must ask for this
/// itself, because `local` could do so between `fork` and `exec` only with `unsafe`.
pub fn end_with_parent() {
    let Some(parent) = env::var_os(VARIABLE) else { return };
    // This fails only for an invalid signal. The signal comes when the parent's *thread* ends: see prctl(2).
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    if parent != *parent_id().to_string() {
        process::exit(1); // The parent has ended already.
    }
}
