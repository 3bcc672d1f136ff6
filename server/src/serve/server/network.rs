//! Keeps a node from being open to other machines by mistake. `node/access/network.rs` decides whom it serves.

use std::net::SocketAddr;

use super::{ServerError, TlsSettings};
use crate::node::Protection;

impl Protection {
    /// Optional TLS protects nothing, because any program can connect without it.
    pub(crate) fn of(tls: Option<&TlsSettings>, trusts_network: bool) -> Self {
        match tls {
            _ if trusts_network => Self::TrustedNetwork,
            Some(tls) if !tls.is_optional => Self::Tls,
            _ => Self::None,
        }
    }

    /// Checks the addresses for clients and nodes. That for metrics does not count, as it shows no keys or users.
    pub(crate) fn check(self, addresses: &[SocketAddr]) -> Result<(), ServerError> {
        match addresses.iter().find(|address| !address.ip().to_canonical().is_loopback()) {
            Some(address) if self == Self::None => Err(ServerError::Open(*address)),
            _ => Ok(()),
        }
    }
}

/// The second line of the errors of an unprotected node.
pub(super) const ADVICE: &str = "demand TLS with --tls DIR ('quorate-server certificates' makes the files), \
                                 or add --trust-network if every program that reaches the node may do everything";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unprotected_node_is_kept_on_loopback() {
        for (address, is_loopback) in [
            ("127.0.0.1:1", true),
            ("127.0.1.1:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            ("0.0.0.0:1", false),
            ("[::]:1", false),
            ("10.0.0.1:1", false),
        ] {
            let addresses = ["127.0.0.1:2", address].map(|address| address.parse().unwrap());
            let all = [Protection::None, Protection::Tls, Protection::TrustedNetwork];
            assert_eq!(all.map(|of| of.check(&addresses).is_ok()), [is_loopback, true, true], "{address}");
        }
    }
}
