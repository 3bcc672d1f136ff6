//! Tests of a replica's surroundings: host names with several addresses of which some do not answer, other
//! replicas that start later, a data directory that may vanish or lose data in a power cut, and programs that
//! the replica's process has started.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use crate::support::{Addresses, PROGRAM, Server, client, command, wait_for};
use quorate_protocol::{NodeId, Quorums};
use quorate_server::disk::{Disk, RealDisk};
use quorate_server::server::{self, Resolver, ServerError, ServerSettings};
use quorate_server::storage::directory::DirectorySettings;
use quorate_server::support::machine::Mount;
use smol::channel::{Sender, bounded};
use socket2::{Domain, Socket, Type};

/// A replica in a thread of this process. Dropping it stops the replica.
struct Replica {
    stop: Sender<()>,
    thread: Option<JoinHandle<Result<(), ServerError>>>,
}

impl Replica {
    fn start(settings: ServerSettings, clients: SocketAddr, own: Option<&str>) -> Self {
        let listeners = settings.listen(&clients.to_string(), own).unwrap();
        let (stop, stopped) = bounded::<()>(1);
        let shutdown = async move {
            // A dropped sender stops the replica as well.
            let _ = stopped.recv().await;
        };
        Self { stop, thread: Some(thread::spawn(|| server::run(settings, listeners, shutdown))) }
    }

    /// Waits until the replica has ended by itself.
    fn wait_end(mut self) -> Result<(), ServerError> {
        let thread = self.thread.take().unwrap();
        wait_for("the end of the replica", || thread.is_finished().then_some(()));
        thread.join().unwrap()
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.stop.close();
        if let Some(thread) = self.thread.take() {
            let result = thread.join();
            // A second panic would hide the first.
            if !thread::panicking() {
                result.unwrap().unwrap();
            }
        }
    }
}

/// The settings of one of `replicas` replicas, all of which must hold a write.
fn settings(id: u8, replicas: u8, clients: SocketAddr, directory: &Path) -> ServerSettings {
    let nodes = (1..=replicas).map(|id| NodeId::try_from(id).unwrap());
    let identity = DirectorySettings::new(
        "surroundings",
        NodeId::try_from(id).unwrap(),
        Quorums::new(replicas, replicas).unwrap(),
    );
    let mut settings = ServerSettings::new(identity, nodes.collect(), directory.join(format!("node-{id}")));
    settings.segment_bytes = 1 << 20;
    settings.node.advertise = clients.to_string();
    settings
}

/// An address that refuses every connection. The socket is bound but does not listen.
fn refusing() -> (Socket, SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let address = socket.local_addr().unwrap().as_socket().unwrap();
    (socket, address)
}

#[test]
fn replicas_meet_at_any_address_of_a_name_and_listen_elsewhere_than_others_connect() {
    let (here, directory) = (Addresses::take(), tempfile::tempdir().unwrap());
    let (_refusing, refuses) = refusing();
    let addresses = [1, 2].map(|id| (format!("node-{id}:7501"), [refuses, here.peer(id)]));
    let resolver = Resolver::new(move |name| {
        Ok(addresses.iter().find(|(known, _)| known == name).map_or(Vec::new(), |(_, found)| found.to_vec()))
    });
    let _replicas = [1, 2].map(|id| {
        let mut settings = settings(id, 2, here.client(id), directory.path());
        let other = 3 - id;
        settings.peers = [(NodeId::try_from(other).unwrap(), format!("node-{other}:7501"))].into();
        settings.listen_peers = Some(here.peer(id).to_string());
        settings.resolver = resolver.clone();
        // The other replica connects to the name `node-<id>`. This replica cannot listen at that name,
        // because one of the name's addresses is already taken. So this replica listens at `listen_peers`.
        Replica::start(settings, here.client(id), Some(&format!("node-{id}:7501")))
    });
    wait_for("a write that both replicas hold", || {
        [1, 2].into_iter().find_map(|id| smol::block_on(client(here.client(id)).set("key", "value")).ok())
    });
}

#[test]
fn a_replica_connects_again_while_its_name_server_is_silent_or_fails() {
    let (here, directory) = (Addresses::take(), tempfile::tempdir().unwrap());
    // Whether the name server knows the names. It is silent while this is locked.
    let name_server = Arc::new(Mutex::new(true));
    let start = |id: u8| {
        let mut settings = settings(id, 2, here.client(id), directory.path());
        let (other, name_server) = (3 - id, name_server.clone());
        let address = here.peer(other);
        settings.peers = [(NodeId::try_from(other).unwrap(), format!("node-{other}:7501"))].into();
        settings.listen_peers = Some(here.peer(id).to_string());
        settings.resolver = Resolver::new(move |_| {
            let is_known = id == 2 || *name_server.lock().unwrap();
            Ok(Vec::from_iter(is_known.then_some(address)))
        });
        Replica::start(settings, here.client(id), Some(&format!("node-{id}:7501")))
    };
    let write =
        || [1, 2].into_iter().find_map(|id| smol::block_on(client(here.client(id)).set("key", "value")).ok());
    let (_first, second) = (start(1), start(2));
    wait_for("a write that both replicas hold", write);

    let mut knows_names = name_server.lock().unwrap();
    drop(second);
    let second = start(2);
    wait_for("a write while the name server is silent", write);

    *knows_names = false;
    drop(knows_names);
    drop(second);
    let _second = start(2);
    wait_for("a write while the name server fails", write);
}

#[test]
fn a_replica_says_whom_it_waits_for_while_its_cluster_forms() {
    let (here, directory) = (Addresses::take(), tempfile::tempdir().unwrap());
    let (_refusing, other) = refusing();
    let mut command = command(PROGRAM);
    command.args(["--id", "1", "--quorum", "2", "--listen", &here.client(1).to_string(), "--data"]);
    command.arg(directory.path().join("data"));
    command.args(["--replica", &format!("1={}", here.peer(1)), "--replica", &format!("2={other}")]);
    let server = Server::start(command, &directory.path().join("log"));
    for said in [
        format!("listening for the other nodes at {}, and connecting to node 2 at {other}", here.peer(1)),
        "a new cluster begins when all of its nodes are connected: waiting for node 2".to_owned(),
    ] {
        wait_for(&said, || server.log().contains(&said).then_some(()));
    }
}

#[test]
fn a_replica_whose_data_is_in_memory_says_so() {
    let memory = Path::new("/dev/shm");
    assert_eq!(Mount::at(memory).unwrap().file_system, "tmpfs", "this test needs a tmpfs at {memory:?}");
    let (here, directory) = (Addresses::take(), tempfile::tempdir_in(memory).unwrap());
    let mut command = command(PROGRAM);
    command.args(["--segment-mib", "1", "--listen", &here.client(1).to_string(), "--data"]);
    command.arg(directory.path().join("data"));
    let server = Server::start(command, &directory.path().join("log"));
    let said = "is in memory (tmpfs): its files are lost when this machine stops";
    wait_for(said, || server.log().contains(said).then_some(()));
    let client = client(here.client(1));
    let warnings = wait_for("the warnings", || smol::block_on(client.warnings()).ok());
    assert!(warnings.iter().any(|warning| warning.contains(said)), "{warnings:?}");
}

#[test]
fn a_replica_whose_data_directory_goes_away_stops_and_says_so() {
    let (here, directory) = (Addresses::take(), tempfile::tempdir().unwrap());
    let replica = Replica::start(settings(1, 1, here.client(1), directory.path()), here.client(1), None);
    let client = client(here.client(1));
    wait_for("a write", || smol::block_on(client.set("key", "value")).ok());
    fs::rename(directory.path().join("node-1"), directory.path().join("elsewhere")).unwrap();
    let error = replica.wait_end().unwrap_err().to_string();
    assert!(
        error.contains("node-1: this directory, or the file LOCK in it, was deleted, moved or replaced"),
        "{error}"
    );
}

/// An application that runs a replica may also start programs, which outlive the replica.
#[test]
fn a_program_that_the_same_process_has_started_does_not_keep_the_lock_of_a_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("LOCK");
    let lock = RealDisk.lock(&file).unwrap();
    assert!(RealDisk.lock(&file).is_err(), "it is locked");
    let mut program = command("cat").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    drop(lock);
    wait_for("the lock", || RealDisk.lock(&file).ok());
    assert!(program.try_wait().unwrap().is_none(), "it still runs");
    drop(program.stdin.take());
    program.wait().unwrap();
}

#[test]
fn one_request_has_room_whatever_the_limit_of_unfinished_requests() {
    let (here, directory) = (Addresses::take(), tempfile::tempdir().unwrap());
    let mut settings = settings(1, 1, here.client(1), directory.path());
    settings.unfinished_bytes_max = 1;
    let _replica = Replica::start(settings, here.client(1), None);
    let client = client(here.client(1));
    wait_for("a large write, as one always has room", || {
        smol::block_on(client.set("key", vec![7; 1 << 20])).ok()
    });
}
