//! Models in which a node gets an empty directory after the cluster has grown (R26, R27).
//!
//! Whatever its settings list, such a node begins with the founders and their n. So a node that was added is no member
//! in its own view, and the only founder takes its former directory for the whole cluster.

use super::limits::prompt;
use super::searches::{holds, keep_the_rules};
use super::*;

/// A cluster of m founders that has grown to three with n = 2. Node 3 has just got an empty directory.
fn grown(m: u8, terms: Term) -> Small {
    Small { is_prepared: true, ..prompt(m, m, terms, 0).with_wipes(1).changing_to(&[(&[1, 2, 3], 2)]) }
}

#[test]
fn rules_hold_when_an_added_node_or_the_only_founder_has_an_empty_directory() {
    holds(grown(1, 1).with_wipes(2), &["a newcomer counts"]);
}

#[test]
#[ignore = "slow: explores a second term"]
fn rules_hold_in_elections_while_an_empty_node_knows_only_the_founders() {
    holds(grown(1, 2), &["a newcomer counts", "a second leader commits"]);
}

#[test]
#[ignore = "night: explores large models"]
fn the_whole_space_keeps_the_rules_when_an_empty_node_knows_only_the_founders() {
    keep_the_rules([grown(2, 2).with_returns(1), grown(1, 2).with_wipes(2)].into_iter());
}
