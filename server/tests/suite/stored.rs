//! Tests that today's server goes on with the data and the settings of released versions.
//!
//! [`stored/README.md`](../stored/README.md) says what each archive holds, and how to make one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::local;
use crate::support::{AT_ONCE, Addresses, PATIENCE, PROGRAM, Server, client, command, wait_for};
use quorate_client::blocking::{Wait, iter};
use quorate_client::{Acks, Client, Consistency, Error, Ttl, ValueKind, prefix};
use rustix::process::Signal;
use tempfile::TempDir;

/// Each release, and the revision of the key `counter` in the cluster of three nodes whose data this release
/// has written.
const RELEASES: [(&str, u64); 8] = [
    ("0.1.0", 83),
    ("0.1.1", 83),
    ("0.1.2", 83),
    ("0.1.3", 464),
    ("0.1.4", 464),
    ("0.1.5", 474),
    ("0.1.6", 474),
    ("0.1.7", 474),
];

/// Keys with their values.
type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// Unpacks the data of a release into a new directory.
fn unpack(release: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/stored/{release}.tar.gz"));
    let packed = directory.path().join("packed");
    fs::create_dir(&packed).unwrap();
    run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(&packed));
    // The archive has equal files only once, as hard links. `cp` makes separate files of them.
    run(Command::new("cp").arg("-r").arg(packed.join(".")).arg(directory.path()));
    directory
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// All keys, in the state that `client` reads.
fn contents(client: &Client) -> Contents {
    iter(client.scan(prefix(b""))).map(Result::unwrap).map(|item| (item.key, item.value)).collect()
}

/// The keys `PREFIX/1` to `PREFIX/LAST` with their values. The stored clusters of one and of two nodes have
/// such keys.
fn numbered(prefix: &str, last: u8) -> Contents {
    let numbers = 1..=last;
    numbers.map(|number| (format!("{prefix}/{number}").into(), format!("value {number}").into())).collect()
}

/// The keys `key/…` with their values.
fn imported() -> Contents {
    let value = |key: usize| format!("value {key} of round 2 {}", "abcdefghij".repeat(key % 7));
    (0..6000).map(|key| (format!("key/{key:05}").into(), value(key).into())).collect()
}

/// The first keys `key/…`, with the values that they were first given.
fn first_round(keys: usize) -> Contents {
    let value = |key: usize| format!("value {key} of round 0 {}", "abcdefghij".repeat(key % 7));
    (0..keys).map(|key| (format!("key/{key:05}").into(), value(key).into())).collect()
}

/// The keys and values in the stored cluster of three nodes, and also in the stored backup.
fn kept() -> Contents {
    let mut kept = imported();
    kept.insert("grüße/日本 🦀".into(), "Zürich".into());
    kept.insert("empty".into(), "".into());
    kept.insert("binary".into(), vec![0xFF; 300]);
    kept.insert("counter".into(), "1".into());
    kept
}

/// Starts a cluster of one with the stored data, twice. The cluster must have exactly the expected keys, and
/// the second start must also find the key that was written after the first one.
fn assert_goes_on(stored: &Path, data: &str, mut expected: Contents) {
    for round in 0..2 {
        let mut server = start_single(stored, data);
        let client = client(server.announced_address());
        assert!(contents(&client) == expected, "{data}, start {round}: other keys");
        client.set("round", round.to_string()).wait().unwrap();
        expected.insert("round".into(), round.to_string().into());
        stop(&mut server);
    }
}

fn start_single(stored: &Path, data: &str) -> Server {
    let mut command = command(PROGRAM);
    command.args(["--data", data, "--listen", "127.0.0.1:0"]).current_dir(stored);
    Server::start(command, &stored.join("printed"))
}

fn stop(server: &mut Server) {
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
}

/// The nodes of a stored cluster, at addresses that they did not have before.
struct Nodes {
    stored: TempDir,
    addresses: Addresses,
    /// The directory that has the data of each node.
    name: &'static str,
    count: u8,
    settings: &'static [&'static str],
    servers: Vec<Server>,
}

impl Nodes {
    fn new(release: &str, name: &'static str, count: u8, settings: &'static [&'static str]) -> Self {
        let (stored, addresses) = (unpack(release), Addresses::take());
        Self { stored, addresses, name, count, settings, servers: Vec::new() }
    }

    fn data(&self, node: u8) -> PathBuf {
        self.stored.path().join(self.name).join(node.to_string())
    }

    /// Starts all nodes, and returns a client of them when they answer linearizable reads.
    fn start(&mut self) -> Client {
        self.start_first(self.count)
    }

    fn start_first(&mut self, count: u8) -> Client {
        self.servers = (1..=count).map(|node| self.start_node(node)).collect();
        let servers = (1..=count).map(|node| self.addresses.client(node).to_string());
        let client = Client::builder().servers(servers).deadline(AT_ONCE).connect().unwrap();
        wait_for("a read", || {
            self.servers.iter_mut().for_each(Server::assert_running);
            client.get("counter").wait().ok()
        });
        client.with_deadline(PATIENCE)
    }

    fn start_node(&self, node: u8) -> Server {
        let mut command = command(PROGRAM);
        command.args(self.settings).arg("--data").arg(self.data(node));
        command.args(["--id", &node.to_string(), "--quorum", "2", "--segment-mib", "1"]);
        command.args(["--checkpoint-mib", "1", "--checkpoint-mib-per-second", "0"]);
        command.args(["--listen", &self.addresses.client(node).to_string()]);
        for replica in 1..=self.count {
            command.args(["--replica", &format!("{replica}={}", self.addresses.peer(replica))]);
        }
        Server::start(command, &self.stored.path().join(format!("printed-{node}")))
    }

    /// A client that reads what one node itself has.
    fn local(&self, node: u8) -> Client {
        let builder = Client::builder().servers([self.addresses.client(node).to_string()]).discover(false);
        builder.consistency(Consistency::Local).deadline(PATIENCE).connect().unwrap()
    }

    fn assert_each_has(&self, expected: &Contents) {
        for node in 1..=self.count {
            let local = self.local(node);
            wait_for("the same keys on each node", || (contents(&local) == *expected).then_some(()));
            let status = local.status(false).wait().unwrap();
            assert!(status.view().formed && status.view().voting, "node {node}");
        }
    }

    fn stop(&mut self) {
        self.servers.iter_mut().for_each(stop);
    }
}

#[test]
fn a_single_node_that_was_killed_goes_on() {
    for (release, _) in RELEASES {
        assert_goes_on(unpack(release).path(), "one", numbered("one", 5));
    }
}

#[test]
fn a_backup_is_restored_whole() {
    for (release, _) in RELEASES {
        let stored = unpack(release);
        run(command(PROGRAM).args(["restore", "backup", "--data", "new"]).current_dir(stored.path()));
        assert_goes_on(stored.path(), "new", kept());
    }
}

#[test]
fn a_backup_in_a_tar_file_is_restored_whole() {
    for (release, _) in &RELEASES[4..] {
        let stored = unpack(release);
        run(command(PROGRAM).args(["restore", "backup.tar", "--data", "new"]).current_dir(stored.path()));
        assert_goes_on(stored.path(), "new", kept());
    }
}

#[test]
fn an_archive_is_restored_to_its_end_to_an_index_and_to_a_time() {
    let mut before_delete = first_round(500);
    before_delete.insert("first".into(), "1".into());
    let mut at_end = before_delete.clone();
    at_end.retain(|key, _| !key.starts_with(b"key/001"));
    at_end.insert("last".into(), "1".into());
    for (release, _) in &RELEASES[7..] {
        let stored = unpack(release);
        let tool = |arguments: &[&str]| run(command(PROGRAM).args(arguments).current_dir(stored.path()));
        tool(&["check", "archive"]);
        tool(&["restore", "archive", "--data", "end"]);
        assert_goes_on(stored.path(), "end", at_end.clone());
        let moment = fs::read_to_string(stored.path().join("archive.moment")).unwrap();
        let (index, time) = moment.trim().split_once(' ').unwrap();
        for (data, before) in [("index", index), ("time", time)] {
            tool(&["restore", "archive", "--before", before, "--data", data]);
            assert_goes_on(stored.path(), data, before_delete.clone());
        }
    }
}

#[test]
fn a_node_that_was_recovered_in_place_goes_on_alone_with_its_old_settings() {
    for (release, _) in &RELEASES[4..] {
        let nodes = Nodes::new(release, "three", 3, &["--cluster", "kept"]);
        fs::remove_dir_all(nodes.data(3)).unwrap();
        fs::rename(nodes.stored.path().join("recovered"), nodes.data(3)).unwrap();
        let mut server = nodes.start_node(3);
        let client = client(server.announced_address());
        assert!(contents(&client) == kept(), "{release}: other keys");
        client.set("alone", "1").wait().unwrap();
        stop(&mut server);
    }
}

#[test]
#[ignore = "slow: opens several nodes of each release"]
fn a_configured_leader_and_its_follower_go_on_with_durability_os() {
    for (release, _) in RELEASES {
        let mut nodes = Nodes::new(release, "configured", 2, &["--leader", "1", "--durability", "os"]);
        let mut expected = numbered("conf", 3);
        for round in 0..2 {
            let client = nodes.start();
            assert!(contents(&client) == expected, "{release}, start {round}: other keys");
            client.set("round", round.to_string()).wait().unwrap();
            expected.insert("round".into(), round.to_string().into());
            nodes.assert_each_has(&expected);
            nodes.stop();
        }
    }
}

#[test]
#[ignore = "slow: opens several nodes of each release"]
fn three_nodes_are_the_cluster_that_they_were_also_the_one_that_was_killed() {
    for (release, revision) in RELEASES {
        let mut nodes = Nodes::new(release, "three", 3, &["--cluster", "kept"]);
        // A start raises the version in the header, which has 20 bytes.
        let payload = |path| fs::read(path).unwrap().split_off(20);
        let identities = |nodes: &Nodes| [1, 2, 3].map(|node| payload(nodes.data(node).join("identity")));
        let before = identities(&nodes);
        let client = nodes.start();
        let mut expected = kept();
        assert!(contents(&client) == expected, "{release}: other keys");
        nodes.assert_each_has(&expected);

        let counter = client.get("counter").wait().unwrap().value.unwrap();
        assert_eq!(counter.revision, revision);
        let counted = client.set("counter", "2").if_revision(revision).wait().unwrap();
        assert!(counted.is_ok());
        expected.insert("counter".into(), "2".into());
        let all = client.set("empty", "full").acks(Acks::All).wait().unwrap();
        assert_eq!(all.receipt.holders.len(), 3);
        expected.insert("empty".into(), "full".into());
        nodes.stop();

        let client = nodes.start();
        assert!(contents(&client) == expected, "{release}: other keys after a restart");
        nodes.assert_each_has(&expected);
        assert!(identities(&nodes) == before, "a node got another identity");
    }
}

/// The log of this cluster fixes the addresses of its nodes, so they cannot run on free ports. The offline tools
/// read each directory instead.
#[test]
#[ignore = "slow: opens several nodes of each release"]
fn each_node_of_a_cluster_that_has_grown_keeps_its_keys_and_users() {
    // 0.1.0 had no such cluster.
    for (release, _) in &RELEASES[1..] {
        let stored = unpack(release);
        let token = fs::read_to_string(stored.path().join("grown.token")).unwrap();
        let tool = |arguments: &[&str]| run(command(PROGRAM).args(arguments).current_dir(stored.path()));
        for node in 1..=4 {
            let [data, backup, new] = ["grown/", "backup-", "new-"].map(|name| format!("{name}{node}"));
            tool(&["check", &data]);
            tool(&["backup", &data, &backup]);
            tool(&["restore", &backup, "--data", &new]);

            let mut server = start_single(stored.path(), &new);
            let builder = Client::builder().servers([server.announced_address().to_string()]);
            let app = builder.token(&token).deadline(PATIENCE).connect().unwrap();
            let found =
                iter(app.scan(prefix(b"key/"))).map(Result::unwrap).map(|item| (item.key, item.value));
            assert!(found.eq(imported()), "{release}, node {node}: other keys");
            let refused = app.get("last").wait().unwrap_err();
            assert!(matches!(refused, Error::Refused { .. }), "{release}, node {node}: {refused}");
            stop(&mut server);
        }
    }
}

#[test]
#[ignore = "slow: opens several nodes of each release"]
fn shards_keep_their_keys_deadlines_and_kinds_and_can_move_them() {
    for (release, _) in &RELEASES[2..] {
        let stored = unpack(release);
        let mut expected = first_round(2000);
        expected.insert("lasting".into(), "1".into());
        expected.insert("user:7".into(), "\x01\x04name\x03ann\x04city\x07Zürich".into());
        if *release != "0.1.2" {
            expected.insert(b"\xffredis/3/g&third".into(), "database".into());
        }
        for count in 1..=2 {
            let command = local::local(stored.path(), "--port 0 --data sharded");
            let (mut server, _, client) = local::start(command, stored.path());
            expected.insert("counter".into(), count.to_string().into());
            assert!(contents(&client) == expected, "{release}, start {count}: other keys");
            assert!(matches!(client.ttl("lasting").wait().unwrap(), Ttl::Left(_)));
            let hash = iter(client.scan(prefix(b"user:")).entries()).next().unwrap().unwrap();
            assert_eq!(hash.kind, ValueKind::HASH);
            client.increment("counter", 1).wait().unwrap();
            // The release has left shard 2 with more than half of the slots.
            assert_eq!(client.shards().plan().wait().unwrap().is_empty(), count == 2);
            client.shards().rebalance().wait().unwrap();
            stop(&mut server);
        }
    }
}

/// The kinds of files in a data directory, and their versions. Each file begins with both.
fn formats(data: &Path) -> BTreeSet<(Vec<u8>, u32)> {
    let entries = ["", "log", "checkpoint"].map(|part| fs::read_dir(data.join(part)).unwrap());
    let paths = entries.into_iter().flatten().map(|entry| entry.unwrap().path());
    // Temporary files may have no content yet, and LOCK is text.
    let is_whole = |path: &PathBuf| {
        path.is_file() && !path.ends_with("LOCK") && path.extension().is_none_or(|end| end != "tmp")
    };
    let format = |path: PathBuf| {
        let bytes = fs::read(path).unwrap();
        (bytes[..8].to_vec(), u32::from_le_bytes(bytes[8..12].try_into().unwrap()))
    };
    paths.filter(is_whole).map(format).collect()
}

fn checkpoints(data: &Path) -> usize {
    let files = fs::read_dir(data.join("checkpoint")).unwrap().map(|file| file.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|end| end == "ckpt")).count()
}

/// `.ci/upgrade` also starts the release itself.
#[test]
fn the_last_release_can_have_its_files_back() {
    let mut nodes = Nodes::new("0.1.7", "three", 3, &["--cluster", "kept"]);
    let mut known = formats(&nodes.data(1));
    known.insert((b"QRMIDENT".to_vec(), 5)); // The release writes this version in an upgraded region.
    known.insert((b"QRMMEMB\n".to_vec(), 1)); // It writes this file when a member is admitted.
    known.insert((b"QRMCSUM\n".to_vec(), 2)); // It writes this file with each checkpoint.
    known.insert((b"QRMCONT\n".to_vec(), 1)); // It does not look at this file.
    let client = nodes.start_first(2);
    let filler = vec![b'x'; 256 << 10];
    wait_for("a checkpoint of each node", || {
        client.set("filler", &filler).wait().unwrap();
        (1..=2).all(|node| checkpoints(&nodes.data(node)) > 1).then_some(())
    });
    nodes.stop();
    for node in 1..=2 {
        let found = formats(&nodes.data(node));
        assert!(found.is_subset(&known), "node {node}: {found:?}, but the release reads {known:?}");
    }
}

/// The flags that each command had in a release. The first item has the flags that run a node; `restore` takes
/// them, too.
const FLAGS: [(&str, &str); 8] = [
    (
        "",
        "admit-replaced advertise busy-poll-us checkpoint-mib checkpoint-mib-per-second cluster config \
         connections data disk-stall-ms disk-timeout-ms durability election-timeout-ms heartbeat-ms http id \
         id-from-hostname join leader lease-ms listen listen-peers log-retention-mib memory-mib quorum \
         replica segment-mib session-timeout-ms slow-ms tls tls-optional transfer-mib-per-second \
         watch-history-mib shard unfinished-mib stand-in started-file",
    ),
    ("local", "data port quorum regions replicas shards"),
    ("check", "format max-lag"),
    ("dump", "batches checkpoint from full to"),
    ("export", "before database escaped slots"),
    ("backup", "every follow history keep once"),
    ("restore", "before dry-run in-place without-users"),
    ("recover", "as-single confirm despite-damage in-place output"),
];

#[test]
fn every_released_flag_is_still_taken() {
    let [(_, settings), ..] = FLAGS;
    for (tool, flags) in FLAGS.into_iter().chain([("restore", settings)]) {
        let help = command(PROGRAM).args(tool.split_whitespace()).arg("--help").output().unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let words: BTreeSet<&str> = help.split([' ', '\n', ',', '=', '[']).collect();
        let gone: Vec<&str> =
            flags.split(' ').filter(|flag| !words.contains(format!("--{flag}").as_str())).collect();
        assert!(gone.is_empty(), "{tool}: {gone:?}");
    }
}
