use std::fs;
use std::sync::Arc;

use quorate_protocol::handshake::ReplicaIdentity;
use quorate_protocol::{Configuration, ConfiguredMember, Durability, Index, MemberRole, Quorums};
use tempfile::TempDir;

use super::*;
use crate::node::{self, NodeSettings, Opened};
use crate::storage::directory::{DataDirectory, DirectorySettings, load_members};
use crate::storage::disk::RealDisk;
use crate::storage::disk::simulated::{Kept, Replay, SimDisk};
use crate::storage::log::LogSettings;

const FRESH: Incarnation = Incarnation(44);

fn node(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

fn founder() -> Identity {
    let settings = DirectorySettings {
        cluster: "test".into(),
        node: node(1),
        quorums: Quorums::new(1, 1).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
    };
    Identity::new(settings, Incarnation(11), None).into_formed()
}

/// The answer of node 1, which has formed the cluster alone. Now the cluster has `voters` voting members.
fn answer(index: Index, settled: bool, voters: u8) -> Members {
    let member = |id: u8| ConfiguredMember {
        node: node(id),
        role: MemberRole::Voter(Incarnation(u64::from(id) * 11)),
        address: format!("host-{id}:7501"),
    };
    let founder = founder();
    Members {
        index,
        settled,
        configuration: Configuration::new(1, (1..=voters).map(member).collect()).unwrap(),
        identity: ReplicaIdentity {
            node: founder.node,
            incarnation: founder.incarnation,
            quorums: founder.quorums,
            leadership: founder.leadership,
            durability: founder.durability,
            lease_ms: 0,
            origin: founder.origin,
            stored: founder.cluster_id(),
            founders: founder.founders(),
            formed: founder.formed,
            advertise: "host-1:7401".into(),
        },
    }
}

fn join(directory: &TempDir, id: u8, members: &Members) -> Result<(), DirectoryError> {
    create_joined(&RealDisk, directory.path(), "test", node(id), FRESH, members, None)
}

/// The settings of node 4. Their m and n differ from those of the cluster.
fn settings() -> DirectorySettings {
    DirectorySettings {
        cluster: "test".into(),
        node: node(4),
        quorums: Quorums::new(5, 4).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
    }
}

fn open(directory: &TempDir) -> Result<DataDirectory, DirectoryError> {
    DataDirectory::open(&RealDisk, directory.path(), &settings(), Incarnation(99), None)
}

#[test]
fn a_new_node_has_the_identity_of_the_cluster_and_knows_its_members() {
    let (directory, members) = (TempDir::new().unwrap(), answer(7, true, 3));
    join(&directory, 4, &members).unwrap();
    let opened = open(&directory).unwrap();
    let identity = &opened.identity;
    assert_eq!((identity.node, identity.incarnation, identity.formed), (node(4), FRESH, true));
    assert_eq!(identity.cluster_id(), founder().cluster_id());
    assert_eq!(identity.clone().into_formed(), *identity, "it did not form a cluster of one");
    let known = load_members(&RealDisk, directory.path()).unwrap().unwrap().configuration_at(Index::MAX);
    assert_eq!(known, Some(members.configuration));
}

#[test]
fn a_new_node_starts_without_a_log_and_knows_the_configuration_after_a_restart() {
    let (directory, members) = (TempDir::new().unwrap(), answer(7, true, 3));
    join(&directory, 4, &members).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let log = LogSettings { segment_bytes: 16 << 10, ..LogSettings::default() };
    let nodes = NodeSettings::new((1..=4).map(node).collect());
    for _ in 0..2 {
        let opened = node::open(&disk, directory.path(), &settings(), Incarnation(99), log, &nodes, None);
        let Opened { state, .. } = opened.unwrap_or_else(|error| panic!("{error}"));
        let found = state.recovered.members.configuration_at(Index::MAX);
        assert_eq!(found.as_ref(), Some(&members.configuration));
    }
}

#[test]
fn only_what_is_known_to_be_committed_counts_before_the_log_arrives() {
    for (members, is_committed) in [
        (answer(7, true, 3), true),
        (answer(7, false, 3), false),
        // The member that answers no longer knows which entry has set the configuration.
        (answer(0, true, 3), true),
        // No entry has changed the members yet.
        (answer(0, true, 1), false),
    ] {
        let directory = TempDir::new().unwrap();
        join(&directory, 4, &members).unwrap();
        let stored = load_members(&RealDisk, directory.path()).unwrap();
        let started = Membership::of_checkpoint(founder().membership(), 0, stored.as_ref());
        let wanted = is_committed.then(|| members.configuration.clone());
        assert_eq!(started.configuration_at(Index::MAX), wanted, "{members:?}");
        let known = load_members(&RealDisk, directory.path()).unwrap().unwrap().configuration_at(Index::MAX);
        assert_eq!(known, Some(members.configuration), "the addresses are known");
    }
}

#[test]
fn a_directory_with_an_identity_is_left_as_it_is() {
    let directory = TempDir::new().unwrap();
    join(&directory, 4, &answer(7, true, 3)).unwrap();
    let before = fs::read(directory.path().join(IDENTITY)).unwrap();
    join(&directory, 5, &answer(9, true, 1)).unwrap();
    assert_eq!(fs::read(directory.path().join(IDENTITY)).unwrap(), before);
}

#[test]
fn a_creation_that_a_crash_has_interrupted_anywhere_is_done_again() {
    let (data, members) = (Path::new("/data"), answer(7, true, 3));
    let create =
        |disk: &SimDisk, fresh| create_joined(disk, data, "test", node(4), fresh, &members, Some(4095));
    let disk = SimDisk::default();
    let before = disk.images();
    disk.record();
    create(&disk, FRESH).unwrap();
    let changes = disk.take_recorded();
    let mut replay = Replay::new(before, &changes);
    for done in 0..=changes.len() {
        for kept in [Kept::Nothing, Kept::Everything, Kept::Random(done as u64)] {
            let disk = SimDisk::with(replay.after(done).crashed(kept));
            let again = Incarnation(45);
            create(&disk, again).unwrap_or_else(|error| panic!("{done} changes, {kept:?}: {error}"));
            let opened = DataDirectory::open(&disk, data, &settings(), Incarnation(99), None);
            let identity =
                opened.unwrap_or_else(|error| panic!("{done} changes, {kept:?}: {error}")).identity;
            assert!([FRESH, again].contains(&identity.incarnation), "{done} changes, {kept:?}");
            assert_eq!(
                shard::load_awaited_shard(&disk, data).unwrap(),
                Some(4095),
                "{done} changes, {kept:?}"
            );
            let known = load_members(&disk, data).unwrap().unwrap().configuration_at(Index::MAX);
            assert_eq!(known.as_ref(), Some(&members.configuration), "{done} changes, {kept:?}");
        }
    }
}

#[test]
fn a_directory_that_a_node_has_used_is_not_created_again_without_its_identity() {
    let directory = TempDir::new().unwrap();
    join(&directory, 4, &answer(7, true, 3)).unwrap();
    drop(open(&directory).unwrap());
    fs::remove_file(directory.path().join(IDENTITY)).unwrap();
    let error = join(&directory, 4, &answer(7, true, 3)).unwrap_err();
    assert!(error.to_string().contains("its file 'identity' is missing"), "{error}");
}

#[test]
fn an_answer_that_does_not_fit_the_cluster_is_refused_and_the_directory_stays_new() {
    let directory = TempDir::new().unwrap();
    let refused = |cluster: &str, id: u8, members: &Members, word: &str| {
        let result = create_joined(&RealDisk, directory.path(), cluster, node(id), FRESH, members, None);
        let error = result.unwrap_err();
        assert_eq!(error.kind().exit_code(), 3, "{error}");
        assert!(error.to_string().contains(word), "{error}");
    };
    refused("other", 4, &answer(7, true, 3), "is not in a formed cluster with the name \"other\"");
    let mut members = answer(7, true, 3);
    members.identity.founders.clear();
    refused("test", 4, &members, "is not in a formed cluster");
    let mut members = answer(7, true, 3);
    members.identity.leadership = Leadership::Configured(node(4));
    refused("test", 4, &members, "fixed leader");
    join(&directory, 4, &answer(7, true, 3)).unwrap();
}

#[test]
fn a_new_node_that_has_lost_its_vote_is_refused_like_any_other() {
    let directory = TempDir::new().unwrap();
    join(&directory, 4, &answer(7, true, 3)).unwrap();
    for vote in VOTES {
        fs::remove_file(directory.path().join(vote)).unwrap();
    }
    let error = open(&directory).unwrap_err();
    assert!(error.to_string().contains("both copies of this node's vote are lost"), "{error}");
}
