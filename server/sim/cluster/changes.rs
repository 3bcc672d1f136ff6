//! A client that changes the members and the quorum during a run (R27).
//!
//! It asks the leader for one random change after the other. Some requests are refused, and some end without
//! a known result. The client then goes on with another change. A node that was removed keeps its disk, and
//! comes back later: as a learner first, and then as a voting member. The leader refuses its own removal. It
//! is then asked to transfer its leadership, and the next leader removes it. The client also adds and removes
//! a learner whose address leads to a member.
//!
//! The client asks for no change after which the cluster could not survive the present damage (`harm`).

use quorate_protocol::request::Operation;
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{ConfigurationChange, Leadership, Member, Members, NodeId, parse};

use super::configurations::MemberSet;
use super::counts::Happened;
use super::healing::wait;
use super::{Cluster, cluster, host_of};
use crate::node::ClientId;
use crate::sim::node::node_id;
use crate::sim::world::event_loop::Arrived;
use crate::sim::world::machine::replica_address;
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{MILLISECOND, SECOND, among, below, count, now, one_in};
use crate::sim::world::tasks::{sleep, spawn};

/// How long a node may take to answer this client.
pub(super) const TIMEOUT_MS: u32 = 1_000;

/// The state of the client.
#[derive(Default)]
pub(super) struct Changes {
    /// The request that is not answered yet.
    open: Option<Asked>,
    /// The former leader that is to be removed.
    leaving: Option<NodeId>,
}

/// A request for a change.
struct Asked {
    client: ClientId,
    change: ConfigurationChange,
    /// The node that was asked for the change, and the number of its process. If the node has restarted
    /// since, it does not know the request.
    node: Host,
    life: u32,
    /// The number of configurations that leaders had appended before the request.
    appended: usize,
}

impl Cluster {
    /// The index of a learner that has no machine. Its address is another name of a member, as after an operator's
    /// mistake.
    fn alias(&self) -> Host {
        self.machines.len()
    }

    pub(super) fn begin_changes(&mut self) {
        let address = replica_address(1, node_id(self.alias() as u8 + 1));
        network(|network| network.addresses.insert(address, among(self.machines.len())));
        self.change_configuration();
    }

    /// Asks for another change if the last one was answered, and schedules the next attempt.
    fn change_configuration(&mut self) {
        let Some(pause) = self.workload.changes else { return };
        self.during_faults(below(2 * pause + 1), Self::change_configuration);
        self.ask_for_change();
    }

    /// The requested change, if the node that was asked may still carry it out.
    fn open_change(&self) -> Option<&ConfigurationChange> {
        let asked = self.changes.open.as_ref()?;
        let machine = &self.machines[asked.node];
        (machine.life.is_some() && machine.lives == asked.life).then_some(&asked.change)
    }

    /// The members of every configuration that may count for quorums now, or after the requested change.
    pub(super) fn may_count(&self) -> Vec<MemberSet> {
        let counting = self.oracle.counting().into_iter().cloned();
        let after = self.open_change().map(|change| self.members_after(change));
        counting.chain(after.unwrap_or_default()).collect()
    }

    /// The members after a change. There are several possibilities while an earlier change has not settled.
    fn members_after(&self, change: &ConfigurationChange) -> Vec<MemberSet> {
        let disk = |node: NodeId| self.machines[host_of(node)].incarnation;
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
        let asked = match below(10) {
            0 => below(self.machines.len() as u64) as Host,
            _ => leader,
        };
        if self.machines[asked].life.is_none() {
            return;
        }
        let appended = self.oracle.configurations.appended_at().count();
        let client = self.ask(asked, TIMEOUT_MS, Operation::Configure(change.clone()));
        self.changes.open =
            Some(Asked { client, change, node: asked, life: self.machines[asked].lives, appended });
    }

    /// Whether enough members have the disks with which they are members. A leader may not know yet that a disk
    /// was replaced. If it raises n then, it cannot commit this change, and admits no disk until an operator
    /// takes the change back.
    fn has_disks_for_writes(&self, members: &MemberSet) -> bool {
        let is_in_place = |member: &Member| {
            let host = host_of(member.node);
            self.machines[host].member() == *member && !self.may_be_replaced(host)
        };
        members.voters().filter(is_in_place).count() >= usize::from(members.quorums().quorum())
    }

    fn choose_change(&mut self, leader: Host) -> ConfigurationChange {
        if let Some(node) = self.changes.leaving.take_if(|node| host_of(*node) != leader) {
            return ConfigurationChange::Remove { node };
        }
        let members = self.oracle.configurations.newest();
        let host = below(self.alias() as u64 + 1) as Host;
        let node = node_id(host as u8 + 1);
        let replicas = u64::from(members.quorums().replicas());
        let any_quorum_of = |replicas: u64| 1 + below(replicas.max(1)) as u8;
        match below(2) {
            _ if !members.has_host(host) => {
                ConfigurationChange::SetAddress { node, address: replica_address(1, node).to_string() }
            }
            _ if host == self.alias() => ConfigurationChange::Remove { node },
            0 if !members.votes(host) => ConfigurationChange::Promote { node },
            _ if !members.votes(host) => {
                ConfigurationChange::PromoteWithQuorum { node, quorum: Some(any_quorum_of(replicas + 1)) }
            }
            0 if one_in(2) => ConfigurationChange::Remove { node },
            0 => ConfigurationChange::RemoveWithQuorum { node, quorum: Some(any_quorum_of(replicas - 1)) },
            _ => ConfigurationChange::SetQuorum(any_quorum_of(replicas)),
        }
    }

    /// Handles the answer to a request for a change.
    pub(super) fn change_answered(&mut self, from: Host, client: ClientId, message: &[u8]) {
        self.check_done(from, client, message);
        let response: Response<'_> = parse(message).expect("what a node answers can be read");
        let open = &mut self.changes.open;
        let Some(asked) = open.take_if(|asked| asked.client == client) else { return };
        match &response.outcome {
            Outcome::Members(_) | Outcome::Unknown { .. } => {}
            Outcome::Refused(refusal) => {
                count(Happened::ConfigurationsRefused);
                if let (Some(node), Refusal::BadRequest(_)) = (asked.change.removed_node(), refusal)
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
    fn check_done(&self, from: Host, client: ClientId, message: &[u8]) {
        let Response { outcome, .. } = parse(message).expect("what a node answers can be read");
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
            asked.client == client && (is_new || asked.change.removed_node().is_some())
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
        let Some(replica) = self.machines[host].replica() else { return false };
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
        if let Some(asked) = self.changes.open.take()
            && let Some(life) = &mut self.machines[asked.node].life
        {
            life.inbox
                .retain(|arrived| !matches!(arrived, Arrived::Request(client, _) if *client == asked.client));
        }
    }
}

/// Checks that a healed cluster carries out another change.
pub(super) async fn change_when_healed() {
    if cluster(|cluster| cluster.workload.changes.is_none() || cluster.plan.leadership != Leadership::Elected)
    {
        return;
    }
    let before = cluster(|cluster| cluster.oracle.configurations.last_change());
    // A node is silent while it stores the new members. On slow disks this costs many leaders their leadership, so the
    // change needs several terms. A cluster that cannot make the change at all is still found, only later.
    let terms = if cluster(|cluster| cluster.plan.disk.hard_state_sync) > 0 { 3 } else { 1 };
    let until = now() + terms * cluster(|cluster| cluster.liveness_bound());
    let is_done = |cluster: &mut Cluster| {
        let known = &cluster.oracle.configurations;
        known.last_change() > before && known.is_settled()
    };
    while !cluster(is_done) {
        assert!(now() < until, "a healed cluster does not change its members or its quorum");
        cluster(Cluster::ask_for_change);
        sleep(100 * MILLISECOND).await;
    }
}

/// The learner without a machine is a fault, too, so the operator removes it.
pub(super) async fn remove_alias() {
    let _operator = spawn(async {
        loop {
            cluster(|cluster| {
                let remove = ConfigurationChange::Remove { node: node_id(cluster.alias() as u8 + 1) };
                cluster.leader().map(|leader| cluster.ask(leader, TIMEOUT_MS, Operation::Configure(remove)))
            });
            sleep(SECOND).await;
        }
    });
    wait("a learner is not removed", |cluster| {
        !cluster.oracle.configurations.newest().has_host(cluster.alias())
    })
    .await;
}
