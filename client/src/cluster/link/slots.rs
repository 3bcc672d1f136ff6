//! The calls in flight: a slab whose slots are reused, so that a call allocates nothing.
//!
//! A call is *waiting* (its frame does not exist yet), *held* (its frame waits for a [window](super::lanes)),
//! *queued* (its frame is in the connection's stream), or
//! *done*. A request's id combines the number of the call's slot with a generation, which rises each time
//! that the slot is used again. So a late answer to a call that was given up does not match the slot, and is
//! dropped.
//!
//! A call with several answers buffers them until the application takes them. If they exceed a limit, the
//! call ends as if the connection were lost. The client cannot pause receiving instead, because all calls
//! share the connection.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Instant;

use crate::model::error::LinkError;
use crate::model::event::Report;
use crate::model::reply::{Answer, Reply};

/// The most memory in bytes that the buffered answers of one call may take. The memory is estimated.
const CALL_BUFFER_BYTES_MAX: usize = 4 << 20;

/// While the buffered answers of all calls take more memory than this, in bytes, each call buffers only one,
/// besides the first answer to a watch.
const TOTAL_BUFFER_BYTES_MAX: usize = 256 << 20;

/// The memory that a buffered answer takes besides its bytes on the wire.
const PART_OVERHEAD_BYTES: usize = 128;

/// The memory that each change in an answer takes besides its bytes on the wire: the fields of a change, and
/// the smallest allocations for its key and its value.
const CHANGE_OVERHEAD_BYTES: usize = size_of::<Report>() + 2 * 32;

/// One of several answers to a call.
#[derive(Debug)]
pub(crate) enum Part {
    /// An answer after which more will follow.
    Reply(Reply),
    /// The last answer to the call.
    Last(Answer),
}

/// The answers to one call that the application has not taken yet.
#[derive(Debug, Default)]
struct AnswerBuffer {
    replies: VecDeque<(Reply, usize)>,
    bytes: usize,
    has_first_answer: bool,
}

impl AnswerBuffer {
    /// Whether the next answer is buffered however large it is. The first answer to a watch has no changes, and the
    /// second may arrive with it. If that ended the watch, it would begin at the same position again and again.
    fn must_buffer_next(&self) -> bool {
        match self.replies.front() {
            None => true,
            Some((Reply::Changes { changes, .. }, _)) => changes.is_empty() && self.replies.len() == 1,
            Some(_) => false,
        }
    }
}

#[derive(Debug)]
pub(super) enum Phase {
    Free,
    Waiting,
    Held,
    Queued {
        /// The position of the frame's first byte among all bytes ever queued on the link.
        frame_offset: u64,
        /// How many times data had been received from the server when the frame was queued.
        receive_count: u64,
    },
    Done(Answer),
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    phase: Phase,
    /// None for a watch, which has no deadline once it has begun.
    deadline: Option<Instant>,
    waker: Option<Waker>,
    /// The buffered answers; only for a call that gets several.
    buffer: Option<Box<AnswerBuffer>>,
    /// Whether the call is yet to get an [`Answer::Silent`].
    has_silence_notice: bool,
}

impl Slot {
    /// Whether a caller waits with a deadline. A watch that has begun does not.
    fn is_awaited(&self) -> bool {
        !matches!(self.phase, Phase::Free | Phase::Done(_))
            && (self.deadline.is_some()
                || self.buffer.as_ref().is_some_and(|buffer| !buffer.has_first_answer))
    }
}

#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: Vec<Slot>,
    free_indexes: Vec<u32>,
    /// The number of calls whose frames do not exist yet.
    pub(super) waiting_count: usize,
    held_count: usize,
    /// The number of calls that are sent and still wait for an answer.
    pub(super) queued_count: usize,
    /// How many of the waiting and queued calls are watches.
    pub(super) watch_count: usize,
    /// The memory of the buffered answers of all calls, in bytes.
    buffered_bytes: usize,
    /// The position of the latest frame that was answered, among all bytes ever queued on the link. The
    /// server has received everything before that position.
    pub(super) answered_offset: u64,
}

fn split_id(id: u64) -> (usize, u32) {
    (id as u32 as usize, (id >> 32) as u32)
}

impl Slots {
    /// The number of calls without an answer. Watches do not count, as they do not at the server: they may never
    /// end, and would leave no slot for other calls.
    pub(super) fn open_calls(&self) -> usize {
        self.waiting_count + self.held_count + self.queued_count - self.watch_count
    }

    /// Notes that the frame at the position `frame_offset` was answered.
    pub(super) fn note_frame_answered(&mut self, frame_offset: u64) {
        // Answers may come out of order.
        self.answered_offset = self.answered_offset.max(frame_offset);
    }

    /// Adds a waiting call and returns its id, which is never 0.
    pub(super) fn insert(&mut self, deadline: Option<Instant>) -> u64 {
        self.waiting_count += 1;
        // A call without a deadline is a watch.
        self.watch_count += usize::from(deadline.is_none());
        if let Some(index) = self.free_indexes.pop() {
            let slot = &mut self.slots[index as usize];
            // `remove` has already advanced the generation, so the id differs from that of the previous call.
            slot.phase = Phase::Waiting;
            slot.deadline = deadline;
            slot.has_silence_notice = false;
            return u64::from(slot.generation) << 32 | u64::from(index);
        }
        let index = self.slots.len() as u64;
        self.slots.push(Slot {
            generation: 1,
            phase: Phase::Waiting,
            deadline,
            waker: None,
            buffer: None,
            has_silence_notice: false,
        });
        1 << 32 | index
    }

    /// Marks a waiting call as one that gets several answers.
    pub(super) fn expect_several_answers(&mut self, id: u64) {
        self.slots[split_id(id).0].buffer = Some(Box::default());
    }

    /// Whether a call waits for a connection, or for buffer space.
    pub(super) fn is_waiting(&self, id: u64) -> bool {
        matches!(self.slots[split_id(id).0].phase, Phase::Waiting)
    }

    /// Whether a call is sent and still waits for its last answer.
    pub(super) fn is_queued(&self, id: u64) -> bool {
        matches!(self.slots[split_id(id).0].phase, Phase::Queued { .. })
    }

    /// Whether a call is sent, and nothing was received from the server since. `receive_count` is how many times data
    /// was received so far.
    pub(super) fn is_silent(&self, id: u64, receive_count: u64) -> bool {
        match self.slots[split_id(id).0].phase {
            Phase::Queued { receive_count: count_when_queued, .. } => count_when_queued == receive_count,
            _ => false,
        }
    }

    /// Notes that a waiting call's frame is queued, and begins at the position `frame_offset`. `receive_count` is how
    /// many times data was received so far.
    pub(super) fn queue(&mut self, id: u64, frame_offset: u64, receive_count: u64) {
        let slot = &mut self.slots[split_id(id).0];
        match std::mem::replace(&mut slot.phase, Phase::Queued { frame_offset, receive_count }) {
            Phase::Held => self.held_count -= 1,
            _ => self.waiting_count -= 1,
        }
        self.queued_count += 1;
    }

    /// Notes that a waiting call's frame is held.
    pub(super) fn hold(&mut self, id: u64) {
        self.slots[split_id(id).0].phase = Phase::Held;
        self.waiting_count -= 1;
        self.held_count += 1;
    }

    /// Whether a call is held, and has not ended.
    pub(super) fn is_held(&self, id: u64) -> bool {
        let (index, generation) = split_id(id);
        // A held frame can outlive its call, so the slot may belong to another call by now.
        self.slots[index].generation == generation && matches!(self.slots[index].phase, Phase::Held)
    }

    /// Ends an open call without an answer of the server.
    pub(super) fn end(&mut self, id: u64, answer: Answer, wakers: &mut Vec<Waker>) {
        self.finish(split_id(id).0, answer, wakers);
    }

    pub(super) fn is_any_awaited(&self) -> bool {
        // The search is only for watches that lack their first answer, which the count leaves out.
        self.open_calls() > 0 || self.slots.iter().any(Slot::is_awaited)
    }

    /// The ids of the watches that have had their first answer.
    pub(super) fn started_watch_ids(&self) -> Vec<u64> {
        let is_started_watch = |slot: &Slot| matches!(slot.phase, Phase::Queued { .. }) && !slot.is_awaited();
        let watches = (0..).zip(&self.slots).filter(|(_, slot)| is_started_watch(slot));
        watches.map(|(index, slot)| u64::from(slot.generation) << 32 | index).collect()
    }

    pub(super) fn notify_of_silence(&mut self, wakers: &mut Vec<Waker>) {
        for slot in self.slots.iter_mut().filter(|slot| slot.is_awaited()) {
            slot.has_silence_notice = true;
            wakers.extend(slot.waker.take());
        }
    }

    /// Frees a call's slot, whether the call was answered or not. Returns the call's waker, which must be
    /// dropped after the lock is released.
    #[must_use = "it may own a task with calls of the same link"]
    pub(super) fn remove(&mut self, id: u64) -> Option<Waker> {
        let (index, generation) = split_id(id);
        let slot = self.close(index, Phase::Free);
        debug_assert_eq!(slot.generation, generation);
        let buffer = slot.buffer.take();
        // Generation 0 is skipped, because the server uses the id 0 for messages that answer no request.
        slot.generation = slot.generation.wrapping_add(1).max(1);
        let waker = slot.waker.take();
        self.buffered_bytes -= buffer.map_or(0, |buffer| buffer.bytes);
        self.free_indexes.push(index as u32);
        waker
    }

    /// Puts a call into a phase in which it no longer counts as open.
    #[inline(always)]
    fn close(&mut self, index: usize, phase: Phase) -> &mut Slot {
        let slot = &mut self.slots[index];
        let count = match slot.phase {
            Phase::Waiting => Some(&mut self.waiting_count),
            Phase::Held => Some(&mut self.held_count),
            Phase::Queued { .. } => Some(&mut self.queued_count),
            // The call left the counts when it got its last answer.
            Phase::Done(_) => None,
            Phase::Free => unreachable!("a call is removed once"),
        };
        if let Some(count) = count {
            *count -= 1;
            self.watch_count -= usize::from(slot.deadline.is_none());
        }
        slot.phase = phase;
        slot
    }

    /// Returns the call's answer if it has arrived.
    pub(super) fn take(&mut self, id: u64) -> Option<Answer> {
        let slot = &mut self.slots[split_id(id).0];
        if !matches!(slot.phase, Phase::Done(_)) {
            return std::mem::take(&mut slot.has_silence_notice).then_some(Answer::Silent);
        }
        // `Closed` is a placeholder: the slot stays taken until its owner removes it.
        match std::mem::replace(&mut slot.phase, Phase::Done(Answer::Closed)) {
            Phase::Done(answer) => Some(answer),
            _ => unreachable!("just matched"),
        }
    }

    /// Sets the waker that is woken when an answer to the call arrives. Returns the previous waker, which
    /// must be dropped after the lock is released.
    #[must_use = "it may own a task with calls of the same link"]
    pub(super) fn set_waker(&mut self, id: u64, waker: &Waker) -> Option<Waker> {
        let current = &mut self.slots[split_id(id).0].waker;
        match current.as_ref().is_some_and(|current| current.will_wake(waker)) {
            true => None,
            false => current.replace(waker.clone()),
        }
    }

    /// Returns the next answer to a call that gets several, if it has arrived.
    pub(super) fn take_part(&mut self, id: u64) -> Option<Part> {
        let buffer = self.slots[split_id(id).0].buffer.as_mut().expect("it is answered in parts");
        match buffer.replies.pop_front() {
            Some((reply, bytes)) => {
                buffer.bytes -= bytes;
                self.buffered_bytes -= bytes;
                Some(Part::Reply(reply))
            }
            // The last answer comes only once the buffer is empty, so it overtakes no earlier one.
            None => self.take(id).map(Part::Last),
        }
    }

    /// Gives a queued call one of its answers, unless the call was given up. The answer had `wire_bytes`
    /// on the wire. Returns true if the call ends because too many of its answers are buffered.
    pub(super) fn answer_part(
        &mut self,
        id: u64,
        reply: Reply,
        wire_bytes: usize,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let (index, generation) = split_id(id);
        let slot = &mut self.slots[index];
        let is_open = slot.generation == generation && matches!(slot.phase, Phase::Queued { .. });
        let Some(buffer) = slot.buffer.as_mut().filter(|_| is_open) else { return false };
        let change_count = if let Reply::Changes { changes, .. } = &reply { changes.len() } else { 0 };
        let bytes = wire_bytes + PART_OVERHEAD_BYTES + change_count * CHANGE_OVERHEAD_BYTES;
        let is_full = buffer.bytes + bytes > CALL_BUFFER_BYTES_MAX
            || self.buffered_bytes + bytes > TOTAL_BUFFER_BYTES_MAX;
        if is_full && !buffer.must_buffer_next() {
            let reason = "the application takes the answers too slowly, so too many are buffered";
            self.finish(index, Answer::Lost(LinkError::in_client(reason)), wakers);
            return true;
        }
        buffer.has_first_answer = true;
        // This answer ends the silence, so an undelivered notice of it is out of date.
        slot.has_silence_notice = false;
        buffer.bytes += bytes;
        self.buffered_bytes += bytes;
        buffer.replies.push_back((reply, bytes));
        wakers.extend(slot.waker.take());
        false
    }

    /// Whether a request with this id may have been sent.
    pub(super) fn is_known(&self, id: u64) -> bool {
        // The generation is ignored, because a late answer to a call that was given up is no protocol error.
        split_id(id).0 < self.slots.len()
    }

    /// Gives a queued call its last answer, unless the call was given up. Adds the call's waker to `wakers`,
    /// which the caller has to wake.
    pub(super) fn answer(&mut self, id: u64, answer: Answer, wakers: &mut Vec<Waker>) {
        let (index, generation) = split_id(id);
        let slot = &self.slots[index];
        if slot.generation == generation
            && let Phase::Queued { frame_offset, .. } = slot.phase
        {
            self.note_frame_answered(frame_offset);
            self.finish(index, answer, wakers);
        }
    }

    /// Ends every open call for which `answer_for` returns an answer.
    pub(super) fn answer_all(
        &mut self,
        wakers: &mut Vec<Waker>,
        mut answer_for: impl FnMut(&Phase, Option<Instant>) -> Option<Answer>,
    ) {
        for index in 0..self.slots.len() {
            let slot = &self.slots[index];
            if matches!(slot.phase, Phase::Free | Phase::Done(_)) {
                continue;
            }
            if let Some(answer) = answer_for(&slot.phase, slot.deadline) {
                self.finish(index, answer, wakers);
            }
        }
    }

    fn finish(&mut self, index: usize, answer: Answer, wakers: &mut Vec<Waker>) {
        wakers.extend(self.close(index, Phase::Done(answer)).waker.take());
    }

    pub(super) fn earliest_deadline(&self) -> Option<Instant> {
        self.slots.iter().filter(|slot| slot.is_awaited()).filter_map(|slot| slot.deadline).min()
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::request::Token;

    use super::*;

    #[test]
    fn an_answer_to_a_call_given_up_does_not_reach_the_next_in_its_place() {
        let mut slots = Slots::default();
        let mut wakers = Vec::new();
        let first = slots.insert(None);
        slots.queue(first, 0, 0);
        assert!(slots.remove(first).is_none());
        let second = slots.insert(None);
        slots.queue(second, 10, 0);
        slots.answer(first, Answer::Closed, &mut wakers);
        assert!(slots.take(second).is_none() && slots.set_waker(second, Waker::noop()).is_none());
        slots.answer(second, Answer::Closed, &mut wakers);
        assert!(matches!(slots.take(second), Some(Answer::Closed)));
        assert_eq!(wakers.len(), 1);
    }

    #[test]
    fn parts_come_in_order_before_the_last_answer() {
        let mut slots = Slots::default();
        let mut wakers = Vec::new();
        let id = slots.insert(None);
        slots.expect_several_answers(id);
        slots.queue(id, 0, 0);
        assert!(slots.take_part(id).is_none() && slots.set_waker(id, Waker::noop()).is_none());
        assert!(!slots.answer_part(id, Reply::Pong, 10, &mut wakers));
        assert_eq!(wakers.len(), 1);
        slots.answer(id, Answer::Closed, &mut wakers);
        assert!(matches!(slots.take_part(id), Some(Part::Reply(Reply::Pong))));
        assert!(matches!(slots.take_part(id), Some(Part::Last(Answer::Closed))));
    }

    #[test]
    fn calls_that_leave_too_much_untaken_together_buffer_one_answer_each() {
        let mut slots = Slots::default();
        let mut wakers = Vec::new();
        let mut buffer = |slots: &mut Slots, bytes: usize| {
            let id = slots.insert(None);
            slots.expect_several_answers(id);
            slots.queue(id, 0, 0);
            assert!(!slots.answer_part(id, Reply::Pong, bytes, &mut wakers));
            (id, slots.answer_part(id, Reply::Pong, 0, &mut wakers))
        };
        let (large, _) = buffer(&mut slots, TOTAL_BUFFER_BYTES_MAX);
        assert!(buffer(&mut slots, 0).1, "the second answer ends the call");
        assert!(slots.remove(large).is_none());
        assert!(!buffer(&mut slots, 0).1, "there is room again");
    }

    #[test]
    fn a_watch_gets_changes_behind_its_first_answer_however_full_the_buffers_are() {
        let mut slots = Slots::default();
        let mut wakers = Vec::new();
        let id = slots.insert(None);
        slots.expect_several_answers(id);
        slots.queue(id, 0, 0);
        let change = Report::Removed { index: 1, key: b"k".to_vec(), has_expired: false };
        let ends = [(0, 0), (1, TOTAL_BUFFER_BYTES_MAX), (0, 0)].map(|(count, bytes)| {
            let page = Reply::Changes { through: Token::default(), changes: vec![change.clone(); count] };
            slots.answer_part(id, page, bytes, &mut wakers)
        });
        assert_eq!(ends, [false, false, true]);
    }

    #[test]
    fn a_call_that_leaves_too_much_untaken_ends_behind_what_it_has() {
        let mut slots = Slots::default();
        let mut wakers = Vec::new();
        let id = slots.insert(None);
        slots.expect_several_answers(id);
        slots.queue(id, 0, 0);
        let half = CALL_BUFFER_BYTES_MAX / 2 - PART_OVERHEAD_BYTES;
        assert!(!slots.answer_part(id, Reply::Pong, half, &mut wakers));
        assert!(!slots.answer_part(id, Reply::Pong, half, &mut wakers));
        assert!(slots.answer_part(id, Reply::Pong, 0, &mut wakers), "there is no room for an empty one");
        for _ in 0..2 {
            assert!(matches!(slots.take_part(id), Some(Part::Reply(_))));
        }
        assert!(matches!(slots.take_part(id), Some(Part::Last(Answer::Lost(_)))));
    }

    #[test]
    fn small_changes_count_with_the_memory_that_they_take() {
        let mut slots = Slots::default();
        let mut wakers = Vec::new();
        let id = slots.insert(None);
        slots.expect_several_answers(id);
        slots.queue(id, 0, 0);
        let change = Report::Removed { index: 1, key: b"k".to_vec(), has_expired: false };
        let page = || Reply::Changes { through: Token::default(), changes: vec![change.clone(); 10] };
        let pages = (1..).find(|_| slots.answer_part(id, page(), 40, &mut wakers)).unwrap();
        assert!(pages * 10 * size_of::<Report>() <= CALL_BUFFER_BYTES_MAX, "{pages} pages");
    }

    #[test]
    fn counts_follow_every_way_a_call_can_end() {
        let mut slots = Slots::default();
        let mut wakers = Vec::new();
        let waiting = slots.insert(None);
        let queued = slots.insert(None);
        let answered = slots.insert(None);
        slots.queue(queued, 0, 0);
        slots.queue(answered, 5, 0);
        slots.answer(answered, Answer::Closed, &mut wakers);
        assert_eq!((slots.waiting_count, slots.queued_count), (1, 1));
        for id in [waiting, queued, answered] {
            assert!(slots.remove(id).is_none());
        }
        assert_eq!((slots.waiting_count, slots.queued_count, slots.free_indexes.len()), (0, 0, 3));
    }
}
