//! The model of one cluster: its keys after each entry.

use std::collections::BTreeMap;

use quorate_protocol::shard::Slots;
use quorate_protocol::user;

use super::*;

/// The value of each key, without its padding, and its revision.
pub(super) type Keys = BTreeMap<String, (String, Index)>;

/// The keys that an export of this store has.
pub(super) fn owned_keys(store: &Store) -> Keys {
    let text = |bytes| str::from_utf8(bytes).unwrap().trim_start().to_owned();
    let items = store.scan(&Range { start: b"", end: RangeEnd::Open });
    items
        .filter(|item| !user::is_reserved(item.key) && store.owns(item.key))
        .map(|item| (text(item.key), (text(item.record.value), item.record.revision)))
        .collect()
}

#[derive(Clone, Debug)]
pub(super) struct State {
    /// The entry that has led to this state, and when it was sent.
    pub(super) index: Index,
    pub(super) at: Duration,
    pub(super) slots: Slots,
    pub(super) keys: Keys,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Start {
    Empty,
    Restored,
}

pub(super) struct History {
    pub(super) start: Start,
    /// The first is the state in which the cluster was first seen.
    pub(super) states: Vec<State>,
    /// How far node 1 had committed at certain moments.
    pub(super) commits: Vec<(Duration, Index)>,
    /// The last entry that any node has had, committed or not.
    pub(super) last: Index,
    /// When another cluster has taken its place.
    pub(super) ended_at: Option<Duration>,
}

impl History {
    pub(super) fn new(start: Start, first: State) -> Self {
        Self { start, last: first.index, states: vec![first], commits: Vec::new(), ended_at: None }
    }

    pub(super) fn first(&self) -> Index {
        self.states[0].index
    }

    pub(super) fn present(&self) -> &State {
        self.states.last().unwrap()
    }

    pub(super) fn state_after(&self, entry: Index) -> &State {
        self.states.iter().rfind(|state| state.index <= entry).unwrap_or(&self.states[0])
    }

    pub(super) fn committed_before(&self, moment: Duration) -> Index {
        let earlier = self.commits.iter().filter(|(at, _)| *at < moment);
        earlier.map(|(_, commit)| *commit).max().unwrap_or(0)
    }

    /// Whether the entry is in or right next to the cluster's log. A restored one appends a few before it is first seen.
    pub(super) fn may_have_had(&self, entry: Index) -> bool {
        (self.first().saturating_sub(20)..=self.last + 1).contains(&entry)
    }
}
