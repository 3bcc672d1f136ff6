//! The settings that determine how a cluster finds its leader and keeps it.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::units::{format_duration, optional_duration};

/// How a cluster finds its leader. By default the nodes elect one, with the server's default times.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaderSettings {
    /// The configured leader. None if the nodes elect one.
    pub leader: Option<u8>,
    /// Time between two heartbeats. None for the server's default.
    #[serde(default, with = "optional_duration")]
    pub heartbeat: Option<Duration>,
    /// Shortest time without a leader before a follower starts an election. None for the server's default.
    #[serde(default, with = "optional_duration")]
    pub election_timeout: Option<Duration>,
    /// Duration of the leader's lease: how long a leader answers reads without asking its followers again
    /// whether it still leads. None for the server's default.
    #[serde(default, with = "optional_duration")]
    pub lease: Option<Duration>,
}

impl LeaderSettings {
    /// The settings of plans that were written before Quorate had elections. At that time, node 1 always led.
    pub(super) fn before_elections() -> Self {
        Self { leader: Some(1), ..Self::default() }
    }

    /// Checks the settings for a cluster with this number of replicas. The error is one sentence that says
    /// what to change. The server checks whether the times fit together.
    pub(super) fn check(&self, replicas: u8) -> Result<(), String> {
        if let Some(leader) = self.leader
            && !(1..=replicas).contains(&leader)
        {
            return Err(format!("--leader {leader}: there is no node {leader}, choose from 1 to {replicas}"));
        }
        if self.leader.is_some() && self.lease.is_some() {
            return Err(
                "only the node that --leader names can lead, so it needs no --lease: leave out --lease"
                    .to_owned(),
            );
        }
        for (name, time) in self.times() {
            if time.subsec_nanos() % 1_000_000 != 0 {
                return Err(format!("--{name} {}: choose whole milliseconds", format_duration(time)));
            }
        }
        Ok(())
    }

    /// Returns the times as command-line options for a server.
    pub(super) fn server_options(&self) -> Vec<String> {
        self.times().map(|(name, time)| format!("--{name}-ms={}", time.as_millis())).collect()
    }

    fn times(&self) -> impl Iterator<Item = (&'static str, Duration)> {
        let times = [
            ("heartbeat", self.heartbeat),
            ("election-timeout", self.election_timeout),
            ("lease", self.lease),
        ];
        times.into_iter().filter_map(|(name, time)| Some((name, time?)))
    }
}

impl fmt::Display for LeaderSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.leader {
            Some(leader) => write!(f, "node {leader} leads")?,
            None => f.write_str("leader elected")?,
        }
        self.times().try_for_each(|(name, time)| write!(f, ", {name} {}", format_duration(time)))
    }
}
