//! The end of a copy: the source's leader holds back the writes to the slots, until the target has their last page.
//!
//! The writes wait here and are not refused, so that their clients need not poll. A hold exists only in the
//! leader's memory. So it ends with its leader, and by itself if the mover dies.
//!
//! A hold is short. If keys are left after a few pages, the writes go on, and another hold follows. That slows the
//! writers down until the copy catches up. If it still does not, the copy is given up, and the mover tries fewer slots.
//! Only the smallest move gets a hold that lasts to its end.
//!
//! # Invariant
//!
//! A release is appended only if the pages that the target has stored give the state of the slots after all
//! earlier entries of the log (R35).

use std::collections::VecDeque;

use quorate_protocol::extension::{Outcome, Write};
use quorate_protocol::request::WriteOptions;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::{Answer, MoveId, Stage};
use quorate_protocol::{Index, Term};

use crate::node::base::Context;
use crate::node::effects::{ClientId, Effects};
use crate::node::requester::Requester;
use crate::node::writes::HeldWrite;
use crate::replica::Time;
use crate::storage::store::Store;

/// A hold ends this long after the mover has last asked for a page.
const HOLD_MAX: Time = Time::from_millis(500);

/// A hold ends if the mover asks for a further page after this many, or after this time.
const HELD_PAGES_MAX: u64 = 4;
const HELD_READING_MAX: Time = Time::from_millis(25);

/// The slots of the smallest move that the movers of all releases try.
const SMALLEST_MOVE_SLOTS: usize = 2;

/// The most bytes of writes that wait. Further ones are refused as overloaded.
const WRITES_BYTES_MAX: usize = 32 << 20;

/// Holds begin once at most this many keys are left to read, or if this many pages in a row have not lowered
/// their number.
const KEYS_LEFT_TO_BEGIN_HOLD: usize = if cfg!(test) { 4 } else { 256 };
const PAGES_IN_VAIN: u32 = 4;

/// Short holds do not help if this many tries in a row have not lowered the number of keys left to read.
const HOLDS_IN_VAIN: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct Hold {
    active: Option<Active>,
    backlog: Option<Backlog>,
    writes: VecDeque<HeldWrite>,
    writes_bytes: usize,
    /// The movers that wait for a page, each with its number.
    readers: Vec<(Requester, MoveId, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Active {
    id: MoveId,
    term: Term,
    /// No entry after this one changes the slots.
    last: Index,
    until: Time,
    began: Time,
    first_page: u64,
    is_short: bool,
}

impl Active {
    fn is_over_before(&self, page: u64, now: Time) -> bool {
        let pages = page - self.first_page;
        self.is_short && (pages >= HELD_PAGES_MAX || pages > 0 && now >= self.began + HELD_READING_MAX)
    }
}

/// How the keys that are left to read have developed in a move.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    id: MoveId,
    fewest: usize,
    /// The pages outside holds, and the holds, since the number of keys left last reached a new low.
    in_vain: u32,
    needs_holds: bool,
}

impl Hold {
    /// Keeps a write until the hold ends.
    pub(crate) fn keep(
        &mut self,
        requester: Requester,
        options: WriteOptions,
        write: &Write<'_>,
    ) -> Result<(), Refusal> {
        if self.writes_bytes > WRITES_BYTES_MAX {
            return Err(Refusal::Overloaded(
                "too many writes wait for a slot that is moving: try again".into(),
            ));
        }
        let write = HeldWrite::new(requester, options, write);
        self.writes_bytes += write.memory_bytes();
        self.writes.push_back(write);
        Ok(())
    }

    /// The write that has waited longest, if the hold has ended. All of them must come before any new one.
    #[inline]
    pub(crate) fn next_to_resume(&mut self, store: &Store) -> Option<HeldWrite> {
        let next = self.writes.pop_front_if(|_| store.copy_progress().is_none_or(|copy| !copy.is_held))?;
        self.writes_bytes -= next.memory_bytes();
        Some(next)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.readers.is_empty()
    }

    pub(crate) fn forget(&mut self, client: ClientId) {
        self.readers.retain(|(requester, ..)| requester.client != client);
    }

    /// Answers the movers that wait for a page, once all entries from before the hold are applied. Otherwise they
    /// would need one more page, and the hold would last one commit longer.
    pub(crate) fn answer_due(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        if self.readers.is_empty()
            || self.active_hold(context).is_some_and(|hold| hold.last > context.replica.applied())
        {
            return;
        }
        for (requester, id, number) in std::mem::take(&mut self.readers) {
            let store = &mut context.base.storage.store;
            let page =
                store.copy_progress().filter(|copy| copy.id == id).and_then(|_| store.read_copy(number));
            let answer = page.zip(store.copy_progress()).map_or(Answer::Missing, |(page, copy)| {
                let stage = match copy.has_walked {
                    false => Stage::Walking,
                    true if self.may_release(context, id, number.saturating_add(1)) => Stage::Complete,
                    true => Stage::CatchingUp,
                };
                Answer::Page {
                    page,
                    stage,
                    revision: context.base.storage.store.revision(context.replica.applied()),
                }
            });
            requester.tell_result(Outcome::Shard(answer), effects);
        }
    }

    /// Takes a mover's request for a page, and begins or ends a hold if it is time for it.
    pub(super) fn read(
        &mut self,
        context: &mut Context<'_>,
        requester: Requester,
        id: MoveId,
        number: u64,
        effects: &mut impl Effects,
    ) -> Result<(), Refusal> {
        let copy = context.base.storage.store.copy_progress();
        if let Some(copy) = copy.filter(|copy| copy.id == id && copy.pages == number && copy.has_walked) {
            match self.active_hold(context) {
                Some(hold) if hold.is_over_before(number, context.now) => {
                    self.end(&mut context.base.storage.store)
                }
                Some(hold) => self.active = Some(Active { until: context.now + HOLD_MAX, ..hold }),
                None => self.maybe_begin(context, id, number, copy.noted),
            }
        }
        self.readers.push((requester, id, number));
        self.answer_due(context, effects);
        Ok(())
    }

    /// Whether the slots can be released now, if the target has stored this number of pages.
    pub(super) fn may_release(&self, context: &Context<'_>, id: MoveId, pages: u64) -> bool {
        let copy = context.base.storage.store.copy_progress();
        self.active_hold(context).is_some_and(|hold| hold.id == id && hold.last <= context.replica.applied())
            && copy.is_some_and(|copy| copy.pages == pages && copy.has_walked && copy.noted == 0)
    }

    pub(super) fn end(&mut self, store: &mut Store) {
        self.active = None;
        store.set_held(false);
    }

    /// Ends a hold that has lasted too long or is of no use, and refuses the writes whose deadline has passed.
    pub(super) fn tick(&mut self, context: &mut Context<'_>, effects: &mut impl Effects) {
        if !context.goes_on_leading() {
            context.base.storage.store.end_copy();
        }
        if self.active_hold(context).is_none_or(|hold| context.now >= hold.until) {
            self.end(&mut context.base.storage.store);
        }
        self.writes.retain(|write| {
            let is_overdue = write.requester.is_overdue(context.now);
            if is_overdue {
                self.writes_bytes -= write.memory_bytes();
                let why = "the key's slot is moving to another shard: try again";
                write.requester.refuse(Refusal::NotReady(why.into()), effects);
            }
            !is_overdue
        });
    }

    /// The hold, if it is of this node's present leadership and copy.
    fn active_hold(&self, context: &Context<'_>) -> Option<Active> {
        let id = context.base.storage.store.copy_progress()?.id;
        self.active.filter(|hold| {
            context.replica.is_leader() && (hold.term, hold.id) == (context.replica.term(), id)
        })
    }

    fn maybe_begin(&mut self, context: &mut Context<'_>, id: MoveId, pages: u64, noted: usize) {
        self.backlog.take_if(|backlog| backlog.id != id);
        let backlog =
            self.backlog.get_or_insert(Backlog { id, fewest: usize::MAX, in_vain: 0, needs_holds: false });
        backlog.in_vain = if noted < backlog.fewest { 0 } else { backlog.in_vain + 1 };
        backlog.fewest = backlog.fewest.min(noted);
        backlog.needs_holds |= noted <= KEYS_LEFT_TO_BEGIN_HOLD || backlog.in_vain >= PAGES_IN_VAIN;
        let (store, is_short) = (&mut context.base.storage.store, backlog.in_vain < HOLDS_IN_VAIN);
        let moving = store.shard().and_then(|own| own.moving());
        if !is_short && moving.is_some_and(|moving| moving.slots.len() > SMALLEST_MOVE_SLOTS) {
            store.end_copy();
        } else if backlog.needs_holds {
            let term = context.replica.term();
            let last = context.replica.last();
            let began = context.now;
            self.active =
                Some(Active { id, term, last, until: began + HOLD_MAX, began, first_page: pages, is_short });
            store.set_held(true);
        }
    }
}
