//! Versions give one result in a real store, in whatever order, however often and by whatever way they arrive.

use quorate_protocol::extension::ValueKind;
use quorate_protocol::region::{Content, Outcome, Page, Stamp, Step, Version};

use super::log::{KEY, Log, NOW, carry, regions};
use crate::sim::{Random, is_exhaustive};
use crate::support::mutant::{Mutant, shows};

/// Versions of one key. There are so few times and writers that many are the same.
fn some_versions(random: &mut Random, count: usize) -> Vec<Version> {
    let mut versions = Vec::<Version>::new();
    while versions.len() < count {
        let mut stamp = Stamp {
            time: 1 + random.below(3),
            writer: random.of(&[0, 1, 2, 8, u64::MAX]),
            ..Stamp::default()
        };
        if let Some(seat) = stamp.seat() {
            stamp.seen[..3].fill_with(|| random.below(stamp.time));
            stamp.seen[usize::from(seat)] = stamp.time;
        }
        let (value, deadline) =
            (vec![versions.len() as u8], random.of(&[None, None, Some(NOW - 1), Some(NOW), Some(NOW + 1)]));
        let content = (random.below(3) > 0).then_some(Content { kind: ValueKind::STRING, deadline, value });
        // One write has one content, but its copies may include different writes, and it may have expired.
        let same = versions.iter().find(|other| other.stamp.rank(false) == stamp.rank(false));
        let content = same.map_or(content, |same| same.content.clone().filter(|_| random.below(2) == 0));
        versions.push(Version { key: KEY.into(), stamp, content });
    }
    versions
}

/// The content of the latest version unless that is due, with all that any version includes.
fn expected(versions: &[Version]) -> Version {
    let order = |version: &&Version| (version.stamp.time, version.stamp.writer, version.content.is_none());
    let mut latest = versions.iter().max_by_key(order).unwrap().clone();
    latest.content.take_if(|content| content.deadline.is_some_and(|deadline| deadline < NOW));
    latest.stamp.seen =
        std::array::from_fn(|seat| versions.iter().map(|version| version.stamp.seen[seat]).max().unwrap());
    latest
}

fn orders(count: usize) -> Vec<Vec<usize>> {
    let Some(last) = count.checked_sub(1) else { return vec![Vec::new()] };
    let inserted =
        |order: Vec<usize>| (0..count).map(move |at| [&order[..at], &[last], &order[at..]].concat());
    orders(last).into_iter().flat_map(inserted).collect()
}

/// Gives a region a version, as a client does or on a page from `sender`.
fn give(random: &mut Random, sender: &Log, to: &mut Log, version: Version) {
    if random.below(2) == 0 {
        assert!(matches!(to.step(Step::Put(version)), Outcome::Done | Outcome::Superseded));
    } else {
        let page = Page { versions: vec![version], ..sender.page(to, 0) };
        assert_eq!(to.step(Step::Merge(page)), Outcome::Merged(0));
    }
}

fn merge_in_every_order() {
    let (seeds, count_max) = if is_exhaustive() { (2000, 5) } else { (40, 4) };
    for seed in 0..seeds {
        let random = &mut Random::new(seed);
        let versions = some_versions(random, 2 + seed as usize % (count_max - 1));
        let expected = expected(&versions);
        for order in orders(versions.len()) {
            let [mut store, mut relay, sender] = regions();
            for (done, at) in (1..).zip(&order) {
                let repeated: Vec<_> = (0..random.below(3)).map(|_| random.of(&order[..done])).collect();
                for at in [*at].into_iter().chain(repeated) {
                    // What comes by way of another region is merged there first.
                    let to = if random.below(3) == 0 { &mut relay } else { &mut store };
                    give(random, &sender, to, versions[at].clone());
                }
            }
            carry(&relay, &mut store);
            carry(&store, &mut relay);
            for log in [&store, &relay] {
                assert_eq!(
                    log.version().as_ref(),
                    Some(&expected),
                    "seed {seed}, order {order:?} of {versions:?}"
                );
                assert!(!versions.iter().any(|version| log.store.is_news(version)), "seed {seed}");
            }
        }
    }
}

#[test]
fn versions_that_are_merged_in_any_order_and_any_number_of_times_give_one_result() {
    shows(Mutant::NoWriterInOrder, merge_in_every_order);
}
