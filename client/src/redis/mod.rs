//! The Redis face.

pub mod resp;
#[cfg(feature = "redis")]
mod scripts;
