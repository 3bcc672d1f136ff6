//! Moves slots out of the archived cluster and into it. The test is the mover, and shard 2.

use quorate_protocol::ClusterId;
use quorate_protocol::extension::Record;
use quorate_protocol::shard::{
    self, Copied, Location, Map, MoveId, Page, Report, Secret, Slots, Stage, Step, Ticket, slot_of,
};

use super::scenario::{Scenario, all_keys, padded};
use super::*;

const MOVER: ClientId = 9;
const SECRET: Secret = [7; 16];

/// How far the log of shard 2 is ahead.
const LEAD: Index = 1000;

/// A move during which the store has a key that the shard does not own.
pub(super) enum OpenMove {
    Released(MoveId),
    Loaded { id: MoveId, key: String, value: String },
}

fn first_map() -> Map {
    let location = |id| Location::new(ClusterId([id; 16]), vec!["host:1".into()]);
    let mut map = Map::new(vec![location(1)]);
    map.locate(2, &location(2));
    map
}

fn slots_of(key: &str) -> Slots {
    slot_of(key.as_bytes()).into_iter().collect()
}

impl Scenario {
    /// Does the first or the second half of a move.
    pub(super) fn advance_move(&mut self) {
        if self.leader_store().shard().is_none() {
            self.step(Step::Join { shard: 1, map: first_map(), replaces: false });
        }
        match self.open_move.take() {
            Some(OpenMove::Released(id)) => _ = self.step(Step::Finish(id)),
            Some(OpenMove::Loaded { id, key, value }) => self.take(id, key, value),
            None => {
                self.finish_sweep();
                let slots = &self.history().present().slots;
                let (owned, foreign): (Vec<_>, Vec<_>) =
                    all_keys().partition(|key| slots.has_key(key.as_bytes()));
                self.open_move = Some(if foreign.len() > self.random.usize(..2) {
                    let key = self.random.choice(foreign).unwrap();
                    self.load(key)
                } else {
                    let key = self.random.choice(owned).unwrap();
                    self.release(&key)
                });
            }
        }
    }

    /// Lets a restored shard serve the slots that it had.
    pub(super) fn resume_shard(&mut self) {
        self.finish_sweep();
        let slots = self.history().present().slots.clone();
        let step = Step::Resume { slots, floor: self.revision() + LEAD, map: first_map() };
        let revision = self.step(step).token.index;
        self.note_change(revision, |state| state.keys.retain(|key, _| state.slots.has_key(key.as_bytes())));
    }

    fn release(&mut self, key: &str) -> OpenMove {
        let after = self.leader_store().shard().unwrap().state().last_move;
        let begun = self.step(Step::Begin { slots: slots_of(key), to: 2, secret: SECRET, after });
        let id = begun.state.unwrap().moving.unwrap().id;
        let is_complete = |pages: &u64| {
            let answer = self.ask_shard(shard::Request::Read { id, pages: pages - 1 });
            matches!(
                answer.result(),
                extension::Outcome::Shard(shard::Answer::Page { stage: Stage::Complete, .. })
            )
        };
        let pages = (1..1000).find(is_complete).unwrap();
        let released = self.step(Step::Release { id, pages, target: Token::default() });
        let ticket = released.state.unwrap().moving.unwrap().ticket.unwrap();
        self.note_change(ticket.revision, |state| {
            state.slots = state.slots.without(&slots_of(key));
            state.keys.remove(key);
        });
        self.see("move out");
        OpenMove::Released(id)
    }

    /// The key has the number of the move as its revision.
    fn load(&mut self, key: String) -> OpenMove {
        let id = MoveId { from: 2, number: self.revision() + LEAD };
        self.step(Step::Expect { id, slots: slots_of(&key), secret: SECRET });
        let value = self.next_value();
        let mut page = Page { id, number: 0, bytes: Vec::new() };
        let bytes = padded(&value).into_bytes();
        page.push(&Copied { key: key.as_bytes(), record: Some(Record::plain(id.number, &bytes)) });
        self.step(Step::Load(page));
        OpenMove::Loaded { id, key, value }
    }

    fn take(&mut self, id: MoveId, key: String, value: String) {
        let mut seal = [0; 16];
        blake3::Hasher::new().update(&SECRET).update(&id.number.to_le_bytes()).finalize_xof().fill(&mut seal);
        let revision = self.step(Step::Take(Ticket { id, revision: id.number, seal })).token.index;
        self.note_change(revision, |state| {
            state.slots = state.slots.with(&slots_of(&key));
            state.keys.insert(key, (value, id.number));
        });
        self.see("move in");
    }

    fn finish_sweep(&mut self) {
        self.run_timers(2);
        assert!(!self.leader_store().shard().unwrap().is_sweeping());
    }

    /// The revision of the last applied entry.
    fn revision(&mut self) -> Index {
        self.report(shard::Request::Report).token.index
    }

    fn step(&mut self, step: Step) -> Report {
        self.report(shard::Request::Step(step))
    }

    fn report(&mut self, request: shard::Request) -> Report {
        match self.ask_shard(request).result() {
            extension::Outcome::Shard(shard::Answer::Report(report)) => *report,
            other => panic!("no report: {other:?}"),
        }
    }

    fn ask_shard(&mut self, request: shard::Request) -> Answer {
        self.world.ask_extension(self.leader, MOVER, extension::Operation::Shard(request))
    }
}
