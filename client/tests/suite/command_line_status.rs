//! Tests of `quorate status`: whether it says correctly if a cluster is well.

use std::thread;
use std::time::Duration;

use crate::commands::{WAIT_MAX, end, ends_with, quorate, start, stdout};
use crate::fake::calls::answer_slowly;
use crate::fake::{Fake, describe_node, nobody, plain, store, unsupported};
use assert_cmd::Command;
use quorate_protocol::request::{Operation, Request};
use quorate_protocol::response::{Outcome, Response};
use quorate_protocol::{frame, parse_prefix};

#[test]
fn status_of_a_server_that_does_not_run_is_known_at_once() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let asked =
        command.args(["--servers", &nobody(), "--timeout", "1h", "status"]).timeout(WAIT_MAX).assert();
    assert!(stdout(asked.code(4)).contains("connection refused"));
}

#[test]
fn the_requests_of_status_share_its_time_limit() {
    let server = Fake::start();
    let asked = start(&server.address, &["status"]);
    let Outcome::Status(mut status) = crate::fake::status() else { unreachable!("it is a status") };
    status.voting = false; // The command then also asks which members are learners.
    let mut peer = server.peer();
    let mut allowed = answer_slowly(&mut peer, [Outcome::Status(status)]);
    // These four requests come together.
    let mut answers = Vec::new();
    for body in [(); 4].map(|()| peer.frame().unwrap()) {
        match plain(&body) {
            Some(request) => {
                allowed.push(request.deadline_ms);
                frame::encode(&Response { id: request.id, outcome: Outcome::Warnings("") }, &mut answers);
            }
            None => describe_node(&body, &mut answers),
        }
    }
    thread::sleep(Duration::from_millis(100));
    peer.raw(&answers);
    allowed.extend(answer_slowly(&mut peer, [unsupported()]));
    assert!(allowed.is_sorted_by(|earlier, later| earlier > later), "{allowed:?}");
    let (code, _, stderr) = end(asked);
    assert_eq!(code, Some(0), "{stderr}");
}

#[test]
fn a_node_that_does_not_know_a_request_is_named_with_the_advice_to_upgrade_it() {
    let old = || {
        let server = Fake::start();
        let address = server.address.clone();
        server.script(|mut peer| {
            while let Some(body) = peer.frame() {
                match plain(&body) {
                    Some(Request { id, operation: Operation::Status { .. }, .. }) => {
                        peer.answer(id, crate::fake::status())
                    }
                    _ => peer.answer(parse_prefix(&body).unwrap(), unsupported()),
                }
            }
        });
        address
    };
    for command in ["status", "wait"] {
        let address = old();
        let (code, _, stderr) = end(start(&address, &[command]));
        assert_eq!(code, Some(1), "{stderr}");
        assert!(stderr.contains(&address) && stderr.ends_with("upgrade it first\n"), "{stderr}");
    }
}

#[test]
fn status_of_one_node_is_an_object() {
    let one = stdout(quorate(&store(), &["status", "--format", "json"]).success());
    let one: serde_json::Value = serde_json::from_str(&one).unwrap();
    assert_eq!((&one["role"], &one["election_quorum"]), (&"leader".into(), &2.into()));
    assert_eq!(one["followers"][0]["entries_behind"], 1);
    assert_eq!(one["followers"][0]["lag_us"], 1_234_567);
    assert_eq!((&one["voted_for"], &one["leadership"]), (&1.into(), &"elected".into()));
    let elections = [
        "pre_votes",
        "stood",
        "won",
        "votes_given",
        "votes_refused",
        "stepped_down",
        "followed",
        "truncations",
        "confirmations",
    ];
    assert!(elections.iter().all(|count| one["elections"][count].is_u64()), "{one}");
    let messages = ["append", "ack", "reject", "request_vote", "vote", "other"];
    for way in ["sent", "received"] {
        assert!(messages.iter().all(|kind| one[way][kind].is_u64()), "{one}");
    }
    let clients = ["sessions", "session_results", "watches", "history_first", "history_bytes"];
    assert!(clients.iter().all(|count| one["clients"][count].is_u64()), "{one}");
    assert_eq!((&one["clients"]["sessions"], &one["clients"]["watches"]), (&12.into(), &3.into()));
    assert_eq!((&one["elections"]["won"], &one["sent"]["append"]), (&2.into(), &1_234_567.into()));
}

#[test]
fn status_as_text_begins_with_whether_all_is_well_and_has_the_counters_on_request() {
    let text = stdout(quorate(&store(), &["status"]).success());
    assert!(text.starts_with("takes writes") || text.starts_with("well"), "{text}");
    assert!(!text.contains("elections"), "{text}");
    let text = stdout(quorate(&store(), &["status", "--verbose"]).success());
    assert!(text.contains("elections") && text.contains("append 1234567"), "{text}");
    let longest = text.lines().map(|line| line.chars().count()).max().unwrap();
    assert!(longest <= 80, "{longest} characters:\n{text}");
}

#[test]
fn status_of_several_nodes_is_an_array_that_shows_who_cannot_be_reached() {
    let (server, gone) = (store(), nobody());
    let both = format!("{server},{gone}");
    let json: serde_json::Value =
        serde_json::from_str(&stdout(ends_with(0, &both, &["status", "--format", "json"]))).unwrap();
    assert_eq!((&json[0]["reached"], &json[1]["reached"]), (&true.into(), &false.into()));
    let text = stdout(ends_with(0, &both, &["status"]));
    assert!(text.contains("1 entry, 1 s") && text.contains(&format!("{gone}: connection refused")), "{text}");
    ends_with(4, &gone, &["status", "--format", "json"]);
}
