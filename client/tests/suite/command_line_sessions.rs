//! A command's write survives a failover in its session, and does not fail because of that session.

use std::os::unix::process::ExitStatusExt;
use std::thread;
use std::time::Duration;

use crate::commands::{end, start};
use crate::fake::{Fake, status, written};
use crate::shards::{builder, connect, key_in};
use quorate_client::blocking::Wait;
use quorate_protocol::parse;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Obstacle, Outcome};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn a_write_whose_connection_ends_is_sent_again_under_its_number_and_its_session_is_closed() {
    for command in ["set a 1", "set a 1 --progress", "delete a", "cas a 1 --revision absent"] {
        let server = Fake::start();
        let write = start(&server.address, &Vec::from_iter(command.split(' ')));
        let mut peer = server.peer();
        peer.open_session(5);
        let (_, number) = peer.write();
        peer.close();
        let mut peer = server.peer();
        assert_eq!(peer.answer_write(written(6)), Some(number.unwrap()));
        peer.request(|operation| assert_eq!(operation, &Operation::CloseSession { session: 5 }));
        let (code, _, stderr) = end(write);
        assert_eq!(code, Some(0), "{command}: {stderr}");
    }
}

#[test]
fn a_delete_goes_without_its_session_if_the_store_has_no_room_for_the_result() {
    let server = Fake::start();
    let delete = start(&server.address, &["delete", "a"]);
    let mut peer = server.peer();
    peer.open_session(5);
    assert!(peer.answer_write(Outcome::Refused(Obstacle::MemoryFull.into())).is_some());
    assert!(peer.answer_write(written(6)).is_none());
    assert_eq!(end(delete).0, Some(0));
}

#[test]
fn only_a_write_below_the_quorum_goes_without_a_session_that_is_not_committed() {
    for (acks, code) in [("1", 0), ("2", 4)] {
        let server = Fake::start();
        let set = start(&server.address, &["set", "a", "1", "--acks", acks, "--timeout", "2s"]);
        let mut peer = server.peer();
        while let Some(body) = peer.frame() {
            let Request { id, operation, .. } = parse(&body).unwrap();
            match operation {
                Operation::Status { .. } => peer.answer(id, status()),
                Operation::Write { .. } => peer.answer(id, written(6)),
                _ => {}
            }
        }
        assert_eq!(end(set).0, Some(code));
    }
}

#[test]
fn a_session_that_opens_after_its_write_is_closed() {
    const COMMIT_DELAY: Duration = Duration::from_millis(100);
    // On a busy machine, the command may stop waiting before the session opens.
    crate::programs::wait_for("the session is closed", || {
        let server = Fake::start();
        let set = start(&server.address, &["set", "a", "1", "--acks", "1"]);
        let mut peer = server.peer();
        let mut opening = None;
        let mut closed = None;
        while let Some(body) = peer.frame() {
            let Request { id, operation, .. } = parse(&body).unwrap();
            match operation {
                Operation::Status { .. } => peer.answer(id, status()),
                Operation::OpenSession => opening = Some(id),
                Operation::CloseSession { session } => closed = Some(session),
                _ => {
                    peer.answer(id, written(6));
                    thread::sleep(COMMIT_DELAY);
                    peer.answer(opening.unwrap(), written(5));
                }
            }
        }
        assert_eq!(end(set).0, Some(0));
        closed
    });
}

#[test]
fn a_write_needs_no_commit_in_a_shard_that_does_not_have_its_key() {
    let shards = builder(1).start_shards(2).unwrap();
    let key = key_in(&shards, 2);
    let other = connect(&shards[0]);
    let last_entry = || other.status(false).wait().unwrap().view().last;
    let before = last_entry();
    assert_eq!(end(start(&shards[0].addresses()[0], &["set", &key, "1"])).0, Some(0));
    assert_eq!(last_entry(), before);
}

#[test]
fn ctrl_c_ends_a_shells_loop_also_while_the_session_is_closed() {
    let server = Fake::start();
    let mut set = start(&server.address, &["set", "a", "1"]);
    let mut peer = server.peer();
    peer.open_session(5);
    let answered = std::time::Instant::now();
    peer.answer_write(written(6));
    let _closing = peer.frame();
    kill_process(Pid::from_child(&set), Signal::INT).unwrap();
    // The command waits 250 ms for the end of its session. A much later signal may find it gone.
    let was_in_time = answered.elapsed().as_millis() < 100;
    let status = set.wait().unwrap();
    assert!(status.signal().is_some() || (status.success() && !was_in_time), "{status}");
}
