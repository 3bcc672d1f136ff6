//! Decides which addresses the roster lists for a region. All of it is pure.
//!
//! Only a region itself knows where its members are. So its replicator writes their addresses into its roster, and each
//! page carries that to the other regions, also to one that was away.
//!
//! An address that was never seen to be a member's stays, since it may be that of a load balancer or a gateway, and the
//! only one that works from other sites. If it is merely outdated, it does no harm: links insist on the cluster's id.
//!
//! A list without any member's address does not follow the members. Behind NAT, their addresses may lead other sites to
//! their own nodes. A region that is down would then seem to be replaced, or to run.

use std::net::{IpAddr, SocketAddr};

use quorate_protocol::limits::REPLICAS_MAX;
use quorate_protocol::reason::Reason;

use crate::model::error::{Error, Explained};

/// The addresses to list for a region whose members advertise `present`, and have advertised `former` before.
pub(crate) fn to_list(listed: &[String], former: &[String], present: &[String]) -> Vec<String> {
    let has_left = |address: &String| former.contains(address) && !present.contains(address);
    let is_followed = listed.iter().any(|address| former.contains(address) || present.contains(address));
    let has_loopback = listed.iter().any(|address| is_loopback(address));
    let is_usable = |address: &&String| !is_unspecified(address) && (has_loopback || !is_loopback(address));
    let usable: Vec<_> = present.iter().filter(is_usable).collect();
    // A region needs an address.
    if !is_followed || usable.is_empty() {
        return listed.into();
    }
    let mut addresses: Vec<_> = listed.iter().filter(|address| !has_left(address)).cloned().collect();
    for address in usable {
        if !addresses.contains(address) {
            addresses.push(address.clone());
        }
    }
    // The operator's addresses come first, so they are dropped last.
    while addresses.len() > REPLICAS_MAX.into()
        && let Some(other) = addresses.iter().rposition(|address| !present.contains(address))
    {
        addresses.remove(other);
    }
    addresses
}

/// A single node may advertise `0.0.0.0`, which leads each machine to itself.
fn is_unspecified(address: &str) -> bool {
    ip_of(address).is_some_and(|ip| ip.is_unspecified())
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:") || ip_of(address).is_some_and(|ip| ip.is_loopback())
}

fn ip_of(address: &str) -> Option<IpAddr> {
    address.parse().ok().map(|address: SocketAddr| address.ip().to_canonical())
}

/// What to do if a region does not answer at its listed addresses, although it runs.
pub fn if_moved(name: &str) -> String {
    format!(
        "if the listed addresses of {name} are outdated, `quorate regions add {name}=HOST:PORT,…` replaces them"
    )
}

/// What to do if only another cluster answers there. A region that has moved looks the same as a restored one.
pub fn if_replaced(name: &str) -> String {
    format!(
        "another cluster is in the place of {name}; {}; only if it was restored or is lost: run `quorate regions \
         remove {name} --force`",
        if_moved(name)
    )
}

/// The error of a call to a region's listed addresses, with what to do if it has not answered there.
pub(crate) fn explained(name: &str, error: Error) -> Error {
    match error.reason() {
        Reason::ClusterReplaced => Explained::quoting(error.of_region(name), if_replaced(name)).into(),
        Reason::Unavailable => error.of_region(name).advised(&if_moved(name)),
        _ => error.of_region(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is an address.
    fn listed(listed: &str, former: &str, present: &str) -> String {
        let addresses = |letters: &str| Vec::from_iter(letters.chars().map(String::from));
        to_list(&addresses(listed), &addresses(former), &addresses(present)).concat()
    }

    #[test]
    fn the_list_follows_the_members() {
        assert_eq!(listed("ab", "abc", "abc"), "abc");
        assert_eq!(listed("abc", "abc", "bcd"), "bcd");
        assert_eq!(listed("a", "a", "b"), "b");
    }

    #[test]
    fn a_list_that_has_all_members_stays_as_it_is() {
        assert_eq!(listed("cxba", "", "abc"), "cxba");
    }

    #[test]
    fn an_address_that_no_member_has_had_stays_first() {
        assert_eq!(listed("xa", "", "ab"), "xab");
        assert_eq!(listed("xab", "ab", "bc"), "xbc");
    }

    #[test]
    fn a_list_without_any_members_address_stays_as_it_is() {
        assert_eq!(listed("x", "", "ab"), "x");
        assert_eq!(listed("xy", "ab", "bc"), "xy");
    }

    #[test]
    fn the_list_follows_replacements_between_which_the_replicator_restarts() {
        let last =
            ["bcd", "cde", "def"].iter().fold("abc".into(), |list: String, now| listed(&list, "", now));
        assert_eq!(last, "abcdef");
    }

    #[test]
    fn an_address_that_leads_each_machine_to_itself_is_not_added() {
        let is_added = |member: &str, new: &str| {
            to_list(&[member.into()], &[], &[member.into(), new.into()]).contains(&new.into())
        };
        for unspecified in ["0.0.0.0:7401", "[::]:7401"] {
            assert!(!is_added("us-1:7401", unspecified) && !is_added("127.0.0.1:7411", unspecified));
            let listed = ["us-1:7401".to_owned()];
            assert_eq!(to_list(&listed, &listed, &[unspecified.into()]), listed);
        }
        for loopback in ["127.0.0.2:7401", "[::1]:7401", "[::ffff:127.0.0.1]:7401", "localhost:7401"] {
            assert!(!is_added("us-1:7401", loopback) && is_added("127.0.0.1:7411", loopback));
        }
        assert!(is_added("us-1:7401", "10.0.0.2:7401"));
    }

    #[test]
    fn the_list_is_never_empty_or_too_long() {
        assert_eq!(listed("a", "a", ""), "a");
        assert_eq!(listed("xyza", "", "abcdefghijklmn"), "xabcdefghijklmn");
    }
}
