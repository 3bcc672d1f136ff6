//! Tests of the steps of a move, and of what a shard owns after them (R33, R34, R35).

use std::sync::Arc;

use quorate_protocol::ClusterId;
use quorate_protocol::entry::{self, Entry};
use quorate_protocol::extension::{Payload, Record, WriteResult};
use quorate_protocol::request::{self, Mutation, SessionSequence};
use quorate_protocol::shard::{Location, MoveId, Page, Step, Ticket};
use tempfile::TempDir;

use super::*;
use crate::storage::checkpoint::{
    self, BlockProblem, CheckpointError, CheckpointHeader, CheckpointWriter, Owner,
};
use crate::storage::disk::RealDisk;
use crate::storage::store::Applied;

const SECRET: Secret = [7; 16];
const CLUSTER: ClusterId = ClusterId([9; 16]);

/// A key of the first of two shards.
const KEY: &[u8] = b"b";

/// The store of a shard, and all steps that it has applied.
#[derive(Default)]
struct Log {
    store: Store,
    index: Index,
    steps: Vec<Step>,
}

impl Log {
    fn joined(shard: ShardId) -> Self {
        let map = Map::new([1, 2].map(|id| Location::new(ClusterId([id; 16]), vec!["host:1".into()])).into());
        let mut log = Self::default();
        log.store.keep_history(1 << 20);
        log.step(Step::Join { shard, map, replaces: false });
        log
    }

    fn apply(&mut self, encode: impl FnOnce(Index, &mut Vec<u8>) -> usize) -> Applied {
        self.index += 1;
        let mut bytes = Vec::new();
        encode(self.index, &mut bytes);
        self.store.apply_entry(&Entry::parse(&bytes).unwrap()).unwrap()
    }

    fn step(&mut self, step: Step) {
        self.steps.push(step.clone());
        self.apply(|index, out| entry::encode_extension(1, index, &Payload::Shard(step.into()), out));
    }

    fn set(&mut self, session: Option<SessionSequence>, value: &[u8]) -> Applied {
        self.write(session, Mutation::Set { key: KEY, value })
    }

    fn write(&mut self, session: Option<SessionSequence>, mutation: Mutation<'_>) -> Applied {
        let write = request::Write::One(mutation).into();
        self.apply(|index, out| {
            entry::encode_extension(1, index, &Payload::Write { now: 1, session, write }, out)
        })
    }

    fn shard(&self) -> &Shard {
        self.store.shard().unwrap()
    }

    fn token(&self) -> Token {
        self.store.public(Token { term: 1, index: self.index })
    }

    fn key(&self) -> Option<(Index, Vec<u8>)> {
        self.store.get(KEY).map(|found| (found.revision, found.value.to_vec()))
    }

    fn everything(&self) -> String {
        format!("{:?}", (self.shard(), self.store.offset, self.key()))
    }

    fn sweep(&mut self) {
        while self.shard().is_sweeping() {
            self.step(Step::Sweep);
        }
    }

    /// The store after it was written to a checkpoint and loaded.
    fn reloaded(&mut self, is_shard: bool) -> Result<Self, CheckpointError> {
        let header = CheckpointHeader {
            index: self.index,
            term: 1,
            cluster: CLUSTER,
            terms: vec![(1, 1)],
            members: Vec::new(),
            configuration: None,
            is_extended: true,
            is_shard,
        };
        let directory = TempDir::new().unwrap();
        let mut writer = CheckpointWriter::create(Arc::new(RealDisk), directory.path(), &header)?;
        self.store.begin_snapshot();
        let mut is_last = false;
        while !is_last {
            let block;
            (block, is_last) = checkpoint::next_block(&mut self.store);
            writer.block(&block)?;
        }
        drop(self.store.end_snapshot());
        writer.finish()?;
        let (mut store, owner) = (Store::default(), Owner { cluster: Some(CLUSTER), origin: None });
        checkpoint::load_newest(&RealDisk, directory.path(), owner, |item, (): &mut ()| {
            item.restore(&mut store)
        })?
        .unwrap();
        store.restored(self.index);
        Ok(Self { store, index: self.index, steps: Vec::new() })
    }
}

fn slots() -> Slots {
    slot_of(KEY).into_iter().collect()
}

/// Two shards. The first has the key, and much higher revisions.
fn two() -> (Log, Log) {
    let mut first = Log { index: 1000, ..Log::joined(1) };
    first.set(None, b"first");
    (first, Log::joined(2))
}

fn begin(source: &mut Log, target: &mut Log) -> MoveId {
    let (to, after) = (target.shard().id(), source.shard().state().last_move);
    source.step(Step::Begin { slots: slots(), to, secret: SECRET, after });
    source.store.begin_copy();
    let id = source.shard().moving().unwrap().id;
    target.step(Step::Expect { id, slots: slots(), secret: SECRET });
    id
}

fn release(source: &mut Log, target: &mut Log, id: MoveId) -> Ticket {
    let mut pages = 0;
    while source.store.copy_progress().is_some_and(|copy| !copy.has_walked || copy.noted > 0) {
        target.step(Step::Load(source.store.read_copy(pages).unwrap()));
        pages += 1;
    }
    source.step(Step::Release { id, pages, target: target.token() });
    source.shard().moving().unwrap().ticket.unwrap()
}

fn move_key(source: &mut Log, target: &mut Log) {
    let id = begin(source, target);
    let ticket = release(source, target, id);
    target.step(Step::Take(ticket));
    source.step(Step::Finish(id));
    source.sweep();
}

#[test]
fn a_shard_is_the_same_after_a_checkpoint() {
    let (mut first, mut second) = two();
    second.apply(|index, out| entry::encode(1, index, &entry::Payload::OpenSession, out));
    let session = Some(SessionSequence { session: second.index, sequence: 1, lowest_open: 1 });
    assert_eq!(second.set(session, b"early"), Applied::Written(WriteResult::Moved));
    move_key(&mut first, &mut second);
    begin(&mut second, &mut first);
    for log in [&mut first, &mut second] {
        assert_eq!(log.reloaded(true).unwrap().everything(), log.everything());
    }

    let mut loaded = second.reloaded(true).unwrap();
    let late = loaded.set(session, b"early");
    assert!(matches!(late, Applied::Repeated(done) if done.result == WriteResult::Moved), "{late:?}");
    loaded.set(None, b"next");
    assert_eq!(loaded.key(), Some((loaded.token().index, b"next".to_vec())));
    assert!(loaded.token().index > 1000 && loaded.index < 100);
}

#[test]
fn only_the_checkpoint_of_a_shard_has_revisions_above_its_index() {
    let (mut first, mut second) = two();
    move_key(&mut first, &mut second);
    let refused = second.reloaded(false).err();
    assert!(
        matches!(refused, Some(CheckpointError::Refused { problem: BlockProblem::Record, .. })),
        "{refused:?}"
    );
}

#[test]
fn late_copies_of_all_steps_change_nothing_while_a_slot_moves_there_and_back() {
    let (mut source, mut target) = two();
    let repeat = |log: &mut Log| {
        for step in log.steps.clone() {
            let before = log.everything();
            log.step(step);
            let step = log.steps.pop();
            assert_eq!(log.everything(), before, "{step:?}");
        }
    };
    for round in 0..3 {
        let id = begin(&mut source, &mut target);
        [&mut source, &mut target].into_iter().for_each(repeat);
        source.set(None, &[round]);
        let (ticket, key) = (release(&mut source, &mut target, id), source.key());
        [&mut source, &mut target].into_iter().for_each(repeat);
        target.step(Step::Take(ticket));
        source.step(Step::Finish(id));
        source.sweep();
        // These come from a second mover, which takes the end of the move for a failure.
        source.step(Step::Abort(id));
        target.step(Step::Cancel(id));
        [&mut source, &mut target].into_iter().for_each(repeat);
        assert_eq!((source.key(), target.key()), (None, key));
        assert!(target.store.owns(KEY) && !source.store.owns(KEY) && target.token().index > ticket.revision);
        (source, target) = (target, source);
    }
}

#[test]
fn only_the_ticket_of_the_release_gives_the_slots_and_a_page_has_no_other_keys() {
    let (mut first, mut second) = two();
    let id = begin(&mut first, &mut second);
    let ticket = release(&mut first, &mut second, id);
    let mut page = Page { id, number: second.shard().moving().unwrap().pages, bytes: Vec::new() };
    page.push(&shard::Copied { key: b"a", record: Some(Record::plain(1, b"not moving")) });
    second.step(Step::Load(page));
    assert!(second.store.owns(b"a") && second.store.get(b"a").is_none());

    let other_move = MoveId { number: id.number + 1, ..id };
    for forged in [
        Ticket { seal: SECRET, ..ticket },
        Ticket { revision: 1, ..ticket },
        Ticket { id: other_move, ..ticket },
    ] {
        second.step(Step::Take(forged));
        assert!(!second.store.owns(KEY), "{forged:?}");
    }
    first.step(Step::Abort(id));
    assert!(!first.store.owns(KEY) && first.key().is_some(), "a release is final");
    second.step(Step::Take(ticket));
    assert!(second.store.owns(KEY));
}

#[test]
#[ignore = "slow: fills a limit"]
fn the_oldest_eras_are_forgotten_together_with_their_history() {
    let (mut first, mut second) = two();
    let (start, mut ends) = (first.token(), Vec::new());
    for _ in 0..520 {
        move_key(&mut first, &mut second);
        ends.push((first.index, first.token(), false));
        second.index += 100;
        move_key(&mut second, &mut first);
        ends.push((first.index, first.token(), true));
    }
    let (store, oldest) = (&first.store, first.shard().eras().oldest());
    assert!(oldest > start.index && store.history().oldest() >= oldest);
    assert_eq!(store.local(start), Some(Token::default()));
    ends.retain(|(index, ..)| *index >= oldest);
    assert_eq!(ends.len(), 1024);
    for (index, token, was_owned) in ends {
        assert_eq!(
            (store.local(token), store.revision(index)),
            (Some(Token { term: 1, index }), token.index)
        );
        assert_eq!(first.shard().has_owned(&slots(), index), was_owned);
    }
}

#[test]
fn a_revision_that_the_offset_has_skipped_names_no_entry() {
    let (mut first, mut second) = two();
    move_key(&mut first, &mut second);
    // An earlier shard with the same number may have given out this token.
    let skipped = second.store.local(Token { index: 500, ..second.token() }).unwrap();
    assert!(skipped.index <= second.index && skipped.term != 1, "{skipped:?}");
}

#[test]
fn a_copy_ends_although_new_keys_come_faster_than_it_runs() {
    let (mut first, mut second) = two();
    let key = |at: u64| format!("{{b}}{at:06}").into_bytes();
    // Each value fills a page. The queue keeps its last eight.
    let push = |log: &mut Log, at: u64| {
        log.write(None, Mutation::Set { key: &key(at + 8), value: &[7; 256] });
        log.write(None, Mutation::Delete { key: &key(at) });
    };
    (0..8).for_each(|at| push(&mut first, at));
    begin(&mut first, &mut second);
    let mut pages = 0;
    while let Some(copy) = first.store.copy_progress().filter(|copy| !copy.has_walked || copy.noted > 0) {
        assert!(pages < 100, "{copy:?}");
        // The hold can begin only after the walk.
        if !copy.has_walked {
            (0..2).for_each(|at| push(&mut first, 8 + 2 * pages + at));
        }
        second.step(Step::Load(first.store.read_copy(pages).unwrap()));
        pages += 1;
    }
    assert_eq!((first.store.application_keys(), second.store.application_keys()), (9, 9));
    assert!((0..300).all(|at| first.store.get(&key(at)) == second.store.get(&key(at))));
}

#[test]
fn a_target_owns_slots_only_from_their_last_page_on() {
    let (mut first, mut second) = two();
    let id = begin(&mut first, &mut second);
    let expected = second.index;
    first.write(None, Mutation::Delete { key: KEY });
    let ticket = release(&mut first, &mut second, id);
    let loaded = second.index;
    second.step(Step::Take(ticket));
    assert!(!second.shard().has_owned(&slots(), expected), "a watch from there would miss the delete");
    assert!(second.shard().has_owned(&slots(), loaded));
}
