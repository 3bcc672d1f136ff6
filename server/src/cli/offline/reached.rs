//! Says which state `export` and `restore` have reached, and how exactly its time is known.

use quorate_command_line::message;
use quorate_protocol::{Index, NodeId};

use super::input::Input;
use crate::cli::PROGRAM;
use crate::tools::offline::archive::{Before, Later, StateTime};
use crate::tools::offline::{Manifest, OfflineError, display_time, last_before};

/// The state after an entry of a backup.
pub(in crate::cli) struct Reached {
    pub(in crate::cli) last: Index,
    /// The last entry of the state that is known to have been committed.
    pub(in crate::cli) committed: Index,
    /// Whether the same command may reach another entry on another node.
    pub(in crate::cli) may_vary: bool,
    /// The time of the state, as a sentence.
    pub(in crate::cli) time: String,
}

impl Reached {
    /// The state before the entry `before`, or else the newest. The user has asked for the moment `wanted`.
    pub(super) fn find(
        input: &Input,
        before: Option<Index>,
        wanted: Option<Before>,
    ) -> Result<Self, OfflineError> {
        let manifest = Manifest::load(&*input.disk, &input.path)?;
        let later = Later::list(&*input.disk, &input.path, &manifest)?;
        let committed = later.as_ref().map_or(manifest.committed, |later| later.progress.last);
        let newest = manifest.last.max(committed);
        let last =
            before.map_or(Ok(newest), |before| last_before(before, manifest.checkpoint_index(), newest))?;
        let (node, may_vary) = (manifest.source.node, wanted.is_some() || later.is_some());
        if let Some(missing) = later.as_ref().and_then(Later::describe_missing_end) {
            message::say(PROGRAM, missing);
        }
        let state_time = |later: Later| match wanted {
            Some(Before::Time(time)) => {
                StateTime { complete_at: later.complete_at(&manifest, last, time), written_by: time }
            }
            _ => later.state_time(last),
        };
        let time = match later.map(state_time) {
            Some(StateTime { complete_at: Some(complete_at), written_by }) => {
                describe(node, complete_at, written_by, wanted)
            }
            _ if last >= manifest.committed => {
                format!(
                    "the state of about {}, when the backup was begun",
                    display_time(manifest.unix_seconds)
                )
            }
            _ => format!("a state from before the backup of {}", display_time(manifest.unix_seconds)),
        };
        Ok(Self { last, committed: committed.min(last), may_vary, time })
    }
}

/// The state has all writes that the node had at `complete_at`, and none after `written_by`. The text names the node, as
/// that may have been cut off from its cluster.
fn describe(node: NodeId, complete_at: u64, written_by: u64, wanted: Option<Before>) -> String {
    let reached = match wanted {
        Some(Before::Time(time)) => complete_at.min(time),
        _ => complete_at,
    };
    let time = display_time(reached);
    match (written_by.saturating_sub(reached), wanted) {
        (0, _) => format!("exactly what node {node} had at {time}"),
        (seconds, Some(Before::Time(_))) => {
            format!(
                "what node {node} had at {time} or later: writes of the last {seconds} s before your time may be missing"
            )
        }
        (seconds, _) => format!("what node {node} had at {time}, or up to {seconds} s later"),
    }
}
