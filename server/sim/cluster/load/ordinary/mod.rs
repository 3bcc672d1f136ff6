//! Ordinary days, on which a load that fits must not fail.
//!
//! Each seed draws a `day`: a bottleneck, some lasting conditions, and some kinds of incidents. No call of the
//! application or of a bulk writer may fail, a lock must be kept, and a watch must have no gap.

mod day;

use std::rc::Rc;
use std::time::Duration;

use quorate_client::LockGuard;

use super::application::{Application, Profile, connect};
use super::bottleneck::Bottleneck;
use crate::sim::cluster::{Cluster, cluster, locks, watchers};
use crate::sim::world;
use crate::sim::world::campaign::{Campaign, expect};
use crate::sim::world::faults::some_kept;
use crate::sim::world::network::network;
use crate::sim::world::peers::LONG_THIN_CHECKPOINTS;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{
    self, MILLISECOND, Moment, SECOND, among, below, count, note, now, one_in, one_of,
};
use crate::sim::world::tasks::{sleep, spawn};
use day::{BULK_WRITER, CONDITIONS, Day, FLOOD, Incident, LOCK, PACKET_LOSS, SHARED_DISKS, WATCH};

/// The values of a bulk writer and of a flood are so large that this many use the whole capacity.
const LARGE_WRITES_PER_SECOND: u64 = 10;

/// The other programs on a disk leave what the manual plans for a node with little data.
const PLANNED_DISK_BYTES: u64 = 514 << 20;

const CAMPAIGN: Campaign = Campaign {
    test: "sim::cluster::load::ordinary::no_call",
    run,
    sample: 16,
    seconds: 7,
    common_events: &["Writes", "Reads", "Checkpoints"],
    events: || {
        let effects = ["HandOvers", "InstallsOverThinLinks", LONG_THIN_CHECKPOINTS, "WatchedChanges"];
        [&CONDITIONS[..], &Incident::COUNTED, &Bottleneck::COUNTED, &effects].concat()
    },
    mutants: &[],
};

fn run(length: Moment) {
    let day = Rc::new(Day::draw());
    let profile = day.draw_profile();
    live(day, profile, length);
}

fn live(day: Rc<Day>, profile: Profile, length: Moment) {
    note(|| format!("PLAN: {day:?}, {profile:?}"));
    day.conditions.iter().copied().for_each(count);
    super::run(day.draw_cluster(), async move {
        let machine = ClientMachine::new(1, 0);
        // A leader would remember the speed of quicker disks, and a sudden slowdown may fail calls.
        if day.bottleneck == Bottleneck::Disks {
            day.bottleneck.limit(machine, day.bytes_per_second);
        }
        let large = Profile::writes(day.bytes_per_second / LARGE_WRITES_PER_SECOND);
        let application = Application::start(machine, profile).await;
        let bulk_writer =
            Application::start(machine, Profile { timeout: 4 * profile.timeout, ..large }).await;
        let flood = Application::start(machine, large).await;
        // With these values, a checkpoint needs several chunks.
        if !day.incidents.is_empty() && one_in(2) {
            Application::start(machine, Profile::writes(128 << 10)).await;
        }
        let guard = if day.has(LOCK) { Some(take_lock(machine, profile.timeout).await) } else { None };
        if day.has(WATCH) {
            machine.spawn(watchers::run()).detach();
        }

        // The clients have connected on a quick network, so they see the latency rise.
        day.bottleneck.limit(machine, day.bytes_per_second);
        cluster(|cluster| cluster.begin_day(&day));
        let _round_trips = spawn(vary_round_trip(day.clone(), machine));
        let mut tasks = vec![application.offer(day.calls_per_second)];
        sleep(below(SECOND)).await;
        tasks.extend(day.has(BULK_WRITER).then(|| bulk_writer.keep_open(2 + among(11))));
        tasks.extend(day.has(FLOOD).then(|| flood.offer(2 * LARGE_WRITES_PER_SECOND)));
        tasks.push(spawn(cause_incidents(day.clone(), profile.timeout)));
        // Most days are long enough for a lock to expire, and for a bulk writer to starve.
        let timeouts = if day.has(BULK_WRITER) {
            5
        } else if day.has(LOCK) {
            3
        } else {
            0
        };
        sleep(length.max(timeouts * profile.timeout).min(3 * length)).await;
        drop(tasks);

        application.drain().await;
        application.check_served_since(0, "a load that fits fails");
        bulk_writer.drain().await;
        bulk_writer.check_served_since(0, "a bulk writer fails");
        expect(guard.is_none_or(|guard| guard.is_held()), "the lock is lost");
        // After its stall, a slow disk has to store all that it has missed.
        world::wait(8 * length, "a node does not catch up", Cluster::is_whole).await;
    });
}

/// A guard outlasts an outage of half of its TTL, which is here as long as any other call may take.
pub(super) async fn take_lock(machine: ClientMachine, timeout: Moment) -> LockGuard {
    let lock = connect(machine).lock(locks::LOCK).ttl(Duration::from_micros(2 * timeout));
    lock.try_once().await.expect("a healthy cluster takes a write").expect("nobody else wants the lock")
}

async fn vary_round_trip(day: Rc<Day>, machine: ClientMachine) {
    let pause = one_of(&[30, 300, 2000]) * MILLISECOND;
    loop {
        let queue_delay = day.queue_delay_max * (25 + below(76)) / 100;
        network(|network| network.interfaces[machine.host].distance = day.client_distance + queue_delay);
        sleep(pause).await;
    }
}

async fn cause_incidents(day: Rc<Day>, timeout: Moment) {
    while !day.incidents.is_empty() {
        sleep(below(2 * SECOND)).await;
        if cluster(|cluster| cluster.is_whole()) {
            cluster(|cluster| cluster.cause_incident(one_of(&day.incidents), timeout));
            sleep(3 * SECOND).await;
        }
    }
}

impl Cluster {
    fn begin_day(&mut self, day: &Day) {
        for machine in &mut self.machines {
            machine.drive.plan.delay = day.sync;
            if day.has(SHARED_DISKS) {
                machine.drive.foreign_bytes = machine.drive.plan.bytes - PLANNED_DISK_BYTES;
            }
            network(|network| {
                network.interfaces[machine.host].distance = day.node_distance;
                network.interfaces[machine.host].loss_percent = day.has(PACKET_LOSS).into();
            });
        }
    }

    /// Whether all nodes run and keep up, so that any one of them may fail.
    pub(super) fn is_whole(&self) -> bool {
        let recent = self.oracle.last_at(now().saturating_sub(200 * MILLISECOND));
        self.machines.iter().all(|machine| {
            machine.drive.stalled_until <= now()
                && machine.replica().is_some_and(|replica| replica.durable() >= recent)
        })
    }

    fn cause_incident(&mut self, incident: Incident, timeout: Moment) {
        let Some(leader) = self.leader() else { return };
        let host = if one_in(2) { leader } else { among(self.machines.len()) };
        count(Incident::COUNTED[incident as usize]);
        self.node_note(host, || format!("FAULT: {incident:?}"));
        match incident {
            Incident::Transfer => {
                self.transfer_leadership(leader, (host != leader).then_some(self.machines[host].id))
            }
            Incident::Restart => self.stop(host),
            Incident::Kill => self.crash(host, None),
            Incident::PowerCut => self.crash(host, Some(some_kept())),
            Incident::DiskStall => self.machines[host].drive.stalled_until = now() + below(2 * timeout),
        }
    }
}

#[test]
fn one_ordinary_day_fails_no_call() {
    CAMPAIGN.run_one(0);
}

/// Each ping shows that the writes wait at the server, so the client's window sees none of them finish.
#[test]
#[ignore = "slow: simulates megabytes of writes"]
fn a_far_client_writes_more_than_its_initial_burst_in_each_round_trip() {
    seed::begin(0, false);
    let day = Day {
        conditions: Vec::new(),
        incidents: Vec::new(),
        bottleneck: Bottleneck::Disks,
        bytes_per_second: 4_000_000,
        calls_per_second: 60,
        node_distance: 19 * MILLISECOND,
        client_distance: 73 * MILLISECOND,
        queue_delay_max: 0,
        sync: 3 * MILLISECOND,
    };
    live(Rc::new(day), Profile::writes(33_000), CAMPAIGN.seconds * SECOND);
}

#[test]
#[ignore = "slow: simulates several clusters"]
fn no_call_of_a_load_that_fits_fails() {
    CAMPAIGN.run_many();
}

#[test]
#[ignore = "slow: simulates a seed twice"]
fn the_same_seed_is_the_same_day() {
    CAMPAIGN.run_twice();
}
