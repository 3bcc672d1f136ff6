//! Reads the certificates and the key in a directory, and says what is wrong with a file.

use std::fmt::Display;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::{AUTHORITY, CERTIFICATE, KEY, Owner, TlsError};

/// The largest file in bytes. Ten certificates of the longest usual kind are far smaller.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// What is said about a file that cannot be parsed.
pub(crate) const DAMAGED: &str = "is damaged or incomplete: copy it again";

/// The contents of the files of a node or a client.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    /// The file [`AUTHORITY`].
    pub authority: Vec<u8>,
    /// The certificate and its key. A client may have none.
    pub own: Option<OwnFiles>,
}

/// The contents of the files that identify a node or a client.
#[derive(Clone, PartialEq, Eq)]
pub struct OwnFiles {
    /// The file [`CERTIFICATE`].
    pub certificate: Vec<u8>,
    /// The file [`KEY`].
    pub key: Vec<u8>,
}

impl Files {
    pub(crate) fn read(directory: &Path, owner: Owner) -> Result<Self, TlsError> {
        let missing = |name: &str| {
            let what = "is missing: 'quorate-server certificates issue' makes all files of a node or a client; \
                 those of another CA must have the same names";
            wrong(&directory.join(name), what)
        };
        let Some(authority) = read(&directory.join(AUTHORITY))? else { return missing(AUTHORITY) };
        let own = match (read(&directory.join(CERTIFICATE))?, read(&directory.join(KEY))?) {
            (Some(certificate), Some(key)) => Some(OwnFiles { certificate, key }),
            (None, None) if !matches!(owner, Owner::Node(_)) => None,
            (None, _) => return missing(CERTIFICATE),
            (_, None) => return missing(KEY),
        };
        Ok(Self { authority, own })
    }
}

pub(crate) fn wrong<T>(path: &Path, what: impl Display) -> Result<T, TlsError> {
    Err(TlsError::Wrong(format!("{} {what}", path.display())))
}

/// Returns a warning if every user of the machine may read this file, which has a private key or another
/// secret.
pub fn exposed_secret(path: &Path) -> Option<String> {
    may_all_read(path).then(|| {
        format!(
            "every user of this machine may read {}: allow only the user that runs this program to read it, with \
             'chown' and 'chmod 600'",
            path.display()
        )
    })
}

#[cfg(unix)]
fn may_all_read(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o004 != 0)
}

/// Always false: file permissions are checked only on Unix.
#[cfg(not(unix))]
fn may_all_read(_: &Path) -> bool {
    false
}

/// The contents of a file; none if there is no such file.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>, TlsError> {
    let mut bytes = Vec::new();
    match File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => {
            let advice = match error.kind() {
                ErrorKind::PermissionDenied => "; the user of this program needs permission to read it",
                ErrorKind::NotADirectory => "; give the directory that has the files, and not one of them",
                _ => "",
            };
            wrong(path, format!("cannot be read: {error}{advice}"))
        }
        Ok(_) if bytes.len() as u64 > FILE_BYTES_MAX => wrong(
            path,
            format!("has more than {} KiB: it cannot be a certificate or a key", FILE_BYTES_MAX >> 10),
        ),
        Ok(_) if bytes.trim_ascii().is_empty() => wrong(path, "is empty: copy it again"),
        Ok(_) => Ok(Some(bytes)),
    }
}

/// The certificates in a file; at least one.
pub(crate) fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let text = tidied(bytes);
    let begun = text.lines().filter(|line| announces_certificate(line)).count();
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match certificates {
        // The parser skips what it does not know, so an authority would be missing without any error.
        Ok(certificates) if certificates.len() < begun => wrong(
            path,
            "has a certificate that cannot be read: copy it again, from the line -----BEGIN CERTIFICATE----- to \
             the line -----END CERTIFICATE-----, or convert it with 'openssl x509 -in OLD -out NEW'",
        ),
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) if is_der(bytes) => {
            wrong(path, "is in DER, not in PEM: convert it with 'openssl x509 -inform der -in OLD -out NEW'")
        }
        Ok(_) => wrong(path, "has no certificate: it needs a line that begins with -----BEGIN CERTIFICATE"),
        Err(_) => wrong(path, DAMAGED),
    }
}

/// Whether a line was meant to begin a certificate, whatever else stands in it. A comment was not.
fn announces_certificate(line: &str) -> bool {
    let label = line.split_once("BEGIN ").map_or("", |(_, label)| label);
    !line.starts_with('#') && label.contains("CERTIFICATE-")
}

pub(crate) fn key(path: &Path, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let text = tidied(bytes);
    if text.contains("ENCRYPTED") {
        return wrong(path, "has a passphrase: remove it with 'openssl pkey -in OLD -out NEW'");
    }
    match PrivateKeyDer::pem_slice_iter(text.as_bytes()).next() {
        // The content tells the format, whatever the label says.
        Some(Ok(key)) => Ok(PrivateKeyDer::try_from(key.secret_der().to_vec()).unwrap_or(key)),
        None if is_der(bytes) => {
            wrong(path, "is in DER, not in PEM: convert it with 'openssl pkey -inform der -in OLD -out NEW'")
        }
        None => wrong(path, "has no private key: it needs a line that begins with -----BEGIN PRIVATE KEY"),
        Some(Err(_)) => wrong(path, DAMAGED),
    }
}

/// Undoes what saving and copying do to PEM. The parser would overlook a certificate or key whose first line
/// does not begin with its hyphens, and report no error.
///
/// - Some editors put a byte-order mark before the text, or save it as UTF-16, where each character has a zero
///   byte beside it. PEM needs neither zero nor non-ASCII bytes.
/// - Text that was copied from a configuration may be indented, or stand in quotes.
/// - `cat` joins two files in one line if the first has no line end.
fn tidied(bytes: &[u8]) -> String {
    let letters = bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0);
    let text: String = letters.map(|byte| char::from(*byte)).collect();
    let lines = text.split(['\r', '\n']).map(|line| line.trim().trim_matches(['"', '\'']));
    let parted = lines.map(|line| match line.split_once("-----BEGIN ") {
        Some((end, label)) if end.starts_with("-----END ") && end.trim_end().ends_with("-----") => {
            format!("{end}\n-----BEGIN {label}\n")
        }
        _ => format!("{line}\n"),
    });
    parted.collect()
}

/// Whether a file looks like a certificate or a key in the binary format DER. Such a file begins with an
/// ASN.1 sequence (0x30). Either the sequence is longer than 127 bytes, or it is a short key, whose first
/// item is a one-byte version number.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x81 | 0x82, ..] | [0x30, _, 2, 1, ..])
}
