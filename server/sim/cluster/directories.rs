//! The data directories of a node. An empty one may replace the present one, and each earlier one may come
//! back, as it was when it was last used (R26, R27). `harm` decides when the cluster survives that.
//!
//! Random faults hardly ever exchange a directory at the moments that matter: while its admission is not
//! committed, or before it has heard that it was replaced. A [`Shuffle`] waits for these moments.

use std::mem::replace;

use quorate_protocol::peer::PeerMessage;
use quorate_protocol::request::Operation;
use quorate_protocol::{Incarnation, Index, Member, Term};

use super::counts::Happened;
use super::holdings::Holdings;
use super::{Cluster, Machine};
use crate::replica::{HardState, Replica};
use crate::sim::world::faults::some_kept;
use crate::sim::world::machine::{Listed, founder};
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, count, now, one_of};
use crate::storage::disk::simulated::SimDisk;

/// The difference between the incarnations of two successive directories of a node.
const NEXT_DIRECTORY: u64 = 100;

/// A shuffle checks its progress at this interval.
const STEP: Moment = 10 * MILLISECOND;

/// The directories of each kind of shuffle, and whether the disks of the other followers stall meanwhile.
const SHUFFLES: [(&[Next], bool); 4] = [
    // A former member comes back, and does not know that it was replaced.
    (&[Next::Empty, Next::Previous], false),
    (&[Next::Earlier, Next::Earlier, Next::Earlier], false),
    // A directory comes back that has never been a member, although the leader's log admits it.
    (&[Next::Empty, Next::Empty, Next::Previous], true),
    (&[Next::Earlier, Next::Earlier, Next::Previous], true),
];

/// A data directory that is not in use, with what the [`Machine`] knew about it.
pub(super) struct Unused {
    incarnation: Incarnation,
    disk: SimDisk,
    holdings: Holdings,
    hard_state: HardState,
    promising: Option<HardState>,
    held: Option<(Term, Index)>,
    has_formed: bool,
    listed: Listed,
    has_rotted: bool,
}

/// The directory that a node gets next.
#[derive(Clone, Copy, Debug)]
pub(super) enum Next {
    Empty,
    /// The one that the node had before the present one.
    Previous,
    /// Any of its earlier ones.
    Earlier,
}

/// A follower that gets one directory after the other, each as soon as the leader has appended the admission
/// of the last one.
pub(super) struct Shuffle {
    leader: Host,
    follower: Host,
    /// The directories that are still to come.
    left: &'static [Next],
    /// Whether the disks of the other followers do not answer, so that no admission is committed.
    stalls_others: bool,
    /// The links that were cut to silence the leader.
    cut: Vec<(Host, Host)>,
    /// The time at which the shuffle goes on without an admission.
    until: Moment,
}

impl Machine {
    /// A directory with which the node has never run.
    fn empty_directory(&self) -> Unused {
        let number = self.model.unused.len() as u64 + 1;
        Unused {
            incarnation: Incarnation(founder(self.host).0 + number * NEXT_DIRECTORY),
            disk: SimDisk::default(),
            holdings: Holdings::default(),
            hard_state: HardState::default(),
            promising: None,
            held: None,
            has_formed: false,
            listed: self.listed,
            has_rotted: false,
        }
    }

    /// Puts `next` in the place of the present directory. The node must be down.
    fn use_directory(&mut self, next: Unused) {
        self.loses_what_it_held();
        let last = Unused {
            incarnation: replace(&mut self.incarnation, next.incarnation),
            disk: replace(&mut self.disk, next.disk),
            holdings: replace(&mut self.model.holdings, next.holdings),
            hard_state: replace(&mut self.model.hard_state, next.hard_state),
            promising: replace(&mut self.model.promising, next.promising),
            held: replace(&mut self.model.held, next.held),
            has_formed: replace(&mut self.has_formed, next.has_formed),
            listed: replace(&mut self.listed, next.listed),
            has_rotted: replace(&mut self.model.has_rotted, next.has_rotted),
        };
        self.model.unused.push(last);
        self.regains_what_it_held();
    }
}

impl Cluster {
    /// Gives a node another directory, if the cluster survives that. A node without earlier ones gets an empty
    /// one.
    pub(super) fn exchange_directory(&mut self, host: Host, next: Next) {
        if !self.bears_harm(host, true) {
            return;
        }
        self.crash(host, Some(some_kept()));
        let member = &mut self.machines[host];
        let (happened, next) = match (next, member.model.unused.len()) {
            (Next::Empty, _) | (_, 0) => (Happened::ReplacedDisks, member.empty_directory()),
            (Next::Previous, count) => (Happened::ReturnedDisks, member.model.unused.remove(count - 1)),
            (Next::Earlier, count) => {
                (Happened::ReturnedDisks, member.model.unused.remove(below(count as u64) as usize))
            }
        };
        let incarnation = next.incarnation;
        member.use_directory(next);
        if member.disk.images().names().next().is_none() {
            self.draw_settings(host);
        }
        count(happened);
        self.node_note(host, || format!("has another disk: {incarnation} ({happened:?})"));
    }

    /// Gives an earlier directory back to a node that has one, or to this one.
    pub(super) fn return_directory(&mut self, host: Host) {
        let replaced = self.machines.iter().filter(|machine| !machine.model.unused.is_empty());
        let hosts: Vec<Host> = replaced.map(|machine| machine.host).chain([host]).collect();
        self.exchange_directory(one_of(&hosts), Next::Earlier);
    }

    /// Lets the operator ask a leader to admit a directory that is no member.
    pub(super) fn operator_looks(&mut self) {
        let pause = 50 * MILLISECOND + below(300 * MILLISECOND);
        self.after(pause, Self::operator_looks);
        let waits = |host: &Host| self.is_mute(*host) && !self.machines[*host].model.unused.is_empty();
        let waiting = self.oracle.configurations.newest().hosts().find(waits);
        if let Some((host, leader)) = waiting.zip(self.leader()) {
            self.ask_to_admit(leader, host);
        }
    }

    fn ask_to_admit(&mut self, leader: Host, host: Host) {
        self.ask(leader, 0, Operation::Admit { node: self.machines[host].id });
    }

    /// Begins a shuffle with any follower that may lose its directory.
    pub(super) fn shuffle_directories(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.shuffle.is_none()) else { return };
        let may_lose = |host: &Host| *host != leader && self.bears_harm(*host, true);
        let followers: Vec<Host> = (0..self.machines.len()).filter(may_lose).collect();
        if followers.is_empty() {
            return;
        }
        let follower = one_of(&followers);
        let (left, stalls_others) = one_of(&SHUFFLES);
        self.shuffle = Some(Shuffle { leader, follower, left, stalls_others, cut: Vec::new(), until: 0 });
        self.go_on_shuffling();
    }

    /// Checks the progress of the shuffle, and does its next step.
    fn go_on_shuffling(&mut self) {
        let Some(mut shuffle) = self.shuffle.take() else { return };
        let now = now();
        let leader = shuffle.leader;
        let follower = shuffle.follower;
        let is_stored = |replica: &Replica| {
            let members = replica.members();
            members.has(self.machines[follower].member()) && members.change_after(replica.durable()).is_none()
        };
        if now < shuffle.until && !self.machines[leader].replica().is_some_and(is_stored) {
            self.ask_to_admit(leader, follower);
        } else if let [next, left @ ..] = shuffle.left {
            self.exchange_directory(follower, *next);
            self.start(follower);
            (shuffle.left, shuffle.until) = (left, now + 400 * MILLISECOND);
        } else {
            return self.end_shuffle(shuffle);
        }
        let is_stalled = |host| shuffle.stalls_others && ![leader, follower].contains(&host);
        for other in self.machines.iter_mut().filter(|machine| is_stalled(machine.host)) {
            other.drive.log_stalled_until = other.drive.log_stalled_until.max(now + 2 * STEP);
        }
        self.shuffle = Some(shuffle);
        self.during_faults(STEP, Self::go_on_shuffling);
    }

    /// Silences the leader at the first acknowledgement of the last directory of a shuffle. So that directory learns
    /// nothing new, and only the leader can have its admission.
    pub(super) fn hears_shuffled(&mut self, from: Member, to: Host, message: &[u8]) {
        if let Some(shuffle) = &mut self.scenario.shuffle
            && shuffle.left.is_empty()
            && shuffle.leader == to
            && from == self.machines[shuffle.follower].member()
            && matches!(PeerMessage::parse(message), Ok((PeerMessage::Ack(_), _)))
            && !shuffle.stalls_others
            && shuffle.cut.is_empty()
            && self.is_faulty
        {
            shuffle.cut = (0..self.machines.len()).map(|other| (to, other)).collect();
            network(|network| network.cut(&shuffle.cut));
        }
    }

    /// Restarts the leader, and leaves it just enough nodes for an election, with the follower among them. It
    /// may win only if the follower's directory is a member.
    fn end_shuffle(&mut self, Shuffle { leader, follower, cut, .. }: Shuffle) {
        count(Happened::Shuffles);
        self.kill(leader, None);
        network(|network| {
            cut.iter().for_each(|&(from, to)| network.break_connections(from, to));
            network.mend(&cut);
        });
        let members = self.oracle.configurations.newest();
        let others = members.hosts().filter(|host| ![leader, follower].contains(host));
        let reached = usize::from(members.quorums().election_quorum()).saturating_sub(2);
        let side: Vec<Host> = others.take(reached).chain([leader, follower]).collect();
        self.cut_for(self.links_across(&side), SECOND);
        self.start(leader);
    }
}
