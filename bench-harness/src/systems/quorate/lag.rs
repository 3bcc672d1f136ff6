//! Computes, for the measured time of a run, how far the followers lagged and how each node wrote its log.
//! The lag comes from the leader's status, and the rest from each node's own status.
//!
//! The histograms of a node's log count from the start of the node, and those of the lag from the start of
//! the leader's term. So the values of the measured time are a difference: the status at the end of this time
//! minus the status at the beginning. If a node restarted in between, only the later status is used.
//!
//! The leader measures the lag with its own clock, so the clocks of the nodes need not agree.

use std::io::Cursor;
use std::time::{Duration, Instant};

use anyhow::Context;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use quorate_client::NodeStatus;
use quorate_protocol::Index;
use quorate_protocol::response::{DiskStatus, FollowerStatus};

use crate::model::report::{Distribution, Follower, LogUsage, Stages};

/// The lag of every follower between two statuses of one leader in one term, without samples and probes. Both must
/// have been requested with histograms. If `begin` is None, this is the time since the leader's term began.
pub fn between(begin: Option<&NodeStatus>, end: &NodeStatus) -> anyhow::Result<Vec<Follower>> {
    let begin = begin.map(NodeStatus::view);
    let of_follower = |after: &FollowerStatus<'_>| {
        let before =
            begin.iter().flat_map(|begin| &begin.followers).find(|follower| follower.node == after.node);
        follower(before, after).with_context(|| {
            format!("the lag of node {} cannot be read from the leader's status", after.node)
        })
    };
    end.view().followers.iter().map(of_follower).collect()
}

fn follower<'a>(before: Option<&FollowerStatus<'a>>, after: &FollowerStatus<'a>) -> anyhow::Result<Follower> {
    let gained = |of: fn(&FollowerStatus<'a>) -> &'a [u8]| {
        histogram_gain(before.map_or(&[], of), of(after)).map(|histogram| Distribution::of(&histogram))
    };
    let lag_us = Some(gained(|follower| follower.lag_us)?).filter(|lag| lag.count > 0);
    let stages = Stages {
        queue_us: gained(|follower| follower.queue_us)?,
        network_us: gained(|follower| follower.network_us)?,
        disk_us: gained(|follower| follower.disk_us)?,
        sync_us: gained(|follower| follower.sync_us)?,
        apply_us: gained(|follower| follower.apply_us)?,
    };
    Ok(Follower {
        node: after.node.get(),
        stages: lag_us.is_some().then_some(stages),
        lag_us,
        // The histogram has no values from a follower that acknowledges nothing, though this follower may be
        // furthest behind. So the maximum also considers the entries that the follower lacks at the end.
        entries_behind_max: (gained(|follower| follower.lag_entries)?.max as u64).max(after.entries_behind),
        bytes_behind_max: after.bytes_behind,
        visible_us: None,
        probes_failed: 0,
        samples: Vec::new(),
        learner: !after.voting,
        down: !after.reachable,
    })
}

/// Adds each entry after `held` to the lag, with the age that it has at least by `now`. Otherwise a stuck follower would
/// keep the lag from before. `log_ends` has the leader's last entry at times through the run.
pub(crate) fn add_lacked(
    follower: &mut Follower,
    held: Index,
    log_ends: &[(Instant, Index)],
    now: Instant,
) -> anyhow::Result<()> {
    let acknowledged = follower.lag_us.take().unwrap_or_default();
    let (mut ages_us, mut counted) =
        (decode_histogram(&[])?, log_ends.first().map_or(held, |(_, first)| held.max(*first)));
    for &(at, last) in log_ends {
        let age_us = (now - at).as_micros() as u64;
        // Younger entries are merely on their way, and would lower the lag.
        if last > counted && age_us as f64 > acknowledged.p50 {
            ages_us.record_n(age_us, last - counted)?;
            counted = last;
        }
    }
    follower.lag_us = Some(acknowledged.merged(&Distribution::of(&ages_us))?).filter(|lag| lag.count > 0);
    Ok(())
}

/// How a node wrote its log in the `time` between two statuses. `begin` is None if the node did not answer the
/// first request. What it has done since its process started counts then.
pub fn log_usage(begin: Option<&NodeStatus>, end: &NodeStatus, time: Duration) -> anyhow::Result<LogUsage> {
    let counters = |disk: &DiskStatus<'_>| [disk.syncs, disk.entries, disk.bytes, disk.busy_us];
    let (node, end) = (end.view().node, end.view().disk);
    // If a counter has fallen, the node was restarted in between and counts from zero.
    let is_same_process =
        |begin: &DiskStatus<'_>| counters(begin).iter().zip(counters(&end)).all(|(then, now)| *then <= now);
    let begin = begin.map(|begin| begin.view().disk).filter(is_same_process).unwrap_or_default();
    let unreadable = || format!("the log writes of node {node} cannot be read from its status");
    let busy = (end.busy_us - begin.busy_us) as f64 / time.as_micros().max(1) as f64;
    Ok(LogUsage {
        syncs: end.syncs - begin.syncs,
        entries: end.entries - begin.entries,
        bytes: end.bytes - begin.bytes,
        busy: (busy * 1e3).round() / 1e3,
        batch_entries: Distribution::of(
            &histogram_gain(begin.batch_entries, end.batch_entries).with_context(unreadable)?,
        ),
        sync_us: Distribution::of(&histogram_gain(begin.sync_us, end.sync_us).with_context(unreadable)?),
    })
}

/// The values that a histogram gained from `before` to `after`. Both are serialised in HdrHistogram's V2
/// format, or empty.
fn histogram_gain(before: &[u8], after: &[u8]) -> anyhow::Result<Histogram<u64>> {
    let (before, mut after) = (decode_histogram(before)?, decode_histogram(after)?);
    // The subtraction fails if the node restarted in between and counts from zero. Then all values of `after`
    // are new.
    let unchanged = after.clone();
    if after.subtract(&before).is_err() {
        after = unchanged;
    }
    Ok(after)
}

fn decode_histogram(serialised: &[u8]) -> anyhow::Result<Histogram<u64>> {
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
        let window = histogram_gain(&before, &after).unwrap();
        assert_eq!((window.len(), window.value_at_quantile(0.5), window.max()), (1000, 500, 1000));
    }

    #[test]
    fn an_idle_window_has_no_lag() {
        let state = serialised([50_000_000]);
        let window = histogram_gain(&state, &state).unwrap();
        assert_eq!(window.len(), 0);
        assert!(histogram_gain(&[], &[]).unwrap().is_empty());
    }

    #[test]
    fn after_a_restart_of_the_leader_the_later_state_counts() {
        let window = histogram_gain(&serialised([7, 7, 9]), &serialised([7, 100])).unwrap();
        assert_eq!((window.len(), window.max()), (2, 100));
    }

    #[test]
    fn bytes_that_are_no_histogram_are_an_error() {
        let error = histogram_gain(&[], b"hello").unwrap_err().to_string();
        assert!(error.contains("a form that this harness does not know"), "{error}");
    }

    #[test]
    fn each_entry_that_a_follower_lacks_counts_with_its_age() {
        let start = Instant::now();
        let log_ends =
            Vec::from_iter((0..=50).map(|tenth| (start + Duration::from_millis(100 * tenth), 10 * tenth)));
        let lag_ms = |held: u64| {
            let mut follower = crate::model::report::sample::run(2).followers.remove(0);
            follower.lag_us =
                Some(Distribution::of(&decode_histogram(&serialised((0..held).map(|_| 5_000))).unwrap()));
            add_lacked(&mut follower, held, &log_ends, log_ends[50].0).unwrap();
            let lag = follower.lag_us.unwrap();
            [lag.min, lag.p50, lag.max].map(|us| us as u64 / 5_000 * 5)
        };
        assert_eq!([499, 100, 0].map(lag_ms), [[5, 5, 5], [5, 1_500, 3_900], [95, 2_500, 4_900]]);
    }
}
