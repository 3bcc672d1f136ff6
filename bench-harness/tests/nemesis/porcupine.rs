//! A second judge of linearizability: the crate `porcupine-rs` searches for an order of the calls of each key. It gets
//! only times, arguments and results. So unlike [`checker`](crate::checker), it trusts no position that a node reports.
//!
//! The model is a register. A compare-and-set names a revision, which is replaced by the value that had this revision.
//! Revisions are only compared for equality, and none reaches the search.
//!
//! # Unknown outcomes
//!
//! Such a write may take effect once, at any time after its call, or never. As calls without an end, a few dozen of them
//! would make the search try all their subsets. So they are stated in another way:
//!
//! - A write whose value was read has taken effect, and did so before the first such read returned.
//! - The register counts the others from their call on. A call that finds the key absent, or finds a value that no call
//!   has shown, may use up one of them. The condition of such a write is not checked.
//!
//! # Bounds
//!
//! The memory of a search grows with the square of its calls. So a long history is judged in windows that overlap by
//! half. A window has all writes that its calls may have seen, so a stale read is found whatever its age. It misses only
//! a contradiction between calls that share no window, such as two that use up the same unknown write.
//!
//! A search that reaches [`STEPS_MAX`] is an error. Steps bound the memory, too, and do not depend on the machine.

use std::collections::HashMap;
use std::marker::PhantomData;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use porcupine_rs::{Model, Operation, check_operations};
use quorate_protocol::Index;

use super::checker::written;
use super::history::{Action, Call, Key, Outcome, Tick, Value};

const WINDOW_CALLS: usize = 1000;

/// The steps of the register in one window. Each may take about 300 bytes.
const STEPS_MAX: u64 = 5_000_000;

/// Why a history has not passed, with the key and the times at which the calls of the window were made.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    NotLinearizable(Key, Range<Tick>),
    /// The search has reached its bound. The history may be right or wrong.
    Undecided(Key, Range<Tick>),
}

/// Checks a history. Returns the steps of the longest search, which show how far the bound is.
pub(crate) fn check(calls: &[Call]) -> Result<u64, Failure> {
    check_within(calls, STEPS_MAX)
}

pub(crate) fn check_within(calls: &[Call], steps_max: u64) -> Result<u64, Failure> {
    let mut calls = calls.to_vec();
    calls.sort_unstable_by_key(|call| (call.key, call.called));
    let mut longest = 0;
    for calls in calls.chunk_by(|one, other| one.key == other.key) {
        let (key, accesses) = (calls[0].key, accesses(calls));
        let overlap = WINDOW_CALLS / 2;
        for first in (0..accesses.len()).step_by(overlap) {
            let own = first..accesses.len().min(first + WINDOW_CALLS);
            let times = accesses[own.start].called..accesses[own.end - 1].called + 1;
            let budget = Budget { steps: AtomicU64::new(0), steps_max };
            let is_linearizable = check_operations(&operations(&window(&accesses, &own), &budget));
            match budget.steps.into_inner() {
                steps if is_linearizable => longest = longest.max(steps),
                steps if steps > steps_max => return Err(Failure::Undecided(key, times)),
                _ => return Err(Failure::NotLinearizable(key, times)),
            }
            if own.end == accesses.len() {
                break;
            }
        }
    }
    Ok(longest)
}

/// What a key holds.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
enum Content {
    #[default]
    Absent,
    Value(Value),
    /// The value of a write with an unknown outcome that no read has returned.
    Unseen,
}

/// A call, as the search sees it.
#[derive(Clone, Copy, Debug)]
struct Access {
    called: Tick,
    returned: Tick,
    effect: Effect,
}

#[derive(Clone, Copy, Debug)]
enum Effect {
    Known {
        finds: Option<Content>,
        writes: Option<Content>,
    },
    /// From now on, this may be written once.
    Possible(Content),
}

/// Translates the calls of one key, and keeps their order.
fn accesses(calls: &[Call]) -> Vec<Access> {
    let (mut values, mut first_read) = (HashMap::new(), HashMap::new());
    for call in calls {
        match call.outcome {
            Outcome::Applied(at) => values.extend(written(&call.action).map(|value| (at.index, value))),
            Outcome::Read { found: Some((revision, value)), .. } => {
                values.entry(revision).or_insert(value);
                let returned = first_read.entry(value).or_insert(call.returned);
                *returned = call.returned.min(*returned);
            }
            _ => {}
        }
    }
    let content = |revision: Option<Index>| match revision {
        Some(revision) => values.get(&revision).map_or(Content::Unseen, |value| Content::Value(*value)),
        None => Content::Absent,
    };
    let access = |&Call { action, called, returned, outcome, .. }: &Call| {
        let value = written(&action);
        let expected =
            if let Action::CompareAndSet { expected, .. } = action { Some(expected) } else { None };
        let read = |found| Effect::Known { finds: Some(found), writes: None };
        let write = Effect::Known {
            finds: expected.map(content),
            writes: Some(value.map_or(Content::Absent, Content::Value)),
        };
        let (returned, effect) = match outcome {
            Outcome::Applied(_) => (returned, write),
            Outcome::Read { found, .. } => {
                (returned, read(found.map_or(Content::Absent, |(_, value)| Content::Value(value))))
            }
            // No state explains a condition that held and failed, and no call writes this value.
            Outcome::Failed { found, .. } if expected == Some(found) => {
                (returned, read(Content::Value(Value::MAX)))
            }
            Outcome::Failed { found, .. } => (returned, read(content(found))),
            Outcome::Open if action == Action::Get => return None,
            Outcome::Open => match value.map(|value| first_read.get(&value)) {
                Some(Some(seen)) => (called.max(*seen), write),
                Some(None) => (called, Effect::Possible(Content::Unseen)),
                None => (called, Effect::Possible(Content::Absent)),
            },
        };
        Some(Access { called, returned, effect })
    };
    calls.iter().filter_map(access).collect()
}

/// The accesses in the range, and the other writes that they may have seen. Those lose their conditions.
fn window(all: &[Access], own: &Range<usize>) -> Vec<Access> {
    let mut window = all[own.clone()].to_vec();
    let (begin, end) = (window[0].called, window.iter().map(|access| access.returned).max().unwrap());
    let is_write = |access: &&Access| matches!(access.effect, Effect::Known { writes: Some(_), .. });
    let last_write = all[..own.start].iter().filter(is_write).rfind(|write| write.returned < begin);
    let overwritten_until = last_write.map_or(0, |write| write.called);
    let others = all[..own.start].iter().chain(&all[own.end..]).take_while(|access| access.called < end);
    window.extend(others.filter_map(|&access| match access.effect {
        Effect::Known { writes: writes @ Some(_), .. } if access.returned >= overwritten_until => {
            Some(Access { effect: Effect::Known { finds: None, writes }, ..access })
        }
        Effect::Known { .. } => None,
        Effect::Possible(_) => Some(access),
    }));
    window
}

fn operations<'a>(window: &[Access], budget: &'a Budget) -> Vec<Operation<Register<'a>>> {
    let mut readers = HashMap::new();
    for access in window {
        if let Effect::Known { finds: found @ Some(Content::Value(_)), .. } = access.effect {
            *readers.entry(found).or_insert(0) += 1;
        }
    }
    let operation = |&Access { called, returned, effect }: &Access| {
        let readers = match effect {
            Effect::Known { writes, .. } => readers.get(&writes).copied().unwrap_or(0),
            Effect::Possible(_) => 0,
        };
        Operation {
            client_id: None,
            call_time: called.cast_signed(),
            return_time: returned.cast_signed(),
            op: Step { effect, readers, budget },
            metadata: None,
        }
    };
    window.iter().map(operation).collect()
}

#[derive(Debug)]
struct Budget {
    steps: AtomicU64,
    steps_max: u64,
}

#[derive(Clone, Debug)]
struct Step<'a> {
    effect: Effect,
    /// How many calls find the value that this one writes.
    readers: u32,
    budget: &'a Budget,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
struct State {
    content: Content,
    /// The calls that have yet to find the value. A value never comes back, so an order that overwrites it before them
    /// is bound to fail. Refusing that at once saves most of the search.
    readers: u32,
    possible_deletes: u32,
    possible_sets: u32,
}

impl State {
    fn after(mut self, step: &Step<'_>) -> Option<Self> {
        match step.effect {
            Effect::Possible(content) => *self.possible(content)? += 1,
            Effect::Known { finds, writes } => {
                if let Some(found) = finds.filter(|found| *found != self.content) {
                    let possible = self.possible(found)?;
                    *possible = possible.checked_sub(1)?;
                    self = self.write(found, 0)?;
                }
                self.readers -= u32::from(matches!(finds, Some(Content::Value(_))));
                if let Some(content) = writes {
                    self = self.write(content, step.readers)?;
                }
            }
        }
        Some(self)
    }

    fn write(self, content: Content, readers: u32) -> Option<Self> {
        (self.readers == 0).then_some(Self { content, readers, ..self })
    }

    fn possible(&mut self, content: Content) -> Option<&mut u32> {
        match content {
            Content::Absent => Some(&mut self.possible_deletes),
            Content::Unseen => Some(&mut self.possible_sets),
            Content::Value(_) => None,
        }
    }
}

#[derive(Clone)]
struct Register<'a>(PhantomData<&'a Budget>);

impl<'a> Model for Register<'a> {
    type State = State;
    type Op = Step<'a>;
    type Metadata = ();

    fn init() -> State {
        State::default()
    }

    /// Refuses every step beyond the budget, which ends the search without an order.
    fn step(state: &State, step: &Step<'a>) -> (bool, State) {
        let Budget { steps, steps_max } = step.budget;
        let next = state.after(step).filter(|_| steps.fetch_add(1, Ordering::Relaxed) < *steps_max);
        (next.is_some(), next.unwrap_or(*state))
    }
}
