//! Runs the shards with many seeds, and with known bugs.

use super::World;
use crate::sim::clusters::{self, faults::LATE_COPIES};
use crate::sim::world::campaign::Campaign;
use crate::support::mutant::Mutant;

const CAMPAIGN: Campaign = Campaign {
    test: "sim::shards::campaign::many",
    run: super::run,
    sample: 12,
    seconds: 4,
    common_events: COMMON_EVENTS,
    events: || [&World::all_events(), clusters::COUNTED, EVENTS].concat(),
    mutants: &MUTANTS,
};

const COMMON_EVENTS: &[&str] = &[
    "moves",
    "moves back",
    "aborted moves",
    "dropped movers",
    "faults of a leader during a move",
    LATE_COPIES,
    "writes that are sent on",
    "reads that are sent on",
    "linearizable reads at followers",
    "merged pages",
    "departures that watches follow",
];

const EVENTS: &[&str] = &[
    "moves to a third shard",
    "tickets that clients send",
    "moves that are open after the faults",
    "revisions that leap",
    "movers that succeed",
    "movers that fail",
    "movers whose target is full",
    "stalls of a mover",
    "faults of a leader during its hold",
    "releases at n = 1 of 3",
    "releases at n = 3 of 3",
    "failed conditions",
    "increments",
    "other writes",
    "refused writes",
    "unknown outcomes",
    "writes that are repeated after a lost try",
    "writes that are answered before their commit",
    "receipts of progress",
    "expiries in slots that have moved",
    "linearizable reads",
    "linearizable reads of moving slots at followers",
    "linearizable reads that followers send on",
    "session reads",
    "local reads",
    "reads at a former owner",
    "tokens of other clients",
    "merged pages in reverse",
    "changes that watches report",
    "watches that see the division",
    "watches that continue after a position",
];

const MUTANTS: [Mutant; 17] = [
    Mutant::ReleaseWithoutHold,
    Mutant::WriteCheckedOnlyOnArrival,
    Mutant::ReadCheckedOnlyOnArrival,
    Mutant::FollowerReadsWithoutAsking,
    Mutant::FollowerReusesAnswer,
    Mutant::MovedNotRemembered,
    Mutant::OwnershipBeforeSession,
    Mutant::OffsetNotRaised,
    Mutant::PageLoadedOutOfOrder,
    Mutant::OldMoveExpected,
    Mutant::TargetAbortsFirst,
    Mutant::MoveBeforeSweep,
    Mutant::MapGrantsSlots,
    Mutant::ExpiryDuringHold,
    Mutant::NoProbe,
    Mutant::HiddenKeysShown,
    Mutant::WatchResumesAtNow,
];

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_sharded_clusters_lose_nothing_whatever_goes_wrong() {
    CAMPAIGN.run_many();
}

#[test]
#[ignore = "slow: simulates a seed twice"]
fn the_same_seed_is_the_same_run() {
    CAMPAIGN.run_twice();
}

#[test]
#[ignore = "night: searches for known bugs"]
fn known_bugs_are_found() {
    CAMPAIGN.find_known_bugs();
}
