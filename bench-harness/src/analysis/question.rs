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
            (Self::Quorums, report.plan.slo.is_some() || any(&|case| case.quorum != cases[0].quorum)),
        ];
        candidates.into_iter().find(|(_, is_asked)| *is_asked).map_or(Self::Speed, |(question, _)| question)
    }
}
