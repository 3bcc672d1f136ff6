//! Released calls of the client, and released flags and fields of the command line, which must keep working.
//!
//! What was added to the client after release 0.1.0 has its own tests.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use crate::programs::{PATIENCE, Program, cluster, quorate, servers, wait_for};
use quorate_client::blocking::{Wait, iter};
use quorate_client::load::{
    Arrivals, CLIENTS_MAX, CallError, Calls, Connection, Control, DURATION_MAX, Distribution, EXPONENT_MAX,
    Failed, Generator, InvalidPrefix, KEY_PREFIX_BYTES_MAX, KEYS_MAX, Key, KeyPrefix, Live, OPEN_CALLS_MAX,
    OTHER_REASONS, PER_SECOND_MAX, PER_SECOND_MIN, QuorateConnection, QuorateTarget, REASONS_MAX, Reads,
    Record, Report, Second, Spacing, Target, VALUE_BYTES_MIN, Violation, Workload, WorkloadError, key,
    key_number, run,
};
use quorate_client::{
    Acks, Builder, Change, Client, Consistency, Data, Driver, Durability, Error, ErrorKind, Expected,
    GetCall, Index, InvalidRequest, InvalidToken, KeyValue, Lookup, NodeId, NodeSet, NodeStatus, Obstacle,
    Page, Progress, Range, RangeEnd, ReadFrom, Reason, Receipt, Refusal, Role, Scan, SessionToken, Status,
    Term, Value, Watch, WhenFull, WriteCall, WriteResult, Written, limits, prefix,
};
use quorate_server::testing::TestCluster;
use smol::LocalExecutor;
use smol::future::yield_now;

fn connect(cluster: &TestCluster) -> Client {
    Client::connect(cluster.addresses()).unwrap().with_deadline(PATIENCE)
}

#[test]
fn writes_and_reads_return_what_they_did() {
    let cluster = cluster();
    let client = connect(&cluster);
    let call: WriteCall<'_> = client.set("key", "value");
    let written: Written = call.acks(Acks::All).deadline(PATIENCE).wait().unwrap();
    let Receipt { term, index, holders, durability, survives_failover, survivable_losses } = written.receipt;
    let _: (Term, Index, NodeSet) = (term, index, holders);
    assert_eq!((holders.len(), durability), (3, Durability::Fsync));
    assert_eq!((survives_failover, survivable_losses), (true, 1));
    assert_eq!(written.result, Some(WriteResult::Applied { existed: 0 }));
    assert_eq!((written.revision(), written.token().term(), written.token().index()), (index, term, index));

    let call: GetCall<'_> = client.get("key");
    let found = call.consistency(Consistency::Linearizable).deadline(PATIENCE).wait().unwrap();
    let Lookup { token, value } = found;
    assert_eq!(value, Some(Value { revision: index, value: b"value".to_vec() }));
    assert!(token.index() >= index);

    let taken = client.set("key", "other").if_absent().wait().unwrap().unwrap_err().written;
    assert!(matches!(taken.result, Some(WriteResult::ConditionFailed { mutation: 0, revision: Some(_) })));
    assert!(!taken.applied());

    let batch = client.batch_of([client.set("a", "1"), client.set("key", "2"), client.delete("absent")]);
    assert!(batch.only_if("key", Expected::Revision(index).into()).wait().unwrap().unwrap().applied());
    let keys: [Data<'_>; 4] = ["b".into(), String::from("b").into(), vec![b'b'].into(), (*b"b").into()];
    assert!(keys.iter().all(|key| *key == keys[0]));
    client.batch_of([client.set("b", "3"), client.delete("a")]).wait().unwrap();
    assert_eq!(client.get("a").wait().unwrap().value, None);
    client.close().wait();
}

#[test]
fn a_session_goes_on_in_another_client() {
    let cluster = cluster();
    let first = connect(&cluster);
    first.set("key", "value").wait().unwrap();
    let text = first.session_token().to_string();
    let token: SessionToken = text.parse().unwrap();
    assert_eq!("q1-3-a".parse().map(SessionToken::index), Ok(10), "stored tokens are still read");
    assert_eq!("q1-3".parse::<SessionToken>(), Err(InvalidToken));

    let builder: Builder = Client::builder().servers(cluster.addresses()).cluster("test").discover(true);
    let builder = builder.session_token(token).consistency(Consistency::Session).read_from(ReadFrom::Spread);
    let builder = builder.exactly_once(false).in_flight_max(16).when_full(WhenFull::Refuse);
    let builder = builder.connect_timeout(PATIENCE).deadline(PATIENCE);
    let (second, driver): (Client, Driver) = builder.build().unwrap();
    let executor = LocalExecutor::new();
    let driving = executor.spawn(driver);
    smol::block_on(executor.run(async {
        assert!(second.get("key").await.unwrap().value.is_some());
        second.see(first.session_token());
        assert!(second.with_consistency(Consistency::Local).get("key").await.is_ok());
        second.close().await;
        driving.await;
    }));
}

#[test]
fn scans_watches_and_progress_are_streams() {
    let cluster = cluster();
    let client = connect(&cluster);
    let place = client.set("before", "").wait().unwrap().token();
    let mut progress: Progress<'_> = client.set("job/1", "wash").progress();
    let receipts: Vec<Receipt> =
        std::iter::from_fn(|| progress.next().wait()).map(|receipt| receipt.unwrap()).collect();
    let index = receipts[0].index;
    assert_eq!(receipts.last().unwrap().holders.len(), 3);
    assert_eq!(progress.result(), Some(WriteResult::Applied { existed: 0 }));

    let scan: Scan<'_> = client.scan(Range { start: b"", end: RangeEnd::Open });
    let mut scan = scan.items_per_page(1).consistency(Consistency::Linearizable).deadline(PATIENCE);
    let Page { token, items, more } = scan.next_page().wait().unwrap().unwrap();
    assert!(more && token.index() >= index && items[0].key == b"before");
    let KeyValue { key, revision, value } = scan.next().wait().unwrap().unwrap();
    assert_eq!((key, revision, value), (b"job/1".to_vec(), index, b"wash".to_vec()));
    assert_eq!(iter(client.scan(prefix(b"job/"))).count(), 1);

    client.delete("job/1").wait().unwrap();
    let range = Range { start: b"job/", end: RangeEnd::Before(b"job0") };
    let mut watch: Watch = client.watch(range).after(place);
    let set = Change { index, key: b"job/1".to_vec(), value: Some(b"wash".to_vec()) };
    assert_eq!(watch.next().wait(), Some(Ok(set.clone())));
    assert!(watch.token().unwrap().index() >= index);
    assert_eq!(iter(watch).next().unwrap().unwrap().value, None);
    assert_eq!(iter(client.watch_key(b"job/1").after(place)).next(), Some(Ok(set)));
}

#[test]
fn a_node_tells_how_it_is_and_hands_over() {
    let cluster = cluster();
    let client = connect(&cluster);
    client.ping().wait().unwrap();
    let answer: NodeStatus = client.status(true).wait().unwrap();
    let status: Status<'_> = answer.view();
    assert_eq!([status.formed, status.voting, status.repairing], [true, true, false]);
    assert_eq!((status.quorums.replicas(), status.quorums.quorum()), (3, 2));
    assert_eq!((status.cluster, status.durability, status.obstacle), ("test", Durability::Fsync, None));
    assert_eq!(status.leadership.to_string(), "elected leader");
    all_fields(&status);

    let member: NodeId = cluster.nodes().next().unwrap();
    let refused: Result<Written, Error> = client.admit(member).wait();
    assert!(matches!(refused, Err(Error::Refused(Refusal::BadRequest(_)))), "{refused:?}");
    let term: Term = wait_for("another leader", || client.hand_over(None).wait().ok());
    assert!(term > 1);
}

/// Names every field of a status, so that this test does not compile if a field is renamed or removed.
fn all_fields(status: &Status<'_>) {
    let _: (NodeId, Role, Option<NodeId>) = (status.node, status.role, status.voted_for);
    let _ = status.leader.as_ref().map(|leader| (leader.node, &leader.address));
    let _: [Index; 6] =
        [status.last, status.durable, status.commit, status.applied, status.checkpoint, status.log_first];
    let _: [u64; 4] = [status.term, status.keys, status.log_bytes, status.log_bytes_held];
    let _: [u64; 3] = [status.store_bytes, status.memory_bytes, status.memory_bytes_max];
    let _: [u64; 3] = [status.sessions, status.session_results, status.watches];
    let _: [u64; 2] = [status.history_first, status.history_bytes];
    let elections = &status.elections;
    let _: [u64; 4] = [elections.pre_votes, elections.stood, elections.won, elections.votes_given];
    let _: [u64; 3] = [elections.votes_refused, elections.stepped_down, elections.followed];
    let _: [u64; 2] = [elections.truncations, elections.confirmations];
    for counts in [&status.sent, &status.received] {
        let _: [u64; 3] = [counts.append, counts.ack, counts.reject];
        let _: [u64; 3] = [counts.request_vote, counts.vote, counts.other];
    }
    let disk = &status.disk;
    let _: [u64; 4] = [disk.syncs, disk.entries, disk.bytes, disk.busy_us];
    let _: [&[u8]; 3] = [disk.sync_us, disk.batch_entries, disk.batch_bytes];
    for follower in &status.followers {
        let _: (NodeId, bool, bool, Option<Obstacle>) =
            (follower.node, follower.voting, follower.reachable, follower.obstacle);
        let _ = follower.checkpoint.map(|sent| [sent.index, sent.bytes_received, sent.bytes_total]);
        let _: [u64; 4] =
            [follower.durable, follower.applied, follower.entries_behind, follower.bytes_behind];
        let _: u64 = follower.lag_now_us;
        let _: [&[u8]; 4] = [follower.lag_us, follower.queue_us, follower.network_us, follower.disk_us];
        let _: [&[u8]; 3] = [follower.sync_us, follower.apply_us, follower.lag_entries];
    }
}

#[test]
fn wrong_arguments_have_the_variants_that_the_manual_names() {
    let nowhere: [&str; 0] = [];
    assert_eq!(Client::connect(nowhere).err(), Some(Error::NoServers));
    assert!(matches!(Client::connect(["no port"]), Err(Error::InvalidServer(_))));
    let token = Client::builder().servers(["127.0.0.1:1"]).token("no token").connect().unwrap_err();
    assert!(matches!(token, Error::Refused(_)) && token.reason() == Reason::Unauthenticated, "{token:?}");
    let client = Client::connect(["127.0.0.1:1"]).unwrap();
    let long = client.set(vec![b'k'; limits::KEY_BYTES_MAX + 1], "").wait().unwrap_err();
    assert_eq!(long, Error::Invalid(InvalidRequest::KeyTooLong(limits::KEY_BYTES_MAX + 1)));
    assert_eq!(long.kind(), ErrorKind::Refused);
}

/// A store that takes every write and has nothing to read. Applications implement `Target` like this to
/// measure their own stores.
struct Nothing;

impl Target for Nothing {
    type Connection = Nothing;

    async fn connect(&self, _: u32, _: &Rc<LocalExecutor<'static>>) -> Result<Nothing, CallError> {
        Ok(Nothing)
    }
}

impl Connection for Nothing {
    async fn write(&self, _: &[u8], _: &[u8]) -> Result<Option<u64>, CallError> {
        yield_now().await;
        Ok(None)
    }

    async fn read(&self, _: &[u8]) -> Result<(), CallError> {
        yield_now().await;
        Err(CallError { outcome: Failed::Refused, reason: "nothing is there".into() })
    }
}

fn workload(key_prefix: KeyPrefix) -> Workload {
    Workload {
        clients: 2,
        in_flight: 2,
        arrivals: Arrivals::Closed,
        read_share: 0.5,
        keys: 10,
        distribution: Distribution::Uniform,
        key_prefix,
        value_bytes: VALUE_BYTES_MIN..=64,
        seed: 1,
        warmup: Duration::ZERO,
        duration: Duration::from_millis(300),
    }
}

#[test]
fn a_load_is_made_measured_and_checked() {
    let cluster = cluster();
    let (servers, reads) = (cluster.addresses(), Reads::Leader);
    let target = QuorateTarget {
        servers,
        deadline: PATIENCE,
        cluster: Some("test".into()),
        reads,
        exactly_once: true,
    };
    let prefix = KeyPrefix::new("load").unwrap();
    let control = Control::default();
    let report: Report = run(&workload(prefix), &target, &control, None).unwrap();
    assert!(report.per_second() > 0.0 && control.acknowledged() > 0 && control.measuring_since().is_some());
    assert_eq!((report.scheduled, &report.last_error), (report.issued, &None));
    let record: &Record = &report.record;
    assert!(record.is_kept() && *record.prefix() == prefix && record.keys() == 10);
    let violations: Vec<Violation> = record.verify(&connect(&cluster)).wait().unwrap();
    assert!(violations.is_empty(), "{violations:?}");

    let refused = run(&workload(prefix), &Nothing, &control, None).unwrap();
    let Calls { acknowledged, refused, unknown, reasons, latency_ns, service_ns, .. } = refused.reads;
    assert_eq!((acknowledged, unknown, latency_ns.len(), service_ns.len()), (0, 0, 0, 0));
    assert_eq!(reasons.get("nothing is there"), (refused > 0).then_some(&refused));
}

#[test]
fn a_load_is_described_as_before() {
    let live: Live = Control::default().live();
    assert_eq!((live.per_second, live.p50_us, live.p99_us), (0.0, 0, 0));
    Control::default().stop();
    let seven: Key = key(&KeyPrefix::DEFAULT, 7);
    assert_eq!((&seven[..], key_number(&KeyPrefix::DEFAULT, &seven)), (&b"key0000000000007"[..], Some(7)));
    assert_eq!(KeyPrefix::new(""), Err(InvalidPrefix(String::new())));
    let _: (u32, u32, u64, usize) = (CLIENTS_MAX, OPEN_CALLS_MAX, KEYS_MAX, KEY_PREFIX_BYTES_MAX);
    let _: (f64, f64, f64, Duration) = (PER_SECOND_MIN, PER_SECOND_MAX, EXPONENT_MAX, DURATION_MAX);
    let _: (usize, &str) = (REASONS_MAX, OTHER_REASONS);
    type Check = fn(&Record, u64, Option<(Index, &[u8])>) -> Result<(), Violation>;
    let _: Check = Record::check;
    let _ = |second: Second| [second.writes, second.reads, second.refused, second.unknown, second.max_us];
    let _ = |second: Second| [second.p50_us, second.p99_us];
    let _ = |generator: Generator| [generator.waited_for_slot, generator.late_wakes];
    let _ = |generator: Generator| generator.schedule_lag_ns.len();
    let _ = |report: Report| (report.elapsed, report.seconds);
    let _: Option<QuorateConnection> = None;
    let _ = Reads::Follower { servers: Vec::new() };
    let open = |spacing| Arrivals::Open { per_second: 0.0, spacing };
    for (arrivals, distribution) in [
        (open(Spacing::Constant), Distribution::Sequential),
        (open(Spacing::Poisson), Distribution::Zipfian { exponent: 0.99 }),
    ] {
        let wrong = Workload { arrivals, distribution, ..Workload::default() };
        assert!(matches!(wrong.check(), Err(WorkloadError::Range { .. })));
    }
}

/// The flags of each command of release 0.1.7 by their main names, beside those that every command takes.
const FLAGS: [(&str, &str); 24] = [
    ("", "read version"),
    ("set", "acks if-absent if-present if-revision if-value keep-ttl progress ttl"),
    ("get", "position raw read"),
    ("delete", "acks dry-run if-absent if-present if-revision if-value prefix"),
    ("ttl", ""),
    ("increment", "ttl"),
    ("cas", "acks revision"),
    ("scan", "keys-only limit position read reverse"),
    ("watch", "after count key with-current"),
    ("lock", "no-wait ttl wait"),
    ("export", "position read"),
    ("import", "dry-run from-redis if-absent redis-cluster-node redis-password-file redis-user skip-bad"),
    ("status", "verbose"),
    ("wait", "may-stop up within"),
    ("admit", ""),
    ("transfer-leader", "to"),
    ("members", "dry-run"),
    ("quorum", "dry-run"),
    ("users", "dry-run"),
    ("shards", ""),
    ("regions", ""),
    ("redis", "allow-flush certificate http key listen no-scripts order split-across-slots trust-network"),
    ("completions", ""),
    ("man", ""),
];

#[test]
fn the_command_line_takes_every_flag_of_the_release() {
    for (command, flags) in FLAGS {
        let arguments: Vec<&str> = command.split_whitespace().chain(["--help"]).collect();
        let help = quorate("127.0.0.1:1", &arguments).printed();
        let words: BTreeSet<&str> = help.split([' ', '\n', ',', '=', '[', ']']).collect();
        let everywhere =
            "servers timeout format tls token-file shard leaderless rounds credentials escaped database help"
                .split(' ');
        let gone: Vec<&str> = flags
            .split_whitespace()
            .chain(everywhere)
            .filter(|flag| !words.contains(format!("--{flag}").as_str()))
            .collect();
        assert!(gone.is_empty(), "{command}: {gone:?}");
    }
}

#[test]
fn the_command_line_prints_every_field_of_the_release() {
    let cluster = cluster();
    let servers = servers(&cluster);
    let written =
        "applied durability existed holders index revision survivable_losses survives_failover term token";
    for (command, fields) in [
        ("set key value", written),
        ("get key", "key revision token value"),
        ("scan k", "key revision token value"),
        ("export k", "key value"),
        ("delete key", written),
    ] {
        let arguments: Vec<&str> = ["--format", "json"].into_iter().chain(command.split(' ')).collect();
        let printed = quorate(&servers, &arguments).printed();
        let printed: serde_json::Value = serde_json::from_str(&printed).unwrap();
        let gone: Vec<&str> = fields.split(' ').filter(|field| printed.get(field).is_none()).collect();
        assert!(gone.is_empty(), "{command}: {gone:?} in {printed}");
    }
}
