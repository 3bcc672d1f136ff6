//! The leader of a fake cluster whose members and quorum can be changed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use quorate_protocol::handshake::ReplicaIdentity;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{FollowerStatus, Outcome, Refusal, Role, Status};
use quorate_protocol::{
    Configuration, ConfigurationChange, ConfiguredMember, Durability, Incarnation, Leadership, MemberRole,
    Members, NodeId, Quorums, parse,
};

use super::{Peer, extension_id, listen, node, not_leader, status, unsupported, written};

/// What the leader knows.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) leader: NodeId,
    pub(crate) configuration: Configuration,
    /// The nodes that run, with the incarnation of their data directories, and how many entries they lack.
    pub(crate) running: BTreeMap<NodeId, (Incarnation, u64)>,
    /// The changes, admissions and leadership transfers that were made, in order.
    pub(crate) made: Vec<String>,
    /// How many further requests for a change are answered with an unknown outcome, although the change is
    /// made.
    pub(crate) unknown: u32,
    /// Whether the node that answers no longer leads, and does not know who does. It was removed or cut off,
    /// and knows only the members of that time.
    pub(crate) is_cut_off: bool,
    /// Whether the leader hangs from the next change on, and answers nothing more.
    pub(crate) hangs_at_change: bool,
    /// Whether the leader acts as 0.1.7 does, which keeps n when the members change.
    pub(crate) keeps_quorum: bool,
    /// Further changes are refused once `made` is this long.
    pub(crate) changes_max: usize,
}

/// A cluster and the address of its leader.
pub(crate) struct Served {
    pub(crate) address: String,
    cluster: Arc<Mutex<Cluster>>,
}

impl Served {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap()
    }

    /// Starts a node with this data directory, in which this number of entries is missing.
    pub(crate) fn run(&self, id: u8, incarnation: u64, lacks: u64) {
        self.lock().running.insert(node(id), (Incarnation(incarnation), lacks));
    }
}

/// Returns the address at which other nodes connect to a node.
pub(crate) fn address(id: u8) -> String {
    format!("127.0.0.1:750{id}")
}

/// Starts a cluster whose nodes have the numbers from 1 to `voters`. Node 1 leads, and all nodes run.
pub(crate) fn cluster(voters: u8, quorum: u8) -> Served {
    let voter = |id| ConfiguredMember {
        node: node(id),
        role: MemberRole::Voter(Incarnation(id.into())),
        address: address(id),
    };
    let cluster = Arc::new(Mutex::new(Cluster {
        leader: node(1),
        configuration: Configuration::new(quorum, (1..=voters).map(voter).collect()).unwrap(),
        running: (1..=voters).map(|id| (node(id), (Incarnation(id.into()), 0))).collect(),
        made: Vec::new(),
        unknown: 0,
        is_cut_off: false,
        hangs_at_change: false,
        keeps_quorum: false,
        changes_max: usize::MAX,
    }));
    let served = cluster.clone();
    let address = listen(move |stream| {
        let cluster = served.clone();
        thread::spawn(move || {
            let Some(mut peer) = Peer::accept(stream, None, 1024) else { return };
            while let Some(body) = peer.frame() {
                let Ok(request) = parse::<Request<'_>>(&body) else {
                    peer.answer(extension_id(&body), unsupported());
                    continue;
                };
                let mut leader = cluster.lock().unwrap();
                let outcome = leader.carry_out(&request.operation);
                let hangs = leader.hangs_at_change && !leader.made.is_empty();
                drop(leader);
                if !hangs {
                    peer.answer(request.id, outcome);
                }
            }
        });
    });
    Served { address, cluster }
}

impl Cluster {
    fn carry_out(&mut self, operation: &Operation<'_>) -> Outcome<'static> {
        match operation {
            Operation::Ping => Outcome::Pong,
            Operation::Members => self.members(),
            Operation::Status { .. } => self.status(),
            _ if self.is_cut_off => not_leader(None),
            Operation::Configure(
                ConfigurationChange::PromoteWithQuorum { .. } | ConfigurationChange::RemoveWithQuorum { .. },
            ) if self.keeps_quorum => unsupported(),
            Operation::Configure(_) if self.made.len() >= self.changes_max => {
                Outcome::Refused(Refusal::BadRequest("the test interrupts the command".into()))
            }
            Operation::Configure(change) => match self.configure(change) {
                Ok(()) if self.unknown > 0 => {
                    self.unknown -= 1;
                    Outcome::Unknown { index: 7, copies: 1 }
                }
                Ok(()) => self.members(),
                Err(refusal) => Outcome::Refused(refusal),
            },
            Operation::HandOver { .. } => {
                let successor = self.configuration.voters().find(|(node, _)| *node != self.leader);
                self.leader = successor.expect("there is another voting member").0;
                self.made.push(format!("node {} leads", self.leader));
                Outcome::HandedOver { term: 4 }
            }
            Operation::Admit { node } => {
                self.made.push(format!("admit {node}"));
                let role = MemberRole::Voter(self.running[node].0);
                self.change(*node, |member| member.role = role);
                written(7)
            }
            other => panic!("{other:?} is not expected"),
        }
    }

    fn configure(&mut self, change: &ConfigurationChange) -> Result<(), Refusal> {
        let mut members = self.configuration.members().to_vec();
        match change {
            ConfigurationChange::SetAddress { node, address } => {
                self.made.push(format!("{node} at {address}"));
                let role = self.configuration.member(*node).map_or(MemberRole::Learner, |member| member.role);
                members.retain(|member| member.node != *node);
                members.push(ConfiguredMember { node: *node, role, address: address.clone() });
            }
            ConfigurationChange::Promote { node } | ConfigurationChange::PromoteWithQuorum { node, .. } => {
                self.made.push(format!("promote {node}"));
                let Some((incarnation, 0)) = self.running.get(node) else {
                    return Err(Refusal::NotReady("it has not caught up".into()));
                };
                let member = members.iter_mut().find(|member| member.node == *node);
                member.expect("it is a member").role = MemberRole::Voter(*incarnation);
            }
            ConfigurationChange::Remove { node } | ConfigurationChange::RemoveWithQuorum { node, .. } => {
                self.made.push(format!("remove {node}"));
                if *node == self.leader {
                    return Err(Refusal::BadRequest(format!("node {node} leads")));
                }
                members.retain(|member| member.node != *node);
            }
            ConfigurationChange::SetQuorum(quorum) => self.made.push(format!("quorum {quorum}")),
        }
        let kept = self.keeps_quorum.then_some(self.configuration.quorums().quorum());
        let changed = self.configuration.changed_to(members, change.named_quorum().or(kept));
        self.configuration = changed.map_err(|error| Refusal::BadRequest(error.to_string()))?;
        Ok(())
    }

    fn change(&mut self, node: NodeId, change: impl Fn(&mut ConfiguredMember)) {
        let mut members = self.configuration.members().to_vec();
        members.iter_mut().filter(|member| member.node == node).for_each(change);
        self.configuration = self.configuration.clone_with(members).unwrap();
    }

    fn members(&self) -> Outcome<'static> {
        members(self.configuration.clone())
    }

    /// Returns the status of the node that answers. The first status after a change still shows which entries
    /// the nodes lack. After that, all running nodes have caught up.
    fn status(&mut self) -> Outcome<'static> {
        let Outcome::Status(base) = status() else { unreachable!("it is a status") };
        let leader = self.leader;
        let example = base.followers[0];
        let is_changed = !self.made.is_empty();
        let role = if self.is_cut_off { Role::Follower } else { Role::Leader };
        let others = self.configuration.members().iter().filter(|member| member.node != leader);
        let followers = others.map(|member| {
            let running = self.running.get_mut(&member.node);
            let lacks = running.as_ref().map_or(120, |(_, lacks)| *lacks);
            let voting = match (&running, member.role) {
                (Some((incarnation, _)), MemberRole::Voter(admitted)) => *incarnation == admitted,
                (None, role) => matches!(role, MemberRole::Voter(_)),
                (Some(_), MemberRole::Learner) => false,
            };
            let reachable = running.is_some() && lacks == 0;
            if let Some((_, lacks)) = running.filter(|_| is_changed) {
                *lacks = 0;
            }
            let (node, durable) = (member.node, 1000 - lacks);
            FollowerStatus { node, voting, reachable, durable, entries_behind: lacks, ..example }
        });
        let followers = followers.collect();
        let quorums = self.configuration.quorums();
        Outcome::Status(Box::new(Status { node: leader, role, leader: None, quorums, followers, ..*base }))
    }
}

/// The answer of a node that knows this configuration.
pub(crate) fn members(configuration: Configuration) -> Outcome<'static> {
    Outcome::Members(Box::new(Members {
        index: 7,
        settled: true,
        configuration,
        identity: ReplicaIdentity {
            node: node(1),
            incarnation: Incarnation(1),
            quorums: Quorums::new(1, 1).unwrap(),
            leadership: Leadership::Elected,
            durability: Durability::Fsync,
            lease_ms: 0,
            origin: None,
            stored: None,
            founders: Vec::new(),
            formed: true,
            advertise: "127.0.0.1:7401".into(),
        },
    }))
}
