//! [`Mover`]: tells two shards which step of a move comes next.
//!
//! The mover keeps no state, and nothing is lost if it dies, or if two run at once. It reads from the shards how
//! far they are, and goes on from there. `docs/internals/architecture.md` has the steps.
//!
//! # Invariant
//!
//! A report may be old unless it answers a step, which goes through the log. So only such a report lets the mover
//! throw keys away: the target cancels after the source's `Abort`, and the source finishes after the target's
//! `Take`.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::reason::Reason;
use quorate_protocol::response::Refusal;
use quorate_protocol::shard::{
    Answer, Map, Move, MoveId, Report, Request, Secret, ShardId, Slots, Stage, Standing, State, Step,
};

use super::{Boxed, Router, unknown};
use crate::model::error::{Error, ErrorKind, Explained};
use crate::runtime::{self, Timer};

/// The most slots of one move. Each move walks through all keys of its source, so there should be few.
const SLOTS_MAX: usize = 4096;

/// The mover gives up after this many failed moves in a row. It gives up one move after the source has held writes back
/// this often in vain.
const FAILURES_MAX: u32 = 12;

/// A source holds writes back for this long after the mover has asked for a page.
const SLOW_PAGE: Duration = Duration::from_millis(500);

/// While clients write to either shard, the mover rests this many times as long as a page has taken.
const REST_FACTOR: u32 = 3;
const REST_MAX: Duration = Duration::from_millis(100);

/// How often the mover asks whether a sweep has ended.
const SWEEP_POLL: Duration = Duration::from_millis(20);

/// After this many polls, the mover appends a step of the sweep itself. Unlike a poll, that step fails if the shard has
/// no quorum or its disk is full.
const SWEEP_POLLS_MAX: u32 = 50;

/// What a move is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MoveStage {
    /// The keys are being copied.
    Copying,
    /// The target owns the slots.
    Moved,
    /// The move was given up, and the source keeps the slots.
    Aborted,
    /// The shard `from` is removing keys that it does not own. `slots` is empty.
    Sweeping,
}

/// How far a move has come.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MoveProgress {
    /// The shard that the slots leave.
    pub from: ShardId,
    /// The shard that gets the slots.
    pub to: ShardId,
    /// The slots that move.
    pub slots: Slots,
    /// What the move is doing.
    pub stage: MoveStage,
    /// The number of keys that this process has copied for the move. A key that changes may be copied again.
    pub keys: u64,
    /// The size of the copied keys and values in bytes.
    pub bytes: u64,
}

/// Moves slots between the shards that a router knows.
#[derive(Clone, Copy)]
pub struct Mover<'a> {
    /// The router, which must have a map.
    pub router: &'a Router,
    /// How long a shard may take for one answer, also during a failover. A page may take longer while it progresses.
    pub patience: Duration,
    /// Makes a secret that no client can guess.
    pub secret: &'a (dyn Fn() -> Secret + Sync),
    /// A callback that runs after each page and each move.
    pub progress: &'a (dyn Fn(&MoveProgress) + Sync),
    /// Waits for enough copies at the target. If none, the source drops its keys once the target has committed them.
    pub copies: Option<&'a dyn Copies>,
}

/// Knows on how many nodes the keys of a move are.
pub trait Copies: Sync {
    /// Ends once all that the target has committed is as safe as it was at the source.
    fn are_safe(&self, from: ShardId, to: ShardId) -> Boxed<'_, Result<(), Error>>;
}

impl Mover<'_> {
    /// Moves slots to a shard from wherever they are, and waits until their sources have removed the keys.
    pub async fn move_slots(&self, slots: &Slots, to: ShardId) -> Result<(), Error> {
        let (mut failures, mut slots_max) = (0, SLOTS_MAX);
        while failures < FAILURES_MAX {
            let target = self.settle(to).await?;
            let left = slots.without(&target.owned);
            let Some(first) = left.iter().next() else { return Ok(()) };
            let from = self.router.owner(Some(first));
            let source = self.settle(from).await?;
            let map = self.map();
            if map.location(to).is_none_or(|location| location.standing != Standing::Member) {
                return Err(Error::bad_request(format!(
                    "shard {to} is being removed: move the slots to another"
                )));
            }
            if source.map.location(to) != map.location(to) {
                self.step(from, Step::Learn((*map).clone())).await?;
            }
            let slots: Slots = left.common(&source.owned).iter().take(slots_max).collect();
            let tried = slots.len();
            // Another mover may have ended this move, or made one in its place.
            if self.run_move(from, to, slots, source.last_move).await?
                || !self.settle(to).await?.owned.common(&left).is_empty()
            {
                (failures, slots_max) = (0, SLOTS_MAX.min(2 * slots_max));
                self.settle(from).await?;
            } else {
                failures += 1;
                // A smaller move ends sooner, and fewer of its keys change meanwhile.
                if tried > 0 {
                    slots_max = tried.div_ceil(2);
                }
                Timer::after(SWEEP_POLL * failures).await;
            }
        }
        Err(Error::Refused(Refusal::NotReady(format!(
            "{FAILURES_MAX} moves to shard {to} were given up in a row: leaders change too often, a shard is too slow, or another \
             command moves slots; see 'quorate shards', and run this command again"
        ))))
    }

    /// Ends the move in which a shard takes part, and waits for its sweep. Returns its state then.
    pub async fn settle(&self, shard: ShardId) -> Result<State, Error> {
        let mut polls = 0;
        loop {
            let state = match self.report(shard, Request::Report).await?.state {
                Some(state) if !state.is_restored => state,
                // A node that has just started may not have applied the shard's first steps yet.
                _ => self.step(shard, Step::Learn(Map::clone(&*self.map()))).await?,
            };
            match &state.moving {
                _ if state.is_restored => return Err(needs_repair_error(shard)),
                Some(moving) => _ = self.complete_or_abort(moving).await?,
                None if state.is_sweeping => self.await_sweep(shard, &mut polls).await?,
                None => return Ok(state),
            }
        }
    }

    /// Waits a moment for a shard that is sweeping. `polls` counts these waits.
    pub(crate) async fn await_sweep(&self, shard: ShardId, polls: &mut u32) -> Result<(), Error> {
        let (slots, stage) = (Slots::default(), MoveStage::Sweeping);
        (self.progress)(&MoveProgress { from: shard, to: shard, slots, stage, keys: 0, bytes: 0 });
        Timer::after(SWEEP_POLL).await;
        *polls += 1;
        if polls.is_multiple_of(SWEEP_POLLS_MAX) {
            self.step(shard, Step::Sweep).await?;
        }
        Ok(())
    }

    /// Runs one move. Returns whether the target has taken the slots.
    async fn run_move(&self, from: ShardId, to: ShardId, slots: Slots, after: u64) -> Result<bool, Error> {
        let secret = (self.secret)();
        let source = self.step(from, Step::Begin { slots: slots.clone(), to, secret, after }).await?;
        let is_wanted = |moving: &Move| (moving.id.from, moving.to, &moving.slots) == (from, to, &slots);
        let Some(moving) = source.moving.filter(is_wanted) else { return Ok(false) };
        self.complete_or_abort(&moving).await
    }

    /// Completes a move that has begun, or else aborts it. Returns whether the target has taken the slots.
    async fn complete_or_abort(&self, open: &Move) -> Result<bool, Error> {
        self.end(open, true).await
    }

    /// Aborts a move, unless its slots are released.
    pub(crate) async fn call_off(&self, open: &Move) -> Result<(), Error> {
        self.end(open, false).await.map(drop)
    }

    async fn end(&self, Move { id, to, slots, .. }: &Move, is_wanted: bool) -> Result<bool, Error> {
        let from = id.from;
        let to = *to;
        let stage = MoveStage::Copying;
        let mut progress = MoveProgress { from, to, slots: slots.clone(), stage, keys: 0, bytes: 0 };
        let copied = if is_wanted { self.copy(*id, &mut progress).await } else { Ok(None) };
        // A full target refuses the copy. An open move would keep it full, and every later command would fail in the
        // same way.
        let is_full = copied.as_ref().is_err_and(|error| error.reason() == Reason::MemoryFull);
        let released = if is_full { None } else { copied? };
        let source = match released {
            Some(released) => released,
            None => self.step(from, Step::Abort(*id)).await?,
        };
        let ticket = source.moving.filter(|moving| moving.id == *id).and_then(|moving| moving.ticket);
        if let Some(ticket) = ticket {
            let target = self.step(to, Step::Take(ticket)).await?;
            if target.is_restored || target.moving.is_some_and(|moving| moving.id == *id) {
                return Err(needs_repair_error(to));
            }
            if let Some(copies) = self.copies {
                copies.are_safe(from, to).await?;
            }
            self.step(from, Step::Finish(*id)).await?;
        } else {
            self.step(to, Step::Cancel(*id)).await?;
        }
        progress.stage = if ticket.is_some() { MoveStage::Moved } else { MoveStage::Aborted };
        (self.progress)(&progress);
        if is_full && ticket.is_none() {
            return Err(target_full_error(to));
        }
        Ok(ticket.is_some())
    }

    /// Copies pages until the source has released the slots, and returns its state then. Returns none if the copy
    /// cannot go on, for example because the slots were released before.
    async fn copy(&self, id: MoveId, progress: &mut MoveProgress) -> Result<Option<State>, Error> {
        let (from, to) = (progress.from, progress.to);
        let pages_of =
            |target: &Report| target.moving().filter(|moving| moving.id == id).map(|moving| moving.pages);
        let mut target = self.report(to, Request::Report).await?;
        // Another mover may have begun the move. The source tells its secret only until it has released the slots.
        if pages_of(&target).is_none()
            && let Answer::Secret(secret) = self.ask(from, Request::Secret(id)).await?
        {
            let expect = Step::Expect { id, slots: progress.slots.clone(), secret };
            target = self.report(to, Request::Step(expect)).await?;
        }
        let (mut holds, mut last_revision) = (0, 0);
        while let Some(pages) = pages_of(&target).filter(|_| holds < FAILURES_MAX) {
            let (began, before) = (runtime::now(), target.token.index);
            let read = self.ask(from, Request::Read { id, pages }).await?;
            let Answer::Page { page, stage, revision } = read else {
                target = self.report(to, Request::Report).await?;
                if pages_of(&target) > Some(pages) {
                    continue; // Another mover is ahead.
                }
                break;
            };
            progress.keys += page.keys().count() as u64;
            progress.bytes += page.bytes.len() as u64;
            target = self.report(to, Request::Step(Step::Load(page))).await?;
            if let Some(pages) = pages_of(&target).filter(|_| stage == Stage::Complete) {
                let source = self.step(from, Step::Release { id, pages, target: target.token }).await?;
                if source.moving.as_ref().is_some_and(|moving| moving.ticket.is_some() && moving.id == id) {
                    return Ok(Some(source));
                }
                holds += 1;
            }
            (self.progress)(progress);
            // With pages this slow, the source may always stop holding writes back before the last page arrives.
            holds += u32::from(stage == Stage::CatchingUp && runtime::elapsed(began) >= SLOW_PAGE);
            let is_busy = std::mem::replace(&mut last_revision, revision) != revision
                || target.token.index > before + 1;
            if stage == Stage::Walking && is_busy {
                Timer::after((runtime::elapsed(began) * REST_FACTOR).min(REST_MAX)).await;
            }
        }
        Ok(None)
    }

    /// Appends a step to the log of a shard, and returns the state after it.
    pub(crate) async fn step(&self, shard: ShardId, step: Step) -> Result<State, Error> {
        self.state(shard, Request::Step(step)).await
    }

    pub(crate) async fn state(&self, shard: ShardId, request: Request) -> Result<State, Error> {
        let not_added =
            || Error::bad_request(format!("shard {shard} was not added yet: run 'quorate shards add'"));
        self.report(shard, request).await?.state.ok_or_else(not_added)
    }

    fn map(&self) -> Arc<Map> {
        self.router.map().expect("a mover's router has a map")
    }

    async fn report(&self, shard: ShardId, request: Request) -> Result<Report, Error> {
        self.router
            .report(shard, request, self.patience)
            .await
            .map_err(|error| error_with_shard(shard, error))
    }

    async fn ask(&self, shard: ShardId, request: Request) -> Result<Answer, Error> {
        self.router.ask(shard, request, self.patience).await.map_err(|error| error_with_shard(shard, error))
    }
}

impl std::fmt::Debug for Mover<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mover").field("router", self.router).finish_non_exhaustive()
    }
}

/// Says which shard has failed, unless the error names it already.
fn error_with_shard(shard: ShardId, error: Error) -> Error {
    if error == unknown(shard) { error } else { error.of_shard(shard) }
}

fn target_full_error(shard: ShardId) -> Error {
    let why = format!(
        "shard {shard} has no memory for more keys: restart its nodes with a larger --memory-mib, or move fewer \
         slots to it"
    );
    Explained { shard: Some(shard), ..Explained::new(ErrorKind::Refused, Reason::MemoryFull, why) }.into()
}

fn needs_repair_error(shard: ShardId) -> Error {
    Error::bad_request(format!("shard {shard} was restored from a backup: run 'quorate shards repair' first"))
}
