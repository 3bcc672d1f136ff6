//! A node that begins with an earlier release, and is upgraded during the run.
//!
//! Releases before 0.1.2 know no entries with the leader's time. The first one does not know entries that set a
//! configuration either. Its links carry no postscripts, and their hellos name no node. No other node sends the
//! older one an entry that it does not know. A node whose log has one does not connect to it until it is upgraded.

use quorate_protocol::entry::{self, Entry, MembershipChange};
use quorate_protocol::peer::{POSTSCRIPT_VERSION, PeerMessage};
use quorate_protocol::{CONFIGURATION_VERSION, REPLICA_VERSION, STEPS_VERSION, parse};

use super::Cluster;
use super::configurations::MemberSet;
use super::counts::Happened;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{SECOND, below, count};

/// What has happened to the older node.
#[derive(Default)]
pub(super) struct Older {
    /// None once the node is upgraded.
    plan: Option<OlderPlan>,
    /// Whether the run began with such a node.
    pub(super) has_run: bool,
    /// Whether a leader has appended a configuration without it.
    may_have_left: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct OlderPlan {
    pub(super) host: Host,
    /// The protocol version of the release.
    pub(super) version: u16,
}

impl Cluster {
    /// Gives a node an earlier release for its first start, and upgrades it within some seconds.
    pub(super) fn begin_with_older(&mut self, plan: OlderPlan) {
        self.older = Older { plan: Some(plan), has_run: true, may_have_left: false };
        self.machines[plan.host].version = plan.version;
        self.after(below(5 * SECOND), Self::upgrade);
    }

    /// Checks a new entry: it must have no time while the older node is a member.
    pub(super) fn check_entry_for_older(&mut self, entry: &Entry<'_>) {
        let Some(older) = self.older.plan.filter(|older| older.version < STEPS_VERSION) else { return };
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
        let version = self.machines[to].version;
        let message = match version {
            REPLICA_VERSION => return,
            POSTSCRIPT_VERSION.. => {
                let (message, postscript) =
                    PeerMessage::parse(message).expect("what a node sends can be read");
                assert!(
                    postscript.is_none_or(|postscript| postscript.version() <= version),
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
        let Some(older) = self.older.plan.take() else { return };
        count(Happened::Upgrades);
        self.machines[older.host].version = REPLICA_VERSION;
        self.crash(older.host, None);
    }
}
