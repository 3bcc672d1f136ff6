//! Tests of the signals that stop a server process, and of its exit codes.

use std::path::Path;
use std::thread;

use crate::support::faulty_disk::{Fault, serve_if_told, server_with_fault};
use crate::support::{PROGRAM, Server, assert_serves, client, command, wait_for};
use rustix::process::Signal;

fn start(program: &str, arguments: &[&str], directory: &Path) -> Server {
    let mut command = command(program);
    command.args(arguments).args(["--listen", "127.0.0.1:0"]).current_dir(directory);
    Server::start(command, &directory.join("log"))
}

#[test]
fn every_signal_to_stop_does_so_cleanly_and_what_was_acknowledged_is_there_afterwards() {
    crate::nohup::undo_for_children();
    let directory = tempfile::tempdir().unwrap();
    let signals =
        [("TERM", Signal::TERM), ("INT", Signal::INT), ("HUP", Signal::HUP), ("TERM", Signal::TERM)];
    let mut existing = None;
    for (name, signal) in signals {
        let mut server = start(PROGRAM, &[], directory.path());
        let client = client(server.announced_address());
        if let Some(name) = existing.replace(name) {
            let value = smol::block_on(client.get(name)).unwrap().value;
            assert_eq!(value.unwrap().value, b"x", "written before {name}");
        }
        smol::block_on(client.set(name, "x")).unwrap();
        server.signal(signal);
        assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
    }
}

#[test]
fn a_server_that_was_started_to_outlive_its_terminal_does() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start("nohup", &[PROGRAM], directory.path());
    let client = client(server.announced_address());
    server.signal(Signal::HUP);
    assert_serves(&client);
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
}

#[test]
fn a_server_whose_data_directory_is_deleted_ends_with_an_error() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start(PROGRAM, &["--data", "data"], directory.path());
    assert_serves(&client(server.announced_address()));
    // The server may be creating a file at this moment, so that the directory is not empty in the end.
    wait_for("the removal", || std::fs::remove_dir_all(directory.path().join("data")).ok());
    assert_eq!(server.wait_end().code(), Some(5), "{}", server.log());
}

#[test]
fn a_second_request_ends_a_server_that_waits_for_its_disk() {
    serve_if_told(Fault::Hung);
    let directory = tempfile::tempdir().unwrap();
    for (signal, code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let log = directory.path().join("log");
        let (mut server, fault) =
            server_with_fault("127.0.0.1:0", directory.path(), |command| Server::start(command, &log));
        let client = client(server.announced_address());
        assert_serves(&client);
        drop(fault);
        // The fault begins a moment later. The first write that meets it gets no answer.
        let writes = thread::spawn(move || while smol::block_on(client.set("key", "value")).is_ok() {});
        wait_for("a write that hangs", || server.log().contains("the disk has its fault").then_some(()));
        // Signals that follow each other quickly count as one request, so the test repeats the signal until
        // the process has ended.
        let status = wait_for("the end of the process", || {
            server.signal(signal);
            server.try_wait()
        });
        assert_eq!(status.code(), Some(code), "{}", server.log());
        writes.join().unwrap();
    }
}
