use quorate_protocol::handshake::ReplicaIdentity;
use quorate_protocol::{
    Configuration, ConfiguredMember, Durability, Incarnation, Leadership, MemberRole, NodeSet, Quorums,
};
use tempfile::TempDir;

use super::*;
use crate::storage::disk::RealDisk;
use crate::storage::disk::simulated::SimDisk;

fn members() -> Members {
    let node = NodeId::try_from(1).unwrap();
    let role = MemberRole::Voter(Incarnation(7));
    let member = ConfiguredMember { node, role, address: "node-1:7501".into() };
    Members {
        index: 0,
        settled: true,
        configuration: Configuration::new(1, vec![member]).unwrap(),
        identity: ReplicaIdentity {
            node,
            incarnation: Incarnation(7),
            quorums: Quorums::new(1, 1).unwrap(),
            leadership: Leadership::Elected,
            durability: Durability::Fsync,
            lease_ms: 0,
            origin: None,
            stored: None,
            founders: Vec::new(),
            formed: true,
            advertise: "node-1:7401".into(),
        },
    }
}

#[test]
fn a_node_does_not_join_while_the_members_change() {
    assert_eq!(members_of(Outcome::Members(Box::new(members()))).unwrap(), members());
    let changing = Members { settled: false, ..members() };
    assert!(matches!(members_of(Outcome::Members(Box::new(changing))), Err(AskError::Changing)));
}

#[test]
fn other_answers_say_what_to_do() {
    let refused = |refusal| members_of(Outcome::Refused(refusal)).unwrap_err().to_string();
    assert!(refused(Refusal::Unsupported("unknown".into())).contains("upgrade it"));
    assert!(refused(Refusal::NotReady("the cluster has not formed".into())).contains("has not formed"));
    assert!(matches!(members_of(Outcome::Pong), Err(AskError::Probe(ProbeError::Malformed))));
}

/// The settings of node `node` for a directory of a cluster that has one replica.
fn of_node(node: NodeId) -> DirectorySettings {
    DirectorySettings {
        cluster: "test".into(),
        node,
        quorums: Quorums::new(1, 1).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
    }
}

/// The directory of `node`, which has joined the cluster of node 1. Returns the identity of node 1, too.
fn joined(node: NodeId, lease: Duration) -> (TempDir, Identity) {
    let directory = tempfile::tempdir().unwrap();
    let Members { identity, .. } = members();
    let founder = Identity::new(of_node(identity.node), identity.incarnation, None).into_formed();
    let identity = ReplicaIdentity {
        lease_ms: lease.as_millis() as u32,
        stored: founder.cluster_id(),
        founders: founder.founders(),
        ..identity
    };
    let members = Members { identity, ..members() };
    directory::create_joined(&RealDisk, directory.path(), "test", node, Incarnation(9), &members, None)
        .unwrap();
    (directory, founder)
}

#[test]
fn a_replica_that_has_joined_knows_the_addresses_of_the_others_before_a_log_entry_names_them() {
    let node = NodeId::try_from(2).unwrap();
    let (directory, founder) = joined(node, Duration::ZERO);
    // The stored members have no addresses, because no log entry has set any yet.
    directory::store_members(&RealDisk, directory.path(), &founder.membership()).unwrap();
    let mut settings = ServerSettings::new(of_node(node), NodeSet::default(), "data".into());
    settings.node.replica_addresses = [(node, "node-2:7501".to_owned())].into();
    adopt_stored_settings(&mut settings, load_stored_settings(&RealDisk, directory.path()).unwrap());
    let known: Vec<_> = settings.node.replica_addresses.into_values().collect();
    assert_eq!(known, ["node-1:7501", "node-2:7501"]);
}

#[test]
fn a_replica_that_has_joined_a_cluster_with_leases_uses_them_at_each_start_unless_told_otherwise() {
    let (node, lease) = (NodeId::try_from(2).unwrap(), Duration::from_millis(400));
    let (directory, _) = joined(node, lease);
    let start = |given| {
        let mut settings = ServerSettings::new(of_node(node), NodeSet::default(), "data".into());
        settings.node.lease = given;
        adopt_stored_settings(&mut settings, load_stored_settings(&RealDisk, directory.path()).unwrap());
        (settings.node.lease, settings.node.election_timeout)
    };
    let (shortest, off) = (start(Some(Duration::ZERO)).1, Some(Duration::ZERO));
    assert!(shortest < lease);
    assert_eq!(start(None), (Some(lease), lease), "no election begins within a lease");
    assert_eq!(start(off), (off, shortest), "the cluster may have changed its lease since");

    // Replicas that formed the cluster have no file `joined`. Replicas that joined it with an earlier release
    // have none, either.
    std::fs::remove_file(directory.path().join("joined")).unwrap();
    assert_eq!(start(None), (None, shortest));
}

#[test]
fn a_damaged_record_of_the_joined_cluster_keeps_no_replica_from_starting() {
    let directory = tempfile::tempdir().unwrap();
    let founder = Identity::new(of_node(NodeId::MAX), Incarnation(7), None);
    founder.store(&RealDisk, directory.path()).unwrap();
    std::fs::write(directory.path().join("joined"), [0; 21]).unwrap();
    assert_eq!(load_stored_settings(&RealDisk, directory.path()).unwrap().joined, None);
}

#[test]
fn a_record_of_the_joined_cluster_that_the_disk_cannot_read_keeps_no_replica_from_starting() {
    let (disk, directory) = (SimDisk::default(), Path::new("/data"));
    disk.create_directory(directory).unwrap();
    Identity::new(of_node(NodeId::MAX), Incarnation(7), None).store(&disk, directory).unwrap();
    let joined = directory.join("joined");
    disk.create(&joined).unwrap().write_all_at(&[0; 21], 0).unwrap();
    disk.lose_sector(&joined, 0);
    assert_eq!(load_stored_settings(&disk, directory).unwrap().joined, None);
}

#[test]
fn a_damaged_record_of_the_shard_keeps_no_replica_from_starting() {
    let (directory, _) = joined(NodeId::MAX, Duration::ZERO);
    std::fs::write(directory.path().join("shard"), [0; 21]).unwrap();
    assert_eq!(load_stored_settings(&RealDisk, directory.path()).unwrap().awaited_shard, None);
}
