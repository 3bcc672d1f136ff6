//! Tests of a region's leader. The test is the operator, and the other regions.

use quorate_protocol::ClusterId;
use quorate_protocol::extension::{Action, Expiry};
use quorate_protocol::health::ProblemKind;
use quorate_protocol::region::{self, Conditions, Occupant, Page, Parcel, Roster, Stamp, Step, Version};

use super::steps::{self, steps};
use super::*;

fn step(world: &mut World, step: Step) -> Answer {
    world.ask_extension(1, 1, extension::Operation::Region(region::Request::Step(step).into()))
}

/// Gives the cluster the first of three seats.
pub(super) fn join(mut world: World, is_first: bool) -> (World, [Occupant; 3]) {
    let mut roster = Roster::new(1, b"s/".into(), 0);
    let seats = [1, 2, 3].map(|id| roster.add(ClusterId([id; 16]), "name", &["host:1".into()]).unwrap());
    step(&mut world, Step::Join { roster, own: 0, is_first }).result();
    (world, seats)
}

#[test]
fn a_region_that_copies_says_so_and_calls_no_shared_key_absent() {
    let (mut world, _) = join(World::formed(1, 1), false);
    world.advance(HEARTBEAT);
    assert!(world.machine(1).node.health().problem(ProblemKind::RegionWaits).is_some());
    let consistency = Consistency::Linearizable;
    let scan = |prefix: &'static str| {
        let range = Range { start: b"", end: RangeEnd::Prefix(prefix.as_bytes()) };
        Operation::Scan { consistency, range, items_max: 1 }
    };
    for shared in [get(consistency, "s/key"), scan(""), scan("s/"), scan("s/a")] {
        assert!(matches!(world.ask(1, shared).refusal(), Refusal::NotReady(_)));
    }
    for local in [get(consistency, "key"), scan("a"), scan("t")] {
        assert!(!matches!(world.ask(1, local).outcome(), Outcome::Refused(_)));
    }
}

#[test]
fn shared_keys_take_increments_only_while_conditions_are_local() {
    let (mut world, _) = join(World::formed(1, 1), true);
    let add = || steps([steps::step(b"s/count", Action::Add { amount: 1, expiry: Expiry::Never })]);
    step(&mut world, Step::SetConditions(Conditions::Local)).result();
    world.ask_extension(1, 1, add()).result();
    step(&mut world, Step::SetConditions(Conditions::Refused)).result();
    assert!(world.ask_extension(1, 1, add()).refusal().to_string().contains("are shared"));
}

#[test]
fn a_region_that_was_full_before_its_upgrade_sweeps_once_all_others_send_parcels() {
    let world = World::with(1, 1, |settings| settings.memory_bytes_max = 64 << 10).form();
    let (mut world, [to, us, asia]) = join(world, true);
    let deletes = |from| {
        let delete = |key| Version { key: format!("s/{key}").into(), stamp: Stamp::default(), content: None };
        let versions = (0..1000).map(delete).collect();
        Step::Deliver(
            Parcel::new(Page { roster: None, from, to, after: 0, through: 1000, versions, end: None }, 0)
                .into(),
        )
    };
    step(&mut world, deletes(us)).result();
    assert_eq!(step(&mut world, deletes(us)).refusal(), Obstacle::MemoryFull.into());
    for from in [asia, us] {
        step(&mut world, deletes(from)).result();
        assert_eq!(world.machine(1).node.store().region().unwrap().link(from).swept, 1000);
    }
}

#[test]
fn the_lag_counts_from_when_a_parcel_was_read_whatever_the_clock_of_its_sender_shows() {
    let (mut world, [to, from, _]) = join(World::formed(3, 2), true);
    // The last two are wrong times from the replicator.
    for (sent_s, read_s, lag_s) in [(-23, -23, 23), (-15, -23, 23), (-600, -1, 1), (0, 60, 0), (0, -60, 10)] {
        let now = world.machine(1).effects.wall_clock;
        let [sent_at, read_at] = [sent_s, read_s].map(|seconds| now.saturating_add_signed(seconds * 1000));
        let end = Some(region::End { merged: 0, floor: Stamp::default() });
        let page = Page { roster: None, from, to, after: 0, through: 0, versions: Vec::new(), end };
        let request = region::Request::Deliver { parcel: Parcel::new(page, sent_at).into(), read_at };
        world.ask_extension(1, 1, extension::Operation::Region(request.into())).result();
        super::failover::run_briefly(&mut world);
        for id in world.ids() {
            let state = world.machine(id).node.store().region().unwrap().state();
            assert_eq!(state.peer(from).unwrap().lag_ms(now), Some(lag_s * 1000));
        }
    }
}

/// A replicator of release 0.1.7 sends these requests until both of its regions are upgraded.
#[test]
fn a_region_that_is_not_upgraded_merges_and_serves_pages_and_needs_no_room_for_its_upgrade() {
    let world = World::with(1, 1, |settings| settings.memory_bytes_max = 64 << 10).form();
    let (mut world, [own, us, _]) = join(world, true);
    world.ask_extension(1, 1, steps([steps::step(b"s/own", Action::Delete)])).result();
    let read = region::Request::Read { to: us, after: 0, waits: false };
    let answer = world.ask_extension(1, 1, extension::Operation::Region(read.into()));
    let extension::Outcome::Region(answer) = answer.result() else { panic!("it is no region's answer") };
    assert!(matches!(*answer, region::Answer::Page(page) if page.from == own && page.end.is_some()));

    let deletes = |after, through| {
        let delete = |key| Version { key: format!("s/{key}").into(), stamp: Stamp::default(), content: None };
        let versions = (after..through).map(delete).collect();
        Step::Merge(Page { roster: None, from: us, to: own, after, through, versions, end: None })
    };
    step(&mut world, deletes(0, 10)).result();
    assert_eq!(step(&mut world, deletes(10, 1000)).refusal(), Obstacle::MemoryFull.into());
    let region = world.machine(1).node.store().region().unwrap();
    assert_eq!((region.state().peer(us).unwrap().merged, region.is_upgraded()), (10, false));
    step(&mut world, Step::Upgrade).result();
    assert!(world.machine(1).node.store().region().unwrap().is_upgraded());
}
