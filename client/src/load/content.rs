//! Computes what each call does: its key, and the value that it writes. This depends only on the seed, the
//! client and the call's sequence number. So it can be computed again when the store is checked.
//!
//! ```text
//! value   client     4 bytes   number of the client, u32 LE
//!         sequence   8 bytes   sequence number of the call, u64 LE
//!         random     the rest of the value
//! ```

use std::ops::RangeInclusive;

use super::chooser::Chooser;
use super::workload::{VALUE_BYTES_MIN, Workload};

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct CallId {
    pub(super) client: u32,
    pub(super) sequence: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Read,
    /// The call writes a value with this many bytes.
    Write(usize),
}

/// The key number of a call, and whether the call reads or writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Content {
    pub(super) number: u64,
    pub(super) kind: Kind,
}

/// The settings from which the contents of all calls in one load test are computed.
#[derive(Clone, Debug)]
pub(super) struct ContentRules {
    seed: u64,
    /// The sequence number of each client's first call in this load test.
    pub(super) first: u64,
    /// The sequence number with which sequential keys begin. It is at most `first`.
    pub(super) origin: u64,
    read_share: f64,
    pub(super) chooser: Chooser,
    value_bytes: RangeInclusive<usize>,
}

impl ContentRules {
    /// Creates the rules for a workload that was already checked. Each client gives its first call the
    /// sequence number `first`.
    pub(super) fn new(workload: &Workload, first: u64) -> Self {
        Self {
            seed: workload.seed,
            first,
            origin: first,
            read_share: workload.read_share,
            chooser: Chooser::new(workload),
            value_bytes: workload.value_bytes.clone(),
        }
    }

    pub(super) fn value_bytes_max(&self) -> usize {
        *self.value_bytes.end()
    }

    /// Computes the content of a call. If the call writes, its value is stored at the start of the buffer
    /// `value`, which must have room for the longest value.
    pub(super) fn content(&self, id: CallId, value: &mut [u8]) -> Content {
        let packed_id = (u64::from(id.client) << 40).wrapping_add(id.sequence);
        let mut random = fastrand::Rng::with_seed(self.seed ^ packed_id.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let is_read = self.read_share > 0.0 && random.f64() < self.read_share;
        let number = self.chooser.choose(id.client, id.sequence - self.origin, &mut random);
        let kind = if is_read { Kind::Read } else { Kind::Write(self.fill(id, value, &mut random)) };
        Content { number, kind }
    }

    /// Stores the value of a call in the buffer `value`, and returns its length.
    fn fill(&self, id: CallId, value: &mut [u8], random: &mut fastrand::Rng) -> usize {
        let (least, most) = (*self.value_bytes.start(), *self.value_bytes.end());
        let length = if least == most { most } else { random.usize(least..=most) };
        let (head, body) = value[..length].split_at_mut(VALUE_BYTES_MIN);
        head[..4].copy_from_slice(&id.client.to_le_bytes());
        head[4..].copy_from_slice(&id.sequence.to_le_bytes());
        random.fill(body);
        length
    }
}

#[cfg(test)]
mod tests {
    use super::super::workload::Distribution;
    use super::*;

    fn workload() -> Workload {
        let distribution = Distribution::Zipfian { exponent: 0.99 };
        Workload { read_share: 0.25, value_bytes: 12..=40, distribution, ..Workload::default() }
    }

    /// Returns the contents of one client's calls, with their values.
    fn calls(workload: &Workload, client: u32, calls: u64) -> Vec<(Content, Vec<u8>)> {
        let rules = ContentRules::new(workload, 0);
        let call = |sequence| {
            let mut value = vec![0; rules.value_bytes_max()];
            let content = rules.content(CallId { client, sequence }, &mut value);
            (content, value)
        };
        (0..calls).map(call).collect()
    }

    #[test]
    fn a_call_follows_from_seed_client_and_sequence() {
        let first = calls(&workload(), 3, 100);
        assert_eq!(calls(&workload(), 3, 100), first);
        assert_ne!(calls(&workload(), 4, 100), first);
        assert_ne!(calls(&Workload { seed: 2, ..workload() }, 3, 100), first);
    }

    /// Fails if an update of `fastrand` or `rand_distr` changes the calls. Results from before and after the
    /// update then come from different loads, although their seeds are equal: say so in the changelog.
    #[test]
    fn a_seed_gives_the_same_calls_as_in_earlier_builds() {
        let numbers = |distribution| {
            let calls = calls(&Workload { distribution, ..workload() }, 3, 4);
            calls.into_iter().map(|(content, _)| content.number).collect::<Vec<_>>()
        };
        assert_eq!(numbers(Distribution::Uniform), [58_182, 79_426, 63_043, 15_748]);
        assert_eq!(numbers(workload().distribution), [39_329, 89_072, 33_116, 23_606]);
        let (content, value) = calls(&workload(), 3, 1).remove(0);
        assert_eq!(content.kind, Kind::Write(15));
        assert_eq!(value[VALUE_BYTES_MIN..15], [219, 60, 161]);
    }

    #[test]
    fn reads_have_their_share_of_all_calls() {
        let reads = |read_share| {
            let calls = calls(&Workload { read_share, ..workload() }, 0, 40_000);
            calls.iter().filter(|(content, _)| content.kind == Kind::Read).count()
        };
        assert_eq!((reads(0.0), reads(1.0)), (0, 40_000));
        // 433 is five standard deviations.
        assert!(reads(0.25).abs_diff(10_000) < 433, "{}", reads(0.25));
    }

    #[test]
    fn values_have_every_length_of_their_range() {
        let calls = calls(&Workload { read_share: 0.0, ..workload() }, 0, 2_900);
        let mut found = [0_usize; 41];
        for (content, value) in calls {
            let Kind::Write(length) = content.kind else { panic!("no reads were asked for") };
            assert!(value[length..].iter().all(|byte| *byte == 0));
            found[length] += 1;
        }
        assert!(found[..12].iter().all(|count| *count == 0));
        assert!(found[12..].iter().all(|count| count.abs_diff(100) < 50), "{found:?}");
    }
}
