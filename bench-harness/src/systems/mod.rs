//! What the harness measures: clusters of Quorate and other stores. It sees each of them as a
//! [`RunningSystem`]. This module also reads what the machine and its processes do.

pub mod access;
mod address;
pub mod directories;
pub mod environment;
pub mod generator;
pub mod launcher;
mod models;
pub mod peers;
mod process;
pub mod quorate;
pub mod resources;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use futures_lite::future;
use quorate_client::NodeStatus;
use quorate_client::load::{Control, Record};

use crate::model::failure::Failure;
use crate::model::plan::{Case, Load, Plan, System};
use crate::model::report::{Copies, Environment, Run, Verified};
use access::Access;
use directories::DataDirs;
use generator::Generator;
use models::Sites;
use peers::PeerCluster;
use quorate::cluster::Cluster;
use quorate::nodes::Nodes;
use quorate::{Connected, Sharded, Started};

/// How long restarted servers may take to load their data.
const RESTART_TIME_MAX: Duration = Duration::from_secs(600);

/// Work of a [`RunningSystem`] that takes time.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = anyhow::Result<T>> + 'a>>;

/// A system that is up, and takes the loads of one or more cases.
pub trait RunningSystem {
    /// Starts the clients that put this load on the system.
    fn generator(&self, load: &Load) -> anyhow::Result<Generator>;

    /// The nodes, if they report their status as those of Quorate do.
    fn nodes(&self) -> Option<&Nodes> {
        None
    }

    /// The cluster, if faults can be injected into it.
    fn cluster(&mut self) -> Option<&mut Cluster> {
        None
    }

    /// The number and the process id of each node that the harness started.
    fn processes(&self) -> Vec<(u8, u32)>;

    /// Fails if a node has ended by itself.
    fn check_running(&mut self) -> anyhow::Result<()>;

    /// Fails if the load has to stop. It is called many times a second.
    fn watch(&mut self) -> Pending<'_, ()> {
        Box::pin(future::ready(self.check_running()))
    }

    /// The status of every node that answers, with histograms.
    fn statuses(&self) -> Pin<Box<dyn Future<Output = BTreeMap<u8, NodeStatus>> + '_>> {
        Box::pin(async {
            if let Some(nodes) = self.nodes() { nodes.statuses().await } else { BTreeMap::new() }
        })
    }

    /// Takes the recorded times until writes had 1, 2 and more copies. None unless the load asks for receipts.
    fn take_receipts(&self) -> Option<Vec<Copies>> {
        None
    }

    /// Gives the links of the clients the emulated capacity and delays of a case, or lifts them.
    fn limit(&self, _case: Option<&Case>) -> anyhow::Result<()> {
        Ok(())
    }

    /// Begins to add a shard and to rebalance, under a load whose measured time has begun at `since`.
    fn add_shard(&mut self, _load: Control, _since: Instant) -> anyhow::Result<()> {
        bail!("the harness cannot add a shard to this system")
    }

    /// Cuts a site off from the other sites, until the system is verified.
    fn isolate(&mut self, _place: u8) -> anyhow::Result<()> {
        bail!("this system has no sites")
    }

    /// Waits for followers that may be far behind. Unlike [`settle`](Self::settle), this can be dropped at any time.
    fn catch_up(&mut self) -> Pending<'_, ()> {
        Box::pin(future::ready(Ok(())))
    }

    /// Gives the system the quorum and the leader of `case`.
    fn settle<'a>(&'a mut self, _case: &'a Case) -> Pending<'a, ()> {
        Box::pin(future::ready(Ok(())))
    }

    /// Kills all servers, and starts them again. Returns the time from their start until they answer a read.
    fn restart(&mut self) -> Pending<'_, Duration> {
        Box::pin(future::ready(Err(anyhow!("the harness cannot restart this system"))))
    }

    /// Looks for acknowledged writes that are lost. None if the system cannot be checked.
    fn verify<'a>(&'a mut self, _record: &'a Record) -> Pending<'a, Option<Verified>> {
        Box::pin(future::ready(Ok(None)))
    }

    /// Adds to a run what only this kind of system knows, and removes what is not true of it.
    fn describe(&self, run: &mut Run, environment: &Environment);

    /// Stops what the harness has started, and undoes what it has changed.
    fn end(self: Box<Self>) -> Pending<'static, ()>;
}

/// Starts the system of a case, or connects to it. Its data and logs go to `data_dirs`. Its loads take about
/// `load_time`.
pub async fn start(
    case: &Case,
    data_dirs: &DataDirs,
    seed: u64,
    load_time: Duration,
    access: &Access,
) -> Result<Box<dyn RunningSystem>, Failure> {
    Ok(match &case.system {
        System::Quorate if case.shards.is_some() => {
            Box::new(Sharded::start(case, data_dirs, seed, access).await?)
        }
        System::Quorate | System::Build(_) => {
            Box::new(Started::start(case, 1, data_dirs, seed, access).await?)
        }
        System::Connected(servers) => Box::new(Connected::connect(servers, case, load_time, access).await?),
        System::Peer(kind) => Box::new(PeerCluster::of_case(*kind, case, data_dirs).await?),
        System::ReplicationModel(replication) => {
            Box::new(Sites::start(*replication, case, data_dirs, seed).await?)
        }
    })
}

/// Checks that all systems of a plan can be started here.
pub fn check(plan: &Plan, access: &Access) -> Result<(), Failure> {
    let check = |case: &Case| match &case.system {
        System::Peer(kind) => {
            kind.check(case.replicas, case.quorum, case.durability).map_err(|error| error.to_string())
        }
        System::Connected(_)
            if !access.may_change_quorum
                && plan
                    .cases
                    .iter()
                    .any(|other| other.system == case.system && other.quorum != case.quorum) =>
        {
            Err("this plan changes the quorum of a running cluster: allow that with --change-quorum"
                .to_owned())
        }
        System::Build(name) if access.build.is_none() => {
            Err(format!("a plan cannot start the build {name}: run bench-harness compare --against PATH"))
        }
        _ => Ok(()),
    };
    plan.cases.iter().try_for_each(check).map_err(Failure::WrongUse)
}
