//! Tests of `quorate-server recover` as an operator uses it, on the directories of real servers.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Output, Stdio};

use crate::support::{Cluster, PATIENCE, PROGRAM, Server, assert_serves, client, command, wait_for};
use quorate_client::{Client, Consistency, ProblemKind};
use rustix::process::Signal;

/// Runs the tool in `directory`, and types `input`.
fn tool(arguments: &[&str], input: &str, directory: &Path) -> Output {
    let mut command = command("timeout");
    command.args(["60", PROGRAM]).args(arguments).current_dir(directory);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // The tool may end before it reads its input.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    child.wait_with_output().unwrap()
}

/// Expects this exit code, and output or errors that contain these words. Returns the output.
fn assert_ends(output: &Output, code: i32, words: &[&str]) -> String {
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    let all = format!("{text}{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{all}");
    for word in words {
        assert!(all.contains(word), "{word:?} is not in:\n{all}");
    }
    text
}

fn stop(mut server: Server) {
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
}

/// Starts a server with the command that `quorate-server recover` has printed.
fn start_as_told(text: &str, directory: &Path) -> (Server, Client) {
    let told = text.lines().find_map(|line| line.strip_prefix("    quorate-server ")).unwrap();
    let mut command = command(PROGRAM);
    command.args(told.split(' ')).args(["--listen", "127.0.0.1:0"]).current_dir(directory);
    let mut server = Server::start(command, &directory.join("new.log"));
    let client = client(server.announced_address());
    (server, client)
}

fn value(client: &Client, key: &str) -> Option<String> {
    let found = smol::block_on(client.get(key)).unwrap().value;
    found.map(|found| String::from_utf8(found.value).unwrap())
}

fn damage_value(data: &Path, value: &[u8]) {
    let segment = data.join("log/00000000000000000001.log");
    let mut bytes = fs::read(&segment).unwrap();
    let place = bytes.windows(value.len()).position(|found| found == value).unwrap();
    bytes[place] ^= 1;
    fs::write(&segment, bytes).unwrap();
}

fn cluster_id(data: &str, directory: &Path) -> String {
    let checked = tool(&["check", data, "--format", "json"], "", directory);
    let report: serde_json::Value = serde_json::from_slice(&checked.stdout).unwrap();
    report["identity"]["cluster_id"].as_str().unwrap().to_owned()
}

#[test]
fn the_only_copy_that_is_left_serves_every_key_as_a_new_cluster() {
    let mut cluster = Cluster::ready();
    let path = cluster.directory.path().to_owned();
    let leader = cluster.client();
    for number in 0..20 {
        smol::block_on(leader.set(format!("key-{number}"), number.to_string())).unwrap();
    }
    let copy = client(cluster.addresses.client(2)).with_consistency(Consistency::Local);
    wait_for("the last write on node 2", || value(&copy, "key-19"));
    let recover = ["recover", "node-2", "--as-single"];
    let running = format!("in use by pid {}", cluster.server(2).id());
    assert_ends(&tool(&recover, "hostile\n", &path), 3, &[&running]);
    cluster.servers.drain(..).for_each(stop);

    for wrong in ["", "\n", "yes\n", "quorate\n", "hostil", "hostile or not\n"] {
        let refused = tool(&recover, wrong, &path);
        assert_ends(&refused, 2, &["known to be committed", "so nothing was changed"]);
    }
    let refused = tool(&[&recover[..], &["--confirm", "quorate"]].concat(), "hostile\n", &path);
    assert_ends(&refused, 2, &["so nothing was changed"]);
    assert_ends(&tool(&["recover", "node-2"], "hostile\n", &path), 2, &["add --as-single"]);
    assert!(!path.join("node-2-recovered").exists() && !path.join("node-2-recovered-backup").exists());

    let words = ["node 2 of the cluster \"hostile\"", "2 of 3 members had to store a write"];
    let text = assert_ends(&tool(&recover, "hostile\n", &path), 0, &words);
    assert_ends(&tool(&recover, "hostile\n", &path), 2, &["node-2-recovered is not empty"]);
    assert_ne!(cluster_id("node-2", &path), cluster_id("node-2-recovered", &path));

    let (server, client) = start_as_told(&text, &path);
    assert_serves(&client);
    let revision = |key| smol::block_on(client.get(key)).unwrap().value.unwrap().revision;
    smol::block_on(client.set("new", "")).unwrap();
    assert!(revision("new") > revision("key-19") + 1_000_000_000_000, "the old cluster may have gone on");
    for number in 0..20 {
        assert_eq!(value(&client, &format!("key-{number}")), Some(number.to_string()));
    }
    stop(server);
}

#[test]
fn a_damaged_copy_is_recovered_up_to_the_damage_and_only_on_demand() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (server, client) = start_as_told("    quorate-server --data data", path);
    for number in 0..10 {
        smol::block_on(client.set(format!("key-{number}"), format!("value-{number}"))).unwrap();
    }
    stop(server);
    damage_value(&path.join("data"), b"value-7");

    let recover = ["recover", "data", "--as-single", "--confirm", "quorate", "--output", "new"];
    assert_ends(&tool(&recover, "", path), 1, &["is damaged at offset", "add --despite-damage"]);
    assert!(!path.join("new").exists());
    let recovered = tool(&[&recover[..], &["--despite-damage"]].concat(), "", path);
    let text = assert_ends(&recovered, 0, &["Acknowledged writes may be lost"]);
    let (server, client) = start_as_told(&text, path);
    assert_eq!(value(&client, "key-6").as_deref(), Some("value-6"));
    assert_eq!(value(&client, "key-7"), None);
    stop(server);
}

#[test]
fn a_start_of_the_damaged_last_copy_costs_no_key() {
    let cluster = Cluster::start(0);
    let path = cluster.directory.path().to_owned();
    let start = |node| {
        // A node repairs its log only if leaders are elected.
        let mut arguments = cluster.arguments(node);
        let at = arguments.iter().position(|argument| argument == "--leader").unwrap();
        arguments.drain(at..at + 2);
        let mut elected = command(PROGRAM);
        elected.args(arguments);
        Server::start(elected, &path.join(format!("node-{node}.log")))
    };
    let servers = [1, 2, 3].map(start);
    let addresses = [1, 2, 3].map(|node| cluster.addresses.client(node).to_string());
    let writer = Client::builder().servers(addresses).deadline(PATIENCE).connect().unwrap();
    for key in ["kept", "broken", "later"] {
        smol::block_on(writer.set(key, format!("value-{key}"))).unwrap();
        wait_for("the write in the log of node 2", || {
            let dumped = tool(&["dump", "node-2"], "", &path);
            String::from_utf8_lossy(&dumped.stdout).contains(&format!("value-{key}")).then_some(())
        });
    }
    servers.into_iter().for_each(stop);
    damage_value(&path.join("node-2"), b"value-broken");
    let server = start(2);
    wait_for("the start", || smol::block_on(client(cluster.addresses.client(2)).status(false)).ok());
    stop(server);

    let recover = ["recover", "node-2", "--as-single", "--confirm", "hostile", "--despite-damage"];
    let text = assert_ends(&tool(&recover, "", &path), 0, &["node-2/damaged/"]);
    let (_server, client) = start_as_told(&text, &path);
    assert_eq!((value(&client, "kept").as_deref(), value(&client, "broken")), (Some("value-kept"), None));
    assert_ends(&tool(&["check", "node-2"], "", &path), 0, &["note: damaged", "recover' reads"]);
}

#[test]
fn a_voter_takes_over_with_its_settings_unchanged_and_both_sides_name_the_split_brain() {
    let mut cluster = Cluster::ready();
    let path = cluster.directory.path().to_owned();
    let old = cluster.client();
    wait_for("a write with a time", || smol::block_on(old.increment("count", 1)).ok());
    let copy = client(cluster.addresses.client(3)).with_consistency(Consistency::Local);
    wait_for("that write on node 3", || value(&copy, "count"));
    stop(cluster.servers.pop().unwrap());
    let recovered = tool(&["recover", "node-3", "--as-single", "--in-place"], "hostile\n", &path);
    assert_ends(&recovered, 0, &["Its last write is from 20", "node-3/old-1"]);
    assert_ends(&tool(&["recover", "node-3", "--as-single", "--in-place"], "", &path), 0, &["already"]);

    let mut unchanged = command(PROGRAM);
    unchanged.args(cluster.arguments(3));
    let _server = Server::start(unchanged, &path.join("new.log"));
    let new = client(cluster.addresses.client(3));
    for side in [&new, &old] {
        assert_serves(side);
        assert!(value(side, "count").is_some());
        wait_for("a split brain", || {
            smol::block_on(side.health()).ok()?.problem(ProblemKind::SplitBrain).cloned()
        });
    }
}
