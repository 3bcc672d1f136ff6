//! Tells whether this program ignores SIGHUP, the signal that it receives when its terminal closes.
//!
//! SIGHUP normally means the same as Ctrl-C: the program should clean up and end. A program that was started
//! with `nohup` ignores it, and continues without its terminal.

use std::fs;

/// The bit of SIGHUP in a bit mask of signals. SIGHUP has the number 1.
const BIT: u64 = 1;

/// Whether this program was started with `nohup`, which makes it ignore SIGHUP. Call this function before the
/// program catches any signal, because a caught signal no longer counts as ignored.
pub fn is_ignored() -> bool {
    fs::read_to_string("/proc/self/status").is_ok_and(|status| ignores(&status))
}

/// Whether SIGHUP is ignored, according to the text of `/proc/self/status`. Its field `SigIgn` is a bit mask
/// in hexadecimal digits.
fn ignores(status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).is_some_and(|mask| mask & BIT != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mask_of_ignored_signals_tells() {
        assert!(ignores("Name:\tx\nSigBlk:\t0\nSigIgn:\t0000000000001001\n"));
        assert!(!ignores("SigBlk:\t1\nSigIgn:\t0000000000001000\nSigCgt:\t1\n"));
        assert!(!ignores(""));
    }
}
