//! A cluster that the harness starts and stops.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::{Duration, Instant};

use quorate_client::NodeStatus;
use quorate_client::load::Record;

use super::cluster::{Cluster, Links, Program, Settings};
use super::keys::Keys;
use super::members::{ANSWER_TIME_MAX, statuses};
use super::nodes::Nodes;
use super::verify::verify;
use crate::model::distances::{HOME, follower_delays_us};
use crate::model::floor::{FloorInputs, LatencyFloor};
use crate::model::plan::{Case, Load, System};
use crate::model::report::{Environment, Run, Verified};
use crate::systems::access::Access;
use crate::systems::directories::DataDirs;
use crate::systems::generator::Generator;
use crate::systems::{Pending, RESTART_TIME_MAX, RunningSystem, launcher};

/// How long a new cluster may take from its start until it takes writes.
const READY_TIME_MAX: Duration = Duration::from_secs(30);

pub(in crate::systems) struct Started {
    pub(super) nodes: Nodes,
    pub(super) cluster: Cluster,
    has_several_disks: bool,
}

impl Started {
    pub(in crate::systems) async fn start(
        case: &Case,
        shard: u8,
        data_dirs: &DataDirs,
        seed: u64,
        access: &Access,
    ) -> anyhow::Result<Self> {
        let program = match (&case.system, &access.build) {
            (System::Build(_), Some(program)) => program.clone(),
            _ => Program::harness(launcher::harness()?),
        };
        // Other builds may not know this option.
        let program = program.with_options((shard > 1).then(|| format!("--shard={shard}")));
        let settings = Settings {
            program: program
                .with_options(case.server_options())
                .with_tls(case.tls)
                .with_front(case.capacity.is_some())
                .with_distant_nodes(case.client_links().into_keys()),
            quorums: case.quorums()?,
            durability: case.durability,
            leader: case.leadership.leader,
            name: "bench".to_owned(),
            directory: data_dirs.first().to_owned(),
            links: if case.needs_proxy() { Links::Proxied { seed } } else { Links::Direct },
        };
        let mut cluster = Cluster::start_in(data_dirs.clone(), settings)?;
        let leader = cluster.wait_ready(READY_TIME_MAX).await?;
        let mut nodes = Nodes::new(cluster.members(), leader, case.quorum, Keys::default())?;
        nodes.served = cluster.advertised();
        let mut started = Self { nodes, cluster, has_several_disks: data_dirs.are_several() };
        started.place_leader(case).await?;
        Ok(started)
    }

    /// Makes node 1 the leader if it matters who leads. Emulated distances count from node 1, and other stores lead
    /// from its disk.
    async fn place_leader(&mut self, case: &Case) -> anyhow::Result<()> {
        let nodes_differ = self.has_several_disks || !case.place.is_empty() || !case.links.is_empty();
        if nodes_differ && case.leadership.leader.is_none() && self.nodes.leader != HOME {
            self.nodes.leader = self.cluster.place_leader(HOME, READY_TIME_MAX).await?;
        }
        Ok(())
    }
}

impl RunningSystem for Started {
    fn generator(&self, load: &Load) -> anyhow::Result<Generator> {
        Generator::start(self.nodes.target(load), self.nodes.keys.prefix)
    }

    fn nodes(&self) -> Option<&Nodes> {
        Some(&self.nodes)
    }

    fn cluster(&mut self) -> Option<&mut Cluster> {
        Some(&mut self.cluster)
    }

    fn processes(&self) -> Vec<(u8, u32)> {
        self.nodes.members.ids().filter_map(|node| Some((node, self.cluster.process_id(node)?))).collect()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        self.cluster.check_running()
    }

    fn statuses(&self) -> Pin<Box<dyn Future<Output = BTreeMap<u8, NodeStatus>> + '_>> {
        // A request to a killed or paused node would take its whole deadline.
        let mut running = self.nodes.clients.clone();
        running.retain(|node, _| self.cluster.can_answer(*node));
        Box::pin(async move { statuses(&running, ANSWER_TIME_MAX, true).await })
    }

    fn limit(&self, case: Option<&Case>) -> anyhow::Result<()> {
        match case {
            Some(case) => self.cluster.set_client_links(&case.client_links(), case.capacity),
            None => self.cluster.limit(None),
        }
    }

    fn catch_up(&mut self) -> Pending<'_, ()> {
        Box::pin(self.nodes.catch_up(|| self.cluster.check_running()))
    }

    fn settle<'a>(&'a mut self, case: &'a Case) -> Pending<'a, ()> {
        Box::pin(async {
            self.nodes.set_quorum(case.quorum).await?;

            self.place_leader(case).await
        })
    }

    fn restart(&mut self) -> Pending<'_, Duration> {
        Box::pin(async {
            self.nodes.members.ids().try_for_each(|node| self.cluster.kill(node))?;
            let began = Instant::now();
            self.nodes.members.ids().try_for_each(|node| self.cluster.restart(node))?;
            self.nodes.leader = self.cluster.wait_ready(RESTART_TIME_MAX).await?;
            Ok(began.elapsed())
        })
    }

    fn verify<'a>(&'a mut self, record: &'a Record) -> Pending<'a, Option<Verified>> {
        Box::pin(async {
            verify(&self.nodes.members, record, true, &mut || self.cluster.check_running()).await.map(Some)
        })
    }

    fn describe(&self, run: &mut Run, environment: &Environment) {
        let case = &run.case;
        let delays = follower_delays_us(&case.links, self.nodes.leader, case.replicas);
        let floor = LatencyFloor::of(case.quorum, case.durability, &FloorInputs::new(environment, delays));
        run.floor =
            floor.map(|floor| floor.with_client_round_trip(case.client_round_trip(self.nodes.leader)));
    }

    fn end(mut self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(async move {
            self.cluster.check_running()?;
            // After SIGTERM, the leader would look for a successor for a second.
            self.nodes.members.ids().try_for_each(|node| self.cluster.kill(node))
        })
    }
}
