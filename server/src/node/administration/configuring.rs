//! Requests that change the members or the quorum, and the addresses of the members (R27).
//!
//! A client names one change, and the leader makes a whole configuration of it. The client gets its answer
//! when the change has settled, which means that only the new configuration counts. Removed nodes can then be
//! stopped, because the other members can elect a leader without them. If the leader itself was removed, the
//! answer also waits until another node leads. Until then, the cluster still needs the removed leader,
//! because too few of the other members may be running to elect a new one.
//!
//! A request that changes nothing and removes no node only waits until the configuration is committed. At
//! n = m, a change cannot settle while a node is dead, and such a request is a step of replacing that node.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use quorate_protocol::handshake::ReplicaIdentity;
use quorate_protocol::request::Operation;
use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::{
    CONFIGURATION_VERSION, Configuration, ConfigurationChange, ConfigurationError, ConfiguredMember, Index,
    MemberRole, Members, NodeId, NodeSet, Quorums,
};

use super::addresses::Trial;
use super::requests::Requester;
use super::{Effects, Node};
use crate::replica::{ConfigureError, ReadState, ReadTicket, Replica, Time};

/// A change of the members or the quorum, whose client waits for the answer.
#[derive(Debug)]
pub(super) enum Configuring {
    Trial(Trial),
    Change(Change),
}

/// A change that is in the log, but may not be complete yet: quorums are then still counted among the earlier
/// members, too.
#[derive(Debug)]
pub(super) struct Change {
    requester: Requester,
    /// The index of the log entry with the configuration.
    index: Index,
    /// Whether the change removes this node.
    removes_this: bool,
    /// Whether the answer waits until the change has settled, and not only until it is committed.
    must_settle: bool,
    /// Set if the log already had the requested configuration. Other replicas must then confirm that this
    /// node still leads, because a later leader may have changed the configuration.
    confirmation: Option<ReadTicket>,
}

impl Configuring {
    /// Whether this ends with the connection of `client`. A trial does not, as it has to move a link back.
    pub(super) fn is_of(&self, client: super::ClientId) -> bool {
        matches!(self, Self::Change(its) if its.requester.client == client)
    }
}

impl Node {
    /// The number of voting members (m), and how many of them must hold a write before it is acknowledged
    /// (n).
    pub(super) fn quorums(&self) -> Quorums {
        self.replica.as_ref().map_or(self.formation.identity().quorums, Replica::quorums)
    }

    /// The `HOST:PORT` of each member, this node included, at which other members connect to it.
    pub fn member_addresses(&self) -> &BTreeMap<NodeId, String> {
        &self.member_addresses
    }

    /// Whether the log has entries that replicas with an earlier protocol version than [`CONFIGURATION_VERSION`] do
    /// not know. Such replicas must be refused.
    pub fn refuses_older_replicas(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.members().is_configured())
    }

    /// Accepts connections from a replica that is not a known member, but only if this node may lack the log
    /// entry that added the replica. Without this exception, a node that was down could never follow a leader
    /// that was added meanwhile. If the replica turns out not to be a member, it is
    /// [refused](Self::refuse_unknown) once this node follows a leader that is one.
    pub(super) fn accept_unknown(&mut self, peer: &ReplicaIdentity) {
        if self.replica.is_some() && !self.knows_members() {
            self.formation.accept(peer);
        }
    }

    /// Connects this node to a replica whose connections it has accepted without knowing the replica's
    /// address. `address` is the `HOST:PORT` at which the replica says that other replicas connect to it.
    pub fn note_address(&mut self, node: NodeId, address: &str, effects: &mut impl Effects) {
        if address.is_empty() || !self.formation.has_node(node) {
            return;
        }
        if let Entry::Vacant(unknown) = self.member_addresses.entry(node) {
            unknown.insert(address.to_owned());
            self.connect(effects);
        }
    }

    /// Whether this node may lack log entries that have changed the address of a member. A leader lacks none,
    /// because it has all committed entries.
    pub(crate) fn may_lack_addresses(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| !replica.is_leader())
    }

    /// Whether the cluster has formed, but this node knows no leader.
    pub(crate) fn has_no_leader(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.leader().is_none())
    }

    /// The members of the cluster, as this node knows them.
    pub(super) fn members(&self) -> Result<Members, Refusal> {
        let Some(replica) = &self.replica else { return Err(self.not_formed()) };
        let settled = replica.members().is_configuration_committed(replica.commit());
        // `settled` says that the last configuration cannot be undone any more. A node that joins the cluster
        // then relies on the members in this answer. But the log may still have an uncommitted admission: an
        // entry that gives a member's vote to a new data directory. The answer must leave that entry out. The
        // next leader may truncate it, and the joining node would then count the votes of the wrong replica
        // (R26).
        let last = if settled { replica.members().last_committed(replica.commit()) } else { Index::MAX };
        Ok(Members {
            index: replica.members().configured_at(),
            settled,
            configuration: self.configuration_at(replica, last)?,
            identity: self.introduction(),
        })
    }

    /// The configuration at `index` of the log. Before the first change, it is made of the replicas that
    /// formed the cluster and the addresses in this node's settings.
    pub(super) fn configuration_at(&self, replica: &Replica, index: Index) -> Result<Configuration, Refusal> {
        if let Some(configuration) = replica.members().configuration_at(index) {
            return Ok(configuration);
        }
        let member = |member: quorate_protocol::Member| ConfiguredMember {
            node: member.node,
            role: MemberRole::Voter(member.incarnation),
            address: self.member_addresses.get(&member.node).cloned().unwrap_or_default(),
        };
        let members = replica.members().at(index).into_iter().map(member).collect();
        Configuration::new(replica.quorums().quorum(), members).map_err(not_possible)
    }

    /// Begins a change of the configuration, or refuses it.
    pub(super) fn configure(
        &mut self,
        now: Time,
        requester: Requester,
        change: &ConfigurationChange,
        effects: &mut impl Effects,
    ) {
        let begun = self.begin_trial(now, requester, change, effects).and_then(|is_tried| match is_tried {
            true => Ok(()),
            false => self.begin_change(now, requester, change),
        });
        if let Err(refusal) = begun {
            requester.tell(Outcome::Refused(refusal), effects);
        }
    }

    /// Makes a change, and lets its client wait until it is complete.
    pub(super) fn begin_change(
        &mut self,
        now: Time,
        requester: Requester,
        change: &ConfigurationChange,
    ) -> Result<(), Refusal> {
        let (index, confirmation) = self.begin_to_configure(now, change)?;
        self.audit_change(requester.client, &Operation::Configure(change.clone()));
        let removes_this = self.is_removed_by(change);
        let must_settle = confirmation.is_none() || matches!(change, ConfigurationChange::Remove { .. });
        let change = Change { requester, index, removes_this, must_settle, confirmation };
        self.configuring.push(Configuring::Change(change));
        Ok(())
    }

    fn is_removed_by(&self, change: &ConfigurationChange) -> bool {
        matches!(change, ConfigurationChange::Remove { node } if *node == self.formation.identity().node)
    }

    /// Appends the changed configuration. Returns the index of its entry. If the log has this configuration
    /// already, nothing is appended, and the result may include a ticket to confirm that this node still
    /// leads.
    fn begin_to_configure(
        &mut self,
        now: Time,
        change: &ConfigurationChange,
    ) -> Result<(Index, Option<ReadTicket>), Refusal> {
        let Some(replica) = &self.replica else { return Err(self.not_formed()) };
        if !replica.is_leader() {
            return Err(Refusal::NotLeader { leader: self.leader_hint() });
        }
        if let Some(obstacle) = self.obstacle_to_admission() {
            return Err(obstacle.into());
        }
        let current = self.configuration_at(replica, Index::MAX)?;
        let changed = self.changed(replica, &current, change)?;
        if changed == current {
            let is_removed = self.is_removed_by(change);
            let Some(replica) = &mut self.replica else { return Err(self.not_formed()) };
            // The log already has this configuration, perhaps because the client has repeated its request.
            // The client waits until that change is complete, and until other replicas confirm that this node
            // still leads. A change that removes this node needs no confirmation, because it is complete only
            // when this node no longer leads.
            let confirmation = (!is_removed).then(|| replica.confirm_leadership(now));
            return Ok((replica.members().configured_at(), confirmation));
        }
        let nameless = changed.members().iter().find(|member| member.address.is_empty());
        if let Some(member) = nameless.filter(|_| changed.members().len() > 1) {
            return Err(Refusal::BadRequest(format!(
                "the leader does not know the address of node {}: start the leader with --replica \
                 {0}=HOST:PORT, where the others can connect to that node",
                member.node
            )));
        }
        // Each connected node gets the entry, also one that the entry removes.
        if let Some(node) = self.older_than(CONFIGURATION_VERSION).next() {
            return Err(Refusal::NotReady(format!(
                "node {node} runs an older release, which does not know changes of the members and the quorum: \
                 upgrade it first, or stop it if you remove it"
            )));
        }
        let Some(replica) = &mut self.replica else { return Err(self.not_formed()) };
        replica.configure(now, &changed).map(|index| (index, None)).map_err(|error| match error {
            ConfigureError::NotLeader => Refusal::NotLeader { leader: self.leader_hint() },
            ConfigureError::Fixed | ConfigureError::Leads(_) => Refusal::BadRequest(error.to_string()),
            ConfigureError::NotCaughtUp(_) | ConfigureError::Busy | ConfigureError::NoQuorum { .. } => {
                Refusal::NotReady(error.to_string())
            }
        })
    }

    /// The configuration after a change.
    fn changed(
        &self,
        replica: &Replica,
        current: &Configuration,
        change: &ConfigurationChange,
    ) -> Result<Configuration, Refusal> {
        let mut members = current.members().to_vec();
        let unknown = |node: NodeId| {
            let known: Vec<_> = current.nodes().iter().map(|node| node.to_string()).collect();
            Refusal::BadRequest(format!("node {node} is not a member: the members are {}", known.join(", ")))
        };
        match change {
            ConfigurationChange::SetAddress { node, address } => {
                match members.iter_mut().find(|member| member.node == *node) {
                    Some(member) => member.address.clone_from(address),
                    None => members.push(ConfiguredMember {
                        node: *node,
                        role: MemberRole::Learner,
                        address: address.clone(),
                    }),
                }
            }
            ConfigurationChange::Promote { node } => {
                let member = members.iter_mut().find(|member| member.node == *node);
                let member = member.ok_or_else(|| unknown(*node))?;
                if !member.is_voter() {
                    let progress = replica.follower(*node).filter(|progress| progress.connected);
                    let linked = progress.and_then(|progress| progress.incarnation);
                    let linked = linked
                        .ok_or_else(|| Refusal::NotReady(ConfigureError::NotCaughtUp(*node).to_string()))?;
                    member.role = MemberRole::Voter(linked);
                }
            }
            ConfigurationChange::Remove { node } => members.retain(|member| member.node != *node),
            ConfigurationChange::SetQuorum(quorum) => {
                return Configuration::new(*quorum, members).map_err(not_possible);
            }
        }
        current.clone_with(members).map_err(not_possible)
    }

    /// Answers the clients whose change of the members or the quorum is complete. If this node no longer
    /// leads, it answers that the result is unknown, because the next leader may complete the change.
    pub(super) fn answer_configuring(&mut self, now: Time, effects: &mut impl Effects) {
        if self.configuring.is_empty() {
            return;
        }
        self.end_trials(now, effects);
        let Some(replica) = &self.replica else { return };
        let is_settled = replica.members().is_settled(replica.commit());
        let (leads, is_stopping) = (replica.is_leader(), self.is_stopping);
        let holders = |index| replica.holders(index).len() as u8;
        let committed = self.members().ok().filter(|members| members.settled);
        let mut configuring = std::mem::take(&mut self.configuring);
        configuring.retain(|waiting| {
            let Configuring::Change(change) = waiting else { return true };
            let Change { requester, index, removes_this, must_settle, confirmation } = change;
            let confirmed = confirmation.map_or(ReadState::Ready, |ticket| replica.read_state(&ticket));
            let leads = leads && confirmed != ReadState::Lost;
            let is_done = confirmed == ReadState::Ready && (is_settled || !must_settle);
            let outcome = match committed.as_ref().filter(|_| is_done) {
                // If the present configuration has a lower index than the client's entry, that entry was
                // truncated. The client's change was then not made.
                Some(members) if members.index >= *index && !(*removes_this && leads) => {
                    Outcome::Members(Box::new(members.clone()))
                }
                _ if leads && !is_stopping && !requester.is_overdue(now) => return true,
                _ => Outcome::Unknown { index: *index, copies: holders(*index) },
            };
            requester.tell(outcome, effects);
            false
        });
        self.configuring = configuring;
    }

    /// Connects this node to the members that the log names, and to those that are being removed.
    pub(super) fn members_changed(&mut self, effects: &mut impl Effects) {
        self.take_members();
        self.connect(effects);
    }

    /// Takes the members and their addresses from the log. Addresses that are not in the log come from the
    /// settings.
    pub(super) fn take_members(&mut self) {
        let Some(replica) = &self.replica else { return };
        let (mut nodes, members): (NodeSet, _) = (replica.nodes(), replica.members());
        // If this node still lacks entries, the leader may be missing from the members in its log.
        replica.leader().into_iter().for_each(|leader| nodes.insert(leader));
        let indexes = members.former_at(replica.commit()).chain([Index::MAX]);
        let configurations: Vec<_> = indexes.filter_map(|index| members.configuration_at(index)).collect();
        let configured = configurations.iter().flat_map(|configuration| configuration.members());
        let named = configured.filter(|member| !member.address.is_empty());
        let known = std::mem::replace(&mut self.member_addresses, self.settings.replica_addresses.clone());
        let of_leader = replica.leader().and_then(|leader| Some((leader, known.get(&leader)?.clone())));
        self.member_addresses.extend(of_leader);
        self.member_addresses.extend(named.map(|member| (member.node, member.address.clone())));
        self.member_addresses.retain(|node, _| nodes.contains(*node));
        self.formation.set_nodes(nodes);
    }
}

fn not_possible(error: ConfigurationError) -> Refusal {
    Refusal::BadRequest(error.to_string())
}
