//! The goal of `--slo`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::figures::{Better, Figure, LOST_WRITES, Limit, Series};
use super::plan::{Load, Plan};
use super::units::text;

/// A goal, such as `p99=5ms` or `p95=2ms,failed=1%`. Rates must reach their limits, and all else must stay within them.
#[derive(Clone, PartialEq, Debug)]
pub struct Slo(pub Vec<Limit>);

impl Slo {
    /// Whether all limits are kept, if `measured` gives their values. One without a value is not.
    pub fn is_met(&self, measured: impl Fn(&Limit) -> Option<f64>) -> bool {
        self.0.iter().all(|limit| {
            measured(limit).is_some_and(|value| match limit.figure.better() {
                Better::Higher => value >= limit.value,
                Better::Lower => value <= limit.value,
            })
        })
    }

    /// The first limit on a percentile.
    pub fn latency(&self) -> Option<&Limit> {
        self.0.iter().find(|limit| limit.figure.percentile().is_some())
    }

    /// The goal for this load. Without writes, a plain percentile is that of the reads.
    #[must_use]
    pub fn for_load(mut self, load: &Load) -> Self {
        for Limit { figure, .. } in self.0.iter_mut().filter(|_| load.reads >= 1.0) {
            *figure = figure.write_percentile().map_or(*figure, |at| Figure::time(Series::Reads, at));
        }
        self
    }

    /// Fails if the plan cannot show whether the goal is met.
    pub fn check(&self, plan: &Plan) -> Result<(), String> {
        let Self(limits) = self.clone().for_load(&plan.cases[0].load);
        // A search chooses its rates, and a running cluster gets a given one.
        let has_full_load = plan.cases.iter().any(|case| !case.place.is_empty() && !case.receipts);
        if !has_full_load && limits.iter().any(|limit| limit.figure.better() == Better::Higher) {
            return Err(format!(
                "--slo {self}: only emulated quorums takes a rate as a goal: use --fail-if for it"
            ));
        }
        // A goal judges no outage, so every quorum would meet this one, whatever the table of failures shows.
        if limits.iter().any(|limit| limit.figure == LOST_WRITES) {
            return Err(format!("--slo {self}: lost writes are no goal: use --fail-if for them"));
        }
        match limits.iter().find(|limit| {
            !plan.cases.iter().any(|case| limit.applies_to(case, plan) && limit.is_measured_in(case))
        }) {
            Some(limit) => Err(format!(
                "--slo {self}: {} cannot be measured, as {}",
                limit.words[0],
                limit.why_unmeasured(&plan.cases[0])
            )),
            None => Ok(()),
        }
    }
}

impl Serialize for Slo {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Slo {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        text::deserialize(deserializer)
    }
}

impl FromStr for Slo {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let advice = || format!("{text:?} is not a goal: write for example p99=5ms, or p95=2ms,failed=1%");
        let limit = |part: &str| {
            let (name, value) = part.split_once('=').ok_or_else(advice)?;
            let limit = Limit::parse(name, value)?;
            if limit.value == 0.0 && limit.figure.percentile().is_some() { Err(advice()) } else { Ok(limit) }
        };
        text.split(',').map(limit).collect::<Result<_, _>>().map(Self)
    }
}

impl fmt::Display for Slo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.iter().map(|limit| limit.words.join("=")).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_has_limits_on_any_figures() {
        for text in ["p99=5ms", "p99.9=20ms", "max=1s", "p95=2ms,failed=1%,lag=1s"] {
            assert_eq!(text.parse::<Slo>().unwrap().to_string(), text);
        }
        for text in ["p99", "p101=5ms", "p99=5", "p99=0s", "p99=1%", "p99=5ms,"] {
            assert!(text.parse::<Slo>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_rate_must_reach_its_limit_and_a_time_must_not_pass_it() {
        let goal: Slo = "p99=5ms,writes/s=5k".parse().unwrap();
        let values = [None, Some(4_999.9), Some(5_000.0), Some(5_000.1)];
        assert_eq!(values.map(|value| goal.is_met(|_| value)), [false, false, true, false]);
    }
}
