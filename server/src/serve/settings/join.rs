//! Which settings a replica needs to join a running cluster, and which ones it then takes from the cluster.

use super::{CLUSTER, ClusterSettings, DurabilityName, Settings, WrongSetting, wrong};

impl Settings {
    /// Checks the settings of a replica that joins a cluster. Returns an error if the replica's number or
    /// address is missing, or if a setting is given that the replica takes from the cluster.
    pub(super) fn check_join(&self) -> Result<(), WrongSetting> {
        let Some(address) = &self.replica.join else { return Ok(()) };
        let Some(id) = self.replica.id else {
            return wrong("--id is missing: --join needs a number that no other node of the cluster has");
        };
        let ClusterSettings { replica, quorum, leader, durability, cluster, shard: _, stand_in: _ } =
            &self.cluster;
        let is_own =
            |replica: &String| replica.split_once('=').is_some_and(|(of, _)| of.trim() == id.to_string());
        let given = [
            ("--quorum", quorum.is_some()),
            ("--leader", leader.is_some()),
            ("--durability", matches!(durability, DurabilityName::Os)),
            ("--cluster", cluster != CLUSTER),
            ("--replica for another node", !replica.iter().all(is_own)),
        ];
        if let Some((flag, _)) = given.into_iter().find(|(_, is_given)| *is_given) {
            return wrong(format!(
                "--join is {address}, so this node takes the settings of the cluster from there: leave out {flag}"
            ));
        }
        match self.replica.listen_peers.is_none() && replica.is_empty() {
            true => wrong(
                "--join needs an address at which the other nodes can reach this node: add --listen-peers HOST:PORT",
            ),
            false => Ok(()),
        }
    }
}
