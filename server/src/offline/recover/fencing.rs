//! Chooses the index at which a recovered cluster begins, so that its fencing tokens are above all earlier ones.
//!
//! Two other clusters may have given out tokens that the copy lacks: the old one, and one that has taken over from it
//! before, at another standby. The new index is at least `last + LEAD`, so it exceeds the old cluster's tokens. Only
//! the clock can order the two takeovers. So the index is also at least the time, plus one `LEAD` for each takeover in
//! the cluster's history. Its last three digits count these, as that index is all that the old cluster's nodes know of
//! their history.
//!
//! A packed record has 48 bits for its revision. That is enough for 50 years with 120 takeovers.

use std::time::Duration;

use quorate_protocol::Index;

/// How far a recovered cluster's indexes begin above the old cluster's. The gap lasts for 115 days of 100,000 writes a
/// second.
const LEAD: Index = 1_000_000_000_000;

const WRITES_PER_MS: Index = 100;
const TAKEOVERS_MAX: Index = 1000;

/// The start of 2026-01-01 (UTC), from which the time in a recovered cluster's first index counts.
const EPOCH: Duration = Duration::from_secs(1_767_225_600);

/// Returns the index at which the recovered cluster begins. The old cluster began at `origin`, and the copy ends at
/// `last`. `now` is the time since 1970.
pub(super) fn next_origin(origin: Index, last: Index, now: Duration) -> Index {
    // After a restore or an earlier release, the last three digits of `origin` are arbitrary.
    let takeovers = (origin % TAKEOVERS_MAX).min(origin / LEAD) + 1;
    let by_clock = now.saturating_sub(EPOCH).as_millis() as Index * WRITES_PER_MS + takeovers * LEAD;
    by_clock.max(last + LEAD).next_multiple_of(TAKEOVERS_MAX) + takeovers
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn the_later_of_two_takeovers_is_above_the_earlier_and_the_old_cluster_however_many_went_before() {
        let (mut origin, mut now) = (0, EPOCH + 50 * 365 * 24 * 60 * MINUTE);
        for _ in 0..120 {
            let earlier = next_origin(origin, origin + 1_000_000, now);
            let later = next_origin(origin, origin + 8, now + MINUTE);
            assert!(earlier > origin + 1_000_000 + LEAD && later >= earlier + 60 * 100_000);
            (origin, now) = (later, now + 2 * MINUTE);
        }
        assert!(origin < 1 << 48);
    }

    #[test]
    fn a_clock_in_the_past_still_leaves_the_lead_over_the_old_cluster() {
        assert!(next_origin(5 * LEAD + 1, 5 * LEAD + 30, Duration::ZERO) > 6 * LEAD + 30);
    }
}
