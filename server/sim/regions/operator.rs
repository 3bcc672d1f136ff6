//! The course of a run: the regions are added, exchanges and regions come and go during the faults, and then all
//! must be well.

use std::time::Duration;

use futures_lite::future::zip;
use quorate_client::leaderless::Mode;
use quorate_client::{Error, Regions};
use quorate_protocol::region::Conditions;

use super::clients::{call_members, check_service, fill_region, some_value, write_in_region};
use super::{KEYS, PREFIX, SITES, World, connect, copies, key, new_machine, some_site, world};
use crate::sim::clusters::{SOON, succeed};
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{
    MILLISECOND, Moment, SECOND, below, count, count_if, note, now, one_in, one_of,
};
use crate::sim::world::tasks::{Task, sleep, within};
use crate::sim::world::{ClusterNumber, wait};

const POLL: Moment = 20 * MILLISECOND;

/// How long a removal by force waits for the region's answer.
const REMOVAL_PATIENCE: Moment = 10 * SECOND;

/// How long the regions may take for each step towards the end of a run.
pub(super) const SETTLING_MAX: Moment = 30 * SECOND;

/// The machine on which the commands run.
#[derive(Clone, Copy)]
pub(super) struct Operator(pub(super) Host);

impl Operator {
    pub(super) async fn run(self, faulty: Moment) {
        world(|world| world.start_clusters(world.habits.skew_ms));
        wait(SOON, "the clusters do not form", |world: &World| {
            SITES.iter().all(|site| world.leader_of(*site).is_some())
        })
        .await;
        if one_in(2) {
            let client = connect(1);
            let sets = || (0..KEYS).map(|number| client.set(key(number), some_value()));
            succeed("the first write", async || client.batch_of(sets()).await).await;
        }
        let adds_during_faults = one_in(4);
        if !adds_during_faults {
            within(SETTLING_MAX, self.add(None)).await.expect("the regions are added");
        }
        let replaces_regions = world(|world| world.habits.replaces_regions);
        let evicted = (replaces_regions && !adds_during_faults && one_in(6)).then(some_site);
        // Such a removal begins long before the applications, so that it takes effect while they run.
        let lead = if evicted.is_some() { REMOVAL_PATIENCE - below(SECOND) } else { 0 };
        let end = now() + lead + faulty;
        let changes = async {
            if adds_during_faults {
                self.add(None).await;
            }
            if let Some(site) = evicted {
                self.evict(site).await;
            }
            if replaces_regions {
                self.replace_until(end).await;
            }
        };
        let faults = async {
            sleep(lead).await;
            run_faults(end, evicted).await
        };
        let ended = within(lead + faulty + SETTLING_MAX, zip(changes, faults)).await;
        let ((), applications) = ended.expect("the last region is added");
        check_end(&applications).await;
        if one_in(5) {
            copies::put_back().await;
        }
    }

    /// Runs a command with a client of one cluster. During the faults it may be dropped.
    async fn command(self, home: ClusterNumber, run: impl AsyncFnOnce(Regions) -> Result<(), Error>) -> bool {
        let life = world(|world| {
            let links = world.plan.network;
            let usual = 60 * (links.delay + links.jitter + links.distance);
            if world.is_faulty && one_in(3) { below(usual) } else { 2 * REMOVAL_PATIENCE }
        });
        let ended = within(life, run(connect(home).regions())).await;
        note(|| format!("a command ends: {ended:?}"));
        count_if(ended.is_none(), "dropped commands");
        if ended != Some(Ok(())) {
            // Otherwise its requests would outlast a cut, and meet the next command.
            let nodes = world(|world| world.machines.len());
            network(|network| (0..nodes).for_each(|node| network.break_connections(self.0, node)));
            sleep(below(10 * POLL)).await;
        }
        ended == Some(Ok(()))
    }

    /// Adds all regions, or the one that was taken out.
    async fn add(self, returning: Option<ClusterNumber>) {
        let habits = world(|world| world.habits);
        let add = async |regions: Regions| {
            let named = SITES.map(|site| (name(site), world(|world| world.client_addresses(site))));
            let mut regions = regions.keep_tombstones(Duration::from_millis(habits.keep_ms));
            // Renewals need this setting.
            if habits.fills_memory {
                regions = regions.conditions(Conditions::Local);
            }
            regions.add(named.into(), Some(PREFIX)).await
        };
        loop {
            if let Some(site) = returning {
                delete_former_keys(site).await;
            }
            if self.command(some_site(), add).await {
                return world(|world| world.oracle.check_all_serve());
            }
        }
    }

    /// Takes a region out, and returns once it is an ordinary cluster.
    async fn remove(self, site: ClusterNumber, is_forced: bool) {
        note(|| format!("region {site} is removed (by force: {is_forced})"));
        world(|world| world.oracle.begins_to_leave(site, is_forced));
        let name = &name(site);
        let mut homes = SITES;
        // A region that is removed by force may not answer, so it is asked last.
        homes.sort_by_key(|home| (*home == site) == is_forced);
        while let Some(home) = world(|world| homes.into_iter().find(|home| world.oracle.lists(*home, name))) {
            self.command(home, async |regions| regions.remove(name, is_forced).await).await;
            homes.rotate_left(1);
        }
        while world(|world| world.oracle.store(site).region().is_some()) {
            sleep(POLL).await;
        }
    }

    /// Replaces a region that runs on, but that the operator does not reach.
    async fn evict(self, site: ClusterNumber) {
        count("regions that are removed by force while they run");
        world(|world| {
            let links = world.hosts(site).map(|node| (self.0, node)).collect();
            world.cut_for(links, REMOVAL_PATIENCE + SECOND / 2 + below(SECOND));
        });
        self.replace(site, true).await;
    }

    async fn replace_until(self, end: Moment) {
        loop {
            let pause = below(2 * SECOND);
            if now() + pause > end {
                return;
            }
            sleep(pause).await;
            let site = some_site();
            let is_lost = !one_in(3);
            count(if is_lost { "lost disks" } else { "regions that hand over their writes" });
            if is_lost {
                world(|world| world.lose_disks(site));
            }
            self.replace(site, is_lost).await;
        }
    }

    /// Takes a region out, and adds its cluster again, or a new one in its place.
    async fn replace(self, site: ClusterNumber, is_forced: bool) {
        self.remove(site, is_forced).await;
        if one_in(4) {
            world(|world| world.lose_disks(site));
        }
        self.add(Some(site)).await;
        count("replaced regions");
    }
}

fn name(site: ClusterNumber) -> String {
    format!("r{site}")
}

async fn delete_former_keys(site: ClusterNumber) {
    let left: Vec<_> = world(|world| {
        let store = world.oracle.store(site);
        (0..KEYS).map(key).filter(|key| store.region().is_none() && store.get(key).is_some()).collect()
    });
    if !left.is_empty() {
        let client = connect(site);
        _ = client.batch_of(left.into_iter().map(|key| client.delete(key))).await;
    }
}

/// Starts the exchanges and the applications, and lets faults come and go until `end`. Returns the applications.
async fn run_faults(end: Moment, evicted: Option<ClusterNumber>) -> Vec<Task> {
    let leaderless = |site, mode| {
        let machine = new_machine(site);
        machine.spawn(call_members(machine.host, mode, end))
    };
    let mut applications = vec![leaderless(some_site(), Mode::OneRound)];
    for site in SITES {
        let machine = new_machine(site);
        (0..one_of(&[1, 1, 2])).for_each(|_| machine.spawn(run_exchanges(site, end)).detach());
        applications.push(leaderless(site, Mode::TwoRounds));
        applications
            .push(machine.spawn(async move { check_service(write_in_region(site, end).await, site).await }));
        if world(|world| world.habits.fills_memory) {
            applications.push(machine.spawn(fill_region(site, end)));
        }
    }
    world(|world| {
        world.begin_faults(World::some_faults());
        world.cut_sites_at_times();
        if let Some(site) = evicted {
            world.cut_off(site, below(2 * SECOND));
        } else if world.habits.has_absence {
            count("long absences");
            world.cut_off(some_site(), end - now());
        }
    });
    sleep(end - now()).await;
    world(World::heal_clusters);
    applications
}

/// Runs one exchange after the other. During the faults they die wherever they wait, and some are replaced late.
async fn run_exchanges(site: ClusterNumber, end: Moment) {
    if world(|world| world.habits.has_partial_writes) {
        sleep(end - now()).await;
    }
    loop {
        let regions = connect(site).regions().on_progress(|exchanged| note(|| format!("{exchanged:?}")));
        let death = async {
            sleep(below(one_of(&[300, 2000, 8000]) * MILLISECOND)).await;
            if !world(|world| world.is_faulty) {
                std::future::pending::<()>().await;
            }
            count("dead exchanges");
            one_of(&[1, 100, 1500])
        };
        let exchange = async move {
            let Err(error) = regions.exchange().await;
            note(|| format!("the exchange of region {site} ends: {error}"));
            400
        };
        let pause_ms_max = futures_lite::future::or(death, exchange).await;
        sleep(below(pause_ms_max * MILLISECOND)).await;
    }
}

async fn check_end(applications: &[Task]) {
    let is_replicated = |world: &World| world.oracle.is_replicated();
    // New writes would hide what the faults have done to a key.
    wait(SETTLING_MAX, "the regions do not merge all changes", is_replicated).await;
    world(|world| {
        world.oracle.check_end();
        world.has_recovered = true;
    });
    wait(SETTLING_MAX, "the applications do not end", |_: &World| applications.iter().all(Task::has_ended))
        .await;
    wait(SETTLING_MAX, "tombstones stay, or replicas do not catch up", |world: &World| {
        world.oracle.is_tidy()
            && world
                .machines
                .iter()
                .all(|machine| machine.applied() == Some(world.oracle.last(machine.cluster)))
    })
    .await;
    world(|world| {
        world.oracle.check_end();
        world.oracle.check_leaderless_writes();
        (0..world.machines.len()).for_each(|host| world.check_store_of(host));
    });
}
