//! Finds out whether so many nodes have lost their data that the cluster needs a restore.

use quorate_client::{NodeSet, ProblemKind};
use quorate_protocol::Leadership;
use quorate_protocol::response::Status;

use super::super::safety::nodes as nodes_words;
use super::rows::Row;

/// The members of a cluster without a leader.
pub(super) struct LostData<'a> {
    members: Vec<&'a Row<'a>>,
    /// Those that have a new data directory. They cannot vote until a leader has admitted them.
    pub(super) lost: NodeSet,
}

impl<'a> LostData<'a> {
    pub(super) fn among(rows: &'a [Row<'a>]) -> Self {
        // A node whose data differs neither votes nor is a source for a restore.
        let is_member = |row: &&Row<'_>| {
            !row.is_outside && !row.is_learner && row.problem(ProblemKind::Outvoted).is_none()
        };
        let members: Vec<_> = rows.iter().filter(is_member).collect();
        let answers = || members.iter().filter_map(|row| row.own.as_ref());
        let has_formed = answers().any(|own| own.formed);
        let has_lost_data = |own: &&Status<'_>| match own.formed {
            true => !own.voting && !own.repairing,
            // A fixed leader learns the cluster from no other node, so it waits to form a new one.
            false => has_formed && own.leadership == Leadership::Configured(own.node),
        };
        let lost = answers().filter(has_lost_data).map(|own| own.node).collect();
        Self { members, lost }
    }

    /// Returns `node 1 has lost its data`, or the plural.
    pub(super) fn words(&self) -> String {
        let verb = if self.lost.len() == 1 { "has lost its" } else { "have lost their" };
        format!("{} {verb} data", nodes_words(self.lost.iter()))
    }

    /// Says which node to restore from, if no leader can ever come. `newest` is the status with the highest term.
    pub(super) fn dead_end(&self, newest: &Status<'_>) -> Option<String> {
        let voters = usize::from(newest.quorums.replicas()).saturating_sub(self.lost.len());
        let can_recover = match newest.leadership {
            Leadership::Configured(leader) => !self.lost.contains(leader),
            Leadership::Elected => voters >= newest.quorums.election_quorum().into(),
        };
        if can_recover {
            return None;
        }
        Some(format!(
            "takes no writes: {}, and the cluster cannot recover by itself; unless you can put the data back, restore \
             from {}, as in \"When no leader can be elected\" in the manual",
            self.words(),
            self.source()
        ))
    }

    fn source(&self) -> String {
        let ids = self.members.iter().filter_map(|row| row.id);
        let survivors: NodeSet = ids.filter(|id| !self.lost.contains(*id)).collect();
        let answers = self.members.iter().filter_map(|row| row.own.as_ref());
        let longest = answers.filter(|own| survivors.contains(own.node)).max_by_key(|own| own.last);
        let names = nodes_words(survivors.iter());
        match (survivors.len(), longest) {
            (0, _) => "the newest backup".into(),
            (1, _) => names,
            // A status lacks the term of the last entry, and a longer log may end in entries of a deposed leader.
            (_, Some(longest)) => format!("the most complete of {names}, probably node {}", longest.node),
            (_, None) => format!("the most complete of {names}"),
        }
    }
}
