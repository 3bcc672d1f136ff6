//! Known bugs (mutants) that tests can switch on, one at a time. If a test fails while its mutant is on, the
//! test can detect that bug.
//!
//! [`with`] switches a mutant on for one thread of a test, and [`shows`] checks that a test detects one.
//! Each mutant has a directed test, or is in the list of a campaign of the simulator.
//! Outside of tests [`is_on`] is always false, and the compiler removes all mutants.

/// A known bug.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Mutant {
    /// A batch of the log counts as durable although it is not synced yet.
    AckBeforeSync,
    /// After a log segment was created, its directory is not synced, so a crash may remove the segment.
    SegmentNameNotSynced,
    /// After a checkpoint was renamed, its directory is not synced, so a crash may undo the renaming.
    CheckpointNameNotSynced,
    /// Log entries are removed too early: the checkpoint that replaces them is not durable yet.
    LogDroppedEarly,
    /// The older checkpoint is removed although the newest one is intact only in the page cache.
    VerifiedInCache,
    /// A checkpoint lacks the sessions, so a node that loads it has lost them.
    SessionsNotInCheckpoint,
    /// The replay of the log begins one entry too early: with the last entry of the checkpoint.
    ReplayFromCheckpoint,
    /// A node acts on a new term or vote that is not synced yet.
    VoteNotSynced,
    /// A node forgets its vote when the leader changes, although the term stays the same.
    VoteClearedOnLeaderChange,
    /// A leader commits an entry of an earlier term by counting replicas, which Raft forbids.
    OldTermCommitted,
    /// A candidate wins with m − n + 1 votes, where n of m replicas must hold a write. That may be less than
    /// a majority.
    ElectionWithoutMajority,
    /// A read is confirmed by one replica too few.
    ReadConfirmedByTooFew,
    /// A read is confirmed by a heartbeat round that was already under way when the read arrived.
    ReadJoinsRunningRound,
    /// A follower answers a linearizable read without asking its leader.
    FollowerReadsWithoutAsking,
    /// A follower answers a linearizable read by a question that it had sent before the read arrived.
    FollowerReusesAnswer,
    /// A leader takes any question as its confirmation, although it and the asker are no read quorum.
    AnyAskerConfirms,
    /// A follower accepts the answer to a question that it had sent before its restart.
    AnswerOfEarlierProcess,
    /// A node waits no longer for far nodes than for near ones.
    DistanceIgnored,
    /// A link to the leader that is only long is expected to be fast under another leader.
    DistanceTakenForQueue,
    /// A leader answers reads too early: the no-op of its term is not committed yet.
    ReadBeforeNoop,
    /// A replica with a damaged log tells the others where its log ends, although it may have lost later
    /// entries.
    CorruptCountedAsAbsent,
    /// Damage in the middle of the log is treated like an incomplete last write, and truncated.
    DamageCutAsTorn,
    /// A replica counts towards quorums although it is not a voting member.
    LearnerCounted,
    /// A replica whose disk was wiped may vote at once, without being admitted again.
    WipedNodeVotes,
    /// A leader counts an acknowledgement although it belongs to another term.
    AckWithoutTerm,
    /// Log entries found after a restart count as durable, although they were not synced again.
    TailNotWrittenAgain,
    /// A follower applies entries too early: they are not committed yet.
    FollowerAppliesAboveCommit,
    /// A follower acknowledges all of its durable entries, although some may differ from the leader's.
    OldTailAcknowledged,
    /// After a truncation of the log, the sync of a removed entry makes the new entry with the same index
    /// count as durable.
    StaleSyncCounted,
    /// A node with a damaged log compares a candidate's log only with the undamaged rest of its own. It
    /// should compare it with what its own log held before the damage.
    DamagedLogForgotten,
    /// Installing a checkpoint removes all later entries of the log, although they must stay if the log
    /// matches the checkpoint.
    MatchingLogRestarted,
    /// A leader commits entries that its own disk does not have yet. After a restart, it may lead again
    /// without an election, and then lacks these entries.
    CommitWithoutOwnDisk,
    /// A node whose log is missing begins an empty one, although the missing log may have held entries that
    /// no other node has.
    MissingLogBegunAnew,
    /// A new log segment is used before the file `newest` names it. If the segment is lost later, the next
    /// start of the node does not notice that.
    NewestNotNoted,
    /// The file `newest` still names a log segment while that segment is removed. After a crash, the node
    /// then believes that it has lost the segment.
    NewestNotLowered,
    /// A small batch carries the rest of an earlier one behind it, in place of zeros.
    OldBytesInZeros,
    /// The file of an old log segment is used again with the same stamp.
    GenerationKept,
    /// A leader reads entries from its log's files for a follower, and sends them although they may have been
    /// truncated during the read.
    UncommittedLogSent,
    /// A follower confirms a heartbeat of an earlier term as if the current leader had sent it.
    RoundOfAnotherTerm,
    /// A leader transfers its leadership although too few replicas could elect another leader.
    HandOverWithoutVoters,
    /// A follower starts an election although its leader has only asked whether the follower could win one.
    StandsUnasked,
    /// A replica starts every election after the usual time, although it should wait longer after each failed
    /// one. It also gives the other replicas no extra time to vote when its own disk is slow.
    ElectionsWithoutPatience,
    /// Committed entries do not count towards the limit for pending entries, although the leader's own disk
    /// may not have them yet.
    OwnDiskWithoutBound,
    /// A leader that has stepped down because too few replicas answered it never resumes its leadership, even
    /// when enough of them answer again.
    SilenceIsForGood,
    /// A follower believes that its leader has failed, although a large message from the leader is still
    /// arriving.
    PartsUnheard,
    /// A leader admits a new member although it is transferring its leadership.
    AdmitsWhileHandingOver,
    /// A leader that commits late does not give way.
    LateLeaderStays,
    /// Followers keep a leader whose messages take seconds to arrive.
    CongestedLeaderObeyed,
    /// The idle links of a follower count as faster than those of a late leader, without a test.
    IdleLinksTrusted,
    /// A leader gives way although it does no worse than the one that it has replaced.
    NoHysteresis,
    /// A leader admits a new member although the leader's disk may have no room for the list of members.
    AdmitsWithFullDisk,
    /// A node begins a checkpoint although it has already installed a newer one.
    CheckpointBelowNewest,
    /// A node of a new cluster continues to wait for the other nodes, although one of them has reported that
    /// the cluster has formed.
    FormedPeerIgnored,
    /// A leader accepts a write although an earlier, unapplied entry may end the write's session: that entry
    /// opens a session beyond the limit, which ends an older one. So the client may be told that its write is
    /// stored, although the write never takes effect.
    OpenedSessionForgotten,
    /// A leader refuses a write because an earlier entry ends the write's session, although that entry has
    /// been truncated.
    EndOfSessionsKept,
    /// A node answers a read although its client has left too many earlier answers unread.
    ReadsWithoutBound,
    /// A read with session consistency ignores the log position that its client has already seen, so it may
    /// return older data.
    TokenIgnored,
    /// A repeated write of a session is executed a second time, instead of returning the first result.
    DoneAgain,
    /// A candidate needs no votes of the old members, although the change of the members is not committed
    /// yet.
    OldMembersNotAsked,
    /// A candidate needs no votes of the new members, although the change of the members may already be
    /// committed.
    NewMembersNotAsked,
    /// An election needs only as many votes as the new quorum requires, although the change of the quorum is
    /// not committed yet.
    NewElectionQuorumTooEarly,
    /// A read is confirmed by the new members alone, although the change of the members is not committed yet.
    ReadConfirmedByNewMembersOnly,
    /// A change of the members is committed, although too few of the old members have it.
    ChangeCommittedByNewMembersOnly,
    /// A leader begins a second change of the members before the first one is committed. So elections and
    /// commits stop requiring a quorum of the original members too early.
    SecondChangeTooEarly,
    /// A node takes a hello that is meant for another node, and ends the good connection of its sender for it.
    HelloForAnyNode,
    /// A former data directory of a node is admitted again, and votes in the place of the present one although
    /// it does not know that this admission is committed.
    FormerDiskVotes,
    /// A data directory counts among the old members although its own admission was never committed, because
    /// the admission of another directory of its node follows.
    PassingDiskCounted,
    /// A replica applies an entry with the time of its own wall clock, instead of the time in the entry.
    AppliedWithOwnClock,
    /// A linearizable read shows a key whose deadline has passed.
    DueKeyShown,
    /// A read of one key says that a due key is absent, but does not have it removed. So a leader with a slower
    /// clock shows it again.
    DueKeyOnlyHidden,
    /// A checkpoint lacks the deadlines, so the keys of a node that loads it never expire.
    ExpiriesNotInCheckpoint,
    /// Writes do not remove due keys, and the leader's entry spares a key that has just got a new revision. So a
    /// counter that is written all the time never expires.
    BusyKeyNeverExpires,
    /// A session does not keep the result of an increment, so a repeated increment counts twice.
    IncrementNotRemembered,
    /// A node believes a jump of its wall clock until a majority contradicts it.
    JumpBelieved,
    /// A node keeps its time although the clocks of a majority differ from it.
    MajorityOfClocksIgnored,
    /// A node takes an answer about a clock as if it had been given on arrival.
    DelayTakenForSkew,
    /// A node keeps a silent connection until TCP repeats its packets, or gives up.
    SilentLinkKept,
    /// A node makes one attempt at a time to connect, and so waits until TCP repeats it.
    SilentAddressAwaited,
    /// A follower takes its leader for gone although only their connections have ended.
    ClosedTakenForGone,
    /// A follower waits for its election timeout although the leader's process has ended.
    GoneLeaderAwaited,
    /// A follower that takes its leader for gone votes at once, although the leader's lease may still run.
    LeaseEndsWithConnections,
    /// A follower still takes its leader for gone after it has connected to it again.
    ReconnectionIgnored,
    /// A leader releases slots although it does not hold back their writes.
    ReleaseWithoutHold,
    /// The slot of a write is checked when the write arrives, and not when it is applied.
    WriteCheckedOnlyOnArrival,
    /// The slot of a read is checked when the read arrives, and not when it is answered.
    ReadCheckedOnlyOnArrival,
    /// A session forgets that a write was sent on to another shard, so a late copy may still be executed.
    MovedNotRemembered,
    /// A leader sends a write on to another shard before it has looked for the result in the session.
    OwnershipBeforeSession,
    /// A shard that takes slots does not raise its revisions above those of their source.
    OffsetNotRaised,
    /// The target of a move stores a page although it is not the next one.
    PageLoadedOutOfOrder,
    /// The target begins a move although it knows a later move of the slots.
    OldMoveExpected,
    /// The source of a move still has the keys of the slots when they come back.
    MoveBeforeSweep,
    /// A shard owns the slots that a map gives it, without having taken them.
    MapGrantsSlots,
    /// A leader removes due keys of slots whose writes it holds back.
    ExpiryDuringHold,
    /// A scan shows keys of slots that it has not asked for.
    HiddenKeysShown,
    /// A mover lets the target give up a move before it asks the source. The simulation plants this bug and the
    /// next two around the client's code.
    #[cfg(test)]
    TargetAbortsFirst,
    /// A client sends a session read to any replica, although it may have missed a move.
    #[cfg(test)]
    NoProbe,
    /// A watch follows slots to the present position of their target, instead of that before their first change.
    #[cfg(test)]
    WatchResumesAtNow,
    /// A region removes a tombstone once all others have it, although it lacks earlier pages of theirs.
    TombstoneGoesOnceAllHaveIt,
    /// A region merges the versions of a page although it has merged a later page.
    LatePageMerged,
    /// A region takes a value from another that had not applied the deletes which this one has forgotten.
    StaleValueMerged,
    /// A region takes a client's value although it may be older than a tombstone that was removed.
    NoFloor,
    /// A write is stamped with its leader's clock, although its region has seen a later stamp.
    StampFromWallClock,
    /// Of two versions with the same time, a region keeps the one that it had first.
    NoWriterInOrder,
    /// A new region answers leaderless clients and takes writes before it has copied from the others.
    EmptyMemberCounts,
    /// An exchange has its position stored before the page. The simulation plants this bug and the next around the
    /// client's code.
    #[cfg(test)]
    PositionBeforePage,
    /// A read with two rounds answers before W members hold what it has found.
    #[cfg(test)]
    NoWriteBack,
}

#[cfg(not(test))]
pub(crate) const fn is_on(_: Mutant) -> bool {
    false
}

#[cfg(test)]
pub(crate) use switched::{finds, is_on, shows, with};

#[cfg(test)]
mod switched {
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::Mutant;

    thread_local! {
        static ON: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    pub(crate) fn is_on(mutant: Mutant) -> bool {
        ON.get() == Some(mutant)
    }

    /// Runs `test` in this thread while the mutant is on.
    pub(crate) fn with<T>(mutant: Mutant, test: impl FnOnce() -> T) -> T {
        struct Off;
        impl Drop for Off {
            fn drop(&mut self) {
                ON.set(None);
            }
        }
        let _off = Off;
        ON.set(Some(mutant));
        test()
    }

    /// Checks that `test` passes, and that it fails while the known bug `mutant` is switched on.
    pub(crate) fn shows(mutant: Mutant, test: impl Fn()) {
        test();
        finds(mutant, test);
    }

    /// Like [`shows`], if another test checks that `test` passes.
    pub(crate) fn finds(mutant: Mutant, test: impl FnOnce()) {
        let run = catch_unwind(AssertUnwindSafe(|| with(mutant, test)));
        assert!(run.is_err(), "the test does not detect {mutant:?}");
    }
}
