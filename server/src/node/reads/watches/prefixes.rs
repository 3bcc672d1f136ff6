//! [`Prefixes`]: finds the watches that a key may concern, without looking at the others.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use super::table::{WatchId, count_work};

/// The watches, by the longest prefix that all keys of their range have in common.
#[derive(Debug, Default)]
pub(super) struct Prefixes(BTreeMap<Box<[u8]>, BTreeSet<WatchId>>);

impl Prefixes {
    pub(super) fn insert(&mut self, prefix: &[u8], id: WatchId) {
        self.0.entry(prefix.into()).or_default().insert(id);
    }

    pub(super) fn remove(&mut self, prefix: &[u8], id: WatchId) {
        if self.0.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
            self.0.remove(prefix);
        }
    }

    /// The watches with whose prefix one of the keys begins, each once.
    pub(super) fn find<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Vec<WatchId> {
        let (mut found, mut ids) = (BTreeSet::new(), Vec::new());
        for mut key in keys {
            // The prefixes of a key sort before it, the longest last. Each step shortens the key to the longest of
            // its beginnings that may still be one of them.
            while let Some((prefix, watches)) =
                self.0.range::<[u8], _>((Unbounded, Included(key))).next_back()
            {
                count_work();
                let common = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
                if common < prefix.len() {
                    key = &key[..common];
                    continue;
                }
                // If an earlier key has found this prefix, it has found the shorter ones, too.
                if !found.insert(prefix) {
                    break;
                }
                ids.extend(watches);
                let Some((_, shorter)) = key[..common].split_last() else { break };
                key = shorter;
            }
        }
        ids
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_the_watches_whose_prefix_begins_a_key_are_found() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut word = || (0..random.usize(..6)).map(|_| random.u8(..3)).collect::<Vec<_>>();
        for _ in 0..500 {
            let watches: Vec<_> = (0..30).map(|request| (word(), (1, request))).collect();
            let mut prefixes = Prefixes::default();
            watches.iter().for_each(|(prefix, id)| prefixes.insert(prefix, *id));
            let (stay, go) = watches.split_at(20);
            go.iter().for_each(|(prefix, id)| prefixes.remove(prefix, *id));
            let keys = [word(), word(), word()];
            let mut found = prefixes.find(keys.iter().map(Vec::as_slice));
            found.sort_unstable();
            let expected = stay.iter().filter(|(prefix, _)| keys.iter().any(|key| key.starts_with(prefix)));
            assert_eq!(found, expected.map(|(_, id)| *id).collect::<Vec<_>>());
            stay.iter().for_each(|(prefix, id)| prefixes.remove(prefix, *id));
            assert!(prefixes.0.is_empty());
        }
    }
}
