//! A cluster whose nodes have a network namespace each, so that the kernel limits their links and drops their
//! packets. A node has one link, for clients and replicas alike. This needs root, `ip`, `tc` and `iptables`.
//!
//! The clients and the bridge between the nodes are in the namespace of host 0. The machine's own is not touched.

use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;

use bench_harness::systems::quorate::members::Members;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::commands::programs;
use super::scene::Setup;
use crate::endurance::programs::Process;
use crate::support::said;

const HUB: u8 = 0;

/// Which packets of a node a fault meets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Way {
    Out,
    Both,
}

pub(super) struct Hosts {
    name: String,
    replicas: u8,
    nodes: Vec<Process>,
}

impl Hosts {
    pub(super) fn are_possible() -> bool {
        let tried =
            Command::new("unshare").args(["--net", "sh", "-c", "tc qdisc && iptables --list"]).output();
        tried.is_ok_and(|output| output.status.success())
    }

    /// Starts the nodes, and moves the calling thread to the clients' host for good.
    pub(super) fn start(setup: Setup, directory: &Path) -> Self {
        let name = format!("quorate{}", directory.file_name().unwrap().display());
        let mut hosts = Self { name, replicas: setup.replicas, nodes: Vec::new() };
        hosts.connect();
        for node in setup.nodes() {
            let mut command = programs().command("quorate-server");
            command.args([format!("--id={node}"), format!("--listen={}:7401", address(node))]);
            command
                .args(setup.nodes().iter().map(|peer| format!("--replica={peer}={}:7501", address(*peer))));
            command.arg(format!("--quorum={}", setup.quorum)).args(["--cluster=hosts", "--busy-poll-us=0"]);
            command.arg("--data").arg(directory.join(format!("node-{node}")));
            hosts.enter(node);
            hosts
                .nodes
                .push(Process::start(&mut command, directory.join(format!("node-{node}.log"))).unwrap());
        }
        hosts.enter(HUB);
        hosts
    }

    fn connect(&self) {
        (HUB..=self.replicas).for_each(|host| run(&format!("ip netns add {}", self.namespace(host))));
        self.run(HUB, "ip link add name e0 type bridge");
        for node in 1..=self.replicas {
            let peer = format!("peer name e0 netns {}", self.namespace(node));
            self.run(HUB, &format!("ip link add name to{node} up master e0 type veth {peer}"));
        }
        for host in HUB..=self.replicas {
            self.run(host, &format!("ip address add {}/24 dev e0", address(host)));
            // Otherwise up to 64 KiB are one packet.
            self.run(host, "ip link set dev e0 up gso_max_segs 1");
            self.run(host, "ip link set dev lo up");
        }
    }

    pub(super) fn members(&self) -> Members {
        let nodes = (1..=self.replicas).map(|node| (node, format!("{}:7401", address(node))));
        Members::new("hosts".to_owned(), nodes.collect())
    }

    pub(super) fn limit(&self, node: u8, way: Way, bytes_per_second: u64) {
        let bucket = format!("root tbf rate {bytes_per_second}bps burst 16k latency 20ms");
        self.run(node, &format!("tc qdisc add dev e0 {bucket}"));
        if way == Way::Both {
            self.run(HUB, &format!("tc qdisc add dev to{node} {bucket}"));
        }
    }

    /// Drops packets where they arrive, as a sender learns at once of those that it drops itself.
    pub(super) fn lose(&self, node: u8, way: Way, share: f64) {
        let rule =
            format!("iptables -w -A INPUT -i e0 -m statistic --mode random --probability {share} -j DROP");
        (HUB..=self.replicas).for_each(|host| self.run(host, &format!("{rule} -s {}", address(node))));
        if way == Way::Both {
            self.run(node, &rule);
        }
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
        for host in HUB..=self.replicas {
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
