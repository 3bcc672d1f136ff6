//! Tests of `quorate members` with a real cluster, and with addresses that are wrong or have changed.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::fake::node;
use crate::programs::{PATIENCE, Program, quorate, servers};
use quorate_server::server::Resolver;
use quorate_server::testing::TestCluster;

/// Three nodes, and the host names that they know.
struct Named {
    cluster: TestCluster,
    names: Arc<Mutex<BTreeMap<String, SocketAddr>>>,
}

impl Named {
    fn start(quorum: u8) -> Self {
        let names = Arc::new(Mutex::new(BTreeMap::<String, SocketAddr>::new()));
        let known = names.clone();
        let resolver = Resolver::new(move |name| {
            let found = known.lock().unwrap().get(name).copied();
            Ok(vec![found.ok_or(io::ErrorKind::NotFound)?])
        });
        // The leader tries a new address for four election timeouts.
        let builder = TestCluster::builder(3, quorum)
            .patience(PATIENCE)
            .settings(|node| node.election_timeout = Duration::from_secs(1));
        Self { cluster: builder.start_with(|settings| settings.resolver = resolver.clone()).unwrap(), names }
    }

    /// Lets a `HOST:PORT` stand for the address of a node.
    fn name(&self, name: &str, id: u8) {
        let address = self.cluster.peer_address(node(id)).unwrap().parse().unwrap();
        self.names.lock().unwrap().insert(name.into(), address);
    }

    fn printed(&self, arguments: &[&str]) -> String {
        quorate(&servers(&self.cluster), arguments).printed()
    }

    /// Runs a command, which must fail with these words.
    fn fail(&self, arguments: &[&str], words: &[&str]) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["--servers", &servers(&self.cluster), "--timeout", "3s"]).args(arguments);
        let ended = command.ended();
        let said = String::from_utf8(ended.stderr).unwrap().split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(!ended.status.success() && words.iter().all(|words| said.contains(words)), "{said}");
    }
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn new_nodes_at_other_names_of_members_harm_no_node_and_are_taken_back() {
    for quorum in [2, 3] {
        let cluster = Named::start(quorum);
        cluster.name("second:1", 2);
        cluster.name("third:1", 3);
        let words = ["node 2 answers instead", "`quorate members remove 4 5`"];
        cluster.fail(&["members", "add", "4=second:1", "5=third:1"], &words);
        cluster.printed(&["set", "a", "1", "--acks", "3"]);
        cluster.printed(&["members", "remove", "4", "5"]);
        assert!(!cluster.printed(&["members"]).contains("learner"));
    }
}

#[test]
fn a_wrong_address_is_recorded_for_no_node_although_writes_need_all_of_them() {
    let cluster = Named::start(3);
    cluster.name("third:1", 3);
    let leader = cluster.cluster.leader().unwrap();
    cluster
        .fail(&["members", "replace", &format!("{leader}=nowhere:1")], &["looked up", "nothing was changed"]);
    cluster.fail(&["members", "replace", "2=third:1"], &["node 3 answers instead", "nothing was changed"]);
    let members = cluster.printed(&["members"]);
    assert!(!members.contains("nowhere") && !members.contains("third"), "{members}");
    cluster.printed(&["set", "a", "1"]);
}

#[test]
#[ignore = "slow: waits for real timeouts"]
fn two_nodes_that_have_exchanged_their_addresses_are_recorded() {
    let mut cluster = Named::start(2);
    for (names, is_restarted) in [(["a:1", "b:1"], false), (["b:1", "a:1"], true)] {
        cluster.name(names[0], 2);
        cluster.name(names[1], 3);
        for id in (1..=3).filter(|_| is_restarted) {
            cluster.cluster.restart(node(id)).unwrap();
        }
        cluster.printed(&["members", "replace", &format!("2={}", names[0])]);
        cluster.printed(&["members", "replace", &format!("3={}", names[1])]);
    }
    cluster.cluster.restart(node(2)).unwrap();
    cluster.printed(&["set", "a", "1", "--acks", "3"]);
}
