//! The token with which the harness measures a running cluster that has users. It is no part of a plan, so
//! that no report can show it.

use std::path::Path;
use std::{env, fmt};

use quorate_command_line::text;
use quorate_protocol::user::name_in_token;

use crate::failure::Failure;
use crate::plan::{Plan, System};

/// The environment variable that holds the token itself.
const VARIABLE: &str = "QUORATE_TOKEN";

/// The largest size of the file with the token, in bytes. A token is far shorter.
const FILE_BYTES_MAX: u64 = 4 << 10;

/// The token of a user. Its `Debug` output does not show it.
#[derive(Clone)]
pub struct Token(pub(crate) String);

impl Token {
    /// The token in `file`, or else the one in the environment. None if there is neither, or if the plan
    /// measures no running cluster.
    pub fn find(file: Option<&Path>, plan: &Plan) -> Result<Option<Self>, Failure> {
        if !plan.cases.iter().any(|case| matches!(case.system, System::Connected(_))) {
            return Ok(None);
        }
        let source = file.map_or(VARIABLE.to_owned(), |file| format!("--token-file {}", file.display()));
        let text = match (file, env::var_os(VARIABLE)) {
            (Some(file), _) => text::read(file, FILE_BYTES_MAX)
                .map_err(|error| Failure::WrongUse(format!("{source} cannot be read: {error}")))?,
            (None, Some(text)) if !text.is_empty() => text.to_string_lossy().into_owned(),
            (None, _) => return Ok(None),
        };
        match name_in_token(text.trim()) {
            Some(_) => Ok(Some(Self(text))),
            None => Err(Failure::WrongUse(format!(
                "{source} is not a token: give only NAME.SECRET, as 'quorate users add' has printed it"
            ))),
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").finish_non_exhaustive()
    }
}
