//! Estimates a difference from pairs of measurements that were made side by side, in rotating order.
//!
//! The estimate is a trimmed mean: the lowest and the highest fifth of the differences are left out, so that
//! a stall of the machine has no effect. Its interval is that of Tukey and McLaughlin, which uses Student's t
//! distribution and the winsorised variance.

use serde::Serialize;

use super::correction::student_p;

/// Lowest number of pairs that gives an estimate.
pub const PAIRS_MIN: usize = 3;

/// Lowest number of pairs of which some are left out. Fewer would leave too few for a narrow interval.
const TRIMMED_MIN: usize = 10;

/// More degrees of freedom than these would take longer, and narrow an interval by less than 1 %.
const FREEDOM_MAX: usize = 400;

/// A difference with its confidence interval.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Estimate {
    /// The difference.
    pub amount: f64,
    /// The lower end of the interval.
    pub low: f64,
    /// The upper end of the interval.
    pub high: f64,
}

impl Estimate {
    /// Estimates the typical difference. The interval misses it with the probability `alpha`. None if there
    /// are fewer than [`PAIRS_MIN`] differences.
    pub fn of(mut differences: Vec<f64>, alpha: f64) -> Option<Self> {
        let count = differences.len();
        if count < PAIRS_MIN {
            return None;
        }
        differences.sort_by(f64::total_cmp);
        let cut = if count < TRIMMED_MIN { 0 } else { count / 5 };
        let kept = &differences[cut..count - cut];
        let winsorised = || differences.iter().map(|value| value.clamp(kept[0], kept[kept.len() - 1]));
        let centre = winsorised().sum::<f64>() / count as f64;
        let squares: f64 = winsorised().map(|value| (value - centre).powi(2)).sum();
        let error = (squares / (kept.len() * (kept.len() - 1)) as f64).sqrt();
        let amount = kept.iter().sum::<f64>() / kept.len() as f64;
        let margin = error * student_t(alpha, (kept.len() - 1).min(FREEDOM_MAX));
        Some(Self { amount, low: amount - margin, high: amount + margin })
    }

    /// Whether the interval leaves out zero, so that the difference is more than chance.
    pub fn is_shown(self) -> bool {
        self.low > 0.0 || self.high < 0.0
    }

    /// The estimate with `change` applied to each of its numbers.
    #[must_use]
    pub fn map(self, change: impl Fn(f64) -> f64) -> Self {
        Self { amount: change(self.amount), low: change(self.low), high: change(self.high) }
    }
}

/// The distance from 0 that Student's t distribution exceeds with the probability `alpha`, by bisection.
fn student_t(alpha: f64, freedom: usize) -> f64 {
    let (mut low, mut high) = (0.0, 1e4);
    while high - low > 1e-4 {
        let middle = (low + high) / 2.0;
        *(if student_p(middle, freedom) > alpha { &mut low } else { &mut high }) = middle;
    }
    high
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Differences between two runs on a machine whose speed drifts, and which stalls in every tenth run.
    fn differences(random: &mut fastrand::Rng, pairs: usize, added: f64) -> Vec<f64> {
        let mut pair = || {
            let speed = 300.0 + 200.0 * random.f64();
            let mut run =
                || speed * (1.0 + 0.1 * random.f64()) * if random.u8(..10) == 0 { 8.0 } else { 1.0 };
            run() + added - run()
        };
        (0..pairs).map(|_| pair()).collect()
    }

    #[test]
    fn the_distances_are_those_of_the_tables_of_students_t() {
        for (alpha, freedom, t) in [(0.05, 2, 4.303), (0.01, 4, 4.604), (0.01, 30, 2.750), (0.001, 9, 4.781)]
        {
            assert!((student_t(alpha, freedom) - t).abs() < 1e-3, "{alpha} {freedom}");
        }
    }

    #[test]
    fn equal_cases_are_seldom_called_different_and_a_small_difference_is_found() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut shown = |pairs, added| {
            let estimates = (0..1_000).map(|_| Estimate::of(differences(&mut random, pairs, added), 0.01));
            estimates.filter(|estimate| estimate.unwrap().is_shown()).count()
        };
        for pairs in [3, 10, 60] {
            assert!(shown(pairs, 0.0) <= 20, "{pairs}");
        }
        assert!(shown(60, 20.0) >= 950);
    }

    #[test]
    fn stalls_move_no_estimate_and_two_pairs_give_none() {
        let mut differences = vec![7.0; 10];
        (differences[3], differences[4]) = (1e6, 2e6);
        assert_eq!(Estimate::of(differences, 0.01), Some(Estimate { amount: 7.0, low: 7.0, high: 7.0 }));
        assert_eq!(Estimate::of(vec![1.0, 2.0], 0.01), None);
    }
}
