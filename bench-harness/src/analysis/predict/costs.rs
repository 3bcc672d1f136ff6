//! How long a write waits for syncs and messages, apart from the delays of `--link`. These times are given on
//! the command line, measured on this machine, or taken from a report.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use fastrand::Rng;
use quorate_protocol::Durability;

use super::model::latencies;
use crate::model::failure::Failure;
use crate::model::plan::{Arrivals, Case, LinkSettings, NodeLink, System};
use crate::model::report::{Disk, Distribution, Environment, FsyncProbe, Report, Run};
use crate::model::statistics::median;
use crate::model::units::{counted, format_duration, listed, show_us};

const LEFT_OUT: &str = "\
Left out: load and batching, as each write is alone and waits for no other; CPU time; and that nodes may \
be slow at the same time. Under load writes take longer.";

const LEFT_OUT_OF_REPORTS: &str = "\
Left out: that the load changes with the latency. The leader's disk is assumed to be as fast as those of its followers.";

/// A distribution of times: quantiles from 0 to 1 in ascending order, with their times in microseconds.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Times(Vec<(f64, u64)>);

impl Times {
    pub(crate) fn constant(us: u64) -> Self {
        Self(vec![(0.5, us)])
    }

    fn of_syncs(probe: &FsyncProbe) -> Self {
        let FsyncProbe { p10_us, p50_us, p90_us, p99_us, max_us, .. } = *probe;
        Self(vec![(0.1, p10_us), (0.5, p50_us), (0.9, p90_us), (0.99, p99_us), (1.0, max_us)])
    }

    /// Merges distributions, which must be in microseconds.
    fn of(distributions: &[&Distribution]) -> anyhow::Result<Self> {
        let mut all = Distribution::default();
        for more in distributions {
            all = all.merged(more)?;
        }
        let histogram = all.histogram()?;
        let quantiles = (0..=1000).map(|step| f64::from(step) / 1000.0);
        let times = histogram.value_at_quantiles(quantiles.clone()).map(|time| time / all.hdr_scale.max(1));
        Ok(Self(quantiles.zip(times).collect()))
    }

    /// The time at a quantile. Between known quantiles it is interpolated.
    pub(crate) fn at(&self, quantile: f64) -> u64 {
        let above = self.0.partition_point(|(known, _)| *known < quantile);
        let below = above.checked_sub(1).and_then(|below| self.0.get(below));
        match (below, self.0.get(above)) {
            (Some((from, low)), Some((to, high))) => {
                let part = (quantile - from) / (to - from);
                (*low as f64 + part * (*high as f64 - *low as f64)).round() as u64
            }
            (Some((_, only)), None) | (None, Some((_, only))) => *only,
            (None, None) => 0,
        }
    }

    pub(crate) fn draw(&self, random: &mut Rng) -> u64 {
        self.at(random.f64())
    }
}

/// How long a write waits for syncs and messages, apart from the delays of `--link`.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Costs {
    /// Time that a request takes from the client to the leader, plus the time that the answer takes back.
    pub(crate) client: Times,
    /// Time from appending an entry at the leader until the entry is durable there: one for each leader, node 1
    /// first, or one for all.
    syncs: Vec<Times>,
    /// Time from sending an entry to a follower until the follower's acknowledgement arrives. It is the sum
    /// of the listed times, such as one for the network and one for the follower's sync.
    ///
    /// A key of the map is a pair of node numbers: (leader, follower). The entry with the key None applies to
    /// all pairs that have no entry of their own.
    followers: BTreeMap<Option<(u8, u8)>, Vec<Times>>,
    /// Whether all followers are slow at the same moments, because they share the disk and the processors of
    /// one machine. If false, their times are independent.
    pub(crate) are_slow_together: bool,
    /// The number of replicas of the measured cluster. None if no cluster was measured.
    pub(crate) replicas: Option<u8>,
    /// Notes for the user: where these times come from, and what they leave out.
    pub(crate) remarks: Vec<String>,
}

impl Costs {
    /// Time from appending an entry at this leader until the entry is durable there.
    pub(crate) fn sync(&self, leader: u8) -> &Times {
        self.syncs.get(usize::from(leader) - 1).unwrap_or(&self.syncs[0])
    }

    /// Time from sending an entry to a follower until the follower's acknowledgement arrives. It is the sum
    /// of the returned times. None if the follower was not measured with this leader.
    pub(crate) fn follower(&self, leader: u8, follower: u8) -> Option<&[Times]> {
        let parts = self.followers.get(&Some((leader, follower))).or_else(|| self.followers.get(&None));
        parts.map(Vec::as_slice)
    }

    /// The costs if all nodes have the same times for syncs and messages.
    pub(crate) fn alike(round_trip: Times, sync: Times, remarks: Vec<String>) -> Self {
        let followers = BTreeMap::from([(None, vec![round_trip.clone(), sync.clone()])]);
        Self {
            client: round_trip,
            syncs: vec![sync],
            followers,
            are_slow_together: false,
            replicas: None,
            remarks,
        }
    }

    /// The costs if every sync takes this time, and messages take no time.
    pub(crate) fn given(sync: Duration) -> Self {
        let source = format!(
            "Every sync takes {}, as --sync says, and a message takes only the delay of its --link.",
            format_duration(sync)
        );
        let remarks = vec![source, LEFT_OUT.to_owned()];
        Self::alike(Times::constant(0), Times::constant(sync.as_micros() as u64), remarks)
    }

    /// The times of syncs and messages that were just measured on this machine, as costs of a write.
    pub(crate) fn of_probes(environment: &Environment) -> Self {
        let (disks, loopback) = (environment.disks(), environment.loopback);
        let sync_in_words = |Disk { data_dir, fsync, .. }: &Disk| {
            format!("a sync in {data_dir} takes {} (p99 {}), ", show_us(fsync.p50_us), show_us(fsync.p99_us))
        };
        let mut remarks = vec![format!(
            "Measured now on this machine: {}and a message to another node and back {}, to which --link adds. For \
             other disks, give --sync.",
            disks.iter().map(sync_in_words).collect::<String>(),
            show_us(loopback.p50_us),
        )];
        remarks.extend(disks.iter().filter_map(Disk::memory_warning).map(|warning| warning + "."));
        if disks.iter().any(|disk| !disk.fsync.settled) {
            remarks.push("The disk was busy with other work: syncs may take much more or less.".to_owned());
        }
        remarks.push(LEFT_OUT.to_owned());
        let round_trip = Times(vec![(0.1, loopback.p10_us), (0.5, loopback.p50_us), (0.99, loopback.p99_us)]);
        let syncs: Vec<_> = disks.iter().map(|disk| Times::of_syncs(&disk.fsync)).collect();
        let mut costs = Self::alike(round_trip.clone(), syncs[0].clone(), remarks);
        // A follower with its own disk takes that disk's time, whichever node leads.
        for (follower, sync) in (1..).zip(&syncs) {
            for leader in 1..=syncs.len() as u8 {
                costs.followers.insert(Some((leader, follower)), vec![round_trip.clone(), sync.clone()]);
            }
        }
        Self { syncs, ..costs }
    }

    /// Takes the costs from the syncs and the lag in a report. `links` are the delays that the user adds.
    pub(crate) fn of_report(path: &Path, links: &[NodeLink]) -> Result<Self, Failure> {
        let report = Report::load(path).map_err(|failure| Failure::WrongUse(format!("--from {failure}")))?;
        Self::of_runs(&report, links)
            .map_err(|error| Failure::WrongUse(format!("--from {}: {error:#}", path.display())))
    }

    fn of_runs(report: &Report, links: &[NodeLink]) -> anyhow::Result<Self> {
        let is_usable = |run: &&Run| run.is_quorate() && !run.interrupted && run.case.faults.is_empty();
        // A prediction is for single writes, so the runs with the least load fit best.
        let load = |run: &&Run| {
            let Case { durability, load, .. } = &run.case;
            let calls_per_second = match load.arrivals {
                Arrivals::Closed => u64::MAX, // As many as the cluster answers.
                Arrivals::Open { per_second, .. } => per_second as u64,
            };
            let unanswered = u64::from(load.clients) * u64::from(load.in_flight);
            (*durability == Durability::Os, unanswered, calls_per_second)
        };
        let first = report.runs.iter().filter(is_usable).min_by_key(load);
        let first = &first
            .context("the report has no complete run of Quorate without faults: choose another report")?
            .case;
        // The lag depends on the load and on the links. So only runs that have the same settings are used; their
        // quorums may differ.
        let is_like_first = |run: &&Run| Case { quorum: first.quorum, ..run.case.clone() } == *first;
        let runs: Vec<_> = report.runs.iter().filter(is_usable).filter(is_like_first).collect();
        // If the cluster was already running, or if its links have delays, each pair of leader and follower
        // has its own lag. The lags of different pairs are then not mixed.
        let are_alike = first.system == System::Quorate
            && first.links.iter().all(|node_link| node_link.link == LinkSettings::default());
        if !are_alike && !links.is_empty() {
            bail!("the lag in the report already includes the delays of its links: leave out --link");
        }
        let mut syncs: Vec<&Distribution> = Vec::new();
        let mut lags: BTreeMap<Option<(u8, u8)>, Vec<&Distribution>> = BTreeMap::new();
        for run in &runs {
            let Some(leader) = run.nodes.iter().find(|node| node.leader) else { continue };
            for follower in &run.followers {
                // The report does not say how long a write waits until the leader has synced it. So the times
                // of the followers are used for the leader, too.
                syncs.extend(follower.stages.as_ref().map(|stages| &stages.disk_us));
                let nodes = (!are_alike).then_some((leader.node, follower.node));
                lags.entry(nodes).or_default().extend(&follower.lag_us);
            }
        }
        if syncs.is_empty() {
            bail!("the report has no follower that acknowledged a write: choose another report");
        }
        lags.retain(|_, lags| !lags.is_empty());
        let followers = lags.into_iter().map(|(nodes, lags)| Ok((nodes, vec![Times::of(&lags)?])));
        let mut remarks = vec![format!(
            "Syncs and lag are those of {} in the report, with {} and {}.",
            counted(runs.len() as u64, "run"),
            first.durability,
            first.load
        )];
        remarks.extend(measured_latency_remark(&runs));
        remarks.push(LEFT_OUT_OF_REPORTS.to_owned());
        let are_slow_together = first.system == System::Quorate;
        remarks.push(match are_slow_together {
            true => {
                "The followers shared one machine, so they are taken to be slow at the same time.".to_owned()
            }
            false => "The followers are taken to be slow independently of each other.".to_owned(),
        });
        let mut replication = Self {
            client: Times::constant(0),
            syncs: vec![Times::of(&syncs)?],
            followers: followers.collect::<anyhow::Result<_>>()?,
            are_slow_together,
            replicas: Some(first.replicas),
            remarks,
        };
        let outside_us: Vec<_> = runs.iter().filter_map(|run| replication.outside_us(run)).collect();
        let beside_us = report.environment.loopback.p50_us;
        let mut client_us = (median(&outside_us).unwrap_or(0.0) as u64).max(beside_us);
        if let System::Connected(_) = first.system {
            let far = show_us(client_us - beside_us);
            replication.remarks.push(format!(
                "A client where the load generator ran needs {far} more than one beside the leader."
            ));
            client_us = beside_us;
        }
        Ok(Self { client: Times::constant(client_us), ..replication })
    }

    /// How much longer the median write of a run took than these costs predict. The difference is the time
    /// that requests and answers spent between client and leader, including their waits in queues.
    fn outside_us(&self, run: &Run) -> Option<f64> {
        let leader = run.nodes.iter().find(|node| node.leader).filter(|_| run.writes.latency_us.count > 0)?;
        let by_quorum = latencies(leader.node, run.case.replicas, &[], self)?;
        let [explained_us, _] = by_quorum.get(usize::from(run.case.quorum).checked_sub(1)?)?;
        Some(run.writes.latency_us.p50 - *explained_us as f64)
    }
}

/// Says how long writes took in these runs, so that readers can compare the prediction with it. None if there
/// were no writes.
fn measured_latency_remark(runs: &[&Run]) -> Option<String> {
    let mut medians_us: BTreeMap<u8, Vec<f64>> = BTreeMap::new();
    for run in runs.iter().filter(|run| run.writes.latency_us.count > 0) {
        medians_us.entry(run.case.quorum).or_default().push(run.writes.latency_us.p50);
    }
    let of_quorum = |(quorum, medians_us): (u8, Vec<f64>)| {
        Some(format!("{} at n = {quorum}", show_us(median(&medians_us)?.round() as u64)))
    };
    let medians: Vec<_> = medians_us.into_iter().filter_map(of_quorum).collect();
    let medians: Vec<_> = medians.iter().map(String::as_str).collect();
    (!medians.is_empty()).then(|| {
        format!(
            "Under that load, the median write took {}. The table is for the same load.",
            listed(&medians)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::Spacing;
    use crate::model::report::sample;
    use crate::model::report::sample::environment;

    #[test]
    fn times_between_known_quantiles_are_interpolated() {
        let times = Times(vec![(0.1, 100), (0.5, 200), (1.0, 1_200)]);
        assert_eq!([0.0, 0.1, 0.3, 0.5, 0.75, 1.0].map(|at| times.at(at)), [100, 100, 150, 200, 700, 1_200]);
        assert_eq!([0.0, 0.5, 1.0].map(|at| Times::constant(7).at(at)), [7; 3]);
    }

    #[test]
    fn the_probes_say_what_they_measured_and_warn_of_a_directory_in_memory() {
        let mut environment = environment();
        let costs = Costs::of_probes(&environment);
        assert_eq!((costs.sync(1).at(0.5), costs.client.at(0.5)), (120, 50));
        assert!(costs.remarks[0].contains("a sync in /data takes 120 µs (p99 800 µs)"), "{costs:?}");
        assert_eq!(costs.remarks.len(), 2);
        environment.file_system = "tmpfs".to_owned();
        assert!(Costs::of_probes(&environment).remarks[1].contains("--data-dir"));
    }

    #[test]
    fn each_node_syncs_as_fast_as_its_own_disk() {
        let disks = [("ext4", 100), ("ext4", 2_000), ("xfs", 9_000)];
        let mut environment = crate::model::report::sample::environment_with_disks(&disks);
        (environment.loopback.p10_us, environment.loopback.p50_us, environment.loopback.p99_us) = (0, 0, 0);
        let costs = Costs::of_probes(&environment);
        let medians_us =
            |leader| Vec::from_iter(latencies(leader, 3, &[], &costs).unwrap().iter().map(|[p50, _]| *p50));
        assert_eq!([medians_us(1), medians_us(3)], [[100, 2_000, 9_000], [9_000; 3]]);
        assert!(costs.remarks[0].contains("a sync in /data/3 takes 9.00 ms"), "{costs:?}");
    }

    #[test]
    fn followers_on_one_machine_have_the_lag_of_all_and_others_their_own() {
        let mut report = sample::whole();
        let costs = Costs::of_runs(&report, &[]).unwrap();
        let (sync, lag) = (costs.sync(5).at(0.5), costs.follower(5, 4).unwrap()[0].at(0.5));
        assert!((450..550).contains(&sync) && (650..800).contains(&lag), "{sync} {lag}");
        assert_eq!(costs.replicas, Some(3));
        let links: [NodeLink; 1] = ["3=5ms".parse().unwrap()];
        assert!(Costs::of_runs(&report, &links).is_ok());
        report.runs.iter_mut().for_each(|run| run.case.links = links.to_vec());
        let costs = Costs::of_runs(&report, &[]).unwrap();
        assert!(costs.follower(1, 3).is_some() && costs.follower(2, 3).is_none());
        let refused = Costs::of_runs(&report, &links).unwrap_err().to_string();
        assert!(refused.contains("leave out --link"), "{refused}");
    }

    #[test]
    fn what_the_lag_does_not_explain_of_a_write_counts_for_its_client() {
        let client_us = |more_us: f64| {
            let mut report = sample::whole();
            report.runs.iter_mut().for_each(|run| run.writes.latency_us.p50 += more_us);
            Costs::of_runs(&report, &[]).unwrap().client.at(0.5)
        };
        assert_eq!(client_us(9_000.0) - client_us(5_000.0), 4_000);
    }

    #[test]
    fn followers_that_shared_a_machine_are_slow_together() {
        let mut costs = Costs::of_runs(&sample::whole(), &[]).unwrap();
        let medians_us = |costs: &Costs| {
            let by_quorum = latencies(1, 3, &[], costs).unwrap();
            (by_quorum[1][0], by_quorum[2][0])
        };
        let (two, three) = medians_us(&costs);
        assert_eq!(two, three);
        costs.are_slow_together = false;
        let (sooner, later) = medians_us(&costs);
        assert!(sooner < two && later > three, "{sooner} {two} {later}");
    }

    #[test]
    fn a_link_without_delay_in_the_report_does_not_keep_others_from_being_added() {
        let mut report = sample::whole();
        report.runs.iter_mut().for_each(|run| run.case.links = vec!["3=0s".parse().unwrap()]);
        assert!(Costs::of_runs(&report, &["3=5ms".parse().unwrap()]).is_ok());
    }

    #[test]
    fn the_least_load_counts_and_what_was_measured_with_it_is_told() {
        let mut report = sample::whole();
        report.runs[0].case.load.in_flight = 64;
        let remarks = Costs::of_runs(&report, &[]).unwrap().remarks;
        assert!(remarks[0].contains("2 runs in the report, with fsync and 64 clients × 1 in"), "{remarks:?}");
        assert!(
            remarks[1].contains(" at n = 2 and ")
                && remarks[1].contains(" at n = 3. The table is for the same"),
            "{remarks:?}"
        );
    }

    #[test]
    fn of_several_rates_the_lowest_counts() {
        let mut report = sample::whole();
        for (run, per_second) in report.runs.iter_mut().zip([50_000.0, 1_000.0, 1_000.0]) {
            run.case.load.arrivals = Arrivals::Open { per_second, spacing: Spacing::Poisson };
        }
        let remarks = Costs::of_runs(&report, &[]).unwrap().remarks;
        assert!(remarks[0].contains(" 2 runs in the report"), "{remarks:?}");
    }

    #[test]
    fn runs_with_faults_are_left_out() {
        let mut report = sample::whole();
        report.runs.iter_mut().for_each(|run| run.case.faults = vec!["3s pause 2".parse().unwrap()]);
        let refused = Costs::of_runs(&report, &[]).unwrap_err().to_string();
        assert!(refused.contains("without faults"), "{refused}");
    }
}
