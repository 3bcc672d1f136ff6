//! TLS 1.3 for the connections between the nodes and clients of a cluster.
//!
//! A node or a client has a directory with three files: the [authority](AUTHORITY) that it trusts, its own
//! [certificate](CERTIFICATE), and the [key](KEY) of that certificate. [`Tls`] loads them, and loads them
//! again when they have changed. It begins a [`Session`] for each connection. A session has no socket: it
//! turns text into encrypted bytes and back, so its owner decides when to send and receive.
//!
//! - `identity`: the names of clusters, nodes and clients in certificates.
//! - `files`: reads the files.
//! - `certificates`: checks a node's or client's own certificate as the other side would.
//! - `algorithms`: names the keys and signatures that are not supported.
//! - `expiry`: warns of certificates that expire soon.
//! - `rotation`: decides what to log when the files change.
//! - `session`: the bytes of one connection.
//! - `explain`: turns errors of TLS into advice.
//! - `host`: an ordinary certificate with a host name, for the clients of the Redis proxy.
//! - `absent`: the same functions for programs that are built without TLS.
//!
//! # Omissions
//!
//! There are no lists of revoked certificates: exchange the authority instead. Sessions are not resumed,
//! because a resumed session would not check the certificates again.

#[cfg(not(feature = "rustls"))]
mod absent;
#[cfg(feature = "rustls")]
mod algorithms;
#[cfg(feature = "rustls")]
mod certificates;
mod error;
mod expiry;
#[cfg(feature = "rustls")]
mod explain;
#[cfg(feature = "rustls")]
mod files;
#[cfg(feature = "rustls")]
mod host;
mod identity;
mod rotation;
#[cfg(feature = "rustls")]
mod session;
#[cfg(feature = "rustls")]
mod tls;

#[cfg(not(feature = "rustls"))]
pub use absent::{Session, Tls};
pub use error::TlsError;
pub use expiry::{EXPIRY_WARNING, expiry_in_words, time_left};
#[cfg(feature = "rustls")]
pub use files::{Files, OwnFiles, exposed_secret};
#[cfg(feature = "rustls")]
pub use host::{HostCertificate, HostTls};
pub use identity::{Identity, domain, is_client_name};
pub use rotation::{Credentials, Notices, Rotation};
#[cfg(feature = "rustls")]
pub use session::Session;
#[cfg(feature = "rustls")]
pub use tls::{Tls, authority_domain};

/// The file with the certificates of the authorities that are trusted, in PEM. There are several while one
/// authority replaces another.
pub const AUTHORITY: &str = "authority.pem";

/// The file with the certificate of the node or client itself, in PEM. Intermediate certificates follow in
/// the same file.
pub const CERTIFICATE: &str = "certificate.pem";

/// The file with the private key that belongs to [`CERTIFICATE`], in PEM.
pub const KEY: &str = "key.pem";

/// The number of bytes at the start of a connection that show whether it uses TLS.
pub const FIRST_BYTES: usize = 3;

/// The node or client to which the files of a directory belong.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Owner {
    /// The node with this number. It needs all three files.
    Node(u8),
    /// A client. It may have only the file [`AUTHORITY`], and no certificate of its own.
    Client,
    /// A client that must not act as a user. Its certificate, if it has one, names [`ANONYMOUS`].
    Anonymous,
}

/// The name in a client's certificate that stands for no user.
pub const ANONYMOUS: &str = "anonymous";

/// Whether the first bytes on a connection begin a TLS session. At least [`FIRST_BYTES`] bytes are needed. A
/// frame of Quorate never begins like this: it begins with its length, and these bytes would mean a length
/// far above the limit.
pub fn begins_session(bytes: &[u8]) -> bool {
    matches!(bytes, [0x16, 3, 1..=4, ..])
}
