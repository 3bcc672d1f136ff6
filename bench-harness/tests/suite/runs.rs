//! Tests of complete runs with real processes: schedules are kept, faults appear in the report, delayed links
//! add their delay, and running clusters can be measured.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::support::{
    PROGRAM, WAIT_MAX, harness, listen_address, nodes_of, saved, side_by_side, signal, text, wait_for,
    wait_for_progress,
};
use bench_harness::model::plan::Plan;
use bench_harness::model::report::{Report, Run, State};
use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use quorate_client::Client;
use quorate_protocol::user::{Right, User, key_of};
use quorate_protocol::{Durability, Quorums};
use rustix::process::Signal;

/// Runs the program, which must succeed, and reads its report.
fn report_of(arguments: &str) -> Report {
    let directory = tempfile::tempdir().unwrap();
    let output = harness(directory.path(), arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    saved(directory.path())
}

fn run_of(arguments: &str) -> Run {
    let mut report = report_of(arguments);
    assert_eq!((report.state, report.runs.len()), (State::Complete, 1));
    report.runs.remove(0)
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_constant_rate_has_exactly_its_calls_the_stages_of_the_lag_add_up_and_an_idle_cluster_has_none() {
    let run = run_of(
        "--leader 1 --rate 23 --arrivals constant --clients 2 --duration 2s --warmup 200ms --keys 100",
    );
    assert!(run.generator.scheduled.abs_diff(46) <= 1, "{:?}", run.generator.scheduled);
    assert_eq!(run.generator.issued, run.generator.scheduled);
    let writes = &run.writes;
    assert_eq!(writes.acknowledged + writes.refused + writes.unknown, run.generator.issued);
    assert_eq!(run.seconds.iter().map(|second| second.writes).sum::<u64>(), writes.acknowledged);
    assert_eq!(run.generator.schedule_lag_us.count, run.generator.issued);
    for follower in &run.followers {
        let (lag, stages) = (follower.lag_us.as_ref().unwrap(), follower.stages.as_ref().unwrap());
        let sum = stages.queue_us.mean + stages.network_us.mean + stages.disk_us.mean;
        assert!((sum - lag.mean).abs() <= lag.mean * 0.05, "{sum} is not {}", lag.mean);
        // At this rate, the cluster is idle most of the time.
        assert!(
            follower.samples.iter().any(|sample| (sample.entries, sample.lag_us) == (0, 0)),
            "{follower:?}"
        );
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn reads_are_measured_beside_writes_and_come_from_followers_when_asked() {
    side_by_side(["leader", "followers"], |from| {
        let arguments = format!(
            "--leader 1 --reads 50% --read-from {from} --clients 8 --duration 500ms --warmup 100ms --timeout 60s \
             --keys 2000 --key-size 64B"
        );
        let run = run_of(&arguments);
        assert_eq!(
            (run.reads_missed, run.verified.map(|verified| (verified.keys, verified.lost))),
            (Some(0), Some((2_000, 0)))
        );
        let reads = run.reads.expect("reads were asked for");
        assert!(reads.acknowledged > 0 && run.writes.acknowledged > 0, "{from}");
        assert_eq!((reads.refused, reads.unknown), (0, 0), "{:?}", reads.reasons);
    });
}

#[test]
#[ignore = "slow: measures real nodes"]
fn no_session_opens_in_the_measured_time_and_probes_add_2_percent_unless_they_are_asked_for() {
    let entries_beside_the_load = |options: &str| {
        let run = run_of(&format!(
            "--leader 1 --warmup 0s --duration 2s --arrivals constant --timeout 60s {options}"
        ));
        run.leader().unwrap().log.as_ref().unwrap().entries.saturating_sub(run.writes.acknowledged)
    };
    let variants = [
        ("--rate 10", 0..=0),
        ("--rate 10 --fault 1s_pause_follower", 0..=0),
        ("--rate 200 --clients 4", 0..=8),
        ("--rate 10 --probes 50", 1..=u64::MAX),
    ];
    side_by_side(variants, |(options, expected)| {
        let entries = entries_beside_the_load(options);
        assert!(expected.contains(&entries), "{options}: {entries}");
    });
}

/// How many writes reached each number of copies.
fn copies_of(run: &Run) -> BTreeMap<u8, u64> {
    run.receipts.iter().flatten().map(|copies| (copies.copies, copies.latency_us.count)).collect()
}

#[test]
fn a_delayed_link_shows_in_the_lag_and_in_the_time_to_the_last_copy() {
    let run = run_of(
        "--leader 1 --quorum 1 --link 3=60ms --timeout 60s --probes 50 --clients 4 --duration 2s --warmup 200ms --keys 1000",
    );
    let times: Vec<_> =
        run.receipts.iter().flatten().map(|receipts| (receipts.copies, &receipts.latency_us)).collect();
    let [(1, one), (2, two), (3, three)] = times[..] else { panic!("{:?}", copies_of(&run)) };
    // A write with three copies had one and two before. The histogram may show 120 ms as slightly less.
    assert!(one.count >= two.count && two.count >= three.count, "{:?}", copies_of(&run));
    assert!(one.min <= two.min && two.min <= three.min, "{one:?} {two:?} {three:?}");
    assert!(three.min >= 119_000.0, "{three:?}");
    // The delay counts in both directions.
    let far = run.followers.iter().find(|follower| follower.node == 3).unwrap();
    assert!(far.lag_us.as_ref().unwrap().min >= 118_800.0, "{far:?}");
    assert!(far.stages.as_ref().unwrap().network_us.max >= 118_800.0, "{far:?}");
    assert!(run.verified.unwrap().is_clean());
}

#[test]
#[ignore = "slow: measures real nodes"]
fn writes_count_for_the_copies_that_they_get_while_a_follower_is_dead() {
    let run = run_of(
        "--leader 1 --quorum 2 --fault 500ms_kill_3 --probes 50 --clients 4 --duration 2s --warmup 200ms --keys 1000",
    );
    let copies = copies_of(&run);
    assert!(copies[&2] > copies.get(&3).copied().unwrap_or(0), "{copies:?}");
    assert!(run.verified.unwrap().is_clean());
}

#[test]
fn a_single_node_has_one_copy() {
    let run = run_of(
        "--replicas 1 --quorum 1 --timeout 60s --probes 50 --clients 4 --duration 1s --warmup 200ms --keys 1000",
    );
    assert_eq!(copies_of(&run).into_keys().collect::<Vec<_>>(), [1]);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_last_calls_of_a_short_run_take_what_the_link_takes_and_count_over_the_time_that_they_take() {
    let run =
        run_of("--replicas 2 --leader 1 --link 2=300ms --clients 1 --probes 0 --warmup 1s --duration 1s");
    let round_trip_us = 600_000.0;
    assert!(run.writes.latency_us.min >= round_trip_us * 0.99, "{:?}", run.writes.latency_us);
    assert!(run.writes.per_second <= 1e6 / round_trip_us + 0.1, "{:?}", run.writes);
    assert!(run.duration_s >= 1.0, "{}", run.duration_s);
    assert_eq!(run.receipts, None, "without probes, nothing is said about copies");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_follower_that_stood_still_has_a_backlog_and_drains_it() {
    let run = run_of(
        "--leader 1 --scenario catch-up --backlog 200KiB --value-size 8KiB --clients 8 --duration 4s --warmup 200ms",
    );
    let events: Vec<_> = run.events.iter().map(|event| event.what.as_str()).collect();
    assert_eq!(events, ["pause 3", "resume 3"]);
    let catch_up = &run.catch_ups[0];
    assert_eq!((catch_up.node, run.catch_ups.len()), (3, 1));
    assert!(catch_up.bytes >= 200 << 10 && catch_up.entries > 0, "{catch_up:?}");
    let samples = &run.followers[1].samples;
    assert!(samples.iter().any(|sample| sample.bytes >= 200 << 10 && sample.lag_us > 0), "{samples:?}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_leader_that_is_killed_has_a_successor_which_the_report_names() {
    let run = run_of(
        "--fault 500ms_kill_leader --fault 5s_restart_leader --election-timeout 2s --clients 4 --duration 6s \
             --warmup 200ms --keys 1000",
    );
    let [kill, restart] = run.events.as_slice() else { panic!("{:?}", run.events) };
    let killed = kill.what.strip_prefix("kill ").unwrap();
    assert_eq!(restart.what, format!("restart {killed}"));
    let first = run.leaders.first().expect("a successor");
    assert!(first.node.to_string() != killed);
    assert!(first.t_s > kill.t_s);
    let last = run.nodes.iter().find(|node| node.leader).expect("somebody leads at the end");
    assert_eq!(run.leaders.last().unwrap().node, last.node);
    assert!(run.followers.iter().all(|follower| follower.node != last.node) && run.followers.len() == 2);
    assert!(run.verified.unwrap().is_clean());
}

/// Writes one value after the other. Stops when one of `nodes` has ended and the cluster takes writes again.
/// Returns the longest time between two acknowledgements. The key is removed at the end, as the harness
/// expects no keys but its own.
async fn longest_time_between_writes(client: &Client, nodes: &[u32]) -> Duration {
    let began = Instant::now();
    let (mut longest, mut last) = (Duration::ZERO, None);
    loop {
        let is_whole = nodes.iter().all(|node| Path::new(&format!("/proc/{node}")).exists());
        // A write whose connection was lost ends at once.
        while client.set("observer", "value").await.is_err() {
            assert!(began.elapsed() < WAIT_MAX, "no write succeeds");
        }
        let now = Instant::now();
        longest = longest.max(now - last.unwrap_or(now));
        last = Some(now);
        if !is_whole {
            break;
        }
    }
    client.delete("observer").await.unwrap();
    longest
}

#[test]
#[ignore = "night: judges times"]
fn the_failover_after_a_killed_leader_is_what_an_eager_client_sees() {
    for quorum in 1..=3 {
        // Only at this quorum does a successor take writes. The proxy of `--link` accepts connections for the dead
        // leader, so the followers wait for their timeout. Otherwise the failover could be shorter than a stall of
        // the machine, and this test's client would be redirected together with the load, and wait behind it.
        let link = if quorum == 2 { "--link 3=0ms" } else { "" };
        let mut differences_s = [(); 5].map(|()| {
            let directory = tempfile::tempdir().unwrap();
            let arguments = format!(
                "--quorum {quorum} --durability os --rate 1000 --clients 16 --keys 1000 --probes 0 --warmup 200ms \
                 {link} --fault 500ms_kill_leader --fault 1500ms_restart_leader --duration 4s"
            );
            let child = harness(directory.path(), &arguments).spawn().unwrap();
            let nodes =
                wait_for("three nodes", || Some(nodes_of(directory.path())).filter(|nodes| nodes.len() == 3));
            let servers: Vec<_> = nodes.iter().filter_map(|node| listen_address(*node)).collect();
            // This client needs no other thread, which a busy machine may wake up late.
            let builder = Client::builder().servers(&servers).exactly_once(false);
            let (client, driver) = builder.pause_max(Duration::from_millis(1)).build().unwrap();
            let executor = smol::LocalExecutor::new();
            executor.spawn(driver).detach();
            let seen = smol::block_on(executor.run(longest_time_between_writes(&client, &nodes)));
            let seen_s = seen.as_secs_f64();
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{}", text(&output.stderr));
            let kill = saved(directory.path()).runs[0].effects[0].clone();
            eprintln!("quorum {quorum}: another client saw {seen_s} s, and the report has {kill:?}");
            assert!(kill.hit_leader);
            (kill.failover_s.unwrap() - seen_s).abs()
        });
        differences_s.sort_by(f64::total_cmp);
        assert!(differences_s[2] <= 0.01, "the median of {differences_s:?}");
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_slowed_sync_shows_in_the_disk_stage_and_a_restart_is_survived() {
    let run = run_of(
        "--leader 1 --fault 0s_slow-sync_3_20ms --fault 1s_slow-sync_3_0s --fault 1200ms_kill_3 --fault 1700ms_restart_3 \
         --clients 4 --duration 3s --warmup 200ms",
    );
    assert_eq!(run.events.len(), 4);
    let slow = run.followers.iter().find(|follower| follower.node == 3).unwrap();
    let disk = &slow.stages.as_ref().unwrap().disk_us;
    assert!(disk.max >= 19_800.0, "{disk:?}");
    assert!(run.verified.unwrap().is_clean());
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_printed_plan_is_run_as_it_is_and_nothing_is_done_before() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "--quorum 1,2 --repeats 2 --duration 300ms --warmup 0s --clients 2 --keys 100";
    let output = harness(directory.path(), &format!("{arguments} --dry-run")).output().unwrap();
    assert!(output.status.success() && !directory.path().join("out").exists());
    let plan: Plan = serde_json::from_slice(&output.stdout).unwrap();
    let file = directory.path().join("plan.json");
    std::fs::write(&file, &output.stdout).unwrap();
    let output = harness(directory.path(), &format!("--plan {}", file.display())).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = saved(directory.path());
    assert_eq!(report.plan, plan);
    let mut made: Vec<_> = report.runs.iter().map(|run| (run.case_number, run.repeat)).collect();
    let mut planned: Vec<_> = plan.steps().concat().iter().map(|step| (step.case, step.repeat)).collect();
    made.sort_unstable();
    planned.sort_unstable();
    assert_eq!(made, planned);
    assert_eq!(std::fs::read(directory.path().join("out/plan.json")).unwrap(), std::fs::read(&file).unwrap());
}

#[test]
#[ignore = "slow: measures real nodes"]
fn an_interrupted_plan_goes_on_with_what_it_lacks() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "--leader 1 --quorum 1,2 --in-order --duration 3s --warmup 0s --clients 2 --keys 100";
    let mut child = harness(directory.path(), arguments).spawn().unwrap();
    wait_for_progress(&mut child, "n = 2: measuring");
    signal(&child, Signal::INT);
    assert_eq!(child.wait_with_output().unwrap().status.code(), Some(130));
    let first = saved(directory.path()).runs[0].clone();
    let out = directory.path().join("out");
    let data = directory.path().join("data");
    let output = std::process::Command::new(PROGRAM)
        .args(["--resume", out.to_str().unwrap(), "--data-dir", data.to_str().unwrap()])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = saved(directory.path());
    assert_eq!((report.state, report.runs.len()), (State::Complete, 2));
    assert_eq!(report.runs[0], first, "it was measured again");
    assert!(!report.runs[1].interrupted && report.runs[1].case.quorum == 2);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_cluster_that_ran_before_is_measured_verified_and_left_as_it_was() {
    crate::nohup::undo_for_children();
    let directory = tempfile::tempdir().unwrap();
    let cluster_directory = directory.path().join("cluster");
    std::fs::create_dir(&cluster_directory).unwrap();
    let mut cluster = Cluster::start(Settings {
        program: Program::harness(PROGRAM),
        // With this quorum, every follower has acknowledged entries.
        quorums: Quorums::new(3, 3).unwrap(),
        durability: Durability::Os,
        leader: Some(1),
        name: "theirs".to_owned(),
        directory: cluster_directory,
        links: Links::Direct,
    })
    .unwrap();
    smol::block_on(cluster.wait_ready(Duration::from_secs(60))).unwrap();
    let client = cluster.client(1).unwrap();
    wait_for("a write", || smol::block_on(client.set("theirs", "kept")).ok());
    let addresses: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
    let measure = |output: &str, duration: &str| {
        let mut command = std::process::Command::new(PROGRAM);
        command.args(["--connect", &addresses.join(","), "--duration", duration, "--output"]);
        command.arg(directory.path().join(output)).args("--warmup 100ms --clients 4 --keys 500".split(' '));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let output = measure("out", "1s").wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = saved(directory.path());
    let run = &report.runs[0];
    assert_eq!((run.case.replicas, run.case.quorum, run.case.durability), (3, 3, Durability::Os));
    assert!(run.verified.as_ref().unwrap().is_clean() && run.writes.acknowledged > 0);
    assert_eq!(run.followers.len(), 2);
    assert!(run.followers.iter().all(|follower| follower.lag_us.is_some()), "{:?}", run.followers);
    assert_eq!((run.machine.as_ref(), run.others_share), (None, None), "its nodes are no other programs");

    let interrupted = measure("interrupted", "60s");
    wait_for("a key of the load", || {
        let page = smol::block_on(client.scan(quorate_client::prefix(b"bench-")).next_page())?.ok()?;
        (!page.items.is_empty()).then_some(())
    });
    signal(&interrupted, Signal::HUP);
    let output = interrupted.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{}", text(&output.stderr));

    cluster.check_running().unwrap();
    let left: BTreeMap<_, _> = smol::block_on(client.scan(quorate_client::prefix(b"")).next_page())
        .unwrap()
        .unwrap()
        .items
        .into_iter()
        .map(|item| (item.key, item.value))
        .collect();
    assert_eq!(left, BTreeMap::from([(b"theirs".to_vec(), b"kept".to_vec())]));
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_closed_cluster_is_measured_with_a_token_that_nothing_shows() {
    // The BLAKE3 hashes of the tokens below.
    const ROOT: &str = "3c07e754a599ab470514897dbc4b6c860565e85f119dc7a779d40a7ead1e7038";
    const BENCH: &str = "0988d1037313da05023f3c191bd9bb9003ecdd64fa5765492c7cd71a74bafe52";
    let hash = |hex: &str| std::array::from_fn(|byte| u8::from_str_radix(&hex[2 * byte..][..2], 16).unwrap());
    let secret = format!("Z{}", "z".repeat(42));
    let token = format!("bench.{secret}");
    let cluster = quorate_server::testing::TestCluster::builder(3, 2).patience(WAIT_MAX).start().unwrap();
    let rights = vec![Right::Read(b"bench-".into()), Right::Write(b"bench-".into())];
    let [root, bench] = [(ROOT, vec![Right::Administer]), (BENCH, rights)]
        .map(|(hex, rights)| User { tokens: vec![hash(hex)], rights }.to_value());
    let client = Client::builder().servers(cluster.addresses()).deadline(WAIT_MAX);
    let client = client.token(format!("root.{secret}")).connect().unwrap();
    let users = [client.set(key_of("root"), root), client.set(key_of("bench"), bench)];
    smol::block_on(client.batch_of(users)).unwrap();

    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("token"), format!("{token}\n")).unwrap();
    let wrong = token.replace('z', "y");
    for (variable, options, code, words) in [
        ("", "", 2, "give the access token with --token-file FILE"),
        (&wrong, "", 2, "refuses the harness: "),
        (&secret, "", 2, "QUORATE_TOKEN is not an access token"),
        ("", &format!("--token-file {token}"), 2, "an argument has the access token of a user"),
        (&token, "", 0, ""),
        (&wrong, "--token-file token", 0, ""),
    ] {
        let mut command = std::process::Command::new(PROGRAM);
        command.args(["--connect", &cluster.addresses().join(",")]).args(options.split_whitespace());
        command.args("--output out --duration 300ms --warmup 0s --clients 2 --keys 50".split(' '));
        let output = command.env("QUORATE_TOKEN", variable).current_dir(&directory).output().unwrap();
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{said}");
        assert!(said.contains(words) && !said.contains(&secret) && !said.contains("start it"), "{said}");
    }
    let run = &saved(directory.path()).runs[0];
    assert!(run.verified.as_ref().unwrap().is_clean() && run.writes.acknowledged > 0);
    for file in std::fs::read_dir(directory.path().join("out")).unwrap() {
        assert!(!std::fs::read_to_string(file.unwrap().path()).unwrap_or_default().contains(&secret));
    }
}

#[test]
fn a_cluster_without_its_leader_or_none_at_all_is_wrong_use() {
    let directory = tempfile::tempdir().unwrap();
    let output = std::process::Command::new(PROGRAM)
        .args(["--connect", "127.0.0.1:1", "--output", directory.path().join("out").to_str().unwrap()])
        .output()
        .unwrap();
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{errors}");
    assert!(errors.contains("does not report its status"), "{errors}");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_last_calls_of_a_run_wait_for_a_slow_disk_like_all_others() {
    let run = run_of(
        "--replicas 1 --fault 0s_slow-sync_1_400ms --rate 50 --arrivals constant --clients 4 --probes 0 --warmup 0s \
         --duration 2300ms --timeout 60s",
    );
    // The last of these seconds lasts only 300 ms. Most of its calls wait for a sync that begins after the
    // measured time. A harness that undid its faults too early would have made the disk fast again by then.
    let last = run.seconds.last().unwrap();
    assert!(last.writes > 0 && last.p50_us >= 396_000, "{:?}", run.seconds);
}
