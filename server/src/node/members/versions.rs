//! The protocol version with which each replica has last connected. Those of the members outlast a restart.

use std::collections::BTreeMap;

use quorate_protocol::{NodeId, NodeSet};

use crate::directory::DirectoryError;
use crate::node::effects::Effects;
use crate::replica::Time;

/// The pause after the disk had no room for the versions.
const RETRY_AFTER: Time = Time::from_secs(10);

/// The protocol version of the first release that reads stamped log segments.
const STAMPS_VERSION: u16 = 10;

#[derive(Debug, Default)]
pub(crate) struct Versions {
    known: BTreeMap<NodeId, u16>,
    stored: BTreeMap<NodeId, u16>,
    /// The replicas that have connected since the start. The others may have gone back to an earlier release.
    heard: NodeSet,
    retry_at: Time,
}

impl Versions {
    pub(super) fn new(stored: BTreeMap<NodeId, u16>) -> Self {
        Self { known: stored.clone(), stored, heard: NodeSet::default(), retry_at: Time::ZERO }
    }

    pub(crate) fn note(&mut self, node: NodeId, version: u16) {
        self.known.insert(node, version);
        self.heard.insert(node);
    }

    pub(crate) fn is_known(&self, node: NodeId) -> bool {
        self.known.contains_key(&node)
    }

    /// Whether a replica is known to speak an earlier protocol version than this one.
    pub(crate) fn is_older(&self, node: NodeId, version: u16) -> bool {
        self.known.get(&node).is_some_and(|known| *known < version)
    }

    /// Whether all `others` have a release with stamped log segments. Until then, an upgrade is under way, and this
    /// node must be able to downgrade.
    pub(crate) fn all_know_stamps(&self, others: NodeSet) -> bool {
        others.iter().all(|node| self.heard.contains(node) && !self.is_older(node, STAMPS_VERSION))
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

#[test]
fn a_stored_version_does_not_end_the_way_back() {
    let node = NodeId::try_from(2_u8).unwrap();
    let mut versions = Versions::new(BTreeMap::from([(node, STAMPS_VERSION)]));
    for version in [STAMPS_VERSION - 1, STAMPS_VERSION] {
        assert!(!versions.all_know_stamps([node].into_iter().collect()));
        versions.note(node, version);
    }
    assert!(versions.all_know_stamps([node].into_iter().collect()));
}
