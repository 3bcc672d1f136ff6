//! Tests of the promises that `quorate_server::testing` makes to applications.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::alone::alone;
use crate::support::{PATIENCE, node, wait_for};
use quorate_client::{Acks, Client, Consistency, NodeStatus};
use quorate_protocol::{Durability, NodeId, limits};
use quorate_server::server::ServerSettings;
use quorate_server::testing::{TestCluster, TestError};
use smol::LocalExecutor;

/// Starts a cluster with a long patience, because other tests use the machine, too.
fn start(replicas: u8, quorum: u8) -> TestCluster {
    TestCluster::builder(replicas, quorum).patience(PATIENCE).start().unwrap()
}

/// A client that repeats no write whose outcome is unknown. The tests check the cluster, not the client's
/// recovery.
fn client(addresses: impl IntoIterator<Item = String>) -> Client {
    Client::builder().servers(addresses).exactly_once(false).deadline(PATIENCE).connect().unwrap()
}

/// A client that only asks one node, unless a request needs the leader.
fn client_of(cluster: &TestCluster, node: NodeId, deadline: Duration) -> Client {
    let address = cluster.address(node).unwrap();
    Client::builder().servers([address]).discover(false).deadline(deadline).connect().unwrap()
}

fn set(client: &Client, key: &str, value: &str) {
    smol::block_on(client.set(key, value)).unwrap();
}

fn get(client: &Client, key: &str) -> Option<String> {
    let value = smol::block_on(client.get(key)).unwrap().value;
    value.map(|found| String::from_utf8(found.value).unwrap())
}

fn status(cluster: &TestCluster, node: NodeId) -> NodeStatus {
    smol::block_on(client_of(cluster, node, PATIENCE).status(false)).unwrap()
}

/// The value that a node itself has for a key, without the leader.
fn local(cluster: &TestCluster, node: NodeId, key: &str) -> Option<String> {
    get(&client_of(cluster, node, PATIENCE).with_consistency(Consistency::Local), key)
}

#[test]
#[ignore = "slow: works through failovers"]
fn a_killed_leader_is_replaced_although_no_election_timeout_passes() {
    // Only node 1 ever reaches its timeout within the client's deadline.
    let change = |settings: &mut ServerSettings| {
        let is_first = settings.identity.node == node(1);
        settings.node.election_timeout = if is_first { Duration::from_secs(2) } else { 3 * PATIENCE / 2 };
    };
    let mut cluster = TestCluster::builder(3, 2).patience(PATIENCE).start_with(change).unwrap();
    let client = Client::builder().servers(cluster.addresses()).deadline(PATIENCE).connect().unwrap();
    smol::block_on(client.set("key", "before").acks(Acks::All)).unwrap();
    assert_eq!(cluster.kill_leader().unwrap(), node(1));
    set(&client, "key", "after");
}

#[test]
fn three_nodes_have_formed_a_cluster_that_takes_writes() {
    let cluster = start(3, 2);
    assert_eq!(cluster.addresses().len(), 3);
    let client = client(cluster.addresses());
    let written = smol::block_on(client.set("key", "value")).unwrap();
    assert!(written.receipt.holders.len() >= 2);
    assert_eq!(written.receipt.durability, Durability::Fsync);
    cluster.wait_until_ready().unwrap();
    let leader = cluster.leader().unwrap();
    for id in cluster.nodes() {
        assert_eq!(local(&cluster, id, "key").as_deref(), Some("value"));
        let status = status(&cluster, id);
        assert_eq!(status.view().leader.as_ref().map(|leader| leader.node), Some(leader));
    }
}

#[test]
fn what_a_test_keeps_a_cluster_in_can_be_shown() {
    #[derive(Debug)]
    struct Application {
        cluster: TestCluster,
    }
    let application = Application { cluster: start(1, 1) };
    let shown = format!("{application:?}");
    assert!(shown.contains(&application.cluster.addresses()[0]), "{shown}");
}

#[test]
fn large_values_in_flight_all_at_once_are_written() {
    const WRITES: usize = 48; // More than a batch of the log holds, and more than one message.
    let cluster = start(3, 2);
    let client = client(cluster.addresses());
    let value = vec![b'v'; limits::VALUE_BYTES_MAX];
    set(&client, "key", "connected");
    let executor = LocalExecutor::new();
    let write = |number: usize| {
        let (client, value) = (&client, &value);
        executor.spawn(async move { client.set(number.to_be_bytes(), value).await.unwrap() })
    };
    let writes: Vec<_> = (0..WRITES).map(write).collect();
    smol::block_on(executor.run(async {
        for write in writes {
            write.await;
        }
    }));
    cluster.wait_until_ready().unwrap();
    for id in cluster.nodes() {
        assert_eq!(status(&cluster, id).view().keys, WRITES as u64 + 1);
    }
}

#[test]
fn writes_go_on_when_the_leader_is_killed_and_it_catches_up_when_it_is_back() {
    let Some(()) = alone() else { return };
    let mut cluster = start(3, 2);
    let client = client(cluster.addresses());
    set(&client, "key", "before");
    let leader = cluster.leader().unwrap();
    let others: Vec<NodeId> = cluster.nodes().filter(|id| *id != leader).collect();
    let silences = |cluster: &TestCluster| -> u64 {
        others.iter().map(|id| status(cluster, *id).view().elections.pre_votes).sum()
    };
    let silences_before = silences(&cluster);
    cluster.kill(leader).unwrap();
    let address = cluster.address(leader).unwrap();
    TcpStream::connect(&address).expect_err("nobody listens there");
    assert!(others.contains(&cluster.leader().unwrap()));
    assert!(silences(&cluster) > silences_before, "it has handed over nothing: it was missed");
    set(&client, "key", "after");
    cluster.restart(leader).unwrap();
    cluster.wait_until_ready().unwrap();
    assert_eq!(cluster.address(leader).unwrap(), address);
    assert_eq!(local(&cluster, leader, "key").as_deref(), Some("after"));
}

#[test]
fn what_was_acknowledged_while_leaders_were_killed_is_there() {
    const KILLS: usize = 5;
    let Some(()) = alone() else { return };
    let mut cluster = start(3, 2);
    let writer = client(cluster.addresses());
    let (is_over, acknowledged) = (AtomicBool::new(false), AtomicU32::new(0));
    let deadline = Instant::now() + PATIENCE;
    let written = thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let mut written = Vec::new();
            for number in 0.. {
                // The loop must also end if the test has failed meanwhile.
                if is_over.load(Ordering::Relaxed) || Instant::now() > deadline {
                    break;
                }
                // If the outcome of a write is unknown, its key may exist or not, so the test does not check
                // this key.
                if smol::block_on(writer.set(format!("{number}"), "here")).is_ok() {
                    written.push(number);
                    acknowledged.fetch_add(1, Ordering::Relaxed);
                }
            }
            written
        });
        for _ in 0..KILLS {
            let before = acknowledged.load(Ordering::Relaxed);
            wait_for("more writes", || (acknowledged.load(Ordering::Relaxed) > before + 20).then_some(()));
            let killed = cluster.kill_leader().unwrap();
            cluster.leader().unwrap();
            cluster.restart(killed).unwrap();
            cluster.wait_until_ready().unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        writing.join().unwrap()
    });
    assert!(written.len() > KILLS * 20);
    let reader = client(cluster.addresses());
    let lost: Vec<i32> =
        written.into_iter().filter(|number| get(&reader, &number.to_string()).is_none()).collect();
    assert!(lost.is_empty(), "{lost:?}");
}

#[test]
fn a_node_that_is_stopped_says_so_in_its_directory_and_one_that_is_killed_does_not() {
    let Some(()) = alone() else { return };
    let mut cluster =
        TestCluster::builder(3, 2).durability(Durability::Os).patience(PATIENCE).start().unwrap();
    let runs = |cluster: &TestCluster, id| cluster.directory().join(format!("node-{id}/boot")).exists();
    let stopped = cluster.leader().unwrap();
    cluster.stop(stopped).unwrap();
    assert!(!runs(&cluster, stopped));
    let killed = cluster.kill_leader().unwrap();
    assert_ne!(killed, stopped);
    assert!(runs(&cluster, killed));
    cluster.restart(stopped).unwrap();
    cluster.restart(killed).unwrap();
    cluster.wait_until_ready().unwrap();
}

#[test]
fn a_single_node_has_what_it_acknowledged_after_each_kill() {
    let Some(()) = alone() else { return };
    let mut cluster =
        TestCluster::builder(1, 1).durability(Durability::Os).patience(PATIENCE).start().unwrap();
    for round in 0..5 {
        let client = client(cluster.addresses());
        set(&client, &round.to_string(), "here");
        cluster.restart(node(1)).unwrap();
        cluster.wait_until_ready().unwrap();
    }
    let client = client(cluster.addresses());
    assert!((0..5).all(|round| get(&client, &round.to_string()).is_some()));
}

#[test]
fn a_paused_leader_answers_nothing_and_follows_another_when_it_goes_on() {
    let mut cluster = start(3, 2);
    let paused = cluster.leader().unwrap();
    let impatient =
        |cluster: &TestCluster| smol::block_on(client_of(cluster, paused, Duration::from_millis(500)).ping());
    impatient(&cluster).unwrap();
    cluster.pause(paused).unwrap();
    cluster.pause(paused).unwrap();
    impatient(&cluster).unwrap_err();
    let next = cluster.leader().unwrap();
    assert_ne!(next, paused);
    set(
        &client(cluster.addresses().into_iter().filter(|a| *a != cluster.address(paused).unwrap())),
        "key",
        "value",
    );
    cluster.resume(paused).unwrap();
    cluster.wait_until_ready().unwrap();
    assert_eq!(local(&cluster, paused, "key").as_deref(), Some("value"));
}

#[test]
fn a_write_for_all_copies_has_its_result_at_the_deadline_although_one_replica_is_away() {
    let mut cluster = start(3, 2);
    let client = Client::builder().servers(cluster.addresses()).deadline(PATIENCE).connect().unwrap();
    set(&client, "a", "1");
    let leader = cluster.leader().unwrap();
    let away = cluster.nodes().find(|node| *node != leader).unwrap();
    cluster.kill(away).unwrap();
    let written = smol::block_on(client.set("b", "2").acks(Acks::All).deadline(Duration::from_secs(2)));
    let receipt = written.unwrap().receipt;
    assert!(receipt.holders.len() == 2 && receipt.survives_failover, "{receipt:?}");
}

#[test]
fn two_clusters_at_a_time_know_nothing_of_each_other() {
    let clusters = [start(3, 2), start(3, 3)];
    let addresses: BTreeSet<String> = clusters.iter().flat_map(TestCluster::addresses).collect();
    assert_eq!(addresses.len(), 6);
    let clients = clusters.each_ref().map(|cluster| client(cluster.addresses()));
    set(&clients[0], "key", "first");
    set(&clients[1], "key", "second");
    assert_eq!(get(&clients[0], "key").as_deref(), Some("first"));
    assert_eq!(get(&clients[1], "key").as_deref(), Some("second"));
}

#[test]
fn a_dropped_cluster_leaves_neither_threads_nor_directories_nor_listeners() {
    let Some(()) = alone() else { return };
    let mut cluster = start(5, 3);
    set(&client(cluster.addresses()), "key", "value");
    let (directory, addresses) = (cluster.directory().to_owned(), cluster.addresses());
    assert!(directory.join("node-1").is_dir() && !own_threads().is_empty());
    // The three nodes are now in different states.
    cluster.kill(node(1)).unwrap();
    cluster.pause(node(2)).unwrap();
    cluster.stop(node(3)).unwrap();
    cluster.restart(node(3)).unwrap();
    drop(cluster);
    assert!(!directory.exists());
    assert_eq!(own_threads(), Vec::<String>::new());
    for address in addresses {
        TcpStream::connect(address).expect_err("nobody listens there");
    }
}

/// The names of the threads that nodes have started.
fn own_threads() -> Vec<String> {
    let names = fs::read_dir("/proc/self/task").unwrap().filter_map(|task| {
        // The thread may have ended since.
        fs::read_to_string(task.unwrap().path().join("comm")).ok()
    });
    let is_own = |name: &String| {
        ["quorate-node-", "log", "checkpoint", "store"].iter().any(|start| name.starts_with(start))
    };
    names.map(|name| name.trim().to_owned()).filter(is_own).collect()
}

#[test]
fn what_cannot_be_is_refused_with_its_reason() {
    let refused = TestCluster::start(3, 4).err().unwrap();
    assert!(matches!(refused, TestError::Quorum(_)), "{refused}");
    let mut cluster = start(1, 1);
    let unknown = cluster.kill(node(2)).unwrap_err();
    assert_eq!(unknown.to_string(), "there is no node 2: this cluster has the nodes {1}");
    cluster.kill(node(1)).unwrap();
    for again in
        [cluster.kill(node(1)), cluster.stop(node(1)), cluster.pause(node(1)), cluster.resume(node(1))]
    {
        assert_eq!(again.unwrap_err().to_string(), "node 1 does not run: restart it first");
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn what_does_not_happen_ends_at_its_deadline_with_what_each_node_says() {
    let mut cluster = TestCluster::builder(3, 2).patience(Duration::from_secs(5)).start().unwrap();
    let leader = cluster.kill_leader().unwrap();
    let left = cluster.leader().unwrap();
    let other = cluster.nodes().find(|id| ![leader, left].contains(id)).unwrap();
    cluster.kill(other).unwrap();
    let error = cluster.kill_leader().unwrap_err();
    assert!(matches!(error, TestError::Deadline { .. }), "{error}");
    assert!(error.to_string().starts_with(&format!("after 5 s no node leads: node {left}: ")), "{error}");
    assert_eq!(error.to_string().lines().count(), 1);
}

#[test]
fn a_node_that_ends_by_itself_is_named_with_its_reason() {
    let Some(()) = alone() else { return };
    let mut cluster = start(3, 2);
    cluster.kill(node(2)).unwrap();
    damage_vote(&cluster.directory().join("node-2"));
    cluster.restart(node(2)).unwrap();
    let error = cluster.wait_until_ready().unwrap_err();
    assert!(matches!(&error, TestError::Ended { node, .. } if *node == self::node(2)), "{error}");
    assert!(error.to_string().contains("vote"), "{error}");
}

fn damage_vote(directory: &Path) {
    for copy in ["vote-a", "vote-b"] {
        fs::write(directory.join(copy), "rubbish").unwrap();
    }
}

#[test]
fn each_node_starts_with_the_settings_that_the_test_has_changed_and_keeps_them_at_a_restart() {
    let parent = tempfile::tempdir().unwrap();
    let elsewhere = parent.path().join("elsewhere");
    let builder = TestCluster::builder(3, 2).inside(parent.path()).patience(PATIENCE);
    let change = |server: &mut ServerSettings| {
        if server.identity.node == node(2) {
            server.data = elsewhere.clone();
        }
    };
    let mut cluster = builder.start_with(change).unwrap();
    cluster.restart(node(2)).unwrap();
    cluster.wait_until_ready().unwrap();
    assert_eq!(cluster.directory().parent(), Some(parent.path()));
    let is_there = |name| cluster.directory().join(name).exists();
    assert_eq!(["node-1", "node-2", "node-3"].map(is_there), [true, false, true]);
    assert!(elsewhere.join("log").is_dir());
}
