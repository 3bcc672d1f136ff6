//! [`Access`]: the token and the certificates for each region, as users and authorities are local to a cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use quorate_client::{Builder, Client, Error, internal};
use quorate_protocol::ClusterId;
use quorate_protocol::region::Region;
use quorate_tls::AUTHORITY;

use super::super::arguments::Arguments;
use super::super::exit::{Exit, Failure};
use super::super::{check_tls, token};

/// The files in a region's directory, besides those of TLS.
const TOKEN: &str = "token";
pub(super) const SERVERS: &str = "servers";

#[derive(Clone)]
pub(super) struct Access {
    directory: Option<PathBuf>,
    /// `token` and `tls` are the credentials for `--servers`, and for each region that has none of its own.
    token: Option<String>,
    tls: Option<PathBuf>,
    timeout: Duration,
}

impl Access {
    /// Checks all files, so that a mistake in one does not look like a region that is away.
    pub(super) fn new(arguments: &Arguments, token: Option<&str>) -> Result<Self, Failure> {
        let (directory, tls) = (arguments.regions.credentials.clone(), arguments.tls.clone());
        let access = Self { directory, token: token.map(Into::into), tls, timeout: arguments.timeout };
        for directory in access.directories()? {
            let [token, authority, servers] = [TOKEN, AUTHORITY, SERVERS].map(|name| file(&directory, name));
            if (&token, &authority, &servers) == (&None, &None, &None) {
                let message =
                    format!("{} has no {TOKEN} or {AUTHORITY} that can be read", directory.display());
                return Err(Failure::new(Exit::WrongUse, message));
            }
            token.map(|file| token::find(Some(&file), token::VARIABLE)).transpose()?;
            authority.map(|_| check_tls(&directory)).transpose()?;
        }
        Ok(access)
    }

    /// The directories of the regions. Kubernetes has hidden ones among them.
    pub(super) fn directories(&self) -> Result<Vec<PathBuf>, Failure> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|error| {
            let message = format!("--credentials: cannot read {}: {error}", directory.display());
            token::hidden_if_token(directory, Failure::new(Exit::WrongUse, message))
        })?;
        let shown = entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
        Ok(shown.map(fs::DirEntry::path).filter(|path| path.is_dir()).collect())
    }

    /// Returns a client of a region. Its files are read now, so a replicator takes new ones when it tries again.
    pub(super) fn region(&self, name: &str, addresses: &[String]) -> Result<Client, Error> {
        self.client(self.directory_of(name)?.as_ref(), addresses)
    }

    /// Like [`region`](Self::region), for one of the roster. The client accepts only the listed cluster.
    pub(super) fn listed(&self, region: &Region) -> Result<Client, Error> {
        let builder = self.builder(self.directory_of(&region.name)?.as_ref(), &region.addresses)?;
        internal::of_cluster(builder, ClusterId(region.cluster)).connect()
    }

    fn directory_of(&self, name: &str) -> Result<Option<PathBuf>, Error> {
        let all = self.directories().map_err(|failure| internal::bad_request(&failure.message))?;
        Ok(all.into_iter().find(|directory| directory.file_name() == Some(name.as_ref())))
    }

    /// Returns a client that uses the token and certificates in a region's directory, if there are any.
    pub(super) fn client(&self, directory: Option<&PathBuf>, addresses: &[String]) -> Result<Client, Error> {
        self.builder(directory, addresses)?.connect()
    }

    fn builder(&self, directory: Option<&PathBuf>, addresses: &[String]) -> Result<Builder, Error> {
        let token =
            directory.and_then(|directory| file(directory, TOKEN)).map(|file| token::read(&file)).transpose();
        let token = token.map_err(|failure| internal::bad_request(&failure.message))?.or(self.token.clone());
        let tls = directory.filter(|directory| file(directory, AUTHORITY).is_some()).or(self.tls.as_ref());
        let builder = Client::builder().servers(addresses).deadline(self.timeout).exactly_once(false);
        let builder = tls.into_iter().fold(builder, |builder, directory| builder.tls(directory));
        Ok(token.into_iter().fold(builder, |builder, token| builder.token(token)))
    }
}

pub(super) fn file(directory: &Path, name: &str) -> Option<PathBuf> {
    Some(directory.join(name)).filter(|file| file.exists())
}
