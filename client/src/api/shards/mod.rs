//! [`Shards`]: looks at the shards of a cluster, adds and removes them, and moves slots between them.
//!
//! Each change has three parts: `look` gathers a survey, [`decide`] makes a plan or refuses, and `change` writes.

mod change;
mod look;
mod repair;
pub(super) mod routing;
mod safety;
mod users;

use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::shard::{Map, Report, Request, Secret, ShardId, Slots};

use self::change::{Resharding, tell};
use self::look::{Look, refused_at};
use super::address::all_checked;
use crate::runtime;
use crate::shards::overview::{ClusterReport, FlawKind, Plan, Survey, Task, decide};
use crate::shards::plan::{self, PlannedMove};
use crate::shards::{HOME, MoveProgress, Router, join_all, unknown};
use crate::{Client, Error, Reason};

pub use look::{Depth, survey};
pub(super) use repair::REVISION_JUMP;
pub use repair::Repaired;
pub use users::spread_users;

/// How long a shard may take for one step, unless the client's timeout is longer. This outlasts a failover.
const PATIENCE: Duration = Duration::from_secs(15);

impl Client {
    /// Returns the shards of the cluster, to look at them or to change them. Applications need not call this:
    /// their calls find the shards by themselves.
    pub fn shards(&self) -> Shards {
        Shards { client: self.clone(), progress: Arc::new(|_| {}), is_forced: false }
    }
}

/// The shards of a cluster. Changing them needs the permission to administer.
///
/// A change first asks all of the client's addresses and all shards. If it refuses then, nothing has changed.
/// Each call can be dropped at any time, and be made again after any error. It then goes on where the shards are.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let shards = client.shards();
/// shards.add(["127.0.0.1:7411"]).await?;
/// shards.rebalance().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Shards {
    client: Client,
    progress: Arc<dyn Fn(&MoveProgress) + Send + Sync>,
    is_forced: bool,
}

impl Shards {
    /// Calls a function after each page that is copied, and after each move. Writes may wait for it, so
    /// it must be quick.
    pub fn on_progress(self, progress: impl Fn(&MoveProgress) + Send + Sync + 'static) -> Self {
        Self { progress: Arc::new(progress), ..self }
    }

    /// Lets slots move although their target is not fit, or although applications have sent batches across slots, which
    /// then fail. Also lets a shard be added whose advertised addresses do not answer, and a repair replace a shard
    /// whose nodes hang.
    pub fn force(self, is_forced: bool) -> Self {
        Self { is_forced, ..self }
    }

    /// Asks where the shards are. Returns none if no shard was ever added to the cluster.
    pub async fn map(&self) -> Result<Option<Arc<Map>>, Error> {
        let open_call = self.client.handle.shared.calls.enter(self.client.deadline)?;
        let asked = self.router().report(HOME, Request::Report, self.client.deadline).await;
        drop(open_call);
        match (asked, self.router().map()) {
            (Ok(_), map) | (_, map @ Some(_)) => Ok(map),
            (Err(error), None) => Err(error),
        }
    }

    /// Asks each shard for its state, and waits at most the client's timeout. A cluster without shards counts as
    /// shard 1.
    pub async fn reports(&self) -> Result<Vec<(ShardId, Result<Report, Error>)>, Error> {
        self.operation(async {
            let (router, deadline) = (self.router(), self.client.deadline);
            if self.map().await?.is_none() {
                let report = router.report(HOME, Request::Report, deadline).await?;
                return Ok(vec![(report.shard, Ok(report))]);
            }
            loop {
                let shards = self.known();
                let reports = join_all(
                    shards.iter().map(|shard| router.report(*shard, Request::Report, deadline)).collect(),
                );
                let reports = reports.await;
                // A report may have named further shards.
                if self.known() == shards {
                    return Ok(shards.into_iter().zip(reports).collect());
                }
            }
        })
        .await
    }

    /// Returns a client whose calls about the cluster, such as [`members`](Client::members), go to one shard. It
    /// works only as long as this client does.
    pub async fn client_of(&self, shard: ShardId) -> Result<Client, Error> {
        self.operation(async {
            let survey = survey(&self.client, Depth::Places).await?;
            survey.check(|flaw| {
                flaw.kind <= FlawKind::Apart || (flaw.kind, flaw.shard) == (FlawKind::Copy, Some(shard))
            })?;
            match (survey.cluster_of_shard(shard), survey.map.as_ref().and_then(|map| map.location(shard))) {
                (Some(seen), _) => Ok(client_at(&self.client, seen)),
                (None, Some(location)) if survey.seen.iter().any(|cluster| cluster.running().is_some()) => {
                    Ok(self.client.beside(location.addresses.clone(), Some(location.cluster)))
                }
                _ if survey.map.is_none() && shard == 1 => Ok(self.client.clone()),
                _ => survey.check(|flaw| flaw.shard == Some(shard)).and(Err(unknown(shard))),
            }
        })
        .await
    }

    /// Adds the empty cluster at these addresses as a shard, without slots, and returns its number. Its nodes must
    /// have been started with that number. It gets the users of this cluster.
    ///
    /// With the address of a shard that is being removed, this calls the removal off.
    pub async fn add(&self, servers: impl IntoIterator<Item = impl Into<String>>) -> Result<ShardId, Error> {
        self.operation(async {
            let servers = all_checked(servers)?;
            self.begin(&Task::Add, &servers).await?.add().await
        })
        .await
    }

    /// Returns the moves that [`rebalance`](Self::rebalance) would make.
    pub async fn plan(&self) -> Result<Vec<PlannedMove>, Error> {
        self.operation(async {
            let survey = self.look().await?.complete().await;
            survey.check(|flaw| flaw.kind < FlawKind::NotAdded)?;
            Ok(plan::balance(survey.sharded()?, None))
        })
        .await
    }

    /// Moves slots until all shards have the same number.
    pub async fn rebalance(&self) -> Result<(), Error> {
        self.operation(async { self.begin(&Task::Rebalance, &[]).await?.rebalance().await }).await
    }

    /// Moves slots to a shard, from wherever they are.
    pub async fn move_slots(&self, slots: &Slots, to: ShardId) -> Result<(), Error> {
        self.operation(async {
            self.begin(&Task::Move(slots.clone(), to), &[]).await?.move_slots(slots, to).await
        })
        .await
    }

    /// Moves all slots of a shard to the others, and removes it. Its nodes can then be stopped.
    pub async fn remove(&self, shard: ShardId) -> Result<(), Error> {
        self.operation(async { self.begin(&Task::Remove(shard), &[]).await?.remove(shard).await }).await
    }

    /// Tells all shards the present addresses of all others, and which slots they have. Call this after the members
    /// of a shard have changed. It does nothing in a cluster without shards. If a shard is not reached, the others
    /// are told before the call fails.
    pub async fn spread(&self) -> Result<(), Error> {
        self.operation(async {
            if self.map().await?.is_none() {
                return Ok(());
            }
            let mut look = self.look().await?;
            let survey = look.complete().await;
            self.publish(&look, &survey).await
        })
        .await
    }

    async fn publish(&self, look: &Look, survey: &Survey) -> Result<(), Error> {
        tell(look, survey).await?;
        if survey.seen.iter().any(ClusterReport::serves) {
            self.router().learn(survey.sharded()?);
        }
        survey.check(|flaw| flaw.kind == FlawKind::NotReached)
    }

    /// Looks and decides. `arguments` are the addresses that the task is about.
    async fn begin(&self, task: &Task, arguments: &[String]) -> Result<Resharding<'_>, Error> {
        let arguments = if arguments.is_empty() { Vec::new() } else { all_checked(arguments)? };
        let mut look = self.look().await?;
        // A user who lacks the permission is told so at once.
        let is_denied = |cluster: &ClusterReport| {
            cluster.users.as_ref().is_err_and(|error| error.reason() == Reason::NotAllowed)
        };
        if look
            .seen
            .iter()
            .all(|cluster| is_denied(cluster) && (cluster.state().is_none() || cluster.serves()))
        {
            look.seen[0].users.clone()?;
        }
        look.meet(&arguments).await?;
        let (mut survey, is_repair) = (look.complete().await, matches!(task, Task::Repair { .. }));
        if is_repair && !self.is_forced {
            survey = look.knock().await;
        }
        // An address that has refused the client may be the very shard that seems to be missing.
        if is_repair
            && survey.shards().any(|(shard, _)| survey.cluster_of_shard(shard).is_none())
            && let Some(silent) =
                survey.unexplained().find(|silent| silent.error.reason() == Reason::Unauthenticated)
        {
            return Err(refused_at(&silent.addresses[0], silent.error.clone()));
        }
        let plan = decide(&survey, task, self.is_forced)?;
        let change = Resharding::new(self, look, survey, plan)?;
        change.check_permissions()?;
        self.check_targets(&change.survey, &change.plan.moves).await?;
        Ok(change)
    }

    async fn check_targets(&self, survey: &Survey, moves: &[PlannedMove]) -> Result<(), Error> {
        if self.is_forced { Ok(()) } else { safety::check_targets(&self.client, survey, moves).await }
    }

    async fn operation<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.client.with_deadline(self.client.deadline.max(PATIENCE)).operation(work).await
    }

    async fn look(&self) -> Result<Look, Error> {
        Look::begin(&self.client, Depth::Full, self.client.deadline.max(PATIENCE)).await
    }

    fn known(&self) -> Vec<ShardId> {
        self.router().map().iter().flat_map(|map| map.shards()).map(|(shard, _)| shard).collect()
    }

    fn router(&self) -> &Router {
        &self.client.handle.routing.router
    }
}

/// Returns what a change would find and do, or its refusal.
pub async fn dry_run(shards: &Shards, task: &Task, arguments: &[String]) -> Result<(Survey, Plan), Error> {
    // Every user may see this plan.
    if let Task::Rebalance = task {
        let survey = shards.look().await?.complete().await;
        let plan = decide(&survey, task, shards.is_forced)?;
        shards.check_targets(&survey, &plan.moves).await?;
        return Ok((survey, plan));
    }
    shards.begin(task, arguments).await.map(|change| (change.survey, change.plan))
}

/// Returns a client whose calls about the cluster go to this one, and to no other.
pub fn client_at(client: &Client, cluster: &ClusterReport) -> Client {
    client.beside(cluster.addresses(), Some(cluster.report.cluster))
}

fn overtaken() -> Error {
    Error::bad_request("another command is changing the shards").in_part()
}

fn secret() -> Secret {
    (u128::from(runtime::random()) << 64 | u128::from(runtime::random())).to_le_bytes()
}
