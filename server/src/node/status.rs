//! The status of a node: the metrics of all its parts.

use quorate_protocol::Index;
use quorate_protocol::response::{CheckpointTransfer, DiskStatus, FollowerStatus, Role, Status};

use super::base::Base;
use super::metrics::{Histograms, Lag, LagSerialised};
use crate::replica::{Checkpoint, Progress, Replica, Time};
use crate::storage::log::LogReader;

/// Reports the status of a node whose cluster has not formed.
pub(super) fn of_forming(base: &Base, histograms: bool, report: impl FnOnce(Status<'_>)) {
    let measured =
        if histograms { base.metrics.histograms(std::iter::empty()) } else { Histograms::default() };
    report(without_replica(base, &measured));
}

/// Reports the status of a running node, which has this number of `watches`.
pub(super) fn of_running(
    now: Time,
    base: &Base,
    replica: &Replica,
    watches: usize,
    histograms: bool,
    report: impl FnOnce(Status<'_>),
) {
    let Base { settings, members, storage, metrics, .. } = base;
    let nodes = replica.followers().map(|(node, _)| node);
    let measured = if histograms { metrics.histograms(nodes) } else { Histograms::default() };
    let not_asked_for = LagSerialised::default();
    let followers = replica.followers().enumerate().map(|(at, (node, progress))| {
        let lag = measured.lags.get(at).unwrap_or(&not_asked_for);
        let held = held_by(&metrics.lag, progress);
        FollowerStatus {
            node,
            voting: progress.voting,
            reachable: progress.is_reachable(now, settings.election_timeout),
            obstacle: progress.obstacle,
            checkpoint: checkpoint_transfer(progress),
            durable: progress.durable,
            applied: progress.applied,
            entries_behind: replica.last().saturating_sub(held),
            bytes_behind: bytes_behind(replica, &storage.reader, held),
            lag_now_us: metrics.lag.now_us(node, now),
            lag_us: &lag.total,
            queue_us: &lag.queue,
            network_us: &lag.network,
            disk_us: &lag.disk,
            sync_us: &lag.sync,
            apply_us: &lag.apply,
            lag_entries: &lag.entries,
        }
    });
    report(Status {
        role: role(replica),
        term: replica.term(),
        voted_for: replica.hard_state().voted_for,
        leader: members.leader_hint(replica),
        elections: replica.elections(),
        quorums: replica.quorums(),
        last: replica.last(),
        durable: replica.durable(),
        commit: replica.commit(),
        applied: replica.applied(),
        log_bytes_held: storage.log_bytes_held(replica),
        obstacle: storage
            .obstacle(replica.is_leader())
            .or(storage.space_obstacle().filter(|_| replica.is_leader())),
        voting: replica.is_voting(),
        repairing: replica.held().is_some(),
        watches: watches as u64,
        followers: followers.collect(),
        ..without_replica(base, &measured)
    });
}

fn without_replica<'a>(base: &'a Base, measured: &'a Histograms) -> Status<'a> {
    let Base { members, storage, metrics, .. } = base;
    let identity = members.identity();
    let store = &storage.store;
    let counters = &storage.counters;
    Status {
        node: identity.node,
        cluster: &identity.cluster,
        formed: identity.formed,
        role: Role::Follower,
        term: 0,
        voted_for: None,
        leader: None,
        elections: Default::default(),
        sent: metrics.sent,
        received: metrics.received,
        quorums: identity.quorums,
        leadership: identity.leadership,
        durability: identity.durability,
        last: 0,
        durable: 0,
        commit: 0,
        applied: 0,
        checkpoint: storage.checkpoints.newest(),
        log_first: storage.reader.first(),
        log_bytes: storage.reader.bytes(),
        log_bytes_held: 0,
        keys: store.keys().saturating_sub(store.region_keys()),
        store_bytes: store.bytes(),
        memory_bytes: store.memory_bytes(),
        memory_bytes_max: storage.memory.bytes_max(),
        obstacle: storage.obstacle(false),
        voting: false,
        repairing: false,
        sessions: store.sessions(),
        session_results: store.session_results(),
        watches: 0,
        history_first: store.history().oldest(),
        history_bytes: store.history().bytes(),
        disk: DiskStatus {
            syncs: counters.syncs(),
            entries: counters.entries(),
            bytes: counters.bytes(),
            busy_us: counters.busy().as_micros() as u64,
            sync_us: &measured.batches.sync_us,
            batch_entries: &measured.batches.entries,
            batch_bytes: &measured.batches.bytes,
        },
        followers: Vec::new(),
    }
}

fn role(replica: &Replica) -> Role {
    match replica {
        replica if replica.is_leader() => Role::Leader,
        replica if replica.is_candidate() => Role::Candidate,
        _ => Role::Follower,
    }
}

/// The last entry that a follower holds durably, as far as this leader can tell. A new leader knows this
/// only when the follower has answered. Until then, it assumes that the follower has all entries of
/// earlier terms, as most followers do. But if the follower has a new disk or needs a checkpoint, the
/// leader assumes that all entries are missing.
fn held_by(lag: &Lag, progress: &Progress) -> Index {
    let is_unknown = progress.durable == 0 && progress.voting && progress.transfer.is_none();
    if is_unknown { lag.last_before_term() } else { progress.durable }
}

/// The number of bytes of log that a follower still lacks. It is exact for entries in memory. Older
/// entries are estimated from the average size of those in memory. If there are none in memory, the
/// estimate comes from the log's segments.
fn bytes_behind(replica: &Replica, reader: &LogReader, durable: Index) -> u64 {
    let in_memory = replica.bytes_above(durable) as u64;
    let behind = replica.last().saturating_sub(durable);
    match replica.tail_first() {
        _ if behind == 0 => 0,
        Some(first) if durable + 1 >= first => in_memory,
        Some(first) if first <= replica.last() => {
            let entries = u128::from(replica.last() - first + 1);
            (u128::from(in_memory) * u128::from(behind) / entries) as u64
        }
        _ => reader.bytes() - reader.bytes_below(durable + 1),
    }
}

/// How much of a checkpoint a follower has received.
fn checkpoint_transfer(progress: &Progress) -> Option<CheckpointTransfer> {
    let transfer = progress.transfer?;
    let Checkpoint { index, bytes } = transfer.checkpoint?;
    Some(CheckpointTransfer { index, bytes_received: transfer.acknowledged, bytes_total: bytes })
}
