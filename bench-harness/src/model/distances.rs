//! The emulated distances of a case: between two nodes, and from the clients to each node.
//!
//! A plan gives each distant node one link. Between two nodes the slower of their links applies. The clients stay
//! beside node 1, so they are as far from each node as node 1 is. With `2=5ms` and `3=35ms`:
//!
//! | each way      | node 1 | node 2 | node 3 |
//! |---------------|--------|--------|--------|
//! | clients       | 0      | 5 ms   | 35 ms  |
//! | node 2        | 5 ms   |        | 35 ms  |
//!
//! Once node 1 has failed, a write at n = 2 thus travels for 80 ms under node 2, and for 140 ms under node 3.

use std::collections::BTreeMap;
use std::time::Duration;

use super::plan::{Case, LinkSettings, NodeLink};

/// The node beside which the clients are. It leads at first if the nodes differ.
pub(crate) const HOME: u8 = 1;

/// The planned delay and rate between two nodes.
pub(crate) fn link_between(links: &[NodeLink], one: u8, other: u8) -> LinkSettings {
    let of_both = links.iter().filter(|link| [one, other].contains(&link.node));
    of_both.fold(LinkSettings::default(), |earlier, later| match later.is_site {
        true => earlier.slower(later.link),
        false => later.link,
    })
}

/// The planned delay of each follower's link to the leader, one way, in microseconds.
pub(crate) fn follower_delays_us(links: &[NodeLink], leader: u8, replicas: u8) -> Vec<u64> {
    let followers = (1..=replicas).filter(|node| *node != leader);
    followers.map(|node| link_between(links, leader, node).delay.as_micros() as u64).collect()
}

impl Case {
    /// The link from the clients to each node that they reach with a delay. It has no rate, as that of a node's link
    /// is meant for replication, and `capacity` for clients.
    pub(crate) fn client_links(&self) -> BTreeMap<u8, LinkSettings> {
        if !self.links.iter().any(|link| link.is_site) {
            return BTreeMap::new();
        }
        let link = |node| LinkSettings { bytes_per_second: None, ..link_between(&self.links, HOME, node) };
        let links = self.nodes_but(HOME).map(|node| (node, link(node)));
        links.filter(|(_, link)| !link.delay.is_zero()).collect()
    }

    /// The emulated round trip between the clients and a node.
    pub(crate) fn client_round_trip(&self, node: u8) -> Duration {
        self.client_links().get(&node).map_or(Duration::ZERO, |link| 2 * link.delay)
    }

    /// The round trip in which `leader` hears from `count` nodes, itself included, while the `failed` ones are down.
    /// None if too few are left.
    pub(crate) fn quorum_round_trip(&self, leader: u8, count: u8, failed: &[u8]) -> Option<Duration> {
        let followers = self.nodes_but(leader).filter(|node| !failed.contains(node));
        let delays = followers.map(|node| link_between(&self.links, leader, node).delay);
        let mut delays: Vec<_> = delays.chain([Duration::ZERO]).collect();
        delays.sort_unstable();
        Some(2 * *delays.get(usize::from(count).checked_sub(1)?)?)
    }

    /// How long a write travels once node 1 has failed, if the worst of the others is elected. Any of them can be.
    pub(crate) fn longest_way_after_failover(&self) -> Option<Duration> {
        let way = |leader| {
            let from_home = 2 * link_between(&self.links, HOME, leader).delay;
            Some(from_home + self.quorum_round_trip(leader, self.quorum, &[HOME])?)
        };
        self.nodes_but(HOME).filter_map(way).max()
    }

    fn nodes_but(&self, node: u8) -> impl Iterator<Item = u8> + use<> {
        (1..=self.replicas).filter(move |other| *other != node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::plan::tests::case;

    fn cluster(replicas: u8, quorum: u8, links: &str) -> Case {
        let links = links.split_whitespace().map(|link| link.parse().unwrap()).collect();
        Case { replicas, links, ..case(quorum) }
    }

    fn between_2_and_3(case: &Case) -> String {
        link_between(&case.links, 2, 3).to_string()
    }

    fn client_links(case: &Case) -> Vec<String> {
        case.client_links().iter().map(|(node, link)| format!("{node}={link}")).collect()
    }

    #[test]
    fn two_nodes_have_the_longer_delay_and_the_lower_rate_in_any_order() {
        for (one, other, between) in [
            ("5ms", "100ms", "100ms"),
            ("5ms±4ms,1MB/s", "40ms±1ms", "40ms±1ms,1MB/s"),
            ("5ms,2MB/s", "5ms±1ms,3MB/s", "5ms±1ms,2MB/s"),
        ] {
            for links in
                [format!("2={one} 3={other}"), format!("3={other} 2={one}"), format!("2={other} 3={one}")]
            {
                assert_eq!(between_2_and_3(&cluster(3, 2, &links)), between, "{links}");
            }
        }
    }

    #[test]
    fn a_link_leaves_the_links_between_other_nodes_alone() {
        let links = cluster(4, 2, "3=40ms 2=5ms").links;
        assert_eq!(follower_delays_us(&links, 1, 4), [5_000, 40_000, 0]);
        assert_eq!(follower_delays_us(&links, 2, 4), [5_000, 40_000, 5_000]);
    }

    #[test]
    fn the_links_of_an_earlier_release_keep_their_meaning_and_their_text() {
        let json = r#"[{"node":2,"link":"100ms"},{"node":3,"link":"5ms"}]"#;
        let stored = Case { links: serde_json::from_str(json).unwrap(), ..case(2) };
        assert_eq!(between_2_and_3(&stored), "5ms");
        assert_eq!(client_links(&stored), [""; 0]);
        assert_eq!(serde_json::to_string(&stored.links).unwrap(), json);
    }

    #[test]
    fn clients_are_as_far_from_a_node_as_node_1_and_have_no_link_without_a_delay() {
        assert_eq!(client_links(&cluster(4, 2, "2=5ms±1ms,1MB/s 3=35ms")), ["2=5ms±1ms", "3=35ms"]);
        assert_eq!(client_links(&cluster(3, 2, "1=9ms 3=2ms")), ["2=9ms", "3=9ms"]);
        assert_eq!(client_links(&cluster(3, 2, "2=1MB/s 3=0s")), [""; 0]);
    }

    #[test]
    fn a_quorum_waits_for_the_nearest_nodes_that_are_up() {
        let case = cluster(3, 2, "2=5ms 3=35ms");
        let ms = |count, failed: &[u8]| case.quorum_round_trip(1, count, failed).map(|time| time.as_millis());
        assert_eq!([ms(1, &[]), ms(2, &[]), ms(2, &[2]), ms(3, &[2])], [Some(0), Some(10), Some(70), None]);
    }

    #[test]
    fn the_longest_way_after_a_failover_leads_to_the_farthest_node() {
        let ms = |replicas, quorum, links| {
            cluster(replicas, quorum, links).longest_way_after_failover().map(|time| time.as_millis())
        };
        assert_eq!([ms(3, 2, "2=5ms 3=35ms"), ms(3, 2, "2=35ms 3=5ms")], [Some(140); 2]);
        assert_eq!(ms(5, 3, "2=20ms 3=100ms 4=20ms 5=100ms"), Some(400));
        assert_eq!([ms(3, 2, ""), ms(3, 3, "")], [Some(0), None]);
    }
}
