//! Faults in a running cluster: slow links, cut links and slow disks.
//!
//! Links can be slowed and cut only if the cluster was started with [`Links::Proxied`]. Disks can be slowed
//! only if the nodes run the harness's own executable. All these faults stay in effect when a node restarts.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};

use super::{Cluster, Links, Reservation, Settings};
use crate::model::plan::{Capacity, LinkSettings, Volume};
use crate::systems::quorate::node::volume_file;
use crate::systems::quorate::proxy::{CLIENTS, Proxy};

impl Cluster {
    /// The proxy that carries the messages between nodes. It counts the traffic of each link, and can change
    /// one direction of a link alone. None if nodes connect directly.
    pub fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref()
    }

    /// The proxy between the clients and the nodes. None if they reach every node directly.
    pub fn front(&self) -> Option<&Proxy> {
        self.front.as_ref()
    }

    /// Applies `settings` to all links of a node, in both directions. Each message to or from the node is
    /// delayed, so a round trip takes longer by twice the delay.
    pub fn set_link(&self, node: u8, settings: LinkSettings) -> anyhow::Result<()> {
        self.each_link(node, |proxy, from, to| proxy.set(from, to, settings))
    }

    /// Applies `settings` to the link between two nodes, in both directions.
    pub fn set_link_between(&self, one: u8, other: u8, settings: LinkSettings) -> anyhow::Result<()> {
        let proxy = self.link_proxy()?;
        proxy.set(one, other, settings)?;
        proxy.set(other, one, settings)
    }

    /// Gives each node this capacity, or lifts it. This has no effect without [`Program::with_front`](super::Program::with_front).
    pub fn limit(&self, capacity: Option<Capacity>) -> anyhow::Result<()> {
        self.set_client_links(&BTreeMap::new(), capacity)
    }

    /// Like [`Cluster::limit`], and clients reach the nodes in `distances` with those delays.
    pub(crate) fn set_client_links(
        &self,
        distances: &BTreeMap<u8, LinkSettings>,
        capacity: Option<Capacity>,
    ) -> anyhow::Result<()> {
        let (Some(front), program) = (&self.front, &self.settings.program) else { return Ok(()) };
        for node in self.ids().filter(|node| program.has_front(*node)) {
            let distance = distances.get(&node).copied().unwrap_or_default();
            let link = distance.slower(capacity.map(Capacity::link).unwrap_or_default());
            front.set(CLIENTS, node, link)?;
            front.set(node, CLIENTS, link)?;
        }
        Ok(())
    }

    /// Makes the addresses of [`Program::with_front`](super::Program::with_front) refuse connections. A client then
    /// reaches a node only at an address that it was given.
    pub fn close_front(&mut self) {
        self.front = None;
    }

    /// Holds back all messages from node `from` to node `to`, until [`Cluster::heal`] is called. Their
    /// connection stays open.
    pub fn cut(&self, from: u8, to: u8) -> anyhow::Result<()> {
        self.link_proxy()?.cut(from, to)
    }

    /// Ends a cut: messages from node `from` reach node `to` again, also those that were held back.
    pub fn heal(&self, from: u8, to: u8) -> anyhow::Result<()> {
        self.link_proxy()?.heal(from, to)
    }

    /// Cuts a node off from all others, in both directions. Clients still reach it.
    pub fn isolate(&self, node: u8) -> anyhow::Result<()> {
        self.each_link(node, Proxy::cut)
    }

    /// Ends all cuts. Delays and rate limits of the links stay.
    pub fn heal_all(&self) -> anyhow::Result<()> {
        self.link_proxy()?.heal_all();
        Ok(())
    }

    /// Makes every sync of a node's disk take longer by `delay`, in whole microseconds. A `delay` of zero
    /// ends this. The node reads the delay every [`SYNC_DELAY_POLL`](crate::systems::quorate::node::SYNC_DELAY_POLL), so a
    /// change can take that long.
    pub fn slow_sync(&self, node: u8, delay: Duration) -> anyhow::Result<()> {
        self.write_disk_setting(node, &self.sync_delay_file(node), &delay.as_micros().to_string())
    }

    /// Changes the disk limits of a node that was started with `--volume`. None restores the original limits. A change
    /// takes as long as with [`Cluster::slow_sync`].
    pub fn set_volume(&self, node: u8, volume: Option<Volume>) -> anyhow::Result<()> {
        let text = volume.map(|volume| volume.to_string()).unwrap_or_default();
        self.write_disk_setting(node, &volume_file(&self.sync_delay_file(node)), &text)
    }

    fn write_disk_setting(&self, node: u8, file: &Path, text: &str) -> anyhow::Result<()> {
        self.assert_known(node);
        if !self.settings.program.is_harness {
            bail!(
                "quorate-server cannot slow its disk: start the cluster with `Program::harness`, not with \
                 `Program::server`"
            );
        }
        write_atomically(file, text).with_context(|| {
            format!("the disk of node {node} cannot be slowed, as {} cannot be written", file.display())
        })
    }

    /// The file from which a node reads the delay of its syncs.
    pub(super) fn sync_delay_file(&self, node: u8) -> PathBuf {
        self.settings.directory.join(format!("node-{node}.sync-delay"))
    }

    fn link_proxy(&self) -> anyhow::Result<&Proxy> {
        self.proxy().context(
            "links cannot be slowed or cut, as this cluster has no proxy: start it with `Links::Proxied`",
        )
    }

    /// Applies `change` to both directions of every link of a node.
    fn each_link(
        &self,
        node: u8,
        change: impl Fn(&Proxy, u8, u8) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.assert_known(node);
        let proxy = self.link_proxy()?;
        for other in self.ids().filter(|other| *other != node) {
            change(proxy, node, other)?;
            change(proxy, other, node)?;
        }
        Ok(())
    }
}

/// Starts a proxy that carries every link, if the settings ask for one.
///
/// Once the quorum or the members have changed, all nodes use the one address that the log has for a node. So
/// they share it from the start. With TLS each link needs an address of its own, and nothing may be changed.
pub(super) fn start_proxy(settings: &Settings, reservation: &Reservation) -> anyhow::Result<Option<Proxy>> {
    let Links::Proxied { seed } = settings.links else { return Ok(None) };
    let (proxy, nodes) = (Proxy::start(seed)?, 1..=settings.quorums.replicas());
    for to in nodes.clone() {
        let others: Vec<_> = nodes.clone().filter(|from| *from != to).collect();
        if !settings.program.has_tls {
            proxy.add_links(&others, to, reservation.link(to, to), reservation.peer(to))?;
            continue;
        }
        for from in others {
            proxy.add_links(&[from], to, reservation.link(from, to), reservation.peer(to))?;
        }
    }
    Ok(Some(proxy))
}

/// Starts a proxy between the clients and those nodes for which the program asks for one.
pub(super) fn start_front(settings: &Settings, reservation: &Reservation) -> anyhow::Result<Option<Proxy>> {
    let nodes =
        Vec::from_iter((1..=settings.quorums.replicas()).filter(|node| settings.program.has_front(*node)));
    if nodes.is_empty() {
        return Ok(None);
    }
    let front = Proxy::start(0)?;
    for node in nodes {
        front.add_links(&[CLIENTS], node, reservation.front(node), reservation.client(node))?;
    }
    Ok(Some(front))
}

/// Replaces a file atomically: a reader sees either the old text or the new one.
fn write_atomically(file: &Path, text: &str) -> std::io::Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, text)?;
    fs::rename(&new, file)
}
