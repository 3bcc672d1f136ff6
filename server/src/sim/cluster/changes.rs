//! A client that changes the members and the quorum during a run (R27).
//!
//! It asks the leader for one random change after the other. Some requests are refused, and some end without
//! a known result. The client then goes on with another change. A node that was removed keeps its disk, and
//! comes back later: as a learner first, and then as a voting member. The leader refuses its own removal. It
//! is then asked to transfer its leadership, and the next leader removes it. The client also adds and removes
//! a learner whose address leads to a member.
//!
//! The client asks for no change after which the cluster could not survive the present damage (`harm`).

use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{ConfigurationChange, Leadership, Member, Members, NodeId, parse};

use super::Cluster;
use super::configurations::MemberSet;
use super::machine::{Arrived, host_of};
use super::plan::address;
use super::schedule::{Happening, Host, LifeNumber, MILLISECOND, SECOND};
use super::trace::Happened;
use crate::sim::Random;
use crate::sim::node::node_id;

/// The number of the client that changes the members.
pub(super) const CHANGER: usize = 998;

/// How long a node may take to answer this client.
const TIMEOUT_MS: u32 = 1_000;

/// The state of the client.
pub(super) struct Changes {
    /// The random numbers of this client alone.
    random: Random,
    /// Number of requests so far.
    requests: u64,
    /// The request that is not answered yet.
    open: Option<Asked>,
    /// The former leader that is to be removed.
    leaving: Option<NodeId>,
}

/// A request for a change.
struct Asked {
    request: u64,
    change: ConfigurationChange,
    /// The node that was asked for the change, and the number of its process. If the node has restarted
    /// since, it does not know the request.
    node: Host,
    life: LifeNumber,
    /// The number of configurations that leaders had appended before the request.
    appended: usize,
}

impl Changes {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed ^ 0xc4a6), requests: 0, open: None, leaving: None }
    }
}

impl Cluster {
    /// Asks for another change if the last one was answered, and schedules the next attempt.
    pub(super) fn change_configuration(&mut self) {
        let Some(pause) = self.plan.changes.filter(|_| self.is_faulty) else { return };
        let pause = self.changes.random.below(2 * pause + 1);
        self.schedule.after(pause, Happening::Change);
        if self.plan.older.is_some_and(|older| self.schedule.now >= older.until) {
            self.upgrade();
        }
        self.ask_for_change();
    }

    /// The requested change, if the node that was asked may still carry it out.
    fn open_change(&self) -> Option<&ConfigurationChange> {
        let asked = self.changes.open.as_ref()?;
        let life = self.members[asked.node].life.as_ref()?;
        (life.number == asked.life).then_some(&asked.change)
    }

    /// The members of every configuration that may count for quorums now, or after the requested change.
    pub(super) fn may_count(&self) -> Vec<MemberSet> {
        let counting = self.oracle.counting().into_iter().cloned();
        let after = self.open_change().map(|change| self.members_after(change));
        counting.chain(after.unwrap_or_default()).collect()
    }

    /// The members after a change. There are several possibilities while an earlier change has not settled.
    fn members_after(&self, change: &ConfigurationChange) -> Vec<MemberSet> {
        let disk = |node: NodeId| self.members[host_of(node)].incarnation;
        self.oracle.counting().into_iter().filter_map(|members| members.after(change, disk)).collect()
    }

    /// Asks the leader for a random change of the members or of n, unless the last request may still be
    /// carried out.
    fn ask_for_change(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.open_change().is_none()) else { return };
        let change = self.choose_change(leader);
        let is_possible =
            |members: &MemberSet| self.bears_present_harm(members) && self.has_disks_for_writes(members);
        if !self.members_after(&change).iter().all(is_possible) {
            return;
        }
        let asked = match self.changes.random.below(10) {
            0 => self.changes.random.below(self.plan.members() as u64) as Host,
            _ => leader,
        };
        // The previous release does not know such requests.
        let Some(life) = self.members[asked].life.as_ref().filter(|life| !life.is_older()) else { return };
        let life = life.number;
        self.changes.requests += 1;
        let request = self.changes.requests;
        let operation = Operation::Configure(change.clone());
        let message = postcard::to_stdvec(&Request { id: request, deadline_ms: TIMEOUT_MS, operation });
        let appended = self.oracle.configurations.appended_at().count();
        self.changes.open = Some(Asked { request, change, node: asked, life, appended });
        self.request_arrives(CHANGER, asked, message.unwrap().into());
    }

    /// Whether enough members have the disks with which they are members. A leader may not know yet that a disk
    /// was replaced. If it raises n then, it cannot commit this change, and admits no disk until an operator
    /// takes the change back.
    fn has_disks_for_writes(&self, members: &MemberSet) -> bool {
        let is_in_place = |member: &Member| self.members[host_of(member.node)].member() == *member;
        members.voters().filter(is_in_place).count() >= usize::from(members.quorums().quorum())
    }

    fn choose_change(&mut self, leader: Host) -> ConfigurationChange {
        let members = self.oracle.configurations.newest();
        let Changes { random, leaving, .. } = &mut self.changes;
        if let Some(node) = leaving.take_if(|node| host_of(*node) != leader) {
            return ConfigurationChange::Remove { node };
        }
        let host = random.below(self.plan.alias() as u64 + 1) as Host;
        let node = node_id(host as u8 + 1);
        match random.below(2) {
            _ if !members.has_host(host) => ConfigurationChange::SetAddress { node, address: address(node) },
            _ if host == self.plan.alias() => ConfigurationChange::Remove { node },
            _ if !members.votes(host) => ConfigurationChange::Promote { node },
            0 => ConfigurationChange::Remove { node },
            _ => {
                let replicas = u64::from(members.quorums().replicas());
                ConfigurationChange::SetQuorum(1 + random.below(replicas) as u8)
            }
        }
    }

    /// Handles the answer to a request for a change.
    pub(super) fn change_answered(&mut self, from: Host, message: &[u8]) {
        let response: Response<'_> = parse(message).expect("what a node answers can be read");
        let open = &mut self.changes.open;
        let Some(asked) = open.take_if(|asked| asked.request == response.id) else { return };
        match &response.outcome {
            Outcome::Members(_) | Outcome::Unknown { .. } => {}
            Outcome::Refused(refusal) => {
                self.counts.add(Happened::ConfigurationsRefused);
                if let (ConfigurationChange::Remove { node }, Refusal::BadRequest(_)) =
                    (asked.change, refusal)
                    && host_of(node) == from
                {
                    self.changes.leaving = Some(node);
                    self.transfer_leadership(from, None);
                }
            }
            other => panic!("{other:?} is no answer to a change of the members"),
        }
    }

    /// Checks the answer that a change is done, when it is sent: a committed `Settle` entry must confirm the
    /// change. Operators rely on this answer when they stop removed nodes. A request that changes nothing and
    /// removes no node needs only a committed configuration.
    pub(super) fn check_done(&self, from: Host, message: &[u8]) {
        let Response { id, outcome } = parse(message).expect("what a node answers can be read");
        let Outcome::Members(answer) = outcome else { return };
        let Members { index, settled, configuration, .. } = *answer;
        assert!(settled, "the change with entry {index} is answered as done, but not as committed");
        // A node that has started from a checkpoint may no longer know which entry has set the configuration.
        // It then answers with index 0.
        if index == 0 {
            return;
        }
        let known = &self.oracle.configurations;
        let must_settle = |asked: &Asked| {
            let is_new = known.appended_at().skip(asked.appended).any(|at| at == index);
            asked.request == id && (is_new || matches!(asked.change, ConfigurationChange::Remove { .. }))
        };
        assert!(
            known.has_settled(index)
                || self.has_settled_unapplied(from, &MemberSet::of(&configuration))
                || !self.changes.open.as_ref().is_some_and(must_settle),
            "the change with entry {index} is answered as done, but has not settled"
        );
        let committed = match index <= self.oracle.last() {
            true => Some(known.at(index).quorums()),
            false => self.known_change(from, index - 1).map(|(_, members)| members.quorums()),
        };
        assert_eq!(
            committed,
            Some(configuration.quorums()),
            "entry {index} is answered as {configuration:?}"
        );
    }

    /// Whether a node has committed a `Settle` that no node has applied, and n of `members` really hold it. The oracle
    /// learns of a commit only by its apply, which a checkpoint can hold back.
    fn has_settled_unapplied(&self, host: Host, members: &MemberSet) -> bool {
        let Some(replica) = self.members[host].replica() else { return false };
        let (commit, needed) = (replica.commit(), usize::from(members.quorums().quorum()));
        replica.members().is_settled(commit)
            && !replica.members().is_settled(self.oracle.last())
            && self
                .oracle
                .made_at(commit)
                .any(|mark| self.holders_of(commit, Some(mark), members).len() >= needed)
    }

    /// Drops a requested change that no node has handled yet. When the faults end, only some nodes are healed
    /// at first. They could not carry out a change that needs the others.
    pub(super) fn stop_changes(&mut self) {
        self.changes.open = None;
        let is_of_others = |arrived: &Arrived| match arrived {
            Arrived::Request { client, .. } => *client != CHANGER as u64,
            _ => true,
        };
        for life in self.members.iter_mut().filter_map(|member| member.life.as_mut()) {
            life.inbox.retain(is_of_others);
        }
    }

    /// Checks that a healed cluster carries out another change.
    pub(super) fn change_when_healed(&mut self) {
        if self.plan.changes.is_none() || self.plan.leadership != Leadership::Elected {
            return;
        }
        let before = self.oracle.configurations.last_change();
        // A node is silent while it stores the new members. On slow disks this costs many leaders their
        // leadership, so the change needs several terms. A cluster that cannot make the change at all is
        // still found, only later.
        let terms = if self.plan.disk.hard_state_sync > 0 { 3 } else { 1 };
        let bound = terms * self.liveness_bound();
        let until = self.schedule.now + bound;
        let is_done = |cluster: &Self| {
            let known = &cluster.oracle.configurations;
            known.last_change() > before && known.is_settled()
        };
        while !is_done(self) {
            assert!(
                self.schedule.now < until,
                "a healed cluster does not change its members or its quorum within {} s",
                bound / SECOND
            );
            self.ask_for_change();
            self.run_until(self.schedule.now + 100 * MILLISECOND);
        }
    }
}
