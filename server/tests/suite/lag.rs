//! Tests of measured lag. The replicas run in this process, and one of them has a slow disk.

use std::io::Cursor;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::{PATIENCE, node};
use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use quorate_client::{Client, NodeStatus};
use quorate_protocol::Leadership;
use quorate_server::disk::{DelayedDisk, RealDisk, SyncDelay};
use quorate_server::testing::TestCluster;
use smol::Timer;

/// Additional time that a sync of the slow disk takes. It is the lower end of a histogram bucket, so no
/// measured value is rounded to less.
const DELAY_US: u64 = 20_480;

const WRITES: u64 = 20;

/// Three replicas with a quorum of two. Node 1 leads, and the syncs of node 2 take `delay` longer.
fn start(delay: &SyncDelay) -> TestCluster {
    let cluster = TestCluster::builder(3, 2).patience(PATIENCE).start_with(|server| {
        server.identity.leadership = Leadership::Configured(node(1));
        if server.identity.node == node(2) {
            server.disk = Arc::new(DelayedDisk::new(Arc::new(RealDisk), delay.clone()));
        }
    });
    cluster.unwrap()
}

/// A client of one node. It has no session, so each of its writes is one entry.
fn client(cluster: &TestCluster, id: u8) -> Client {
    let builder = Client::builder().servers([cluster.address(node(id)).unwrap()]);
    builder.discover(false).exactly_once(false).deadline(PATIENCE).connect().unwrap()
}

/// Requests a node's status with histograms until it meets the condition.
async fn wait_status(what: &str, client: &Client, is_so: impl Fn(&NodeStatus) -> bool) -> NodeStatus {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let status = client.status(true).await.unwrap();
        if is_so(&status) {
            return status;
        }
        assert!(Instant::now() < deadline, "never happened: {what}: {:?}", status.view());
        Timer::after(Duration::from_millis(5)).await;
    }
}

fn histogram(serialised: &[u8]) -> Histogram<u64> {
    Deserializer::new().deserialize(&mut Cursor::new(serialised)).unwrap()
}

#[test]
fn a_slow_disk_of_a_follower_is_seen_in_its_disk_stage_and_the_stages_add_up() {
    let delay = SyncDelay::default();
    let cluster = start(&delay);
    smol::block_on(async {
        let (leader, slow) = (client(&cluster, 1), client(&cluster, 2));
        wait_status("all are reachable", &leader, |status| {
            let view = status.view();
            view.followers.len() == 2 && view.followers.iter().all(|follower| follower.reachable)
        })
        .await;
        // The leader's first entry is on every disk. From now on, syncs are slow and measured.
        let before = wait_status("the first entry", &slow, |status| status.view().durable == 1).await;
        delay.set(Duration::from_micros(DELAY_US));
        for count in 0..WRITES {
            leader.set("key", count.to_string()).await.unwrap();
        }
        let status = wait_status("everything is applied everywhere", &leader, |status| {
            let view = status.view();
            view.followers
                .iter()
                .all(|follower| follower.applied == view.last && follower.durable == view.last)
        })
        .await;
        let after = slow.status(true).await.unwrap();

        let mut syncs = histogram(after.view().disk.sync_us);
        syncs.subtract(histogram(before.view().disk.sync_us)).unwrap();
        assert!(!syncs.is_empty() && syncs.min() >= DELAY_US, "the disk was slow");
        for follower in &status.view().followers {
            let [lag, queue, network, disk, sync, apply] = [
                follower.lag_us,
                follower.queue_us,
                follower.network_us,
                follower.disk_us,
                follower.sync_us,
                follower.apply_us,
            ]
            .map(histogram);
            assert_eq!([&lag, &queue, &network, &disk, &sync, &apply].map(Histogram::len), [WRITES; 6]);
            let sum = queue.mean() + network.mean() + disk.mean();
            let precision = 0.01; // Histograms keep two significant digits.
            assert!((sum - lag.mean()).abs() <= precision * lag.mean() + 1.0, "{sum} and {}", lag.mean());
            assert!(network.max() > 0, "there is a way to it");
            if follower.node == node(2) {
                assert!(disk.min() >= DELAY_US && sync.min() >= DELAY_US && lag.min() >= DELAY_US);
            }
            assert_eq!((follower.lag_now_us, follower.entries_behind, follower.bytes_behind), (0, 0, 0));
        }
    });
}
