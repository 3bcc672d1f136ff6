//! The faults that the nemesis injects. A seed determines them.
//!
//! Each round has one to three faults at once, which usually leave a quorum. If they do, writes must succeed
//! during the faults. Then all faults are healed in random order, and writes must succeed again.
//!
//! In some rounds, the members or the quorum change at the same time. Some other rounds have only such a
//! change.

use std::collections::BTreeSet;
use std::fmt;
use std::mem;
use std::thread;
use std::time::Duration;

use bench_harness::model::plan::LinkSettings;

use super::changes::Change;
use super::scene::{Broken, Scene};
use super::support::wait_for;

/// Faults that leave no quorum last at most this long, in milliseconds. This exceeds the election timeout.
const HOLD_MS: u64 = 1200;

/// Delays of a slow link, in milliseconds. Messages still arrive well within the election timeout.
const LINK_DELAY_MS: std::ops::RangeInclusive<u64> = 1..=30;

/// Additional time of a sync on a slow disk, in milliseconds. With the longer times, the node treats its disk
/// as stalled.
const SYNC_DELAY_MS: std::ops::RangeInclusive<u64> = 20..=1500;

/// Longest pause before each step of a change of the members or the quorum, in milliseconds.
const CHANGE_PAUSE_MS: u64 = 300;

/// A single fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Kill(u8),
    Pause(u8),
    /// Cuts a node off from all others, in both directions.
    Isolate(u8),
    /// The node receives messages, but no other node receives its own.
    Mute(u8),
    /// The node's messages arrive, but it receives none.
    Deafen(u8),
    /// No message passes from the first node to the second.
    CutOneWay(u8, u8),
    /// No message passes between the two nodes.
    CutBothWays(u8, u8),
    SlowLinks(u8, u64),
    HangDisk(u8),
    SlowDisk(u8, u64),
}

/// How often each kind of fault and change occurred, and the effects.
#[derive(Clone, Default, Debug)]
pub(crate) struct Tally {
    rounds: u64,
    kills: u64,
    pauses: u64,
    isolations: u64,
    one_way_cuts: u64,
    both_way_cuts: u64,
    slow_links: u64,
    hung_disks: u64,
    slow_disks: u64,
    /// Faults that affected the leader.
    leaders: u64,
    /// Rounds that left no quorum.
    without_quorum: u64,
    /// Cuts that held back bytes.
    held: u64,
    /// Longest time until a write succeeded during a fault, in milliseconds, and what happened in that round.
    longest_wait: (u64, String),
    /// Changes of the quorum that succeeded.
    quorum_changes: u64,
    /// Changes of the members that succeeded. To remove a member and add it again takes three.
    member_changes: u64,
    /// Rounds that change the members or the quorum and have no fault. `rounds` does not include them.
    rounds_of_changes: u64,
    /// Longest time without an acknowledged write in the rounds with a change and no fault, in milliseconds,
    /// and what happened in that round.
    longest_pause: (u64, String),
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.rounds += other.rounds;
        self.kills += other.kills;
        self.pauses += other.pauses;
        self.isolations += other.isolations;
        self.one_way_cuts += other.one_way_cuts;
        self.both_way_cuts += other.both_way_cuts;
        self.slow_links += other.slow_links;
        self.hung_disks += other.hung_disks;
        self.slow_disks += other.slow_disks;
        self.leaders += other.leaders;
        self.without_quorum += other.without_quorum;
        self.held += other.held;
        self.longest_wait = mem::take(&mut self.longest_wait).max(other.longest_wait);
        self.quorum_changes += other.quorum_changes;
        self.member_changes += other.member_changes;
        self.rounds_of_changes += other.rounds_of_changes;
        self.longest_pause = mem::take(&mut self.longest_pause).max(other.longest_pause);
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} rounds, {} of them without a quorum: {} kills, {} stopped processes, {} isolated nodes, {} one-way and \
             {} both-way cuts (bytes held back in {}), {} slow links, {} hung and {} slow disks; {} met the leader; \
             longest until a write succeeded {} ms ({}); {} changes of the quorum and {} of the members; longest \
             time without an acknowledged write in {} rounds with only a change {} ms ({})",
            self.rounds,
            self.without_quorum,
            self.kills,
            self.pauses,
            self.isolations,
            self.one_way_cuts,
            self.both_way_cuts,
            self.held,
            self.slow_links,
            self.hung_disks,
            self.slow_disks,
            self.leaders,
            self.longest_wait.0,
            self.longest_wait.1,
            self.quorum_changes,
            self.member_changes,
            self.rounds_of_changes,
            self.longest_pause.0,
            self.longest_pause.1,
        )
    }
}

impl Tally {
    /// Number of changes of the members and the quorum that succeeded.
    pub(crate) fn changes(&self) -> u64 {
        self.quorum_changes + self.member_changes
    }

    /// Kinds of faults and changes that did not occur.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let kinds = [
            ("a kill", self.kills),
            ("a stopped process", self.pauses),
            ("an isolated node", self.isolations),
            ("a one-way cut", self.one_way_cuts),
            ("a both-way cut", self.both_way_cuts),
            ("a cut that held bytes back", self.held),
            ("a slow link", self.slow_links),
            ("a hung disk", self.hung_disks),
            ("a slow disk", self.slow_disks),
            ("a fault of the leader", self.leaders),
            ("a round without a quorum", self.without_quorum),
            ("a change of the quorum", self.quorum_changes),
            ("a change of the members", self.member_changes),
        ];
        kinds.into_iter().filter(|(_, count)| *count == 0).map(|(kind, _)| kind).collect()
    }
}

/// Injects and heals faults.
pub(crate) struct Nemesis {
    random: fastrand::Rng,
    /// Selects the changes of the members and the quorum. It is separate from `random`, so that a seed leads
    /// to the same faults whether or not there are changes.
    random_of_changes: fastrand::Rng,
    pub(crate) tally: Tally,
}

impl Nemesis {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            random_of_changes: fastrand::Rng::with_seed(!seed),
            tally: Tally::default(),
        }
    }

    /// Injects faults, checks the writes, and heals the faults. A round with only a change of the members or
    /// the quorum comes before the first round, and before some others.
    pub(crate) fn round(&mut self, scene: &mut Scene) {
        if self.tally.rounds == 0 || self.random_of_changes.u8(..4) == 0 {
            self.round_of_change(scene);
        }
        let leader = scene.leader();
        let changes = self.random_of_changes.u8(..3) == 0;
        let change = changes.then(|| self.begin_change(scene, leader));
        let faults = self.choose(scene, leader);
        for fault in &faults {
            self.begin(*fault, scene);
            self.tally.leaders += u64::from(leader.is_some_and(|leader| fault.meets(leader)));
            let between = if self.random.bool() { 0 } else { 300 };
            self.moment(between);
        }
        self.tally.rounds += 1;
        // On a busy machine, another leader may have been elected before the first fault. Then the faults may
        // have hit the new leader, so the check does not rely on the old one.
        let leads_on = leader.filter(|leader| scene.leader() == Some(*leader));
        if scene.must_go_on(leads_on) {
            let what = format!("{faults:?}, {change:?}, node {leader:?} led");
            let wait_ms = scene.wait_for_progress(&what).as_millis() as u64;
            self.tally.longest_wait = mem::take(&mut self.tally.longest_wait).max((wait_ms, what));
            self.moment(HOLD_MS / 3);
        } else {
            self.tally.without_quorum += 1;
            self.moment(HOLD_MS);
        }
        self.count_held(scene);
        self.heal(scene);
        scene.wait_for_progress(&format!("healed of {faults:?}, {change:?}, node {leader:?} had led"));
        if let Some(change) = change {
            self.end_change(change, scene);
        }
    }

    /// Changes the members or the quorum without any fault, and undoes the change.
    fn round_of_change(&mut self, scene: &mut Scene) {
        let leader = wait_for("a leader", || scene.leader());
        scene.recorder.watch_writes();
        let change = self.begin_change(scene, Some(leader));
        scene.wait_for_progress(&format!("only {change:?}, node {leader} led"));
        self.end_change(change, scene);
        scene.wait_for_progress(&format!("after only {change:?}, node {leader} had led"));
        let pause_ms = scene.recorder.longest_pause().as_millis() as u64;
        let what = format!("{change:?}, node {leader} led, and then {:?}", scene.leader());
        self.tally.longest_pause = mem::take(&mut self.tally.longest_pause).max((pause_ms, what));
        self.tally.rounds_of_changes += 1;
    }

    /// Begins to change the quorum, or to remove a follower.
    fn begin_change(&mut self, scene: &mut Scene, leader: Option<u8>) -> Change {
        let quorums = scene.quorums;
        let random = &mut self.random_of_changes;
        // A write must not need more members than are left.
        let may_remove = quorums.quorum() < quorums.replicas();
        let change = if may_remove && random.bool() {
            let followers: Vec<u8> = scene.nodes().filter(|node| Some(*node) != leader).collect();
            Change::Remove(followers[random.usize(..followers.len())])
        } else {
            let others: Vec<u8> =
                (1..=quorums.replicas()).filter(|quorum| *quorum != quorums.quorum()).collect();
            Change::Quorum(others[random.usize(..others.len())])
        };
        scene.begin_change(change, Duration::from_millis(random.u64(..=CHANGE_PAUSE_MS)));
        change
    }

    /// Waits for the end of a change. Then the members and the quorum are those of the start again.
    fn end_change(&mut self, change: Change, scene: &mut Scene) {
        let made = scene.end_change();
        match change {
            Change::Quorum(_) => self.tally.quorum_changes += made,
            Change::Remove(_) => self.tally.member_changes += made,
        }
    }

    /// Selects up to three faults on different nodes. In one of five rounds, they need not leave a quorum.
    fn choose(&mut self, scene: &Scene, leader: Option<u8>) -> Vec<Fault> {
        let any = self.random.u8(..5) == 0;
        loop {
            let count = [1, 1, 1, 2, 2, 3][self.random.usize(..6)];
            let mut faults: Vec<Fault> = Vec::new();
            let mut met = BTreeSet::new();
            for _ in 0..count {
                let node = self.victim(scene, leader);
                let other = self.other(scene, node);
                if met.insert(node) {
                    faults.push(self.fault(node, other));
                }
            }
            let mut broken = Broken::default();
            faults.iter().for_each(|fault| fault.add_to(&mut broken, scene.quorums.replicas()));
            if any || broken.leaves_a_quorum(&[scene.quorums], leader) {
                return faults;
            }
        }
    }

    fn victim(&mut self, scene: &Scene, leader: Option<u8>) -> u8 {
        match leader {
            Some(leader) if self.random.bool() => leader,
            _ => self.random.u8(scene.nodes()),
        }
    }

    fn other(&mut self, scene: &Scene, node: u8) -> u8 {
        loop {
            let other = self.random.u8(scene.nodes());
            if other != node {
                return other;
            }
        }
    }

    fn fault(&mut self, node: u8, other: u8) -> Fault {
        let (one, two) = if self.random.bool() { (node, other) } else { (other, node) };
        match self.random.u8(..15) {
            0..3 => Fault::Kill(node),
            3 | 12 => Fault::Pause(node),
            4 | 13 | 14 => Fault::Isolate(node),
            5 => Fault::Mute(node),
            6 => Fault::Deafen(node),
            7 => Fault::CutOneWay(one, two),
            8 => Fault::CutBothWays(one, two),
            9 => Fault::SlowLinks(node, self.random.u64(LINK_DELAY_MS)),
            10 => Fault::HangDisk(node),
            _ => Fault::SlowDisk(node, self.random.u64(SYNC_DELAY_MS)),
        }
    }

    fn begin(&mut self, fault: Fault, scene: &mut Scene) {
        let counter = match fault {
            Fault::Kill(node) => {
                scene.kill(node);
                &mut self.tally.kills
            }
            Fault::Pause(node) => {
                scene.pause(node);
                &mut self.tally.pauses
            }
            Fault::SlowLinks(node, delay) => {
                let delay = Duration::from_millis(delay);
                let settings = LinkSettings { delay, jitter: delay / 2, bytes_per_second: None };
                scene.cluster.set_link(node, settings).unwrap();
                &mut self.tally.slow_links
            }
            Fault::HangDisk(node) => {
                scene.hang_disk(node);
                &mut self.tally.hung_disks
            }
            Fault::SlowDisk(node, delay) => {
                scene.slow_disk(node, Duration::from_millis(delay));
                &mut self.tally.slow_disks
            }
            Fault::Isolate(_) => &mut self.tally.isolations,
            Fault::Mute(_) | Fault::Deafen(_) | Fault::CutOneWay(..) => &mut self.tally.one_way_cuts,
            Fault::CutBothWays(..) => &mut self.tally.both_way_cuts,
        };
        *counter += 1;
        for (from, to) in fault.cuts(scene.quorums.replicas()) {
            scene.cut(from, to);
        }
    }

    /// Counts the cuts that hold back bytes.
    fn count_held(&mut self, scene: &Scene) {
        let proxy = scene.cluster.proxy().unwrap();
        let is_held = |(from, to): &&(u8, u8)| proxy.traffic(*from, *to).unwrap().waiting_bytes > 0;
        self.tally.held += scene.broken.cut.iter().filter(is_held).count() as u64;
    }

    /// Heals all faults, in random order.
    fn heal(&mut self, scene: &mut Scene) {
        let links_first = self.random.bool();
        if links_first {
            scene.heal_links();
            self.moment(300);
        }
        let mut nodes: Vec<u8> = scene.nodes().collect();
        self.random.shuffle(&mut nodes);
        for node in nodes {
            if scene.broken.hung.contains(&node) {
                self.heal_disk(node, scene);
            }
            if scene.broken.paused.contains(&node) {
                scene.resume(node);
            }
            if scene.broken.down.contains(&node) {
                scene.restart(node);
                self.moment(300);
            }
        }
        scene.heal_links();
    }

    /// Heals the disk of a node. If the disk hangs, the node is killed first, as only a new process can use
    /// the disk again. If the disk is only slow, the node is killed or goes on, at random.
    fn heal_disk(&mut self, node: u8, scene: &mut Scene) {
        let is_up = !scene.broken.down.contains(&node);
        let may_wait = scene.disk_delay(node) <= Duration::from_millis(*SYNC_DELAY_MS.end());
        if is_up && !(may_wait && self.random.bool()) {
            scene.kill(node);
            self.tally.kills += 1;
        }
        scene.heal_disk(node);
    }

    /// Waits for a random time.
    fn moment(&mut self, milliseconds_max: u64) {
        thread::sleep(Duration::from_micros(self.random.u64(..=milliseconds_max * 1000)));
    }
}

impl Fault {
    /// The directions that this fault cuts.
    fn cuts(self, replicas: u8) -> Vec<(u8, u8)> {
        let others = |node| (1..=replicas).filter(move |other| *other != node);
        match self {
            Self::Isolate(node) => others(node).flat_map(|other| [(node, other), (other, node)]).collect(),
            Self::Mute(node) => others(node).map(|other| (node, other)).collect(),
            Self::Deafen(node) => others(node).map(|other| (other, node)).collect(),
            Self::CutOneWay(from, to) => vec![(from, to)],
            Self::CutBothWays(one, other) => vec![(one, other), (other, one)],
            _ => Vec::new(),
        }
    }

    /// Records what this fault will break.
    fn add_to(self, broken: &mut Broken, replicas: u8) {
        broken.cut.extend(self.cuts(replicas));
        match self {
            Self::Kill(node) => drop(broken.down.insert(node)),
            Self::Pause(node) => drop(broken.paused.insert(node)),
            Self::HangDisk(node) | Self::SlowDisk(node, _) => drop(broken.hung.insert(node)),
            _ => {}
        }
    }

    fn meets(self, leader: u8) -> bool {
        match self {
            Self::Kill(node)
            | Self::Pause(node)
            | Self::Isolate(node)
            | Self::Mute(node)
            | Self::Deafen(node)
            | Self::SlowLinks(node, _)
            | Self::HangDisk(node)
            | Self::SlowDisk(node, _) => node == leader,
            Self::CutOneWay(one, other) | Self::CutBothWays(one, other) => one == leader || other == leader,
        }
    }
}
