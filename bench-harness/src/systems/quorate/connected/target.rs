//! The clients of a load on a running cluster. Their writes have a TTL, and may ask for a receipt of each copy.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;

use quorate_client::load::{CallError, Connection, Found, QuorateConnection, Target, Workload};
use quorate_client::{Error, Progress, Refusal};
use quorate_protocol::response::Obstacle;
use quorate_protocol::{Index, NodeSet};
use smol::channel::{self, Sender};
use smol::{LocalExecutor, Task};

use super::{ClusterInfo, room};
use crate::model::report::Copies;
use crate::systems::quorate::copies::Times;
use crate::systems::quorate::keys::Keys;

/// What the clients share with the thread that observes them.
pub(super) struct Shared {
    pub(super) keys: Keys,
    pub(super) receipts: Option<Receipts>,
    /// The first error that showed the cluster to be out of memory, disk space or connections.
    pub(super) limit: OnceLock<Error>,
}

/// When each write would have been acknowledged at each n.
pub(super) struct Receipts {
    leader: u8,
    is_configured: bool,
    /// The number of voters that were up at the start. No write waits for more.
    voters_up: u8,
    times: Mutex<Times>,
}

impl Receipts {
    pub(super) fn new(found: &ClusterInfo) -> Self {
        let followers = found.statuses[&found.leader].view().followers;
        let is_down = |node: u8| found.absent.contains(&node);
        let up = followers
            .iter()
            .filter(|follower| follower.voting && (follower.reachable || !is_down(follower.node.get())));
        Self {
            leader: found.leader,
            is_configured: found.configured.is_some(),
            voters_up: 1 + up.count() as u8,
            times: Mutex::default(),
        }
    }

    pub(super) fn take(&self) -> Vec<Copies> {
        std::mem::take(&mut *self.times()).into_copies()
    }

    /// Whether these holders would commit a write at this `quorum`. At n = 1, and with a configured leader, the
    /// leader's own copy has to be among them.
    fn is_enough(&self, holders: NodeSet, quorum: u8) -> bool {
        let needs_leader = quorum == 1 || self.is_configured;
        holders.len() >= quorum.into()
            && (!needs_leader || holders.iter().any(|node| node.get() == self.leader))
    }

    /// Records the receipts of a write, and tells its `outcome` as soon as it is committed or has failed.
    async fn follow(&self, mut write: Progress<'_>, due: Instant, outcome: Sender<Result<Index, Error>>) {
        let mut open: Vec<_> = (1..=self.voters_up).collect();
        while !(open.is_empty() && outcome.is_closed())
            && let Some(receipt) = write.next().await
        {
            if let Ok(receipt) = &receipt {
                let reached = open.extract_if(.., |quorum| self.is_enough(receipt.holders, *quorum));
                reached.for_each(|quorum| self.times().record(quorum, due.elapsed()));
            }
            if !receipt.as_ref().is_ok_and(|receipt| !receipt.survives_failover) {
                let _ = outcome.try_send(receipt.map(|receipt| receipt.index)); // Only the first one counts.
                outcome.close();
            }
        }
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().expect("a panic in any thread ends the harness")
    }
}

/// Wraps the load's target for a cluster that the harness did not start, and that other clients may be using.
pub(super) struct Guest<T>(pub(super) T, pub(super) Arc<Shared>);

pub(super) struct GuestConnection {
    plain: QuorateConnection,
    shared: Arc<Shared>,
    executor: Weak<LocalExecutor<'static>>,
    /// Writes that may still get further copies, each until its deadline.
    followed: RefCell<VecDeque<Task<()>>>,
}

impl<T: Target<Connection = QuorateConnection>> Target for Guest<T> {
    type Connection = GuestConnection;

    async fn connect(
        &self,
        number: u32,
        executor: &Rc<LocalExecutor<'static>>,
    ) -> Result<GuestConnection, CallError> {
        let plain = self.0.connect(number, executor).await?;
        Ok(GuestConnection {
            plain,
            shared: self.1.clone(),
            executor: Rc::downgrade(executor),
            followed: RefCell::default(),
        })
    }
}

impl GuestConnection {
    /// Returns when the write is committed. Its further receipts are awaited in the background.
    async fn write_with_receipts(&self, key: Vec<u8>, value: Vec<u8>, due: Instant) -> Result<Index, Error> {
        let client = self.plain.writer().clone();
        let shared = self.shared.clone();
        let (outcome, told) = channel::bounded(1);
        let task = self.executor.upgrade().expect("it runs this call").spawn(async move {
            let receipts = shared.receipts.as_ref().expect("the caller has looked");
            receipts.follow(shared.keys.set(&client, key, value).progress(), due, outcome).await;
        });
        while self.followed.borrow_mut().pop_front_if(|task| task.is_finished()).is_some() {}
        self.followed.borrow_mut().push_back(task);
        told.recv().await.unwrap_or(Err(Error::BadAnswer))
    }
}

impl Connection for GuestConnection {
    async fn write(&self, key: &[u8], value: &[u8]) -> Result<Option<u64>, CallError> {
        self.write_due(key, value, Instant::now()).await
    }

    async fn write_due(&self, key: &[u8], value: &[u8], due: Instant) -> Result<Option<u64>, CallError> {
        let revision = match self.shared.receipts {
            Some(_) => self.write_with_receipts(key.to_vec(), value.to_vec(), due).await,
            None => {
                self.shared.keys.set(self.plain.writer(), key, value).await.map(|written| written.revision())
            }
        };
        revision.map(Some).map_err(|error| {
            let is_full =
                matches!(error, Error::Refused(Refusal::Blocked(Obstacle::MemoryFull | Obstacle::DiskFull)));
            if is_full || room::is_for_connections(&error) {
                self.shared.limit.get_or_init(|| error.clone());
            }
            CallError::of_write(&error)
        })
    }

    async fn prepare(&self, workload: &Workload) -> Result<(), CallError> {
        self.plain.prepare(workload).await
    }

    async fn read(&self, key: &[u8]) -> Result<(), CallError> {
        self.plain.read(key).await
    }

    async fn look_up(&self, key: &[u8], due: Instant) -> Result<Found, CallError> {
        self.plain.look_up(key, due).await
    }

    async fn finish(&self) {
        for task in self.followed.take() {
            task.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::NodeId;

    use super::*;

    #[test]
    fn followers_alone_are_enough_only_where_the_cluster_would_commit_without_its_leader() {
        let followers: NodeSet = [2, 3].into_iter().map(|node| NodeId::try_from(node).unwrap()).collect();
        for (is_configured, enough) in [(false, [false, true, false]), (true, [false; 3])] {
            let receipts = Receipts { leader: 1, is_configured, voters_up: 3, times: Mutex::default() };
            assert_eq!([1, 2, 3].map(|quorum| receipts.is_enough(followers, quorum)), enough);
        }
    }
}
