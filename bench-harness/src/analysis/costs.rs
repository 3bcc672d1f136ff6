//! What a case costs, compared with its baseline: the difference of the two medians that a report shows.
//!
//! The interval comes from pairs of runs. Each pair has the runs of the two cases in one repeat.

use serde::Serialize;

use super::pairs::by_repeat;
use super::rows::Row;
use crate::model::plan::Plan;
use crate::model::report::{Percentile, Run};
use crate::model::statistics::{Estimate, PAIRS_MIN, Spread};
use crate::model::units::rounded;

/// The differences between a case and its baseline.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub(crate) struct Cost {
    /// Position of the case in the plan.
    pub(crate) case_number: usize,
    /// Position of its baseline in the plan.
    pub(crate) baseline: usize,
    /// What the case adds to the median latency, in microseconds.
    pub(crate) p50_us: Difference,
    /// What the case adds to the acknowledged calls per second.
    pub(crate) per_second: Difference,
}

/// What a case adds to one figure.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub(crate) struct Difference {
    #[serde(flatten)]
    pub(crate) added: Estimate,
    /// The figure of the baseline.
    pub(crate) base: f64,
    /// From how many pairs the difference is estimated.
    pub(crate) pairs: usize,
}

impl Cost {
    /// Estimates how `row` differs from `baseline`. None if there are too few pairs of measurements.
    pub(super) fn of<'a>(row: &Row<'a>, baseline: &Row<'a>, plan: &Plan) -> Option<Self> {
        let pairs = by_repeat(&row.runs, &baseline.runs);
        let alpha = plan.alpha(&plan.cases[row.case_number]);
        let difference = |figure: fn(&Run) -> Option<f64>| {
            let base = baseline.median(figure).filter(|base| *base > 0.0)?;
            let amount = row.median(figure)? - base;
            let differences: Vec<_> =
                pairs.iter().filter_map(|[run, other]| Some(figure(run)? - figure(other)?)).collect();
            let pairs = differences.len();
            // The two medians may be of different repeats, so their difference can lie outside that of the pairs.
            let Estimate { low, high, .. } = Estimate::of(differences, alpha)?;
            let added = Estimate { amount, low: low.min(amount), high: high.max(amount) };
            Some(Difference { added: added.map(rounded), base: rounded(base), pairs })
        };
        Some(Self {
            case_number: row.case_number,
            baseline: baseline.case_number,
            p50_us: difference(|run| run.calls().latency_us.known(Percentile::P50))?,
            per_second: difference(|run| Some(run.calls().per_second))?,
        })
    }
}

/// Whether the ranges of two cases' medians do not overlap.
///
/// One or two runs show too little of a range. Its upper end is then taken to be twice the median, within p90 and p99, as
/// chance hardly moves a median that far.
pub(super) fn are_apart(one: &Row<'_>, other: &Row<'_>) -> bool {
    let range = |row: &Row<'_>| {
        let medians = Spread::of(&row.values(|run| run.calls().latency_us.known(Percentile::P50)))?;
        let tails = Spread::of(&row.values(|run| {
            let latency = &run.calls().latency_us;
            Some((2.0 * latency.p50).max(latency.p90).min(latency.p99))
        }))?;
        let upper = if medians.count < PAIRS_MIN { tails } else { medians };
        Some(medians.range[0]..upper.range[1])
    };
    range(one).zip(range(other)).is_some_and(|(one, other)| one.end < other.start || other.end < one.start)
}

impl Difference {
    /// The difference as a fraction of the baseline's figure.
    pub(crate) fn relative(self) -> Estimate {
        self.added.map(|added| added / self.base)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::rows::rows;
    use crate::model::figures::WRITE_P50;
    use crate::model::report::Report;
    use crate::model::report::sample::{in_rotation, whole};

    fn added(report: &Report) -> Vec<Option<Difference>> {
        rows(report).iter().map(|row| Some(row.cost?.p50_us)).collect()
    }

    #[test]
    fn a_few_percent_are_found_although_the_machine_drifts_by_far_more() {
        let [None, Some(two), Some(three)] = added(&in_rotation("", [400.0, 412.0, 412.0]))[..] else {
            panic!()
        };
        assert!(two.added.low > 0.0 && (two.added.low..two.added.high).contains(&12.0), "{two:?}");
        assert!(!three.added.is_shown() && three.relative().high < 0.02, "{three:?}");
    }

    #[test]
    fn what_a_case_adds_is_the_difference_of_the_medians_and_needs_repeats_for_its_interval() {
        assert_eq!(added(&whole()), [None; 3]);
        let report = in_rotation("", [775.0, 16_600.0]);
        let medians: Vec<_> = rows(&report).iter().map(|row| row.figure(&WRITE_P50).unwrap()).collect();
        assert_eq!(added(&report)[1].unwrap().added.amount, rounded(medians[1] - medians[0]));
    }
}
