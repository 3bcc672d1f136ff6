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

/// Returns a number of bytes with a suitable unit.
pub(super) fn size(bytes: u64) -> String {
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(bits, _)| bytes >> bits > 0);
    unit.map_or(format!("{bytes} B"), |(bits, name)| {
        format!("{:.1} {name}", bytes as f64 / f64::from(1 << bits))
    })
}

/// Describes which nodes have stored a write, and which failures it survives. `at` is a text such as ` at
/// index 7`, or empty. `nodes` is a text that names the nodes.
pub(super) fn safety(receipt: &Receipt, at: &str, nodes: &str) -> String {
    let Receipt { durability, survives_failover, survivable_losses, .. } = *receipt;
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
    let survival = survival(durability, receipt.holders.len(), survivable_losses);
    let joint = if only.is_empty() { ";" } else { ":" };
    format!("committed{at} on {nodes}{only} ({synced}){joint} {survival}")
}

/// Describes which failures a committed write survives. `copies` nodes have stored it, and it stays readable
/// as long as at most `losses` nodes fail.
pub(super) fn survival(durability: Durability, copies: usize, losses: u8) -> String {
    let is_synced = durability == Durability::Fsync;
    match (copies, losses) {
        (..=1, _) if is_synced => "lost if its disk is lost".into(),
        (..=1, _) => "lost if its machine loses power or its disk".into(),
        // The write has several copies, but elections need the votes of all nodes. So while one node is down,
        // there may be no leader to read from.
        (_, 0) => "may be unreadable while any node is down".into(),
        (_, losses) => {
            let power = if is_synced { "" } else { ", but not a power cut that stops them all" };
            format!("survives the loss of any {}{power}", count(losses.into(), "node"))
        }
    }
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
                "committed at index 7 on nodes 1 and 2 (fsync); survives the loss of any 1 node",
            ),
            (
                3,
                2,
                3,
                Fsync,
                "committed at index 7 on nodes 1, 2 and 3 (fsync); survives the loss of any 1 node",
            ),
            (
                5,
                3,
                3,
                Fsync,
                "committed at index 7 on nodes 1, 2 and 3 (fsync); survives the loss of any 2 nodes",
            ),
            (1, 1, 1, Fsync, "committed at index 7 on node 1 only (fsync): lost if its disk is lost"),
            (3, 1, 1, Fsync, "committed at index 7 on node 1 only (fsync): lost if its disk is lost"),
            (
                2,
                2,
                2,
                Fsync,
                "committed at index 7 on nodes 1 and 2 (fsync); may be unreadable while any node is down",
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
                "committed at index 7 on nodes 1 and 2 (os: not synced to disk); survives the loss of any 1 node, but not a \
                 power cut that stops them all",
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
