//! Refuses the writes that would take the room of the next checkpoint, at the leader or at followers that it needs.

use quorate_protocol::extension::Write;
use quorate_protocol::response::{Obstacle, Refusal};
use quorate_protocol::room::Lack;
use quorate_protocol::user;

use super::budget;
use crate::node::storage::Storage;
use crate::storage::checkpoint;
use crate::storage::store::{Growth, mutation};

impl Storage {
    #[inline]
    pub(crate) fn check_space_for_write(&self, write: &Write<'_>) -> Result<(), Refusal> {
        if self.space.limit.is_none() { Ok(()) } else { self.check_steps(write) }
    }

    pub(crate) fn check_space(&self, growth: Growth) -> Result<(), Refusal> {
        let is_refused = match self.lack_now() {
            Lack::Nothing => false,
            Lack::Growth => growth.has_keys(),
            Lack::Checkpoint => growth.written_bytes() > 0,
        };
        if is_refused { Err(Obstacle::DiskFull.into()) } else { Ok(()) }
    }

    /// The write blocker that a leader reports while it sets no key for lack of room. Its log still takes entries.
    /// A lesser lack is only a problem, as the commands of 0.1.4 take a write blocker for the end of all writes.
    pub(crate) fn space_obstacle(&self) -> Option<Obstacle> {
        (self.lack_now() == Lack::Checkpoint).then_some(Obstacle::DiskFull)
    }

    #[cold]
    fn check_steps(&self, write: &Write<'_>) -> Result<(), Refusal> {
        let (lack, store) = (self.lack_now(), &self.store);
        if lack == Lack::Nothing || !store.owns_all(write) {
            return Ok(());
        }
        // If no log can be freed, counters would use up the room for deletes.
        let mut steps = write.steps().filter(|step| match lack {
            Lack::Checkpoint => !user::is_reserved(step.key),
            _ => !mutation::is_essential(step, store),
        });
        steps.try_for_each(|step| self.check_space(mutation::growth_in_place(&step, store)))
    }

    fn lack_now(&self) -> Lack {
        self.lack_within(self.space.limit)
    }

    /// What a disk with this limit would lack once the entries under way are applied.
    pub(super) fn lack_within(&self, limit: Option<u64>) -> Lack {
        budget::lack(checkpoint::expected_bytes(&self.store) + self.memory.pending_bytes(), limit)
    }
}
