//! Tests of the server program as people and scripts use it: settings, exit codes, signals.

use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Output;

use crate::support::{Addresses, PATIENCE, PROGRAM, Server, assert_serves, client, command, wait_for};
use crate::transcript::Shell;
use quorate_server::disk::RealDisk;
use quorate_server::storage::directory::Identity;
use rustix::process::Signal;

/// Runs the program, which is expected to end by itself.
pub(crate) fn run(arguments: &str, directory: &Path) -> Output {
    let mut command = command("timeout");
    command.args(["60", PROGRAM]).args(arguments.split_whitespace()).current_dir(directory);
    // If the server starts by mistake, it must not use the default port.
    command.env("QUORATE_LISTEN", "127.0.0.1:0").env("RUST_LOG", "error").output().unwrap()
}

/// Expects this exit code, and a single line of output that contains these words.
pub(crate) fn assert_refused(output: &Output, code: i32, words: &[&str]) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    assert!(errors.starts_with("quorate-server: "), "{errors}");
    assert!(words.iter().all(|word| errors.contains(word)), "{words:?} in {errors}");
    assert!(output.stdout.is_empty());
}

/// Compares the program with one of `tests/transcripts`.
fn check(transcript: &str, directory: &Path, variables: &[(&str, &str)]) {
    let start = r#"QUORATE_LISTEN=127.0.0.1:0 RUST_LOG=${RUST_LOG-error} timeout 60 "$PROGRAM""#;
    Shell { program: PROGRAM, start, directory, variables, world: &|_| String::new() }.check(transcript);
}

pub(crate) fn start(arguments: &str, directory: &Path) -> Server {
    let mut command = command(PROGRAM);
    command.args(arguments.split_whitespace()).current_dir(directory);
    Server::start(command, &directory.join("log"))
}

/// The options that name three replicas.
fn replicas(addresses: &Addresses) -> String {
    [1, 2, 3].map(|node| format!("--replica {node}={}", addresses.peer(node))).join(" ")
}

#[test]
fn without_settings_it_is_a_cluster_of_one_that_owns_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    // The default port may be in use.
    let mut server = start("--listen 127.0.0.1:0", path);
    assert_serves(&client(server.announced_address()));
    let holder = format!("in use by pid {}, node 1", server.id());
    assert_refused(
        &run("--data quorate-data", path),
        3,
        &[&holder, "stop that process, or use another directory"],
    );
    assert_serves(&client(server.announced_address()));
}

#[test]
fn a_start_says_in_one_line_what_recovery_has_found_and_done() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start("--listen 127.0.0.1:0", directory.path());
    assert_serves(&client(server.announced_address()));
    server.signal(Signal::KILL);
    server.wait_end();
    let vote = directory.path().join("quorate-data/vote-b");
    let mut bytes = fs::read(&vote).unwrap();
    bytes[30] ^= 1;
    fs::write(&vote, bytes).unwrap();
    let server = start("--listen 127.0.0.1:0", directory.path());
    let line = wait_for("the recovery", || {
        let log = server.log();
        log.lines().find(|line| line.contains(" recovered ")).map(str::to_owned)
    });
    let fields = ["term=1", "checkpoint=0", "log_first=1", "log_last=2", "rewritten_bytes=", "milliseconds="];
    let words = [&fields[..], &["keys, with all changes up to log entry"]].concat();
    let missing: Vec<_> = words.iter().filter(|word| !line.contains(&format!(" {word}"))).collect();
    assert!(missing.is_empty(), "{missing:?} not in {line}");
    let log = server.log();
    assert!(log.contains("one of the two copies of this node's term and vote was damaged"), "{log}");
}

#[test]
fn what_cannot_work_is_refused_as_the_transcript_says() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = Addresses::take();
    let replicas = replicas(&addresses);
    let node = format!("--id 1 --quorum 2 {replicas}");
    let mut server = start(&format!("{node} --listen 127.0.0.1:0"), directory.path());
    // The server waits for the other nodes, so it stores only its identity.
    wait_for("the identity", || directory.path().join("quorate-data/identity").exists().then_some(()));
    server.wait_logged("clients at");
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
    let join = format!("--id 1 --listen-peers {} --join {}", addresses.peer(1), addresses.client(2));
    for arguments in [&join, ""] {
        assert_refused(&run(arguments, directory.path()), 2, &["you may delete its files"]);
    }
    // The settings are fixed once the node has met all replicas.
    let data = directory.path().join("quorate-data");
    let mut identity = Identity::load(&RealDisk, &data).unwrap();
    identity.members = (1..=3).map(|id| (id.try_into().unwrap(), identity.incarnation)).collect();
    identity.store(&RealDisk, &data).unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let [peer, client, taken] =
        [addresses.peer(1), addresses.client(1), taken.local_addr().unwrap()].map(|at| at.to_string());
    let variables =
        [("NODE", &*node), ("REPLICAS", &replicas), ("PEER", &peer), ("CLIENT", &client), ("TAKEN", &taken)];
    check("refusals", directory.path(), &variables);
}

#[test]
fn a_cluster_forms_once_a_wrong_quorum_of_the_first_start_is_corrected() {
    let directories = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let addresses = Addresses::take();
    let start = |id: usize, quorum: u8| {
        let arguments = format!("--id {id} --quorum {quorum} {} --listen 127.0.0.1:0", replicas(&addresses));
        start(&arguments, directories[id - 1].path())
    };
    let [mut first, _second, wrong] = [start(1, 2), start(2, 2), start(3, 3)];
    wrong.wait_logged("start all nodes with the same value");
    drop(wrong);
    let corrected = start(3, 2);
    corrected.wait_logged("takes the new settings");
    assert_serves(&client(first.announced_address()));
    assert!(first.log().contains(concat!("node 1 starts with release ", env!("CARGO_PKG_VERSION"))));
}

#[test]
fn a_name_with_an_invisible_character_gets_a_warning_and_still_works() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start("--listen 127.0.0.1:0 --cluster prod\u{200b}", directory.path());
    server.wait_logged(r#"--cluster is "prod\u{200b}", with an invisible character"#);
    assert_serves(&client(server.announced_address()));
}

#[test]
fn a_wrong_setting_ends_with_code_2_and_what_to_change_before_anything_is_written() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = Addresses::take();
    let replicas = replicas(&addresses);
    let three = |rest: &str| format!("{replicas} {rest}");
    let (first, second) = (addresses.peer(1), addresses.peer(2));
    let two = format!("--id 1 --quorum 2 --replica 1={first} --replica 2={second}");
    for (arguments, words) in [
        (three("--id 1 --quorum 4"), "it must be from 1 to 3"),
        (three("--id 1 --quorum 0"), "it must be from 1 to 3"),
        (three("--id 1"), "--quorum is missing"),
        (three("--quorum 2"), "--id is missing"),
        (format!("--id 1 --quorum 2 --replica 1={first} --replica 2={first}"), "the same address"),
        ("--id 1 --quorum 2 --replica 1=127.0.0.1:1 --replica 2=LocalHost:1".into(), "the same address"),
        (format!("{two} --listen ::1:0"), "not of the form HOST:PORT"),
        (format!("{two} --listen 0.0.0.0:0"), "add --advertise"),
        (three("--id 4 --quorum 2"), "there is no --replica 4=HOST:PORT: add it"),
        (three("--id 1 --quorum 2 --leader 9"), "--leader is 9, which is none of the nodes"),
        (
            three(&format!("--id 1 --quorum 2 --replica 1={}", addresses.peer(4))),
            "--replica is given twice for node 1",
        ),
        (three("--id 1 --quorum 2 --replica nonsense"), "not of the form ID=HOST:PORT"),
        (three("--id 1 --quorum 2 --replica 4=nowhere"), "not of the form HOST:PORT"),
        ("--id 64".into(), "a number from 1 to 63"),
        ("--id 1 --id-from-hostname".into(), "leave one of them out"),
        ("--quorum 2".into(), "there is no other node: give --replica"),
        ("--listen-peers 127.0.0.1:0".into(), "there is no other node: give --replica"),
        (three("--id 1 --quorum 2 --listen-peers here"), "not of the form HOST:PORT"),
        ("--listen here".into(), "not of the form HOST:PORT"),
        ("--listen 127.0.0.1:0 --advertise here".into(), "not of the form HOST:PORT"),
        ("--segment-mib 0".into(), "give 1 to 1024"),
        ("--checkpoint-mib 0".into(), "give at least 1"),
        ("--memory-mib 0".into(), "give at least 1"),
        ("--election-timeout-ms 100".into(), "three heartbeats or more"),
        ("--lease-ms 301".into(), "no longer than the election timeout"),
        ("--lease-ms 99".into(), "at least two heartbeats"),
        ("--lease-ms 200 --leader 1".into(), "leave one out"),
        ("--session-timeout-ms 799".into(), "at least 16 heartbeats"),
        ("--busy-poll-us 5001".into(), "give at most 5000"),
        ("--config missing.toml".into(), "cannot read the configuration missing.toml"),
    ] {
        assert_refused(&run(&arguments, directory.path()), 2, &[words]);
    }
    let left: Vec<_> = fs::read_dir(directory.path()).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn replicas_reach_a_server_at_another_address_than_it_listens_on() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = Addresses::take();
    let start = |node: u8, replicas: String| {
        let (data, listen) = (format!("node-{node}"), addresses.client(node));
        let arguments = format!("--id {node} --data {data} --listen {listen} --quorum 2 {replicas}");
        let mut command = command(PROGRAM);
        command.args(arguments.split_whitespace()).current_dir(directory.path());
        Server::start(command, &directory.path().join(format!("log-{node}")))
    };
    let (first, second) = (addresses.peer(1), addresses.peer(2));
    // The first server cannot listen at the address to which the second one connects, as if it was behind a
    // router.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let outside = taken.local_addr().unwrap();
    let outside = format!("--replica 1={outside} --listen-peers {first} --replica 2={second}");
    let mut servers = [start(1, outside), start(2, format!("--replica 1={first} --replica 2={second}"))];
    let clients = [1, 2].map(|node| client(addresses.client(node)));
    wait_for("a write on both", || {
        servers.iter_mut().for_each(Server::assert_running);
        clients.iter().any(|client| smol::block_on(client.set("key", "value")).is_ok()).then_some(())
    });
}

#[test]
fn a_file_means_the_same_however_it_was_saved() {
    let text = "id = 3\r\ndata = 'Zürich'\r\nreplica = '3=127.0.0.1:1'\r\n";
    let utf16 = format!("\u{FEFF}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [text.into(), format!("\u{FEFF}{text}").into_bytes(), utf16] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("quorate.toml"), file).unwrap();
        let mut server = start("--listen 127.0.0.1:0 --config quorate.toml", directory.path());
        let client = client(server.announced_address());
        assert_eq!(smol::block_on(client.status(false)).unwrap().view().node.get(), 3);
        assert!(directory.path().join("Zürich").is_dir());
    }
}

#[test]
fn a_file_without_settings_is_told_as_it_may_be_the_wrong_one() {
    for text in ["", "# id = 3\n"] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("quorate.toml"), text).unwrap();
        let mut server = start("--listen 127.0.0.1:0 --config quorate.toml", directory.path());
        assert_serves(&client(server.announced_address()));
        server.wait_logged("quorate-server: the configuration quorate.toml has no settings\n");
    }
}

#[test]
fn a_flag_comes_before_the_environment_and_that_before_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = "listen = \"nowhere\"\ndata = \"from-file\"\nid = 7\n";
    fs::write(directory.path().join("quorate.toml"), file).unwrap();
    let mut command = command(PROGRAM);
    command.args(["--listen", "127.0.0.1:0"]).current_dir(directory.path());
    command.env("QUORATE_LISTEN", "nowhere").env("QUORATE_DATA", "from-environment");
    command.env("QUORATE_CONFIG", "quorate.toml");
    let mut server = Server::start(command, &directory.path().join("log"));
    let client = client(server.announced_address());
    assert_eq!(smol::block_on(client.status(false)).unwrap().view().node.get(), 7);
    assert!(directory.path().join("from-environment").is_dir());
    assert!(!directory.path().join("from-file").exists());
}

/// A unit that waited for the other machines could not be started on the first one.
#[test]
fn systemd_is_told_of_the_start_while_the_others_are_missing() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = Addresses::take();
    let forming = format!("--id 1 --quorum 2 --listen {} {}", addresses.client(1), replicas(&addresses));
    let (member, own) = (addresses.client(2), addresses.peer(4));
    let joining = format!("--id 4 --join {member} --listen {} --listen-peers {own}", addresses.client(4));
    for (name, arguments) in [("forming", forming), ("joining", joining)] {
        let socket = directory.path().join(name).with_extension("socket");
        let systemd = UnixDatagram::bind(&socket).unwrap();
        systemd.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut command = command(PROGRAM);
        command.args(arguments.split_whitespace()).args(["--data", name]).current_dir(directory.path());
        command.env("NOTIFY_SOCKET", &socket);
        let mut server = Server::start(command, &directory.path().join("log"));
        let mut message = [0; 64];
        let bytes = systemd.recv(&mut message).unwrap();
        assert_eq!(&message[..bytes], b"READY=1", "{name}");
        server.assert_running();
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_supervisor_with_an_abstract_socket_is_told_of_the_start() {
    use std::os::{linux::net::SocketAddrExt, unix::net::SocketAddr};
    let directory = tempfile::tempdir().unwrap();
    let name = directory.path().to_str().unwrap(); // No other process has this name.
    let supervisor = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap();
    supervisor.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command = command(PROGRAM);
    command.args(["--listen", "127.0.0.1:0"]).env("NOTIFY_SOCKET", format!("@{name}")).current_dir(name);
    let _server = Server::start(command, &directory.path().join("log"));
    let mut message = [0; 64];
    let bytes = supervisor.recv(&mut message).unwrap();
    assert_eq!(&message[..bytes], b"READY=1");
}

#[test]
fn the_limit_of_memory_is_refused_to_writers_and_told_in_the_status() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("quorate.toml"), "memory-mib = 1\nlog-retention-mib = 0\n").unwrap();
    let mut server = start("--listen 127.0.0.1:0 --config quorate.toml", directory.path());
    let client = client(server.announced_address());
    let full = smol::block_on(async {
        for key in 0..100 {
            if let Err(error) = client.set(format!("key {key}"), vec![0; 64 << 10]).await {
                return error;
            }
        }
        panic!("100 values of 64 KiB in 1 MiB");
    });
    assert!(full.to_string().contains("memory is at its limit"), "{full}");
    let status = smol::block_on(client.status(false)).unwrap();
    let status = status.view();
    assert_eq!((status.memory_bytes_max, status.keys), (1 << 20, 15));
    assert!((900 << 10..=1 << 20).contains(&status.memory_bytes), "{}", status.memory_bytes);
    smol::block_on(client.delete("key 0")).unwrap();
    smol::block_on(client.set("key 0", vec![0; 60 << 10])).unwrap();
}

#[test]
fn every_help_text_fits_a_terminal_of_80_columns() {
    let directory = tempfile::tempdir().unwrap();
    for arguments in [
        "--help",
        "-h",
        "help",
        "check --help",
        "dump --help",
        "backup --help",
        "restore --help",
        "restore -h",
        "certificates init --help",
        "certificates issue --help",
    ] {
        let output = run(arguments, directory.path());
        let text = String::from_utf8(output.stdout).unwrap();
        let wide: Vec<_> = text.lines().filter(|line| line.chars().count() > 80).collect();
        assert!(text.lines().count() > 10 && wide.is_empty(), "{arguments}: {wide:#?}");
    }
}

#[test]
fn each_short_help_fits_a_screen() {
    for tool in ["", "local", "check", "dump", "backup", "restore", "recover", "certificates issue"] {
        let output = command(PROGRAM).args(tool.split_whitespace()).arg("-h").output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success() && text.lines().count() <= 50, "{tool}: {text}");
    }
}

#[test]
fn it_tells_about_itself_as_the_transcript_says() {
    check("help", tempfile::tempdir().unwrap().path(), &[("VERSION", env!("CARGO_PKG_VERSION"))]);
}

#[test]
fn help_whose_reader_has_ended_is_no_failure() {
    for flag in ["--help", "--version"] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = command(PROGRAM).arg(flag).stdout(writer).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
}

#[test]
fn a_node_that_has_run_under_a_supervisor_starts_again_only_with_its_data() {
    let (directory, arguments) =
        (tempfile::tempdir().unwrap(), "--listen 127.0.0.1:0 --started-file started --durability os");
    let path = |name| directory.path().join(name);
    let serve = || {
        let mut server = start(arguments, directory.path());
        crate::support::assert_serves(&crate::support::client(server.announced_address()));
    };
    serve();
    std::fs::rename(path("quorate-data"), path("away")).unwrap();
    assert_refused(&run(arguments, directory.path()), 5, &["its data is gone", "remove started"]);
    std::fs::rename(path("away"), path("quorate-data")).unwrap();
    serve();
    std::fs::write(path("started"), "a sync has failed").unwrap();
    assert_refused(&run(arguments, directory.path()), 4, &["may be lost", "a sync has failed"]);
}
