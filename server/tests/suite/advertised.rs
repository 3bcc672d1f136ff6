//! Tests of clients that reach a node, but none of the addresses that the nodes advertise.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use crate::support::{Cluster, PATIENCE, PROGRAM, Server, command, wait_for};
use quorate_client::{Client, ErrorKind, Reason};

/// Starts a cluster whose nodes advertise addresses at which no program listens. Node 1 leads.
fn hidden_cluster() -> Cluster {
    advertising(Cluster::start(0), |cluster, node| {
        format!("{}:749{node}", cluster.addresses.client(node).ip())
    })
}

/// Starts a cluster whose nodes all advertise one balancer, which passes connections to these nodes.
fn balanced_cluster(order: [u8; 3]) -> (Cluster, String) {
    let cluster = Cluster::start(0);
    let balancer = balancer(order.map(|node| cluster.addresses.client(node)));
    (advertising(cluster, |_, _| balancer.clone()), balancer)
}

fn advertising(mut cluster: Cluster, address: impl Fn(&Cluster, u8) -> String) -> Cluster {
    for node in 1..=3 {
        let mut command = command(PROGRAM);
        command.args(cluster.arguments(node)).args(["--advertise", &address(&cluster, node)]);
        let log = cluster.directory.path().join(format!("node-{node}.log"));
        cluster.servers.push(Server::start(command, &log));
    }
    cluster.wait_ready();
    cluster
}

/// Starts a load balancer that passes each connection to the next of these servers. Returns its address.
fn balancer(servers: [SocketAddr; 3]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let pass = |from: &TcpStream, to: &TcpStream| {
        let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
        thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    };
    thread::spawn(move || {
        for (client, server) in listener.incoming().flatten().zip(servers.iter().cycle()) {
            let Ok(server) = TcpStream::connect(server) else { continue };
            pass(&client, &server);
            pass(&server, &client);
        }
    });
    address
}

#[test]
fn the_error_names_the_node_that_has_answered_and_the_address_that_the_leader_advertises() {
    let cluster = hidden_cluster();
    let client = Client::builder().servers([cluster.addresses.client(3).to_string()]).connect().unwrap();
    let client = client.with_deadline(Duration::from_millis(500));
    let error = wait_for("the cause", || {
        let error = smol::block_on(client.set("a", "1")).unwrap_err();
        error.to_string().starts_with("node 3 has answered, but the leader, node 1,").then_some(error)
    });
    assert!(error.to_string().contains(":7491") && error.to_string().contains("--advertise"), "{error}");
    assert_eq!(error.kind(), ErrorKind::Retryable);
}

#[test]
fn a_client_behind_a_load_balancer_connects_again_until_it_meets_the_leader() {
    let cluster = hidden_cluster();
    for order in [[2, 3, 1], [3, 1, 2], [1, 2, 3]] {
        let balancer = balancer(order.map(|node| cluster.addresses.client(node)));
        let client = Client::builder().servers([balancer]).deadline(PATIENCE).connect().unwrap();
        smol::block_on(client.set("a", "1")).unwrap();
    }
}

#[test]
fn the_status_behind_a_load_balancer_is_that_of_the_leader() {
    let cluster = hidden_cluster();
    let balancer = balancer([2, 3, 1].map(|node| cluster.addresses.client(node)));
    let builder = Client::builder().servers([balancer]).deadline(PATIENCE).connect_timeout(PATIENCE);
    let status = smol::block_on(builder.connect().unwrap().status(false)).unwrap();
    assert_eq!(status.view().node.get(), 1);
}

#[test]
fn a_client_meets_the_leader_although_all_nodes_advertise_one_balancer() {
    let (cluster, balancer) = balanced_cluster([2, 3, 1]);
    for named in [&balancer, &balancer, &cluster.addresses.client(2).to_string()] {
        let client = Client::builder().servers([named]).deadline(PATIENCE).connect().unwrap();
        smol::block_on(client.set("a", "1")).unwrap();
    }
}

#[test]
fn the_error_names_advertise_if_the_address_of_the_leader_always_leads_to_another_node() {
    let (_cluster, balancer) = balanced_cluster([2, 2, 2]);
    let client =
        Client::builder().servers([balancer]).deadline(Duration::from_millis(500)).connect().unwrap();
    let error = wait_for("the cause", || {
        smol::block_on(client.set("a", "1")).err().filter(|error| error.reason() == Reason::LeaderOutOfReach)
    });
    assert!(
        ["it leads to node 2", "--advertise"].iter().all(|phrase| error.to_string().contains(phrase)),
        "{error}"
    );
    assert_eq!(error.kind(), ErrorKind::Retryable);
}
