//! How the nodes connect to each other. Each node dials the other members until it is connected, and sends
//! only on these connections.
//!
//! The members can change. A node ends its connection to a node that was removed, once the change has settled
//! (R27). It also dials every replica that has connected to it. That replica may have become a member with an
//! entry that this node lacks, and then it needs this node's answers.
//!
//! An address may lead to another node than the wanted one: for a while, or for good if a learner was added
//! under another name of a member. Such an attempt must change nothing (R26).
//!
//! A machine whose process was killed refuses connections, and one without power is silent. In every other run,
//! a link that is cut both ways refuses them, too, as a firewall may. Then a leader seems gone while it runs.

use quorate_protocol::handshake::ReplicaIdentity;
use quorate_protocol::peer::POSTSCRIPT_VERSION;
use quorate_protocol::{Member, NodeSet};

use super::Cluster;
use super::machine::Arrived;
use super::schedule::{Doing, Happening, Host, LifeNumber, Moment};
use super::trace::{Happened, Line};
use crate::node::{LinkFault, LinkState};
use crate::sim::node::node_id;

impl Cluster {
    pub(super) fn dial(&mut self, from: Host, wanted: Host) {
        let (now, to) = (self.schedule.now, self.behind_address(wanted));
        let other = &self.members[to];
        let answers = to != from && other.life.is_some() && other.paused_until <= now;
        let Some(life) = &self.members[from].life else { return };
        let is_wanted = life.peers.contains(node_id(wanted as u8 + 1));
        let cuts = [self.network.is_cut(from, to), self.network.is_cut(to, from)];
        if !answers || !is_wanted || cuts.contains(&true) {
            let is_refused = match cuts {
                [false, false] => other.life.is_none() && other.has_power,
                [true, true] => self.plan.seed.is_multiple_of(2),
                _ => false,
            };
            if is_wanted && is_refused {
                self.counts.add(Happened::RefusedConnections);
                self.note_down(from, wanted, LinkFault::NotListening);
            }
            return self.redial(from, wanted);
        }
        let (lives, identity) = ((life.number, other.lives), Box::new(life.process.node.introduction()));
        let delay = self.network.delay(from, to, now, &mut self.random);
        self.schedule.after(delay, Happening::Hello { from, lives, wanted, to, identity });
    }

    /// Tells a node why it has no connection to another one.
    fn note_down(&mut self, from: Host, to: Host, fault: LinkFault) {
        let Some(life) = &mut self.members[from].life else { return };
        let state = LinkState::Down { address: String::new(), fault, why: format!("{fault:?}") };
        life.process.node.note_link(node_id(to as u8 + 1), Some(state));
    }

    /// The node to which the address of `wanted` leads now.
    fn behind_address(&self, wanted: Host) -> Host {
        match self.wrong_addresses.get(&wanted) {
            Some((reached, until)) if self.is_faulty && self.schedule.now < *until => *reached,
            _ if wanted == self.plan.alias() => self.plan.behind_alias(),
            _ => wanted,
        }
    }

    /// Lets the address of `wanted` lead to the node `reached` for a while, and ends the connections to it.
    pub(super) fn mislead(&mut self, wanted: Host, reached: Host, until: Moment) {
        self.node_note(wanted, || format!("has an address that leads to node {}", reached + 1));
        self.wrong_addresses.insert(wanted, (reached, until));
        (0..self.plan.members()).for_each(|from| self.hang_up(from, wanted));
    }

    fn redial(&mut self, from: Host, to: Host) {
        let pause = self.network.redial_after(from, to);
        self.later(from, pause, Doing::Dial(to));
    }

    pub(super) fn hello(
        &mut self,
        from: Host,
        (life, answering): (LifeNumber, LifeNumber),
        wanted: Host,
        to: Host,
        identity: &ReplicaIdentity,
    ) {
        if self.members[from].life.as_ref().is_none_or(|dialling| dialling.number != life) {
            return;
        }
        if self.members[to].lives != answering {
            return self.redial(from, wanted);
        }
        if wanted != to {
            return self.hello_at_wrong_node(from, wanted, to, identity);
        }
        if !self.accepts(from, wanted, to, identity) {
            return self.redial(from, to);
        }
        let Some(answering) = &self.members[to].life else { return };
        let welcome = Doing::Welcome(to, answering.number, Box::new(answering.process.node.introduction()));
        let delay = self.network.delay(to, from, self.schedule.now, &mut self.random);
        self.schedule.after(delay, Happening::Node(from, life, welcome));
    }

    /// Lets the node `to` handle a hello that was sent for `wanted`. Returns whether it accepts the connection.
    fn accepts(&mut self, from: Host, wanted: Host, to: Host, identity: &ReplicaIdentity) -> bool {
        let version = self.version(from).min(self.version(to));
        let named = (version >= POSTSCRIPT_VERSION).then(|| node_id(wanted as u8 + 1));
        let is_wanted = self.members[to].life.as_ref().is_some_and(|life| life.process.node.is_wanted(named));
        if !is_wanted || self.network.is_cut(to, from) || self.is_too_old(from, to) {
            return false;
        }
        let Some(effects) = self.members[to].meet(self.schedule.now, identity, true) else { return false };
        self.carry_out(to, effects);
        self.want_iteration(to);
        let Some(answering) = &mut self.members[to].life else { return false };
        answering.peers.insert(identity.node);
        // A real node knows from the open connection that the caller is not gone.
        answering.process.node.note_link(identity.node, None);
        answering.process.node.note_version(identity.node, version);
        true
    }

    /// Handles a hello that has reached another node than the wanted one. If that node accepts it, it closes
    /// the caller's earlier connection. The caller sees who has answered, and hangs up in any case.
    fn hello_at_wrong_node(&mut self, from: Host, wanted: Host, to: Host, identity: &ReplicaIdentity) {
        let is_alias = wanted == self.plan.alias();
        self.counts.add(if is_alias { Happened::HellosForAliases } else { Happened::HellosAtWrongAddresses });
        let good = self.network.link(from, to).connection;
        if self.accepts(from, wanted, to, identity) {
            self.hang_up(from, to);
        }
        let is_older = self.version(from).min(self.version(to)) < POSTSCRIPT_VERSION;
        assert!(
            is_older || self.network.link(from, to).connection == good,
            "node {} has lost its connection to node {} by a hello for node {}",
            from + 1,
            to + 1,
            wanted + 1
        );
        self.redial(from, wanted);
    }

    pub(super) fn welcome(
        &mut self,
        from: Host,
        to: Host,
        answering: LifeNumber,
        identity: &ReplicaIdentity,
    ) {
        if self.is_too_old(from, to) {
            return self.redial(from, to);
        }
        let Some(effects) = self.members[from].meet(self.schedule.now, identity, false) else {
            return self.redial(from, to);
        };
        self.carry_out(from, effects);
        self.want_iteration(from);
        if self.members[to].life.as_ref().is_none_or(|life| life.number != answering) {
            return self.redial(from, to);
        }
        let version = self.version(from).min(self.version(to));
        let dialler = self.members[from].member();
        let Some(life) = &mut self.members[from].life else { return };
        life.process.node.note_version(identity.node, version);
        life.sends_with(identity.node, version);
        let lives = (life.number, answering);
        self.network.connect(from, to, dialler, lives, self.schedule.now);
        let answerer = Member { node: identity.node, incarnation: identity.incarnation };
        self.arrives(from, Arrived::Connected(answerer));
    }

    pub(super) fn break_connection(&mut self, from: Host, to: Host, connection: u64) {
        if self.network.link(from, to).connection != Some(connection) {
            return;
        }
        self.counts.add(Happened::BrokenConnections);
        let lingers = self.random.below(2) == 0;
        self.network.disconnect(from, to, lingers);
        self.trace.note(self.schedule.now, Line::World(format!("{}→{} breaks", from + 1, to + 1)));
        self.arrives(from, Arrived::Disconnected(to));
        self.note_down(from, to, LinkFault::NotReached);
        self.network.notice_loss(from, to, self.schedule.now);
        self.redial(from, to);
    }

    /// Lets a node connect to exactly these members. If the node's log has a configuration now, this also
    /// ends its connections with a node that runs the previous release, because that release cannot read
    /// configurations.
    pub(super) fn connects_to(&mut self, host: Host, members: NodeSet) {
        let Some(life) = &mut self.members[host].life else { return };
        let before = std::mem::replace(&mut life.peers, members);
        for other in (0..self.plan.members()).filter(|other| *other != host) {
            let (is_too_old, node) = (self.is_too_old(host, other), node_id(other as u8 + 1));
            if is_too_old || !members.contains(node) {
                self.hang_up(host, other);
            }
            // A former member connects again, and this node then decides again whether to accept it.
            if is_too_old || before.contains(node) && !members.contains(node) {
                self.hang_up(other, host);
            }
        }
    }

    pub(super) fn hang_up(&mut self, from: Host, to: Host) {
        let connection = self.network.link(from, to).connection;
        if let Some(connection) = connection {
            self.break_connection(from, to, connection);
        }
    }
}
