//! Tests of `quorate members` and `quorate quorum`: their steps, and what they print at the end.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStderr};

use crate::commands::{end, ends_with, error, quorate, start, stdout};
use crate::fake::calls::answer_slowly;
use crate::fake::cluster::{Served, address, cluster};
use crate::fake::{Fake, nobody, node, store};
use assert_cmd::assert::Assert;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value as Json, json};

const TWO_OF_THREE: &str = "writes need 2 of 3 voting members: writes go on while any 1 is down\n";

/// Returns the steps that a command has printed, without the program's name.
fn steps(assert: &Assert) -> Vec<String> {
    let text = String::from_utf8(assert.get_output().stderr.clone()).unwrap();
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    text.lines().map(|line| line.strip_prefix("quorate: ").unwrap().to_owned()).collect()
}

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
fn the_members_are_shown_with_what_the_cluster_survives() {
    let cluster = cluster(3, 2);
    cluster.lock().running.remove(&node(3));
    let text = stdout(quorate(&cluster.address, &["members"]).success());
    let expected = "\
writes need 2 of 3 voting members: writes go on while any 1 is down
┌──────┬───────┬────────────────┬────────────────────────────────────────┐
│ node ┆ role  ┆ address        ┆ state                                  │
╞══════╪═══════╪════════════════╪════════════════════════════════════════╡
│ 1    ┆ voter ┆ 127.0.0.1:7501 ┆ leads                                  │
│ 2    ┆ voter ┆ 127.0.0.1:7502 ┆ up                                     │
│ 3    ┆ voter ┆ 127.0.0.1:7503 ┆ down or catching up: lacks 120 entries │
└──────┴───────┴────────────────┴────────────────────────────────────────┘
";
    assert_eq!(text, expected);
    let json = stdout(quorate(&cluster.address, &["members", "--format", "json"]).success());
    let json: Json = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["replicas"], &json["quorum"], &json["down_max"]), (&3.into(), &2.into(), &1.into()));
    let second =
        json!({"node": 2, "role": "voter", "address": address(2), "state": "up", "entries_behind": 0});
    assert_eq!(json["members"][1], second);
    assert_eq!(json["members"][2]["state"], "behind");
}

#[test]
fn the_requests_that_show_the_members_share_the_time_limit() {
    let server = Fake::start();
    let shown = start(&server.address, &["members"]);
    let members = crate::fake::cluster::members(cluster(3, 2).lock().configuration.clone());
    // The first request only finds the leader, in a part of the time.
    let allowed = answer_slowly(&mut server.peer(), [crate::fake::status(), members, crate::fake::status()]);
    assert!(allowed[1] > allowed[2], "{allowed:?}");
    let (code, _, stderr) = end(shown);
    assert_eq!(code, Some(0), "{stderr}");
}

#[test]
fn a_node_is_added_as_a_learner_and_votes_once_it_has_caught_up() {
    let cluster = cluster(2, 2);
    cluster.run(3, 9, 120);
    let add = ["members", "add", "3=127.0.0.1:7503"];
    let added = quorate(&cluster.address, &add).success().stdout(TWO_OF_THREE);
    let expected = [
        "node 3 is a learner: it gets all writes, and does not vote",
        "waiting for node 3 to catch up: it lacks 120 entries",
        "node 3 has caught up",
        "node 3 is a voting member",
    ];
    assert_eq!(steps(&added), expected);
    assert_eq!(made(&cluster), ["3 at 127.0.0.1:7503", "promote 3"]);
    let again = quorate(&cluster.address, &add).success().stdout(TWO_OF_THREE);
    assert_eq!(steps(&again), ["node 3 is a voting member"], "it can be repeated");
}

#[test]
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
fn a_learner_gets_no_vote_and_a_voting_member_does_not_become_one() {
    let cluster = cluster(3, 2);
    cluster.run(4, 9, 0);
    let learner = quorate(&cluster.address, &["members", "add", "4=127.0.0.1:7504", "--learner"]);
    let learner = learner.success().stdout(TWO_OF_THREE);
    assert_eq!(steps(&learner).last().unwrap(), "node 4 has caught up");
    assert_eq!(made(&cluster), ["4 at 127.0.0.1:7504"]);
    for (add, why) in [
        (["members", "add", "3=127.0.0.1:7503", "--learner"].as_slice(), "remove it before"),
        (&["members", "add", "3=127.0.0.1:7599"], "members replace 3=127.0.0.1:7599"),
        (&["members", "add", "5=127.0.0.1:7501"], "is the address of node 1"),
    ] {
        let refused = quorate(&cluster.address, add).code(1).stdout("");
        assert!(error(&refused).contains(why), "{add:?}: {}", error(&refused));
    }
    assert!(made(&cluster).is_empty(), "all is checked before anything is changed");
}

#[test]
fn a_leader_that_is_removed_hands_over_first_and_comes_last() {
    let cluster = cluster(3, 2);
    let remove = ["members", "remove", "1", "3"];
    let refused = error(&quorate(&cluster.address, &remove).code(1));
    assert!(refused.contains("run `quorate quorum 1` first"), "{refused}");
    assert!(made(&cluster).is_empty());
    quorate(&cluster.address, &["quorum", "1"]).success();
    let removed = quorate(&cluster.address, &remove).success();
    let expected = [
        "node 3 is removed, and can be stopped",
        "node 1 leads: transferring the leadership first",
        "node 1 is removed, and can be stopped",
    ];
    assert_eq!(steps(&removed), expected);
    assert_eq!(made(&cluster), ["quorum 1", "remove 3", "node 2 leads", "remove 1"]);
    assert_eq!(stdout(removed), "writes need the only voting member: they stop while it is down\n");
    let again = quorate(&cluster.address, &remove[..3]).success();
    assert_eq!(steps(&again), ["node 1 is not a member, and can be stopped"]);
    let last = error(&quorate(&cluster.address, &["members", "remove", "2"]).code(1));
    assert!(last.contains("no voting member would be left"), "{last}");
}

#[test]
fn a_removal_without_an_answer_has_an_unknown_outcome() {
    let cluster = cluster(3, 2);
    cluster.lock().hangs_at_change = true;
    let unknown = error(&ends_with(5, &cluster.address, &["members", "remove", "3"]));
    assert!(unknown.contains("outcome is unknown") && unknown.contains("run the same command"), "{unknown}");
    assert!(made(&cluster).contains(&"remove 3".into()));
}

#[test]
fn a_replaced_node_is_admitted_unless_it_still_has_its_data() {
    let cluster = cluster(3, 2);
    let moved = quorate(&cluster.address, &["members", "replace", "3=db3:7503"]).success();
    let expected = ["node 3 has the address db3:7503", "node 3 still has its data, and is a voting member"];
    assert_eq!(steps(&moved), expected);
    assert_eq!(made(&cluster), ["3 at db3:7503"]);
    cluster.run(3, 9, 40);
    let replaced = quorate(&cluster.address, &["members", "replace", "3=db3:7503"]).success();
    let expected = [
        "node 3 has the address db3:7503",
        "waiting for node 3 to catch up: it lacks 40 entries",
        "node 3 has a new data directory, and has caught up",
        "node 3 is a voting member",
    ];
    assert_eq!(steps(&replaced), expected);
    assert_eq!(made(&cluster), ["3 at db3:7503", "admit 3"]);
    let unknown = error(&quorate(&cluster.address, &["members", "replace", "7=db7:7503"]).code(1));
    assert!(unknown.contains("members add 7=db7:7503"), "{unknown}");
}

#[test]
fn a_member_whose_data_directory_was_replaced_is_not_said_to_vote() {
    let cluster = cluster(3, 2);
    cluster.run(3, 9, 0);
    let refused = error(&quorate(&cluster.address, &["members", "add", "3=127.0.0.1:7503"]).code(1));
    assert!(refused.contains("members replace 3=127.0.0.1:7503"), "{refused}");
    assert!(made(&cluster).is_empty());
}

#[test]
fn a_new_node_gets_the_address_of_a_member_only_if_that_is_down() {
    let cluster = cluster(3, 2);
    cluster.run(4, 9, 0);
    let add = ["members", "add", "4=127.0.0.1:7502"];
    let refused = error(&quorate(&cluster.address, &add).code(1));
    assert!(refused.contains("127.0.0.1:7502 is the address of node 2"), "{refused}");
    assert!(made(&cluster).is_empty());
    cluster.lock().running.remove(&node(2));
    quorate(&cluster.address, &add).success();
}

#[test]
fn a_new_quorum_is_set_although_the_leader_changes_meanwhile() {
    let cluster = cluster(3, 2);
    cluster.lock().unknown = 2;
    let changed = quorate(&cluster.address, &["quorum", "3", "--format", "json"]).success();
    assert!(steps(&changed).is_empty());
    let json: Json = serde_json::from_str(&stdout(changed)).unwrap();
    assert_eq!((&json["quorum"], &json["down_max"], &json["settled"]), (&3.into(), &0.into(), &true.into()));
    assert_eq!(made(&cluster), ["quorum 3"; 3], "it is asked for until the answer is known");
    let impossible = error(&quorate(&cluster.address, &["quorum", "4"]).code(1));
    assert!(impossible.contains("it must be from 1 to 3"), "{impossible}");
}

#[test]
fn what_makes_no_sense_is_wrong_use_and_reaches_no_server() {
    let nobody = nobody();
    for wrong in [
        ["quorum", "0"].as_slice(),
        &["quorum", "16"],
        &["quorum", "two"],
        &["quorum"],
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

#[test]
fn a_server_of_an_older_release_is_refused_with_what_to_do() {
    let old = store();
    for command in [
        ["members"].as_slice(),
        &["members", "add", "4=127.0.0.1:7504"],
        &["members", "remove", "3"],
        &["quorum", "1"],
    ] {
        let refused = error(&quorate(&old, command).code(1).stdout(""));
        assert!(refused.contains("runs an older release") && refused.contains("upgrade it"), "{refused}");
    }
}
