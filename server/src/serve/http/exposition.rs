//! Writes metrics in Prometheus' text format, version 0.0.4.
//!
//! The crate `prometheus-client` writes this format, too, but only from a registry that owns its metrics.
//! Each request would first have to copy the node's status into such a registry.

use std::fmt::{Display, Write as _};

use hdrhistogram::Histogram;

/// The upper bounds of a histogram's buckets, in microseconds. They range from the time that a fast disk
/// takes for a sync to that of a disk that stalls.
const BUCKETS_US: [u64; 16] = [
    50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000,
];

/// The names and values of labels.
type Labels<'a> = &'a [(&'a str, &'a str)];

/// The text with all metrics.
#[derive(Default)]
pub(super) struct Exposition(String);

/// A metric whose values are being written.
pub(super) struct Metric<'a> {
    text: &'a mut String,
    name: &'static str,
}

impl Exposition {
    /// Begins a metric that only rises, except after a restart. Its name ends with `_total`.
    pub(super) fn counter(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin("counter", name, help)
    }

    /// Begins a metric that may rise and fall.
    pub(super) fn gauge(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin("gauge", name, help)
    }

    /// Begins a metric with the distribution of durations. Its name ends with `_seconds`.
    pub(super) fn histogram(&mut self, name: &'static str, help: &str) -> Metric<'_> {
        self.begin("histogram", name, help)
    }

    pub(super) fn into_text(self) -> String {
        self.0
    }

    fn begin(&mut self, kind: &str, name: &'static str, help: &str) -> Metric<'_> {
        let text = &mut self.0;
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a String takes every text");
        Metric { text, name }
    }
}

impl Metric<'_> {
    /// Writes the only value of a metric without labels.
    pub(super) fn value(mut self, value: impl Display) {
        self.labelled(&[], value);
    }

    /// Writes one of the metric's values, with its labels.
    pub(super) fn labelled(&mut self, labels: Labels<'_>, value: impl Display) {
        self.line("", labels, value);
    }

    /// Writes a histogram, converted from microseconds to seconds. Its sum is exact to one percent, as are
    /// the values in the histogram.
    pub(super) fn distribution(&mut self, labels: Labels<'_>, micros: &Histogram<u64>) {
        let (mut counts, mut sum_us) = ([0_u64; BUCKETS_US.len()], 0.0);
        for recorded in micros.iter_recorded() {
            let (value, count) = (recorded.value_iterated_to(), recorded.count_at_value());
            let lowest = micros.lowest_equivalent(value);
            if let Some(bucket) = counts.get_mut(BUCKETS_US.partition_point(|bound| *bound < lowest)) {
                *bucket += count;
            }
            sum_us += micros.median_equivalent(value) as f64 * count as f64;
        }
        let mut up_to_bound = 0;
        for (bound_us, count) in BUCKETS_US.into_iter().zip(counts) {
            up_to_bound += count;
            let bound = seconds(bound_us).to_string();
            self.line("_bucket", &[labels, &[("le", bound.as_str())]].concat(), up_to_bound);
        }
        self.line("_bucket", &[labels, &[("le", "+Inf")]].concat(), micros.len());
        self.line("_sum", labels, sum_us / 1e6);
        self.line("_count", labels, micros.len());
    }

    fn line(&mut self, suffix: &str, labels: Labels<'_>, value: impl Display) {
        let pairs: Vec<_> =
            labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
        let labels = if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
        writeln!(self.text, "{}{suffix}{labels} {value}", self.name).expect("a String takes every text");
    }
}

/// Converts microseconds to seconds, the unit of all times in metrics.
pub(super) fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

fn escaped(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_may_have_any_text() {
        let mut text = Exposition::default();
        text.gauge("a", "b").labelled(&[("c", "\"d\\\n")], 1);
        assert_eq!(text.into_text(), "# HELP a b\n# TYPE a gauge\na{c=\"\\\"d\\\\\\n\"} 1\n");
    }

    #[test]
    fn values_beyond_the_last_bucket_count_in_the_infinite_one_alone() {
        let mut micros = Histogram::new_with_bounds(1, 1 << 32, 2).unwrap();
        micros.saturating_record(200);
        micros.saturating_record(60_000_000);
        let mut text = Exposition::default();
        text.histogram("a", "b").distribution(&[], &micros);
        let text = text.into_text();
        let has = |line: &str| text.lines().any(|rendered| rendered == line);
        assert!(has("a_bucket{le=\"0.0001\"} 0") && has("a_bucket{le=\"0.00025\"} 1"), "{text}");
        assert!(has("a_bucket{le=\"5\"} 1") && has("a_bucket{le=\"+Inf\"} 2") && has("a_count 2"), "{text}");
    }
}
