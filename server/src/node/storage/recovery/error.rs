//! Why a node cannot start from its data directory, and what the operator can do about it.

use quorate_protocol::{Index, Leadership, Quorums, Term};
use thiserror::Error;

use crate::storage::checkpoint::CheckpointError;
use crate::storage::directory::{DirectoryError, DirectoryErrorKind, Identity};
use crate::storage::log::{LogError, ReadError};

/// Why a data directory cannot be used.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The lock, the identity or the vote cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The checkpoints cannot be used.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The log cannot be read back.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The vote is from a lower term than the last entry of the log or the checkpoint (R5).
    #[error(
        "the vote files are out of date: they end with term {promised}, but this node has entries of term \
         {last}. Put back the current vote files. If they are lost, {}",
        DirectoryError::REPLACE
    )]
    OldVote {
        /// The promised term.
        promised: Term,
        /// The term of the last entry in the log or the checkpoint.
        last: Term,
    },
    /// Data of this node is damaged. Other replicas may still have it.
    #[error("{error}; {advice}")]
    Lost {
        /// The damage.
        error: Box<RecoveryError>,
        /// What the operator can do.
        advice: String,
    },
    /// An entry in the log cannot be decoded.
    #[error("entry {index} in the log cannot be read: {reason}")]
    Entry {
        /// The index that the entry should have.
        index: Index,
        /// What is wrong with the entry.
        reason: String,
    },
}

impl RecoveryError {
    /// Whether data is damaged, so that the operator has to restore it.
    #[cfg(test)]
    pub(crate) fn is_damage(&self) -> bool {
        self.kind() == DirectoryErrorKind::Damaged
    }

    /// Whether only the log is damaged.
    pub(super) fn is_of_the_log(&self) -> bool {
        matches!(
            self,
            Self::Log(LogError::Damaged { .. } | LogError::Missing { .. })
                | Self::Read(ReadError::Damaged { .. })
                | Self::Entry { .. }
        )
    }

    /// Whether the log or all checkpoints are damaged.
    pub(super) fn is_of_the_data(&self) -> bool {
        self.is_of_the_log() || matches!(self, Self::Checkpoint(CheckpointError::AllDamaged(_)))
    }

    /// Describes the damage without advice. An error about a missing file tells the operator to put it back,
    /// which is wrong advice if the node repairs its log.
    pub(super) fn damage(&self) -> String {
        match self {
            Self::Log(LogError::Missing { file, what }) => format!("{}: {what}", file.display()),
            // After a first attempt to start, an older checkpoint may still be intact.
            Self::Checkpoint(CheckpointError::AllDamaged(damaged)) => {
                Vec::from_iter(damaged.iter().map(ToString::to_string)).join("; ")
            }
            other => other.to_string(),
        }
    }

    /// Adds advice for the operator to an error about damaged data. `quorums` describes the cluster as it is
    /// now; see [`Identity::current_quorums`].
    pub(super) fn advised(self, identity: &Identity, quorums: Quorums) -> Self {
        let node = identity.node;
        let advice = match quorums.replicas() == 1 || identity.leadership == Leadership::Configured(node) {
            true => {
                "if this cannot be repaired, keep the directory, because no other node is sure to have this \
                 data, and restore a backup as a new cluster ('quorate-server restore'). 'quorate-server \
                 recover' may get more from this or another node's directory"
                    .into()
            }
            false => format!(
                "if this cannot be repaired, keep the directory aside; if another node leads, start this one \
                 with an empty directory and all members in its settings, and run 'quorate admit {node}' once it has \
                 caught up; if no node leads, restore a backup of the node with the newest data as a new cluster \
                 ('quorate-server restore')"
            ),
        };
        Self::Lost { error: Box::new(self), advice }
    }

    /// The kind of the error, from which the program's exit code follows.
    pub fn kind(&self) -> DirectoryErrorKind {
        use DirectoryErrorKind::{Damaged, Failed, NotForUs};
        match self {
            Self::Directory(error) => error.kind(),
            Self::Lost { error, .. } => error.kind(),
            Self::Checkpoint(CheckpointError::AllDamaged(_))
            | Self::Log(LogError::Damaged { .. } | LogError::Missing { .. })
            | Self::Read(ReadError::Damaged { .. })
            | Self::OldVote { .. }
            | Self::Entry { .. } => Damaged,
            Self::Checkpoint(CheckpointError::OtherVersion { .. } | CheckpointError::OtherCluster { .. })
            | Self::Log(LogError::Version { .. }) => NotForUs,
            Self::Checkpoint(_) | Self::Log(_) | Self::Read(_) => Failed,
        }
    }
}
