//! Faults that destroy data: logs that rot, and disks that are replaced by empty or earlier ones.
//!
//! This module limits the damage to what a cluster can survive, so that the guarantees that a run checks stay
//! true: no acknowledged write is lost, and a healed cluster continues to work. After such a fault, a node
//! counts as *harmed* until it is whole again: it votes and would do so after a restart, it considers its log
//! undamaged, and its disk holds everything that was committed by then.
//!
//! - Every committed entry is on n disks. With at most n − 1 harmed nodes, one intact disk still has it, and
//!   m − n + 1 whole nodes know what was committed (R19). With n = 1 and with a configured leader, a node
//!   refuses a damaged log, so no log rots there.
//! - Only one disk is replaced at a time, and never that of a configured leader, because an election needs e
//!   votes of the other nodes. No disk is replaced at n = 1 and in a cluster that elects with two nodes,
//!   because the others could not work without it.
//! - An earlier disk that comes back counts as a replacement, even if it is still the member. Its node is whole
//!   only when no admission of another of its disks can be committed any more.
//! - At most one harmed node may be *mute*. A mute node may not know the members, because the entry that
//!   admitted one of them may be in the log that it lacks. So it may be unable to vote, or to tell whose
//!   answers about missing entries count.
//! - A node that knows of an uncommitted change to a lower n repairs its log as if that n held, even if no log has the change.
//!   So a second node may be harmed only while fewer than that n are.
//! - One copy of the vote may rot at any time, because the other copy is whole.
//! - The members and n can change. While a change is under way, all this holds for the members before and
//!   after it. Meanwhile no disk is replaced, because an empty one could not help to commit the change, and
//!   would not be admitted before.
//!
//! # Omissions
//!
//! - A log only rots while its node is down, so the next start finds the damage. It does not rot under a
//!   running node.
//! - A node is not harmed while its newest [checkpoint](super::checkpoints) is rotten.
//! - In the newest segment single bits rot, but no whole sectors. A loss of whole sectors in the last batches
//!   may go unnoticed (see the ambiguous cases in `log`).

use std::path::{Path, PathBuf};

use quorate_protocol::{Incarnation, Index, Leadership, Term};

use super::configurations::MemberSet;
use super::counts::Happened;
use super::holdings::Mark;
use super::oracle::Oracle;
use super::{Cluster, Machine};
use crate::replica::{Membership, Replica};
use crate::sim::process::DATA;
use crate::sim::world::faults::some_kept;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{below, count};
use crate::storage::directory;
use crate::storage::disk::simulated::{Images, SimDisk};

const SECTOR_BYTES: usize = 512;

/// The data that a node has lost.
pub(super) struct Harm {
    /// The content of the node's earlier disks, and of its present disk before the damage. These entries may
    /// have been acknowledged.
    lost: Vec<(Incarnation, Vec<Mark>)>,
    /// The last committed entry when the node became a voting member again, with a log that it considers
    /// undamaged.
    intact_at: Option<Index>,
}

impl Machine {
    /// Whether the disk with this incarnation holds an entry, or held the entry before the disk was harmed.
    pub(super) fn has_held(&self, incarnation: Incarnation, index: Index, mark: Option<Mark>) -> bool {
        let Some(mark) = mark else { return false };
        let holds = self.incarnation == incarnation && self.model.holdings.get(index) == Some(mark);
        let lost = self.model.harm.iter().flat_map(|harm| &harm.lost);
        let had = |marks: &[Mark]| marks.get(index as usize - 1) == Some(&mark);
        holds || lost.into_iter().any(|(of, marks)| *of == incarnation && had(marks))
    }

    /// Whether an earlier disk of this node, which has been replaced, held an entry.
    fn has_lost_with_disk(&self, index: Index, mark: Option<Mark>) -> bool {
        let lost = self.model.harm.iter().flat_map(|harm| &harm.lost).map(|(incarnation, _)| *incarnation);
        lost.filter(|disk| *disk != self.incarnation).any(|disk| self.has_held(disk, index, mark))
    }

    /// Whether any disk of this node holds an entry, or held the entry before the disk was harmed or
    /// replaced.
    pub(super) fn has_ever_held(&self, index: Index, mark: Option<Mark>) -> bool {
        self.has_held(self.incarnation, index, mark) || self.has_lost_with_disk(index, mark)
    }

    /// Whether the present disk has an entry of this term at `index`, or had it before the disk was harmed.
    pub(super) fn has_had(&self, index: Index, term: Option<Term>) -> bool {
        let lost = self.model.harm.iter().flat_map(|harm| &harm.lost);
        let mut lost = lost.filter(|(incarnation, _)| *incarnation == self.incarnation);
        let is_of_term = |mark: Option<&Mark>| mark.map(|(term, _)| *term) == term;
        is_of_term(self.model.holdings.get(index).as_ref())
            || lost.any(|(_, marks)| is_of_term(marks.get(index as usize - 1)))
    }

    /// Whether any disk of this node has an entry of this term at `index`, or had it before the disk was
    /// harmed or replaced.
    pub(super) fn has_ever_had(&self, index: Index, term: Term) -> bool {
        let lost = self.model.harm.iter().flat_map(|harm| &harm.lost);
        let mut lost = lost.filter_map(|(_, marks)| marks.get(index as usize - 1));
        self.has_had(index, Some(term)) || lost.any(|(of, _)| *of == term)
    }

    fn harmed(&mut self) -> &mut Harm {
        let harm = self.model.harm.get_or_insert(Harm { lost: Vec::new(), intact_at: None });
        harm.intact_at = None;
        harm
    }

    /// The index of the node's newest checkpoint.
    fn newest_checkpoint(&self) -> Index {
        self.indexes_in("checkpoint", ".ckpt").pop().unwrap_or(0)
    }

    /// Whether the node knows all members, itself included, even without its log. The entry `admitted` has
    /// made it a member.
    fn knows_members(&self, admitted: Index, oracle: &Oracle) -> bool {
        let configurations = &oracle.configurations;
        if self.newest_checkpoint() >= configurations.last_change() {
            return true;
        }
        // A node that has missed a removal waits for more answers than the members can give.
        let voters = || configurations.newest().voters();
        let knows_all = |noted: Membership| {
            voters().all(|member| noted.has(member)) && noted.at(Index::MAX).len() == voters().count()
        };
        self.has_noted_admission(admitted) && self.noted().is_some_and(knows_all)
    }

    /// The last committed change of the members that the node ever had. A node forgets a change that it takes
    /// as never committed, so the content of its disk before the damage counts, too.
    fn last_change_had(&self, oracle: &Oracle) -> Index {
        let last_of =
            |noted: Membership| noted.change_after(0).unwrap_or_else(|| noted.changes_committed_through(0));
        let noted = self.noted().map_or(0, last_of);
        let had =
            |index: &Index| *index == noted || self.has_held(self.incarnation, *index, oracle.mark(*index));
        oracle.configurations.changes().rev().find(had).unwrap_or(0)
    }

    /// The quorum (n) of the last configuration that the node knows to be committed.
    fn known_quorum(&self) -> Option<u8> {
        let noted = self.noted()?;
        Some(noted.configuration_at(noted.changes_committed_through(0))?.quorums().quorum())
    }

    /// The lowest n of the changes that the node knows of, and that may be uncommitted.
    fn lowest_open_quorum(&self) -> Option<u8> {
        // A disk that was replaced has no directory yet.
        self.disk.images().names().next()?;
        let noted = self.noted()?;
        let open = noted.changes_after(noted.changes_committed_through(0));
        open.filter_map(|change| Some(noted.configuration_at(change)?.quorums().quorum())).min()
    }

    fn noted(&self) -> Option<Membership> {
        directory::load_members(&self.disk, Path::new(DATA)).unwrap()
    }

    /// Whether the node's disk records that an admission of this disk is committed, at `index` or later.
    pub(super) fn has_noted_admission(&self, index: Index) -> bool {
        let is_recent = |noted: &Membership| {
            noted.changes_committed_through(0) >= index || self.newest_checkpoint() >= index
        };
        self.noted().is_some_and(|noted| noted.has_committed(0, self.member()) && is_recent(&noted))
    }

    /// Records that the whole content of the disk may be lost.
    pub(super) fn loses_what_it_held(&mut self) {
        let lost = (self.incarnation, self.model.holdings.everything());
        self.harmed().lost.push(lost);
    }

    /// Records that a disk has come back. What it held when it was taken away no longer counts as lost.
    pub(super) fn regains_what_it_held(&mut self) {
        let incarnation = self.incarnation;
        let lost = &mut self.harmed().lost;
        if let Some(at) = lost.iter().rposition(|(of, _)| *of == incarnation) {
            lost.remove(at);
        }
    }

    /// Flips a bit of the log, or destroys a sector of an older segment.
    fn rot_log(&mut self) {
        let mut images = self.disk.images();
        let log = Path::new(DATA).join("log");
        let is_segment = |name: &&Path| {
            name.parent() == Some(&log) && name.extension().is_some_and(|extension| extension == "log")
        };
        let segments: Vec<PathBuf> = images.names().filter(is_segment).map(Path::to_owned).collect();
        let Some(newest) = segments.last() else { return };
        let segment = match below(2) {
            0 => newest,
            _ => &segments[below(segments.len() as u64) as usize],
        };
        let takes_sector = segment != newest && below(3) == 0;
        rot(&mut images, segment, takes_sector);
        self.disk = SimDisk::with(images);
        self.model.has_rotted = true;
    }

    /// Flips a bit in one copy of the vote, if both copies are the same. Returns whether it did.
    fn rot_vote(&mut self) -> bool {
        let mut images = self.disk.images();
        let votes = ["vote-a", "vote-b"].map(|name| Path::new(DATA).join(name));
        let [one, other] = [&votes[0], &votes[1]].map(|vote| images.contents(vote));
        if one.is_none() || one != other {
            return false;
        }
        rot(&mut images, &votes[below(2) as usize], false);
        self.disk = SimDisk::with(images);
        true
    }
}

/// Flips a bit in a written sector, or destroys the whole sector. It skips sectors with a single set bit,
/// because without that bit they would look as if they had never been written.
fn rot(images: &mut Images, path: &Path, takes_sector: bool) {
    let mut bytes = images.contents(path).unwrap_or_default().to_vec();
    let is_written = |number: &usize| {
        let sector = bytes.chunks(SECTOR_BYTES).nth(*number).unwrap_or_default();
        sector.iter().map(|byte| byte.count_ones()).sum::<u32>() > 1
    };
    let written: Vec<usize> = (0..bytes.len().div_ceil(SECTOR_BYTES)).filter(is_written).collect();
    if written.is_empty() {
        return;
    }
    let start = SECTOR_BYTES * written[below(written.len() as u64) as usize];
    let end = bytes.len().min(start + SECTOR_BYTES);
    match takes_sector {
        true => bytes[start..end].fill(0),
        false => bytes[start + below((end - start) as u64) as usize] ^= 1 << below(8),
    }
    images.replace(path, bytes);
}

impl Cluster {
    /// Whether a harmed node may be unable to vote, or to tell which replicas' answers count. The log entry
    /// that names the members may be in the log that the node has lost.
    pub(super) fn is_mute(&self, host: Host) -> bool {
        self.machines[host].model.harm.is_some() && !self.knows_members(host)
    }

    fn knows_members(&self, host: Host) -> bool {
        self.admitted_by(host).is_some_and(|index| self.machines[host].knows_members(index, &self.oracle))
    }

    /// The entry that has made a node's present disk a member. `None` if there is none, or if it may be replaced.
    fn admitted_by(&self, host: Host) -> Option<Index> {
        if self.may_be_replaced(host) {
            return None;
        }
        self.oracle.configurations.admitted_by(self.machines[host].member())
    }

    /// Whether another disk of the node may still take the place of its present one: a log has that admission, or a
    /// leader may append it.
    pub(super) fn may_be_replaced(&self, host: Host) -> bool {
        let member = self.machines[host].member();
        let sees_another = |(_, replica): (Host, &Replica)| {
            let seen = replica.follower(member.node).and_then(|progress| progress.incarnation);
            seen.is_some_and(|seen| seen != member.incarnation)
        };
        self.replicas().any(sees_another)
            || self.oracle.configurations.may_replace(member, self.oracle.last())
    }

    /// Whether the cluster survives if this node is harmed now.
    pub(super) fn bears_harm(&self, host: Host, is_replaced: bool) -> bool {
        let mut others = self.machines.iter().filter(|member| member.host != host);
        let has_formed = others.all(|member| member.has_formed || !self.is_founder(member));
        if !has_formed || !self.machines[host].has_formed || self.machines[host].needs_older_checkpoint() {
            return false;
        }
        let counting = self.may_count();
        let is_changing = counting.len() > 1;
        let bears = |roster: &MemberSet| self.bears_harm_with(roster, host, is_replaced);
        !(is_replaced && is_changing) && counting.iter().all(bears)
    }

    /// Whether the cluster survives if this node is harmed now, and the members in `roster` count for
    /// quorums.
    fn bears_harm_with(&self, roster: &MemberSet, host: Host, is_replaced: bool) -> bool {
        let is_other = |member: &&Machine| member.host != host && roster.votes(member.host);
        let others = || self.machines.iter().filter(is_other);
        let harmed = 1 + others().filter(|other| other.model.harm.is_some()).count();
        let (n, m) = (roster.quorums().quorum(), roster.quorums().replicas());
        let own = &self.machines[host];
        // A mute node (see `is_mute`) is no member, or possibly does not know that it is a member.
        let becomes_mute = is_replaced || !self.knows_members(host);
        let is_alone = !others().any(|other| self.is_mute(other.host));
        let bears_mute = is_alone && others().all(|other| other.has_formed);
        // If a write needs every replica (n = m), the other nodes must know the members, even after a
        // restart. They do when an admission is answered.
        let last_change = self.oracle.configurations.last_change();
        let has_noted = |other: &Machine| {
            other.has_formed
                && other.noted().is_some_and(|noted| noted.changes_committed_through(0) >= last_change)
        };
        let is_known = || others().all(|other| has_noted(other) || other.newest_checkpoint() >= last_change);
        if !roster.votes(host) || is_replaced && n == m && !is_known() {
            return false;
        }
        // A node repairs its log only if more than one replica holds each write, as far as the node knows.
        let is_repaired = own.known_quorum().unwrap_or(self.plan.quorums().quorum()) > 1;
        let lacks_answers = |member: &Machine| {
            (member.host == host || member.model.harm.is_some())
                && member.lowest_open_quorum().is_some_and(|n| harmed >= usize::from(n))
        };
        if harmed > 1 && self.machines.iter().any(lacks_answers) {
            return false;
        }
        match self.plan.leadership {
            Leadership::Configured(leader) => is_replaced && leader != own.id && bears_mute,
            Leadership::Elected => {
                harmed < usize::from(n)
                    && (is_replaced || is_repaired)
                    && (!becomes_mute || m > 2 && bears_mute)
            }
        }
    }

    /// Whether the cluster survives the present damage if the members in `roster` count for quorums.
    pub(super) fn bears_present_harm(&self, roster: &MemberSet) -> bool {
        let is_harmed = |member: &&Machine| member.model.harm.is_some() && roster.votes(member.host);
        let harmed = || self.machines.iter().filter(is_harmed);
        let mute = harmed().filter(|member| self.is_mute(member.host)).count();
        let (n, m) = (roster.quorums().quorum(), roster.quorums().replicas());
        match harmed().count() {
            0 => true,
            count => count < usize::from(n) && (mute == 0 || mute == 1 && m > 2),
        }
    }

    /// Crashes a node and lets its log rot.
    pub(super) fn rot_log(&mut self, host: Host) {
        self.crash(host, Some(some_kept()));
        if !self.bears_harm(host, false) {
            return;
        }
        count(Happened::RottenLogs);
        self.machines[host].harmed();
        self.machines[host].rot_log();
        self.node_note(host, || "has a log that rots".to_owned());
    }

    /// Crashes a node and lets one copy of its vote rot.
    pub(super) fn rot_vote(&mut self, host: Host) {
        self.crash(host, Some(some_kept()));
        if self.machines[host].rot_vote() {
            count(Happened::RottenVotes);
            self.node_note(host, || "has a vote of which one copy rots".to_owned());
        }
    }

    /// Checks whether a harmed node is whole again. It must vote and consider its log undamaged, and hold all
    /// entries that were committed when it first did both.
    pub(super) fn notice_intact(&mut self, host: Host) {
        if self.machines[host].model.harm.is_none() {
            return;
        }
        let (committed, admitted) = (self.oracle.last(), self.admitted_by(host));
        let member = &mut self.machines[host];
        let Some(replica) = member.replica() else { return };
        let knows = |admitted| replica.commit() >= admitted || member.has_noted_admission(admitted);
        let is_member = member.model.held.is_none() && admitted.is_some_and(knows);
        let Some(harm) = member.model.harm.as_mut().filter(|_| is_member) else { return };
        let wanted = *harm.intact_at.get_or_insert(committed);
        if wanted == 0 || self.scenario.oracle.mark(wanted) == member.model.holdings.get(wanted) {
            member.model.harm = None;
            count(Happened::IntactAgain);
            self.node_note(host, || format!("is whole again, and holds entry {wanted}"));
        }
    }

    /// Records the last entry that a damaged log may have had; `None` once the log counts as whole.
    pub(super) fn held(&mut self, host: Host, held: Option<(Term, Index)>) {
        let member = &self.machines[host];
        let committed = (1..=self.oracle.last()).rev();
        let last = committed
            .map(|index| (self.oracle.term(index), index))
            .find(|(term, _)| *term < member.model.hard_state.term);
        let last = last.unwrap_or_default();
        let id = member.id;
        match held {
            Some(held) => {
                // The node may have missed a change of the configuration after which far fewer copies of an
                // entry are enough. Then all replicas that the node has asked may lack a committed entry. No
                // data is lost: the replicas that have the change vote for no candidate without this entry.
                // `becomes_leader` checks each new leader.
                let known = member.last_change_had(&self.oracle);
                let hears_of_all = self.oracle.configurations.hears_of_all(member.member(), known);
                assert!(
                    held >= last || !hears_of_all,
                    "node {id} treats entries after entry {} of term {} as never committed, but entry {} \
                     of term {} is committed",
                    held.1,
                    held.0,
                    last.1,
                    last.0
                ); // R19
                count(Happened::DeniedEntries);
            }
            None => self.check_needs_no_lost_copy(host),
        }
        self.machines[host].model.held = held;
        self.node_note(host, || format!("counts as having held {held:?}"));
    }

    /// Checks a damaged log that now counts as whole. Every committed entry that it lacks must be on n other
    /// disks. Disks count, too, that had the entry before they were damaged or replaced.
    fn check_needs_no_lost_copy(&self, host: Host) {
        let member = &self.machines[host];
        let quorums = self.oracle.configurations.quorums();
        let needed = quorums.iter().map(|quorums| quorums.quorum()).min().map_or(1, usize::from);
        for index in 1..=self.oracle.last() {
            let mark = self.oracle.mark(index);
            if member.model.holdings.get(index) == mark || !member.has_held(member.incarnation, index, mark) {
                continue;
            }
            let counts = |other: &&Machine| {
                let is_missed = other.model.held.is_some() && other.has_held(other.incarnation, index, mark);
                let has_or_had =
                    other.model.holdings.get(index) == mark || other.has_lost_with_disk(index, mark);
                other.host != host && (is_missed || has_or_had)
            };
            let copies = self.machines.iter().filter(counts).count();
            assert!(
                copies >= needed,
                "node {} counts as whole without entry {index}, which it had, and which only {copies} others have",
                member.id
            );
        }
    }
}
