//! What the clients of a replication model did and what its nodes applied, and the figures that follow from it. All times are
//! of one monotonic clock. No two writes have the same value.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use quorate_client::load::VALUE_BYTES_MIN;

use crate::model::plan::SITES;
use crate::model::report::{Distribution, ModelMetrics, SiteCalls};

/// The beginning of a value, which says which write it is from.
pub(super) type WriteId = [u8; VALUE_BYTES_MIN];

pub(super) fn write_id(value: &[u8]) -> WriteId {
    value.first_chunk().copied().unwrap_or_default()
}

/// A call that has ended.
pub(super) struct Call<T> {
    pub(super) site: u8,
    pub(super) key: Vec<u8>,
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) result: T,
}

pub(super) struct Acknowledged {
    pub(super) id: WriteId,
    pub(super) copies: usize,
    /// The revision or the stamp, if the answer has one that all nodes share. The higher one wins.
    pub(super) rank: Option<(u64, u64)>,
}

#[derive(Default)]
pub(super) struct History {
    /// The acknowledged writes, in the order in which they ended.
    pub(super) writes: Vec<Call<Acknowledged>>,
    pub(super) failed_writes: Vec<Call<()>>,
    pub(super) reads: Vec<Call<Option<WriteId>>>,
    /// The writes that each node has applied, in its order.
    pub(super) applied: [Vec<(WriteId, Instant)>; SITES as usize],
    pub(super) conflicts: HashSet<WriteId>,
}

/// The acknowledged writes, for look-ups.
struct Writes<'a> {
    by_id: HashMap<WriteId, &'a Call<Acknowledged>>,
    /// For each key, the end of each write, and the latest start of any write that had ended by then.
    by_key: BTreeMap<&'a [u8], Vec<(Instant, Instant)>>,
}

impl Writes<'_> {
    /// Whether a read has missed a write. A value whose write was never acknowledged can take effect at any time.
    fn is_stale(&self, key: &[u8], began: Instant, found: Option<WriteId>) -> bool {
        let all = self.by_key.get(key).map_or(&[][..], Vec::as_slice);
        all[..all.partition_point(|(ended, _)| *ended < began)].last().is_some_and(|(_, latest)| {
            found.is_none_or(|id| self.by_id.get(&id).is_some_and(|write| write.ended < *latest))
        })
    }
}

impl History {
    /// The figures of the calls that began at `since` or later.
    pub(super) fn figures(&self, since: Instant) -> ModelMetrics {
        let index = self.index();
        let writes = || self.writes.iter().filter(|write| write.began >= since);
        let reads = || self.reads.iter().filter(|read| read.began >= since);
        let failed = || self.failed_writes.iter().filter(|write| write.began >= since);
        let site = |site| SiteCalls {
            write_us: times(
                writes().filter(|write| write.site == site).map(|write| write.ended - write.began),
            ),
            read_us: times(reads().filter(|read| read.site == site).map(|read| read.ended - read.began)),
            failed_writes: failed().filter(|write| write.site == site).count() as u64,
        };
        let applied = self.applied.each_ref().map(|all| all.iter().copied().collect::<HashMap<_, _>>());
        let visible = |write: &Call<Acknowledged>| {
            let later = |last: Instant, node: &HashMap<_, _>| Some(last.max(*node.get(&write.result.id)?));
            Some(applied.iter().try_fold(write.began, later)? - write.began)
        };
        let among =
            |ids: &HashSet<WriteId>| writes().filter(|write| ids.contains(&write.result.id)).count() as u64;
        let (copies, count) = (writes().map(|write| write.result.copies).sum::<usize>(), writes().count());
        ModelMetrics {
            places: (1..=SITES).map(site).collect(),
            copies: (count > 0).then(|| copies as f64 / count as f64),
            visible_us: times(writes().filter_map(visible)),
            stale_reads: reads().filter(|read| index.is_stale(&read.key, read.began, read.result)).count()
                as u64,
            lost_writes: among(&self.lost(&index)),
            conflicts: among(&self.conflicts),
        }
    }

    /// The keys that were written, and are gone at the end. If `needs_latest`, also those with a stale value.
    pub(super) fn wrong_keys(&self, end: &BTreeMap<Vec<u8>, Vec<u8>>, needs_latest: bool) -> Vec<Vec<u8>> {
        let (index, now) = (self.index(), Instant::now());
        let is_wrong = |key: &&[u8]| {
            end.get(*key).is_none_or(|value| needs_latest && index.is_stale(key, now, Some(write_id(value))))
        };
        index.by_key.keys().copied().filter(is_wrong).map(Vec::from).collect()
    }

    /// The writes that lost against a write that had ended before they began, on any node or by revision or timestamp.
    fn lost(&self, index: &Writes<'_>) -> HashSet<WriteId> {
        let mut ranked: Vec<_> = self.writes.iter().filter(|write| write.result.rank.is_some()).collect();
        ranked.sort_by_key(|write| write.result.rank);
        let of_nodes = (self.applied.iter())
            .map(|all| all.iter().filter_map(|(id, _)| index.by_id.get(id).copied()).collect());
        let mut lost = HashSet::new();
        for order in of_nodes.chain([ranked]) {
            let mut first_ends = HashMap::new();
            for write in order.into_iter().rev() {
                let first_end = first_ends.entry(&write.key).or_insert(write.ended);
                lost.extend((*first_end < write.began).then_some(write.result.id));
                *first_end = write.ended.min(*first_end);
            }
        }
        lost
    }

    fn index(&self) -> Writes<'_> {
        let mut by_key = BTreeMap::<_, Vec<(Instant, Instant)>>::new();
        for write in &self.writes {
            let all = by_key.entry(&write.key[..]).or_default();
            all.push((write.ended, all.last().map_or(write.began, |(_, latest)| write.began.max(*latest))));
        }
        Writes { by_id: self.writes.iter().map(|write| (write.result.id, write)).collect(), by_key }
    }
}

fn times(all: impl Iterator<Item = Duration>) -> Distribution {
    let mut histogram = Histogram::new(3).expect("a histogram can have 3 significant digits");
    all.for_each(|time| histogram.record(time.as_nanos() as u64).expect("the histogram grows as needed"));
    Distribution::of_ns(&histogram)
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use super::*;

    /// A time that is long past.
    fn at(micros: u64) -> Instant {
        static START: LazyLock<Instant> = LazyLock::new(|| Instant::now() - Duration::from_secs(1));
        *START + Duration::from_micros(micros)
    }

    fn call<T>(key: &str, (began, ended): (u64, u64), result: T) -> Call<T> {
        Call { site: 1, key: key.into(), began: at(began), ended: at(ended), result }
    }

    fn id(number: u8) -> WriteId {
        [number; VALUE_BYTES_MIN]
    }

    /// Writes 1 and 2 overlap, and write 3 is later than both. Write 4 is of another key.
    fn history(ranks: Option<[u64; 4]>) -> History {
        let calls = (1..).zip([("k", (10, 20)), ("k", (15, 30)), ("k", (40, 50)), ("other", (60, 70))]);
        let write = |(number, (key, times)): (u8, _)| {
            let rank = ranks.map(|ranks| (ranks[usize::from(number) - 1], 0));
            call(key, times, Acknowledged { id: id(number), copies: number.into(), rank })
        };
        History { writes: calls.map(write).collect(), ..History::default() }
    }

    #[test]
    fn a_read_is_stale_only_if_it_misses_an_earlier_write() {
        for (began, found, stale) in [
            (19, None, 0),
            (21, None, 1),
            (35, Some(1), 0),
            (45, Some(1), 0),
            (55, Some(1), 1),
            (55, Some(2), 1),
            (75, Some(3), 0),
            (75, Some(9), 0),
        ] {
            let history = History { reads: vec![call("k", (began, 80), found.map(id))], ..history(None) };
            assert_eq!(history.figures(at(0)).stale_reads, stale, "{found:?} at {began}");
        }
    }

    #[test]
    fn a_write_is_lost_only_if_an_earlier_one_wins_by_its_rank_or_at_a_node() {
        for (order, lost) in [([1, 2, 3, 4], 0), ([2, 1, 3, 4], 0), ([4, 1, 2, 3], 0), ([1, 3, 2, 4], 1)] {
            let rank = |number| order.iter().position(|ranked| *ranked == number).unwrap() as u64;
            assert_eq!(history(Some([1, 2, 3, 4].map(rank))).figures(at(0)).lost_writes, lost, "{order:?}");
            let mut history = history(None);
            history.applied[2] = order.map(|number| (id(number), at(90))).into();
            assert_eq!(history.figures(at(0)).lost_writes, lost, "{order:?}");
        }
    }

    #[test]
    fn a_write_is_visible_when_the_last_node_has_it_and_the_warm_up_does_not_count() {
        let mut history = history(None);
        history.applied = [42, 90, 45].map(|time| vec![(id(1), at(20)), (id(3), at(time))]);
        history.applied[0].push((id(4), at(65)));
        history.conflicts.extend([id(1), id(4)]);
        history.failed_writes = vec![call("k", (5, 90), ()), call("k", (45, 90), ())];
        let ModelMetrics { places, copies, visible_us, conflicts, .. } = history.figures(at(40));
        assert_eq!((visible_us.count, visible_us.max.round(), copies, conflicts), (1, 50.0, Some(3.5), 1));
        let counts: Vec<_> = places.iter().map(|site| (site.write_us.count, site.failed_writes)).collect();
        assert_eq!(counts, [(2, 1), (0, 0), (0, 0)]);
    }

    #[test]
    fn a_key_that_is_gone_is_wrong_and_an_old_value_only_if_the_model_promises_the_latest() {
        let end = BTreeMap::from([(b"k".to_vec(), id(2).to_vec())]);
        assert_eq!(history(None).wrong_keys(&end, false), [b"other"]);
        assert_eq!(history(None).wrong_keys(&end, true), [&b"k"[..], b"other"]);
    }
}
