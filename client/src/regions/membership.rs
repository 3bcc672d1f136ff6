//! Adds and removes regions: asks all, makes a [`Plan`], lets each cluster check its step, and only then writes.
//!
//! So a refusal has changed no roster and no stage. Each function can be dropped at any time, and be called again.

use std::future::poll_fn;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::or;
use quorate_protocol::region::{Answer, Position, Request, Roster, SKEW_MS_MAX, Stage, Step, Survey};
use quorate_protocol::response::Refusal;

use super::decision::{Drain, Loss, Named, Plan, refuse};
use super::removal::{Removal, how_to_give_up};
use super::replicator::{self, PATIENCE, ReplicationError};
use super::{ClusterIndex, Network, Until, step, survey};
use crate::model::error::{Error, ErrorKind};
use crate::shards::join_all;

/// A copy fails if a full region has taken nothing in this many rounds. Each waits longer for it to make room.
const STALLS_MAX: u32 = 4;
const STALL_PAUSE: Duration = Duration::from_millis(400);

/// A callback that gets the names of a sender and a receiver, and how many changes the receiver has merged.
type Progress<'a> = &'a (dyn Fn(&str, &str, Position) + Send + Sync);

/// Makes all of these clusters regions, and copies the shared keys to the new ones. They must include all present
/// regions. If there are none, `empty` says what is shared, and the first cluster may have such keys.
pub async fn add(
    network: &dyn Network,
    clusters: &[Named],
    empty: Option<Roster>,
    progress: Progress<'_>,
) -> Result<(), Error> {
    let reports = surveys(network, clusters).await.into_iter().map(|survey| Ok(survey?.report));
    let reports = reports.collect::<Result<Vec<_>, Error>>()?;
    let plan = Plan::to_add(clusters, &reports, empty)?;
    plan.check(network).await?;
    plan.carry_out(network, progress).await
}

/// Takes the cluster at one index out of the regions, which `clusters` must all be. It keeps its keys, as an
/// ordinary cluster. First the others get its last writes. If it cannot send them and `is_forced`, they go on without.
pub async fn remove(
    network: &dyn Network,
    clusters: &[Named],
    (leaving, is_forced): (ClusterIndex, bool),
    progress: Progress<'_>,
) -> Result<(), Error> {
    plan_removal(network, clusters, (leaving, is_forced)).await?.carry_out(network, progress).await
}

pub(crate) async fn plan_removal(
    network: &dyn Network,
    clusters: &[Named],
    (leaving, is_forced): (ClusterIndex, bool),
) -> Result<Plan, Error> {
    let asked = network.now();
    let mut plan = Removal::new(clusters, surveys(network, clusters).await, leaving, is_forced).plan()?;
    plan.check(network).await?;
    // The remaining regions reported their lag before the wait for a region that is down, so that wait is added.
    if let Some(Loss { within: Some(within), .. }) = &mut plan.loss {
        *within += network.now() - asked;
    }
    Ok(plan)
}

async fn surveys(network: &dyn Network, clusters: &[Named]) -> Vec<Result<Survey, Error>> {
    join_all((0..clusters.len()).map(|at| survey(network, at, PATIENCE)).collect()).await
}

impl Plan {
    /// Fails if any cluster would refuse its step, or the changes of a new region because of their clocks.
    pub(crate) async fn check(&self, network: &dyn Network) -> Result<(), Error> {
        let began = network.now();
        let mut clocks = Vec::new();
        for (at, step) in &self.steps {
            match network.ask(*at, Request::Check(step.clone()), PATIENCE).await.map_err(self.of(*at))? {
                Answer::Report(report) => clocks.push((report.now, self.name(*at))),
                _ => return Err(Error::BadAnswer),
            }
        }
        // A removal must work whatever the clocks say, as it may be the cure for a wrong one.
        if self.copying.is_empty() {
            return Ok(());
        }
        // The clocks were read one after the other.
        let allowed_ms = SKEW_MS_MAX + (network.now() - began).as_millis() as u64;
        if let (Some((early, one)), Some((late, other))) = (clocks.iter().min(), clocks.iter().max())
            && late - early > allowed_ms
        {
            let seconds = (late - early) / 1000;
            return refuse(format!(
                "the clocks of {one} and {other} differ by {seconds} s: synchronise them with NTP"
            ));
        }
        Ok(())
    }

    pub(crate) async fn carry_out(&self, network: &dyn Network, progress: Progress<'_>) -> Result<(), Error> {
        if let Some(drain) = &self.drain {
            // Sending the backlog is ordinary replication. If a receiver has no room, the leaving region still takes
            // writes.
            let sent = try_join_all(
                drain.to.iter().map(|to| self.send_backlog(network, drain, *to, progress)).collect(),
            )
            .await;
            sent.map_err(|error| error.advised(&how_to_give_up(self.name(drain.from))))?;
        }
        let written = self.write(network, progress).await;
        written.map_err(|error| if error.kind() == ErrorKind::Refused { error.in_part() } else { error })
    }

    async fn write(&self, network: &dyn Network, progress: Progress<'_>) -> Result<(), Error> {
        if let Some(drain) = &self.drain {
            self.close(network, drain, progress).await.map_err(self.of(drain.from))?;
        }
        for (at, next_step) in &self.steps {
            step(network, *at, next_step.clone(), PATIENCE).await.map_err(self.of(*at))?;
        }
        try_join_all(self.copying.iter().map(|to| self.copy(network, *to, progress)).collect()).await
    }

    /// Copies the keys of all other regions to a new region. Their tombstones may fill its memory, and it can drop them
    /// only once those regions have heard from it.
    async fn copy(
        &self,
        network: &dyn Network,
        new: ClusterIndex,
        progress: Progress<'_>,
    ) -> Result<(), Error> {
        let others = Vec::from_iter((0..self.clusters.len()).filter(|at| *at != new));
        let mut furthest = 0;
        let mut stalls = 0;
        loop {
            let copies: Vec<_> =
                others.iter().map(|from| self.replicate(network, (*from, new), progress)).collect();
            let results = join_all(copies).await;
            let failure = others.iter().zip(results).find_map(|(from, result)| Some((*from, result.err()?)));
            let Some((from, error)) = failure else { return Ok(()) };
            if !error.is_lack_of_memory() || stalls >= STALLS_MAX {
                return Err(self.of_link((from, new), error));
            }
            try_join_all(others.iter().map(|to| self.catch_up(network, (new, *to), progress)).collect())
                .await?;
            let last = replicator::state(network, new).await.map_err(self.of(new))?.last;
            stalls = if last > furthest { 0 } else { stalls + 1 };
            furthest = last;
            network.pause(STALL_PAUSE * stalls).await;
        }
    }

    /// Sends the changes from before the plan. It does not wait for later ones, which may come faster than they go.
    async fn send_backlog(
        &self,
        network: &dyn Network,
        drain: &Drain,
        to: ClusterIndex,
        progress: Progress<'_>,
    ) -> Result<(), Error> {
        let is_sent = AtomicBool::new(false);
        let progress = |from: &str, to: &str, merged| {
            is_sent.fetch_or(merged >= drain.last, Relaxed);
            progress(from, to, merged);
        };
        // This needs no waker, as it is polled right after the future that sets the flag.
        let sent = poll_fn(|_| if is_sent.load(Relaxed) { Poll::Ready(Ok(())) } else { Poll::Pending });
        or(self.catch_up(network, (drain.from, to), &progress), sent).await
    }

    /// Makes a region refuse writes, and sends its last ones.
    async fn close(&self, network: &dyn Network, drain: &Drain, progress: Progress<'_>) -> Result<(), Error> {
        step(network, drain.from, Step::Close, PATIENCE).await?;
        let closed = &replicator::state(network, drain.from).await?;
        let send = |to: ClusterIndex| async move {
            self.catch_up(network, (drain.from, to), progress).await?;
            // A leader that is deposed, and does not know it yet, answers without the last writes.
            let merged =
                replicator::state(network, to).await?.peer(drain.occupant).map_or(0, |peer| peer.merged);
            let is_whole = closed.stage == Stage::Closed && merged >= closed.last;
            if is_whole {
                Ok(())
            } else {
                Err(Error::Refused(Refusal::NotReady("its leader has changed".into())))
            }
        };
        try_join_all(drain.to.iter().copied().map(send).collect()).await
    }

    async fn catch_up(
        &self,
        network: &dyn Network,
        link: (ClusterIndex, ClusterIndex),
        progress: Progress<'_>,
    ) -> Result<(), Error> {
        self.replicate(network, link, progress).await.map_err(|error| self.of_link(link, error))
    }

    async fn replicate(
        &self,
        network: &dyn Network,
        (from, to): (ClusterIndex, ClusterIndex),
        progress: Progress<'_>,
    ) -> Result<(), ReplicationError> {
        let merged = |position| progress(self.name(from), self.name(to), position);
        replicator::run(network, (from, to), Until::CaughtUp, &merged).await
    }

    fn of_link(&self, (from, to): (ClusterIndex, ClusterIndex), error: ReplicationError) -> Error {
        error.into_error().between_regions(self.name(from), self.name(to))
    }

    fn of(&self, at: ClusterIndex) -> impl Fn(Error) -> Error {
        move |error| error.of_region(self.name(at))
    }
}

async fn try_join_all(calls: Vec<impl Future<Output = Result<(), Error>>>) -> Result<(), Error> {
    join_all(calls).await.into_iter().collect()
}
