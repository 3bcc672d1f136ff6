//! [`Pipeline`]: decides which of a connection's units may run at once, and puts their replies in order.
//!
//! It works in *rounds*. A round has one job for each destination, and ends when all are back. Calls of a client can
//! overtake each other, but the units of a slot are never in two jobs at once, however slots move.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::rc::Rc;

use quorate_client::internal::join_all;

use super::outages::Outages;
use super::split::{self, MergePlan};
use super::wait::Copies;
use crate::redis::engine::{self, Destination, Job, UNITS_MAX, Unit, User};
use crate::redis::errors::{CROSS_SLOT, REPLY_TOO_LARGE};
use crate::redis::proxy::{Order, Proxy};
use crate::redis::resp::Reply;

/// The most jobs of a round.
const JOBS_MAX: usize = 256;

/// An empty pipeline keeps the memory for this many units.
const KEPT_UNITS: usize = 64;

/// Two indexes into the pipeline's answers: of a unit itself, and of the client's whole unit that it belongs to.
#[derive(Clone, Copy)]
struct Position {
    own: usize,
    whole: usize,
}

#[derive(Default)]
enum Answer {
    #[default]
    Missing,
    Known(Reply),
    Divided(Box<MergePlan>, Range<usize>),
}

pub(super) struct Pipeline {
    waiting: VecDeque<(Position, Unit)>,
    /// The answers to the client's units, followed by the answers to the parts of divided units.
    answers: Vec<Answer>,
    /// The answers that the client still has to get.
    owed: Range<usize>,
    /// The names of the client's commands, for the log.
    names: Vec<&'static str>,
    /// How many units the next round may have. This follows the size of the groups that fit.
    share: usize,
    has_new_units: bool,
    /// The size of the replies that wait for earlier ones.
    pub(super) bytes_held: usize,
    pub(super) outages: Outages,
}

impl Pipeline {
    pub(super) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            answers: Vec::new(),
            owed: 0..0,
            names: Vec::new(),
            share: UNITS_MAX,
            has_new_units: false,
            bytes_held: 0,
            outages: Outages::default(),
        }
    }

    pub(super) fn replies_owed(&self) -> usize {
        self.owed.len()
    }

    /// Adds a unit. After the first round, all replies have to be taken before the next is added.
    pub(super) fn push(&mut self, name: &'static str, unit: Unit) {
        let own = self.answers.len();
        debug_assert_eq!(own, self.owed.end);
        self.answers.push(Answer::Missing);
        self.names.push(name);
        self.has_new_units = true;
        self.owed.end += 1;
        match unit {
            Unit::Reply(reply) => self.answer(own, reply),
            unit => self.waiting.push_back((Position { own, whole: own }, unit)),
        }
    }

    /// Takes the next reply with the name of its command, if it is complete.
    pub(super) fn pop(&mut self) -> Option<(&'static str, Reply)> {
        let next = self.owed.clone().next().filter(|next| self.is_complete(*next))?;
        let reply = (self.names[next], self.take(next));
        self.owed.start += 1;
        if self.owed.is_empty() {
            self.owed = 0..0;
            self.names.clear();
            self.names.shrink_to(KEPT_UNITS);
            self.answers.clear();
            self.answers.shrink_to(KEPT_UNITS);
            self.waiting.shrink_to(KEPT_UNITS);
        }
        Some(reply)
    }

    pub(super) async fn run_round(&mut self, proxy: &Proxy, user: &Rc<User>, copies: &mut Copies) {
        // All slots may be back in one shard. No call would tell the proxy so, as it refuses such a unit by itself.
        let is_refused = |(_, unit): &&(_, Unit)| !unit.suits_shards(proxy.settings.splitting);
        if mem::take(&mut self.has_new_units)
            && user.layout().is_sharded
            && let Some((_, unit)) = self.waiting.iter().find(is_refused)
        {
            Box::pin(user.update_map(unit)).await;
        }
        let (mut jobs, positions) = self.plan_round(proxy, user);
        if jobs.len() == 1 {
            let job = engine::run(user, jobs.remove(0)).await;
            jobs.push(job);
        } else {
            jobs = join_all(jobs.into_iter().map(|job| engine::run(user, job)).collect()).await;
        }
        let mut answered = 0;
        let had_waiting = self.waiting.len();
        // The units of a job without an answer are its last ones.
        for (position, job) in positions.into_iter().rev() {
            if let Some(unit) = jobs[job].units.pop_back() {
                match jobs[job].is_too_large && jobs[job].units.is_empty() {
                    // The parts of a read share the limit of its reply.
                    true if self.bytes_held > proxy.counts.room() && unit.is_read_command() => {
                        self.answer(position.own, REPLY_TOO_LARGE);
                    }
                    true => self.replace_with_parts(position, split::halve(unit)),
                    false => self.waiting.push_front((position, unit)),
                }
            } else {
                self.answer(position.own, jobs[job].replies.pop().expect("a job keeps or answers each unit"));
                answered += 1;
            }
        }
        if answered > 0 {
            self.share =
                2 * if self.waiting.len() > had_waiting { answered } else { self.share.min(UNITS_MAX / 2) };
        }
        for Job { destination, written, failure, .. } in jobs {
            written.into_iter().for_each(|(key, receipt)| copies.note(key, receipt));
            failure.into_iter().for_each(|error| self.outages.note(destination, error));
        }
    }

    /// Returns the jobs of the next round, and for each of their units in order its position and the number of its job.
    fn plan_round(&mut self, proxy: &Proxy, user: &User) -> (Vec<Job>, Vec<(Position, usize)>) {
        let (layout, order) = (user.layout(), proxy.settings.order);
        proxy.advise(&layout);
        let has_room = self.bytes_held <= proxy.counts.room();
        let mut jobs = Vec::<Job>::with_capacity(1);
        let mut positions = Vec::<(Position, usize)>::new();
        while positions.len() < self.share
            && jobs.len() < JOBS_MAX
            && let Some((position, unit)) = self.waiting.pop_front()
        {
            if layout.is_sharded && !unit.suits_shards(proxy.settings.splitting) {
                self.answer(position.own, CROSS_SLOT);
                continue;
            }
            let Some(destination) = layout.common_destination(unit.keys()) else {
                self.replace_with_parts(position, split::divide(unit, &layout));
                continue;
            };
            if let Some(error) = self.outages.error_at(destination, unit.may_write(), order) {
                self.answer(position.own, proxy.counts.failed(&error));
                continue;
            }
            let is_first = positions.first().is_none_or(|(first, _)| first.whole == position.whole);
            if !(is_first || has_room && may_join_round(&jobs, destination, order)) {
                self.waiting.push_front((position, unit));
                break;
            }
            let job = jobs.iter().position(|job| job.destination == destination).unwrap_or_else(|| {
                jobs.push(Job::new(user, layout.clone(), destination));
                jobs.len() - 1
            });
            jobs[job].units.push_back(unit);
            positions.push((position, job));
        }
        (jobs, positions)
    }

    /// Puts the parts of a unit in its place, at the front.
    fn replace_with_parts(&mut self, position: Position, (plan, parts): (MergePlan, Vec<Unit>)) {
        let range = self.answers.len()..self.answers.len() + parts.len();
        self.answers.resize_with(range.end, Answer::default);
        for (own, part) in range.clone().zip(parts).rev() {
            self.waiting.push_front((Position { own, ..position }, part));
        }
        self.answers[position.own] = Answer::Divided(plan.into(), range);
    }

    fn answer(&mut self, at: usize, reply: Reply) {
        self.bytes_held += reply.weight();
        self.answers[at] = Answer::Known(reply);
    }

    fn is_complete(&self, at: usize) -> bool {
        match &self.answers[at] {
            Answer::Missing => false,
            Answer::Known(_) => true,
            Answer::Divided(_, parts) => parts.clone().all(|part| self.is_complete(part)),
        }
    }

    fn take(&mut self, at: usize) -> Reply {
        match mem::take(&mut self.answers[at]) {
            Answer::Missing => unreachable!("the answer is complete"),
            Answer::Known(reply) => {
                self.bytes_held -= reply.weight();
                reply
            }
            Answer::Divided(plan, parts) => plan.join(parts.map(|part| self.take(part)).collect()),
        }
    }
}

/// Whether a unit for `destination` may run in the same round as the earlier units in `jobs`.
fn may_join_round(jobs: &[Job], destination: Destination, order: Order) -> bool {
    match jobs {
        [Job { destination: Destination::Anywhere, .. }] => false,
        [only] if only.destination == destination => true,
        _ => order == Order::Slot && destination != Destination::Anywhere,
    }
}
