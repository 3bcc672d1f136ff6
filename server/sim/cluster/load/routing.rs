//! Clients find a working cluster through any [entrance](crate::sim::world::entrance), and stay with it.
//!
//! Each seed draws an entrance, a distance, a rate of calls, and one incident.

use std::rc::Rc;

use quorate_client::ErrorKind;
use quorate_protocol::Quorums;

use super::application::{Application, Profile, TIMEOUT};
use super::ordinary::take_lock;
use crate::sim::cluster::{Cluster, cluster, healing};
use crate::sim::world::campaign::{Campaign, expect, miss};
use crate::sim::world::entrance::{self, Balancer, Choice, Entrance, Firewall};
use crate::sim::world::network::{Host, network};
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{self, MILLISECOND, Moment, SECOND, below, count, note, now, one_of};
use crate::sim::world::tasks::sleep;

/// Calls succeed again this long after the leader was cut off.
const RECOVERY_MAX: Moment = 5 * SECOND;

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::routing::many",
    run: |_| Case::draw().run(),
    sample: 16,
    seconds: 0,
    common_events: &["Writes", "Reads", "HandOvers"],
    events: || [&Incident::COUNTED[..], &entrance::COUNTED].concat(),
    mutants: &[],
};

#[derive(Clone, Copy, Debug)]
enum Incident {
    Transfer,
    RollingRestart,
    /// The leader is cut off from the other nodes, but not from its clients.
    Partition,
    /// Only one follower is left.
    Outage,
}

impl Incident {
    const ALL: [Self; 4] = [Self::Transfer, Self::RollingRestart, Self::Partition, Self::Outage];
    const COUNTED: [&str; 4] = ["leadership transfers", "rolling restarts", "partitions", "outages"];
}

#[derive(Clone, Copy, Debug)]
struct Case {
    entrance: Entrance,
    replicas: u8,
    round_trip: Moment,
    clients: usize,
    calls_per_second: u64,
    incident: Incident,
}

impl Case {
    fn draw() -> Self {
        let entrance = Entrance::draw();
        // A client that draws nodes at random needs time for about 30 connections to be sure of meeting the leader.
        let is_random = entrance.balancer.is_some_and(|balancer| balancer.choice == Choice::Random);
        let (replicas, round_trip_ms) = match is_random {
            true => (3, one_of(&[0, 2, 5, 10])),
            false => one_of(&[(3, 0), (3, 5), (3, 20), (3, 50), (5, 2), (5, 20)]),
        };
        Self {
            entrance,
            replicas,
            round_trip: round_trip_ms * MILLISECOND,
            clients: 1,
            calls_per_second: one_of(&[2, 10, 30, 100]),
            incident: one_of(&Incident::ALL),
        }
    }

    fn run(self) {
        note(|| format!("PLAN: {self:?}"));
        count(Incident::COUNTED[self.incident as usize]);
        let mut plan = super::healthy_plan(Quorums::new(self.replicas, self.replicas / 2 + 1).unwrap());
        plan.network.entrance = self.entrance;
        plan.fault_length = SECOND;
        super::run(plan, async move {
            let machine = ClientMachine::new(1, 0);
            network(|network| network.interfaces[machine.host].distance = self.round_trip / 2);
            let profile = Profile { clients: self.clients, reads_in_100: 20, ..Profile::writes(20) };
            let application = Application::start(machine, profile).await;
            let load = application.offer(self.calls_per_second);
            sleep(below(SECOND)).await;
            let recovered = match self.incident {
                Incident::Transfer => keep_lock(machine, transfer()).await,
                Incident::RollingRestart => keep_lock(machine, restart_each_node()).await,
                Incident::Partition => partition().await,
                Incident::Outage => self.outage(&application).await,
            };
            sleep(SECOND).await;
            drop(load);
            application.drain().await;
            let failures = application.failures();
            if let Some(late) = failures.iter().find(|failure| failure.ended > recovered) {
                miss(format_args!("{self:?}: the call of {} µs gets {:?}", late.began, late.error));
            }
        });
    }

    /// Checks that writes are refused and that clients dial at a bounded rate. Returns when calls must succeed again.
    async fn outage(self, application: &Rc<Application>) -> Moment {
        let survivor = (leader() + 1) % usize::from(self.replicas);
        cluster(|cluster| {
            cluster.hosts(1).filter(|host| *host != survivor).for_each(|host| cluster.kill(host, None));
        });
        // Until the client notices the end of its connection, a write's outcome really is unknown.
        let noticed = now() + self.round_trip + 10 * MILLISECOND;
        sleep(SECOND).await;
        let (dials_before, length) = (network(|network| network.dials), 2 * TIMEOUT);
        sleep(length).await;
        let dials_per_second = (network(|network| network.dials) - dials_before) / (length / SECOND) as usize;
        note(|| format!("{dials_per_second} dials a second"));
        // A client needs up to one dial for each node to find the survivor, and one for each advertised address.
        let dials_max = 20 * usize::from(self.replicas) * self.clients;
        expect(dials_per_second <= dials_max, format_args!("{self:?}: {dials_per_second} dials a second"));
        for failure in application.failures().iter().filter(|failure| failure.began > noticed) {
            assert_eq!(failure.error.kind(), ErrorKind::Retryable, "{self:?}: {:?}", failure.error);
        }
        cluster(Cluster::start_all);
        sleep(RECOVERY_MAX).await;
        now()
    }
}

fn leader() -> Host {
    cluster(|cluster| cluster.leader()).expect("a healthy cluster has a leader")
}

/// Checks that a lock outlasts a routine operation. Returns 0, as no call may fail at any time.
async fn keep_lock(machine: ClientMachine, operation: impl Future<Output = ()>) -> Moment {
    let guard = take_lock(machine, TIMEOUT).await;
    operation.await;
    sleep(2 * TIMEOUT).await;
    expect(guard.is_held(), "the lock is lost");
    0
}

async fn transfer() {
    let leader = leader();
    cluster(|cluster| cluster.transfer_leadership(leader, None));
}

async fn restart_each_node() {
    for host in cluster(|cluster| cluster.hosts(1)) {
        let lives = cluster(|cluster| cluster.machines[host].lives);
        cluster(|cluster| cluster.stop(host));
        let is_back = |cluster: &Cluster| cluster.machines[host].lives > lives && cluster.is_whole();
        healing::wait("a node does not come back", is_back).await;
        sleep(SECOND).await;
    }
}

/// Returns when calls must succeed again.
async fn partition() -> Moment {
    let leader = leader();
    let links = cluster(|cluster| cluster.links_across(&[leader]));
    network(|network| network.cut(&links));
    sleep(RECOVERY_MAX).await;
    now()
}

/// A client that reaches the nodes only through a round-robin balancer, at 20 ms.
fn balanced(firewall: Firewall, incident: Incident) -> Case {
    seed::begin(0, false);
    let balancer = Balancer { choice: Choice::RoundRobin, checks_health: true, firewall };
    let entrance = Entrance { balancer: Some(balancer), silent_addresses: 0 };
    Case { entrance, replicas: 3, round_trip: 20 * MILLISECOND, clients: 1, calls_per_second: 10, incident }
}

#[test]
fn a_client_behind_a_balancer_leaves_a_leader_that_is_cut_off() {
    balanced(Firewall::Refuses, Incident::Partition).run();
}

#[test]
fn a_busy_client_behind_a_balancer_follows_a_transfer() {
    Case { calls_per_second: 100, ..balanced(Firewall::Refuses, Incident::Transfer) }.run();
}

#[test]
fn a_client_behind_a_balancer_does_not_wait_for_addresses_that_drop_packets() {
    balanced(Firewall::Drops, Incident::RollingRestart).run();
}

#[test]
fn the_writes_of_a_distant_client_end_as_retryable_in_an_outage() {
    let case = balanced(Firewall::Passes, Incident::Outage);
    Case { entrance: Entrance::default(), round_trip: 80 * MILLISECOND, calls_per_second: 30, ..case }.run();
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn many_clients_find_the_leader_through_any_entrance() {
    CAMPAIGN.run_many();
}
