//! What seeds have found, each as a script that needs no luck.

use std::cell::RefCell;
use std::rc::Rc;

use quorate_client::{Client, ConfigurationChange, Reason};
use quorate_protocol::Quorums;

use super::oracle::value_of;
use super::plan::Workload;
use super::requests::Question;
use super::{Cluster, cluster};
use crate::sim::world::network::{Host, network};
use crate::sim::world::plan::Plan;
use crate::sim::world::runtime::ClientMachine;
use crate::sim::world::seed::{self, MILLISECOND, Moment, SECOND, now};
use crate::sim::world::tasks::{sleep, spawn, within};

fn two_of_three() -> Plan {
    Plan::new(vec![Quorums::new(3, 2).unwrap()])
}

/// Runs an application beside a cluster that has no faults but those of the script. All checks of the oracle apply.
fn play(plan: Plan, script: impl Future<Output = ()> + 'static) {
    seed::begin(0, false);
    super::run(plan, Workload::default(), async {
        cluster(Cluster::start_all);
        let application = ClientMachine::new(1, 0).spawn(script);
        while !application.has_ended() {
            sleep(10 * MILLISECOND).await;
        }
    });
}

#[test]
fn a_removed_node_that_still_runs_does_not_hide_that_a_watch_has_lost_its_history() {
    let mut plan = two_of_three();
    plan.settings.watch_history_bytes = 2 << 10;
    play(plan, async {
        let client = cluster(|cluster| cluster.client(1)).connect().unwrap();
        let token = client.set("key", "0").await.unwrap().token();
        let node = cluster(|cluster| cluster.machines[(cluster.leader().unwrap() + 1) % 3].id);
        client.configure(ConfigurationChange::Remove { node }).await.unwrap();
        for operation in 1..9 {
            client.set("key", value_of(operation, 1000)).await.unwrap();
        }
        sleep(3 * SECOND).await;
        let error = client.watch(..).after(token).begin().await.unwrap_err();
        assert_eq!(error.reason(), Reason::HistoryLost);
    });
}

fn serves_watch(cluster: &mut Cluster, host: Host) -> bool {
    let watches = cluster
        .asked
        .iter()
        .filter(|(_, asked)| matches!(Question::parse(&asked.message), Question::Watch(..)));
    let clients: Vec<_> = watches.map(|((client, _), _)| *client).collect();
    clients.into_iter().any(|client| cluster.machine_of_client(host, client).is_some())
}

#[test]
fn a_watch_leaves_a_node_that_does_not_know_that_it_was_removed() {
    for begins_before_removal in [true, false] {
        play(two_of_three(), async move {
            let operator = cluster(|cluster| cluster.client(1)).connect().unwrap();
            let token = operator.set("key", "0").await.unwrap().token();
            let follower = cluster(|cluster| (cluster.leader().unwrap() + 1) % 3);
            let node = cluster(|cluster| cluster.machines[follower].id);
            let watch_at_follower = async || {
                let address = |further: usize| {
                    cluster(|cluster| cluster.machines[(follower + further) % 3].client_address())
                };
                let client = Client::builder().servers((0..3).map(|further| address(further).to_string()));
                let mut watch = client.connect().unwrap().watch(..).after(token);
                watch.begin().await.unwrap();
                assert!(cluster(|cluster| serves_watch(cluster, follower)));
                watch
            };
            sleep(SECOND).await;
            let early = if begins_before_removal { Some(watch_at_follower().await) } else { None };

            let links = cluster(|cluster| cluster.links_across(&[follower]));
            network(|network| network.cut(&links));
            operator.configure(ConfigurationChange::Remove { node }).await.unwrap();
            operator.set("key", "1").await.unwrap();
            let mut watch = match early {
                Some(watch) => watch,
                None => {
                    sleep(5 * SECOND).await;
                    watch_at_follower().await
                }
            };

            let change = within(3 * SECOND, watch.next()).await.expect("the watch moves").unwrap().unwrap();
            assert_eq!(change.value.unwrap(), "1".as_bytes());
            cluster(|cluster| {
                let machine = &cluster.machines[follower];
                assert!(
                    machine.replica().unwrap().members().has(machine.member()),
                    "it knows of its removal"
                );
            });
        });
    }
}

#[test]
fn a_follower_drops_the_log_that_it_has_written_only_after_its_checkpoints() {
    let mut plan = two_of_three();
    plan.segment_bytes = 16 << 10;
    plan.batch_bytes_max = 8 << 10;
    plan.settings.checkpoint_interval_bytes = 16 << 10;
    play(plan, async {
        let client = cluster(|cluster| cluster.client(1)).connect().unwrap();
        client.set("key", "0").await.unwrap();
        let follower = cluster(|cluster| (cluster.leader().unwrap() + 1) % 3);
        cluster(|cluster| cluster.machines[follower].drive.log_stalled_until = now() + 3 * SECOND / 2);
        for operation in 1..30 {
            client.set("key", value_of(operation, 4000)).await.unwrap();
            sleep(20 * MILLISECOND).await;
        }
        sleep(2 * SECOND).await;
        assert!(cluster(|cluster| cluster.keeps_only_needed_files()));
    });
}

#[test]
fn a_client_leaves_a_removed_node_once_its_address_leads_to_a_member() {
    play(Plan::new(vec![Quorums::new(2, 1).unwrap()]), async {
        let operator = cluster(|cluster| cluster.client(1)).connect().unwrap();
        operator.set("key", "0").await.unwrap();
        let leader = cluster(|cluster| cluster.leader().unwrap());
        let follower = 1 - leader;
        let node = cluster(|cluster| cluster.machines[follower].id);
        operator.configure(ConfigurationChange::Remove { node }).await.unwrap();
        sleep(3 * SECOND).await;

        let address = cluster(|cluster| cluster.machines[leader].client_address());
        network(|network| network.addresses.insert(address, follower));
        let client = cluster(|cluster| cluster.client(1)).connect().unwrap();
        client.get("key").await.unwrap_err();
        network(|network| network.addresses.insert(address, leader));
        client.get("key").await.unwrap();
    });
}

#[test]
fn a_client_leaves_a_node_that_is_cut_off_once_its_address_leads_to_the_leader() {
    play(two_of_three(), async {
        let connect = || cluster(|cluster| cluster.client(1)).connect().unwrap();
        connect().set("key", "0").await.unwrap();
        let leader = cluster(|cluster| cluster.leader().unwrap());
        let follower = (leader + 1) % 3;
        let links = cluster(|cluster| cluster.links_across(&[follower]));
        network(|network| network.cut(&links));
        sleep(3 * SECOND).await;

        let address = cluster(|cluster| cluster.machines[leader].client_address());
        network(|network| network.addresses.insert(address, follower));
        let client = connect();
        client.get("key").await.unwrap_err();
        network(|network| network.addresses.insert(address, leader));
        client.get("key").await.unwrap();
    });
}

/// Begins 200 reads, about 300 a second. Returns their latencies in ascending order.
async fn read_latencies(client: &Client) -> Vec<Moment> {
    let latencies = Rc::new(RefCell::new(Vec::new()));
    for _ in 0..200 {
        let (client, latencies) = (client.clone(), latencies.clone());
        let read = async move {
            let began = now();
            client.get("key").await.unwrap();
            latencies.borrow_mut().push(now() - began);
        };
        spawn(read).detach();
        sleep(seed::below(6 * MILLISECOND)).await;
    }
    while latencies.borrow().len() < 200 {
        sleep(MILLISECOND).await;
    }
    latencies.borrow_mut().sort_unstable();
    latencies.take()
}

#[test]
fn a_read_takes_one_round_trip_to_the_nearest_follower_that_answers() {
    play(Plan { tick: 5 * MILLISECOND, ..two_of_three() }, async {
        let client = cluster(|cluster| cluster.client(1)).connect().unwrap();
        client.set("key", "0").await.unwrap();
        let leader = cluster(|cluster| cluster.leader().unwrap());
        let round_trips = [((leader + 1) % 3, 40 * MILLISECOND), ((leader + 2) % 3, 200 * MILLISECOND)];
        for (follower, round_trip) in round_trips {
            network(|network| network.interfaces[follower].distance = round_trip / 2);
        }
        for (follower, round_trip) in round_trips {
            read_latencies(&client).await; // The pace of rounds adapts meanwhile.
            let latencies = read_latencies(&client).await;
            assert!((round_trip..round_trip * 11 / 10).contains(&latencies[100]), "{latencies:?}");
            assert!(latencies[198] < round_trip * 13 / 10, "{latencies:?}");
            let links = cluster(|cluster| cluster.links_across(&[follower]));
            network(|network| network.cut(&links));
        }
    });
}
