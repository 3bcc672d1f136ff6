//! Keeps a comparison of many figures from finding differences by chance.
//!
//! Suppose that two reports differ only by chance, and that the Mann–Whitney test compares 36 of their
//! figures at a significance level of 1 %. One in four such pairs of reports would show at least one false
//! difference. A much lower level is not possible: with five runs in each report, the test's lowest p-value
//! is 0.8 %. So a difference counts only if Student's t test also finds it. The p-values of the t test are
//! corrected for the number of figures by Holm's method (S. Holm, "A simple sequentially rejective multiple
//! test procedure", Scandinavian Journal of Statistics 6, 1979). With this correction, at most one in a
//! hundred such pairs shows a false difference.
//!
//! The t test assumes that the noise has a normal distribution, and may raise false alarms with other noise.
//! These stay rare because the Mann–Whitney test, which works for any noise, has to agree.

use super::ranks::mann_whitney_p;

/// Tells for each figure whether its two samples differ by more than chance explains. The more figures are
/// compared, the clearer a difference has to be.
pub fn differing(figures: &[[Vec<f64>; 2]], alpha: f64) -> Vec<bool> {
    let p: Vec<f64> = figures.iter().map(|[before, after]| t_test_p(before, after)).collect();
    let differs =
        |([before, after], p): (&[Vec<f64>; 2], f64)| p <= alpha && mann_whitney_p(before, after) <= alpha;
    figures.iter().zip(corrected(&p)).map(differs).collect()
}

/// Corrects the p-values of several tests for their number, by Holm's method.
pub fn corrected(p: &[f64]) -> Vec<f64> {
    let mut rising: Vec<usize> = (0..p.len()).collect();
    rising.sort_by(|one, other| p[*one].total_cmp(&p[*other]));
    let mut corrected = vec![1.0; p.len()];
    let mut highest = 0.0_f64;
    for (rank, test) in rising.into_iter().enumerate() {
        highest = highest.max((p.len() - rank) as f64 * p[test]).min(1.0);
        corrected[test] = highest;
    }
    corrected
}

/// The p-value of Student's two-sided t test. 1 if a sample is empty, or if there is one run on each side.
pub fn t_test_p(before: &[f64], after: &[f64]) -> f64 {
    let counts = [before, after].map(|sample| sample.len() as f64);
    let freedom = (before.len() + after.len()).saturating_sub(2);
    if before.is_empty() || after.is_empty() || freedom == 0 {
        return 1.0;
    }
    let means = [before, after].map(|sample| sample.iter().sum::<f64>() / sample.len() as f64);
    let distance = (means[0] - means[1]).abs();
    if distance == 0.0 {
        return 1.0;
    }
    let squares =
        |sample: &[f64], mean: f64| sample.iter().map(|number| (number - mean).powi(2)).sum::<f64>();
    let variance = (squares(before, means[0]) + squares(after, means[1])) / freedom as f64;
    // If the values within each sample are all equal, the variance is 0 and this divides by 0. The p-value is
    // then 0, as it should be.
    student_p(distance / (variance * (1.0 / counts[0] + 1.0 / counts[1])).sqrt(), freedom)
}

/// The probability that Student's t distribution gives a value that is at least `t` away from 0. For a whole
/// number of degrees of freedom this is a finite sum (Abramowitz and Stegun, Handbook of Mathematical
/// Functions, 26.7.3 and 26.7.4).
pub(super) fn student_p(t: f64, freedom: usize) -> f64 {
    let angle = (t / (freedom as f64).sqrt()).atan();
    let (sin, cos) = angle.sin_cos();
    let is_odd = freedom % 2 == 1;
    let mut term = if is_odd { cos } else { 1.0 };
    let mut sum = if freedom == 1 { 0.0 } else { term };
    for factor in (1 + freedom % 2..freedom - 1).step_by(2) {
        term *= cos * cos * factor as f64 / (factor + 1) as f64;
        sum += term;
    }
    let within = if is_odd { (angle + sin * sum) * std::f64::consts::FRAC_2_PI } else { sin * sum };
    (1.0 - within).max(0.0)
}

#[cfg(test)]
mod tests {
    use super::super::ranks::tests::noisy;
    use super::*;

    /// Number of figures in a comparison of three quorums.
    const FIGURES: usize = 36;

    /// Random values of each figure, for five earlier and five later runs. In the later runs, the first
    /// figure is multiplied by `factor`.
    fn drawn(random: &mut fastrand::Rng, noise: f64, factor: f64) -> Vec<[Vec<f64>; 2]> {
        let mut runs = |median: f64| -> Vec<f64> { (0..5).map(|_| noisy(random, median, noise)).collect() };
        (0..FIGURES)
            .map(|figure| [runs(100.0), runs(if figure == 0 { 100.0 * factor } else { 100.0 })])
            .collect()
    }

    #[test]
    fn of_a_hundred_comparisons_of_equal_runs_one_finds_a_difference() {
        for noise in [0.03, 0.5] {
            let mut random = fastrand::Rng::with_seed(1);
            let (mut comparisons, mut figures) = (0, 0);
            for _ in 0..1_000 {
                let differing = differing(&drawn(&mut random, noise, 1.0), 0.01);
                let differing = differing.into_iter().filter(|differs| *differs).count();
                comparisons += usize::from(differing > 0);
                figures += differing;
            }
            assert!(comparisons <= 15, "{comparisons} of 1000 comparisons find a difference");
            assert!(figures <= FIGURES, "{figures} of {FIGURES}000 figures differ");
        }
    }

    #[test]
    fn a_figure_that_rose_by_a_fifth_is_found_among_many() {
        let mut random = fastrand::Rng::with_seed(4);
        let found = (0..400).filter(|_| differing(&drawn(&mut random, 0.03, 1.2), 0.01)[0]).count();
        assert!(found >= 380, "{found} of 400 are found");
    }

    #[test]
    fn p_values_are_those_of_published_tables() {
        for (t, freedom, p) in
            [(12.706, 1, 0.05), (4.303, 2, 0.05), (2.571, 5, 0.05), (2.306, 8, 0.05), (3.355, 8, 0.01)]
        {
            assert!((student_p(t, freedom) - p).abs() < 1e-4, "{t} {freedom}: {}", student_p(t, freedom));
        }
        assert_eq!(corrected(&[0.01, 0.04, 0.03, 0.005]), [0.03, 0.06, 0.06, 0.02]);
        assert_eq!((corrected(&[0.7, 0.9]), corrected(&[])), (vec![1.0, 1.0], vec![]));
    }

    #[test]
    fn samples_without_noise_differ_if_their_values_do() {
        assert_eq!([t_test_p(&[0.0; 5], &[10.0; 5]), t_test_p(&[7.0; 5], &[7.0; 5])], [0.0, 1.0]);
        assert_eq!([t_test_p(&[1.0], &[2.0]), t_test_p(&[], &[2.0; 5])], [1.0, 1.0]);
    }
}
