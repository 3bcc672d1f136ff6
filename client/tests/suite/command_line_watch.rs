//! Tests of `quorate watch`: committed changes, and where the next watch continues.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use crate::commands::{end, error, quorate, start};
use crate::fake::{Fake, Peer, always, nobody};
use assert_cmd::Command;
use quorate_protocol::request::{Operation, Token};
use quorate_protocol::response::{Change, NewValue, Outcome, Refusal};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{CWD, Mode, mkfifoat};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, kill_process};

fn token(index: u64) -> Token {
    Token { term: 3, index }
}

fn changed<'a>(index: u64, key: &'a [u8], value: Option<&'a [u8]>) -> Change<'a> {
    Change { index, key, value: value.map(NewValue) }
}

/// Takes a watch, and answers that it begins after log entry 10. Also
/// returns the log entry after which the client wanted the watch to begin.
fn take_watch(server: &Fake) -> (Peer, u64, Option<u64>) {
    let mut peer = server.peer();
    let (id, after) = peer.request(|operation| match operation {
        Operation::Watch { after, .. } => after.map(|after| after.index),
        other => panic!("{other:?} is no watch"),
    });
    peer.answer(id, Outcome::Changes { through: token(10), changes: Vec::new() });
    (peer, id, after)
}

#[test]
fn a_watch_prints_sets_and_deletions_and_ends_after_so_many() {
    let server = Fake::start();
    let watch = start(&server.address, &["watch", "a", "--count", "3"]);
    let (mut peer, id, after) = take_watch(&server);
    assert_eq!(after, None);
    let changes = vec![changed(11, b"a\t", Some(b"x\xff")), changed(12, b"ab", None)];
    peer.answer(id, Outcome::Changes { through: token(12), changes });
    let changes = vec![changed(15, b"a", Some(b"")), changed(16, b"a", Some(b"not printed"))];
    peer.answer(id, Outcome::Changes { through: token(16), changes });
    let (code, stdout, stderr) = end(watch);
    assert_eq!((code, stdout.as_str()), (Some(0), "set\t11\ta\\t\tx\\xff\ndelete\t12\tab\nset\t15\ta\t\n"));
    assert_eq!(stderr, "quorate: to continue from here, use --after q1-3-f\n");
}

#[test]
fn a_watch_in_json_says_with_every_change_from_where_to_go_on() {
    let server = Fake::start();
    let arguments = ["watch", "--key", "a", "--after", "q1-3-a", "--format", "json", "--count", "3"];
    let watch = start(&server.address, &arguments);
    let (mut peer, id, after) = take_watch(&server);
    assert_eq!(after, Some(10));
    let changes = vec![
        changed(11, b"a", Some(b"x\xff")),
        changed(12, b"a", Some(b"1")),
        changed(12, b"a", None),
        changed(13, b"a", None),
    ];
    peer.answer(id, Outcome::Changes { through: token(20), changes });
    let (code, stdout, stderr) = end(watch);
    let lines = [
        r#"{"change":"set","index":11,"key":"a","token":"q1-3-b","value":null,"value_hex":"78ff"}"#,
        r#"{"change":"set","index":12,"key":"a","token":"q1-3-b","value":"1"}"#,
        r#"{"change":"delete","index":12,"key":"a","token":"q1-3-c","value":null}"#,
    ];
    assert_eq!((code, stdout), (Some(0), lines.join("\n") + "\n"));
    assert!(stderr.contains("--after q1-3-c"), "{stderr}");
}

#[test]
fn a_watch_that_is_interrupted_ends_well_and_says_where_it_was() {
    crate::nohup::undo_for_children();
    let signals = [Signal::INT, Signal::TERM, Signal::HUP];
    for signal in signals {
        let server = Fake::start();
        let mut watch = start(&server.address, &["watch"]);
        let (mut peer, id, _) = take_watch(&server);
        let changes = vec![changed(11, b"a", Some(b"1"))];
        peer.answer(id, Outcome::Changes { through: token(14), changes });
        let mut line = String::new();
        BufReader::new(watch.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "set\t11\ta\t1\n", "it is printed at once");
        kill_process(Pid::from_child(&watch), signal).unwrap();
        let (code, _, stderr) = end(watch);
        assert_eq!(
            (code, stderr.as_str()),
            (Some(0), "quorate: to continue from here, use --after q1-3-e\n")
        );
    }
}

#[test]
fn a_signal_ends_a_watch_whose_reader_does_not_read() {
    let server = Fake::start();
    let mut watch = start(&server.address, &["watch"]);
    let (mut peer, id, _) = take_watch(&server);
    // The escaped value fits into no pipe, so the watch waits in the middle of its line.
    let value = vec![0xFF; 500_000];
    peer.answer(id, Outcome::Changes { through: token(11), changes: vec![changed(11, b"a", Some(&value))] });
    watch.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    kill_process(Pid::from_child(&watch), Signal::TERM).unwrap();
    assert_eq!(watch.wait().unwrap().signal(), Some(Signal::TERM.as_raw()));
}

#[test]
fn a_watch_whose_reader_is_gone_ends_although_nothing_changes() {
    let server = Fake::start();
    let mut watch = start(&server.address, &["watch"]);
    let _peer = take_watch(&server);
    drop(watch.stdout.take());
    let mut stderr = String::new();
    watch.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert_eq!(watch.wait().unwrap().code(), Some(0), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
}

#[test]
fn a_watch_that_cannot_go_on_says_what_to_do() {
    let (lost, _refused) = always(Refusal::HistoryLost { after: 3, oldest: 7 });
    let error_of_lost = error(&quorate(&lost, &["watch", "--after", "q1-1-3"]).code(1));
    assert!(error_of_lost.contains("after entry 7") && !error_of_lost.contains("--after"), "{error_of_lost}");
    let mut watch = Command::new(env!("CARGO_BIN_EXE_quorate"));
    watch.args(["--servers", &nobody(), "--timeout", "300ms", "watch", "--after", "q1-1-3"]);
    let unreachable = error(&watch.assert().code(4));
    assert!(unreachable.contains("continue with --after q1-1-3"), "{unreachable}");
    quorate(&lost, &["watch", "--after", "7"]).code(2);
    quorate(&lost, &["watch", "a", "--key", "b"]).code(2);
    quorate(&lost, &["watch", "--count", "0"]).code(2);
    quorate(&lost, &["watch", "--key", ""]).code(2);
}

/// A pipe that is open in both directions is always readable, which does not mean that its reader is gone.
#[test]
fn a_watch_into_a_fifo_that_is_open_both_ways_goes_on() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("fifo");
    mkfifoat(CWD, &path, Mode::RUSR | Mode::WUSR).unwrap();
    let mut fifo = File::options().read(true).write(true).open(&path).unwrap();
    let server = Fake::start();
    let mut watch = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    watch.args(["--servers", &server.address, "--timeout", "10s", "watch", "--count", "2"]);
    let mut watch = watch.stdin(Stdio::null()).stdout(fifo.try_clone().unwrap()).spawn().unwrap();
    let (mut peer, id, _) = take_watch(&server);
    for index in [11, 12] {
        let changes = vec![changed(index, b"a", Some(b"1"))];
        peer.answer(id, Outcome::Changes { through: token(index), changes });
        // The first line stays in the pipe, so that the pipe is readable while the watch waits for the second.
        retry_on_intr(|| poll(&mut [PollFd::new(&fifo, PollFlags::IN)], None)).unwrap();
    }
    assert!(watch.wait().unwrap().success());
    let mut lines = [0; 100];
    let bytes = fifo.read(&mut lines).unwrap();
    assert_eq!(String::from_utf8_lossy(&lines[..bytes]), "set\t11\ta\t1\nset\t12\ta\t1\n");
}
