//! Calls that cannot begin at once, because all slots of the link are taken.

use std::time::Instant;

use super::liveness::WATCH_CHECK_INTERVAL;
use super::{AnswerMode, BeginError, Link, Outgoing};
use crate::cluster::deadline::{Deadline, within};
use crate::model::error::Error;
use crate::model::lock;
use crate::model::reply::Answer;
use crate::model::settings::WhenFull;
use crate::runtime::{self, Timer};

impl Link {
    /// Handles the error of a call that could not begin. If there was no free slot, waits for one, and tries
    /// again.
    pub(super) async fn retry_begin(
        &self,
        mut error: BeginError,
        operation: &impl Outgoing,
        mut deadline: Deadline,
        answer_mode: AnswerMode,
    ) -> Result<Result<u64, Answer>, Error> {
        // While `waiter` is set, this call counts as waiting for a slot. When the value is dropped, a slot
        // that is still reserved for this call goes to the next waiting call.
        let mut waiter: Option<SlotWaiter<'_>> = None;
        loop {
            match error {
                BeginError::BackingOff(reason) => return Ok(Err(Answer::Unconnected(reason))),
                // Unlike `Unconnected`, this answer does not mark the server as unreachable.
                BeginError::Replaced(reason) => return Ok(Err(Answer::Unsent(reason))),
                BeginError::Failed(error) => return Err(error),
                // The call has used up its time waiting for a slot.
                BeginError::Late if waiter.is_some() => return Ok(Err(Answer::Full)),
                BeginError::Late => return Ok(Err(Answer::LateUnsent)),
                BeginError::NoFreeSlot if self.settings.when_full == WhenFull::Refuse => {
                    return Err(Error::InFlight);
                }
                BeginError::NoFreeSlot => {}
            }
            drop(waiter.take());
            waiter = self.wait_for_slot(deadline.at).await;
            if waiter.is_none() {
                return Ok(Err(Answer::Full));
            }
            // Some time has passed, and the server must get the shorter timeout.
            deadline.refresh();
            let has_reservation = waiter.as_ref().is_some_and(|waiter| waiter.has_reservation);
            match self.take_slot(operation, deadline, answer_mode, has_reservation, None) {
                Ok(id) => return Ok(Ok(id)),
                Err(next_error) => error = next_error,
            }
        }
    }

    /// Waits until a slot may be free, or returns none at the deadline. This takes a timer for each waiting call, which
    /// is expensive, but calls rarely have to wait.
    async fn wait_for_slot(&self, deadline: Instant) -> Option<SlotWaiter<'_>> {
        // Listen before checking again, so that a slot that becomes free in between is not missed.
        let mut slot_freed = self.slot_freed.listen();
        lock(&self.state).slot_waiters += 1;
        let mut waiter = SlotWaiter { link: self, has_reservation: false };
        if lock(&self.state).has_free_slot() {
            return Some(waiter);
        }
        loop {
            let next_check_at = deadline.min(runtime::now() + WATCH_CHECK_INTERVAL);
            if within(Timer::at(next_check_at), &mut slot_freed).await.is_some() {
                waiter.has_reservation = true;
                return Some(waiter);
            }
            if next_check_at == deadline {
                return None;
            }
            // Check for a free slot from time to time. A free slot wakes only one waiting call. If the
            // application no longer polls that call, nothing else would wake this one.
            if lock(&self.state).has_free_slot() {
                return Some(waiter);
            }
        }
    }
}

struct SlotWaiter<'a> {
    link: &'a Link,
    /// Whether a free slot is reserved for this call.
    has_reservation: bool,
}

impl Drop for SlotWaiter<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.link.state);
        state.slot_waiters -= 1;
        // If waiting calls are gone, the slots that were reserved for them are free again.
        state.reserved_slots = state.reserved_slots.min(state.slot_waiters);
        self.link.offer_free_slots(state);
    }
}
