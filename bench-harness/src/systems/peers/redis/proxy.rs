//! Quorate as users of Redis see it: a cluster, and one process `quorate redis` in front of it.

use std::fs;

use anyhow::Context;
use rustix::process::Signal;

use super::{Confirmation, Primary, ask};
use crate::systems::directories::DataDirs;
use crate::systems::peers::installed::InstalledPeer;
use crate::systems::peers::servers::{ProcessSettings, READY_TIME_MAX, Servers};
use crate::systems::peers::target::Store;
use crate::systems::peers::{Settings, StartedPeer, survives};
use crate::systems::quorate::cluster::{self, Cluster, Links, Program};

/// Starts the nodes as for any measurement of Quorate, and then the proxy.
pub(in crate::systems::peers) async fn start(
    settings: &Settings,
    installed: &InstalledPeer,
) -> anyhow::Result<(StartedPeer, Cluster)> {
    let Settings { launcher, quorums, durability, data_dirs, .. } = settings.clone();
    let program = Program::harness(&launcher);
    let name = "bench".to_owned();
    let own = data_dirs.first().join("face");
    let nodes = cluster::Settings {
        program,
        quorums,
        durability,
        leader: None,
        name,
        directory: data_dirs.first().to_owned(),
        links: Links::Direct,
    };
    let mut cluster = Cluster::start_in(data_dirs, nodes)?;
    // Every store leads from the first disk.
    cluster.place_leader(1, READY_TIME_MAX).await?;
    fs::create_dir(&own).with_context(|| format!("the directory {} cannot be created", own.display()))?;
    let mut servers = Servers::prepare(
        ProcessSettings { launcher, end: Signal::KILL, user: None },
        1,
        &DataDirs::shared(own),
    )?;
    let address = servers.client_address(1);
    let nodes: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
    let arguments =
        ["redis", "--listen", &address.to_string(), "--servers", &nodes.join(",")].map(str::to_owned);
    servers.start(1, installed.program(), &arguments)?;
    servers.wait_until(async || ask(address, &[b"DBSIZE"]).await.map(drop)).await?;
    let started = StartedPeer {
        servers,
        // The proxy answers a write only when the quorum holds it, so WAIT would add nothing.
        store: Store::Redis(Primary { address, confirmation: Confirmation::None }),
        acknowledgement: format!("An acknowledged write survives {}.", survives(quorums, durability)),
        settings: vec!["one process `quorate redis` for all clients".to_owned()],
    };
    Ok((started, cluster))
}
