//! [`Leaderless`]: the client that writes to several members itself.

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::request::{Mutation, Write};

use super::network::Clients;
use crate::model::settings::Settings;
use crate::regions::{Found, Mode, Quorum, Stored};
use crate::runtime;
use crate::{Client, Data, Error};

/// Writes shared keys to W and reads them from R of m members, so that no member is needed for any call.
///
/// The members are [regions](super::Regions), usually of one node each. There are no conditions, batches, scans or
/// deadlines of keys. All programs that use a key must use this client with the same [`Mode`], W and R, or its
/// promises do not hold. Clones share their connections.
///
/// ```no_run
/// # async fn example(members: Vec<quorate_client::Client>) -> Result<(), quorate_client::Error> {
/// use quorate_client::leaderless::{Leaderless, Mode};
///
/// let store = Leaderless::new(members, 2, 2, Mode::TwoRounds)?;
/// store.set("shared/greeting", "hello").await?;
/// assert_eq!(store.get("shared/greeting").await?.value.as_deref(), Some(&b"hello"[..]));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Leaderless {
    members: Clients,
    /// The clients of `members` work only as long as these do.
    _given: Arc<[Client]>,
    quorum: Arc<Quorum>,
    deadline: Duration,
}

impl Leaderless {
    /// Creates a client with the settings of one client for each member. A call may take as long as one of the first.
    pub fn new(members: Vec<Client>, w: usize, r: usize, mode: Mode) -> Result<Self, Error> {
        let quorum = Arc::new(Quorum::new(members.len(), (w, r), mode, runtime::random())?);
        // A member that has lost its disk comes back as another cluster. Its answers say whether they count.
        // But a client that was made from the roster insists on the listed cluster.
        let own = members.iter().map(|member| {
            member.changed(|settings| Settings { is_replaceable: settings.cluster_id.is_none(), ..settings })
        });
        let (own, deadline) = (Clients::new(own.collect()), members[0].deadline);
        Ok(Self { members: own, _given: members.into(), quorum, deadline })
    }

    /// Returns a clone whose calls may take this long.
    #[doc(alias = "with_timeout")]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// Makes the client stamp its writes as if its clock were wrong by this many microseconds; a negative number
    /// makes it late. This is for tests and measurements.
    pub fn clock_offset(mut self, micros: i64) -> Self {
        self.members.offset = micros;
        self
    }

    /// Reads the latest version of a key that R members have.
    pub async fn get<'a>(&self, key: impl Into<Data<'a>>) -> Result<Found, Error> {
        let key = key.into();
        quorate_protocol::request::check_key(&key.0)?;
        self.quorum.get(&self.members, &key.0, self.deadline).await
    }

    /// Sets a key. If some members may hold it but fewer than W, the error is [`Error::OutcomeUnknown`].
    pub async fn set<'a>(
        &self,
        key: impl Into<Data<'a>>,
        value: impl Into<Data<'a>>,
    ) -> Result<Stored, Error> {
        let (key, value) = (key.into(), value.into());
        Write::One(Mutation::Set { key: &key.0, value: &value.0 }).check()?;
        self.quorum.put(&self.members, (&key.0, Some(&value.0[..])), self.deadline).await
    }

    /// Deletes a key, like [`set`](Self::set).
    pub async fn delete<'a>(&self, key: impl Into<Data<'a>>) -> Result<Stored, Error> {
        let key = key.into();
        quorate_protocol::request::check_key(&key.0)?;
        self.quorum.put(&self.members, (&key.0, None), self.deadline).await
    }
}
