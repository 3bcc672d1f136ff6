//! Tests of `quorate` on sharded clusters. `transcripts/shards` has its messages.

use std::process::{Command, Stdio};

use crate::commands::{ended, quorate_fed, stdout};
use crate::programs::users::{add, quorate_as, refused};
use crate::programs::{Program, quorate, servers, wait_for};
use crate::shards::{builder, connect};
use quorate_client::NodeId;
use quorate_client::blocking::Wait;
use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{Authority, Validity, save};
use quorate_tls::Identity;
use serde_json::Value as Json;

/// Of two shards with equal parts, the first has the key `b`, and the second has `a`.
fn two_shards(replicas: u8) -> (Vec<TestCluster>, String, String) {
    let shards = builder(replicas).start_shards(2).unwrap();
    let (first, second) = (servers(&shards[0]), servers(&shards[1]));
    (shards, first, second)
}

fn node(id: u8) -> NodeId {
    id.try_into().unwrap()
}

fn json(servers: &str, arguments: &[&str]) -> Json {
    serde_json::from_str(&quorate(servers, &[arguments, &["--format", "json"]].concat()).printed()).unwrap()
}

/// Runs a command that has to wait for its time limit. Returns standard output.
pub(crate) fn waits(token: &str, servers: &str, line: &str, code: i32, words: &[&str]) -> String {
    run_briefly(token, servers, line, code, words).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Repeats a command until it shows a state that the nodes need time to reach, as after an election.
fn comes_to_show(servers: &str, line: &str, words: &[&str]) -> String {
    let attempt =
        || run_briefly("", servers, line, 0, words).inspect_err(|failure| println!("{failure}")).ok();
    wait_for(words[0], attempt)
}

fn run_briefly(token: &str, servers: &str, line: &str, code: i32, words: &[&str]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["--servers", servers, "--timeout", "2s"]).args(line.split(' ')).env("QUORATE_TOKEN", token);
    let (exit, output, errors) = ended(command.ended());
    let text = format!("{output}{errors}").replace('\n', " ");
    let is_expected = exit == Some(code) && words.iter().all(|words| text.contains(words));
    if is_expected { Ok(output) } else { Err(format!("{line}: {exit:?} {text}")) }
}

#[test]
fn an_export_is_imported_into_shards_and_the_later_of_two_lines_wins() {
    let (plain, (_shards, first, second)) = (builder(1).start().unwrap(), two_shards(1));
    let lines: String = (0..3000).map(|line| format!("key/{:04}\t{line}\n", line % 2000)).collect();
    let lines = lines + "key/x\t1\nkey/x\t2\texpires_at_ms=4000000000000\n";
    for servers in [&servers(&plain), &first] {
        quorate_fed(servers, &["import"], lines.clone()).success().stdout("3002 lines written, 0 skipped\n");
    }
    let export = quorate(&servers(&plain), &["export"]).printed();
    assert!(export == quorate(&second, &["export"]).printed());
    assert_eq!(quorate(&second, &["delete", "--prefix", "key/"]).printed(), "2001 keys deleted\n");
    quorate_fed(&second, &["import"], export.clone()).success();
    assert!(export == quorate(&first, &["export"]).printed());
}

#[test]
fn a_mover_that_is_killed_leaves_all_keys_served_and_goes_on_when_it_is_run_again() {
    let (shards, first, second) = two_shards(1);
    let (client, value) = (connect(&shards[0]), "x".repeat(50_000));
    (0..100).for_each(|at| _ = client.set(format!("key/{at}"), &value).wait().unwrap());
    let is_moving = || {
        client
            .shards()
            .reports()
            .wait()
            .unwrap()
            .iter()
            .any(|(_, report)| report.as_ref().unwrap().moving().is_some())
    };
    // The mover may be faster than this thread. Then the next one moves the slots back.
    let mut targets = ["1", "2"].into_iter().cycle();
    let line = wait_for("a mover dies during a move", || {
        let line = ["shards", "move", "0-16383", "--to", targets.next().unwrap()];
        let mut mover = quorate(&first, &line).start();
        while !is_moving() && mover.try_wait().unwrap().is_none() {}
        mover.kill().unwrap();
        mover.wait().unwrap();
        // A step that the mover has sent may still be in the log.
        _ = ["a", "b"].map(|key| client.delete(key).wait().unwrap());
        is_moving().then_some(line)
    });
    let shown = quorate(&second, &["shards"]).printed();
    assert!(shown.starts_with("well") && shown.contains("a move of 4096 slots"), "{shown}");
    assert_eq!(quorate(&second, &["scan", "--keys-only"]).printed().lines().count(), 100);
    quorate(&first, &line).printed();
    let whole = json(&first, &["shards"]);
    let target = &whole["shards"][line[4].parse::<usize>().unwrap() - 1];
    assert_eq!((&target["slots"], &target["keys"]), (&16_384.into(), &100.into()), "{whole}");
    assert_eq!(whole["moves"], Json::Array(Vec::new()));
}

#[test]
fn a_watch_and_a_session_read_continue_from_the_tokens_of_other_commands() {
    let (_shards, first, second) = two_shards(1);
    let token = json(&first, &["set", "a", "0"])["token"].as_str().unwrap().to_owned();
    assert_eq!(quorate(&first, &["get", "a", "--read", "session", "--position", &token]).printed(), "0\n");
    let mut watch = quorate(&first, &["watch", "--with-current", "--format", "json"]).start();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(watch.stdout.take().unwrap()));
    let position = lines.map(|line| serde_json::from_str::<Json>(&line.unwrap()).unwrap()).find_map(|line| {
        quorate(&first, &["set", "other", "raises the position"]).printed();
        line["token"].as_str().map(str::to_owned)
    });
    watch.kill().unwrap();
    watch.wait().unwrap();
    quorate(&first, &["set", "a", "1"]).printed();
    quorate(&first, &["shards", "move", "15000-16383", "--to", "1"]).printed();
    quorate(&first, &["set", "a", "2"]).printed();
    let values = |arguments: &[&str]| {
        let text = quorate(&second, &[&["watch", "--count", "2"], arguments].concat()).printed();
        text.lines().map(|line| line.rsplit('\t').next().unwrap()).collect::<String>()
    };
    assert_eq!(values(&["a", "--after", &position.unwrap()]), "12");
    assert_eq!(values(&["--key", "a", "--after", &token]), "12");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_shard_without_a_quorum_is_shown_and_does_not_hide_the_keys_of_another() {
    let (mut shards, first, second) = two_shards(3);
    let both = format!("{first},{second}");
    let text =
        comes_to_show(&both, "status", &["well: all slots", "shard 1, 8192 slots", "shard 2, 8192 slots"]);
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    let status = json(&second, &["status"]);
    assert_eq!((status.as_array().unwrap().len(), &status[0]["shard"]), (3, &2.into()));
    assert_eq!(status[0]["whole"]["shards"][0]["nodes_up"], 3);
    quorate(&first, &["set", "a", "1"]).printed();

    shards[0].kill(node(1)).unwrap();
    comes_to_show(&second, "shards", &["takes writes, but has problems: see shard 1", "2 of 3"]);
    shards[0].kill(node(2)).unwrap();
    comes_to_show(
        &first,
        "status",
        &["some keys cannot be written, and maybe not read: see shard 1", "no node leads"],
    );
    assert_eq!(waits("", &first, "get a", 0, &[]), "1\n");
    waits("", &first, "set a 2 --progress", 0, &["in shard 2"]);
    waits("", &first, "lock {a}lock -- echo held", 0, &["held"]);
    waits("", &second, "get b", 4, &["shard 1: "]);
    shards[0].kill(node(3)).unwrap();
    for command in ["status", "shards"] {
        waits("", &second, command, 4, &["start its nodes", "no node of shard 1 has answered"]);
    }
}

#[test]
fn all_shards_learn_the_new_members_of_one() {
    let (mut shards, first, _) = two_shards(1);
    shards[1].join(node(2)).unwrap();
    let new = format!("2={}", shards[1].peer_address(node(2)).unwrap());
    quorate(&first, &["--shard", "2", "members", "add", &new]).printed();
    quorate(&first, &["--shard", "2", "members", "remove", "1"]).printed();
    shards[1].kill(node(1)).unwrap();
    assert!(quorate(&first, &["set", "a", "1"]).printed().contains("in shard 2 on node 2 only"));
}

#[test]
#[ignore = "slow: runs many real commands"]
fn users_hold_in_all_shards_and_a_missed_shard_is_named() {
    let (mut shards, first, second) = two_shards(1);
    let old = &add("", &second, &["root", "--admin"]);
    let app = &add(old, &first, &["app", "--write", ""]);
    for (servers, key) in [(&first, "a"), (&first, "b"), (&second, "a")] {
        refused("", servers, &["set", key, "1"]);
        quorate_as(app, servers, &["set", key, "1"]).printed();
    }
    let root = &quorate_as(old, &second, &["users", "new-token", "root"]).printed();
    quorate_as(root, &second, &["users", "new-token", "root", "--drop-old"]).printed();
    _ = [&first, &second].map(|servers| refused(old, servers, &["users"]));

    shards[1].kill(node(1)).unwrap();
    let missed = |line: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["--servers", &first, "--timeout", "3s"]).args(line).env("QUORATE_TOKEN", root.trim());
        let (code, stdout, stderr) = ended(command.stdin(Stdio::null()).output().unwrap());
        assert!(
            code == Some(5) && stderr.contains("in shard 2: ") && stderr.contains("shards repair"),
            "{stderr}"
        );
        stdout
    };
    assert_eq!(missed(&["users", "remove", "app"]), "", "it must not say that the user is removed");
    let newest = &missed(&["users", "new-token", "root"]);
    waits(newest, &first, "users new-token root --drop-old", 4, &["the old token stays valid"]);
    shards[1].restart(node(1)).unwrap();
    assert!(refused(root, &first, &["shards", "move", "0", "--to", "2"]).contains("different users"));
    waits(newest, &first, "shards", 4, &["refuses", "if its users differ"]);
    assert!(quorate_as(root, &second, &["shards", "repair"]).printed().contains("copied to shard 2"));
    refused(app, &second, &["set", "a", "2"]);
    assert_eq!(quorate_as(newest, &first, &["get", "a"]).printed(), "1\n");
    quorate_as(newest, &second, &["users", "remove", "root", "--open-cluster"]).printed();
    assert_eq!(quorate(&first, &["get", "a"]).printed(), "1\n");
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn a_denial_that_has_missed_a_shard_is_completed_by_a_second_run() {
    let (mut shards, first, _) = two_shards(1);
    let root = &add("", &first, &["root", "--admin"]);
    let app = &add(root, &first, &["app", "--write", "a"]);
    let deny = ["users", "deny", "app", "--write", "a"];
    shards[1].kill(node(1)).unwrap();
    waits(root, &first, &deny.join(" "), 5, &["does not hold yet in shard 2"]);
    waits(root, &first, &deny.join(" "), 1, &["shard 2 could not be asked"]);
    shards[1].restart(node(1)).unwrap();
    quorate_as(app, &first, &["set", "a", "1"]).printed();
    quorate_as(root, &first, &deny).printed();
    refused(app, &first, &["set", "a", "2"]);
    assert!(refused(root, &first, &deny).ends_with("shows its permissions\n"));
}

#[test]
fn an_added_shard_gets_the_users_and_is_reached_with_the_same_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let (path, authority) = (directory.path(), Authority::new("test", Validity::days(30)).unwrap());
    for (name, identity) in [("node-1", Identity::Node(1)), ("ann", Identity::Client("ann".into()))] {
        save(&authority.issue(&identity, Validity::days(30)).unwrap(), &path.join(name)).unwrap();
    }
    let shards = [1, 2].map(|shard| builder(1).tls(path).shard(shard).start().unwrap());
    let [first, second] = &shards.each_ref().map(servers);
    let command = |token: &str, servers: &str, line: &str| {
        let mut command = quorate_as(token, servers, &line.split(' ').collect::<Vec<_>>());
        command.env("QUORATE_TLS", path.join("ann"));
        command
    };
    let root = &command("", first, "users add root --admin").printed();
    let lines =
        ["users add ann --no-token --read a", "set a 1", &format!("shards add {second}"), "shards rebalance"];
    _ = lines.map(|line| command(root, first, line).printed());
    for servers in [first, second] {
        assert_eq!(command("", servers, "get a").printed(), "1\n");
        assert_eq!(command("", servers, "set a 2").ended().status.code(), Some(1));
        assert!(command("", servers, "status").printed().starts_with("well: all slots"));
    }
}

#[test]
fn an_import_into_shards_names_the_line_that_is_refused() {
    let (_shards, first, _) = two_shards(1);
    let root = &add("", &first, &["root", "--admin"]);
    quorate_as(root, &first, &["users", "add", "anonymous", "--write", "a/", "--read", ""]).printed();
    let lines: String =
        (1..=40).map(|line| format!("{}/{line:02}\tx\n", if line == 31 { "b" } else { "a" })).collect();
    let refused = quorate_fed(&first, &["import"], lines.clone()).code(1);
    assert!(crate::commands::error(&refused).ends_with("continue with line 31\n"));
    assert_eq!(stdout(refused), "30 lines written, 0 skipped\n");
    assert!(quorate(&first, &["export"]).printed().lines().take(30).eq(lines.lines().take(30)));
}
