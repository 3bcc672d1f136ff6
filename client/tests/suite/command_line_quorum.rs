//! What becomes of the quorum when `quorate members` adds or removes nodes.

use quorate_client::Client;
use quorate_server::testing::TestCluster;

use crate::commands;
use crate::fake::cluster::{Served, address, cluster};
use crate::fake::node;
use crate::programs::{PATIENCE, Program, quorate, servers, wait_for};

/// Starts a real cluster with `voters` members, and the further nodes up to number `last`, which wait to be added.
fn start(voters: u8, quorum: u8, last: u8) -> TestCluster {
    let mut cluster = TestCluster::builder(voters, quorum).patience(PATIENCE).start().unwrap();
    for id in voters + 1..=last {
        cluster.join(node(id)).unwrap();
    }
    cluster
}

/// Runs `quorate members` with these words, in which `4=` stands for node 4 and its address. Returns the result.
fn change(cluster: &TestCluster, line: &str) -> String {
    let with_address = |word: &str| match word.strip_suffix('=') {
        Some(id) => format!("{word}{}", cluster.peer_address(node(id.parse().unwrap())).unwrap()),
        None => word.to_owned(),
    };
    let words: Vec<String> = ["members"].into_iter().chain(line.split(' ')).map(with_address).collect();
    quorate(&servers(cluster), &words.iter().map(String::as_str).collect::<Vec<_>>()).printed()
}

fn check(cluster: &TestCluster, steps: &[(&str, &str)]) {
    for (line, needed) in steps {
        let result = change(cluster, line);
        assert!(result.contains(&format!("writes need {needed} ")), "{line}: {result}");
    }
}

#[test]
fn a_single_node_that_grows_to_five_and_shrinks_again_always_writes_to_a_majority() {
    let steps = [
        ("add 2= 3= --dry-run", "2 of 3"),
        ("add 2= 3=", "2 of 3"),
        ("add 4= --learner", "2 of 3"),
        ("add 4=", "3 of 4"),
        ("add 5=", "3 of 5"),
        ("remove 4 5", "2 of 3"),
        ("remove 1", "2 of 2"),
        ("remove 2", "the only"),
    ];
    check(&start(1, 1, 5), &steps);
}

#[test]
fn a_dead_machine_is_replaced_under_a_new_number_in_either_order() {
    let mut cluster = start(3, 2, 5);
    cluster.kill(node(3)).unwrap();
    check(&cluster, &[("add 4=", "3 of 4"), ("remove 3", "2 of 3")]);
    cluster.kill(node(2)).unwrap();
    check(&cluster, &[("remove 2", "2 of 2"), ("add 5=", "2 of 3")]);
}

#[test]
fn dead_nodes_are_removed_before_those_that_the_quorum_needs() {
    let mut cluster = start(5, 3, 5);
    [4, 5].into_iter().for_each(|id| cluster.kill(node(id)).unwrap());
    let client = Client::connect(cluster.addresses()).unwrap();
    wait_for("a leader that misses both", || {
        let status = smol::block_on(client.status(false)).ok()?;
        (status.view().followers.iter().filter(|follower| !follower.reachable).count() == 2).then_some(())
    });
    check(&cluster, &[("remove 3 4 5", "2 of 2")]);
}

#[test]
fn a_quorum_that_the_operator_names_is_set_and_then_kept() {
    let steps = [
        ("add 2= 3= --quorum 1", "1 of 3"),
        ("add 2= 3=", "1 of 3"),
        ("add 4=", "1 of 4"),
        ("remove 4 --quorum 3", "3 of 3"),
        ("add 4= 5= --quorum 4", "4 of 5"),
        ("remove 5", "4 of 4"),
    ];
    check(&start(1, 1, 5), &steps);
}

/// A fake cluster beside which the nodes up to number 7 run.
fn fake(voters: u8, quorum: u8, keeps_quorum: bool) -> Served {
    let served = cluster(voters, quorum);
    served.lock().keeps_quorum = keeps_quorum;
    for id in voters + 1..=7 {
        served.run(id, id.into(), 0);
    }
    served
}

#[test]
#[ignore = "slow: interrupts each step"]
fn a_command_that_is_interrupted_at_any_step_ends_with_the_same_quorum_under_either_release() {
    let [second, third, fourth, fifth] = [2, 3, 4, 5].map(|id| format!("{id}={}", address(id)));
    let cases: [(u8, u8, &[&str], u8); 9] = [
        (1, 1, &["add", &second, &third, &fourth], 3),
        (3, 2, &["add", &fourth, &fifth], 3),
        (3, 1, &["add", &fourth], 1),
        (3, 3, &["add", &fourth], 3),
        (3, 2, &["add", &fourth, &fifth, "--quorum", "5"], 5),
        (5, 3, &["remove", "4", "5"], 2),
        (3, 2, &["remove", "1", "3"], 1),
        (5, 4, &["remove", "5"], 4),
        (4, 2, &["remove", "4", "--quorum", "3"], 3),
    ];
    for (voters, quorum, words, expected) in cases {
        let line = [&["members"], words].concat();
        for keeps_quorum in [false, true] {
            for changes_max in 0.. {
                let served = fake(voters, quorum, keeps_quorum);
                served.lock().changes_max = changes_max;
                let (code, ..) = commands::end(commands::start(&served.address, &line));
                let was_interrupted = code != Some(0);
                if was_interrupted {
                    assert!(served.lock().made.len() >= changes_max, "{line:?} has failed by itself");
                    served.lock().changes_max = usize::MAX;
                    commands::ends_with(0, &served.address, &line);
                }
                let found = served.lock().configuration.quorums().quorum();
                assert_eq!(found, expected, "{line:?} after {changes_max} steps, 0.1.7: {keeps_quorum}");
                if !was_interrupted {
                    break;
                }
            }
        }
    }
}
