//! Recovers a node from its data directory, and puts the log thread and the event loop around it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_protocol::{Durability, Index};

use super::{ServerError, ServerSettings};
use crate::node::{self, Event, Node, NodeError, Opened};
use crate::serve::event_loop::{self, DirectoryWriter, EventLoop, Inbox, Pulse, StopRequest};
use crate::serve::net::reactor::Reactor;
use crate::storage::directory::{self, ContactFile};
use crate::storage::disk;
use crate::storage::log::{LogSettings, LogThread, LogThreadSettings};
use crate::support::machine;

/// How long a replica that is told to stop continues its recovery before it gives up. The next start repeats
/// the recovery. With durability `os`, giving up would do harm, so the replica then waits longer: see
/// [`recovery_timeout`].
const RECOVERY_PATIENCE: Duration = Duration::from_secs(1);

/// The result of a recovery.
pub(super) struct Recovery {
    pub(super) opened: Opened,
    pub(super) contact: ContactFile,
    /// A new seed for the election timeouts.
    pub(super) election_seed: u64,
    /// What is wrong with the machine, one warning a line.
    pub(super) warnings: String,
}

/// How long a replica that is told to stop waits for the end of its recovery. With durability `os`, it waits
/// longer: the recovery marks the data directory as in use, and only a clean stop removes that mark. If the
/// mark remained, the directory would be refused after the machine's next boot.
pub(super) fn recovery_timeout(settings: &ServerSettings) -> Duration {
    let deadline = event_loop::stop_timeout(&settings.node);
    match settings.identity.durability {
        Durability::Os => deadline,
        Durability::Fsync => deadline.min(RECOVERY_PATIENCE),
    }
}

/// Recovers the node from its directory in another thread.
pub(super) async fn recover(
    settings: &ServerSettings,
    higher_origin: Option<Index>,
) -> Result<Recovery, ServerError> {
    let fresh = directory::random_incarnation().map_err(ServerError::Random)?;
    let seed = directory::random_incarnation().map_err(ServerError::Random)?;
    let ServerSettings { identity, data, boot, disk, segment_bytes, node, .. } = settings.clone();
    let log = LogSettings { segment_bytes, ..LogSettings::default() };
    let open = move || {
        if let Some(index) = higher_origin {
            node::raise_origin(&disk, &data, &identity, fresh, boot, index)?;
        }
        let caveats = machine::caveats(&data, identity.durability);
        caveats.iter().for_each(|caveat| tracing::warn!("{caveat}"));
        let contact = ContactFile::open(disk.clone(), &data);
        let opened = node::open(&disk, &data, &identity, fresh, log, &node, boot);
        if opened.is_ok() && disk::is_open_to_all(&data) {
            tracing::warn!(
                "every account of this machine has access to {}, which holds all keys and values: close this \
                 directory with 'chmod 700'",
                data.display()
            );
        }
        opened.map(|opened| Recovery { opened, contact, election_seed: seed.0, warnings: caveats.join("\n") })
    };
    Ok(smol::unblock(open).await?)
}

/// Starts the log thread and the event loop of a recovered node.
pub(super) fn start_event_loop(
    settings: &ServerSettings,
    opened: Opened,
    reactor: Rc<Reactor>,
    stop: Rc<StopRequest>,
    pulse: Arc<Pulse>,
) -> Result<Rc<EventLoop>, ServerError> {
    let disk = settings.disk.clone();
    let inbox = Arc::new(Inbox::default());
    let report = inbox.clone();
    // The log keeps two buffers of the size of its largest batch.
    let mut batches = LogThreadSettings::default();
    batches.batch_bytes_max = batches.batch_bytes_max.min(settings.node.window_bytes_max);
    let log = LogThread::start(opened.log, batches, move |event| report.push(Event::Log(event)))
        .map_err(NodeError::Log)?;
    let counters = log.counters().clone();
    let writer = DirectoryWriter {
        disk,
        directory: settings.data.clone(),
        durability: settings.identity.durability,
        vote: Some(opened.vote),
        log,
        lock: Some(opened.lock),
        reader: opened.state.reader.clone(),
        checkpoint_bytes_per_second: settings.checkpoint_bytes_per_second,
        disk_timeout: settings.node.disk_timeout,
        stop_timeout: event_loop::stop_timeout(&settings.node),
        stop,
        pulse,
    };
    let in_flight_max = settings.node.in_flight_max;
    let node = Node::new(settings.node.clone(), opened.state, counters)
        .of_shard(settings.shard.unwrap_or(1))
        .waiting_if(settings.is_stand_in == Some(true))
        .protected_by(settings.protection());
    let tls = settings.tls.clone();
    let event_loop =
        EventLoop::new(node, writer, inbox, reactor, settings.connections_max, in_flight_max, tls);
    event_loop.guard.unfinished_bytes_max.set(settings.unfinished_bytes_max);
    Ok(event_loop)
}
