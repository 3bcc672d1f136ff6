//! Locks a mutex.

use std::sync::{Mutex, MutexGuard};

/// Locks a mutex of the client. Nothing panics while it holds such a lock, so no change of the data is ever
/// left unfinished.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds this lock")
}
