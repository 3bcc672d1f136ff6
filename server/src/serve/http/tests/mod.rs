//! Tests of the pages as functions of a node's metrics, and of the files that use the metrics.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer, V2Serializer};
use quorate_protocol::handshake::NodeAddress;
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::region::{Roster, Stage, State};
use quorate_protocol::response::{
    DiskStatus, ElectionStatus, FollowerStatus, MessageCounts, Obstacle, Role, Status,
};
use quorate_protocol::vitals::LinkTimings;
use quorate_protocol::{Durability, Incarnation, Leadership, Member, NodeId, Quorums};

use super::health::{follows, leads, live, ready};
use super::metrics::render;
use crate::node::{ShardMetrics, ShardWait};
use crate::serve::event_loop::metrics::{ClientMetrics, NodeMetrics};
use crate::serve::net::tls::CertificateMetrics;

fn node(id: u8) -> NodeId {
    NodeId::try_from(id).unwrap()
}

/// A histogram as the status has it.
fn histogram(micros: &[u64]) -> Vec<u8> {
    let mut histogram = Histogram::<u64>::new_with_bounds(1, 3_600_000_000, 2).unwrap();
    micros.iter().for_each(|value| histogram.saturating_record(*value));
    let mut bytes = Vec::new();
    V2Serializer::new().serialize(&histogram, &mut bytes).unwrap();
    bytes
}

/// The status of a follower in a cluster of three that is well.
fn follower() -> Status<'static> {
    Status {
        node: node(2),
        cluster: "quorate",
        formed: true,
        role: Role::Follower,
        term: 3,
        voted_for: Some(node(1)),
        leader: Some(NodeAddress { node: node(1), address: "127.0.0.1:7401".into() }),
        elections: ElectionStatus::default(),
        sent: MessageCounts::default(),
        received: MessageCounts::default(),
        quorums: Quorums::new(3, 2).unwrap(),
        leadership: Leadership::Elected,
        durability: Durability::Fsync,
        last: 109,
        durable: 108,
        commit: 107,
        applied: 106,
        checkpoint: 50,
        log_first: 1,
        log_bytes: 5000,
        log_bytes_held: 1000,
        keys: 4,
        store_bytes: 40,
        memory_bytes: 120,
        memory_bytes_max: 1 << 30,
        obstacle: None,
        voting: true,
        repairing: false,
        sessions: 5,
        session_results: 6,
        watches: 7,
        history_first: 1,
        history_bytes: 800,
        disk: DiskStatus::default(),
        followers: Vec::new(),
    }
}

/// What the leader says about a follower whose histograms all have these values.
fn progress(id: u8, reachable: bool, histogram: &[u8]) -> FollowerStatus<'_> {
    FollowerStatus {
        node: node(id),
        voting: true,
        reachable,
        obstacle: None,
        checkpoint: None,
        durable: 100,
        applied: 99,
        entries_behind: 9,
        bytes_behind: 900,
        lag_now_us: 1500,
        lag_us: histogram,
        queue_us: histogram,
        network_us: histogram,
        disk_us: histogram,
        sync_us: histogram,
        apply_us: histogram,
        lag_entries: histogram,
    }
}

fn problem(kind: ProblemKind, other: u8) -> Problem {
    Problem::new(kind, [node(other)], format!("{kind:?} {other}"))
}

/// All metrics of a leader. Metrics that could be mixed up have different values.
fn metrics_of_leader() -> String {
    let (syncs, lags) = (histogram(&[60, 200, 1000, 9_000_000]), histogram(&[80]));
    let elections = ElectionStatus {
        pre_votes: 1,
        stood: 2,
        won: 3,
        votes_given: 4,
        votes_refused: 5,
        stepped_down: 6,
        followed: 7,
        truncations: 8,
        confirmations: 9,
    };
    let sent = MessageCounts { append: 11, ack: 12, reject: 13, request_vote: 14, vote: 15, other: 16 };
    let disk = DiskStatus {
        syncs: 4,
        entries: 30,
        bytes: 3000,
        busy_us: 9_001_260,
        sync_us: &syncs,
        batch_entries: &[],
        batch_bytes: &[],
    };
    let status = Status {
        role: Role::Leader,
        elections,
        sent,
        obstacle: Some(Obstacle::MemoryFull),
        disk,
        followers: vec![progress(1, true, &lags), progress(3, false, &lags)],
        ..follower()
    };
    let mut metrics = NodeMetrics::of(&status, None);
    metrics.health.reached.push(Member { node: node(1), incarnation: Incarnation(1) });
    metrics.health.problems = vec![problem(ProblemKind::Diverged, 1), problem(ProblemKind::NotReached, 3)];
    metrics.health.problems.extend([problem(ProblemKind::SlowLink, 1), problem(ProblemKind::SlowWrites, 2)]);
    let [sync, commit, round_trip, answer_age] = [125, 750, 625, 250].map(Duration::from_millis);
    (metrics.timings.sync, metrics.timings.commit) = (sync, commit);
    metrics.timings.links.push(LinkTimings::new(node(1), round_trip, answer_age));
    let calls = &mut metrics.calls;
    calls.answers.iter_mut().flatten().zip(1..).for_each(|(answers, count)| *answers = count);
    calls.write_us.saturating_record(100);
    calls.read_us.saturating_record(400);
    (calls.moved, calls.across_slots) = (41, 42);
    metrics.shard = Some(ShardMetrics {
        id: 2,
        origin: Some(quorate_protocol::ClusterId([7; 16])),
        slots: 5461,
        wait: Some(ShardWait::Repair),
        is_sweeping: true,
        move_age: Duration::from_millis(2500),
        move_pages: 43,
        batches_across_slots: 44,
    });
    let mut roster = Roster::new(1, b"shared/".into(), 0);
    let [own, us, _] = [(1, "eu"), (2, "us"), (3, "ap")]
        .map(|(id, name)| roster.add(quorate_protocol::ClusterId([id; 16]), name, &[]).unwrap());
    let (stage, peers) = (Stage::Serving, Default::default());
    let mut region = State { roster, own, stage, last: 0, tombstones: 45, conflicts: 46, peers };
    region.peers[usize::from(us.seat)].caught_up_at = Some(1000);
    metrics.region = Some((region, 1250, 47));
    let space = &mut metrics.timings.space;
    space.free_bytes = Some(48);
    space.usable_bytes = Some(49);
    space.needed_bytes = 50;
    space.failed_checkpoints = 51;
    metrics.clients =
        ClientMetrics { connections: 70, connections_max: 4096, certificate_expiry: Some(1_900_000_000) };
    let tls = CertificateMetrics { expiry: Some(1_800_000_000), are_files_wrong: true };
    render(&metrics, Some(tls))
}

#[test]
fn a_cluster_without_regions_has_no_metric_of_them() {
    assert!(!render(&NodeMetrics::of(&follower(), None), None).contains("region"));
}

#[test]
fn a_follower_that_would_refuse_writes_as_the_leader_has_an_obstacle() {
    let mut metrics = NodeMetrics::of(&follower(), None);
    metrics.health.problems = vec![problem(ProblemKind::Obstacle, 1)];
    assert!(render(&metrics, None).contains("quorate_obstacle{kind=\"memory-full\"} 1"));
}

#[test]
fn the_metrics_name_the_node_that_lacks_room() {
    let with = |status: &Status<'_>, kind, text| {
        let mut metrics = NodeMetrics::of(status, None);
        metrics.health.problems = vec![Problem::new(kind, [node(3)], text)];
        render(&metrics, None)
    };
    let followers = vec![progress(1, true, &[]), progress(3, true, &[])];
    let leader = Status { role: Role::Leader, followers, ..follower() };
    for (text, refuses) in [("new data may be refused", 0), ("it refuses new data", 1)] {
        let obstacle = format!("quorate_obstacle{{kind=\"disk-full\"}} {refuses}");
        assert!(with(&follower(), ProblemKind::DiskLow, text).contains(&obstacle));
        let metrics = with(&leader, ProblemKind::FollowerDiskFull, text);
        assert!(metrics.contains(&obstacle) && metrics.contains("quorate_healthy_voters 2"));
        assert!(metrics.contains(&format!("quorate_disk_blocks_writes{{node=\"3\"}} {refuses}")));
        assert!(metrics.contains("quorate_disk_blocks_writes{node=\"2\"} 0"));
    }
}

/// Expected text, which `QUORATE_GOLDEN=write` writes again.
#[test]
fn the_metrics_of_a_leader_are_those_in_the_file() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/serve/http/tests/metrics.txt");
    let text = metrics_of_leader().replace(env!("CARGO_PKG_VERSION"), "VERSION");
    if std::env::var("QUORATE_GOLDEN").as_deref() == Ok("write") {
        fs::write(&file, &text).unwrap();
    }
    assert_eq!(text, fs::read_to_string(&file).unwrap());
}

#[test]
fn a_node_is_ready_if_it_votes_knows_a_leader_and_is_at_most_a_second_behind() {
    let late = |millis| Some(Duration::from_millis(millis));
    let reasons = |status: &Status<'_>, behind| ready(&NodeMetrics::of(status, behind)).join("; ");
    assert_eq!(reasons(&follower(), late(1000)), "");
    assert_eq!(reasons(&follower(), late(2500)), "this node is 2.5 s behind its leader");
    assert_eq!(reasons(&follower(), None), "this node has not caught up with its leader since it started");
    let lost = Status { leader: None, voting: false, ..follower() };
    let both =
        "this node does not vote: it is a learner, or needs 'quorate admit'; this node knows no leader";
    assert_eq!(reasons(&lost, late(0)), both);
    let full = Status { obstacle: Some(Obstacle::DiskFull), ..follower() };
    assert_eq!(reasons(&full, late(0)), "", "it still answers reads");
    let mut stopping = NodeMetrics::of(&follower(), late(0));
    stopping.is_stopping = true;
    assert_eq!(ready(&stopping), ["this node is stopping"]);
}

#[test]
fn a_missing_link_is_a_reason_only_if_the_node_needs_it_or_gets_no_entries() {
    let mut metrics = NodeMetrics::of(&follower(), Some(Duration::ZERO));
    metrics.health.problems = vec![problem(ProblemKind::NotReached, 3), problem(ProblemKind::NotHeard, 4)];
    assert!(ready(&metrics).is_empty());
    metrics.needed_links.insert(node(4));
    assert_eq!(ready(&metrics), ["NotHeard 4"]);
    metrics.behind = None;
    assert_eq!(ready(&metrics)[1..], ["NotReached 3", "NotHeard 4"]);
}

#[test]
fn a_slow_follower_is_not_ready_but_its_peers_and_an_overloaded_leader_are() {
    use ProblemKind::{SlowDisk, SlowLink, SlowWrites};
    let of = |role, behind, problems: &[(ProblemKind, u8)]| {
        let mut metrics = NodeMetrics::of(&Status { role, ..follower() }, Some(Duration::from_secs(behind)));
        metrics.health.reached =
            [1, 3].map(|id| Member { node: node(id), incarnation: Incarnation(1) }).into();
        metrics.health.problems = problems.iter().map(|(kind, other)| problem(*kind, *other)).collect();
        metrics
    };
    assert_eq!(ready(&of(Role::Follower, 0, &[(SlowDisk, 2)])), ["SlowDisk 2"]);
    assert_eq!(ready(&of(Role::Follower, 0, &[(SlowLink, 1), (SlowLink, 3)])), ["SlowLink 1", "SlowLink 3"]);
    assert!(ready(&of(Role::Follower, 0, &[(SlowLink, 3)])).is_empty());
    assert!(
        ready(&of(Role::Leader, 0, &[(SlowDisk, 2), (SlowLink, 1), (SlowLink, 3), (SlowWrites, 2)]))
            .is_empty()
    );
    assert!(follows(&of(Role::Follower, 0, &[(SlowDisk, 2)])).is_empty(), "its data is recent");
    for check in [ready, follows] {
        assert_eq!(check(&of(Role::Follower, 2, &[(SlowLink, 1)]))[1..], ["SlowLink 1"]);
    }
}

#[test]
fn a_node_that_is_outvoted_no_member_or_loading_fails_all_checks_for_that_reason_alone() {
    for kind in [ProblemKind::Outvoted, ProblemKind::NotMember, ProblemKind::Loading] {
        for role in [Role::Leader, Role::Follower] {
            let mut metrics = NodeMetrics::of(&Status { role, ..follower() }, Some(Duration::ZERO));
            metrics.health.problems = vec![problem(kind, 1), problem(ProblemKind::Refused, 1)];
            for check in [ready, leads, follows] {
                assert_eq!(check(&metrics), [format!("{kind:?} 1")]);
            }
        }
    }
    let mut of_majority = NodeMetrics::of(&follower(), Some(Duration::ZERO));
    of_majority.health.problems = vec![problem(ProblemKind::Diverged, 3)];
    assert!(ready(&of_majority).is_empty());
}

#[test]
fn a_load_balancer_finds_the_leader_and_the_followers_with_recent_data() {
    let leader = Status { role: Role::Leader, ..follower() };
    let of = |status: &Status<'_>, seconds| NodeMetrics::of(status, Some(Duration::from_secs(seconds)));
    assert_eq!((leads(&of(&leader, 0)).len(), follows(&of(&follower(), 0)).len()), (0, 0));
    assert_eq!(leads(&of(&follower(), 0)), ["node 1 leads"]);
    assert_eq!(follows(&of(&leader, 0)), ["this node leads"]);
    assert_eq!(follows(&of(&follower(), 2)), ["this node is 2.0 s behind its leader"]);
    let learner = Status { voting: false, ..follower() };
    assert!(follows(&of(&learner, 0)).is_empty(), "a learner serves reads");
}

#[test]
fn a_node_lives_while_its_event_loop_has_turned_within_ten_seconds() {
    assert_eq!([10, 11].map(|seconds| live(Duration::from_secs(seconds)).status), [200, 503]);
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// All words in a text that are or look like names of metrics. The Redis proxy checks its own.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("quorate_") && !word.starts_with("quorate_redis_")).collect()
}

#[test]
fn alerts_and_dashboard_use_only_metrics_that_exist() {
    let metrics = metrics_of_leader();
    let (exist, monitoring) = (names(&metrics), repository().join("server/packaging/monitoring"));
    for file in ["alerts.yml", "dashboard.json"] {
        let text = fs::read_to_string(monitoring.join(file)).unwrap();
        let unknown: Vec<_> = names(&text).difference(&exist).copied().collect();
        assert!(names(&text).len() > 5 && unknown.is_empty(), "{file}: {unknown:?}");
    }
}

#[test]
fn each_metric_and_each_alert_is_explained() {
    let metrics = metrics_of_leader();
    let page = fs::read_to_string(repository().join("docs/monitoring.md")).unwrap();
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let exist: BTreeSet<_> = types.filter_map(|line| line.split(' ').next()).collect();
    let helps = metrics.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let explained: BTreeSet<_> =
        helps.filter(|(_, help)| help.ends_with('.')).map(|(name, _)| name).collect();
    assert_eq!(explained, exist);
    let unknown: Vec<_> = names(&page).difference(&exist).copied().collect();
    assert!(names(&page).len() > 5 && unknown.is_empty(), "{unknown:?}");
    let rules = fs::read_to_string(repository().join("server/packaging/monitoring/alerts.yml")).unwrap();
    let alerts: Vec<_> = rules.split("- alert: ").skip(1).collect();
    for alert in &alerts {
        let name = alert.lines().next().unwrap();
        assert!(page.contains(&format!("| `{name}` |")), "{name} is not in docs/monitoring.md");
        assert!(alert.contains("docs/monitoring.md"), "{name} does not name its page");
    }
    assert!(alerts.len() > 5);
}

#[test]
fn a_node_that_listens_only_on_loopback_names_that_until_it_has_a_leader() {
    let reasons = |status: Status<'_>| {
        let mut metrics = NodeMetrics::of(&status, Some(Duration::ZERO));
        metrics.out_of_reach = Some("see /etc/hosts".into());
        ready(&metrics)
    };
    let forming = Status { formed: false, leader: None, ..follower() };
    assert_eq!(reasons(forming), ["the cluster has not formed yet: see /etc/hosts"]);
    assert_eq!(reasons(Status { leader: None, ..follower() }), ["this node knows no leader: see /etc/hosts"]);
    assert_eq!(reasons(follower()), [""; 0]);
}
