//! Turns a node's status and its counts of requests into metrics.
//!
//! The HELP line is the manual of each metric. No label contains a key or names a client, because each value
//! of a label makes a new time series.
//!
//! Counters begin at 0 when a node starts, but a region's conflicts are stored. Several regions may count the same one.

use hdrhistogram::Histogram;
use hdrhistogram::serialization::Deserializer;
use quorate_protocol::NodeSet;
use quorate_protocol::extension::Timestamp;
use quorate_protocol::health::{Health, ProblemKind};
use quorate_protocol::region::{Stage, State};
use quorate_protocol::response::{FollowerStatus, MessageCounts, Obstacle, Role, Status};
use quorate_protocol::room::{Lack, Room};
use quorate_protocol::vitals::{DiskSpace, Rank, Timings};

use super::exposition::{Exposition, seconds};
use crate::node::{CallGroup, CallMetrics, ShardMetrics, ShardWait};
use crate::serve::event_loop::metrics::{ClientMetrics, NodeMetrics};
use crate::serve::net::tls::CertificateMetrics;

/// All metrics of a node, in Prometheus' text format. `tls` is `None` if the node does not use TLS.
pub(super) fn render(metrics: &NodeMetrics, tls: Option<CertificateMetrics>) -> String {
    let (status, NodeMetrics { calls, clients, .. }) = (&metrics.status(), metrics);
    let mut text = Exposition::default();
    render_node(&mut text, status, &metrics.health);
    render_health(&mut text, &metrics.health);
    render_timings(&mut text, &metrics.timings);
    render_space(&mut text, metrics.timings.space);
    render_certificates(&mut text, tls, clients.certificate_expiry);
    render_connections(&mut text, clients);
    render_quorums(&mut text, status, Room::of(&metrics.health));
    render_elections(&mut text, status);
    render_messages(&mut text, status);
    render_requests(&mut text, calls);
    render_log(&mut text, status);
    render_store(&mut text, status, metrics.expiry);
    if let Some(shard) = &metrics.shard {
        render_shard(&mut text, shard, calls);
    }
    if let Some((state, now, ahead_ms)) = &metrics.region {
        render_region(&mut text, state, *now, *ahead_ms);
        region_problems(&mut text, &metrics.health);
    }
    render_followers(&mut text, status);
    text.into_text()
}

fn render_node(text: &mut Exposition, status: &Status<'_>, health: &Health) {
    let (node, version) = (status.node.to_string(), env!("CARGO_PKG_VERSION"));
    text.gauge("quorate_build_info", "The release, the cluster and the number of this node; always 1.")
        .labelled(&[("version", version), ("cluster", status.cluster), ("node", node.as_str())], 1);
    text.gauge("quorate_formed", "Whether the cluster has formed.").value(u8::from(status.formed));
    text.gauge("quorate_leader", "Whether this node leads.").value(u8::from(status.role == Role::Leader));
    text.gauge("quorate_leader_known", "Whether this node knows a leader.")
        .value(u8::from(status.leader.is_some()));
    text.gauge("quorate_voting", "Whether this node votes and counts towards quorums.")
        .value(u8::from(status.voting));
    text.gauge("quorate_repairing", "Whether this node replaces entries that its damaged log has lost.")
        .value(u8::from(status.repairing));
    // A follower takes entries beyond its limits, but would refuse writes as the leader.
    let room = Room::of(health);
    let found = status.obstacle.or(health.problem(ProblemKind::Obstacle).map(|_| Obstacle::MemoryFull));
    let mut obstacles =
        text.gauge("quorate_obstacle", "Whether this obstacle keeps the node from taking writes.");
    for (kind, obstacle) in [
        ("disk-full", Obstacle::DiskFull),
        ("memory-full", Obstacle::MemoryFull),
        ("disk-stalled", Obstacle::DiskStalled),
    ] {
        let lacks_room = obstacle == Obstacle::DiskFull && room.lack() != Lack::Nothing;
        obstacles.labelled(&[("kind", kind)], u8::from(found == Some(obstacle) || lacks_room));
    }
    let mut blocking = text.gauge(
        "quorate_disk_blocks_writes",
        "Whether writes are refused as this member lacks disk space for checkpoints. Only the leader reports it.",
    );
    if status.role == Role::Leader {
        let blockers = room.blockers(status.node);
        for node in status.followers.iter().map(|follower| follower.node).chain([status.node]) {
            blocking.labelled(&[("node", node.to_string().as_str())], u8::from(blockers.contains(node)));
        }
    }
}

fn render_health(text: &mut Exposition, health: &Health) {
    let has = |kind| health.problem(kind).is_some();
    text.gauge("quorate_diverged", "Whether this node has applied other entries than another node.")
        .value(u8::from(has(ProblemKind::Diverged) || has(ProblemKind::Outvoted)));
    text.gauge("quorate_outvoted", "Whether this node differs from a majority, and no longer serves.")
        .value(u8::from(has(ProblemKind::Outvoted)));
    text.gauge("quorate_clock_differs", "Whether this node's clock differs from those of other nodes.")
        .value(u8::from(has(ProblemKind::ClockDiffers)));
    text.gauge("quorate_disk_slow", "Whether this node's disk has been slow for a while.")
        .value(u8::from(has(ProblemKind::SlowDisk)));
    text.gauge("quorate_writes_slow", "Whether this node leads, and writes have been late for a while.")
        .value(u8::from(has(ProblemKind::SlowWrites)));
    let of_links = health.problems.iter().filter(|problem| problem.kind.is_of_link());
    let members = of_links.flat_map(|problem| problem.nodes.iter());
    let members: NodeSet = members.chain(health.reached.iter().map(|member| member.node)).collect();
    let mut linked = text.gauge("quorate_linked", "Whether this node and a member are connected both ways.");
    for node in members.iter() {
        linked
            .labelled(&[("node", node.to_string().as_str())], u8::from(health.link_problem(node).is_none()));
    }
    let mut slow =
        text.gauge("quorate_link_slow", "Whether a member answers this node slowly or not at all.");
    for node in members.iter() {
        let is_slow = health
            .problems
            .iter()
            .any(|problem| problem.kind == ProblemKind::SlowLink && problem.nodes.contains(node));
        slow.labelled(&[("node", node.to_string().as_str())], u8::from(is_slow));
    }
}

fn render_space(text: &mut Exposition, space: DiskSpace) {
    if let Some((free, usable)) = space.free_bytes.zip(space.usable_bytes) {
        text.gauge("quorate_disk_free_bytes", "The free space on the disk.").value(free);
        text.gauge("quorate_disk_usable_bytes", "The free space, plus the log and the checkpoints.")
            .value(usable);
    }
    text.gauge("quorate_disk_needed_bytes", "The usable space that the present data needs.")
        .value(space.needed_bytes);
    text.counter("quorate_checkpoint_failures_total", "Checkpoints that could not be written.")
        .value(space.failed_checkpoints);
}

fn render_timings(text: &mut Exposition, timings: &Timings) {
    let mut ranks = text.gauge("quorate_rank", "Whether this node has this rank: how well it would lead.");
    for rank in [Rank::Unable, Rank::Late, Rank::Handicapped, Rank::Fit] {
        ranks.labelled(&[("rank", rank.to_string().as_str())], u8::from(timings.rank == rank));
    }
    text.gauge("quorate_recent_sync_seconds", "How long the recent syncs took; 0 if there were none.")
        .value(timings.sync.as_secs_f64());
    text.gauge("quorate_recent_commit_seconds", "How long this leader's slowest recent write took, or 0.")
        .value(timings.commit.as_secs_f64());
    let mut trips = text.gauge(
        "quorate_link_round_trip_seconds",
        "The last round trip to a member, or the wait for its answer if that is longer.",
    );
    for link in &timings.links {
        trips.labelled(&[("node", link.node.to_string().as_str())], link.round_trip.as_secs_f64());
    }
    let mut ages = text.gauge("quorate_link_answer_age_seconds", "How long ago a member last answered.");
    for link in &timings.links {
        ages.labelled(&[("node", link.node.to_string().as_str())], link.answer_age.as_secs_f64());
    }
}

fn render_certificates(text: &mut Exposition, of_node: Option<CertificateMetrics>, of_clients: Option<u64>) {
    for (name, help, expiry) in [
        (
            "quorate_certificate_expiry_timestamp_seconds",
            "When the certificate of this node expires, in seconds since 1970. Only nodes with TLS report it.",
            of_node.and_then(|certificate| certificate.expiry),
        ),
        (
            "quorate_client_certificate_expiry_timestamp_seconds",
            "When the first certificate of the connected clients expires, in seconds since 1970.",
            of_clients,
        ),
    ] {
        let mut gauge = text.gauge(name, help);
        if let Some(expiry) = expiry {
            gauge.labelled(&[], expiry);
        }
    }
    text.gauge("quorate_certificate_files_wrong", "Whether this node cannot load its certificate files.")
        .value(u8::from(of_node.is_some_and(|certificate| certificate.are_files_wrong)));
}

fn render_connections(text: &mut Exposition, clients: &ClientMetrics) {
    text.gauge("quorate_client_connections", "Connections of clients.").value(clients.connections);
    text.gauge(
        "quorate_client_connections_limit",
        "The connection limit, at which further clients are refused.",
    )
    .value(clients.connections_max);
}

fn render_quorums(text: &mut Exposition, status: &Status<'_>, room: Room) {
    let quorums = status.quorums;
    text.gauge("quorate_voters", "The number of voting members, m.").value(quorums.replicas());
    let mut needed =
        text.gauge("quorate_quorum", "How many voting members a write (n) and an election (e) need.");
    needed.labelled(&[("kind", "write")], quorums.quorum());
    needed.labelled(&[("kind", "election")], quorums.election_quorum());
    let mut healthy = text.gauge(
        "quorate_healthy_voters",
        "How many voting members would store a write now, this node included. Only the leader reports it.",
    );
    if status.role == Role::Leader {
        let others = status.followers.iter().filter(|follower| follower.voting && follower.reachable);
        let others = others.filter(|follower| !room.followers.contains(follower.node));
        healthy.labelled(&[], usize::from(status.voting && room.own == Lack::Nothing) + others.count());
    }
}

fn render_elections(text: &mut Exposition, status: &Status<'_>) {
    let counts = status.elections;
    text.gauge("quorate_term", "The term of this node.").value(status.term);
    let mut steps = text.counter("quorate_elections_total", "Events in elections, by step.");
    for (step, count) in [
        ("pre_votes", counts.pre_votes),
        ("stood", counts.stood),
        ("won", counts.won),
        ("votes_given", counts.votes_given),
        ("votes_refused", counts.votes_refused),
        ("stepped_down", counts.stepped_down),
        ("followed", counts.followed),
    ] {
        steps.labelled(&[("step", step)], count);
    }
    text.counter("quorate_leader_confirmations_total", "Rounds of heartbeats that confirmed this leader.")
        .value(counts.confirmations);
    text.counter("quorate_log_truncations_total", "How often uncommitted entries were removed from the log.")
        .value(counts.truncations);
}

fn render_messages(text: &mut Exposition, status: &Status<'_>) {
    let mut messages = text.counter("quorate_messages_total", "Messages between this node and the others.");
    for (direction, counts) in [("sent", status.sent), ("received", status.received)] {
        let MessageCounts { append, ack, reject, request_vote, vote, other } = counts;
        for (kind, count) in [
            ("append", append),
            ("ack", ack),
            ("reject", reject),
            ("request_vote", request_vote),
            ("vote", vote),
            ("other", other),
        ] {
            messages.labelled(&[("direction", direction), ("kind", kind)], count);
        }
    }
}

fn render_requests(text: &mut Exposition, calls: &CallMetrics) {
    for (group, name, help) in [
        (CallGroup::Writes, "quorate_writes_total", "Writes that this node has answered, by outcome."),
        (CallGroup::Reads, "quorate_reads_total", "Reads that this node has answered, by outcome."),
        (CallGroup::Others, "quorate_other_requests_total", "All other answered requests, by outcome."),
    ] {
        let mut answers = text.counter(name, help);
        for (outcome, count) in calls.by_outcome(group) {
            answers.labelled(&[("outcome", outcome)], count);
        }
    }
    text.histogram(
        "quorate_write_duration_seconds",
        "The time from the arrival of a write to its answer, unless it was refused.",
    )
    .distribution(&[], &calls.write_us);
    text.histogram(
        "quorate_read_duration_seconds",
        "The time from the arrival of a read to its answer, unless it was refused.",
    )
    .distribution(&[], &calls.read_us);
}

fn render_log(text: &mut Exposition, status: &Status<'_>) {
    for (name, help, index) in [
        ("quorate_last_index", "The last entry in the log of this node.", status.last),
        ("quorate_durable_index", "The last entry that is durable on this node.", status.durable),
        ("quorate_commit_index", "The last entry that this node knows to be committed.", status.commit),
        ("quorate_applied_index", "The last entry that this node has applied.", status.applied),
        ("quorate_checkpoint_index", "The last entry in the newest checkpoint.", status.checkpoint),
    ] {
        text.gauge(name, help).value(index);
    }
    text.gauge("quorate_log_bytes", "The size of the log files.").value(status.log_bytes);
    text.gauge("quorate_log_held_bytes", "The part of the log that is kept only for followers.")
        .value(status.log_bytes_held);
    text.counter("quorate_log_written_entries_total", "Entries written to the log.")
        .value(status.disk.entries);
    text.counter("quorate_log_written_bytes_total", "Bytes written to the log.").value(status.disk.bytes);
    text.counter("quorate_log_busy_seconds_total", "How long the log was writing and syncing.")
        .value(seconds(status.disk.busy_us));
    let mut syncs = text.histogram(
        "quorate_log_sync_duration_seconds",
        "How long each write to the log took, with its sync.",
    );
    if let Some(micros) = decode_histogram(status.disk.sync_us) {
        syncs.distribution(&[], &micros);
    }
}

fn render_store(text: &mut Exposition, status: &Status<'_>, (expiring, expired): (u64, u64)) {
    for (name, help, value) in [
        ("quorate_keys", "The number of keys.", status.keys),
        ("quorate_expiring_keys", "The number of keys that have an expiry.", expiring),
        ("quorate_store_bytes", "The size of all keys and values.", status.store_bytes),
        ("quorate_memory_bytes", "The memory that the store takes, as estimated.", status.memory_bytes),
        (
            "quorate_memory_limit_bytes",
            "The memory limit, above which writes are refused.",
            status.memory_bytes_max,
        ),
        ("quorate_sessions", "The number of sessions of clients.", status.sessions),
        ("quorate_session_results", "Results of writes that are kept for sessions.", status.session_results),
        ("quorate_watches", "The number of watches at this node.", status.watches),
        ("quorate_watch_history_bytes", "The size of the changes kept for watches.", status.history_bytes),
    ] {
        text.gauge(name, help).value(value);
    }
    text.counter("quorate_expired_keys_total", "Keys that were removed because they had expired.")
        .value(expired);
}

fn render_shard(text: &mut Exposition, shard: &ShardMetrics, calls: &CallMetrics) {
    text.gauge("quorate_shard", "The number of this node's shard.").value(shard.id);
    let mut slots = text.gauge("quorate_shard_slots", "Slots that the shard owns. One origin has 16384.");
    if let Some(origin) = shard.origin {
        slots.labelled(&[("origin", origin.to_string().as_str())], shard.slots);
    }
    let mut waits = text.gauge(
        "quorate_shard_waiting",
        "Whether the shard serves no key until this 'quorate shards' command is run.",
    );
    for (command, wait) in [("add", ShardWait::Add), ("repair", ShardWait::Repair)] {
        waits.labelled(&[("command", command)], u8::from(shard.wait == Some(wait)));
    }
    text.gauge("quorate_shard_move_age_seconds", "The age of the open move; 0 if there is none.")
        .value(seconds(shard.move_age.as_micros() as u64));
    text.gauge("quorate_shard_move_pages", "Pages of keys that the open move has copied.")
        .value(shard.move_pages);
    text.gauge("quorate_shard_sweeping", "Whether the shard removes keys of slots that it does not own.")
        .value(u8::from(shard.is_sweeping));
    text.counter(
        "quorate_shard_moved_total",
        "Requests that were refused because another shard owns the slot.",
    )
    .value(calls.moved);
    let mut batches = text.counter("quorate_shard_batches_across_slots_total", "Batches with several slots.");
    batches.labelled(&[("outcome", "accepted")], shard.batches_across_slots);
    batches.labelled(&[("outcome", "refused")], calls.across_slots);
}

fn render_region(text: &mut Exposition, own: &State, now: Timestamp, ahead_ms: u64) {
    let mut stages = text.gauge("quorate_region_stage", "Whether the region is in this stage.");
    for (name, stage) in
        [("copying", Stage::Copying), ("serving", Stage::Serving), ("leaving", Stage::Closed)]
    {
        stages.labelled(&[("stage", name)], u8::from(own.stage == stage));
    }
    let mut lags =
        text.gauge("quorate_region_lag_seconds", "How far back the region may lack changes of another one.");
    for (other, peer) in own.others() {
        let lag = peer.lag_ms(now).map(|ms| seconds(ms * 1000).to_string());
        lags.labelled(&[("from", &other.name)], lag.as_deref().unwrap_or("+Inf"));
    }
    text.gauge("quorate_region_tombstones", "Deleted keys that the region remembers.").value(own.tombstones);
    text.counter("quorate_region_conflicts_total", "Conflicts that the region has found since it was added.")
        .value(own.conflicts);
    text.gauge(
        "quorate_region_stamps_ahead_seconds",
        "How far the latest timestamp is ahead of the node's time.",
    )
    .value(seconds(ahead_ms * 1000));
}

fn region_problems(text: &mut Exposition, health: &Health) {
    let mut problems =
        text.gauge("quorate_region_problem", "Whether this node leads, and finds this problem.");
    for (name, kind) in [
        ("waits", ProblemKind::RegionWaits),
        ("earlier-copy", ProblemKind::RegionEarlierCopy),
        ("differs", ProblemKind::RegionDiffers),
        ("clock", ProblemKind::RegionClock),
        ("fills", ProblemKind::RegionFills),
        ("lags", ProblemKind::RegionLags),
    ] {
        problems.labelled(&[("kind", name)], u8::from(health.problem(kind).is_some()));
    }
}

/// What the leader knows of its followers. Other nodes have no values here.
fn render_followers(text: &mut Exposition, status: &Status<'_>) {
    let followers: Vec<_> =
        status.followers.iter().map(|follower| (follower.node.to_string(), follower)).collect();
    type Gauge = (&'static str, &'static str, fn(&FollowerStatus<'_>) -> f64);
    let gauges: [Gauge; 5] = [
        ("quorate_follower_reachable", "Whether a follower would store a write now.", |follower| {
            f64::from(u8::from(follower.reachable))
        }),
        ("quorate_follower_voting", "Whether a follower is a voting member.", |follower| {
            f64::from(u8::from(follower.voting))
        }),
        ("quorate_follower_behind_bytes", "The size of the entries that a follower lacks.", |follower| {
            follower.bytes_behind as f64
        }),
        ("quorate_follower_behind_entries", "The number of entries that a follower lacks.", |follower| {
            follower.entries_behind as f64
        }),
        (
            "quorate_follower_behind_seconds",
            "The age of the oldest entry that a follower lacks.",
            |follower| seconds(follower.lag_now_us),
        ),
    ];
    for (name, help, value) in gauges {
        let mut gauge = text.gauge(name, help);
        for (node, follower) in &followers {
            gauge.labelled(&[("node", node.as_str())], value(follower));
        }
    }
    let mut lags = text.histogram(
        "quorate_follower_lag_seconds",
        "How long after the leader a follower had each entry durably, in total and by stage.",
    );
    for (node, follower) in &followers {
        for (stage, micros) in [
            ("total", follower.lag_us),
            ("queue", follower.queue_us),
            ("network", follower.network_us),
            ("disk", follower.disk_us),
            ("sync", follower.sync_us),
            ("apply", follower.apply_us),
        ] {
            if let Some(micros) = decode_histogram(micros) {
                lags.distribution(&[("node", node.as_str()), ("stage", stage)], &micros);
            }
        }
    }
}

/// Reads a histogram of the status; `None` if the status has none.
fn decode_histogram(mut serialised: &[u8]) -> Option<Histogram<u64>> {
    Deserializer::new().deserialize(&mut serialised).ok()
}
