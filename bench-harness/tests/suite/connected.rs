//! The harness as a guest of a cluster that is in use: it does no harm, and says what it could not see.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use bench_harness::systems::quorate::cluster::{Cluster, Links, Program, Settings};
use quorate_client::{Client, ConfigurationChange, prefix};
use quorate_protocol::{Durability, Quorums};
use quorate_server::testing::TestCluster;
use rustix::process::Signal;
use serde_json::{Value, json};
use smol::block_on;
use tempfile::TempDir;

use crate::support::{PROGRAM, WAIT_MAX, answer, said, saved, signal, wait_for, wait_for_progress};

/// Three nodes at n = 2.
struct Host {
    cluster: Cluster,
    client: Client,
    leader: u8,
    followers: [u8; 2],
    _directory: TempDir,
}

impl Host {
    fn start(program: impl FnOnce(Program) -> Program) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::start(Settings {
            // The leader is to stay, also on a machine that stalls.
            program: program(Program::harness(PROGRAM).with_options(["--election-timeout-ms=2000"])),
            quorums: Quorums::new(3, 2).unwrap(),
            durability: Durability::Os,
            leader: None,
            name: "theirs".to_owned(),
            directory: directory.path().to_owned(),
            links: Links::Proxied { seed: 1 },
        })
        .unwrap();
        let leader = block_on(cluster.wait_ready(WAIT_MAX)).unwrap();
        let client = cluster.members().client_of_all().unwrap().with_deadline(WAIT_MAX);
        Self {
            cluster,
            client,
            leader,
            followers: [leader % 3 + 1, (leader + 1) % 3 + 1],
            _directory: directory,
        }
    }

    /// Starts a harness that knows only the first follower.
    fn guest(&self, arguments: &str) -> Guest {
        let tls = self
            .cluster
            .certificates()
            .map(|directory| format!("--tls {}", directory.display()))
            .unwrap_or_default();
        Guest::start(&format!("{arguments} {tls} --connect {}", self.cluster.address(self.followers[0])))
    }

    fn quorum(&self) -> u8 {
        let (_, status) = block_on(self.cluster.members().wait_leader(WAIT_MAX, &mut || Ok(()))).unwrap();
        status.view().quorums.quorum()
    }
}

struct Guest(Child, TempDir);

impl Guest {
    fn start(arguments: &str) -> Self {
        let (mut command, directory) = (Command::new(PROGRAM), tempfile::tempdir().unwrap());
        command.current_dir(&directory).args(arguments.split_whitespace()).args(["--output", "out"]);
        Self(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap(), directory)
    }

    fn measuring(mut self) -> Self {
        wait_for_progress(&mut self.0, "measuring");
        self
    }

    /// Waits for the end, which must have this exit code and these words. Returns all words, and the directory.
    fn ends(self, code: i32, words: &str) -> (String, TempDir) {
        let output = self.0.wait_with_output().unwrap();
        let said = said(&output);
        assert!(output.status.code() == Some(code) && said.contains(words), "{}: {said}", output.status);
        (said, self.1)
    }
}

fn keys(client: &Client) -> Vec<Vec<u8>> {
    let page = block_on(client.scan(prefix(b"bench-")).next_page()).unwrap().unwrap();
    page.items.into_iter().map(|item| item.key).collect()
}

/// One field of the answer for each quorum.
fn column(directory: &TempDir, field: &str) -> Value {
    answer(directory.path())["quorums"].as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

const CHANGING: &str = "--change-quorum --rate 50 --clients 2 --warmup 0s --duration 5m --quorum";

#[test]
fn one_address_gives_every_quorum_with_its_copies_and_changes_nothing() {
    let host = Host::start(|program| program.with_tls(cfg!(feature = "tls")));
    let [near, far] = host.followers;
    host.cluster.set_link(near, "10ms".parse().unwrap()).unwrap();
    host.cluster.set_link(far, "100ms".parse().unwrap()).unwrap();

    let guest = host.guest("quorums --duration 1s --rate 100 --reads 20% --keys 50 --slo p50=199ms");
    let (said, directory) = guest.ends(0, &format!("node {} leads at n = 2", host.leader));
    assert_eq!(column(&directory, "keeps_goal")[2], false);
    let run = &saved(directory.path()).runs[0];
    for (node, least_us) in [(near, 19_800.0), (far, 198_000.0)] {
        let follower = run.followers.iter().find(|follower| follower.node == node).unwrap();
        assert!(follower.lag_us.as_ref().unwrap().p50 >= least_us, "{follower:?}");
    }
    for (copies, least_us) in run.receipts.as_ref().unwrap().iter().zip([0.0, 19_900.0, 199_000.0]) {
        assert!(
            copies.latency_us.count == run.writes.acknowledged && copies.latency_us.min >= least_us,
            "{said}"
        );
    }
    assert!(said.contains("No replica lost a write") && run.reads_missed == Some(0), "{said}");
    assert_eq!((block_on(host.client.members()).unwrap().index, keys(&host.client)), (0, vec![]));
}

#[test]
#[ignore = "slow: measures real nodes"]
fn each_shard_has_a_table_and_one_that_is_down_is_named() {
    let mut shards = TestCluster::builder(2, 2).patience(WAIT_MAX).start_shards(2).unwrap();
    let client = Client::builder().servers(shards[0].addresses()).deadline(WAIT_MAX).connect().unwrap();
    block_on(client.shards().add(shards[1].addresses())).unwrap();
    block_on(client.shards().rebalance()).unwrap();
    let guest =
        Guest::start(&format!("quorums --duration 500ms --rate 100 --connect {}", shards[1].addresses()[0]));
    let (_, directory) = guest.ends(0, "No replica lost a write");
    assert_eq!(column(&directory, "section"), json!(["shard 1", "shard 1", "shard 2", "shard 2"]));
    for run in saved(directory.path()).runs {
        assert!(
            run.leader().unwrap().log.as_ref().unwrap().entries >= run.writes.acknowledged,
            "{}",
            run.case
        );
    }
    assert!(keys(&client).is_empty());
    drop(shards.pop());
    let guest = Guest::start(&format!("quorums --duration 200ms --connect {}", shards[0].addresses()[0]));
    let (_, directory) = guest.ends(1, "shard 2 cannot be measured");
    assert_eq!(column(&directory, "recommended")[0], false, "one copy is no advice");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn an_election_gives_no_advice() {
    let host = Host::start(|program| program);
    let guest = host.guest("quorums --rate 50 --duration 5m").measuring();
    block_on(host.client.hand_over(None)).unwrap();
    signal(&guest.0, Signal::INT);
    let (_, directory) = guest.ends(130, "the cluster lost its leader");
    assert_eq!(column(&directory, "recommended"), json!([false, false, false]));
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_dead_replica_is_named_and_not_said_to_have_every_write() {
    let mut host = Host::start(|program| program);
    let (dead, during) =
        (host.followers[1], host.guest("--rate 50 --clients 2 --warmup 0s --duration 5s").measuring());
    host.cluster.kill(dead).unwrap();
    let warning = format!("2 of 3 replicas were checked; node {dead} is down");
    let (said, directory) =
        host.guest("quorums --duration 500ms --rate 100 --fail-if lag>1m").ends(3, &warning);
    assert!(
        column(&directory, "sustained")[2] == false && column(&directory, "p50_us")[2].is_null(),
        "{said}"
    );
    for said in [said, during.ends(0, &warning).0] {
        assert!(!said.contains("No replica lost a write") && !said.contains("when any node fails"), "{said}");
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_pause_is_named_and_counts_for_every_call_that_was_due() {
    let mut host = Host::start(|program| program);
    let guest = host.guest("quorums --rate 50 --duration 4s --fail-if p90>300ms").measuring();
    host.cluster.pause(host.leader).unwrap();
    // The pause lasts as long as this call of a user waits in vain.
    block_on(host.client.set("theirs", "").deadline(Duration::from_millis(1_200))).unwrap_err();
    host.cluster.resume(host.leader).unwrap();
    guest.ends(3, "The cluster paused");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_load_without_room_is_refused_before_it_begins_or_stopped_at_the_first_refusal() {
    let host = Host::start(|program| program.with_options(["--memory-mib=16", "--connections=20"]));
    host.guest("quorums --value-size 16KiB").ends(2, "of free memory");
    host.guest("--clients 64 --keys 100").ends(2, "a larger --connections");
    assert!(keys(&host.client).is_empty());
    let guest = host.guest("quorums --rate 20 --value-size 64KiB --keys 100 --duration 5m").measuring();
    (0..).find(|key| block_on(host.client.set(format!("theirs {key}"), vec![0; 256 << 10])).is_err());
    guest.ends(1, "the cluster is at a limit");
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_killed_harness_leaves_keys_that_expire_and_a_note_of_the_original_quorum() {
    let host = Host::start(|program| program);
    let mut killed = host.guest(&format!("{CHANGING} 1"));
    wait_for_progress(&mut killed.0, "If it is killed, run 'quorate quorum 2'");
    let mut killed = killed.measuring();
    killed.0.kill().unwrap();
    killed.0.wait().unwrap();
    let entries = block_on(host.client.get_many(keys(&host.client))).unwrap().entries;
    let soon = SystemTime::now() + Duration::from_secs(7 * 60);
    let lasting = entries.iter().flatten().filter(|entry| entry.expires_at.is_none_or(|at| at > soon));
    assert!(entries.len() > 2 && lasting.map(|entry| &entry.key[..]).eq([b"bench-quorum"]));
    host.guest(&format!("{CHANGING} 3")).ends(2, "restore n with 'quorate quorum 2'");
    host.guest("quorums --duration 200ms").ends(0, "n is 1, and was 2 before");
    assert_eq!(host.quorum(), 1);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn one_harness_at_a_time_changes_n_and_none_overwrites_that_of_an_operator() {
    let host = Host::start(|program| program);
    let first = host.guest(&format!("{CHANGING} 2")).measuring();
    host.guest(&format!("{CHANGING} 1")).ends(2, "another harness changes the quorum");
    signal(&first.0, Signal::INT);
    first.ends(130, "");

    let guest = host.guest(&format!("{CHANGING} 1")).measuring();
    block_on(host.client.configure(ConfigurationChange::SetQuorum(3))).unwrap();
    guest.ends(1, "n stays at 3");
    assert_eq!((host.quorum(), keys(&host.client)), (3, vec![]));
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_raised_quorum_is_taken_back_when_a_follower_dies_and_the_figures_are_kept() {
    let mut host = Host::start(|program| program);
    let guest = host.guest(&format!("{CHANGING} 3")).measuring();
    host.cluster.kill(host.followers[1]).unwrap();
    wait_for("a write of another client", || block_on(host.client.set("theirs", "")).ok());
    let (_, directory) = guest.ends(1, "n = 3 would stop all writes; n is 2 again");
    assert!(host.quorum() == 2 && saved(directory.path()).runs[0].writes.acknowledged > 0);
}
