//! Describes in words which failures a write survives.

use quorate_client::{Durability, NodeId, Receipt};

/// Returns a number with its noun in singular or plural.
pub(super) fn count(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Returns `node 1`, `nodes 1 and 2`, or `nodes 1, 2 and 3`.
pub(super) fn nodes(nodes: impl IntoIterator<Item = NodeId>) -> String {
    numbered("node", nodes)
}

/// Like [`nodes`], for any noun.
pub(super) fn numbered(noun: &str, numbers: impl IntoIterator<Item = impl ToString>) -> String {
    let mut numbers: Vec<_> = numbers.into_iter().map(|number| number.to_string()).collect();
    match (numbers.pop(), numbers.as_slice()) {
        (None, _) => format!("no {noun}"),
        (Some(only), []) => format!("{noun} {only}"),
        (Some(last), others) => format!("{noun}s {} and {last}", others.join(", ")),
    }
}

/// Describes which nodes have stored a write, and which failures it survives. `at` is a text such as ` at
/// index 7`, or empty. `nodes` is a text that names the nodes.
pub(super) fn safety(receipt: &Receipt, at: &str, nodes: &str) -> String {
    let Receipt { durability, survives_failover, .. } = *receipt;
    let only = if receipt.holders.len() == 1 { " only" } else { "" };
    let synced = match durability {
        Durability::Fsync => "fsync",
        Durability::Os => "os: not synced to disk",
    };
    if !survives_failover {
        return format!(
            "stored{at} on {nodes}{only} ({synced}), not committed yet: a change of leader may drop it"
        );
    }
    let survival = survival(receipt);
    let joint = if only.is_empty() { ";" } else { ":" };
    format!("committed{at} on {nodes}{only} ({synced}){joint} {survival}")
}

/// Describes the durability of a committed write, and then its availability.
fn survival(receipt: &Receipt) -> String {
    let is_synced = receipt.durability == Durability::Fsync;
    let disks = match receipt.survivable_disk_losses() {
        0 if is_synced => return "lost if its disk is lost".into(),
        0 => return "lost if its machine loses power or its disk".into(),
        disks => count(disks.into(), "lost disk"),
    };
    let power = if is_synced { "" } else { ", but not a power cut that stops them all" };
    let availability = match receipt.survivable_losses {
        // Elections need the votes of all nodes. So while one node is down, there may be no leader to read from.
        0 => "may be unreadable while any node is down".into(),
        nodes => format!("readable with {} down", count(nodes.into(), "node")),
    };
    format!("survives {disks}{power}; {availability}")
}

#[cfg(test)]
mod tests {
    use quorate_protocol::Quorums;

    use super::*;

    /// Returns the description of a write with this many copies, in a cluster with m replicas and quorum n.
    fn said(m: u8, n: u8, copies: u8, durability: Durability) -> String {
        let is_committed = copies >= n;
        let losses = Quorums::new(m, n).unwrap().survivable_losses(copies);
        let receipt = Receipt {
            term: 1,
            index: 7,
            holders: (1..=copies).map(|node| node.try_into().unwrap()).collect(),
            durability,
            survives_failover: is_committed,
            survivable_losses: if is_committed { losses } else { 0 },
        };
        safety(&receipt, " at index 7", &nodes(receipt.holders.iter()))
    }

    #[test]
    fn a_write_says_in_plain_words_what_it_survives() {
        use Durability::{Fsync, Os};
        for (m, n, copies, durability, expected) in [
            (
                3,
                2,
                2,
                Fsync,
                "committed at index 7 on nodes 1 and 2 (fsync); survives 1 lost disk; readable with 1 node down",
            ),
            (
                3,
                3,
                3,
                Fsync,
                "committed at index 7 on nodes 1, 2 and 3 (fsync); survives 2 lost disks; readable with 1 node down",
            ),
            (
                5,
                3,
                3,
                Fsync,
                "committed at index 7 on nodes 1, 2 and 3 (fsync); survives 2 lost disks; readable with 2 nodes down",
            ),
            (1, 1, 1, Fsync, "committed at index 7 on node 1 only (fsync): lost if its disk is lost"),
            (3, 1, 1, Fsync, "committed at index 7 on node 1 only (fsync): lost if its disk is lost"),
            (
                2,
                2,
                2,
                Fsync,
                "committed at index 7 on nodes 1 and 2 (fsync); survives 1 lost disk; may be unreadable while any node is down",
            ),
            (
                3,
                2,
                1,
                Fsync,
                "stored at index 7 on node 1 only (fsync), not committed yet: a change of leader may drop it",
            ),
            (
                3,
                2,
                2,
                Os,
                "committed at index 7 on nodes 1 and 2 (os: not synced to disk); survives 1 lost disk, but not a \
                 power cut that stops them all; readable with 1 node down",
            ),
            (
                1,
                1,
                1,
                Os,
                "committed at index 7 on node 1 only (os: not synced to disk): lost if its machine loses power or its disk",
            ),
        ] {
            assert_eq!(said(m, n, copies, durability), expected);
        }
    }
}
