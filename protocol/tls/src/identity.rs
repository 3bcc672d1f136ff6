//! The names in certificates. They stand for a cluster, a node or a client, and never for an address. So a
//! certificate stays valid when a node moves.
//!
//! ```text
//! authority     DNS   orders
//! node 2        DNS   node-2.orders, orders
//! client ann    URI   quorate://orders/ann
//! ```
//!
//! `orders` is the [`domain`] of the cluster. The side that opens a connection checks that the other side's
//! certificate has this name.

use std::fmt;

/// The longest name of a client, in letters.
const CLIENT_LETTERS_MAX: usize = 64;

/// The longest part between two dots of a DNS name, in letters.
const LABEL_LETTERS_MAX: usize = 63;

/// A cluster name that is not valid in DNS is encoded in base32, with a dot after each group of this many
/// characters.
const ENCODED_LABEL_LETTERS: usize = 60;

/// The last part of every cluster name that is encoded in base32. The base32 parts could consist of digits
/// only, which DNS does not allow for the last part.
const ENCODED: &str = "encoded";

/// What the URI of a client begins with.
const SCHEME: &str = "quorate://";

/// The node or client that a certificate names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Identity {
    /// The node with this number.
    Node(u8),
    /// The client with this name.
    Client(String),
}

impl Identity {
    /// The name that stands for this node or client in its certificate. `domain` is the result of [`domain`]
    /// for the cluster.
    pub fn name(&self, domain: &str) -> String {
        match self {
            Self::Node(node) => format!("node-{node}.{domain}"),
            Self::Client(client) => format!("{SCHEME}{domain}/{client}"),
        }
    }

    /// Finds the node or client of a cluster among the names in a certificate.
    pub fn find(names: &[String], domain: &str) -> Option<Self> {
        names.iter().find_map(|name| match name.strip_prefix(SCHEME) {
            Some(client) => {
                let client = client.strip_prefix(domain)?.strip_prefix('/')?;
                is_client_name(client).then(|| Self::Client(client.to_owned()))
            }
            None => {
                let node = name.strip_suffix(domain)?.strip_suffix('.')?.strip_prefix("node-")?;
                node.parse().ok().map(Self::Node)
            }
        })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "node {node}"),
            Self::Client(client) => write!(f, "the client \"{client}\""),
        }
    }
}

/// Whether a certificate can name a client like this: 1 to 64 ASCII letters, digits, `-`, `_` and `.`.
pub fn is_client_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=CLIENT_LETTERS_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// The name of a cluster as certificates have it: a DNS name.
///
/// A name that begins with a small letter, has only small letters, digits and hyphens, and does not end with
/// a hyphen, stays as it is. Any other name is encoded: base32 (RFC 4648) in small letters without padding,
/// with a dot after every 60 letters, and `.encoded` at the end. Two clusters never get the same name.
pub fn domain(cluster: &str) -> String {
    if is_label(cluster) {
        return cluster.to_owned();
    }
    let mut domain = String::new();
    for (position, letter) in base32(cluster.as_bytes()).chars().enumerate() {
        if position > 0 && position.is_multiple_of(ENCODED_LABEL_LETTERS) {
            domain.push('.');
        }
        domain.push(letter);
    }
    domain + "." + ENCODED
}

/// Whether certificates can have the name of a cluster unchanged. It must begin with a letter, because a
/// number could be taken for an address.
fn is_label(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    name.len() <= LABEL_LETTERS_MAX
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.bytes().all(is_allowed)
}

fn base32(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut text = String::new();
    for group in bytes.chunks(5) {
        // Five bytes are eight letters of five bits each.
        let mut bits = [0; 8];
        bits[3..3 + group.len()].copy_from_slice(group);
        let bits = u64::from_be_bytes(bits);
        for letter in 0..(8 * group.len()).div_ceil(5) {
            text.push(char::from(LETTERS[(bits >> (35 - 5 * letter)) as usize % 32]));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_is_a_label_stays_and_any_other_is_encoded() {
        for name in ["quorate", "orders", "eu-1"] {
            assert_eq!(domain(name), name);
        }
        for (name, encoded) in
            [("1f", "gfta"), ("Foo", "izxw6"), ("a.b", "mexge"), ("-", "fu"), ("7", "g4"), ("ä", "yosa")]
        {
            assert_eq!(domain(name), format!("{encoded}.encoded"));
        }
    }

    #[test]
    fn the_longest_name_of_a_cluster_still_has_room_for_a_node() {
        let domain = domain(&"Ω".repeat(64)); // 128 bytes, the most that a name may have.
        let name = Identity::Node(63).name(&domain);
        assert!(name.len() <= 253 && name.split('.').all(|label| label.len() <= LABEL_LETTERS_MAX), "{name}");
    }

    #[test]
    fn whom_a_certificate_names_is_found_in_its_own_cluster_alone() {
        for identity in [Identity::Node(2), Identity::Client("ann.b_C-1".into())] {
            let names = ["orders".to_owned(), identity.name("orders")];
            assert_eq!(Identity::find(&names, "orders"), Some(identity));
            assert_eq!(Identity::find(&names, "rders"), None);
            assert_eq!(Identity::find(&names, "order"), None);
        }
        let nobody =
            ["orders", "node-x.orders", "node-300.orders", "quorate://orders/", "quorate://orders/a b"];
        assert_eq!(Identity::find(&nobody.map(str::to_owned), "orders"), None);
    }
}
