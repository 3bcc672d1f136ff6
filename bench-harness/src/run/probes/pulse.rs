//! Records when a cluster takes writes, to learn how long a failover lasts. The load shows what applications get,
//! which is longer: its clients have to notice that the leader is gone, and pause before they try again.
//!
//! During a run with faults, two writers in a separate thread make one small write after the other, and
//! hardly pause when one fails. These writes are too few to disturb the load.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use quorate_client::Client;
use smol::LocalExecutor;

use super::{Orders, ProbeThread};
use crate::systems::quorate::nodes::Nodes;

/// Each of the two writers starts a write at this interval, or later if its previous write takes longer.
const INTERVAL: Duration = Duration::from_millis(8);

/// The longest pause between two tries of a write.
const PAUSE_MAX: Duration = Duration::from_millis(2);

/// Time limit of a write, for each of the two writers. The first writer gives up early and tries again.
/// Otherwise it could still wait for a paused leader when a new one already takes writes. The second writer
/// waits longer, so that its writes also succeed on a slow cluster.
const TIME_MAX: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(200)];

/// Starts the two writers. The result has the times at which their writes were acknowledged, in ascending
/// order.
pub(in crate::run) fn start(nodes: &Nodes, orders: Orders) -> anyhow::Result<ProbeThread<Vec<Instant>>> {
    let builder = nodes.members.builder_of_all().exactly_once(false).pause_max(PAUSE_MAX);
    let key = nodes.keys.of_probe("pulse");
    ProbeThread::start("pulse", move || {
        let (client, driver) = builder.build()?;
        let acknowledged = RefCell::default();
        let executor = LocalExecutor::new();
        executor.spawn(driver).detach();
        let writers = TIME_MAX.map(|time_max| {
            executor.spawn(write_until(&orders, client.with_deadline(time_max), &key, &acknowledged))
        });
        smol::block_on(executor.run(async {
            for writer in writers {
                writer.await;
            }
        }));
        drop(executor);
        Ok(acknowledged.into_inner())
    })
}

async fn write_until(orders: &Orders, client: Client, key: &[u8], acknowledged: &RefCell<Vec<Instant>>) {
    let mut next = Instant::now();
    while orders.wait_until(next).await {
        next = Instant::now() + INTERVAL;
        if client.set(key, b"").await.is_ok() {
            acknowledged.borrow_mut().push(Instant::now());
        }
    }
}
