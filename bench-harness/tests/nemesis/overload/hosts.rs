//! A cluster whose nodes have a network namespace each, so that the kernel limits their links and drops their
//! packets. A node has one link, for clients and replicas alike. This needs root, `ip`, `tc` and `iptables`.
//!
//! The clients and the bridge between the nodes are in the namespace of host 0. The machine's own is not touched.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsFd;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use bench_harness::systems::quorate::members::Members;
use quorate_client::Client;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::commands::{Commands, programs};
use crate::endurance::programs::Process;
use crate::support::{said, side_by_side};

/// The host of the clients.
pub(crate) const HUB: u8 = 0;

/// Which packets of a node a fault meets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Way {
    Out,
    Both,
}

pub(crate) struct Hosts {
    name: String,
    count: u8,
    directory: PathBuf,
    nodes: BTreeMap<u8, Process>,
}

impl Hosts {
    /// Makes the hosts 1 to `count`, and does the work on the clients' host. Data and logs go into the directory.
    pub(crate) fn with<T: Send>(count: u8, directory: &Path, work: impl FnOnce(&mut Self) -> T + Send) -> T {
        let tried =
            Command::new("unshare").args(["--net", "sh", "-c", "tc qdisc && iptables --list"]).output();
        assert!(tried.is_ok_and(|output| output.status.success()), "this needs root, iproute2 and iptables");
        let name = format!("quorate{}", directory.file_name().unwrap().display());
        let mut hosts = Self { name, count, directory: directory.to_owned(), nodes: BTreeMap::new() };
        hosts.connect();
        // A namespace belongs to a thread, and to the threads and processes that this one starts.
        let work = move || {
            hosts.enter(HUB);
            work(&mut hosts)
        };
        thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn connect(&self) {
        (HUB..=self.count).for_each(|host| run(&format!("ip netns add {}", self.namespace(host))));
        self.run(HUB, "ip link add name e0 type bridge");
        for node in 1..=self.count {
            let peer = format!("peer name e0 netns {}", self.namespace(node));
            self.run(HUB, &format!("ip link add name to{node} up master e0 type veth {peer}"));
        }
        for host in HUB..=self.count {
            self.run(host, &format!("ip address add {}/24 dev e0", address(host)));
            // Otherwise up to 64 KiB are one packet.
            self.run(host, "ip link set dev e0 up gso_max_segs 1");
            self.run(host, "ip link set dev lo up");
        }
    }

    /// Starts a node on each of these hosts. The nodes are numbered from 1.
    pub(crate) fn start_cluster(&mut self, hosts: &[u8], quorum: u8) -> Members {
        let nodes = || (1..).zip(hosts.iter().copied());
        for (node, host) in nodes() {
            let mut command = programs().command("quorate-server");
            command.args([format!("--id={node}"), format!("--listen={}:7401", address(host))]);
            command.args(nodes().map(|(peer, host)| format!("--replica={peer}={}:7501", address(host))));
            command.arg(format!("--quorum={quorum}")).args([
                "--cluster=hosts",
                "--busy-poll-us=0",
                "--trust-network",
            ]);
            command.arg("--data").arg(self.directory.join(format!("node-{host}")));
            self.nodes.insert(host, self.start(host, &mut command, "node"));
        }
        let addresses = nodes().map(|(node, host)| (node, format!("{}:7401", address(host))));
        Members::new("hosts".to_owned(), addresses.collect())
    }

    pub(super) fn start(&self, host: u8, command: &mut Command, name: &str) -> Process {
        self.enter(host);
        let process = Process::start(command, self.directory.join(format!("{name}-{host}.log")));
        self.enter(HUB);
        process.unwrap()
    }

    /// A client on the clients' host. `Builder::connect` would not do: its one thread serves the whole process, and so
    /// is in another network.
    pub(crate) fn client(&self, members: &Members) -> Client {
        let (client, driver) = members.builder_of_all().discover(true).build().unwrap();
        thread::spawn(|| smol::block_on(driver));
        client
    }

    pub(super) fn kill_node(&mut self, host: u8) {
        self.nodes.remove(&host);
    }

    /// Waits for a leader that `status` names.
    pub(crate) fn leader(&self, members: &Members) -> u8 {
        Commands::new(members, &self.directory).leader()
    }

    /// Checks that no node has ended by itself.
    pub(crate) fn check_running(&mut self) {
        for (host, node) in &mut self.nodes {
            assert!(node.child.try_wait().unwrap().is_none(), "node {host} has ended: {}", node.printed());
        }
    }

    pub(super) fn limit(&self, node: u8, way: Way, bytes_per_second: u64) {
        let bucket = format!("root tbf rate {bytes_per_second}bps burst 16k latency 20ms");
        self.run(node, &format!("tc qdisc add dev e0 {bucket}"));
        if way == Way::Both {
            self.run(HUB, &format!("tc qdisc add dev to{node} {bucket}"));
        }
    }

    /// Drops this share of a node's packets.
    pub(crate) fn lose(&self, node: u8, way: Way, share: f64) {
        let all: Vec<_> = (HUB..=self.count).collect();
        self.drop_packets(&[node], &all, share);
        if way == Way::Both {
            self.drop_packets(&all, &[node], share);
        }
    }

    /// Drops all packets between the two groups of hosts, in both directions.
    pub(crate) fn separate(&self, one: &[u8], other: &[u8]) {
        self.drop_packets(one, other, 1.0);
        if one != other {
            self.drop_packets(other, one, 1.0);
        }
    }

    /// Drops packets where they arrive, as a sender learns at once of those that it drops itself.
    pub(crate) fn drop_packets(&self, from: &[u8], to: &[u8], share: f64) {
        let sources = from.iter().map(|host| address(*host)).collect::<Vec<_>>().join(",");
        let rule = format!("-i e0 -s {sources} -m statistic --mode random --probability {share} -j DROP");
        side_by_side(to, |host| self.run(*host, &format!("iptables -w -A INPUT {rule}")));
    }

    /// Drops no more packets.
    pub(crate) fn heal(&self) {
        side_by_side(HUB..=self.count, |host| self.run(host, "iptables -w -F INPUT"));
    }

    fn namespace(&self, host: u8) -> String {
        format!("{}-{host}", self.name)
    }

    fn enter(&self, host: u8) {
        let namespace = File::open(format!("/run/netns/{}", self.namespace(host))).unwrap();
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    }

    fn run(&self, host: u8, line: &str) {
        run(&format!("nsenter --net=/run/netns/{} {line}", self.namespace(host)));
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in HUB..=self.count {
            let _ = Command::new("ip").args(["netns", "delete", &self.namespace(host)]).output();
        }
    }
}

fn address(host: u8) -> String {
    format!("192.0.2.1{host}")
}

fn run(line: &str) {
    let (program, arguments) = line.split_once(' ').unwrap();
    let output = Command::new(program).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {}", said(&output));
}
