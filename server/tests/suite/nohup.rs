//! Lets tests of SIGHUP run under `nohup`, too. The suites of the client and the harness also use this module.

use async_signal::{Signal, Signals};
use quorate_command_line::hangup;

/// Makes the programs that this process starts from now on heed SIGHUP.
pub(crate) fn undo_for_children() {
    if hangup::is_ignored() {
        // A new program inherits that a signal is ignored, but not that it is caught.
        std::mem::forget(Signals::new([Signal::Hup]).unwrap());
    }
}
