//! Tests of the offline tools on the directories of real servers: stopped, damaged and running ones.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use crate::command_line::{self, assert_refused, run};
use crate::support::{AT_ONCE, Addresses, Cluster, PROGRAM, Raw, Server, client, command, request, wait_for};
use quorate_client::{Client, Consistency, Reason};
use quorate_protocol::parse;
use quorate_protocol::request::Operation;
use quorate_protocol::response::{Outcome, Refusal, Response};
use rustix::process::Signal;
use tempfile::TempDir;

use Damage::{Cut, Flip, Remove};

/// Settings for small segments. The MiB of entries between two checkpoints must follow.
const SMALL: &str = "--segment-mib 4 --checkpoint-mib-per-second 0 --checkpoint-mib";

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Expects this exit code, and output that contains these words.
fn assert_prints(output: &Output, code: i32, words: &[&str]) {
    let (text, errors) = (stdout(output), String::from_utf8_lossy(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{text}{errors}");
    for word in words {
        assert!(text.contains(word), "{word:?} is not in:\n{text}{errors}");
    }
}

/// What happens to a file.
#[derive(Clone, Copy)]
enum Damage {
    Flip(u64),
    Cut(u64),
    Remove,
}

impl Damage {
    fn to(self, path: &Path) {
        let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
        match self {
            Flip(offset) => {
                let mut byte = [0];
                file.read_exact_at(&mut byte, offset).unwrap();
                file.write_all_at(&[byte[0] ^ 0x10], offset).unwrap();
            }
            Cut(length) => file.set_len(length).unwrap(),
            Remove => fs::remove_file(path).unwrap(),
        }
    }
}

/// Starts a cluster of one with its data in `directory/data`.
fn start(directory: &Path) -> (Server, Client) {
    start_with(directory, "1")
}

/// Like [`start`], with a checkpoint after every `checkpoint_mib` MiB of entries.
fn start_with(directory: &Path, checkpoint_mib: &str) -> (Server, Client) {
    let mut server =
        command_line::start(&format!("--listen 127.0.0.1:0 --data data {SMALL} {checkpoint_mib}"), directory);
    let client = client(server.announced_address());
    (server, client)
}

fn stop(mut server: Server) {
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
}

/// A directory whose `data` is of a stopped node, with at least three segments and two checkpoints.
fn stopped() -> TempDir {
    static FILES: LazyLock<Contents> = LazyLock::new(run_and_stop);
    let directory = tempfile::tempdir().unwrap();
    write(&FILES, &directory.path().join("data"));
    directory
}

fn run_and_stop() -> Contents {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let value = vec![b'v'; 256 << 10];
    let mut written = 0;
    // A running server removes old segments with a delay, so the files are counted only when no server runs.
    while files(&data, "log", ".log").len() < 3 || files(&data, "checkpoint", ".ckpt").len() < 2 {
        let (server, client) = start_with(directory.path(), "6");
        for number in written..written + 20 {
            smol::block_on(client.set(format!("filler-{}", number % 4), &value)).unwrap();
            smol::block_on(client.set(format!("key-{number}"), "small")).unwrap();
        }
        written += 20;
        smol::block_on(client.delete("key-0")).unwrap();
        stop(server);
    }
    contents(&data)
}

/// The files in a subdirectory of a data directory, oldest first.
fn files(data: &Path, part: &str, suffix: &str) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(data.join(part)) else { return Vec::new() };
    let paths = entries.map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = paths.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
    paths.sort();
    paths
}

/// Every file below a directory, by its path from there.
type Contents = BTreeMap<PathBuf, Vec<u8>>;

fn contents(directory: &Path) -> Contents {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry.unwrap().path();
        let name = Path::new(name(&path));
        if path.is_dir() {
            found.extend(contents(&path).into_iter().map(|(below, bytes)| (name.join(below), bytes)));
        } else {
            found.insert(name.into(), fs::read(&path).unwrap());
        }
    }
    found
}

fn write(contents: &Contents, directory: &Path) {
    for (path, bytes) in contents {
        fs::create_dir_all(directory.join(path).parent().unwrap()).unwrap();
        fs::write(directory.join(path), bytes).unwrap();
    }
}

/// The paths of [`files`] from the data directory.
fn names(data: &Path, part: &str, suffix: &str) -> Vec<String> {
    files(data, part, suffix).iter().map(|path| format!("{part}/{}", name(path))).collect()
}

fn json(output: &Output) -> serde_json::Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

#[test]
fn a_healthy_directory_has_nothing_wrong_and_is_not_changed_by_looking() {
    let directory = stopped();
    let before = contents(directory.path());
    let checked = run("check data", directory.path());
    let words = [
        "cluster     quorate",
        "1 replica, quorum 1",
        "formed",
        "vote        term ",
        "for node 1",
        "BLAKE3",
        "nothing is wrong",
    ];
    assert_prints(&checked, 0, &words);
    let report = json(&run("check data --format json", directory.path()));
    assert_eq!(report["ok"], true);
    assert_eq!(report["checkpoints"].as_array().unwrap().len(), 2);
    assert_eq!(report["identity"]["members"][0]["node"], 1);
    assert!(report["log"]["last"].as_u64() >= report["log"]["committed"].as_u64());
    let dumped = run("dump data", directory.path());
    assert_prints(&dumped, 0, &["delete \"key-0\"", "= \"small\""]);
    assert_prints(&run("dump data --checkpoint", directory.path()), 0, &["\"filler-0\" = \"vvv"]);
    assert_prints(&run("backup data copy", directory.path()), 0, &["known to be committed up to"]);
    fs::remove_dir_all(directory.path().join("copy")).unwrap();
    assert!(before == contents(directory.path()), "a tool has changed the directory");
    // The server can still use the directory.
    let (server, client) = start(directory.path());
    assert!(smol::block_on(client.get("key-1")).unwrap().value.is_some());
    stop(server);
}

#[test]
#[ignore = "slow: runs many real commands"]
fn each_kind_of_damage_is_named_with_file_and_offset_and_all_of_them_at_once() {
    let directory = stopped();
    let path = directory.path();
    let data = path.join("data");
    let healthy = contents(&data);
    let [first, second, third, ..] = &names(&data, "log", ".log")[..] else { panic!("too few segments") };
    let newest = &names(&data, "checkpoint", ".ckpt").pop().unwrap();
    let length = fs::metadata(data.join(newest)).unwrap().len();
    let footer = format!(" at offset {}: the end of the file is damaged or missing", length - 76);
    let third = third.trim_start_matches("log/").trim_start_matches('0').trim_end_matches(".log");
    let gap = format!("but a segment with entry {third} follows");
    let damages: [(&str, Damage, &[&str]); 8] = [
        (newest, Flip(100), &[newest, "at offset 48: a block's checksum is wrong"]),
        ("vote-b", Flip(30), &["vote-b at offset 0: its checksum is wrong", "the other copy counts"]),
        (
            first,
            Flip(4096 + 100),
            &[&format!("{first} at offset 4096: an invalid batch, followed by a valid")],
        ),
        (second, Flip(20), &[&format!("{second} at offset 0: no segment header")]),
        ("identity", Flip(30), &["identity at offset 0: its checksum is wrong"]),
        (newest, Flip(length - 30), &[&format!("{newest}{footer}")]),
        (second, Remove, &[first, "the log ends here at entry", &gap]),
        (second, Cut(9000), &[second, "at offset 9000: the file ends here"]),
    ];
    // The check must not stop at the first problem.
    for together in damages.chunks(1).chain([&damages[..4]]) {
        write(&healthy, &data);
        together.iter().for_each(|(file, damage, _)| damage.to(&data.join(file)));
        let before = contents(&data);
        let checked = run("check data", path);
        together.iter().for_each(|(.., words)| assert_prints(&checked, 1, words));
        assert_prints(&checked, 1, &[if together.len() == 4 { "4 things are wrong" } else { "WRONG: " }]);
        assert!(before == contents(&data), "check has changed the directory");
    }
    // About the damaged checkpoint, `check` reports that the older checkpoint and the log still hold all
    // data. So a server must start with this data.
    write(&healthy, &data);
    Flip(100).to(&data.join(newest));
    for _ in 0..2 {
        let (server, client) = start(path);
        assert!(smol::block_on(client.get("key-1")).unwrap().value.is_some());
        stop(server);
        assert_prints(&run("check data", path), 0, &["nothing is wrong"]);
    }
}

#[test]
fn what_a_crash_leaves_is_noted_and_not_wrong() {
    let directory = stopped();
    let data = directory.path().join("data");
    let newest = files(&data, "log", ".log").pop().unwrap();
    let mut bytes = fs::read(&newest).unwrap();
    // The file may have held another segment before. Those of its sectors have another generation in their stamps.
    let is_written = |sector: &[u8]| sector[511] != 0 && sector[508..510] == bytes[48..50];
    let end = (bytes.chunks(512).rposition(is_written).unwrap() as u64 + 1) * 512;
    bytes[end as usize..].fill(0);
    fs::write(&newest, bytes).unwrap();
    let file = OpenOptions::new().write(true).open(&newest).unwrap();
    file.write_all_at(b"the beginning of a batch", end).unwrap();
    fs::write(data.join("log/roll.tmp"), "x").unwrap();
    fs::write(data.join("identity.tmp"), "x").unwrap();
    fs::write(data.join("checkpoint/00000000000000099999.tmp"), "x").unwrap();
    let torn =
        format!("note: log/{} at offset {end}: a write of 24 bytes that a crash has torn", name(&newest));
    let words = [&torn, "note: log/roll.tmp", "note: identity.tmp", "99999.tmp", "nothing is wrong"];
    assert_prints(&run("check data", directory.path()), 0, &words.map(|word| word as &str));
    // The server must start on a state that the check has accepted, and truncate the torn end.
    let (server, client) = start(directory.path());
    assert!(smol::block_on(client.get("key-1")).unwrap().value.is_some());
    server.wait_logged("removed an incomplete write from the end of the log");
    stop(server);
}

/// The checkpoints are intact, so only the entries after the newest one are lost. They may have been
/// acknowledged, so the loss must be noticed.
#[test]
fn a_log_or_its_end_that_is_missing_is_missed_by_check_backup_and_the_server_alike() {
    let directory = stopped();
    let path = directory.path();
    let data = path.join("data");
    let healthy = contents(&data);
    let newest = &*names(&data, "log", ".log").pop().unwrap();
    for (removed, missing) in [
        ("log", "log"),
        ("log/*", "log"),
        (newest, newest),
        ("log/*.log", newest),
        ("log/newest", "log/newest"),
    ] {
        write(&healthy, &data);
        assert!(
            command("sh")
                .args(["-c", &format!("rm -r {removed}")])
                .current_dir(&data)
                .status()
                .unwrap()
                .success()
        );
        let before = contents(&data.join("log"));
        let wrong = format!("WRONG: {missing}: ");
        let words = [wrong.as_str(), " is missing", "no node starts with this directory (exit code 4)"];
        assert_prints(&run("check data", path), 1, &words);
        assert!(!run("backup data copy", path).status.success(), "{removed}: a backup of the rest");
        fs::remove_dir_all(path.join("copy")).unwrap();
        let mut server = command_line::start("--listen 127.0.0.1:0 --data data", path);
        assert_eq!(server.wait_end().code(), Some(4), "{removed}: {}", server.log());
        assert!(server.log().contains(&format!("{missing}: ")), "{removed}: {}", server.log());
        assert!(before == contents(&data.join("log")), "{removed}: what is left of the log was changed");
    }
}

#[test]
fn a_dump_goes_on_behind_what_is_damaged_and_a_closed_pipe_ends_it_quietly() {
    let directory = stopped();
    let data = directory.path().join("data");
    let lines = |output: &Output| stdout(output).lines().filter(|line| !line.starts_with("--")).count();
    let whole = run("dump data", directory.path());
    let log = json(&run("check data --format json", directory.path()))["log"].clone();
    let (first, last) = (log["first"].as_u64().unwrap(), log["last"].as_u64().unwrap());
    assert_eq!(lines(&whole) as u64, last - first + 1);
    let [from, to] = [last - 3, last - 1].map(|index| index.to_string());
    assert_eq!(lines(&run(&format!("dump data --from {from} --to {to}"), directory.path())), 3);
    let batches = run(&format!("dump data --batches --from {from}"), directory.path());
    assert_prints(&batches, 0, &["segment from entry", "no entries; durable up to "]);

    Flip(4096 + 100).to(&files(&data, "log", ".log")[0]);
    let damaged = run("dump data", directory.path());
    assert_prints(&damaged, 1, &["!! ", "is damaged at offset 4096"]);
    let left = stdout(&damaged).lines().filter(|line| !line.starts_with("!!")).count() as u64;
    assert!(left > 0 && left < last - first + 1, "{left} of {}", last - first + 1);
    assert!(stdout(&damaged).lines().last().unwrap().starts_with(&format!("{last:>10}")));

    let newest = files(&data, "checkpoint", ".ckpt").pop().unwrap();
    let keys = stdout(&run("dump data --checkpoint", directory.path())).lines().count();
    Flip(fs::metadata(&newest).unwrap().len() - 100).to(&newest);
    let damaged = run("dump data --checkpoint", directory.path());
    assert_prints(&damaged, 1, &["!! ", "a block's checksum is wrong", "filler-0"]);
    assert!(stdout(&damaged).lines().count() < keys + 2);

    let mut dump = command(PROGRAM);
    dump.args(["dump", "data", "--full"])
        .current_dir(directory.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = dump.spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), &*output.stderr), (Some(0), &b""[..]));
}

#[test]
fn wrong_use_is_told_before_anything_is_written() {
    let directory = stopped();
    let path = directory.path();
    fs::create_dir(path.join("empty")).unwrap();
    fs::create_dir(path.join("full")).unwrap();
    fs::write(path.join("full/cat.jpg"), "a cat").unwrap();
    fs::write(path.join("new.toml"), "# two copies\nquorum = 2\n").unwrap();
    let joined = "id = 3\njoin = \"127.0.0.1:7401\"\nlisten-peers = \"127.0.0.1:7503\"\ndata = \"new\"\n";
    fs::write(path.join("joined.toml"), joined).unwrap();
    assert_prints(&run("backup data copy", path), 0, &[]);
    let before = contents(path);
    for (arguments, code, words) in [
        ("check nowhere", 2, "cannot read nowhere"),
        ("check full", 2, "neither a data directory nor a backup"),
        ("dump empty", 2, "neither a data directory nor a backup"),
        ("dump data --from 9 --to 3", 2, "after"),
        ("dump data --checkpoint 3", 2, "there is no checkpoint"),
        ("backup data full", 2, "full is not empty, it has \"cat.jpg\""),
        ("backup empty new", 2, "not a data directory"),
        ("restore empty --data new", 2, "is not a backup"),
        ("restore data --data new", 2, "is a data directory, not a backup"),
        ("restore data --data new --quorum 2", 2, "there is no other node"),
        ("restore data --data new --config new.toml", 2, "new.toml has quorum at line 2"),
        ("restore data --config joined.toml", 2, "joined.toml has join at line 2"),
    ] {
        assert_refused(&run(arguments, path), code, &[words]);
    }
    for arguments in [
        "check",
        "backup data",
        "backup data new --keep 3",
        "backup data new --every 6",
        "--id 1 check data",
        "check data x",
    ] {
        assert_eq!(run(arguments, path).status.code(), Some(2), "{arguments:?}");
    }
    for (arguments, code) in [
        ("--data new.toml", 1),
        ("--data new.toml/below/data", 1),
        ("backup data new.toml", 2),
        ("backup data new.toml --every 1h", 1),
        ("restore copy --data new.toml", 2),
    ] {
        assert_refused(&run(arguments, path), code, &[": new.toml is a file, but a directory is needed"]);
    }
    assert_refused(&run("check full/cat.jpg", path), 2, &["neither a directory nor a tar file"]);
    assert!(before == contents(path) && !path.join("new").exists());
    // Settings in the environment are for servers. Of the offline commands, only `restore` uses them.
    let mut with_environment = command(PROGRAM);
    with_environment.args(["check", "data"]).env("QUORATE_ID", "70").env("QUORATE_CONFIG", "nowhere");
    assert_prints(&with_environment.current_dir(path).output().unwrap(), 0, &["nothing is wrong"]);
}

#[test]
fn a_running_nodes_directory_is_not_checked_but_its_backup_is() {
    let directory = tempfile::tempdir().unwrap();
    let (server, client) = start(directory.path());
    smol::block_on(client.set("key", "value")).unwrap();
    let holder = format!("in use by pid {}, node 1", server.id());
    assert_refused(&run("check data", directory.path()), 3, &[&holder, "make a backup and check the backup"]);
    assert_prints(&run("backup data copy", directory.path()), 0, &["entries 1 to 2"]);
    assert_prints(&run("check copy", directory.path()), 0, &["backup copy", "nothing is wrong"]);
    assert_prints(&run("dump copy", directory.path()), 0, &["set \"key\" = \"value\""]);
    stop(server);
}

#[test]
fn a_backup_that_is_unfinished_or_damaged_is_refused_and_no_node_runs_on_one() {
    let directory = stopped();
    let path = directory.path();
    assert_prints(&run("backup data good", path), 0, &["checkpoint  entry"]);
    let good = path.join("good");
    let restore = |from: &str| run(&format!("restore {from} --data new"), path);

    assert_refused(
        &run("--data good", path),
        3,
        &["good is a backup", "quorate-server restore good --data DIR"],
    );

    write(&contents(&good), &path.join("unfinished"));
    fs::rename(path.join("unfinished/backup"), path.join("unfinished/backup.tmp")).unwrap();
    assert_refused(&restore("unfinished"), 2, &["was not finished: make it again"]);
    assert_prints(&run("check unfinished", path), 1, &["the backup was not finished"]);

    let last = &*names(&good, "log", ".log").pop().unwrap();
    let checkpoint = &*names(&good, "checkpoint", ".ckpt").pop().unwrap();
    for (kind, file, damage) in [
        ("no-log", last, Remove),
        ("no-checkpoint", checkpoint, Remove),
        ("rotten", last, Flip(4096 + 80)),
        ("manifest", "backup", Flip(40)),
    ] {
        write(&contents(&good), &path.join(kind));
        damage.to(&path.join(kind).join(file));
        let refused = restore(kind);
        assert_eq!(refused.status.code(), Some(1), "{kind}");
        assert_prints(&run(&format!("check {kind}"), path), 1, &["WRONG", "cannot be restored"]);
    }
    assert_refused(&restore("manifest"), 1, &["backup is damaged", "'quorate-server check' says what to do"]);
    assert!(!path.join("new").exists());
    assert_prints(&restore("good"), 0, &["restored new", "keys after entry"]);
    assert_refused(&restore("good"), 2, &["new is not empty"]);
}

/// Writes until told to stop: small keys with ascending numbers, and values large enough to fill segments.
fn load(client: &Client, stop: &AtomicBool, acknowledged: &AtomicU64, index: &AtomicU64) {
    let value = vec![b'v'; 64 << 10];
    for number in 0.. {
        if stop.load(Ordering::Acquire) {
            return;
        }
        smol::block_on(client.set(format!("filler-{}", number % 8), &value)).unwrap();
        let written = smol::block_on(client.set(format!("key-{number:06}"), number.to_string())).unwrap();
        index.store(written.revision(), Ordering::Release);
        acknowledged.store(number + 1, Ordering::Release);
    }
}

#[test]
#[ignore = "slow: makes many writes"]
fn backups_of_a_loaded_node_hold_every_acknowledged_write_while_it_rolls_and_checkpoints() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let (server, client) = start(path);
    let end = AtomicBool::new(false);
    let acknowledged = AtomicU64::new(0);
    let index = AtomicU64::new(0);
    let mut segments = std::collections::BTreeSet::new();
    let mut checkpoints = std::collections::BTreeSet::new();
    thread::scope(|scope| {
        scope.spawn(|| load(&client, &end, &acknowledged, &index));
        // The server announces its address before it has any data to back up.
        wait_for("a write", || (index.load(Ordering::Acquire) > 0).then_some(()));
        let mut rounds = 0;
        // The backups continue until new segments and checkpoints have appeared between them.
        while rounds < 12 || segments.len() < 4 || checkpoints.len() < 4 {
            let before = index.load(Ordering::Acquire);
            let to = format!("backup-{rounds}");
            assert_prints(&run(&format!("backup data {to}"), path), 0, &["known to be committed up to"]);
            let checked = run(&format!("check {to} --format json"), path);
            assert_eq!(checked.status.code(), Some(0), "{}", stdout(&checked));
            let report = json(&checked);
            let last = report["backup"]["last"].as_u64().unwrap();
            assert!(last >= before, "entry {before} was acknowledged, the backup ends at {last}");
            segments.extend(names(&path.join(&to), "log", ".log"));
            checkpoints.extend(names(&path.join(&to), "checkpoint", ".ckpt"));
            fs::remove_dir_all(path.join(&to)).unwrap();
            rounds += 1;
            assert!(rounds < 2000, "the node neither rolls nor checkpoints: {segments:?} {checkpoints:?}");
        }
        end.store(true, Ordering::Release);
    });
    stop(server);
}

/// Three nodes with small segments, to be restored and started.
struct Restored {
    cluster: Cluster,
}

impl Restored {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { cluster: Cluster { servers: Vec::new(), addresses: Addresses::take(), directory } }
    }

    fn arguments(&self, node: u8) -> Vec<String> {
        let small = SMALL.split(' ').chain(["1"]).map(str::to_owned);
        self.cluster.arguments(node).into_iter().chain(small).collect()
    }

    fn restore(&self, node: u8, from: &Path) -> Output {
        run(
            &format!("restore {} {}", from.display(), self.arguments(node).join(" ")),
            self.cluster.directory.path(),
        )
    }

    fn start(&mut self) {
        self.cluster.servers.clear();
        self.start_nodes(1..=3);
    }

    fn start_nodes(&mut self, nodes: impl IntoIterator<Item = u8>) {
        for node in nodes {
            let mut command = command(PROGRAM);
            command.args(self.arguments(node));
            let log = self.cluster.directory.path().join(format!("node-{node}.log"));
            self.cluster.servers.push(Server::start(command, &log));
        }
    }

    fn data(&self, node: u8) -> PathBuf {
        self.cluster.directory.path().join(format!("node-{node}"))
    }

    fn stop(&mut self) {
        self.cluster.servers.drain(..).for_each(stop);
    }
}

#[test]
fn three_nodes_restored_from_a_running_nodes_backup_have_every_write_acknowledged_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let (server, source) = start(directory.path());
    let end = AtomicBool::new(false);
    let acknowledged = AtomicU64::new(0);
    let index = AtomicU64::new(0);
    let mut before = 0;
    thread::scope(|scope| {
        scope.spawn(|| load(&source, &end, &acknowledged, &index));
        wait_for("two checkpoints", || {
            (files(&directory.path().join("data"), "checkpoint", ".ckpt").len() == 2).then_some(())
        });
        before = acknowledged.load(Ordering::Acquire);
        assert_prints(&run("backup data copy", directory.path()), 0, &[]);
        end.store(true, Ordering::Release);
    });
    stop(server);
    assert!(before > 0);

    let mut restored = Restored::new();
    let mut states = Vec::new();
    for node in 1..=3 {
        let output = restored.restore(node, &directory.path().join("copy"));
        assert_prints(&output, 0, &["are known to have been committed", "restore every other node"]);
        states.push(stdout(&output).lines().find(|line| line.starts_with("  state ")).unwrap().to_owned());
        assert_prints(
            &run(&format!("check {}", restored.data(node).display()), directory.path()),
            0,
            &["origin", "not formed yet"],
        );
    }
    assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "{states:?}");

    restored.start();
    restored.cluster.wait_ready();
    let value =
        |client: &Client, key: &str| smol::block_on(client.get(key)).unwrap().value.map(|found| found.value);
    let leader = restored.cluster.client();
    for number in 0..before {
        let found = value(&leader, &format!("key-{number:06}"));
        assert_eq!(found, Some(number.to_string().into_bytes()), "key {number} of {before}");
    }
    // New writes work, and the followers get both the restored and the new entries. A session reads its own
    // write.
    smol::block_on(leader.set("new", "1")).unwrap();
    let session = leader.with_consistency(Consistency::Session);
    assert_eq!(value(&session, "new"), Some(b"1".to_vec()));
    for node in [2, 3] {
        let local = client(restored.cluster.addresses.client(node)).with_consistency(Consistency::Local);
        wait_for("the new write on a follower", || value(&local, "new"));
        assert_eq!(value(&local, "key-000000"), Some(b"0".to_vec()));
    }
    // The cluster also survives later checkpoints, dropped log segments and restarts.
    let filler = vec![b'x'; 256 << 10];
    let origin = files(&restored.data(2), "checkpoint", ".ckpt").remove(0);
    wait_for("two checkpoints after the origin, everywhere", || {
        smol::block_on(leader.set("filler-0", &filler)).unwrap();
        (1..=3).all(|node| !restored.data(node).join("checkpoint").join(name(&origin)).exists()).then_some(())
    });
    for round in 0..2 {
        restored.stop();
        for node in 1..=3 {
            let checked = run(&format!("check {}", restored.data(node).display()), directory.path());
            assert_prints(&checked, 0, &["; formed", "nothing is wrong"]);
        }
        restored.start();
        restored.cluster.wait_ready();
        let leader = restored.cluster.client();
        let last = format!("key-{:06}", before - 1);
        assert!(value(&leader, &last).is_some(), "round {round}");
    }
}

#[test]
fn a_running_client_does_not_enter_a_restored_cluster_through_a_node_that_waits_for_the_others() {
    let (mut nodes, backup) = (Restored::new(), tempfile::tempdir().unwrap());
    nodes.start();
    nodes.cluster.wait_ready();
    let running = nodes.cluster.client();
    smol::block_on(running.set("key", "old")).unwrap();
    nodes.stop();
    assert_prints(&run(&format!("backup {} copy", nodes.data(1).display()), backup.path()), 0, &[]);
    // Node 1 gets the highest origin, so it keeps its connections while the cluster forms.
    for node in [3, 2, 1] {
        fs::remove_dir_all(nodes.data(node)).unwrap();
        assert_prints(&nodes.restore(node, &backup.path().join("copy")), 0, &[]);
    }
    nodes.start_nodes([1]);
    smol::block_on(running.set("key", "early").deadline(AT_ONCE / 8)).unwrap_err();
    // A client of an earlier release keeps such a connection.
    let mut released = Raw::client(nodes.cluster.addresses.client(1));
    nodes.start_nodes([2, 3]);
    nodes.cluster.wait_ready();
    released.send(&request(1, Operation::OpenSession));
    let answer = released.body().unwrap();
    assert!(matches!(
        parse::<Response<'_>>(&answer).unwrap().outcome,
        Outcome::Refused(Refusal::NotReady(_))
    ));
    released.assert_closed();
    assert_eq!(smol::block_on(running.set("key", "late")).unwrap_err().reason(), Reason::ClusterReplaced);
}

#[test]
fn a_restored_cluster_restarts_before_its_first_own_checkpoint() {
    let directory = stopped();
    assert_prints(&run("backup data copy", directory.path()), 0, &[]);
    let mut restored = Restored::new();
    for node in 1..=3 {
        assert_prints(&restored.restore(node, &directory.path().join("copy")), 0, &[]);
    }
    for _ in 0..3 {
        restored.start();
        restored.cluster.wait_ready();
        let value = smol::block_on(restored.cluster.client().get("key-1")).unwrap().value;
        assert_eq!(value.unwrap().value, b"small");
        restored.stop();
    }
    // A backup of the restored cluster can be restored as well.
    assert_prints(&run(&format!("backup {} second", restored.data(1).display()), directory.path()), 0, &[]);
    assert_prints(&run("restore second --data third", directory.path()), 0, &["restored third"]);
}

#[test]
fn nodes_that_were_not_restored_from_the_same_backup_form_no_cluster() {
    let directory = stopped();
    let path = directory.path();
    assert_prints(&run("backup data first", path), 0, &[]);
    let (server, client) = start(path);
    smol::block_on(client.set("later", "x")).unwrap();
    stop(server);
    assert_prints(&run("backup data second", path), 0, &[]);

    let mut restored = Restored::new();
    assert_prints(&restored.restore(1, &path.join("first")), 0, &[]);
    assert_prints(&restored.restore(2, &path.join("second")), 0, &[]);
    // The third node begins with an empty directory.
    restored.start();
    for other in [2, 3] {
        let server = restored.cluster.server(other);
        wait_for("a refusal", || server.log().contains("origin is ").then_some(()));
    }
    let log = restored.cluster.server(1).log();
    assert!(!log.contains("this node begins to replicate"), "{log}");
}
