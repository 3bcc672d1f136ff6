//! Computes, for the measured time of a run, how far the followers lagged and how each node wrote its log.
//! The lag comes from the leader's status, and the rest from each node's own status.
//!
//! The histograms of a node's log count from the start of the node, and those of the lag from the start of
//! the leader's term. So the values of the measured time are a difference: the status at the end of this time
//! minus the status at the beginning. If a node restarted in between, only the later status is used.
//!
//! The leader measures the lag with its own clock, so the clocks of the nodes need not agree.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::time::Duration;

use anyhow::Context;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use quorate_client::NodeStatus;
use quorate_protocol::response::{DiskStatus, FollowerStatus};

use crate::model::report::{Distribution, Follower, LogUsage, Stages, Values};

/// The lag of every follower, added up over several times.
#[derive(Debug, Default)]
pub struct Lags(BTreeMap<u8, Lag>);

#[derive(Debug, Default)]
struct Lag {
    /// The whole lag, and then its stages.
    times: [Values; 6],
    entries_behind_max: u64,
    bytes_behind_max: u64,
}

/// The lag of every follower in the time between two statuses: see [`Lags::add`].
pub fn between(begin: Option<&NodeStatus>, end: &NodeStatus) -> anyhow::Result<Vec<Follower>> {
    let mut lags = Lags::default();
    lags.add(begin, end)?;
    Ok(lags.followers())
}

impl Lags {
    /// Adds the time between two statuses of one leader in one term. Both must have been requested with
    /// histograms. If `begin` is None, this is the time since the leader's term began.
    pub fn add(&mut self, begin: Option<&NodeStatus>, end: &NodeStatus) -> anyhow::Result<()> {
        let begin = begin.map(NodeStatus::view);
        for after in &end.view().followers {
            let before = begin.iter().flat_map(|begin| &begin.followers).find(|its| its.node == after.node);
            self.0.entry(after.node.get()).or_default().add(before, after).with_context(|| {
                format!("the lag of node {} cannot be read from the leader's status", after.node)
            })?;
        }
        Ok(())
    }

    /// The lag of each follower, without samples and probes.
    pub fn followers(&self) -> Vec<Follower> {
        let follower = |(node, lag): (&u8, &Lag)| {
            let [lag_us, queue_us, network_us, disk_us, sync_us, apply_us] =
                lag.times.each_ref().map(|times| Distribution::of(&times.histogram()));
            Follower {
                node: *node,
                stages: (lag_us.count > 0).then_some(Stages {
                    queue_us,
                    network_us,
                    disk_us,
                    sync_us,
                    apply_us,
                }),
                lag_us: (lag_us.count > 0).then_some(lag_us),
                entries_behind_max: lag.entries_behind_max,
                bytes_behind_max: lag.bytes_behind_max,
                visible_us: None,
                probes_failed: 0,
                samples: Vec::new(),
            }
        };
        self.0.iter().map(follower).collect()
    }
}

impl Lag {
    fn add(&mut self, before: Option<&FollowerStatus<'_>>, after: &FollowerStatus<'_>) -> anyhow::Result<()> {
        fn times<'a>(its: &FollowerStatus<'a>) -> [&'a [u8]; 6] {
            [its.lag_us, its.queue_us, its.network_us, its.disk_us, its.sync_us, its.apply_us]
        }
        let gained = before.map(times).unwrap_or_default().into_iter().zip(times(after));
        for (sum, (before, after)) in self.times.iter_mut().zip(gained) {
            sum.add(&window(before, after)?);
        }
        let entries = window(before.map_or(&[], |before| before.lag_entries), after.lag_entries)?;
        // The histogram has no values from a follower that acknowledges nothing, though this follower may be
        // furthest behind. So the maximum also considers the entries that the follower lacks at the end.
        self.entries_behind_max = self.entries_behind_max.max(entries.max()).max(after.entries_behind);
        self.bytes_behind_max = self.bytes_behind_max.max(after.bytes_behind);
        Ok(())
    }
}

/// How a node wrote its log, added up over several times.
#[derive(Debug, Default)]
pub struct LogWrites {
    /// Syncs, entries, bytes, and microseconds in which the log was busy.
    counters: [u64; 4],
    batch_entries: Values,
    sync_us: Values,
    time: Duration,
}

impl LogWrites {
    /// Adds the `time` between two statuses of the node. `begin` is None if the node did not answer the first
    /// request. What it has done since its process started counts then.
    pub fn add(
        &mut self,
        begin: Option<&NodeStatus>,
        end: &NodeStatus,
        time: Duration,
    ) -> anyhow::Result<()> {
        let counters = |disk: &DiskStatus<'_>| [disk.syncs, disk.entries, disk.bytes, disk.busy_us];
        let (node, end) = (end.view().node, end.view().disk);
        // If a counter has fallen, the node was restarted in between and counts from zero.
        let is_same_process = |begin: &DiskStatus<'_>| {
            counters(begin).iter().zip(counters(&end)).all(|(then, now)| *then <= now)
        };
        let begin = begin.map(|begin| begin.view().disk).filter(is_same_process);
        let gained = begin.as_ref().map(counters).unwrap_or_default().into_iter().zip(counters(&end));
        self.counters.iter_mut().zip(gained).for_each(|(sum, (then, now))| *sum += now - then);
        let (batch_entries, sync_us) = begin.map(|its| (its.batch_entries, its.sync_us)).unwrap_or_default();
        let unreadable = || format!("the log writes of node {node} cannot be read from its status");
        self.batch_entries.add(&window(batch_entries, end.batch_entries).with_context(unreadable)?);
        self.sync_us.add(&window(sync_us, end.sync_us).with_context(unreadable)?);
        self.time += time;
        Ok(())
    }

    /// The sum in the form of the report.
    pub fn usage(&self) -> LogUsage {
        let [syncs, entries, bytes, busy_us] = self.counters;
        let busy = busy_us as f64 / self.time.as_micros().max(1) as f64;
        let [batch_entries, sync_us] =
            [&self.batch_entries, &self.sync_us].map(|values| Distribution::of(&values.histogram()));
        LogUsage { syncs, entries, bytes, busy: (busy * 1e3).round() / 1e3, batch_entries, sync_us }
    }
}

/// The values that a histogram gained from `before` to `after`. Both are serialised in HdrHistogram's V2
/// format, or empty.
fn window(before: &[u8], after: &[u8]) -> anyhow::Result<Histogram<u64>> {
    let (before, mut after) = (read(before)?, read(after)?);
    // The subtraction fails if the node restarted in between and counts from zero. Then all values of `after`
    // are new.
    let unchanged = after.clone();
    if after.subtract(&before).is_err() {
        after = unchanged;
    }
    Ok(after)
}

fn read(serialised: &[u8]) -> anyhow::Result<Histogram<u64>> {
    match serialised {
        [] => Ok(Histogram::new(3).expect("a histogram can have 3 significant digits")),
        _ => Deserializer::new().deserialize(&mut Cursor::new(serialised)).map_err(|_| {
            anyhow::anyhow!(
                "the status has a form that this harness does not know: use one release for the harness \
                 and all nodes"
            )
        }),
    }
}

#[cfg(test)]
mod tests {
    use hdrhistogram::serialization::{Serializer, V2Serializer};

    use super::*;

    fn serialised(values: impl IntoIterator<Item = u64>) -> Vec<u8> {
        let mut histogram = Histogram::<u64>::new_with_bounds(1, 600_000_000, 3).unwrap();
        values.into_iter().for_each(|value| histogram.record(value).unwrap());
        let mut bytes = Vec::new();
        V2Serializer::new().serialize(&histogram, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn what_came_before_the_window_is_not_in_it() {
        let before = serialised([50_000_000]);
        let after = serialised([50_000_000].into_iter().chain(1..=1000));
        let window = window(&before, &after).unwrap();
        assert_eq!((window.len(), window.value_at_quantile(0.5), window.max()), (1000, 500, 1000));
    }

    #[test]
    fn an_idle_window_has_no_lag() {
        let state = serialised([50_000_000]);
        let window = window(&state, &state).unwrap();
        assert_eq!(window.len(), 0);
        assert!(super::window(&[], &[]).unwrap().is_empty());
    }

    #[test]
    fn after_a_restart_of_the_leader_the_later_state_counts() {
        let window = window(&serialised([7, 7, 9]), &serialised([7, 100])).unwrap();
        assert_eq!((window.len(), window.max()), (2, 100));
    }

    #[test]
    fn bytes_that_are_no_histogram_are_an_error() {
        let error = window(&[], b"hello").unwrap_err().to_string();
        assert!(error.contains("a form that this harness does not know"), "{error}");
    }
}
