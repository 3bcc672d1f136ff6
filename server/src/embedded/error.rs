//! Why an embedded node has not started, is not ready, or has ended.

use crate::node::NodeError;
use crate::serve::server::ServerError;
use crate::serve::settings::WrongSetting;
use crate::serve::startup::Failure;
use crate::storage::directory::{DirectoryError, DirectoryErrorKind};

/// An error of an embedded node. Decide by its [`kind`](Self::kind), and show its message to people. The message names
/// settings as the flags of `quorate-server`: `--listen` is [`Builder::listen`](super::Builder::listen).
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The cause of an [`Error`](struct@Error).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting or a certificate is wrong.
    WrongSetting,
    /// The node cannot listen at an address, for example because the port is in use.
    Listen,
    /// The data directory is in use, or belongs to another node or to other settings.
    WrongDirectory,
    /// The data directory has lost some of its data.
    Damaged,
    /// A file operation has failed or hangs. A full disk does not end a running node: its clients' writes are refused.
    Disk,
    /// The cluster was not ready in time. The node still runs.
    NotReady,
    /// The node was stopped before the cluster was ready.
    Stopped,
    /// A thread of the node has panicked.
    Panic,
    /// The node began a new, empty cluster, although an existing one has it as a member. It has probably lost its
    /// directory, and [`Builder::members`](super::Builder::members) lacks the members that were added since.
    SecondCluster,
    /// Any other cause, such as a limit of the process.
    Other,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, message: impl ToString) -> Self {
        Self { kind, message: message.to_string() }
    }

    /// The cause of this error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(super) fn of_setting(error: WrongSetting) -> Self {
        Self::new(ErrorKind::WrongSetting, error)
    }

    pub(super) fn of_directory(error: &DirectoryError) -> Self {
        Self::new(kind_of_directory(error.kind()), error)
    }

    pub(super) fn of_server(error: &ServerError) -> Self {
        let kind = match error {
            ServerError::Listen { .. } => ErrorKind::Listen,
            ServerError::Advertise(_) | ServerError::Open(_) | ServerError::UsersWithoutTls => {
                ErrorKind::WrongSetting
            }
            ServerError::Recovery(error) => kind_of_directory(error.kind()),
            ServerError::Node(NodeError::Rule(_)) | ServerError::Reactor(_) | ServerError::Random(_) => {
                ErrorKind::Other
            }
            ServerError::Node(_) => ErrorKind::Disk,
        };
        Self::new(kind, error)
    }

    pub(super) fn of_failure(failure: &Failure) -> Self {
        match failure {
            Failure::Server(error) => Self::of_server(error),
            Failure::Panic(_) => Self::new(ErrorKind::Panic, failure),
        }
    }
}

fn kind_of_directory(kind: DirectoryErrorKind) -> ErrorKind {
    match kind {
        DirectoryErrorKind::NotForUs => ErrorKind::WrongDirectory,
        DirectoryErrorKind::Damaged => ErrorKind::Damaged,
        DirectoryErrorKind::Failed => ErrorKind::Disk,
    }
}
