//! Tests of settings from the environment, as people, compose files and service managers set them.

use std::fs;
use std::path::Path;
use std::process::Output;

use crate::support::{PROGRAM, Server, assert_serves, client, command, wait_for};

/// Every variable that a program of a release reads.
const RELEASED: [&str; 35] = [
    "QUORATE_ADMIT_REPLACED",
    "QUORATE_ADVERTISE",
    "QUORATE_BUSY_POLL_US",
    "QUORATE_CHECKPOINT_MIB",
    "QUORATE_CHECKPOINT_MIB_PER_SECOND",
    "QUORATE_CLUSTER",
    "QUORATE_CONFIG",
    "QUORATE_CONNECTIONS",
    "QUORATE_DATA",
    "QUORATE_DISK_STALL_MS",
    "QUORATE_DISK_TIMEOUT_MS",
    "QUORATE_DURABILITY",
    "QUORATE_ELECTION_TIMEOUT_MS",
    "QUORATE_HEARTBEAT_MS",
    "QUORATE_HTTP",
    "QUORATE_ID",
    "QUORATE_ID_FROM_HOSTNAME",
    "QUORATE_JOIN",
    "QUORATE_LEADER",
    "QUORATE_LEASE_MS",
    "QUORATE_LISTEN",
    "QUORATE_LISTEN_PEERS",
    "QUORATE_LOG_RETENTION_MIB",
    "QUORATE_MEMORY_MIB",
    "QUORATE_QUORUM",
    "QUORATE_REPLICAS",
    "QUORATE_SEGMENT_MIB",
    "QUORATE_SERVERS",
    "QUORATE_SESSION_TIMEOUT_MS",
    "QUORATE_SLOW_MS",
    "QUORATE_TLS",
    "QUORATE_TLS_OPTIONAL",
    "QUORATE_TOKEN",
    "QUORATE_TRANSFER_MIB_PER_SECOND",
    "QUORATE_WATCH_HISTORY_MIB",
];

/// Starts a cluster of one with these variables.
fn start(variables: &[(&str, &str)], directory: &Path) -> Server {
    let mut command = command(PROGRAM);
    command.args(["--listen", "127.0.0.1:0"]).envs(variables.iter().copied()).current_dir(directory);
    let mut server = Server::start(command, &directory.join("log"));
    assert_serves(&client(server.announced_address()));
    server
}

/// The output of a server that ends by itself.
fn run(variables: &[(&str, &str)], directory: &Path) -> Output {
    let mut command = command("timeout");
    command.args(["30", PROGRAM, "--listen", "127.0.0.1:0"]).current_dir(directory);
    command.envs(variables.iter().copied()).output().unwrap()
}

#[test]
fn a_name_that_is_no_setting_is_told_whatever_is_logged() {
    let directory = tempfile::tempdir().unwrap();
    let variables =
        [("QUORATE_REPLICA", "1=127.0.0.1:1"), ("QUORATE_DATA_DIR", "elsewhere"), ("RUST_LOG", "info")];
    let server = start(&variables, directory.path());
    for (wrong, right) in [("QUORATE_REPLICA", "QUORATE_REPLICAS"), ("QUORATE_DATA_DIR", "QUORATE_DATA")] {
        let line = format!(
            "quorate-server: the variable {wrong} is not a setting, and has no effect: \
             did you mean {right}?\n"
        );
        wait_for("the remark", || server.log().contains(&line).then_some(()));
    }
    // The warning about the variable appears before the error, because the misspelt variable may be the cause
    // of the error.
    let output =
        run(&[("QUORATE_REPLICA", "x"), ("QUORATE_QUORUM", "2"), ("RUST_LOG", "off")], directory.path());
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), errors.lines().count()), (Some(2), 2), "{errors}");
    assert!(errors.contains("QUORATE_REPLICAS?\nquorate-server: --quorum is 2"), "{errors}");
}

#[test]
fn an_empty_variable_is_not_given_and_every_released_name_is_known() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(&RELEASED.map(|name| (name, "")), directory.path());
    assert!(directory.path().join("quorate-data").is_dir());
    assert!(!server.log().contains("is not a setting"), "{}", server.log());
}

#[test]
fn a_wrong_value_is_refused_under_the_name_of_its_variable() {
    let directory = tempfile::tempdir().unwrap();
    let output = run(&[("QUORATE_ID", "first")], directory.path());
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{errors}");
    assert!(errors.contains("invalid value 'first' for 'QUORATE_ID'"), "{errors}");
}

#[test]
fn quotes_and_line_ends_in_a_value_are_shown_and_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (name, value, shown) in [
        ("QUORATE_DATA", "\"/srv/q\"", r#""\"/srv/q\"""#),
        ("QUORATE_DATA", "d\r", r#""d\r""#),
        ("QUORATE_CLUSTER", "'prod'", r#""'prod'""#),
        ("QUORATE_ADVERTISE", "127.0.0.1:7401\r", r#""127.0.0.1:7401\r""#),
    ] {
        let output = run(&[(name, value)], directory.path());
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{errors}");
        assert!(
            errors.contains(&format!("{name} has the value {shown}")) && !errors.contains('\r'),
            "{errors}"
        );
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn an_empty_or_wrong_filter_of_the_log_hides_nothing() {
    for (filter, remark) in
        [("", None), ("verbose", Some("RUST_LOG is \"verbose\"")), ("warning", Some("info"))]
    {
        let directory = tempfile::tempdir().unwrap();
        // `start` reads the server's address from a log line of the level info, so it fails if the filter
        // hides this level.
        let server = start(&[("RUST_LOG", filter)], directory.path());
        remark.into_iter().for_each(|remark| server.wait_logged(remark));
    }
}
