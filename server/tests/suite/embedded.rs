//! Tests of a node inside an application.

#[allow(dead_code, reason = "the test replaces the example's `main`")]
#[path = "../../examples/embedded.rs"]
mod service;

use std::fs::{self, File};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, process, thread};

use quorate_client::blocking::Wait;
use quorate_client::{Certificates, Client, ConfigurationChange, Reason};
use quorate_protocol::Durability;
use quorate_server::embedded::{Builder, ErrorKind, Node};
use quorate_server::testing::TestCluster;
use quorate_server::tools::certificates::{Authority, Validity, save};
use quorate_tls::{AUTHORITY, CERTIFICATE, Identity, KEY};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tempfile::TempDir;

use crate::alone::alone;
use crate::support::faulty_disk::{Fault, FaultyDisk};
use crate::support::{Addresses, PATIENCE, PROGRAM, Server, command, http, node, wait_for};

/// The addresses and directories of three members.
struct Site {
    addresses: Addresses,
    directory: TempDir,
}

impl Site {
    fn new() -> Self {
        Self { addresses: Addresses::take(), directory: tempfile::tempdir().unwrap() }
    }

    fn data(&self, id: u8) -> PathBuf {
        self.directory.path().join(format!("data-{id}"))
    }

    fn members(&self) -> String {
        [1, 2, 3].map(|id| format!("{id}={}", self.addresses.peer(id))).join(",")
    }

    fn single(&self, id: u8) -> Builder {
        Node::builder(id, self.data(id)).setting("segment-mib", 1)
    }

    fn member(&self, id: u8) -> Builder {
        self.single(id).members([self.members()])
    }

    /// A node that lists only itself.
    fn alone(&self, id: u8) -> Builder {
        self.single(id).members([format!("{id}={}", self.addresses.peer(id))])
    }

    /// Grows node 1 to a cluster of three, whose counter `count` is 1.
    fn grow(&self) -> Vec<Node> {
        let mut nodes = vec![ready(self.alone(1))];
        let client = client(&nodes[0]);
        client.increment("count", 1).wait().unwrap();
        for id in [2, 3] {
            nodes.push(self.alone(id).join(nodes[0].address()).start().unwrap());
            let address = self.addresses.peer(id).to_string();
            client.configure(ConfigurationChange::SetAddress { node: node(id), address }).wait().unwrap();
            let promotion = ConfigurationChange::Promote { node: node(id) };
            wait_for("the promotion", || client.configure(promotion.clone()).wait().ok());
        }
        nodes
    }

    /// Stops a node, and removes its data.
    fn lose_directory(&self, id: u8, node: &Node) {
        node.stop().wait().unwrap();
        fs::remove_dir_all(self.data(id)).unwrap();
    }
}

fn ready(builder: Builder) -> Node {
    let node = builder.start().unwrap();
    node.ready(PATIENCE).wait().unwrap();
    node
}

fn client(node: &Node) -> Client {
    Client::builder().servers([node.address()]).deadline(PATIENCE).connect().unwrap()
}

fn wait_for_obstacle(node: &Node, text: &str) {
    wait_for(text, || {
        node.ready(Duration::ZERO).wait().unwrap_err().to_string().contains(text).then_some(())
    });
}

fn error_of(builder: Builder) -> (ErrorKind, String) {
    let error = builder.start().and_then(|node| node.ready(PATIENCE).wait()).unwrap_err();
    (error.kind(), error.to_string())
}

#[test]
fn three_copies_of_the_example_give_each_number_once_although_each_is_killed() {
    const ARGUMENTS: &str = "TEST_SERVICE_ARGUMENTS";
    if let Ok(arguments) = env::var(ARGUMENTS) {
        let arguments: Vec<_> = arguments.lines().map(str::to_owned).collect();
        smol::block_on(service::run(&arguments)).unwrap();
        process::exit(0);
    }
    let site = Site::new();
    let start = |id: u8| {
        let (data, address) = (site.data(id), site.addresses.client(id));
        let mut command = command(env::current_exe().unwrap().to_str().unwrap());
        command.args(["--exact", thread::current().name().unwrap(), "--nocapture"]);
        command.env(ARGUMENTS, format!("{id}\n{}\n{address}\n{}", data.display(), site.members()));
        // The program would obey this variable.
        command.env("QUORATE_QUORUM", "3");
        Server::start(command, &data.with_extension("log"))
    };
    let ticket = |id: u8| {
        let address: SocketAddr = site.addresses.client(id);
        wait_for("a ticket", || {
            TcpStream::connect(address).ok()?;
            let (status, body) = http::answer(&http::exchange(address, b"POST /bakery HTTP/1.1\r\n\r\n"));
            (status == 200).then(|| body.trim().parse::<i64>().unwrap())
        })
    };
    let mut copies = [1, 2, 3].map(start);
    let mut numbers = Vec::from([1, 2, 3].map(ticket));
    for (killed, other) in [(1, 2), (2, 3), (3, 1)] {
        let copy = &mut copies[usize::from(killed) - 1];
        copy.signal(Signal::KILL);
        copy.wait_end();
        numbers.push(ticket(other));
        *copy = start(killed);
        numbers.push(ticket(killed));
    }
    assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
    for copy in &mut copies {
        copy.signal(Signal::TERM);
        assert!(copy.wait_end().success());
        assert_eq!(copy.log(), "", "a node prints nothing");
    }
}

#[test]
fn embedded_nodes_and_a_process_form_one_cluster_that_the_tools_back_up() {
    let site = Site::new();
    let first = site.member(1).start().unwrap();
    let waiting = first.ready(Duration::ZERO).wait().unwrap_err();
    assert_eq!(waiting.kind(), ErrorKind::NotReady, "{waiting}");
    wait_for_obstacle(&first, "start all nodes");
    let second = site.member(2).http("127.0.0.1:0").start().unwrap();
    let mut program = command(PROGRAM);
    program.args(["--id=3", "--quorum=2", "--replica", &site.members(), "--data"]).arg(site.data(3));
    program.args(["--listen", &site.addresses.client(3).to_string()]);
    let _third = Server::start(program, &site.directory.path().join("log"));
    for node in [&first, &second] {
        node.ready(PATIENCE).wait().unwrap();
        client(node).increment("calls", 1).wait().unwrap();
    }
    assert_eq!(http::get(second.http_address().unwrap(), "/metrics").0, 200);

    first.stop().wait().unwrap();
    assert_eq!(client(&second).increment("calls", 1).wait().unwrap(), 3);
    assert_eq!(first.ready(PATIENCE).wait().unwrap_err().kind(), ErrorKind::Stopped);
    assert!(first.failure().is_none() && second.failure().is_none());
    let backup = site.directory.path().join("backup");
    let made = command(PROGRAM).arg("backup").args([site.data(2), backup]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
}

#[test]
fn a_node_joins_and_is_ready_once_it_is_added() {
    let site = Site::new();
    let first = ready(site.alone(1));
    let misled = site.alone(3).join(site.addresses.client(9)).start().unwrap();
    wait_for_obstacle(&misled, "no node can be reached");
    let second = site.alone(2).join(first.address()).start().unwrap();
    let added =
        ConfigurationChange::SetAddress { node: node(2), address: site.addresses.peer(2).to_string() };
    client(&first).configure(added).wait().unwrap();
    second.ready(PATIENCE).wait().unwrap();
    client(&second).set("key", "value").wait().unwrap();
}

#[test]
fn a_member_that_has_lost_its_directory_is_ready_only_once_it_is_admitted() {
    let Some(()) = alone() else { return };
    let site = Site::new();
    let [first, _second, third] = [1, 2, 3].map(|id| site.member(id).start().unwrap());
    first.ready(PATIENCE).wait().unwrap();
    client(&first).set("key", "value").wait().unwrap();
    drop(third);
    fs::remove_dir_all(site.data(3)).unwrap();
    let third = site.member(3).start().unwrap();
    wait_for_obstacle(&third, "run 'quorate admit 3'");
    wait_for("the admission", || client(&first).admit(node(3)).wait().ok());
    third.ready(PATIENCE).wait().unwrap();
}

/// Starts an empty node, and admits it through `member`.
fn admitted(id: u8, builder: Builder, member: &Node) -> Node {
    let empty = builder.start().unwrap();
    wait_for_obstacle(&empty, &format!("run 'quorate admit {id}'"));
    wait_for("the admission", || client(member).admit(node(id)).wait().ok());
    empty.ready(PATIENCE).wait().unwrap();
    empty
}

#[test]
fn each_member_of_a_grown_cluster_replaces_its_directory() {
    let Some(()) = alone() else { return };
    let site = Site::new();
    let mut nodes = site.grow();
    let first_two = [1, 2].map(|id| format!("{id}={}", site.addresses.peer(id)));
    let mut count = 1;
    let mut replace = |nodes: &mut [Node], id: u8, builder| {
        let index = usize::from(id) - 1;
        site.lose_directory(id, &nodes[index]);
        nodes[index] = admitted(id, builder, &nodes[(index + 1) % 3]);
        count += 1;
        assert_eq!(client(&nodes[index]).increment("count", 1).wait().unwrap(), count);
    };
    for id in 1..=3 {
        replace(&mut nodes, id, site.member(id));
    }
    replace(&mut nodes, 1, site.single(1).members(first_two));
    let joining = site.alone(2).join(nodes[0].address());
    replace(&mut nodes, 2, joining);
}

#[test]
fn a_founder_that_lists_only_itself_fails_as_a_second_cluster_until_it_is_repaired() {
    let Some(()) = alone() else { return };
    let site = Site::new();
    let nodes = site.grow();
    site.lose_directory(1, &nodes[0]);
    let second = site.alone(1).http("127.0.0.1:0").start().unwrap();
    let failure = wait_for("the failure", || second.failure());
    assert!(failure.to_string().contains("list all members"), "{failure}");
    assert_eq!(failure.kind(), ErrorKind::SecondCluster);
    assert_eq!(second.ready(PATIENCE).wait().unwrap_err().kind(), ErrorKind::SecondCluster);

    let (code, reason) = http::get(second.http_address().unwrap(), "/readyz");
    assert_eq!((code, reason.trim()), (503, &*failure.to_string()));
    let (_, metrics) = http::get(second.http_address().unwrap(), "/metrics");
    assert!(metrics.contains("\nquorate_leader 0\n"), "it would silence the alert QuorateNoLeader");
    let refused = client(&second).with_deadline(Duration::from_secs(1)).increment("count", 1).wait();
    assert!(refused.as_ref().unwrap_err().to_string().contains(&failure.to_string()), "{refused:?}");
    let all = [&second, &nodes[1], &nodes[2]].map(Node::address);
    let of_all = Client::builder().servers(all).deadline(PATIENCE).connect().unwrap();
    assert_eq!(of_all.increment("count", 1).wait().unwrap(), 2);

    assert_eq!(second.ended().wait().unwrap_err().kind(), ErrorKind::SecondCluster);
    assert_eq!(error_of(site.alone(1)).0, ErrorKind::SecondCluster);
    let (kind, message) = error_of(site.member(1));
    assert!(kind == ErrorKind::WrongDirectory && message.contains("move the files aside"), "{message}");
    fs::rename(site.data(1), site.data(9)).unwrap();
    let first = admitted(1, site.member(1), &nodes[1]);
    assert_eq!(client(&first).increment("count", 1).wait().unwrap(), 3);
}

#[test]
fn a_client_with_certificates_as_bytes_reaches_a_node_with_tls() {
    let site = Site::new();
    let authority = Authority::new("quorate", Validity::days(10)).unwrap();
    let issue = |identity| {
        let files = authority.issue(&identity, Validity::days(10)).unwrap();
        let own = files.own.unwrap();
        [files.authority, own.certificate, own.key]
    };
    for (name, bytes) in [AUTHORITY, CERTIFICATE, KEY].into_iter().zip(issue(Identity::Node(1))) {
        fs::write(site.directory.path().join(name), bytes).unwrap();
    }
    let node = ready(site.single(1).tls(site.directory.path()));
    let builder = Client::builder().servers([node.address()]).deadline(PATIENCE);
    let [trusted, certificate, key] = issue(Identity::Client("ann".into()));
    let anonymous = Certificates::from_pem(trusted);
    let ann = anonymous.clone().with_identity(certificate.clone(), key.clone());
    assert!(!format!("{ann:?}").contains("45, 45"), "the key is not shown");
    for certificates in [anonymous.clone(), ann] {
        builder.clone().certificates(certificates).connect().unwrap().set("key", "value").wait().unwrap();
    }
    for (wrong, expected) in [
        (builder.clone().certificates(anonymous.with_identity(key, certificate)), "has no certificate"),
        (builder.clone().certificates(Certificates::from_pem("")), "has no certificate"),
        (builder.tls(site.data(9)), "data-9"),
    ] {
        let error = wrong.connect().unwrap_err();
        assert_eq!((error.kind(), error.reason()), (quorate_client::ErrorKind::Refused, Reason::Tls));
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn each_reason_not_to_start_reaches_the_application() {
    let Some(()) = alone() else { return };
    let site = Site::new();
    let taken = TcpListener::bind(site.addresses.peer(1)).unwrap();
    assert_eq!(error_of(site.member(1)).0, ErrorKind::Listen);
    assert_eq!(error_of(site.single(1).listen(taken.local_addr().unwrap())).0, ErrorKind::Listen);
    assert_eq!(error_of(site.single(1).quorum(2)).0, ErrorKind::WrongSetting);
    assert_eq!(error_of(site.single(1).tls(site.data(9))).0, ErrorKind::WrongSetting);
    assert_eq!(error_of(site.member(2).listen("0.0.0.0:0")).0, ErrorKind::WrongSetting);

    let running = ready(site.single(1));
    let (kind, message) = error_of(site.single(1));
    assert!(kind == ErrorKind::WrongDirectory && message.contains("in use"), "{message}");
    client(&running).set("key", "value").wait().unwrap();
    drop(running);
    assert_eq!(error_of(Node::builder(2, site.data(1))).0, ErrorKind::WrongDirectory);
    fs::remove_dir_all(site.data(1).join("log")).unwrap();
    assert_eq!(error_of(site.single(1)).0, ErrorKind::Damaged);

    let disk = FaultyDisk::default();
    disk.begin(Fault::Full);
    let (kind, message) = error_of(site.single(3).disk(Arc::new(disk)));
    assert!(kind == ErrorKind::Disk && message.contains("space"), "{message}");
}

#[test]
fn a_full_disk_refuses_writes_until_it_has_room_again() {
    let (site, disk) = (Site::new(), FaultyDisk::default());
    let node = ready(site.single(1).disk(Arc::new(disk.clone())));
    let client = client(&node);
    disk.begin(Fault::Full);
    let hasty = client.with_deadline(Duration::from_millis(500));
    wait_for("a refusal", || {
        (hasty.set("key", vec![7; 512 << 10]).wait().err()?.reason() == Reason::DiskFull).then_some(())
    });
    disk.end();
    wait_for("a write", || client.set("key", "value").wait().ok());
    node.stop().wait().unwrap();
}

#[test]
fn a_failed_disk_or_a_panic_ends_only_the_node_which_then_starts_again() {
    let Some(()) = alone() else { return };
    for (fault, part, expected) in [
        (Fault::SyncFails, "/log/", ErrorKind::Disk),
        (Fault::Panic, "/log/", ErrorKind::Panic),
        (Fault::Panic, "/checkpoint/", ErrorKind::Panic),
    ] {
        let (site, disk) = (Site::new(), FaultyDisk::default());
        let builder = site.single(1).listen(site.addresses.client(1)).setting("checkpoint-mib", 1);
        let node = ready(builder.clone().disk(Arc::new(disk.clone())));
        let client = client(&node);
        client.set("kept", "value").wait().unwrap();
        disk.begin_at(fault, part);
        let hasty = client.with_deadline(Duration::from_millis(200));
        let failure = wait_for("the failure", || {
            drop(hasty.set("filler", vec![7; 256 << 10]).wait());
            node.failure()
        });
        assert_eq!(failure.kind(), expected, "{failure}");
        assert_eq!(failure.to_string().contains("a fault that a test has made"), fault == Fault::Panic);
        assert_eq!(node.ended().wait().unwrap_err().kind(), expected);
        let _again = ready(builder);
        assert!(client.get("kept").wait().unwrap().value.is_some());
    }
}

#[test]
fn a_disk_that_hangs_keeps_the_directory_locked_until_it_answers() {
    let Some(()) = alone() else { return };
    let (site, disk) = (Site::new(), FaultyDisk::default());
    let builder = site.single(1).disk(Arc::new(disk.clone()));
    let node = ready(builder.setting("disk-stall-ms", 1000).setting("disk-timeout-ms", 2000));
    disk.begin_at(Fault::Hung, "/log/");
    client(&node).with_deadline(Duration::from_millis(100)).set("key", "value").wait().unwrap_err();
    assert_eq!(wait_for("the failure", || node.failure()).kind(), ErrorKind::Disk);
    assert_eq!(error_of(site.single(1)).0, ErrorKind::WrongDirectory);
    disk.end();
    node.ended().wait().unwrap_err();
    drop(ready(site.single(1)));
}

#[test]
fn a_panic_while_the_node_starts_releases_its_port_and_its_directory() {
    let Some(()) = alone() else { return };
    let site = Site::new();
    let builder = site.single(1).listen(site.addresses.client(1));
    drop(ready(builder.clone()));
    // The recovery syncs the log, and the election stores a vote.
    for part in ["/log/", "/vote"] {
        let disk = FaultyDisk::default();
        disk.begin_at(Fault::Panic, part);
        assert_eq!(error_of(builder.clone().disk(Arc::new(disk))).0, ErrorKind::Panic, "{part}");
        drop(ready(builder.clone()));
    }
}

fn status(name: &str) -> String {
    let status = std::io::read_to_string(File::open("/proc/self/status").unwrap()).unwrap();
    status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()).unwrap().to_owned()
}

fn entries(directory: &str) -> usize {
    Path::new(directory).read_dir().unwrap().count()
}

#[test]
#[ignore = "slow: starts a node a hundred times"]
fn a_hundred_starts_leave_no_thread_descriptor_or_memory_and_change_nothing_in_the_process() {
    let Some(()) = alone() else { return };
    let site = Site::new();
    let process =
        || (status("SigCgt:"), status("THP_enabled:"), fs::read_to_string("/proc/self/limits").unwrap());
    let before = process();
    let members = [1, 2].map(|id| format!("{id}={}", site.addresses.peer(id)));
    let start = |id| {
        let builder = site.single(id).members(&members).http("127.0.0.1:0");
        builder.setting("leader", 1).setting("durability", "os").start().unwrap()
    };
    let run = |round: i64| {
        let nodes = [2, 1].map(start);
        nodes.iter().for_each(|node| node.ready(PATIENCE).wait().unwrap());
        let client = client(&nodes[0]);
        assert_eq!(client.increment("starts", 1).wait().unwrap(), round);
        if round == 1 {
            client.set("large", vec![7; 1 << 20]).wait().unwrap();
        }
        client.close().wait();
        nodes.iter().for_each(|node| node.stop().wait().unwrap());
    };
    // The whole process shares smol's threads, and that of the clients.
    let own_threads = || {
        let tasks = fs::read_dir("/proc/self/task").unwrap();
        let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
        let is_shared = |name: &str| {
            ["async-io", "blocking-", "quorate-client"].iter().any(|shared| name.starts_with(shared))
        };
        names.filter(|name| !is_shared(name)).count()
    };
    let threads = own_threads();
    let used = || {
        wait_for("the end of the threads", || (own_threads() == threads).then_some(()));
        assert!(entries("/proc/self/task") < 30, "smol's pool is reused");
        (entries("/proc/self/fd"), status("RssAnon:").parse::<u64>().unwrap())
    };
    (1..=10).for_each(run);
    let (descriptors, kib) = used();
    (11..=60).for_each(run);
    let (descriptors_after, kib_after) = used();
    // A client closes its sockets in another thread, perhaps a moment later.
    wait_for("closed files", || (entries("/proc/self/fd") <= descriptors).then_some(()));
    println!("{descriptors} and {descriptors_after} descriptors, {kib} and {kib_after} KiB");
    // The allocator keeps freed memory for each thread. A leak of the stores would take over 100 MiB.
    assert!(kib_after < kib + (50 << 10), "from {kib} KiB to {kib_after} KiB");
    assert_eq!(process(), before);
}

#[test]
fn a_node_and_a_client_keep_their_directories_when_the_application_changes_its_own() {
    let Some(()) = alone() else { return };
    let (site, elsewhere) = (Site::new(), tempfile::tempdir().unwrap());
    env::set_current_dir(site.directory.path()).unwrap();
    let authority = Authority::new("quorate", Validity::days(10)).unwrap();
    save(&authority.issue(&Identity::Node(1), Validity::days(10)).unwrap(), Path::new("tls")).unwrap();
    let builders =
        [Node::builder(1, "data").tls("tls"), site.single(1).setting("data", "data").setting("tls", "tls")];
    let client = Client::builder().deadline(PATIENCE).tls("tls");
    env::set_current_dir(&elsewhere).unwrap();
    for (builder, count) in builders.into_iter().zip(1..) {
        let node = ready(builder);
        let client = client.clone().servers([node.address()]).connect().unwrap();
        assert_eq!(client.increment("count", 1).wait().unwrap(), count);
    }
    assert_eq!(entries("."), 0);
}

fn limit_open_files(files: u64) {
    setrlimit(Resource::Nofile, Rlimit { current: Some(files), ..getrlimit(Resource::Nofile) }).unwrap();
}

#[test]
fn a_node_with_the_usual_limit_of_files_serves_400_clients_whatever_its_segments_are() {
    let Some(()) = alone() else { return };
    limit_open_files(1024);
    let site = Site::new();
    let node = ready(site.single(1));
    let clients = Vec::from_iter((0..400).map(|_| client(&node)));
    clients.iter().for_each(|client| drop(client.get("key").wait().unwrap()));
    assert_eq!(getrlimit(Resource::Nofile).current, Some(1024));
}

#[test]
fn writes_name_the_cause_while_the_application_has_used_up_its_files() {
    let Some(()) = alone() else { return };
    limit_open_files(256);
    let site = Site::new();
    let node = ready(site.single(1));
    let client = client(&node);
    client.set("key", "value").wait().unwrap();
    let (hasty, mut files) = (client.with_deadline(Duration::from_millis(300)), Vec::new());
    wait_for("the cause", || {
        files.extend(std::iter::from_fn(|| File::open("/dev/null").ok()));
        let error = hasty.set("key", vec![7; 512 << 10]).wait().err()?.to_string();
        assert!(!error.contains("disk is full"), "{error}");
        error.contains("run out of open files").then_some(())
    });
    drop(files);
    client.set("key", "value").wait().unwrap();
}

#[test]
fn eight_test_clusters_run_at_once_under_the_limit_of_files_of_a_mac() {
    let Some(()) = alone() else { return };
    limit_open_files(256);
    let start = || TestCluster::builder(3, 2).durability(Durability::Os).patience(PATIENCE).start().unwrap();
    for cluster in [(); 8].map(|()| start()) {
        cluster.leader().unwrap();
    }
}

#[test]
fn the_handle_works_under_tokio() {
    let site = Site::new();
    let node = site.single(1).start().unwrap();
    assert!(format!("{node:?}").contains(node.address()));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let task = runtime.spawn(async move {
        node.ready(PATIENCE).await.unwrap();
        client(&node).set("key", "value").await.unwrap();
        node.stop().await
    });
    runtime.block_on(task).unwrap().unwrap();
}
