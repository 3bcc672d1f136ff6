//! Applications that write, read and scan through the client's router, and check each answer.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use quorate_client::shards::{HOME, Router, ShardPage, items_per_shard, merge};
use quorate_client::{Consistency, Error};
use quorate_protocol::Index;
use quorate_protocol::extension::{
    self, Action, Expiry, Item, Keys, Record, Step, ValueKind, Write, WriteResult,
};
use quorate_protocol::request::{self, Acks, Expected, Mutation, Operation, RangeEnd, Token, WriteOptions};
use quorate_protocol::response::Outcome;
use quorate_protocol::shard::{ShardId, Slots, shard_of, unmark};

use super::calls::Caller;
use super::plan::{KEYS, Revisions, TAGS, key, number_of, slot, tag_of, tags_in};
use super::world;
use crate::mutant::{Mutant, is_on};
use crate::sim::world::calls::{extended, extended_outcome, outcome, plain};
use crate::sim::world::seed::{
    MILLISECOND, Moment, among, any, below, count, count_if, instant, note, now, one_in, one_of,
};
use crate::sim::world::tasks::sleep;

const TIMEOUT: Moment = 1500 * MILLISECOND;

pub(super) struct Client {
    pub(super) caller: Caller,
    pub(super) router: Router,
    /// Whether the client is of a release without shards: it sends plain requests, and only to its home.
    is_released: bool,
    /// What its session reads have to see.
    seen: Cell<Revisions>,
}

/// A tag, often one that is moving.
fn some_tag() -> usize {
    let moving: Vec<_> = world(|world| tags_in(&world.oracle.moving).collect());
    if moving.is_empty() || one_in(2) { among(TAGS) } else { one_of(&moving) }
}

fn some_key(tag: usize) -> usize {
    among(KEYS / TAGS) * TAGS + tag
}

fn some_value() -> Vec<u8> {
    format!("{:.<1$}", any(), among(100)).into()
}

impl Client {
    pub(super) fn new(home: ShardId, is_released: bool) -> Self {
        let caller = Caller::new(home, false);
        Self { router: Router::new(Arc::new(caller.clone())), caller, is_released, seen: Cell::default() }
    }

    /// Makes one call after the other, for ever.
    pub(super) async fn work(&self) {
        loop {
            sleep(below(100 * MILLISECOND)).await;
            let consistency = one_of(&[
                Consistency::Linearizable,
                Consistency::Session,
                Consistency::Session,
                Consistency::Local,
            ]);
            let done = match below(16) {
                0..8 => self.change(some_tag()).await,
                8..12 => self.get(some_key(some_tag()), consistency).await,
                12 if !self.is_released => self.get_many(consistency).await,
                13 if !self.is_released => {
                    self.take_token();
                    self.get(some_key(some_tag()), Consistency::Session).await
                }
                _ => {
                    let first = among(KEYS);
                    self.scan(first..KEYS.min(first + 1 + among(20)), consistency, one_of(&[3, 10, 100]))
                        .await
                }
            };
            let is_moved = done.is_err_and(|error| error.is_moved());
            assert!(!is_moved || self.is_released, "a call of a routing client ends as moved");
            count_if(is_moved, "refusals of a released client");
        }
    }

    /// Notes that later session reads have to see a tag at this revision.
    pub(super) fn has_seen(&self, tag: usize, revision: Index) {
        let mut seen = self.seen.get();
        seen[tag] = seen[tag].max(revision);
        self.seen.set(seen);
    }

    /// Gets a token from another client, as in `Client::see`. In a divided cluster, the client then has to see all that
    /// is committed.
    fn take_token(&self) {
        count("tokens of other clients");
        self.router.doubt();
        let latest = world(|world| world.oracle.latest);
        (0..TAGS).for_each(|tag| self.has_seen(tag, latest[tag]));
    }

    /// Gives all keys of a tag but its counter a value.
    pub(super) async fn fill(&self, tag: usize) -> Result<(), Error> {
        let pairs: Vec<_> =
            (tag..KEYS - TAGS).step_by(TAGS).map(|number| (key(number), some_value())).collect();
        let sets = pairs.iter().map(|(key, value)| Mutation::Set { key, value });
        self.write(WriteOptions::default(), &Write::Batch(sets.collect())).await
    }

    async fn change(&self, tag: usize) -> Result<(), Error> {
        let (one, other, counter) = (key(some_key(tag)), key(some_key(tag)), key(KEYS - TAGS + tag));
        let (key, value, expiry) = (&one[..], &some_value()[..], Expiry::After(1 + below(600)));
        let step = |key, action| Write::Steps(vec![Step { key, condition: None, action }]);
        let write = match below(if self.is_released { 6 } else { 10 }) {
            0 | 1 => Write::One(Mutation::Set { key, value }),
            2 => Write::One(Mutation::Delete { key }),
            3 => Write::Batch(vec![Mutation::Set { key, value }, Mutation::Delete { key: &other }]),
            4 | 5 => {
                // The key as it is now, or as this client has last seen it.
                let at = one_of(&[Index::MAX, self.seen.get()[tag]]);
                let revision =
                    world(|world| world.oracle.keys[tag].get(key, at).map(|record| record.revision));
                let expected = revision.map_or(Expected::Absent, Expected::Revision);
                Write::One(Mutation::CompareAndSet { key, expected, value })
            }
            6 => step(&counter[..], Action::Add { amount: 1, expiry: one_of(&[Expiry::Never, expiry]) }),
            _ => step(key, Action::Put { value, kind: ValueKind::STRING, expiry }),
        };
        let options = match below(8) {
            0 | 1 if !write.is_conditional() => {
                WriteOptions { acks: Acks::Copies(1), ..WriteOptions::default() }
            }
            2 => WriteOptions { progress: true, ..WriteOptions::default() },
            _ => WriteOptions::default(),
        };
        self.write(options, &write).await
    }

    async fn write(&self, options: WriteOptions, write: &Write<'_>) -> Result<(), Error> {
        let (call, until, tag) = (any(), now() + TIMEOUT, tag_of(write.steps().next().unwrap().key));
        let attempt = |shard| self.caller.write(shard, until, call, options, write);
        let written = match self.is_released {
            true => attempt(HOME).await,
            false => self.router.write(Some(slot(tag)), instant(until), attempt).await,
        };
        note(|| format!("client {self:p}: write {call} to tag {tag} ends with {written:?}"));
        match &written {
            Ok((receipt, None)) if !receipt.survives_failover => {
                count("writes that are answered before their commit")
            }
            Ok((receipt, result)) => {
                let (revision, wanted) = world(|world| world.oracle.outcome(call));
                if let Some(result) = result {
                    assert_eq!(
                        (receipt.index, *result),
                        (revision, wanted),
                        "write {call} has another outcome"
                    );
                }
                count(match wanted {
                    WriteResult::ConditionFailed { .. } => "failed conditions",
                    WriteResult::Counted(_) => "increments",
                    _ => "other writes",
                });
                self.has_seen(tag, revision);
            }
            Err(Error::OutcomeUnknown(_)) => count("unknown outcomes"),
            Err(_) => {
                count("refused writes");
                world(|world| world.oracle.refused(call));
            }
        }
        written.map(drop)
    }

    /// Reads at the owners of some slots, and checks their tokens. Returns their answers.
    async fn read(
        &self,
        slots: &Slots,
        consistency: Consistency,
        request: impl Fn(&Slots, request::Consistency) -> Vec<u8>,
    ) -> Result<Vec<(Slots, Vec<u8>)>, Error> {
        let (wanted, kind) = match consistency {
            Consistency::Linearizable => (world(|world| world.oracle.latest), "linearizable reads"),
            Consistency::Session => (self.seen.get(), "session reads"),
            Consistency::Local => (Revisions::default(), "local reads"),
        };
        let (until, request, was_refused) = (now() + TIMEOUT, &request, &Cell::new(false));
        let attempt = |shard, part: Slots, raised| async move {
            let its = if is_on(Mutant::NoProbe) && !was_refused.get() { consistency } else { raised };
            let answer = self.caller.read(shard, its, until, |its| request(&part, its)).await;
            let answer = answer.inspect_err(|_| was_refused.set(true))?;
            self.caller.saw(shard, token_of(&answer));
            Ok(answer)
        };
        let parts = match self.is_released {
            true => vec![(slots.clone(), attempt(HOME, slots.clone(), consistency).await?)],
            false => self.router.read(slots, consistency, instant(until), attempt).await?,
        };
        count(kind);
        count_if(was_refused.get(), "reads that are sent on");
        assert_eq!(&parts.iter().fold(Slots::default(), |all, (part, _)| all.difference(part)), slots);
        for (part, answer) in &parts {
            let token = token_of(answer);
            note(|| {
                let (shard, term, tags) =
                    (shard_of(token), unmark(token.term).0, Vec::from_iter(tags_in(part)));
                format!("client {self:p}: {kind} of tags {tags:?} at shard {shard}, {term}:{}", token.index)
            });
            world(|world| world.oracle.check_token(token, part, &wanted));
            tags_in(part).for_each(|tag| self.has_seen(tag, token.index));
        }
        Ok(parts)
    }

    async fn get(&self, number: usize, consistency: Consistency) -> Result<(), Error> {
        let (key, slots) = (&key(number), [slot(number % TAGS)].into_iter().collect());
        let parts = self
            .read(&slots, consistency, |_, consistency| plain(Operation::Get { consistency, key }))
            .await?;
        let Some(Outcome::Value { token, value }) = outcome(&parts[0].1) else {
            panic!("a get has no value")
        };
        world(|world| {
            let wanted = world.oracle.keys[tag_of(key)].get(key, token.index);
            assert_eq!(value, wanted.map(Into::into), "a get of {} is wrong", key.escape_ascii());
        });
        Ok(())
    }

    async fn get_many(&self, consistency: Consistency) -> Result<(), Error> {
        let keys = [(); 3].map(|()| key(some_key(some_tag())));
        let keys_in = |part: &Slots| {
            keys.iter().map(|key| &key[..]).filter(|key| part.has_key(key)).collect::<Vec<_>>()
        };
        let request = |part: &Slots, consistency| {
            extended(extension::Operation::GetMany { consistency, keys: Keys(keys_in(part)), values: true })
        };
        let slots = keys.iter().map(|key| slot(tag_of(key))).collect();
        for (part, answer) in self.read(&slots, consistency, request).await? {
            let extension::Outcome::Records { token, records, .. } = extended_outcome(&answer) else {
                panic!("a read of keys has no records")
            };
            world(|world| {
                let wanted = keys_in(&part)
                    .into_iter()
                    .map(|key| world.oracle.keys[tag_of(key)].get(key, token.index));
                assert_eq!(records, wanted.collect::<Vec<_>>(), "a read of several keys is wrong");
            });
        }
        Ok(())
    }

    /// Scans the keys with some numbers. Each page must have exactly those that exist in the part that it covers, and
    /// the next one goes on after it. So the scan is in order, has no key twice, and lacks none that has stayed.
    pub(super) async fn scan(
        &self,
        mut rest: Range<usize>,
        consistency: Consistency,
        items: usize,
    ) -> Result<(), Error> {
        let (reverse, slots) = (!self.is_released && one_in(2), &Slots::all());
        while !rest.is_empty() {
            let (start, end) = (key(rest.start), key(rest.end));
            let range = request::Range { start: &start, end: RangeEnd::Before(&end) };
            let request = |part: &Slots, consistency| {
                let (items_max, values) = (items_per_shard(items, part, slots) as u32, true);
                if self.is_released {
                    return plain(Operation::Scan { consistency, range, items_max });
                }
                extended(match self.router.map().map(|_| part.clone()) {
                    Some(slots) => extension::Operation::ScanSlots {
                        consistency,
                        range,
                        items_max,
                        reverse,
                        values,
                        slots,
                    },
                    None => extension::Operation::Scan { consistency, range, items_max, reverse, values },
                })
            };
            let parts = self.read(slots, consistency, request).await?;
            count_if(parts.len() > 1, if reverse { "merged pages in reverse" } else { "merged pages" });
            let page = merge(
                parts.into_iter().map(|(part, answer)| (part, page_of(&answer))).collect(),
                reverse,
                items,
            );
            let last = page.last.as_deref().map(number_of);
            let covered = |number: &usize| {
                last.is_none_or(|last| if reverse { *number >= last } else { *number <= last })
            };
            world(|world| {
                let record = |key: [u8; 5]| {
                    let record = world.oracle.keys[tag_of(&key)].get(&key, page.seen.of(&key))?;
                    Some((number_of(&key), record.revision, record.value))
                };
                let mut wanted: Vec<_> = rest.clone().filter(covered).map(key).filter_map(record).collect();
                if reverse {
                    wanted.reverse();
                }
                let found = page
                    .entries
                    .iter()
                    .map(|entry| (number_of(&entry.key), entry.revision, &entry.value[..]));
                assert_eq!(found.collect::<Vec<_>>(), wanted, "a page of a scan of {rest:?} is wrong");
            });
            let Some(last) = last else { break };
            let last = page.entries.last().map_or(last, |entry| number_of(&entry.key));
            assert!(rest.contains(&last), "a page ends outside its range");
            rest = if reverse { rest.start..last } else { last + 1..rest.end };
        }
        Ok(())
    }
}

fn token_of(answer: &[u8]) -> Token {
    use extension::Outcome::{Page, Records, SlotsPage};
    match outcome(answer) {
        Some(Outcome::Value { token, .. } | Outcome::Page { token, .. }) => token,
        _ => match extended_outcome(answer) {
            Records { token, .. } | Page { token, .. } | SlotsPage { token, .. } => token,
            other => panic!("a read is answered with {other:?}"),
        },
    }
}

fn page_of(answer: &[u8]) -> ShardPage {
    let whole = |token, items: &[Item<'_>], more: bool| {
        ShardPage::new(token, items, items.last().filter(|_| more).map(|item| item.key))
    };
    if let Some(Outcome::Page { token, items, more }) = outcome(answer) {
        let items = items.iter().map(|its| Item {
            key: its.key,
            record: Record::plain(its.versioned.revision, its.versioned.value),
        });
        return whole(token, &items.collect::<Vec<_>>(), more);
    }
    match extended_outcome(answer) {
        extension::Outcome::Page { token, items, more, .. } => whole(token, &items, more),
        extension::Outcome::SlotsPage { token, items, last } => ShardPage::new(token, &items, last),
        other => panic!("a scan is answered with {other:?}"),
    }
}
