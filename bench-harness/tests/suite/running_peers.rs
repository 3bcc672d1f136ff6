//! Tests of other stores as targets of the load. Each store that is built in must be installed, take the
//! load, acknowledge writes at its quorum, and leave no process behind, however the harness ends.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use crate::support::{PROGRAM, WAIT_MAX, saved, text, wait_for};
use bench_harness::model::plan::PeerKind;
use bench_harness::systems::RunningSystem;
use bench_harness::systems::directories::DataDirs;
use bench_harness::systems::peers::{PeerCluster, Settings, Unavailable};
use bench_harness::systems::resources::{Resources, Snapshot};
use quorate_client::load::{self, Connection, Control, Failed, Target, Workload};
use quorate_protocol::{Durability, Quorums};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use smol::LocalExecutor;

/// Environment variable for the test that starts other stores and runs until it is killed. Its value is the
/// directory in which that test lists the stores' processes.
const HOLD_IN: &str = "PEERS_TEST_HOLD_IN";

/// The other stores, such as etcd, that are built in and offer this durability.
fn available(durability: Durability) -> Vec<PeerKind> {
    let is_available = |kind: &PeerKind| match kind.check(3, 2, durability) {
        Ok(()) => true,
        Err(missing @ Unavailable::NotInstalled(_)) => panic!("{missing}"),
        Err(_) => false,
    };
    PeerKind::ALL.into_iter().filter(is_available).collect()
}

fn start(kind: PeerKind, durability: Durability, directory: &Path) -> PeerCluster {
    let settings = Settings {
        kind,
        launcher: PROGRAM.into(),
        quorums: Quorums::new(3, 2).unwrap(),
        durability,
        data_dirs: DataDirs::shared(directory),
    };
    smol::block_on(PeerCluster::start(&settings)).unwrap_or_else(|error| panic!("{error:#}"))
}

fn exists(process: u32) -> bool {
    Path::new(&format!("/proc/{process}")).exists()
}

#[test]
fn a_peer_takes_the_load_and_leaves_no_process() {
    for (kind, durability) in [Durability::Fsync, Durability::Os]
        .into_iter()
        .flat_map(|durability| available(durability).into_iter().map(move |kind| (kind, durability)))
    {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = start(kind, durability, directory.path());
        let workload = Workload {
            clients: 4,
            in_flight: 8,
            read_share: 0.25,
            keys: 100,
            warmup: Duration::ZERO,
            duration: Duration::from_secs(1),
            ..Workload::default()
        };
        let report = load::run(&workload, &cluster.target(WAIT_MAX), &Control::default(), None).unwrap();
        for (what, calls) in [("writes", &report.writes), ("reads", &report.reads)] {
            assert!(calls.acknowledged > 0, "{kind} acknowledged no {what}");
            assert_eq!((calls.refused, calls.unknown), (0, 0), "{kind}: {what}: {:?}", calls.reasons);
        }
        let description = cluster.description();
        assert!(description.version.contains('.') && description.servers == 3, "{description:?}");
        assert!(!description.settings.is_empty(), "{description:?}");
        assert!(description.acknowledgement.contains("An acknowledged write survives "), "{description:?}");
        let has_checksums =
            description.settings.iter().any(|setting| setting.starts_with("data_checksums = "));
        assert_eq!(has_checksums, kind == PeerKind::Postgres, "{description:?}");
        cluster.check_running().unwrap();
        let processes = processes_of(&cluster);
        assert!(cluster.process_ids().iter().all(|server| processes.contains(server) && exists(*server)));
        cluster.shut_down().unwrap();
        assert!(!processes.into_iter().any(exists), "{kind} left a process");
    }
}

/// PostgreSQL does all its work in child processes, and ends one with each connection.
#[test]
fn the_usage_of_a_server_includes_its_running_and_ended_children() {
    const WRITES: u64 = 500;
    const VALUE: [u8; 1_000] = [b'x'; 1_000];
    // Behind the proxy, the first node may be a follower that has not got the writes yet.
    for kind in available(Durability::Fsync).into_iter().filter(|kind| *kind != PeerKind::Proxy) {
        let directory = tempfile::tempdir().unwrap();
        let cluster = start(kind, Durability::Fsync, directory.path());
        let begin = Snapshot::take(cluster.processes());
        let assert_counted = || {
            let used = Resources::between(&begin, &Snapshot::take(cluster.processes()));
            assert_eq!(used.nodes.len(), cluster.process_ids().len(), "{kind}");
            let first = &used.nodes[&1];
            assert!(first.cpu_s() > 0.0 && used.others_share.is_some(), "{kind}: {used:?}");
            // Unlike the bytes for storage, these also count on a file system in memory.
            assert!(first.write_call_bytes >= Some(WRITES * VALUE.len() as u64), "{kind}: {first:?}");
        };
        let before = processes_of(&cluster);
        let executor = Rc::new(LocalExecutor::new());
        let mut of_connection = smol::block_on(executor.run(async {
            let connection = cluster.target(WAIT_MAX).connect(0, &executor).await.unwrap();
            let cpu_s = || Resources::between(&begin, &Snapshot::take(cluster.processes())).nodes[&1].cpu_s();
            // A fast machine needs several rounds for one tick of processor time.
            for round in 0..20 {
                for key in 0..WRITES {
                    connection.write(format!("{round}/{key}").as_bytes(), &VALUE).await.unwrap();
                }
                if cpu_s() > 0.0 {
                    break;
                }
            }
            assert_counted();
            processes_of(&cluster)
        }));
        drop(executor);
        of_connection.retain(|process| !before.contains(process));
        wait_for("the connection's process ends", || {
            (!of_connection.iter().copied().any(exists)).then_some(())
        });
        assert_counted();
    }
}

#[cfg(feature = "redis")]
#[test]
fn the_figures_have_every_line_and_are_written_into_a_page() {
    let directory = tempfile::tempdir().unwrap();
    let page = directory.path().join("page.md");
    let marks = "<!-- bench-harness writes this table. -->\n<!-- End of what bench-harness writes. -->\n";
    fs::write(&page, marks).unwrap();
    let arguments = "versus --results --keys 5000 --repeats 1 --duration 1s --warmup 0s --timeout 60s \
                     --format markdown --output out --data-dir data --update page.md";
    let output = Command::new(PROGRAM).args(arguments.split(' ')).current_dir(&directory).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let table = fs::read_to_string(page).unwrap();
    // The other lines depend on the file system, and on how many calls the machine has made.
    let names = ["writes/s", "write max", "reads/s", "read max", "memory per key", "restart"];
    assert_eq!(
        names.map(|name| table.matches(&format!("| {name} |")).count()),
        [6, 6, 2, 2, 1, 1],
        "{table}"
    );
    assert!(text(&output.stdout).contains("| writes/s at 64 × 1 |"), "{}", text(&output.stdout));
    // Only the preparation writes the keys that are read.
    let runs = saved(directory.path()).runs;
    let read = runs.iter().filter(|run| run.reads.is_some()).filter_map(|run| run.verified.as_ref());
    assert_eq!(read.map(|verified| verified.keys).collect::<Vec<_>>(), [5_000; 3]);
}

/// Only a test of the whole workspace is sure to have built `quorate`.
#[cfg(feature = "redis")]
#[test]
fn the_proxy_is_measured_if_its_program_is_beside_the_harness() {
    let directory = tempfile::tempdir().unwrap();
    let measure = |harness: &Path| {
        let arguments = "versus --target proxy --clients 4 --reads 0.5 --keys 100 --repeats 1 --duration 1s --warmup 0s \
                         --timeout 60s --output out --data-dir data";
        Command::new(harness)
            .args(arguments.split(' '))
            .env("PATH", "")
            .current_dir(&directory)
            .output()
            .unwrap()
    };
    let elsewhere = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    fs::hard_link(PROGRAM, elsewhere.path().join("bench-harness")).unwrap();
    let alone = measure(&elsewhere.path().join("bench-harness"));
    assert_eq!(alone.status.code(), Some(2));
    assert!(text(&alone.stderr).contains("-p quorate-client --features redis"), "{}", text(&alone.stderr));

    let output = measure(Path::new(PROGRAM));
    assert!(output.status.success(), "{}", text(&output.stderr));
    let proxy = saved(directory.path()).runs.into_iter().find(|run| run.peer.is_some()).unwrap();
    assert!(proxy.writes.acknowledged > 0 && proxy.reads.unwrap().acknowledged > 0);
    assert_eq!(proxy.nodes.len(), 4, "the proxy is counted with the nodes");
    assert!(proxy.peer.unwrap().acknowledgement.contains("the loss of any 1 of 3 servers"));
}

#[test]
fn without_its_quorum_a_peer_acknowledges_nothing() {
    for kind in available(Durability::Fsync) {
        let directory = tempfile::tempdir().unwrap();
        let cluster = start(kind, Durability::Fsync, directory.path());
        let target = cluster.target(Duration::from_secs(5));
        let executor = Rc::new(LocalExecutor::new());
        smol::block_on(executor.run(async {
            let connection = target.connect(0, &executor).await.unwrap();
            assert_eq!(connection.value(b"key").await, Ok(None), "{kind}");
            assert_eq!(connection.write(b"key", b"one").await, Ok(None), "{kind}");
            assert_eq!(connection.value(b"key").await, Ok(Some(b"one".to_vec())), "{kind}");
            pause_all_but_the_first(&cluster, directory.path());
            let error = connection.write(b"key", b"two").await.unwrap_err();
            assert_eq!(error.outcome, Failed::Unknown, "{kind}: {error}");
        }));
        drop(executor);
        let processes = processes_of(&cluster);
        drop(cluster);
        assert!(!processes.into_iter().any(exists), "{kind} left a process that was paused");
    }
}

/// Pauses servers 2 and 3 with their children. Every quorum of two includes one of them, whichever server
/// leads. A process that no longer exists is ignored, as some children of PostgreSQL end by themselves at any
/// time.
fn pause_all_but_the_first(cluster: &PeerCluster, directory: &Path) {
    let first = directory.canonicalize().unwrap().join("node-1");
    let mut paused = processes_of(cluster);
    paused.retain(|process| fs::read_link(format!("/proc/{process}/cwd")).is_ok_and(|data| data != first));
    for process in &paused {
        match kill_process(Pid::from_raw(*process as i32).unwrap(), Signal::STOP) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => panic!("cannot pause process {process}: {error}"),
        }
    }
    wait_for("the servers pause", || (!paused.iter().any(|process| is_running(*process))).then_some(()));
    assert!(paused.into_iter().filter(|process| is_paused(*process)).count() >= 2);
}

fn is_running(process: u32) -> bool {
    state(process).is_some_and(|state| !"TZX".contains(state))
}

fn is_paused(process: u32) -> bool {
    state(process) == Some('T')
}

/// The state of a process as a letter, as described in proc_pid_stat(5). None if the process has ended.
fn state(process: u32) -> Option<char> {
    let line = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    line.rsplit_once(')')?.1.trim_start().chars().next()
}

#[test]
fn a_killed_harness_leaves_no_peer() {
    if let Some(directory) = std::env::var_os(HOLD_IN) {
        hold_peers_until_killed(Path::new(&directory));
    }
    let directory = tempfile::tempdir().unwrap();
    let mut holder = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(HOLD_IN, directory.path())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let list = directory.path().join("processes");
    wait_for("the peers start", || {
        assert!(holder.try_wait().unwrap().is_none(), "the process that holds the peers has ended");
        list.exists().then_some(())
    });
    let read = |path| -> Vec<u32> {
        fs::read_to_string(path).unwrap().lines().map(|line| line.parse().unwrap()).collect()
    };
    let (servers, processes) = (read(directory.path().join("servers")), read(list));
    // Other processes of the list may have ended by themselves: PostgreSQL starts some for a moment.
    assert!(!servers.is_empty() && servers.iter().copied().all(exists), "{servers:?}");
    holder.kill().unwrap();
    holder.wait().unwrap();
    wait_for("all processes end", || (!processes.iter().copied().any(exists)).then_some(()));
}

fn hold_peers_until_killed(directory: &Path) -> ! {
    let clusters: Vec<_> = available(Durability::Fsync)
        .into_iter()
        .map(|kind| {
            let data = directory.join(kind.name());
            fs::create_dir(&data).unwrap();
            start(kind, Durability::Fsync, &data)
        })
        .collect();
    let write = |path: &Path, processes: Vec<u32>| {
        let lines: Vec<_> = processes.iter().map(u32::to_string).collect();
        fs::write(path, lines.join("\n")).unwrap();
    };
    write(&directory.join("servers"), clusters.iter().flat_map(PeerCluster::process_ids).collect());
    let unfinished = directory.join("unfinished");
    write(&unfinished, clusters.iter().flat_map(processes_of).collect());
    fs::rename(unfinished, directory.join("processes")).unwrap();
    loop {
        std::thread::park();
    }
}

fn processes_of(cluster: &PeerCluster) -> Vec<u32> {
    cluster.processes().into_iter().map(|(_, id)| id).collect()
}
