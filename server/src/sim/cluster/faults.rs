//! The faults of a run, and their repair.
//!
//! Links break, are cut one way or both, and deliver late, twice and out of order. Processes are killed, stopped
//! and paused, and machines lose power. Disks stall, fail, fill up, rot, are replaced and come back. An address may
//! lead to another node. A run never does more damage at once than its cluster survives: `harm` has the limits.

use quorate_protocol::NodeId;
use quorate_protocol::request::{Operation, Request};

use super::Cluster;
use super::clients::OPERATOR;
use super::directories::Next;
use super::schedule::{Happening, Host, LifeNumber, MILLISECOND, Moment, SECOND};
use super::trace::{Happened, Line};
use crate::disk::simulated::Kept;
use crate::sim::Random;
use crate::sim::node::node_id;

/// A fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// A process is killed, and its machine continues.
    Kill,
    /// A machine loses power.
    PowerLoss,
    /// All machines lose power.
    PowerLossOfAll,
    /// A machine loses power while its node stores a term and vote, or an identity.
    TearHardState,
    /// A process is paused for a while.
    Pause,
    /// A process is paused for longer than an election takes, and receives no message when it continues. If
    /// it was the leader, it does not know of its successor.
    Freeze,
    /// A link carries nothing, in both directions.
    CutLink,
    /// A link carries nothing in one direction.
    OneWay,
    /// A leader is isolated, and its disk does not answer. The leader hears of its successor before the disk
    /// answers. So the old leader has already truncated its entries when the disk reports them as synced
    /// (R12).
    Depose,
    /// A leader loses its leadership, gets it back, and receives messages of its earlier term late.
    Return,
    /// The nodes are split into two groups.
    Split,
    /// One node cannot send, cannot receive, or both.
    Isolate,
    /// A connection breaks.
    Break,
    /// A link becomes slow.
    SlowLink,
    /// A disk does not answer for a while.
    StallDisk,
    /// A sync fails.
    FailSync,
    /// A disk is full for a while.
    FillDisk,
    /// A node is told to stop, and starts again later.
    Stop,
    /// A leader is asked to transfer its leadership, to a certain node or to any suitable one.
    HandOver,
    /// A node's disk becomes slow at its next write, and then the power fails. The other nodes then have
    /// entries that this node was still writing and has lost (R11).
    CrashAheadOfDisk,
    /// A machine loses power. Before it starts again, a part of its log on disk is damaged.
    RotLog,
    /// A machine loses power, and one of the two copies of its vote is damaged.
    RotVote,
    /// A machine loses power, and gets an empty disk.
    ReplaceDisk,
    /// A machine loses power, and gets back one of its earlier disks.
    ReturnDisk,
    /// A follower gets several disks in a row, each while the last one is being admitted.
    Shuffle,
    /// For a while, the address of one node leads to another node.
    WrongAddress,
}

/// What ends a fault. A fault that lasts for a fixed time ends by itself, and needs no repair.
#[derive(Debug)]
pub(super) enum Repair {
    Restart(Host),
    Mend(Vec<(Host, Host)>),
    /// A connection without answers is closed.
    GiveUp {
        from: Host,
        to: Host,
        connection: u64,
    },
    /// Waits until an isolated leader has a successor, but no longer than until this time.
    Succeed(Host, Vec<(Host, Host)>, Moment),
    /// A leader that has lost its leadership gets it back.
    Return,
    /// A shuffle does its next step.
    Shuffle,
    /// A node that was told to stop has had enough time.
    End(Host, LifeNumber),
    /// The present leader is asked to transfer its leadership.
    HandOver,
    /// The node with the slow disk loses power.
    Crash(Host, LifeNumber),
}

impl Fault {
    const ALL: [Self; 26] = [
        Self::Kill,
        Self::PowerLoss,
        Self::PowerLossOfAll,
        Self::TearHardState,
        Self::Pause,
        Self::Freeze,
        Self::CutLink,
        Self::OneWay,
        Self::Depose,
        Self::Return,
        Self::Split,
        Self::Isolate,
        Self::Break,
        Self::SlowLink,
        Self::StallDisk,
        Self::FailSync,
        Self::FillDisk,
        Self::Stop,
        Self::HandOver,
        Self::CrashAheadOfDisk,
        Self::RotLog,
        Self::RotVote,
        Self::ReplaceDisk,
        Self::ReturnDisk,
        Self::Shuffle,
        Self::WrongAddress,
    ];

    /// A random selection of faults.
    pub(super) fn some(random: &mut Random) -> Vec<Self> {
        let share = random.of(&[20, 50, 80]);
        let mut some: Vec<Self> = Self::ALL.into_iter().filter(|_| random.below(100) < share).collect();
        if some.is_empty() {
            some.push(random.of(&Self::ALL));
        }
        some
    }
}

impl Cluster {
    /// Causes the next fault, and schedules another one.
    pub(super) fn fault(&mut self) {
        if !self.is_faulty {
            return;
        }
        let fault = self.random.of(&self.plan.faults);
        self.cause(fault);
        let pause = self.random.below(2 * self.plan.fault_pause + 1);
        self.schedule.after(pause, Happening::Fault);
    }

    /// The length of a fault.
    fn fault_length(&mut self) -> Moment {
        MILLISECOND + self.random.below(2 * self.plan.fault_length)
    }

    /// The node that a fault hits. The leader is hit more often than others.
    fn victim(&mut self) -> Host {
        match self.leader() {
            Some(leader) if self.random.below(2) == 0 => leader,
            _ => self.random.below(self.plan.members() as u64) as Host,
        }
    }

    fn cause(&mut self, fault: Fault) {
        let victim = self.victim();
        match fault {
            Fault::Kill => self.crash(victim, None, "is killed"),
            Fault::PowerLoss => {
                let kept = self.kept();
                self.crash(victim, Some(kept), "loses power");
            }
            Fault::PowerLossOfAll => {
                if self.members.iter().filter(|member| member.life.is_some()).count() > 1 {
                    self.counts.add(Happened::PowerLossesOfAll);
                }
                for host in 0..self.plan.members() {
                    let kept = self.kept();
                    self.crash(host, Some(kept), "loses power, as all do");
                }
            }
            Fault::TearHardState => {
                let changes = self.random.below(5);
                self.members[victim].tear_next_hard_state(changes);
            }
            Fault::Pause => {
                // The pause is often long enough for another node to be elected.
                let longer = self.random.below(2) * self.random.below(1500 * MILLISECOND);
                let until = self.schedule.now + self.fault_length() + longer;
                self.counts.add(Happened::Pauses);
                self.members[victim].paused_until = until;
                self.node_note(victim, || "stops".to_owned());
            }
            Fault::Freeze => {
                let length = 300 * MILLISECOND + self.random.below(1200 * MILLISECOND);
                self.counts.add(Happened::Freezes);
                self.members[victim].paused_until = self.schedule.now + length;
                let longer = self.random.below(200 * MILLISECOND);
                self.cut_off(fault, victim, length + longer);
            }
            Fault::Depose => self.depose(),
            Fault::Return => self.lose_leadership(),
            Fault::CutLink | Fault::OneWay | Fault::Split | Fault::Isolate => self.cut(fault, victim),
            Fault::Break => {
                let (from, to) = self.any_link(victim);
                if let Some(connection) = self.network.link(from, to).connection {
                    self.schedule.after(0, Happening::Break { from, to, connection });
                }
            }
            Fault::SlowLink => {
                let (from, to) = self.any_link(victim);
                let until = self.schedule.now + self.fault_length();
                self.network.slow(from, to, until);
                self.counts.add(Happened::SlowLinks);
            }
            Fault::StallDisk => {
                let until = self.schedule.now + 2 * self.fault_length();
                self.members[victim].stalled_until = until;
                self.counts.add(Happened::DiskStalls);
                self.node_note(victim, || "has a disk that does not answer".to_owned());
            }
            Fault::FailSync => self.members[victim].fails_sync = true,
            Fault::FillDisk => {
                let until = self.schedule.now + self.fault_length();
                self.members[victim].full_until = until;
                self.counts.add(Happened::FullDisks);
                self.node_note(victim, || "has a disk that is full".to_owned());
            }
            Fault::Stop => {
                let now = self.schedule.now;
                self.members[victim].stop(now);
                let Some(life) = &self.members[victim].life else { return };
                let end = Repair::End(victim, life.number);
                self.counts.add(Happened::Stops);
                self.node_note(victim, || "is told to stop".to_owned());
                let after = self.random.below(SECOND);
                self.schedule.after(after, Happening::Repair(end));
                self.want_iteration(victim);
            }
            Fault::CrashAheadOfDisk => self.members[victim].crashes_ahead_of_disk = true,
            Fault::RotLog => self.rot_log(victim),
            Fault::RotVote => self.rot_vote(victim),
            Fault::ReplaceDisk => self.exchange_directory(victim, Next::Empty),
            Fault::ReturnDisk => {
                let replaced = self.members.iter().filter(|member| !member.unused.is_empty());
                let hosts: Vec<Host> = replaced.map(|member| member.host).chain([victim]).collect();
                let host = self.random.of(&hosts);
                self.exchange_directory(host, Next::Earlier);
            }
            Fault::Shuffle => self.shuffle_directories(),
            Fault::WrongAddress => {
                let (wanted, reached) = self.any_link(victim);
                let until = self.schedule.now + 2 * self.fault_length();
                self.mislead(wanted, reached, until);
            }
            Fault::HandOver => {
                let to = self.random.below(u64::from(self.plan.m) + 1) as u8;
                self.transfer_leadership(victim, (to > 0).then(|| node_id(to)));
            }
        }
    }

    pub(super) fn transfer_leadership(&mut self, leader: Host, to: Option<NodeId>) {
        let request = Request { id: 0, deadline_ms: 0, operation: Operation::HandOver { to } };
        let message = postcard::to_stdvec(&request).unwrap().into();
        self.request_arrives(OPERATOR, leader, message);
    }

    fn kept(&mut self) -> Kept {
        match self.random.below(6) {
            0 => Kept::Nothing,
            1 => Kept::Everything,
            _ => Kept::Random(self.random.next()),
        }
    }

    /// A link between this node and a random one, in a random direction. The random node may be this node
    /// itself.
    fn any_link(&mut self, victim: Host) -> (Host, Host) {
        let other = self.random.below(self.plan.members() as u64) as Host;
        if self.random.below(2) == 0 { (victim, other) } else { (other, victim) }
    }

    fn cut(&mut self, fault: Fault, victim: Host) {
        let (happened, links) = self.links_of(fault, victim);
        if links.is_empty() {
            return;
        }
        self.counts.add(happened);
        let length = self.fault_length();
        self.cut_links(fault, links, length);
    }

    /// Isolates a node in one or both directions.
    fn cut_off(&mut self, fault: Fault, victim: Host, length: Moment) {
        let others = (0..self.plan.members()).filter(|other| *other != victim);
        let links = others.flat_map(|other| [(victim, other), (other, victim)]).collect();
        self.cut_links(fault, links, length);
    }

    fn depose(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.plan.m > 1) else { return };
        self.counts.add(Happened::Deposals);
        self.node_note(leader, || "reaches neither its disk nor others".to_owned());
        let others = (0..self.plan.members()).filter(|other| *other != leader);
        let links: Vec<_> = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        links.iter().for_each(|(from, to)| self.network.cut(*from, *to));
        self.await_successor(leader, links, self.schedule.now + 2 * SECOND);
    }

    /// Waits until another node leads. Then the old leader gets its connections back, and soon afterwards its
    /// disk answers again.
    fn await_successor(&mut self, leader: Host, links: Vec<(Host, Host)>, until: Moment) {
        let now = self.schedule.now;
        let is_over = now >= until || self.leader().is_some_and(|other| other != leader);
        let longer = if is_over { self.random.below(60 * MILLISECOND) } else { 20 * MILLISECOND };
        let stalled_until = &mut self.members[leader].stalled_until;
        *stalled_until = (now + longer).max(*stalled_until);
        let (after, next) = match is_over {
            true => (0, Repair::Mend(links)),
            false => (10 * MILLISECOND, Repair::Succeed(leader, links, until)),
        };
        self.schedule.after(after, Happening::Repair(next));
    }

    pub(super) fn cut_links(&mut self, fault: Fault, links: Vec<(Host, Host)>, length: Moment) {
        let now = self.schedule.now;
        let shown: Vec<_> = links.iter().map(|(from, to)| format!("{}→{}", from + 1, to + 1)).collect();
        self.trace.note(now, Line::World(format!("{fault:?}: {}", shown.join(" "))));
        for (from, to) in &links {
            self.network.cut(*from, *to);
            // In half of the cases, the connection is closed after some time, because no answers arrive.
            if let Some(connection) = self.network.link(*from, *to).connection
                && self.random.below(2) == 0
            {
                let after = self.random.below(2 * SECOND);
                let given_up = Repair::GiveUp { from: *from, to: *to, connection };
                self.schedule.after(after, Happening::Repair(given_up));
            }
        }
        self.schedule.after(length, Happening::Repair(Repair::Mend(links)));
    }

    fn links_of(&mut self, fault: Fault, victim: Host) -> (Happened, Vec<(Host, Host)>) {
        let members = self.plan.members();
        let (one, other) = self.any_link(victim);
        let others = || (0..members).filter(move |host| *host != victim);
        match fault {
            _ if members == 1 => (Happened::LinkCuts, Vec::new()),
            Fault::CutLink if one != other => (Happened::LinkCuts, vec![(one, other), (other, one)]),
            Fault::OneWay if one != other => (Happened::OneWayCuts, vec![(one, other)]),
            Fault::Split => {
                let side = self.random.below(1 << members);
                (Happened::Splits, self.links_across(|host| side & 1 << host != 0))
            }
            Fault::Isolate => {
                let (inward, outward) = self.random.of(&[(true, true), (true, false), (false, true)]);
                let inward = others().filter(|_| inward).map(|other| (other, victim));
                let outward = others().filter(|_| outward).map(|other| (victim, other));
                (Happened::Isolations, inward.chain(outward).collect())
            }
            _ => (Happened::LinkCuts, Vec::new()),
        }
    }

    /// The links between the nodes of one side and all others.
    pub(super) fn links_across(&self, is_on_side: impl Fn(Host) -> bool) -> Vec<(Host, Host)> {
        let members = self.plan.members();
        let pairs = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
        pairs.filter(|(from, to)| is_on_side(*from) != is_on_side(*to)).collect()
    }

    pub(super) fn restart_later(&mut self, host: Host) {
        let after = self.fault_length();
        self.schedule.after(after, Happening::Repair(Repair::Restart(host)));
    }

    /// Ends a node's process, and schedules its restart.
    fn crash(&mut self, host: Host, kept: Option<Kept>, why: &str) {
        if self.members[host].life.is_none() {
            return;
        }
        self.counts.add(if kept.is_some() { Happened::PowerLosses } else { Happened::Kills });
        self.end_life(host, kept, why);
        self.restart_later(host);
    }

    /// Cuts the power of a machine, even if it runs no process. Afterwards everything on its disk is durable,
    /// so that the disk can be damaged.
    pub(super) fn crash_to_rot(&mut self, host: Host) {
        let kept = self.kept();
        match self.members[host].life.is_some() {
            true => self.crash(host, Some(kept), "loses power, and its disk suffers"),
            false => self.members[host].loses_power(kept),
        }
    }

    /// Handles a node that has stopped by itself. Its process is restarted, after a power loss if
    /// `is_power_lost`.
    pub(super) fn stopped(&mut self, host: Host, why: &str, is_power_lost: bool) {
        let kept = is_power_lost.then(|| Kept::Random(self.random.next()));
        self.end_life(host, kept, why);
        self.restart_later(host);
    }

    pub(super) fn repair(&mut self, repair: Repair) {
        match repair {
            Repair::Restart(host) => {
                if self.may_live(host) {
                    self.start(host);
                }
            }
            Repair::End(host, life) => {
                if self.members[host].life.as_ref().is_some_and(|living| living.number == life) {
                    self.stopped(host, "has stopped", false);
                }
            }
            Repair::Crash(..) | Repair::Succeed(..) | Repair::HandOver | Repair::Return | Repair::Shuffle
                if !self.is_faulty => {}
            Repair::Shuffle => self.go_on_shuffling(),
            Repair::Return => self.return_leadership(),
            Repair::HandOver => {
                if let Some(leader) = self.leader() {
                    self.transfer_leadership(leader, None);
                }
            }
            Repair::Succeed(leader, links, until) => self.await_successor(leader, links, until),
            Repair::Crash(host, life) => {
                if self.members[host].life.as_ref().is_some_and(|living| living.number == life) {
                    self.counts.add(Happened::CrashesAheadOfTheDisk);
                    let kept = self.kept();
                    self.end_life(host, Some(kept), "loses power while others have what it was writing");
                    let after = self.random.below(20 * MILLISECOND);
                    self.schedule.after(after, Happening::Repair(Repair::Restart(host)));
                }
            }
            Repair::Mend(links) => self.mend_links(links),
            Repair::GiveUp { from, to, connection } => {
                if self.is_faulty {
                    self.break_connection(from, to, connection);
                }
            }
        }
    }

    /// Removes one cut from each link. Does nothing after the end of the faults, because no link is cut then.
    pub(super) fn mend_links(&mut self, links: Vec<(Host, Host)>) {
        if self.is_faulty {
            for (from, to) in links {
                self.network.mend(from, to, &mut self.schedule, &mut self.random);
            }
        }
    }
}
