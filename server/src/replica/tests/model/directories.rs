//! Models in which earlier data directories of a node come back, and the expected results (R26, R27).
//!
//! A directory that is taken from its node stays as a crash would leave it. It may come back at any time in the
//! place of the present one, which may come back later, too. The rules count by directory.
//!
//! Most searches begin in a prepared state: node 1 leads term 1, and node 3 has just got an empty directory.
//! That counts as one term and one replaced disk. All have three nodes and prompt messages. The command in the
//! header of the parent module explores these:
//!
//! ```text
//! n  terms  entries  replaced  returns  late  prepared  unique states  depth
//! 1    2       0         1        1       0      no            14,009     51
//! 2    2       0         1        2       0      no           825,171     75
//! 3    2       0         1        1       0      no           209,082     56
//! 2    2       0         1        3       0      yes          483,944     69
//! 2    2       0         2        1       0      yes          624,247     64
//! 2    1       0         2        3       0      yes          779,846     73
//! 2    2       1         1        1       0      yes          281,742     48
//! 2    2       0         1        1       1      yes          377,209     54
//! 2    3       0         1        1       0      yes          448,433     53
//! ```

use quorate_protocol::entry::{Entry, MembershipChange};

use super::disk::directory_of;
use super::limits::prompt;
use super::searches::{finds, holds, keep_the_rules};
use super::*;
use crate::sim::is_exhaustive;

/// The models of the table.
const TABLE: [fn() -> Small; 9] = [
    || prompt(3, 1, 2, 0).with_wipes(1).with_returns(1),
    || prompt(3, 2, 2, 0).with_wipes(1).with_returns(2),
    || prompt(3, 3, 2, 0).with_wipes(1).with_returns(1),
    || prepared(2, 2, 0).with_returns(3),
    || prepared(2, 2, 0).with_wipes(2),
    || prepared(2, 1, 0).with_wipes(2).with_returns(3),
    || prepared(2, 2, 1),
    || prepared(2, 2, 0).with_delays(1),
    || prepared(2, 3, 0),
];

/// A model of three nodes that begins with a replaced disk, and in which one directory comes back.
fn prepared(n: u8, terms: Term, entries: u8) -> Small {
    Small { is_prepared: true, ..prompt(3, n, terms, entries).with_wipes(1).with_returns(1) }
}

impl Small {
    /// The events in which a node gets another directory.
    pub(super) fn swaps(&self, node: &Node, used: &Counts) -> Vec<Event> {
        // It matters what the present directory keeps only if it may come back.
        let kept = |returns: u8| match returns < self.most.returns {
            true => (0..=node.disk.submitted.len()).map(Some).collect(),
            false => vec![None],
        };
        let mut events = Vec::new();
        if used.wipes < self.most.wipes {
            events.extend(kept(used.returns).into_iter().map(|kept| Event::Wipe { kept }));
        }
        for &directory in node.shelf.disks.keys().filter(|_| used.returns < self.most.returns) {
            events.extend(kept(used.returns + 1).into_iter().map(|kept| Event::Return { directory, kept }));
        }
        events
    }

    /// Elects node 1, lets it make the first change of the model, and then gives the last node an empty directory. All
    /// messages arrive, and all disks sync.
    pub(super) fn prepare(&self, mut state: State) -> State {
        let next = |state: &State| {
            let arrives =
                |message: &Arc<Envelope>| Step::Arrives { message: message.clone(), loses_vote: false };
            let settles = is_about_to_settle(&state.nodes[0].replica);
            let settling = settles.then_some(Step::Happens { at: 0, event: Event::Settle });
            let syncing = state.nodes.iter().position(|node| !node.disk.submitted.is_empty());
            state
                .sent
                .first()
                .map(arrives)
                .or(syncing.map(|at| Step::Happens { at, event: Event::Sync }))
                .or(settling)
        };
        let election = (self.m > 1).then_some((0, Event::Stand));
        let change = self.targets[0].map(|target| (0, Event::Configure { target }));
        let kept = (self.most.returns > 0).then_some(0);
        let wipe = (state.nodes.len() - 1, Event::Wipe { kept });
        while let Some(due) = next(&state) {
            state = self.next_state(&state, due).unwrap();
        }
        for (at, event) in election.into_iter().chain(change).chain([wipe]) {
            let mut step = Some(Step::Happens { at, event });
            while let Some(due) = step {
                state = self.next_state(&state, due).unwrap();
                step = next(&state);
            }
        }
        state
    }
}

/// Whether an entry admits the first directory of a node.
pub(super) fn admits_a_founder(entry: &Committed) -> bool {
    let change = Entry::parse(&entry.bytes).unwrap().membership_change();
    matches!(change, Some(MembershipChange::Admit(member)) if directory_of(member.incarnation) == 0)
}

#[test]
fn rules_hold_when_earlier_directories_come_back() {
    let must_see = ["a newcomer counts", "a former directory is admitted again"];
    holds(prepared(2, 1, 0), &must_see);
    if is_exhaustive() {
        for n in 1..=3 {
            holds(prepared(n, 2, 0).with_returns(2), &must_see);
        }
    }
}

/// The quick tests in `replica/tests/configuration/returning_disks.rs` find both bugs, too.
#[test]
#[ignore = "night: explores large models"]
fn known_bugs_with_earlier_directories_break_the_rule_that_they_are_against() {
    let bugs = [
        (Mutant::FormerDiskVotes, prepared(2, 2, 0), "one leader a term"),
        (Mutant::PassingDiskCounted, prepared(2, 1, 0).with_wipes(2), "committed is on n disks"),
    ];
    for (mutant, model, rule) in bugs {
        holds(model, &[]); // The bug alone breaks the rule.
        finds(mutant, model, rule);
    }
}

#[test]
#[ignore = "night: explores large models"]
fn the_whole_space_keeps_the_rules_when_earlier_directories_come_back() {
    keep_the_rules(TABLE.iter().map(|model| model()));
}
