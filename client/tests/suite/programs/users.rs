//! Runs `quorate` as one of the users of a cluster.

use std::process::{Command, Stdio};

use super::quorate;

/// Returns the command for `quorate` with a token.
pub(crate) fn quorate_as(token: &str, servers: &str, arguments: &[&str]) -> Command {
    let mut command = quorate(servers, arguments);
    command.env("QUORATE_TOKEN", token);
    command
}

/// Runs a command. Returns its exit code, standard output and standard error.
pub(crate) fn ended(command: Command) -> (Option<i32>, String, String) {
    fed(Stdio::null(), command)
}

/// Like [`ended`], for a command that reads an input.
pub(crate) fn fed(input: Stdio, mut command: Command) -> (Option<i32>, String, String) {
    let output = command.stdin(input).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Runs a command that must be refused, and returns the only line that it prints.
pub(crate) fn refused(token: &str, servers: &str, arguments: &[&str]) -> String {
    let (code, stdout, stderr) = ended(quorate_as(token, servers, arguments));
    assert_eq!((code, &*stdout, stderr.lines().count()), (Some(1), "", 1), "{arguments:?}: {stderr}");
    stderr
}

/// Adds a user, and returns its token.
pub(crate) fn add(token: &str, servers: &str, arguments: &[&str]) -> String {
    let (code, stdout, stderr) =
        ended(quorate_as(token, servers, &[&["users", "add"][..], arguments].concat()));
    assert_eq!(code, Some(0), "{stderr}");
    stdout.trim_end().to_owned()
}
