//! The faults that aim at moves: leaders fail at a step, and old requests arrive when the owner of slots changes.
//! Two known bugs of the client are planted in its requests here.

use std::rc::Rc;

use quorate_protocol::extension::{self, Operation};
use quorate_protocol::parse;
use quorate_protocol::request::{self, Consistency, Token};
use quorate_protocol::shard::{Request, ShardId, Step};

use super::World;
use super::oracle::OwnerChange;
use super::plan::{key, tags_in};
use crate::sim::effects::encoded;
use crate::sim::world::network::Host;
use crate::sim::world::seed::{among, below, count_if, one_in, one_of};
use crate::storage::store::Store;
use crate::support::mutant::{Mutant, is_on};

impl World {
    /// The leader that holds writes back for the end of a move.
    pub(super) fn holder(&self) -> Option<Host> {
        let holds = |store: &Store| store.copy_progress().is_some_and(|copy| copy.is_held);
        self.machines.iter().position(|machine| machine.store().is_some_and(holds))
    }

    pub(super) fn count_fault(&self, victim: Host) {
        let machine = &self.machines[victim];
        let leads = self.leader_of(machine.cluster) == Some(victim);
        count_if(self.holder() == Some(victim), "faults of a leader during its hold");
        count_if(leads && machine.is_in_move(), "faults of a leader during a move");
    }

    pub(super) fn disturb_request(&mut self, host: Host, bytes: &mut Rc<[u8]>) {
        let Ok(mut request) = parse::<extension::Request<'_>>(bytes) else { return };
        let shard = self.machines[host].cluster;
        match &mut request.operation {
            Operation::Shard(Request::Report) => {}
            Operation::Shard(step) => {
                count_if(matches!(step, Request::Take(_)), "tickets that clients send");
                if matches!(step, Request::Step(Step::Release { .. })) {
                    self.read_after_next_entry(host);
                }
                self.keep_step(host, bytes.clone());
                self.maybe_strike(host);
            }
            Operation::WatchShard { after: Some(after), .. } if self.oracle.is_departure(shard, *after) => {
                count_if(self.is_faulty, "departures that watches follow");
                if is_on(Mutant::WatchResumesAtNow) {
                    *after = self.oracle.last_token(shard);
                    *bytes = encoded(&request).into();
                }
            }
            _ => {}
        }
    }

    /// Lets a read of a moving key arrive, which has to wait for the shard's next entry.
    fn read_after_next_entry(&mut self, host: Host) {
        let Some(tag) = tags_in(&self.oracle.moving).next() else { return };
        let last = self.oracle.last_token(self.machines[host].cluster);
        let consistency = Consistency::Session(Token { index: last.index + 1, ..last });
        self.ask(host, 250, request::Operation::Get { consistency, key: &key(tag) });
    }

    /// Sometimes lets a fault hit a leader around the time at which a shard handles a request of a move.
    fn maybe_strike(&self, host: Host) {
        let holder = self.holder();
        if one_in(self.strikes / if holder.is_some() { 2 } else { 1 }) {
            let victim = holder.filter(|_| !one_in(3)).unwrap_or(host);
            let delay = below(3 * (self.plan.network.delay + self.plan.network.jitter));
            self.during_faults(delay, move |world| world.cause(one_of(&world.faults), victim));
        }
    }

    /// Repeats old requests at the shard that gets slots.
    pub(super) fn owner_changed(&mut self, host: Host, change: OwnerChange) {
        let machine = &self.machines[host];
        match change {
            OwnerChange::Released { id, to } => {
                count_if(machine.n_of_m() == Some((1, 3)), "releases at n = 1 of 3");
                count_if(machine.n_of_m() == Some((3, 3)), "releases at n = 3 of 3");
                let steps =
                    self.leader_of(to).into_iter().flat_map(|leader| &self.machines[leader].model.steps);
                self.replay(0, to, steps.rev().nth(among(5)).cloned().into_iter().collect());
                // A second operator may spread the map at any time, or try to give the move up.
                if let Some(source) = machine.store().and_then(Store::shard).filter(|_| one_in(2)) {
                    self.inject_step(to, Step::Learn(source.state().map));
                } else if one_in(2) {
                    if is_on(Mutant::TargetAbortsFirst) {
                        self.inject_step(to, Step::Cancel(id));
                    }
                    self.inject_step(id.from, Step::Abort(id));
                }
            }
            OwnerChange::Taken { by } if one_in(2) => {
                let writes = self.sent_on.remove(&by).unwrap_or_default();
                self.replay(0, by, writes);
            }
            OwnerChange::Taken { .. } => {}
        }
    }

    fn inject_step(&self, shard: ShardId, step: Step) {
        let request = extension::Request::new(Operation::Shard(Request::Step(step)));
        self.replay(0, shard, vec![encoded(&request).into()]);
    }
}
