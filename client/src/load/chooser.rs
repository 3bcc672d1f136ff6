//! Chooses the key of each call.

use rand_distr::Zipf;

use super::workload::{Distribution, Workload};

#[derive(Clone, Debug)]
pub(super) struct Chooser {
    keys: u64,
    rule: Rule,
    /// Whether sequential keys come in random order.
    pub(super) is_shuffled: bool,
}

#[derive(Clone, Debug)]
enum Rule {
    Uniform,
    Zipfian {
        ranks: Zipf<f64>,
        /// Rank 1 is the most frequent key. From each rank to the next, the number of the key rises by
        /// `stride`, modulo the number of keys. The stride has no common divisor with the number of keys, so
        /// each rank has a different key.
        stride: u64,
    },
    Sequential {
        clients: u64,
    },
}

impl Chooser {
    /// Creates the chooser for a workload that was already checked.
    pub(super) fn new(workload: &Workload) -> Self {
        let keys = workload.keys;
        let rule = match workload.distribution {
            Distribution::Uniform => Rule::Uniform,
            Distribution::Zipfian { exponent } => Rule::Zipfian {
                ranks: Zipf::new(keys as f64, exponent).expect("keys and exponent were checked"),
                stride: stride(keys),
            },
            Distribution::Sequential => Rule::Sequential { clients: workload.clients.into() },
        };
        Self { keys, rule, is_shuffled: false }
    }

    /// Returns the key number for a call. `call` counts the calls of this client from 0.
    pub(super) fn choose(&self, client: u32, call: u64, random: &mut fastrand::Rng) -> u64 {
        match &self.rule {
            Rule::Uniform => random.u64(0..self.keys),
            Rule::Zipfian { ranks, stride } => {
                let rank = rand_distr::Distribution::sample(ranks, &mut Source(random)) as u64;
                (rank - 1) * stride % self.keys
            }
            Rule::Sequential { clients } => {
                let number = call.wrapping_mul(*clients).wrapping_add(client.into()) % self.keys;
                if self.is_shuffled { shuffle(number, self.keys) } else { number }
            }
        }
    }
}

/// A fixed random permutation of the numbers below `keys`. Each step permutes the numbers below the next power of two,
/// so repeating the steps leads back into the range (cycle walking).
fn shuffle(mut number: u64, keys: u64) -> u64 {
    let range = keys.next_power_of_two();
    loop {
        for odd in [0x9e37_79b9, 0x85eb_ca6b, 0xc2b2_ae35] {
            number = (number + 1).wrapping_mul(odd) & (range - 1);
            number ^= number >> (range.ilog2() / 2 + 1);
        }
        if number < keys {
            return number;
        }
    }
}

/// Returns the step from the number of one key to that of the next most frequent key, modulo `keys`. It is
/// about 0.618 times `keys` (the golden ratio), so that the most frequent keys are far apart. It has no
/// common divisor with `keys`, so that no number comes twice.
fn stride(keys: u64) -> u64 {
    const GOLDEN_SECTION: f64 = 0.618_033_988_749_894_9;
    let section = (keys as f64 * GOLDEN_SECTION) as u64;
    let mut candidates = section.max(1)..;
    candidates.find(|stride| greatest_common_divisor(*stride, keys) == 1).expect("some prime is coprime")
}

fn greatest_common_divisor(mut a: u64, mut b: u64) -> u64 {
    while b > 0 {
        (a, b) = (b, a % b);
    }
    a
}

/// Provides the random numbers of `fastrand` to the distributions of `rand_distr`.
struct Source<'a>(&'a mut fastrand::Rng);

impl rand_core::TryRng for Source<'_> {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        Ok(self.0.u32(..))
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        Ok(self.0.u64(..))
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Self::Error> {
        self.0.fill(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::load::{KeyPrefix, Record};

    /// Returns how often each key is chosen in this many calls of one client.
    fn frequencies(keys: u64, distribution: Distribution, calls: u64) -> Vec<u64> {
        let chooser = Chooser::new(&Workload { keys, distribution, ..Workload::default() });
        let mut random = fastrand::Rng::with_seed(1);
        let mut frequencies = vec![0; keys as usize];
        for call in 0..calls {
            frequencies[chooser.choose(0, call, &mut random) as usize] += 1;
        }
        frequencies
    }

    #[test]
    fn zipfian_frequencies_are_those_of_theory() {
        const CALLS: u64 = 500_000;
        for (keys, exponent) in [(1000, 0.99), (1000, 1.0), (50, 0.5), (1000, 1.5)] {
            let frequencies = frequencies(keys, Distribution::Zipfian { exponent }, CALLS);
            let weight = |rank: u64| (rank as f64).powf(-exponent);
            let all: f64 = (1..=keys).map(weight).sum();
            for rank in 1..=keys {
                let share = weight(rank) / all;
                let expected = CALLS as f64 * share;
                let deviation = (expected * (1.0 - share)).sqrt();
                let found = frequencies[((rank - 1) * stride(keys) % keys) as usize] as f64;
                let off = (found - expected).abs() / deviation;
                assert!(off < 5.0, "rank {rank} of {keys}, exponent {exponent}: {found} not {expected}");
            }
        }
    }

    #[test]
    fn every_rank_has_a_key_of_its_own_far_from_the_next() {
        for keys in [1, 2, 10, 1000, 99_991] {
            let stride = stride(keys);
            assert_eq!((0..keys).map(|rank| rank * stride % keys).collect::<HashSet<_>>().len() as u64, keys);
            let apart = (stride % keys).min(keys - stride % keys);
            assert!(apart * 4 >= keys || keys < 3, "{apart} of {keys}");
        }
    }

    #[test]
    fn a_shuffled_record_gives_every_sequential_key_once_and_in_no_order() {
        for keys in [1, 2, 3, 1024, 1025, 20_000] {
            let key_prefix = KeyPrefix::DEFAULT.for_keys_of(40);
            let workload =
                Workload { keys, key_prefix, distribution: Distribution::Sequential, ..Workload::default() };
            let chooser = Record::shuffled().begin(&workload, None).unwrap().chooser;
            let mut random = fastrand::Rng::with_seed(1);
            let mut numbers: Vec<_> = (0..keys).map(|call| chooser.choose(0, call, &mut random)).collect();
            let rises = numbers.windows(2).filter(|pair| pair[0] < pair[1]).count() as u64;
            assert!(rises.abs_diff(keys / 2) <= 1 + keys / 20, "{rises} of {keys}");
            numbers.sort_unstable();
            assert!(numbers.into_iter().eq(0..keys));
        }
    }

    #[test]
    fn uniform_frequencies_are_alike() {
        for found in frequencies(100, Distribution::Uniform, 1_000_000) {
            assert!(found.abs_diff(10_000) < 500, "{found}");
        }
    }

    #[test]
    fn sequential_calls_come_to_every_key_once_per_round() {
        assert_eq!(frequencies(7, Distribution::Sequential, 7 * 3), [3; 7]);
        let workload =
            Workload { clients: 3, keys: 10, distribution: Distribution::Sequential, ..Workload::default() };
        let chooser = Chooser::new(&workload);
        let mut random = fastrand::Rng::with_seed(1);
        let calls = (0..10).flat_map(|call| [0, 1, 2].map(|client| (client, call)));
        let keys: Vec<_> = calls.map(|(client, call)| chooser.choose(client, call, &mut random)).collect();
        assert_eq!(keys, (0..30).map(|position| position % 10).collect::<Vec<_>>());
    }
}
