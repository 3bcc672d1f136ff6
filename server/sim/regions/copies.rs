//! Puts back an earlier copy of a region's disks. The regions must then become equal, or say that they are not.

use quorate_protocol::health::ProblemKind;

use super::clients::write_in_region;
use super::operator::SETTLING_MAX;
use super::{KEYS, REGIONS, SITES, World, at, key, new_machine, some_site, world};
use crate::node::regions::health::problems;
use crate::sim::world::seed::{MILLISECOND, SECOND, below, count_if, note, now, one_in, one_of};
use crate::sim::world::tasks::sleep;
use crate::sim::world::wait;
use crate::storage::disk::simulated::SimDisk;
use crate::storage::store::Store;

/// With less, a region has no room for a page.
const SPARE_BYTES_MIN: u64 = 1 << 10;

pub(super) async fn put_back() {
    world(|world| world.oracle.has_ended = true);
    let site = some_site();
    let age = below(one_of(&[300, 2000]) * MILLISECOND);
    // Until its clock has passed those of the others, the region could give a lost stamp to another value.
    let pause = world(|world| world.habits.skew_ms) * MILLISECOND;
    let end = now() + age + pause + 2 * SECOND;
    let _writers =
        SITES.map(|home| new_machine(home).spawn(async move { _ = write_in_region(home, end).await }));
    // If the others send nothing meanwhile, and the copy writes enough before they do, only the digest can tell.
    if one_in(2) {
        world(|world| world.deaf_until[at(site)] = end);
    }
    sleep(below(SECOND / 2)).await;
    let copies: Vec<_> =
        world(|world| world.hosts(site).map(|host| world.machines[host].disk.images()).collect());
    sleep(age).await;
    note(|| format!("region {site} gets its disks of {age} µs ago"));
    world(|world| {
        for (host, copy) in world.hosts(site).zip(copies) {
            world.kill(host, None);
            world.machines[host].disk = SimDisk::with(copy);
        }
        world.after(pause, World::start_all);
    });
    sleep(end + SECOND - now()).await;
    wait(SETTLING_MAX, "the regions neither become equal nor say that they are not", |world| {
        let Some(stores) = stores(world) else { return false };
        let says =
            |at: usize, kind| problems(stores[at], u64::MAX, 0).iter().any(|problem| problem.kind == kind);
        let copies: Vec<_> = (0..REGIONS).filter(|at| says(*at, ProblemKind::RegionEarlierCopy)).collect();
        assert!(
            copies.iter().all(|copy| *copy == at(site)),
            "another region takes itself for an earlier copy"
        );
        let differ = (0..REGIONS).any(|at| says(at, ProblemKind::RegionDiffers));
        let content = |store: &Store, number| store.version(&key(number))?.content;
        let are_equal =
            (0..KEYS).all(|key| stores.iter().all(|store| content(store, key) == content(stores[0], key)));
        count_if(!copies.is_empty(), "earlier copies that are found");
        count_if(differ && copies.is_empty(), "differences that only the digest finds");
        // Kept conflicts never expire. A region that they fill says that it lags, until it gets more memory.
        let says_it_is_outgrown = |at: usize| {
            let has_tombstones = stores[at].region().is_some_and(|region| region.tombstone_bytes() > 0);
            let is_full = stores[at].memory_bytes() + SPARE_BYTES_MIN > world.plan.settings.memory_bytes_max;
            let node = &world.machines[world.leader_of(SITES[at]).expect("it has a leader")];
            let process = &node.life.as_ref().expect("a leader runs").process;
            is_full && !has_tombstones && process.node.health().problem(ProblemKind::RegionLags).is_some()
        };
        are_equal || differ || !copies.is_empty() || (0..REGIONS).any(says_it_is_outgrown)
    })
    .await;
}

fn stores(world: &World) -> Option<Vec<&Store>> {
    SITES.iter().map(|site| world.machines[world.leader_of(*site)?].store()).collect()
}
