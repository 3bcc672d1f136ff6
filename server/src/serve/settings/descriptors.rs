//! Divides the process's limit of open files between the log and the connections.
//!
//! Each segment of the log is an open file, and without a free descriptor the log cannot take writes. So the longest
//! log gets an eighth of the limit, and its segments are large enough for that.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::node::CheckpointInterval;
use crate::serve::server::ServerSettings;
use crate::storage::log::SEGMENT_BYTES;

/// File descriptors for uses other than connections and log segments, such as other files, threads and the
/// reactor.
const DESCRIPTORS_RESERVED: u64 = 256;

/// The log is expected to be at most this many times as large as the entries between two checkpoints. Half of
/// this size allows for the entries since the older of the two checkpoints that a node keeps. The other half
/// allows for the overhead of writing entries in small batches.
const LOG_INTERVALS_MAX: u64 = 8;

/// The log's segments take one in this many descriptors, unless they would then be larger than usual.
const LOG_SHARE: u64 = 8;

/// A node accepts this many connections however low the limit is.
const CONNECTIONS_MIN: u64 = 16;

/// The files that this process may open now.
pub(crate) fn soft_limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// The files that this process may open after it has raised its limit.
pub(crate) fn hard_limit() -> u64 {
    getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX)
}

/// Raises the limit of open files to `wanted`, or as far as the system allows. Returns the new limit.
pub(crate) fn raise_limit_to(wanted: u64) -> u64 {
    let raised = wanted.min(hard_limit());
    if soft_limit() < raised {
        // After an error, the limit stays as it was.
        _ = setrlimit(Resource::Nofile, Rlimit { current: Some(raised), ..getrlimit(Resource::Nofile) });
    }
    soft_limit()
}

/// The smallest segments with which the longest log fits into its share of `descriptors`.
pub(crate) fn segment_bytes_min(server: &ServerSettings, descriptors: u64) -> u64 {
    let files = (descriptors / LOG_SHARE).max(1);
    (log_bytes_max(server, full_store_bytes(server)) / files).min(SEGMENT_BYTES).next_multiple_of(1 << 20)
}

/// The connections of a node inside an application, which keeps the descriptors that they and the log leave.
pub(crate) fn connections_in_half_of_limit(server: &ServerSettings) -> usize {
    let half = soft_limit() / 2;
    let segments = segments_max(server, full_store_bytes(server));
    if segments > half {
        tracing::info!(
            "with a full store, this node's log may have {segments} open files: raise the limit of this process \
             ('ulimit -n') before the data grows to gigabytes"
        );
    }
    connections_within(server, half)
}

/// Raises the limit of file descriptors, for all connections and for the longest possible log. Returns the
/// number of connections for which there is room.
pub(crate) fn raise_limit(server: &ServerSettings) -> usize {
    let connections = server.connections_max as u64;
    let reserved = |store_bytes| DESCRIPTORS_RESERVED + segments_max(server, store_bytes);
    // Clients are refused only if the limit is too low even with an empty store, because the store may never become
    // full. Some systems refuse a limit that is too high, instead of lowering it.
    let wanted = connections + reserved(0);
    raise_limit_to(wanted);
    let allowed = raise_limit_to(connections + reserved(server.node.memory_bytes_max));
    if allowed < wanted {
        tracing::warn!(
            "this process may open only {allowed} files, but {connections} connections and the log's \
             segments may need {wanted}, so this node accepts fewer connections. To allow all of them, start \
             it with a higher limit ('ulimit -n')"
        );
    }
    connections_within(server, allowed.saturating_sub(reserved(0)))
}

fn connections_within(server: &ServerSettings, descriptors: u64) -> usize {
    descriptors.max(CONNECTIONS_MIN).min(server.connections_max as u64) as usize
}

/// A store without a limit counts as small.
fn full_store_bytes(server: &ServerSettings) -> u64 {
    if server.node.memory_bytes_max == u64::MAX { 0 } else { server.node.memory_bytes_max }
}

fn segments_max(server: &ServerSettings, store_bytes: u64) -> u64 {
    log_bytes_max(server, store_bytes) / server.segment_bytes
}

/// Between two checkpoints the log may grow as large as the store.
fn log_bytes_max(server: &ServerSettings, store_bytes: u64) -> u64 {
    let interval_bytes =
        CheckpointInterval::new(server.node.checkpoint_interval_bytes).entry_bytes.max(store_bytes);
    LOG_INTERVALS_MAX.saturating_mul(interval_bytes).saturating_add(server.node.log_retention_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::serve::settings::{MemoryBound, Settings};

    fn server(flags: &[(&str, &str)], descriptors: u64) -> ServerSettings {
        let settings =
            Settings::from_pairs(flags.iter().map(|(name, value)| (*name, value.as_ref()))).unwrap();
        settings.plan_with(|store| MemoryBound::within(512 << 20, store), descriptors).unwrap().server
    }

    #[test]
    fn a_log_has_descriptors_also_when_the_store_is_full() {
        let server = server(&[("memory-mib", "65536")], u64::MAX);
        // The log keeps the entries from the older of two checkpoints until the next one is complete.
        // Meanwhile, it can grow to three times the size of the store.
        let needed = 3 * server.node.memory_bytes_max / server.segment_bytes;
        assert!(segments_max(&server, server.node.memory_bytes_max) > needed);
    }

    #[test]
    fn the_small_segments_of_a_small_machine_grow_only_if_files_are_scarce() {
        let segment_mib = |flags, descriptors| server(flags, descriptors).segment_bytes >> 20;
        assert_eq!(
            [524_288, 8192, 1024, 256, 0].map(|descriptors| segment_mib(&[], descriptors)),
            [13, 13, 56, 64, 64]
        );
        assert_eq!(segment_mib(&[("segment-mib", "2")], 1024), 2);
    }
}
