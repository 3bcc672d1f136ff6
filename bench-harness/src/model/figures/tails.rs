//! The tails of several runs together.
//!
//! The median of the runs' percentiles hides every stall that hits under half of the runs. So a tail is taken from the
//! merged histograms.

use std::cell::OnceCell;

use super::{Figure, Series, Source, greatest};
use crate::model::report::{Distribution, Percentile, Run};

/// The tails of all calls of some runs.
pub struct Tails<'a> {
    runs: Vec<&'a Run>,
    /// Decoding histograms takes time, so each [`Series`] is merged once, and only on demand.
    merged: [OnceCell<Vec<Distribution>>; 4],
}

impl<'a> Tails<'a> {
    pub fn of(runs: Vec<&'a Run>) -> Self {
        Self { runs, merged: Default::default() }
    }

    /// The value of a percentile. None if the runs together have too few values for it.
    pub fn at(&self, figure: &Figure) -> Option<f64> {
        let Source::Percentile(series, percentile) = figure.source else { return None };
        let mut of_runs = self.runs.iter().filter_map(|run| figure.known(run));
        if percentile == Percentile::Max {
            // The histograms of the lag begin anew with each leader, but its samples do not.
            let sampled =
                self.runs.iter().filter(|_| series == Series::Lag).filter_map(|run| sampled_lag_max_us(run));
            return of_runs.chain(sampled).reduce(f64::max);
        }
        let needed = if of_runs.next().is_some() { 1 } else { percentile.values_needed() };
        let merged = self.merged[series as usize].get_or_init(|| self.merge(series));
        greatest(merged.iter().map(|times| (times.count >= needed).then(|| times.at(percentile))))
    }

    /// One distribution for calls, or one for each follower. Another node may lead in each run, so followers are matched
    /// by their position. A damaged histogram leaves its distribution empty.
    fn merge(&self, series: Series) -> Vec<Distribution> {
        let of_runs: Vec<Vec<_>> =
            self.runs.iter().filter_map(|run| series.distributions(run).into_iter().collect()).collect();
        let merged = |position: usize| {
            Distribution::of_all(of_runs.iter().filter_map(|of_run| of_run.get(position).copied()))
                .unwrap_or_default()
        };
        (0..of_runs.iter().map(Vec::len).max().unwrap_or(0)).map(merged).collect()
    }
}

fn sampled_lag_max_us(run: &Run) -> Option<f64> {
    // Before release 0.1.6, a run had only the samples of the nodes that followed at its end.
    let samples = run.followers.iter().flat_map(|follower| &follower.samples).map(|sample| sample.lag_us);
    run.sampled_lag_max_us.or_else(|| samples.max()).filter(|us| *us > 0).map(|us| us as f64)
}
