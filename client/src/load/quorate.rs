//! A Quorate cluster as the target of a load test.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use smol::LocalExecutor;

use super::generator::{Connection, Found, LoadTest, Target};
use super::keys::key;
use super::report::{CallError, Failed, Report};
use super::workload::{OPEN_CALLS_MAX, Workload};
use crate::{Appended, Builder, Client, Consistency, Error, ErrorKind, Unknown, internal};

/// A client needs a session in each shard. This many keys of a workload are very likely to reach them all.
const PREPARED_KEYS: u64 = 256;

/// A Quorate cluster as the target of a load test. Each client has its own connection, and a second one for
/// reads at followers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorateTarget {
    /// The servers as `HOST:PORT`. Clients try them in this order, so the leader should be the first.
    pub servers: Vec<String>,
    /// The time limit of each call.
    pub deadline: Duration,
    /// The name of the cluster. Servers of a cluster with another name are refused. `None` allows any
    /// cluster.
    pub cluster: Option<String>,
    /// Which replicas answer reads.
    pub reads: Reads,
    /// Whether a write is sent again if its outcome is unknown. Each client then uses a session, which
    /// ensures that the write is applied only once.
    pub exactly_once: bool,
}

/// A Quorate cluster that uses TLS, as the target of a load test.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsTarget {
    /// The servers of the cluster, and the settings for calls.
    pub target: QuorateTarget,
    /// The directory with the certificates: see [`Builder::tls`].
    pub certificates: PathBuf,
}

/// Which replicas answer reads. This decides how fresh the reads are.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reads {
    /// The client that writes also reads. The leader answers, and reads are linearizable, unless the target's
    /// [builder](QuorateTarget::with_builder) says otherwise.
    Leader,
    /// Each client reads from one of these servers, which are distributed evenly over the clients. Reads
    /// return only committed data, but it may be old.
    Follower {
        /// The servers as `HOST:PORT`; at least one.
        servers: Vec<String>,
    },
}

/// The connections of one client to a cluster.
#[derive(Debug)]
pub struct QuorateConnection {
    writer: Client,
    reader: Client,
}

impl QuorateTarget {
    /// This target, with clients that begin with the settings of `builder`, such as a
    /// [token](Builder::token). The fields of the target take precedence.
    pub fn with_builder(self, builder: impl Fn() -> Builder) -> impl Target<Connection = QuorateConnection> {
        WithBuilder(self, builder)
    }

    /// Creates the connections of the load test's client `number`: one [`Client`] for writes, and a second
    /// one for reads if followers answer them. `builder` is called once for each [`Client`].
    fn connection(
        &self,
        number: u32,
        builder: impl Fn() -> Builder,
        executor: &LocalExecutor<'static>,
    ) -> Result<QuorateConnection, CallError> {
        let writer = self.client(builder(), &self.servers, executor)?;
        let reader = match &self.reads {
            Reads::Leader => writer.clone(),
            Reads::Follower { servers } => {
                let own = servers.get(number as usize % servers.len().max(1)).cloned();
                let builder = builder().discover(false).consistency(Consistency::Local);
                self.client(builder, own.as_slice(), executor)?
            }
        };
        Ok(QuorateConnection { writer, reader })
    }

    fn client(
        &self,
        builder: Builder,
        servers: &[String],
        executor: &LocalExecutor<'static>,
    ) -> Result<Client, CallError> {
        let builder = builder
            .servers(servers)
            .cluster(self.cluster.as_deref().unwrap_or_default())
            .deadline(self.deadline)
            .exactly_once(self.exactly_once)
            // This limit never delays a call, because no workload may have more than `OPEN_CALLS_MAX` calls
            // in flight.
            .in_flight_max(OPEN_CALLS_MAX as usize);
        let (client, driver) = builder.build().map_err(|error| failed(&error, false))?;
        executor.spawn(driver).detach();
        Ok(client)
    }
}

impl Target for QuorateTarget {
    type Connection = QuorateConnection;

    /// Creates a client. It connects to the cluster when it makes its first call.
    async fn connect(
        &self,
        number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> Result<QuorateConnection, CallError> {
        self.connection(number, Client::builder, executor)
    }
}

impl Target for TlsTarget {
    type Connection = QuorateConnection;

    async fn connect(
        &self,
        number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> Result<QuorateConnection, CallError> {
        self.target.connection(number, || Client::builder().tls(&self.certificates), executor)
    }
}

struct WithBuilder<F>(QuorateTarget, F);

impl<F: Fn() -> Builder> Target for WithBuilder<F> {
    type Connection = QuorateConnection;

    async fn connect(
        &self,
        number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> Result<QuorateConnection, CallError> {
        self.0.connection(number, &self.1, executor)
    }
}

impl QuorateConnection {
    /// The client that makes the writes, for a [`Connection`] that gives them options.
    pub fn writer(&self) -> &Client {
        &self.writer
    }
}

impl CallError {
    /// What is known about a write that has failed with this error.
    pub fn of_write(error: &Error) -> Self {
        failed(error, is_unknown(error))
    }
}

impl Connection for QuorateConnection {
    async fn write(&self, key: &[u8], value: &[u8]) -> Result<Option<u64>, CallError> {
        match self.writer.set(key, value).await {
            Ok(written) => Ok(Some(written.revision())),
            Err(error) => Err(CallError::of_write(&error)),
        }
    }

    async fn read(&self, key: &[u8]) -> Result<(), CallError> {
        self.find(key).await.map(drop)
    }

    async fn find(&self, key: &[u8]) -> Result<bool, CallError> {
        Ok(self.look_up(key, Instant::now()).await? != Found::Revision(None))
    }

    async fn look_up(&self, key: &[u8], _due: Instant) -> Result<Found, CallError> {
        match self.reader.get(key).await {
            Ok(found) => Ok(Found::Revision(found.value.map(|value| value.revision))),
            // A read that fails with `Error::Deadline` may have been sent. A write that fails with it was
            // never sent.
            Err(error) => Err(failed(&error, error == Error::Deadline || is_unknown(&error))),
        }
    }

    async fn prepare(&self, workload: &Workload) -> Result<(), CallError> {
        let prepared = async {
            if workload.read_share < 1.0 {
                let write = |number| self.writer.set(key(&workload.key_prefix, number).to_vec(), b"");
                // This fetches the map of the shards.
                internal::find_owner(write(0)).await?;
                for number in 0..workload.keys.min(PREPARED_KEYS) {
                    internal::open_session(write(number)).await?;
                }
            }
            self.reader.ping().await
        };
        prepared.await.map_err(|error| failed(&error, false))
    }

    fn make_calls(test: LoadTest<'_, Self>) -> Report {
        test.make_calls()
    }
}

/// Whether a call that failed with this error may have been executed. This includes `BadAnswer`: the server
/// has answered, but the answer does not match the request.
fn is_unknown(error: &Error) -> bool {
    error.kind() == ErrorKind::OutcomeUnknown || *error == Error::BadAnswer
}

fn failed(error: &Error, is_unknown: bool) -> CallError {
    let outcome = if is_unknown { Failed::Unknown } else { Failed::Refused };
    let reason = match error {
        // Leave out the log index of the write, which the error's own text contains. Equal failures must have
        // equal reasons, because they are counted by reason.
        Error::OutcomeUnknown(Unknown { appended: Some(Appended { copies, .. }), .. }) => {
            format!(
                "the outcome is unknown: the write was on {copies} of the replicas, but not committed yet"
            )
        }
        _ => error.to_string(),
    };
    CallError { outcome, reason }
}
