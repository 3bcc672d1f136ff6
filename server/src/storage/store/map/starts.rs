//! Finds the leaf of the ordered index for a key. The *start* of a leaf is the lowest key that it may have.
//!
//! This is a tree of two levels: the root lists branches, and a branch lists leaves. A node is searched in a dense
//! array of numbers, so a search reads few cache lines and seldom a key, even if keys have a long common prefix.
//!
//! # Invariants
//!
//! - No branch is empty, and the root lists each under its first start.
//! - The first start is the empty key, and is never removed.
//!
//! # Omissions
//!
//! - The root is never split. It has one entry for about 15,000 keys, and changes as seldom.
//! - Small branches are not merged. They only give back their spare memory.

use std::cmp::Ordering;

use super::leaf::common_bytes;
use crate::storage::store::Key;

/// A branch with this many leaves is split. Tests need many branches for few keys.
const BRANCH_LEAVES_MAX: usize = if cfg!(test) { 8 } else { 256 };

/// The number of each leaf, by its start.
#[derive(Debug)]
pub(super) struct Starts {
    root: Node<Node<u32>>,
}

impl Starts {
    /// Creates the tree for one leaf, which starts at the empty key.
    pub(super) fn new(leaf: u32) -> Self {
        Self { root: Node::new(vec![(Key::new(), Node::new(vec![(Key::new(), leaf)]))]) }
    }

    /// The last leaf that starts at or before `key`. It is a reference, so that a caller can read many at once.
    pub(super) fn leaf_for(&self, key: &[u8]) -> &u32 {
        let (branch, at) = self.position(key);
        &self.leaves(branch)[at].1
    }

    /// The leaf for `key`, and all leaves after it.
    pub(super) fn ascending<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = u32> + use<'a> {
        let (branch, at) = self.position(key);
        let later = self.root.entries[branch + 1..].iter().flat_map(|(_, branch)| &branch.entries);
        self.leaves(branch)[at..].iter().chain(later).map(|(_, leaf)| *leaf)
    }

    /// The leaf for `key`, and all leaves before it.
    pub(super) fn descending<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = u32> + use<'a> {
        let (branch, at) = self.position(key);
        let earlier = self.root.entries[..branch].iter().flat_map(|(_, branch)| &branch.entries);
        earlier.chain(&self.leaves(branch)[..=at]).rev().map(|(_, leaf)| *leaf)
    }

    /// Adds a leaf whose start is new.
    pub(super) fn insert(&mut self, start: &[u8], leaf: u32) {
        let (number, at) = self.position(start);
        let branch = &mut self.root.entries[number].1;
        branch.insert(at + 1, Key::from(start), leaf);
        if branch.entries.len() == BRANCH_LEAVES_MAX {
            let upper = Node::new(branch.entries.split_off(BRANCH_LEAVES_MAX / 2));
            branch.rebuild();
            self.root.insert(number + 1, upper.entries[0].0.clone(), upper);
        }
    }

    /// Removes the leaf with this start.
    pub(super) fn remove(&mut self, start: &[u8]) {
        let (number, at) = self.position(start);
        debug_assert!(!start.is_empty() && *self.leaves(number)[at].0 == *start);
        let branch = &mut self.root.entries[number].1;
        branch.remove(at);
        match branch.entries.first().map(|(first, _)| first) {
            None => self.root.remove(number),
            Some(first) if at == 0 => {
                self.root.entries[number].0 = first.clone();
                self.root.update_head(number);
            }
            Some(_) => {}
        }
    }

    /// The branch for a key, and the place of its leaf there.
    fn position(&self, key: &[u8]) -> (usize, usize) {
        let branch = self.root.position(key);
        (branch, self.root.entries[branch].1.position(key))
    }

    fn leaves(&self, branch: usize) -> &[(Key, u32)] {
        &self.root.entries[branch].1.entries
    }
}

/// Entries that are sorted by their starts. No key before the first start gets here, so that one is never compared.
#[derive(Debug)]
struct Node<T> {
    entries: Vec<(Key, T)>,
    /// What all starts but the first begin with.
    prefix: Key,
    /// The [`head`] of each start.
    heads: Vec<u64>,
}

impl<T> Node<T> {
    fn new(entries: Vec<(Key, T)>) -> Self {
        let mut node = Self { entries, prefix: Key::new(), heads: Vec::new() };
        node.rebuild();
        node
    }

    /// The place of the last entry that starts at or before `key`.
    fn position(&self, key: &[u8]) -> usize {
        let (heads, entries) = (&self.heads[1..], &self.entries[1..]);
        match key[..key.len().min(self.prefix.len())].cmp(&self.prefix) {
            Ordering::Less => return 0,
            Ordering::Greater => return entries.len(),
            Ordering::Equal => {}
        }
        let head = head(key, self.prefix.len());
        let lower = heads.partition_point(|other| *other < head);
        if heads.get(lower) != Some(&head) {
            return lower;
        }
        let equal = heads[lower..].partition_point(|other| *other == head);
        lower + entries[lower..][..equal].partition_point(|(start, _)| **start <= *key)
    }

    fn insert(&mut self, at: usize, start: Key, value: T) {
        self.entries.insert(at, (start, value));
        self.heads.insert(at, 0);
        self.update_head(at);
    }

    fn remove(&mut self, at: usize) {
        self.entries.remove(at);
        self.heads.remove(at);
        if self.entries.len() <= self.entries.capacity() / 4 {
            self.rebuild();
        }
    }

    /// Computes the head of a start that is new, or all heads if it changes the prefix.
    fn update_head(&mut self, at: usize) {
        if *self.common_prefix() == *self.prefix {
            self.heads[at] = head(&self.entries[at].0, self.prefix.len());
        } else {
            self.rebuild();
        }
    }

    /// Computes the prefix and all heads, and frees spare memory.
    fn rebuild(&mut self) {
        self.entries.shrink_to_fit();
        self.prefix = Key::from(self.common_prefix());
        self.heads = self.entries.iter().map(|(start, _)| head(start, self.prefix.len())).collect();
    }

    fn common_prefix(&self) -> &[u8] {
        let [_, (low, _), .., (high, _)] = &self.entries[..] else { return &[] };
        &low[..common_bytes(low, high)]
    }
}

/// The eight bytes of a key after its prefix, filled up with zeros. A key with a lower head sorts first.
pub(super) fn head(key: &[u8], prefix_bytes: usize) -> u64 {
    let rest = key.get(prefix_bytes..).unwrap_or_default();
    let padded = || std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
    u64::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded))
}
