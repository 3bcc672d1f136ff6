//! Tests whether two small samples differ by more than chance, and estimates by how much.
//!
//! - **The test** is the two-sided Mann–Whitney U test (H. B. Mann, D. R. Whitney, "On a test of whether one
//!   of two random variables is stochastically larger than the other", Annals of Mathematical Statistics 18,
//!   1947). It compares only the ranks of the values. So a single outlier has little effect, and the noise
//!   may have any distribution. The test assumes that the runs are independent of each other. For up to 64
//!   runs the p-value is exact, even if some values are equal. For more runs it is a normal approximation.
//! - **The change** is the Hodges–Lehmann estimate (J. L. Hodges, E. L. Lehmann, "Estimates of location based
//!   on rank tests", Annals of Mathematical Statistics 34, 1963). Each run of the later report is divided by
//!   each run of the earlier report. The estimate is the median of these ratios. Its confidence interval
//!   comes from the same test.
//!
//! Few runs cannot show a difference. With 5 runs against 5, the lowest possible p-value is 0.0079. It is
//! reached only if every run of one side is higher than every run of the other side. With 4 runs against 4,
//! the lowest p-value is 0.029.
//!
//! The test cannot tell a change of the code from a change in the machine's speed between two reports.
//! `bench-harness compare` with one report shows whether the machine's speed drifts.

/// Highest number of runs, of both samples together, for which the p-value is exact. 64 runs can be divided
/// into two samples in at most 1.8 × 10¹⁸ ways, which fits a u64.
const EXACT_RUNS_MAX: usize = 64;

/// The change from one sample to another. A sample has the values of one figure, such as writes per second,
/// in several runs.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Shift {
    /// The later value divided by the earlier one: 1.1 means 10 % more.
    pub ratio: f64,
    /// Confidence interval of the ratio, at a level of at least one minus alpha. None if the samples are too
    /// small.
    pub interval: Option<(f64, f64)>,
}

/// The median. For an even count this is the mean of the two middle numbers. None if there are no numbers.
pub fn median(numbers: &[f64]) -> Option<f64> {
    median_of_sorted(&sorted(numbers.to_vec()))
}

fn median_of_sorted(sorted: &[f64]) -> Option<f64> {
    let upper = sorted.get(sorted.len() / 2)?;
    let lower = sorted[(sorted.len() - 1) / 2];
    Some((lower + upper) / 2.0)
}

fn sorted(mut numbers: Vec<f64>) -> Vec<f64> {
    numbers.sort_by(f64::total_cmp);
    numbers
}

/// How much repeated runs differ: highest value minus lowest value, as a fraction of the median. None for a
/// single run, or if the median is 0.
///
/// A change that is smaller than this spread is hard to tell from chance. With five runs on each side and a
/// significance level of 1 %, the Mann–Whitney test shows a difference only if the ranges of the two samples
/// do not overlap. The spread grows with the number of runs, so compare it only between equal numbers of
/// runs.
pub fn spread(numbers: &[f64]) -> Option<f64> {
    let sorted = sorted(numbers.to_vec());
    let [least, .., greatest] = sorted.as_slice() else { return None };
    let median = median_of_sorted(&sorted)?;
    (median > 0.0).then(|| (greatest - least) / median)
}

/// The p-value of the two-sided Mann–Whitney test: the probability of a difference at least this large if
/// nothing changed. 1 if a sample is empty.
pub fn mann_whitney_p(before: &[f64], after: &[f64]) -> f64 {
    if before.is_empty() || after.is_empty() {
        return 1.0;
    }
    // The ranks of either sample give the same p-value. The smaller sample is used, as it needs less
    // counting.
    let (small, large) = if before.len() <= after.len() { (before, after) } else { (after, before) };
    let ranks = doubled_ranks(small, large);
    let total = small.len() + large.len();
    let mean = small.len() * (total + 1);
    let distance = ranks[..small.len()].iter().sum::<usize>().abs_diff(mean);
    if total > EXACT_RUNS_MAX {
        return approximate_p(&ranks, small.len(), distance as f64 / 2.0);
    }
    let ways = ways_by_rank_sum(&ranks, small.len());
    let as_far: u64 =
        ways.iter().enumerate().filter(|(sum, _)| sum.abs_diff(mean) >= distance).map(|(_, ways)| ways).sum();
    as_far as f64 / ways.iter().sum::<u64>() as f64
}

/// Returns twice the rank of each number, first for the small sample, then for the large one. Equal numbers
/// share the mean of their ranks, which may end in a half. Doubled ranks are whole numbers.
fn doubled_ranks(small: &[f64], large: &[f64]) -> Vec<usize> {
    let all: Vec<f64> = small.iter().chain(large).copied().collect();
    let sorted = sorted(all.clone());
    let rank = |number: &f64| {
        let less = sorted.partition_point(|other| other < number);
        let not_greater = sorted.partition_point(|other| other <= number);
        less + not_greater + 1
    };
    all.iter().map(rank).collect()
}

/// Counts the ways to choose `size` runs. The result at index i is the number of ways in which the doubled
/// ranks of the chosen runs add up to i.
fn ways_by_rank_sum(doubled_ranks: &[usize], size: usize) -> Vec<u64> {
    let greatest: usize = doubled_ranks.iter().sum();
    let mut ways = vec![vec![0; greatest + 1]; size + 1];
    ways[0][0] = 1;
    for rank in doubled_ranks {
        for chosen in (1..=size).rev() {
            for sum in *rank..=greatest {
                ways[chosen][sum] += ways[chosen - 1][sum - rank];
            }
        }
    }
    ways.swap_remove(size)
}

/// The p-value by the normal approximation, with corrections for ties and for continuity.
fn approximate_p(doubled_ranks: &[usize], size: usize, distance: f64) -> f64 {
    let total = doubled_ranks.len() as f64;
    let mut ranks = doubled_ranks.to_vec();
    ranks.sort_unstable();
    let ties: f64 = ranks
        .chunk_by(|one, next| one == next)
        .map(|tied| (tied.len() as f64).powi(3) - tied.len() as f64)
        .sum();
    let (size, others) = (size as f64, total - size as f64);
    let variance = size * others / 12.0 * (total + 1.0 - ties / (total * (total - 1.0)));
    if variance <= 0.0 {
        return 1.0; // All values are equal.
    }
    libm::erfc((distance - 0.5).max(0.0) / (2.0 * variance).sqrt())
}

/// The change from one sample to the other. None if a sample is empty or has a number that is not above 0,
/// because no ratio can be computed then.
pub fn shift(before: &[f64], after: &[f64], alpha: f64) -> Option<Shift> {
    if before.iter().chain(after).any(|number| *number <= 0.0) {
        return None;
    }
    let pairs = after.iter().flat_map(|after| before.iter().map(move |before| (after / before).ln()));
    let pairs = sorted(pairs.collect());
    let ratio = median_of_sorted(&pairs)?.exp();
    let interval = Critical::of(before.len(), after.len(), alpha)
        .map(|critical| (pairs[critical.rank - 1].exp(), pairs[pairs.len() - critical.rank].exp()));
    Some(Shift { ratio, interval })
}

/// Probability that the Mann–Whitney test shows a difference although nothing changed. It is at most alpha,
/// and often lower, because few runs have only few possible p-values. It is 0 if the samples are too small to
/// ever show a difference.
pub fn false_alarms(before: usize, after: usize, alpha: f64) -> f64 {
    Critical::of(before, after, alpha).map_or(0.0, |critical| critical.alpha)
}

/// Whether samples of these sizes can ever show a difference at the significance level `alpha`.
pub fn can_show(before: usize, after: usize, alpha: f64) -> bool {
    before > 0 && after > 0 && 2.0 / divisions(before, after) <= alpha
}

/// Lowest number of runs on each side that can show a difference: five if alpha is 1 %.
pub fn runs_needed(alpha: f64) -> usize {
    (1..).find(|runs| can_show(*runs, *runs, alpha)).expect("alpha is above 0")
}

/// Number of ways to divide all runs into two samples of these sizes.
fn divisions(before: usize, after: usize) -> f64 {
    (1..=before).map(|run| (after + run) as f64 / run as f64).product()
}

/// The threshold (critical value) beyond which the Mann–Whitney test shows a difference. It is computed for
/// samples without equal values.
#[derive(Clone, Copy, Debug)]
struct Critical {
    /// Selects the ends of the confidence interval. Each later run is divided by each earlier run. The
    /// interval goes from the `rank`-th lowest of these ratios to the `rank`-th highest.
    rank: usize,
    /// Probability that the test statistic lies beyond the critical value although nothing changed.
    alpha: f64,
}

impl Critical {
    /// The critical value for samples of `before` and `after` runs. It has the highest probability of a false
    /// alarm that does not exceed `alpha`. None if the samples are too small to show a difference.
    fn of(before: usize, after: usize, alpha: f64) -> Option<Self> {
        // `pairs` is a value of the test statistic U: the number of pairs of an earlier and a later run in
        // which the earlier run has the higher value.
        let below = u_statistic_cdf(before, after);
        let rank = (0..before * after).take_while(|pairs| 2.0 * below(*pairs) <= alpha).count();
        (rank > 0 && can_show(before, after, alpha)).then(|| Self { rank, alpha: 2.0 * below(rank - 1) })
    }
}

/// Returns a function of u: the probability that the test statistic U is at most u, if nothing changed and no
/// values are equal.
fn u_statistic_cdf(before: usize, after: usize) -> Box<dyn Fn(usize) -> f64> {
    let total = before + after;
    if total > EXACT_RUNS_MAX {
        let pairs = (before * after) as f64;
        let deviation = (pairs * (total as f64 + 1.0) / 12.0).sqrt();
        return Box::new(move |u| {
            0.5 * libm::erfc((pairs / 2.0 - u as f64 - 0.5) / (deviation * std::f64::consts::SQRT_2))
        });
    }
    let doubled: Vec<_> = (1..=total).map(|rank| 2 * rank).collect();
    let ways = ways_by_rank_sum(&doubled, before);
    let all: u64 = ways.iter().sum();
    let least = before * (before + 1);
    Box::new(move |u| ways[..=least + 2 * u].iter().sum::<u64>() as f64 / all as f64)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::model::report::sample::sample_or_all;

    /// Noise of the runs, as a fraction of the figure.
    const NOISE: f64 = 0.03;

    /// A log-normal random number around a median.
    pub(crate) fn noisy(random: &mut fastrand::Rng, median: f64, noise: f64) -> f64 {
        let (radius, angle) =
            ((-2.0 * (1.0 - random.f64()).ln()).sqrt(), std::f64::consts::TAU * random.f64());
        median * (noise * radius * angle.cos()).exp()
    }

    fn runs(random: &mut fastrand::Rng, count: usize, median: f64) -> Vec<f64> {
        (0..count).map(|_| noisy(random, median, NOISE)).collect()
    }

    fn assert_near(number: f64, expected: f64, by: f64) {
        assert!((number - expected).abs() <= by, "{number} is not {expected}");
    }

    /// Computes the p-value by its definition: of all ways to divide the runs into two samples of these
    /// sizes, the fraction in which the samples differ at least as much as the given ones.
    fn p_by_permutation(before: &[f64], after: &[f64]) -> f64 {
        let all: Vec<f64> = before.iter().chain(after).copied().collect();
        let u = |mask: u32| -> f64 {
            let is_in = |index: usize| mask >> index & 1 == 1;
            let mut u = 0.0;
            for one in (0..all.len()).filter(|index| is_in(*index)) {
                for other in (0..all.len()).filter(|index| !is_in(*index)) {
                    u += match all[one].total_cmp(&all[other]) {
                        std::cmp::Ordering::Greater => 1.0,
                        std::cmp::Ordering::Equal => 0.5,
                        std::cmp::Ordering::Less => 0.0,
                    };
                }
            }
            u
        };
        let mean = (before.len() * after.len()) as f64 / 2.0;
        let distance = (u((1 << before.len()) - 1) - mean).abs();
        let masks = (0..1u32 << all.len()).filter(|mask| mask.count_ones() as usize == before.len());
        let (as_far, total) = masks.fold((0, 0), |(as_far, total), mask| {
            (as_far + u32::from((u(mask) - mean).abs() >= distance), total + 1)
        });
        f64::from(as_far) / f64::from(total)
    }

    #[test]
    fn separated_samples_have_the_least_p_that_their_number_allows() {
        let p = |before: usize, after: usize| {
            let before: Vec<f64> = (0..before).map(|run| run as f64).collect();
            let after: Vec<f64> = (0..after).map(|run| 100.0 + run as f64).collect();
            assert_eq!(mann_whitney_p(&before, &after), mann_whitney_p(&after, &before));
            mann_whitney_p(&before, &after)
        };
        assert_eq!(p(5, 5), 2.0 / 252.0);
        assert_eq!(p(4, 4), 2.0 / 70.0);
        assert_eq!(p(3, 3), 0.1);
        assert_eq!(p(1, 1), 1.0);
        assert_near(p(20, 20), 2.0 / 137_846_528_820.0, 1e-24);
    }

    #[test]
    fn p_is_that_of_all_permutations_with_and_without_ties() {
        let mut random = fastrand::Rng::with_seed(1);
        for round in 0..200 {
            let distinct = if round % 2 == 0 { 4 } else { 1_000_000 };
            let mut sample = |count| (0..count).map(|_| random.u32(0..distinct) as f64).collect::<Vec<_>>();
            let (before, after) = (sample(3 + round % 3), sample(4));
            assert_near(mann_whitney_p(&before, &after), p_by_permutation(&before, &after), 1e-12);
        }
        assert_eq!(mann_whitney_p(&[7.0; 5], &[7.0; 5]), 1.0);
        assert_eq!(mann_whitney_p(&[], &[7.0; 5]), 1.0);
    }

    #[test]
    fn the_approximation_continues_the_exact_numbers() {
        let mut random = fastrand::Rng::with_seed(2);
        for round in (0..20).step_by(sample_or_all(6, 1)) {
            let (before, after) =
                (runs(&mut random, 32, 100.0), runs(&mut random, 32, 100.0 + round as f64 * 0.1));
            let (before, after): (Vec<_>, Vec<_>) =
                before.iter().zip(&after).map(|(one, other)| (one.round(), other.round())).unzip();
            let ranks = doubled_ranks(&before, &after);
            let distance = ranks[..32].iter().sum::<usize>().abs_diff(32 * 65);
            assert_near(
                approximate_p(&ranks, 32, distance as f64 / 2.0),
                mann_whitney_p(&before, &after),
                0.005,
            );
        }
        assert_eq!(mann_whitney_p(&[1.0; 40], &[1.0; 40]), 1.0);
        assert!(mann_whitney_p(&runs(&mut random, 50, 100.0), &runs(&mut random, 50, 110.0)) < 1e-6);
    }

    #[test]
    fn a_shift_is_the_ratio_of_typical_pairs_and_does_not_see_an_outlier() {
        let before = [100.0, 101.0, 99.0, 100.5, 99.5];
        let after = before.map(|number| number * 1.1);
        let shift_of = |after: &[f64]| shift(&before, after, 0.01).unwrap();
        assert_near(shift_of(&after).ratio, 1.1, 1e-9);
        let mut with_outlier = after;
        with_outlier[0] = 1_000.0;
        assert_near(shift_of(&with_outlier).ratio, 1.1, 0.01);
        let (low, high) = shift_of(&after).interval.unwrap();
        assert_near(low, 99.0 * 1.1 / 101.0, 1e-9);
        assert_near(high, 101.0 * 1.1 / 99.0, 1e-9);
        assert_eq!(shift(&[0.0], &[1.0], 0.01), None);
        assert_eq!(shift(&[], &[1.0], 0.01), None);
    }

    #[test]
    fn an_interval_needs_as_many_runs_as_a_verdict() {
        let interval = |runs: usize| shift(&vec![1.0; runs], &vec![2.0; runs], 0.01).unwrap().interval;
        assert_eq!([1, 3, 4].map(interval), [None; 3]);
        assert!(interval(5).is_some());
        assert_eq!([0.05, 0.01, 0.001].map(runs_needed), [4, 5, 7]);
        assert!(can_show(40, 2, 0.01) && !can_show(40, 1, 0.01) && !can_show(40, 0, 0.01));
    }

    #[test]
    fn intervals_hold_the_truth_as_often_as_they_say() {
        let mut random = fastrand::Rng::with_seed(3);
        let few = sample_or_all(200, 1_000);
        for (count, alpha, tries) in [(5, 0.01, 1_000), (10, 0.05, few), (40, 0.05, few)] {
            let missed = (0..tries)
                .filter(|_| {
                    let (before, after) = (runs(&mut random, count, 100.0), runs(&mut random, count, 120.0));
                    let (low, high) = shift(&before, &after, alpha).unwrap().interval.unwrap();
                    !(low..=high).contains(&1.2)
                })
                .count();
            // A part `alpha` of the intervals should miss the true ratio. The factor 1.5 allows for chance.
            assert!(
                (missed as f64) < f64::from(tries) * alpha * 1.5,
                "{missed} of {tries} intervals miss at {alpha}"
            );
        }
    }

    #[test]
    fn a_fifth_more_is_always_found_in_noise_of_three_hundredths() {
        let mut random = fastrand::Rng::with_seed(4);
        for _ in 0..1_000 {
            let (before, after) = (runs(&mut random, 5, 100.0), runs(&mut random, 5, 120.0));
            assert!(mann_whitney_p(&before, &after) <= 0.01, "{before:?} {after:?}");
        }
    }

    #[test]
    fn false_alarms_are_as_frequent_as_the_number_of_runs_allows() {
        assert_near(false_alarms(5, 5, 0.01), 2.0 / 252.0, 1e-12);
        assert_near(false_alarms(5, 5, 0.05), 8.0 / 252.0, 1e-12);
        assert_near(false_alarms(40, 40, 0.05), 0.05, 0.002);
        assert_eq!(false_alarms(4, 4, 0.01), 0.0);
    }

    #[test]
    fn spread_and_median_are_of_all_runs() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(&[]), None);
        assert_eq!(spread(&[110.0, 100.0, 90.0]), Some(0.2));
        assert_eq!((spread(&[1.0]), spread(&[0.0, 0.0])), (None, None));
    }
}
