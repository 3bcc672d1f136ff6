//! A cluster that is running already. The harness leaves it as it was: its keys have a prefix of their own and
//! are removed at the end, and a quorum that it was asked to change is restored.

use anyhow::Context;
use quorate_client::load::{KeyPrefix, Record};
use quorate_client::{Client, Mutation, prefix};
use quorate_protocol::limits;

use super::members::ClusterInfo;
use super::nodes::Nodes;
use super::verify::verify;
use crate::model::failure::Failure;
use crate::model::plan::{Case, Load};
use crate::model::report::{Environment, Run, Verified};
use crate::systems::access::Access;
use crate::systems::generator::Generator;
use crate::systems::{Pending, RunningSystem};

pub(in crate::systems) struct Connected {
    nodes: Nodes,
    /// The cluster as the harness found it.
    found: ClusterInfo,
    access: Access,
}

impl Connected {
    pub(in crate::systems) async fn connect(servers: &[String], access: &Access) -> Result<Self, Failure> {
        let found = ClusterInfo::ask(servers, access).await?;
        let prefix =
            KeyPrefix::new(&format!("bench-{:016x}-", fastrand::u64(..))).expect("short and printable");
        let nodes = Nodes::new(found.members.clone(), found.leader, found.quorums.quorum(), prefix)?;
        Ok(Self { nodes, found, access: access.clone() })
    }
}

impl RunningSystem for Connected {
    fn generator(&self, load: &Load) -> anyhow::Result<Generator> {
        self.nodes.generator(load)
    }

    fn nodes(&self) -> Option<&Nodes> {
        Some(&self.nodes)
    }

    fn processes(&self) -> Vec<(u8, u32)> {
        Vec::new()
    }

    fn check_running(&mut self) -> anyhow::Result<()> {
        Ok(())
    }

    fn settle<'a>(&'a mut self, case: &'a Case) -> Pending<'a, ()> {
        Box::pin(async {
            if self.access.may_change_quorum {
                self.nodes.set_quorum(case.quorum).await?;
            }
            self.nodes.catch_up(|| Ok(())).await
        })
    }

    fn verify<'a>(&'a mut self, record: &'a Record) -> Pending<'a, Option<Verified>> {
        Box::pin(async {
            // Verifying may wait long for a failed node, and the cluster's clients must not wait with it. If the
            // quorum cannot be restored now, `end` tries again and says so.
            let _ = self.nodes.set_quorum(self.found.quorums.quorum()).await;
            verify(&self.nodes.members, record, false, &mut || Ok(())).await.map(Some)
        })
    }

    fn describe(&self, run: &mut Run, _: &Environment) {
        self.found.describe(&mut run.case, &self.access);
        // The nodes may run on other machines. If they run on this one, their work would count as that of
        // other programs.
        (run.machine, run.others_share) = (None, None);
    }

    fn end(mut self: Box<Self>) -> Pending<'static, ()> {
        Box::pin(async move {
            let (quorum, keys) = (self.found.quorums.quorum(), self.nodes.prefix);
            let restored = self.nodes.set_quorum(quorum).await;
            let removed = remove_keys(&self.nodes.client, &keys).await;
            restored.with_context(|| {
                format!("the cluster may have another quorum: run 'quorate quorum {quorum}'")
            })?;
            removed.with_context(|| format!("keys that begin with {keys:?} remain in the cluster"))
        })
    }
}

async fn remove_keys(client: &Client, keys: &KeyPrefix) -> anyhow::Result<()> {
    loop {
        let mut scan = client.scan(prefix(keys.as_bytes())).items_per_page(limits::BATCH_MUTATIONS_MAX);
        let Some(page) = scan.next_page().await.transpose()?.filter(|page| !page.items.is_empty()) else {
            return Ok(());
        };
        client.batch(page.items.iter().map(|item| Mutation::Delete { key: &item.key }).collect()).await?;
    }
}
