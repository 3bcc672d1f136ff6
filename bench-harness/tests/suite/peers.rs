//! Tests of what the harness says about other stores. None of these stores has to be built in or installed.

use std::process::{Command, Stdio};

use bench_harness::model::plan::PeerKind;
use bench_harness::systems::peers::Unavailable;
use quorate_protocol::Durability;

use crate::support::PROGRAM;

#[test]
fn a_peer_that_is_not_built_in_says_how_to_build_it() {
    for (kind, is_built_in) in [
        (PeerKind::Redis, cfg!(feature = "redis")),
        (PeerKind::Postgres, cfg!(feature = "postgres")),
        (PeerKind::Etcd, cfg!(feature = "etcd")),
        (PeerKind::Proxy, cfg!(feature = "redis")),
    ] {
        let checked = kind.check(3, 2, Durability::Fsync);
        assert_eq!(is_built_in, checked != Err(Unavailable::NotBuiltIn(kind)), "{kind}");
    }
    let advice = Unavailable::NotBuiltIn(PeerKind::Redis).to_string();
    assert_eq!(advice, "redis is not built in: build with --features redis");
}

#[test]
fn a_peer_that_is_not_installed_names_its_package() {
    let advice = |kind| Unavailable::NotInstalled(kind).to_string();
    assert_eq!(advice(PeerKind::Redis), "redis-server is not installed: apt-get install redis-server");
    assert_eq!(advice(PeerKind::Postgres), "postgres is not installed: apt-get install postgresql");
    assert_eq!(advice(PeerKind::Etcd), "etcd is not installed: apt-get install etcd-server");
}

#[test]
fn names_are_read_as_they_are_written() {
    for (kind, stored) in PeerKind::ALL.into_iter().zip(["redis", "postgres", "etcd", "face"]) {
        assert_eq!(kind.to_string().parse(), Ok(kind));
        assert_eq!(serde_json::from_value::<PeerKind>(stored.into()).unwrap(), kind);
        assert_eq!(serde_json::to_string(&kind).unwrap(), format!("\"{stored}\""));
    }
    let refused = "mysql".parse::<PeerKind>().unwrap_err();
    assert_eq!(
        refused,
        "\"mysql\" is not a system that can be measured: write one of redis, postgres, etcd, proxy"
    );
}

#[cfg(feature = "etcd")]
#[test]
fn what_a_peer_cannot_do_is_refused_with_advice() {
    let refused = |quorum, durability| PeerKind::Etcd.check(3, quorum, durability).unwrap_err().to_string();
    assert_eq!(
        refused(1, Durability::Fsync),
        "etcd acknowledges a write when a majority holds it: with 3 replicas, choose --quorum 2"
    );
    assert_eq!(refused(2, Durability::Os), "etcd syncs before it acknowledges: choose --durability fsync");
}

#[test]
fn a_peers_program_that_no_harness_started_does_not_start() {
    let wrong: [&[&str]; 4] = [
        &["peer"],
        &["peer", "1", "9", "-", "true"],
        &["peer", "1", "x", "-", "true"],
        &["peer", "1", "9", "somebody", "true"],
    ];
    for arguments in wrong {
        let output = Command::new(PROGRAM).args(arguments).stdin(Stdio::null()).output().unwrap();
        assert!(!output.status.success() && !output.stderr.is_empty(), "{arguments:?}");
    }
}
