//! Which kind of log entry a write becomes.
//!
//! A plain write needs no time, so it need not wait for the comparison of clocks (R40). Once the log has an
//! entry of an extension, the cluster is *extended*: each write has the leader's time, because any key may
//! have a deadline.

use quorate_protocol::Index;
use quorate_protocol::entry::Payload;
use quorate_protocol::extension::{self, Write};
use quorate_protocol::request::SessionSequence;
use quorate_protocol::response::Refusal;

use crate::node::base::Context;
use crate::node::effects::Effects;

/// The first entry of an extension that this node has appended, or has found in its log when it began to
/// lead.
#[derive(Debug, Default)]
pub(super) struct ExtensionInLog {
    first: Option<Index>,
}

impl ExtensionInLog {
    /// A checkpoint has replaced the entries up to `through`. If the entry was committed, the new store says so.
    pub(super) fn skipped(&mut self, through: Index) {
        self.first.take_if(|index| *index <= through);
    }

    pub(super) fn truncated(&mut self, after: Index) {
        self.first.take_if(|index| *index > after);
    }

    /// Appends a write to the log of this leader.
    #[inline]
    pub(super) fn propose(
        &mut self,
        context: &mut Context<'_>,
        session: Option<SessionSequence>,
        write: &Write<'_>,
        effects: &impl Effects,
    ) -> Result<Index, Refusal> {
        if self.first.is_none()
            && !context.base.storage.store.is_extended()
            && let Some(write) = write.released()
        {
            return context.propose(&Payload::Write { session, write });
        }
        let payload =
            extension::Payload::Write { now: context.time(effects)?, session, write: write.clone() };
        self.append(context, &payload)
    }

    #[inline]
    pub(super) fn append(
        &mut self,
        context: &mut Context<'_>,
        payload: &extension::Payload<'_>,
    ) -> Result<Index, Refusal> {
        let proposed = context.replica.propose_extension(context.now, payload);
        let index = proposed.map_err(|error| context.base.refusal(context.replica, error))?;
        self.note(index);
        Ok(index)
    }

    /// Notes that the log has an entry of an extension at this index.
    #[inline]
    pub(super) fn note(&mut self, index: Index) {
        self.first.get_or_insert(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_is_forgotten_only_if_its_first_entry_is_truncated() {
        for (after, kept) in [(4, None), (5, Some(5))] {
            let mut log = ExtensionInLog { first: Some(5) };
            log.truncated(after);
            assert_eq!(log.first, kept);
        }
    }

    #[test]
    fn an_extension_is_forgotten_only_if_a_checkpoint_replaces_its_first_entry() {
        for (through, kept) in [(4, Some(5)), (5, None)] {
            let mut log = ExtensionInLog { first: Some(5) };
            log.skipped(through);
            assert_eq!(log.first, kept);
        }
    }
}
