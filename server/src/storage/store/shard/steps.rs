//! Applies the steps of [`Step`]. A step whose conditions do not hold changes nothing.

use quorate_protocol::Index;
use quorate_protocol::extension::{Event, ValueKind};
use quorate_protocol::request::Token;
use quorate_protocol::shard::{
    self, Copied, Departure, Era, Eras, Map, Move, MoveId, Owner, Page, Secret, ShardId, Slots, Step, Ticket,
    slot_of,
};

use super::{MAP_KEY, STANDING_KEY, Shard, Standing};
use crate::storage::store::{Growth, History, Key, Store};
use crate::support::mutant::{Mutant, is_on};

/// The most keys that one entry of a sweep examines, and the most that it removes. That takes about half a
/// millisecond.
const SWEEP_EXAMINES: usize = 4096;
const SWEEP_REMOVES: usize = 512;

impl Store {
    /// The most that a step can add to the store. The shard's own keys are bounded, and do not count.
    pub(crate) fn growth_by(step: &Step) -> Growth {
        let Step::Load(page) = step else { return Growth::default() };
        let growth = |Copied { key, record }| match record {
            Some(record) if record.is_plain() => Growth::of(key, record.value),
            Some(record) => Growth::of_expiring(key, record.value.len()),
            None => Growth::default(),
        };
        page.keys().flatten().map(growth).fold(Growth::default(), Growth::and)
    }

    /// Applies the step of the entry that was last passed to [`advance_applied`](Store::advance_applied).
    #[cold]
    pub(in crate::storage::store) fn apply_step(&mut self, step: &Step) {
        let Some(mut shard) = self.shard.take().or_else(|| self.join(step)) else { return };
        match step {
            Step::Load(page) => self.load_page(&mut shard.standing, page),
            Step::Sweep => self.sweep(&mut shard.standing),
            step => {
                self.change(&mut shard, step);
                if shard.owned() != &Slots::all() {
                    shard.eras.marks = Some(shard.id());
                }
                self.save(Eras::KEY, &shard.eras);
                self.save(MAP_KEY, &shard.map);
            }
        }
        self.save(STANDING_KEY, &shard.standing);
        self.copy.take_if(|copy| !shard.is_source_of(copy.id()));
        self.shard = Some(shard);
    }

    fn join(&self, step: &Step) -> Option<Box<Shard>> {
        let Step::Join { shard: id, map, replaces } = step else { return None };
        let owned = if *replaces { Slots::default() } else { map.slots_of(*id) };
        if self.region().is_some()
            || map.location(*id).is_none()
            || owned != Slots::all() && self.application_keys() > 0
        {
            return None;
        }
        let id = *id;
        let is_restored = *replaces;
        let secret = Secret::default();
        let standing =
            Standing { id, owned, is_restored, last_move: 0, moving: None, secret, loaded: 0, sweep: None };
        Some(Box::new(Shard { standing, eras: Eras::new(None), map: map.clone() }))
    }

    #[deny(clippy::wildcard_enum_match_arm)]
    fn change(&mut self, shard: &mut Shard, step: &Step) {
        let (own, revision) = (shard.id(), self.applied + self.offset);
        let is_removed = |location: &shard::Location| location.standing == shard::Standing::Removed;
        match step {
            Step::Join { .. } | Step::Load(_) | Step::Sweep => {}
            // The map of a restored shard says how old its slots are.
            Step::Learn(_) | Step::Add { .. } if shard.is_restored() => {}
            // A removal may end late, when another command has let the shard stay.
            Step::Learn(map) if shard.is_needed() && map.location(own).is_some_and(is_removed) => {}
            Step::Learn(map) => {
                shard.map.merge(map);
                if is_on(Mutant::MapGrantsSlots) {
                    shard.standing.owned = shard.owned().with(&shard.map.slots_of(own));
                }
            }
            Step::Add { shard: new, location } => {
                if shard.map.shards().all(|(known, _)| known != *new) {
                    shard.map.locate(*new, location);
                }
            }
            Step::Begin { slots, to, secret, after } => {
                let is_next = *after == shard.standing.last_move && *to != own;
                if is_next && shard.can_move(slots, *to) && shard.owned().covers(slots) {
                    shard.standing.last_move = revision;
                    shard.begin_move(MoveId { from: own, number: revision }, *to, slots, secret);
                }
            }
            Step::Expect { id, slots, secret } => {
                let is_later = id.number > shard.map.last_move(slots) || is_on(Mutant::OldMoveExpected);
                let is_foreign = id.from != own && shard.owned().common(slots).is_empty();
                if is_later && is_foreign && shard.can_move(slots, own) {
                    shard.standing.loaded = self.applied;
                    shard.begin_move(*id, own, slots, secret);
                }
            }
            Step::Release { id, target, .. } if shard.is_source_of(*id) => self.release(shard, *target),
            Step::Take(ticket) if shard.accepts(ticket) => {
                let slots = shard.standing.moving.take().map(|moving| moving.slots).unwrap_or_default();
                shard.map.assign(&slots, Owner { number: ticket.id.number, shard: own });
                let floor = if is_on(Mutant::OffsetNotRaised) { 0 } else { ticket.revision };
                let (owned, loaded) = (shard.owned().with(&slots), shard.standing.loaded);
                self.begin_era(shard, owned, floor, loaded);
            }
            Step::Abort(id) if shard.is_source_of(*id) => shard.standing.moving = None,
            Step::Finish(id)
                if shard.moving().is_some_and(|moving| moving.id == *id && moving.ticket.is_some()) =>
            {
                shard.standing.moving = None;
                shard.standing.sweep = (!is_on(Mutant::MoveBeforeSweep)).then(Vec::new);
            }
            Step::Cancel(id) if shard.is_target_of(*id) => {
                (shard.standing.moving, shard.standing.sweep) = (None, Some(Vec::new()));
            }
            // After its sweep, a restored shard has no keys of the slots that it gains.
            Step::Resume { slots, floor, map } if shard.is_restored() && !shard.is_sweeping() => {
                self.resume(shard, slots, *floor, map);
            }
            Step::Release { .. }
            | Step::Take(_)
            | Step::Abort(_)
            | Step::Finish(_)
            | Step::Cancel(_)
            | Step::Resume { .. } => {}
            _ => unreachable!("the server is built with the same version of the protocol's crate"),
        }
    }

    fn release(&mut self, shard: &mut Shard, after: Token) {
        let (index, revision) = (self.applied, self.applied + self.offset);
        let Some(Move { id, to, slots, ticket, .. }) = &mut shard.standing.moving else { return };
        let Some(location) = shard.map.location(*to).cloned() else { return };
        *ticket = Some(Ticket { id: *id, revision, seal: seal(&shard.standing.secret, revision) });
        shard.map.assign(slots, Owner { number: id.number, shard: *to });
        let departure = Departure { id: *id, slots: slots.clone(), to: *to, location, after };
        let value = &postcard::to_vec(&departure).expect("a departure serialises");
        self.history.make_room(index, History::record_bytes(Departure::KEY, value.len()));
        self.history.record(
            index,
            Departure::KEY,
            Event::Set { kind: ValueKind::STRING, deadline: None, value },
        );
        let owned = shard.owned().without(&departure.slots);
        self.begin_era(shard, owned, 0, index);
    }

    fn resume(&mut self, shard: &mut Shard, slots: &Slots, floor: Index, map: &Map) {
        shard.map.merge(map);
        shard.map.assign(slots, Owner { number: floor, shard: shard.standing.id });
        (shard.standing.is_restored, shard.standing.sweep) = (false, Some(Vec::new()));
        self.begin_era(shard, slots.clone(), floor, self.applied);
        self.history.forget_through(self.applied); // It has no departure of the slots that the shard has lost.
    }

    /// From this entry on the shard has the slots `owned`, and its revisions are above `floor`.
    fn begin_era(&mut self, shard: &mut Shard, owned: Slots, floor: Index, watched_from: Index) {
        self.offset = self.offset.max((floor + 1).saturating_sub(self.applied));
        let changed = owned.difference(shard.owned());
        shard.eras.begin(Era { first: self.applied, offset: self.offset, changed, watched_from });
        shard.standing.owned = owned;
        self.history.forget_through(shard.eras.oldest());
    }

    fn load_page(&mut self, standing: &mut Standing, page: &Page) {
        let is_next = |moving: &&mut Move| {
            let is_in_order = moving.pages == page.number || is_on(Mutant::PageLoadedOutOfOrder);
            moving.id == page.id && moving.to == standing.id && is_in_order
        };
        let Some(moving) = standing.moving.as_mut().filter(is_next) else { return };
        moving.pages = moving.pages.max(page.number + 1);
        for Copied { key, record } in page.keys().flatten().filter(|copied| moving.slots.has_key(copied.key))
        {
            let hash = self.map.hash(key);
            match record {
                Some(record) => self.put(hash, key, record),
                None => self.remove(hash, key),
            };
        }
        // Also after an empty page: a key may have been deleted at the source before the copy has reached it.
        standing.loaded = self.applied;
    }

    fn sweep(&mut self, standing: &mut Standing) {
        let Some(from) = standing.sweep.take() else { return };
        let mut foreign = Vec::new();
        for (at, item) in self.map.ascending(&from).enumerate() {
            if at == SWEEP_EXAMINES || foreign.len() == SWEEP_REMOVES {
                standing.sweep = Some(item.key.to_vec());
                break;
            }
            self.walked += 1;
            if slot_of(item.key).is_some_and(|slot| !standing.owned.contains(slot)) {
                foreign.push(Key::from(item.key));
            }
        }
        for key in foreign {
            self.remove(self.map.hash(&key), &key);
        }
    }
}

impl Shard {
    /// Whether this shard has begun the move as its source, and has not released the slots.
    pub(crate) fn is_source_of(&self, id: MoveId) -> bool {
        self.moving().is_some_and(|moving| moving.id == id && id.from == self.id() && moving.ticket.is_none())
    }

    /// The secret of a move whose source this shard is.
    pub(crate) fn secret_of(&self, id: MoveId) -> Option<Secret> {
        self.is_source_of(id).then_some(self.standing.secret)
    }

    /// Whether the ticket lets this shard take slots now.
    pub fn accepts(&self, ticket: &Ticket) -> bool {
        self.is_target_of(ticket.id) && ticket.seal == seal(&self.standing.secret, ticket.revision)
    }

    fn is_target_of(&self, id: MoveId) -> bool {
        self.moving().is_some_and(|moving| moving.id == id && moving.to == self.id())
    }

    /// Whether keys could be lost if this shard were stopped.
    fn is_needed(&self) -> bool {
        !self.owned().is_empty() || self.moving().is_some()
    }

    fn can_move(&self, slots: &Slots, to: ShardId) -> bool {
        let stays =
            self.map.location(to).is_some_and(|location| location.standing == shard::Standing::Member);
        stays && !slots.is_empty() && self.moving().is_none() && !self.is_sweeping() && !self.is_restored()
    }

    fn begin_move(&mut self, id: MoveId, to: ShardId, slots: &Slots, secret: &Secret) {
        self.standing.moving = Some(Move { id, to, slots: slots.clone(), pages: 0, ticket: None });
        self.standing.secret = *secret;
    }
}

/// Derives a ticket's seal from a move's secret. The secret itself is shown only to administrators. A client that had
/// it could make up a ticket with another revision.
fn seal(secret: &Secret, revision: Index) -> [u8; 16] {
    let mut seal = [0; 16];
    blake3::Hasher::new().update(secret).update(&revision.to_le_bytes()).finalize_xof().fill(&mut seal);
    seal
}
