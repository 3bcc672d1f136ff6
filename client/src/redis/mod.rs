//! The Redis face.

pub mod resp;
