//! A realistic report for tests of the modules that read reports: three quorums, two followers, and every
//! field filled in.

use std::sync::LazyLock;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::*;
use crate::model::floor::{FloorPart, LatencyFloor};
use crate::model::plan::tests::case;
use crate::model::plan::{Arrivals, PeerKind, Plan, Spacing, System, Topology};

/// How much a test tries: a sample, or all with `QUORATE_EXHAUSTIVE=1`.
pub(crate) fn sample_or_all<T>(sample: T, all: T) -> T {
    if std::env::var_os("QUORATE_EXHAUSTIVE").is_some_and(|on| on != "0") { all } else { sample }
}

/// Random numbers around a median, in the unit of the histogram.
pub(crate) fn spread(median: u64, count: u64) -> Histogram<u64> {
    let mut histogram = Histogram::new(3).unwrap();
    let mut random = fastrand::Rng::with_seed(median);
    for _ in 0..count {
        let tail = 1.0 / (1.0 - random.f64()).powf(0.4);
        histogram.record((median as f64 * tail * 0.76) as u64).unwrap();
    }
    histogram
}

/// A report without any runs.
pub(crate) fn report() -> Report {
    Report::new(environment(), Plan::new(1, (1..=3).map(case).collect()))
}

/// A complete report with one run of each quorum.
pub(crate) fn whole() -> Report {
    let mut report = report();
    report.runs = (1..=3).map(run).collect();
    report.close(Ok(()));
    report
}

/// A run of quorum n of 3. Each is made once, as its histograms take longer than most tests.
pub(crate) fn run(quorum: u8) -> Run {
    static RUNS: LazyLock<Vec<Run>> = LazyLock::new(|| (1..=5).map(new_run).collect());
    RUNS[usize::from(quorum) - 1].clone()
}

fn new_run(quorum: u8) -> Run {
    let case = case(quorum);
    let seconds = case.load.duration.as_secs();
    let median_ns = 1_000_000 + u64::from(quorum) * 150_000;
    let follower = |node: u8| Follower {
        node,
        lag_us: Some(Distribution::of(&spread(700 + u64::from(node) * 10, 5_000))),
        stages: Some(Stages {
            queue_us: Distribution::of(&spread(40, 5_000)),
            network_us: Distribution::of(&spread(160, 5_000)),
            disk_us: Distribution::of(&spread(500, 5_000)),
            sync_us: Distribution::of(&spread(220, 5_000)),
            apply_us: Distribution::of(&spread(300, 5_000)),
        }),
        entries_behind_max: 512,
        bytes_behind_max: 512 * 160,
        visible_us: Some(Distribution::of_ns(&spread(900_000, 100))),
        probes_failed: 0,
        learner: false,
        down: false,
        samples: (0..seconds * 10)
            .map(|tenth| LagSample {
                t_s: tenth as f64 / 10.0,
                entries: 60 + tenth * 7 % 40,
                bytes: 160 * (60 + tenth * 7 % 40),
                lag_us: 600 + tenth * 31 % 300,
            })
            .collect(),
    };
    let node = |node: u8| Node {
        node,
        leader: node == 1,
        usage: Some(usage(if node == 1 { 5.2 } else { 2.9 })),
        cpu_us_per_write: Some(12.5),
        disk_bytes_per_write: Some(212.0),
        syncs_per_write: Some(0.05),
        checkpointed: Some(false),
        log: Some(LogUsage {
            syncs: 20_000,
            entries: 400_000,
            bytes: 60_000_000,
            busy: 0.62,
            batch_entries: Distribution::of(&spread(20, 2_000)),
            sync_us: Distribution::of(&spread(220, 2_000)),
        }),
    };
    Run {
        case_number: usize::from(quorum) - 1,
        repeat: 1,
        began_unix_ms: 1_795_366_977_000,
        duration_s: seconds as f64,
        interrupted: false,
        writes: calls(median_ns),
        reads: None,
        generator: generator(&case.load.arrivals),
        seconds: (0..seconds)
            .map(|second| Second {
                writes: 39_000 + second * 211 % 1_000,
                p50_us: median_ns / 1_000,
                p99_us: median_ns / 300,
                max_us: median_ns / 100,
                ..Second::default()
            })
            .collect(),
        followers: vec![follower(2), follower(3)],
        nodes: (1..=3).map(node).collect(),
        harness: Some(usage(3.1)),
        machine: Some(machine()),
        others_share: Some(0.02),
        events: Vec::new(),
        catch_ups: Vec::new(),
        floor: Some(LatencyFloor {
            latency_us: 170,
            parts: [("client to leader and back", 50), ("the leader's sync", 120)]
                .map(|(name, us)| FloorPart { name: name.to_owned(), us })
                .into(),
        }),
        peer: None,
        verified: Some(Verified { keys: 99_512, ..Verified::default() }),
        leaders: Vec::new(),
        receipts: None,
        effects: Vec::new(),
        slices: Vec::new(),
        restart: None,
        shards: Vec::new(),
        rebalance: None,
        style: None,
        ids: Vec::new(),
        reads_missed: None,
        reads_stale: None,
        stall_max_us: None,
        stops: None,
        sampled_lag_max_us: None,
        case,
    }
}

fn usage(cpu_s: f64) -> Usage {
    Usage {
        cpu_user_s: cpu_s * 0.6,
        cpu_system_s: cpu_s * 0.4,
        rss_bytes: 120 << 20,
        rss_peak_bytes: 130 << 20,
        storage_write_bytes: Some(90 << 20),
        write_call_bytes: Some(88 << 20),
        switches_voluntary: 40_000,
        switches_involuntary: 900,
        threads: 4,
    }
}

fn machine() -> MachineUsage {
    MachineUsage {
        cores: 2,
        core_s: 20.0,
        busy_share: 0.93,
        iowait_share: 0.02,
        steal_share: 0.01,
        load_1m: Some(2.4),
        pressure: Some(Pressure { cpu_some_share: 0.4, io_some_share: 0.2, io_full_share: 0.05 }),
    }
}

fn calls(median_ns: u64) -> Calls {
    let latency = spread(median_ns, 20_000);
    Calls {
        acknowledged: 390_000,
        refused: 0,
        unknown: 0,
        reasons: Default::default(),
        per_second: 39_000.0,
        latency_us: Distribution::of_ns(&latency),
        service_us: Distribution::of_ns(&latency),
    }
}

fn generator(_: &Arrivals) -> Generator {
    Generator {
        scheduled: 390_000,
        issued: 390_000,
        schedule_lag_us: Distribution::default(),
        waited_for_slot: 0,
        late: 0,
        fell_behind: false,
    }
}

/// A run in which node 3 stores only half as much as the leader.
pub(crate) fn run_with_a_backlog(quorum: u8) -> Run {
    let mut run = run(quorum);
    for sample in &mut run.followers[1].samples {
        (sample.entries, sample.lag_us) = ((sample.t_s * 19_500.0) as u64, (sample.t_s * 5e5) as u64);
    }
    run
}

/// A run in which a follower was paused from 2.5 s to 5 s and then caught up.
pub(crate) fn run_with_a_pause() -> Run {
    let mut run = run(2);
    run.events =
        vec![Event { t_s: 2.5, what: "pause 3".to_owned() }, Event { t_s: 5.0, what: "resume 3".to_owned() }];
    for sample in run.followers[1].samples.iter_mut().filter(|sample| (2.5..5.4).contains(&sample.t_s)) {
        let since = Duration::from_secs_f64(sample.t_s - 2.5);
        sample.entries += (since.as_secs_f64() * 39_000.0) as u64;
        sample.lag_us += since.as_micros() as u64;
        sample.bytes = sample.entries * 160;
    }
    run.catch_ups =
        vec![CatchUp { node: 3, t_s: 5.0, entries: 97_500, bytes: 97_500 * 160, drained_s: Some(0.4) }];
    run
}

/// A run in which the leader was killed at 2.5 s and restarted at 5 s. Writes stopped for `without_writes_s`
/// seconds.
pub(crate) fn run_with_a_kill(quorum: u8, without_writes_s: f64) -> Run {
    let mut run = run(quorum);
    let effect = |t_s, what: &str, hit_leader: bool, without_writes_s| FaultEffect {
        t_s,
        what: what.to_owned(),
        hit_leader,
        without_writes_s: Some(without_writes_s),
        refused: 0,
        unknown: 0,
        new_leader: hit_leader.then_some(2),
        ..FaultEffect::default()
    };
    run.effects = vec![effect(2.5, "kill 1", true, without_writes_s), effect(5.0, "restart 1", false, 0.0)];
    run.events =
        run.effects.iter().map(|effect| Event { t_s: effect.t_s, what: effect.what.clone() }).collect();
    run.case.faults = ["2500ms kill leader", "5s restart leader"].map(|fault| fault.parse().unwrap()).into();
    run.leaders = vec![LeaderSeen { t_s: 3.1, node: 2, term: 3 }];
    run
}

/// A large report: five quorums of five replicas, each measured three times at a given rate with some reads
/// and a paused follower, and a run of another system.
pub(crate) fn large() -> Report {
    static LARGE: LazyLock<Report> = LazyLock::new(new_large);
    LARGE.clone()
}

fn new_large() -> Report {
    let mut report = report();
    for quorum in 1..=5 {
        report.runs.extend((1..=3).map(|repeat| run_of_five(quorum, repeat)));
    }
    report.runs.push(peer_run());
    report.plan = Plan::new(7, Vec::new());
    report.plan.repeats = 3;
    report.plan.cases =
        report.runs.iter().filter(|run| run.repeat == 1).map(|run| run.case.clone()).collect();
    report.close(Ok(()));
    report
}

fn run_of_five(quorum: u8, repeat: u32) -> Run {
    let mut run = run_with_a_pause();
    let number = u64::from(quorum) * 7 + u64::from(repeat);
    let slower = 1.0 + f64::from(quorum) * 0.21;
    run.case_number = usize::from(quorum) - 1;
    run.repeat = repeat;
    run.case.quorum = quorum;
    run.case.replicas = 5;
    run.case.load.arrivals = Arrivals::Open { per_second: 25_000.0, spacing: Spacing::Poisson };
    run.case.load.reads = 0.2;
    run.case.faults = run
        .events
        .iter()
        .map(|event| format!("{}ms {}", event.t_s * 1_000.0, event.what))
        .map(|fault| fault.parse().unwrap())
        .collect();
    for node in [4, 5] {
        let mut follower = run.followers[0].clone();
        follower.node = node;
        follower.samples.iter_mut().for_each(|sample| sample.lag_us += u64::from(node) * 40);
        run.followers.push(follower);
        run.nodes.push(Node { node, ..run.nodes[1].clone() });
    }
    run.writes = calls((900_000.0 * slower) as u64 + number * 1_000);
    run.writes.service_us = Distribution::of_ns(&spread((700_000.0 * slower) as u64, 20_000));
    run.writes.per_second = 19_900.0 + (number * 37 % 100) as f64;
    run.reads = Some(Calls { per_second: 5_000.0, ..calls(300_000 + number * 1_000) });
    for (position, second) in run.seconds.iter_mut().enumerate() {
        second.writes = 19_900 + (number * 31 + position as u64 * 77) % 200;
        second.p50_us = (900.0 * slower) as u64 + (number * 13 + position as u64 * 29) % 90;
        let stalled = quorum == 5 && (2..5).contains(&position);
        second.p99_us = second.p50_us * if stalled { 900 } else { 4 };
    }
    run
}

fn peer_run() -> Run {
    let mut run = run(2);
    run.case_number = 5;
    run.case.system = System::Peer(PeerKind::Redis);
    run.case.quorum = 3;
    run.case.replicas = 5;
    run.case.load.arrivals = Arrivals::Open { per_second: 25_000.0, spacing: Spacing::Poisson };
    run.writes = calls(2_700_000);
    run.writes.per_second = 17_310.0;
    run.generator.fell_behind = true;
    run.followers = Vec::new();
    run.verified = None;
    run.floor = None;
    run.nodes.iter_mut().for_each(|node| node.log = None);
    run.peer = Some(PeerDescription {
        name: "Redis".to_owned(),
        version: "7.0.15".to_owned(),
        acknowledgement: "A write is acknowledged when WAITAOF says that 2 replicas have synced it."
            .to_owned(),
        settings: vec!["appendonly yes".to_owned(), "appendfsync always".to_owned()],
        servers: 5,
    });
    run
}

/// Made-up conditions for tests.
pub(crate) fn environment() -> Environment {
    Environment {
        version: "0.1.0".to_owned(),
        commit: "0123456789abcdef0123456789abcdef01234567".to_owned(),
        dirty: Some(false),
        rustc: "rustc 1.95.0".to_owned(),
        profile: "dist".to_owned(),
        opt_level: Some("3".to_owned()),
        time: "2026-11-22T17:02:57Z".to_owned(),
        os: "Linux".to_owned(),
        kernel: "6.1.0".to_owned(),
        cpu: "Fast CPU".to_owned(),
        cpu_governor: "performance".to_owned(),
        cores: 2,
        memory_bytes: 8 << 30,
        virtual_machine: Some(false),
        machine: "Maker Model 1".to_owned(),
        data_dir: "/data".to_owned(),
        file_system: "ext4".to_owned(),
        mount_device: "/dev/vda".to_owned(),
        mount_options: "rw,relatime".to_owned(),
        fsync: FsyncProbe {
            syncs: 400,
            p10_us: 100,
            p50_us: 120,
            p90_us: 180,
            p99_us: 800,
            max_us: 1_200,
            settled: true,
        },
        node_disks: Vec::new(),
        loopback: LoopbackProbe { round_trips: 2_000, p10_us: 40, p50_us: 50, p99_us: 90 },
        timer: TimerProbe { sleeps: 200, p50_us: 60, p99_us: 120 },
    }
}

/// Like [`environment`], but each node has its own disk, with this file system and this time of a sync.
pub(crate) fn environment_with_disks(disks: &[(&str, u64)]) -> Environment {
    let shared = environment().disks().remove(0);
    let disk = |(node, &(file_system, us)): (u8, &(&str, u64))| super::Disk {
        data_dir: format!("/data/{node}"),
        file_system: file_system.to_owned(),
        fsync: FsyncProbe { p10_us: us, p50_us: us, p90_us: us, p99_us: us, max_us: us, ..shared.fsync },
        ..shared.clone()
    };
    Environment { node_disks: (1..).zip(disks).map(disk).collect(), ..environment() }
}

/// A report in which the quorums from 1 on have nine runs in `place`, with about these median latencies. The
/// machine's speed drifts by ±25 % from repeat to repeat.
pub(crate) fn in_rotation<const N: usize>(place: &str, medians_us: [f64; N]) -> Report {
    let mut random = fastrand::Rng::with_seed(1);
    let mut report = report();
    report.plan.cases.clear();
    report.plan.repeats = 9;
    for (quorum, median_us) in (1..).zip(medians_us) {
        let mut run = Run { writes: calls(median_us as u64 * 1_000), ..run(quorum) };
        run.case.replicas = run.case.replicas.max(N as u8);
        if !place.is_empty() {
            run.case = place.parse::<Topology>().unwrap().of(&run.case).unwrap();
        }
        for (repeat, speed) in (1..).zip([1.0, 0.8, 1.25, 0.9, 1.1, 0.75, 1.2, 0.95, 1.05]) {
            run.writes.latency_us.p50 = median_us * speed + 4.0 * (random.f64() - 0.5);
            report.runs.push(Run { repeat, ..run.clone() });
        }
        report.plan.cases.push(run.case);
    }
    report.close(Ok(()));
    report
}
