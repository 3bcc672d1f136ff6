//! [`Tickets`]: lets several proxies take turns at a hot key.
//!
//! In a race, the proxy that is nearest to the leader wins nearly always. So a lane that keeps losing draws a *ticket*:
//!
//! ```text
//! key     \xffredis/ticket/{TAG}DIGEST RANDOM    in the slot of the hot key, with 16 digits of its SHA-1
//! value   `lost` if the lane has been losing, or else empty
//! ```
//!
//! Each proxy watches these keys, and so sees the same queue. While a key is hot, a group for it draws a ticket, waits until
//! that is the first, and deletes it with its write. Like lanes, tickets decide nothing: if they fail, the proxies race.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::Event;
use quorate_client::internal::within;
use quorate_client::{Change, ErrorKind, Reason, Watch, starting_with};
use quorate_protocol::shard::{SLOTS, Slots, slot_of};
use smol::Task;

use super::User;
use super::claims::Claims;
use crate::redis::errors::Cause;
use crate::redis::resp::Bytes;

const PREFIX: &[u8] = b"\xffredis/ticket/";
const DIGITS: usize = 16;

/// A [claim](super::claims) has this in place of a digest.
const CLAIM: Digits = *b"claim-of-slots--";

/// How long a key stays hot after a proxy has reported repeated conflicts on it.
const HOT_TIME: Duration = Duration::from_secs(1);

/// How long a ticket may head its queue before it is skipped, as its proxy may have died.
const QUEUE_HEAD_TIME_MAX: Duration = Duration::from_millis(100);
const TICKET_TTL: Duration = Duration::from_secs(2);

/// How long a user goes without tickets after the cluster has refused them. Each refusal is a line in the log of a node.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);

/// The most hot keys, and the most tickets for each. Further ones are ignored.
const QUEUES_MAX: usize = 1024;
const QUEUE_LENGTH_MAX: usize = 256;

/// For each slot, a number whose decimal text hashes to that slot.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![0; SLOTS.into()];
    (0..110_000).for_each(|tag: u32| tags[slot_index(tag.to_string().as_bytes())] = tag);
    tags
});

fn slot_index(key: &[u8]) -> usize {
    slot_of(key).unwrap_or(0).into()
}

pub(super) type Digits = [u8; DIGITS];

pub(super) fn digits(number: u64) -> Digits {
    std::array::from_fn(|at| b"0123456789abcdef"[(number >> (60 - 4 * at)) as usize & 15])
}

fn digest(key: &[u8]) -> Digits {
    digits(u64::from_be_bytes(sha1_smol::Sha1::from(key).digest().bytes().as_chunks().0[0]))
}

/// The tickets as one user sees them.
#[derive(Default)]
pub(super) struct Tickets {
    board: Rc<Board>,
    follower: RefCell<Option<Task<()>>>,
}

/// What the watch has shown of the tickets of all proxies.
#[derive(Default)]
struct Board {
    /// The queue of tickets for each hot key, by the key's digest.
    queues: RefCell<HashMap<Digits, Queue>>,
    claims: Claims,
    refused: Cell<Option<(Instant, Reason)>>,
}

struct Queue {
    tickets: VecDeque<Digits>,
    first_since: Instant,
    hot_until: Instant,
    changed: Event,
}

/// Why a lane draws a ticket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Motive {
    /// The lane keeps losing. Its ticket makes the key hot for all proxies.
    HasLost,
    /// The lane only takes its turn. Its ticket does not keep the key hot, so the queue ends with the conflicts.
    KeyIsHot,
}

/// A place in a queue, until this is dropped.
pub(super) struct Ticket<'a> {
    user: &'a User,
    key: Vec<u8>,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let client = self.user.client.clone();
        let key = std::mem::take(&mut self.key);
        self.user.common.executor.spawn(async move { _ = client.delete(key).await }).detach();
    }
}

impl Tickets {
    /// Starts to watch the tickets. Otherwise a proxy without conflicts would not learn that other proxies have them.
    pub(super) fn follow(&self, user: &User) {
        let mut follower = self.follower.borrow_mut();
        if follower.as_ref().is_none_or(Task::is_finished) && self.board.recent_refusal().is_none() {
            let watch = user.client.watch(starting_with(PREFIX));
            *follower = Some(user.common.executor.spawn(self.board.clone().follow(watch, patience(user))));
        }
    }

    /// Returns the smallest hot key among `keys`, so that each proxy chooses the same one.
    pub(super) fn hot<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Option<&'a Bytes> {
        let mut queues = self.board.queues.borrow_mut();
        if queues.is_empty() {
            return None;
        }
        let now = Instant::now();
        // Without queues, the usual job need not hash its keys.
        if queues.values().all(|queue| queue.is_unused(now)) {
            queues.clear();
        }
        keys.filter(|key| queues.get(&digest(key)).is_some_and(|queue| !queue.is_cold(now))).min()
    }

    pub(super) fn claims(&self) -> &Claims {
        &self.board.claims
    }

    /// Draws a ticket for a key, and waits until it is the first.
    pub(super) async fn draw<'a>(&self, user: &'a User, hot: &[u8], motive: Motive) -> Option<Ticket<'a>> {
        let name = digest(hot);
        let value = if motive == Motive::HasLost { "lost" } else { "" };
        self.enqueue(user, hot, name, value, async |own| self.board.wait(name, own).await).await
    }

    /// Claims slots in the shard of a key, and waits for earlier claims.
    pub(super) async fn claim<'a>(&self, user: &'a User, hot: &[u8], slots: &Slots) -> Option<Ticket<'a>> {
        self.enqueue(user, hot, CLAIM, &slots.to_string(), async |own| {
            self.claims().give_way(slots, Some(own)).await
        })
        .await
    }

    /// Writes a ticket, and waits for its turn, but not beyond the [`patience`]. Returns none while the cluster refuses
    /// this user's tickets.
    async fn enqueue<'a>(
        &self,
        user: &'a User,
        hot: &[u8],
        name: Digits,
        value: &str,
        wait: impl AsyncFnOnce(Digits),
    ) -> Option<Ticket<'a>> {
        if let Some(reason) = self.board.recent_refusal() {
            if reason == Reason::NotAllowed {
                user.common.counts.refusals.count(Cause::NoTickets);
            }
            return None;
        }
        let own = digits(fastrand::u64(..));
        // In the slot of the hot key, the ticket is in the same shard, and fails only together with it.
        let tag = format!("{{{}}}", TAGS[slot_index(hot)]);
        let ticket = Ticket { user, key: [PREFIX, tag.as_bytes(), &name, &own].concat() };
        user.common.counts.tickets.update(|count| count + 1);
        let wait = async {
            match user.client.set(&ticket.key, value).ttl(TICKET_TTL).await {
                Ok(_) => wait(own).await,
                Err(error) if error.kind() == ErrorKind::Refused => self.board.note_refusal(error.reason()),
                Err(_) => {}
            }
        };
        within(Timer::after(patience(user)), wait).await;
        Some(ticket)
    }
}

/// The longest wait for the tickets of other proxies. It is at most a quarter of a command's timeout.
pub(super) fn patience(user: &User) -> Duration {
    TICKET_TTL.min(user.client.deadline() / 4)
}

impl Queue {
    fn new() -> Self {
        let now = Instant::now();
        Self { tickets: VecDeque::new(), first_since: now, hot_until: now, changed: Event::new() }
    }

    fn is_unused(&self, now: Instant) -> bool {
        self.is_cold(now) && self.changed.total_listeners() == 0
    }

    fn is_cold(&self, now: Instant) -> bool {
        self.hot_until < now && (self.tickets.is_empty() || self.first_since + TICKET_TTL < now)
    }

    fn change(&mut self, change: impl FnOnce(&mut VecDeque<Digits>)) {
        let first = self.tickets.front().copied();
        change(&mut self.tickets);
        self.tickets.truncate(QUEUE_LENGTH_MAX);
        if self.tickets.front() != first.as_ref() {
            self.first_since = Instant::now();
            self.changed.notify(usize::MAX);
        }
    }
}

impl Board {
    fn note_refusal(&self, reason: Reason) {
        self.refused.set(Some((Instant::now(), reason)));
    }

    fn recent_refusal(&self) -> Option<Reason> {
        self.refused.get().filter(|(at, _)| at.elapsed() < REFUSED_PAUSE).map(|(_, reason)| reason)
    }

    async fn follow(self: Rc<Self>, mut watch: Watch, patience: Duration) {
        while let Some(change) = watch.next().await {
            match change {
                Ok(change) => self.note(&change, patience),
                Err(error) if error.kind() == ErrorKind::Retryable => {
                    _ = Timer::after(QUEUE_HEAD_TIME_MAX).await
                }
                // The next write starts a new watch.
                Err(error) if error.reason() == Reason::HistoryLost => return,
                Err(error) => return self.note_refusal(error.reason()),
            }
        }
    }

    fn note(&self, Change { key, value, .. }: &Change, patience: Duration) {
        let (_, &[.., name, ticket]) = key.as_rchunks::<DIGITS>() else { return };
        if name == CLAIM {
            return self.claims.note(ticket, value.as_deref(), patience);
        }
        let mut queues = self.queues.borrow_mut();
        let now = Instant::now();
        if !queues.contains_key(&name) {
            queues.retain(|_, queue| !queue.is_unused(now));
            if queues.len() >= QUEUES_MAX {
                return;
            }
        }
        let queue = queues.entry(name).or_insert_with(Queue::new);
        match value {
            Some(_) => queue.change(|tickets| tickets.push_back(ticket)),
            None => queue.change(|tickets| tickets.retain(|other| *other != ticket)),
        }
        if value.as_deref() == Some(b"lost") {
            queue.hot_until = now + HOT_TIME;
        }
    }

    /// Waits until a ticket is the first, or the watch has failed to show it.
    async fn wait(&self, name: Digits, own: Digits) {
        let shown_by = Instant::now() + QUEUE_HEAD_TIME_MAX;
        loop {
            let (changed, until) = {
                let mut queues = self.queues.borrow_mut();
                let now = Instant::now();
                let queue = queues.entry(name).or_insert_with(Queue::new);
                let until = match queue.tickets.iter().position(|ticket| *ticket == own) {
                    Some(0) => return,
                    Some(_) if queue.first_since + QUEUE_HEAD_TIME_MAX <= now => {
                        queue.change(|tickets| _ = tickets.pop_front());
                        continue;
                    }
                    Some(_) => queue.first_since + QUEUE_HEAD_TIME_MAX,
                    None if shown_by <= now => return,
                    None => shown_by,
                };
                (queue.changed.listen(), until)
            };
            within(Timer::at(until), changed).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;

    use super::*;
    use quorate_command_line::database::Database;

    #[test]
    fn a_ticket_can_be_in_each_slot_and_is_in_no_database() {
        assert!(TAGS.iter().map(|tag| slot_index(tag.to_string().as_bytes())).eq(0..SLOTS.into()));
        assert_eq!(Database::of(PREFIX), None);
    }

    #[test]
    fn tickets_are_served_in_order_and_an_abandoned_one_is_passed_over() {
        let (board, name) = (Board::default(), digest(b"hot"));
        for (ticket, is_drawn) in [(9, true), (4, true), (7, true), (1, true), (4, false)] {
            let key = [PREFIX, b"{0}", &name, &digits(ticket)].concat();
            board.note(&Change { index: 0, key, value: is_drawn.then(Vec::new) }, TICKET_TTL);
        }
        for (own, left) in [(9, &[9, 7, 1][..]), (7, &[7, 1])] {
            block_on(board.wait(name, digits(own)));
            assert!(
                board.queues.borrow()[&name].tickets.iter().copied().eq(left.iter().copied().map(digits))
            );
        }
    }
}
