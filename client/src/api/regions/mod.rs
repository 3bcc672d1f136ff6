//! [`Regions`]: looks at the clusters that share keys, adds and removes them, and carries changes between them.

mod change;
mod leaderless;
mod network;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_lite::future::{or, pending};
use quorate_protocol::region::{
    CONFLICTS, Conditions, Conflict, Occupant, Position, Region, Report, Roster, Step, Survey,
};
use quorate_protocol::{ClusterId, parse};

use super::address::{all_checked, checked};
use crate::model::settings::Settings;
use crate::regions::{self, Named, Until, explained, state, to_list};
use crate::runtime::{self, Timer};
use crate::shards::join_all;
use crate::{Client, Error, Reason, internal, prefix};
use network::Clients;

pub use change::{Change, clusters_at};
pub use leaderless::Leaderless;

/// How often a replicator looks for new regions and members, and how soon it tries again after a failure.
const REPLICATOR_PAUSE: Duration = Duration::from_millis(500);

impl Client {
    /// Returns the regions with which this cluster shares keys, to look at them or to change them. Applications need
    /// not call this: they read and write shared keys like any others.
    pub fn regions(&self) -> Regions {
        let connect = Arc::new(|_: &str, _: &[String]| Ok(None));
        Regions { home: self.clone(), connect, observe: Arc::new(|_| {}), keep: None, conditions: None }
    }
}

type Connect = dyn Fn(&str, &[String]) -> Result<Option<Client>, Error> + Send + Sync;

/// The clusters that share keys. All calls but [`reports`](Self::reports) need the permission to administer, in each of
/// them. Each call can be dropped at any time, and be made again after any error. A change that is
/// [refused](crate::ErrorKind::Refused) has left the regions as they were.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
/// let regions = client.regions();
/// let named = |name: &str, address: &str| (name.to_owned(), vec![address.to_owned()]);
/// regions.add(vec![named("eu", "127.0.0.1:7401"), named("us", "127.0.0.1:7411")], Some(b"shared/")).await?;
/// regions.exchange().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Regions {
    home: Client,
    connect: Arc<Connect>,
    observe: Arc<dyn Fn(&Exchanged<'_>) + Send + Sync>,
    keep: Option<Duration>,
    conditions: Option<Conditions>,
}

/// What has happened on the way from one region to another.
#[derive(Debug)]
#[non_exhaustive]
pub struct Exchanged<'a> {
    /// The name of the sender.
    pub from: &'a str,
    /// The name of the receiver.
    pub to: &'a str,
    /// The number of the sender's changes that the receiver has merged, or why the replicator has to try again.
    pub merged: Result<Position, &'a Error>,
}

/// What one region says about itself.
#[derive(Debug)]
#[non_exhaustive]
pub struct RegionReport {
    /// The region's member slot.
    pub occupant: Occupant,
    /// The region's name and addresses.
    pub region: Region,
    /// Whether this is the region that the client itself is connected to.
    pub is_own: bool,
    /// The region's report, or why there is none. If only another cluster answers at its addresses, this is its report.
    pub report: Result<Report, Error>,
    /// The region's report together with its settings and problems.
    pub survey: Option<Survey>,
    /// This machine's time, halfway between the question and the answer.
    pub asked_at: SystemTime,
}

impl Regions {
    /// Lets a function create the client of a region from its name and addresses, for example with another token.
    /// Only that client's settings are used. If it returns none, the region is reached with those of this client.
    pub fn connect_with(
        self,
        connect: impl Fn(&str, &[String]) -> Result<Option<Client>, Error> + Send + Sync + 'static,
    ) -> Self {
        Self { connect: Arc::new(connect), ..self }
    }

    /// Calls a function after each page that a region has merged, and after each failure of a replicator.
    pub fn on_progress(self, observe: impl Fn(&Exchanged<'_>) + Send + Sync + 'static) -> Self {
        Self { observe: Arc::new(observe), ..self }
    }

    /// Sets how long tombstones stay after all regions have them; 10 minutes by default. It cannot change once the
    /// first regions are added. It should be longer than both the timeout and the clock skew of any
    /// leaderless client.
    pub fn keep_tombstones(self, keep: Duration) -> Self {
        Self { keep: Some(keep), ..self }
    }

    /// Lets [`add`](Self::add) set what all regions do with conditions, increments and new TTLs on shared keys.
    /// **With [`Conditions::Local`], locks and counters hold only within a region.**
    pub fn conditions(self, conditions: Conditions) -> Self {
        Self { conditions: Some(conditions), ..self }
    }

    /// Asks this cluster who the regions are. Returns none if it is no region.
    pub async fn roster(&self) -> Result<Option<Roster>, Error> {
        Ok(state(&self.own().await?).map(|own| own.roster.clone()))
    }

    /// Asks each region for its state, and waits at most the client's timeout. There are none if this cluster is
    /// no region.
    pub async fn reports(&self) -> Result<Vec<RegionReport>, Error> {
        self.operation(self.ask_all()).await
    }

    async fn ask_all(&self) -> Result<Vec<RegionReport>, Error> {
        let own = self.own().await?;
        let Some(own) = state(&own) else { return Ok(Vec::new()) };
        let ask = async |(occupant, region): (Occupant, &Region)| {
            let (report, asked_at) = match self.client_of(region) {
                Ok(client) => self.timed_survey_or_foreign(client).await,
                Err(error) => (Err(error), runtime::wall_clock()),
            };
            let (survey, report) = (report.clone().ok(), report.map(|survey| survey.report));
            let is_own = occupant == own.own;
            RegionReport { occupant, region: region.clone(), is_own, report, survey, asked_at }
        };
        Ok(join_all(own.roster.regions().map(ask).collect()).await)
    }

    /// Asks a region. Only if none of its nodes answers, asks the cluster that has taken their addresses, if any.
    async fn timed_survey_or_foreign(&self, client: Client) -> (Result<Survey, Error>, SystemTime) {
        let asked = self.timed_survey(client.clone()).await;
        let foreign = client.handle.shared.foreign_servers();
        match client.known_nodes().1.is_empty() && asked.0.is_err() && !foreign.is_empty() {
            true => self.timed_survey(client.beside(foreign, None)).await,
            false => asked,
        }
    }

    async fn timed_survey(&self, client: Client) -> (Result<Survey, Error>, SystemTime) {
        let network = Clients::new(vec![client]);
        let ask = async || {
            let began = runtime::wall_clock();
            let survey = regions::survey(&network, 0, self.home.deadline).await;
            (survey, began + runtime::wall_clock_elapsed(began) / 2)
        };
        match ask().await {
            // The first answer also waits for the connection, which would distort the time.
            (Ok(_), _) => ask().await,
            failed => failed,
        }
    }

    /// The latest conflicts that this region has found, the oldest first.
    pub async fn conflicts(&self) -> Result<Vec<Conflict>, Error> {
        self.operation(async {
            let (mut conflicts, mut entries) = (Vec::new(), self.home.scan(prefix(CONFLICTS)).entries());
            while let Some(entry) = entries.next().await {
                conflicts.push(parse(&entry?.value).map_err(|_| Error::BadAnswer)?);
            }
            Ok(conflicts)
        })
        .await
    }

    /// Makes clusters regions, each given by a name and addresses, and returns once they take writes. For a present
    /// region, this changes its addresses. All regions must be within reach.
    ///
    /// The first regions need the `prefix` of the shared keys. Only one of them may have such keys already. This
    /// client's cluster must be a region, or become one. A cluster without the memory for the keys is refused.
    pub async fn add(&self, clusters: Vec<Named>, prefix: Option<&[u8]>) -> Result<(), Error> {
        self.operation(async { Change::to_add(self, clusters, prefix).await?.make().await }).await
    }

    /// Takes a region out, after the others have got its last writes. It keeps its keys, as an ordinary cluster.
    /// With `force`, a region that neither answers nor sends changes, or whose data is an earlier copy, is removed, too.
    /// Its last writes may then be lost.
    pub async fn remove(&self, name: &str, force: bool) -> Result<(), Error> {
        self.operation(async { Change::to_remove(self, name, force).await?.make().await }).await
    }

    /// Sends the changes of this region to all others, also to those that are added later. It tries again after
    /// each failure, and ends only if this cluster is no region, or refuses this client. It also tells the others
    /// the addresses of this region's members.
    ///
    /// Each region needs one, near its own nodes. A second one does no harm.
    #[doc(alias = "replicator")]
    pub async fn exchange(&self) -> Result<Infallible, Error> {
        or(self.send_to_all(), self.follow_members()).await
    }

    /// Keeps the addresses of this region's members in its roster. Never ends: the links report what is wrong.
    async fn follow_members(&self) -> Result<Infallible, Error> {
        let mut former = Vec::new();
        loop {
            if let Ok(present) = self.list_members(&former).await {
                former = present;
            }
            Timer::after(REPLICATOR_PAUSE).await;
        }
    }

    /// Updates this region's addresses in its roster, if they have changed. Returns those of the members.
    async fn list_members(&self, former: &[String]) -> Result<Vec<String>, Error> {
        // Only a leader answers this, so the next question goes to a node that knows the present members.
        let report = self.own().await?;
        let mut present = internal::own_report(&self.home).await?.addresses;
        // One malformed address would make the whole list unusable.
        present.retain(|address| checked(address).is_ok());
        let mut roster = state(&report).ok_or_else(no_region)?.roster.clone();
        let region = roster.find(report.cluster).ok_or_else(no_region)?.1.clone();
        let addresses = to_list(&region.addresses, former, &present);
        if addresses != region.addresses {
            roster.add(report.cluster, &region.name, &addresses);
            let network = Clients::new(vec![self.home.clone()]);
            regions::step(&network, 0, Step::Learn(roster), self.home.deadline).await?;
        }
        Ok(present)
    }

    async fn send_to_all(&self) -> Result<Infallible, Error> {
        let mut known = None;
        loop {
            let changed = self.next_roster(known.as_ref());
            let sends = known.iter().flat_map(|(own, roster): &(Occupant, Roster)| {
                let others = roster.regions().filter(move |(other, _)| other != own);
                let name = roster
                    .regions()
                    .find(|(occupant, _)| occupant == own)
                    .map_or("", |(_, region)| &region.name);
                others.map(move |(_, region)| self.send(name, region))
            });
            let sends: Vec<_> = sends.collect();
            let all = async {
                join_all(sends).await;
                pending().await
            };
            known = Some(or(changed, all).await?);
        }
    }

    /// Waits until this region's roster is another than `known`.
    async fn next_roster(&self, known: Option<&(Occupant, Roster)>) -> Result<(Occupant, Roster), Error> {
        loop {
            match self.own().await {
                Ok(report) => {
                    let own = state(&report).ok_or_else(no_region)?;
                    if known.is_none_or(|(_, roster)| *roster != own.roster) {
                        return Ok((own.own, own.roster.clone()));
                    }
                }
                Err(error) if error.kind() == crate::ErrorKind::Refused => return Err(error),
                Err(error) if known.is_none() => self.tell("", "", Err(&error)),
                Err(_) => {}
            }
            Timer::after(REPLICATOR_PAUSE).await;
        }
    }

    async fn send(&self, from: &str, to: &Region) {
        loop {
            let merged = |position| self.tell(from, &to.name, Ok(position));
            let sent = async {
                let network = Clients::new(vec![self.home.clone(), self.client_of(to)?]);
                regions::replicate(&network, (0, 1), Until::Dropped, &merged).await
            };
            match sent.await {
                Err(error) if error.reason() == Reason::ClusterReplaced => {
                    self.tell(from, &to.name, Err(&explained(&to.name, error)));
                }
                Err(error) => self.tell(from, &to.name, Err(&error)),
                Ok(()) => {}
            }
            Timer::after(REPLICATOR_PAUSE).await;
        }
    }

    fn tell(&self, from: &str, to: &str, merged: Result<Position, &Error>) {
        (self.observe)(&Exchanged { from, to, merged });
    }

    async fn operation<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.home.with_deadline(self.home.deadline.max(regions::PATIENCE)).operation(work).await
    }

    async fn own(&self) -> Result<Report, Error> {
        regions::report(&Clients::new(vec![self.home.clone()]), 0, self.home.deadline).await
    }

    /// Returns a client that accepts only the listed cluster, as another one may have taken some of its addresses.
    fn client_of(&self, region: &Region) -> Result<Client, Error> {
        self.client(&region.name, &region.addresses, Some(ClusterId(region.cluster)))
    }

    fn client(
        &self,
        name: &str,
        addresses: &[String],
        cluster_id: Option<ClusterId>,
    ) -> Result<Client, Error> {
        let servers = all_checked(addresses)?;
        let Some(given) = (self.connect)(name, addresses).map_err(|error| error.of_region(name))? else {
            return Ok(self.home.beside(servers, cluster_id));
        };
        let settings = Settings { cluster_id, ..Settings::clone(&given.handle.shared.settings) };
        Ok(self.home.changed(|_| settings).with_deadline(given.deadline))
    }
}

impl std::fmt::Debug for Regions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Regions").finish_non_exhaustive()
    }
}

/// The error of a call about regions to a cluster that is none.
pub fn no_region() -> Error {
    Error::bad_request("this cluster is not a region: add it with 'quorate regions add'")
}
