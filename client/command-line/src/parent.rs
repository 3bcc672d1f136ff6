//! Ends the processes of `quorate-server local` together with it.

use std::os::unix::process::parent_id;
use std::{env, process};

/// The variable in which a process gets the id of the `local` that has started it.
pub const VARIABLE: &str = "QUORATE_LOCAL_PID";

/// If `local` has started this process, has the kernel kill it when `local` ends. The process must ask for this
/// itself, because `local` could do so between `fork` and `exec` only with `unsafe`.
pub fn end_with_parent() {
    let Some(parent) = env::var_os(VARIABLE) else { return };
    let _ = crate::platform::signal_at_end_of_parent(rustix::process::Signal::KILL);
    if parent != *parent_id().to_string() {
        process::exit(1); // The parent has ended already.
    }
}
