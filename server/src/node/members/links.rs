//! What this node knows about its links to the other members.

use std::collections::BTreeMap;

use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::{Incarnation, Member, NodeId, NodeSet};

use crate::replica::{Replica, Time};
use crate::support::mutant::{Mutant, is_on};

/// When a member stops or starts, its two connections do not end or begin at the same moment. If its machine
/// is lost, they may end 20 s apart. So a link that has worked may work only one way for this long.
const ONE_WAY_PATIENCE: Time = Time::from_secs(30);

/// Within this time after its start, all members that run have tried to connect to a node.
const MET_WITHIN: Time = Time::from_secs(5);

/// How the last attempt to connect to a member has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LinkState {
    /// The member has answered at this `HOST:PORT`, with this data directory, and the connection is open.
    Up { address: String, incarnation: Incarnation },
    /// There is no connection to this `HOST:PORT`. `why` says the cause in words for an operator.
    Down {
        address: String,
        fault: LinkFault,
        why: String,
        /// The member's explanation, if it has refused this node because it belongs to another cluster now.
        split_brain: Option<String>,
    },
}

/// Why there is no connection to a member. A later variant says more than an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum LinkFault {
    /// The member's machine answers that no program listens at the address.
    NotListening,
    /// The member does not answer at its address. Another node or program may answer there.
    NotReached,
    /// One of the two nodes refuses the other, for example for its settings or its certificate.
    Refused,
    /// The member refuses this node because it was removed, or another data directory has replaced it.
    NotMember,
}

/// Both connections between this node and each other replica.
#[derive(Debug, Default)]
pub(crate) struct Links {
    /// The replicas to which this node has a connection for sending.
    pub(crate) connected: BTreeMap<NodeId, Incarnation>,
    /// The replicas that have a connection for sending to this node.
    pub(crate) accepted: BTreeMap<NodeId, Incarnation>,
    /// How this node's last attempt to connect to each member has ended. Nothing during the first one.
    pub(crate) attempts: BTreeMap<NodeId, LinkState>,
    /// For each member: the last time at which its link worked both ways, or neither way.
    symmetric_at: BTreeMap<NodeId, Time>,
}

impl Links {
    /// Whether a replica with the member's node number, but with another data directory, is connected.
    pub(super) fn has_rival(&self, member: Member) -> bool {
        let mut linked =
            [&self.connected, &self.accepted].into_iter().filter_map(|links| links.get(&member.node));
        linked.any(|incarnation| *incarnation != member.incarnation)
    }

    /// The nodes to which this node must connect again. For each of these node numbers, two replicas with
    /// different data directories exist. The one that is the voting member has connected to this node, but
    /// this node's outgoing connection leads to the other one. This happens if the voting member was admitted
    /// after both connections were made.
    pub(crate) fn misled(&self, replica: &Replica) -> Vec<NodeId> {
        let is_misled = |member: &Member| {
            replica.members().has(*member) && replica.is_linked_to_other_incarnation(*member)
        };
        members(&self.accepted).filter(is_misled).map(|member| member.node).collect()
    }

    /// The replicas to which this node can send.
    pub(crate) fn outgoing(&self) -> impl Iterator<Item = Member> {
        members(&self.connected)
    }

    /// Called at each heartbeat interval, to follow the links to the `others`.
    pub(crate) fn watch(&mut self, now: Time, others: NodeSet) {
        for node in others.iter() {
            if self.open_directions(node) == 2 || self.open_directions(node) == 0 && now >= MET_WITHIN {
                self.symmetric_at.insert(node, now);
            }
        }
    }

    /// Those of the `others` that run, but whose links with this follower work only one way. Empty unless this
    /// node could not be elected in place of its leader without these links. So a member that is down, or one
    /// with broken links among many good ones, makes no other node unready, and the leader stays ready.
    pub(crate) fn needed(&self, now: Time, replica: &Replica, others: NodeSet) -> NodeSet {
        let voters = || others.iter().filter(|node| replica.members().incarnation(*node).is_some());
        let helpers =
            voters().filter(|node| Some(*node) != replica.leader() && self.open_directions(*node) == 2);
        if replica.is_leader() || 1 + helpers.count() >= replica.quorums().election_quorum().into() {
            return NodeSet::default();
        }
        let has_lasted = |node: &NodeId| {
            self.symmetric_at.get(node).is_none_or(|at| now.saturating_sub(*at) >= ONE_WAY_PATIENCE)
        };
        voters().filter(|node| self.open_directions(*node) == 1 && has_lasted(node)).collect()
    }

    /// How many of the two connections between this node and a member are open.
    fn open_directions(&self, node: NodeId) -> u8 {
        u8::from(self.reached(node).is_some()) + u8::from(self.accepted.contains_key(&node))
    }

    /// The data directory that has answered this node's last attempt to connect to a member.
    pub(crate) fn reached(&self, node: NodeId) -> Option<Member> {
        match self.attempts.get(&node)? {
            LinkState::Up { incarnation, .. } => Some(Member { node, incarnation: *incarnation }),
            LinkState::Down { .. } => None,
        }
    }

    /// Whether a member's process has ended: both connections have closed, and nothing listens at its address.
    /// Closed connections alone would not show that, as a link that breaks looks the same.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        let Some(LinkState::Down { fault, .. }) = self.attempts.get(&node) else { return false };
        (*fault == LinkFault::NotListening || is_on(Mutant::ClosedTakenForGone))
            && !self.accepted.contains_key(&node)
    }

    /// The words with which one of these members has refused this node as no member. Only the last attempt
    /// counts: at an earlier one, the member may have lacked the entry that added this node.
    pub(crate) fn disowned_by(&self, nodes: NodeSet) -> Option<&str> {
        nodes.iter().find_map(|node| match self.attempts.get(&node)? {
            LinkState::Down { fault: LinkFault::NotMember, why, .. } => Some(why.as_str()),
            _ => None,
        })
    }

    /// What is wrong with the link to a member; `None` if it works both ways.
    pub(crate) fn problem(&self, node: NodeId) -> Option<Problem> {
        let (kind, text) = match self.attempts.get(&node) {
            Some(LinkState::Up { incarnation, .. }) if self.accepted.get(&node) == Some(incarnation) => {
                return None;
            }
            Some(LinkState::Up { .. }) => (
                ProblemKind::NotHeard,
                format!("node {node} runs, but has not connected to this node: its log says why"),
            ),
            Some(LinkState::Down {
                fault: LinkFault::NotListening | LinkFault::NotReached,
                address,
                why,
                ..
            }) => (
                ProblemKind::NotReached,
                format!("this node cannot connect to node {node} ({address}): {why}"),
            ),
            Some(LinkState::Down { why, .. }) => {
                (ProblemKind::Refused, format!("this node and node {node} refuse each other: {why}"))
            }
            None => (ProblemKind::NotReached, format!("this node is still connecting to node {node}")),
        };
        Some(Problem::new(kind, [node], text))
    }

    /// Says that one of the `others` has taken over from this cluster.
    pub(crate) fn split_brain(&self, others: NodeSet) -> Option<Problem> {
        others.iter().find_map(|node| match self.attempts.get(&node)? {
            LinkState::Down { split_brain, .. } => {
                Some(Problem::new(ProblemKind::SplitBrain, [node], split_brain.as_deref()?))
            }
            LinkState::Up { .. } => None,
        })
    }

    /// Says that one of the `others` and this node refuse each other, and why; `None` if there is none.
    pub(super) fn refusal(&self, others: NodeSet) -> Option<String> {
        let mut problems = others.iter().filter_map(|node| self.problem(node));
        problems.find(|problem| problem.kind == ProblemKind::Refused).map(|problem| problem.text)
    }
}

fn members(links: &BTreeMap<NodeId, Incarnation>) -> impl Iterator<Item = Member> {
    links.iter().map(|(node, incarnation)| Member { node: *node, incarnation: *incarnation })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u8) -> NodeId {
        NodeId::try_from(id).unwrap()
    }

    fn up() -> LinkState {
        LinkState::Up { address: "b:1".into(), incarnation: Incarnation(22) }
    }

    fn down(fault: LinkFault) -> LinkState {
        LinkState::Down { address: "b:1".into(), fault, why: "the cause".into(), split_brain: None }
    }

    /// The links after an `attempt` to connect to node 2, and with the directory of node 2 that has connected.
    fn links(attempt: Option<LinkState>, accepted: Option<u64>) -> Links {
        Links {
            attempts: attempt.into_iter().map(|state| (node(2), state)).collect(),
            accepted: accepted.into_iter().map(|number| (node(2), Incarnation(number))).collect(),
            ..Links::default()
        }
    }

    #[test]
    fn a_link_works_only_if_both_connections_lead_to_the_same_data_directory() {
        use ProblemKind::{NotHeard, NotReached, Refused};
        for (attempt, accepted, kind) in [
            (Some(up()), Some(22), None),
            (Some(up()), Some(99), Some(NotHeard)),
            (Some(up()), None, Some(NotHeard)),
            (None, Some(22), Some(NotReached)),
            (Some(down(LinkFault::NotListening)), None, Some(NotReached)),
            (Some(down(LinkFault::NotReached)), Some(22), Some(NotReached)),
            (Some(down(LinkFault::Refused)), None, Some(Refused)),
            (Some(down(LinkFault::NotMember)), None, Some(Refused)),
        ] {
            let links = links(attempt, accepted);
            assert_eq!(links.problem(node(2)).map(|problem| problem.kind), kind, "{links:?}");
            let refusal = links.refusal([node(2)].into_iter().collect());
            assert_eq!(refusal.is_some_and(|text| text.ends_with("the cause")), kind == Some(Refused));
        }
    }

    #[test]
    fn a_member_is_gone_only_if_nothing_listens_and_its_own_connection_has_closed() {
        let is_gone = |attempt, accepted| links(attempt, accepted).is_gone(node(2));
        assert!(is_gone(Some(down(LinkFault::NotListening)), None));
        assert!(!is_gone(Some(down(LinkFault::NotListening)), Some(22)));
        for attempt in [None, Some(up()), Some(down(LinkFault::NotReached)), Some(down(LinkFault::Refused))] {
            assert!(!is_gone(attempt, None));
        }
    }

    #[test]
    fn a_link_counts_as_closed_both_ways_only_once_the_member_had_time_to_connect() {
        let is_symmetric = |attempt, accepted, now| {
            let mut links = links(attempt, accepted);
            links.watch(now, [node(2)].into_iter().collect());
            links.symmetric_at.get(&node(2)) == Some(&now)
        };
        assert!(is_symmetric(Some(up()), Some(22), Time::ZERO));
        assert!(!is_symmetric(None, None, MET_WITHIN / 2));
        assert!(is_symmetric(None, None, MET_WITHIN));
        assert!(!is_symmetric(Some(up()), None, MET_WITHIN));
        assert!(!is_symmetric(None, Some(22), MET_WITHIN));
    }

    #[test]
    fn another_data_directory_at_either_connection_is_a_rival() {
        let member = |number| Member { node: node(2), incarnation: Incarnation(number) };
        let mut links = links(None, None);
        assert!(!links.has_rival(member(22)));
        links.connected.insert(node(2), Incarnation(22));
        assert_eq!([22, 99].map(|number| links.has_rival(member(number))), [false, true]);
        assert_eq!(Vec::from_iter(links.outgoing()), [member(22)]);
        links.accepted.insert(node(2), Incarnation(99));
        assert!(links.has_rival(member(22)));
    }

    #[test]
    fn only_the_given_members_can_disown_this_node_or_report_a_split_brain() {
        let [second, third] = [2, 3].map(|id| NodeSet::from_iter([node(id)]));
        let refused = links(Some(down(LinkFault::Refused)), None);
        assert!(refused.disowned_by(second).is_none() && refused.split_brain(second).is_none());
        let state = LinkState::Down {
            address: "b:1".into(),
            fault: LinkFault::NotMember,
            why: "removed".into(),
            split_brain: Some("taken over".into()),
        };
        let links = links(Some(state), None);
        assert_eq!([second, third].map(|nodes| links.disowned_by(nodes)), [Some("removed"), None]);
        assert_eq!(links.split_brain(second).unwrap().text, "taken over");
        assert!(links.split_brain(third).is_none());
    }
}
