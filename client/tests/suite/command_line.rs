//! Tests of `quorate` that need more than a transcript: servers that refuse or hesitate, signals and pipes.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use crate::commands::{end, ends_with, error, quorate, start};
use crate::fake::{Fake, Peer, always, nobody, node, receipt, store, written};
use quorate_protocol::parse;
use quorate_protocol::request::{Acks, Operation, Request};
use quorate_protocol::response::{Obstacle, Outcome, Receipt, Refusal, SessionError, WriteResult};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn a_reader_that_has_seen_enough_is_no_error() {
    let server = store();
    quorate(&server, &["set", "a", "1"]).success();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut scan = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    let scan = scan.args(["--servers", &server, "scan"]).stdout(writer).stderr(Stdio::piped());
    let output = scan.spawn().unwrap().wait_with_output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]));
}

/// Opens the command's session, and returns the id of its write. Checks the number of copies that the write waits for,
/// and whether it asks for progress.
fn take_write(peer: &mut Peer, wanted: Acks, wants_progress: bool) -> u64 {
    loop {
        let body = peer.frame().expect("a request");
        let Request { id, operation, .. } = parse(&body).unwrap();
        match operation {
            Operation::OpenSession => peer.answer(id, written(5)),
            // Without this answer, the command waits for its session however busy the machine is.
            Operation::Status { .. } => {}
            Operation::Write { options, .. } => {
                assert_eq!((options.acks, options.progress), (wanted, wants_progress));
                assert!(options.session.is_some());
                return id;
            }
            other => panic!("{other:?} is no write"),
        }
    }
}

#[test]
fn a_write_at_fewer_copies_says_that_it_is_not_committed() {
    let server = Fake::start();
    let set = start(&server.address, &["set", "a", "1", "--acks", "1"]);
    let mut peer = server.peer();
    let id = take_write(&mut peer, Acks::Copies(1), false);
    peer.answer(id, Outcome::Stored { receipt: receipt_on(1) });
    let (code, stdout, _) = end(set);
    let said =
        "stored at index 7 on node 1 only (fsync), not committed yet: a change of leader may drop it\n";
    assert_eq!((code, stdout.as_str()), (Some(0), said));
}

/// Returns a receipt with this many copies, where two are a quorum.
fn receipt_on(copies: u8) -> Receipt {
    Receipt {
        holders: (1..=copies).map(node).collect(),
        survives_failover: copies > 1,
        survivable_losses: copies - 1,
        ..receipt(7)
    }
}

#[test]
fn a_write_on_fewer_copies_than_were_asked_for_has_an_exit_code_of_its_own() {
    for (arguments, acks) in [
        (["delete", "a", "--acks", "3"].as_slice(), Acks::Copies(3)),
        (&["set", "a", "1", "--acks", "all"], Acks::All),
        (&["cas", "a", "1", "--revision", "absent", "--acks", "all"], Acks::All),
    ] {
        for copies in [2, 3] {
            let server = Fake::start();
            let write = start(&server.address, arguments);
            let mut peer = server.peer();
            let id = take_write(&mut peer, acks, false);
            let result = WriteResult::Applied { existed: 0 };
            peer.answer(id, Outcome::Written { receipt: receipt_on(copies), result });
            if acks == Acks::All {
                let (id, is_status) = peer.request(|operation| matches!(operation, Operation::Status { .. }));
                assert!(is_status, "who does not know m asks");
                peer.answer(id, crate::fake::status());
            }
            let (code, stdout, stderr) = end(write);
            assert!(stdout.contains("committed at index 7"), "{stdout}");
            assert_eq!(code, Some(if copies == 2 { 6 } else { 0 }), "{stderr}");
            assert_eq!(stderr.contains("known on 2 of the 3 nodes"), copies == 2, "{stderr}");
        }
    }
    for acks in ["0", "16", "most"] {
        quorate(&nobody(), &["set", "a", "1", "--acks", acks]).code(2);
    }
}

#[test]
fn progress_prints_every_copy_as_it_is_known_and_then_the_result() {
    for format in ["text", "json"] {
        let server = Fake::start();
        let mut set = start(&server.address, &["set", "a", "1", "--progress", "--format", format]);
        let mut peer = server.peer();
        let id = take_write(&mut peer, Acks::Quorum, true);
        peer.answer(id, Outcome::Progress { receipt: receipt_on(1) });
        let mut out = BufReader::new(set.stdout.take().unwrap());
        let mut first = String::new();
        out.read_line(&mut first).unwrap();
        let words = ["1 copy after ", " ms: stored on node 1 only (fsync), not committed yet"];
        let fields = ["\"copies\":1", "\"elapsed_us\":"];
        let expected = if format == "text" { words } else { fields };
        assert!(expected.iter().all(|part| first.contains(part)), "{first}");
        let result = WriteResult::Applied { existed: 1 };
        peer.answer(id, Outcome::Written { receipt: receipt_on(3), result });
        let mut rest = String::new();
        out.read_to_string(&mut rest).unwrap();
        let expected = match format {
            "text" => ["3 copies after ", "committed at index 7 on nodes 1, 2 and 3"],
            _ => ["\"copies\":3", "\"applied\":true"],
        };
        assert!(expected.iter().all(|part| rest.contains(part)) && rest.lines().count() == 2, "{rest}");
        assert_eq!(end(set).0, Some(0));
    }
    quorate(&nobody(), &["set", "a", "1", "--progress", "--acks", "2"]).code(2);
}

#[test]
fn the_result_of_a_write_counts_although_nobody_reads_it() {
    let server = Fake::start();
    let mut set = start(&server.address, &["set", "a", "1", "--progress"]);
    drop(set.stdout.take());
    let mut peer = server.peer();
    let id = take_write(&mut peer, Acks::Quorum, true);
    peer.answer(id, Outcome::Progress { receipt: receipt_on(1) });
    peer.answer(id, Outcome::Unknown { index: 7, copies: 1 });
    peer.answer_write(Outcome::Refused(SessionError::Expired.into()));
    let (code, _, stderr) = end(set);
    assert_eq!(code, Some(5), "{stderr}");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn the_errors_of_a_hand_over_tell_what_to_do() {
    let (configured, _refused) = always(Refusal::BadRequest("the leader is configured".into()));
    assert!(error(&quorate(&configured, &["transfer-leader"]).code(1)).contains("configured"));
    let (alone, _refused) = always(Refusal::NotReady("no other node became leader".into()));
    assert!(error(&ends_with(4, &alone, &["transfer-leader"])).contains("no other node became leader"));
    let silent = Fake::start();
    let hanging = crate::fake::cluster::cluster(3, 2);
    hanging.lock().hangs_at_change = true;
    let unknown = error(&ends_with(5, &hanging.address, &["transfer-leader"]));
    assert!(
        unknown.contains("`quorate status` shows which node leads") && !unknown.contains("read the key"),
        "{unknown}"
    );
    let unknown = error(&ends_with(5, &silent.address, &["admit", "2"]));
    assert!(
        unknown.contains("which nodes are not admitted") && !unknown.contains("read the key"),
        "{unknown}"
    );
    quorate(&nobody(), &["transfer-leader", "--to", "0"]).code(2);
    quorate(&nobody(), &["transfer-leader", "--to", "64"]).code(2);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn exit_codes_tell_errors_apart() {
    let gone = nobody();
    assert!(error(&ends_with(4, &gone, &["get", "a"])).contains(&gone));
    let (no_quorum, _refused) = always(Refusal::NoQuorum { have: 1, need: 2 });
    assert!(error(&ends_with(4, &no_quorum, &["set", "a", "1"])).contains("1 of the 2 nodes"));
    let (overloaded, _refused) = always(Refusal::Overloaded("too much".into()));
    ends_with(4, &overloaded, &["set", "a", "1"]);
    let (behind, _refused) = always(Refusal::Behind { applied: 3 });
    let behind = ends_with(4, &behind, &["get", "a", "--read", "session", "--position", "q1-1-4"]);
    assert!(error(&behind).contains("up to entry 3") && error(&behind).contains("--timeout"));
    let (lost, _refused) = always(Refusal::TokenLost);
    ends_with(1, &lost, &["get", "a", "--read", "session", "--position", "q1-1-4"]);
    let (full, _refused) = always(Refusal::Blocked(Obstacle::DiskFull));
    ends_with(1, &full, &["set", "a", "1"]);
    let silent = Fake::start();
    ends_with(4, &silent.address, &["set", "a", "1"]);
    let falls_silent = Fake::start();
    let address = falls_silent.address.clone();
    let _connection = falls_silent.script(|mut peer| {
        peer.open_session(5);
        peer
    });
    assert!(error(&ends_with(5, &address, &["set", "a", "1"])).contains("outcome is unknown"));
    ends_with(2, &gone, &["get"]);
    ends_with(2, &gone, &["get", ""]);
    let no_token = ends_with(2, &gone, &["get", "a", "--read", "session"]);
    assert!(String::from_utf8_lossy(&no_token.get_output().stderr).contains("--position"));
    for read in [["--read", "local"].as_slice(), &["--read", "linearizable"], &[]] {
        let unused = ends_with(2, &gone, &[&["get", "a", "--position", "q1-1-4"], read].concat());
        assert!(error(&unused).contains("add --read session"), "a token is not passed over in silence");
    }
}

#[test]
fn a_write_that_is_interrupted_says_that_its_outcome_is_unknown_and_ends_by_the_signal() {
    for arguments in [["set", "a", "1"].as_slice(), &["delete", "a"], &["set", "a", "1", "--progress"]] {
        let server = Fake::start();
        let write = start(&server.address, arguments);
        let mut peer = server.peer();
        peer.open_session(5);
        let _unanswered = peer.write();
        kill_process(Pid::from_child(&write), Signal::INT).unwrap();
        let ended = write.wait_with_output().unwrap();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert_eq!(ended.status.signal(), Some(Signal::INT.as_raw()), "a shell's loop ends, too: {said}");
        assert!(said.contains("may still be made") && said.contains("read the key before"), "{said}");
    }
}
