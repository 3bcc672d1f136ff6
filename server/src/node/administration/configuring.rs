//! Requests that change the members or the quorum (R27).
//!
//! A client names one change, and the leader makes a whole configuration of it, in which a quorum that was a
//! majority is still one (R29). The client gets its answer when the change has settled, which means that only
//! the new configuration counts. Removed nodes can then be stopped, because the other members can elect a
//! leader without them. If the leader itself was removed, the answer also waits until another node leads.
//! Until then, the cluster still needs the removed leader, because too few of the other members may be
//! running to elect a new one.
//!
//! A request that changes nothing and removes no node only waits until the configuration is committed. At
//! n = m, a change cannot settle while a node is dead, and such a request is a step of replacing that node.
//!
//! `replica/configure.rs` decides whether a change may begin, `replica/membership.rs` knows the members at each
//! index, and `replica/voting.rs` counts among them. `event_loop/links.rs` connects to them, `server/joining.rs`
//! starts a new node, and `node/members/removal.rs` notices that this one was removed.

use quorate_protocol::response::{Outcome, Refusal};
use quorate_protocol::{
    Configuration, ConfigurationChange, ConfigurationError, ConfiguredMember, Index, MemberRole, Members,
    NodeId,
};

use super::addresses::Trial;
use super::check_room_for_change;
use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::operation::Operation;
use crate::node::requester::Requester;
use crate::replica::{ConfigureError, ReadState, ReadTicket, Replica};

/// The changes of the members or the quorum whose clients wait for the answer.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(super) trials: Vec<Trial>,
    begun: Vec<BegunChange>,
}

/// A change that is in the log, but may not be complete yet: quorums are then still counted among the earlier
/// members, too.
#[derive(Debug)]
struct BegunChange {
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

impl Changes {
    /// Begins a change of the configuration, or refuses it.
    pub(crate) fn configure(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        change: &ConfigurationChange,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        match self.begin_trial(context, requester, change, effects)? {
            true => Ok(()),
            false => self.begin(context, requester, change),
        }
    }

    /// Makes a change, and lets its client wait until it is complete.
    pub(super) fn begin(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        change: &ConfigurationChange,
    ) -> Result<(), Refusal> {
        let (index, confirmation) = begin_to_configure(context, change)?;
        context.base.access.audit_change(requester.client, &Operation::Configure(change.clone()));
        let removes_this = removes_this(context, change);
        let must_settle = confirmation.is_none() || change.removed_node().is_some();
        self.begun.push(BegunChange { requester, index, removes_this, must_settle, confirmation });
        Ok(())
    }

    /// Answers the clients whose change of the members or the quorum is complete. If this node no longer
    /// leads, it answers that the result is unknown, because the next leader may complete the change.
    pub(crate) fn answer_due(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        if self.is_empty() {
            return;
        }
        self.end_trials(context, effects);
        let replica = &*context.replica;
        let is_settled = replica.members().is_settled(replica.commit());
        let committed = members(context).ok().filter(|members| members.settled);
        self.begun.retain(|BegunChange { requester, index, removes_this, must_settle, confirmation }| {
            let confirmed = confirmation.map_or(ReadState::Ready, |ticket| replica.read_state(&ticket));
            let leads = replica.is_leader() && confirmed != ReadState::Lost;
            let is_done = confirmed == ReadState::Ready && (is_settled || !must_settle);
            let outcome = match committed.as_ref().filter(|_| is_done) {
                // If the present configuration has a lower index than the client's entry, that entry was
                // truncated. The client's change was then not made.
                Some(members) if members.index >= *index && !(*removes_this && leads) => {
                    Outcome::Members(Box::new(members.clone()))
                }
                _ if leads && !context.base.is_stopping && !requester.is_overdue(context.now) => return true,
                _ => Outcome::Unknown { index: *index, copies: replica.holders(*index).len() as u8 },
            };
            requester.tell(outcome, effects);
            false
        });
    }

    /// Drops the changes of a client that has disconnected. Its address trials continue, as they may have to
    /// reconnect to the old address.
    pub(crate) fn forget(&mut self, client: ClientId) {
        self.begun.retain(|change| change.requester.client != client);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.trials.is_empty() && self.begun.is_empty()
    }
}

/// The members of the cluster, as this node knows them.
pub(crate) fn members(context: &Context<'_>) -> Result<Members, Refusal> {
    let replica = &*context.replica;
    let settled = replica.members().is_configuration_committed(replica.commit());
    // `settled` says that the last configuration cannot be undone any more. A node that joins the cluster
    // then relies on the members in this answer. But the log may still have an uncommitted admission: an
    // entry that gives a member's vote to a new data directory. The answer must leave that entry out. The
    // next leader may truncate it, and the joining node would then count the votes of the wrong replica
    // (R26).
    let last =
        if settled { replica.members().changes_committed_through(replica.commit()) } else { Index::MAX };
    Ok(Members {
        index: replica.members().configured_at(),
        settled,
        configuration: configuration_at(context, last)?,
        identity: context.base.introduction(),
    })
}

/// The configuration at `index` of the log. Before the first change, it is made of the replicas that
/// formed the cluster and the addresses in this node's settings.
pub(super) fn configuration_at(context: &Context<'_>, index: Index) -> Result<Configuration, Refusal> {
    let replica = &*context.replica;
    if let Some(configuration) = replica.members().configuration_at(index) {
        return Ok(configuration);
    }
    let member = |member: quorate_protocol::Member| ConfiguredMember {
        node: member.node,
        role: MemberRole::Voter(member.incarnation),
        address: context.base.members.addresses.get(&member.node).cloned().unwrap_or_default(),
    };
    let members = replica.members().at(index).into_iter().map(member).collect();
    Configuration::new(replica.quorums().quorum(), members).map_err(not_possible)
}

/// Appends the changed configuration. Returns the index of its entry. If the log has this configuration
/// already, nothing is appended, and the result may include a ticket to confirm that this node still
/// leads.
fn begin_to_configure(
    context: &mut Context<'_>,
    change: &ConfigurationChange,
) -> Result<(Index, Option<ReadTicket>), Refusal> {
    if !context.replica.is_leader() {
        return Err(ask_the_leader(context));
    }
    check_room_for_change(context)?;
    let current = configuration_at(context, Index::MAX)?;
    let changed = changed_configuration(context.replica, &current, change)?;
    if changed == current {
        // The log already has this configuration, perhaps because the client has repeated its request.
        // The client waits until that change is complete, and until other replicas confirm that this node
        // still leads. A change that removes this node needs no confirmation, because it is complete only
        // when this node no longer leads.
        let confirmation =
            (!removes_this(context, change)).then(|| context.replica.confirm_leadership(context.now));
        return Ok((context.replica.members().configured_at(), confirmation));
    }
    let nameless = changed.members().iter().find(|member| member.address.is_empty());
    if let Some(member) = nameless.filter(|_| changed.members().len() > 1) {
        return Err(Refusal::BadRequest(format!(
            "the leader does not know the address of node {}: start the leader with --replica \
                 {0}=HOST:PORT, where the others can connect to that node",
            member.node
        )));
    }
    if changed.members().len() > current.members().len() && context.base.access.has_users() {
        context.base.access.check_protected(context.base.members.identity().node, changed.nodes())?;
    }
    context.replica.configure(context.now, &changed).map(|index| (index, None)).map_err(|error| match error {
        ConfigureError::NotLeader => ask_the_leader(context),
        ConfigureError::Fixed | ConfigureError::Leads(_) => Refusal::BadRequest(error.to_string()),
        ConfigureError::NotCaughtUp(_) | ConfigureError::Busy | ConfigureError::NoQuorum { .. } => {
            Refusal::NotReady(error.to_string())
        }
    })
}

/// The configuration after a change.
fn changed_configuration(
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
        ConfigurationChange::Promote { node } | ConfigurationChange::PromoteWithQuorum { node, .. } => {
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
        ConfigurationChange::Remove { node } | ConfigurationChange::RemoveWithQuorum { node, .. } => {
            members.retain(|member| member.node != *node);
        }
        ConfigurationChange::SetQuorum(_) => {}
    }
    current.changed_to(members, change.named_quorum()).map_err(not_possible)
}

fn removes_this(context: &Context<'_>, change: &ConfigurationChange) -> bool {
    change.removed_node() == Some(context.base.members.identity().node)
}

/// Only says who leads. [`Context::not_leader`] would also name causes that no election removes.
pub(super) fn ask_the_leader(context: &Context<'_>) -> Refusal {
    Refusal::NotLeader { leader: context.base.members.leader_hint(context.replica) }
}

fn not_possible(error: ConfigurationError) -> Refusal {
    Refusal::BadRequest(error.to_string())
}
