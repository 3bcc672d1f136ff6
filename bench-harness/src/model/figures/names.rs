//! The names of figures. Every option takes both a figure's key in JSON and its short name.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Figure, Series, Unit};
use crate::model::units::{listed, text};

/// The short names, apart from those of percentiles.
const SHORT_NAMES: [(&str, Figure); 19] = [
    ("writes/s", super::WRITES_PER_S),
    ("reads/s", super::READS_PER_S),
    ("stale", super::STALE_SHARE),
    ("lag", super::LAG_P99),
    ("downtime", super::STOPPED),
    ("stopped", super::STOPPED),
    ("failover", super::FAILOVER),
    ("goodput", super::GOODPUT),
    ("recovery", super::RECOVERY),
    ("catch-up", super::CATCH_UP),
    ("lost-writes", super::LOST_WRITES),
    ("cpu", super::CPU_TIME),
    ("disk", super::DISK_BYTES),
    ("syncs", super::SYNCS),
    ("memory", super::MEMORY_PEAK),
    ("refused", super::REFUSED),
    ("unknown", super::UNKNOWN),
    ("unsent", super::UNSENT),
    ("failed", super::FAILED),
];

impl Figure {
    /// The name in JSON. It ends with the unit.
    pub fn key(&self) -> String {
        match self.percentile() {
            Some(percentile) => format!("{}_{percentile}_us", self.stems.0).replace('.', "_"),
            None if self.unit == Unit::Share => format!("{}_share", self.stems.0),
            None => self.stems.0.to_owned(),
        }
    }

    /// The name in a table.
    pub fn name(&self) -> String {
        match self.percentile() {
            Some(percentile) => format!("{} {percentile}", self.stems.1),
            None if self.unit == Unit::Share => format!("{} (share)", self.stems.1),
            None => self.stems.1.to_owned(),
        }
    }

    fn named(name: &str) -> Option<Self> {
        Self::listed(name).or_else(|| {
            if let Some(failures) = name.strip_suffix("_share") {
                return Self::listed(failures).filter(Self::counts_failures).map(Self::as_share);
            }
            let name = name.strip_suffix("_us").unwrap_or(name);
            let (stem, percentile) = name.split_once(['-', '_']).unwrap_or(("write", name));
            let percentile = percentile.replace('_', ".").parse().ok()?;
            let all = [Series::Writes, Series::Reads, Series::Lag, Series::Visible];
            all.map(|series| Self::time(series, percentile)).into_iter().find(|figure| figure.stems.0 == stem)
        })
    }

    fn listed(name: &str) -> Option<Self> {
        SHORT_NAMES
            .into_iter()
            .find(|(short, figure)| *short == name || figure.key() == name)
            .map(|(_, figure)| figure)
    }
}

impl FromStr for Figure {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        Self::named(name.trim()).ok_or_else(|| {
            format!(
                "{name:?} is no metric. The metrics are percentiles such as median, p95, p99.9, max, read-p99 or lag-p50, and {}",
                listed(&SHORT_NAMES.map(|(short, _)| short))
            )
        })
    }
}

impl Serialize for Figure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.key())
    }
}

impl<'de> Deserialize<'de> for Figure {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        text::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::figures::COMPARED;

    #[test]
    fn a_figure_is_found_by_its_key_and_by_its_short_name() {
        for figure in COMPARED.into_iter().chain(SHORT_NAMES.map(|(_, figure)| figure)) {
            assert_eq!(figure.key().parse(), Ok(figure));
        }
        for (short, key) in [
            ("median", "write_p50_us"),
            ("downtime", "stopped_s"),
            ("p95", "write_p95_us"),
            ("p99.90", "write_p99_9_us"),
            ("read-p99.99", "read_p99_99_us"),
            ("lag-p100", "lag_max_us"),
            ("visible-p99", "visible_p99_us"),
            ("catch-up", "catch_up_s"),
        ] {
            assert_eq!(short.parse::<Figure>().unwrap().key(), key);
        }
    }

    #[test]
    fn a_wrong_name_is_refused_with_the_list() {
        for name in ["", "speed", "p", "p0", "p999", "p9.99999", "p-5", "disk-p99", "p99_share", "lag_share"]
        {
            assert!(name.parse::<Figure>().unwrap_err().contains("writes/s, reads/s"), "{name}");
        }
    }
}
