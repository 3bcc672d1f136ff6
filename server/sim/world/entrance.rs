//! What stands between the applications and the first cluster: a load balancer, a firewall, and addresses of machines
//! that are switched off.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::machine::CLIENT_PORT;
use super::network::{Network, network};
use super::seed::{among, count, one_in, one_of};

const BALANCER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 3, 0, 1)), CLIENT_PORT);

/// Each port of this machine drops all packets.
const SILENT: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 3, 0, 2));

pub(crate) const COUNTED: [&str; 3] = [BALANCED, DROPPED, UNANSWERED];
const BALANCED: &str = "connections through a balancer";
const DROPPED: &str = "connections that a firewall drops";
const UNANSWERED: &str = "connections to a silent address";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Entrance {
    /// Without a balancer, applications name all nodes.
    pub(crate) balancer: Option<Balancer>,
    /// The number of silent addresses that applications name first.
    pub(crate) silent_addresses: u16,
}

/// A TCP load balancer. It knows nothing of leaders, and keeps each connection at its node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Balancer {
    pub(crate) choice: Choice,
    /// Whether it skips nodes that do not listen.
    pub(crate) checks_health: bool,
    pub(crate) firewall: Firewall,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Choice {
    RoundRobin,
    Random,
}

/// What happens if an application dials the address that a node advertises.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Firewall {
    Passes,
    Refuses,
    Drops,
}

impl Entrance {
    pub(crate) fn draw() -> Self {
        if one_in(4) {
            return Self { balancer: None, silent_addresses: one_of(&[1, 2]) };
        }
        let balancer = Balancer {
            choice: one_of(&[Choice::RoundRobin, Choice::Random]),
            checks_health: one_in(2),
            firewall: one_of(&[Firewall::Passes, Firewall::Refuses, Firewall::Drops, Firewall::Drops]),
        };
        Self { balancer: Some(balancer), silent_addresses: 0 }
    }

    /// The addresses that an application names for these nodes.
    pub(super) fn addresses(self, nodes: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
        let silent = (1..=self.silent_addresses).map(|port| SocketAddr::new(SILENT, port));
        match self.balancer {
            Some(_) => silent.chain([BALANCER]).collect(),
            None => silent.chain(nodes).collect(),
        }
    }
}

/// Returns the node's address to which an application's connection leads. This never ends if its packets are dropped.
pub(super) async fn pass(address: SocketAddr) -> io::Result<SocketAddr> {
    network(|network| network.dials += 1);
    if address.ip() == SILENT {
        count(UNANSWERED);
        return pending().await;
    }
    let Some(balancer) = network(|network| network.plan.entrance.balancer) else { return Ok(address) };
    if address == BALANCER {
        count(BALANCED);
        return network(|network| network.balance(balancer)).ok_or(ErrorKind::ConnectionRefused.into());
    }
    match balancer.firewall {
        Firewall::Passes => Ok(address),
        Firewall::Refuses => Err(ErrorKind::ConnectionRefused.into()),
        Firewall::Drops => {
            count(DROPPED);
            pending().await
        }
    }
}

impl Network {
    fn balance(&mut self, balancer: Balancer) -> Option<SocketAddr> {
        let port = BALANCER.port();
        let is_offered =
            |host| !balancer.checks_health || self.connections.listeners.contains_key(&(host, port));
        let nodes =
            self.addresses.iter().filter(|(address, host)| address.port() == port && is_offered(**host));
        let nodes: Vec<_> = nodes.map(|(address, _)| *address).collect();
        self.balanced += 1;
        match balancer.choice {
            _ if nodes.is_empty() => None,
            Choice::RoundRobin => Some(nodes[self.balanced % nodes.len()]),
            Choice::Random => Some(nodes[among(nodes.len())]),
        }
    }
}
