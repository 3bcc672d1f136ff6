//! The error [`TlsError`], whose message says what is wrong and what to change.

use std::io;

/// Why files cannot be used, or a connection cannot be encrypted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The other side does not use TLS.
    #[error("the other side does not use TLS: use it on both sides, or on none")]
    NotTls,
    /// The other side has ended the session.
    #[error("the connection was closed")]
    Closed,
    /// Something else is wrong. The text is one line, and says what to change.
    #[error("{0}")]
    Wrong(String),
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::other(error)
    }
}
