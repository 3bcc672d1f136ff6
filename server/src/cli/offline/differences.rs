//! Compares the settings of a restore with the cluster of the backup.
//!
//! Commands change the members and n in the log only, so a settings file may be years out of date.

use std::collections::BTreeMap;

use quorate_protocol::NodeId;

use crate::offline::MembershipSummary;

/// Returns a sentence for each difference in n, in the voting members and in their addresses. A cluster of one may
/// have no address in `replicas`.
pub(super) fn differences(
    backup: &MembershipSummary,
    quorum: u8,
    mut replicas: BTreeMap<NodeId, Option<&String>>,
) -> Vec<String> {
    let mut found = Vec::new();
    if quorum != backup.quorum {
        found.push(format!("the quorum is {quorum} in the settings, but {} in the backup", backup.quorum));
    }
    for voter in backup.members.iter().filter(|member| member.incarnation.is_some()) {
        let node = voter.node;
        // A backup has the addresses only if a command has changed the cluster.
        match (replicas.remove(&node), &voter.address) {
            (None, address) => {
                let place = address.as_ref().map(|address| format!(" at {address}")).unwrap_or_default();
                found.push(format!(
                    "node {node}{place} votes in the backup, but has no --replica in the settings"
                ));
            }
            (Some(Some(given)), Some(stored)) if given != stored => {
                found.push(format!(
                    "node {node} is at {given} in the settings, but at {stored} in the backup"
                ));
            }
            _ => {}
        }
    }
    let added = |node| format!("node {node} has a --replica in the settings, but has no vote in the backup");
    found.extend(replicas.keys().map(added));
    found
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
    use crate::offline::CurrentMember;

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
        differences(backup, quorum, given.iter().map(|(node, address)| (*node, Some(address))).collect())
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
