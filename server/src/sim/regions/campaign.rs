//! Runs the regions with many seeds, and with known bugs.
//!
//! ```text
//! QUORATE_SEED=7 cargo test -p quorate-server --lib sim::regions::campaign::many -- --ignored --nocapture
//! QUORATE_EXHAUSTIVE=1 cargo test --profile exhaustive -p quorate-server --lib sim::regions -- --include-ignored --nocapture
//! ```
//!
//! The first command prints the lines of one run. The second is a whole campaign, and prints the first seed that finds
//! each known bug. The variables are those of the simulation of one cluster.

use crate::mutant::Mutant;
use crate::sim::world::campaign::Campaign;

const CAMPAIGN: Campaign = Campaign {
    name: "regions",
    run: super::run,
    sample: 8,
    seconds: 3,
    common_events: COMMON_EVENTS,
    events: EVENTS,
    mutants: &MUTANTS,
};

const COMMON_EVENTS: &[&str] = &[
    "plain writes",
    "expiries",
    "conflicts",
    "removed tombstones",
    "replaced regions",
    "cuts",
    "dead exchanges",
    "pages that come early",
    "pages that come late",
    "reads with two rounds",
    "writes with two rounds",
    "writes with one round",
];

const EVENTS: &[&str] = &[
    "keys from before the regions",
    "lost disks",
    "long absences",
    "sweeps",
    "purges",
    "renewals",
    "pages of release 0.1.2",
    "earlier copies that are found",
    "regions that are removed by force while they run",
    "regions that hand over their writes",
    "dropped commands",
    "values below the floor",
    "writes at the same time",
    "stamps ahead of their clock",
    "stamps that are too far ahead",
    "jumps of a clock",
    "reads with one round",
    "superseded writes",
    "refused leaderless writes",
    "unknown outcomes",
    "full disks during an exchange",
    "stalled disks during an exchange",
    "refusals for lack of memory during an exchange",
    "leadership transfers during an exchange",
    "changes of members during an exchange",
    "changes of n",
    "members that are removed and added again",
    "merges at n = 1 of 3",
    "merges at n = 3 of 3",
    "kills",
    "power cuts",
    "power cuts of a whole cluster",
    "pauses",
    "isolations",
    "stale followers",
    "starts of a region's node",
    "checkpoints in a region",
    "installs in a region",
    "requests that a cut stops",
    "requests that others overtake",
    "late copies of requests",
    "lost requests",
    "lost answers",
    "late answers",
];

const MUTANTS: [(Mutant, u64); 8] = [
    (Mutant::TombstoneGoesOnceAllHaveIt, 0),
    (Mutant::LatePageMerged, 6),
    (Mutant::NoFloor, 111),
    (Mutant::StampFromWallClock, 1),
    (Mutant::PositionBeforePage, 0),
    (Mutant::NoWriterInOrder, 11),
    (Mutant::NoWriteBack, 425),
    (Mutant::EmptyMemberCounts, 53),
];

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_regions_become_equal_whatever_goes_wrong() {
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
