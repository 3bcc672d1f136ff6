//! Tests of `quorate-server local`, a cluster of processes on this machine.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use quorate_client::{Client, ConfigurationChange};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{PATIENCE, PROGRAM, Server, command, wait_for};

pub(crate) fn local(directory: &Path, arguments: &str) -> Command {
    let mut command = command(PROGRAM);
    command.arg("local").args(arguments.split(' ')).current_dir(directory);
    command
}

/// Starts a cluster. Returns its process, what it has printed, and a client of the addresses in that text.
pub(crate) fn start(mut command: Command, directory: &Path) -> (Server, String, Client) {
    let log = directory.join("output");
    let output = File::create(&log).unwrap();
    command.stdout(output.try_clone().unwrap()).stderr(output);
    let mut local = Server::spawn(command, &log);
    let printed = wait_for("the overview", || {
        local.assert_running();
        Some(local.log()).filter(|printed| printed.contains("Ctrl-C"))
    });
    let servers = printed.lines().find_map(|line| line.strip_prefix("export QUORATE_SERVERS=")).unwrap();
    let flags = if printed.contains("Shard 2\n") { " --order slot --split-across-slots" } else { "" };
    assert!(printed.contains(&format!("\n  quorate redis --servers {servers}{flags}\n")), "{printed}");
    let client = Client::builder().servers(servers.split(',')).deadline(PATIENCE).connect().unwrap();
    (local, printed, client)
}

fn pid(directory: &Path, name: &str) -> i32 {
    let file = directory.join(format!("cluster/{name}.pid"));
    wait_for("a process id", || fs::read_to_string(&file).ok()?.trim().parse().ok())
}

fn signal(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

/// The number of running processes whose working directory this is.
fn processes_in(directory: &Path) -> usize {
    let directory = directory.canonicalize().unwrap();
    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes
        .filter(|process| process.path().join("cwd").read_link().is_ok_and(|cwd| cwd == directory))
        .count()
}

/// Expects that a start fails with one sentence, and leaves no process.
fn assert_refused(mut command: Command, code: i32, sentence: &str) {
    let directory = command.get_current_dir().unwrap().to_owned();
    let before = processes_in(&directory);
    let output = command.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.contains(sentence) && said.lines().count() == 1, "{command:?}: {said}");
    assert_eq!((output.status.code(), processes_in(&directory)), (Some(code), before), "{said}");
}

#[test]
fn a_local_cluster_outlives_its_leader_keeps_its_data_and_leaves_no_process() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut command = local(directory, "--port 0");
    command.env("QUORATE_LEADER", "9");
    let (mut first, printed, client) = start(command, directory);
    first.wait_logged("the nodes of a local cluster ignore QUORATE_LEADER");
    assert!(
        printed.contains("when 2 of 3 nodes hold it") && printed.contains("cluster/node-3.log"),
        "{printed}"
    );
    smol::block_on(client.set("greeting", "hello")).unwrap();
    assert_refused(local(directory, "--port 0"), 3, &format!("cluster is in use by pid {}", first.id()));

    let killed = pid(directory, "leader");
    signal(killed, Signal::KILL);
    first.wait_logged(&format!("has ended (signal: 9 (SIGKILL)): 'kill -USR1 {}'", first.id()));
    smol::block_on(client.set("greeting", "hello again")).unwrap();
    wait_for("another leader", || (pid(directory, "leader") != killed).then_some(()));
    first.wait_logged(" leads\n");
    signal(pid(directory, "local"), Signal::USR1);
    first.wait_logged("starts again, as process");
    assert_eq!(processes_in(directory), 4);

    signal(pid(directory, "node-1"), Signal::STOP);
    first.signal(Signal::INT);
    assert_eq!((first.wait_end().code(), processes_in(directory)), (Some(0), 0), "{}", first.log());
    let mut files = fs::read_dir(directory.join("cluster")).unwrap().flatten();
    assert!(files.all(|file| file.path().extension().is_none_or(|extension| extension != "pid")));

    for other in ["--port 0 --replicas 5", "--port 0 --quorum 3"] {
        assert_refused(local(directory, other), 3, "has a cluster with --replicas 3 --quorum 2");
    }
    assert_refused(local(directory, "--port 0 --data cluster/node-1"), 3, "the data of a single node");
    let (second, _, client) = start(local(directory, "--port 0 --replicas 3 --quorum 2"), directory);
    assert_eq!(smol::block_on(client.get("greeting")).unwrap().value.unwrap().value, b"hello again");
    signal(pid(directory, "node-1"), Signal::STOP);
    second.signal(Signal::KILL);
    wait_for("the end of all nodes", || (processes_in(directory) == 0).then_some(()));

    // Even a start that fails removes the ids of these processes.
    assert_refused(local(directory, "--port 65535"), 2, "a port above 65535");
    assert!(!directory.join("cluster/leader.pid").exists());
    fs::remove_dir_all(directory.join("cluster/node-3")).unwrap();
    let (third, ..) = start(local(directory, "--port 0"), directory);
    third.wait_logged("node 3 has lost its data, and has no vote until 'quorate admit 3'");
}

#[test]
fn a_local_cluster_states_the_quorum_that_was_set_after_a_node_was_removed() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (mut first, _, client) = start(local(directory, "--port 0"), directory);
    let removal = ConfigurationChange::Remove { node: 1.try_into().unwrap() };
    wait_for("the removal", || {
        // A leader does not remove itself.
        let removed = smol::block_on(client.configure(removal.clone()));
        removed.inspect_err(|_| _ = smol::block_on(client.hand_over(None))).ok()
    });
    signal(pid(directory, "node-1"), Signal::KILL);
    smol::block_on(client.configure(ConfigurationChange::SetQuorum(1))).unwrap();
    first.signal(Signal::INT);
    first.wait_end();
    assert_refused(local(directory, "--port 0 --quorum 2"), 3, "--replicas 3 --quorum 1");
}

#[test]
fn a_local_cluster_that_cannot_start_says_why_and_leaves_no_process() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap();
    fs::write(directory.join("file"), "").unwrap();
    fs::create_dir_all(directory.join("used/node-2/photos")).unwrap();
    for (arguments, code, sentence) in [
        ("--port 0 --replicas 0", 2, "1 to 15 replicas, not 0"),
        ("--port 0 --replicas 100", 2, "1 to 15 replicas, not 100"),
        ("--port 0 --quorum 4", 2, "a quorum of 4 is impossible with 3 replicas"),
        ("--port 65500", 2, "would need a port above 65535"),
        (&format!("--port {}", taken.port()), 2, &format!("cannot listen on {taken}")),
        ("--port 0 --data file/cluster", 1, "cannot create file/cluster"),
        ("--port 0 --data used", 3, "node 2 has ended (used/node-2 is not empty"),
    ] {
        assert_refused(local(directory, arguments), code, sentence);
    }
    let mut unprinted = local(directory, "--port 0 --replicas 1");
    unprinted.stdout(File::options().write(true).open("/dev/full").unwrap());
    assert_refused(unprinted, 1, "cannot print how to reach the cluster");

    let (mut alone, printed, _) = start(local(directory, "--port 0"), directory);
    assert!(printed.contains("1 of 1"), "the kept data decides: {printed}");
    alone.signal(Signal::TERM);
    assert_eq!((alone.wait_end().code(), processes_in(directory)), (Some(0), 0));
}

/// `.ci/run regions` runs them, as that needs the program `quorate`.
#[test]
fn local_regions_refuse_wrong_counts_and_shards_and_say_which_program_they_need() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    for wrong in ["--port 0 --regions 1", "--port 0 --regions 9"] {
        assert_refused(local(directory, wrong), 2, "use 2 to 8");
    }
    // A link, unlike a copy, is never open for writing in a process that another test has just forked.
    let elsewhere = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    fs::hard_link(PROGRAM, elsewhere.path().join("quorate-server")).unwrap();
    let mut alone = command(elsewhere.path().join("quorate-server").to_str().unwrap());
    alone.args(["local", "--port=0", "--regions=2"]).env("PATH", elsewhere.path()).current_dir(directory);
    assert_refused(alone, 1, "regions need the program 'quorate'");
    stop(start(local(directory, "--port 0 --shards 2 --replicas 1"), directory).0, directory);
    assert_refused(local(directory, "--port 0 --regions 2"), 3, "cannot have both shards and regions");
}

fn stop(mut local: Server, directory: &Path) {
    local.signal(Signal::INT);
    assert_eq!((local.wait_end().code(), processes_in(directory)), (Some(0), 0), "{}", local.log());
}

/// Keys of the shards 1, 2 and 3 of three.
const KEYS: [&str; 3] = ["b", "c", "a"];

fn assert_has_keys(client: &Client) {
    for key in KEYS {
        assert_eq!(smol::block_on(client.get(key)).unwrap().value.unwrap().value, key.as_bytes());
    }
}

#[test]
fn a_local_cluster_of_shards_keeps_its_keys_at_other_ports_and_never_starts_without_a_shard() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    for wrong in ["--port 0 --shards 0", "--port 0 --shards 34"] {
        assert_refused(local(directory, wrong), 2, "use 1 to 33, for at most 100 nodes");
    }
    assert_refused(local(directory, "--port 65430 --shards 3"), 2, "a port above 65535");
    let (first, printed, client) = start(local(directory, "--port 0 --shards 3 --replicas 1"), directory);
    assert!(printed.contains("cluster/node-1.log") && printed.contains("Shard 3\n"), "{printed}");
    for (key, shard) in KEYS.into_iter().zip(1..) {
        assert_eq!(smol::block_on(client.set(key, key)).unwrap().token().shard(), Some(shard));
    }
    signal(pid(directory, "shard-2-leader"), Signal::KILL);
    first.wait_logged("node 1 of shard 2 has ended (signal: 9");
    first.signal(Signal::USR1);
    assert_has_keys(&client);
    stop(first, directory);

    assert_refused(local(directory, "--port 0 --shards 2"), 3, "has a cluster with --shards 3");
    let (second, printed, client) = start(local(directory, "--port 0"), directory);
    assert!(printed.contains("'quorate shards' shows them"), "{printed}");
    assert_has_keys(&client);
    stop(second, directory);

    for lost in ["shard-2-node-1", "shard-3-node-1"] {
        fs::remove_dir_all(directory.join("cluster").join(lost)).unwrap();
    }
    let (third, printed, _) = start(local(directory, "--port 0 --shards 2"), directory);
    assert!(printed.contains("quorate shards repair 127.0.0.1:"), "{printed}");
    assert!(printed.contains("Shard 3 is not among these nodes"), "{printed}");
    stop(third, directory);
    fs::remove_dir_all(directory.join("cluster/node-1")).unwrap();
    assert_refused(local(directory, "--port 0"), 3, "no data of shard 1");
}

#[test]
fn a_local_cluster_grows_by_the_commands_that_it_prints() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (first, printed, client) = start(local(directory, "--port 0"), directory);
    assert!(!printed.to_lowercase().contains("shard"), "{printed}");
    KEYS.into_iter().for_each(|key| _ = smol::block_on(client.set(key, key)).unwrap());
    stop(first, directory);

    let (second, printed, client) = start(local(directory, "--port 0 --shards 2"), directory);
    assert_has_keys(&client);
    let new = printed.lines().find_map(|line| line.strip_prefix("  quorate shards add ")).unwrap();
    assert_eq!(smol::block_on(client.shards().add([new])).unwrap(), 2);
    smol::block_on(client.shards().rebalance()).unwrap();
    stop(second, directory);

    let (third, printed, client) = start(local(directory, "--port 0"), directory);
    assert!(!printed.contains("shards add"), "{printed}");
    assert_has_keys(&client);
    assert_eq!(smol::block_on(client.set("a", "again")).unwrap().token().shard(), Some(2));
    stop(third, directory);
}
