//! How a program reaches the regions from the site of one of them. The known bugs of the client are planted here.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

use quorate_client::Error;
use quorate_client::regions::{ClusterIndex, Network};
use quorate_client::retry::RetryPolicy;
use quorate_client::shards::Boxed;
use quorate_protocol::extension::{self, Action, Operation, Write};
use quorate_protocol::region::{Answer, Micros, Outcome, Page, Request, Step};
use quorate_protocol::request::WriteOptions;
use quorate_protocol::response::Refusal;

use super::{REGIONS, Regions, key, world};
use crate::mutant::{Mutant, is_on};
use crate::sim::world::Cluster;
use crate::sim::world::calls::{Sending, call, extended, extended_outcome};
use crate::sim::world::network::Kind;
use crate::sim::world::seed::{MILLISECOND, Moment, SECOND, below, count, instant, now, one_in, wall_clock};
use crate::sim::world::tasks::sleep;

pub(super) struct Site {
    home: Cluster,
    /// The replica that probably leads each region.
    leaders: [AtomicUsize; REGIONS],
    skew_ms: u64,
    /// After this time a call fails, even if its caller would wait longer.
    pub(super) patience: Moment,
    /// Whether the present call is a read with two rounds.
    pub(super) is_reading: AtomicBool,
}

pub(super) fn cluster(host: ClusterIndex) -> Cluster {
    host as Cluster + 1
}

impl Site {
    pub(super) fn new(home: ClusterIndex) -> Self {
        Self {
            home: cluster(home),
            leaders: Default::default(),
            skew_ms: below(world(|world| world.plan.skew_ms)),
            patience: Moment::MAX,
            is_reading: false.into(),
        }
    }

    /// Sends a plain write to the region at this site.
    pub(super) async fn write(&self, kind: Kind, steps: &[(usize, Action<'_>)]) -> Result<(), Error> {
        let steps: Vec<_> = steps.iter().map(|(number, action)| (key(*number), *action)).collect();
        self.write_keys(kind, &steps).await
    }

    pub(super) async fn write_keys(&self, kind: Kind, steps: &[(Vec<u8>, Action<'_>)]) -> Result<(), Error> {
        let steps =
            steps.iter().map(|(key, action)| extension::Step { key, condition: None, action: *action });
        let write =
            Operation::Write { options: WriteOptions::default(), write: Write::Steps(steps.collect()) };
        self.call(self.home, extended(write), kind, RetryPolicy::Never, SECOND).await.map(drop)
    }

    async fn send(&self, to: Cluster, request: Request, time: Moment) -> Result<Answer, Error> {
        let (kind, policy) = match request {
            Request::Step(Step::Put(_)) => (Kind::Write, RetryPolicy::Idempotent),
            Request::Step(Step::Merge(_) | Step::Learn(_) | Step::Deliver(_) | Step::Dismiss(_))
            | Request::Deliver { .. } => (Kind::Step, RetryPolicy::Harmless),
            Request::Read { waits: true, .. } | Request::Fetch { waits: true, .. } => {
                (Kind::WaitingRead, RetryPolicy::Harmless)
            }
            _ => (Kind::Read, RetryPolicy::Harmless),
        };
        let time = if kind == Kind::WaitingRead { time } else { time.min(self.patience) };
        let answer = self.call(to, extended(Operation::Region(request.into())), kind, policy, time).await?;
        match extended_outcome(&answer) {
            extension::Outcome::Region(answer) => Ok(*answer),
            other => panic!("a request about regions is answered with {other:?}"),
        }
    }

    async fn call(
        &self,
        cluster: Cluster,
        request: Vec<u8>,
        kind: Kind,
        policy: RetryPolicy,
        time: Moment,
    ) -> Result<Vec<u8>, Error> {
        let sending = Sending { cluster, is_for_leader: true, request, until: now() + time };
        if world(|world| world.is_faulty && one_in(world.plan.losses)) {
            count("requests that others overtake");
            sleep(below(300 * MILLISECOND)).await;
        }
        let leader = &self.leaders[usize::from(cluster) - 1];
        Ok(call::<Regions>((self.home, cluster), leader, &sending, kind, policy, |_| {}).await?.0)
    }
}

impl Network for Site {
    fn ask(
        &self,
        to: ClusterIndex,
        mut request: Request,
        within: Duration,
    ) -> Boxed<'_, Result<Answer, Error>> {
        let is_older = now() < world(|world| world.habits.upgrades[to]);
        let is_deaf = now() < world(|world| world.deaf_until[to]);
        let (to, time) = (cluster(to), within.as_micros() as Moment);
        Box::pin(async move {
            match &mut request {
                Request::Step(step) if step.upgrades() && is_older => {
                    return Err(Error::Refused(Refusal::Unsupported(String::new())));
                }
                Request::Step(Step::Deliver(_)) | Request::Deliver { .. } if is_deaf => {
                    return Err(Error::Deadline);
                }
                // Each comparison is a chance for a false alarm.
                Request::Fetch { compares, .. } => *compares = true,
                Request::Step(Step::Deliver(parcel)) | Request::Deliver { parcel, .. }
                    if is_on(Mutant::PositionBeforePage) =>
                {
                    let position = Page { versions: Vec::new(), end: None, ..parcel.page.clone() };
                    self.send(to, Request::Step(Step::Merge(position)), time).await?;
                }
                Request::Step(Step::Put(_))
                    if is_on(Mutant::NoWriteBack) && self.is_reading.load(Relaxed) =>
                {
                    let view = world(|world| world.oracle.store(to).region().map(|own| own.view()));
                    return Ok(Answer::Stepped { outcome: Outcome::Done, view });
                }
                Request::Step(Step::Put(version)) => world(|world| world.oracle.offered(version)),
                _ => {}
            }
            self.send(to, request, time).await
        })
    }

    fn pause(&self, time: Duration) -> Boxed<'_, ()> {
        Box::pin(sleep(time.as_micros() as Moment))
    }

    fn now(&self) -> Instant {
        instant(now())
    }

    fn wall_clock(&self) -> Micros {
        wall_clock(self.skew_ms) * 1000
    }
}
