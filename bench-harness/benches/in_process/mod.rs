//! A cluster inside this process, and the calls that are timed against it.
//!
//! Each replica runs in its own thread, with its own loopback sockets and its own data directory on a disk.
//! Unlike processes, all these threads share one reactor and pass its events to each other. So
//! these benchmarks show the effect of code changes, but not the performance of a cluster of processes. The
//! harness measures that.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bench_harness::systems::directories::on_disk;
use quorate_client::{Builder, Client};
use quorate_protocol::Durability;
use quorate_server::server::ServerSettings;
use quorate_server::testing::TestCluster;
use smol::LocalExecutor;

/// How long a cluster may take to form.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a cluster, and waits until all nodes follow a leader.
pub(crate) fn start(replicas: u8, quorum: u8, durability: Durability) -> TestCluster {
    let builder = TestCluster::builder(replicas, quorum).durability(durability).patience(START_TIMEOUT);
    let cluster = builder.inside(on_disk(env!("CARGO_TARGET_TMPDIR")).unwrap()).start_with(|server| {
        // Nodes of tests have small segments and never poll. Benchmarks need the defaults of a real server.
        let real = ServerSettings::new(server.identity.clone(), server.node.nodes, server.data.clone());
        server.segment_bytes = real.segment_bytes;
        server.busy_poll = real.busy_poll;
    });
    cluster.unwrap()
}

/// Clients of a cluster, each with its own connection. The calling thread runs all of them.
pub(crate) struct Calls {
    executor: LocalExecutor<'static>,
    clients: Vec<Client>,
    /// Number of calls so far.
    made: Rc<Cell<u64>>,
}

impl Calls {
    /// Connects clients to the leader. Each call has this deadline.
    pub(crate) fn new(cluster: &TestCluster, clients: usize, deadline: Duration) -> Self {
        Self::with(cluster, clients, || Client::builder().deadline(deadline))
    }

    /// Like [`new`](Self::new), for clients with the settings of `builder`.
    pub(crate) fn with(cluster: &TestCluster, clients: usize, builder: impl Fn() -> Builder) -> Self {
        let leader = cluster.address(cluster.leader().unwrap()).unwrap();
        let executor = LocalExecutor::new();
        let connect = |_| {
            let (client, driver) = builder().servers([&leader]).build().unwrap();
            executor.spawn(driver).detach();
            client
        };
        let clients = (0..clients).map(connect).collect();
        Self { executor, clients, made: Rc::default() }
    }

    /// Measures how long `count` calls take, with `in_flight` calls of each client at a time. `call` gets the
    /// client and the number of the call.
    pub(crate) fn time(
        &self,
        in_flight: usize,
        count: u64,
        call: impl AsyncFn(&Client, u64) + 'static,
    ) -> Duration {
        let (call, end) = (Rc::new(call), self.made.get() + count);
        let calling = |client: &Client| {
            let client = client.clone();
            let call = call.clone();
            let made = self.made.clone();
            self.executor.spawn(async move {
                while made.get() < end {
                    made.set(made.get() + 1);
                    call(&client, made.get()).await;
                }
            })
        };
        let start = Instant::now();
        let tasks: Vec<_> = (0..in_flight).flat_map(|_| self.clients.iter().map(calling)).collect();
        smol::block_on(self.executor.run(async {
            for task in tasks {
                task.await;
            }
        }));
        start.elapsed()
    }
}
