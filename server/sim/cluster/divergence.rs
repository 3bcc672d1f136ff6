//! The checksums by which replicas compare their applied entries (R31). In every run they must find no
//! difference (`checks`). The test here shows that they would find one.

use std::rc::Rc;

use quorate_protocol::NodeSet;
use quorate_protocol::entry::{self, Payload};
use quorate_protocol::peer::{Append, PeerMessage};

use crate::sim::sample;
use crate::sim::world::network::Host;
use crate::sim::world::plan::Plan;
use crate::sim::world::seed::{SECOND, one_of};
use crate::sim::world::tasks::sleep;
use crate::sim::world::{Notice, Scenario, World, seed, with};

/// The first node that is sent entry 1 gets another one.
#[derive(Default)]
struct Falsifier {
    odd: Option<Host>,
}

impl Scenario for Falsifier {
    type Model = ();

    fn notice(world: &mut World<Self>, host: Host, notice: Notice<'_>) {
        if let Notice::Message(_, message) = notice
            && let Some(other) = falsified(message)
            && *world.odd.get_or_insert(host) == host
        {
            *message = other;
        }
    }
}

/// The same append with another entry 1 in the place of its entries; `None` if the message has no entry 1.
fn falsified(message: &[u8]) -> Option<Rc<[u8]>> {
    let (PeerMessage::Append(append), _) = PeerMessage::parse(message).unwrap() else { return None };
    let first = entry::iterate(append.entries).flatten().find(|entry| entry.index == 1)?;
    let mut entries = Vec::new();
    entry::encode(first.term, 1, &Payload::OpenSession, &mut entries);
    Some(postcard::to_vec(&PeerMessage::Append(Append { entries: &entries, ..append })).unwrap().into())
}

fn check_reports(world: &mut World<Falsifier>) {
    let odd = world.odd.expect("a leader sends its first entry");
    for machine in &world.machines {
        let is_odd = machine.host == odd;
        let differing = world.machines.iter().filter(|other| (other.host == odd) != is_odd);
        let differing: NodeSet = differing.map(|other| other.id).collect();
        let found = machine.node().and_then(|node| node.divergence());
        assert_eq!(
            found.map(|found| (found.nodes, found.is_outvoted)),
            Some((differing, is_odd)),
            "{machine}"
        );
    }
}

#[test]
fn a_replica_that_applies_another_entry_is_named_by_all_within_ten_seconds() {
    for seed in sample(0..24, 2) {
        seed::begin(seed, false);
        World::run(Plan::new(vec![Plan::some_quorums(one_of(&[3, 4, 5]))]), Falsifier::default(), async {
            with(World::<Falsifier>::start_all);
            sleep(10 * SECOND).await;
            with(check_reports);
        });
    }
}
