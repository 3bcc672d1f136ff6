//! The reads of single keys, and how fresh reads are.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_protocol::request::{self, Operation, check_key};
use quorate_protocol::{extension, limits};

use super::client::of_older_server;
use super::{CallFuture, Data, Stage};
use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::link::Outgoing;
use crate::cluster::shared::Shared;
use crate::model::reply::{Records, Reply};
use crate::{Client, Entry, Error, Lookup, Lookups};

impl Client {
    /// Reads the value of a key.
    pub fn get<'a>(&'a self, key: impl Into<Data<'a>>) -> GetCall<'a> {
        let (shared, consistency, deadline) = (&self.handle.shared, self.consistency, self.deadline);
        GetCall(Stage::Setup(GetParameters { shared, key: key.into(), consistency, deadline }))
    }

    /// Reads several keys at one log position, so that it sees all of a batch or nothing of it. It takes up to
    /// [`limits::BATCH_MUTATIONS_MAX`] keys, whose values may have [`limits::READ_BYTES_MAX`] together.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// for entry in client.get_many(["host", "port"]).await?.entries.into_iter().flatten() {
    ///     println!("{} bytes, until {:?}", entry.value.len(), entry.expires_at);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_many<'a>(
        &self,
        keys: impl IntoIterator<Item = impl Into<Data<'a>>>,
    ) -> Result<Lookups, Error> {
        let keys: Vec<Data<'a>> = keys.into_iter().map(Into::into).collect();
        let Records { token, found, .. } = self.records(&keys, true).await?;
        let with_key = |(entry, key): (Option<Entry>, Data<'_>)| Some(Entry { key: key.0.into(), ..entry? });
        Ok(Lookups { token, entries: found.into_iter().zip(keys).map(with_key).collect() })
    }

    pub(super) async fn records(&self, keys: &[Data<'_>], values: bool) -> Result<Records, Error> {
        let open_call = self.handle.shared.calls.enter(self.deadline)?;
        let (count, max) = (keys.len(), limits::BATCH_MUTATIONS_MAX);
        if count > max {
            return Err(Error::bad_request(format!(
                "a read of {count} keys is over the limit of {max}: split it"
            )));
        }
        keys.iter().try_for_each(|key| check_key(&key.0))?;
        let keys = extension::Keys(keys.iter().map(|key| &*key.0).collect());
        let operation = |consistency| extension::Operation::GetMany { consistency, keys, values };
        match self.read(open_call.deadline, operation).await? {
            Reply::Records(records) if records.found.len() == count => {
                self.see(records.token);
                Ok(*records)
            }
            _ => Err(Error::BadAnswer),
        }
    }

    /// Runs a read with the client's consistency.
    pub(super) async fn read<O: Outgoing>(
        &self,
        deadline: Deadline,
        operation: impl FnOnce(request::Consistency) -> O,
    ) -> Result<Reply, Error> {
        let (consistency, to) = self.consistency.of(&self.handle.shared);
        let mut call = Call::new(&self.handle.shared, deadline, Policy::Harmless(to));
        call.run(&operation(consistency)).await.map_err(of_older_server)
    }
}

/// How fresh a read is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Consistency {
    /// The read sees every write that was committed before the read began. The leader answers.
    #[default]
    Linearizable,
    /// The read sees what this client has written or read before, and never goes backwards, also across
    /// replicas and failovers. Any replica can answer. Writes acknowledged [below the
    /// quorum](crate::WriteCall::acks) are not included, because a failover may drop them. To see such a write
    /// anyway, give [its token](crate::Written::token) to [`Client::see`].
    Session,
    /// The read sees some committed state, possibly an old one. Any replica answers at once.
    Local,
}

impl Consistency {
    /// Returns the consistency in the form that requests use, and which replicas may answer.
    pub(crate) fn of(self, shared: &Shared) -> (request::Consistency, Target) {
        match self {
            Self::Linearizable => (request::Consistency::Linearizable, Target::Leader),
            Self::Session => (request::Consistency::Session(shared.sessions.seen()), Target::Any),
            Self::Local => (request::Consistency::Local, Target::Any),
        }
    }
}

/// A read of one key that happens when it is awaited.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// use quorate_client::Consistency;
///
/// if let Some(found) = client.get("key").consistency(Consistency::Session).await?.value {
///     println!("{} bytes, revision {}", found.value.len(), found.revision);
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a read happens when it is awaited"]
pub struct GetCall<'a>(Stage<GetParameters<'a>, CallFuture<'a, Lookup>>);

struct GetParameters<'a> {
    shared: &'a Arc<Shared>,
    key: Data<'a>,
    consistency: Consistency,
    deadline: Duration,
}

impl<'a> GetCall<'a> {
    /// How fresh the read is. Default: the client's consistency.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.0.change(|parameters| parameters.consistency = consistency);
        self
    }

    /// How long the read may take, retries included. Default: the client's deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.0.change(|parameters| parameters.deadline = deadline);
        self
    }
}

impl Future for GetCall<'_> {
    type Output = Result<Lookup, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.running(|parameters| Box::pin(async move { parameters.run().await })).as_mut().poll(cx)
    }
}

impl GetParameters<'_> {
    async fn run(&self) -> Result<Lookup, Error> {
        let open_call = self.shared.calls.enter(self.deadline)?;
        let key = &*self.key.0;
        check_key(key)?;
        let (consistency, to) = self.consistency.of(self.shared);
        let mut call = Call::new(self.shared, open_call.deadline, Policy::Harmless(to));
        match call.run(&Operation::Get { consistency, key }).await? {
            Reply::Lookup(lookup) => {
                self.shared.sessions.saw(lookup.token.0);
                Ok(lookup)
            }
            _ => Err(Error::BadAnswer),
        }
    }
}
