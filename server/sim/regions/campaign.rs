//! Runs the regions with many seeds, and with known bugs.

use super::World;
use crate::sim::clusters::{self, faults::LATE_COPIES};
use crate::sim::world::campaign::Campaign;
use crate::support::mutant::Mutant;

const CAMPAIGN: Campaign = Campaign {
    test: "sim::regions::campaign::many",
    run: super::run,
    sample: 8,
    seconds: 3,
    common_events: COMMON_EVENTS,
    events: || [&World::all_events(), clusters::COUNTED, EVENTS].concat(),
    mutants: &MUTANTS,
};

const COMMON_EVENTS: &[&str] = &[
    "plain writes",
    "expiries",
    "conflicts",
    "removed tombstones",
    "replaced regions",
    "cuts between sites",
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
    "earlier copies that are found",
    "regions that are removed by force while they run",
    "regions that hand over their writes",
    "dropped commands",
    "values below the floor",
    "writes at the same time",
    "stamps ahead of their clock",
    "stamps that are too far ahead",
    "reads with one round",
    "superseded writes",
    "refused leaderless writes",
    "unknown outcomes",
    "merges at n = 1 of 3",
    "merges at n = 3 of 3",
    "parcels that others overtake",
    LATE_COPIES,
];

const MUTANTS: [Mutant; 8] = [
    Mutant::TombstoneGoesOnceAllHaveIt,
    Mutant::LatePageMerged,
    Mutant::NoFloor,
    Mutant::StampFromWallClock,
    Mutant::PositionBeforePage,
    Mutant::NoWriterInOrder,
    Mutant::NoWriteBack,
    Mutant::EmptyMemberCounts,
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
#[ignore = "night: searches for known bugs"]
fn known_bugs_are_found() {
    CAMPAIGN.find_known_bugs();
}
