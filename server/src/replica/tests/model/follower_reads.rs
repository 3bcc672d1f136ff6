//! Models in which followers and learners answer linearizable reads, and the expected results (R46).

use super::limits::{prompt, small};
use super::searches::{finds, holds, keep_the_rules};
use super::*;
use crate::sim::is_exhaustive;

#[test]
fn measure() {
    let all: &[u8] = &[1, 2, 3];
    let text = std::env::var("M").unwrap();
    for text in text.split(' ') {
    let v: Vec<u8> = text.split(',').map(|number| number.parse().unwrap()).collect();
    let &[p, m, n, terms, entries, reads, crashes, delays, repeats, learners, wipes, change, mutant] = &v[..] else { panic!() };
    let model = [small, prompt][p as usize](m, n, terms.into(), entries).with_follower_reads(reads).with_crashes(crashes).with_delays(delays).with_repeats(repeats).with_learners(learners).with_wipes(wipes);
    let model = match change { 0 => model, 1 => model.changing_to(&[(all, 1)]), 2 => model.changing_to(&[(all, 2)]), 3 => model.changing_to(&[(all, 3)]), 4 => model.changing_to(&[(&[1, 2], 2)]), 5 => model.changing_to(&[(&[1], 1)]), _ => model.changing_to(&[(&[1, 3], 1)]) };
    let mutant = [None, Some(Mutant::FollowerReadsWithoutAsking), Some(Mutant::FollowerReusesAnswer), Some(Mutant::AnyAskerConfirms), Some(Mutant::AnswerOfEarlierProcess)][mutant as usize];
    print!("{text} ");
    searches::explore(Small { mutant, ..model }, 1, Duration::from_secs(std::env::var("T").unwrap().parse().unwrap()));
    }
}
