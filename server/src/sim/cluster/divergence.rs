//! The checksums by which replicas compare their applied entries (R31). In every run they must find no
//! difference (`checks`). The test here shows that they would find one.

use std::rc::Rc;

use quorate_protocol::entry::{self, Payload};
use quorate_protocol::peer::{Append, PeerMessage, Postscript};
use quorate_protocol::{Leadership, NodeSet};

use super::Cluster;
use super::machine::Machine;
use super::plan::Plan;
use super::schedule::{Doing, Happening, Host, SECOND};
use super::trace::Happened;
use crate::sim::effects::Effect;
use crate::sim::sample;

impl Cluster {
    /// Counts a message whose checksums cover any entries.
    pub(super) fn count_comparison(&mut self, message: &[u8]) {
        if matches!(PeerMessage::parse(message), Ok((_, Some(Postscript::WideChecksums { samples, .. }))) if samples.len() > 1)
        {
            self.counts.add(Happened::Comparisons);
        }
    }

    /// Runs an iteration, and hides its entries from the oracle, which would notice a difference first.
    fn iterate_unseen(&mut self, host: Host) {
        let now = self.schedule.now;
        let (effects, done) = self.members[host].iterate(now);
        done.unwrap();
        for (delay, effect) in effects {
            match effect {
                Effect::Log(command) => self.members[host].ask_log(now + delay, command),
                Effect::Applied { .. } => {}
                effect => self.carry_out(host, vec![(delay, effect)]),
            }
        }
        self.drive_log(host);
    }
}

/// The same append with another entry 1 in the place of its entries; `None` if the message has no entry 1.
fn falsified(message: &[u8]) -> Option<Rc<[u8]>> {
    let (PeerMessage::Append(append), _) = PeerMessage::parse(message).unwrap() else { return None };
    let first = entry::iterate(append.entries).flatten().find(|entry| entry.index == 1)?;
    let mut entries = Vec::new();
    entry::encode(first.term, 1, &Payload::OpenSession, &mut entries);
    Some(postcard::to_stdvec(&PeerMessage::Append(Append { entries: &entries, ..append })).unwrap().into())
}

#[test]
fn a_replica_that_applies_another_entry_is_named_by_all_within_ten_seconds() {
    // On slow disks the leader changes, and the odd replica may pass its entry on to others.
    let is_calm = |plan: &Plan| plan.older.is_none() && plan.disk.hard_state_sync == 0;
    let is_fit = |plan: &Plan| plan.m > 2 && plan.leadership == Leadership::Elected && is_calm(plan);
    for plan in sample((0..24).map(Plan::new).filter(is_fit), 2) {
        let (seed, members) = (plan.seed, plan.members());
        let mut cluster = Cluster::new(plan, false);
        (cluster.is_faulty, cluster.network.is_faulty) = (false, false);
        (0..members).for_each(|host| cluster.start(host));
        let (mut odd, mut until) = (None, 60 * SECOND);
        while let Some(mut happening) = cluster.schedule.next(until) {
            if let Happening::Arrival { to, message, .. } = &mut happening
                && let Some(other) = falsified(message)
                && *odd.get_or_insert(*to) == *to
            {
                (*message, until) = (other, until.min(cluster.schedule.now + 10 * SECOND));
            }
            match happening {
                Happening::Node(host, _, Doing::Iteration) => cluster.iterate_unseen(host),
                happening => cluster.happens(happening),
            }
        }
        let odd = odd.expect("a leader sends its first entry");
        for member in &cluster.members {
            let is_odd = member.host == odd;
            let differing = cluster.members.iter().filter(|other| (other.host == odd) != is_odd);
            let found = member.life.as_ref().and_then(|life| life.process.node.divergence());
            assert_eq!(
                found.map(|its| (its.nodes, its.is_outvoted)),
                Some((differing.map(Machine::id).collect::<NodeSet>(), is_odd)),
                "seed {seed}, node {}",
                member.id()
            );
        }
    }
}
