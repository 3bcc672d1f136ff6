//! Tests a second process that is started with the number of a running node. The second process disturbs no
//! other process, and joins the cluster once the first one has ended.

use std::path::Path;

use crate::support::{AT_ONCE, Addresses, PROGRAM, Server, command, wait_for};
use quorate_client::Client;
use quorate_protocol::response::Role;
use rustix::process::Signal;

/// The number of a node that does not exist. The second process listens at the ports that this node would
/// have.
const ELSEWHERE: u8 = 9;

/// Number of writes while the second process tries to join.
const WRITES: usize = 500;

/// Three nodes with a quorum of two, which elect their leader.
struct Scene {
    addresses: Addresses,
    servers: Vec<Server>,
    directory: tempfile::TempDir,
}

impl Scene {
    fn start() -> Self {
        let (addresses, directory) = (Addresses::take(), tempfile::tempdir().unwrap());
        let mut scene = Self { addresses, servers: Vec::new(), directory };
        scene.servers = (1..=3).map(|id| scene.start_as(id, id, &format!("node-{id}"))).collect();
        scene
    }

    /// Starts a process with a node's number, at its own addresses or at those of another node.
    fn start_as(&self, id: u8, at: u8, name: &str) -> Server {
        let directory: &Path = self.directory.path();
        let mut command = command(PROGRAM);
        command.args(["--id", &id.to_string(), "--quorum", "2"]);
        command.args(["--listen", &self.addresses.client(at).to_string()]);
        command.arg("--data").arg(directory.join(name));
        for node in 1..=3 {
            let peer = self.addresses.peer(if node == id { at } else { node });
            command.args(["--replica", &format!("{node}={peer}")]);
        }
        Server::start(command, &directory.join(format!("{name}.log")))
    }

    fn client(&self, nodes: &[u8]) -> Client {
        let servers = nodes.iter().map(|node| self.addresses.client(*node).to_string());
        Client::builder().servers(servers).discover(false).deadline(AT_ONCE).connect().unwrap()
    }

    fn leads(&self, node: u8) -> bool {
        let status = smol::block_on(self.client(&[node]).status(false));
        status.is_ok_and(|status| status.view().role == Role::Leader)
    }

    fn server(&mut self, node: u8) -> &mut Server {
        &mut self.servers[usize::from(node) - 1]
    }

    /// The leader's term, and the number of log messages about a lost leadership or a lost link.
    fn upheavals(&self, leader: u8) -> (u64, usize) {
        let status = smol::block_on(self.client(&[leader]).status(false)).unwrap();
        // Each node logs who leads. By then, it has written all lines about earlier terms.
        let leads = format!("leader of term {}", status.view().term);
        self.servers.iter().for_each(|server| server.wait_logged(&leads));
        let lost = |server: &Server| {
            let log = server.log();
            log.matches("lost the link").count() + log.matches("stepping down").count()
        };
        (status.view().term, self.servers.iter().map(lost).sum())
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_second_process_with_the_leaders_number_is_refused_until_the_leader_has_gone() {
    let mut scene = Scene::start();
    let all = scene.client(&[1, 2, 3]);
    wait_for("a write", || smol::block_on(all.set("ready", "x")).ok());
    let leader = wait_for("a leader", || (1..=3).find(|node| scene.leads(*node)));
    let others: Vec<u8> = (1..=3).filter(|node| *node != leader).collect();
    wait_for("all links", || {
        let connected = |server: &Server| server.log().matches("connected to a node").count() == 2;
        scene.servers.iter().all(connected).then_some(())
    });
    let before = scene.upheavals(leader);

    let second = scene.start_as(leader, ELSEWHERE, "second");
    let refused = format!("run as node {leader}: {} is connected", scene.addresses.client(leader));
    let refusals = |server: &Server| server.log().matches(&refused).count();
    // The leader must accept every write within the client's deadline: before, while and after the other two
    // nodes refuse the second process.
    let to_leader = scene.client(&[leader]);
    let write = || {
        smol::block_on(to_leader.set("key", "value")).unwrap();
    };
    wait_for("both refusals", || {
        write();
        (refusals(&second) == 2).then_some(())
    });
    (0..WRITES).for_each(|_| write());
    assert_eq!(scene.upheavals(leader), before, "no node lost a link or the leadership");
    for node in &others {
        let server = scene.server(*node);
        server.wait_logged(&refused);
        assert_eq!(refusals(server), 1, "once, and not for each attempt");
    }

    scene.server(leader).signal(Signal::KILL);
    scene.server(leader).wait_end();
    let joins = format!("node {leader} had another data directory before");
    wait_for("the second to get in", || second.log().contains(&joins).then_some(()));
    let rest = scene.client(&others);
    wait_for("a write of the others", || smol::block_on(rest.set("key", "value")).ok());
}
