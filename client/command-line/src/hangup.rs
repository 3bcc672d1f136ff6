//! Tells whether this program ignores SIGHUP, the signal that it receives when its terminal closes.
//!
//! SIGHUP normally means the same as Ctrl-C: the program should clean up and end. A program that was started
//! with `nohup` ignores it, and continues without its terminal.

use std::{mem, ptr};

/// Whether this program was started with `nohup`, which makes it ignore SIGHUP. Call this function before the
/// program catches any signal, because a caught signal no longer counts as ignored.
#[allow(unsafe_code, reason = "no safe interface reads the action of a signal, and macOS has no /proc")]
pub fn is_ignored() -> bool {
    // SAFETY: Zeros are a valid `sigaction`, and stand for the default action. Without a new action, the call only
    // writes the present one.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        libc::sigaction(libc::SIGHUP, ptr::null(), &mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}
