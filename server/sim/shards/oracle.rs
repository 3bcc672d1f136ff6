//! Follows the committed entries of all shards, and says what each slot must hold. It shares no code with the store.
//!
//! The oracle has one model of each slot, wherever that is, and knows nothing of copies: a release takes slots from
//! their shard, and a take gives them to the target with all their history. So a store or an answer differs from it
//! if a move has lost, doubled or revived anything.
//!
//! The revisions of a slot rise from shard to shard. So a read is right if its shard owned the slot at the revision
//! in its token, and if it shows the model at that revision. It is stale if the slot has changed between that revision
//! and the one that it had to see.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use quorate_protocol::entry::{Entry, Payload};
use quorate_protocol::extension::{self, Timestamp, Write, WriteResult};
use quorate_protocol::request::{SessionSequence, Token};
use quorate_protocol::response::Receipt;
use quorate_protocol::shard::{MoveId, ShardId, Slots, Step, mark, shard_of, unmark};
use quorate_protocol::{Index, Term, parse};

use super::plan::{KEYS, Revisions, TAGS, call_of, key, slot, tag_of, tags_in};
use crate::sim::keys::Keys;
use crate::sim::sessions::{First, Sessions, Verdict};
use crate::sim::world::network::Host;
use crate::sim::world::seed::{Moment, count, count_if, note};
use crate::storage::store::Store;

/// The number of an application's write. It may be sent to several shards.
pub(super) type Call = u64;

#[derive(Default)]
pub(super) struct Oracle {
    logs: BTreeMap<ShardId, Log>,
    /// All moves that may have begun, by source and number.
    moves: BTreeMap<(ShardId, Index), Move>,
    /// The slots of the move that was last expected by its target.
    pub(super) moving: Slots,
    /// The shards that have released each tag.
    former_owners: [BTreeSet<ShardId>; TAGS],
    pub(super) keys: [Keys; TAGS],
    /// The last change of each tag.
    pub(super) latest: Revisions,
    /// For each tag: when a node has answered a read of it, to which machine, and at which revision.
    pub(super) reads: [Vec<(Moment, Host, Index)>; TAGS],
    last_call: Call,
    executed: BTreeMap<Call, (Index, WriteResult)>,
    refused: BTreeSet<Call>,
    /// The receipts without a result, each with whether it has ended its call before the commit.
    receipts: Vec<(Call, Receipt, bool)>,
}

#[derive(Default)]
struct Log {
    entries: Vec<Committed>,
    offset: Index,
    /// The slots of the shard, each time from an index on.
    owned: Vec<(Index, Slots)>,
    has_joined: bool,
    sessions: Sessions,
    /// The revisions after which watches go on here, when they follow slots from another shard.
    departures: BTreeSet<Index>,
}

struct Committed {
    term: Term,
    checksum: u32,
    revision: Index,
    call: Option<Call>,
}

struct Move {
    slots: Slots,
    to: ShardId,
    /// The revision of the release.
    released: Option<Index>,
}

pub(super) enum OwnerChange {
    Released { id: MoveId, to: ShardId },
    Taken { by: ShardId },
}

impl Log {
    fn owned_at(&self, index: Index) -> &Slots {
        &self.owned.iter().rfind(|(from, _)| *from <= index).expect("the first is from 0 on").1
    }

    /// The committed entry that a token names, and its index.
    fn find(&self, Token { term, index: revision }: Token) -> Option<(Index, &Committed)> {
        let at = self.entries.binary_search_by_key(&revision, |entry| entry.revision).ok()?;
        Some((at as Index, &self.entries[at])).filter(|(_, entry)| entry.term == unmark(term).0)
    }
}

impl Oracle {
    pub(super) fn new(shards: RangeInclusive<ShardId>) -> Self {
        let log = |shard| Log {
            entries: vec![Committed { term: 0, checksum: 0, revision: 0, call: None }],
            owned: vec![(0, if shard == 1 { Slots::all() } else { Slots::default() })],
            ..Log::default()
        };
        Self { logs: shards.map(|shard| (shard, log(shard))).collect(), ..Self::default() }
    }

    /// The last entry that any node of a shard has applied.
    pub(super) fn last(&self, shard: ShardId) -> Index {
        self.logs[&shard].entries.len() as Index - 1
    }

    pub(super) fn last_token(&self, shard: ShardId) -> Token {
        let last = &self.logs[&shard].entries[self.last(shard) as usize];
        Token { term: mark(last.term, shard), index: last.revision }
    }

    pub(super) fn is_departure(&self, to: ShardId, after: Token) -> bool {
        self.logs[&to].departures.contains(&after.index)
    }

    pub(super) fn owned(&self, shard: ShardId) -> &Slots {
        self.logs[&shard].owned_at(Index::MAX)
    }

    /// Takes an entry that a node has applied.
    pub(super) fn applied(&mut self, shard: ShardId, entry: &Entry<'_>) -> Option<OwnerChange> {
        let index = entry.index;
        let term = entry.term;
        let checksum = entry.checksum();
        if let Some(known) = self.logs[&shard].entries.get(index as usize) {
            assert_eq!(
                (known.term, known.checksum),
                (term, checksum),
                "entry {index} of shard {shard} differs"
            );
            return None;
        }
        assert_eq!(index, self.last(shard) + 1, "shard {shard} skips an entry");
        let (mut change, mut call) = (None, None);
        if let Some((now, session, write)) = entry.any_write() {
            call = self.write(shard, index, now, session, write);
        } else if let Ok(Payload::OpenSession) = entry.payload() {
            self.log(shard).sessions.open(index);
        } else if let Ok(Payload::EndSessions(ended)) = entry.payload() {
            self.log(shard).sessions.end(&ended);
        } else if let Some(step) = entry.shard_step() {
            change = self.step(shard, index, step);
        } else if let Some(Ok(extension::Payload::Expire { now, keys })) = entry.extension() {
            let revision = index + self.logs[&shard].offset;
            for key in keys.0 {
                if self.owned(shard).contains(slot(tag_of(key))) {
                    count_if(
                        !self.former_owners[tag_of(key)].is_empty(),
                        "expiries in slots that have moved",
                    );
                    self.change(tag_of(key), revision, |keys| keys.expire(revision, now, key));
                }
            }
        }
        let log = self.log(shard);
        log.entries.push(Committed { term, checksum, revision: index + log.offset, call });
        change
    }

    fn log(&mut self, shard: ShardId) -> &mut Log {
        self.logs.get_mut(&shard).expect("the plan has this shard")
    }

    fn write(
        &mut self,
        shard: ShardId,
        index: Index,
        now: Timestamp,
        session: Option<SessionSequence>,
        bytes: &[u8],
    ) -> Option<Call> {
        let write = parse::<Write<'_>>(bytes).unwrap();
        let call = call_of(&write)?;
        if let Some(session) = session {
            let sessions = &mut self.log(shard).sessions;
            if sessions.judge(index, session, bytes) != Verdict::Do {
                count("writes that are repeated after a lost try");
                return Some(call);
            }
            // The true result is kept by call, as a call may go to several shards.
            let result = WriteResult::Applied { existed: 0 };
            sessions.done(session, First { index, write: bytes.to_vec(), result });
        }
        let revision = index + self.logs[&shard].offset;
        let tag = tag_of(write.steps().next().unwrap().key);
        let mut result = WriteResult::Moved;
        if self.owned(shard).contains(slot(tag)) {
            result = self.change(tag, revision, |keys| keys.write(revision, now, &write));
            assert!(!self.refused.contains(&call), "write {call} happens, but was refused");
            let first = self.executed.insert(call, (revision, result));
            assert_eq!(first, None, "write {call} happens again, at shard {shard}");
        }
        note(|| format!("shard {shard} commits write {call} to tag {tag} at {revision}: {result:?}"));
        Some(call)
    }

    fn change<T>(&mut self, tag: usize, revision: Index, change: impl FnOnce(&mut Keys) -> T) -> T {
        assert!(revision >= self.latest[tag], "the revisions of tag {tag} fall to {revision}");
        let result = change(&mut self.keys[tag]);
        if self.keys[tag].changes(revision - 1, revision).next().is_some() {
            self.latest[tag] = revision;
        }
        result
    }

    fn step(&mut self, shard: ShardId, index: Index, step: Step) -> Option<OwnerChange> {
        let revision = index + self.logs[&shard].offset;
        note(|| format!("shard {shard} commits at {revision}: {:.170}", format!("{step:?}")));
        match step {
            Step::Join { map, .. } if !self.logs[&shard].has_joined => {
                self.log(shard).has_joined = true;
                self.log(shard).owned.push((index, map.slots_of(shard)));
            }
            // If the shard ignores this step, nobody learns the number.
            Step::Begin { slots, to, .. } => {
                _ = self.moves.insert((shard, revision), Move { slots, to, released: None })
            }
            Step::Expect { id, slots, .. } if self.moves.contains_key(&(id.from, id.number)) => {
                self.moving = slots
            }
            Step::Abort(id) if self.moves.get(&(shard, id.number))?.released.is_none() => {
                count("aborted moves");
                self.moves.remove(&(shard, id.number));
            }
            Step::Release { id, target, .. } => {
                let moved =
                    self.moves.get_mut(&(shard, id.number)).filter(|moved| moved.released.is_none())?;
                moved.released = Some(revision);
                let (slots, to) = (moved.slots.clone(), moved.to);
                assert!(self.owned(shard).covers(&slots), "shard {shard} releases slots of others: {slots}");
                tags_in(&slots).for_each(|tag| _ = self.former_owners[tag].insert(shard));
                let owned = self.owned(shard).without(&slots);
                self.log(shard).owned.push((index, owned));
                self.log(to).departures.insert(target.index);
                return Some(OwnerChange::Released { id, to });
            }
            Step::Take(ticket) => {
                let Move { slots, to, released } = self.moves.remove(&(ticket.id.from, ticket.id.number))?;
                assert_eq!(
                    (to, released),
                    (shard, Some(ticket.revision)),
                    "the ticket is not that of a release"
                );
                self.take(shard, index, &slots, ticket.revision);
                return Some(OwnerChange::Taken { by: shard });
            }
            _ => {}
        }
        None
    }

    fn take(&mut self, shard: ShardId, index: Index, slots: &Slots, released: Index) {
        for other in self.logs.keys() {
            assert!(
                self.owned(*other).common(slots).is_empty(),
                "shard {shard} takes slots of shard {other}"
            );
        }
        let former = || tags_in(slots).map(|tag| &self.former_owners[tag]);
        count("moves");
        count_if(former().any(|owners| owners.contains(&shard)), "moves back");
        count_if(
            former().any(|owners| owners.len() == 2 && !owners.contains(&shard)),
            "moves to a third shard",
        );
        let (owned, log) = (self.owned(shard).with(slots), self.log(shard));
        count_if(released > index + log.offset + 100, "revisions that leap");
        log.offset = log.offset.max((released + 1).saturating_sub(index));
        log.owned.push((index, owned));
    }

    /// Checks the slots of a store that has applied the entry `index`, and their keys. The model never gives a slot to
    /// two shards, so the stores do not either.
    pub(super) fn check_store(&self, shard: ShardId, index: Index, store: &Store) {
        let log = &self.logs[&shard];
        let (owned, revision) = (log.owned_at(index), log.entries[index as usize].revision);
        let found = store.shard().map_or(log.owned_at(0), |shard| shard.owned());
        assert_eq!(found, owned, "shard {shard} has other slots at entry {index}");
        assert_eq!(store.revision(index), revision, "entry {index} of shard {shard} has another revision");
        for key in tags_in(owned).flat_map(|tag| (tag..KEYS).step_by(TAGS).map(key)) {
            let wanted = self.keys[tag_of(&key)].get(&key, revision);
            assert_eq!(
                store.get(&key),
                wanted,
                "shard {shard} has another {} at {revision}",
                key.escape_ascii()
            );
        }
    }

    /// Checks that a read of some slots may be answered at this token.
    pub(super) fn check_token(&self, token: Token, slots: &Slots) {
        let (shard, revision) = (shard_of(token), token.index);
        let log = &self.logs[&shard];
        let (index, _) = log.find(token).unwrap_or_else(|| panic!("{token:?} names no committed entry"));
        assert!(log.owned_at(index).covers(slots), "shard {shard} answers at {revision} for slots of others");
        count_if(!self.owned(shard).covers(slots), "reads at a former owner");
    }

    pub(super) fn next_call(&mut self) -> Call {
        self.last_call += 1;
        self.last_call
    }

    /// The revision and the result of a write that must have happened.
    pub(super) fn outcome(&self, call: Call) -> (Index, WriteResult) {
        *self
            .executed
            .get(&call)
            .unwrap_or_else(|| panic!("write {call} is acknowledged, but has not happened"))
    }

    pub(super) fn refused(&mut self, call: Call) {
        assert_eq!(self.executed.get(&call), None, "write {call} is refused, but has happened");
        self.refused.insert(call);
    }

    pub(super) fn received(&mut self, call: Call, receipt: Receipt, is_last: bool) {
        self.receipts.push((call, receipt, is_last && !receipt.survives_failover));
    }

    /// Only a failover may undo what a receipt has said: a move must neither send the write on, nor renumber it.
    pub(super) fn check_receipts(&self) {
        for (call, Receipt { term, index, .. }, is_early) in &self.receipts {
            let token = Token { term: *term, index: *index };
            let log = &self.logs[&shard_of(token)];
            if let Some((_, entry)) = log.find(token) {
                assert_eq!(entry.call, Some(*call), "the receipt of write {call} names another entry");
                assert!(self.outcome(*call).0 <= *index, "write {call} is sent on after its receipt");
            }
            // An entry before the receipt's is an earlier attempt, which was sent on before the shard had the slot.
            let survives = |entry: &Committed| {
                (entry.call, entry.term) == (Some(*call), unmark(*term).0) && entry.revision >= *index
            };
            if *is_early && log.entries.iter().any(survives) {
                assert_eq!(
                    self.outcome(*call).0,
                    *index,
                    "write {call} has another revision than its receipt"
                );
            }
        }
    }
}
