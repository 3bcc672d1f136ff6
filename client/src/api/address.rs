//! Checks the form of a server's address, `HOST:PORT`, without resolving it.
//!
//! A client cannot be created with an address that can never be valid. An unknown host name is accepted: it
//! may become known later, so calls try to resolve it until their deadlines.

use std::net::SocketAddrV6;
use std::num::NonZeroU16;

use crate::Error;

/// Returns the address without the spaces around it. Fails with [`Error::InvalidServer`] if it is malformed.
pub fn checked(address: &str) -> Result<&str, Error> {
    let address = address.trim();
    match address.rsplit_once(':') {
        Some((host, port)) if is_host(host, address) && port.parse::<NonZeroU16>().is_ok() => Ok(address),
        _ => Err(Error::InvalidServer(address.into())),
    }
}

/// Whether `host` may stand before the port of `address`. An IPv6 address needs brackets: without them, its
/// last group would be taken for the port.
fn is_host(host: &str, address: &str) -> bool {
    match host.starts_with('[') {
        true => address.parse::<SocketAddrV6>().is_ok(),
        false => !host.is_empty() && !host.contains(is_never_in_names),
    }
}

/// Whether a character can never be part of a host name. An address with such a character is probably a URL,
/// a list of addresses, or a mistake.
fn is_never_in_names(c: char) -> bool {
    c.is_whitespace() || c.is_control() || "/:,;@[]\"'".contains(c)
}

/// Checks lists of addresses with commas between them, and returns the addresses. There must be at least one.
pub fn all_checked(lists: impl IntoIterator<Item = impl Into<String>>) -> Result<Vec<String>, Error> {
    let mut servers = Vec::new();
    for list in lists {
        for server in list.into().split(',') {
            servers.push(checked(server)?.into());
        }
    }
    if servers.is_empty() { Err(Error::NoServers) } else { Ok(servers) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_with_a_port_are_servers() {
        for address in
            ["127.0.0.1:7401", "localhost:1", "[::1]:7401", "[fe80::1%2]:80", "node_1.db.example.:65535"]
        {
            assert_eq!(checked(address), Ok(address));
        }
        assert_eq!(checked(" a:1\n"), Ok("a:1"), "spaces around it are of the list that it is from");
        assert_eq!(checked("gr\u{fc}n.example:7401"), Ok("gr\u{fc}n.example:7401"), "the resolver decides");
    }

    #[test]
    fn what_can_never_be_reached_is_no_server() {
        let wrong = [
            "",
            " ",
            "localhost",
            "127.0.0.1",
            ":7401",
            "a:",
            "a:0",
            "a:65536",
            "a:-1",
            "a:http",
            "a b:1",
            "a: 1",
            "a :1",
            "::1:7401",
            "::1",
            "[::1]",
            "[]:1",
            "[a]:1",
            "[127.0.0.1]:1",
            "http://a:1",
            "u@a:1",
            "a:1,b:2",
            "a:1/",
            "a\0:1",
        ];
        for address in wrong {
            assert_eq!(checked(address), Err(Error::InvalidServer(address.trim().into())));
        }
    }
}
