//! [`Lanes`]: lets the jobs that change the same keys take turns, in groups.
//!
//! Of 64 clients that read a key and then write it, only one would succeed at a time. In a lane they wait for the group
//! that is under way, and form the next one together. Lanes only save work: what is safe rests on the conditions of
//! each write, as other proxies and native clients do not know them.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Instant;

use futures_lite::future::yield_now;
use quorate_client::internal::join_all;
use quorate_protocol::shard::Slots;

use super::claims::slots_of;
use super::group::Conflict;
use super::mailbox::Mailbox;
use super::tickets::{Motive, Ticket, patience};
use super::user::User;
use super::{Job, Unit, group};
use crate::redis::resp::Bytes;

/// A lane that keeps losing against other writers takes these measures, after so many conflicts in a row. It draws a
/// ticket for the key, claims its slots, and at last cuts its jobs at the contested key.
const LOSSES_FOR_TICKET: u32 = 2;
const LOSSES_FOR_CLAIM: u32 = 3;
const LOSSES_FOR_CUT: u32 = 4;

/// The lanes of one user.
#[derive(Default)]
pub(super) struct Lanes {
    of_keys: RefCell<HashMap<Bytes, Rc<Lane>>>,
    opened: Cell<u64>,
}

#[derive(Default)]
struct Lane {
    /// The lane's sequence number. Older lanes have lower numbers.
    number: u64,
    /// The waiting jobs, each with the mailbox that returns it to its connection.
    waiting: RefCell<Vec<(Job, Mailbox)>>,
    /// The keys of the waiting jobs and of the running group. New jobs with one of them come to this lane.
    keys: RefCell<Vec<Bytes>>,
}

impl Lane {
    fn has_unit_of_several_keys(&self) -> bool {
        let has_several = |unit: &Unit| unit.keys().any(|key| Some(key) != unit.keys().next());
        self.waiting.borrow().iter().flat_map(|(job, _)| &job.units).any(has_several)
    }
}

impl Lanes {
    pub(super) fn have_key_of(&self, job: &Job) -> bool {
        !self.of_keys.borrow().is_empty() && self.oldest_lane_for(job).is_some()
    }

    /// The oldest lane that has a key of the job. Jobs move only to older lanes, so none is passed around for ever.
    fn oldest_lane_for(&self, job: &Job) -> Option<Rc<Lane>> {
        let of_keys = self.of_keys.borrow();
        job.keys().filter_map(|key| of_keys.get(key)).min_by_key(|lane| lane.number).cloned()
    }

    fn add_job(&self, lane: &Rc<Lane>, job: Job, mailbox: Mailbox) {
        let mut of_keys = self.of_keys.borrow_mut();
        for key in job.keys() {
            let holder = of_keys.insert(key.clone(), lane.clone());
            if holder.is_none_or(|holder| !Rc::ptr_eq(&holder, lane)) {
                lane.keys.borrow_mut().push(key.clone());
            }
        }
        lane.waiting.borrow_mut().push((job, mailbox));
    }

    fn release_keys(&self, lane: &Rc<Lane>) {
        let mut of_keys = self.of_keys.borrow_mut();
        for key in lane.keys.take() {
            if of_keys.get(&key).is_some_and(|holder| Rc::ptr_eq(holder, lane)) {
                of_keys.remove(&key);
            }
        }
    }
}

/// Runs a job in the lane of its keys, which is opened if there is none.
pub(super) async fn run(user: &Rc<User>, job: Job) -> Job {
    let lane = user.lanes.oldest_lane_for(&job).unwrap_or_else(|| open_lane(user));
    let mailbox = Mailbox::default();
    user.lanes.add_job(&lane, job, mailbox.clone());
    mailbox.take().await
}

/// The lane has a task of its own, because it outlives the job that has opened it.
fn open_lane(user: &Rc<User>) -> Rc<Lane> {
    let number = user.lanes.opened.get();
    user.lanes.opened.set(number + 1);
    let lane = Rc::new(Lane { number, ..Lane::default() });
    user.common.executor.spawn(run_lane_until_empty(user.clone(), lane.clone())).detach();
    lane
}

/// Runs one group after the other, until no job waits.
async fn run_lane_until_empty(user: Rc<User>, lane: Rc<Lane>) {
    let mut contest = Contest { user: &user, lane: &lane, lost_key: None, losses: 0, claim: None };
    while !lane.waiting.borrow().is_empty() {
        contest.settle_claims().await;
        let ticket = contest.draw_ticket().await;
        let (mut jobs, mailboxes): (Vec<_>, Vec<_>) = lane.waiting.take().into_iter().unzip();
        let conflict = group::run(&user, &mut jobs, ticket).await;
        contest.note(conflict, &mut jobs).await;
        hand_back(&user, &lane, jobs.into_iter().zip(mailboxes));
        // The connections that have their replies may send their next jobs in time for the next group.
        yield_now().await;
    }
}

/// Returns the jobs that are over to their connections. The others wait again, ahead of those that came meanwhile.
fn hand_back(user: &User, lane: &Rc<Lane>, jobs: impl Iterator<Item = (Job, Mailbox)>) {
    // Otherwise a lane that is never empty would collect all keys that it has ever seen.
    user.lanes.release_keys(lane);
    for (job, mailbox) in jobs.chain(lane.waiting.take()) {
        if job.is_over(user) {
            mailbox.put(job);
        } else {
            let older = user.lanes.oldest_lane_for(&job).filter(|other| other.number < lane.number);
            user.lanes.add_job(older.as_ref().unwrap_or(lane), job, mailbox);
        }
    }
}

/// How a lane fares against writers elsewhere, and what it does about that.
struct Contest<'a> {
    user: &'a User,
    lane: &'a Lane,
    /// The key at which the last group has met a conflict, if it has.
    lost_key: Option<Bytes>,
    /// The conflicts in a row.
    losses: u32,
    claim: Option<OwnClaim<'a>>,
}

/// Dropping this ends the claim.
struct OwnClaim<'a> {
    _ticket: Ticket<'a>,
    slots: Slots,
    since: Instant,
}

impl<'a> Contest<'a> {
    /// Claims the lane's slots if it keeps losing, or else waits for the claims of other proxies.
    async fn settle_claims(&mut self) {
        let Self { user, lane, .. } = *self;
        if let Some(claim) = &self.claim {
            // A claim lasts while the lane loses in its slots, as writes that were under way still arrive. Others heed
            // it for one `patience`. Renewing it only after two leaves them half of the time, in case it never wins.
            let is_needed = self.lost_key.as_ref().is_some_and(|key| claim.slots.has_key(key));
            if is_needed && claim.since.elapsed() <= 2 * patience(user) {
                return;
            }
            self.claim = None;
        }
        // For units of one key, a ticket is enough.
        if let Some(key) = &self.lost_key
            && self.losses >= LOSSES_FOR_CLAIM
            && lane.has_unit_of_several_keys()
        {
            let slots = slots_of(&*lane.keys.borrow()).with(&slots_of([key]));
            let ticket = Box::pin(user.tickets.claim(user, key, &slots)).await;
            self.claim = ticket.map(|ticket| OwnClaim { _ticket: ticket, slots, since: Instant::now() });
        } else if user.tickets.claims().cover_any(lane.keys.borrow().iter()) {
            let slots = slots_of(&*lane.keys.borrow());
            Box::pin(user.tickets.claims().give_way(&slots, None)).await;
        }
    }

    /// Queues with the other proxies, if this lane keeps losing at a key, or one of them does.
    async fn draw_ticket(&self) -> Option<Ticket<'a>> {
        // The others already wait for the claim.
        if self.claim.is_some() {
            return None;
        }
        let tickets = &self.user.tickets;
        let (key, motive) = match &self.lost_key {
            Some(key) if self.losses >= LOSSES_FOR_TICKET => (key.clone(), Motive::HasLost),
            _ => (tickets.hot(self.lane.keys.borrow().iter())?.clone(), Motive::KeyIsHot),
        };
        Box::pin(tickets.draw(self.user, &key, motive)).await
    }

    /// Notes how a group has ended. After a conflict, runs those of its jobs that need not take the risk again.
    async fn note(&mut self, conflict: Option<Conflict>, jobs: &mut [Job]) {
        self.lost_key = conflict.map(|conflict| conflict.key);
        let Some(key) = &self.lost_key else {
            self.losses = 0;
            return;
        };
        self.losses += 1;
        // The competing writer ignores tickets. So the jobs are cut, as most commands cannot conflict when alone.
        if self.losses >= LOSSES_FOR_CUT {
            jobs.iter_mut().for_each(|job| job.cut_at(key));
        }
        let blind = jobs.iter_mut().filter(|job| job.is_blind());
        join_all(blind.map(|job| group::run_alone(self.user, job)).collect()).await;
    }
}
