//! Runs the examples as users do, with a cluster whose nodes are killed.

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::process::{Child, ChildStdout, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, SystemTime};

use crate::alone::alone;
use crate::programs::{PATIENCE, Program, cluster, example, servers, wait_for};
use futures_lite::future::block_on;
use quorate_client::{Acks, Client, starting_with};
use quorate_protocol::NodeId;
use quorate_server::testing::TestCluster;

/// Returns the lines that a process prints.
fn lines(child: &mut Child) -> Lines<BufReader<ChildStdout>> {
    BufReader::new(child.stdout.take().unwrap()).lines()
}

#[test]
fn hello_has_twenty_lines_and_survives_a_leader_kill() {
    let source = include_str!("../../examples/hello.rs");
    let code = source.lines().filter(|line| !line.starts_with("//") && !line.is_empty());
    assert!(code.count() <= 20);
    let mut cluster = cluster();
    let mut hello = example("hello", &[&servers(&cluster)]).start();
    let mut printed = lines(&mut hello);
    for i in 1..=5 {
        assert_eq!(printed.next().unwrap().unwrap(), format!("hello {i}"));
    }
    let killed = cluster.kill_leader().unwrap();
    for i in 6..=30 {
        assert_eq!(printed.next().unwrap().unwrap(), format!("hello {i}"));
    }
    assert_ne!(cluster.leader().unwrap(), killed, "it went on with another leader");
    assert!(hello.wait().unwrap().success());
}

fn follow(output: impl Read + Send + 'static) -> Receiver<String> {
    let (lines, (sender, received)) = (BufReader::new(output).lines(), mpsc::channel());
    thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
    received
}

/// An example that finds its cluster in the environment. It is killed when it is dropped.
struct Running {
    child: Child,
    printed: Receiver<String>,
    logged: Receiver<String>,
}

impl Running {
    fn start(cluster: &TestCluster, name: &str, arguments: &[&str]) -> Self {
        let mut command = example(name, arguments);
        command.env("QUORATE_SERVERS", servers(cluster)).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let (printed, logged) = (follow(child.stdout.take().unwrap()), follow(child.stderr.take().unwrap()));
        Self { child, printed, logged }
    }

    fn line(&self) -> String {
        self.printed.recv_timeout(PATIENCE).unwrap()
    }

    /// Ends the input, waits until the example has succeeded, and returns its further lines.
    fn rest(mut self) -> Vec<String> {
        assert!(self.child.wait().unwrap().success(), "{:?}", Vec::from_iter(&self.logged));
        self.printed.iter().collect()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn connect(cluster: &TestCluster) -> Client {
    Client::connect(cluster.addresses()).unwrap().with_deadline(PATIENCE)
}

#[test]
#[ignore = "slow: works through failovers"]
fn turns_under_a_lock_lose_and_double_no_number_when_the_leader_is_killed() {
    let mut cluster = cluster();
    let processes = [(); 2].map(|()| Running::start(&cluster, "lock", &["60"]));
    let mut printed: Vec<_> = processes.iter().map(Running::line).collect();
    cluster.kill_leader().unwrap();
    printed.extend(processes.into_iter().flat_map(Running::rest));
    let numbers = |line: &String| line.split(' ').filter_map(|word| word.parse().ok()).collect();
    let mut turns: Vec<Vec<u64>> = printed.iter().map(numbers).collect();
    turns.sort();
    assert!(turns.iter().map(|turn| turn[0]).eq(1..=120), "{turns:?}");
    assert!(turns.is_sorted_by(|earlier, later| earlier[1] < later[1]), "the tokens rise: {turns:?}");
}

#[test]
fn rate_limiters_together_allow_exactly_the_limit_when_the_leader_is_killed() {
    let mut cluster = cluster();
    let mut limiters = [(); 2].map(|()| Running::start(&cluster, "rate_limiter", &[]));
    let request = |limiter: &mut Running, user: &str, times| {
        limiter
            .child
            .stdin
            .as_mut()
            .unwrap()
            .write_all(format!("{user}\n").repeat(times).as_bytes())
            .unwrap();
    };
    limiters.iter_mut().for_each(|limiter| request(limiter, "guest", 40));
    let mut answers: Vec<_> = limiters.iter().map(Running::line).collect();
    cluster.kill_leader().unwrap();
    limiters.iter_mut().for_each(|limiter| request(limiter, "guest", 40));
    answers.extend(limiters.iter().flat_map(|limiter| (1..80).map(|_| limiter.line())));
    assert_eq!(answers.iter().filter(|answer| *answer == "allowed").count(), 100);

    // The window ends early, so that the test need not wait for a minute.
    let client = connect(&cluster);
    let counter = block_on(client.get_many(["requests/guest"])).unwrap().entries.remove(0).unwrap();
    assert!(counter.value == b"160" && counter.expires_at.is_some());
    block_on(client.expire_at("requests/guest", SystemTime::now() - Duration::from_secs(1))).unwrap();
    let [mut limiter, _] = limiters;
    request(&mut limiter, "guest", 1);
    assert_eq!(limiter.rest(), ["allowed"]);
}

#[test]
#[ignore = "slow: works through failovers"]
fn a_registry_lists_the_instances_that_are_alive_when_the_leader_is_killed() {
    let mut cluster = cluster();
    let follower = Running::start(&cluster, "service_registry", &["follow"]);
    assert_eq!(follower.line(), "alive: ");
    let first = Running::start(&cluster, "service_registry", &["join", "a:1"]);
    assert_eq!(follower.line(), "alive: a:1");
    cluster.kill_leader().unwrap();
    let _second = Running::start(&cluster, "service_registry", &["join", "b:2"]);
    // After a slow election, an instance may have to join again.
    while follower.line() != "alive: a:1 b:2" {}
    drop(first);
    while follower.line() != "alive: b:2" {}
    assert_eq!(Running::start(&cluster, "service_registry", &["follow"]).line(), "alive: b:2");
}

#[test]
fn a_configuration_is_loaded_again_after_each_change_when_the_leader_is_killed() {
    let mut cluster = cluster();
    let client = connect(&cluster);
    let set = |fields: &[(&str, &str)]| {
        let sets = fields.iter().map(|(name, json)| client.set(format!("config/shop/{name}"), *json));
        block_on(client.batch_of(sets)).unwrap();
    };
    set(&[("workers", "2")]);
    let shop = Running::start(&cluster, "configuration", &[]);
    assert_eq!(shop.line(), "2 workers, writable");
    cluster.kill_leader().unwrap();
    set(&[("workers", "-4")]);
    set(&[("workers", "8"), ("read_only", "true")]);
    block_on(client.delete_prefix("config/shop/")).unwrap();
    assert!(shop.line().starts_with("the configuration is ignored"));
    assert_eq!([shop.line(), shop.line()], ["8 workers, read only", "0 workers, writable"]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn endless_examples_outlive_an_outage_that_is_longer_than_their_timeout() {
    let mut cluster = TestCluster::builder(1, 1).patience(PATIENCE).start().unwrap();
    let shop = Running::start(&cluster, "configuration", &[]);
    let worker = Running::start(&cluster, "job_queue", &["work"]);
    let follower = Running::start(&cluster, "service_registry", &["follow"]);
    let instance = Running::start(&cluster, "service_registry", &["join", "a:1"]);
    let limiter = Running::start(&cluster, "rate_limiter", &[]);
    let request = || {
        writeln!(limiter.child.stdin.as_ref().unwrap(), "guest").unwrap();
        limiter.line()
    };
    while follower.line() != "alive: a:1" {}
    let node = cluster.kill_leader().unwrap();
    assert!(request().starts_with("denied for now: "));
    for example in [&shop, &worker, &follower, &instance] {
        assert!(example.logged.recv_timeout(PATIENCE).unwrap().starts_with("still trying: "));
    }
    cluster.restart(node).unwrap();
    block_on(connect(&cluster).set("config/shop/workers", "2")).unwrap();
    while shop.line() != "2 workers, writable" {}
    Running::start(&cluster, "job_queue", &["add", "1"]).rest();
    assert_eq!([worker.line(), request()], ["began 1", "allowed"]);
    let _second = Running::start(&cluster, "service_registry", &["join", "b:2"]);
    while follower.line() != "alive: a:1 b:2" {}
}

#[test]
fn a_session_goes_on_in_another_process_at_every_replica() {
    let cluster = cluster();
    for value in ["one", "two", "three"] {
        let token = example("session", &[&servers(&cluster), "write", value]).printed();
        for node in cluster.nodes() {
            let read = example("session", &[&cluster.address(node).unwrap(), "read", token.trim()]).printed();
            assert_eq!(read.trim(), value, "node {node}");
        }
    }
}

#[test]
fn the_job_queue_has_seventy_lines_and_no_token() {
    let source = include_str!("../../examples/job_queue.rs");
    assert!(source.lines().count() <= 70 && !source.to_lowercase().contains("token"));
}

#[test]
#[ignore = "slow: works through failovers"]
fn each_job_is_finished_once_when_a_worker_and_the_leader_are_killed() {
    let mut cluster = cluster();
    let add = |cluster: &TestCluster, jobs: &[&str]| {
        Running::start(cluster, "job_queue", &[&["add"], jobs].concat()).rest()
    };
    add(&cluster, &["2000"]);
    let dying = Running::start(&cluster, "job_queue", &["work"]);
    assert_eq!(dying.line(), "began 1");
    drop(dying);
    add(&cluster, &["20"; 10]);
    let workers = [(); 2].map(|()| Running::start(&cluster, "job_queue", &["work"]));
    let printed = || workers.iter().flat_map(|worker| worker.printed.try_iter());
    wait_for("a job is begun", || workers.iter().find_map(|worker| worker.printed.try_recv().ok()));
    cluster.kill_leader().unwrap();
    add(&cluster, &["20"; 10]);
    let mut finished = Vec::<u32>::new();
    wait_for("all jobs are finished", || {
        finished.extend(printed().filter_map(|line| line.strip_prefix("finished ")?.parse::<u32>().ok()));
        (finished.len() >= 21).then_some(())
    });
    finished.sort();
    assert_eq!(finished, Vec::from_iter(1..=21));
    assert!(
        block_on(connect(&cluster).scan(starting_with("{queue}")).next()).is_none(),
        "no job or claim is left"
    );
}

#[test]
#[ignore = "slow: makes many writes"]
fn writes_at_one_copy_are_found_to_be_kept() {
    // An election may drop such writes, so the timeout is above the pauses of a busy machine.
    let builder =
        crate::shards::builder(3).settings(|node| node.election_timeout = std::time::Duration::from_secs(2));
    let cluster = builder.start().unwrap();
    let servers = servers(&cluster);
    let printed = example("low_latency", &[&servers, "write"]).printed();
    let [times, token] = printed.lines().collect::<Vec<_>>()[..] else { panic!("{printed}") };
    assert!(times.contains("at a quorum"), "{times}");
    assert!(example("low_latency", &[&servers, "check", token]).printed().starts_with("kept"));
}

#[test]
fn a_write_at_one_copy_that_a_failover_drops_is_found_to_be_lost() {
    let Some(()) = alone() else { return };
    let mut cluster = cluster();
    let (leader, token) = wait_for("a write is on the leader alone", || write_alone(&mut cluster));
    // Parts of the write may already be in the sockets of the other nodes. They are lost when these nodes are
    // killed.
    let nodes: Vec<_> = cluster.nodes().collect();
    nodes.iter().for_each(|node| cluster.kill(*node).unwrap());
    nodes.iter().filter(|node| **node != leader).for_each(|node| cluster.restart(*node).unwrap());
    assert_ne!(cluster.leader().unwrap(), leader);
    cluster.restart(leader).unwrap();
    let checked = example("low_latency", &[&servers(&cluster), "check", &token]).printed();
    assert!(checked.starts_with("lost"), "{checked}");
}

/// Makes a write that only the leader has, while the other nodes are suspended. Returns the leader and the
/// write's token, or none if the leader noticed too early that it was alone.
fn write_alone(cluster: &mut TestCluster) -> Option<(NodeId, String)> {
    let leader = cluster.leader().unwrap();
    let client = Client::builder().servers([cluster.address(leader).unwrap()]).exactly_once(false);
    let client = client.connect().unwrap();
    block_on(client.set("connected", "")).unwrap();
    let others: Vec<_> = cluster.nodes().filter(|node| *node != leader).collect();
    others.iter().for_each(|node| cluster.pause(*node).unwrap());
    match block_on(client.set("low-latency", "alone").acks(Acks::Copies(1))) {
        Ok(written) => {
            assert!(!written.receipt.survives_failover);
            Some((leader, written.token().to_string()))
        }
        // The leader noticed that it was alone, or there was a new leader before the nodes were suspended.
        Err(_) => {
            others.iter().for_each(|node| cluster.resume(*node).unwrap());
            cluster.wait_until_ready().unwrap();
            None
        }
    }
}

#[test]
fn a_table_has_the_orders_of_a_customer_by_number_when_the_leader_is_killed() {
    let mut cluster = cluster();
    // The leader is paused first, so that the example cannot end before the kill.
    let leader = cluster.leader().unwrap();
    cluster.pause(leader).unwrap();
    let tables = Running::start(&cluster, "tables", &[]);
    cluster.kill(leader).unwrap();
    let expected = [
        "order 129 of customer 7: bread, paid: true",
        "order 256 of customer 7: tea, paid: false",
        "the last key: Some((8, 1))",
        "3 orders removed",
    ];
    assert_eq!(tables.rest(), expected);
}
