//! The course of a run: the regions are added, exchanges and regions come and go during the faults, and then all
//! must be well.

use quorate_client::Error;
use quorate_client::regions::{self, ClusterIndex, Mode, Named, Until, replicate};
use quorate_protocol::extension::{Action, Expiry, ValueKind};
use quorate_protocol::region::Roster;

use super::clients::{call_members, fill_region, some_value, write_in_region};
use super::site::{Site, cluster};
use super::{KEYS, PREFIX, REGIONS, World, copies, key, world};
use crate::sim::world::network::Kind;
use crate::sim::world::seed::{
    MILLISECOND, Moment, SECOND, among, any, below, count, note, now, one_in, one_of,
};
use crate::sim::world::tasks::{sleep, spawn, spawn_until, within};

const POLL: Moment = 20 * MILLISECOND;

pub(super) async fn run() {
    let site = Site::new(0);
    for number in 0..one_of(&[0, KEYS]) {
        let set = Action::Put { value: &some_value(), kind: ValueKind::STRING, expiry: Expiry::Never };
        while site.write(Kind::Read, &[(number, set)]).await.is_err() {}
    }
    for pair in (0..REGIONS).flat_map(|from| others(from).map(move |to| (from, to))) {
        (0..one_of(&[1, 1, 2])).for_each(|_| _ = spawn(run_replicators(pair)));
    }
    let adds_during_faults = one_in(4);
    if !adds_during_faults {
        add(None).await;
    }
    let end = now() + world(|world| world.plan.faulty);
    for home in 0..REGIONS {
        spawn_until(end, write_in_region(home));
        spawn_until(end, call_members(home, Mode::TwoRounds));
        if world(|world| world.habits.fills_memory) {
            spawn_until(end, fill_region(home));
        }
    }
    spawn_until(end, call_members(among(REGIONS), Mode::OneRound));
    world(|world| {
        world.begin_faults();
        if world.habits.has_absence {
            count("long absences");
            world.cut_off(among(REGIONS), world.plan.faulty);
        }
        world.after(below(SECOND), World::disturb);
    });
    let changes = spawn(async move {
        if adds_during_faults {
            add(None).await;
        }
        while world(|world| world.habits.replaces_regions) {
            sleep(below(2 * SECOND)).await;
            if now() > end {
                return;
            }
            replace(among(REGIONS)).await;
        }
    });
    sleep(end - now()).await;
    world(World::heal);
    wait("the last region is added", |_| changes.has_ended()).await;
    wait("each region has merged all changes, and no key expires", |world| world.oracle.is_replicated())
        .await;
    world(|world| world.oracle.check_end());
    wait("all tombstones are gone", |world| world.oracle.is_tidy() && world.is_applied()).await;
    world(|world| {
        world.oracle.check_end();
        (0..world.machines.len()).for_each(|host| world.check_store(host));
    });
    if one_in(5) {
        copies::put_back().await;
    }
}

fn others(than: ClusterIndex) -> impl Iterator<Item = ClusterIndex> {
    (0..REGIONS).filter(move |other| *other != than)
}

pub(super) async fn wait(what: &'static str, has_happened: impl Fn(&World) -> bool) {
    world(|world| world.awaited = what);
    while !world(|world| has_happened(world)) {
        sleep(POLL).await;
    }
}

/// Runs one replicator after the other. During the faults they die wherever they wait, and some are replaced late.
async fn run_replicators(pair: (ClusterIndex, ClusterIndex)) {
    let site = Site::new(pair.0);
    loop {
        let life = below(one_of(&[100, 1000, 8000]) * MILLISECOND);
        let life = if world(|world| world.is_faulty) { life } else { life.max(4 * SECOND) };
        if let Some(ended) = within(life, replicate(&site, pair, Until::Dropped, &|_| {})).await {
            note(|| format!("the exchange {pair:?} ends: {ended:?}"));
            sleep(below(200 * MILLISECOND)).await;
        } else if world(|world| world.is_faulty) {
            count("dead exchanges");
            sleep(below(one_of(&[1, 100, 1500]) * MILLISECOND)).await;
        }
    }
}

fn named() -> Vec<Named> {
    (0..REGIONS).map(|host| (format!("r{host}"), vec![format!("nodes-{host}:1")])).collect()
}

/// Runs a command at some site. During the faults it may be dropped, or give up on a region early.
async fn command(run: impl AsyncFnOnce(&Site) -> Result<(), Error>) -> Option<Result<(), Error>> {
    sleep(below(POLL)).await;
    let (mut site, mut life) = (Site::new(among(REGIONS)), 10 * SECOND);
    if world(|world| world.is_faulty) {
        site.patience = one_of(&[100, 400, 1000]) * MILLISECOND;
        life =
            if one_in(3) { below(20 * world(|world| world.plan.delay + world.plan.distance)) } else { life };
    }
    let ended = within(life, run(&site)).await;
    note(|| format!("a command ends: {ended:?}"));
    if ended.is_none() {
        count("dropped commands");
    }
    ended
}

/// Adds all regions, or the one that was taken out.
async fn add(returning: Option<ClusterIndex>) {
    loop {
        if let Some(host) = returning {
            let left = world(|world| {
                let store = world.oracle.store(cluster(host));
                let left = (0..KEYS).filter(|number| store.get(&key(*number)).is_some());
                left.filter(|_| store.region().is_none())
                    .map(|number| (number, Action::Delete))
                    .collect::<Vec<_>>()
            });
            if !left.is_empty() {
                _ = Site::new(host).write(Kind::Read, &left).await;
            }
        }
        let empty = Roster::new(any(), PREFIX.into(), world(|world| world.habits.keep_ms));
        let add = async |site: &Site| regions::add(site, &named(), Some(empty), &|_, _, _| {}).await;
        if command(add).await == Some(Ok(())) {
            return world(|world| world.oracle.check_all_serve());
        }
    }
}

/// Takes a region out, and returns once it is an ordinary cluster.
async fn remove(host: ClusterIndex, is_forced: bool) {
    note(|| format!("region {} is removed (by force: {is_forced})", cluster(host)));
    world(|world| world.oracle.begins_to_leave(cluster(host), is_forced));
    let remove = async |site: &Site| regions::remove(site, &named(), (host, is_forced), &|_, _, _| {}).await;
    while command(remove).await != Some(Ok(())) || world(|world| world.oracle.is_region(cluster(host))) {}
    while world(|world| world.oracle.store(cluster(host)).region().is_some()) {
        sleep(POLL).await;
    }
}

/// Takes a region out in one of three ways, and adds its cluster again, or a new one in its place.
async fn replace(host: ClusterIndex) {
    match below(4) {
        0 | 1 => {
            count("lost disks");
            world(|world| world.lose_disks(host));
            remove(host, true).await;
        }
        2 => {
            count("regions that are removed by force while they run");
            world(|world| world.cut_off(host, below(SECOND)));
            remove(host, true).await;
        }
        _ => {
            count("regions that hand over their writes");
            remove(host, false).await;
        }
    }
    if one_in(4) {
        world(|world| world.lose_disks(host));
    }
    add(Some(host)).await;
    count("replaced regions");
}

impl World {
    /// Now and then cuts the links between sites, or sets a clock.
    fn disturb(&mut self) {
        if !self.is_faulty {
            return;
        }
        self.after(below(self.plan.fault_pause), Self::disturb);
        let (host, time) = (among(REGIONS), below(one_of(&[200, 1500]) * MILLISECOND));
        match below(4) {
            0 => self.cut_off(host, time),
            1 => {
                count("jumps of a clock");
                let node = among(self.machines.len());
                self.machines[node].skew_ms = below(self.plan.skew_ms);
            }
            _ => self.cut(host, (host + 1 + among(REGIONS - 1)) % REGIONS, time),
        }
    }

    fn cut_off(&mut self, host: ClusterIndex, time: Moment) {
        for other in others(host) {
            self.cut(host, other, time);
            self.cut(other, host, time);
        }
    }

    fn cut(&mut self, from: ClusterIndex, to: ClusterIndex, time: Moment) {
        note(|| format!("nothing gets from site {} to {} for {time} µs", cluster(from), cluster(to)));
        count("cuts");
        let until = self.network.cuts.entry((cluster(from), cluster(to))).or_default();
        *until = (now() + time).max(*until);
    }

    fn lose_disks(&mut self, host: ClusterIndex) {
        note(|| format!("region {} loses its disks", cluster(host)));
        self.oracle.forget(cluster(host));
        self.wipe(cluster(host));
    }

    fn is_applied(&self) -> bool {
        self.machines.iter().all(|machine| machine.applied() == Some(self.oracle.last(machine.cluster)))
    }
}
