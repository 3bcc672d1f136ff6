//! What a case costs, compared with its baseline: the difference between measurements that were made side by
//! side.
//!
//! For the latency, a pair consists of the slices that the two cases had in one round, or else of their runs in
//! one repeat. Each slice begins with an empty queue, so near capacity slices are too quick. They count only if they
//! agree with the continuous runs. For the rate, continuous runs come first.

use serde::Serialize;

use super::pairs::by_repeat;
use super::rows::Row;
use crate::model::plan::Plan;
use crate::model::report::{Percentile, Run, Slice};
use crate::model::statistics::{Estimate, median};
use crate::model::units::rounded;

/// Two clusters can differ by chance for as long as they run, for example in where their files lie. Slices
/// cannot tell that from a real difference, but new clusters can. So from this many repeats on, each repeat
/// counts as one pair, unless both cases ran on the same cluster.
pub(crate) const REPEATS_MIN: usize = 5;

/// The machine's drift may move the median of a continuous run by this share.
const DRIFT_SHARE: f64 = 0.25;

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
        let repeats = by_repeat(&row.runs, &baseline.runs);
        let by_repeat = repeats.len() >= REPEATS_MIN && !row.case.shares_cluster_with(baseline.case);
        let alpha = plan.alpha(&plan.cases[row.case_number]);
        let difference = |parts: fn(&Run) -> Vec<Slice>, figure: fn(&Slice) -> Option<f64>| {
            let (mut differences, mut bases) = (Vec::new(), Vec::new());
            for [slices, others] in repeats.iter().map(|runs| runs.map(parts)) {
                let pairs =
                    slices.iter().zip(&others).filter_map(|(its, other)| figure(its).zip(figure(other)));
                let (more, their_bases): (Vec<_>, Vec<_>) =
                    pairs.map(|(its, base)| (its - base, base)).unzip();
                differences.extend(if by_repeat { Vec::from_iter(median(&more)) } else { more });
                bases.extend(their_bases);
            }
            let (pairs, base) = (differences.len(), rounded(median(&bases).filter(|base| *base > 0.0)?));
            Some(Difference { added: Estimate::of(differences, alpha)?.map(rounded), base, pairs })
        };
        let [its_us, base_us] = [row, baseline].map(|row| row.median(|run| Some(run.calls().latency_us.p50)));
        let (continuous_us, drift_us) = (its_us? - base_us?, DRIFT_SHARE * its_us?.max(base_us?));
        let agrees = |Difference { added, .. }: &Difference| {
            (continuous_us - added.amount).abs() <= drift_us.max(added.high - added.amount)
        };
        Some(Self {
            case_number: row.case_number,
            baseline: baseline.case_number,
            p50_us: difference(slices, |slice| slice.p50_us)
                .filter(agrees)
                .or_else(|| difference(as_one_slice, |slice| slice.p50_us))?,
            per_second: [as_one_slice, slices]
                .into_iter()
                .find_map(|parts| difference(parts, |slice| Some(slice.per_second)))?,
        })
    }
}

impl Difference {
    /// The difference as a fraction of the baseline's figure.
    pub(crate) fn relative(self) -> Estimate {
        self.added.map(|added| added / self.base)
    }
}

/// The slices of a run, or the whole run if it has none.
fn slices(run: &Run) -> Vec<Slice> {
    if run.slices.is_empty() { as_one_slice(run) } else { run.slices.clone() }
}

fn as_one_slice(run: &Run) -> Vec<Slice> {
    let calls = run.calls();
    let [p50_us, p99_us] = [Percentile::P50, Percentile::P99].map(|at| calls.latency_us.known(at));
    vec![Slice { per_second: calls.per_second, p50_us, p99_us }]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::rows::rows;
    use crate::model::report::Report;
    use crate::model::report::sample::{in_slices, whole};

    fn added(report: &Report) -> Vec<Option<Difference>> {
        rows(report).iter().map(|row| Some(row.cost?.p50_us)).collect()
    }

    #[test]
    fn a_few_percent_are_found_although_the_machine_drifts_by_far_more() {
        let [None, Some(two), Some(three)] = added(&in_slices("", [400.0, 412.0, 412.0]))[..] else {
            panic!()
        };
        assert!(two.added.low > 0.0 && (two.added.low..two.added.high).contains(&12.0), "{two:?}");
        assert!(!three.added.is_shown() && three.relative().high < 0.02, "{three:?}");
    }

    #[test]
    fn slices_that_contradict_the_continuous_runs_give_no_cost() {
        let mut report = in_slices("", [24_000.0, 106_000.0]);
        assert!(added(&report)[1].is_some());
        report.runs[1].writes.latency_us.p50 = 178_000.0;
        assert_eq!(added(&report)[1], None);
    }

    #[test]
    fn runs_without_turns_are_paired_by_their_repeats() {
        let mut report = whole();
        assert_eq!(added(&report), [None; 3]);
        let once = report.runs.clone();
        report
            .runs
            .extend((2..=3).flat_map(|repeat| once.iter().map(move |run| Run { repeat, ..run.clone() })));
        let two = added(&report)[1].unwrap();
        let medians = [0, 1].map(|run| once[run].writes.latency_us.p50);
        assert_eq!((two.pairs, two.added.amount), (3, rounded(medians[1] - medians[0])));
    }

    #[test]
    fn clusters_that_differ_by_chance_in_each_repeat_are_not_called_different() {
        let mut report = in_slices("", [400.0, 400.0]);
        report.plan.cases[1].tls = true;
        report.runs.clear();
        for (repeat, luck) in (1..).zip([440.0, 390.0, 430.0, 380.0, 420.0]) {
            let runs = in_slices("", [400.0, luck]).runs.into_iter().zip(report.plan.cases.clone());
            report.runs.extend(runs.map(|(run, case)| Run { repeat, case, ..run }));
        }
        let found = added(&report)[1].unwrap();
        assert!(found.pairs == 5 && !found.added.is_shown(), "{found:?}");
    }
}
