//! The part that limits what a cluster and its clients can do.

use crate::sim::cluster::cluster;
use crate::sim::world::network::{Host, network};
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::count;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Bottleneck {
    /// Each link between two nodes.
    Links,
    /// All that a node sends, also to clients.
    Interfaces,
    Disks,
    ClientLink,
}

impl Bottleneck {
    pub(super) const ALL: [Self; 4] = [Self::Links, Self::Interfaces, Self::Disks, Self::ClientLink];
    pub(super) const COUNTED: [&str; 4] =
        ["limited links", "limited interfaces", "limited disks", "limited links of clients"];

    /// Lets writes of so many bytes per second pass this part of all nodes, or of the client's machine.
    pub(super) fn limit(self, client: ClientMachine, bytes_per_second: u64) {
        count(Self::COUNTED[self as usize]);
        match self {
            Self::ClientLink => self.limit_at(client.host, bytes_per_second),
            _ => cluster(|cluster| cluster.hosts(1)).for_each(|host| self.limit_at(host, bytes_per_second)),
        }
    }

    /// The same for one machine.
    pub(super) fn limit_at(self, host: Host, bytes_per_second: u64) {
        match self {
            Self::Links => {
                for (from, to) in cluster(|cluster| cluster.links_across(&[host])) {
                    network(|network| {
                        network.link(from, to).bandwidth.bytes_per_second = Some(bytes_per_second)
                    });
                }
            }
            Self::Interfaces => {
                let followers = cluster(|cluster| cluster.machines.len()) as u64 - 1;
                let rate = Some(followers * bytes_per_second);
                network(|network| network.interfaces[host].outgoing.bytes_per_second = rate);
            }
            Self::Disks => {
                cluster(|cluster| cluster.machines[host].drive.plan.bytes_per_second = bytes_per_second)
            }
            Self::ClientLink => network(|network| {
                network.interfaces[host].outgoing.bytes_per_second = Some(bytes_per_second);
                network.interfaces[host].incoming.bytes_per_second = Some(bytes_per_second);
            }),
        }
    }
}
