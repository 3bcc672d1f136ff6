//! Replaces the encryption in a program that is built without TLS. No value of these types can exist, so the
//! compiler removes all code that would use one.

use std::convert::Infallible;
use std::io;
use std::path::Path;

use crate::{Identity, Owner, TlsError};

/// The files of a node or a client. No value can exist, because this program is built without TLS.
#[derive(Clone, Debug)]
pub struct Tls(Infallible);

/// The encryption of one connection. No value can exist, because this program is built without TLS.
#[derive(Debug)]
pub struct Session(Infallible);

impl Tls {
    /// Always fails, and says how to build the program with TLS.
    pub fn load(directory: &Path, _: Owner) -> Result<Self, TlsError> {
        Err(TlsError::Wrong(format!(
            "the certificates in {} cannot be used, because this program was built without TLS: build it with \
             the feature 'tls'",
            directory.display()
        )))
    }

    /// Always fails, like [`load`](Self::load).
    pub fn load_at_start(directory: &Path, owner: Owner) -> Result<Self, TlsError> {
        Self::load(directory, owner)
    }

    /// Always fails, like [`load`](Self::load).
    pub fn from_pem(_: &[u8], _: Option<(&[u8], &[u8])>) -> Result<Self, TlsError> {
        Self::load(Path::new("memory"), Owner::Client)
    }

    /// Reads the files again.
    pub fn reload(&self) -> Result<bool, TlsError> {
        match self.0 {}
    }

    /// When the certificate of this node or client expires.
    pub fn expiry(&self) -> Option<u64> {
        match self.0 {}
    }

    /// Whether the certificate in use has expired or is not valid yet.
    pub fn is_out_of_date(&self) -> bool {
        match self.0 {}
    }

    /// A warning if the certificate expires soon, or if every user of the machine may read the key.
    pub fn warning(&self) -> Option<String> {
        match self.0 {}
    }

    /// The cluster's name in certificates.
    pub fn domain(&self) -> String {
        match self.0 {}
    }

    /// Begins the session of a connection that this side has opened.
    pub fn connect(&self) -> Result<Session, TlsError> {
        match self.0 {}
    }

    /// Begins the session of a connection that a client has opened.
    pub fn accept_client(&self) -> Result<Session, TlsError> {
        match self.0 {}
    }

    /// Begins the session of a connection that another node has opened.
    pub fn accept_node(&self) -> Result<Session, TlsError> {
        match self.0 {}
    }
}

impl Session {
    /// Decrypts received bytes.
    pub fn receive(&mut self, _: &mut [u8], _: &mut Vec<u8>) -> Result<(), TlsError> {
        match self.0 {}
    }

    /// Encrypts bytes to send.
    pub fn send(&mut self, _: &[u8], _: &mut Vec<u8>) -> io::Result<()> {
        match self.0 {}
    }

    /// Prefetches what the session needs to receive.
    pub fn prefetch_to_receive(&self) {
        match self.0 {}
    }

    /// Prefetches what the session needs to send.
    pub fn prefetch_to_send(&self) {
        match self.0 {}
    }

    /// Whether the session itself has something to send.
    pub fn has_output(&self) -> bool {
        match self.0 {}
    }

    /// The node or client that the other side's certificate names.
    pub fn peer(&self) -> Option<Identity> {
        match self.0 {}
    }

    /// When the certificate of the other side expires.
    pub fn peer_expiry(&self) -> Option<u64> {
        match self.0 {}
    }
}
