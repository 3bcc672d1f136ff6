//! [`Clients`]: the real [`Network`], with a client for each index.

use std::time::{Duration, Instant, SystemTime};

use quorate_protocol::extension::Operation;
use quorate_protocol::region::{Answer, Micros, Request, Step};

use crate::cluster::call::{Call, Policy, Target};
use crate::model::reply::Reply;
use crate::regions::{ClusterIndex, Network};
use crate::runtime::{self, Timer};
use crate::shards::Boxed;
use crate::{Client, Error};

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
            let mut deadline = open_call.deadline;
            deadline.is_bulk = matches!(
                request,
                Request::Fetch { .. } | Request::Deliver { .. } | Request::Step(Step::Deliver(_))
            );
            let policy = match request {
                Request::Step(Step::Put(_)) => Policy::Idempotent,
                _ => Policy::Harmless(Target::Leader),
            };
            let reply = Call::new(shared, deadline, policy).run(&Operation::Region(request.into())).await;
            match reply? {
                Reply::Region(answer) => Ok(*answer),
                _ => Err(Error::BadAnswer),
            }
        })
    }

    fn pause(&self, time: Duration) -> Boxed<'_, ()> {
        Box::pin(Timer::after(time))
    }

    fn now(&self) -> Instant {
        runtime::now()
    }

    fn wall_clock(&self) -> Micros {
        let since = runtime::wall_clock_elapsed(SystemTime::UNIX_EPOCH);
        (since.as_micros() as Micros).saturating_add_signed(self.offset)
    }
}
