//! Runs single iterations of a node with real threads.

use std::collections::BTreeMap;
use std::io::{BufRead as _, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::thread;

use quorate_protocol::handshake::{Hello, Role};
use quorate_protocol::request::{
    Consistency, Mutation, Operation, Range, RangeEnd, Request, Token, Write, WriteOptions,
};
use quorate_protocol::response::{Outcome, Response};
use quorate_protocol::{Incarnation, Leadership, Quorums, frame, limits};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use smol::LocalExecutor;
use socket2::SockRef;
use tempfile::TempDir;

use super::dial::{OwnAddresses, PeerDialer};
use super::*;
use crate::node::{self, Effects, NodeSettings, RecoveryError, TransferCommand};
use crate::replica::HardState;
use crate::serve::net::OUTPUT_BYTES_SOFT;
use crate::serve::net::address::Resolver;
use crate::storage::checkpoint::Owner;
use crate::storage::directory::{BootId, DirectorySettings, VoteFile};
use crate::storage::disk::simulated::{Call, Room, SimDisk};
use crate::storage::disk::{DelayedDisk, Disk, RealDisk, SyncDelay};
use crate::storage::log::{LogSettings, LogThread, LogThreadSettings};

/// A test that takes longer fails instead of hanging.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A node that forms a cluster of one, and takes a checkpoint after 50,000 bytes of entries.
fn alone(directory: &TempDir) -> Rc<EventLoop> {
    alone_on(Arc::new(RealDisk), directory.path().join("data"), BootId::new(1)).unwrap()
}

/// Like [`alone`], but on any disk and with durability `os`.
fn alone_on(
    disk: Arc<dyn Disk>,
    path: PathBuf,
    boot: Option<BootId>,
) -> Result<Rc<EventLoop>, RecoveryError> {
    let node = NodeId::try_from(1).unwrap();
    let identity = DirectorySettings {
        cluster: "test".into(),
        node,
        quorums: Quorums::new(1, 1).unwrap(),
        leadership: Leadership::Configured(node),
        durability: Durability::Os,
    };
    let settings = NodeSettings {
        checkpoint_interval_bytes: 50_000,
        memory_bytes_max: 64 << 20,
        ..NodeSettings::new([node].into_iter().collect())
    };
    let log = LogSettings::default();
    let opened = node::open(&disk, &path, &identity, Incarnation(1), log, &settings, boot)?;
    let inbox = Arc::new(Inbox::default());
    let report = inbox.clone();
    let log = LogThread::start(opened.log, LogThreadSettings::default(), move |event| {
        report.push(Event::Log(event))
    });
    let log = log.unwrap();
    let counters = log.counters().clone();
    let writer = DirectoryWriter {
        disk,
        directory: path,
        durability: identity.durability,
        vote: Some(opened.vote),
        log,
        lock: Some(opened.lock),
        reader: opened.state.reader.clone(),
        checkpoint_bytes_per_second: 0,
        disk_timeout: settings.disk_timeout,
        stop_timeout: stop_timeout(&settings),
        stop: StopRequest::new(future::pending()),
        pulse: Arc::default(),
    };
    let reactor = Reactor::new(Duration::ZERO).unwrap();
    Ok(EventLoop::new(Node::new(settings, opened.state, counters), writer, inbox, reactor, 1, 1, None))
}

/// Runs iterations until `is_done`.
fn iterate_until(event_loop: &EventLoop, is_done: impl Fn(&IoEffects) -> bool) {
    let began = Instant::now();
    while !is_done(&event_loop.effects.borrow()) {
        assert!(began.elapsed() < TIMEOUT, "it never comes to that");
        event_loop.iterate(&mut Vec::new()).unwrap();
        thread::yield_now();
    }
}

fn write(event_loop: &EventLoop, write: Write<'_>) {
    let operation = Operation::Write { options: WriteOptions::default(), write };
    let request = Request { id: 1, deadline_ms: 60_000, operation };
    event_loop.handle(event_loop.now(), Event::Request { client: 1, request: request.into() });
}

#[test]
fn an_iteration_passes_over_few_of_the_keys_that_came_since_a_checkpoint_began() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    // One iteration applies all these writes, but the checkpoint has only the state after the first write. So the
    // node must skip the keys of all later writes while it writes the checkpoint.
    write(&event_loop, Write::One(Mutation::Set { key: b"z", value: &[7; 50_000] }));
    let keys: Vec<_> = (0..12_000).map(|key| format!("new {key}")).collect();
    for keys in keys.chunks(4000) {
        let new = keys.iter().map(|key| Mutation::Set { key: key.as_bytes(), value: b"" });
        write(&event_loop, Write::Batch(new.collect()));
    }
    iterate_until(&event_loop, |effects| effects.checkpoint.is_some());

    event_loop.iterate(&mut Vec::new()).unwrap();
    let wants_more =
        event_loop.effects.borrow().checkpoint.as_ref().is_some_and(CheckpointThread::wants_block);
    assert!(wants_more, "all 12,000 keys were passed over in one turn");
    assert_eq!(
        event_loop.iterate(&mut Vec::new()).unwrap(),
        AfterIteration::Iteration,
        "no other thread has to wake it"
    );
    iterate_until(&event_loop, |effects| effects.checkpoint.is_none());
    event_loop.stop().unwrap();
    assert_eq!(
        crate::storage::checkpoint::list(&RealDisk, &directory.path().join("data/checkpoint")).unwrap().len(),
        1
    );
}

/// A node alone, with a sync that never ends: its log has stopped.
#[test]
fn a_write_that_comes_during_a_sync_is_held_back_until_another_must_not_wait() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    iterate_until(&event_loop, |_| {
        event_loop.node.borrow().backlog(0).is_some_and(|backlog| backlog.stored == 1)
    });
    event_loop.effects.borrow_mut().writer.log.stop(TIMEOUT);
    let released_after = |value: &[u8]| {
        write(&event_loop, Write::One(Mutation::Set { key: b"key", value }));
        event_loop.iterate(&mut Vec::new()).unwrap();
        event_loop.effects.borrow().gathering.released()
    };
    assert_eq!([&b"first"[..], b"held", b"held", &[7; 40_000]].map(released_after), [2, 2, 2, 5]);
}

#[test]
fn a_node_that_stops_writes_the_entries_that_it_has_held_back() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    event_loop.iterate(&mut Vec::new()).unwrap();
    write(&event_loop, Write::One(Mutation::Set { key: b"key", value: b"held" }));
    let mut effects = event_loop.effects.borrow_mut();
    effects.gathering.decide(Time::ZERO, Some(node::Backlog { stored: 0, unanswered: 2, new: 1 }));
    event_loop.node.borrow_mut().finish_iteration(Time::ZERO, &mut *effects).unwrap();
    assert_eq!(effects.gathering.released(), 1);
    assert_eq!(effects.end_threads(), Stopped::Finished);
    assert_eq!(effects.writer.reader.last(), 2);
}

#[test]
fn an_iteration_does_not_wait_until_the_files_of_a_damaged_log_are_removed() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    let damaged = directory.path().join("data/damaged");
    std::fs::create_dir_all(&damaged).unwrap();
    std::fs::write(damaged.join("00000000000000000001.log"), "log").unwrap();
    // The damaged log has a directory in place of a file, so its removal fails. An iteration that waited for the
    // removal would fail, too.
    std::fs::create_dir(damaged.join("00000000000000000002.log")).unwrap();
    event_loop.effects.borrow_mut().store_held(Some((1, 9))).unwrap();
    event_loop.effects.borrow_mut().store_held(None).unwrap();
    assert!(!directory.path().join("data/held").exists());
    iterate_until(&event_loop, |_| !damaged.join("00000000000000000001.log").exists());
    event_loop.stop().unwrap();
}

/// A client that has sent requests, and the node's side of its connection.
fn connected(
    event_loop: &EventLoop,
    asked: impl IntoIterator<Item = Operation<'static>>,
) -> (TcpStream, Rc<Stream>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let accepted = listener.accept().unwrap().0.try_into().unwrap();
    let mut bytes = Vec::new();
    Hello { cluster: "test", authentication: &[], role: Role::Client }.encode(&mut bytes);
    for (id, operation) in (1..).zip(asked) {
        frame::encode(&Request { id, deadline_ms: u32::MAX, operation }, &mut bytes);
    }
    client.write_all(&bytes).unwrap();
    (client, Rc::new(Stream::new(&event_loop.reactor, accepted).unwrap()))
}

#[test]
fn a_replica_that_gets_in_beside_another_incarnation_ends_the_link_to_that_one() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    let replica =
        |incarnation| Member { node: NodeId::try_from(2).unwrap(), incarnation: Incarnation(incarnation) };
    let (_to_first, stream) = connected(&event_loop, []);
    event_loop.add_peer(replica(1), stream, quorate_protocol::REPLICA_VERSION);
    for (incarnation, stays) in [(1, true), (2, false)] {
        let (_from, stream) = connected(&event_loop, []);
        event_loop.add_accepted_peer(replica(incarnation), &stream);
        assert_eq!(event_loop.effects.borrow().peers.len(), usize::from(stays));
    }
}

#[test]
fn the_connection_that_a_former_member_has_opened_ends() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    let former = Member { node: NodeId::try_from(2).unwrap(), incarnation: Incarnation(2) };
    let (mut from, stream) = connected(&event_loop, []);
    event_loop.add_accepted_peer(former, &stream);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap(); // This node connects to it, and gets no answer.
    let address = listener.local_addr().unwrap().to_string();
    let dialer = |node, address| {
        PeerDialer::new(node, address, Resolver::default(), OwnAddresses::new(Vec::new(), String::new()))
    };
    let mut keeping = Box::pin(links::keep_links(event_loop.clone(), dialer));
    for members in [BTreeMap::from([(former.node, address)]), BTreeMap::new()] {
        event_loop.members.set(&members);
        assert!(smol::block_on(future::poll_once(&mut keeping)).is_none());
    }
    from.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(from.read(&mut [0]).unwrap(), 0);
}

/// Serves a client, calls `then` once `is_time` returns true, and returns when the connection has ended.
fn serve_until_it_ends(
    event_loop: &Rc<EventLoop>,
    stream: Rc<Stream>,
    is_time: impl Fn() -> bool,
    then: impl FnOnce(),
) {
    let executor = LocalExecutor::new();
    let _iterations = executor.spawn(event_loop.run_iterations());
    let serving = executor.spawn(clients::serve(event_loop, stream));
    let ended = event_loop.reactor.block_on(&executor, async {
        while !is_time() {
            future::yield_now().await;
        }
        then();
        let too_late = async {
            event_loop.reactor.sleep(TIMEOUT).await;
            None
        };
        future::or(async { Some(serving.await) }, too_late).await
    });
    assert!(ended.unwrap().is_some(), "it is served for ever");
}

#[test]
fn a_client_that_takes_no_answers_gives_its_place_back_when_it_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    write(&event_loop, Write::One(Mutation::Set { key: b"large", value: &[7; limits::VALUE_BYTES_MAX] }));
    iterate_until(&event_loop, |_| event_loop.node.borrow().store().keys() == 1);
    let get = Operation::Get { consistency: Consistency::Local, key: b"large" };
    let (_client, stream) = connected(&event_loop, vec![get; 100]);
    let is_full = || stream.waiting() > OUTPUT_BYTES_SOFT;
    serve_until_it_ends(&event_loop, stream.clone(), is_full, || {
        event_loop.guard.sweep(event_loop.now() + TIMEOUT)
    });
}

#[test]
fn the_more_clients_there_are_the_smaller_is_the_empty_buffer_that_each_keeps() {
    for (clients, keeps) in [(1, true), (1000, false)] {
        let directory = tempfile::tempdir().unwrap();
        let event_loop = alone(&directory);
        let (mut client, stream) = connected(&event_loop, []);
        stream.push(|out| out.reserve(100 << 10));
        let link = Rc::new(ClientLink::new(stream.clone()));
        (7..7 + clients)
            .for_each(|id| event_loop.add_client(id, link.clone(), &Caller::local(Default::default())));
        answered(&event_loop, &mut client, &[]);
        assert_eq!(stream.capacity() > 0, keeps);
    }
}

/// Makes requests as client 7, numbered from 1. Returns the sorted numbers of all answers up to the end of the iteration.
fn answered(event_loop: &EventLoop, client: &mut TcpStream, asked: &[Operation<'_>]) -> Vec<u64> {
    let ask = |id, operation| {
        let request = Request { id, deadline_ms: 0, operation }.into();
        event_loop.handle(event_loop.now(), Event::Request { client: 7, request });
    };
    (1..).zip(asked).for_each(|(id, operation)| ask(id, operation.clone()));
    event_loop.iterate(&mut Vec::new()).unwrap();
    ask(99, Operation::Ping);
    event_loop.effects.borrow_mut().flush();
    let mut ids = Vec::new();
    loop {
        let mut header = [0; frame::HEADER_BYTES];
        client.read_exact(&mut header).unwrap();
        let mut body = vec![0; u32::from_le_bytes(*header.first_chunk().unwrap()) as usize];
        client.read_exact(&mut body).unwrap();
        let Response { id, outcome } = quorate_protocol::parse(&body).unwrap();
        match outcome {
            Outcome::Pong => break,
            Outcome::Refused(refusal) => panic!("{refusal}"),
            Outcome::Changes { changes, .. } if changes.is_empty() => {}
            _ => ids.push(id),
        }
    }
    ids.sort_unstable();
    ids
}

#[test]
fn only_large_answers_wait_and_only_while_unsent_ones_take_what_the_store_leaves() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    write(&event_loop, Write::One(Mutation::Set { key: b"large", value: &[7; unsent::SMALL_ANSWER_BYTES] }));
    write(&event_loop, Write::One(Mutation::Set { key: b"small", value: b"7" }));
    write(
        &event_loop,
        Write::One(Mutation::Set { key: b"half", value: &[7; unsent::SMALL_ANSWER_BYTES / 2] }),
    );
    iterate_until(&event_loop, |_| event_loop.node.borrow().store().keys() == 3);
    let (mut client, stream) = connected(&event_loop, []);
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    event_loop.add_client(7, Rc::new(ClientLink::new(stream)), &Caller::local(Default::default()));
    let slow_reader = || {
        let (client, stream) = connected(&event_loop, []);
        stream.push(|out| *out = vec![0; 100 << 20]);
        stream.flush(Time::from_secs(3600)); // It does not count as stalled before then.
        event_loop.effects.borrow_mut().unsent.note(&stream);
        event_loop.iterate(&mut Vec::new()).unwrap();
        (client, stream)
    };
    let term = event_loop.node.borrow().replica().unwrap().term();
    let [large, small] = [b"large", b"small"].map(|key| {
        let range = Range { start: key, end: RangeEnd::Prefix(key) };
        [
            Operation::Get { consistency: Consistency::Local, key },
            Operation::Scan { consistency: Consistency::Linearizable, range, items_max: 9 },
            Operation::Watch { range, after: Some(Token { term, index: 1 }) },
        ]
    });

    let _first = slow_reader();
    assert_eq!(answered(&event_loop, &mut client, &large[..1]), [1]);
    let second = slow_reader();
    assert_eq!(answered(&event_loop, &mut client, &[large, small].concat()), [4, 5, 6]);
    drop(second);
    event_loop.iterate(&mut Vec::new()).unwrap();
    assert_eq!(answered(&event_loop, &mut client, &[]), [1, 2, 3]);

    // Two answers fill the client's share, so that a large and a small read are both held back.
    let _third = slow_reader();
    let gets = [&b"half"[..], b"half", b"large", b"small"]
        .map(|key| Operation::Get { consistency: Consistency::Local, key });
    assert_eq!(answered(&event_loop, &mut client, &gets), [1, 2]);
    assert_eq!(answered(&event_loop, &mut client, &[]), [4]);
}

#[test]
fn a_client_that_has_gone_gives_its_place_back_although_it_has_asked_for_as_much_as_it_may() {
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    iterate_until(&event_loop, |_| {
        event_loop.node.borrow().replica().is_some_and(|replica| replica.applied() > 0)
    });
    let term = event_loop.node.borrow().replica().unwrap().term();
    let consistency = Consistency::Session(Token { term, index: 1000 });
    let (client, stream) = connected(&event_loop, [Operation::Get { consistency, key: b"a" }]);
    let waits = || event_loop.node.borrow().is_busy();
    serve_until_it_ends(&event_loop, stream, waits, || {
        SockRef::from(&client).set_linger(Some(Duration::ZERO)).unwrap(); // The connection is reset at once.
        drop(client);
    });
    assert!(!event_loop.node.borrow().is_busy(), "its read waits for no other node");
}

#[test]
fn a_node_that_was_paused_while_it_stored_something_has_not_been_waiting_for_its_disk() {
    // This part of the test runs in a process of its own, because the test stops that process for longer than
    // a disk may take.
    let (name, in_process) = (thread::current().name().unwrap().to_owned(), "QUORATE_TEST_ALONE");
    let disk_timeout = Duration::from_secs(2);
    if std::env::var_os(in_process).is_some() {
        let directory = tempfile::tempdir().unwrap();
        let event_loop = alone(&directory);
        let writer = &mut event_loop.effects.borrow_mut().writer;
        writer.disk_timeout = disk_timeout;
        let stored = writer.store("wait in", || {
            // `print!` would be captured by the test harness.
            std::io::stdout().write_all(b"stores\n").unwrap();
            (0..20).for_each(|_| thread::sleep(Duration::from_millis(10)));
        });
        return stored.unwrap();
    }
    let mut test = std::process::Command::new(std::env::current_exe().unwrap());
    test.args(["--include-ignored", "--exact", &name])
        .env(in_process, "")
        .stdout(std::process::Stdio::piped());
    let mut test = test.spawn().unwrap();
    let mut told = std::io::BufReader::new(test.stdout.take().unwrap());
    let mut line = String::new();
    while !line.ends_with("stores\n") {
        assert!(told.read_line(&mut line).unwrap() > 0, "{line}");
    }
    let process = rustix::process::Pid::from_child(&test);
    rustix::process::kill_process(process, rustix::process::Signal::STOP).unwrap();
    thread::sleep(disk_timeout + Duration::from_secs(1));
    rustix::process::kill_process(process, rustix::process::Signal::CONT).unwrap();
    told.read_to_string(&mut line).unwrap();
    assert!(test.wait().unwrap().success(), "{line}");
}

#[test]
fn a_node_that_was_stopped_when_its_disk_was_full_starts_after_the_machine_has() {
    let disk = SimDisk::default();
    let start = |disk: &SimDisk, boot| alone_on(Arc::new(disk.clone()), "/data".into(), BootId::new(boot));
    let event_loop = start(&disk, 1).unwrap();
    write(&event_loop, Write::One(Mutation::Set { key: b"acknowledged", value: b"" }));
    iterate_until(&event_loop, |_| event_loop.node.borrow().store().keys() == 1);
    disk.fill(Room::None);
    disk.fail(None); // Counts calls from now on.
    // The value needs another segment. The disk is full, so the log tries to create the segment again and
    // again.
    write(&event_loop, Write::One(Mutation::Set { key: b"large", value: &[7; limits::VALUE_BYTES_MAX] }));
    iterate_until(&event_loop, |_| disk.calls(Call::Create) > 2);
    event_loop.stop().unwrap();
    drop(event_loop);
    // The operator shuts the machine down to make room.
    let disk = SimDisk::with(disk.images());
    let again = start(&disk, 2).unwrap_or_else(|error| panic!("{error}"));
    iterate_until(&again, |_| again.node.borrow().store().keys() == 1);
}

#[test]
fn a_node_that_gets_no_thread_stores_its_hard_state_all_the_same() {
    // The test runs in a process of its own, because the memory limit applies to the whole process.
    let (name, in_process) = (thread::current().name().unwrap().to_owned(), "QUORATE_TEST_ALONE");
    if std::env::var_os(in_process).is_none() {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        let output = test.args(["--exact", &name]).env(in_process, "").output().unwrap();
        let told = String::from_utf8_lossy(&output.stdout);
        assert!(told.contains("1 passed"), "{told}");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let event_loop = alone(&directory);
    let limit = getrlimit(Resource::As);
    let pages: u64 =
        std::fs::read_to_string("/proc/self/statm").unwrap().split(' ').next().unwrap().parse().unwrap();
    let used = pages * rustix::param::page_size() as u64;
    // The remaining memory is enough to store a term and a vote, but not for another thread's stack.
    setrlimit(Resource::As, Rlimit { current: Some(used + (1 << 20)), ..limit }).unwrap();
    assert!(thread::Builder::new().spawn(|| {}).is_err());
    let hard_state = HardState { term: 9, voted_for: None };
    let stored = event_loop.effects.borrow_mut().store_hard_state(hard_state);
    setrlimit(Resource::As, limit).unwrap();
    stored.unwrap();
    assert_eq!(event_loop.effects.borrow().writer.vote.as_ref().map(VoteFile::hard_state), Some(hard_state));
    event_loop.stop().unwrap();
}

#[test]
fn a_node_that_stops_waits_for_a_checkpoint_that_it_gave_up_for_another() {
    let directory = tempfile::tempdir().unwrap();
    let delay = SyncDelay::default();
    let disk = Arc::new(DelayedDisk::new(Arc::new(RealDisk), delay.clone()));
    let event_loop = alone_on(disk, directory.path().join("data"), BootId::new(1)).unwrap();
    write(&event_loop, Write::One(Mutation::Set { key: b"a", value: &[7; 50_000] }));
    iterate_until(&event_loop, |effects| effects.checkpoint.is_some());
    let mut effects = event_loop.effects.borrow_mut();
    effects.writer.log.stop(TIMEOUT); // Then the test waits for nothing else.
    delay.set(Duration::from_millis(500));
    effects.checkpoint.as_ref().unwrap().complete();
    let unfinished = || {
        let files = std::fs::read_dir(directory.path().join("data/checkpoint")).unwrap();
        files.map(|file| file.unwrap().path()).find(|path| path.extension().is_some_and(|end| end == "tmp"))
    };
    let is_intact = |path| std::fs::read(path).is_ok_and(|bytes| bytes.ends_with(b"QRMCKEND"));
    let began = Instant::now();
    while !unfinished().is_some_and(is_intact) {
        assert!(began.elapsed() < TIMEOUT, "it is not written");
        thread::yield_now();
    }
    effects.transfer(TransferCommand::InstallPart { index: 9, owner: Owner::default(), has_room: true });
    assert_eq!(effects.end_threads(), Stopped::Finished);
    assert_eq!(unfinished(), None, "the next user of the directory may find it");
}
