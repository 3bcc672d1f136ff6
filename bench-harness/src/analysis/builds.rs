//! The verdict of `compare --against`: how this build differs from another in each figure.

use serde::Serialize;

use super::compare::Verdict;
use super::pairs::{Pairs, RATIO_MAX, by_repeat, is_known, ratio};
use super::rows::rows;
use crate::model::failure::Failure;
use crate::model::figures::{COMPARED, Figure, MEMORY_PEAK};
use crate::model::plan::System;
use crate::model::report::Report;
use crate::model::statistics::Estimate;
use crate::model::units::{listed, percent, rounded};

/// A tail varies so much that its interval may hide even a large change. So this factor in every pair counts, too.
const LARGE_FACTOR: f64 = 2.0;

/// How one figure has changed under one load.
#[derive(Debug, Serialize)]
pub(crate) struct Change {
    /// The position of this build's case in the plan.
    pub(crate) case_number: usize,
    pub(crate) figure: Figure,
    /// This build's figure divided by the other's, with its confidence interval. None with too few pairs, or if
    /// only one build has failed calls.
    pub(crate) ratio: Option<Estimate>,
    pub(crate) verdict: Verdict,
    #[serde(skip)]
    pub(crate) pairs: Pairs,
}

/// The changes in all figures that both builds have. Empty unless the report compares builds.
pub(crate) fn changes(report: &Report) -> Vec<Change> {
    let (rows, plan) = (rows(report), &report.plan);
    // The nodes of this build run the harness's executable, which takes some MiB more than that of a server.
    let usual: Vec<_> =
        COMPARED.into_iter().filter(|figure| !plan.against_server || *figure != MEMORY_PEAK).collect();
    let figures = if plan.metrics.is_empty() { &usual } else { &plan.metrics };
    let mut all = Vec::new();
    for other in rows.iter().filter(|row| matches!(row.case.system, System::Build(_))) {
        for ours in rows.iter().filter(|row| plan.baseline(row.case_number) == Some(other.case_number)) {
            let runs = by_repeat(&ours.runs, &other.runs);
            let figures =
                figures.iter().filter(|figure| plan.metrics.contains(figure) || is_known(figure, &runs));
            all.extend(figures.filter_map(|figure| Some((ours, Pairs::of(*figure, &runs)?))));
        }
    }
    // All figures share the chance of a false alarm (Bonferroni's correction).
    let count = all.len() as f64;
    all.into_iter()
        .map(|(row, pairs)| Change::of(row.case_number, pairs, plan.alpha(row.case) / count))
        .collect()
}

/// Fails if a figure is worse by more than chance explains, and by more than `tolerance`.
pub(crate) fn check(report: &Report, tolerance: f64) -> Result<(), Failure> {
    let changes = changes(report);
    if let Some(figure) =
        report.plan.metrics.iter().find(|figure| changes.iter().all(|change| change.figure != **figure))
    {
        return Err(Failure::WrongUse(format!("--metric: this load has not measured {}", figure.name())));
    }
    let is_worse =
        |change: &&Change| change.verdict == Verdict::Worse && (change.amount() - 1.0).abs() > tolerance;
    match &changes.iter().filter(is_worse).map(Change::in_words).collect::<Vec<_>>()[..] {
        [] => Ok(()),
        worse => Err(Failure::Worse(format!("this build is worse in {}", listed(worse)))),
    }
}

impl Change {
    fn of(case_number: usize, pairs: Pairs, alpha: f64) -> Self {
        // A trimmed mean would hide failures in a few runs.
        let [fails, failed] =
            [pairs.ours, pairs.other].map(|spread| pairs.figure.counts_failures() && spread.median > 0.0);
        if fails != failed {
            let verdict = if fails { Verdict::Worse } else { Verdict::Better };
            return Self { case_number, figure: pairs.figure, ratio: None, verdict, pairs };
        }
        let logarithm = Estimate::of(pairs.ratios.iter().map(|ratio| ratio.ln()).collect(), alpha);
        let is_large =
            pairs.always(|lead| lead >= LARGE_FACTOR) || pairs.always(|lead| lead <= LARGE_FACTOR.recip());
        let verdict = match logarithm {
            None => Verdict::NoVerdict,
            Some(estimate) if !estimate.is_shown() && !is_large => Verdict::NoDifferenceShown,
            Some(estimate) if pairs.lead(estimate.amount.exp()) > 1.0 => Verdict::Better,
            Some(_) => Verdict::Worse,
        };
        let ratio = logarithm.map(|estimate| estimate.map(|bound| rounded(bound.exp().min(RATIO_MAX))));
        Self { case_number, figure: pairs.figure, ratio, verdict, pairs }
    }

    /// This build's figure divided by the other's.
    pub(crate) fn amount(&self) -> f64 {
        self.ratio.map_or(ratio(self.pairs.ours.median, self.pairs.other.median), |ratio| ratio.amount)
    }

    /// Whether the figure looks much worse, although the pairs do not prove it.
    pub(crate) fn is_suspect(&self) -> bool {
        self.verdict != Verdict::Worse && self.pairs.lead(self.amount()) <= LARGE_FACTOR.recip()
    }

    /// The figure with its change, such as `write p99 (+20 %)`.
    pub(crate) fn in_words(&self) -> String {
        let change = match self.amount() {
            _ if self.pairs.other.median == 0.0 => {
                format!("from none to {}", self.figure.show(self.pairs.ours.median))
            }
            ratio @ LARGE_FACTOR.. => format!("{ratio:.1} ×"),
            ratio => format!("{}{} %", if ratio > 1.0 { "+" } else { "" }, percent(ratio - 1.0)),
        };
        format!("{} ({change})", self.figure.name())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::figures::{WRITE_P99, WRITES_PER_S};
    use crate::model::report::{Run, sample};

    /// Two builds on a machine that drifts by a factor of 2. Each run adds 3 % of noise, and a factor of 4 in its tail.
    pub(crate) fn report(seed: u64, repeats: u32, change: impl Fn(&mut Run)) -> Report {
        let mut report = sample::report();
        let mut random = fastrand::Rng::with_seed(seed);
        let case = sample::run(2).case;
        report.plan.cases = vec![case.clone(), case];
        report.plan.cases[0].system = System::Build("old".to_owned());
        for repeat in 1..=repeats {
            let drift = 1.0 + random.f64();
            for (case_number, case) in report.plan.cases.iter().cloned().enumerate() {
                let mut run = Run { case_number, repeat, case, ..sample::run(2) };
                let mut noise = |factor: f64| drift * factor.powf(random.f64());
                run.writes.per_second /= noise(1.03);
                let times = &mut run.writes.latency_us;
                times.p50 *= noise(1.03);
                for tail in [&mut times.p90, &mut times.p99, &mut times.p99_9, &mut times.max] {
                    *tail *= noise(4.0);
                }
                report.runs.push(run);
            }
            change(report.runs.last_mut().unwrap());
        }
        report.close(Ok(()));
        report
    }

    #[test]
    fn a_build_seldom_differs_from_itself_and_a_tenfold_p99_is_always_named() {
        for repeats in [5, 16] {
            let differs = |seed: &u64| {
                changes(&report(*seed, repeats, |_| ()))
                    .iter()
                    .any(|change| change.verdict != Verdict::NoDifferenceShown)
            };
            assert!((0..100).filter(differs).count() <= 2);
            for seed in 0..100 {
                let failure = check(&report(seed, repeats, |run| run.writes.latency_us.p99 *= 10.0), 0.0);
                assert!(failure.unwrap_err().to_string().contains("write p99 ("), "{seed}");
            }
        }
    }

    #[test]
    fn only_a_loss_in_the_chosen_metrics_that_exceeds_the_tolerance_fails() {
        let fails = |factor: f64, metric, tolerance| {
            let mut report = report(1, 16, |run| run.writes.per_second *= factor);
            report.plan.metrics = vec![metric];
            check(&report, tolerance).is_err()
        };
        assert_eq!([0.97, 1.0, 1.03].map(|factor| fails(factor, WRITES_PER_S, 0.0)), [true, false, false]);
        assert!(!fails(0.97, WRITES_PER_S, 0.05) && !fails(0.5, WRITE_P99, 0.0));
    }

    #[test]
    fn more_memory_fails_against_a_harness_but_against_a_server_only_if_it_is_named() {
        let mut report = report(1, 16, |run| run.nodes[0].usage.as_mut().unwrap().rss_peak_bytes += 3 << 20);
        assert!(check(&report, 0.0).unwrap_err().to_string().contains("worse in memory peak"));
        report.plan.against_server = true;
        check(&report, 0.0).unwrap();
        report.plan.metrics = vec![MEMORY_PEAK];
        assert!(check(&report, 0.0).unwrap_err().to_string().contains("worse in memory peak"));
    }

    #[test]
    fn failed_calls_in_a_single_run_are_worse_than_none() {
        let failure =
            check(&report(1, 5, |run| run.writes.refused = if run.repeat == 1 { 10_000 } else { 0 }), 1.0)
                .unwrap_err();
        assert_eq!(failure.to_string(), "this build is worse in failed (share) (from none to 0.5 %)");
    }

    #[test]
    fn a_follower_that_acknowledges_nothing_is_worse_than_any_lag() {
        let failure = check(&report(1, 5, |run| run.followers[0].lag_us = None), 1.0).unwrap_err();
        assert!(failure.to_string().contains("lag p99"), "{failure}");
    }
}
