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
use super::mailbox::Mailbox;
use super::tickets::{Ticket, patience};
use super::user::User;
use super::{Job, Unit, group};
use crate::redis::resp::Bytes;

/// After this many conflicts in a row, a lane asks the other proxies to take turns. After one more it claims its slots.
const LOSSES_MAX: u32 = 2;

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

    fn add_job(&self, lane: &Rc<Lane>, job: Job, back: Mailbox) {
        let mut of_keys = self.of_keys.borrow_mut();
        for key in job.keys() {
            if !of_keys.insert(key.clone(), lane.clone()).is_some_and(|before| Rc::ptr_eq(&before, lane)) {
                lane.keys.borrow_mut().push(key.clone());
            }
        }
        lane.waiting.borrow_mut().push((job, back));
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
    let (lanes, back) = (&user.lanes, Mailbox::default());
    let lane = lanes.oldest_lane_for(&job).unwrap_or_else(|| {
        let lane = Rc::new(Lane { number: lanes.opened.replace(lanes.opened.get() + 1), ..Lane::default() });
        user.common.executor.spawn(run_lane_until_empty(user.clone(), lane.clone())).detach();
        lane
    });
    lanes.add_job(&lane, job, back.clone());
    back.take().await
}

/// Runs one group after the other, until no job waits.
async fn run_lane_until_empty(user: Rc<User>, lane: Rc<Lane>) {
    let mut lost = None::<Bytes>;
    let mut losses = 0;
    let mut claim = None::<(Ticket<'_>, Slots, Instant)>;
    while !lane.waiting.borrow().is_empty() {
        // A claim lasts while the lane loses, as the writes that were under way still come in between. Others
        // heed it only for half of the time until the next, in case it never wins.
        claim.take_if(|(_, slots, since)| {
            !lost.iter().any(|key| slots.has_key(key)) || since.elapsed() > 2 * patience(&user)
        });
        let slots = || slots_of(&*lane.keys.borrow());
        match &lost {
            _ if claim.is_some() => {}
            Some(key) if losses > LOSSES_MAX && lane.has_unit_of_several_keys() => {
                let slots = slots().with(&slots_of([key]));
                claim = Box::pin(user.tickets.claim(&user, key, &slots))
                    .await
                    .map(|ticket| (ticket, slots, Instant::now()));
            }
            _ if user.tickets.claims().cover_any(lane.keys.borrow().iter()) => {
                Box::pin(user.tickets.claims().give_way(&slots(), None)).await
            }
            _ => {}
        }
        let has_lost = losses >= LOSSES_MAX;
        let hot = user.tickets.hot(lane.keys.borrow().iter()).cloned();
        let ticket = match lost.filter(|_| has_lost).or(hot) {
            Some(key) if claim.is_none() => Box::pin(user.tickets.draw(&user, &key, has_lost)).await,
            _ => None,
        };
        let (mut jobs, backs): (Vec<_>, Vec<_>) = lane.waiting.take().into_iter().unzip();
        lost = group::run(&user, &mut jobs, ticket).await;
        losses = if lost.is_some() { losses + 1 } else { 0 };
        if let Some(key) = &lost {
            // The competing writer ignores tickets. So the jobs are split, as most commands cannot conflict when alone.
            if losses >= 2 * LOSSES_MAX {
                jobs.iter_mut().for_each(|job| job.cut_at(key));
            }
            // Jobs that cannot conflict run alone, so that the conflicts of other jobs do not delay them.
            let blind = jobs.iter_mut().filter(|job| job.is_blind());
            join_all(blind.map(|job| group::run_alone(&user, job)).collect()).await;
        }
        user.lanes.release_keys(&lane);
        let later = lane.waiting.take();
        for (job, back) in jobs.into_iter().zip(backs).chain(later) {
            if job.is_over(&user) {
                back.put(job);
            } else {
                let older = user.lanes.oldest_lane_for(&job).filter(|other| other.number < lane.number);
                user.lanes.add_job(older.as_ref().unwrap_or(&lane), job, back);
            }
        }
        yield_now().await;
    }
}
