//! What operators see of shards: logs, health, metrics and the offline tools, with real nodes.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use quorate_client::shard::Slots;
use quorate_client::{Client, ConfigurationChange, ProblemKind};
use quorate_protocol::request::{Consistency, Operation};
use quorate_protocol::user::{RESERVED, Right, User, key_of};
use smol::block_on;

use crate::support::http::get;
use crate::support::{Addresses, PATIENCE, PROGRAM, Raw, Server, command, node, request, wait_for};

/// A cluster of one node.
struct Node {
    server: Server,
    clients: SocketAddr,
    http: SocketAddr,
    _addresses: Addresses,
}

impl Node {
    fn start(directory: &Path, data: &str, more: &[&str]) -> Self {
        let addresses = Addresses::take();
        let (clients, http) = (addresses.client(1), addresses.client(9));
        let mut command = command(PROGRAM);
        command.args(["--data", data, "--listen", &clients.to_string(), "--http", &http.to_string()]);
        command.args(more).current_dir(directory);
        let server = Server::start(command, &directory.join(format!("{data}.log")));
        server.wait_logged("at http://");
        wait_for("a node that is ready", || (get(http, "/readyz").0 == 200).then_some(()));
        Self { server, clients, http, _addresses: addresses }
    }

    fn client(&self) -> Client {
        Client::connect([self.clients.to_string()]).unwrap().with_deadline(PATIENCE)
    }

    fn wait_metric(&self, start: &str, value: u32) {
        let is_wanted = |line: &str| line.starts_with(start) && line.ends_with(&format!(" {value}"));
        wait_for(&format!("{start} {value}"), || {
            get(self.http, "/metrics").1.lines().any(is_wanted).then_some(())
        });
    }

    fn waits(&self) -> bool {
        block_on(self.client().health()).unwrap().problem(ProblemKind::ShardWaits).is_some()
    }
}

fn tool(directory: &Path, arguments: &str) -> String {
    let output = command(PROGRAM).args(arguments.split(' ')).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The slots with the key "a", and without "b".
fn upper_slots() -> Slots {
    Slots::from(15_000..16_000)
}

#[test]
fn logs_health_and_metrics_follow_a_shard_from_its_start_through_a_move() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("two.toml"), "shard = 2\n").unwrap();
    let (one, two) =
        (Node::start(directory, "one", &[]), Node::start(directory, "two", &["--config", "two.toml"]));
    two.server.wait_logged("this node serves no key, as its shard was not added yet");
    two.wait_metric("quorate_shard_waiting{command=\"add\"}", 1);
    assert!(two.waits() && !one.waits());
    assert!(!get(one.http, "/metrics").1.contains("shard") && !one.server.log().contains("shard"));

    let client = one.client();
    block_on(client.shards().add([two.clients.to_string()])).unwrap();
    one.server.wait_logged("this node belongs to shard 1, which owns 16384 slots");
    two.server.wait_logged("this node belongs to shard 2, which owns 0 slots");
    assert!(!two.waits());
    let across = || block_on(client.batch_of([client.set("a", "1"), client.set("b", "2")]));
    across().unwrap();
    one.wait_metric("quorate_shard_batches_across_slots_total{outcome=\"accepted\"}", 1);

    block_on(client.shards().force(true).move_slots(&upper_slots(), 2)).unwrap();
    for (node, what) in
        [(&one, "has begun"), (&one, "is released"), (&one, "is done"), (&two, "is done: this")]
    {
        node.server.wait_logged(&format!("of 1000 slots from shard 1 to shard 2 {what}"));
    }
    one.server.wait_logged("the sweep has ended");
    one.wait_metric("quorate_shard_slots{origin=", 15_384);
    two.wait_metric("quorate_shard_slots{origin=", 1000);
    two.wait_metric("quorate_shard ", 2);
    two.wait_metric("quorate_shard_move_age_seconds", 0);
    let mut raw = Raw::client(one.clients);
    raw.send(&request(1, Operation::Get { consistency: Consistency::Local, key: b"a" }));
    one.wait_metric("quorate_shard_moved_total", 1);
    one.wait_metric("quorate_reads_total{outcome=\"refused\"}", 1);

    drop(two);
    let two = Node::start(directory, "two", &["--shard", "3"]);
    two.server.wait_logged("--shard is 3, but the data is that of shard 2");
    let log = two.server.log();
    assert!(
        log.contains("owns 1000 slots") && !log.contains("has begun") && !log.contains("no key"),
        "{log}"
    );
}

#[test]
fn the_audit_log_names_who_has_changed_the_slots() {
    let directory = tempfile::tempdir().unwrap();
    let one = Node::start(directory.path(), "one", &[]);
    let two = Node::start(directory.path(), "two", &["--shard", "2"]);
    let token = format!("root.{}", "R".repeat(43));
    let root = Client::builder().servers([one.clients.to_string()]).deadline(PATIENCE).token(&token);
    let root = root.connect().unwrap();
    let user =
        User { tokens: vec![*blake3::hash(token.as_bytes()).as_bytes()], rights: vec![Right::Administer] };
    block_on(root.set(key_of("root"), user.to_value())).unwrap();
    block_on(root.shards().add([two.clients.to_string()])).unwrap();
    block_on(root.shards().move_slots(&upper_slots(), 2)).unwrap();
    for (node, change) in [(&two, "become shard 2"), (&one, "release the slots"), (&two, "take the slots")] {
        node.server.wait_logged(&format!("user=\"root\" operation=\"shards\" change=\"{change}"));
    }
}

#[test]
fn a_shard_that_is_restored_or_recovered_says_that_it_waits_for_a_repair() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let (one, two) = (Node::start(directory, "one", &[]), Node::start(directory, "two", &["--shard", "2"]));
    let client = one.client();
    // So the revision of the key is above all indexes of shard 2.
    (0..30).for_each(|_| _ = block_on(client.set("a", "kept")).unwrap());
    block_on(client.shards().add([two.clients.to_string()])).unwrap();
    block_on(client.shards().move_slots(&upper_slots(), 2)).unwrap();
    tool(directory, "backup two backup");
    assert!(tool(directory, "dump backup").contains("takes the slots of move"));
    drop(two);

    let recover = "recover two --as-single --confirm quorate --output recovered";
    for (making, data) in [("restore backup --data restored", "restored"), (recover, "recovered")] {
        let said = tool(directory, making);
        assert!(
            said.contains("This is shard 2") && said.contains("'quorate shards repair HOST:PORT'"),
            "{said}"
        );
        assert!(tool(directory, &format!("check {data}")).contains("nothing is wrong"));
        let dumped = tool(directory, &format!("dump {data} --full --checkpoint"));
        assert!(
            dumped.contains("\"a\" = \"kept\"") && dumped.contains("standing\" = the state of shard 2"),
            "{dumped}"
        );

        let two = Node::start(directory, data, &[]);
        two.server.wait_logged("this node serves no key, as its shard was restored");
        two.wait_metric("quorate_shard_waiting{command=\"repair\"}", 1);
        assert!(two.waits());
        block_on(client.shards().repair(&[two.clients.to_string()], false)).unwrap();
        two.server.wait_logged("the shard serves again, with 1000 slots");
        assert_eq!(block_on(client.get("a")).unwrap().value.unwrap().value, b"kept");
    }
}

#[test]
fn a_stand_in_for_the_first_shard_takes_no_write_before_its_repair() {
    let directory = tempfile::tempdir().unwrap();
    let start = |name, flags| Node::start(directory.path(), name, flags);
    let one = start("one", &[]);
    let two = start("two", &["--shard", "2"]);
    let stand_in = start("new", &["--stand-in"]);
    block_on(one.client().shards().add([two.clients.to_string()])).unwrap();
    block_on(one.client().shards().move_slots(&upper_slots(), 2)).unwrap();
    drop(one);
    stand_in.server.wait_logged("this node serves no key");
    let both = Client::connect([stand_in.clients, two.clients].map(|address| address.to_string())).unwrap();
    block_on(both.with_deadline(two.client().deadline()).set("a", "1")).unwrap();
    block_on(two.client().shards().repair(&[stand_in.clients.to_string()], true)).unwrap();
    assert!(!stand_in.waits() && block_on(stand_in.client().get("a")).unwrap().value.is_some());
}

/// Starts a node of a cluster with several nodes.
fn start_member(directory: &Path, addresses: &Addresses, id: u8, more: &[&str]) -> Server {
    let mut command = command(PROGRAM);
    command.args(["--id", &id.to_string(), "--data", &format!("node-{id}")]);
    command.args(["--listen", &addresses.client(id).to_string()]).args(more).current_dir(directory);
    Server::start(command, &directory.join(format!("node-{id}.log")))
}

#[test]
fn a_node_that_joins_before_the_shard_is_added_waits_like_the_others_also_after_a_restart() {
    for (flags, shard) in [(&["--shard", "2"][..], 2), (&["--stand-in"], 1)] {
        let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
        let join = |id, member, more: &[&str]| join_member(directory.path(), &addresses, id, member, more);
        let (_first, client) = found(directory.path(), &addresses, flags);
        let add = |id| {
            add_learner(&client, &addresses, id);
            let promote = ConfigurationChange::Promote { node: node(id) };
            wait_for("the node votes", || block_on(client.configure(promote.clone())).ok());
        };
        let _second = join(2, 1, &[]);
        add(2);
        // A follower leaves the number to its leader.
        let mut wrong = join(3, 2, &["--shard", "3"]);
        assert!(!wrong.wait_end().success());
        assert!(wrong.log().contains(&format!("--shard is 3, but that of the cluster is {shard}")));
        let third = join(3, 2, &[]);
        add(3);
        drop(third);
        let _third = join(3, 2, &[]);
        wait_for("node 3 leads", || {
            _ = block_on(client.hand_over(Some(node(3))));
            block_on(client.status(false)).ok().filter(|status| status.view().node == node(3))
        });
        assert!(block_on(client.health()).unwrap().problem(ProblemKind::ShardWaits).is_some());
        assert_eq!(block_on(quorate_client::internal::own_report(&client)).unwrap().shard, shard);
        if shard == 2 {
            let one = Node::start(directory.path(), "one", &[]);
            block_on(one.client().shards().add([addresses.client(3).to_string()])).unwrap();
        }
    }
}

/// Starts a node that joins through the node `member`.
fn join_member(directory: &Path, addresses: &Addresses, id: u8, member: u8, more: &[&str]) -> Server {
    let (peer, member) = (addresses.peer(id).to_string(), addresses.client(member).to_string());
    start_member(directory, addresses, id, &[&["--listen-peers", &peer, "--join", &member], more].concat())
}

/// Starts node 1 as a cluster that others can join. Returns once it leads.
fn found(directory: &Path, addresses: &Addresses, more: &[&str]) -> (Server, Client) {
    let own = format!("1={}", addresses.peer(1));
    let server = start_member(directory, addresses, 1, &[more, &["--replica", &own]].concat());
    let client = Client::connect([addresses.client(1).to_string()]).unwrap().with_deadline(PATIENCE);
    block_on(client.get(RESERVED)).unwrap();
    (server, client)
}

fn add_learner(client: &Client, addresses: &Addresses, id: u8) {
    let change = ConfigurationChange::SetAddress { node: node(id), address: addresses.peer(id).to_string() };
    wait_for("the members change", || block_on(client.configure(change.clone())).ok());
}

#[test]
fn a_setting_ends_the_wait_that_a_node_has_learnt_when_it_joined() {
    for (flag, undone) in [("--shard=2", "--shard=1"), ("--stand-in", "--stand-in=false")] {
        let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
        let directory = directory.path();
        let (first, client) = found(directory, &addresses, &[flag]);
        let second = join_member(directory, &addresses, 2, 1, &[]);
        add_learner(&client, &addresses, 2);
        second.wait_logged("this node serves no key");
        let log = second.log();
        assert!(log.contains("node-2/shard") && log.contains(undone), "{log}");
        drop((first, second));

        let _first = found(directory, &addresses, &[]);
        let _second = join_member(directory, &addresses, 2, 1, &[undone]);
        let promote = ConfigurationChange::Promote { node: node(2) };
        wait_for("node 2 leads", || {
            _ = block_on(client.configure(promote.clone()));
            _ = block_on(client.hand_over(Some(node(2))));
            block_on(client.status(false)).ok().filter(|status| status.view().node == node(2))
        });
        block_on(client.set("a", "1")).unwrap();
    }
}

#[test]
fn a_node_that_cannot_reach_the_leader_joins_a_waiting_cluster_with_the_given_number() {
    let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
    let (directory, unused) = (directory.path(), addresses.client(9).to_string());
    let (_first, client) = found(directory, &addresses, &["--shard", "2", "--advertise", &unused]);
    let second = join_member(directory, &addresses, 2, 1, &[]);
    add_learner(&client, &addresses, 2);
    second.wait_logged("this node serves no key");
    join_member(directory, &addresses, 3, 2, &["--shard", "2"]).wait_logged("node 3 joins the cluster");
    join_member(directory, &addresses, 4, 2, &[]).wait_logged("give its number with --shard");
}

#[test]
fn a_node_joins_an_ordinary_cluster_without_reaching_its_leader_or_reading_a_key() {
    let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
    let (directory, unused) = (directory.path(), addresses.client(9).to_string());
    let (_first, client) = found(directory, &addresses, &["--advertise", &unused]);
    block_on(client.set("shard", vec![0; 100 << 10])).unwrap();
    let _second = join_member(directory, &addresses, 2, 1, &[]);
    add_learner(&client, &addresses, 2);
    join_member(directory, &addresses, 3, 2, &[]).wait_logged("node 3 joins the cluster");
}

#[test]
fn a_node_joins_a_cluster_with_users_without_a_warning_in_its_audit_log() {
    let (directory, addresses) = (tempfile::tempdir().unwrap(), Addresses::take());
    let directory = directory.path();
    let (first, _) = found(directory, &addresses, &["--trust-network"]);
    let token = format!("root.{}", "0".repeat(43));
    let user =
        User { tokens: vec![*blake3::hash(token.as_bytes()).as_bytes()], rights: vec![Right::Administer] };
    let root = Client::builder().servers([addresses.client(1).to_string()]).token(token).deadline(PATIENCE);
    block_on(root.connect().unwrap().set(key_of("root"), user.to_value())).unwrap();
    join_member(directory, &addresses, 2, 1, &["--trust-network"]).wait_logged("node 2 joins the cluster");
    // The log keeps its order, so an earlier warning would be there before this one.
    let stranger = Client::connect([addresses.client(1).to_string()]).unwrap().with_deadline(PATIENCE);
    block_on(stranger.set("a", "1")).unwrap_err();
    first.wait_logged("refused a request");
    let log = first.log();
    let mut refusals = log.lines().filter(|line| line.contains("refused a request"));
    assert!(refusals.all(|line| line.contains("open-session") || line.contains("write")), "{log}");
}
