//! A certificate for clients that know nothing of Quorate, and check the host name that they dial.

use std::path::{Path, PathBuf};
use std::slice;
use std::sync::{Arc, Mutex, MutexGuard};

use rustls::pki_types::CertificateDer;
use rustls::version::TLS13;
use rustls::{RootCertStore, ServerConfig};

use crate::certificates::{check_dates, dates, expires_soon, provider};
use crate::files::{self, exposed_secret, wrong};
use crate::{Credentials, TlsError, algorithms};

/// A certificate of any authority, with its key. Only the clients check its names and its authority.
#[non_exhaustive]
pub struct HostCertificate {
    /// Accepts connections with TLS 1.3, and asks for no certificate.
    pub config: Arc<ServerConfig>,
    /// The contents of the certificate's file.
    pub pem: Vec<u8>,
    /// When the first certificate in that file expires, in seconds since 1970.
    pub expiry: Option<u64>,
    own: CertificateDer<'static>,
    exposed_key: Option<String>,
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
        let own = chain[0].clone();
        let expiry = dates(&own).map(|valid| valid.end);
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider knows TLS 1.3");
        match config.with_no_client_auth().with_single_cert(chain, secret.clone_key()) {
            Ok(config) => {
                Ok(Self { config: Arc::new(config), pem, expiry, own, exposed_key: exposed_secret(key) })
            }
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

/// The files of a [`HostCertificate`], with the rules that [`Tls`](crate::Tls) has for those of a node. All clones
/// share the certificate in use.
#[derive(Clone)]
pub struct HostTls {
    certificate: PathBuf,
    key: PathBuf,
    loaded: Arc<Mutex<HostCertificate>>,
}

impl HostTls {
    /// Loads the files. A certificate with wrong dates only gets a warning, because the clock may still be wrong.
    ///
    /// # Errors
    ///
    /// Those of [`HostCertificate::load`].
    pub fn load_at_start(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let loaded = Arc::new(Mutex::new(HostCertificate::load(certificate, key)?));
        Ok(Self { certificate: certificate.into(), key: key.into(), loaded })
    }

    /// Loads the files again, and returns whether the certificate has changed. This may block.
    ///
    /// # Errors
    ///
    /// If the files are wrong, or their certificate is not valid now. The earlier certificate then stays in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let new = HostCertificate::load(&self.certificate, &self.key)?;
        check_dates(&self.certificate, &new.own)?;
        let mut loaded = self.lock();
        let has_changed = new.pem != loaded.pem;
        // The old configuration has the cache with which clients resume their sessions.
        let config = if has_changed { new.config } else { loaded.config.clone() };
        *loaded = HostCertificate { config, ..new };
        Ok(has_changed)
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.lock().config.clone()
    }

    /// When the certificate in use expires, in seconds since 1970.
    pub fn expiry(&self) -> Option<u64> {
        self.lock().expiry
    }

    fn lock(&self) -> MutexGuard<'_, HostCertificate> {
        self.loaded.lock().expect("nothing panics while it holds this lock")
    }
}

impl Credentials for HostTls {
    const CHANGED: &str = "new connections use the new certificate";
    const KEPT: &str = "the previous certificate stays in use";

    fn is_out_of_date(&self) -> bool {
        check_dates(&self.certificate, &self.lock().own).is_err()
    }

    fn warning(&self) -> Option<String> {
        let loaded = self.lock();
        let invalid = check_dates(&self.certificate, &loaded.own).err().map(|error| error.to_string());
        invalid
            .or_else(|| {
                expires_soon(&self.certificate, slice::from_ref(&loaded.own), &RootCertStore::empty())
            })
            .or_else(|| loaded.exposed_key.clone())
    }
}
