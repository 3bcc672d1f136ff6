//! Finds the access token of the user, in a file or in the environment.

use std::env;
use std::fmt::Display;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::{Error, Reason, internal};
use quorate_command_line::text;
use quorate_protocol::user::has_token;
use quorate_tls::exposed_secret;

use super::exit::{Exit, Failure, say};

/// The environment variable that holds the token itself, not the name of a file.
pub(super) const VARIABLE: &str = "QUORATE_TOKEN";

/// The same for the Redis proxy. It lends its token to its clients, so it never takes that of the shell.
pub(super) const PROXY_VARIABLE: &str = "QUORATE_REDIS_TOKEN";

/// The largest size of the file with the token, in bytes. A token is far shorter.
const FILE_BYTES_MAX: u64 = 4 << 10;

/// What the user is told instead of an error that would show a token.
pub(super) const MISPLACED: &str = "an argument has the access token of a user, and others may see it there: put it into \
                                    a file, and add --token-file FILE; a user's name is only the part before \
                                    the last dot";

/// Whether this command runs without a token. Errors become messages in many places that do not know the arguments.
static IS_MISSING: AtomicBool = AtomicBool::new(false);

pub(super) fn note_missing() {
    IS_MISSING.store(true, Ordering::Relaxed);
}

/// What to append to the message of an error that a token could have prevented.
pub(super) fn advice(error: &Error) -> &'static str {
    match error.reason() {
        _ if error.is_stranger() => "",
        Reason::Unauthenticated | Reason::NotAllowed if IS_MISSING.load(Ordering::Relaxed) => {
            "; if you have a token, set QUORATE_TOKEN or add --token-file FILE"
        }
        _ => "",
    }
}

/// Returns the token in a file, or else the one in a variable; none if neither is given. Errors never
/// contain the token.
pub(super) fn find(file: Option<&Path>, variable: &str) -> Result<Option<String>, Failure> {
    let Some(path) = file else {
        return match env::var(variable) {
            Ok(token) if token.is_empty() => Ok(None),
            Ok(token) => checked(token, variable).map(Some),
            Err(env::VarError::NotPresent) => Ok(None),
            Err(env::VarError::NotUnicode(_)) => Err(usage_error(format!(
                "{variable} is not an access token: set it to the one that 'quorate users add' or 'new-token' has printed"
            ))),
        };
    };
    match read(path) {
        Err(failure) => Err(hidden_if_token(path, failure)),
        Ok(token) => {
            exposed_secret(path).iter().for_each(say);
            Ok(Some(token))
        }
    }
}

/// Replaces a failure that names this path if the user has given a token instead of a path.
pub(super) fn hidden_if_token(path: &Path, failure: Failure) -> Failure {
    if has_token(&path.to_string_lossy()) { usage_error(MISPLACED.into()) } else { failure }
}

pub(super) fn read(path: &Path) -> Result<String, Failure> {
    match text::read(path, FILE_BYTES_MAX) {
        // The file may be empty because of `quorate --token-file FILE users new-token NAME > FILE`: the shell
        // empties FILE before the command reads it.
        Ok(token) if token.trim().is_empty() => Err(usage_error(format!(
            "{} is empty: write your user's token into it. 'quorate users add' and 'new-token' print a token",
            path.display()
        ))),
        Ok(token) => checked(token, path.display()),
        Err(error) => Err(usage_error(format!("the token in {} cannot be read: {error}", path.display()))),
    }
}

/// Refuses a text that is no token. `source` is the file or variable that has the text.
fn checked(text: String, source: impl Display) -> Result<String, Failure> {
    let what = match internal::check_token(&text) {
        Ok(()) => return Ok(text),
        Err(_) if has_token(&text) => {
            "has more than a token, such as quotes or a comment: leave only NAME.SECRET"
        }
        Err(_) => {
            "has no complete token: give NAME.SECRET as 'quorate users add' or 'new-token' has printed it"
        }
    };
    Err(usage_error(format!("{source} {what}")))
}

fn usage_error(message: String) -> Failure {
    Failure::new(Exit::WrongUse, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_instead_of_the_name_of_its_file_is_not_shown() {
        let secret = "Z".repeat(42) + "z";
        for file in [format!("app.{secret}"), format!("./app.{secret}")] {
            let message = find(Some(Path::new(&file)), VARIABLE).unwrap_err().message;
            assert!(message.contains("--token-file FILE") && !message.contains(&secret), "{message}");
        }
        let message = find(Some(Path::new("/nowhere/app.token")), VARIABLE).unwrap_err().message;
        assert!(message.contains("/nowhere/app.token"), "{message}");
    }

    #[test]
    fn a_token_is_the_same_however_its_file_was_saved() {
        let token = format!("app.{}", "Z".repeat(43));
        let marked = format!("\u{feff}{token}\r\n");
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        for saved in [token.clone().into_bytes(), marked.into_bytes(), utf16] {
            std::fs::write(file.path(), saved).unwrap();
            let found = find(Some(file.path()), VARIABLE).unwrap().unwrap();
            assert_eq!(found.trim_end(), token);
        }
    }
}
