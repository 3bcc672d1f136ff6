//! What the harness needs and may do to reach a system. None of it is part of a plan, so that no report shows
//! a secret, and no file makes the harness run a program or change a cluster.

use std::path::{Path, PathBuf};
use std::{env, fmt};

use quorate_command_line::text;
use quorate_protocol::user::name_in_token;

use super::quorate::cluster::Program;
use crate::model::failure::Failure;

/// The credentials, permissions and programs with which the harness reaches a system.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The token for a running cluster that has users.
    pub token: Option<Token>,
    /// The directory with the certificates for a running cluster that uses TLS.
    pub certificates: Option<PathBuf>,
    /// Whether the quorum of a running cluster may be changed.
    pub may_change_quorum: bool,
    /// The other build, with which this one is compared.
    pub build: Option<Program>,
}

impl Access {
    /// Finds the certificates and the access token for a running cluster. Environment variables supply the defaults.
    pub fn find(certificates: Option<&Path>, token_file: Option<&Path>) -> Result<Self, Failure> {
        let variable = env::var_os(TLS_VARIABLE).filter(|value| !value.is_empty()).map(PathBuf::from);
        let certificates = certificates.map(Path::to_owned).or(variable);
        if certificates.is_some() && !cfg!(feature = "tls") {
            let advice = "this harness was built without TLS: build it with --features tls";
            return Err(Failure::WrongUse(format!(
                "--tls or {TLS_VARIABLE} names certificates, but {advice}"
            )));
        }
        Ok(Self { token: Token::find(token_file)?, certificates, ..Self::default() })
    }
}

/// The environment variable that names the directory with the certificates.
const TLS_VARIABLE: &str = "QUORATE_TLS";

/// The environment variable that holds the token itself.
const TOKEN_VARIABLE: &str = "QUORATE_TOKEN";

/// The largest size of the file with the token, in bytes. A token is far shorter.
const FILE_BYTES_MAX: u64 = 4 << 10;

/// The token of a user. Its `Debug` output does not show it.
#[derive(Clone)]
pub struct Token(pub(crate) String);

impl Token {
    /// The token in `file`, or else the one in the environment. None if there is neither.
    pub fn find(file: Option<&Path>) -> Result<Option<Self>, Failure> {
        let source =
            file.map_or(TOKEN_VARIABLE.to_owned(), |file| format!("--token-file {}", file.display()));
        let text = match (file, env::var_os(TOKEN_VARIABLE)) {
            (Some(file), _) => text::read(file, FILE_BYTES_MAX)
                .map_err(|error| Failure::WrongUse(format!("{source} cannot be read: {error}")))?,
            (None, Some(text)) if !text.is_empty() => text.to_string_lossy().into_owned(),
            (None, _) => return Ok(None),
        };
        match name_in_token(text.trim()) {
            Some(_) => Ok(Some(Self(text))),
            None => Err(Failure::WrongUse(format!(
                "{source} is not an access token: give only NAME.SECRET, as 'quorate users add' has printed it"
            ))),
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}
