//! Finds settings that give one port to two listeners.

use std::net::IpAddr;

use crate::serve::server::{Resolver, ServerSettings};

/// Checks that clients, replicas and metrics have a port each, and names the settings of those that share one.
/// Otherwise this replica would find its own port taken, and the operator would look for another program.
pub(super) fn check(
    server: &ServerSettings,
    listen: &str,
    peers: Option<&str>,
    http: Option<&str>,
) -> Result<(), String> {
    let given_for_peers = |peers: &str| match &server.listen_peers {
        Some(_) => format!("--listen-peers {peers}"),
        None => format!("--replica {}={peers}", server.identity.node),
    };
    let uses = [
        Some(("clients", listen, format!("--listen {listen}"))),
        peers.map(|peers| ("nodes", peers, given_for_peers(peers))),
        http.map(|http| ("metrics", http, format!("--http {http}"))),
    ];
    let uses: Vec<_> = uses.into_iter().flatten().collect();
    for (at, (user, address, given)) in uses.iter().enumerate() {
        for (other_user, other, other_given) in &uses[at + 1..] {
            if share_port(address, other, &server.resolver) {
                return Err(format!(
                    "{given} and {other_given} use the same port: {user} and {other_user} need a port each"
                ));
            }
        }
    }
    Ok(())
}

/// Whether two texts `HOST:PORT` mean the same port of the same address, even if one of them has a host name.
fn share_port(one: &str, other: &str, resolver: &Resolver) -> bool {
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    // Port 0 stands for any free port. Looking up a name may take long, so it is done only for equal ports.
    if port(one) != port(other) || port(one) == Some(0) {
        return false;
    }
    // A name without an address is ignored here. The server reports it later, when it cannot listen there.
    let addresses = |address: &str| resolver.resolve(address).unwrap_or_default();
    let others = addresses(other);
    // `0.0.0.0` stands for all IPv4 addresses of this machine, and `::` usually for the IPv4 ones, too.
    let includes = |one: IpAddr, other: IpAddr| one.is_unspecified() && (one.is_ipv6() || other.is_ipv4());
    let overlap = |one: IpAddr, other: IpAddr| one == other || includes(one, other) || includes(other, one);
    addresses(one).iter().any(|one| others.iter().any(|other| overlap(one.ip(), other.ip())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_shared_however_the_address_is_written() {
        let localhost = Resolver::new(|address| {
            let (_, port) = address.rsplit_once(':').unwrap();
            Ok(["[::1]", "127.0.0.1"].iter().map(|host| format!("{host}:{port}").parse().unwrap()).collect())
        });
        for (first, second, expected) in [
            ("127.0.0.1:7401", "127.0.0.1:7401", true),
            ("0.0.0.0:7401", "127.0.0.1:7401", true),
            ("[::]:7401", "127.0.0.1:7401", true),
            ("0.0.0.0:7401", "[::]:7401", true),
            ("0.0.0.0:7401", "[::1]:7401", false),
            ("127.0.0.1:7401", "127.0.0.2:7401", false),
            ("127.0.0.1:7401", "127.0.0.1:7501", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
            ("localhost:7401", "127.0.0.1:7401", true),
            ("[::1]:7401", "localhost:7401", true),
            ("localhost:7401", "127.0.0.2:7401", false),
            ("localhost:7401", "localhost:7501", false),
        ] {
            assert_eq!(share_port(first, second, &localhost), expected, "{first} {second}");
        }
    }
}
