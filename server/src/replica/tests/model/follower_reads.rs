//! Models in which followers and learners answer linearizable reads, and the expected results (R46).

use super::limits::{prompt, small};
use super::searches::{finds, holds, keep_the_rules};
use super::*;

const FOLLOWER: &str = "a follower answers a read";
const LEARNER: &str = "a learner answers a read";
const ALL: &[u8] = &[1, 2, 3];

/// Models with a second leader, and with a change or a rarer event.
const LARGE: [fn() -> Small; 8] = [
    || prompt(3, 2, 2, 1).with_follower_reads(1),
    || prompt(3, 2, 2, 0).with_follower_reads(1).with_crashes(1),
    || prompt(3, 2, 2, 0).with_follower_reads(1).with_delays(1),
    || prompt(2, 2, 2, 0).with_follower_reads(1).with_learners(1),
    || prompt(3, 2, 2, 0).with_follower_reads(1).changing_to(&[(ALL, 3)]),
    || prompt(3, 2, 2, 0).with_follower_reads(1).changing_to(&[(&[1, 2], 2)]),
    || prompt(3, 2, 2, 0).with_follower_reads(1).changing_to(&[(&[1], 1)]),
    || small(3, 2, 1, 1).with_follower_reads(1),
];

#[test]
#[ignore = "slow: explores a model"]
fn followers_and_learners_read_what_was_committed() {
    holds(prompt(3, 2, 1, 1).with_follower_reads(2), &[FOLLOWER, "a client's entry is committed"]);
    holds(prompt(2, 2, 1, 1).with_follower_reads(1).with_learners(1), &[FOLLOWER, LEARNER]);
    holds(restarting(), &[FOLLOWER]);
}

#[test]
#[ignore = "slow: explores a model"]
fn followers_read_what_was_committed_while_the_leader_changes() {
    holds(prompt(3, 2, 2, 0).with_follower_reads(1), &[FOLLOWER, "a second leader commits"]);
}

#[test]
#[ignore = "slow: explores a model"]
fn followers_and_learners_read_what_was_committed_while_the_members_or_n_change() {
    let reading = |m, n| prompt(m, n, 1, 0).with_follower_reads(1);
    holds(reading(3, 2).changing_to(&[(ALL, 3)]), &[FOLLOWER, "a change settles"]);
    holds(reading(3, 2).changing_to(&[(&[1, 2], 2)]), &[FOLLOWER, LEARNER, "a change settles"]);
    holds(reading(2, 2).changing_to(&[(ALL, 2)]), &[FOLLOWER, LEARNER, "a change settles"]);
    holds(reading(3, 2).with_wipes(1), &[FOLLOWER, LEARNER, "a newcomer counts"]);
}

/// An answer may be repeated after its follower has restarted.
fn restarting() -> Small {
    prompt(2, 1, 1, 1).with_follower_reads(2).with_crashes(1).with_repeats(1)
}

#[test]
#[ignore = "slow: explores a model"]
fn known_bugs_of_questions_give_stale_reads() {
    let rule = "reads see what was committed";
    finds(Mutant::FollowerReadsWithoutAsking, prompt(3, 2, 1, 1).with_follower_reads(1), rule);
    finds(Mutant::FollowerReusesAnswer, prompt(3, 2, 1, 1).with_follower_reads(2), rule);
    finds(Mutant::AnswerOfEarlierProcess, restarting(), rule);
}

#[test]
#[ignore = "night: explores large models"]
fn the_whole_space_keeps_the_rules_while_followers_read() {
    keep_the_rules(LARGE.iter().map(|model| model()));
}
