//! The *outline* of a store: its users, its state as a shard, and its sessions, but none of the data.
//!
//! The sessions belong to it, because they decide whether a repeated change of a user is executed. A condition on a key
//! outside of the outline counts as met. `quorate users` sends none.

use quorate_protocol::entry::Entry;
use quorate_protocol::extension::Write;
use quorate_protocol::shard::Step;
use quorate_protocol::{MessageError, user};

use super::{AFTER_RESERVED, Effect, Store};

const SHARD_PREFIX: &[u8] = b"\0quorate\0shard\0";

impl Store {
    /// All keys of the outline are below this one.
    pub(crate) const OUTLINE_END: &[u8] = AFTER_RESERVED;

    /// Whether a key belongs to the outline. Those of a region do not, as it has two for each shared key.
    pub(crate) fn is_in_outline(key: &[u8]) -> bool {
        key.starts_with(user::USERS_RANGE.start) || key.starts_with(SHARD_PREFIX)
    }

    /// Like [`apply_entry`](Self::apply_entry), for a store that has only the outline.
    pub(crate) fn apply_to_outline(&mut self, entry: &Entry<'_>) -> Result<(), MessageError> {
        let mut decoded = self.decode(entry)?;
        match &mut decoded.effect {
            // A write of other keys still uses its session.
            Effect::Write { write, hashes, .. } => {
                *write = Write::Steps(write.steps().filter(|step| Self::is_in_outline(step.key)).collect());
                *hashes = self.key_hashes(write);
            }
            Effect::Step(step) if matches!(**step, Step::Load(_)) => return Ok(()),
            Effect::Expire(..) | Effect::Region(..) => return Ok(()),
            Effect::Step(_)
            | Effect::Nothing
            | Effect::Admit(_)
            | Effect::OpenSession
            | Effect::EndSessions(_) => {}
        }
        self.apply_decoded(&decoded);
        Ok(())
    }
}
