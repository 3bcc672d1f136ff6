//! Runs the shards with many seeds, and with known bugs.
//!
//! ```text
//! QUORATE_SEED=7 cargo test -p quorate-server --lib sim::shards::campaign::many -- --ignored --nocapture
//! QUORATE_EXHAUSTIVE=1 cargo test --profile exhaustive -p quorate-server --lib sim::shards -- --include-ignored --nocapture
//! ```
//!
//! The first command prints the lines of one run. The second is a whole campaign, and prints the first seed that finds
//! each known bug. The variables are those of the simulation of one cluster.

use crate::mutant::Mutant;
use crate::sim::world::campaign::Campaign;

const CAMPAIGN: Campaign = Campaign {
    name: "shards",
    run: super::run,
    sample: 8,
    seconds: 4,
    common_events: COMMON_EVENTS,
    events: EVENTS,
    mutants: &MUTANTS,
};

const COMMON_EVENTS: &[&str] = &[
    "moves",
    "moves back",
    "aborted moves",
    "dropped movers",
    "faults of a leader during a move",
    "late copies of requests",
    "writes that are sent on",
    "reads that are sent on",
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
    "full disks during a move",
    "stalled disks during a move",
    "refusals for lack of memory during a move",
    "leadership transfers during a move",
    "changes of members during a move",
    "changes of n",
    "members that are removed and added again",
    "releases at n = 1 of 3",
    "releases at n = 3 of 3",
    "kills",
    "power cuts",
    "power cuts of a whole cluster",
    "pauses",
    "isolations",
    "stale followers",
    "starts during a move",
    "checkpoints during a move",
    "installs during a move",
    "lost requests",
    "lost answers",
    "late answers",
    "failed conditions",
    "increments",
    "other writes",
    "refused writes",
    "unknown outcomes",
    "writes that get their result after a lost try",
    "writes that are answered before their commit",
    "receipts of progress",
    "expiries in slots that have moved",
    "linearizable reads",
    "session reads",
    "local reads",
    "reads at a former owner",
    "tokens of other clients",
    "merged pages in reverse",
    "refusals of a released client",
    "changes that watches report",
    "watches that see the division",
    "watches that continue after a position",
];

const MUTANTS: [(Mutant, u64); 15] = [
    (Mutant::ReleaseWithoutHold, 2),
    (Mutant::WriteCheckedOnlyOnArrival, 0),
    (Mutant::ReadCheckedOnlyOnArrival, 34),
    (Mutant::MovedNotRemembered, 0),
    (Mutant::OwnershipBeforeSession, 2),
    (Mutant::OffsetNotRaised, 0),
    (Mutant::PageLoadedOutOfOrder, 0),
    (Mutant::OldMoveExpected, 21),
    (Mutant::TargetAbortsFirst, 38),
    (Mutant::MoveBeforeSweep, 0),
    (Mutant::MapGrantsSlots, 6),
    (Mutant::ExpiryDuringHold, 124),
    (Mutant::NoProbe, 3),
    (Mutant::HiddenKeysShown, 0),
    (Mutant::WatchResumesAtNow, 1),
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
#[ignore = "slow: searches for known bugs"]
fn known_bugs_are_found() {
    CAMPAIGN.find_known_bugs();
}
