//! Models in which leaders change the configuration, and the expected results (R27).
//!
//! The models cover every change of n, and every member that is added, removed, or exchanged for another,
//! with up to 4 members. Before the change, nodes 1 to m are the members. The command in the header of the
//! parent module explores them all:
//!
//! ```text
//! change     m  terms  entries  crashes  reads  models  unique states       largest  depth
//! n to n'    2      3        1        1      0       2         42,385        24,054     32
//! n to n'    3      3        0        0      0       6      2,940,083     1,101,140     67
//! n to n'    3      2        0        1      0       6      1,178,995       517,109     55
//! n to n'    3      2        0        0      1       6      2,309,395       968,258     71
//! n to n'    4      2        0        0      0      12     27,937,917     7,478,749     76
//! add        1      3        1        1      0       1         14,436        14,436     30
//! add        2      3        0        0      0       2        961,710       947,488     53
//! add        2      2        0        1      0       2        557,311       456,731     47
//! add        3      2        0        0      0       3     24,768,688    23,515,178     71
//! remove     2      3        1        1      0       1         27,277        27,277     27
//! remove     3      3        0        0      0       2        574,608       558,169     54
//! remove     3      2        0        1      0       2        308,632       206,598     46
//! remove     4      2        0        0      0       3     29,261,028    28,361,567     77
//! exchange   2      3        0        0      0       2         18,642        11,892     37
//! exchange   2      2        0        1      0       2        112,658        82,198     40
//! exchange   3      2        0        0      0       3      7,556,675     5,715,043     65
//! exchange   4      1        0        0      0       4         57,490        27,015     53
//!
//! rarer events
//! m=2, one removed; terms 4, crash 1, read 1                   39,521                   33
//! m=1, one added; terms 4, crashes 3                          108,676                   35
//! m=3, n from 2 to 1; terms 2, replaced 1                     588,881                   63
//! m=3, n from 2 to 1; terms 3, crash 1                      2,415,081                   72
//! m=3, n from 2 to 3; terms 2, late 1                         653,230                   60
//! m=3, n from 2 to 3 and to 1; terms 2                         64,024                   61
//! m=3, one or another removed; terms 3                      2,338,654                   71
//! m=3, n from 2 to 3; terms 2, delayed messages               353,934                   60
//! m=1, one added; terms 2, delayed messages                       179                   22
//! ```
//!
//! If a member of 4 is exchanged, there are 5 nodes of three kinds. That is too much for two terms. The
//! cluster simulation covers it.

use super::limits::{prompt, small};
use super::searches::{breaks, explore, holds};
use super::*;
use crate::sim::is_exhaustive;

/// The time limit for one model of the table.
const LONG: Duration = Duration::from_secs(2 * 3600);

/// A change: n before it, and the voting members and n after it.
type Change = (u8, Vec<u8>, u8);

/// Another n for the same m members.
fn quorums(m: u8) -> Vec<Change> {
    let pairs = (1..=m).flat_map(|n| (1..=m).map(move |to| (n, to)));
    pairs.filter(|(n, to)| n != to).map(|(n, to)| (n, (1..=m).collect(), to)).collect()
}

fn additions(m: u8) -> Vec<Change> {
    (1..=m).map(|n| (n, (1..=m + 1).collect(), n)).collect()
}

fn removals(m: u8) -> Vec<Change> {
    (1..m).map(|n| (n, (1..m).collect(), n)).collect()
}

fn exchanges(m: u8) -> Vec<Change> {
    (1..=m).map(|n| (n, (1..m).chain([m + 1]).collect(), n)).collect()
}

/// One row of the table in the header of this file: models with the same kind of change and the same limits.
struct Row {
    name: &'static str,
    changes: fn(u8) -> Vec<Change>,
    m: u8,
    /// Creates a model with these limits from m and n.
    limits: fn(u8, u8) -> Small,
}

impl Row {
    const fn new(
        name: &'static str,
        changes: fn(u8) -> Vec<Change>,
        m: u8,
        limits: fn(u8, u8) -> Small,
    ) -> Self {
        Self { name, changes, m, limits }
    }

    fn models(&self) -> impl Iterator<Item = Small> {
        let changes = (self.changes)(self.m).into_iter();
        changes.map(move |(n, voters, to)| (self.limits)(self.m, n).changing_to(&[(&voters[..], to)]))
    }
}

const TABLE: [Row; 17] = [
    Row::new("n to n'", quorums, 2, |m, n| prompt(m, n, 3, 1).with_crashes(1)),
    Row::new("n to n'", quorums, 3, |m, n| prompt(m, n, 3, 0)),
    Row::new("n to n'", quorums, 3, |m, n| prompt(m, n, 2, 0).with_crashes(1)),
    Row::new("n to n'", quorums, 3, |m, n| prompt(m, n, 2, 0).with_reads(1)),
    Row::new("n to n'", quorums, 4, |m, n| prompt(m, n, 2, 0)),
    Row::new("add", additions, 1, |m, n| prompt(m, n, 3, 1).with_crashes(1)),
    Row::new("add", additions, 2, |m, n| prompt(m, n, 3, 0)),
    Row::new("add", additions, 2, |m, n| prompt(m, n, 2, 0).with_crashes(1)),
    Row::new("add", additions, 3, |m, n| prompt(m, n, 2, 0)),
    Row::new("remove", removals, 2, |m, n| prompt(m, n, 3, 1).with_crashes(1)),
    Row::new("remove", removals, 3, |m, n| prompt(m, n, 3, 0)),
    Row::new("remove", removals, 3, |m, n| prompt(m, n, 2, 0).with_crashes(1)),
    Row::new("remove", removals, 4, |m, n| prompt(m, n, 2, 0)),
    Row::new("exchange", exchanges, 2, |m, n| prompt(m, n, 3, 0)),
    Row::new("exchange", exchanges, 2, |m, n| prompt(m, n, 2, 0).with_crashes(1)),
    Row::new("exchange", exchanges, 3, |m, n| prompt(m, n, 2, 0)),
    Row::new("exchange", exchanges, 4, |m, n| prompt(m, n, 1, 0)),
];

/// A model and its name.
type Named = (&'static str, fn() -> Small);

/// Models that combine a change with rarer events, with a second change, or with delayed messages.
const RARE: [Named; 9] = [
    ("m=2, one removed; terms 4, crash 1, read 1", || {
        prompt(2, 1, 4, 0).with_crashes(1).with_reads(1).changing_to(&[(&[1], 1)])
    }),
    ("m=1, one added; terms 4, crashes 3", || {
        prompt(1, 1, 4, 0).with_crashes(3).changing_to(&[(&[1, 2], 1)])
    }),
    ("m=3, n from 2 to 1; terms 2, replaced 1", || {
        prompt(3, 2, 2, 0).with_wipes(1).changing_to(&[(&[1, 2, 3], 1)])
    }),
    ("m=3, n from 2 to 1; terms 3, crash 1", || {
        prompt(3, 2, 3, 0).with_crashes(1).changing_to(&[(&[1, 2, 3], 1)])
    }),
    ("m=3, n from 2 to 3; terms 2, late 1", || {
        prompt(3, 2, 2, 0).with_delays(1).changing_to(&[(&[1, 2, 3], 3)])
    }),
    ("m=3, n from 2 to 3 and to 1; terms 2", || {
        prompt(3, 2, 2, 0).changing_to(&[(&[1, 2, 3], 3), (&[1, 2, 3], 1)])
    }),
    ("m=3, one or another removed; terms 3", || {
        prompt(3, 2, 3, 0).changing_to(&[(&[1, 2], 2), (&[1, 3], 2)])
    }),
    ("m=3, n from 2 to 3; terms 2, delayed messages", || small(3, 2, 2, 0).changing_to(&[(&[1, 2, 3], 3)])),
    ("m=1, one added; terms 2, delayed messages", || small(1, 1, 2, 0).changing_to(&[(&[1, 2], 2)])),
];

#[test]
fn rules_hold_while_the_quorum_or_a_member_changes() {
    holds(prompt(3, 2, 1, 0).changing_to(&[(&[1, 2, 3], 3)]), &["a change settles"]);
    holds(prompt(1, 1, 2, 1).changing_to(&[(&[1, 2], 2)]), &["a change settles"]);
    if is_exhaustive() {
        let both = ["a change settles", "a second leader commits"];
        holds(prompt(3, 2, 2, 0).changing_to(&[(&[1, 2, 3], 3)]), &both);
        holds(prompt(3, 2, 2, 0).changing_to(&[(&[1, 2], 2)]), &both);
        holds(prompt(2, 2, 2, 0).changing_to(&[(&[1, 2, 3], 2)]), &["a change settles"]);
        holds(prompt(2, 1, 2, 0).changing_to(&[(&[1, 3], 1)]), &["a change settles"]);
    }
}

#[test]
#[ignore = "night: explores large models"]
fn rules_hold_while_a_replaced_disk_is_admitted_during_a_change() {
    let model = prompt(3, 2, 1, 0).with_wipes(1).changing_to(&[(&[1, 2, 3], 1)]);
    holds(model, &["a change settles", "a newcomer counts"]);
}

/// Each known bug is switched on in the smallest model that detects it. These are the changes in the models,
/// and what goes wrong with a bug:
///
/// - A leader removes all nodes except node 1. If the old members need not vote, node 1 elects itself beside
///   another leader. If node 1 need not vote, the others elect a leader that lacks its writes. If node 1
///   alone confirms reads, it does not notice another leader.
/// - A leader raises n from 1 to 2. Until this change is committed, the leader may lead without an election
///   after a restart. So no other node may be elected without the vote of this leader.
/// - A leader lowers n to 1. Then one copy is enough for a new write, but not for the change itself.
/// - A leader begins a second change before the first one is committed. Then the quorums that the first
///   change needs are no longer checked.
#[test]
fn known_bugs_of_changes_break_a_rule() {
    let all: &[u8] = &[1, 2, 3];
    let alone = prompt(3, 2, 2, 0).changing_to(&[(&[1], 1)]);
    let bugs = [
        (Mutant::OldMembersNotAsked, alone),
        (Mutant::NewMembersNotAsked, alone),
        (Mutant::ReadConfirmedByNewMembersOnly, alone.with_reads(1)),
        (Mutant::NewElectionQuorumTooEarly, prompt(3, 1, 2, 0).with_crashes(1).changing_to(&[(all, 2)])),
        (Mutant::ChangeCommittedByNewMembersOnly, prompt(3, 2, 1, 0).changing_to(&[(all, 1)])),
        (Mutant::SecondChangeTooEarly, prompt(3, 2, 2, 0).changing_to(&[(&[1, 2], 2), (&[1], 1)])),
    ];
    // Only the last two are found soon. The tests in `replica/tests/configuration.rs` find the others.
    for (mutant, model) in bugs.into_iter().skip(if is_exhaustive() { 0 } else { 4 }) {
        breaks(mutant, model);
        if is_exhaustive() {
            holds(model, &[]); // The bug alone breaks the rule.
        }
    }
}

/// Prints the table in the header of this file.
#[test]
#[ignore = "night: explores large models"]
fn the_whole_space_keeps_the_rules_while_the_configuration_changes() {
    let (mut rows, mut failed) = (Vec::new(), Vec::new());
    let mut visit = |model: Small| {
        let found = explore(model, 2, LONG);
        if !found.is_intact {
            failed.push((model, found.broken.clone()));
        }
        found
    };
    for row in &TABLE {
        let mut models = 0;
        let mut states = 0;
        let mut largest = 0;
        let mut depth = 0;
        let Counts { terms, entries, crashes, reads, .. } = (row.limits)(row.m, 1).most;
        for model in row.models() {
            let found = visit(model);
            models += 1;
            states += found.unique_states;
            (largest, depth) = (largest.max(found.unique_states), depth.max(found.depth));
        }
        rows.push(format!(
            "{:<9}{:>3}{terms:>7}{entries:>9}{crashes:>9}{reads:>7}{models:>8}{states:>15}{largest:>14}{depth:>7}",
            row.name, row.m
        ));
    }
    for (name, model) in RARE {
        let found = visit(model());
        rows.push(format!("{name:<52}{:>15}{:>21}", found.unique_states, found.depth));
    }
    println!("{}", rows.join("\n"));
    assert!(failed.is_empty(), "{failed:#?}");
}
