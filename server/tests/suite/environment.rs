//! Tests of settings from the environment, as people, compose files and service managers set them.

use std::path::Path;

use crate::support::{PROGRAM, Server, assert_serves, client, command};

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

#[test]
fn a_name_that_is_no_setting_is_told() {
    let directory = tempfile::tempdir().unwrap();
    let variables =
        [("QUORATE_REPLICA", "1=127.0.0.1:1"), ("QUORATE_DATA_DIR", "elsewhere"), ("RUST_LOG", "info")];
    let server = start(&variables, directory.path());
    for (wrong, right) in [("QUORATE_REPLICA", "QUORATE_REPLICAS"), ("QUORATE_DATA_DIR", "QUORATE_DATA")] {
        let line = format!(
            "quorate-server: the variable {wrong} is not a setting, and has no effect: \
             did you mean {right}?\n"
        );
        server.wait_logged(&line);
    }
}

#[test]
fn an_empty_variable_is_not_given_and_every_released_name_is_known() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(&RELEASED.map(|name| (name, "")), directory.path());
    assert!(directory.path().join("quorate-data").is_dir());
    assert!(!server.log().contains("is not a setting"), "{}", server.log());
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
