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

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant::AckBeforeSync,
    Mutant::SegmentNameNotSynced,
    Mutant::CheckpointNameNotSynced,
    Mutant::LogDroppedEarly,
    Mutant::VerifiedInCache,
    Mutant::SessionsNotInCheckpoint,
    Mutant::ReplayFromCheckpoint,
    Mutant::VoteNotSynced,
    Mutant::VoteClearedOnLeaderChange,
    Mutant::OldTermCommitted,
    Mutant::ElectionWithoutMajority,
    Mutant::ReadConfirmedByTooFew,
    Mutant::ReadJoinsRunningRound,
    Mutant::FollowerReadsWithoutAsking,
    Mutant::FollowerReusesAnswer,
    Mutant::AnyAskerConfirms,
    Mutant::ReadBeforeNoop,
    Mutant::CorruptCountedAsAbsent,
    Mutant::DamageCutAsTorn,
    Mutant::LearnerCounted,
    Mutant::WipedNodeVotes,
    Mutant::DamagedLogForgotten,
    Mutant::AckWithoutTerm,
    Mutant::TailNotWrittenAgain,
    Mutant::FollowerAppliesAboveCommit,
    Mutant::OldTailAcknowledged,
    Mutant::StaleSyncCounted,
    Mutant::CommitWithoutOwnDisk,
    Mutant::RoundOfAnotherTerm,
    Mutant::HandOverWithoutVoters,
    Mutant::ElectionsWithoutPatience,
    Mutant::OwnDiskWithoutBound,
    Mutant::SilenceIsForGood,
    Mutant::AdmitsWithFullDisk,
    Mutant::TokenIgnored,
    Mutant::DoneAgain,
    Mutant::HelloForAnyNode,
    Mutant::FormerDiskVotes,
    Mutant::PassingDiskCounted,
    Mutant::AppliedWithOwnClock,
    Mutant::DueKeyShown,
    Mutant::DueKeyOnlyHidden,
    Mutant::ExpiriesNotInCheckpoint,
    Mutant::BusyKeyNeverExpires,
    Mutant::IncrementNotRemembered,
    Mutant::JumpBelieved,
    Mutant::MajorityOfClocksIgnored,
];
