//! Compares the settings of a restore with the cluster of the backup, and with the directory that it would replace.
//!
//! Commands change the members and n in the log only, so a settings file may be years out of date.

use std::collections::BTreeMap;

use quorate_protocol::{Durability, Leadership, NodeId};

use crate::serve::settings::Plan;
use crate::storage::directory::{Identity, load_members};
use crate::tools::offline::MembershipSummary;

const BACKUP: &str = "the backup";
const DIRECTORY: &str = "the data directory";

/// The cluster that the settings describe.
pub(super) struct Planned<'a> {
    quorum: u8,
    /// A cluster of one may have no address.
    replicas: BTreeMap<NodeId, Option<&'a String>>,
}

impl<'a> Planned<'a> {
    pub(super) fn of(Plan { server, peer_address, .. }: &'a Plan) -> Self {
        let peers = server.peers.iter().map(|(node, address)| (*node, Some(address)));
        let replicas = peers.chain([(server.identity.node, peer_address.as_ref())]).collect();
        Self { quorum: server.identity.quorums.quorum(), replicas }
    }

    pub(super) fn differences_from_backup(&self, backup: &MembershipSummary) -> Vec<String> {
        self.differences(backup, BACKUP)
    }

    /// Returns a sentence for each difference in n, in the voting members and in their addresses.
    fn differences(&self, stored: &MembershipSummary, source: &str) -> Vec<String> {
        let mut found = Vec::new();
        if self.quorum != stored.quorum {
            found.push(format!(
                "the quorum is {} in the settings, but {} in {source}",
                self.quorum, stored.quorum
            ));
        }
        let mut replicas = self.replicas.clone();
        for voter in stored.members.iter().filter(|member| member.incarnation.is_some()) {
            let node = voter.node;
            // The addresses are stored only once a command has changed the cluster.
            match (replicas.remove(&node), &voter.address) {
                (None, address) => {
                    let place = address.as_ref().map(|address| format!(" at {address}")).unwrap_or_default();
                    found.push(format!(
                        "node {node}{place} votes in {source}, but has no --replica in the settings"
                    ));
                }
                (Some(Some(given)), Some(stored)) if given != stored => {
                    found.push(format!(
                        "node {node} is at {given} in the settings, but at {stored} in {source}"
                    ));
                }
                _ => {}
            }
        }
        let added =
            |node| format!("node {node} has a --replica in the settings, but has no vote in {source}");
        found.extend(replicas.keys().map(added));
        found
    }
}

/// Returns a sentence for each difference from the data directory, which may know of later changes than the backup. A
/// directory that cannot be read has none, as that may be the reason for the restore.
pub(super) fn differences_from_directory(plan: &Plan, backup: Option<&MembershipSummary>) -> Vec<String> {
    let (disk, data, settings) = (&*plan.server.disk, &plan.server.data, &plan.server.identity);
    let Ok(stored) = Identity::load(disk, data) else { return Vec::new() };
    let mut found = Vec::new();
    let mut compare = |name: &str, given: String, stored: String| {
        if given != stored {
            found.push(format!("--{name} is {given} in the settings, but {stored} in {DIRECTORY}"));
        }
    };
    compare("id", settings.node.to_string(), stored.node.to_string());
    compare("cluster", format!("{:?}", settings.cluster), format!("{:?}", stored.cluster));
    compare("durability", durability(settings.durability), durability(stored.durability));
    compare("leader", leader(settings.leadership), leader(stored.leadership));
    if let (true, Ok(members)) = (stored.formed, load_members(disk, data)) {
        let planned = Planned::of(plan);
        let present = MembershipSummary::new(&stored, members.as_ref());
        // The caller has already said what differs from the backup, too.
        let said = backup.map(|backup| planned.differences(backup, DIRECTORY)).unwrap_or_default();
        found
            .extend(planned.differences(&present, DIRECTORY).into_iter().filter(|line| !said.contains(line)));
    }
    found
}

fn durability(durability: Durability) -> String {
    match durability {
        Durability::Fsync => "fsync".into(),
        Durability::Os => "os".into(),
    }
}

fn leader(leadership: Leadership) -> String {
    match leadership {
        Leadership::Configured(node) => node.to_string(),
        Leadership::Elected => "not set".into(),
    }
}

/// Returns a sentence for each learner. No settings can name one.
pub(super) fn lost_learners(backup: &MembershipSummary) -> impl Iterator<Item = String> {
    backup.members.iter().filter(|member| member.incarnation.is_none()).map(|learner| {
        format!(
            "node {} is a learner in the backup: add it again after the restore, with an empty directory",
            learner.node
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::offline::CurrentMember;

    /// Three voters at n = 3, and the learner 4.
    fn backup(has_addresses: bool) -> MembershipSummary {
        let member = |id: u8| CurrentMember {
            node: id.try_into().unwrap(),
            incarnation: (id < 4).then(String::new),
            address: has_addresses.then(|| format!("host-{id}:1")),
        };
        MembershipSummary { replicas: 3, quorum: 3, members: (1..=4).map(member).collect() }
    }

    fn compare(backup: &MembershipSummary, quorum: u8, hosts: [(u8, u8); 3]) -> Vec<String> {
        let given = hosts.map(|(id, host)| (id.try_into().unwrap(), format!("host-{host}:1")));
        let replicas = given.iter().map(|(node, address)| (*node, Some(address))).collect();
        Planned { quorum, replicas }.differences_from_backup(backup)
    }

    #[test]
    fn each_difference_is_named_with_both_values() {
        let expected = [
            "the quorum is 2 in the settings, but 3 in the backup",
            "node 2 is at host-9:1 in the settings, but at host-2:1 in the backup",
            "node 3 at host-3:1 votes in the backup, but has no --replica in the settings",
            "node 4 has a --replica in the settings, but has no vote in the backup",
        ];
        assert_eq!(compare(&backup(true), 2, [(1, 1), (2, 9), (4, 4)]), expected);
    }

    #[test]
    fn a_learner_and_an_unknown_address_are_no_difference() {
        assert!(compare(&backup(true), 3, [(1, 1), (2, 2), (3, 3)]).is_empty());
        assert!(compare(&backup(false), 3, [(1, 7), (2, 8), (3, 9)]).is_empty());
        assert_eq!(lost_learners(&backup(true)).count(), 1);
    }
}
