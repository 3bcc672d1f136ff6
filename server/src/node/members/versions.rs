//! The protocol version with which each replica has last connected. Those of the members outlast a restart.

use std::collections::BTreeMap;

use quorate_protocol::{NodeId, NodeSet};

use crate::directory::DirectoryError;
use crate::node::effects::Effects;
use crate::replica::Time;

/// The pause after the disk had no room for the versions.
const RETRY_AFTER: Time = Time::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct Versions {
    known: BTreeMap<NodeId, u16>,
    stored: BTreeMap<NodeId, u16>,
    retry_at: Time,
}

impl Versions {
    pub(super) fn new(stored: BTreeMap<NodeId, u16>) -> Self {
        Self { known: stored.clone(), stored, retry_at: Time::ZERO }
    }

    pub(crate) fn note(&mut self, node: NodeId, version: u16) {
        self.known.insert(node, version);
    }

    pub(crate) fn is_known(&self, node: NodeId) -> bool {
        self.known.contains_key(&node)
    }

    /// Whether a replica is known to speak an earlier protocol version than this one.
    pub(crate) fn is_older(&self, node: NodeId, version: u16) -> bool {
        self.known.get(&node).is_some_and(|its| *its < version)
    }

    /// Stores the versions of the `members`, if one is new.
    pub(crate) fn store(
        &mut self,
        now: Time,
        members: NodeSet,
        effects: &mut impl Effects,
    ) -> Result<(), DirectoryError> {
        if now < self.retry_at || members.iter().all(|node| self.known.get(&node) == self.stored.get(&node)) {
            return Ok(());
        }
        let versions = members.iter().filter_map(|node| Some((node, *self.known.get(&node)?))).collect();
        match effects.store_versions(&versions) {
            Ok(()) => self.stored = versions,
            Err(error) if error.is_shortage() => self.retry_at = now + RETRY_AFTER,
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
