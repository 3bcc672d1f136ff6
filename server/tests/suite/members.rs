//! Tests of changes of the members and the quorum.

use std::net::ToSocketAddrs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use crate::alone::alone;
use crate::support::{Cluster, PATIENCE, PROGRAM, Raw, Server, command, node, request, wait_for};
use quorate_client::{Client, Error};
use quorate_protocol::request::{Consistency, Operation, Request, Token};
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::{ConfigurationChange, Members, NodeId, Quorums, frame, parse};
use quorate_server::server::Resolver;
use quorate_server::testing::TestCluster;
use rustix::process::Signal;

/// How long a node may take for one answer, in milliseconds. The test waits longer, so it also receives the
/// error after this time.
const ANSWER_MS: u32 = 2000;

fn cluster_of_one() -> TestCluster {
    TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap()
}

fn client(cluster: &TestCluster) -> Client {
    Client::builder().servers(cluster.addresses()).deadline(PATIENCE).connect().unwrap()
}

fn write(cluster: &TestCluster, keys: Range<u32>) {
    let client = client(cluster);
    smol::block_on(async {
        for key in keys {
            client.set(format!("key {key}"), key.to_string()).await.unwrap();
        }
    });
}

fn assert_has(cluster: &TestCluster, keys: Range<u32>) {
    let client = client(cluster);
    smol::block_on(async {
        for key in keys {
            let found = client.get(format!("key {key}")).await.unwrap().value;
            assert_eq!(found.map(|found| found.value), Some(key.to_string().into_bytes()), "key {key}");
        }
    });
}

/// Asks the leader; none if it has to be asked again.
fn ask(cluster: &TestCluster, operation: Operation<'_>) -> Option<Members> {
    ask_node(cluster, cluster.leader().unwrap(), operation)
}

fn ask_node(cluster: &TestCluster, node: NodeId, operation: Operation<'_>) -> Option<Members> {
    let mut raw = Raw::client(cluster.address(node).unwrap().parse().unwrap());
    let mut request = Vec::new();
    frame::encode(&Request { id: 1, deadline_ms: ANSWER_MS, operation }, &mut request);
    raw.send(&request);
    let body = raw.body()?;
    match parse::<Response<'_>>(&body).unwrap().outcome {
        Outcome::Members(members) => Some(*members),
        Outcome::Refused(Refusal::NotReady(_) | Refusal::NotLeader { .. }) | Outcome::Unknown { .. } => None,
        other => panic!("not expected here: {other:?}"),
    }
}

/// Changes the members, and waits until the change is complete.
fn change(cluster: &TestCluster, change: &ConfigurationChange) -> Members {
    wait_for("a change of the members", || ask(cluster, Operation::Configure(change.clone())))
}

fn set_address(cluster: &TestCluster, node: NodeId, address: String) {
    change(cluster, &ConfigurationChange::SetAddress { node, address });
}

/// Starts three nodes for which the host name `old` stands for this machine, until the flag is set.
fn cluster_with_an_old_name() -> (TestCluster, Arc<AtomicBool>) {
    let is_gone = Arc::new(AtomicBool::new(false));
    let flag = is_gone.clone();
    let resolver = Resolver::new(move |address| match flag.load(Ordering::Relaxed) {
        true => Err(io::ErrorKind::NotFound.into()),
        false => Ok(address.replace("old", "127.0.0.1").to_socket_addrs()?.collect()),
    });
    let builder = TestCluster::builder(3, 2).patience(PATIENCE);
    (builder.start_with(|settings| settings.resolver = resolver.clone()).unwrap(), is_gone)
}

/// Gives a node an address with the host name `old`. Waits until the log of `witness` has this address.
fn set_old_address(cluster: &TestCluster, node: NodeId, witness: NodeId) {
    let old = cluster.peer_address(node).unwrap().replace("127.0.0.1", "old");
    set_address(cluster, node, old.clone());
    wait_for("the old address in the log", || {
        let members = ask_node(cluster, witness, Operation::Members)?;
        (members.configuration.member(node)?.address == old).then_some(())
    });
}

fn hand_over(cluster: &TestCluster, to: NodeId) {
    wait_for("another leader", || {
        // If this fails, the leader is asked again.
        let _ = smol::block_on(client(cluster).hand_over(Some(to)));
        (cluster.leader().unwrap() == to).then_some(())
    });
}

#[test]
fn a_cluster_of_one_grows_to_three_and_goes_on_without_its_first_node() {
    let Some(()) = alone() else { return };
    let mut cluster = cluster_of_one();
    write(&cluster, 0..50);
    for new in [2, 3].map(node) {
        cluster.join(new).unwrap();
        set_address(&cluster, new, cluster.peer_address(new).unwrap());
        let members = change(&cluster, &ConfigurationChange::Promote { node: new });
        assert!(members.configuration.member(new).unwrap().is_voter());
        assert_eq!(members.configuration.quorums(), Quorums::new(new.get(), 2).unwrap());
    }
    write(&cluster, 50..100);

    hand_over(&cluster, node(2));
    let members = change(&cluster, &ConfigurationChange::Remove { node: node(1) });
    assert_eq!(members.configuration.nodes().iter().collect::<Vec<_>>(), [2, 3].map(node));
    cluster.stop(node(1)).unwrap();
    write(&cluster, 100..150);

    // Node 3 has joined the cluster, so its settings name neither the members nor the quorum. It must find
    // both in its data directory.
    cluster.restart(node(3)).unwrap();
    cluster.wait_until_ready().unwrap();
    assert_has(&cluster, 0..150);
}

#[test]
fn a_node_that_was_away_follows_a_leader_that_has_moved_meanwhile() {
    let Some(()) = alone() else { return };
    let (mut cluster, is_gone) = cluster_with_an_old_name();
    let away = node(4); // Its settings name no other node, because it joins the cluster.
    cluster.join(away).unwrap();
    set_address(&cluster, away, cluster.peer_address(away).unwrap());
    cluster.wait_until_ready().unwrap();
    let leader = cluster.leader().unwrap();
    let moved = cluster.nodes().find(|node| ![leader, away].contains(node)).unwrap();
    set_old_address(&cluster, moved, away);
    cluster.stop(away).unwrap();
    set_address(&cluster, moved, cluster.peer_address(moved).unwrap());
    is_gone.store(true, Ordering::Relaxed);
    hand_over(&cluster, moved);
    cluster.restart(away).unwrap();
    cluster.wait_until_ready().unwrap();
}

#[test]
fn nodes_that_have_all_moved_find_each_other_by_their_settings() {
    let Some(()) = alone() else { return };
    let (mut cluster, is_gone) = cluster_with_an_old_name();
    let [first, second, third] = [1, 2, 3].map(node);
    set_old_address(&cluster, first, second);
    set_old_address(&cluster, second, first);
    is_gone.store(true, Ordering::Relaxed);
    cluster.stop(third).unwrap();
    for moved in [first, second] {
        cluster.restart(moved).unwrap();
    }
    cluster.leader().unwrap();
    write(&cluster, 0..10);
}

/// Whether a node tells a client with a session read to ask another node.
fn sends_away(cluster: &TestCluster, node: NodeId) -> bool {
    let mut raw = Raw::client(cluster.address(node).unwrap().parse().unwrap());
    let consistency = Consistency::Session(Token::default());
    raw.send(&request(1, Operation::Get { consistency, key: b"key" }));
    let body = raw.body().expect("an answer");
    matches!(parse::<Response<'_>>(&body).unwrap().outcome, Outcome::Refused(Refusal::Stopping))
}

#[test]
fn a_node_that_was_removed_while_it_was_down_sends_its_clients_to_the_members() {
    let Some(()) = alone() else { return };
    let mut cluster = TestCluster::builder(3, 2).patience(PATIENCE).start().unwrap();
    let leader = cluster.leader().unwrap();
    let removed = cluster.nodes().find(|node| *node != leader).unwrap();
    cluster.stop(removed).unwrap();
    change(&cluster, &ConfigurationChange::Remove { node: removed });
    cluster.restart(removed).unwrap();
    wait_for("the refusal of the members", || sends_away(&cluster, removed).then_some(()));
}

/// Starts a node of three as a process, so that its log can be read. The nodes elect their leader.
fn start_process(cluster: &Cluster, id: u8, quorum: &str) -> Server {
    let mut command = command(PROGRAM);
    let arguments = cluster.arguments(id).into_iter().skip_while(|argument| argument != "--cluster");
    command.args(["--quorum", quorum, "--checkpoint-mib", "1"]).args(arguments);
    Server::start(command, &cluster.directory.path().join(format!("node-{id}.log")))
}

/// Starts three processes, and waits until they have taken a write.
fn three_processes(quorum: &str) -> (Cluster, Client) {
    let mut cluster = Cluster::start(0);
    cluster.servers = (1..=3).map(|id| start_process(&cluster, id, quorum)).collect();
    let client = client_of_processes(&cluster);
    (cluster, client)
}

/// Connects to three processes, and waits until they have taken a write.
fn client_of_processes(cluster: &Cluster) -> Client {
    let servers = [1, 2, 3].map(|id| cluster.addresses.client(id).to_string());
    let client = Client::builder().servers(servers).deadline(PATIENCE).connect().unwrap();
    wait_for("a write", || smol::block_on(client.set("ready", "x")).ok());
    client
}

/// Stops a process, and returns its complete log.
fn stop_process(server: &mut Server) -> String {
    server.signal(Signal::TERM);
    server.wait_end();
    server.log()
}

fn data(cluster: &Cluster, id: u8) -> PathBuf {
    cluster.directory.path().join(format!("node-{id}"))
}

/// Kills a process, and removes its data.
fn destroy(cluster: &mut Cluster, id: u8) {
    cluster.server(id).signal(Signal::KILL);
    cluster.server(id).wait_end();
    fs::remove_dir_all(data(cluster, id)).unwrap();
}

/// Starts a process that joins the cluster of the node `member`.
fn join_process(cluster: &Cluster, id: u8, member: u8) -> Server {
    let mut command = command(PROGRAM);
    command.args(["--id", &id.to_string(), "--data"]).arg(data(cluster, id));
    command.args(["--listen", &cluster.addresses.client(id).to_string()]);
    command.args(["--listen-peers", &cluster.addresses.peer(id).to_string()]);
    command.args(["--join", &cluster.addresses.client(member).to_string()]);
    Server::start(command, &cluster.directory.path().join(format!("node-{id}.log")))
}

/// Makes the requests of `quorate members replace`, and then a write that needs all three nodes.
fn replace(cluster: &Cluster, client: &Client, id: u8) {
    let change =
        ConfigurationChange::SetAddress { node: node(id), address: cluster.addresses.peer(id).to_string() };
    wait_for("the address", || smol::block_on(client.configure(change.clone())).ok());
    wait_for("the admission", || match smol::block_on(client.admit(node(id))) {
        // An earlier request with an unknown outcome may have admitted it.
        Ok(_) | Err(Error::Refused(Refusal::BadRequest(_))) => Some(()),
        Err(_) => None,
    });
    set_quorum(client, 3);
    wait_for("a write", || smol::block_on(client.set("replaced", "x")).ok());
}

fn set_quorum(client: &Client, quorum: u8) {
    wait_for("the quorum", || smol::block_on(client.configure(ConfigurationChange::SetQuorum(quorum))).ok());
}

#[test]
fn a_dead_machine_is_replaced_after_a_crash_of_all_although_writes_need_all_nodes() {
    for has_checkpoint in [false, true] {
        let (mut cluster, client) = three_processes("2");
        set_quorum(&client, 3);
        if has_checkpoint {
            wait_for("checkpoints", || {
                smol::block_on(client.set("large", vec![7; 200_000])).ok()?;
                [1, 2].iter().all(|id| cluster.status(*id).view().checkpoint > 0).then_some(())
            });
        }
        cluster.servers.clear();
        fs::remove_dir_all(data(&cluster, 3)).unwrap();
        cluster.servers = [1, 2].map(|id| start_process(&cluster, id, "2")).into();
        let _new = join_process(&cluster, 3, 1);
        replace(&cluster, &client, 3);
    }
}

#[test]
fn a_disk_of_a_restored_cluster_is_replaced_with_the_old_settings_and_with_join() {
    let (mut cluster, client) = three_processes("3");
    cluster.servers.drain(..).for_each(|mut server| drop(stop_process(&mut server)));
    let backup = cluster.directory.path().join("backup");
    let succeed = |command: &mut Command| {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    succeed(command(PROGRAM).arg("backup").args([&data(&cluster, 1), &backup]));
    for id in 1..=3 {
        fs::remove_dir_all(data(&cluster, id)).unwrap();
        let settings = cluster.arguments(id).into_iter().skip_while(|argument| argument != "--cluster");
        succeed(command(PROGRAM).arg("restore").arg(&backup).args(["--quorum", "2"]).args(settings));
    }
    drop(client); // It knows the id of the old cluster.
    cluster.servers = (1..=3).map(|id| start_process(&cluster, id, "2")).collect();
    let client = client_of_processes(&cluster);
    destroy(&mut cluster, 3);
    *cluster.server(3) = start_process(&cluster, 3, "2");
    replace(&cluster, &client, 3);
    destroy(&mut cluster, 2);
    *cluster.server(2) = join_process(&cluster, 2, 1);
    replace(&cluster, &client, 2);
}

#[test]
#[ignore = "slow: waits for the address in --join"]
fn an_empty_node_whose_join_address_is_dead_joins_through_a_member_that_calls_it() {
    let (mut cluster, client) = three_processes("2");
    destroy(&mut cluster, 3);
    // Nothing but the node itself has this address, and it answers no client before it has joined.
    *cluster.server(3) = join_process(&cluster, 3, 3);
    cluster.server(3).wait_logged("which has called it");
    replace(&cluster, &client, 3);
}

#[test]
fn a_node_that_joins_does_not_ask_for_the_address_of_a_removed_founder() {
    let (cluster, client) = three_processes("2");
    remove_third(&client);
    let leader = wait_for("the leader", || smol::block_on(client.members()).ok()).identity.node;
    let mut new = join_process(&cluster, 4, leader.get());
    new.wait_logged("listening for the other nodes");
    assert!(!stop_process(&mut new).contains("is not known"));
}

fn remove_third(client: &Client) {
    wait_for("the removal", || {
        let removed = smol::block_on(client.configure(ConfigurationChange::Remove { node: node(3) }));
        if removed.is_err() {
            // A leader cannot be removed.
            let _ = smol::block_on(client.hand_over(Some(node(1))));
        }
        removed.ok()
    });
}

#[test]
fn the_first_log_line_has_the_stored_quorum_and_not_that_of_the_settings() {
    let (mut cluster, _client) = three_processes("3");
    stop_process(cluster.server(1));
    let server = start_process(&cluster, 1, "2");
    server.wait_logged(" nodes hold it");
    assert!(server.log().contains("when 3 of 3 nodes hold it"), "{}", server.log());
}

#[test]
fn a_node_logs_once_that_it_was_removed() {
    const REMOVED: &str = "it was removed from the cluster: stop it";
    // The members do not wait for a removed node. If it is slow, it misses the entry, and is only refused.
    let log = wait_for("a removal that reaches the node", || {
        let (mut cluster, client) = three_processes("2");
        remove_third(&client);
        let server = cluster.server(3);
        wait_for("a sign of the removal", || {
            let log = server.log();
            (log.contains(REMOVED) || log.contains("node 3 is not a member")).then_some(())
        });
        let log = stop_process(server);
        log.contains(REMOVED).then_some(log)
    });
    assert_eq!(log.matches(REMOVED).count(), 1, "{log}");
}

#[test]
fn a_node_that_has_run_alone_refuses_to_ignore_join() {
    let directory = tempfile::tempdir().unwrap();
    let start = |options: &[&str]| {
        let mut program = command(PROGRAM);
        program.args(["--id=2", "--listen=127.0.0.1:0"]).args(options).current_dir(directory.path());
        Server::start(program, &directory.path().join("log"))
    };
    let mut alone = start(&[]);
    let address = alone.announced_address();
    wait_for("a write", || smol::block_on(crate::support::client(address).set("key", "1")).ok());
    stop_process(&mut alone);

    let mut joining = start(&["--listen-peers=127.0.0.1:0", &format!("--join={address}")]);
    assert_eq!(joining.wait_end().code(), Some(3));
    assert!(joining.log().contains("a cluster of its own, not with --join"), "{}", joining.log());
}
