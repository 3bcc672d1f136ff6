//! Judges whether this node is well.

use super::Node;
use crate::replica::Time;

/// What this node remembers to judge its health.
#[derive(Debug, Default)]
pub(super) struct Health {}

impl Node {
    /// Called at each heartbeat interval.
    pub(super) fn watch_health(&mut self, _: Time) {}
}
