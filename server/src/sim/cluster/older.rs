//! A node that begins with an earlier release, and is upgraded during the run.
//!
//! No earlier release knows entries with the leader's time. The first one does not know entries that set a
//! configuration either. Its links carry no postscripts, and their hellos name no node. No other node sends the
//! older one an entry that it does not know. A node whose log has one does not connect to it until it is upgraded.

use quorate_protocol::entry::{self, Entry, MembershipChange};
use quorate_protocol::peer::{POSTSCRIPT_VERSION, PeerMessage};
use quorate_protocol::{CONFIGURATION_VERSION, REPLICA_VERSION, STEPS_VERSION, parse};

use super::Cluster;
use super::configurations::MemberSet;
use super::plan::Plan;
use super::schedule::Host;
use super::trace::Happened;

/// What has happened to the older node.
pub(super) struct Older {
    /// Whether the run began with such a node.
    pub(super) has_run: bool,
    /// Whether a leader has appended a configuration without it.
    may_have_left: bool,
}

impl Older {
    pub(super) fn new(plan: &Plan) -> Self {
        Self { has_run: plan.older.is_some(), may_have_left: false }
    }
}

impl Cluster {
    /// The protocol version that a node speaks with other replicas.
    pub(super) fn version(&self, host: Host) -> u16 {
        self.members[host].life.as_ref().map_or(REPLICA_VERSION, |life| life.version)
    }

    /// Whether one of two nodes runs a release that cannot read all entries in the other node's log.
    pub(super) fn is_too_old(&self, one: Host, other: Host) -> bool {
        let version = self.version(one).min(self.version(other));
        let mut lives = [one, other].into_iter().filter_map(|host| self.members[host].life.as_ref());
        lives.any(|life| life.process.node.replica_version_min() > version)
    }

    /// Ends the connections between the older node and one that has become extended, as the event loop does.
    pub(super) fn shut_out_older(&mut self, host: Host) {
        let (Some(older), Some(life)) = (self.plan.older, &self.members[host].life) else { return };
        if life.process.node.replica_version_min() >= STEPS_VERSION {
            assert_ne!(host, older.host, "a node of an older release has entries with a time");
            self.hang_up(host, older.host);
            self.hang_up(older.host, host);
        }
    }

    /// Checks a new entry: it must have no time while the older node is a member.
    pub(super) fn check_entry_for_older(&mut self, entry: &Entry<'_>) {
        let Some(older) = self.plan.older else { return };
        if let Some(MembershipChange::Configure(configuration)) = entry.membership_change() {
            self.older.may_have_left |= !MemberSet::of(&configuration).has_host(older.host);
        }
        assert!(
            !entry.is_extension() || self.older.may_have_left,
            "entry {} has a time, although node {} is not upgraded",
            entry.index,
            older.host + 1
        );
    }

    /// Checks that the older node receives nothing that its release cannot read.
    pub(super) fn check_older(&self, to: Host, message: &[u8]) {
        let version = self.version(to);
        let message = match version {
            REPLICA_VERSION => return,
            POSTSCRIPT_VERSION.. => {
                let (message, postscript) =
                    PeerMessage::parse(message).expect("what a node sends can be read");
                assert!(
                    postscript.is_none_or(|its| its.version() <= version),
                    "node {} cannot read a postscript",
                    to + 1
                );
                message
            }
            _ => parse(message).expect("the first release reads no postscript"),
        };
        let PeerMessage::Append(append) = message else { return };
        let is_unknown = |entry: &Entry<'_>| match entry.membership_change() {
            Some(MembershipChange::Configure(_) | MembershipChange::Settle) => {
                version < CONFIGURATION_VERSION
            }
            _ => entry.is_extension() && version < STEPS_VERSION,
        };
        let unknown = entry::iterate(append.entries).flatten().find(is_unknown);
        let unknown = unknown.map(|entry| entry.index);
        assert_eq!(unknown, None, "node {} receives an entry that its release does not know", to + 1);
    }

    /// Upgrades the older node. Its process is stopped, and starts again later.
    pub(super) fn upgrade(&mut self) {
        let Some(older) = self.plan.older.take() else { return };
        self.counts.add(Happened::Upgrades);
        if self.members[older.host].life.is_some() {
            self.stopped(older.host, "is upgraded", false);
        }
    }
}
