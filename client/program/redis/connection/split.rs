//! Divides a unit that is too large, or whose keys are at several destinations, and joins the replies of its parts.

use std::collections::BTreeMap;

use quorate_protocol::shard::{Slots, slot_of};

use crate::redis::commands::{Command, Keys};
use crate::redis::engine::{Destination, Layout, Transaction, Unit, Watched};
use crate::redis::errors::is_outcome_unknown;
use crate::redis::resp::Reply;

/// Describes how to join the replies to the parts of a divided unit into one reply.
pub(super) struct MergePlan {
    /// The destination of each part, in ascending order.
    destinations: Vec<Destination>,
    kind: Kind,
}

enum Kind {
    /// `MGET`, with the destination of each key.
    Values(Vec<Destination>),
    /// Numbers are added up, and any other reply stands for all.
    Sum { writes: bool },
    /// A transaction, with the way to join the replies for each of its commands.
    Transaction(Vec<MergePlan>),
}

/// Divides a unit that [suits shards](Unit::suits_shards).
pub(super) fn divide(unit: Unit, layout: &Layout) -> (MergePlan, Vec<Unit>) {
    divide_beside(unit, &|key| layout.destination(key), Destination::Anywhere)
}

/// Divides a unit with keys in several slots in two. Each slot stays in one part, and so stays atomic.
pub(super) fn halve(unit: Unit) -> (MergePlan, Vec<Unit>) {
    let slots: Slots = unit.keys().filter_map(|key| slot_of(key)).collect();
    let middle = slots.iter().nth(slots.len() / 2);
    // These destinations only tell the halves apart.
    divide_beside(unit, &|key| Destination::Shard((slot_of(key) >= middle).into()), Destination::Anywhere)
}

/// Divides a unit by the destinations of its keys. A command without keys goes to the destination `beside`.
fn divide_beside(
    unit: Unit,
    destination_of: &dyn Fn(&[u8]) -> Destination,
    beside: Destination,
) -> (MergePlan, Vec<Unit>) {
    let first = unit.keys().next().map_or(beside, |key| destination_of(key));
    match unit {
        Unit::Command(command) if matches!(command.spec.keys, Keys::All | Keys::Pairs) => {
            divide_keys(&command, destination_of)
        }
        Unit::Transaction(transaction) => {
            let (mut parts, mut plans) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
            for (plan, pieces) in
                transaction.units.into_iter().map(|unit| divide_beside(unit, destination_of, first))
            {
                plan.destinations
                    .iter()
                    .zip(pieces)
                    .for_each(|(destination, piece)| parts.entry(*destination).or_default().push(piece));
                plans.push(plan);
            }
            let plan =
                MergePlan { destinations: parts.keys().copied().collect(), kind: Kind::Transaction(plans) };
            let part = |units| Unit::Transaction(Transaction { watched: Watched::new(), units }.into());
            (plan, parts.into_values().map(part).collect())
        }
        whole => (MergePlan { destinations: vec![first], kind: Kind::Sum { writes: false } }, vec![whole]),
    }
}

fn divide_keys(command: &Command, destination_of: &dyn Fn(&[u8]) -> Destination) -> (MergePlan, Vec<Unit>) {
    let of_keys: Vec<_> = command.keys().map(|key| destination_of(key)).collect();
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    for (destination, words) in
        of_keys.iter().zip(command[1..].chunks(if command.spec.keys == Keys::Pairs { 2 } else { 1 }))
    {
        parts.entry(*destination).or_default().extend_from_slice(words);
    }
    let kind = if command.name() == "mget" {
        Kind::Values(of_keys)
    } else {
        Kind::Sum { writes: command.may_write() }
    };
    let plan = MergePlan { destinations: parts.keys().copied().collect(), kind };
    (plan, parts.into_values().map(|words| Unit::Command(command.with(words))).collect())
}

impl MergePlan {
    /// Takes the reply of each part. In a transaction, only the commands of a failed part get its error.
    pub(super) fn join(self, replies: Vec<Reply>) -> Reply {
        let errors: Vec<_> = replies
            .iter()
            .filter_map(|reply| if let Reply::Error(text) = reply { Some(text) } else { None })
            .collect();
        if let Some(&error) = errors.iter().find(|text| is_outcome_unknown(text)).or(errors.first()) {
            match (&self.kind, errors.len() < replies.len()) {
                (Kind::Transaction(_), true) => {}
                (Kind::Sum { writes: true }, true) => {
                    return Reply::error(format!("UNKNOWN only some of the keys were changed: {error}"));
                }
                _ => return Reply::Error(error.clone()),
            }
        }
        match self.kind {
            Kind::Values(of_keys) => of_keys.iter().map(items(self.destinations, replies)).collect(),
            Kind::Sum { .. } => replies.into_iter().fold(Reply::Null, |sum, reply| match (sum, reply) {
                (Reply::Integer(sum), Reply::Integer(more)) => Reply::Integer(sum + more),
                (_, reply) => reply,
            }),
            Kind::Transaction(plans) => {
                let mut next = items(self.destinations, replies);
                let join = |plan: Self| {
                    let pieces = plan.destinations.iter().map(&mut next).collect();
                    plan.join(pieces)
                };
                plans.into_iter().map(join).collect()
            }
        }
    }
}

/// Returns a function that takes the next item from the reply of a destination. An error stands for each of its items.
fn items(destinations: Vec<Destination>, replies: Vec<Reply>) -> impl FnMut(&Destination) -> Reply {
    let lists = replies
        .into_iter()
        .map(|reply| if let Reply::Array(items) = reply { Ok(items.into_iter()) } else { Err(reply) });
    let mut lists: BTreeMap<_, _> = destinations.into_iter().zip(lists).collect();
    move |destination| match lists.get_mut(destination).expect("each place has a part") {
        Ok(items) => items.next().expect("a part answers all that it was asked"),
        Err(error) => error.clone(),
    }
}
