//! The known bugs that the runs with all faults must find. Tests that need no lucky seed find each of them, too.
//!
//! Some mutants are missing here, because random runs hardly ever trigger them, or because they break no rule
//! of a whole cluster. A separate test finds each of them:
//!
//! - `UncommittedLogSent`: a read must outlast two changes of leader, and its result must fit the log of the
//!   second one (`replica/tests/late_answers.rs`).
//! - `AnswerOfEarlierProcess`: an answer must outlast a restart, and meet a question with no higher number
//!   (`replica/tests/read_questions.rs`, and the model).
//! - `AdmitsWhileHandingOver`: it only costs less than a second without a leader
//!   (`replica/tests/successors.rs`).
//! - `StandsUnasked`: only a leader of release 0.1.7 asks for a count of pre-votes
//!   (`replica/tests/successors.rs`).
//! - `FormedPeerIgnored`: a single message must be lost while the cluster forms, and no node may restart
//!   later (`node/tests/half_formed.rs`).
//! - `CheckpointBelowNewest`: the next start gives up the older checkpoint, and nothing else is lost
//!   (`node/tests/transfers/overtaken.rs`).
//! - `OpenedSessionForgotten`: it needs 65,536 open sessions (`node/tests/session_ends.rs`).
//! - `EndOfSessionsKept`: a leader refuses some writes for a while, which breaks no rule
//!   (`node/tests/session_ends.rs`).
//! - `ReadsWithoutBound`: the answers here are small (`node/tests/waiting_reads.rs`).
//! - `DelayTakenForSkew`: all answers of a node must be late for seconds (`node/tests/clocks.rs`).
//! - `PartsUnheard`: a message must take longer than an election (`replica/tests/slow_lines.rs`).
//! - `ClosedTakenForGone`, `GoneLeaderAwaited`, `ReconnectionIgnored`: they only change when an election begins
//!   (`node/tests/failover.rs`, scripts).
//! - `LeaseEndsWithConnections`: a leader that runs must seem gone to an election quorum within its lease
//!   (script `a_lease_outlasts_a_leader_that_seems_gone`).

use crate::support::mutant::Mutant;

pub(super) const MUTANTS: &[(Mutant, Option<u64>)] = &[
    (Mutant::AckBeforeSync, Some(1)),
    (Mutant::SegmentNameNotSynced, None),
    (Mutant::CheckpointNameNotSynced, None),
    (Mutant::LogDroppedEarly, None),
    (Mutant::VerifiedInCache, Some(70)),
    (Mutant::SessionsNotInCheckpoint, None),
    (Mutant::ReplayFromCheckpoint, None),
    (Mutant::VoteNotSynced, None),
    (Mutant::VoteClearedOnLeaderChange, None),
    (Mutant::OldTermCommitted, None),
    (Mutant::ElectionWithoutMajority, Some(0)),
    (Mutant::ReadConfirmedByTooFew, None),
    (Mutant::ReadJoinsRunningRound, None),
    (Mutant::FollowerReadsWithoutAsking, Some(0)),
    (Mutant::FollowerReusesAnswer, Some(0)),
    (Mutant::AnyAskerConfirms, None),
    (Mutant::ReadBeforeNoop, None),
    (Mutant::CorruptCountedAsAbsent, None),
    (Mutant::DamageCutAsTorn, None),
    (Mutant::LearnerCounted, None),
    (Mutant::WipedNodeVotes, None),
    (Mutant::DamagedLogForgotten, None),
    (Mutant::AckWithoutTerm, None),
    (Mutant::TailNotWrittenAgain, None),
    (Mutant::FollowerAppliesAboveCommit, Some(0)),
    (Mutant::OldTailAcknowledged, None),
    (Mutant::StaleSyncCounted, None),
    (Mutant::CommitWithoutOwnDisk, None),
    (Mutant::RoundOfAnotherTerm, None),
    (Mutant::HandOverWithoutVoters, None),
    (Mutant::ElectionsWithoutPatience, None),
    (Mutant::OwnDiskWithoutBound, None),
    (Mutant::SilenceIsForGood, None),
    (Mutant::AdmitsWithFullDisk, None),
    (Mutant::TokenIgnored, Some(1)),
    (Mutant::DoneAgain, Some(1)),
    (Mutant::HelloForAnyNode, None),
    (Mutant::FormerDiskVotes, None),
    (Mutant::PassingDiskCounted, None),
    (Mutant::AppliedWithOwnClock, None),
    (Mutant::DueKeyShown, None),
    (Mutant::DueKeyOnlyHidden, None),
    (Mutant::ExpiriesNotInCheckpoint, Some(0)),
    (Mutant::BusyKeyNeverExpires, Some(0)),
    (Mutant::IncrementNotRemembered, None),
    (Mutant::JumpBelieved, None),
    (Mutant::MajorityOfClocksIgnored, None),
];
