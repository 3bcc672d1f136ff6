//! The command-line options that say what to measure, and how they become a [`Plan`].

use std::path::PathBuf;
use std::time::Duration;

use quorate_protocol::{Durability, limits};

use super::load::{CALLS_PER_PROBE, CLIENTS, LoadOptions};
use super::words::{List, Quorum};
use super::{Format, plan_file};
use crate::analysis::fail_if::Condition;
use crate::model::failure::Failure;
use crate::model::figures::Limit;
use crate::model::plan::{
    Arrivals, Capacity, Case, Fault, LeaderSettings, Load, NodeLink, PeerKind, Plan, Preparation, ReadFrom,
    Rotation, Scenario, System, Volume, durability_text,
};
use crate::model::slo::Slo;
use crate::model::units::{format_bytes, parse_bytes, parse_duration, show_bytes};
use crate::systems::access::Access;
use crate::systems::directories::DataDirs;

/// The default number and length of the runs if a plan has several cases. `compare` needs five runs for a verdict.
const RUNS: (u32, Duration) = (5, Duration::from_secs(3));

/// The same for cases that [need no longer runs](Case::suits_brief_runs). More runs show smaller differences.
const BRIEF_RUNS: (u32, Duration) = (12, Duration::from_secs(1));

/// About how many bytes a log entry with a key of the usual size has besides its value.
const ENTRY_OVERHEAD_BYTES: u64 = 50;

/// The value of `--tls`.
#[derive(Clone, PartialEq, Debug)]
pub enum Tls {
    /// Whether the clusters that the harness starts use TLS.
    Switches(List<bool>),
    /// The directory with the certificates for a running cluster.
    Certificates(PathBuf),
}

/// What to measure.
#[derive(clap::Args, Clone, Debug)]
pub struct Measure {
    /// Replicas of the cluster, the leader included; a list measures each
    #[arg(long, value_name = "M[,M…]", default_value = "3", value_parser = parse_replicas, help_heading = "Cluster")]
    pub replicas: List<u8>,

    /// Shards, each a cluster of --replicas nodes; a list measures each. Lag is not measured then
    #[arg(long, value_name = "N[,N…]", help_heading = "Cluster")]
    pub shards: Option<List<u8>>,

    /// An emulated capacity: what each node can exchange with its clients, each way, such as 2MB/s
    #[arg(long, value_name = "RATE", help_heading = "Cluster")]
    pub capacity: Option<Capacity>,

    /// An emulated cloud volume for each node: "cloud" for 3000iops,125MB/s,1ms, or your own limits in that form
    #[arg(long, value_name = "LIMITS", help_heading = "Cluster")]
    pub volume: Option<Volume>,

    /// Replicas that must hold a write before it is acknowledged, the leader included: a number, a list (1,3), or
    /// "all". Each is compared with the one before [default: 2, even where that is no majority; 1 with one replica]
    #[arg(long, value_name = "N[,N…]|all", help_heading = "Cluster")]
    pub quorum: Option<Quorum>,

    /// What a node must do to hold a write: "fsync", sync it to its disk, or "os", hand it to the
    /// operating system
    #[arg(long, value_name = "fsync|os[,…]", default_value = "fsync", value_parser = parse_durabilities,
        help_heading = "Cluster")]
    pub durability: List<Durability>,

    /// The node that always leads [default: the nodes elect a leader]
    #[arg(long, value_name = "ID", help_heading = "Cluster")]
    pub leader: Option<u8>,

    /// Time between heartbeats of the leader [default: the server's, 50ms]
    #[arg(long, value_name = "T", value_parser = parse_duration, help_heading = "Cluster")]
    pub heartbeat: Option<Duration>,

    /// A follower that hears no leader for this long, or up to twice as long at random, starts an election
    /// [default: the server's, 300ms]
    #[arg(long, value_name = "T", value_parser = parse_duration, help_heading = "Cluster")]
    pub election_timeout: Option<Duration>,

    /// How long a leader answers reads without asking its followers again whether it still leads [default:
    /// none]
    #[arg(long, value_name = "T", value_parser = parse_duration, help_heading = "Cluster")]
    pub lease: Option<Duration>,

    /// How long nodes poll for events before they sleep; 0s: not at all [default: the server's, 150us]
    #[arg(long, value_name = "T[,T…]", value_parser = parse_times, help_heading = "Cluster")]
    pub busy_poll: Option<List<Duration>>,

    /// Encrypt all connections; off,on measures what that costs. With --connect: the directory with the
    /// certificates [default there: the variable QUORATE_TLS]
    #[arg(long, value_name = "off|on[,…]|DIR", num_args = 0..=1, default_missing_value = "on", default_value = "off",
        value_parser = parse_tls, help_heading = "Cluster")]
    pub tls: Tls,

    /// Delay and rate of the links to and from a node, each way, such as 2=5ms±1ms,10MB/s; give it once for
    /// each node. Between two such nodes the slower link counts. The clients are beside node 1
    #[arg(long, value_name = "NODE=LINK", help_heading = "Cluster")]
    pub link: Vec<NodeLink>,

    /// Measure another system instead, which must be installed: redis, postgres, etcd, or proxy for Quorate
    /// through `quorate redis`
    #[arg(long, value_name = "SYSTEM", help_heading = "Cluster", conflicts_with_all = ["connect", "link", "leader", "heartbeat", "election_timeout", "lease", "busy_poll", "tls"])]
    pub target: Option<PeerKind>,

    /// Measure the running cluster that has a node at one of these client addresses
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = parse_server, help_heading = "Cluster",
        conflicts_with_all = ["replicas", "durability", "leader", "heartbeat", "election_timeout", "lease",
            "busy_poll", "link", "fault", "scenario", "data_dir"])]
    pub connect: Vec<String>,

    /// For --connect to a cluster with users: a file with the access token of a user who may read and write the keys
    /// that begin with bench- [default: the token in the variable QUORATE_TOKEN]
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub token_file: Option<PathBuf>,

    /// For --connect with --quorum: allow the harness to change the cluster's quorum, which it restores at the
    /// end. Meanwhile the writes of all its clients get these quorums
    #[arg(long, help_heading = "Cluster")]
    pub change_quorum: bool,

    /// The load.
    #[command(flatten)]
    pub load: LoadOptions,

    /// A fault to cause while measuring, such as '3s pause 3'; give it once for each fault, in order of time
    #[arg(long, value_name = "FAULT", help_heading = "Faults")]
    pub fault: Vec<Fault>,

    /// A prepared set of faults
    #[arg(long, value_enum, value_name = "NAME", help_heading = "Faults", conflicts_with = "fault")]
    pub scenario: Option<Scenario>,

    /// For --scenario catch-up: how much of the log the paused follower must lack before it is resumed [default:
    /// 16MiB, or less if --rate writes too little for that]
    #[arg(long, value_name = "BYTES", default_value = "16MiB", hide_default_value = true, value_parser = parse_bytes,
        help_heading = "Faults")]
    pub backlog: u64,

    /// How often each case is measured, each time on new clusters [default: 1; without --duration and faults,
    /// several cases are measured 12 times each for 1s, or 5 times for 3s]
    #[arg(long, value_name = "R", default_value_t = 1, hide_default_value = true, help_heading = "Plan")]
    pub repeats: u32,

    /// Measure each case on its own cluster, one after the other, instead of in short runs in rotation
    #[arg(long, help_heading = "Plan")]
    pub in_order: bool,

    /// Find the maximum throughput that meets this goal, such as p99=5ms or p95=2ms,failed=1%; at low rates,
    /// runs take longer than --duration, to have enough calls; --fail-if then applies to the rate that was
    /// found
    #[arg(long, value_name = "GOAL", help_heading = "Plan", conflicts_with_all = ["rate", "repeats"])]
    pub slo: Option<Slo>,

    /// Run the plan in this file: the output of --dry-run, or the plan.json of a report
    #[arg(long, value_name = "FILE", help_heading = "Plan")]
    pub plan: Option<PathBuf>,

    /// Print the plan and do nothing
    #[arg(long, help_heading = "Plan")]
    pub dry_run: bool,

    /// Continue the report in this directory: run what is still missing of its plan, or of its search (--slo),
    /// in the same data directories
    #[arg(long, value_name = "DIR", help_heading = "Plan")]
    pub resume: Option<PathBuf>,

    /// Where results go.
    #[command(flatten)]
    pub output_options: OutputOptions,
}

/// Where results go, and what is shown.
#[derive(clap::Args, Clone, Debug)]
pub struct OutputOptions {
    /// Directory for the report; a report that is already there is moved to a new subdirectory [default: a
    /// new directory in ./results]
    #[arg(long, value_name = "DIR", help_heading = "Output")]
    pub output: Option<PathBuf>,

    /// Where the nodes keep their data during a run; choose a directory on the disk to be measured. Give it
    /// once for all nodes, or once for each node, in their order [default: the temporary directory, or /var/tmp
    /// if that is in memory]
    #[arg(long, value_name = "DIR", help_heading = "Output")]
    pub data_dir: Vec<PathBuf>,

    /// Format of the results printed at the end
    #[arg(long, value_enum, default_value_t = Format::Table, help_heading = "Output")]
    pub format: Format,

    /// Also print all results, single runs, events and what the words mean
    #[arg(long, help_heading = "Output")]
    pub verbose: bool,

    /// Show the progress of the run on the full screen
    #[arg(long, help_heading = "Output")]
    pub live: bool,

    /// End with exit code 3 if this condition is true for a figure of the table, such as 'p99>5ms',
    /// 'downtime>1s', 'failed>1%' or 'recovery>5s'; give it once for each condition
    #[arg(long, value_name = "CONDITION", help_heading = "Output")]
    pub fail_if: Vec<Condition>,

    /// What a command with --resume has to repeat of this command line, as words for a shell.
    #[arg(skip)]
    pub for_resume: Vec<String>,
}

impl OutputOptions {
    /// The directories in which the nodes of this plan keep their data.
    pub fn data_dirs(&self, plan: &Plan) -> Result<DataDirs, Failure> {
        DataDirs::new(&self.data_dir, plan.nodes_max()).map_err(Failure::WrongUse)
    }
}

impl Measure {
    /// Reads the plan from the file of --plan, or else makes one from the other options. The error tells the
    /// user which option to change. `connected` is the number of replicas of a running cluster whose quorum is changed.
    pub fn plan(&self, connected: u8) -> Result<Plan, Failure> {
        if let Some(file) = &self.plan {
            return plan_file::read(file)
                .map_err(|error| Failure::WrongUse(format!("--plan {}: {error}", file.display())));
        }
        if self.slo.is_some() && self.overloads() {
            return Err(Failure::WrongUse(
                "this scenario overloads the cluster on purpose: leave out --slo".to_owned(),
            ));
        }
        let plan = self.plan_of_options(connected).map_err(Failure::WrongUse)?;
        plan.check().map_err(Failure::WrongUse)?;
        self.slo.iter().try_for_each(|goal| goal.check(&plan)).map_err(Failure::WrongUse)?;
        if self.slo.is_some() && plan.cases.len() > 1 {
            let cases = plan.cases.len();
            return Err(Failure::WrongUse(format!(
                "--slo finds the maximum throughput for one case, but the options describe {cases} cases: give each \
                 option a single value, such as --quorum 2"
            )));
        }
        Ok(plan)
    }

    /// The credentials and permissions for a running cluster. Empty if `connects` is false.
    pub fn access(&self, connects: bool) -> Result<Access, Failure> {
        if !connects {
            return Ok(Access::default());
        }
        let certificates =
            if let Tls::Certificates(directory) = &self.tls { Some(&**directory) } else { None };
        Ok(Access {
            may_change_quorum: self.change_quorum,
            ..Access::find(certificates, self.token_file.as_deref())?
        })
    }

    fn plan_of_options(&self, connected: u8) -> Result<Plan, String> {
        self.load.check_read_from(false)?;
        if self.target.is_some() && self.load.read_from != [ReadFrom::Leader] {
            return Err("with --target, the leader answers all reads: leave --read-from out".to_owned());
        }
        let switches = if let Tls::Switches(List(switches)) = &self.tls { &switches[..] } else { &[false] };
        let mut cases = Vec::new();
        for load in self.load.loads(&[CLIENTS], self.slo.is_some() || self.overloads()) {
            for durability in &self.durability.0 {
                for (replicas, quorum) in self.quorums(connected)? {
                    for busy_poll in self.busy_polls() {
                        let case = self.case(replicas, quorum, *durability, load.clone())?;
                        cases.extend(switches.iter().map(|tls| Case {
                            busy_poll,
                            tls: *tls,
                            ..case.clone()
                        }));
                    }
                }
            }
        }
        cases = cases.into_iter().flat_map(|case| self.with_shards(case)).collect();
        let mut repeats = self.repeats;
        if cases.len() > 1 && self.can_choose_repeats() {
            // A condition may need the calls of a longer run.
            let is_brief = self.output_options.fail_if.is_empty() && cases.iter().all(Case::suits_brief_runs);
            let (count, duration) = if is_brief { BRIEF_RUNS } else { RUNS };
            repeats = count;
            cases.iter_mut().for_each(|case| self.load.shorten(&mut case.load, duration));
        }
        let rotation = (cases.len() > 1 && !self.in_order).then_some(Rotation::USUAL);
        // Probes tell for how long reads are stale. All cases get them, so that they have the same load.
        let needs_probes = self.asks_for_probes() || cases.iter().any(|case| case.load.allows_stale_reads());
        Ok(Plan {
            repeats,
            shuffle: repeats > 1 && !self.in_order,
            rotation,
            calls_per_probe: (!needs_probes).then_some(CALLS_PER_PROBE),
            ..Plan::new(self.load.seed, cases)
        })
    }

    fn asks_for_probes(&self) -> bool {
        let conditions = self.output_options.fail_if.iter().map(|condition| &condition.limit);
        self.load.has("--probes")
            || conditions.chain(self.slo.iter().flat_map(|goal| &goal.0)).any(Limit::needs_probes)
    }

    /// Whether the harness may choose how often and how long it measures. If the plan has faults, this choice
    /// is left to the user, as faults may need a long run.
    fn can_choose_repeats(&self) -> bool {
        let has_faults = self.scenario.is_some() || !self.fault.is_empty();
        !has_faults && !self.load.has("--repeats") && !self.load.has("--duration")
    }

    /// Returns the number of replicas and the quorum of each cluster to measure.
    fn quorums(&self, connected: u8) -> Result<Vec<(u8, u8)>, String> {
        if !self.connect.is_empty() && self.quorum.is_none() {
            return Ok(vec![(0, 0)]); // Both numbers are read from the running cluster later.
        }
        let mut quorums = Vec::new();
        for replicas in
            if self.connect.is_empty() { &self.replicas.0 } else { std::slice::from_ref(&connected) }
        {
            if *replicas == 1 && self.scenario.is_some() {
                return Err("a scenario needs a follower: choose at least --replicas 2".to_owned());
            }
            match &self.quorum {
                Some(Quorum::List(list)) => quorums.extend(list.iter().map(|quorum| (*replicas, *quorum))),
                Some(Quorum::All) => quorums.extend((1..=*replicas).map(|quorum| (*replicas, quorum))),
                None => quorums.push((*replicas, (*replicas).min(2))),
            }
        }
        Ok(quorums)
    }

    /// The case with each number of shards. A shard that a fault adds needs keys to move.
    fn with_shards(&self, mut case: Case) -> Vec<Case> {
        let shards = match &self.shards {
            Some(List(shards)) => &shards[..],
            None if case.adds_shard() => &[1],
            None => return vec![case],
        };
        case.preparation = case.adds_shard().then_some(Preparation::Fill);
        case.probes_per_second = if self.load.has("--probes") { case.probes_per_second } else { 0 };
        shards.iter().map(|shards| Case { shards: Some(*shards), ..case.clone() }).collect()
    }

    fn busy_polls(&self) -> Vec<Option<Duration>> {
        match &self.busy_poll {
            Some(List(times)) => times.iter().copied().map(Some).collect(),
            None => vec![None],
        }
    }

    fn leadership(&self) -> LeaderSettings {
        let Self { leader, heartbeat, election_timeout, lease, .. } = *self;
        LeaderSettings { leader, heartbeat, election_timeout, lease }
    }

    fn case(&self, replicas: u8, quorum: u8, durability: Durability, load: Load) -> Result<Case, String> {
        let system = match self.target {
            Some(peer) => System::Peer(peer),
            None if self.connect.is_empty() => System::Quorate,
            None => System::Connected(self.connect.clone()),
        };
        let mut case = Case {
            probes_per_second: if self.target.is_some() { 0 } else { self.load.probes },
            system,
            leadership: self.leadership(),
            links: self.link.clone(),
            faults: self.fault.clone(),
            capacity: self.capacity,
            volume: self.volume,
            ..Case::new(replicas, quorum, durability, load)
        };
        if self.overloads() {
            self.load.fit_to_overload(&mut case)?;
        }
        if let Some(scenario) = self.scenario {
            case.faults = scenario.faults(&case, self.backlog_bytes(&case.load)?);
        }
        // More calls in flight cost memory and time, so only loads that are likely to queue get a higher limit.
        if self.load.in_flight.is_none() && (case.has_bandwidth() || case.has_slowness()) {
            case.load.make_room();
        }
        Ok(case)
    }

    /// The backlog of `--scenario catch-up`. With one that the load never reaches, the follower would stay paused.
    fn backlog_bytes(&self, load: &Load) -> Result<u64, String> {
        // A search chooses its rates later.
        let (Some(Scenario::CatchUp), None, Arrivals::Open { per_second, .. }) =
            (self.scenario, &self.slo, load.arrivals)
        else {
            return Ok(self.backlog);
        };
        let writes = per_second
            * (1.0 - load.reads)
            * (load.duration - Scenario::catch_up_pause_at(load)).as_secs_f64();
        let value_bytes = load.value_bytes.min.midpoint(load.value_bytes.max);
        let entry_bytes =
            value_bytes.saturating_add(load.key_bytes.unwrap_or(0)).saturating_add(ENTRY_OVERHEAD_BYTES);
        let reachable = (writes * entry_bytes as f64) as u64;
        match self.load.has("--backlog") {
            _ if self.backlog <= reachable => Ok(self.backlog),
            // The rest of the run is left for catching up.
            false => Ok((reachable / 2).next_multiple_of(1 << 10)),
            true => Err(format!(
                "--backlog {} is never reached, as this load writes only about {} during the pause: choose a smaller \
                 --backlog, a higher --rate or a longer --duration",
                format_bytes(self.backlog),
                show_bytes(reachable)
            )),
        }
    }

    /// Whether the scenario brings its own load and limits.
    pub(super) fn overloads(&self) -> bool {
        matches!(self.scenario, Some(Scenario::Overload | Scenario::SlowLeader))
    }
}

pub(super) fn parse_replicas(text: &str) -> Result<List<u8>, String> {
    let max = limits::REPLICAS_MAX;
    let is_number = |word: &str| word.trim().parse().is_ok_and(|number: u8| (1..=max).contains(&number));
    match text.split(',').all(is_number) {
        true => text.parse(),
        false => Err(format!("choose a number from 1 to {max}, or several separated by commas")),
    }
}

/// Checks the form `HOST:PORT` without resolving the name.
pub(super) fn parse_server(text: &str) -> Result<String, String> {
    let is_address = text
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse().is_ok_and(|port: u16| port > 0));
    match is_address {
        true => Ok(text.to_owned()),
        false => Err(format!("{text:?} is not an address: write HOST:PORT")),
    }
}

fn parse_durabilities(text: &str) -> Result<List<Durability>, String> {
    List::parse(text, durability_text::parse)
}

fn parse_tls(text: &str) -> Result<Tls, String> {
    match text.split(',').all(|word| ["on", "off"].contains(&word.trim())) {
        true => List::parse(text, |word| Ok::<_, String>(word == "on")).map(Tls::Switches),
        false => Ok(Tls::Certificates(text.into())),
    }
}

fn parse_times(text: &str) -> Result<List<Duration>, String> {
    List::parse(text, parse_duration)
}

#[cfg(test)]
mod tests {
    use super::super::Command;
    use super::super::tests::{options_of, plan_of};
    use super::*;
    use crate::model::plan::{FaultTarget, Trigger};

    fn quorums_of(line: &str) -> Vec<(u8, u8)> {
        plan_of(line).unwrap().cases.iter().map(|case| (case.replicas, case.quorum)).collect()
    }

    #[test]
    fn without_options_it_is_the_case_of_the_readme() {
        let plan = Plan::new(1, vec![crate::model::plan::tests::case(2)]);
        assert_eq!(plan_of("").unwrap(), Plan { calls_per_probe: Some(50), ..plan });
    }

    #[test]
    fn several_busy_polls_are_cases_of_their_own() {
        let plan = plan_of("--busy-poll 0s,150us --quorum 1,2").unwrap();
        let [first, second] = [&plan.cases[0], &plan.cases[1]];
        assert_eq!(plan.cases.len(), 4);
        assert_eq!(first.server_options(), ["--busy-poll-us=0"]);
        assert_eq!(second.server_options(), ["--busy-poll-us=150"]);
        for (wrong, advice) in [
            ("5001us", "at most 5ms"),
            ("1ms,1000us", "is given twice"),
            ("150", "write a number and a unit"),
        ] {
            let said = plan_of(&format!("--busy-poll {wrong}")).unwrap_err();
            assert!(said.contains(advice), "{said}");
        }
    }

    #[test]
    fn a_cluster_with_tls_is_measured_beside_one_without() {
        let encrypted = |line: &str| options_of(line).map(|options| options.measure.tls);
        assert_eq!(encrypted(""), Ok(Tls::Switches(List(vec![false]))));
        assert_eq!(encrypted("--tls --quorum 2"), Ok(Tls::Switches(List(vec![true]))));
        assert_eq!(encrypted("--tls off,on"), Ok(Tls::Switches(List(vec![false, true]))));
        assert!(encrypted("--tls yes").unwrap_err().contains("takes on, off"));
        let planned = plan_of("--tls off,on").map(|plan| plan.cases.len());
        match cfg!(feature = "tls") {
            true => assert_eq!(planned, Ok(2)),
            false => assert!(planned.unwrap_err().contains("--features tls")),
        }
    }

    #[test]
    fn quorums_are_a_number_a_list_or_all_for_every_number_of_replicas() {
        assert_eq!(quorums_of("--replicas 5 --quorum 3"), [(5, 3)]);
        assert_eq!(quorums_of("--replicas 5 --quorum 3,1"), [(5, 3), (5, 1)]);
        assert_eq!(quorums_of("--replicas 2,3 --quorum all"), [(2, 1), (2, 2), (3, 1), (3, 2), (3, 3)]);
        assert_eq!(quorums_of("--replicas 1"), [(1, 1)]);
    }

    #[test]
    fn lists_are_measured_in_every_combination() {
        let plan =
            plan_of("--quorum 1,2 --durability fsync,os --clients 1,8 --value-size 100B,1KiB --rate 10,20");
        let plan = plan.unwrap();
        assert_eq!(plan.cases.len(), 32);
        let mut cases = plan.cases;
        cases.dedup();
        assert_eq!(cases.len(), 32, "some are equal");
        assert!(cases.iter().all(|case| case.load.in_flight == 64));
    }

    #[test]
    fn repeats_are_shuffled_unless_told_otherwise() {
        assert!(plan_of("--quorum all --repeats 5").unwrap().shuffle);
        assert!(!plan_of("--quorum all --repeats 5 --in-order").unwrap().shuffle);
    }

    #[test]
    fn several_cases_are_repeated_unless_the_length_of_a_run_is_given() {
        let times = |line: &str| {
            let plan = plan_of(line).unwrap();
            let Load { duration, warmup, .. } = plan.cases[0].load;
            (plan.repeats, duration.as_millis(), warmup.as_millis(), plan.shuffle)
        };
        assert_eq!(times("--quorum all"), (5, 3_000, 500, true));
        assert_eq!(times("--quorum all --warmup 1s"), (5, 3_000, 1_000, true));
        assert_eq!(times("--quorum all --duration 10s"), (1, 10_000, 2_000, false));
        assert_eq!(times("--quorum all --repeats 1"), (1, 10_000, 2_000, false));
        assert_eq!(times("--quorum all --scenario leader-kill"), (1, 10_000, 2_000, false));
        assert_eq!(times("--quorum 2"), (1, 10_000, 2_000, false));
    }

    #[test]
    fn scenarios_and_faults_are_in_the_plan() {
        let plan = plan_of("--scenario catch-up --backlog 2MiB --duration 8s").unwrap();
        let trigger = Trigger::Behind { node: FaultTarget::Follower, bytes: 2 << 20 };
        assert_eq!(plan.cases[0].faults[1].trigger, trigger);
        let plan = plan_of("--link 2=5ms+-1ms --link 3=10MB/s").unwrap();
        assert_eq!(plan.cases[0].links.len(), 2);
        assert!(plan.cases[0].needs_proxy());
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_advice() {
        for (line, advice) in [
            ("--replicas 3 --quorum 4", "from 1 to 3; change --quorum or --replicas"),
            ("--replicas 0", "choose a number from 1 to"),
            ("--quorum some", "a list like 1,3, or all"),
            ("--clients 0", "--clients 0 is out of range"),
            ("--rate 0", "--rate 0 is out of range"),
            ("--rate fast", "is not a number"),
            ("--reads 200%", "50%"),
            ("--link 2", "2=5ms"),
            ("--link 4=5ms", "no node 4"),
            ("--scenario leader-drown", "possible values"),
            ("--scenario leader-kill --leader 1", "leave out --leader"),
            ("--leader 4", "there is no node 4"),
            ("--scenario catch-up --rate 1k --backlog 16MiB", "is never reached"),
            ("--scenario leader-disk-loss --connect 127.0.0.1:7401", "cannot be used with"),
            ("--scenario catch-up --replicas 1", "choose at least --replicas 2"),
            ("--replicas 1000", "choose a number from 1 to"),
            ("--rate -5", "--rate -5 is out of range"),
            ("--connect foo", "write HOST:PORT"),
            ("--value-size 100GB", "write a number and a unit"),
            ("--value-size 10000MiB", "too large"),
            ("--connect 127.0.0.1:7401 --quorum 2", "allow that with --change-quorum"),
            ("--slo p99=5ms --rate 10", "cannot be used with"),
            ("--plan /no/such/file", "cannot be read"),
            ("--target mysql", "redis"),
            ("--slo p99=5ms --quorum all", "a single value"),
            ("--plan p --rate 5 --connect 127.0.0.1:7401", "leave out --connect and --rate"),
            ("--plan p --quorum 3", "--plan decides everything that is measured: leave out --quorum"),
            ("--resume r --quorum 2 --dry-run", "leave out --quorum and --dry-run"),
            ("--resume r --plan p", "leave out --plan"),
            ("--resume r --output o", "leave out --output"),
        ] {
            let refused = plan_of(line).expect_err(line);
            assert!(refused.contains(advice), "{line}: {refused}");
            assert_eq!(refused.lines().count(), 1, "{refused}");
        }
    }

    #[test]
    fn a_search_for_a_rate_can_have_conditions() {
        let options = options_of("--slo p99=5ms --fail-if writes/s<10000").unwrap();
        assert!(options.measure.plan(0).is_ok() && options.measure.output_options.fail_if.len() == 1);
    }

    #[test]
    fn a_number_of_clients_that_was_given_is_the_only_one() {
        let Some(Command::Versus(versus)) = options_of("versus --clients 64").unwrap().command else {
            panic!("another command")
        };
        let clients = |loads: Vec<Load>| loads.iter().map(|load| load.clients).collect::<Vec<_>>();
        assert_eq!(clients(versus.load.loads(&[1, CLIENTS], false)), [64]);
        let load = options_of("").unwrap().measure.load;
        assert_eq!(clients(load.loads(&[1, CLIENTS], false)), [1, 64]);
    }

    #[test]
    fn a_subcommand_has_options_of_its_own() {
        assert!(matches!(options_of("compare a b").unwrap().command, Some(Command::Compare(_))));
        assert!(matches!(options_of("versus --quorum 2").unwrap().command, Some(Command::Versus(_))));
        assert!(options_of("--quorum 2 versus").is_err());
        assert!(options_of("report").is_err());
    }

    #[test]
    fn the_default_backlog_shrinks_only_for_a_load_that_cannot_reach_it() {
        let resume = |load: &str| {
            plan_of(&format!("--scenario catch-up {load}")).unwrap().cases[0].faults[1].trigger.to_string()
        };
        assert_eq!(
            ["", "--rate 20k", "--rate 1k", "--rate 1k --backlog 1MiB"].map(resume),
            ["16MiB", "16MiB", "641KiB", "1MiB"].map(|bytes| format!("behind follower {bytes}"))
        );
    }
}
