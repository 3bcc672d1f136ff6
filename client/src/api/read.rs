//! The read of one key, and how fresh reads are.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quorate_protocol::request::{self, Operation, check_key};

use super::{CallFuture, Data, Stage};
use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::shared::Shared;
use crate::model::reply::Reply;
use crate::{Client, Error, Lookup};

impl Client {
    /// Reads the value of a key.
    pub fn get<'a>(&'a self, key: impl Into<Data<'a>>) -> GetCall<'a> {
        let (shared, consistency, deadline) = (&self.handle.shared, self.consistency, self.deadline);
        GetCall(Stage::Setup(GetParameters { shared, key: key.into(), consistency, deadline }))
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
