//! The tasks that run beside the event loop.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::BoxedLocal;
use quorate_protocol::{NodeId, NodeSet};
use smol::Task;

use super::accept::{ListenerKind, accept};
use super::spawner::Spawner;
use super::{Listeners, ServerSettings, members};
use crate::serve::event_loop::dial::{OwnAddresses, PeerDialer};
use crate::serve::event_loop::{EventLoop, links};
use crate::serve::http::Inquiries;
use crate::serve::net::address::joined;

/// While the cluster forms, a replica checks at this interval which replicas are missing.
const FORMING_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the background tasks, such as those that accept connections. Returns them in the order in which
/// they must be cancelled. The list includes `keeping_current`, the running task that reloads the
/// certificates.
pub(super) fn start_tasks(
    spawner: &Spawner,
    settings: &ServerSettings,
    event_loop: &Rc<EventLoop>,
    listeners: Listeners,
    keeping_current: Option<Task<()>>,
    inquiries: Inquiries,
) -> Vec<Task<()>> {
    let spawn = |task: BoxedLocal<()>| spawner.spawn(task);
    let dialer = dialer_factory(settings, &listeners);
    let (for_clients, for_peers) = listeners.into_sockets();
    let for_clients = for_clients.into_iter().map(|listener| (listener, ListenerKind::Clients));
    let for_peers = for_peers.into_iter().map(|listener| (listener, ListenerKind::Replicas));
    let accepting = |(listener, kind)| {
        spawn(Box::pin(accept(spawner.clone(), event_loop.clone(), listener, kind, settings.tls.clone())))
    };
    let mut tasks: Vec<_> = for_clients.chain(for_peers).map(accepting).collect();
    tasks.extend(keeping_current);
    tasks.push(spawn(Box::pin(links::keep_links(event_loop.clone(), dialer))));
    tasks.push(spawn(Box::pin(inquiries.answer(event_loop.clone()))));
    let (ticking, forming) = (event_loop.clone(), event_loop.clone());
    tasks.push(spawn(Box::pin(async move { ticking.tick().await })));
    tasks.push(spawn(Box::pin(async move { log_awaited_replicas(&forming).await })));
    tasks
}

/// Returns a function that creates the dialer for another member. Also logs the addresses at which this
/// replica listens for the other members, and those at which it connects to them.
fn dialer_factory(
    settings: &ServerSettings,
    listeners: &Listeners,
) -> impl Fn(NodeId, String) -> PeerDialer + use<> {
    // An error is ignored: a socket without an address is not listening either.
    let addresses = listeners.peer_addresses().unwrap_or_default();
    members::log_peer_addresses(settings, &addresses);
    let own_addresses = OwnAddresses::new(addresses, settings.node.advertise.clone());
    let (resolver, in_settings) = (settings.resolver.clone(), settings.peers.clone());
    let tls = settings.tls.clone();
    move |node, address| {
        let dialer = PeerDialer::new(node, address, resolver.clone(), own_addresses.clone());
        dialer.with_fallback_address(in_settings.get(&node).cloned()).secured(tls.clone())
    }
}

/// While the cluster forms, logs which replicas are still missing, whenever that changes. Logs nothing if the
/// cluster has formed before the first check.
async fn log_awaited_replicas(event_loop: &EventLoop) {
    let mut told = NodeSet::default();
    loop {
        event_loop.reactor.sleep(FORMING_CHECK_INTERVAL).await;
        let awaited = event_loop.awaited();
        if awaited.is_empty() {
            break;
        }
        if awaited != told {
            let nodes: Vec<_> = awaited.iter().map(|node| format!("node {node}")).collect();
            tracing::info!(
                "a new cluster begins when all of its nodes are connected: waiting for {}",
                joined(&nodes)
            );
            told = awaited;
        }
    }
    if !told.is_empty() {
        tracing::info!("the cluster has formed");
    }
}
