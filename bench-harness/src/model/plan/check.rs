//! Checks that a plan can be run, whether it comes from the command line or from an edited file.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::load::{KEY_BYTES_MAX, VALUE_BYTES_MIN};
use quorate_protocol::{Quorums, limits};
use quorate_server::server::BUSY_POLL_MAX;

use super::{
    Action, Arrivals, Case, Fault, FaultTarget, Load, PeerKind, Plan, Preparation, ReadFrom, System, Trigger,
    VERSION,
};
use crate::model::units::{counted, format_duration};

/// Highest number of clients in one run. Each is a TCP connection, and a server accepts 4,096 at once.
const CLIENTS_MAX: u64 = 4_000;

/// Highest number of unanswered calls of one client. The server has the same limit for each connection.
pub(super) const IN_FLIGHT_MAX: u64 = 16 << 10;

/// Highest number of unanswered calls of all clients together. Each takes a task and a buffer in the harness.
const IN_FLIGHT_TOTAL_MAX: u64 = 1 << 20;

/// Highest number of keys in one run. It is limited because the harness remembers what it wrote to each key.
const KEYS_MAX: u64 = 100_000_000;

/// The shortest keys in bytes. In a running cluster they have a longer prefix.
const KEY_BYTES_MIN: u64 = 16;
const CONNECTED_KEY_BYTES_MIN: u64 = 32;

/// Lowest and highest value of --rate, in calls per second.
const RATE_MIN: f64 = 0.01;
const RATE_MAX: f64 = 10_000_000.0;

/// Longest measured time and longest warm-up of a case.
pub(super) const TIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// Highest number of runs in one plan: cases times repeats.
const RUNS_MAX: u64 = 10_000;

/// Highest number of probes per second and follower. A probe measures when an acknowledged write can be read
/// from the follower.
const PROBES_MAX: u64 = 1_000;

/// Highest number of characters in the name of a topology.
const TOPOLOGY_LETTERS_MAX: usize = 30;

/// Number of files that the harness or a node may open besides the connections of the clients.
const OPEN_FILES_SPARE: u64 = 100;

/// Whether the nodes of this build have the offline tools, with which the harness restores a cluster.
pub const CAN_RESTORE: bool = cfg!(any(feature = "tls", not(feature = "quick-build")));

/// The part of a plan that has an error.
pub(crate) enum Location {
    WholePlan,
    /// A field of the plan itself, by its name in JSON.
    Field(&'static str),
    /// A case, counted from 0.
    Case(usize),
}

impl Plan {
    /// Checks whether the plan can be run. The error is one sentence that says what to change.
    pub fn check(&self) -> Result<(), String> {
        self.check_with_location().map_err(|(_, error)| error)
    }

    /// Like [`check`](Self::check), but also returns where the error is.
    pub(crate) fn check_with_location(&self) -> Result<(), (Location, String)> {
        if self.version != VERSION {
            let error = format!(
                "the plan has version {}, and this harness reads {VERSION}: make a new one with --dry-run",
                self.version
            );
            return Err((Location::Field("version"), error));
        }
        if self.cases.is_empty() {
            let error = "the plan has no case to measure: make a new plan with --dry-run";
            return Err((Location::WholePlan, error.to_owned()));
        }
        let repeats_max = RUNS_MAX / self.cases.len().min(RUNS_MAX as usize) as u64;
        check_range("repeats", self.repeats.into(), 1, repeats_max)
            .map_err(|error| (Location::Field("repeats"), error))?;
        if self.case_repeats.len() > self.cases.len()
            || self.case_repeats.iter().any(|repeats| !(1..=self.repeats).contains(repeats))
        {
            let error = format!(
                "the field \"case_repeats\" of the plan is wrong: write a number from 1 to {} for each \
                 case, or leave it out",
                self.repeats
            );
            return Err((Location::Field("case_repeats"), error));
        }
        for (number, case) in self.cases.iter().enumerate() {
            case.check().map_err(|error| (Location::Case(number), error))?;
        }
        Ok(())
    }
}

impl Case {
    /// Checks whether the case can be run. The error is one sentence that says what to change.
    pub fn check(&self) -> Result<(), String> {
        self.load.check()?;
        check_range("probes", self.probes_per_second.into(), 0, PROBES_MAX)?;
        self.check_shards()?;
        let is_connected = matches!(self.system, System::Connected(_));
        if let Some(bytes) = self.load.key_bytes {
            let least = if is_connected { CONNECTED_KEY_BYTES_MIN } else { KEY_BYTES_MIN };
            check_range("key-size", bytes, least, KEY_BYTES_MAX as u64)?;
        }
        if self.receipts && !is_connected {
            return Err("the field \"receipts\" needs a running cluster: leave it out".to_owned());
        }
        if self.volume.is_some() && !matches!(self.system, System::Quorate | System::Build(_)) {
            return Err("--volume needs Quorate nodes that the harness starts: leave it out".to_owned());
        }
        for (option, is_given) in [
            ("--busy-poll", self.busy_poll.is_some()),
            ("--tls", self.tls),
            ("--capacity", self.capacity.is_some()),
        ] {
            if is_given && self.system != System::Quorate {
                return Err(format!(
                    "{option} needs Quorate nodes that the harness starts: do not combine it with --connect or --target"
                ));
            }
        }
        // The topology's name appears in tables and spreadsheets, so it must be short and plain.
        let is_name = self.place.starts_with(char::is_alphanumeric)
            && self.place.chars().all(|letter| letter.is_alphanumeric() || " -".contains(letter));
        if !self.place.is_empty() && (!is_name || self.place.chars().count() > TOPOLOGY_LETTERS_MAX) {
            return Err(format!(
                "{:?} is no name for a topology: choose up to {TOPOLOGY_LETTERS_MAX} letters, digits, spaces and hyphens",
                self.place
            ));
        }
        if !self.slow_disks.is_empty() && self.system != System::Quorate {
            return Err("slow disks need nodes of this build that the harness starts".to_owned());
        }
        if matches!(
            (self.preparation, &self.system),
            (Some(_), System::ReplicationModel(_))
                | (
                    Some(Preparation::Restart),
                    System::Connected(_)
                        | System::Peer(PeerKind::Postgres | PeerKind::Etcd | PeerKind::Proxy)
                )
        ) {
            return Err(format!("{} cannot have this \"preparation\": leave the field out", self.system));
        }
        if self.tls && !cfg!(feature = "tls") {
            return Err("this harness was built without TLS: build it with --features tls".to_owned());
        }
        if let System::Connected(servers) = &self.system {
            // Replicas and quorum are not checked, because the running cluster has its own.
            return match (servers.is_empty(), self.links.is_empty() && self.faults.is_empty()) {
                (true, _) => Err("--connect names no server: write HOST:PORT,…".to_owned()),
                (_, false) => Err("--link, --fault and --scenario need nodes that the harness starts: \
                                   do not combine them with --connect"
                    .to_owned()),
                _ => Ok(()),
            };
        }
        if let Some(time) = self.busy_poll.filter(|time| *time > BUSY_POLL_MAX) {
            let (time, max) = (format_duration(time), format_duration(BUSY_POLL_MAX));
            return Err(format!("--busy-poll {time} is too long: choose at most {max}"));
        }
        let replicas = self.replicas;
        Quorums::new(replicas, self.quorum)
            .map_err(|error| format!("{error}; change --quorum or --replicas"))?;
        match &self.system {
            System::Peer(peer) => self.check_peer(*peer),
            System::ReplicationModel(replication) => self.check_model(*replication),
            _ => self.leadership.check(replicas).and_then(|()| self.check_faults()),
        }
    }

    fn check_peer(&self, peer: PeerKind) -> Result<(), String> {
        if !self.links.is_empty()
            || self
                .faults
                .iter()
                .any(|fault| !matches!((fault.trigger, &fault.action), (Trigger::At(_), Action::Surge(_))))
        {
            return Err(format!(
                "--link, --scenario and all faults but a surge need Quorate nodes: do not combine them with --target {peer}"
            ));
        }
        self.check_faults()?;
        check_range("clients", self.load.clients.into(), 1, peer.clients_max().into())
    }

    /// Whether `node` is certain to be the leader. This is so if the fault calls it `leader`, or if its
    /// number is that of the configured leader.
    fn leads(&self, node: FaultTarget) -> bool {
        node == FaultTarget::Leader
            || self.leadership.leader.is_some_and(|leader| node == FaultTarget::Node(leader))
    }

    pub(super) fn check_faults(&self) -> Result<(), String> {
        let slowed =
            self.links.iter().map(|link| link.node).chain(self.slow_disks.iter().map(|disk| disk.node));
        let named = slowed.map(FaultTarget::Node).chain(self.faults.iter().flat_map(|fault| {
            let behind = match fault.trigger {
                Trigger::Behind { node, .. } => Some(node),
                Trigger::At(_) => None,
            };
            fault.action.nodes().into_iter().chain(behind)
        }));
        for node in named {
            match node {
                FaultTarget::Node(node) if !(1..=self.replicas).contains(&node) => {
                    return Err(format!("there is no node {node}: the nodes are 1 to {}", self.replicas));
                }
                FaultTarget::Follower if self.replicas == 1 => {
                    return Err(
                        "a cluster of one replica has no follower: choose at least --replicas 2".to_owned()
                    );
                }
                _ => {}
            }
        }
        for (position, link) in self.links.iter().enumerate() {
            if self.links[..position].iter().any(|other| other.node == link.node) {
                return Err(format!(
                    "there are two --link for node {}: give its delay and rate in one",
                    link.node
                ));
            }
        }
        let mut earlier = Duration::ZERO;
        let mut stopped = StoppedNodes::default();
        for fault in &self.faults {
            match fault.trigger {
                Trigger::At(time) if time >= self.load.duration => {
                    return Err(format!(
                        "\"{fault}\" is after the end of the run: choose a longer --duration"
                    ));
                }
                Trigger::At(time) if time < earlier => {
                    return Err(format!(
                        "\"{fault}\" is listed after a later fault: list faults in order of time"
                    ));
                }
                Trigger::At(time) => earlier = time,
                Trigger::Behind { node, .. } if self.leads(node) => {
                    return Err(format!(
                        "\"{fault}\" waits until the leader lags behind itself, which never happens: name a \
                         follower"
                    ));
                }
                Trigger::Behind { .. } => {}
            }
            if let Action::Kill(node) = fault.action
                && self.leadership.leader.is_some()
                && self.leads(node)
            {
                return Err(format!(
                    "\"{fault}\" would kill the configured leader, and no other node can replace it: name a follower, \
                     or leave out --leader"
                ));
            }
            stopped.follow(fault)?;
            self.check_surge(fault)?;
        }
        match self.destroyed_disks() {
            disks if disks >= usize::from(self.replicas) => {
                Err("destroy-disk would leave no disk to recover from: choose more --replicas".to_owned())
            }
            1.. if !CAN_RESTORE => {
                Err("destroy-disk needs the offline tools: build without the feature quick-build".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn check_surge(&self, fault: &Fault) -> Result<(), String> {
        let Action::Surge(times) = fault.action else { return Ok(()) };
        let added = self.load.added_by_surge(times);
        // A surge must begin at a full second, as its per-second counts are added to those of the run.
        let is_aligned = matches!(fault.trigger, Trigger::At(time) if time.subsec_nanos() == 0);
        let wrong = match added {
            _ if self.load.arrivals == Arrivals::Closed => "multiplies the rate of the load: choose a --rate",
            Some(_) if !is_aligned => "has to begin at a full second: write a time such as 3s",
            Some(added) if added.check().is_err() => {
                "adds a rate that is out of range: choose another factor or --rate"
            }
            Some(_) if 2 * u64::from(self.load.clients) > CLIENTS_MAX => {
                "doubles the connections: choose fewer --clients"
            }
            _ => return Ok(()),
        };
        Err(format!("\"{fault}\" {wrong}"))
    }
}

/// The nodes that earlier faults of the plan have killed or paused.
#[derive(Default)]
struct StoppedNodes {
    dead: BTreeSet<FaultTarget>,
    paused: BTreeSet<FaultTarget>,
    without_disk: BTreeSet<FaultTarget>,
}

impl StoppedNodes {
    /// Checks that a fault is possible after the earlier ones. Only a killed node can be restarted, and only
    /// a paused node can be resumed. A killed node cannot be paused, resumed or killed again.
    fn follow(&mut self, fault: &Fault) -> Result<(), String> {
        match fault.action {
            Action::Restart(node)
            | Action::Resume(node)
            | Action::DestroyDisk(node)
            | Action::Kill(node @ FaultTarget::Node(_))
            | Action::Pause(node @ FaultTarget::Node(_))
                if self.without_disk.contains(&node) =>
            {
                Err(format!(
                    "\"{fault}\" is impossible, as that node has lost its disk and stays down until the load ends: \
                     leave this fault out, or name another node by its number"
                ))
            }
            Action::DestroyDisk(node) => {
                self.without_disk.insert(node);
                Ok(())
            }
            Action::Restart(node) if !self.dead.remove(&node) => {
                Err(format!("\"{fault}\" starts a node that is running: kill it first"))
            }
            Action::Kill(node) | Action::Pause(node) | Action::Resume(node) if self.dead.contains(&node) => {
                Err(format!("\"{fault}\" is impossible, as the node was killed before: restart it first"))
            }
            Action::Pause(node) if !self.paused.insert(node) => {
                Err(format!("\"{fault}\" pauses a node that is already paused: resume it first"))
            }
            Action::Resume(node) if !self.paused.remove(&node) => {
                Err(format!("\"{fault}\" resumes a node that is not paused: pause it first"))
            }
            Action::Kill(node) => {
                self.dead.insert(node);
                self.paused.remove(&node);
                Ok(())
            }
            Action::Cut { from, to } if from == to => {
                Err(format!("\"{fault}\" names the same node twice: name the two ends of a link"))
            }
            _ => Ok(()),
        }
    }
}

impl Load {
    fn check(&self) -> Result<(), String> {
        let (clients, in_flight) = (u64::from(self.clients), u64::from(self.in_flight));
        check_range("clients", clients, 1, CLIENTS_MAX)?;
        check_range("in-flight", in_flight, 1, IN_FLIGHT_MAX)?;
        if clients * in_flight > IN_FLIGHT_TOTAL_MAX {
            return Err(format!(
                "--clients {clients} times --in-flight {in_flight} is {} unanswered calls: choose lower numbers, \
                 for at most {IN_FLIGHT_TOTAL_MAX} calls",
                clients * in_flight
            ));
        }
        check_range("keys", self.keys, 1, KEYS_MAX)?;
        let (least, most) = (VALUE_BYTES_MIN as u64, limits::VALUE_BYTES_MAX as u64);
        check_range("value-size", self.value_bytes.min, least, most)?;
        check_range("value-size", self.value_bytes.max, self.value_bytes.min, most)?;
        if !(0.0..=1.0).contains(&self.reads) {
            return Err(format!("--reads {} is out of range: choose from 0% to 100%", self.reads));
        }
        if let Arrivals::Open { per_second, .. } = self.arrivals
            && !(RATE_MIN..=RATE_MAX).contains(&per_second)
        {
            return Err(format!(
                "--rate {per_second} is out of range: choose a number of calls per second from {RATE_MIN} to {RATE_MAX}"
            ));
        }
        if self.duration.is_zero() {
            return Err("--duration 0s measures nothing: choose for example 10s".to_owned());
        }
        if self.duration.max(self.warmup) > TIME_MAX {
            return Err("--duration and --warmup can be at most 24h each".to_owned());
        }
        if !(Duration::from_millis(1)..=Duration::from_secs(3600)).contains(&self.deadline) {
            return Err("--timeout is out of range: choose from 1ms to 1h".to_owned());
        }
        Ok(())
    }
}

fn check_range(name: &str, number: u64, min: u64, max: u64) -> Result<(), String> {
    match (min..=max).contains(&number) {
        true => Ok(()),
        false => Err(format!("--{name} {number} is out of range: choose a number from {min} to {max}")),
    }
}

/// Checks whether the harness and the nodes are allowed to open enough files for the plan. The harness and
/// the leader need one socket per client and shard, and more for reads and the proxy. Without this check, a run
/// would fail later with an unclear error. `limit` is the shell's limit on open files.
pub fn check_open_files(plan: &Plan, limit: Option<u64>) -> Result<(), String> {
    let clients = plan.most_at_once(|case| case.load.clients.into());
    let reads = plan.cases.iter().any(|case| case.load.reads > 0.0);
    let sockets = |case: &Case| {
        let nodes = match case.load.read_from {
            ReadFrom::Spread | ReadFrom::Nearest | ReadFrom::Replicas => u64::from(case.replicas) + 1,
            ReadFrom::Leader | ReadFrom::Followers => 1 + u64::from(reads),
        };
        let ends = if case.capacity.is_some() || !case.client_links().is_empty() { 3 } else { 1 };
        let surges =
            case.faults.iter().filter(|fault| matches!(fault.action, Action::Surge(times) if times > 1.0));
        (1 + surges.count() as u64)
            * u64::from(case.load.clients)
            * u64::from(case.started_shards())
            * nodes
            * ends
    };
    let needed = plan.most_at_once(sockets) + OPEN_FILES_SPARE;
    match limit {
        Some(limit) if limit < needed => Err(format!(
            "{} and the nodes need {needed} open files, but this shell allows {limit}: \
             raise the limit with \"ulimit -n {needed}\", or choose fewer --clients",
            counted(clients, "client")
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::case;
    use super::*;

    fn refused(change: impl FnOnce(&mut Case)) -> String {
        let mut case = case(2);
        change(&mut case);
        case.check().expect_err("it was taken")
    }

    #[test]
    fn what_cannot_be_run_is_refused_with_advice() {
        assert!(refused(|case| case.quorum = 4).contains("from 1 to 3; change --quorum"));
        assert!(refused(|case| case.load.clients = 0).contains("--clients 0 is out of range"));
        assert!(refused(|case| case.load.reads = 1.5).contains("from 0% to 100%"));
        assert!(refused(|case| case.load.duration = Duration::ZERO).contains("measures nothing"));
        let rate = |per_second| Arrivals::Open { per_second, spacing: super::super::Spacing::Constant };
        for bad in [0.0, f64::NAN, f64::INFINITY, 1e9] {
            assert!(refused(|case| case.load.arrivals = rate(bad)).contains("--rate"), "{bad}");
        }
        assert!(
            refused(|case| (case.load.clients, case.load.in_flight) = (4000, 16_384))
                .contains("unanswered calls")
        );
    }

    #[test]
    fn faults_that_make_no_sense_are_refused() {
        for (faults, advice) in [
            (&["3s pause 4"][..], "no node 4"),
            (&["10s pause 2"], "longer --duration"),
            (&["3s pause 2", "2s resume 2"], "in order of time"),
            (&["3s restart leader"], "kill it first"),
            (&["3s kill leader", "4s pause leader"], "restart it first"),
            (&["behind leader 1MiB heal"], "lags behind itself"),
            (&["3s restart 2"], "kill it first"),
            (&["3s kill 2", "4s pause 2"], "restart it first"),
            (&["3s kill 2", "4s kill 2"], "restart it first"),
            (&["3s resume 2"], "pause it first"),
            (&["3s pause 2", "4s pause 2"], "resume it first"),
            (&["3s cut 2>2"], "two ends"),
            (&["3s kill 2", "3s destroy-disk 2", "4s restart 2"], "has lost its disk"),
            (&["3s destroy-disk 2", "4s pause 2"], "has lost its disk"),
            (&["3s destroy-disk 1", "3s destroy-disk 2", "3s destroy-disk 3"], "no disk to recover from"),
        ] {
            let faults = faults.iter().map(|fault| fault.parse().unwrap()).collect();
            let said = refused(|case| case.faults = faults);
            assert!(said.contains(advice), "{said}");
        }
    }

    #[test]
    fn a_configured_leader_is_not_killed_and_is_never_behind() {
        for (fault, advice) in [
            ("3s kill 2", "leave out --leader"),
            ("3s kill leader", "leave out --leader"),
            ("behind 2 1MiB heal", "lags behind itself"),
        ] {
            let said = refused(|case| {
                case.leadership.leader = Some(2);
                case.faults = vec![fault.parse().unwrap()];
            });
            assert!(said.contains(advice), "{said}");
        }
        assert!(refused(|case| case.leadership.leader = Some(4)).contains("there is no node 4"));
        let said = refused(|case| {
            case.leadership.leader = Some(1);
            case.leadership.lease = Some(Duration::from_millis(100));
        });
        assert!(said.contains("leave out --lease"), "{said}");
    }

    #[test]
    fn a_node_has_one_link_setting() {
        let link = |text: &str| super::super::NodeLink::new(2, text.parse().unwrap());
        let said = refused(|case| case.links = vec![link("5ms"), link("6ms")]);
        assert!(said.contains("in one"), "{said}");
    }

    #[test]
    fn only_servers_that_are_started_can_be_told_to_look_busily_or_to_encrypt() {
        for system in [System::Connected(vec!["127.0.0.1:7401".to_owned()]), System::Peer(PeerKind::Redis)] {
            let settings: [fn(&mut Case); 2] =
                [|case| case.busy_poll = Some(Duration::ZERO), |case| case.tls = true];
            for set in settings {
                let said = refused(|case| {
                    case.system = system.clone();
                    set(case);
                });
                assert!(said.contains("do not combine it with"), "{said}");
            }
        }
    }

    #[test]
    fn a_cluster_that_runs_elsewhere_is_not_harmed() {
        let connected = || System::Connected(vec!["127.0.0.1:7401".to_owned()]);
        let said = refused(|case| {
            case.system = connected();
            case.faults = vec!["3s pause 2".parse().unwrap()];
        });
        assert!(said.contains("do not combine them with --connect"), "{said}");
        let mut measured = case(2);
        measured.system = connected();
        measured.replicas = 0;
        measured.quorum = 0;
        measured.check().unwrap();
    }

    #[test]
    fn a_plan_of_another_version_or_without_cases_is_refused() {
        let mut plan = Plan::new(1, vec![case(2)]);
        plan.check().unwrap();
        plan.version = 1;
        assert!(plan.check().unwrap_err().contains("--dry-run"));
        assert!(Plan::new(1, Vec::new()).check().unwrap_err().contains("no case"));
    }

    #[test]
    fn more_clients_than_open_files_are_refused_with_the_command_that_helps() {
        let plan = Plan::new(1, vec![case(2)]);
        check_open_files(&plan, Some(164)).unwrap();
        check_open_files(&plan, None).unwrap();
        assert!(check_open_files(&plan, Some(100)).unwrap_err().contains("\"ulimit -n 164\""));
    }
}
