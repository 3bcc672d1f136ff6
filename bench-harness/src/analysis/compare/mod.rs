//! Compares two benchmark reports, and tells real changes from chance. Given only one report, compares its
//! repeated runs with each other.
//!
//! Runs of two reports are compared if they measured the same case: the same cluster configuration, load and
//! faults. If each report reads from only one place, these places may differ. A statistical test compares their figures,
//! such as writes per second. The
//! test needs several runs of the case in each report. With fewer runs there is no verdict. Other differences
//! between the reports, such as another machine, are listed above the figures.
//!
//! Among many figures, some differ by chance. A correction limits such false alarms: if nothing
//! changed, a comparison reports a difference with a probability of at most alpha, the significance level.
//! The more figures are compared, the larger a change must be to be found.
//!
//! # JSON
//!
//! The output is a [`Comparison`] or an [`EqualRuns`] with the field names of these types (`schema` 1). Later
//! versions may add fields but never rename them. The name of each figure ends with its unit. Changes,
//! tolerances and spreads are fractions: 0.1 means 10 %. Null means that a value cannot be computed.

mod cases;
mod context;
mod equal_runs;

use std::fmt;

use serde::Serialize;

use crate::model::failure::Failure;
use crate::model::figures::{Better, Figure};
use crate::model::report::Report;
use crate::model::statistics::{
    can_show, corrected, false_alarms, mann_whitney_p, median, runs_needed, shift, spread, t_test_p,
};
use crate::model::units::{counted, percent};
use cases::Repeats;

pub use equal_runs::{EqualCase, EqualFigure, EqualRuns};

/// Version of the JSON format.
pub const SCHEMA: u32 = 1;

/// If measured values got worse, the error message names at most this many of them.
const NAMED_MAX: usize = 3;

/// The changes from one report to another.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Comparison {
    /// Version of the JSON format: [`SCHEMA`].
    pub schema: u32,
    /// Name of report A, the earlier one, as given on the command line.
    pub before: String,
    /// Name of report B, the later one, as given on the command line.
    pub after: String,
    /// Significance level: the highest accepted probability of a false alarm among all compared values.
    pub alpha: f64,
    /// How much worse a measured value may get before the comparison fails, as a fraction.
    pub tolerance: f64,
    /// Differences between the reports in anything but measured values, such as another machine.
    pub remarks: Vec<Remark>,
    /// The cases that are in both reports, in the order of their quorums.
    pub cases: Vec<CaseComparison>,
    /// Descriptions of the cases that are only in report A.
    pub only_before: Vec<String>,
    /// Descriptions of the cases that are only in report B.
    pub only_after: Vec<String>,
    /// Number of measured values (figures) that had enough runs for a verdict.
    pub figures_judged: usize,
    /// Number of false alarms to expect among all verdicts if nothing changed.
    pub false_alarms_expected: f64,
}

/// The changes between the two reports in one case.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct CaseComparison {
    /// Description of the case.
    pub case: String,
    /// Short name of the case: its quorum, and what else tells it from the other cases.
    pub name: String,
    /// Number of runs in report A and in report B, without those that were interrupted or lost writes.
    pub runs: [usize; 2],
    /// Notes and warnings about the runs of this case.
    pub remarks: Vec<Remark>,
    /// The changes in the figures that both reports have, such as writes per second.
    pub figures: Vec<FigureComparison>,
}

/// The change in one figure, such as writes per second.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct FigureComparison {
    /// The figure.
    #[serde(rename = "figure")]
    pub of: Figure,
    /// Whether a higher or a lower value is better.
    pub better: Better,
    /// Number of runs in report A and in report B that measured the compared value.
    pub runs: [usize; 2],
    /// Median of the runs in report A, and of those in report B.
    pub median: [f64; 2],
    /// The change from report A to report B, as a fraction. It is computed from the median ratio of all pairs
    /// of a run of B and a run of A (Hodges–Lehmann estimate). Null if a run measured 0. Printed tables show
    /// the change of the medians instead.
    pub change: Option<f64>,
    /// Confidence interval of the change, at a level of one minus alpha. Null if there are too few runs.
    pub interval: Option<[f64; 2]>,
    /// The p-value: the probability of a difference at least this large if nothing changed. Null if there are
    /// too few runs.
    pub p: Option<f64>,
    /// The p-value of Student's t test, corrected for the number of compared values. Null if there are too
    /// few runs. A value counts as changed only if both `p` and `p_corrected` are at most the significance
    /// level.
    pub p_corrected: Option<f64>,
    /// How much the runs in report A differ from each other: highest value minus lowest value, as a fraction
    /// of the median. Null if there is only one run.
    pub spread_before: Option<f64>,
    /// The verdict.
    pub verdict: Verdict,
    /// Number of runs that report A and report B still need for a verdict. 0 if there is a verdict.
    pub runs_lacking: [usize; 2],
}

/// Result of the statistical tests for one figure, such as writes per second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// The measured value got significantly better.
    Better,
    /// The measured value got significantly worse.
    Worse,
    /// The difference may be chance. More runs may still show a real change.
    NoDifferenceShown,
    /// There are too few runs to tell any change from chance.
    NoVerdict,
}

/// A note or a warning that is printed above the compared values.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Remark {
    /// True if `text` names something that could alone explain all changes in the measured values, such as
    /// another machine.
    pub warning: bool,
    /// The text.
    pub text: String,
}

impl Comparison {
    /// Compares two reports. Fails if they have no case in common.
    pub fn of(
        names: [String; 2],
        [before, after]: [&Report; 2],
        figures: &[Figure],
        alpha: f64,
        tolerance: f64,
    ) -> Result<Self, Failure> {
        let remarks = context::differences(before, after);
        let [befores, mut afters] = [before, after].map(cases::repeats);
        let (mut common, mut only_before) = (Vec::new(), Vec::new());
        let has_one_place = [&befores, &afters].into_iter().all(|all| cases::read_from_one_place(all));
        for before in &befores {
            let is_counterpart = |after: &Repeats<'_>| {
                let read_from = if has_one_place { after.case } else { before.case }.load.read_from;
                cases::is_same(&before.case.reading_from(read_from), after.case)
            };
            match afters.iter().position(is_counterpart) {
                Some(index) => common.push((before, afters.remove(index))),
                None => only_before.push(cases::describe(before.case)),
            }
        }
        if common.is_empty() {
            return Err(nothing_in_common(&names, &befores, &afters));
        }
        let case_names = cases::names(&common.iter().map(|(before, _)| before.case).collect::<Vec<_>>());
        let mut compared: Vec<_> = common
            .iter()
            .zip(case_names)
            .map(|((before, after), name)| CaseComparison::of(name, before, after, figures, alpha))
            .collect();
        correct_p_values(&mut compared, alpha);
        let judged = || compared.iter().flat_map(|case| &case.figures).filter(|figure| figure.p.is_some());
        let false_alarms: f64 =
            judged().map(|figure| false_alarms(figure.runs[0], figure.runs[1], alpha)).sum();
        let figures_judged = judged().count();
        let [before, after] = names;
        Ok(Self {
            schema: SCHEMA,
            before,
            after,
            alpha,
            tolerance,
            remarks,
            cases: compared,
            only_before,
            only_after: afters.iter().map(|after| cases::describe(after.case)).collect(),
            figures_judged,
            false_alarms_expected: false_alarms.min(alpha),
        })
    }

    /// Returns a warning if no measured value had enough runs for a verdict. Without this warning, the exit
    /// code 0 would suggest that nothing got worse.
    pub fn warning(&self) -> Option<String> {
        let needed = runs_needed(self.alpha);
        (self.figures_judged == 0).then(|| {
            format!(
                "no verdict without repeats: measure each case at least {needed} times (--repeats {needed})"
            )
        })
    }

    /// Fails if a measured value got worse by more than the tolerance.
    pub fn end(&self) -> Result<(), Failure> {
        let worse: Vec<_> = self
            .cases
            .iter()
            .flat_map(|case| case.figures.iter().map(move |figure| (case, figure)))
            .filter(|(_, figure)| figure.is_worse_than(self.tolerance))
            .map(|(case, figure)| figure.in_words(case))
            .collect();
        if worse.is_empty() {
            return Ok(());
        }
        let more = worse.len().saturating_sub(NAMED_MAX);
        let and_more = if more > 0 { format!("; and {more} more") } else { String::new() };
        let named = worse[..worse.len() - more].join("; ");
        Err(Failure::Worse(format!("{} got worse: {named}{and_more}", counted(worse.len() as u64, "metric"))))
    }
}

/// Raises the p-values of the t test, because among many compared values some differ by chance. If a raised
/// p-value exceeds `alpha`, its verdict becomes [`Verdict::NoDifferenceShown`].
fn correct_p_values(cases: &mut [CaseComparison], alpha: f64) {
    let figures = cases.iter_mut().flat_map(|case| &mut case.figures);
    let mut judged: Vec<_> = figures.filter(|figure| figure.p_corrected.is_some()).collect();
    let p: Vec<f64> = judged.iter().filter_map(|figure| figure.p_corrected).collect();
    for (figure, p) in judged.iter_mut().zip(corrected(&p)) {
        figure.p_corrected = Some(p);
        if p > alpha {
            figure.verdict = Verdict::NoDifferenceShown;
        }
    }
}

impl CaseComparison {
    fn of(name: String, before: &Repeats<'_>, after: &Repeats<'_>, figures: &[Figure], alpha: f64) -> Self {
        let mut remarks = cases::differences(before.case, after.case);
        remarks.extend(before.remarks("A"));
        remarks.extend(after.remarks("B"));
        let mut compared = Vec::new();
        for figure in figures {
            let (before, after) = (figure.of_runs(&before.runs), figure.of_runs(&after.runs));
            match FigureComparison::of(*figure, &before, &after, alpha) {
                Some(comparison) => compared.push(comparison),
                None if before.is_empty() && after.is_empty() => {}
                None => {
                    let holder = if after.is_empty() { "A" } else { "B" };
                    remarks.push(Remark::note(format!("{} was measured in {holder} alone", figure.name())));
                }
            }
        }
        let is_rough = |figure: &Figure| {
            let mut runs = before.runs.iter().chain(&after.runs);
            runs.any(|run| figure.known(run).is_none() && figure.of_at_least(1, run).is_some())
        };
        let rough: Vec<_> =
            compared.iter().map(|figure| figure.of).filter(is_rough).map(|figure| figure.name()).collect();
        if !rough.is_empty() {
            remarks.push(Remark::note(format!(
                "some runs have too few calls for a reliable {}",
                rough.join(" or ")
            )));
        }
        Self {
            case: cases::describe(before.case),
            name,
            runs: [before.runs.len(), after.runs.len()],
            remarks,
            figures: compared,
        }
    }
}

impl FigureComparison {
    /// Compares the values of one figure, such as writes per second. The verdict does not yet consider how
    /// many figures are compared. The function `correct_p_values` does that later. Returns None if one of the reports
    /// has no values.
    fn of(of: Figure, before: &[f64], after: &[f64], alpha: f64) -> Option<Self> {
        let median = [median(before)?, median(after)?];
        let shift = shift(before, after, alpha);
        let p = can_show(before.len(), after.len(), alpha).then(|| mann_whitney_p(before, after));
        let verdict = match p {
            None => Verdict::NoVerdict,
            Some(p) if p > alpha || median[0] == median[1] => Verdict::NoDifferenceShown,
            Some(_) if (median[1] > median[0]) == (of.better() == Better::Higher) => Verdict::Better,
            Some(_) => Verdict::Worse,
        };
        let runs = [before.len(), after.len()];
        let needed = if p.is_none() { runs_needed(alpha) } else { 0 };
        Some(Self {
            of,
            better: of.better(),
            runs,
            median,
            change: shift.map(|shift| shift.ratio - 1.0),
            interval: shift.and_then(|shift| shift.interval).map(|(low, high)| [low - 1.0, high - 1.0]),
            p,
            p_corrected: p.map(|_| t_test_p(before, after)),
            spread_before: spread(before),
            verdict,
            runs_lacking: runs.map(|runs| needed.saturating_sub(runs)),
        })
    }

    /// Whether the measured value got better or worse by more than chance explains.
    pub fn differs(&self) -> bool {
        matches!(self.verdict, Verdict::Better | Verdict::Worse)
    }

    /// The change from one median to the other, as a fraction. None if the earlier one is 0.
    pub fn change_of_medians(&self) -> Option<f64> {
        let [before, after] = self.median;
        (before > 0.0).then(|| after / before - 1.0)
    }

    /// Says how the figure changed: `writes/s at n = 2 fell by 20 %`.
    pub fn in_words(&self, case: &CaseComparison) -> String {
        let [before, after] = self.median.map(|median| self.of.show(median));
        let how = match self.change_of_medians() {
            None => format!("went from {before} to {after}"),
            Some(part) if part < 0.0 => format!("fell by {} %", percent(-part)),
            Some(part) => format!("rose by {} %", percent(part)),
        };
        format!("{} at {} {how}", self.of.name(), case.name)
    }

    /// Whether the measured value got worse by more than `tolerance`, a fraction of its earlier median.
    pub fn is_worse_than(&self, tolerance: f64) -> bool {
        // A rise from 0 is infinite as a fraction, so it exceeds every tolerance.
        let loss = self.change_of_medians().map_or(f64::INFINITY, |change| match self.better {
            Better::Higher => -change,
            Better::Lower => change,
        });
        self.verdict == Verdict::Worse && loss > tolerance
    }
}

fn nothing_in_common(names: &[String; 2], befores: &[Repeats<'_>], afters: &[Repeats<'_>]) -> Failure {
    let first = |all: &[Repeats<'_>]| {
        all.first().map_or("nothing".to_owned(), |repeats| format!("\"{}\"", cases::describe(repeats.case)))
    };
    let [before, after] = names;
    Failure::WrongUse(format!(
        "{before} and {after} have no case in common: one measured {}, the other {}; measure both with \
         the same options",
        first(befores),
        first(afters)
    ))
}

impl Remark {
    fn note(text: String) -> Self {
        Self { warning: false, text }
    }

    fn warning(text: String) -> Self {
        Self { warning: true, text }
    }
}

impl fmt::Display for Remark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let warning = if self.warning { "WARNING: " } else { "" };
        write!(f, "{warning}{}", self.text)
    }
}

#[cfg(test)]
mod tests;
