//! A node inside an application: three copies of the application are a cluster.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate_client::{Client, blocking::Wait};
//! use quorate_server::embedded::Node;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let members = ["1=10.0.0.1:7501", "2=10.0.0.2:7501", "3=10.0.0.3:7501"];
//! let node = Node::builder(1, "data").members(members).trust_network().start()?;
//! node.ready(Duration::from_secs(60)).wait()?;
//! let client = Client::connect([node.address()])?;
//! client.set("greeting", "hello").wait()?;
//! node.stop().wait()?;
//! # Ok(())
//! # }
//! ```
//!
//! The node has threads of its own, so the futures of [`Node`] work on any executor: write `.await` for `.wait()`.
//!
//! The node never ends the process, and installs no signal handler, panic hook, logger or allocator. It changes no limit
//! of the process, and logs only through `tracing`. `docs/embedding.md` says when to embed, and how to upgrade.

mod builder;
mod error;

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_lite::future;
use smol::Timer;

use crate::serve::startup::Background;

pub use builder::Builder;
pub use error::{Error, ErrorKind};

/// The pause between two checks of the node's state.
const POLL_PAUSE: Duration = Duration::from_millis(5);

/// How long a file operation that is under way may take after the node has ended.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// The handle of a running node. See the [module](self) for an example.
///
/// Dropping the handle [stops](Self::stop) the node, and blocks until it has ended. In async code, await `stop` first.
#[must_use = "dropping the handle stops the node"]
pub struct Node {
    background: Background,
    address: String,
    http_address: Option<SocketAddr>,
}

impl Node {
    /// The `HOST:PORT` for a `Client`, which finds the other nodes from there.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The address for metrics and health checks, if [`Builder::http`] has asked for one.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http_address
    }

    /// Waits until the cluster has a leader, and this node has caught up with it. If this node leads, it waits for the
    /// quorum of a write. A new cluster needs all its members. After a restart, a majority is usually enough. A member that has lost its
    /// directory is ready only after `quorate admit`.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::NotReady`] after `timeout`, with what the node waits for. Its [`failure`](Self::failure), if it
    /// has one, or [`ErrorKind::Stopped`].
    pub async fn ready(&self, timeout: Duration) -> Result<(), Error> {
        let began = Instant::now();
        let ended = async {
            self.released().await?;
            Err(Error::new(ErrorKind::Stopped, "the node was stopped"))
        };
        let ready = async {
            loop {
                let obstacles = self.background.inquirer.obstacles().await;
                if let Some(error) = self.second_cluster() {
                    return Err(error);
                }
                if obstacles.is_empty() {
                    return Ok(());
                }
                if self.background.result().is_some() {
                    return future::pending().await;
                }
                if began.elapsed() >= timeout {
                    let message = format!("not ready after {timeout:?}: {}", obstacles.join("; "));
                    return Err(Error::new(ErrorKind::NotReady, message));
                }
                Timer::after(POLL_PAUSE).await;
            }
        };
        future::or(ended, ready).await
    }

    /// Stops the node, and waits until it has [ended](Self::ended). A leader first transfers its leadership, and answers
    /// the writes under way. That usually takes milliseconds, and at most 20 s if the disk hangs.
    ///
    /// # Errors
    ///
    /// Those of [`ended`](Self::ended).
    pub async fn stop(&self) -> Result<(), Error> {
        self.background.begin_stop();
        self.ended().await
    }

    /// Waits until the node has ended. Another node can then use its ports and its directory, unless the disk hangs: the
    /// directory then stays locked until the disk answers.
    ///
    /// If the node has begun a second cluster, this stops it. Otherwise it would go on answering `quorate status`.
    ///
    /// # Errors
    ///
    /// The cause, unless the node has stopped cleanly on request. Each call returns it again.
    pub async fn ended(&self) -> Result<(), Error> {
        let stopping = async {
            self.background.inquirer.second_cluster.wait().await;
            self.background.begin_stop();
            future::pending().await
        };
        future::or(self.released(), stopping).await
    }

    async fn released(&self) -> Result<(), Error> {
        self.background.ended().await;
        let result = self.failure().map_or(Ok(()), Err);
        let began = Instant::now();
        while !self.background.is_released() {
            if began.elapsed() >= RELEASE_TIMEOUT {
                return result.and(Err(Error::new(ErrorKind::Disk, "the disk does not answer: check it")));
            }
            Timer::after(POLL_PAUSE).await;
        }
        result
    }

    /// Why the node has failed, without waiting. `None` while it works, and after a clean stop.
    pub fn failure(&self) -> Option<Error> {
        self.second_cluster().or_else(|| self.background.result()?.as_ref().err().map(Error::of_failure))
    }

    fn second_cluster(&self) -> Option<Error> {
        let reason = self.background.inquirer.second_cluster.get()?;
        Some(Error::new(ErrorKind::SecondCluster, reason))
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The application has had its chance to learn of an earlier failure.
        if self.background.result().is_none()
            && let Err(error) = future::block_on(self.stop())
            && error.kind() != ErrorKind::SecondCluster
        {
            tracing::error!("the node did not stop cleanly: {error}");
        }
    }
}
