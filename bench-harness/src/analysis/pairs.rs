//! One figure of two systems, from pairs of runs.
//!
//! A pair is the two runs of one repeat, which follow each other. Most of the machine's drift cancels in the ratio of
//! a pair. So the median of these ratios need not be the ratio of the two medians.

use crate::model::figures::{Better, Figure, Tails};
use crate::model::report::Run;
use crate::model::statistics::Spread;

/// From this many pairs on, it counts if a system wins all of them. By chance, it does so once in 32 times.
pub(crate) const UNANIMOUS_PAIRS_MIN: usize = 5;

/// A change from or to nothing counts as this factor.
pub(super) const RATIO_MAX: f64 = 1_000.0;

/// One figure of our system, and of another.
#[derive(Debug)]
pub(crate) struct Pairs {
    pub(crate) figure: Figure,
    pub(crate) ours: Spread,
    pub(crate) other: Spread,
    /// Our value divided by the other, in each pair.
    pub(crate) ratios: Vec<f64>,
    pub(crate) ratio: Spread,
}

impl Pairs {
    /// None if no pair has measured the figure. A time that only our system lacks counts as endless, because it is the
    /// worst runs that lack one.
    pub(crate) fn of(figure: Figure, runs: &[[&Run; 2]]) -> Option<Self> {
        let (value, lacking) = (|run| figure.of_at_least(1, run), figure.percentile().map(|_| f64::INFINITY));
        let (ours, other): (Vec<_>, Vec<_>) =
            runs.iter().filter_map(|[ours, other]| value(ours).or(lacking).zip(value(other))).unzip();
        let spread = |values| Some(Spread { median: figure.of_repeats(values)?, ..Spread::of(values)? });
        let ratios: Vec<_> = ours.iter().zip(&other).map(|(ours, other)| ratio(*ours, *other)).collect();
        Some(Self {
            figure,
            ours: spread(&ours)?,
            other: spread(&other)?,
            ratio: Spread::of(&ratios)?,
            ratios,
        })
    }

    /// Our figure and the other's as a table shows them: a tail is that of the calls of all `runs`. Verdicts need only
    /// the ratios, and so decode no histogram.
    pub(crate) fn shown(&self, runs: &[[&Run; 2]]) -> [Spread; 2] {
        [(0, self.ours), (1, self.other)].map(|(side, spread)| {
            let tail = || Tails::of(runs.iter().map(|pair| pair[side]).collect()).at(&self.figure);
            let tail = (self.figure.is_tail() && spread.median.is_finite()).then(tail).flatten();
            Spread { median: tail.unwrap_or(spread.median), ..spread }
        })
    }

    /// By which factor our system is better, if its figure is `ratio` times the other.
    pub(crate) fn lead(&self, ratio: f64) -> f64 {
        if self.figure.better() == Better::Higher { ratio } else { ratio.recip() }
    }

    /// Whether there are enough pairs, and the [`lead`](Self::lead) of each passes the test.
    pub(crate) fn always(&self, test: impl Fn(f64) -> bool) -> bool {
        self.ratios.len() >= UNANIMOUS_PAIRS_MIN && self.ratios.iter().all(|ratio| test(self.lead(*ratio)))
    }
}

/// Divides two values, which may be 0 or infinite.
pub(super) fn ratio(ours: f64, other: f64) -> f64 {
    if ours == other { 1.0 } else { (ours / other).clamp(RATIO_MAX.recip(), RATIO_MAX) }
}

/// Whether any of the runs has enough values for the figure. If so, all count, so that the slow ones are not left out.
pub(crate) fn is_known(figure: &Figure, runs: &[[&Run; 2]]) -> bool {
    runs.iter().flatten().any(|run| figure.known(run).is_some())
}

/// Joins the runs of the same repeats.
pub(crate) fn by_repeat<'a>(ours: &[&'a Run], others: &[&'a Run]) -> Vec<[&'a Run; 2]> {
    ours.iter()
        .filter_map(|run| Some([*run, *others.iter().find(|other| other.repeat == run.repeat)?]))
        .collect()
}
