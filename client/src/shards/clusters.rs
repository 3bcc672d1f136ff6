//! [`Clusters`]: the real [`Network`], with connections and a session for each shard that the client uses.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_protocol::extension::Operation;
use quorate_protocol::shard::{Answer, Location, Request, ShardId, Step};

use super::{Boxed, Network};
use crate::cluster::call::{Call, Policy, Target};
use crate::cluster::deadline::Deadline;
use crate::cluster::shared::{Handle, Shared};
use crate::model::error::Error;
use crate::model::lock;
use crate::model::reply::Reply;
use crate::model::settings::Settings;

pub(crate) struct Clusters {
    /// The cluster whose addresses the application has named. Its driver runs the others, and it counts the open
    /// calls to all.
    home: Arc<Shared>,
    used: Mutex<BTreeMap<ShardId, Used>>,
}

struct Used {
    location: Location,
    shared: Arc<Shared>,
    /// Dropping the handle ends the shard's connections. None if the shard is the `home` cluster.
    _handle: Option<Handle>,
}

impl Clusters {
    pub(crate) fn new(home: Arc<Shared>) -> Self {
        Self { home, used: Mutex::default() }
    }

    /// Returns the client's state for a shard, or for the `home` cluster. Nothing connects before the first call.
    pub(crate) fn at(&self, to: Option<(ShardId, &Location)>) -> Arc<Shared> {
        let Some((shard, location)) = to else { return self.home.clone() };
        if let Some(known) = lock(&self.used).get(&shard).filter(|known| known.location == *location) {
            return known.shared.clone();
        }
        // Starting a cluster's driver wakes tasks, so the lock must not be held here.
        let (shared, _handle) = match self.home.cluster().0 == Some(location.cluster) {
            true => (self.home.clone(), None),
            false => {
                let (servers, cluster_id) = (location.addresses.clone(), Some(location.cluster));
                let handle =
                    self.home.start_for_cluster(|settings| Settings { servers, cluster_id, ..settings });
                (handle.shared.clone(), Some(handle))
            }
        };
        let new = Used { location: location.clone(), shared, _handle };
        let mut used = lock(&self.used);
        let (shared, unused) = match used.get_mut(&shard) {
            Some(known) if known.location.version > location.version => (known.shared.clone(), Some(new)),
            // The session and the token go on if only the addresses have changed.
            Some(known) if known.location.cluster == location.cluster => {
                known.location = location.clone();
                (known.shared.clone(), Some(new))
            }
            _ => (new.shared.clone(), used.insert(shard, new)),
        };
        drop(used);
        if unused.is_some() && shared.cluster().0 == Some(location.cluster) {
            shared.add_servers(&location.addresses);
        }
        shared
    }

    /// Begins with what another client knows about the servers of each shard.
    pub(crate) fn learn_from(&self, other: &Self) {
        let copy = |(shard, used): (&ShardId, &Used)| (*shard, used.location.clone(), used.shared.clone());
        let known: Vec<_> = lock(&other.used).iter().map(copy).collect();
        for (shard, location, shared) in known {
            let settings = Settings {
                servers: location.addresses.clone(),
                cluster_id: Some(location.cluster),
                ..Settings::clone(&self.home.settings)
            };
            let (handle, driver) = shared.start_informed(settings);
            self.home.spawn(driver);
            let used = Used { location, shared: handle.shared.clone(), _handle: Some(handle) };
            lock(&self.used).insert(shard, used);
        }
    }

    /// All clusters that the client has used, the home first.
    pub(crate) fn all(&self) -> Vec<Arc<Shared>> {
        let used = lock(&self.used);
        let others = used.values().map(|used| &used.shared).filter(|shared| !Arc::ptr_eq(shared, &self.home));
        [&self.home].into_iter().chain(others).cloned().collect()
    }
}

impl Network for Clusters {
    fn ask<'a>(
        &'a self,
        to: Option<(ShardId, &'a Location)>,
        request: Request,
        within: Duration,
    ) -> Boxed<'a, Result<Answer, Error>> {
        Box::pin(async move {
            let shared = self.at(to);
            let mut deadline = Deadline::after(within);
            deadline.is_bulk = matches!(request, Request::Read { .. } | Request::Step(Step::Load(_)));
            let mut call = Call::new(&shared, deadline, Policy::Harmless(Target::Leader));
            match call.run(&Operation::Shard(request)).await? {
                Reply::Shard(answer) => Ok(*answer),
                _ => Err(Error::BadAnswer),
            }
        })
    }
}
