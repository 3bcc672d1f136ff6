//! The resources that the processes of a run and the whole machine used between two moments.
//!
//! A [`Snapshot`] is taken at the beginning and at the end of the measured time. Their difference gives the
//! [`Resources`]: what each node, the harness and the whole machine used, and so what other programs used. If
//! two equal runs differ, check the other programs first.
//!
//! All numbers come from `/proc`. Numbers that it does not provide are null, and none is NaN or infinite. A
//! snapshot reads a few files for each process and thread, so none should be taken during the measured time.

mod machine;
mod process;

use std::collections::BTreeMap;
use std::fs;

use crate::model::report::{MachineUsage, Usage};

use machine::MachineSample;
pub use process::Sample;

/// The counters of the machine, the harness and the nodes at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    machine: Option<MachineSample>,
    harness: Option<Sample>,
    nodes: Vec<(u8, Sample)>,
    /// Nodes that run, but whose counters could not all be read.
    unread: Vec<u8>,
    /// The last counters of nodes that the harness has killed.
    killed: Vec<(u8, Sample)>,
}

/// The resources that were used between two moments.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Resources {
    /// What the harness used, including its load generator.
    pub harness: Option<Usage>,
    /// What each node used, in all its processes together. A node that ended by itself is missing, as is
    /// one whose counters could not be read.
    pub nodes: BTreeMap<u8, Usage>,
    /// Use of the whole machine.
    pub machine: Option<MachineUsage>,
    /// Fraction of the time of all processors that other programs used, from 0 to 1. This includes work of
    /// the kernel that belongs to no process. It is accurate to about 0.02, as the kernel counts the time of
    /// the machine and of processes differently. None if a node's process ended before its last counters were
    /// read, as its time would wrongly count for other programs.
    pub others_share: Option<f64>,
}

impl Snapshot {
    /// Reads the counters of the machine, of this process, and of the nodes. `nodes` gives the number and
    /// process id of each node. Further processes with the same number are the descendants of the first, each
    /// after its parent. Nodes that have ended are left out.
    pub fn take(nodes: impl IntoIterator<Item = (u8, u32)>) -> Self {
        let mut trees = BTreeMap::<u8, Vec<u32>>::new();
        for (node, id) in nodes {
            trees.entry(node).or_default().push(id);
        }
        let (machine, harness) = (MachineSample::take(), Sample::of(std::process::id()));
        let (mut nodes, mut unread) = (Vec::new(), Vec::new());
        for (node, ids) in trees {
            match Sample::of_tree(ids[0], &ids[1..]) {
                Some(sample) => nodes.push((node, sample)),
                None if Sample::of(ids[0]).is_some() => unread.push(node),
                None => {}
            }
        }
        Self { machine, harness, nodes, unread, killed: Vec::new() }
    }

    /// Adds the last counters of nodes that were killed since an earlier snapshot, in the order of their ends.
    /// Without them, the work of these nodes would count as that of other programs.
    pub fn with_killed(self, killed: Vec<(u8, Sample)>) -> Self {
        Self { killed, ..self }
    }

    /// Whether this snapshot has counters for every node process in `earlier`. A process can be missing
    /// because it ended by itself.
    fn has_all_of(&self, earlier: &Self) -> bool {
        let processes = || self.killed.iter().chain(&self.nodes);
        earlier.nodes.iter().all(|(_, first)| processes().any(|(_, last)| first.is_same_process(last)))
    }

    fn node(&self, node: u8) -> Option<&Sample> {
        self.nodes.iter().find(|(id, _)| *id == node).map(|(_, sample)| sample)
    }
}

impl Resources {
    /// The resources that were used from `begin` to `end`.
    pub fn between(begin: &Snapshot, end: &Snapshot) -> Self {
        let harness = begin.harness.as_ref().zip(end.harness.as_ref());
        let harness = harness.map(|(begin, end)| Usage::between(begin, end));
        let mut nodes = BTreeMap::new();
        for (node, last) in end.killed.iter().chain(&end.nodes) {
            let usage = begin
                .node(*node)
                .map_or_else(|| Usage::since_start(last), |first| Usage::between(first, last));
            add_usage(&mut nodes, *node, usage);
        }
        nodes.retain(|node, _| !begin.unread.contains(node));
        let machine = begin.machine.as_ref().zip(end.machine.as_ref());
        let machine = machine.map(|(begin, end)| MachineUsage::between(begin, end));
        let known = machine.as_ref().filter(|_| begin.unread.is_empty() && end.has_all_of(begin));
        let others_share = known.zip(harness.as_ref()).map(|(machine, harness)| {
            let nodes_cpu_s: f64 = nodes.values().map(Usage::cpu_s).sum();
            machine.share_beside(harness.cpu_s() + nodes_cpu_s)
        });
        Self { harness, nodes, machine, others_share }
    }
}

fn add_usage(nodes: &mut BTreeMap<u8, Usage>, node: u8, later: Usage) {
    let joined = Usage::joined(nodes.remove(&node).into_iter().chain([later]));
    nodes.extend(joined.map(|usage| (node, usage)));
}

/// Reads a file of the system. None if it does not exist or cannot be read.
fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// The fraction `part / whole`, rounded to four digits. 0 if it is NaN or infinite.
fn share(part: f64, whole: f64) -> f64 {
    let share = part / whole;
    if share.is_finite() { (share * 1e4).round() / 1e4 } else { 0.0 }
}

/// Converts clock ticks, in which the kernel counts time, to seconds.
fn seconds(ticks: u64) -> f64 {
    ticks as f64 / rustix::param::clock_ticks_per_second().max(1) as f64
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_busy_window_shows_in_the_harness_and_in_the_machine() {
        let own = std::process::id();
        let begin = Snapshot::take([(1, own)]);
        // The kernel may count the machine's time later than that of the process, so the test measures again
        // until both are counted.
        let measured = |_| {
            process::tests::be_busy_until_counted();
            Resources::between(&begin, &Snapshot::take([(1, own)]))
        };
        let is_counted = |resources: &Resources| resources.machine.as_ref().unwrap().core_s > 0.0;
        let resources = (0..100).map(measured).find(is_counted).expect("the machine was busy");
        assert!(resources.harness.as_ref().unwrap().cpu_s() > 0.0, "{resources:?}");
        assert_eq!(resources.nodes.keys().collect::<Vec<_>>(), [&1]);
        let machine = resources.machine.as_ref().unwrap();
        assert!(machine.cores > 0, "{machine:?}");
        assert!((0.0..=1.0).contains(&resources.others_share.unwrap()), "{resources:?}");
    }

    #[test]
    fn the_time_of_a_process_that_has_vanished_is_not_called_that_of_other_programs() {
        let begin = Snapshot::take([(1, std::process::id())]);
        assert_eq!(Resources::between(&begin, &Snapshot::take([])).others_share, None);
    }

    #[test]
    fn a_node_that_has_ended_is_left_out() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let begin = Snapshot::take([(2, child.id())]);
        assert!(begin.node(2).is_some(), "it ran");
        child.kill().unwrap();
        let deadline = Instant::now() + Duration::from_secs(10);
        while Sample::of(child.id()).is_some() {
            assert!(Instant::now() < deadline, "a killed process does not end");
        }
        let unreaped = Snapshot::take([(2, child.id())]);
        child.wait().unwrap();
        let gone = Snapshot::take([(2, child.id())]);
        assert!(Resources::between(&begin, &unreaped).nodes.is_empty());
        assert!(Resources::between(&begin, &gone).nodes.is_empty());
    }

    #[test]
    fn a_node_has_no_figures_while_a_child_has_ended_and_is_not_reaped() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let processes = [(1, std::process::id()), (1, child.id())];
        while Sample::of(child.id()).is_some() {
            std::thread::yield_now();
        }
        let unreaped = Snapshot::take(processes);
        child.wait().unwrap();
        let reaped = Snapshot::take(processes);
        for used in [Resources::between(&unreaped, &reaped), Resources::between(&reaped, &unreaped)] {
            assert_eq!((used.nodes.len(), used.others_share), (0, None));
        }
        assert_eq!(Resources::between(&reaped, &reaped).nodes.len(), 1);
    }

    #[test]
    fn a_node_that_was_started_within_the_window_counts_from_its_start() {
        let begin = Snapshot::take([]);
        let end = Snapshot::take([(3, std::process::id())]);
        let whole = Usage::since_start(end.node(3).unwrap());
        assert_eq!(Resources::between(&begin, &end).nodes, [(3, whole)].into());
    }

    #[test]
    fn the_work_of_a_killed_node_is_not_that_of_other_programs() {
        let own = std::process::id();
        let begin = Snapshot::take([(2, own)]);
        process::tests::be_busy_until_counted();
        let killed = Sample::of_tree(own, &[]).unwrap();
        let used = Usage::between(begin.node(2).unwrap(), &killed);
        let end = Snapshot::take([]).with_killed(vec![(2, killed)]);
        assert_eq!(Resources::between(&begin, &end).nodes, [(2, used.clone())].into());
        let restarted = Snapshot { nodes: end.killed.clone(), ..end };
        let both = Resources::between(&begin, &restarted).nodes.remove(&2).unwrap();
        assert!((both.cpu_s() - 2.0 * used.cpu_s()).abs() < 0.011, "{both:?} {used:?}");
    }

    #[test]
    fn shares_are_numbers() {
        assert_eq!(
            [(1.0, 3.0), (0.0, 0.0), (1.0, 0.0)].map(|(part, whole)| share(part, whole)),
            [0.3333, 0.0, 0.0]
        );
    }
}
