//! Tests of backups by schedule, of a running node.

use std::fs;
use std::path::Path;

use crate::alone::alone;
use crate::support::{PATIENCE, PROGRAM, Server, assert_serves, client, command, wait_for};
use quorate_client::Client;
use quorate_protocol::ConfigurationChange;
use quorate_server::testing::TestCluster;
use rustix::process::Signal;

const SCHEDULE: [&str; 7] = ["backup", "data", "backups", "--every", "1s", "--keep", "2"];

fn start(arguments: &[&str], directory: &Path, log: &str) -> Server {
    let mut command = command(PROGRAM);
    command.args(arguments).current_dir(directory);
    Server::start(command, &directory.join(log))
}

/// The names in the directory of backups, without that of the lock.
fn backups(directory: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(directory.join("backups")) else { return Vec::new() };
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name != "LOCK").collect()
}

#[test]
fn a_running_node_is_backed_up_by_schedule_until_a_signal_ends_that() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut node = start(&["--listen", "127.0.0.1:0", "--data", "data"], path, "node.log");
    assert_serves(&client(node.announced_address()));

    let mut schedule = start(&SCHEDULE, path, "schedule.log");
    schedule.wait_logged(" is complete: ");
    let mut second = start(&SCHEDULE, path, "second.log");
    assert_eq!(second.wait_end().code(), Some(3), "{}", second.log());
    assert!(second.log().contains(&format!("in use by pid {}, backup --every", schedule.id())));
    wait_for("three backups", || {
        schedule.assert_running();
        (schedule.log().matches(" is complete: ").count() >= 3).then_some(())
    });
    schedule.signal(Signal::TERM);
    assert_eq!(schedule.wait_end().code(), Some(0), "{}", schedule.log());

    let left = backups(path);
    assert_eq!(left.len(), 2, "{left:?}");
    for name in left {
        let checked = command(PROGRAM).arg("check").arg(path.join("backups").join(&name)).output().unwrap();
        assert!(checked.status.success(), "{name}");
    }
    node.assert_running();
}

#[test]
fn every_tool_says_that_a_node_was_removed_and_the_schedule_keeps_the_last_good_backup() {
    const REMOVED: &str = "the node was removed from the cluster";
    let Some(()) = alone() else { return };
    let tool = |line: &str, path: &Path| {
        let output = command(PROGRAM).args(line.split(' ')).current_dir(path).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    // The members do not wait for a removed node. If it is slow, it misses the entry.
    let (cluster, data) = wait_for("a removal that reaches the node", || {
        let mut cluster = TestCluster::builder(3, 2).patience(PATIENCE).start().unwrap();
        let (path, leader) = (cluster.directory().to_owned(), cluster.leader().unwrap());
        let node = cluster.nodes().find(|node| *node != leader).unwrap();
        let data = format!("node-{node}");
        fs::create_dir(path.join("backups")).unwrap();
        assert!(!tool(&format!("backup {data} backups/2020-01-01T000000Z"), &path).contains("warning"));
        let client = Client::builder().servers(cluster.addresses()).deadline(PATIENCE).connect().unwrap();
        smol::block_on(client.configure(ConfigurationChange::Remove { node })).ok()?;
        cluster.stop(node).unwrap();
        let checked = tool(&format!("check {data} --format json"), &path);
        let checked: serde_json::Value = serde_json::from_str(&checked).unwrap();
        (checked["membership"]["replicas"] == 2).then(|| {
            assert!(checked["ok"] == true && checked["doubt"] == "removed", "{checked}");
            (cluster, data)
        })
    });
    let path = cluster.directory();
    for line in [
        &format!("check {data}"),
        &format!("backup {data} single"),
        "check single",
        "restore single --data restored",
        &format!("recover {data} --as-single --confirm test"),
    ] {
        let said = tool(line, path);
        assert!(said.contains(REMOVED) && !said.contains("nothing is wrong"), "{line}: {said}");
    }
    // This is a backup as earlier releases have made it.
    fs::remove_file(path.join("single/doubt")).unwrap();
    assert!(tool("restore single --data again", path).contains(REMOVED));

    let mut schedule =
        start(&["backup", &data, "backups", "--every", "1s", "--keep", "1"], path, "schedule.log");
    wait_for("two warnings", || (schedule.log().matches(REMOVED).count() >= 2).then_some(()));
    schedule.signal(Signal::TERM);
    schedule.wait_end();
    let log = schedule.log();
    assert!(
        log.contains(" WARN backup ") && log.contains("no node runs on") && !log.contains("complete"),
        "{log}"
    );
    let (good, doubtful): (Vec<_>, Vec<_>) = backups(path).into_iter().partition(|name| name.ends_with('Z'));
    assert_eq!((good, doubtful.len()), (vec!["2020-01-01T000000Z".to_owned()], 1));
}

#[test]
fn a_restart_makes_no_backup_before_the_newest_one_is_one_interval_old() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut node = start(&["--listen", "127.0.0.1:0", "--data", "data"], path, "node.log");
    assert_serves(&client(node.announced_address()));
    let mut daily = SCHEDULE;
    daily[4] = "1d";
    for log in ["first.log", "second.log"] {
        let mut schedule = start(&daily, path, log);
        schedule.wait_logged("the next backup is due at ");
        schedule.signal(Signal::TERM);
        assert_eq!(schedule.wait_end().code(), Some(0), "{}", schedule.log());
    }
    assert_eq!(backups(path).len(), 1);
}

#[test]
fn a_schedule_names_the_backups_of_a_former_cluster_once() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let notices = ["former", "present"].map(|data| {
        let mut node = start(&["--listen", "127.0.0.1:0", "--data", data], path, &format!("{data}.log"));
        assert_serves(&client(node.announced_address()));
        let arguments = ["backup", data, "backups", "--every", "1s", "--keep", "1"];
        let mut schedule = start(&arguments, path, &format!("{data}-schedule.log"));
        wait_for("three backups", || (schedule.log().matches(" is complete: ").count() >= 3).then_some(()));
        schedule.signal(Signal::TERM);
        assert_eq!(schedule.wait_end().code(), Some(0), "{}", schedule.log());
        schedule.log().matches("backups of a former cluster").count()
    });
    assert_eq!((notices, backups(path).len()), ([0, 1], 2));
}

#[test]
fn a_schedule_for_a_directory_that_does_not_exist_ends_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let mut schedule = start(&SCHEDULE, directory.path(), "schedule.log");
    assert_eq!(schedule.wait_end().code(), Some(1), "{}", schedule.log());
    assert!(schedule.log().contains("cannot read data"), "{}", schedule.log());
    assert!(!directory.path().join("backups").exists());
}

#[test]
fn a_schedule_goes_on_while_there_is_nothing_to_back_up() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    fs::create_dir(path.join("data")).unwrap();
    let mut schedule = start(&SCHEDULE, path, "schedule.log");
    schedule.wait_logged("backup failed: data is not a data directory");
    let mut node = start(&["--listen", "127.0.0.1:0", "--data", "data"], path, "node.log");
    assert_serves(&client(node.announced_address()));
    schedule.wait_logged(" is complete: ");
    schedule.signal(Signal::INT);
    assert_eq!(schedule.wait_end().code(), Some(0), "{}", schedule.log());
}
