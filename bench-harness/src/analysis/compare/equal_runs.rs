//! Compares repeated runs of one case with each other. This shows how often a comparison reports a difference
//! although nothing was changed.
//!
//! The runs of a case are divided into groups in two ways. Two groups are then compared as if they came from
//! two reports:
//!
//! - **At random**, many times. Differences between random groups are false alarms of the statistical tests.
//!   Their share must stay within the significance level, however noisy the runs are.
//! - **By time**, into groups of consecutive runs, each of which is compared with every other. Differences
//!   beyond the false alarms show that the machine's speed drifts. Two reports that were made one after the
//!   other also differ by this drift.

use serde::Serialize;

use super::SCHEMA;
use super::cases::{self, Repeats};
use crate::model::failure::Failure;
use crate::model::figures::Figure;
use crate::model::report::Report;
use crate::model::statistics::differing;
use crate::model::statistics::{false_alarms, median, runs_needed, spread};
use crate::model::units::counted;

/// How often the runs of each case are divided at random into two groups, which are then compared.
const SPLITS: usize = 100;

/// Lowest number of runs in a group. A low significance level needs larger groups.
const GROUP_MIN: usize = 5;

/// Seed of the random numbers that divide the runs into groups. It is fixed so that the same report always
/// gives the same answer.
const SEED: u64 = 1;

/// The machine's speed drifts if groups of consecutive runs differ in more than this fraction of the comparisons.
const DRIFT_SHARE: f64 = 0.05;

/// How much repeated runs of the same case differ within one report.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EqualRuns {
    /// Version of the JSON format: [`SCHEMA`].
    pub schema: u32,
    /// Name of the report, as given on the command line.
    pub report: String,
    /// Significance level: the highest accepted probability of a false alarm for each compared value.
    pub alpha: f64,
    /// Number of runs in each group.
    pub group_runs: usize,
    /// How often the runs of each case are divided at random into two groups, which are then compared.
    pub splits: usize,
    /// Expected number of false alarms of the Mann–Whitney test for one figure, such as writes per second, in
    /// `splits` comparisons of random groups. Fewer may be reported, as Student's t test must confirm each.
    pub called_expected: f64,
    /// The cases that have enough runs to be checked.
    pub cases: Vec<EqualCase>,
    /// Descriptions of the cases that have too few runs to be checked.
    pub left_out: Vec<String>,
}

/// How much the runs of one case differ.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EqualCase {
    /// Description of the case.
    pub case: String,
    /// Number of runs, without those that were interrupted or lost writes.
    pub runs: usize,
    /// Number of pairs of groups that were compared. Each group has consecutive runs.
    pub pairs_by_time: usize,
    /// The figures that every run has measured, such as writes per second.
    pub figures: Vec<EqualFigure>,
}

/// How much one figure, such as writes per second, differs between the runs.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EqualFigure {
    /// The figure.
    #[serde(rename = "figure")]
    pub of: Figure,
    /// Median over all runs.
    pub median: f64,
    /// Highest value minus lowest value, as a fraction of the median.
    pub spread: Option<f64>,
    /// Number of comparisons between two random groups that showed a significant difference.
    pub called: usize,
    /// Number of comparisons between groups of consecutive runs that showed a significant difference.
    pub called_by_time: usize,
}

/// How many comparisons of a figure there were in all cases, and how many showed a difference.
pub(crate) struct Tally {
    pub(crate) compared: usize,
    pub(crate) differing: usize,
}

impl EqualRuns {
    pub(crate) fn random_groups(&self) -> Tally {
        let figures = || self.cases.iter().flat_map(|case| &case.figures);
        Tally {
            compared: figures().count() * self.splits,
            differing: figures().map(|figure| figure.called).sum(),
        }
    }

    pub(crate) fn consecutive_groups(&self) -> Tally {
        let figures = self.cases.iter().flat_map(|case| &case.figures);
        Tally {
            compared: self.cases.iter().map(|case| case.figures.len() * case.pairs_by_time).sum(),
            differing: figures.map(|figure| figure.called_by_time).sum(),
        }
    }

    pub(crate) fn drifts(&self) -> bool {
        let Tally { compared, differing } = self.consecutive_groups();
        differing as f64 > compared as f64 * DRIFT_SHARE
    }

    /// Divides the runs of each case into groups and compares them. Fails if no case has enough runs for two
    /// groups. `name` is the name of the report.
    pub fn check(name: String, report: &Report, figures: &[Figure], alpha: f64) -> Result<Self, Failure> {
        let group_runs = runs_needed(alpha).max(GROUP_MIN);
        let all = cases::repeats(report);
        let (enough, too_few): (Vec<_>, Vec<_>) =
            all.iter().partition(|repeats| repeats.runs.len() >= 2 * group_runs);
        if enough.is_empty() {
            let most = all.iter().map(|repeats| repeats.runs.len()).max().unwrap_or_default();
            return Err(Failure::WrongUse(format!(
                "{name} has at most {} of each case, and {needed} are needed to compare them with each other: \
                 measure with --repeats {needed}, or name a second report",
                counted(most as u64, "run"),
                needed = 2 * group_runs
            )));
        }
        let check = |repeats: &&Repeats<'_>| EqualCase::check(repeats, figures, group_runs, alpha);
        Ok(Self {
            schema: SCHEMA,
            report: name,
            alpha,
            group_runs,
            splits: SPLITS,
            called_expected: SPLITS as f64 * false_alarms(group_runs, group_runs, alpha),
            cases: enough.iter().map(check).collect(),
            left_out: too_few.iter().map(|repeats| cases::describe(repeats.case)).collect(),
        })
    }
}

impl EqualCase {
    fn check(repeats: &Repeats<'_>, figures: &[Figure], group_runs: usize, alpha: f64) -> Self {
        let runs = repeats.runs.len();
        let groups = runs / group_runs;
        let (measured, numbers): (Vec<Figure>, Vec<Vec<f64>>) = figures
            .iter()
            .map(|figure| (*figure, figure.of_runs(&repeats.runs)))
            .filter(|(_, numbers)| numbers.len() == runs)
            .unzip();
        let at_random = called_at_random(&numbers, runs, group_runs, alpha);
        let by_time = called_by_time(&numbers, runs, group_runs, alpha);
        let figure = |(index, figure): (usize, &Figure)| EqualFigure {
            of: *figure,
            median: median(&numbers[index]).expect("a case that is checked has runs"),
            spread: spread(&numbers[index]),
            called: at_random[index],
            called_by_time: by_time[index],
        };
        Self {
            case: cases::describe(repeats.case),
            runs,
            pairs_by_time: groups * (groups - 1) / 2,
            figures: measured.iter().enumerate().map(figure).collect(),
        }
    }
}

/// Divides the runs into two random groups, many times. Returns for each figure, such as writes per second,
/// how often the groups differ. `figures` has the values of all runs for each figure.
fn called_at_random(figures: &[Vec<f64>], runs: usize, group_runs: usize, alpha: f64) -> Vec<usize> {
    let mut random = fastrand::Rng::with_seed(SEED);
    let mut order: Vec<usize> = (0..runs).collect();
    let divisions = (0..SPLITS).map(|_| {
        random.shuffle(&mut order);
        [order[..group_runs].to_vec(), order[group_runs..2 * group_runs].to_vec()]
    });
    count_differing_pairs(figures, divisions, alpha)
}

/// Compares each group of consecutive runs with every other. Returns for each figure, such as writes per
/// second, how many pairs differ.
fn called_by_time(figures: &[Vec<f64>], runs: usize, group_runs: usize, alpha: f64) -> Vec<usize> {
    let group = |number: usize| (number * group_runs..(number + 1) * group_runs).collect::<Vec<_>>();
    let groups = runs / group_runs;
    let pairs = (0..groups).flat_map(|one| (one + 1..groups).map(move |other| [one, other]));
    count_differing_pairs(figures, pairs.map(|pair| pair.map(group)), alpha)
}

/// Counts for each figure, such as writes per second, how many pairs of groups differ. A group is given by
/// the positions of its runs.
fn count_differing_pairs(
    figures: &[Vec<f64>],
    pairs: impl Iterator<Item = [Vec<usize>; 2]>,
    alpha: f64,
) -> Vec<usize> {
    let mut called = vec![0; figures.len()];
    for pair in pairs {
        let values = |figure: &Vec<f64>| {
            pair.each_ref().map(|runs| runs.iter().map(|run| figure[*run]).collect::<Vec<_>>())
        };
        let samples: Vec<_> = figures.iter().map(values).collect();
        for (called, differs) in called.iter_mut().zip(differing(&samples, alpha)) {
            *called += usize::from(differs);
        }
    }
    called
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::figures::COMPARED;
    use crate::model::report::sample;
    use crate::model::statistics::noisy;

    const RUNS: usize = 40;

    fn assert_few_are_called(numbers: &[f64]) {
        let called = called_at_random(&[numbers.to_vec()], RUNS, 5, 0.01)[0];
        assert!(called <= 3, "{called} of {SPLITS} divisions of equal runs are called different");
    }

    #[test]
    fn of_a_hundred_divisions_of_forty_equal_runs_at_most_three_are_called_different() {
        let mut random = fastrand::Rng::with_seed(1);
        for noise in [0.001, 0.03, 0.5] {
            let plain: Vec<_> = (0..RUNS).map(|_| noisy(&mut random, 39_000.0, noise)).collect();
            let drifting = plain.iter().enumerate().map(|(run, number)| number * (1.0 + run as f64 / 50.0));
            let outliers =
                plain.iter().map(|number| if random.u8(0..5) == 0 { number * 9.0 } else { *number });
            assert_few_are_called(&drifting.collect::<Vec<_>>());
            assert_few_are_called(&outliers.collect::<Vec<_>>());
            assert_few_are_called(&plain);
        }
        assert_few_are_called(&[7.0; RUNS]);
    }

    #[test]
    fn of_the_figures_of_twenty_equal_runs_at_most_one_in_a_hundred_differs() {
        let mut random = fastrand::Rng::with_seed(3);
        for noise in [0.03, 0.5] {
            let figures: Vec<Vec<f64>> =
                (0..12).map(|_| (0..20).map(|_| noisy(&mut random, 1_000.0, noise)).collect()).collect();
            let at_random: usize = called_at_random(&figures, 20, 5, 0.01).iter().sum();
            assert!(at_random * 100 <= SPLITS * figures.len(), "{at_random} differ");
            let by_time: usize = called_by_time(&figures, 20, 5, 0.01).iter().sum();
            assert_eq!(by_time, 0, "of 6 pairs with 12 metrics each");
        }
    }

    #[test]
    fn a_machine_that_drifts_shows_in_the_groups_by_time() {
        let mut random = fastrand::Rng::with_seed(2);
        let steady: Vec<_> = (0..RUNS).map(|_| noisy(&mut random, 1_000.0, 0.03)).collect();
        let drifting: Vec<_> =
            steady.iter().enumerate().map(|(run, number)| number * (1.0 + run as f64 / 50.0)).collect();
        let called = called_by_time(&[steady, drifting], RUNS, 5, 0.01);
        assert!(called[0] <= 1, "{called:?}");
        assert!(called[1] > 20, "of 28 pairs most lie apart: {called:?}");
    }

    #[test]
    fn cases_with_too_few_runs_are_left_out_and_a_report_of_such_alone_is_refused() {
        let figures: Vec<_> = COMPARED.into();
        let mut report = sample::whole();
        let Err(Failure::WrongUse(advice)) = EqualRuns::check("A".to_owned(), &report, &figures, 0.01) else {
            panic!("single runs are checked")
        };
        assert!(advice.contains("at most 1 run of") && advice.contains("--repeats 10"), "{advice}");
        report.runs.extend(vec![sample::run(2); 9]);
        let equal = EqualRuns::check("A".to_owned(), &report, &figures, 0.01).unwrap();
        assert_eq!((equal.cases.len(), equal.left_out.len(), equal.group_runs), (1, 2, 5));
        assert_eq!((equal.cases[0].runs, equal.cases[0].pairs_by_time), (10, 1));
        assert!(equal.cases[0].figures.iter().all(|figure| figure.called + figure.called_by_time == 0));
        assert!(equal.cases[0].figures.len() > 10);
    }
}
