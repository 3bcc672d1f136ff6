//! Tests of a server that cannot write its log, because the log's reader has gone or hangs, or the disk is
//! full. Only the log is lost.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::faulty_disk::{Fault, serve_if_told, server_with_fault};
use crate::support::{Addresses, Cluster, PROGRAM, Server, assert_serves, client, command, wait_for};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process_group};

/// A file to use as the log where nothing can be read.
const NOTHING: &str = "/dev/null";

fn full_device() -> File {
    OpenOptions::new().write(true).open("/dev/full").unwrap()
}

/// A pipe whose reader has gone.
fn broken_pipe() -> PipeWriter {
    io::pipe().unwrap().1
}

/// A full pipe whose reader does not read.
fn stuck_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    let flags = fcntl_getfl(&writer).unwrap();
    fcntl_setfl(&writer, flags | OFlags::NONBLOCK).unwrap();
    for size in [4096, 1] {
        while writer.write(&vec![b'x'; size]).is_ok() {}
    }
    fcntl_setfl(&writer, flags).unwrap();
    (reader, writer)
}

/// The command for a cluster of one at the address of node 1.
fn alone(addresses: &Addresses, directory: &Path) -> Command {
    let mut command = command(PROGRAM);
    command.args(["--listen", &addresses.client(1).to_string()]).current_dir(directory);
    command
}

/// Waits until the server accepts a write.
fn wait_served(addresses: &Addresses, server: &mut Server) {
    let client = client(addresses.client(1));
    wait_for("a write", || {
        server.assert_running();
        smol::block_on(client.set("key", "value")).ok()
    });
}

#[test]
fn a_server_whose_log_cannot_be_written_serves_and_ends_with_code_0() {
    let directory = tempfile::tempdir().unwrap();
    let (_reader, stuck) = stuck_pipe();
    let places: [(&str, Stdio); 3] =
        [("full", full_device().into()), ("broken", broken_pipe().into()), ("stuck", stuck.into())];
    for (place, errors) in places {
        let addresses = Addresses::take();
        let mut server = Server::start_with(alone(&addresses, directory.path()), errors, Path::new(NOTHING));
        wait_served(&addresses, &mut server);
        server.signal(Signal::TERM);
        assert_eq!(server.wait_end().code(), Some(0), "{place}");
    }
}

#[test]
fn a_server_without_standard_error_serves_and_ends_with_code_0() {
    let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
    let mut command = command("sh");
    command.args(["-c", "exec \"$0\" \"$@\" 2>&-", PROGRAM, "--listen", &addresses.client(1).to_string()]);
    command.current_dir(directory.path());
    let mut server = Server::start_with(command, Stdio::null(), Path::new(NOTHING));
    wait_served(&addresses, &mut server);
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0));
}

#[test]
fn an_exit_code_does_not_depend_on_who_reads_the_message() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("cat.jpg"), "a cat").unwrap();
    for (arguments, code) in [
        ("--quroum 2", 2),
        ("--segment-mib 0", 2),
        ("--config missing.toml", 2),
        ("--listen 127.0.0.1:0 --data .", 3),
        ("check missing", 2),
        ("man nothing", 2),
    ] {
        let errors: [Stdio; 2] = [full_device().into(), broken_pipe().into()];
        for errors in errors {
            let mut command = command("timeout");
            command.args(["30", PROGRAM]).args(arguments.split(' ')).current_dir(directory.path());
            // If the server starts by mistake, it must not use the default port.
            command.env("QUORATE_LISTEN", "127.0.0.1:0");
            let status = command.stdout(Stdio::null()).stderr(errors).status().unwrap();
            assert_eq!(status.code(), Some(code), "{arguments}");
        }
    }
}

/// Simulates Ctrl-C in `quorate-server 2>&1 | tee log`, which reaches both programs.
#[test]
fn control_c_ends_a_server_cleanly_although_it_ends_the_reader_of_its_log_too() {
    for _ in 0..5 {
        let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
        let log = directory.path().join("log");
        let (reader, writer) = io::pipe().unwrap();
        let mut server = alone(&addresses, directory.path());
        server.process_group(0);
        let mut server = Server::start_with(server, writer, &log);
        let group = Pid::from_raw(server.id() as i32).unwrap();
        let mut tee = Command::new("tee");
        tee.arg(&log).stdin(reader).stdout(Stdio::null()).process_group(group.as_raw_pid());
        let mut tee = tee.spawn().unwrap();
        wait_served(&addresses, &mut server);
        kill_process_group(group, Signal::INT).unwrap();
        tee.wait().unwrap();
        assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
    }
}

/// Simulates `quorate-server 2> >(head -n 1)`. The programs that read the logs end while the nodes still wait
/// for the last node.
#[test]
fn a_cluster_forms_although_the_readers_of_its_logs_have_gone() {
    let mut cluster = Cluster::start(0);
    for node in 1..=3 {
        let mut command = command(PROGRAM);
        command.args(cluster.arguments(node));
        let (reader, writer) = io::pipe().unwrap();
        cluster.servers.push(Server::start_with(command, writer, Path::new(NOTHING)));
        let mut line = String::new();
        BufReader::new(reader).read_line(&mut line).unwrap();
        assert!(line.ends_with('\n'), "node {node} has logged nothing");
    }
    cluster.wait_ready();
    cluster.assert_serves();
}

#[test]
fn a_follower_restarts_among_nodes_whose_log_readers_have_gone_and_writes_go_on() {
    let mut cluster = Cluster::start(0);
    let mut readers = Vec::new();
    for node in 1..=3 {
        let mut command = command(PROGRAM);
        command.args(cluster.arguments(node));
        let (reader, writer) = io::pipe().unwrap();
        readers.push(reader);
        cluster.servers.push(Server::start_with(command, writer, Path::new(NOTHING)));
    }
    cluster.wait_ready();
    drop(readers);

    let mut restart = command(PROGRAM);
    restart.args(cluster.arguments(3));
    let third = cluster.server(3);
    third.signal(Signal::TERM);
    assert_eq!(third.wait_end().code(), Some(0));
    *third = Server::start_with(restart, broken_pipe(), Path::new(NOTHING));
    cluster.wait_ready();
    // From now on, every write needs the restarted node.
    let second = cluster.server(2);
    second.signal(Signal::TERM);
    assert_eq!(second.wait_end().code(), Some(0));
    let client = cluster.client();
    wait_for("a write on the restarted node", || {
        cluster.server(1).assert_running();
        cluster.server(3).assert_running();
        smol::block_on(client.set("key", "value")).ok()
    });
    assert_serves(&client);
}

#[test]
fn a_panic_in_any_thread_ends_the_process_whoever_reads_the_message() {
    serve_if_told(Fault::Panic);
    let (_reader, stuck) = stuck_pipe();
    let places: [(&str, Stdio); 3] =
        [("full", full_device().into()), ("broken", broken_pipe().into()), ("stuck", stuck.into())];
    for (place, errors) in places {
        let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
        let (mut server, fault) =
            server_with_fault(&addresses.client(1).to_string(), directory.path(), |command| {
                Server::start_with(command, errors, Path::new(NOTHING))
            });
        wait_served(&addresses, &mut server);
        drop(fault);
        // The next write makes the log thread sync. No answer will come, so the client does not wait long.
        let client = client(addresses.client(1)).with_deadline(Duration::from_millis(200));
        let status = wait_for("the end of the process", || {
            let _ = smol::block_on(client.set("key", "value"));
            server.try_wait()
        });
        assert_eq!(status.code(), Some(101), "{place}");
    }
}
