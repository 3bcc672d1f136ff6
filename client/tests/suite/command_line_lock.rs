//! Tests of `quorate lock` with a real cluster and real commands.
//!
//! All processes of a command inherit its standard output. So a test that reads it to its end has shown that
//! none of them is left. Those that must be ended would otherwise sleep for longer than any test may take.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;

use crate::commands::{DEADLINE, ended, start};
use crate::programs::{PATIENCE, Program, quorate, servers};
use quorate_command_line::hangup;
use quorate_server::testing::TestCluster;
use rustix::process::{Pid, Signal, kill_process};

/// Starts a process that has left its parent and its session, and ignores SIGTERM. It prints `ready`.
const DAEMON: &str = r#"(setsid sh -c 'trap "" TERM; echo ready; exec sleep 600' &)"#;

fn cluster() -> (TestCluster, String) {
    let cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    let servers = servers(&cluster);
    (cluster, servers)
}

/// Runs a line of the shell under the lock `l`, and waits until it has printed `ready`.
fn hold(servers: &str, ttl: &str, line: &str) -> Child {
    let mut holder = start(servers, &["lock", "l", "--ttl", ttl, "--", "sh", "-c", line]);
    assert_eq!(next_line(holder.stdout.as_mut().unwrap()), "ready\n");
    holder
}

/// Reads no byte beyond the line.
fn next_line(output: impl Read) -> String {
    let mut line = String::new();
    BufReader::with_capacity(1, output).read_line(&mut line).unwrap();
    line
}

/// Waits until `quorate` and all processes of its command have ended, with their input still open.
fn all_ended(mut holder: Child) -> std::process::Output {
    let (_input, (sender, receiver)) = (holder.stdin.take(), mpsc::channel());
    thread::spawn(move || sender.send(holder.wait_with_output().unwrap()));
    receiver.recv_timeout(DEADLINE).expect("a process is left")
}

fn is_free(servers: &str) -> bool {
    quorate(servers, &["lock", "l", "--no-wait", "--", "true"]).ended().status.success()
}

#[test]
fn commands_under_one_lock_never_overlap_and_their_tokens_rise() {
    let (_cluster, servers) = cluster();
    let directory = tempfile::tempdir().unwrap();
    // The call to the cluster takes long enough for another command to come in between.
    let line = r#"mkdir inside && echo $QUORATE_FENCING_TOKEN >>tokens && "$0" get l && rmdir inside"#;
    let arguments = ["lock", "l", "--ttl", "1h", "--", "sh", "-c", line, env!("CARGO_BIN_EXE_quorate")];
    let holders = [(); 6].map(|()| {
        let mut holder = quorate(&servers, &arguments);
        holder.current_dir(&directory);
        holder.start()
    });
    for holder in holders {
        let (code, _, stderr) = ended(all_ended(holder));
        assert_eq!(code, Some(0), "{stderr}");
    }
    let tokens = std::fs::read_to_string(directory.path().join("tokens")).unwrap();
    let tokens: Vec<u64> = tokens.lines().map(|token| token.parse().unwrap()).collect();
    assert!(tokens.len() == 6 && tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn a_signal_reaches_the_command_and_ends_its_children_and_the_lock_is_released() {
    let (_cluster, servers) = cluster();
    let signals = [Signal::INT, Signal::TERM, Signal::HUP];
    for signal in signals.into_iter().filter(|signal| *signal != Signal::HUP || !hangup::is_ignored()) {
        let holder = hold(&servers, "1h", "sleep 600 & echo ready; exec sleep 600");
        kill_process(Pid::from_child(&holder), signal).unwrap();
        assert_eq!(all_ended(holder).status.code(), Some(128 + signal.as_raw()));
        assert!(is_free(&servers));
    }
}

#[test]
fn a_command_that_handles_a_signal_keeps_the_lock_until_it_ends() {
    let (_cluster, servers) = cluster();
    let line = "trap 'echo asked; read answer; exit $answer' TERM; sleep 600 & echo ready; wait";
    let mut holder = hold(&servers, "1h", line);
    kill_process(Pid::from_child(&holder), Signal::TERM).unwrap();
    assert_eq!(next_line(holder.stdout.as_mut().unwrap()), "asked\n");
    assert!(!is_free(&servers));
    holder.stdin.as_mut().unwrap().write_all(b"9\n").unwrap();
    assert_eq!(all_ended(holder).status.code(), Some(9));
    assert!(is_free(&servers));
}

#[test]
fn a_signal_ends_the_wait_for_a_lock_without_running_the_command() {
    let (_cluster, servers) = cluster();
    let mut holder = hold(&servers, "1h", "echo ready; read line");
    let mut waiter = start(&servers, &["lock", "l", "--", "echo", "ran"]);
    assert!(next_line(waiter.stderr.as_mut().unwrap()).contains("waiting"));
    kill_process(Pid::from_child(&waiter), Signal::INT).unwrap();
    let waiter = all_ended(waiter);
    assert_eq!((waiter.status.signal(), &waiter.stdout[..]), (Some(Signal::INT.as_raw()), &b""[..]));
    holder.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    assert!(all_ended(holder).status.success());
}

#[test]
fn a_lock_that_cannot_be_renewed_ends_the_command_and_all_its_descendants() {
    let (mut cluster, servers) = cluster();
    let holder = hold(&servers, "8s", &format!("trap 'echo asked; exit 0' TERM; {DAEMON}; sleep 600 & wait"));
    cluster.kill_leader().unwrap();
    let (code, stdout, stderr) = ended(all_ended(holder));
    assert_eq!((code, stdout.as_str()), (Some(7), "asked\n"), "{stderr}");
    assert!(stderr.contains("may be lost"), "{stderr}");
}

#[test]
fn a_lock_that_is_taken_away_ends_the_command_and_stays_with_its_new_holder() {
    let (_cluster, servers) = cluster();
    let holder = hold(&servers, "8s", "echo ready; sleep 600");
    quorate(&servers, &["set", "l", "another"]).printed();
    assert_eq!(all_ended(holder).status.code(), Some(7));
    assert_eq!(quorate(&servers, &["get", "l"]).printed(), "another\n");
}

#[test]
fn no_process_of_the_command_outlives_a_quorate_or_a_keeper_that_is_killed() {
    let (_cluster, servers) = cluster();
    let mut holder = hold(&servers, "1h", &format!("{DAEMON}; read line; kill -KILL $PPID; sleep 600"));
    holder.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    assert_eq!(all_ended(holder).status.code(), Some(137));

    let mut holder = hold(&servers, "1h", &format!("{DAEMON}; sleep 600"));
    holder.kill().unwrap();
    assert_eq!(all_ended(holder).status.signal(), Some(Signal::KILL.as_raw()));
}

/// `script` of util-linux provides the terminal.
#[test]
fn the_command_reads_from_the_terminal_and_ctrl_c_releases_the_lock() {
    let (_cluster, servers) = cluster();
    let line =
        r#"exec "$PROGRAM" --timeout 20s lock l --ttl 1h -- sh -c 'read a </dev/tty; echo "got $a"; read a'"#;
    let mut terminal = Command::new("script");
    terminal.args(["--quiet", "--return", "--command", line, "/dev/null"]).env("SHELL", "/bin/sh");
    terminal.env("PROGRAM", env!("CARGO_BIN_EXE_quorate")).env("QUORATE_SERVERS", &servers);
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    terminal.stdin.as_mut().unwrap().write_all(b"this\n").unwrap();
    let mut lines = BufReader::new(terminal.stdout.as_mut().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("got this")));
    terminal.stdin.as_mut().unwrap().write_all(b"\x03").unwrap();
    assert_eq!(all_ended(terminal).status.code(), Some(130));
    assert!(is_free(&servers));
}
