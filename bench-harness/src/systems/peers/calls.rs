//! Errors of calls to another store, such as Redis. They tell whether the call may have been carried out.

use quorate_client::load::{CallError, Failed};

/// The error of a call that was certainly not carried out.
pub(super) fn refused(reason: String) -> CallError {
    CallError { outcome: Failed::Refused, reason }
}

/// The error of a call that may have been carried out.
pub(super) fn unknown(reason: String) -> CallError {
    CallError { outcome: Failed::Unknown, reason }
}

/// The error of a call that got no answer in time. The store may have carried out the call, or may still do
/// so.
pub(super) fn timed_out() -> CallError {
    unknown("not answered in time".to_owned())
}
