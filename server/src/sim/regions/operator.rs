//! The course of a run: the regions are added, exchanges and regions come and go during the faults, and then all
//! must be well.

use quorate_client::Error;
use quorate_client::regions::{self, Mode, Named, Place, Until, exchange};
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
        (0..one_of(&[1, 1, 2])).for_each(|_| _ = spawn(run_exchanges(pair)));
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
    wait("each region has merged all changes, and no key expires", |world| world.oracle.is_exchanged()).await;
    world(|world| world.oracle.check_end());
    wait("all tombstones are gone", |world| world.oracle.is_tidy() && world.is_applied()).await;
    world(|world| {
        world.oracle.check_end();
        (0..world.machines.len()).for_each(|place| world.check_store(place));
    });
    if one_in(5) {
        copies::put_back().await;
    }
}

fn others(than: Place) -> impl Iterator<Item = Place> {
    (0..REGIONS).filter(move |other| *other != than)
}

pub(super) async fn wait(what: &'static str, has_happened: impl Fn(&World) -> bool) {
    world(|world| world.awaited = what);
    while !world(|world| has_happened(world)) {
        sleep(POLL).await;
    }
}

/// Runs one exchange after the other. During the faults they die wherever they wait, and some are replaced late.
async fn run_exchanges(pair: (Place, Place)) {
    let site = Site::new(pair.0);
    loop {
        let life = below(one_of(&[100, 1000, 8000]) * MILLISECOND);
        let life = if world(|world| world.is_faulty) { life } else { life.max(4 * SECOND) };
        if let Some(ended) = within(life, exchange(&site, pair, Until::Dropped, &|_| {})).await {
            note(|| format!("the exchange {pair:?} ends: {ended:?}"));
            sleep(below(200 * MILLISECOND)).await;
        } else if world(|world| world.is_faulty) {
            count("dead exchanges");
            sleep(below(one_of(&[1, 100, 1500]) * MILLISECOND)).await;
        }
    }
}

fn named() -> Vec<Named> {
    (0..REGIONS).map(|place| (format!("r{place}"), vec![format!("nodes-{place}:1")])).collect()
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
async fn add(returning: Option<Place>) {
    loop {
        if let Some(place) = returning {
            let left = world(|world| {
                let store = world.oracle.store(cluster(place));
                let left = (0..KEYS).filter(|number| store.get(&key(*number)).is_some());
                left.filter(|_| store.region().is_none())
                    .map(|number| (number, Action::Delete))
                    .collect::<Vec<_>>()
            });
            if !left.is_empty() {
                _ = Site::new(place).write(Kind::Read, &left).await;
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
async fn remove(place: Place, is_forced: bool) {
    note(|| format!("region {} is removed (by force: {is_forced})", cluster(place)));
    world(|world| world.oracle.begins_to_leave(cluster(place), is_forced));
    let remove = async |site: &Site| regions::remove(site, &named(), (place, is_forced), &|_, _, _| {}).await;
    while command(remove).await != Some(Ok(())) || world(|world| world.oracle.is_region(cluster(place))) {}
    while world(|world| world.oracle.store(cluster(place)).region().is_some()) {
        sleep(POLL).await;
    }
}

/// Takes a region out in one of three ways, and adds its cluster again, or a new one in its place.
async fn replace(place: Place) {
    match below(4) {
        0 | 1 => {
            count("lost disks");
            world(|world| world.lose_disks(place));
            remove(place, true).await;
        }
        2 => {
            count("regions that are removed by force while they run");
            world(|world| world.cut_off(place, below(SECOND)));
            remove(place, true).await;
        }
        _ => {
            count("regions that hand over their writes");
            remove(place, false).await;
        }
    }
    if one_in(4) {
        world(|world| world.lose_disks(place));
    }
    add(Some(place)).await;
    count("replaced regions");
}

impl World {
    /// Now and then cuts the links between sites, or sets a clock.
    fn disturb(&mut self) {
        if !self.is_faulty {
            return;
        }
        self.after(below(self.plan.fault_pause), Self::disturb);
        let (place, time) = (among(REGIONS), below(one_of(&[200, 1500]) * MILLISECOND));
        match below(4) {
            0 => self.cut_off(place, time),
            1 => {
                count("jumps of a clock");
                let node = among(self.machines.len());
                self.machines[node].skew_ms = below(self.plan.skew_ms);
            }
            _ => self.cut(place, (place + 1 + among(REGIONS - 1)) % REGIONS, time),
        }
    }

    fn cut_off(&mut self, place: Place, time: Moment) {
        for other in others(place) {
            self.cut(place, other, time);
            self.cut(other, place, time);
        }
    }

    fn cut(&mut self, from: Place, to: Place, time: Moment) {
        note(|| format!("nothing gets from site {} to {} for {time} µs", cluster(from), cluster(to)));
        count("cuts");
        let until = self.network.cuts.entry((cluster(from), cluster(to))).or_default();
        *until = (now() + time).max(*until);
    }

    fn lose_disks(&mut self, place: Place) {
        note(|| format!("region {} loses its disks", cluster(place)));
        self.oracle.forget(cluster(place));
        self.wipe(cluster(place));
    }

    fn is_applied(&self) -> bool {
        self.machines.iter().all(|machine| machine.applied() == Some(self.oracle.last(machine.cluster)))
    }
}
