//! The models to explore, and the expected results.

use std::collections::BTreeSet;
use std::time::Instant;

use stateright::{Checker, Model};

use super::facts::Fact;
use super::limits::{prompt, small};
use super::*;
use crate::sim::is_exhaustive;

/// The models with the highest limits. Their messages arrive at once or never.
const BOUNDS: [fn() -> Small; 5] = [
    || prompt(5, 4, 2, 1),
    || prompt(4, 3, 2, 1),
    || prompt(3, 3, 3, 2).with_crashes(1),
    || prompt(3, 1, 3, 2).with_crashes(1),
    || prompt(3, 2, 3, 2).with_crashes(1),
];

/// Models with rarer events: late messages, reads, replaced disks and damaged logs. All other messages arrive
/// at once or never.
const RARE: [fn() -> Small; 10] = [
    || prompt(3, 2, 2, 1).with_delays(1),
    || prompt(3, 2, 2, 0).with_crashes(1).with_delays(1),
    || prompt(3, 2, 2, 1).with_crashes(1).with_reads(1),
    || prompt(3, 2, 2, 0).with_reads(2).with_delays(1),
    || prompt(3, 2, 2, 0).with_wipes(1).with_delays(1),
    || prompt(3, 2, 2, 1).with_wipes(1),
    || prompt(3, 3, 2, 1).with_wipes(1),
    || prompt(3, 2, 3, 0).with_wipes(1),
    || prompt(3, 2, 3, 1).with_damages(1),
    || prompt(3, 2, 3, 0).with_damages(2),
];

/// Models whose messages may arrive at any time. With m=4 and n=2, a leader that heard too few replicas may
/// resume its leadership in the same term.
const DELAYED: [fn() -> Small; 13] = [
    || small(4, 2, 2, 0),
    || small(3, 1, 2, 1).with_crashes(1),
    || small(3, 2, 2, 1),
    || small(3, 2, 2, 0).with_crashes(1),
    || small(3, 2, 2, 1).with_reads(1),
    || small(3, 2, 3, 0),
    || small(3, 3, 2, 1),
    || small(3, 3, 2, 0).with_crashes(1),
    || small(3, 2, 2, 2),
    || small(3, 3, 2, 2),
    || small(3, 3, 3, 0),
    || small(4, 3, 2, 0),
    || small(5, 4, 1, 1),
];

/// All models that an exhaustive search explores. The header of the parent module has the command for it.
fn whole() -> impl Iterator<Item = Small> {
    DELAYED.iter().chain(&RARE).chain(&BOUNDS).map(|model| model())
}

/// The result of a search.
pub(super) struct Found {
    pub(super) broken: Vec<&'static str>,
    seen: Vec<&'static str>,
    /// Whether every state was visited.
    pub(super) is_intact: bool,
    pub(super) unique_states: usize,
    pub(super) depth: usize,
}

/// Explores a model until all states are visited, a rule is broken, or the time is over.
pub(super) fn explore(model: Small, threads: usize, at_most: Duration) -> Found {
    let began = Instant::now();
    let checker = model
        .checker()
        .threads(threads)
        .timeout(at_most)
        .finish_when(stateright::HasDiscoveries::AnyFailures)
        .spawn_dfs()
        .join();
    let took = began.elapsed();
    let (mut broken, mut seen) = (Vec::new(), Vec::new());
    for (name, path) in checker.discoveries() {
        if model.property(name).expectation == stateright::Expectation::Sometimes {
            seen.push(name);
            continue;
        }
        broken.push(name);
        if model.mutant.is_none() {
            path.into_vec().into_iter().for_each(|(_, step)| println!("    {step:?}"));
        }
    }
    let is_intact = broken.is_empty() && took < at_most;
    let (unique_states, depth) = (checker.unique_state_count(), checker.max_depth());
    let found = Found { broken, seen, is_intact, unique_states, depth };
    println!(
        "{model:?}: {} states, {} unique, depth {}, {took:.1?}, peak {} MiB, whole: {}, broken: {:?}, seen: {:?}",
        checker.state_count(),
        found.unique_states,
        found.depth,
        peak_memory_mib(),
        found.is_intact,
        found.broken,
        found.seen,
    );
    found
}

/// The peak memory of this process in MiB; 0 if the system does not report it.
fn peak_memory_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) / 1024
}

/// Checks that all states of a model keep all rules.
pub(super) fn holds(model: Small, must_see: &[&str]) {
    holds_within(model, 1, SHORT, must_see);
}

fn holds_within(model: Small, threads: usize, at_most: Duration, must_see: &[&str]) {
    let found = explore(model, threads, at_most);
    assert_eq!(found.broken, Vec::<&str>::new());
    assert!(found.is_intact, "not whole within {at_most:?}");
    must_see.iter().for_each(|what| assert!(found.seen.contains(what), "never: {what}"));
}

/// The time limit of a search in a normal test. No search should reach it.
const SHORT: Duration = Duration::from_secs(300);

/// The time limit of a large search.
const LONG: Duration = Duration::from_secs(2 * 3600);

#[test]
fn rules_hold_in_the_smallest_clusters_whatever_happens() {
    holds(prompt(3, 2, 1, 1).with_reads(1), &["a client's entry is committed", "a read is answered"]);
    holds(prompt(3, 2, 2, 0), &["a second leader commits", "a log is cut"]);
    holds(prompt(3, 2, 1, 0).with_crashes(1), &[]);
    holds(prompt(3, 2, 1, 0).with_reads(2), &["a read is answered"]);
    if is_exhaustive() {
        holds(prompt(3, 2, 2, 0).with_reads(2), &["a read is answered", "a second leader commits"]);
        holds(small(3, 2, 1, 1).with_reads(1), &["a client's entry is committed", "a read is answered"]);
        holds(
            prompt(3, 2, 2, 1),
            &["a second leader commits", "a client's entry is committed", "a log is cut"],
        );
        holds(
            prompt(3, 1, 2, 1).with_crashes(1),
            &["a second leader commits", "a client's entry is committed"],
        );
        holds(prompt(3, 2, 3, 0), &["a second leader commits", "a log is cut"]);
        holds(prompt(4, 3, 2, 0), &["a second leader commits", "a log is cut"]);
    }
}

#[test]
fn rules_hold_while_a_replaced_disk_is_admitted_and_a_damaged_log_repaired() {
    holds(prompt(3, 2, 1, 0).with_wipes(1), &["a newcomer counts"]);
    holds(prompt(3, 2, 1, 0).with_damages(1), &["a damaged log is whole again"]);
    if is_exhaustive() {
        holds(prompt(3, 2, 2, 0).with_wipes(1), &["a newcomer counts", "a second leader commits"]);
        holds(
            prompt(3, 2, 2, 0).with_damages(1),
            &["a damaged log is whole again", "a second leader commits"],
        );
    }
}

#[test]
fn rules_hold_when_followers_take_their_leader_for_gone() {
    holds(prompt(3, 2, 2, 0).with_closings(2), &["a second leader commits"]);
    if is_exhaustive() {
        holds(prompt(3, 2, 2, 1).with_closings(2), &["a second leader commits", "a log is cut"]);
    }
}

#[test]
fn rules_hold_when_messages_overtake_each_other_and_refusals_and_pre_votes_are_told() {
    holds(Small { network: Network::Unordered, ..small(3, 2, 1, 0) }, &[]);
    if is_exhaustive() {
        holds(Small { forgets: false, ..small(3, 3, 2, 0) }, &["a second leader commits"]);
        holds(Small { has_pre_votes: true, ..small(3, 2, 1, 0) }, &[]);
    }
}

/// An election needs four of the five at n = 2, and three at n = 3.
#[test]
#[ignore = "slow: explores models of five nodes"]
fn rules_hold_while_five_nodes_elect_a_leader_and_commit() {
    for n in [2, 3] {
        holds(prompt(5, n, 1, 1), &["a client's entry is committed"]);
    }
}

#[test]
#[ignore = "night: explores large models"]
fn rules_hold_while_five_nodes_change_their_leader() {
    for n in [2, 3] {
        holds_within(prompt(5, n, 2, 0), 2, LONG, &["a second leader commits", "a log is cut"]);
    }
}

/// The header of the parent module contains the figures.
#[test]
#[ignore = "night: explores large models"]
fn the_whole_space_keeps_the_rules() {
    keep_the_rules(whole());
}

pub(super) fn keep_the_rules(models: impl Iterator<Item = Small>) {
    models.for_each(|model| holds_within(model, 2, LONG, &[]));
}

pub(super) fn finds(mutant: Mutant, model: Small, rule: &str) {
    let found = explore(Small { mutant: Some(mutant), ..model }, 1, SHORT);
    assert!(found.broken.contains(&rule), "{mutant:?}: {:?}", found.broken);
}

/// Checks that a model breaks a rule while a known bug is switched on. Which rule it is depends on the order
/// of the search.
pub(super) fn breaks(mutant: Mutant, model: Small) {
    let found = explore(Small { mutant: Some(mutant), ..model }, 1, SHORT);
    assert!(!found.broken.is_empty(), "the model does not detect {mutant:?}");
}

#[test]
fn elections_without_a_majority_give_two_leaders_in_one_term() {
    finds(Mutant::ElectionWithoutMajority, small(3, 3, 1, 0), "one leader a term");
}

#[test]
fn known_bugs_break_the_rule_that_they_are_against() {
    finds(Mutant::ElectionWithoutMajority, prompt(3, 3, 1, 0), "one leader a term");
    finds(Mutant::OldTermCommitted, prompt(3, 2, 3, 0), "own entries are counted");
    finds(Mutant::FollowerAppliesAboveCommit, prompt(3, 2, 1, 0), "committed is on n disks");
    finds(Mutant::OldTailAcknowledged, prompt(3, 2, 2, 0), "acks are durable and matched");
    finds(Mutant::StaleSyncCounted, prompt(3, 2, 2, 1), "committed is on n disks");
    if is_exhaustive() {
        let model = prompt(3, 2, 2, 1).with_reads(1);
        finds(Mutant::ReadConfirmedByTooFew, model, "reads see what was committed");
        finds(Mutant::ReadBeforeNoop, model, "reads see what was committed");
    }
}

#[test]
fn known_bugs_break_the_rule_that_they_are_against_also_when_messages_are_delayed() {
    let model = small(3, 2, 2, 1).with_reads(1);
    finds(Mutant::VoteClearedOnLeaderChange, model, "one vote a term");
    finds(Mutant::FollowerAppliesAboveCommit, model, "committed is on n disks");
    if is_exhaustive() {
        finds(Mutant::OldTermCommitted, model, "own entries are counted");
        finds(Mutant::ReadConfirmedByTooFew, model, "reads see what was committed");
        finds(Mutant::ReadBeforeNoop, model, "reads see what was committed");
        finds(Mutant::OldTailAcknowledged, model, "acks are durable and matched");
        finds(Mutant::StaleSyncCounted, model, "acks are durable and matched");
        // The late answer to the round of the first read confirms the second read.
        let two_reads = prompt(3, 2, 2, 0).with_reads(2).with_delays(1);
        finds(Mutant::ReadJoinsRunningRound, two_reads, "reads see what was committed");
    }
}

type Cluster = fn(u8, u8, Term, u8) -> Small;

#[test]
fn prompt_messages_lead_to_whatever_delayed_ones_lead_to() {
    compare(|cluster| cluster(3, 2, 1, 0), 0);
    if is_exhaustive() {
        compare(|cluster| cluster(3, 1, 2, 1), 0);
        compare(|cluster| cluster(3, 2, 2, 0), 0);
        compare(|cluster| cluster(3, 3, 2, 0), 0);
        compare(|cluster| cluster(3, 2, 1, 0).with_crashes(1), 0);
        compare(|cluster| cluster(3, 2, 1, 0).with_wipes(1).with_returns(1), 1);
        compare(|cluster| cluster(3, 2, 2, 0).with_damages(1), 0);
        compare(|cluster| cluster(3, 2, 2, 0).with_wipes(1), 1);
        compare(|cluster| cluster(3, 2, 2, 1), 0);
        compare(|cluster| cluster(3, 3, 2, 1), 0);
        compare(|cluster| cluster(3, 2, 3, 0), 0);
        compare(|cluster| cluster(3, 2, 2, 0).with_crashes(1), 0);
        compare(|cluster| cluster(3, 2, 1, 0).changing_to(&[(&[1, 2, 3], 3)]), 0);
        compare(|cluster| cluster(1, 1, 2, 0).changing_to(&[(&[1, 2], 2)]), 0);
    }
}

/// Checks that the nodes can reach the same states in two kinds of models: if messages may arrive at any
/// time, and if they arrive at once or never. There are two exceptions. Only through a delay can a follower
/// learn of a commit before it has synced. And after a disk was replaced, the second kind also needs some
/// messages that arrive late: `late` is their number.
fn compare(bound: fn(Cluster) -> Small, late: u8) {
    let (delayed, at_once) = (facts_of(bound(small)), facts_of(bound(prompt).with_delays(late)));
    let is_ahead = |fact: &Fact| matches!(fact, Fact::Holds { durable, commit, .. } if commit > durable);
    let missed: Vec<_> = delayed.difference(&at_once).filter(|fact| !is_ahead(fact)).collect();
    let invented: Vec<_> = at_once.difference(&delayed).collect();
    println!("{} facts, {} with delayed messages", at_once.len(), delayed.len());
    assert!(missed.is_empty(), "{missed:?}");
    assert!(late > 0 || invented.is_empty(), "{invented:?}"); // Late messages lose their order on a link.
}

fn facts_of(model: Small) -> BTreeSet<Fact> {
    facts::take();
    let found = explore(Small { notes: true, ..model }, 1, Duration::from_secs(3600));
    assert!(found.broken.is_empty() && found.is_intact);
    facts::take()
}

#[test]
fn known_bugs_of_admission_and_repair_break_a_rule() {
    let model = prompt(3, 2, 2, 0);
    finds(Mutant::LearnerCounted, model.with_wipes(1), "committed is on n disks");
    finds(Mutant::DamagedLogForgotten, model.with_damages(1), "leaders hold what is committed");
    if is_exhaustive() {
        breaks(Mutant::WipedNodeVotes, model.with_wipes(1));
        finds(Mutant::AckWithoutTerm, model.with_crashes(1).with_delays(1), "committed is on n disks");
        let two = prompt(3, 2, 3, 0).with_damages(2);
        finds(Mutant::CorruptCountedAsAbsent, two, "leaders hold what is committed");
    }
}

/// Explores one model with limits from the environment, to measure its size.
///
/// `QUORATE_MODEL=m,n,terms,entries,crashes,reads,delays,wipes,damages,minutes`; with `QUORATE_PROMPT=1`
/// messages arrive at once.
#[test]
fn a_model_that_is_chosen_by_its_numbers_keeps_the_rules() {
    let text = std::env::var("QUORATE_MODEL").unwrap_or("2,2,1,0,0,0,0,0,0,5".to_owned());
    let numbers: Vec<u8> = text.split(',').map(|number| number.parse().expect("a number")).collect();
    let &[m, n, terms, entries, crashes, reads, delays, wipes, damages, minutes] = &numbers[..] else {
        panic!("m,n,terms,entries,crashes,reads,delays,wipes,damages,minutes")
    };
    let cluster: Cluster = if std::env::var("QUORATE_PROMPT").is_ok() { prompt } else { small };
    let model = cluster(m, n, terms.into(), entries).with_crashes(crashes).with_reads(reads);
    let model = model.with_delays(delays).with_wipes(wipes).with_damages(damages);
    let found = explore(model, 1, Duration::from_secs(60 * u64::from(minutes)));
    assert_eq!(found.broken, Vec::<&str>::new());
}
