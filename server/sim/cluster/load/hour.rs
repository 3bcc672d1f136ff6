//! An hour of single small writes, with default settings and segments of the real size.
//!
//! Each write fills a block of the log. So a node writes more than the manual plans for its files, and the check in
//! [`space`](crate::sim::cluster::space) fails unless checkpoints free the log in time.

use quorate_protocol::Quorums;

use super::application::{Application, Profile};
use crate::sim::world::campaign::Campaign;
use crate::sim::world::plan::Plan;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::Moment;
use crate::sim::world::tasks::sleep;
use crate::storage::log::SEGMENT_BYTES;

const WRITES_PER_SECOND: u64 = 50;

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::hour",
    run,
    sample: 1,
    seconds: 3600,
    common_events: &["Checkpoints", "LogDrops", "FreeSpace events"],
    events: Vec::new,
    mutants: &[],
};

fn run(length: Moment) {
    let plan = Plan { segment_bytes: SEGMENT_BYTES, ..Plan::new(vec![Quorums::new(3, 2).unwrap()]) };
    super::run(plan, async move {
        let application = Application::start(ClientMachine::new(1, 0), Profile::writes(100)).await;
        let _load = application.offer(WRITES_PER_SECOND);
        sleep(length).await;
        application.check_served_since(0, "a light load fails");
    });
}

#[test]
#[ignore = "night: simulates an hour"]
fn the_files_stay_within_the_formula_during_an_hour_of_lone_writes() {
    CAMPAIGN.run_sample();
}
