//! The runs in which all faults meet: they come and go, and then the cluster is [healed](super::healing).

use super::mutants::MUTANTS;
use super::{Cluster, applications, cluster, counts, growth, healing, locks, plan, watchers};
use crate::sim::world::campaign::Campaign;
use crate::sim::world::entrance::{self, Entrance};
use crate::sim::world::machine::DISK_TIMEOUTS;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{MILLISECOND, Moment, among, one_in};
use crate::sim::world::tasks::sleep;

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::campaign::many",
    run,
    sample: 12,
    seconds: 8,
    common_events: &[
        "Writes",
        "Reads",
        "ReadsAtFollowers",
        "Repeats",
        "WatchedChanges",
        "LocksTaken",
        "Checkpoints",
    ],
    events: || [&Cluster::all_events(), counts::ALL, &entrance::COUNTED, &[DISK_TIMEOUTS]].concat(),
    mutants: MUTANTS,
};

fn run(faulty: Moment) {
    let (mut plan, workload, faults) = plan::draw();
    if one_in(4) {
        plan.network.entrance = Entrance::draw();
    }
    super::run(plan, workload, async move {
        cluster(|cluster| {
            cluster.start_all();
            if !cluster.plan.settings.admits_replaced {
                cluster.operator_looks();
            }
        });
        let machine = || ClientMachine::new(1, 0);
        (0..workload.clients.clients).for_each(|_| machine().spawn(applications::run()).detach());
        (0..workload.watchers).for_each(|_| machine().spawn(watchers::run()).detach());
        (0..workload.lockers).for_each(|_| machine().spawn(locks::run()).detach());
        growth::grow().await;
        // Most clusters form in peace, as they would otherwise get little done.
        if !one_in(5) {
            healing::wait("a new cluster takes no write", |cluster| cluster.service.first_write.is_some())
                .await;
        }
        cluster(|cluster| {
            cluster.begin_faults(faults);
            let slow = among(3 * cluster.machines.len());
            if let Some(machine) = cluster.machines.get_mut(slow) {
                machine.drive.plan.delay += 30 * MILLISECOND;
            }
            cluster.start_clocks();
            cluster.begin_changes();
            cluster.endanger_first_founder();
        });
        sleep(faulty).await;
        healing::heal().await;
    });
}

#[test]
fn many_clusters_keep_the_rules_whatever_goes_wrong() {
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
