//! Carries out the faults of a plan when they are due.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::bail;

use crate::model::distances::link_between;
use crate::model::plan::{Action, Case, Fault, FaultTarget, LinkSettings, NodeLink, Trigger};
use crate::systems::quorate::cluster::Cluster;
use crate::systems::quorate::proxy::Proxy;

/// The state of a run's faults: those that are still to come, and the nodes that earlier ones have paused,
/// killed or slowed. The nodes are recorded so that the earlier faults can be undone.
#[derive(Debug)]
pub(super) struct Faults {
    pending: VecDeque<Fault>,
    links: Vec<NodeLink>,
    replicas: u8,
    paused: BTreeSet<u8>,
    dead: BTreeSet<u8>,
    slowed: BTreeSet<u8>,
    named: NamedNodes,
    /// The nodes that the last action has harmed, as that action named them.
    harmed: Vec<FaultTarget>,
}

/// An action that was carried out. Its times count from the beginning of the measured time.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct InjectedFault {
    /// When the action began. Its effects may show before the action is done.
    pub(super) began: Duration,
    /// When the action was done, in seconds.
    pub(super) t_s: f64,
    /// The action. It names nodes by number.
    pub(super) action: Action,
    /// Whether the action killed or paused the node that led.
    pub(super) hit_leader: bool,
}

/// The node that an action kills or pauses.
pub(super) fn stopped_node(action: &Action) -> Option<u8> {
    match action {
        Action::Kill(FaultTarget::Node(node))
        | Action::DestroyDisk(FaultTarget::Node(node))
        | Action::Pause(FaultTarget::Node(node)) => Some(*node),
        _ => None,
    }
}

/// A fault can name its node as `leader` or `follower`. These are the nodes that the two words stand for.
#[derive(Clone, Copy, Debug, Default)]
struct NamedNodes {
    leader: Option<u8>,
    follower: Option<u8>,
}

impl NamedNodes {
    fn number(self, target: FaultTarget) -> Option<u8> {
        match target {
            FaultTarget::Node(number) => Some(number),
            FaultTarget::Leader => self.leader,
            FaultTarget::Follower => self.follower,
        }
    }

    /// Returns the nodes that the words `leader` and `follower` stand for in `action`. If the action undoes a
    /// fault, or destroys the disk of a node that the last fault has `harmed`, the words keep the meaning that they had
    /// at that fault. Otherwise they stand for the current leader and one of its followers.
    fn for_action(self, action: &Action, harmed: &[FaultTarget], leader: Option<u8>, replicas: u8) -> Self {
        let keeps_meaning = match action {
            Action::DestroyDisk(target) => harmed.contains(target),
            _ => action.is_end() && *action != Action::Heal,
        };
        let follower = leader.and_then(|leader| (1..=replicas).rfind(|node| *node != leader));
        match keeps_meaning {
            true => Self { leader: self.leader.or(leader), follower: self.follower.or(follower) },
            false => Self { leader, follower },
        }
    }
}

impl Faults {
    /// All faults of a case, with none carried out yet.
    pub(super) fn of(case: &Case) -> Self {
        Self {
            pending: case.faults.iter().cloned().collect(),
            links: case.links.clone(),
            paused: BTreeSet::new(),
            dead: BTreeSet::new(),
            slowed: BTreeSet::new(),
            named: NamedNodes::default(),
            harmed: Vec::new(),
            replicas: case.replicas,
        }
    }

    /// When the next fault is due, counted from the beginning of the measured time. None if no fault is left,
    /// or if the next one waits for a follower to fall behind.
    pub(super) fn next_at(&self) -> Option<Duration> {
        match self.pending.front()?.trigger {
            Trigger::At(time) => Some(time),
            Trigger::Behind { .. } => None,
        }
    }

    /// Removes the next fault from the list and returns its action, if it is due. `elapsed` is the time since
    /// measuring began. `bytes_behind` tells how many bytes a follower lacks. The returned action names nodes
    /// by number. While no leader is known, faults that name the leader or a follower wait.
    pub(super) fn next_due(
        &mut self,
        elapsed: Duration,
        leader: Option<u8>,
        bytes_behind: impl Fn(u8) -> u64,
    ) -> Option<Action> {
        let fault = self.pending.front()?;
        let named = self.named.for_action(&fault.action, &self.harmed, leader, self.replicas);
        let is_due = match fault.trigger {
            Trigger::At(time) => elapsed >= time,
            Trigger::Behind { node, bytes } => {
                named.number(node).is_some_and(|node| bytes_behind(node) >= bytes)
            }
        };
        if !is_due || fault.action.nodes().into_iter().any(|node| named.number(node).is_none()) {
            return None;
        }
        // A load surge between a fault and its end must not change which nodes `leader` and `follower` stand for.
        if !matches!(fault.action, Action::Surge(_)) {
            self.named = named;
            self.harmed = if fault.action.is_end() { Vec::new() } else { fault.action.nodes() };
        }
        let number = |target| named.number(target).map_or(target, FaultTarget::Node);
        self.pending.pop_front().map(|fault| fault.action.of_nodes(number))
    }

    /// The faults that did not happen, as their condition was never met.
    pub(super) fn left(&self) -> impl Iterator<Item = &Fault> {
        self.pending.iter()
    }

    /// Slows the links and the disks that are slow from the start.
    pub(super) fn set_up(&mut self, case: &Case, cluster: &mut Cluster) -> anyhow::Result<()> {
        for disk in &case.slow_disks {
            self.carry_out(&Action::SlowSync(FaultTarget::Node(disk.node), disk.delay), cluster)?;
        }
        self.set_links(cluster)
    }

    /// Reconnects all nodes that a fault has cut off, and gives the network links between nodes the delays
    /// and rates with which the measurement starts.
    fn set_links(&self, cluster: &Cluster) -> anyhow::Result<()> {
        if cluster.proxy().is_none() {
            return Ok(());
        }
        // Each link is set once. A moment without its limit would let all waiting bytes through.
        for one in 1..=self.replicas {
            for other in 1..one {
                cluster.set_link_between(one, other, link_between(&self.links, one, other))?;
            }
        }
        cluster.heal_all()
    }

    /// Carries out an action. It must name nodes by number.
    pub(super) fn carry_out(&mut self, action: &Action, cluster: &mut Cluster) -> anyhow::Result<()> {
        match *action {
            Action::Pause(FaultTarget::Node(node)) => {
                cluster.pause(node)?;
                self.paused.insert(node);
            }
            Action::Resume(FaultTarget::Node(node)) => {
                cluster.resume(node)?;
                self.paused.remove(&node);
            }
            Action::Kill(FaultTarget::Node(node)) => {
                cluster.kill(node)?;
                self.dead.insert(node);
                self.paused.remove(&node);
            }
            Action::DestroyDisk(FaultTarget::Node(node)) => {
                cluster.destroy_disk(node)?;
                self.paused.remove(&node);
            }
            Action::Restart(FaultTarget::Node(node)) => {
                cluster.restart(node)?;
                self.dead.remove(&node);
            }
            Action::SlowSync(FaultTarget::Node(node), time) => {
                cluster.slow_sync(node, time)?;
                self.slowed.insert(node);
            }
            Action::Volume(FaultTarget::Node(node), volume) => {
                cluster.set_volume(node, volume)?;
                self.slowed.insert(node);
            }
            Action::Link(FaultTarget::Node(node), settings) => cluster.set_link(node, settings)?,
            Action::Cut { from: FaultTarget::Node(from), to: FaultTarget::Node(to) } => {
                cluster.cut(from, to)?
            }
            Action::Isolate(FaultTarget::Node(node)) => cluster.isolate(node)?,
            Action::Heal => self.set_links(cluster)?,
            _ => bail!("\"{action}\" does not name its nodes by number: please report this bug"),
        }
        Ok(())
    }

    /// Reconnects nodes that were cut off, resumes paused nodes and restarts killed ones. Slow links and
    /// disks stay slow, and nodes without a disk stay down.
    pub(super) fn end_standstills(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        cluster.proxy().into_iter().for_each(Proxy::heal_all);
        for node in std::mem::take(&mut self.paused) {
            cluster.resume(node)?;
        }
        self.dead.retain(|node| !cluster.nodes_without_disk().contains(node));
        for node in std::mem::take(&mut self.dead) {
            cluster.restart(node)?;
        }
        Ok(())
    }

    /// Undoes all faults, so that all nodes can catch up and their data can be checked.
    pub(super) fn undo(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        self.end_standstills(cluster)?;
        if cluster.proxy().is_some() {
            for node in cluster.members().ids() {
                cluster.set_link(node, LinkSettings::default())?;
            }
        }
        for node in std::mem::take(&mut self.slowed) {
            cluster.slow_sync(node, Duration::ZERO)?;
            cluster.set_volume(node, None)?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::model::plan::tests::case;

    /// An action that was carried out at this time, and took 1 ms.
    pub(in crate::run) fn injected(t_s: f64, action: &str) -> InjectedFault {
        let fault: Fault = format!("0s {action}").parse().unwrap();
        let began = Duration::from_secs_f64(t_s) - Duration::from_millis(1);
        InjectedFault { began, t_s, hit_leader: false, action: fault.action }
    }

    fn faults(texts: &[&str]) -> Faults {
        let mut case = case(2);
        case.faults = texts.iter().map(|text| text.parse().unwrap()).collect();
        Faults::of(&case)
    }

    fn due(faults: &mut Faults, elapsed_s: u64, bytes: u64) -> Option<String> {
        due_with(faults, elapsed_s, Some(1), bytes)
    }

    fn due_with(faults: &mut Faults, elapsed_s: u64, leader: Option<u8>, bytes: u64) -> Option<String> {
        let due = faults.next_due(Duration::from_secs(elapsed_s), leader, |_| bytes);
        due.map(|action| action.to_string())
    }

    #[test]
    fn the_leader_is_who_leads_when_a_fault_comes_and_is_the_one_that_is_restarted() {
        let mut faults =
            faults(&["1s kill leader", "2s restart leader", "3s kill leader", "3s pause follower"]);
        assert_eq!(due_with(&mut faults, 1, None, 0), None, "nobody leads");
        assert_eq!(due_with(&mut faults, 1, Some(3), 0).as_deref(), Some("kill 3"));
        assert_eq!(due_with(&mut faults, 2, Some(2), 0).as_deref(), Some("restart 3"));
        assert_eq!(due_with(&mut faults, 3, Some(2), 0).as_deref(), Some("kill 2"));
        assert_eq!(due_with(&mut faults, 3, Some(3), 0).as_deref(), Some("pause 2"));
    }

    #[test]
    fn a_follower_that_stands_still_is_the_one_that_must_be_behind() {
        let mut faults = faults(&["1s pause follower", "behind follower 1kB resume follower"]);
        assert_eq!(due_with(&mut faults, 1, Some(3), 0).as_deref(), Some("pause 2"));
        let behind = |node: u8| if node == 2 { 1000 } else { 0 };
        let action = faults.next_due(Duration::from_secs(2), Some(1), behind).unwrap();
        assert_eq!(action.to_string(), "resume 2", "although another leads");
    }

    #[test]
    fn faults_come_at_their_times_in_their_order() {
        let mut faults = faults(&["2s pause 3", "4s resume 3"]);
        assert_eq!(faults.next_at(), Some(Duration::from_secs(2)));
        assert_eq!(due(&mut faults, 1, 0), None);
        assert_eq!(due(&mut faults, 5, 0).as_deref(), Some("pause 3"));
        assert_eq!(due(&mut faults, 5, 0).as_deref(), Some("resume 3"));
        assert_eq!((due(&mut faults, 5, 0), faults.next_at()), (None, None));
    }

    #[test]
    fn a_condition_waits_for_what_stands_before_it_and_may_never_be_met() {
        let mut faults = faults(&["2s pause 3", "behind 3 1kB resume 3"]);
        assert_eq!(due(&mut faults, 1, 5000), None);
        assert_eq!(due(&mut faults, 2, 5000).as_deref(), Some("pause 3"));
        assert_eq!(due(&mut faults, 3, 999), None);
        assert_eq!(faults.left().count(), 1);
        assert_eq!(due(&mut faults, 3, 1000).as_deref(), Some("resume 3"));
    }

    #[test]
    fn a_leader_that_is_cut_off_loses_its_disk_although_it_has_a_successor() {
        for (between, destroyed) in [("2s surge 1x", "destroy-disk 1"), ("2s heal", "destroy-disk 2")] {
            let mut faults = faults(&["1s isolate leader", between, "3s destroy-disk leader"]);
            due_with(&mut faults, 1, Some(1), 0).unwrap();
            due_with(&mut faults, 2, Some(2), 0).unwrap();
            assert_eq!(due_with(&mut faults, 3, Some(2), 0).unwrap(), destroyed);
        }
    }
}
