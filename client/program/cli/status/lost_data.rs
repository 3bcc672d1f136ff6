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
        let stopped = members.iter().filter(|row| row.is_second_cluster()).filter_map(|row| row.id);
        let lost = answers().filter(has_lost_data).map(|own| own.node).chain(stopped).collect();
        Self { members, lost }
    }

    fn answers_with_data(&self) -> impl Iterator<Item = &'a Status<'a>> {
        self.members.iter().filter_map(|row| row.own.as_ref()).filter(|own| !self.lost.contains(own.node))
    }

    /// The status that has today's m and n. A node that has lost its data may know only those of the founding.
    pub(super) fn newest_with_data(&self) -> Option<&'a Status<'a>> {
        self.answers_with_data().max_by_key(|own| (own.term, own.formed, own.last))
    }

    /// Returns `node 1 has lost its data`, or the plural.
    pub(super) fn words(&self) -> String {
        let verb = if self.lost.len() == 1 { "has lost its" } else { "have lost their" };
        format!("{} {verb} data", nodes_words(self.lost.iter()))
    }

    /// Says which node to restore from, if no leader can ever come.
    pub(super) fn dead_end(&self) -> Option<String> {
        if self.lost.is_empty() {
            return None;
        }
        let Some(newest) = self.newest_with_data().filter(|own| own.formed) else {
            return Some(format!(
                "{}, and no node with data has answered: start the others, and add them to --servers; if none has \
                 data, restore the newest backup",
                self.words()
            ));
        };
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
        let names = nodes_words(survivors.iter());
        match self.answers_with_data().max_by_key(|own| own.last) {
            // A status lacks the term of the last entry, and a longer log may end in entries of a deposed leader.
            Some(longest) if survivors.len() > 1 => {
                format!("the most complete of {names}, probably node {}", longest.node)
            }
            _ => names,
        }
    }
}
