//! The members of the cluster at each index of the log, as the committed entries give them (R26, R27).
//!
//! An entry that changes them is committed when a read quorum of the old voting members and a write quorum of
//! the new ones hold it. A node that has this entry may not know that it is committed, and then counts both
//! groups. Only a second entry ends this. Until that one is committed, the cluster needs the quorums of both.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_protocol::{
    Configuration, ConfigurationChange, ConfiguredMember, Incarnation, Index, Member, MemberRole, NodeId,
    NodeSet, Quorums,
};

use super::host_of;
use crate::sim::node::node_id;
use crate::sim::world::machine::{Listed, founder};
use crate::sim::world::network::Host;

/// The members of the cluster at one index of the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct MemberSet {
    /// The voting members, with the incarnations of their disks.
    voters: BTreeMap<NodeId, Incarnation>,
    learners: NodeSet,
    quorums: Quorums,
}

impl MemberSet {
    /// The replicas that form the cluster.
    fn founding(quorums: Quorums) -> Self {
        let voters = (0..usize::from(quorums.replicas())).map(|host| (id(host), founder(host))).collect();
        Self { voters, learners: NodeSet::default(), quorums }
    }

    /// The members while no log entry has set a configuration. Some of them may have a new disk.
    pub(super) fn formed(voters: Vec<Member>, quorums: Quorums) -> Self {
        let voters = voters.into_iter().map(|member| (member.node, member.incarnation)).collect();
        Self { voters, learners: NodeSet::default(), quorums }
    }

    pub(super) fn of(configuration: &Configuration) -> Self {
        let voters: BTreeMap<_, _> = configuration.voters().collect();
        let learners = configuration.nodes().iter().filter(|node| !voters.contains_key(node)).collect();
        Self { voters, learners, quorums: configuration.quorums() }
    }

    /// The members after a change that a client asks for; none if the change is impossible. `disk` gives the
    /// present incarnation of a node.
    pub(super) fn after(
        &self,
        change: &ConfigurationChange,
        disk: impl Fn(NodeId) -> Incarnation,
    ) -> Option<Self> {
        let Self { mut voters, mut learners, quorums } = self.clone();
        match change {
            ConfigurationChange::SetAddress { node, .. } if voters.contains_key(node) => {}
            ConfigurationChange::SetAddress { node, .. } => learners.insert(*node),
            ConfigurationChange::Promote { node } | ConfigurationChange::PromoteWithQuorum { node, .. } => {
                learners.remove(*node);
                voters.entry(*node).or_insert_with(|| disk(*node));
            }
            ConfigurationChange::Remove { node } | ConfigurationChange::RemoveWithQuorum { node, .. } => {
                learners.remove(*node);
                voters.remove(node);
            }
            ConfigurationChange::SetQuorum(_) => {}
        }
        let replicas = voters.len() as u8;
        let quorum = change.named_quorum().unwrap_or_else(|| quorums.quorum_for(replicas));
        let quorums = Quorums::new(replicas, quorum).ok()?;
        Some(Self { voters, learners, quorums })
    }

    /// The number of voting members (m), and how many of them must hold a write (n).
    pub(super) fn quorums(&self) -> Quorums {
        self.quorums
    }

    /// The incarnation with which a node votes; none if the node does not vote.
    pub(super) fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.voters.get(&node).copied()
    }

    pub(super) fn has(&self, member: Member) -> bool {
        self.incarnation(member.node) == Some(member.incarnation)
    }

    /// Whether another disk of the member's node votes.
    fn has_another(&self, member: Member) -> bool {
        self.incarnation(member.node).is_some_and(|incarnation| incarnation != member.incarnation)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = Member> {
        self.voters.iter().map(|(node, incarnation)| Member { node: *node, incarnation: *incarnation })
    }

    /// The hosts of the voting members, in ascending order.
    pub(super) fn hosts(&self) -> impl Iterator<Item = Host> {
        self.voters.keys().map(|node| host_of(*node))
    }

    /// The settings that describe these members.
    pub(super) fn listed(&self) -> Listed {
        Listed { nodes: self.voters.keys().copied().collect(), quorums: self.quorums }
    }

    /// How many of these nodes are voting members.
    pub(super) fn among(&self, nodes: NodeSet) -> usize {
        self.voters.keys().filter(|node| nodes.contains(**node)).count()
    }

    /// Whether a node is a voting member.
    pub(super) fn votes(&self, host: Host) -> bool {
        self.voters.contains_key(&id(host))
    }

    /// Whether a node is a member. Learners are members, too.
    pub(super) fn has_host(&self, host: Host) -> bool {
        self.votes(host) || self.learners.contains(id(host))
    }
}

fn id(host: Host) -> NodeId {
    node_id(host as u8 + 1)
}

/// The members at each index of the log.
#[derive(Clone, Default)]
pub(super) struct Configurations {
    /// The members after each committed entry that has changed them. The first item has the founders, with
    /// index 0.
    committed: Vec<(Index, MemberSet)>,
    /// The committed entries that have set a configuration.
    configured: Vec<Index>,
    /// The committed `Settle` entries. Each of them records that the configuration before it is committed.
    settled: Vec<Index>,
    /// The configurations that leaders have appended, whether they were committed later or not.
    appended: Vec<(Index, MemberSet)>,
    /// The admissions that leaders have appended, whether they were committed later or not.
    admissions: BTreeSet<(Index, Member)>,
}

impl Configurations {
    pub(super) fn new(founding: Quorums) -> Self {
        Self { committed: vec![(0, MemberSet::founding(founding))], ..Self::default() }
    }

    /// Records a committed entry that admits a replaced disk.
    pub(super) fn admit(&mut self, index: Index, member: Member) {
        let mut roster = self.newest().clone();
        let before = roster.voters.insert(member.node, member.incarnation);
        assert!(before.is_some(), "entry {index} admits {member:?}, whose node is no voting member");
        self.committed.push((index, roster));
    }

    /// Records a committed entry that sets a configuration. A configuration never gives a node another
    /// incarnation. The last change need not have settled, because a failure may have made that impossible.
    pub(super) fn configure(&mut self, index: Index, configuration: &Configuration) {
        let (before, after) = (self.newest(), MemberSet::of(configuration));
        let is_same = |member: Member| !before.has_another(member);
        assert!(after.voters().all(is_same), "entry {index} replaces a disk: {after:?} after {before:?}");
        self.committed.push((index, after));
        self.configured.push(index);
    }

    /// Records a committed `Settle` entry, which says that the last configuration is committed.
    pub(super) fn settle(&mut self, index: Index) {
        self.settled.push(index);
    }

    /// Records a configuration that a node has added to its log.
    pub(super) fn append(&mut self, index: Index, configuration: &Configuration) {
        let appended = (index, MemberSet::of(configuration));
        if !self.appended.contains(&appended) {
            self.appended.push(appended);
        }
    }

    /// The indexes of the configurations that leaders have appended, in the order in which they did.
    pub(super) fn appended_at(&self) -> impl Iterator<Item = Index> {
        self.appended.iter().map(|(index, _)| *index)
    }

    /// Records an admission that a node has added to its log.
    pub(super) fn append_admission(&mut self, index: Index, member: Member) {
        self.admissions.insert((index, member));
    }

    /// Whether an entry after the committed entry `last` may admit another disk of the member's node.
    pub(super) fn may_replace(&self, member: Member, last: Index) -> bool {
        let mut open = self.admissions.iter().filter(|(index, _)| *index > last);
        open.any(|(_, other)| other.node == member.node && *other != member)
    }

    /// These configurations, and in addition the members after a later change. That change is committed, but
    /// no node has applied it yet.
    pub(super) fn with(&self, index: Index, members: MemberSet) -> Self {
        let mut with = self.clone();
        with.committed.push((index, members));
        with
    }

    /// The members after an entry.
    pub(super) fn at(&self, index: Index) -> &MemberSet {
        let known = self.committed.partition_point(|(since, _)| *since <= index);
        &self.committed[known - 1].1
    }

    pub(super) fn newest(&self) -> &MemberSet {
        self.at(Index::MAX)
    }

    /// The last committed entry that has changed the members; 0 if there is none.
    pub(super) fn last_change(&self) -> Index {
        self.committed.last().map_or(0, |(index, _)| *index)
    }

    /// The indexes of the committed entries that have changed the members. The first one is 0, for the
    /// founders.
    pub(super) fn changes(&self) -> impl DoubleEndedIterator<Item = Index> {
        self.committed.iter().map(|(index, _)| *index)
    }

    /// Whether a member with a damaged log learns of every committed entry when it asks the other members
    /// (R19). The entry `known` is the last change of the members that this node has ever had. The node does
    /// not know the members after later changes.
    ///
    /// The node asks m − n + 1 of the other members that it knows (m − 1 if n = 1). At least one of these has
    /// a committed entry if n − 1 of the known others have it, or n if the node itself is no member. After a
    /// change that the node has missed, an entry is on n of the new members. The node is not among these n,
    /// and possibly does not know some of them.
    pub(super) fn hears_of_all(&self, member: Member, known: Index) -> bool {
        let before = self.at(known);
        let needed = before.quorums().quorum().max(2) - u8::from(before.has(member));
        let copies = |after: &MemberSet| {
            let new = after.voters().filter(|voter| !before.has(*voter)).count();
            usize::from(after.quorums().quorum()).saturating_sub(new)
        };
        let mut missed = self.committed.iter().filter(|(index, _)| *index > known);
        missed.all(|(_, after)| copies(after) >= usize::from(needed))
    }

    /// The entry that has set the last configuration up to `index`; none if a `Settle` up to `index` records
    /// that this configuration is committed.
    fn unsettled_at(&self, index: Index) -> Option<Index> {
        let last = |of: &[Index]| of.iter().rev().find(|at| **at <= index).copied().unwrap_or(0);
        Some(last(&self.configured)).filter(|configured| *configured > last(&self.settled))
    }

    /// Whether only the newest members count for quorums.
    pub(super) fn is_settled(&self) -> bool {
        self.unsettled_at(Index::MAX).is_none()
    }

    /// Whether a committed entry after `index` records that the configuration at `index` is committed.
    pub(super) fn has_settled(&self, index: Index) -> bool {
        self.settled.iter().any(|settled| *settled > index)
    }

    /// The members that may count for the quorums of a node that knows the entries up to `commit` to be
    /// committed: those at `commit`, and those before each change that has not settled. Changes after
    /// `commit` are left out, although the node may have them in its log.
    fn known(&self, commit: Index) -> impl Iterator<Item = &MemberSet> {
        let settled = self.settled.iter().rev().find(|at| **at <= commit).copied().unwrap_or(0);
        let unsettled = self.configured.iter().filter(move |at| (settled + 1..=commit).contains(*at));
        let before = unsettled.map(|configured| self.at(configured - 1));
        std::iter::once(self.at(commit)).chain(before)
    }

    /// All members that may count for the quorums of any node after the committed entry `last`: the newest,
    /// those before a change that has not settled, and those of changes that may still be committed.
    pub(super) fn counting(&self, last: Index) -> Vec<&MemberSet> {
        let appended = self.appended.iter().filter(|(index, _)| *index > last).map(|(_, roster)| roster);
        self.known(last).chain(appended).collect()
    }

    /// The quorums of all configurations so far, also of those that were never committed.
    pub(super) fn quorums(&self) -> Vec<Quorums> {
        let mut all = Vec::new();
        for (_, MemberSet { quorums, .. }) in self.committed.iter().chain(&self.appended) {
            if !all.contains(quorums) {
                all.push(*quorums);
            }
        }
        all
    }

    /// The entry that made a node with this disk a voting member: 0 for an original member. None if there is
    /// no such entry yet, or if another disk has replaced this one since.
    pub(super) fn admitted_by(&self, member: Member) -> Option<Index> {
        let replaced = self.committed.iter().rposition(|(_, roster)| roster.has_another(member));
        let since = &self.committed[replaced.map_or(0, |at| at + 1)..];
        let (first, _) = since.first()?;
        let mut all = since.iter().chain(self.appended.iter().filter(|(index, _)| index > first));
        all.find(|(_, roster)| roster.has(member)).map(|(index, _)| *index)
    }

    /// Whether a committed entry after `index` has this disk as a voting member.
    pub(super) fn has_after(&self, index: Index, member: Member) -> bool {
        self.committed.iter().any(|(since, roster)| *since > index && roster.has(member))
    }

    /// Whether a node may give its vote, if it knows the entries up to `commit` to be committed. A disk must
    /// not vote in the place of another one of the same node (R26). A node that is no member may vote: a
    /// candidate counts its vote only if the candidate's log has made it a member.
    pub(super) fn may_vote(&self, member: Member, commit: Index) -> bool {
        self.known(commit).any(|roster| !roster.has_another(member))
    }

    /// Whether a node may become a candidate, if it knows the entries up to `commit` to be committed. A node
    /// that was removed must not campaign. A node that joins may campaign once its log has the entry that
    /// makes it a voting member.
    pub(super) fn may_campaign(&self, member: Member, commit: Index) -> bool {
        let joins = |(index, roster): &(Index, MemberSet)| *index > commit && roster.has(member);
        let is_new = self.at(commit).incarnation(member.node).is_none();
        self.known(commit).any(|roster| roster.has(member)) || is_new && self.appended.iter().any(joins)
    }
}

fn configuration(quorum: u8, voters: Range<Host>) -> Configuration {
    let voter = |host: Host| ConfiguredMember {
        node: id(host),
        role: MemberRole::Voter(founder(host)),
        address: String::new(),
    };
    Configuration::new(quorum, voters.map(voter).collect()).unwrap()
}

#[test]
fn a_damaged_node_hears_of_every_entry_unless_it_missed_a_much_lower_quorum() {
    let member = Member { node: id(4), incarnation: founder(4) };
    let hears_after = |quorum: u8, voters: Range<Host>| {
        let mut known = Configurations::new(Quorums::new(5, 5).unwrap());
        known.configure(7, &configuration(quorum, voters));
        known.hears_of_all(member, 0)
    };
    assert!(hears_after(4, 0..5), "the node asks one of four, and all of them have each entry");
    assert!(!hears_after(3, 0..5), "one of the four may lack an entry");
    assert!(!hears_after(4, 0..6), "one of the copies may be on the new node");
}

#[test]
fn the_members_before_a_change_count_until_it_has_settled() {
    let changed = configuration(2, 0..2);
    let mut known = Configurations::new(Quorums::new(3, 2).unwrap());
    let counting = |known: &Configurations, last: Index| -> Vec<Vec<Host>> {
        known.counting(last).iter().map(|members| members.hosts().collect()).collect()
    };
    known.append(5, &changed);
    assert_eq!(counting(&known, 4), [vec![0, 1, 2], vec![0, 1]], "it may be committed");
    assert_eq!(counting(&known, 5), [vec![0, 1, 2]], "another entry is committed in its place");
    known.configure(5, &changed);
    assert_eq!(
        counting(&known, 5),
        [vec![0, 1], vec![0, 1, 2]],
        "some nodes may not know that it is committed"
    );
    known.settle(6);
    assert_eq!(counting(&known, 6), [vec![0, 1]]);
}
