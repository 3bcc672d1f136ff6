//! [`Shards`]: looks at the shards of a cluster, adds and removes them, and moves slots between them.

mod repair;
pub(super) mod routing;
pub(crate) mod users;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::response::Refusal;
use quorate_protocol::shard::{Location, Map, Report, Request, Secret, ShardId, Slots, Standing, Step};

use super::client::of_older_server;
use crate::shards::plan::{self, PlannedMove};
use crate::shards::{HOME, MoveProgress, Mover, Router, join_all, unknown};
use crate::{Client, Error};

pub use repair::Repaired;

/// How long a shard may take for one step, unless the client's deadline is longer. This outlasts a failover.
const PATIENCE: Duration = Duration::from_secs(15);

impl Client {
    /// Returns the shards of the cluster, to look at them or to change them. Applications need not call this:
    /// their calls find the shards by themselves.
    pub fn shards(&self) -> Shards {
        Shards { client: self.clone(), progress: Arc::new(|_| {}), is_forced: false }
    }
}

/// The shards of a cluster. Changing them needs the right to administer.
///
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

    /// Lets the first move begin although applications have sent batches across slots, which then fail.
    pub fn force(self, is_forced: bool) -> Self {
        Self { is_forced, ..self }
    }

    /// Asks where the shards are. Returns none if no shard was ever added to the cluster.
    pub async fn map(&self) -> Result<Option<Arc<Map>>, Error> {
        let open_call = self.client.handle.shared.calls.enter(self.client.deadline)?;
        let asked = self.router().report(HOME, Request::Report, self.client.deadline).await;
        drop(open_call);
        match (asked, self.router().map()) {
            (Ok(_) | Err(Error::Refused(Refusal::Unsupported(_))), map) | (_, map @ Some(_)) => Ok(map),
            (Err(error), None) => Err(error),
        }
    }

    /// Asks each shard for its state, and waits at most the client's deadline. A cluster without shards counts as
    /// shard 1.
    pub async fn reports(&self) -> Result<Vec<(ShardId, Result<Report, Error>)>, Error> {
        let (router, deadline) = (self.router(), self.client.deadline);
        if self.map().await?.is_none() {
            let report = router.report(HOME, Request::Report, deadline).await.map_err(of_older_server)?;
            return Ok(vec![(report.shard, Ok(report))]);
        }
        loop {
            let shards = self.known()?;
            let reports =
                join_all(shards.iter().map(|its| router.report(*its, Request::Report, deadline)).collect());
            let reports = reports.await;
            // A report may have named further shards.
            if self.known()? == shards {
                return Ok(shards.into_iter().zip(reports).collect());
            }
        }
    }

    /// Returns a client whose calls about the cluster, such as [`members`](Client::members), go to one shard. It
    /// works only as long as this client does.
    pub async fn client_of(&self, shard: ShardId) -> Result<Client, Error> {
        let map = self.map().await?;
        match map.as_ref().and_then(|map| map.location(shard)) {
            Some(location) => Ok(self.client.beside(location.addresses.clone(), Some(location.cluster))),
            None if map.is_none() && shard == 1 => Ok(self.client.clone()),
            None => Err(unknown(shard)),
        }
    }

    /// Adds the empty cluster at these addresses as a shard, without slots, and returns its number. Its nodes must
    /// have been started with that number. It gets the users of this cluster.
    pub async fn add(&self, servers: impl IntoIterator<Item = impl Into<String>>) -> Result<ShardId, Error> {
        let (new, report) = self.meet(servers).await?;
        let (shard, own) = (report.shard, self.ask(HOME, Request::Report).await?);
        let origin = own.state.as_ref().map_or(own.cluster, |state| state.map.origin());
        let refuse = |why: String| Err(Error::bad_request(why));
        match &report.state {
            Some(state) if state.map.origin() != origin => {
                return refuse("this is a shard of another cluster".into());
            }
            None if own.state.is_none() && own.shard != 1 => {
                return refuse(format!("shard {} is not added yet: connect to the first shard", own.shard));
            }
            None if shard == 1 => {
                return refuse(
                    "these nodes are no new shard: start them with --shard and a free number".into(),
                );
            }
            None if report.keys > 0 => return refuse(format!("shard {shard} has keys: add an empty one")),
            _ if report.name != own.name => {
                let (its, own) = (&report.name, &own.name);
                return refuse(format!(
                    "shard {shard} has the name {its:?}: start it with --cluster {own:?}"
                ));
            }
            _ => {}
        }
        if own.state.is_none() {
            let map = Map::new(vec![Location::new(own.cluster, own.addresses)]);
            self.ask(HOME, Request::Step(Step::Join { shard: 1, map, replaces: false })).await?;
        }
        // The lowest shard decides, so that two clusters never get the same number. The map may have shards that
        // have not joined, from calls that were interrupted.
        let mut first = shard;
        for known in self.known()?.into_iter().filter(|its| *its != shard || report.state.is_some()) {
            if self.tell_map(known).await?.state.is_some() {
                first = known;
                break;
            }
        }
        let version = self.known_map()?.location(shard).map_or(0, |known| known.version + 1);
        let location = Location { version, ..Location::new(report.cluster, report.addresses) };
        let map = self.mover().step(first, Step::Add { shard, location }).await?.map;
        if map.location(shard).is_none_or(|its| its.cluster != report.cluster) {
            return refuse(format!(
                "there is a shard {shard} already: start the new one with another --shard"
            ));
        }
        users::copy(&self.client_of(first).await?, &new).await?;
        if self.ask(shard, Request::Step(Step::Join { shard, map, replaces: false })).await?.state.is_none() {
            return refuse(format!("shard {shard} has keys: add an empty one"));
        }
        self.spread().await.map(|()| shard)
    }

    /// Returns the moves that [`rebalance`](Self::rebalance) would make.
    pub async fn plan(&self) -> Result<Vec<PlannedMove>, Error> {
        self.all_reports().await?;
        Ok(plan::balance(&*self.known_map()?, None))
    }

    /// Moves slots until all shards have the same number.
    pub async fn rebalance(&self) -> Result<(), Error> {
        self.prepare_moves().await?;
        self.balance(None).await?;
        self.spread().await
    }

    /// Moves slots to a shard, from wherever they are.
    pub async fn move_slots(&self, slots: &Slots, to: ShardId) -> Result<(), Error> {
        self.prepare_moves().await?;
        self.mover().move_slots(slots, to).await?;
        self.spread().await
    }

    /// Moves all slots of a shard to the others, and removes it. Its nodes can then be stopped.
    pub async fn remove(&self, shard: ShardId) -> Result<(), Error> {
        self.prepare_moves().await?;
        self.check_others(shard).await?;
        while self.location(shard)?.standing != Standing::Removed {
            // From this entry on the shard begins no move that would give it slots.
            let state = self.mover().step(shard, self.with_standing(shard, Standing::Leaving)?).await?;
            if !state.owned.is_empty() || state.moving.is_some() {
                self.mover().settle(shard).await?;
                self.spread().await?;
                self.check_others(shard).await?; // Another command may be removing them.
                self.balance(Some(shard)).await?;
            } else if self.location(shard)?.standing == Standing::Leaving {
                // Clients that still know only this shard learn the others from it.
                self.mover().step(shard, self.with_standing(shard, Standing::Removed)?).await?;
            }
        }
        self.spread().await?;
        // Another command may have left a move open, which cannot end once this shard is stopped.
        for other in self.known()? {
            self.mover().settle(other).await?;
        }
        Ok(())
    }

    /// Tells all shards the present addresses of all others, and which slots they have. Call this after the members
    /// of a shard have changed. It does nothing in a cluster without shards.
    pub async fn spread(&self) -> Result<(), Error> {
        if self.map().await?.is_none() {
            return Ok(());
        }
        let reports = self.all_reports().await?;
        let mut map = (*self.known_map()?).clone();
        for Report { shard, addresses, .. } in &reports {
            if let Some(known) = map.location(*shard).filter(|known| known.addresses != *addresses).cloned() {
                map.locate(
                    *shard,
                    &Location { version: known.version + 1, addresses: addresses.clone(), ..known },
                );
            }
        }
        let behind =
            reports.iter().filter(|report| report.state.as_ref().is_some_and(|state| state.map != map));
        let learn = behind.map(|report| self.ask(report.shard, Request::Step(Step::Learn(map.clone()))));
        join_all(learn.collect()).await.into_iter().try_for_each(|learned| learned.map(drop))
    }

    /// Fails unless another shard can take the slots of this one. It then stays, or none might ever take slots again.
    async fn check_others(&self, shard: ShardId) -> Result<(), Error> {
        let map = self.known_map()?;
        if map.shards().any(|(other, its)| other != shard && its.standing == Standing::Member) {
            return Ok(());
        }
        let is_leaving = map.location(shard).is_some_and(|its| its.standing == Standing::Leaving);
        if is_leaving && !map.slots_of(shard).is_empty() {
            self.mover().step(shard, self.with_standing(shard, Standing::Member)?).await?;
            self.spread().await?;
        }
        Err(Error::bad_request(format!("no other shard could take the slots of shard {shard}")))
    }

    async fn balance(&self, only_from: Option<ShardId>) -> Result<(), Error> {
        for PlannedMove { to, slots, .. } in plan::balance(&*self.known_map()?, only_from) {
            self.mover().move_slots(&slots, to).await?;
        }
        Ok(())
    }

    /// Ends the moves that have begun, and refuses new ones that would harm applications.
    async fn prepare_moves(&self) -> Result<(), Error> {
        let reports = self.all_reports().await?;
        for Report { shard, state, batches_across_slots: batches, .. } in &reports {
            if *batches > 0 && state.as_ref().is_some_and(|state| !state.is_divided) && !self.is_forced {
                return Err(Error::bad_request(format!(
                    "applications have sent batches across slots since the first shard was added ({batches} so far), \
                     and these fail after the first move: give their keys a common {{tag}}, then use --force"
                )));
            }
            self.mover().settle(*shard).await?;
        }
        users::compare(self, reports.iter().map(|report| report.shard).collect()).await
    }

    /// The reports of all shards. Fails if one does not answer, or if the cluster has no shards.
    async fn all_reports(&self) -> Result<Vec<Report>, Error> {
        let patient = Self { client: self.client.with_deadline(self.patience()), ..self.clone() };
        let reports = patient.reports().await?;
        self.known_map()?;
        reports.into_iter().map(|(shard, report)| report.map_err(|error| error.of_shard(shard))).collect()
    }

    /// Connects to a cluster that the map may not know, and asks it what it is.
    async fn meet(
        &self,
        servers: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<(Client, Report), Error> {
        let other = self.client.beside(super::address::all_checked(servers)?, None);
        match other.shards().ask(HOME, Request::Report).await {
            Ok(report) => Ok((other, report)),
            Err(Error::Unreachable(why)) => {
                Err(Error::bad_request(format!("{why}; check the address, and that the shard's nodes run")))
            }
            Err(error) => Err(error),
        }
    }

    /// The step that tells a shard its standing. Only a change gets a new version, so a second removal does not
    /// outbid the end of the first.
    fn with_standing(&self, shard: ShardId, standing: Standing) -> Result<Step, Error> {
        let (known, mut map) = (self.location(shard)?, (*self.known_map()?).clone());
        let version = known.version + u64::from(known.standing != standing);
        map.locate(shard, &Location { version, standing, ..known });
        Ok(Step::Learn(map))
    }

    /// Tells a shard this client's map. That goes through its log, so the report is not old.
    async fn tell_map(&self, shard: ShardId) -> Result<Report, Error> {
        self.ask(shard, Request::Step(Step::Learn((*self.known_map()?).clone()))).await
    }

    async fn ask(&self, shard: ShardId, request: Request) -> Result<Report, Error> {
        let asked = self.router().report(shard, request, self.patience()).await;
        asked.map_err(|error| super::write::explained(error).of_shard(shard))
    }

    fn known(&self) -> Result<Vec<ShardId>, Error> {
        Ok(self.known_map()?.shards().map(|(shard, _)| shard).collect())
    }

    fn location(&self, shard: ShardId) -> Result<Location, Error> {
        self.known_map()?.location(shard).cloned().ok_or_else(|| unknown(shard))
    }

    fn known_map(&self) -> Result<Arc<Map>, Error> {
        let why = "the cluster has one shard only: add another with 'quorate shards add'";
        self.router().map().ok_or_else(|| Error::bad_request(why))
    }

    fn mover(&self) -> Mover<'_> {
        Mover { router: self.router(), patience: self.patience(), secret: &secret, progress: &*self.progress }
    }

    fn router(&self) -> &Router {
        &self.client.handle.routing.router
    }

    fn patience(&self) -> Duration {
        self.client.deadline.max(PATIENCE)
    }
}

/// The keys of this hash come from the operating system.
fn secret() -> Secret {
    let random = RandomState::new();
    (u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1))).to_le_bytes()
}
