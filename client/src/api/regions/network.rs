//! [`Clients`]: the real [`Network`], with a client for each index.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use async_io::Timer;
use quorate_protocol::extension::Operation;
use quorate_protocol::region::{Answer, Micros, Request, Step};

use crate::api::client::of_older_server;
use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::{Deadline, within};
use crate::cluster::shared::Shared;
use crate::model::reply::Reply;
use crate::regions::{ClusterIndex, Network};
use crate::shards::Boxed;
use crate::{Client, Error};

/// This is enough for all pages that can be on their way, at 16 kbit/s.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug)]
pub(super) struct Clients {
    pub(super) all: Vec<Client>,
    /// How many microseconds the wall clock is taken to be ahead of the machine's.
    pub(super) offset: i64,
}

impl Clients {
    pub(super) fn new(all: Vec<Client>) -> Self {
        Self { all, offset: 0 }
    }
}

impl Network for Clients {
    fn ask(&self, to: ClusterIndex, request: Request, within: Duration) -> Boxed<'_, Result<Answer, Error>> {
        Box::pin(async move {
            let shared = &self.all[to].handle.shared;
            let open_call = shared.calls.enter(within)?;
            let policy = match request {
                Request::Read { .. }
                | Request::Fetch { .. }
                | Request::Deliver { .. }
                | Request::Step(Step::Merge(_) | Step::Deliver(_)) => None,
                Request::Step(Step::Put(_)) => Some(Policy::Idempotent),
                _ => Some(Policy::Harmless(Target::Leader)),
            };
            let operation = &Operation::Region(request.into());
            let reply = match policy {
                Some(policy) => Call::new(shared, open_call.deadline, policy).run(operation).await,
                None => transfer(shared, operation, within).await,
            };
            match reply.map_err(of_older_server)? {
                Reply::Region(answer) => Ok(*answer),
                _ => Err(Error::BadAnswer),
            }
        })
    }

    fn pause(&self, time: Duration) -> Boxed<'_, ()> {
        Box::pin(async move { _ = Timer::after(time).await })
    }

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall_clock(&self) -> Micros {
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        (since.as_micros() as Micros).saturating_add_signed(self.offset)
    }
}

/// Sends or fetches a page. Fails only once the link has got no further for the time of `patience`.
async fn transfer(
    shared: &Arc<Shared>,
    operation: &Operation<'_>,
    patience: Duration,
) -> Result<Reply, Error> {
    let mut deadline = Deadline::after(TRANSFER_TIME_MAX);
    deadline.timeout = patience;
    let mut call = Call::new(shared, deadline, Policy::Harmless(Target::Leader));
    let stalled = pin!(async {
        Timer::after(patience).await;
        while let Some(left) = patience.checked_sub(shared.leader_link().progressed().elapsed()) {
            Timer::after(left).await;
        }
    });
    let reply = within(stalled, call.run(operation)).await;
    // The pages behind this one have moved up.
    reply.unwrap_or_else(|| Err(call.out_of_time())).inspect(|_| shared.leader_link().note_progress())
}
