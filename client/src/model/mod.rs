//! The data that applications and connections share: settings, results and errors.

pub(crate) mod credentials;
pub(crate) mod error;
pub(crate) mod event;
pub(crate) mod reply;
pub(crate) mod settings;
pub(crate) mod token;

use std::sync::{Mutex, MutexGuard};

/// Nothing panics while it holds a lock of the client, so no change of the data is ever left unfinished.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics while it holds this lock")
}
