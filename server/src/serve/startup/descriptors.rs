//! The file descriptors that a node needs, and the connections that fit into the limit of the process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::node::CheckpointInterval;
use crate::serve::server::ServerSettings;

/// File descriptors for uses other than connections and log segments, such as other files, threads and the
/// reactor.
const DESCRIPTORS_RESERVED: u64 = 256;

/// The log is expected to be at most this many times as large as the entries between two checkpoints. Half of
/// this size allows for the entries since the older of the two checkpoints that a node keeps. The other half
/// allows for the overhead of writing entries in small batches.
const LOG_INTERVALS_MAX: u64 = 8;

/// A node accepts this many connections however low the limit is.
const CONNECTIONS_MIN: u64 = 16;

/// The number of connections that leaves half of the process's descriptors to an application.
pub(crate) fn connections_in_half_of_limit(server: &ServerSettings) -> usize {
    let half = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 2;
    let with_full_store = descriptors_beside_connections(server, server.node.memory_bytes_max);
    if with_full_store > half {
        tracing::info!(
            "with a full store, this node may open {with_full_store} files: raise the limit of this process \
             ('ulimit -n') before the data grows to gigabytes"
        );
    }
    connections_within(server, half)
}

fn connections_within(server: &ServerSettings, descriptors: u64) -> usize {
    let room = descriptors.saturating_sub(descriptors_beside_connections(server, 0));
    room.max(CONNECTIONS_MIN).min(server.connections_max as u64) as usize
}

/// Raises the limit of file descriptors, for all connections and for the longest possible log. Returns the
/// number of connections for which there is room.
pub(crate) fn raise_limit(server: &ServerSettings) -> usize {
    let connections = &server.connections_max;
    let reserved = descriptors_beside_connections(server, 0);
    let wanted = *connections as u64 + reserved;
    let with_full_store =
        *connections as u64 + descriptors_beside_connections(server, server.node.memory_bytes_max);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= with_full_store) {
        return *connections;
    }
    let raise = |to: u64| {
        let raised = maximum.map_or(to, |maximum| to.min(maximum)).max(current.unwrap_or(0));
        setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }).is_ok().then_some(raised)
    };
    // A full store has the longest log, and so the most open files. If the system allows fewer, the limit is
    // raised less. Clients are refused only if the limit is too low even with an empty store, because the
    // store may never become full.
    let allowed = raise(with_full_store).or_else(|| raise(wanted)).or(current).unwrap_or(wanted);
    if allowed < wanted {
        tracing::warn!(
            "this process may open only {allowed} files, but {connections} connections and the log's \
             segments may need {wanted}, so this node accepts fewer connections. To allow all of them, start \
             it with a higher limit ('ulimit -n')"
        );
    }
    connections_within(server, allowed)
}

/// The number of file descriptors that are needed for other things than connections, if the store has
/// `store_bytes`. Between two checkpoints the log may grow as large as the store, and each of its segments is
/// an open file. Without a free descriptor the log cannot take writes.
fn descriptors_beside_connections(server: &ServerSettings, store_bytes: u64) -> u64 {
    let interval_bytes =
        CheckpointInterval::new(server.node.checkpoint_interval_bytes).entry_bytes.max(store_bytes);
    let log_bytes =
        LOG_INTERVALS_MAX.saturating_mul(interval_bytes).saturating_add(server.node.log_retention_bytes);
    DESCRIPTORS_RESERVED + log_bytes / server.segment_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::settings::{Plan, Settings};

    #[test]
    fn a_log_has_descriptors_also_when_the_store_is_full() {
        let settings = Settings::from_pairs([("memory-mib", "65536".as_ref())].into_iter()).unwrap();
        let Ok(Plan { server, .. }) = settings.plan() else { panic!("the settings are refused") };
        let segments = |bytes: u64| bytes / server.segment_bytes;
        // The log keeps the entries from the older of two checkpoints until the next one is complete.
        // Meanwhile, it can grow to three times the size of the store.
        let needed = segments(3 * server.node.memory_bytes_max);
        assert!(descriptors_beside_connections(&server, server.node.memory_bytes_max) > needed);
    }
}
