//! What a report is about. It follows from the plan and the runs, so reports of all releases have one.

use serde::Serialize;

use super::{models, scale};
use crate::model::plan::{Case, System};
use crate::model::report::Report;

/// The question that a report answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Question {
    /// What does each quorum cost?
    Quorums,
    /// What would each quorum cost in a running cluster?
    Receipts,
    /// How fast is one system at one quorum?
    Speed,
    /// Where should an application read, and how fast and how stale are its reads there?
    Reads,
    /// Up to which rate is a goal kept?
    Search,
    /// Is Quorate faster than other stores?
    Versus,
    /// Is this build slower than another one?
    Builds,
    /// What do more shards and replicas give?
    Scale,
    /// Which replication model suits what?
    #[serde(rename = "styles")]
    Models,
}

impl Question {
    pub(crate) fn of(report: &Report) -> Self {
        let cases = &report.plan.cases;
        let any = |is_so: &dyn Fn(&Case) -> bool| cases.iter().any(is_so);
        let is_about_quorums = report.plan.slo.is_some() || compares_quorums(cases.iter());
        let has_only_steady_reads = !any(&|case| case.load.reads <= 0.0 || !case.faults.is_empty());
        let candidates = [
            (Self::Search, report.goal.is_some()),
            (Self::Receipts, !any(&|case| !case.receipts)),
            (Self::Models, !models::columns(report).is_empty()),
            (Self::Scale, !scale::lines(report).is_empty()),
            (Self::Builds, any(&|case| matches!(case.system, System::Build(_)))),
            (
                Self::Versus,
                any(&|case| matches!(case.system, System::Peer(_)))
                    && any(&|case| case.system != cases[0].system),
            ),
            (Self::Quorums, is_about_quorums),
            (
                Self::Reads,
                has_only_steady_reads
                    && any(&|case| case.load.is_mostly_reads() || case.load.reads_at_followers()),
            ),
        ];
        candidates.into_iter().find(|(_, is_asked)| *is_asked).map_or(Self::Speed, |(question, _)| question)
    }
}

/// Whether the charts of a report show reads rather than writes.
pub(crate) fn shows_reads(report: &Report) -> bool {
    let is_of_reads = |case: &Case| case.load.is_mostly_reads() && case.faults.is_empty();
    match Question::of(report) {
        Question::Reads => true,
        Question::Versus | Question::Builds => report.plan.cases.iter().all(is_of_reads),
        _ => false,
    }
}

/// Whether the quorums differ. That of a single node does not count, as it has no choice.
pub(super) fn compares_quorums<'a>(cases: impl Iterator<Item = &'a Case>) -> bool {
    let mut quorums = cases.filter(|case| case.replicas != 1).map(|case| case.quorum);
    quorums.next().is_some_and(|first| quorums.any(|quorum| quorum != first))
}
