//! The scene of a test: a cluster of real processes with a proxy on every link, its clients, and its current
//! faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bench_harness::model::plan::LinkSettings;
use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use quorate_client::{Client, Durability, KeyValue, NodeStatus, Role, prefix};
use quorate_protocol::{Index, Quorums};
use tempfile::TempDir;

use super::changes::{Change, Changing};
use super::checker::{self, Summary};
use super::clients::{self, CALL, Clients, Counts, Load};
use super::history::{Action, Call, Key, Outcome, Recorder};
use super::liveness::LivenessCheck;
use super::porcupine;
use super::support::{WAIT_MAX, wait_for};

/// How long a healthy node may take to answer a status request.
const ANSWER: Duration = Duration::from_millis(300);

/// Sync delay of a hanging disk. It exceeds the length of any test.
const HUNG: Duration = Duration::from_secs(3600);

/// Options for small segments, and for nodes that soon notice a stalled disk but do not end because of it.
const OPTIONS: &str =
    "--segment-mib 1 --checkpoint-mib-per-second 8 --disk-stall-ms 500 --disk-timeout-ms 600000";

/// The current faults.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct Broken {
    /// Nodes that were killed.
    pub(crate) down: BTreeSet<u8>,
    /// Nodes that are stopped with SIGSTOP.
    pub(crate) paused: BTreeSet<u8>,
    /// Nodes whose disks hang, or are slow enough to count as hanging.
    pub(crate) hung: BTreeSet<u8>,
    /// Directions in which no message passes.
    pub(crate) cut: BTreeSet<(u8, u8)>,
}

impl Broken {
    /// Whether a node runs and can store data.
    fn is_sound(&self, node: u8) -> bool {
        ![&self.down, &self.paused, &self.hung].iter().any(|broken| broken.contains(&node))
    }

    /// Whether two nodes are sound and receive each other's messages.
    fn hear_each_other(&self, one: u8, other: u8) -> bool {
        let is_cut = |direction| one != other && self.cut.contains(&direction);
        self.is_sound(one) && self.is_sound(other) && !is_cut((one, other)) && !is_cut((other, one))
    }

    /// Number of replicas with which a node can exchange messages in both directions, including itself.
    fn heard_both_ways(&self, node: u8, replicas: u8) -> u8 {
        (1..=replicas).filter(|other| self.hear_each_other(node, *other)).count() as u8
    }

    /// Whether there are `count` nodes that all receive each other's messages.
    fn has_circle(&self, count: u8, replicas: u8) -> bool {
        (0..1_u32 << replicas).filter(|set| set.count_ones() == u32::from(count)).any(|set| {
            let members = || (1..=replicas).filter(move |node| set & 1 << (node - 1) != 0);
            members().all(|one| members().all(|other| self.hear_each_other(one, other)))
        })
    }

    /// Whether writes must succeed if `leader` led when these faults began. There are two cases in which they
    /// must: `leader` can continue, or there is a group of nodes that all receive each other's messages and
    /// are enough for an election and for writes. In such a group, the node with the most complete log can be
    /// elected.
    ///
    /// It is not enough that one node exchanges messages with enough others. If the others do not receive
    /// each other's messages, they may have entries that this node lacks, and then they refuse their votes
    /// (R8).
    ///
    /// While the quorum changes, `quorums` has the old and the new one. Writes must succeed only if both
    /// allow it, as either may count.
    pub(crate) fn leaves_a_quorum(&self, quorums: &[Quorums], leader: Option<u8>) -> bool {
        let need = |quorums: &Quorums| quorums.quorum().max(quorums.election_quorum());
        let goes_on = |leader| {
            quorums.iter().all(|quorums| match quorums.quorum() {
                1 => self.is_sound(leader),
                _ => self.heard_both_ways(leader, quorums.replicas()) >= need(quorums),
            })
        };
        leader.is_some_and(goes_on)
            || quorums.iter().all(|quorums| self.has_circle(need(quorums), quorums.replicas()))
    }
}

/// How a scene is set up.
pub(crate) struct Setup {
    pub(crate) quorums: Quorums,
    pub(crate) load: Load,
    /// MiB of entries between two checkpoints.
    pub(crate) checkpoint_mib: u64,
}

/// A cluster with everything around it.
pub(crate) struct Scene {
    /// Number of replicas and quorum at the start, and whenever no change is being made.
    pub(crate) quorums: Quorums,
    pub(crate) cluster: Cluster,
    /// The current change of the members or the quorum.
    pub(crate) changing: Option<Changing>,
    pub(crate) broken: Broken,
    pub(crate) recorder: Arc<Recorder>,
    clients: Option<Clients>,
    liveness: LivenessCheck,
    pub(crate) probe: Client,
    keys: Key,
    /// Additional time of each sync, for nodes with a slowed disk.
    disk_delays: BTreeMap<u8, Duration>,
    directory: TempDir,
}

impl Drop for Scene {
    fn drop(&mut self) {
        if thread::panicking() {
            self.directory.disable_cleanup(true);
            println!("data and logs of the nodes stay in {}", self.directory.path().display());
        }
    }
}

impl Scene {
    /// Starts the nodes, waits until they serve, and starts the clients.
    pub(crate) fn start(setup: Setup) -> Self {
        let Setup { quorums, load, checkpoint_mib } = setup;
        let options = format!("{OPTIONS} --checkpoint-mib {checkpoint_mib}");
        let program = Program::harness(env!("CARGO_BIN_EXE_bench-harness"));
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start(Settings {
            program: program.with_options(options.split(' ')).with_http(),
            quorums,
            durability: Durability::Fsync,
            leader: None,
            name: "nemesis".to_owned(),
            directory: directory.path().to_owned(),
            links: Links::Proxied { seed: load.seed },
        })
        .unwrap();
        smol::block_on(cluster.wait_ready(WAIT_MAX)).unwrap();
        let servers: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
        let probe =
            Client::builder().servers(&servers).deadline(CALL).connect_timeout(ANSWER).connect().unwrap();
        let recorder = Arc::new(Recorder::default());
        let keys = load.keys;
        let clients = Some(Clients::start(servers, load, Arc::clone(&recorder)));
        let (broken, disk_delays) = (Broken::default(), BTreeMap::new());
        let changing = None;
        let nodes = 1..=quorums.replicas();
        let liveness = LivenessCheck::start(nodes.map(|node| cluster.http_address(node)).collect());
        Self {
            quorums,
            cluster,
            changing,
            broken,
            recorder,
            clients,
            liveness,
            probe,
            keys,
            disk_delays,
            directory,
        }
    }

    pub(crate) fn nodes(&self) -> std::ops::RangeInclusive<u8> {
        1..=self.quorums.replicas()
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, node: u8) {
        self.check_up();
        self.liveness.exempt(node);
        self.cluster.kill(node).unwrap();
        assert_eq!(self.cluster.process_id(node), None);
        self.broken.down.insert(node);
        self.broken.paused.remove(&node);
    }

    pub(crate) fn restart(&mut self, node: u8) {
        self.cluster.restart(node).unwrap();
        self.liveness.expect(node);
        self.broken.down.remove(&node);
    }

    /// Pauses a node with SIGSTOP, and waits until it has stopped.
    pub(crate) fn pause(&mut self, node: u8) {
        self.liveness.exempt(node);
        self.cluster.pause(node).unwrap();
        let process = self.cluster.process_id(node).unwrap();
        wait_for("a process that is stopped", || {
            let state = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
            state.rsplit_once(") ")?.1.starts_with('T').then_some(())
        });
        self.broken.paused.insert(node);
    }

    pub(crate) fn resume(&mut self, node: u8) {
        self.cluster.resume(node).unwrap();
        self.liveness.expect(node);
        self.broken.paused.remove(&node);
    }

    /// Makes all syncs of a node hang, beginning shortly after this call. Only a restart of the node ends
    /// this.
    pub(crate) fn hang_disk(&mut self, node: u8) {
        self.slow_disk(node, HUNG);
    }

    /// Makes all syncs of a node take longer by `delay`, beginning shortly after this call.
    /// [`Scene::heal_disk`] ends this.
    pub(crate) fn slow_disk(&mut self, node: u8, delay: Duration) {
        self.cluster.slow_sync(node, delay).unwrap();
        self.broken.hung.insert(node);
        self.disk_delays.insert(node, delay);
    }

    /// The additional time of a node's syncs.
    pub(crate) fn disk_delay(&self, node: u8) -> Duration {
        self.disk_delays.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn heal_disk(&mut self, node: u8) {
        self.cluster.slow_sync(node, Duration::ZERO).unwrap();
        self.broken.hung.remove(&node);
        self.disk_delays.remove(&node);
    }

    /// Cuts the direction from one node to another.
    pub(crate) fn cut(&mut self, from: u8, to: u8) {
        self.cluster.cut(from, to).unwrap();
        self.broken.cut.insert((from, to));
    }

    /// Heals the direction from one node to another.
    pub(crate) fn heal(&mut self, from: u8, to: u8) {
        self.cluster.heal(from, to).unwrap();
        self.broken.cut.remove(&(from, to));
    }

    /// Heals all links and removes their delays.
    pub(crate) fn heal_links(&mut self) {
        self.cluster.heal_all().unwrap();
        for node in self.nodes() {
            self.cluster.set_link(node, LinkSettings::default()).unwrap();
        }
        self.broken.cut.clear();
    }

    /// Heals all faults.
    pub(crate) fn heal_all(&mut self) {
        self.heal_links();
        for node in self.nodes() {
            if self.broken.paused.contains(&node) {
                self.resume(node);
            }
            if self.broken.hung.contains(&node) {
                if !self.broken.down.contains(&node) {
                    self.kill(node);
                }
                self.heal_disk(node);
            }
            if self.broken.down.contains(&node) {
                self.restart(node);
            }
        }
    }

    /// Whether writes must succeed with the current faults, if `leader` led before them. While the members or
    /// the quorum change, writes must succeed only if there is a quorum both with and without the change.
    pub(crate) fn must_go_on(&self, leader: Option<u8>) -> bool {
        let (mut broken, mut quorums) = (self.broken.clone(), vec![self.quorums]);
        match self.changing.as_ref().map(|changing| changing.change) {
            Some(Change::Quorum(quorum)) => {
                quorums.push(Quorums::new(self.quorums.replicas(), quorum).unwrap());
            }
            // The removed node counts as down. A quorum without it is also enough for the smaller cluster.
            Some(Change::Remove(node)) => drop(broken.down.insert(node)),
            None => {}
        }
        broken.leaves_a_quorum(&quorums, leader)
    }

    /// Waits until a write that began after this call has been acknowledged, and returns the time that it
    /// took.
    pub(crate) fn wait_for_progress(&mut self, when: &str) -> Duration {
        let began = Instant::now();
        let probe = self.probe.with_deadline(self.time_for_a_write());
        loop {
            self.check_up();
            let action = Action::Set(self.recorder.new_value());
            let error = match smol::block_on(clients::call(&probe, &self.recorder, 0, action)) {
                Ok(Outcome::Open) => "its outcome is unknown".to_owned(),
                Ok(_) => return began.elapsed(),
                Err(error) => error.to_string(),
            };
            if began.elapsed() > WAIT_MAX {
                let (broken, nodes) = (&self.broken, self.describe());
                panic!("{when}: no write succeeds ({error}) with {broken:?}\n{nodes}");
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// A cut can leave the leader only a quorum with a slow disk in it, and it need not give way then (R10).
    /// A write waits for the sync that is under way there, and for its own. So does the opening of its session.
    fn time_for_a_write(&self) -> Duration {
        match self.disk_delays.values().filter(|delay| **delay < HUNG).max() {
            Some(slowest) if !self.broken.cut.is_empty() => CALL + 4 * *slowest,
            _ => CALL,
        }
    }

    /// The current leader. If several nodes claim to lead, the one in the highest term.
    pub(crate) fn leader(&self) -> Option<u8> {
        let statuses = self.nodes().filter_map(|node| self.status(node));
        let leading = statuses.filter(|status| status.view().role == Role::Leader);
        leading.max_by_key(|status| status.view().term).map(|status| status.view().node.get())
    }

    /// The status of a node, if it answers.
    pub(crate) fn status(&self, node: u8) -> Option<NodeStatus> {
        if self.broken.down.contains(&node) || self.broken.paused.contains(&node) {
            return None;
        }
        smol::block_on(self.cluster.client(node).ok()?.with_deadline(ANSWER).status(false)).ok()
    }

    /// The status of each node, one per line, and the members of the cluster.
    pub(crate) fn describe(&self) -> String {
        let mut words = String::new();
        for node in self.nodes() {
            let _ = match self.status(node) {
                Some(status) => {
                    let s = status.view();
                    let leader = s.leader.as_ref().map(|hint| hint.node.get());
                    writeln!(
                        words,
                        "node {node}: {:?} in term {}, leader {leader:?}; last {}, durable {}, commit {}, applied {}; \
                         obstacle {:?}",
                        s.role, s.term, s.last, s.durable, s.commit, s.applied, s.obstacle
                    )
                }
                None => writeln!(words, "node {node} does not say how it is"),
            };
        }
        let members = smol::block_on(self.probe.members());
        let members = members.map(|members| (members.index, members.settled, members.configuration));
        let _ = writeln!(words, "members (entry, whether it has settled, configuration): {members:?}");
        words
    }

    /// The outcomes of the clients' calls so far.
    pub(crate) fn counts(&self) -> Counts {
        self.clients.as_ref().map(Clients::counts).unwrap_or_default()
    }

    /// Checks that no node has ended by itself, that all running nodes live, and that no client got an answer
    /// that no fault explains.
    pub(crate) fn check_up(&mut self) {
        self.cluster.check_running().unwrap_or_else(|error| panic!("{error:#}"));
        if let Some(trouble) = self.liveness.trouble() {
            panic!("a running node does not live: {trouble}");
        }
        if let Some(trouble) = self.clients.as_ref().and_then(Clients::trouble) {
            panic!("a client met what no fault explains: {trouble}");
        }
    }

    /// Heals all faults, then checks that writes succeed, that the history is linearizable, and that all
    /// nodes hold the data that follows from the history. Finally stops the nodes.
    pub(crate) fn finish(self) -> Summary {
        self.finish_with_history().0
    }

    pub(crate) fn finish_with_history(mut self) -> (Summary, Vec<Call>) {
        self.heal_all();
        self.wait_for_progress("after everything was healed");
        let trouble = self.clients.take().and_then(Clients::stop);
        assert_eq!(trouble, None, "a client met what no fault explains");
        for key in 0..self.keys {
            self.read_back(key);
        }
        let calls = self.recorder.take();
        let summary = judge(&calls, self.directory.path());
        self.check_stores();
        assert_eq!(self.liveness.stop(), None, "a running node does not live");
        let status = wait_for("a leader", || self.status(self.leader()?));
        println!("    {summary:?}; term {}, {} entries", status.view().term, status.view().last);
        self.stop();
        (summary, calls)
    }

    /// Tries to write a quarter of a MiB beside the load, whose small values take long to fill a log or a link.
    pub(crate) fn write_much(&self) {
        let _ = smol::block_on(self.probe.set("much", vec![0; 256 << 10]));
    }

    /// Adds a final read of a key to the history.
    fn read_back(&self, key: Key) {
        wait_for("a read after everything was healed", || {
            smol::block_on(clients::call(&self.probe, &self.recorder, key, Action::Get)).ok()
        });
    }

    /// Checks that all nodes hold the same keys with the same revisions and values.
    fn check_stores(&mut self) {
        let last =
            wait_for("a leader that says how it is", || Some(self.status(self.leader()?)?.view().commit));
        let mut stores: Vec<Vec<KeyValue>> = Vec::new();
        for node in self.nodes() {
            smol::block_on(self.cluster.wait_applied(node, last, WAIT_MAX))
                .unwrap_or_else(|error| panic!("{error:#}\n{}", self.describe()));
            stores.push(self.store(node, last));
        }
        for (node, store) in self.nodes().zip(&stores) {
            assert!(*store == stores[0], "node {node} holds {store:?}, node 1 {:?}", stores[0]);
        }
    }

    /// All data of a node.
    fn store(&self, node: u8, applied: Index) -> Vec<KeyValue> {
        let client = self.cluster.client(node).unwrap();
        let client = client.with_consistency(quorate_client::Consistency::Local);
        let mut scan = client.scan(prefix(b"")).items_per_page(1000);
        let mut store = Vec::new();
        smol::block_on(async {
            while let Some(page) = scan.next_page().await {
                let page = page.unwrap();
                assert!(page.token.index() >= applied, "node {node} has gone back to {:?}", page.token);
                store.extend(page.items);
            }
        });
        store
    }

    fn stop(&mut self) {
        for node in self.nodes() {
            self.cluster.stop(node).unwrap_or_else(|error| panic!("{error:#}"));
        }
    }
}

/// Checks a history with both checkers. If it does not pass, it is saved in the directory.
pub(crate) fn judge(calls: &[Call], directory: &Path) -> Summary {
    match (checker::check(calls), porcupine::check(calls)) {
        (Ok(summary), Ok(steps)) => {
            println!("    porcupine's longest search has {steps} steps");
            summary
        }
        (by_positions, by_search) => {
            let mut sorted = calls.to_vec();
            sorted.sort_unstable_by_key(|call| call.called);
            let lines: String = sorted.iter().map(|call| format!("{call:?}\n")).collect();
            std::fs::write(directory.join("history"), lines).unwrap();
            panic!("the history does not pass\nchecker: {by_positions:?}\nporcupine: {by_search:?}")
        }
    }
}

#[test]
fn a_quorum_is_a_leader_that_hears_enough_or_enough_that_hear_each_other() {
    let quorums = |replicas, quorum| [Quorums::new(replicas, quorum).unwrap()];
    let cut = |cut: &[(u8, u8)]| Broken { cut: cut.iter().copied().collect(), ..Broken::default() };
    assert!(cut(&[]).leaves_a_quorum(&quorums(3, 3), None));
    assert!(cut(&[(2, 3)]).leaves_a_quorum(&quorums(3, 3), Some(1)));
    assert!(!cut(&[(2, 3)]).leaves_a_quorum(&quorums(3, 3), Some(2)));
    assert!(cut(&[(2, 3), (3, 1)]).leaves_a_quorum(&quorums(3, 2), Some(3)), "nodes 1 and 2 hear each other");
    assert!(!cut(&[(2, 3), (3, 1), (1, 2)]).leaves_a_quorum(&quorums(3, 2), Some(1)));
    // At n = 1 a leader can continue alone, but no other node can replace it.
    let all = cut(&[(1, 2), (1, 3)]);
    assert!(all.leaves_a_quorum(&quorums(3, 1), Some(1)) && !all.leaves_a_quorum(&quorums(3, 1), None));
    // Node 1 is cut off from nodes 2 and 3. While n changes between 1 and 2, neither side is sure to have a
    // quorum.
    assert!(all.leaves_a_quorum(&quorums(3, 2), Some(1)));
    assert!(!all.leaves_a_quorum(&[quorums(3, 2), quorums(3, 1)].concat(), Some(1)));
    // Node 1 hears two nodes that do not hear each other, and may lack entries that they have.
    let hub = Broken { down: BTreeSet::from([3]), hung: BTreeSet::from([5]), ..cut(&[(2, 4)]) };
    assert!(!hub.leaves_a_quorum(&quorums(5, 3), Some(3)) && hub.leaves_a_quorum(&quorums(5, 3), Some(1)));
    let hung = Broken { hung: BTreeSet::from([1]), ..Broken::default() };
    assert!(!hung.leaves_a_quorum(&quorums(3, 1), Some(1)) && hung.leaves_a_quorum(&quorums(3, 2), Some(1)));
}
