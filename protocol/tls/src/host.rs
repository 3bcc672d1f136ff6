//! A certificate for clients that know nothing of Quorate, and check the host name that they dial.

use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::version::TLS13;

use crate::certificates::{dates, provider};
use crate::files::{self, wrong};
use crate::{TlsError, algorithms};

/// A certificate of any authority, with its key. Only the clients check its names and its authority.
#[non_exhaustive]
pub struct HostCertificate {
    /// Accepts connections with TLS 1.3, and asks for no certificate.
    pub config: Arc<ServerConfig>,
    /// The contents of the certificate's file.
    pub pem: Vec<u8>,
    /// When the first certificate in that file expires, in seconds since 1970.
    pub expiry: Option<u64>,
}

impl HostCertificate {
    /// Loads two files in PEM, which may be the same file. This reads from a disk, so it may block.
    ///
    /// # Errors
    ///
    /// [`TlsError::Wrong`] names the file that is missing or wrong, and says what to change.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let read = |path| files::read(path)?.map_or_else(|| wrong(path, "is missing: check the path"), Ok);
        let pem = read(certificate)?;
        let (chain, secret) = (files::certificates(certificate, &pem)?, files::key(key, &read(key)?)?);
        let expiry = dates(&chain[0]).map(|valid| valid.end);
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider knows TLS 1.3");
        match config.with_no_client_auth().with_single_cert(chain, secret.clone_key()) {
            Ok(config) => Ok(Self { config: Arc::new(config), pem, expiry }),
            Err(rustls::Error::InconsistentKeys(_)) => {
                let first = certificate.display();
                wrong(
                    key,
                    format!("does not belong to the first certificate in {first}: copy both from one place"),
                )
            }
            Err(rustls::Error::InvalidCertificate(_)) => {
                wrong(certificate, "is damaged, or not of X.509 version 3: make one with a subjectAltName")
            }
            Err(_) => wrong(key, algorithms::explain_key(&secret)),
        }
    }
}
