//! Nodes whose round trips take up to 1 s elect a leader and keep it, with default settings (R47).
//!
//! So many nodes are far away that the near ones are only just enough for a leader. Then the leader is lost, and each
//! election needs a long link. The routes become long when the connections are open, in some runs just before the loss.

use quorate_protocol::{Quorums, Term};

use super::application::{Application, Profile};
use crate::sim::cluster::{cluster, healing};
use crate::sim::world::campaign::{Campaign, expect};
use crate::sim::world::network::{Host, network};
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, count, note, now, one_in, one_of};
use crate::sim::world::tasks::sleep;
use crate::support::mutant::Mutant;

/// After this time, the survivors have a leader that stays. That allows for a split vote.
const SETTLING_MAX: Moment = 15 * SECOND;

const KILLS: &str = "killed leaders";
const CUTS: &str = "leaders that are cut off";
const TRANSFERS: &str = "transfers over long links";

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::distance::many",
    run,
    sample: 8,
    seconds: 60,
    common_events: &[],
    events: || vec![KILLS, CUTS, TRANSFERS],
    mutants: &[Mutant::DistanceIgnored, Mutant::DistanceTakenForQueue],
};

fn run(length: Moment) {
    let (n, m) = one_of(&[(2, 3), (2, 3), (3, 5), (3, 4)]);
    let round_trip = one_of(&[320, 800, 1000, 250 + below(750)]) * MILLISECOND;
    note(|| format!("PLAN: {n} of {m}, round trips of {round_trip} µs"));
    super::run(super::healthy_plan(Quorums::new(m as u8, n as u8).unwrap()), async move {
        let profile = Profile { timeout: 10 * SECOND, ..Profile::writes(100) };
        let application = Application::start(ClientMachine::new(1, 0), profile).await;
        let mut load = application.offer(5);
        let (leader, _) = leadership().expect("the cluster has formed");
        for far in (n..m).map(|further| (leader + further) % m) {
            network(|network| network.interfaces[far].distance = round_trip / 2);
        }
        let notice = one_of(&[0, 5 * SECOND]);
        sleep(notice + below(SECOND)).await;
        lose(leader);

        sleep(SETTLING_MAX).await;
        let elected = leadership().filter(|(host, _)| *host != leader).expect("the survivors have no leader");
        let since = now();
        sleep(length).await;
        expect(leadership() == Some(elected), "the leader does not stay");
        application.check_served_since(since, "writes fail under a distant leader");

        // The election may have ended before the longer route was measured. It then counts only after a pause (R47).
        if notice == 0 {
            drop(load);
            sleep(5 * SECOND).await;
            load = application.offer(5);
            sleep(SECOND).await;
        }
        let successor = (0..m).rfind(|host| ![leader, elected.0].contains(host)).unwrap();
        count(TRANSFERS);
        cluster(|cluster| cluster.transfer_leadership(elected.0, Some(cluster.machines[successor].id)));
        healing::wait("the transfer fails", |cluster| cluster.leader() == Some(successor)).await;
        network(|network| network.interfaces.iter_mut().for_each(|interface| interface.distance = 0));
        drop(load);
    });
}

fn leadership() -> Option<(Host, Term)> {
    cluster(|cluster| {
        let host = cluster.leader()?;
        Some((host, cluster.machines[host].replica()?.term()))
    })
}

fn lose(leader: Host) {
    if one_in(2) {
        count(KILLS);
        cluster(|cluster| cluster.kill(leader, None));
    } else {
        count(CUTS);
        let links = cluster(|cluster| cluster.links_across(&[leader]));
        network(|network| network.cut(&links));
    }
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_distant_clusters_elect_a_leader_that_stays() {
    CAMPAIGN.run_many();
}

#[test]
#[ignore = "night: searches for known bugs"]
fn known_bugs_are_found() {
    CAMPAIGN.find_known_bugs();
}
