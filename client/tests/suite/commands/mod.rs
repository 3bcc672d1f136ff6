//! Runs the program `quorate` as users do.

use std::io::Read;
use std::process::{Child, Output, Stdio};
use std::time::Duration;

use assert_cmd::Command;
use assert_cmd::assert::Assert;

/// The longest time that a command may take in these tests, whatever its own timeout is.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

pub(crate) fn quorate(server: &str, arguments: &[&str]) -> Assert {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env("QUORATE_SERVERS", server).args(["--timeout", "10s"]).args(arguments).assert()
}

pub(crate) fn stdout(assert: Assert) -> String {
    String::from_utf8(assert.get_output().stdout.clone()).unwrap()
}

/// Returns the only line on standard error.
pub(crate) fn error(assert: &Assert) -> String {
    let text = String::from_utf8(assert.get_output().stderr.clone()).unwrap();
    assert_eq!(text.lines().count(), 1, "{text}");
    text
}

/// Runs a command that may wait for its timeout, and must end with this code.
pub(crate) fn ends_with(code: i32, server: &str, arguments: &[&str]) -> Assert {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", server, "--timeout", "2s"]).args(arguments).assert().code(code)
}

/// Runs a command with input.
pub(crate) fn quorate_fed(server: &str, arguments: &[&str], input: impl Into<Vec<u8>>) -> Assert {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env("QUORATE_SERVERS", server).args(["--timeout", "10s"]).args(arguments);
    command.write_stdin(input).assert()
}

/// Starts a command whose input and output the test controls.
pub(crate) fn start(server: &str, arguments: &[&str]) -> Child {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.env("QUORATE_SERVERS", server).args(["--timeout", "10s"]).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Closes the input and waits for the end. Returns the exit code, standard output and standard error.
pub(crate) fn end(mut child: Child) -> (Option<i32>, String, String) {
    drop(child.stdin.take());
    ended(child.wait_with_output().unwrap())
}

pub(crate) fn ended(output: Output) -> (Option<i32>, String, String) {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Waits until the command ends although its input is still open. Returns the same as [`end`].
pub(crate) fn end_by_itself(import: &mut Child) -> (Option<i32>, String, String) {
    let (mut stdout, mut stderr) = (String::new(), String::new());
    import.stdout.take().unwrap().read_to_string(&mut stdout).unwrap();
    import.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    (import.wait().unwrap().code(), stdout, stderr)
}
