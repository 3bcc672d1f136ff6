//! Tests of the server program as people and scripts use it: settings, exit codes, signals.

use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Output;

use crate::support::{Addresses, PATIENCE, PROGRAM, Server, assert_serves, client, command, wait_for};
use rustix::process::Signal;

/// Runs a server that is expected to end by itself.
fn run(arguments: &str, directory: &Path) -> Output {
    let mut command = command("timeout");
    command.args(["30", PROGRAM]).args(arguments.split_whitespace()).current_dir(directory);
    // If the server starts by mistake, it must not use the default port.
    command.env("QUORATE_LISTEN", "127.0.0.1:0").env("RUST_LOG", "error").output().unwrap()
}

/// Expects this exit code, and a single line of output that contains these words.
fn assert_refused(output: &Output, code: i32, words: &[&str]) {
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    assert!(errors.starts_with("quorate-server: "), "{errors}");
    assert!(words.iter().all(|word| errors.contains(word)), "{words:?} in {errors}");
    assert!(output.stdout.is_empty());
}

fn start(arguments: &str, directory: &Path) -> Server {
    let mut command = command(PROGRAM);
    command.args(arguments.split_whitespace()).current_dir(directory);
    Server::start(command, &directory.join("log"))
}

/// The options of node 1 of three, without --quorum.
fn one_of_three(addresses: &Addresses) -> String {
    let replica = |node| format!("--replica {node}={}", addresses.peer(node));
    let [first, second, third] = [1, 2, 3].map(replica);
    format!("--listen {} {first} {second} {third}", addresses.client(1))
}

#[test]
fn without_settings_it_is_a_cluster_of_one_in_the_working_directory() {
    let directory = tempfile::tempdir().unwrap();
    // All other settings have their defaults. The test sets the port, because the default port may be in use.
    let mut server = start("--listen 127.0.0.1:0", directory.path());
    assert_serves(&client(server.announced_address()));
    assert!(directory.path().join("quorate-data").is_dir());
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
fn a_second_process_on_a_directory_names_the_first() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start("--listen 127.0.0.1:0 --data here", directory.path());
    assert_serves(&client(server.announced_address()));
    let output = run("--listen 127.0.0.1:0 --data here", directory.path());
    let holder = format!("in use by pid {}, node 1", server.id());
    assert_refused(&output, 3, &[&holder, "stop that process, or use another directory"]);
    assert_serves(&client(server.announced_address()));
}

#[test]
fn a_directory_made_with_other_settings_is_refused_with_both_values() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = Addresses::take();
    let replicas = one_of_three(&addresses);
    let mut server = start(&format!("--id 1 --quorum 2 {replicas}"), directory.path());
    // The server waits for the other replicas, so it has stored only its identity.
    crate::support::wait_for("the identity", || {
        server.assert_running();
        directory.path().join("quorate-data/identity").exists().then_some(())
    });
    crate::support::wait_for("the announcement", || server.log().contains("clients at").then_some(()));
    server.signal(Signal::TERM);
    assert_eq!(server.wait_end().code(), Some(0), "{}", server.log());
    for (changed, words) in [
        ("--id 2 --quorum 2", ["node \"1\"", "not \"2\""]),
        ("--id 1 --quorum 3", ["quorum \"2\"", "not \"3\""]),
        ("--id 1 --quorum 2 --cluster other", ["quorate", "other"]),
        ("--id 1 --quorum 2 --leader 3", ["elected leader\"", "leader 3\""]),
        ("--id 1 --quorum 2 --durability os", ["fsync", "os"]),
    ] {
        let output = run(&format!("{changed} {replicas}"), directory.path());
        let both = [words[0], words[1], "start with the settings that it was made with"];
        assert_refused(&output, 3, &both);
    }
    let alone = run("--listen 127.0.0.1:0", directory.path());
    assert_refused(&alone, 3, &["replicas"]);
}

#[test]
fn a_directory_with_other_files_is_refused_and_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    let photos = directory.path().join("photos");
    fs::create_dir(&photos).unwrap();
    fs::write(photos.join("cat.jpg"), "a cat").unwrap();
    let output = run("--listen 127.0.0.1:0 --data photos", directory.path());
    assert_refused(&output, 3, &["cat.jpg", "use another directory"]);
    assert_eq!(fs::read_dir(&photos).unwrap().count(), 1);
}

#[test]
fn a_file_in_place_of_a_directory_is_called_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut server = start("--listen 127.0.0.1:0 --data data", path);
    assert_serves(&client(server.announced_address()));
    assert!(run("backup data copy", path).status.success());
    fs::write(path.join("notes"), "mine").unwrap();
    for (arguments, code) in [
        ("--data notes", 1),
        ("--data notes/below/data", 1),
        ("check notes", 2),
        ("backup data notes", 2),
        ("backup data notes --every 1h", 1),
        ("restore copy --data notes", 2),
    ] {
        assert_refused(&run(arguments, path), code, &[": notes is a file, but a directory is needed"]);
    }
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
    let replicas = one_of_three(&addresses);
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
        (three("--id 1 --quorum 2 --leader 9"), "--leader is 9, which is none of the replicas"),
        (
            three(&format!("--id 1 --quorum 2 --replica 1={}", addresses.peer(4))),
            "--replica is given twice for node 1",
        ),
        (three("--id 1 --quorum 2 --replica nonsense"), "not of the form ID=HOST:PORT"),
        (three("--id 1 --quorum 2 --replica 4=nowhere"), "not of the form HOST:PORT"),
        ("--id 64".into(), "a number from 1 to 63"),
        ("--id 1 --id-from-hostname".into(), "leave one of them out"),
        ("--quorum 2".into(), "there is no other replica: give --replica"),
        ("--listen-peers 127.0.0.1:0".into(), "there is no other replica: give --replica"),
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
fn two_uses_of_one_port_are_refused_with_what_was_given() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = Addresses::take();
    let own = addresses.peer(1);
    let replicas = format!("--id 1 --quorum 1 --replica 1={own} --replica 2={}", addresses.peer(2));
    let output = run(&format!("{replicas} --listen {own}"), directory.path());
    assert_refused(&output, 2, &[&format!("--listen {own} and --replica 1={own} use the same port")]);
    let other = addresses.client(1);
    let output = run(&format!("{replicas} --listen {other} --listen-peers {other}"), directory.path());
    assert_refused(&output, 2, &[&format!("--listen {other} and --listen-peers {other} use the same port")]);
    for (http, given) in [(own, format!("--replica 1={own}")), (other, format!("--listen {other}"))] {
        let output = run(&format!("{replicas} --listen {other} --http {http}"), directory.path());
        assert_refused(&output, 2, &[&format!("{given} and --http {http} use the same port")]);
    }
    let (named, own) = (format!("localhost:{}", own.port()), format!("127.0.0.1:{}", own.port()));
    let replicas = format!("--id 1 --quorum 1 --replica 1={own} --replica 2={}", addresses.peer(2));
    let output = run(&format!("{replicas} --listen {named}"), directory.path());
    assert_refused(&output, 2, &[&format!("--listen {named} and --replica 1={own} use the same port")]);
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
fn a_wrong_option_ends_with_code_2_and_is_named() {
    let directory = tempfile::tempdir().unwrap();
    for arguments in ["--quroum 2", "surplus", "--id many", "--durability maybe"] {
        let output = run(arguments, directory.path());
        assert_eq!(output.status.code(), Some(2), "{arguments}");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(errors.contains(arguments.split(' ').next_back().unwrap()) || errors.contains("--quroum"));
        assert!(output.stdout.is_empty());
    }
}

#[test]
fn a_taken_port_is_a_wrong_setting() {
    let directory = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let output = run(&format!("--listen {address}"), directory.path());
    assert_refused(&output, 2, &["cannot listen on", &address]);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[test]
fn a_wrong_file_is_refused_in_one_line_that_says_where() {
    let directory = tempfile::tempdir().unwrap();
    for (text, words) in [
        ("quroum = 2\n", ["quroum", "line 1"]),
        ("id = 1\nquorum = \"two\"\n", ["\"two\"", "line 2"]),
        ("id = \n", ["wrong.toml", "line 1"]),
        ("durability = \"maybe\"\n", ["maybe", "line 1"]),
        ("id = 1\r\n\r\nquorum = -1\r\n", ["quorum is \"-1\": give a whole number", "line 3"]),
    ] {
        fs::write(directory.path().join("wrong.toml"), text).unwrap();
        assert_refused(&run("--config wrong.toml", directory.path()), 2, &words);
    }
    fs::write(directory.path().join("wrong.toml"), b"id = 1\ncluster = \"Z\xFCrich\"\n").unwrap();
    let output = run("--config wrong.toml", directory.path());
    assert_refused(&output, 2, &["wrong.toml", "line 2", "0xFC", "save the text as UTF-8"]);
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
    let forming = format!("--id 1 --quorum 2 {}", one_of_three(&addresses));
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
fn help_and_version_go_to_standard_output_and_are_no_errors() {
    let directory = tempfile::tempdir().unwrap();
    for (flag, words) in [("--help", "Exit codes"), ("--version", env!("CARGO_PKG_VERSION"))] {
        let output = run(flag, directory.path());
        assert_eq!(output.status.code(), Some(0));
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(words), "{text}");
        assert!(output.stderr.is_empty());
    }
}

#[test]
fn help_that_cannot_be_written_is_a_failure_unless_its_reader_has_ended() {
    for flag in ["--help", "--version"] {
        let full = fs::File::options().write(true).open("/dev/full").unwrap();
        assert_refused(&command(PROGRAM).arg(flag).stdout(full).output().unwrap(), 1, &["cannot print"]);
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = command(PROGRAM).arg(flag).stdout(writer).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    }
}

#[test]
fn it_tells_shells_and_man_about_itself() {
    let directory = tempfile::tempdir().unwrap();
    let printed = |arguments: &str| {
        let output = run(arguments, directory.path());
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let text = printed(&format!("completions {shell}"));
        assert!(["restore", "election-timeout-ms"].iter().all(|word| text.contains(word)), "{shell}: {text}");
    }
    let page = printed("man");
    assert!(page.contains(".TH quorate-server 1") && page.contains("QUORATE_QUORUM"), "{page}");
    let page = printed("man dump");
    assert!(page.contains(".TH quorate-server-dump 1") && page.contains("\\-\\-batches"), "{page}");
    assert_refused(&run("man dunp", directory.path()), 2, &["no command \"dunp\"", "--help"]);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}
