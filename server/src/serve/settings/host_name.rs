//! Takes a replica's number from the name of its machine. All replicas can then have the same settings, as in
//! a StatefulSet of Kubernetes.

use quorate_protocol::NodeId;

use super::{Number, ReplicaSettings, WrongSetting, wrong};

impl ReplicaSettings {
    /// Sets the replica's number by the name of this machine, if the settings ask for that.
    pub(super) fn take_id_from(&mut self, host_name: &str) -> Result<(), WrongSetting> {
        if !self.id_from_hostname {
            return Ok(());
        }
        if let Some(id) = self.id {
            return wrong(format!("--id is {id}, and --id-from-hostname is true: leave one of them out"));
        }
        self.id = Some(Number(node_of(host_name)?.get()));
        Ok(())
    }
}

/// The node number for a host name: `quorate-0` is node 1, because host names count from 0.
fn node_of(host_name: &str) -> Result<NodeId, WrongSetting> {
    // A full name such as `quorate-0.example.org` also has a domain, which is ignored.
    let name = host_name.split('.').next().unwrap_or_default();
    let digits = &name[name.trim_end_matches(|last: char| last.is_ascii_digit()).len()..];
    if digits.is_empty() {
        return wrong(format!(
            "--id-from-hostname is true, but the host name {host_name:?} does not end with a number, as quorate-0 \
             does: give --id instead"
        ));
    }
    let node = digits.parse::<u8>().ok().and_then(|number| NodeId::try_from(number.checked_add(1)?).ok());
    let host_max = NodeId::MAX.get() - 1;
    node.ok_or_else(|| {
        WrongSetting(format!(
            "--id-from-hostname is true, but the host name {host_name:?} has a number above {host_max}: give --id \
             instead"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_host_is_node_1() {
        for (host_name, node) in [
            ("quorate-0", 1),
            ("quorate-2", 3),
            ("db07", 8),
            ("7", 8),
            ("kv2-62", 63),
            ("quorate-1.nodes.default.svc.cluster.local", 2),
            ("quorate-1.zone-9", 2),
        ] {
            assert_eq!(node_of(host_name).unwrap().get(), node, "{host_name}");
        }
    }

    #[test]
    fn a_host_name_without_a_usable_number_is_refused_by_name() {
        let no_number = "does not end with a number";
        for (host_name, reason) in [
            ("", no_number),
            ("quorate", no_number),
            ("quorate-1a", no_number),
            ("quorate.zone-9", no_number),
            ("quorate-63", "a number above 62"),
            ("quorate-255", "a number above 62"),
            ("quorate-1000", "a number above 62"),
        ] {
            let refusal = node_of(host_name).unwrap_err().to_string();
            assert!(refusal.contains(&format!("{host_name:?}")) && refusal.contains(reason), "{refusal}");
        }
    }
}
