//! The data that applications and connections share: settings, results and errors.

pub(crate) mod credentials;
pub(crate) mod error;
pub(crate) mod lock;
pub(crate) mod reply;
pub(crate) mod settings;
pub(crate) mod token;
