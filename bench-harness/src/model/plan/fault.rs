//! Faults that the harness causes in a cluster while measuring, and how a plan writes them:
//!
//! ```text
//! 3s pause 2                  stops the process of node 2 with SIGSTOP; resume lets it continue
//! 3s kill leader              ends the leader with SIGKILL; restart starts it again with its data
//! 3s destroy-disk leader      kills the leader and deletes its data; the harness repairs the cluster after the load
//! 3s slow-sync 2 20ms         makes every sync of node 2 take 20 ms longer; 0s ends this
//! 3s link 2 5ms±1ms,10MB/s    sets delay, jitter and rate of all links of node 2
//! 3s volume 2 1MB/s           puts node 2 on a volume with these limits; restore ends this
//! 3s surge 5x                 raises the load to 5 times its rate; 1x ends this
//! 3s cut 1>2                  blocks messages from node 1 to node 2, but not from node 2 to node 1
//! 3s isolate 2                blocks all messages to and from node 2
//! 3s heal                     gives all links the settings that they had at the start
//! 3s add-shard                adds a shard, and evens out the slots
//! behind 2 64MiB resume 2     resumes node 2 as soon as it lacks 64 MiB of the leader's log
//! ```
//!
//! Times count from the start of the measured time. A node is named by its number, as `leader` or as
//! `follower`. `leader` is the node that leads when the fault happens. While there is no leader, the fault
//! waits. `follower` is the node with the highest number that does not lead. An action that undoes a fault
//! affects the same node: after `kill leader`, the action `restart leader` starts the killed node.
//! So does `destroy-disk` directly after another fault: it hits the leader that was cut off, and not its successor.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::model::plan::{LinkSettings, Volume};
use crate::model::units::{
    format_bytes, format_duration, parse_bytes, parse_duration, show_bytes, show_seconds, text,
};

/// The highest factor of a surge.
const SURGE_MAX: f64 = 100.0;

/// A fault: what happens to the cluster, and when.
#[derive(Clone, PartialEq, Debug)]
pub struct Fault {
    /// When the action happens.
    pub trigger: Trigger,
    /// The action.
    pub action: Action,
}

/// The node that a fault affects, by number or by role.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FaultTarget {
    /// The node with this number.
    Node(u8),
    /// The node that leads when the fault happens.
    Leader,
    /// The node with the highest number among those that do not lead when the fault happens.
    Follower,
}

/// When a fault happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trigger {
    /// The fault happens this long after the start of the measured time.
    At(Duration),
    /// The fault happens as soon as a follower lacks this many bytes of the leader's log, but not before the
    /// earlier faults in the list have happened.
    Behind {
        /// The follower.
        node: FaultTarget,
        /// Size of the log entries that the follower does not hold durably.
        bytes: u64,
    },
}

/// What a fault does to the cluster.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Stops a node's process with SIGSTOP. The node answers nothing, but its connections stay open.
    Pause(FaultTarget),
    /// Lets a paused node continue.
    Resume(FaultTarget),
    /// Ends a node with SIGKILL.
    Kill(FaultTarget),
    /// Starts a killed node again, with its data.
    Restart(FaultTarget),
    /// Kills a node and deletes its data. The node stays down until the load has ended.
    DestroyDisk(FaultTarget),
    /// Makes every sync of a node's disk take this much longer.
    SlowSync(FaultTarget, Duration),
    /// Sets delay and rate of all links to and from a node.
    Link(FaultTarget, LinkSettings),
    /// Blocks all messages from one node to another.
    Cut {
        /// The sender.
        from: FaultTarget,
        /// The receiver.
        to: FaultTarget,
    },
    /// Blocks all messages to and from a node.
    Isolate(FaultTarget),
    /// Restores all links to the settings that they had at the start.
    Heal,
    /// Adds a shard, and evens out the slots.
    AddShard,
    /// Gives a node's disk these limits. None restores those that it had at the start.
    Volume(FaultTarget, Option<Volume>),
    /// Sets the load to this many times its rate.
    Surge(f64),
}

impl Action {
    /// Whether the action affects network links rather than a process.
    pub fn is_of_a_link(&self) -> bool {
        matches!(self, Self::Link(..) | Self::Cut { .. } | Self::Isolate(_) | Self::Heal)
    }

    /// The nodes that the action names.
    pub fn nodes(&self) -> Vec<FaultTarget> {
        match self {
            Self::Pause(node)
            | Self::Resume(node)
            | Self::Kill(node)
            | Self::Restart(node)
            | Self::DestroyDisk(node)
            | Self::SlowSync(node, _)
            | Self::Volume(node, _)
            | Self::Link(node, _)
            | Self::Isolate(node) => vec![*node],
            Self::Cut { from, to } => vec![*from, *to],
            Self::Heal | Self::AddShard | Self::Surge(_) => Vec::new(),
        }
    }

    /// Whether the action ends an earlier fault.
    pub fn is_end(&self) -> bool {
        matches!(
            self,
            Self::Resume(_)
                | Self::Restart(_)
                | Self::SlowSync(_, Duration::ZERO)
                | Self::Heal
                | Self::Volume(_, None)
                | Self::Surge(1.0)
        )
    }

    /// Whether the action slows a link or a disk, or raises the load.
    pub fn is_slowness(&self) -> bool {
        matches!(self, Self::SlowSync(..) | Self::Link(..) | Self::Volume(..) | Self::Surge(_))
            && !self.is_end()
    }

    /// Describes the action in plain words, such as `leader killed`. The function `node` names a node.
    pub fn in_words(&self, node: impl Fn(FaultTarget) -> String) -> String {
        match self {
            Self::Pause(target) => format!("{} paused", node(*target)),
            Self::Resume(target) => format!("{} resumed", node(*target)),
            Self::Kill(target) => format!("{} killed", node(*target)),
            Self::Restart(target) => format!("{} restarted", node(*target)),
            Self::DestroyDisk(target) => format!("disk of {} destroyed", node(*target)),
            Self::SlowSync(target, Duration::ZERO) => {
                format!("syncs of {} no longer delayed", node(*target))
            }
            Self::SlowSync(target, time) => {
                format!("each sync of {} delayed by {}", node(*target), format_duration(*time))
            }
            Self::Link(target, link) => format!("links of {} set to {link}", node(*target)),
            Self::Cut { from, to } => format!("messages from {} to {} blocked", node(*from), node(*to)),
            Self::Isolate(target) => format!("{} cut off from all others", node(*target)),
            Self::Heal => "all links restored".to_owned(),
            Self::AddShard => "shard added".to_owned(),
            Self::Volume(target, Some(volume)) => format!("disk of {} set to {volume}", node(*target)),
            Self::Volume(target, None) => format!("disk of {} restored", node(*target)),
            Self::Surge(1.0) => "load back at its rate".to_owned(),
            Self::Surge(times) => format!("load at {times} times its rate"),
        }
    }

    /// Parses an action as a report stores it, such as `kill 3`. None for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let words: Vec<_> = text.split_whitespace().collect();
        parse_action(&words).ok().flatten()
    }

    /// Returns a copy of the action in which each target is replaced by `node(target)`, for example `leader`
    /// by node 3.
    #[must_use]
    pub fn of_nodes(&self, node: impl Fn(FaultTarget) -> FaultTarget) -> Self {
        match self {
            Self::Pause(target) => Self::Pause(node(*target)),
            Self::Resume(target) => Self::Resume(node(*target)),
            Self::Kill(target) => Self::Kill(node(*target)),
            Self::Restart(target) => Self::Restart(node(*target)),
            Self::DestroyDisk(target) => Self::DestroyDisk(node(*target)),
            Self::SlowSync(target, time) => Self::SlowSync(node(*target), *time),
            Self::Link(target, settings) => Self::Link(node(*target), *settings),
            Self::Cut { from, to } => Self::Cut { from: node(*from), to: node(*to) },
            Self::Isolate(target) => Self::Isolate(node(*target)),
            Self::Volume(target, volume) => Self::Volume(node(*target), *volume),
            Self::Heal | Self::AddShard | Self::Surge(_) => self.clone(),
        }
    }
}

impl FaultTarget {
    /// Names the node in plain words, such as `node 2` or `leader`.
    pub fn in_words(self) -> String {
        match self {
            Self::Node(number) => format!("node {number}"),
            Self::Leader | Self::Follower => self.to_string(),
        }
    }
}

impl Fault {
    /// A fault that happens this long after the start of the measured time.
    pub fn at(time: Duration, action: Action) -> Self {
        Self { trigger: Trigger::At(time), action }
    }

    /// Describes the fault in plain words, such as `leader killed after 1 s`.
    pub fn in_words(&self) -> String {
        let action = self.action.in_words(FaultTarget::in_words);
        match self.trigger {
            Trigger::At(time) => format!("{action} after {}", show_seconds(time.as_secs_f64())),
            Trigger::Behind { node, bytes } => {
                format!("{action} when {} is {} behind", node.in_words(), show_bytes(bytes))
            }
        }
    }
}

const ADVICE: &str = "write for example \"3s pause 2\", \"5s resume 2\", \"3s kill leader\", \"3s slow-sync 2 20ms\", \"3s cut 1>2\" \
                      or \"behind 2 64MiB resume 2\"; bench-harness --help lists all";

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let words: Vec<_> = text.split_whitespace().collect();
        let (trigger, action) = match words.as_slice() {
            ["behind", node, bytes, action @ ..] => {
                (Trigger::Behind { node: parse_node(node)?, bytes: parse_bytes(bytes)? }, action)
            }
            [at, action @ ..] => {
                let at = parse_duration(at)
                    .map_err(|_| format!("{text:?} does not begin with a time: {ADVICE}"))?;
                (Trigger::At(at), action)
            }
            [] => return Err(format!("the fault is empty: {ADVICE}")),
        };
        let action = parse_action(action)?.ok_or_else(|| format!("{text:?} is not a fault: {ADVICE}"))?;
        Ok(Self { trigger, action })
    }
}

fn parse_action(words: &[&str]) -> Result<Option<Action>, String> {
    Ok(Some(match *words {
        ["pause", node] => Action::Pause(parse_node(node)?),
        ["resume", node] => Action::Resume(parse_node(node)?),
        ["kill", node] => Action::Kill(parse_node(node)?),
        ["restart", node] => Action::Restart(parse_node(node)?),
        ["destroy-disk", node] => Action::DestroyDisk(parse_node(node)?),
        ["slow-sync", node, time] => Action::SlowSync(parse_node(node)?, parse_duration(time)?),
        ["link", node, link] => Action::Link(parse_node(node)?, link.parse()?),
        ["cut", link] => match link.split_once('>') {
            Some((from, to)) => Action::Cut { from: parse_node(from)?, to: parse_node(to)? },
            None => return Ok(None),
        },
        ["isolate", node] => Action::Isolate(parse_node(node)?),
        ["volume", node, "restore"] => Action::Volume(parse_node(node)?, None),
        ["volume", node, volume] => Action::Volume(parse_node(node)?, Some(volume.parse()?)),
        ["surge", times] => Action::Surge(parse_surge_factor(times)?),
        ["heal"] => Action::Heal,
        ["add-shard"] => Action::AddShard,
        _ => return Ok(None),
    }))
}

fn parse_surge_factor(text: &str) -> Result<f64, String> {
    let times = text.strip_suffix(['x', '×']).and_then(|number| number.parse().ok());
    times.filter(|times| (1.0..=SURGE_MAX).contains(times)).ok_or_else(|| {
        format!("{text:?} is not a surge: write a factor up to {SURGE_MAX}x, such as 5x, or 1x to end it")
    })
}

fn parse_node(text: &str) -> Result<FaultTarget, String> {
    match text {
        "leader" => Ok(FaultTarget::Leader),
        "follower" => Ok(FaultTarget::Follower),
        number => match number.parse() {
            Ok(number) => Ok(FaultTarget::Node(number)),
            Err(_) => Err(format!("{text:?} is not a node: write its number, leader or follower")),
        },
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(number) => write!(f, "{number}"),
            Self::Leader => f.write_str("leader"),
            Self::Follower => f.write_str("follower"),
        }
    }
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(time) => f.write_str(&format_duration(*time)),
            Self::Behind { node, bytes } => write!(f, "behind {node} {}", format_bytes(*bytes)),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pause(node) => write!(f, "pause {node}"),
            Self::Resume(node) => write!(f, "resume {node}"),
            Self::Kill(node) => write!(f, "kill {node}"),
            Self::Restart(node) => write!(f, "restart {node}"),
            Self::DestroyDisk(node) => write!(f, "destroy-disk {node}"),
            Self::SlowSync(node, time) => write!(f, "slow-sync {node} {}", format_duration(*time)),
            Self::Link(node, link) => write!(f, "link {node} {link}"),
            Self::Cut { from, to } => write!(f, "cut {from}>{to}"),
            Self::Isolate(node) => write!(f, "isolate {node}"),
            Self::Heal => f.write_str("heal"),
            Self::AddShard => f.write_str("add-shard"),
            Self::Volume(node, Some(volume)) => write!(f, "volume {node} {volume}"),
            Self::Volume(node, None) => write!(f, "volume {node} restore"),
            Self::Surge(times) => write!(f, "surge {times}x"),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.trigger, self.action)
    }
}

impl Serialize for Fault {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        text::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Fault {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        text::deserialize(deserializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_reads_back_as_it_was_written() {
        for text in [
            "3s pause 2",
            "1500ms resume 2",
            "0s kill 3",
            "5s restart 3",
            "5s destroy-disk leader",
            "1s slow-sync 2 20ms",
            "1s link 2 5ms±1ms,10MB/s",
            "2s cut 1>2",
            "2s isolate 3",
            "9s heal",
            "1s surge 2.5x",
            "1s volume leader 100iops,1MB/s,1ms",
            "2s volume 2 restore",
            "behind 2 64MiB resume 2",
            "1s kill leader",
            "2s cut leader>follower",
            "behind follower 1MiB resume follower",
        ] {
            assert_eq!(text.parse::<Fault>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn a_fault_has_plain_words() {
        for (text, words) in [
            ("1s kill leader", "leader killed after 1 s"),
            ("2500ms pause 2", "node 2 paused after 2.5 s"),
            ("behind follower 16MiB resume follower", "follower resumed when follower is 16 MiB behind"),
        ] {
            assert_eq!(text.parse::<Fault>().unwrap().in_words(), words);
        }
    }

    #[test]
    fn what_is_no_fault_is_refused_with_an_example() {
        for text in [
            "",
            "3s",
            "3s pause",
            "3s pause x",
            "pause 2",
            "3s cut 1-2",
            "3s explode 2",
            "behind 2",
            "3s surge 5",
            "3s surge 0.5x",
            "3s surge nanx",
            "3s volume 2 slow",
        ] {
            let refused = text.parse::<Fault>().unwrap_err();
            assert!(refused.contains("write"), "{text}: {refused}");
        }
    }
}
