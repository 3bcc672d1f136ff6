//! Makes the certificate authority of a cluster, and the certificates of its nodes and clients.
//!
//! The program does this with `quorate-server certificates`. The private key of the authority stays in the
//! directory in which it was made, in [`AUTHORITY_KEY`]. Nodes and clients never need it.
//!
//! No file is ever replaced, because a node or a client may still use it. A file has its final name only once
//! it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_tls::{AUTHORITY, CERTIFICATE, Files, Identity, KEY, OwnFiles, TlsError, authority_domain};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType, date_time_ymd,
};
use thiserror::Error;

use crate::storage::directory::naming_the_file;
use crate::storage::disk::RealDisk;
use crate::tools::offline::hex;

/// The file with the private key of the authority, in PEM. Anyone who has this key can make certificates that
/// the cluster accepts.
pub const AUTHORITY_KEY: &str = "authority-key.pem";

/// The validity of a new certificate begins this long before the present time, because the clocks of other
/// machines may be behind.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(60 * 60);

const DAY_SECONDS: u64 = 24 * 60 * 60;

/// The permissions of a file that every user of the machine may read.
const PUBLIC: u32 = 0o644;

/// The permissions of a private key: only its owner may read it.
const SECRET: u32 = 0o600;

/// Why no certificate was made or stored.
#[derive(Debug, Error)]
pub enum CertificatesError {
    /// The file exists already, so nothing was written.
    #[error("{} exists already, and is not replaced: give another directory", .0.display())]
    Exists(PathBuf),
    /// A file cannot be read or written.
    #[error("cannot read or write {}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The key of the authority is damaged, or the system has no random numbers.
    #[error("no certificate can be made: {0}")]
    Make(#[from] rcgen::Error),
    /// The certificate of the authority is wrong.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// When a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// When it begins to be valid.
    pub from: SystemTime,
    /// For how many days it is valid.
    pub days: u32,
}

impl Validity {
    /// From now on, for this number of days.
    pub fn days(days: u32) -> Self {
        Self { from: SystemTime::now() - CLOCK_DIFFERENCE, days }
    }

    fn apply(self, params: &mut CertificateParams) {
        // Certificates contain times in whole seconds.
        let seconds = self.from.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
        params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
        params.not_after = params.not_before + Duration::from_secs(u64::from(self.days) * DAY_SECONDS);
    }
}

/// The authority of a cluster, with its private key.
#[derive(Debug)]
#[doc(alias = "CA")]
pub struct Authority {
    key: KeyPair,
    /// The cluster's name in certificates.
    domain: String,
    /// The certificate of the authority in PEM, as in the file [`AUTHORITY`].
    certificates: Vec<u8>,
}

impl Authority {
    /// Makes the authority of a cluster, and stores nothing.
    ///
    /// # Errors
    ///
    /// [`CertificatesError::Make`].
    pub fn new(cluster: &str, validity: Validity) -> Result<Self, CertificatesError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let domain = quorate_tls::domain(cluster);
        let mut params = params_of_authority(&domain, &key)?;
        validity.apply(&mut params);
        let certificates = params.self_signed(&key)?.pem().into_bytes();
        Ok(Self { key, domain, certificates })
    }

    /// Loads the authority that [`save`](Self::save) has stored in a directory.
    ///
    /// # Errors
    ///
    /// If a file is missing or wrong.
    pub fn load(directory: &Path) -> Result<Self, CertificatesError> {
        let (path, key_path) = (directory.join(AUTHORITY), directory.join(AUTHORITY_KEY));
        let certificates = fs::read(&path).map_err(failed(&path))?;
        let key = fs::read_to_string(&key_path).map_err(failed(&key_path))?;
        let domain = authority_domain(&path, &certificates)?;
        Ok(Self { key: KeyPair::from_pem(&key)?, domain, certificates })
    }

    /// Stores the authority in a directory, which is created if necessary. With `own`, the directory also serves a
    /// client that shows this certificate.
    ///
    /// # Errors
    ///
    /// [`CertificatesError::Exists`], [`CertificatesError::Io`].
    pub fn save(&self, directory: &Path, own: Option<&OwnFiles>) -> Result<(), CertificatesError> {
        let key = self.key.serialize_pem();
        let mut files = vec![(AUTHORITY_KEY, key.as_bytes(), SECRET)];
        files.extend(named_files(&self.certificates, own));
        write_new(directory, &files)
    }

    /// The cluster's name in certificates.
    pub(crate) fn domain(&self) -> &str {
        &self.domain
    }

    /// Makes the files of a node or a client, and stores nothing.
    ///
    /// # Errors
    ///
    /// [`CertificatesError::Make`].
    pub fn issue(&self, identity: &Identity, validity: Validity) -> Result<Files, CertificatesError> {
        let name = identity.name(&self.domain);
        let mut params = match identity {
            Identity::Node(_) => CertificateParams::new(vec![name, self.domain.clone()])?,
            Identity::Client(_) => {
                let mut params = CertificateParams::new(Vec::new())?;
                params.subject_alt_names.push(SanType::URI(name.try_into()?));
                params
            }
        };
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        if let Identity::Node(_) = identity {
            // A node is also a server, for clients and other nodes.
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        // The certificate's common name gets no quotes, because programs that show it add their own.
        let subject = match identity {
            Identity::Node(node) => format!("node {node}"),
            Identity::Client(client) => format!("the client {}", client.replace('"', "")),
        };
        params.distinguished_name = common_name(&subject);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        validity.apply(&mut params);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let issuer = Issuer::new(params_of_authority(&self.domain, &self.key)?, &self.key);
        let certificate = params.signed_by(&key, &issuer)?.pem().into_bytes();
        let own = OwnFiles { certificate, key: key.serialize_pem().into_bytes() };
        Ok(Files { authority: self.certificates.clone(), own: Some(own) })
    }
}

/// Stores the files of a node or a client in a directory, which is created if necessary.
///
/// # Errors
///
/// [`CertificatesError::Exists`], [`CertificatesError::Io`].
pub fn save(files: &Files, directory: &Path) -> Result<(), CertificatesError> {
    write_new(directory, &named_files(&files.authority, files.own.as_ref()))
}

/// The name, contents and permissions of each file that `--tls` reads.
fn named_files<'a>(authority: &'a [u8], own: Option<&'a OwnFiles>) -> Vec<(&'static str, &'a [u8], u32)> {
    let own = own.into_iter();
    let own = own.flat_map(|own| [(KEY, &*own.key, SECRET), (CERTIFICATE, &*own.certificate, PUBLIC)]);
    own.chain([(AUTHORITY, authority, PUBLIC)]).collect()
}

/// The fields of an authority's certificate, except its validity. They depend only on the cluster's name and
/// the key, so the program can sign certificates without parsing the authority's certificate. The authority's
/// name contains a part of the key's hash, so that errors can tell two authorities apart. Errors advise
/// `certificates issue` only for an authority whose name begins like this.
fn params_of_authority(domain: &str, key: &KeyPair) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(vec![domain.to_owned()])?;
    let number = hex(&params.key_identifier(key)[..8]);
    params.distinguished_name = common_name(&format!("Quorate authority {number}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> CertificatesError + use<> {
    let path = path.to_owned();
    move |source| CertificatesError::Io { path, source }
}

/// Writes several files, each with its name, contents and permissions. Writes none if one of them exists.
fn write_new(directory: &Path, files: &[(&str, &[u8], u32)]) -> Result<(), CertificatesError> {
    let created = fs::create_dir_all(directory);
    created.map_err(|error| naming_the_file(&RealDisk, directory, error)).map_err(failed(directory))?;
    let mut paths = files.iter().map(|(name, ..)| directory.join(name));
    if let Some(path) = paths.find(|path| path.symlink_metadata().is_ok()) {
        return Err(CertificatesError::Exists(path));
    }
    for (name, bytes, mode) in files {
        let (path, temporary) = (directory.join(name), directory.join(format!("{name}.tmp")));
        let written = write_to(&temporary, &path, bytes, *mode);
        // An error is ignored, because a temporary file that remains does no harm.
        let _ = fs::remove_file(&temporary);
        written.map_err(failed(&path))?;
    }
    File::open(directory).and_then(|directory| directory.sync_all()).map_err(failed(directory))
}

/// Writes a file under a temporary name, and then gives it its final name with a hard link. Unlike a rename,
/// a link never replaces an existing file.
fn write_to(temporary: &Path, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::hard_link(temporary, path)
}
