//! Tests of `quorate members` and `quorate quorum` that wait or are interrupted. The others are a transcript.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStderr};

use crate::commands::{end, ends_with, error, quorate, start};
use crate::fake::calls::answer_slowly;
use crate::fake::cluster::{Served, cluster};
use crate::fake::{Fake, nobody};
use rustix::process::{Pid, Signal, kill_process};

/// Returns the changes that were made to the cluster since this function was last called.
fn made(cluster: &Served) -> Vec<String> {
    std::mem::take(&mut cluster.lock().made)
}

/// Waits until a command prints a step with these words. Returns the rest of its standard error.
fn until_step(command: &mut Child, words: &str) -> BufReader<ChildStderr> {
    let mut steps = BufReader::new(command.stderr.take().unwrap());
    let mut line = String::new();
    while !line.contains(words) {
        line.clear();
        assert_ne!(steps.read_line(&mut line).unwrap(), 0, "it ended before: {words}");
    }
    steps
}

#[test]
fn the_requests_that_show_the_members_share_the_time_limit() {
    let server = Fake::start();
    let shown = start(&server.address, &["members"]);
    let members = crate::fake::cluster::members(cluster(3, 2).lock().configuration.clone());
    let mut peer = server.peer();
    // The first request only finds the leader.
    let allowed = answer_slowly(&mut peer, [crate::fake::status(), members, crate::fake::status()]);
    assert!(allowed[1] > allowed[2], "{allowed:?}");
    let (code, _, stderr) = end(shown);
    assert_eq!(code, Some(0), "{stderr}");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_node_that_does_not_run_is_waited_for_and_the_change_can_be_continued() {
    let cluster = cluster(2, 2);
    let add = ["members", "add", "3=127.0.0.1:7503"];
    ends_with(4, &cluster.address, &add);
    assert!(made(&cluster).iter().all(|made| made == "3 at 127.0.0.1:7503"));
    let mut waiting = start(&cluster.address, &add);
    let mut steps = until_step(&mut waiting, "waiting for node 3");
    cluster.run(3, 9, 60);
    let mut rest = String::new();
    steps.read_to_string(&mut rest).unwrap();
    assert!(waiting.wait().unwrap().success(), "{rest}");
    assert_eq!(made(&cluster), ["3 at 127.0.0.1:7503", "promote 3"]);
}

#[test]
fn a_node_is_waited_for_also_when_another_one_becomes_leader() {
    let [first, next] = [(); 2].map(|()| cluster(2, 2));
    let servers = [first.address.clone(), next.address.clone()].join(",");
    let mut waiting = start(&servers, &["members", "add", "3=127.0.0.1:7503"]);
    let mut steps = until_step(&mut waiting, "waiting for node 3");
    next.lock().configuration = first.lock().configuration.clone();
    next.run(3, 9, 0);
    first.lock().is_cut_off = true;
    let mut rest = String::new();
    steps.read_to_string(&mut rest).unwrap();
    assert!(waiting.wait().unwrap().success(), "{rest}");
    assert_eq!(made(&next), ["promote 3"]);
}

#[test]
fn a_change_that_is_interrupted_says_how_it_continues_and_ends_by_the_signal() {
    let cluster = cluster(2, 2);
    let mut waiting = start(&cluster.address, &["members", "add", "3=127.0.0.1:7503"]);
    let mut steps = until_step(&mut waiting, "waiting for node 3");
    kill_process(Pid::from_child(&waiting), Signal::INT).unwrap();
    let mut rest = String::new();
    steps.read_to_string(&mut rest).unwrap();
    assert!(rest.contains("run the same command again"), "{rest}");
    assert_eq!(waiting.wait().unwrap().signal(), Some(Signal::INT.as_raw()));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_removal_without_an_answer_has_an_unknown_outcome() {
    let cluster = cluster(3, 2);
    cluster.lock().hangs_at_change = true;
    let unknown = error(&ends_with(5, &cluster.address, &["members", "remove", "3"]));
    assert!(unknown.contains("outcome is unknown") && unknown.contains("run the same command"), "{unknown}");
    assert!(made(&cluster).contains(&"remove 3".into()));
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn what_makes_no_sense_is_wrong_use_and_reaches_no_server() {
    let nobody = nobody();
    for wrong in [
        ["quorum", "0"].as_slice(),
        &["quorum", "16"],
        &["quorum", "two"],
        &["quorum", "--dry-run"],
        &["members", "4=127.0.0.1:7504"],
        &["members", "add"],
        &["members", "add", "4"],
        &["members", "add", "4=127.0.0.1"],
        &["members", "add", "0=127.0.0.1:7504"],
        &["members", "add", "64=127.0.0.1:7504"],
        &["members", "add", "four=127.0.0.1:7504"],
        &["members", "add", "4=127.0.0.1:7504", "4=127.0.0.1:7505"],
        &["members", "add", "4=127.0.0.1:7504", "5=127.0.0.1:7504"],
        &["members", "add", "4=0.0.0.0:7504"],
        &["members", "add", "4=127.0.0.1:7504", "--quorum", "0"],
        &["members", "add", "4=127.0.0.1:7504", "--quorum", "2", "--learner"],
        &["members", "remove"],
        &["members", "remove", "0"],
        &["members", "remove", "64"],
        &["members", "remove", "three"],
        &["members", "remove", "3", "2", "3"],
        &["members", "replace", "3"],
        &["members", "replace", "3=127.0.0.1:7503", "4=127.0.0.1:7504"],
    ] {
        quorate(&nobody, wrong).code(2).stdout("");
    }
}
