//! Puts back an earlier copy of a region's disks. The regions must then become equal, or say that they are not.

use quorate_protocol::health::ProblemKind;

use super::clients::write_in_region;
use super::operator::wait;
use super::site::cluster;
use super::{KEYS, REGIONS, World, key, world};
use crate::node::regions::health::problems;
use crate::sim::world::seed::{MILLISECOND, SECOND, among, below, count_if, note, now, one_in, one_of};
use crate::sim::world::tasks::{sleep, spawn_until};
use crate::store::Store;

pub(super) async fn put_back() {
    world(|world| world.oracle.has_ended = true);
    let (host, age) = (among(REGIONS), below(one_of(&[300, 2000]) * MILLISECOND));
    // Until its clock has passed those of the others, the region could give a lost stamp to another value.
    let pause = world(|world| world.plan.skew_ms) * MILLISECOND;
    let end = now() + age + pause + 2 * SECOND;
    (0..REGIONS).for_each(|home| spawn_until(end, write_in_region(home)));
    // If the others send nothing meanwhile, and the copy writes enough before they do, only the digest can tell.
    if one_in(2) {
        world(|world| world.deaf_until[host] = end);
    }
    sleep(below(SECOND / 2)).await;
    let disks = world(|world| world.copy_disks(cluster(host)));
    sleep(age).await;
    note(|| format!("region {} gets its disks of {age} µs ago", cluster(host)));
    world(|world| world.put_back(cluster(host), disks, pause));
    sleep(end + SECOND - now()).await;
    wait("the regions are equal, or say that they are not", |world| {
        let Some(stores) = stores(world) else { return false };
        let says = |at: usize, kind| problems(stores[at], u64::MAX, 0).iter().any(|its| its.kind == kind);
        let copies: Vec<_> = (0..REGIONS).filter(|at| says(*at, ProblemKind::RegionEarlierCopy)).collect();
        assert!(copies.iter().all(|at| *at == host), "another region takes itself for an earlier copy");
        let differ = (0..REGIONS).any(|at| says(at, ProblemKind::RegionDiffers));
        let content = |store: &Store, number| store.version(&key(number))?.content;
        let are_equal =
            (0..KEYS).all(|key| stores.iter().all(|its| content(its, key) == content(stores[0], key)));
        count_if(!copies.is_empty(), "earlier copies that are found");
        count_if(differ && copies.is_empty(), "differences that only the digest finds");
        are_equal || differ || !copies.is_empty()
    })
    .await;
}

fn stores(world: &World) -> Option<Vec<&Store>> {
    (0..REGIONS).map(|host| world.machines[world.leader(cluster(host))?].store()).collect()
}
