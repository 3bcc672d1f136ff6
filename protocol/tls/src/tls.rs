//! [`Tls`]: the files of a node or a client, and the sessions that begin with them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use rustls::ServerConfig;
use rustls::client::UnbufferedClientConnection;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::UnbufferedServerConnection;

use crate::certificates::{Accepting, Loaded, WhenInvalid, domain_of};
use crate::files::{self, Files, OwnFiles, wrong};
use crate::session::Connection;
use crate::{AUTHORITY, CERTIFICATE, KEY, Owner, Session, TlsError};

/// The files of a node or a client. All clones share them.
#[derive(Clone)]
pub struct Tls {
    shared: Arc<Shared>,
}

struct Shared {
    /// `None` if the contents were given as bytes.
    directory: Option<PathBuf>,
    owner: Owner,
    loaded: Mutex<Arc<Loaded>>,
}

impl Tls {
    /// Loads and checks the files of a directory. This reads from a disk, so it may block.
    ///
    /// # Errors
    ///
    /// [`TlsError::Wrong`] names the file that is missing or wrong, and says what to change.
    pub fn load(directory: &Path, owner: Owner) -> Result<Self, TlsError> {
        Self::load_and(directory, owner, WhenInvalid::Refuse)
    }

    /// Like [`load`](Self::load), but a certificate that has expired or is not valid yet only has a
    /// [warning](Self::warning). This is for a node that starts: its clock may still be wrong, and it can
    /// [load](Self::reload) other files later.
    ///
    /// # Errors
    ///
    /// All other errors of [`load`](Self::load).
    pub fn load_at_start(directory: &Path, owner: Owner) -> Result<Self, TlsError> {
        Self::load_and(directory, owner, WhenInvalid::Warn)
    }

    fn load_and(directory: &Path, owner: Owner, when_invalid: WhenInvalid) -> Result<Self, TlsError> {
        let loaded = Arc::new(read(directory, owner, when_invalid)?);
        let shared = Shared { directory: Some(directory.to_owned()), owner, loaded: Mutex::new(loaded) };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Checks the contents of a client's files: the authority, and perhaps its own certificate and key. Errors name each
    /// by its usual file.
    ///
    /// # Errors
    ///
    /// Those of [`load`](Self::load).
    pub fn from_pem(authority: &[u8], own: Option<(&[u8], &[u8])>) -> Result<Self, TlsError> {
        let own = own.map(|(certificate, key)| OwnFiles { certificate: certificate.into(), key: key.into() });
        let (owner, files) = (Owner::Client, Files { authority: authority.into(), own });
        let loaded = Arc::new(Loaded::new(Path::new(""), owner, files, WhenInvalid::Refuse)?);
        Ok(Self { shared: Arc::new(Shared { directory: None, owner, loaded: Mutex::new(loaded) }) })
    }

    /// Checks the contents of files before they are written. `directory` is only named in errors.
    ///
    /// # Errors
    ///
    /// Those of [`load`](Self::load).
    pub fn check(directory: &Path, owner: Owner, files: Files) -> Result<(), TlsError> {
        Loaded::new(directory, owner, files, WhenInvalid::Refuse).map(drop)
    }

    /// Loads the files again. New sessions then begin with them. Returns whether they have changed. This
    /// reads from a disk, so it may block.
    ///
    /// # Errors
    ///
    /// Those of [`load`](Self::load), for instance if a certificate has expired since. New sessions then
    /// still use the files that were loaded before.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let Shared { directory: Some(directory), owner, .. } = &*self.shared else { return Ok(false) };
        let new = read(directory, *owner, WhenInvalid::Refuse)?;
        let mut loaded = self.lock();
        if new.domain != loaded.domain {
            let what = format!(
                "is of the cluster \"{}\", and not of \"{}\": use files of the same cluster",
                new.domain, loaded.domain
            );
            return wrong(&directory.join(AUTHORITY), what);
        }
        let has_changed = new.files != loaded.files;
        *loaded = Arc::new(new);
        Ok(has_changed)
    }

    /// When the certificate of this node or client expires, or one of its intermediate certificates, in seconds
    /// since 1970. `None` if it has none.
    pub fn expiry(&self) -> Option<u64> {
        Some(self.lock().validity.as_ref()?.end)
    }

    /// Whether the certificate in use has expired or is not valid yet, by this machine's clock.
    pub fn is_out_of_date(&self) -> bool {
        self.lock().validity.as_ref().is_some_and(|validity| !validity.contains(&UnixTime::now().as_secs()))
    }

    /// A warning if the certificate expires soon, or if every user of the machine may read the key. It says
    /// what to do about it.
    pub fn warning(&self) -> Option<String> {
        self.lock().warning.clone()
    }

    /// The cluster's name in certificates; see [`domain`](crate::domain).
    pub fn domain(&self) -> String {
        self.lock().domain.clone()
    }

    /// Begins the session of a connection that this side has opened. The other side must be a node of the
    /// cluster. Its address does not matter.
    ///
    /// # Errors
    ///
    /// If the system cannot provide random numbers.
    pub fn connect(&self) -> Result<Session, TlsError> {
        let loaded = self.lock().clone();
        let domain = loaded.domain.clone();
        let name = ServerName::try_from(domain.clone()).expect("the name was checked when it was loaded");
        let connection =
            UnbufferedClientConnection::new(loaded.connecting.clone(), name).map(Connection::Client);
        Ok(Session::new(connection.map_err(|error| cannot_begin(&error))?, domain))
    }

    /// Begins the session of a connection that a client has opened. The client may show a certificate.
    ///
    /// # Errors
    ///
    /// If the system cannot provide random numbers, or if these are the files of a client without a
    /// certificate.
    pub fn accept_client(&self) -> Result<Session, TlsError> {
        self.accept(|accepting| &accepting.clients)
    }

    /// Begins the session of a connection that another node has opened. The node must show its certificate.
    ///
    /// # Errors
    ///
    /// Those of [`accept_client`](Self::accept_client).
    pub fn accept_node(&self) -> Result<Session, TlsError> {
        self.accept(|accepting| &accepting.nodes)
    }

    fn accept(&self, from: impl FnOnce(&Accepting) -> &Arc<ServerConfig>) -> Result<Session, TlsError> {
        let loaded = self.lock().clone();
        let Some(accepting) = &loaded.accepting else {
            let what = "is missing, but is needed to accept connections: 'quorate-server certificates issue' \
                        makes all files of a node";
            return wrong(&self.shared.directory.clone().unwrap_or_default().join(CERTIFICATE), what);
        };
        let connection = UnbufferedServerConnection::new(from(accepting).clone()).map(Connection::Server);
        Ok(Session::new(connection.map_err(|error| cannot_begin(&error))?, loaded.domain.clone()))
    }

    fn lock(&self) -> MutexGuard<'_, Arc<Loaded>> {
        self.shared.loaded.lock().expect("nothing panics while it holds this lock")
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("directory", &self.shared.directory).finish_non_exhaustive()
    }
}

fn read(directory: &Path, owner: Owner, when_invalid: WhenInvalid) -> Result<Loaded, TlsError> {
    let mut loaded = Loaded::new(directory, owner, Files::read(directory, owner)?, when_invalid)?;
    if loaded.warning.is_none() {
        loaded.warning = files::exposed_secret(&directory.join(KEY));
    }
    Ok(loaded)
}

/// Returns the name of the cluster to which the contents of a file [`AUTHORITY`] belong. `path` is only named
/// in errors.
///
/// # Errors
///
/// If the file has no certificate of an authority, or several of different clusters.
pub fn authority_domain(path: &Path, authority: &[u8]) -> Result<String, TlsError> {
    domain_of(path, &files::certificates(path, authority)?)
}

/// The error for a TLS session that cannot be created. The certificates were checked when they were loaded,
/// so the cause must be a defect of this machine or program.
fn cannot_begin(error: &rustls::Error) -> TlsError {
    TlsError::Wrong(format!("a connection with TLS cannot begin: please report this bug ({error})"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SignatureAlgorithm};

    use super::*;
    use crate::Identity;

    /// Returns the certificates of node 1, made as docs/security.md describes it for an authority of your own.
    fn node_with_keys(kind: &'static SignatureAlgorithm) -> Tls {
        let [authority_key, key] = [(); 2].map(|()| KeyPair::generate_for(kind).unwrap());
        let mut authority = CertificateParams::new(["orders".into()]).unwrap();
        authority.distinguished_name.push(DnType::CommonName, "authority");
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut node = CertificateParams::new(["node-1.orders".into(), "orders".into()]).unwrap();
        node.extended_key_usages = vec![ServerAuth, ClientAuth];
        let certificate = node.signed_by(&key, &Issuer::from_params(&authority, &authority_key)).unwrap();
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in [
            (AUTHORITY, authority.self_signed(&authority_key).unwrap().pem()),
            (CERTIFICATE, certificate.pem()),
            (KEY, key.serialize_pem()),
        ] {
            fs::write(directory.path().join(name), text).unwrap();
        }
        Tls::load(directory.path(), Owner::Node(1)).unwrap()
    }

    #[test]
    fn nodes_know_each_other_with_keys_of_every_curve() {
        for kind in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
            let tls = node_with_keys(kind);
            let mut sessions = [tls.connect().unwrap(), tls.accept_node().unwrap()];
            for _ in 0..4 {
                let mut records = Vec::new();
                sessions[0].send(b"", &mut records).unwrap();
                sessions[1].receive(&mut records, &mut Vec::new()).unwrap();
                sessions.reverse();
            }
            assert!(sessions.iter().all(|session| session.peer() == Some(Identity::Node(1))), "{kind:?}");
        }
    }
}
