//! Tests of `quorate lock` with a real cluster and real commands.
//!
//! All processes of a command inherit its standard output. So a test that reads it to its end has shown that
//! none of them is left. Those that must be ended would otherwise sleep for longer than any test may take.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;

use crate::commands::{WAIT_MAX, ended, start};
use crate::programs::{PATIENCE, Program, quorate, servers, wait_for};
use quorate_server::testing::TestCluster;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// Starts a process that has left its parent and its session, and ignores SIGTERM. It prints `ready`.
const DAEMON: &str = r#"(setsid sh -c 'trap "" TERM; echo ready; exec sleep 600' &)"#;

fn cluster() -> (TestCluster, String) {
    let cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    let servers = servers(&cluster);
    (cluster, servers)
}

/// Runs a line of the shell under the lock `l` in a new process group, and waits until it has printed `ready`.
fn hold(servers: &str, ttl: &str, line: &str) -> Child {
    hold_with(servers, &["--ttl", ttl], line)
}

fn hold_with(servers: &str, options: &[&str], line: &str) -> Child {
    let mut holder = quorate(servers, &[&["lock", "l"], options, &["--", "sh", "-c", line]].concat());
    holder.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut holder = holder.spawn().unwrap();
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
    receiver.recv_timeout(WAIT_MAX).expect("a process is left")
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
    crate::nohup::undo_for_children();
    let (_cluster, servers) = cluster();
    let signals = [Signal::INT, Signal::TERM, Signal::HUP];
    for signal in signals {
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
#[ignore = "slow: waits for real timeouts"]
fn a_lock_that_cannot_be_renewed_ends_the_command_and_all_its_descendants() {
    let (mut cluster, servers) = cluster();
    let holder = hold_with(
        &servers,
        &["--ttl", "4s", "--timeout", "2s"],
        &format!("trap 'echo asked; exit 0' TERM; {DAEMON}; sleep 600 & wait"),
    );
    cluster.kill_leader().unwrap();
    let (code, stdout, stderr) = ended(all_ended(holder));
    assert_eq!((code, stdout.as_str()), (Some(7), "asked\n"), "{stderr}");
    assert!(
        stderr.contains("may be lost, so the command was ended: no renewal succeeded in time: "),
        "{stderr}"
    );
}

#[test]
fn a_lock_that_is_taken_away_ends_the_command_and_stays_with_its_new_holder() {
    let (_cluster, servers) = cluster();
    for (change, why) in [(&["delete", "l"][..], "was deleted"), (&["set", "l", "another"], "has taken")] {
        let holder = hold(&servers, "1h", "echo ready; exec sleep 600");
        quorate(&servers, change).printed();
        let (code, _, stderr) = ended(all_ended(holder));
        assert!(code == Some(7) && stderr.contains(why), "{code:?}: {stderr}");
    }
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

#[test]
fn no_process_of_the_command_outlives_a_process_group_that_is_killed() {
    let (_cluster, servers) = cluster();
    let holder = hold(&servers, "1h", &format!("{DAEMON}; sleep 600"));
    kill_process_group(Pid::from_child(&holder), Signal::KILL).unwrap();
    assert_eq!(all_ended(holder).status.signal(), Some(Signal::KILL.as_raw()));
}

#[test]
fn a_keeper_that_is_stopped_still_ends_the_command() {
    let (_cluster, servers) = cluster();
    let holder = hold(&servers, "1h", "kill -STOP $PPID; echo ready; exec sleep 600");
    quorate(&servers, &["delete", "l"]).printed();
    assert_eq!(all_ended(holder).status.code(), Some(7));
}

/// Returns a line that prints `ready`, and the id of a process that has its own session and ignores SIGTERM.
fn stubborn(program: &str) -> String {
    format!(r#"setsid sh -c 'trap "" TERM; echo ready; echo $$; exec {program}' & wait"#)
}

fn runs(process: &str) -> bool {
    Path::new("/proc").join(process.trim()).exists()
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_command_ends_while_quorate_is_stopped() {
    let (_cluster, servers) = cluster();
    let mut holder = hold(&servers, "5s", &stubborn("sleep 600"));
    let job = next_line(holder.stdout.as_mut().unwrap());
    kill_process_group(Pid::from_child(&holder), Signal::STOP).unwrap();
    wait_for("the job ends", || (!runs(&job)).then_some(()));
    kill_process_group(Pid::from_child(&holder), Signal::CONT).unwrap();
    let (code, _, stderr) = ended(all_ended(holder));
    assert!(code == Some(7) && stderr.contains("quorate was stopped"), "{code:?}: {stderr}");
}

#[test]
fn the_command_ends_while_standard_error_is_blocked() {
    let (_cluster, servers) = cluster();
    let mut holder = hold(&servers, "8s", &stubborn("yes >&2"));
    let job = next_line(holder.stdout.as_mut().unwrap());
    quorate(&servers, &["delete", "l"]).printed();
    wait_for("the job ends", || (!runs(&job)).then_some(()));
    assert_eq!(all_ended(holder).status.code(), Some(7));
}

#[test]
fn a_signal_that_quorate_gets_after_the_command_has_died_of_it_cuts_no_cleanup_short() {
    let (_cluster, servers) = cluster();
    let child =
        r#"trap 'trap "" TERM; echo asked; read a <&3; echo $a; exit' TERM; sleep 600 & echo ready; wait"#;
    let mut holder = hold(&servers, "1h", &format!("exec 3<&0; ({child}) & read a; kill $$"));
    holder.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
    assert_eq!(next_line(holder.stdout.as_mut().unwrap()), "asked\n");
    kill_process_group(Pid::from_child(&holder), Signal::TERM).unwrap();
    assert!(!is_free(&servers));
    holder.stdin.as_mut().unwrap().write_all(b"clean\n").unwrap();
    let (code, stdout, _) = ended(all_ended(holder));
    assert_eq!((code, stdout.as_str()), (Some(143), "clean\n"));
}

/// An interactive shell with job control. `script` of util-linux provides its terminal.
struct Terminal {
    script: Child,
    lines: mpsc::Receiver<String>,
}

impl Terminal {
    /// Types a command under the lock, in which `sh -c "$JOB"` is a job. Also returns the process of that job.
    fn lock(servers: &str, ttl: &str, command: &str) -> (Self, String) {
        let mut script = Command::new("script");
        // Tests in the background of a shell would pass on signals as ignored.
        let shell = "exec env --default-signal bash --norc --noediting +o history -i";
        script.args(["--quiet", "--command", shell, "/dev/null"]).env("SHELL", "/bin/sh");
        script.env("PROGRAM", env!("CARGO_BIN_EXE_quorate")).env("QUORATE_SERVERS", servers);
        script.env("JOB", "echo job=$$; exec sleep 600").env("PROMPT_COMMAND", "echo code=$?");
        let mut script =
            script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("`script` is installed");
        let (output, (sender, lines)) = (BufReader::new(script.stdout.take().unwrap()), mpsc::channel());
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        let mut terminal = Self { script, lines };
        terminal.press("", "code=");
        let job =
            terminal.press(&format!("\"$PROGRAM\" --timeout 20s lock l --ttl {ttl} -- {command}\n"), "job=");
        (terminal, job)
    }

    /// Presses keys, waits for these words, and returns the rest of their line.
    fn press(&mut self, keys: &str, words: &str) -> String {
        self.script.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
        loop {
            if let Some((_, rest)) = self.lines.recv_timeout(WAIT_MAX).expect(words).split_once(words) {
                return rest.trim().into();
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        _ = self.script.kill();
        _ = self.script.wait();
    }
}

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";

#[test]
fn ctrl_c_or_a_failure_ends_the_whole_job_and_releases_the_lock() {
    let (_cluster, servers) = cluster();
    for (command, keys, code) in [
        (r#"sh -c "$JOB""#, CTRL_C, "130"),
        (r#"bash -c 'trap "exit 1" INT TERM; sh -c "$JOB" & wait'"#, CTRL_C, "1"),
        (r#"bash -c 'trap "exit 0" INT TERM; sh -c "$JOB" & wait'"#, CTRL_C, "0"),
        (r#"timeout 1h sh -c "$JOB""#, CTRL_C, "130"),
        (r#"setsid sh -c "$JOB""#, CTRL_C, "130"),
        (r#"sh -ec 'sh -c "$JOB" & read a; false; wait'"#, "\n", "1"),
    ] {
        let (mut terminal, job) = Terminal::lock(&servers, "1h", command);
        assert_eq!(terminal.press(keys, "code="), code, "{command}");
        assert!(!runs(&job) && is_free(&servers), "{command}");
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn after_ctrl_z_a_job_in_its_own_group_has_ended_before_the_next_holder_begins() {
    let (_cluster, servers) = cluster();
    let (mut terminal, job) = Terminal::lock(&servers, "8s", r#"timeout 1h sh -c "$JOB""#);
    terminal.press(CTRL_Z, "code=");
    quorate(&servers, &["lock", "l", "--", "test", "!", "-e", &format!("/proc/{job}")]).printed();
    terminal.press("fg\n", "quorate was stopped");
    assert_eq!(terminal.press("", "code="), "7");
}

#[test]
fn the_command_reads_from_the_terminal_also_after_a_short_ctrl_z() {
    let (_cluster, servers) = cluster();
    let command = r#"sh -c 'echo "job"=$$; read a </dev/tty; exit $a'"#;
    let (mut terminal, job) = Terminal::lock(&servers, "1h", command);
    terminal.press(CTRL_Z, "code=");
    // Until it has stopped, its read may take the keys that are meant for the shell.
    wait_for("it stops", || std::fs::read_to_string(format!("/proc/{job}/stat")).unwrap().find(") T "));
    terminal.press("fg\n", "lock l");
    assert_eq!(terminal.press("42\n", "code="), "42");
}

#[test]
fn a_hang_up_ends_the_whole_job_and_releases_the_lock() {
    let (_cluster, servers) = cluster();
    let (terminal, job) = Terminal::lock(&servers, "1h", r#"sh -c 'setsid sh -c "$JOB" & wait'"#);
    drop(terminal);
    wait_for("the release", || is_free(&servers).then_some(()));
    assert!(!runs(&job));
}
