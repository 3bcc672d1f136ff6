//! Topologies: layouts of a cluster that the harness emulates on one machine. Node 1 leads.

use std::str::FromStr;
use std::time::Duration;

use quorate_protocol::Durability;
use serde::{Deserialize, Serialize};

use super::{Case, LinkSettings, NodeLink};
use crate::model::units::duration_text;

/// A disk whose syncs take longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SlowDisk {
    /// The node.
    pub node: u8,
    /// The time that is added to each sync.
    #[serde(with = "duration_text")]
    pub delay: Duration,
}

/// Where the followers are, and how fast their disks are.
#[derive(Clone, PartialEq, Debug)]
pub struct Topology {
    name: String,
    /// The links of nodes 2, 3 and so on. If there are more followers, the list begins again.
    followers: Vec<LinkSettings>,
    /// The time that is added to each sync of the last follower.
    slow_disk: Option<Duration>,
}

impl Topology {
    /// The names on the command line of the topologies that the harness knows.
    pub const KNOWN: &str = "machine,zones,regions,slow-disk";

    /// A case in this topology. Fails if the topology does not suit its cluster.
    pub fn of(&self, case: &Case) -> Result<Case, String> {
        if self.followers.len() >= usize::from(case.replicas) {
            return Err(format!(
                "the topology {:?} has more delays than followers: raise --replicas",
                self.name
            ));
        }
        if self.slow_disk.is_some() && case.durability == Durability::Os {
            return Err("a slow disk delays only syncs, so it needs --durability fsync".to_owned());
        }
        let links = (2..=case.replicas).zip(self.followers.iter().cycle());
        Ok(Case {
            links: links.map(|(node, link)| NodeLink::new(node, *link)).collect(),
            slow_disks: self.slow_disk.iter().map(|&delay| SlowDisk { node: case.replicas, delay }).collect(),
            place: self.name.clone(),
            ..case.clone()
        })
    }
}

/// Parses the name of a known topology, or `NAME=DELAY/DELAY…`.
impl FromStr for Topology {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, delays, slow_disk) = match text {
            "machine" => ("one machine", "", None),
            "zones" => ("three zones", "500us", None),
            "regions" => ("three regions", "5ms/35ms", None),
            "slow-disk" => ("one slow disk", "", Some(Duration::from_millis(10))),
            _ => match text.split_once('=') {
                Some((name, delays)) if !name.is_empty() && !delays.is_empty() => (name, delays, None),
                _ => {
                    return Err(format!(
                        "{text:?} is not a topology: write machine, zones, regions or slow-disk, or a name with the \
                         delay to each follower, such as atlantic=1ms/40ms"
                    ));
                }
            },
        };
        // The slash of a rate such as 10MB/s does not begin the next link.
        let delays = delays.replace("/s", "ps");
        let followers = delays.split_terminator('/').map(str::parse).collect::<Result<_, _>>()?;
        Ok(Self { name: name.to_owned(), followers, slow_disk })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_of_a_place_may_have_a_rate() {
        let place: Topology = "x=80Mb/s/5ms".parse().unwrap();
        assert_eq!(place.followers, ["10MB/s", "5ms"].map(|link| link.parse().unwrap()));
    }
}
