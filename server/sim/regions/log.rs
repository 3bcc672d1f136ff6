//! A region that is only a store. The test writes its entries, and carries its pages.

use quorate_protocol::entry::{self, Entry};
use quorate_protocol::extension::{self, Action, Keys, Payload, Timestamp};
use quorate_protocol::region::{
    Answer, Outcome, Page, Parcel, Position, Report, Request, Roster, State, Step, Survey, Version,
};
use quorate_protocol::request::{Mutation, Range, RangeEnd, Write};
use quorate_protocol::response::Refusal;
use quorate_protocol::{ClusterId, Index};

use super::PREFIX;
use crate::storage::store::{Applied, Region, Store};

pub(super) const KEY: &[u8] = b"s/key";

/// What each clock shows at first.
pub(super) const NOW: Timestamp = 1000;

pub(super) struct Log {
    pub(super) store: Store,
    pub(super) cluster: ClusterId,
    /// What its clock shows.
    pub(super) now: Timestamp,
    index: Index,
}

/// Regions that take writes.
pub(super) fn regions<const COUNT: usize>() -> [Log; COUNT] {
    let (mut logs, mut roster) =
        (std::array::from_fn(|id| Log::new(id as u8)), Roster::new(1, PREFIX.into(), 0));
    let seats = logs.each_ref().map(|log| log.take_seat(&mut roster));
    for (log, own) in logs.iter_mut().zip(seats) {
        log.step(Step::Join { roster: roster.clone(), own, is_first: true });
    }
    logs
}

/// The same, with the rules that came after release 0.1.2.
pub(super) fn upgraded<const COUNT: usize>() -> [Log; COUNT] {
    let mut logs = regions();
    logs.iter_mut().for_each(|log| _ = log.step(Step::Upgrade));
    exchange_all(&mut logs);
    logs
}

/// Lets one region merge all changes of another.
pub(super) fn carry(from: &Log, to: &mut Log) {
    loop {
        let parcel = from.parcel(to, to.merged(from));
        let (through, is_last) = (parcel.page.through, parcel.page.end.is_some());
        let step = if to.own().is_upgraded() { Step::Deliver(parcel) } else { Step::Merge(parcel.page) };
        assert_eq!(to.step(step), Outcome::Merged(through));
        if is_last {
            return;
        }
    }
}

/// Lets each region merge all changes of the others, and learn that they have its own.
pub(super) fn exchange_all(logs: &mut [Log]) {
    let count = logs.len();
    for pair in (0..3 * count * count).map(|turn| [turn / count % count, turn % count]) {
        if let Ok([from, to]) = logs.get_disjoint_mut(pair) {
            carry(from, to);
        }
    }
}

impl Log {
    pub(super) fn new(id: u8) -> Self {
        Self { store: Store::default(), cluster: ClusterId([id; 16]), now: NOW, index: 0 }
    }

    pub(super) fn take_seat(&self, roster: &mut Roster) -> u8 {
        roster.add(self.cluster, &format!("r{}", self.cluster.0[0]), &["host:1".into()]).unwrap().seat
    }

    pub(super) fn state(&self) -> State {
        self.own().state()
    }

    pub(super) fn version(&self) -> Option<Version> {
        self.store.version(KEY)
    }

    pub(super) fn value(&self) -> Option<&str> {
        self.store.get(KEY).map(|record| str::from_utf8(record.value).unwrap())
    }

    pub(super) fn write(&mut self, value: Option<&str>) {
        let set = |value| Mutation::Set { key: KEY, value };
        let write = Write::One(value.map(str::as_bytes).map_or(Mutation::Delete { key: KEY }, set)).into();
        self.apply(&Payload::Write { now: self.now, session: None, write });
    }

    pub(super) fn act(&mut self, key: &[u8], action: Action<'_>) {
        let write =
            extension::Write::Steps([extension::Step { key, condition: None, action }].into_iter().collect());
        self.apply(&Payload::Write { now: self.now, session: None, write });
    }

    /// Removes the key if it is due.
    pub(super) fn expire(&mut self) {
        self.apply(&Payload::Expire { now: self.now, keys: Keys(vec![KEY]) });
    }

    /// The same region, loaded from a checkpoint.
    pub(super) fn copy(&self) -> Self {
        let mut store = Store::default();
        store.make_room(self.store.keys());
        store.restore_extended();
        self.store.scan(&Range { start: b"", end: RangeEnd::Open }).for_each(|item| store.restore(item));
        store.restored(self.index);
        Self { store, ..*self }
    }

    pub(super) fn step(&mut self, step: Step) -> Outcome {
        match self.apply(&Payload::Region { now: self.now, step: step.into() }) {
            Applied::Region(outcome) => outcome,
            other => panic!("a step ends with {other:?}"),
        }
    }

    /// Removes the tombstones that may go.
    pub(super) fn tidy(&mut self) {
        while self.store.region().is_some_and(|own| own.horizon().is_some() || own.has_chores()) {
            self.step(Step::Tidy(Position::MAX));
        }
    }

    pub(super) fn merged(&self, from: &Self) -> Position {
        self.state().peer(from.state().own).map_or(0, |peer| peer.merged)
    }

    pub(super) fn page(&self, to: &Self, after: Position) -> Page {
        self.store.page(self.own(), to.state().own, after)
    }

    pub(super) fn parcel(&self, to: &Self, after: Position) -> Box<Parcel> {
        self.store.parcel(self.own(), to.state().own, after, self.now, true).into()
    }

    /// Answers as a leader that checks nothing before it appends a step.
    pub(super) fn answer(&mut self, request: Request) -> Result<Answer, Refusal> {
        Ok(match request {
            Request::Get(key) => Answer::Found {
                version: self.store.version(&key),
                floor: self.own().floor(),
                view: self.own().view(),
            },
            Request::Step(step) => {
                let outcome = self.step(step);
                outcome.refusal().map_or(Ok(()), Err)?;
                Answer::Stepped { outcome, view: self.store.region().map(Region::view) }
            }
            Request::Time => Answer::Time(self.now),
            Request::Deliver { parcel, .. } => self.answer(Request::Step(Step::Deliver(parcel)))?,
            Request::Fetch { to, after, compares, .. } => {
                Answer::Parcel(self.store.parcel(self.own(), to, after, self.now, compares))
            }
            Request::Survey => {
                let mut survey = Survey::new(self.report());
                survey.is_upgraded = self.store.region().is_some_and(Region::is_upgraded);
                Answer::Survey(survey)
            }
            Request::Measure { prefix, from } => self.store.measure(&prefix, &from),
            Request::Room(_) => Answer::Room { bytes: 0, bytes_max: u64::MAX },
            _ => Answer::Report(self.report()),
        })
    }

    fn report(&self) -> Report {
        Report { cluster: self.cluster, now: self.now, state: self.store.region().map(Region::state) }
    }

    pub(super) fn own(&self) -> &Region {
        self.store.region().expect("it is a region")
    }

    fn apply(&mut self, payload: &Payload<'_>) -> Applied {
        self.index += 1;
        let mut bytes = Vec::new();
        entry::encode_extension(1, self.index, payload, &mut bytes);
        self.store.apply_entry(&Entry::parse(&bytes).unwrap()).unwrap()
    }
}
