//! Records for backups how long this node has not been current, in the file [`contact`](ContactFile).

use std::rc::Rc;
use std::time::Duration;

use quorate_protocol::Index;

use super::EventLoop;
use crate::replica::Time;
use crate::storage::directory::{CONTACT_INTERVAL, ContactFile};

/// A node that is behind writes its records at this interval, because readers then wait for the next one.
const INTERVAL_WHILE_BEHIND: Duration = Duration::from_millis(100);

/// What a node knows of its data at one moment.
#[derive(Clone, Copy)]
struct Sample {
    /// How long ago it had applied all that its leader had committed; `None` if not since it started.
    applied_behind: Option<Duration>,
    commit: Index,
    durable: Index,
}

/// For how long the files of a node have not been current.
struct Lag {
    measured_at: Time,
    behind: Duration,
    /// A node applies entries before they are on its disk, which may be full or hang. So after a sample has counted,
    /// the next one counts only when the log has reached this commit index.
    awaited: Index,
}

impl Lag {
    fn new(now: Time, behind: Duration) -> Self {
        Self { measured_at: now, behind, awaited: 0 }
    }

    /// Less than one interval counts as zero.
    fn measure(&mut self, now: Time, sample: Sample) -> Duration {
        self.behind += now.saturating_sub(self.measured_at);
        self.measured_at = now;
        if sample.durable >= self.awaited
            && let Some(behind) = sample.applied_behind
        {
            self.behind = self.behind.min(behind);
            self.awaited = sample.commit;
        }
        if self.behind < CONTACT_INTERVAL { Duration::ZERO } else { self.behind }
    }
}

/// Keeps the file up to date. Another thread writes it, because the disk may hang. Never returns.
pub(crate) async fn keep_recording(event_loop: Rc<EventLoop>, mut file: ContactFile) {
    let mut lag = Lag::new(event_loop.now(), file.behind_at_start());
    loop {
        let now = event_loop.now();
        let behind = sample(&event_loop, now).map(|sample| lag.measure(now, sample));
        if behind.is_none() {
            lag = Lag::new(now, Duration::ZERO);
        }
        if behind.is_some() || file.exists() {
            file = smol::unblock(move || {
                match behind {
                    Some(behind) => file.record(behind),
                    None => file.remove(),
                }
                file
            })
            .await;
        }
        let is_current = behind.is_none_or(|behind| behind.is_zero());
        event_loop.reactor.sleep(if is_current { CONTACT_INTERVAL } else { INTERVAL_WHILE_BEHIND }).await;
    }
}

/// `None` if the node cannot be behind: its cluster has not formed, or commits nothing without it.
fn sample(event_loop: &EventLoop, now: Time) -> Option<Sample> {
    let node = event_loop.node.borrow();
    let replica = node.replica()?;
    let is_only_possible_leader =
        replica.is_leader() && (!replica.uses_elections() || replica.nodes().len() == 1);
    if is_only_possible_leader {
        return None;
    }
    // Any other leader counts as current, too. It steps down if the others could elect another one (R10).
    Some(Sample { applied_behind: node.behind(now), commit: replica.commit(), durable: replica.durable() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds that a node records, if it begins so many behind, and takes one sample each second. A sample has
    /// `applied_behind` in seconds, `commit` and `durable`.
    fn records<const N: usize>(at_start: u64, samples: [(Option<u64>, Index, Index); N]) -> [u64; N] {
        let mut now = Time::ZERO;
        let mut lag = Lag::new(now, Duration::from_secs(at_start));
        samples.map(|(behind, commit, durable)| {
            now += Duration::from_secs(1);
            let sample = Sample { applied_behind: behind.map(Duration::from_secs), commit, durable };
            lag.measure(now, sample).as_secs()
        })
    }

    #[test]
    fn the_lag_from_before_a_restart_grows_until_the_node_has_caught_up() {
        assert_eq!(records(60, [(None, 0, 5), (None, 5, 5), (Some(0), 9, 9)]), [61, 62, 0]);
    }

    #[test]
    fn a_follower_that_hears_its_leader_is_as_far_behind_as_its_entries() {
        assert_eq!(records(60, [(Some(30), 5, 5), (Some(31), 6, 6), (Some(20), 7, 7)]), [30, 31, 20]);
    }

    #[test]
    fn entries_that_do_not_reach_the_disk_make_no_node_current() {
        let hung = (Some(0), 9, 5);
        assert_eq!(records(0, [hung, hung, hung, (Some(0), 9, 9)]), [0, 1, 2, 0]);
    }

    #[test]
    fn a_busy_node_is_current_although_its_disk_always_lacks_the_last_entries() {
        assert_eq!(records(0, [(Some(0), 9, 5), (Some(0), 19, 15), (Some(0), 29, 25)]), [0, 0, 0]);
    }
}
