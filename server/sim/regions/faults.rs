//! The faults that aim at regions: cuts between sites, clocks that jump, lost disks, and late or refused pages.
//! Two known bugs of the client are planted in its requests here.

use std::rc::Rc;

use quorate_protocol::extension::{self, Operation};
use quorate_protocol::region::{Page, Request, Step};
use quorate_protocol::response::Refusal;
use quorate_protocol::{Incarnation, parse};

use super::{SITES, World, at, some_site};
use crate::sim::effects::encoded;
use crate::sim::world::ClusterNumber;
use crate::sim::world::network::{Host, network};
use crate::sim::world::seed::{MILLISECOND, Moment, any, below, count, note, now, one_in, one_of};
use crate::storage::disk::simulated::SimDisk;
use crate::support::mutant::{Mutant, is_on};

/// A refusal after which the client tries again.
fn held_back() -> Refusal {
    Refusal::NotReady("the simulation holds this request back".into())
}

impl World {
    /// Now and then cuts the links between sites. That is what regions are for, so each seed has this fault.
    pub(super) fn cut_sites_at_times(&mut self) {
        self.during_faults(below(3 * self.plan.fault_pause), |world| {
            let length = below(one_of(&[200, 1500]) * MILLISECOND);
            match (some_site(), some_site()) {
                (from, to) if from == to => world.cut_off(from, length),
                (from, to) => world.cut_sites(from, to, length),
            }
            world.cut_sites_at_times();
        });
    }

    pub(super) fn cut_off(&self, site: ClusterNumber, length: Moment) {
        for other in SITES.into_iter().filter(|other| *other != site) {
            self.cut_sites(site, other, length);
            self.cut_sites(other, site, length);
        }
    }

    fn cut_sites(&self, from: ClusterNumber, to: ClusterNumber, length: Moment) {
        count("cuts between sites");
        let sites: &Vec<_> =
            &network(|network| network.interfaces.iter().map(|interface| interface.site).collect());
        let hosts = |site| (0..sites.len()).filter(move |host| sites[*host] == site);
        self.cut_for(
            hosts(from).flat_map(|sender| hosts(to).map(move |receiver| (sender, receiver))).collect(),
            length,
        );
    }

    pub(super) fn set_clock(&mut self, host: Host) {
        self.machines[host].clock.ahead_ms = below(self.habits.skew_ms) as i64;
    }

    /// Gives all nodes at a site empty disks. They form a new cluster.
    pub(super) fn lose_disks(&mut self, site: ClusterNumber) {
        note(|| format!("region {site} loses its disks"));
        self.oracle.forget(site);
        for host in self.hosts(site) {
            self.kill(host, None);
            let machine = &mut self.machines[host];
            machine.disk = SimDisk::default();
            machine.incarnation = Incarnation(any());
            machine.has_formed = false;
        }
        self.hosts(site).for_each(|host| self.start(host));
    }

    pub(super) fn disturb_request(
        &mut self,
        from: Host,
        host: Host,
        bytes: &mut Rc<[u8]>,
    ) -> Result<(), Refusal> {
        let Ok(mut whole) = parse::<extension::Request<'_>>(bytes) else { return Ok(()) };
        let Operation::Region(request) = &mut whole.operation else { return Ok(()) };
        let site = self.machines[host].cluster;
        match &mut **request {
            Request::Step(Step::Deliver(parcel)) | Request::Deliver { parcel, .. } => {
                // The replicator sends a refused parcel again, so later ones overtake it.
                if now() < self.deaf_until[at(site)] || self.is_faulty && one_in(50) {
                    count("parcels that others overtake");
                    return Err(held_back());
                }
                if is_on(Mutant::PositionBeforePage) {
                    let position = Page { versions: Vec::new(), end: None, ..parcel.page.clone() };
                    let merge = Operation::Region(Request::Step(Step::Merge(position)).into());
                    self.inject(host, encoded(&extension::Request::new(merge)).into());
                }
                self.keep_step(host, bytes.clone());
            }
            Request::Step(Step::Learn(_) | Step::Dismiss(_)) => self.keep_step(host, bytes.clone()),
            // Each comparison is a chance for a false alarm.
            Request::Fetch { compares, .. } => {
                *compares = true;
                *bytes = encoded(&whole).into();
            }
            Request::Step(Step::Put(version)) => {
                let is_write_back = !self.oracle.offered(from, version);
                let only_member = SITES.get(version.stamp.writer as usize % (2 * SITES.len()));
                let is_partial = self.habits.has_partial_writes && self.is_faulty && !is_write_back;
                if is_partial && only_member.is_some_and(|only| *only != site) {
                    return Err(held_back());
                }
                // A write that some member has stored cannot have been refused, so a copy of it may come late.
                if self.oracle.is_stored(version) {
                    self.keep_step(host, bytes.clone());
                }
                if is_write_back
                    && is_on(Mutant::NoWriteBack)
                    && let Some(own) = self.oracle.store(site).region()
                {
                    // This step changes nothing, and gets the same answer.
                    **request = Request::Step(Step::Learn(own.roster().clone()));
                    *bytes = encoded(&whole).into();
                }
            }
            _ => {}
        }
        Ok(())
    }
}
