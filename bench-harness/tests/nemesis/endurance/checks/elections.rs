//! The term rises only if an event takes the leader away. Neither load nor a follower's fate may depose it.

use std::time::Instant;

use quorate_client::{Role, Status, Term};

use crate::endurance::journal::{Journal, Violation};
use crate::endurance::plan::ELECTION_TIMEOUT;

pub(crate) struct Elections<'a> {
    journal: &'a Journal,
    /// None while elections are allowed.
    reign: Option<Reign>,
}

struct Reign {
    term: Term,
    /// Nothing before this time explains the end of the term.
    sound_at: Instant,
}

impl<'a> Elections<'a> {
    pub(crate) fn new(journal: &'a Journal) -> Self {
        Self { journal, reign: None }
    }

    pub(crate) fn allow(&mut self) {
        self.reign = None;
    }

    pub(crate) fn forbid_after(&mut self, term: Term) {
        self.reign = Some(Reign { term, sound_at: Instant::now() });
    }

    pub(crate) fn check(&mut self, status: &Status<'_>) {
        let Some(reign) = &mut self.reign else { return };
        if status.term > reign.term {
            let text =
                format!("the term of node {} rose from {} to {}", status.node, reign.term, status.term);
            self.journal.suspicion(Violation::Election, reign.sound_at, text);
            reign.term = status.term;
        } else if status.term == reign.term && status.role == Role::Leader {
            // A follower campaigns up to two timeouts after the cause.
            reign.sound_at = reign.sound_at.max(Instant::now() - 2 * ELECTION_TIMEOUT);
        }
    }
}
