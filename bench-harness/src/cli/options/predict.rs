//! The command-line options of `predict`, and their checks.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use quorate_command_line::help::usual;
use quorate_protocol::Quorums;

use super::{List, Quorum};
use crate::analysis::predict::{Costs, Prediction};
use crate::model::failure::Failure;
use crate::model::plan::NodeLink;
use crate::model::report::Environment;
use crate::model::units::parse_duration;
use crate::systems::directories::DataDirs;

/// Number of replicas to predict for, if neither the command line nor a benchmark report says how many.
const REPLICAS: u8 = 3;

/// What to predict.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = HELP)]
#[command(mut_args = usual(&["replicas", "quorum", "link", "sync", "from"]))]
pub struct Predict {
    /// Replicas of the cluster, the leader included; a list predicts several clusters [default: 3, or those
    /// of --from]
    #[arg(long, value_name = "M[,M…]")]
    pub replicas: Option<List<u8>>,

    /// Replicas that must hold a write before it is acknowledged, the leader included: a number, a list
    /// (1,3), or "all"
    #[arg(long, value_name = "N[,N…]|all", default_value = "all")]
    pub quorum: Quorum,

    /// Delay of the links to and from a node, each way, such as 2=5ms±1ms; give it once for each node that is
    /// far away
    #[arg(long, value_name = "NODE=LINK")]
    pub link: Vec<NodeLink>,

    /// The node that always leads [default: the nodes elect a leader]
    #[arg(long, value_name = "ID")]
    pub leader: Option<u8>,

    /// How long a sync takes on the disks of the nodes, such as 1ms [default: measured on this machine]
    #[arg(long, value_name = "T", value_parser = parse_duration, conflicts_with_all = ["from", "data_dir"])]
    pub sync: Option<Duration>,

    /// Take sync time and lag from this report: a report.json, or its directory
    #[arg(long, value_name = "REPORT", conflicts_with = "data_dir")]
    pub from: Option<PathBuf>,

    /// Where to measure how long a sync takes; choose a directory on a disk like that of the nodes, or give it
    /// once for each node [default: the temporary directory, or /var/tmp if that is in memory]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Vec<PathBuf>,

    /// What is printed
    #[arg(long, value_enum, default_value_t = PredictFormat::Table)]
    pub format: PredictFormat,
}

const HELP: &str = "\
No server is started. Example, with nodes 1, 4 and 5 at one site:

  bench-harness predict --replicas 5 --link 2=5ms --link 3=40ms --sync 1ms";

/// How a prediction is printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum PredictFormat {
    /// A table for people
    Table,
    /// For scripts
    Json,
}

impl Predict {
    /// Predicts what the options ask for.
    pub(crate) fn prediction(&self) -> Result<Prediction, Failure> {
        let known = match (&self.from, self.sync) {
            (Some(report), _) => Some(Costs::of_report(report, &self.link)?),
            (None, Some(sync)) => Some(Costs::given(sync)),
            (None, None) => None,
        };
        // The command line is checked first, as the probes that measure this machine take a second or more.
        let replicas = known.as_ref().and_then(|costs| costs.replicas).unwrap_or(REPLICAS);
        let clusters = self.clusters(replicas).map_err(Failure::WrongUse)?;
        let costs = match known {
            Some(costs) => costs,
            None => {
                let nodes = clusters.iter().flatten().map(|quorums| quorums.replicas()).max().unwrap_or(0);
                let data_dirs = DataDirs::new(&self.data_dir, nodes.into()).map_err(Failure::WrongUse)?;
                Costs::of_probes(&Environment::gather(&data_dirs)?)
            }
        };
        Prediction::of(&clusters, self.leader, &self.link, costs).map_err(Failure::WrongUse)
    }

    /// Returns the clusters to predict: for each number of replicas, a list of quorums. `replicas` is used if
    /// the user has given no number of replicas. The error names the option to change.
    fn clusters(&self, replicas: u8) -> Result<Vec<Vec<Quorums>>, String> {
        let replicas = self.replicas.as_ref().map_or_else(|| vec![replicas], |given| given.0.clone());
        let clusters = replicas.iter().map(|replicas| self.quorums(*replicas)).collect::<Result<_, _>>()?;
        self.check_links(replicas.into_iter().max().unwrap_or_default())?;
        Ok(clusters)
    }

    fn quorums(&self, replicas: u8) -> Result<Vec<Quorums>, String> {
        Quorums::new(replicas, 1).map_err(|error| format!("--replicas {replicas}: {error}"))?;
        if let Some(leader) = self.leader.filter(|leader| !(1..=replicas).contains(leader)) {
            return Err(format!("--leader {leader}: there is no node {leader}, choose from 1 to {replicas}"));
        }
        let quorums: Vec<u8> = match &self.quorum {
            Quorum::All => (1..=replicas).collect(),
            Quorum::List(quorums) => quorums.clone(),
        };
        let checked = quorums.into_iter().map(|quorum| {
            Quorums::new(replicas, quorum).map_err(|error| format!("--quorum {quorum}: {error}"))
        });
        checked.collect()
    }

    /// Checks the options `--link`. Each must name a node of the largest cluster. Smaller clusters ignore the
    /// links of nodes that they do not have.
    fn check_links(&self, replicas_max: u8) -> Result<(), String> {
        for (position, NodeLink { node, link, .. }) in self.link.iter().enumerate() {
            let wrong = |reason: String| Err(format!("--link {node}={link}: {reason}"));
            if !(1..=replicas_max).contains(node) {
                return wrong(format!("there is no node {node}, choose from 1 to {replicas_max}"));
            }
            if link.bytes_per_second.is_some() {
                return wrong(
                    "a prediction is for single writes, which a rate limit does not slow: give only a delay"
                        .to_owned(),
                );
            }
            if self.link[..position].iter().any(|other| other.node == *node) {
                return wrong(format!("node {node} has another --link, leave one out"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    pub(crate) fn predict_of(line: &str) -> Result<Predict, clap::Error> {
        let command = Predict::augment_args(clap::Command::new("predict").no_binary_name(true));
        Predict::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
    }

    fn quorums_of(line: &str) -> Vec<Vec<(u8, u8)>> {
        let clusters = predict_of(line).unwrap().clusters(3).unwrap();
        clusters.into_iter().map(|quorums| quorums.into_iter().map(<(u8, u8)>::from).collect()).collect()
    }

    #[test]
    fn every_quorum_is_predicted_unless_some_are_chosen() {
        assert_eq!(quorums_of(""), [[(3, 1), (3, 2), (3, 3)]]);
        assert_eq!(quorums_of("--replicas 5 --quorum 2"), [[(5, 2)]]);
        assert_eq!(quorums_of("--replicas 1,2"), [vec![(1, 1)], vec![(2, 1), (2, 2)]]);
    }

    #[test]
    fn what_is_no_value_of_an_option_is_refused_with_its_name() {
        for (line, option) in [
            ("--link 2", "'--link <NODE=LINK>'"),
            ("--sync 1", "'--sync <T>'"),
            ("--quorum some", "'--quorum <N[,N…]|all>'"),
            ("--replicas 3,3", "'--replicas <M[,M…]>'"),
            ("--sync 1ms --from r", "'--sync <T>'"),
            ("--data-dir d --from r", "'--from <REPORT>'"),
        ] {
            let refused = predict_of(line).unwrap_err().to_string();
            assert!(refused.lines().next().is_some_and(|first| first.contains(option)), "{line}: {refused}");
        }
    }

    fn refusal(line: &str) -> String {
        let Err(Failure::WrongUse(advice)) = predict_of(line).unwrap().prediction() else { panic!("{line}") };
        advice
    }

    #[test]
    fn what_cannot_be_predicted_is_refused_in_one_line_that_names_the_option() {
        for (line, advice) in [
            ("--replicas 0", "--replicas 0: a cluster has 1 to 15 replicas"),
            ("--replicas 3,16", "--replicas 16: "),
            ("--quorum 4", "--quorum 4: a quorum of 4 is impossible with 3 replicas"),
            ("--quorum 0", "--quorum 0: "),
            ("--leader 4", "--leader 4: there is no node 4"),
            ("--link 4=5ms", "--link 4=5ms: there is no node 4"),
            ("--link 2=5ms --link 2=6ms", "--link 2=6ms: node 2 has another --link"),
            ("--link 2=10MB/s", "--link 2=10MB/s: a prediction is for single writes"),
            ("--from /no/such/report", "--from /no/such/report: there is no report"),
        ] {
            let refused = refusal(line);
            assert!(refused.starts_with(advice) && refused.lines().count() == 1, "{line}: {refused}");
        }
    }

    #[test]
    fn several_numbers_of_replicas_are_predicted_one_after_the_other() {
        let predict = predict_of("--replicas 3,5 --sync 1ms --link 5=5ms").unwrap();
        let clusters = predict.prediction().unwrap().clusters;
        assert_eq!(clusters.iter().map(|cluster| cluster.quorums.len()).collect::<Vec<_>>(), [3, 5]);
    }

    #[test]
    fn json_has_every_quorum_with_the_latency_of_each_leader() {
        let predict = predict_of("--sync 1ms --link 3=5ms --format json").unwrap();
        let json: serde_json::Value = serde_json::to_value(predict.prediction().unwrap()).unwrap();
        let last = &json["clusters"][0]["quorums"][2];
        assert_eq!(last["quorum"], 3);
        assert_eq!(
            last["latencies"][0],
            serde_json::json!({ "leader": 1, "p50_us": 11_000, "p99_us": 11_000 })
        );
        assert_eq!(last["latencies"].as_array().map(Vec::len), Some(3));
        assert_eq!(last["after_leader_death"], "reads_only");
    }
}
