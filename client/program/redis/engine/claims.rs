//! [`Claims`]: lets a transaction on many busy keys get through.
//!
//! A [ticket](super::tickets) is for one key, so such a transaction would lose at the next. A *claim* is a ticket whose
//! value lists slots. A proxy holds its writes to these slots back until the claims that it has seen before are gone. It
//! does not wait for later ones, so the rivals do not starve either.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::Event;
use quorate_client::internal::within;
use quorate_protocol::shard::{Slots, slot_of};

use super::User;
use super::tickets::{Digits, Ticket, digits, patience};
use crate::redis::resp::Bytes;

/// The most claims that are tracked. Further claims are ignored.
const CLAIMS_MAX: usize = 256;

/// The claims that the watch has shown, in their order.
#[derive(Default)]
pub(super) struct Claims {
    all: RefCell<Vec<Claim>>,
    changed: Event,
}

struct Claim {
    id: Digits,
    slots: Slots,
    /// When the claim expires. The claiming proxy may have died, or keep conflicting with clients that ignore claims.
    until: Instant,
}

pub(super) fn slots_of<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Slots {
    keys.into_iter().filter_map(|key| slot_of(key)).collect()
}

impl Claims {
    /// Records a claim on the slots that `value` lists, or removes the claim if there is no value.
    pub(super) fn note(&self, id: Digits, value: Option<&[u8]>, lasts: Duration) {
        let mut all = self.all.borrow_mut();
        let now = Instant::now();
        all.retain(|claim| claim.id != id && claim.until > now);
        let slots = value.and_then(|value| str::from_utf8(value).ok()?.parse().ok());
        all.extend(slots.map(|slots| Claim { id, slots, until: now + lasts }));
        all.truncate(CLAIMS_MAX);
        self.changed.notify(usize::MAX);
    }

    pub(super) fn cover_any<'a>(&self, mut keys: impl Iterator<Item = &'a Bytes>) -> bool {
        let mut all = self.all.borrow_mut();
        all.retain(|claim| claim.until > Instant::now());
        !all.is_empty() && keys.any(|key| all.iter().any(|claim| claim.slots.has_key(key)))
    }

    /// Waits for the present claims on any of these slots, or only for those before the caller's `own`.
    pub(super) async fn give_way(&self, slots: &Slots, own: Option<Digits>) {
        // The order of the claims is known only once the watch has shown the caller's own.
        while own.is_some_and(|own| !self.has(own)) {
            self.changed.listen().await;
        }
        let earlier: Vec<_> = (self.all.borrow().iter())
            .take_while(|claim| Some(claim.id) != own)
            .filter(|claim| !claim.slots.common(slots).is_empty())
            .map(|claim| (claim.id, claim.until))
            .collect();
        for (id, until) in earlier {
            while self.has(id) && within(Timer::at(until), self.changed.listen()).await.is_some() {}
        }
    }

    fn has(&self, id: Digits) -> bool {
        self.all.borrow().iter().any(|claim| claim.id == id)
    }
}

/// A claim for a write that is no job, and so has no lane. Dropping this ends it.
pub(in crate::redis) struct Hold<'a> {
    user: &'a User,
    _ticket: Option<Ticket<'a>>,
    /// The claim that only this proxy knows. It also works for a user who may not write tickets.
    local: Digits,
    since: Instant,
}

impl<'a> Hold<'a> {
    /// Claims the slots of these keys, which are in one shard, and waits for earlier claims.
    pub(in crate::redis) async fn begin(user: &'a User, keys: &[&[u8]]) -> Option<Self> {
        let slots: Slots = keys.iter().filter_map(|key| slot_of(key)).collect();
        user.tickets.follow(user);
        let ticket = user.tickets.claim(user, keys.first()?, &slots).await;
        let local = digits(fastrand::u64(..));
        user.tickets.claims().note(local, Some(slots.to_string().as_bytes()), patience(user));
        Some(Self { user, _ticket: ticket, local, since: Instant::now() })
    }

    /// Whether it is time for a new one. As with a lane's claim, the others have had half of the time by then.
    pub(in crate::redis) fn is_spent(&self) -> bool {
        self.since.elapsed() > 2 * patience(self.user)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.user.tickets.claims().note(self.local, None, Duration::ZERO);
    }
}

#[test]
fn a_write_waits_only_for_earlier_claims_on_its_slots() {
    use futures_lite::future::{block_on, poll_once};
    let claims = Claims::default();
    let slots = Slots::from(5..6);
    let hour = Duration::from_secs(3600);
    claims.note([1; 16], Some(b"0-9"), hour);
    claims.note([2; 16], Some(b"10-19"), hour);
    assert!(block_on(poll_once(claims.give_way(&slots, Some([1; 16])))).is_some());
    let mut write = Box::pin(claims.give_way(&slots, None));
    assert!(block_on(poll_once(&mut write)).is_none());
    claims.note([3; 16], Some(b"5"), hour);
    claims.note([1; 16], None, hour);
    assert!(block_on(poll_once(&mut write)).is_some());
}
