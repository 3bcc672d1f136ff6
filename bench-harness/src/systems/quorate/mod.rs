//! Clusters of Quorate: those that the harness starts, and those that are running already.

pub mod cluster;
pub mod connected;
pub mod copies;
pub mod keys;
pub mod lag;
pub mod members;
pub mod node;
pub mod nodes;
pub mod proxy;
mod sharded;
mod started;
pub mod verify;

pub(super) use connected::Connected;
pub(super) use sharded::Sharded;
pub(super) use started::Started;
