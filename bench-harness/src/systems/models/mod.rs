//! A replication model: three sites, each with a node and a client, and with a replicator if the nodes are regions.
//!
//! Invariant: all traffic between two sites passes a proxy with the settings of their link. The addresses that the
//! nodes advertise refuse connections, so that no client finds a way round it. Only the harness itself reaches each
//! node directly, to watch what it applies.

mod clients;
mod history;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, ensure};
use quorate_client::load::{KeyPrefix, Record};
use quorate_client::{Client, Error, ErrorKind, Quorums, prefix};
use smol::{Task, Timer};

use super::directories::DataDirs;
use super::generator::Generator;
use super::quorate::cluster::{Cluster, Links, Program, Settings};
use super::quorate::proxy::Proxy;
use super::{Pending, RunningSystem, launcher};
use crate::model::distances::{HOME, link_between};
use crate::model::plan::{Case, Load, Replication, ReplicationModel, SITES};
use crate::model::report::{Environment, Run, Verified};
use clients::Clients;
use history::{History, write_id};

/// How long nodes may take to begin to serve, or to become equal.
const WAIT_TIME_MAX: Duration = Duration::from_secs(60);

/// Pause before nodes that differ are read again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The prefix of the keys that all sites share.
const PREFIX: KeyPrefix = KeyPrefix::DEFAULT;

type Shared = Arc<Mutex<History>>;
type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) struct Sites {
    replication: Replication,
    /// The watches and the replicators.
    tasks: Vec<Task<Result<Infallible, Error>>>,
    /// One cluster for all sites, or one for each.
    clusters: Vec<Cluster>,
    /// A direct client of the node in each site.
    nodes: Vec<Client>,
    /// Carries what clients and replicators send to other sites. A cluster has a proxy of its own for its replicas.
    proxy: Proxy,
    /// For each site, the addresses at which it reaches the nodes.
    routes: Vec<Vec<String>>,
    history: Shared,
    cut_at: Option<Instant>,
}

impl Sites {
    pub(super) async fn start(
        replication: Replication,
        case: &Case,
        data_dirs: &DataDirs,
        seed: u64,
    ) -> anyhow::Result<Self> {
        let is_one = replication.name == ReplicationModel::Leader;
        let mut clusters = Vec::new();
        let mut nodes = Vec::new();
        let mut addresses = Vec::new();
        for site in 1..=if is_one { 1 } else { SITES } {
            let data_dirs =
                if is_one { data_dirs.clone() } else { data_dirs.part(&format!("place-{site}"), site, 1) };
            let settings = Settings {
                program: Program::harness(launcher::harness()?).with_front(true),
                quorums: if is_one { case.quorums()? } else { Quorums::new(1, 1)? },
                durability: case.durability,
                leader: None,
                name: "bench".to_owned(),
                directory: data_dirs.first().to_owned(),
                links: if is_one { Links::Proxied { seed } } else { Links::Direct },
            };
            clusters.push(Cluster::start_in(data_dirs, settings)?);
        }
        for cluster in &mut clusters {
            cluster.close_front();
            cluster.wait_ready(WAIT_TIME_MAX).await?;
            addresses.extend(cluster.addresses());
            for node in cluster.members().ids() {
                nodes.push(cluster.client(node)?.with_deadline(WAIT_TIME_MAX));
            }
        }
        let (proxy, mut routes) = (Proxy::start(seed)?, Vec::new());
        for from in 1..=SITES {
            let route = |(to, &node)| {
                if to == from {
                    return Ok(format!("{node}"));
                }
                let link = proxy.add_links(&[from], to, (Ipv4Addr::LOCALHOST, 0).into(), node)?;
                Ok(link.address().to_string())
            };
            routes.push((1..).zip(&addresses).map(route).collect::<anyhow::Result<_>>()?);
        }
        let (tasks, history) = (Vec::new(), Shared::default());
        let mut placed = Self { replication, tasks, clusters, nodes, proxy, routes, history, cut_at: None };
        placed.each_link(|proxy, from, to| proxy.set(from, to, link_between(&case.links, from, to)))?;
        placed.place_leader().await?;
        placed.share().await.context("the nodes cannot be made regions")?;
        placed.watch().await.context("the nodes cannot be watched")?;
        Ok(placed)
    }

    fn each_link(&self, change: impl Fn(&Proxy, u8, u8) -> anyhow::Result<()>) -> anyhow::Result<()> {
        for proxy in self.clusters.iter().filter_map(Cluster::proxy).chain([&self.proxy]) {
            for from in 1..=SITES {
                (1..=SITES).filter(|to| *to != from).try_for_each(|to| change(proxy, from, to))?;
            }
        }
        Ok(())
    }

    /// Transfers the leadership to the node in site 1, if all sites form one cluster.
    async fn place_leader(&mut self) -> anyhow::Result<()> {
        if let [cluster] = &mut self.clusters[..] {
            cluster.place_leader(HOME, WAIT_TIME_MAX).await?;
        }
        Ok(())
    }

    /// Makes the nodes regions if the replication model has any, and starts the replicator of each in its own site.
    async fn share(&mut self) -> Result<(), Error> {
        if matches!(self.replication.name, ReplicationModel::Unshared | ReplicationModel::Leader) {
            return Ok(());
        }
        let names = || (1..=SITES).map(|site| format!("place-{site}"));
        let named = names().zip(&self.routes[0]).map(|(name, address)| (name, vec![address.clone()]));
        self.nodes[0].regions().add(named.collect(), Some(PREFIX.as_bytes())).await?;
        for (node, route) in self.nodes.iter().zip(&self.routes) {
            let route: BTreeMap<_, _> = names().zip(route.clone()).collect();
            let regions =
                node.regions().connect_with(move |name, _| Client::connect(route.get(name)).map(Some));
            self.tasks.push(smol::spawn(async move { regions.exchange().await }));
        }
        Ok(())
    }

    /// Notes from now on when each node applies a write.
    async fn watch(&mut self) -> Result<(), Error> {
        for (at, node) in self.nodes.iter().enumerate() {
            let (mut watch, history) = (node.watch(prefix(PREFIX.as_bytes())), self.history.clone());
            watch.begin().await?;
            self.tasks.push(smol::spawn(async move {
                loop {
                    match watch.next().await.unwrap_or(Err(Error::BadAnswer)) {
                        Ok(change) => {
                            let applied = change.value.map(|value| (write_id(&value), Instant::now()));
                            lock(&history).applied[at].extend(applied);
                        }
                        Err(error) if error.kind() == ErrorKind::Retryable => {}
                        Err(error) => return Err(error),
                    }
                }
            }));
        }
        Ok(())
    }

    /// Waits until all nodes are equal, and notes their conflicts. Returns what node 1 holds, and the nodes that
    /// still differ from it after [`WAIT_TIME_MAX`]. None if the nodes share nothing.
    async fn converge(&mut self) -> anyhow::Result<Option<(Contents, Vec<u8>)>> {
        let deadline = Instant::now() + WAIT_TIME_MAX;
        while self.replication.name != ReplicationModel::Unshared {
            self.check_running()?;
            let mut all = Vec::new();
            for node in &self.nodes {
                let (mut contents, mut entries) =
                    (Contents::new(), node.scan(prefix(PREFIX.as_bytes())).entries());
                while let Some(entry) = entries.next().await.transpose()? {
                    contents.insert(entry.key, entry.value);
                }
                all.push(contents);
            }
            let differing: Vec<_> =
                (2..=SITES).filter(|node| all[usize::from(*node) - 1] != all[0]).collect();
            if differing.is_empty() || Instant::now() >= deadline {
                for node in &self.nodes {
                    let losers = node
                        .regions()
                        .conflicts()
                        .await?
                        .into_iter()
                        .filter_map(|conflict| conflict.lost.content);
                    lock(&self.history).conflicts.extend(losers.map(|content| write_id(&content.value)));
                }
                return Ok(Some((all.swap_remove(0), differing)));
            }
            Timer::after(POLL_INTERVAL).await;
        }
        Ok(None)
    }
}

impl RunningSystem for Sites {
    fn generator(&self, load: &Load) -> anyhow::Result<Generator> {
        let replication = self.replication;
        let routes = self.routes.clone();
        let history = self.history.clone();
        Generator::start(Clients { replication, routes, deadline: load.deadline, history }, PREFIX)
    }

    fn processes(&self) -> Vec<(u8, u32)> {
        let ids =
            self.clusters.iter().flat_map(|cluster| (1..=SITES).filter_map(|node| cluster.process_id(node)));
        (1..).zip(ids).collect()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        self.clusters.iter_mut().try_for_each(Cluster::check_running)?;
        if let Some(ended) = self.tasks.extract_if(.., |task| task.is_finished()).next() {
            smol::block_on(ended).context("a replicator or a watch has ended")?;
        }
        Ok(())
    }

    fn isolate(&mut self, site: u8) -> anyhow::Result<()> {
        let is_cut = |from, to| from == site || to == site;
        self.each_link(|proxy, from, to| if is_cut(from, to) { proxy.cut(from, to) } else { Ok(()) })?;
        self.cut_at = Some(Instant::now());
        Ok(())
    }

    fn settle<'a>(&'a mut self, _: &'a Case) -> Pending<'a, ()> {
        Box::pin(async {
            let are_equal = self.converge().await?.is_none_or(|(_, differing)| differing.is_empty());
            ensure!(
                are_equal,
                "the nodes of {} stay different: please report this bug",
                self.replication.name
            );
            self.place_leader().await
        })
    }

    fn verify<'a>(&'a mut self, _: &'a Record) -> Pending<'a, Option<Verified>> {
        Box::pin(async {
            self.each_link(Proxy::heal)?;
            let Some((contents, differing)) = self.converge().await? else { return Ok(None) };
            let is_linearizable =
                matches!(self.replication.name, ReplicationModel::Leader | ReplicationModel::Abd);
            let wrong = lock(&self.history).wrong_keys(&contents, is_linearizable);
            let first = wrong.first().map(|key| format!("node 1 lacks a write to {}", key.escape_ascii()));
            Ok(Some(Verified {
                keys: contents.len() as u64,
                lost: wrong.len() as u64,
                differing,
                first,
                ..Verified::default()
            }))
        })
    }

    fn describe(&self, run: &mut Run, _: &Environment) {
        let ago = (UNIX_EPOCH + Duration::from_millis(run.began_unix_ms)).elapsed().unwrap_or_default();
        run.style = Some(lock(&self.history).figures(self.cut_at.unwrap_or(Instant::now() - ago)));
        let has_leader = self.replication.name == ReplicationModel::Leader && self.cut_at.is_none();
        run.nodes.iter_mut().for_each(|node| node.leader &= has_leader);
    }

    fn end(self: Box<Self>) -> Pending<'static, ()> {
        let Self { tasks, clusters, .. } = *self;
        drop(tasks);
        Box::pin(async { clusters.into_iter().try_for_each(Cluster::shut_down) })
    }
}

fn lock(history: &Shared) -> MutexGuard<'_, History> {
    history.lock().expect("a panic in any thread ends the harness")
}
