//! Divides a unit that is too large, or whose keys are at several places, and joins the replies of its parts.

use std::collections::BTreeMap;

use quorate_client::shards::HOME;
use quorate_protocol::shard::{Slots, slot_of};

use crate::redis::commands::{Command, Keys};
use crate::redis::engine::{Layout, Place, Unit, Watched};
use crate::redis::resp::Reply;

/// How the replies of the parts become that of the whole.
pub(super) struct Seam {
    /// The place of each part, in ascending order.
    places: Vec<Place>,
    kind: Kind,
}

enum Kind {
    /// `MGET`, with the place of each key.
    Values(Vec<Place>),
    /// Numbers are added up, and any other reply stands for all.
    Sum { writes: bool },
    /// With the seam of each command.
    Transaction(Vec<Seam>),
}

/// Divides a unit that [suits shards](Unit::suits_shards).
pub(super) fn divide(unit: Unit, layout: &Layout) -> (Seam, Vec<Unit>) {
    divide_beside(unit, &|key| layout.place(key), Place::Anywhere)
}

/// Divides such a unit of several slots in two. Each slot stays in one part, and so stays atomic.
pub(super) fn halve(unit: Unit) -> (Seam, Vec<Unit>) {
    let slots: Slots = unit.keys().filter_map(|key| slot_of(key)).collect();
    let middle = slots.iter().nth(slots.len() / 2);
    divide_beside(unit, &|key| Place::Slot(HOME, (slot_of(key) >= middle).into()), Place::Anywhere)
}

/// A command without keys goes to the place `beside`.
fn divide_beside(unit: Unit, place_of: &dyn Fn(&[u8]) -> Place, beside: Place) -> (Seam, Vec<Unit>) {
    let first = unit.keys().next().map_or(beside, |key| place_of(key));
    match unit {
        Unit::Command(command) if matches!(command.spec.keys, Keys::All | Keys::Pairs) => {
            divide_keys(&command, place_of)
        }
        Unit::Transaction(transaction) => {
            let (mut parts, mut seams) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
            for (seam, pieces) in transaction.1.into_iter().map(|unit| divide_beside(unit, place_of, first)) {
                seam.places
                    .iter()
                    .zip(pieces)
                    .for_each(|(place, piece)| parts.entry(*place).or_default().push(piece));
                seams.push(seam);
            }
            let seam = Seam { places: parts.keys().copied().collect(), kind: Kind::Transaction(seams) };
            (
                seam,
                parts.into_values().map(|units| Unit::Transaction((Watched::new(), units).into())).collect(),
            )
        }
        whole => (Seam { places: vec![first], kind: Kind::Sum { writes: false } }, vec![whole]),
    }
}

fn divide_keys(command: &Command, place_of: &dyn Fn(&[u8]) -> Place) -> (Seam, Vec<Unit>) {
    let of_keys: Vec<_> = command.keys().map(|key| place_of(key)).collect();
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    for (place, words) in
        of_keys.iter().zip(command[1..].chunks(if command.spec.keys == Keys::Pairs { 2 } else { 1 }))
    {
        parts.entry(*place).or_default().extend_from_slice(words);
    }
    let kind = if command.name() == "mget" {
        Kind::Values(of_keys)
    } else {
        Kind::Sum { writes: command.may_write() }
    };
    let seam = Seam { places: parts.keys().copied().collect(), kind };
    (seam, parts.into_values().map(|words| Unit::Command(command.with(words))).collect())
}

impl Seam {
    /// Takes the reply of each part. In a transaction, only the commands of a failed part get its error.
    pub(super) fn join(self, replies: Vec<Reply>) -> Reply {
        let errors: Vec<_> = replies
            .iter()
            .filter_map(|reply| if let Reply::Error(text) = reply { Some(text) } else { None })
            .collect();
        if let Some(&error) = errors.iter().find(|text| text.starts_with("UNKNOWN")).or(errors.first()) {
            match (&self.kind, errors.len() < replies.len()) {
                (Kind::Transaction(_), true) => {}
                (Kind::Sum { writes: true }, true) => {
                    return Reply::error(format!("UNKNOWN only some of the keys were changed: {error}"));
                }
                _ => return Reply::Error(error.clone()),
            }
        }
        match self.kind {
            Kind::Values(of_keys) => of_keys.iter().map(items(self.places, replies)).collect(),
            Kind::Sum { .. } => replies.into_iter().fold(Reply::Null, |sum, reply| match (sum, reply) {
                (Reply::Integer(sum), Reply::Integer(more)) => Reply::Integer(sum + more),
                (_, reply) => reply,
            }),
            Kind::Transaction(seams) => {
                let mut next = items(self.places, replies);
                let join = |seam: Self| {
                    let pieces = seam.places.iter().map(&mut next).collect();
                    seam.join(pieces)
                };
                seams.into_iter().map(join).collect()
            }
        }
    }
}

/// Returns a function that takes the next item from the reply of a place. An error stands for each of its items.
fn items(places: Vec<Place>, replies: Vec<Reply>) -> impl FnMut(&Place) -> Reply {
    let lists = replies
        .into_iter()
        .map(|reply| if let Reply::Array(items) = reply { Ok(items.into_iter()) } else { Err(reply) });
    let mut lists: BTreeMap<_, _> = places.into_iter().zip(lists).collect();
    move |place| match lists.get_mut(place).expect("each place has a part") {
        Ok(items) => items.next().expect("a part answers all that it was asked"),
        Err(error) => error.clone(),
    }
}
