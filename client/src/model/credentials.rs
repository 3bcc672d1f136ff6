//! How a client shows who it is: by a token, or by a certificate.

use std::fmt;
use std::path::PathBuf;
use std::sync::Mutex;

use quorate_protocol::reason::{self, Reason};
use quorate_protocol::user;
use quorate_tls::{Owner, Session, Tls, TlsError};

use crate::model::error::{Error, NOT_ENCRYPTED};
use crate::model::lock;

/// A token, which should have the form `NAME.SECRET`. Its `Debug` output has only the name.
#[derive(Clone)]
pub(crate) struct AccessToken(String);

impl AccessToken {
    /// Creates a token from a text that may have spaces, line ends and a byte-order mark around it, for
    /// example because it comes from a file.
    pub(crate) fn new(text: &str) -> Self {
        let surrounds = |letter: char| letter.is_whitespace() || letter == '\u{feff}';
        Self(text.trim_matches(surrounds).into())
    }

    /// Checks the form of the token. The error does not contain the token.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if user::name_in_token(&self.0).is_some() {
            return Ok(());
        }
        // Every node would answer this.
        Err(reason::malformed_token().into())
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.…", user::name_in_token(&self.0).unwrap_or_default())
    }
}

/// A client's certificates as bytes in PEM, for [`Builder::certificates`](crate::Builder::certificates). The `Debug`
/// output does not have them.
#[derive(Clone)]
pub struct Certificates {
    authority: Vec<u8>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Certificates {
    /// Trusts the servers of this certificate authority: the contents of `authority.pem`.
    pub fn from_pem(authority: impl Into<Vec<u8>>) -> Self {
        Self { authority: authority.into(), identity: None }
    }

    /// Also identifies the client, by the contents of `certificate.pem` and `key.pem`.
    #[must_use]
    pub fn with_identity(self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        Self { identity: Some((certificate.into(), key.into())), ..self }
    }

    fn load(&self) -> Result<Tls, TlsError> {
        Tls::from_pem(
            &self.authority,
            self.identity.as_ref().map(|(certificate, key)| (&certificate[..], &key[..])),
        )
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates").finish_non_exhaustive()
    }
}

/// Where a client's certificates come from.
#[derive(Debug)]
pub(crate) enum TlsSource {
    /// These files are read again for each connection, so a client needs no restart when they are replaced.
    Directory(PathBuf, Owner),
    Bytes(Certificates),
}

/// A client's certificates: their source, and those that were last loaded from it.
#[derive(Debug)]
pub(crate) struct TlsFiles {
    source: TlsSource,
    loaded: Mutex<Option<Tls>>,
}

impl TlsFiles {
    pub(crate) fn new(source: TlsSource) -> Self {
        Self { source, loaded: Mutex::default() }
    }

    /// Refuses a missing directory and wrong bytes. The files in a directory may still be added or corrected later.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if matches!(&self.source, TlsSource::Directory(directory, _) if directory.is_dir()) {
            return Ok(());
        }
        let refusal = |error| Error::refused(Reason::Tls, format_args!("{NOT_ENCRYPTED}{error}"));
        self.begin().map(drop).map_err(refusal)
    }

    /// Begins a TLS session with the certificates that are in the directory now. If they cannot be used, the
    /// session uses the certificates that were loaded before, and the error is returned beside the session.
    /// This function reads files, so it may block.
    pub(crate) fn begin(&self) -> Result<(Session, Option<TlsError>), TlsError> {
        let mut loaded = lock(&self.loaded);
        if let Some(tls) = &*loaded {
            let wrong = tls.reload().err();
            return Ok((tls.connect()?, wrong));
        }
        let tls = loaded.insert(match &self.source {
            TlsSource::Directory(directory, owner) => Tls::load(directory, *owner)?,
            TlsSource::Bytes(certificates) => certificates.load()?,
        });
        Ok((tls.connect()?, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_taken_from_a_file_and_its_secret_is_never_shown() {
        let secret = "Z".repeat(43);
        let token = AccessToken::new(&format!("\u{feff} app.{secret}\r\n"));
        assert_eq!(token.check(), Ok(()));
        assert_eq!(token.as_bytes(), format!("app.{secret}").as_bytes());
        assert_eq!(format!("{token:?}"), "app.…");
        for wrong in [String::new(), secret.clone(), format!("app.{secret}Z"), format!("app {secret}")] {
            let token = AccessToken::new(&wrong);
            let error = token.check().unwrap_err().to_string();
            assert!(error.contains("NAME.SECRET") && !error.contains("ZZZ"), "{error}");
            assert_eq!(format!("{token:?}"), ".…");
        }
    }
}
