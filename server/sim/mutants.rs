//! Switches on known bugs of storage one by one, and checks that a test finds each. The module `cluster` does
//! the same for most known bugs.

use crate::support::mutant::{Mutant, finds};

use super::bit_rot::flip_bits_of_a_log;
use super::crash_points::{Effort, FOLLOWER, record, recordings, try_crashes};
use super::installs::{Log, try_install};
use super::node::Shape;
use super::vanished::try_losses;

const LEADER: Shape = Shape { id: 1, m: 3, n: 2 };

fn crash_points() {
    for recording in recordings() {
        try_crashes(&recording, Effort::QUICK);
    }
}

#[test]
fn crash_points_find_an_acknowledgement_before_the_sync() {
    finds(Mutant::AckBeforeSync, crash_points);
}

#[test]
fn crash_points_find_a_segment_whose_name_is_not_synced() {
    finds(Mutant::SegmentNameNotSynced, crash_points);
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crash_points_find_a_checkpoint_whose_name_is_not_synced() {
    finds(Mutant::CheckpointNameNotSynced, crash_points);
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crash_points_find_log_that_goes_before_its_checkpoint_is_durable() {
    finds(Mutant::LogDroppedEarly, crash_points);
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crashes_of_an_install_find_log_that_goes_before_its_checkpoint_is_durable() {
    finds(Mutant::LogDroppedEarly, || try_install(Log::EndsBefore, 1));
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crashes_of_an_install_find_log_that_goes_although_the_checkpoint_leads_to_it() {
    finds(Mutant::MatchingLogRestarted, || try_install(Log::GoesOnAfter, 1));
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crashes_of_an_install_find_segments_that_go_while_they_are_noted() {
    finds(Mutant::NewestNotLowered, || try_install(Log::EndsBefore, 1));
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crash_points_find_segments_that_go_while_they_are_noted() {
    finds(Mutant::NewestNotLowered, crash_points);
}

#[test]
fn vanished_files_find_a_missing_log_that_is_begun_anew() {
    finds(Mutant::MissingLogBegunAnew, try_losses);
}

#[test]
fn vanished_files_find_segments_that_are_not_noted() {
    finds(Mutant::NewestNotNoted, try_losses);
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crash_points_find_an_entry_applied_twice() {
    finds(Mutant::ReplayFromCheckpoint, crash_points);
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crash_points_find_sessions_that_are_not_in_the_checkpoint() {
    finds(Mutant::SessionsNotInCheckpoint, crash_points);
}

#[test]
fn crash_points_find_a_hard_state_that_is_not_synced() {
    finds(Mutant::VoteNotSynced, crash_points);
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crash_points_find_a_tail_that_is_not_written_again() {
    finds(Mutant::TailNotWrittenAgain, crash_points);
}

#[test]
fn bit_rot_finds_damage_that_is_cut_as_a_torn_tail() {
    finds(Mutant::DamageCutAsTorn, flip_bits_of_a_log);
}

#[test]
fn a_leader_of_many_terms_finds_a_stale_sync_that_counts() {
    finds(Mutant::StaleSyncCounted, || drop(record(FOLLOWER, 1, 700)));
}

#[test]
fn followers_that_are_faster_find_a_commit_without_the_leaders_own_disk() {
    finds(Mutant::CommitWithoutOwnDisk, || drop(record(LEADER, 1, 300)));
}

#[test]
#[ignore = "slow: searches for known bugs"]
fn crash_points_find_a_file_that_is_used_again_with_the_same_stamp() {
    finds(Mutant::GenerationKept, crash_points);
}
