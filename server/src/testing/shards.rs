//! A sharded cluster inside a test.

use quorate_protocol::shard::ShardId;

use super::{TestCluster, TestClusterBuilder, TestError};
use crate::serve::server::shards::divide;

impl TestClusterBuilder {
    /// Starts the nodes as `quorate-server --shard` does. Unless the number is 1, they serve no key until a client
    /// adds them to another cluster as that shard.
    pub fn shard(mut self, shard: ShardId) -> Self {
        self.shard = Some(shard);
        self
    }

    /// Starts this number of clusters, at least one, and makes them the shards 1, 2 and so on, with equal parts of
    /// the slots. A client needs the addresses of only one of them.
    ///
    /// ```
    /// use quorate_client::Client;
    /// use quorate_server::testing::TestCluster;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let shards = TestCluster::builder(1, 1).start_shards(3)?;
    /// let client = Client::connect(shards[0].addresses())?;
    /// let written = smol::block_on(client.set("foo", "bar"))?;
    /// assert_eq!(written.token().shard(), Some(3));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`start`](Self::start).
    pub fn start_shards(self, count: ShardId) -> Result<Vec<TestCluster>, TestError> {
        let shards: Vec<_> =
            (1..=count.max(1)).map(|shard| self.clone().shard(shard).start()).collect::<Result<_, _>>()?;
        shards[0].wait("the slots are not divided", || {
            let mut leaders = Vec::new();
            for shard in &shards {
                let leader = &shard.nodes[&shard.find_leader()?.0];
                leaders.push((leader.clients.address, leader.tls()));
            }
            match smol::block_on(divide(&leaders)) {
                Ok(true) => Ok(()),
                Ok(false) => Err("a shard has keys".into()),
                Err(error) => Err(error.to_string()),
            }
        })?;
        shards.iter().try_for_each(TestCluster::wait_until_ready)?;
        Ok(shards)
    }
}
