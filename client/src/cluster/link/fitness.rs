//! Asks a node how well its cluster suits a client, whose addresses may lead to several clusters.
//!
//! A cluster without users accepts every token, so that says nothing about where the client belongs. The *probe*, a
//! token that no user has, tells such a cluster apart. It takes a second connection, so only two kinds of client send it:
//! one that [demands users](Settings::demands_users), and one whose token another cluster has refused.

use quorate_protocol::extension::{Keys, Operation};
use quorate_protocol::health::ProblemKind;
use quorate_protocol::reason::Reason;
use quorate_protocol::request::Consistency;
use quorate_protocol::response::{Outcome, Response};
use quorate_protocol::user::{PROBE_TOKEN, RESERVED};
use quorate_protocol::{extension, limits, parse};

use super::encode_extension;
use super::handshake::{ConnectError, Connected, attempt_delay, handshake_as, read_frame, within};
use crate::model::settings::Settings;
use crate::runtime::Timer;

/// How often a client that demands users tries the probe, before it gives up the connection that waits for it.
const PROBES_MAX: usize = 3;

/// How well a cluster suits a client, from worst to best. For a client that demands users, the last three have them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Fitness {
    /// The shard waits to be added or repaired.
    ShardWaits,
    /// The cluster has no users.
    AcceptsAny,
    /// The node serves nothing now, but its cluster may be the right one. It has not formed, or catches up, for example.
    Unready,
    /// The token may be wrong, or this may be a removed shard, whose users are out of date.
    Refuses,
    NoLeader,
    Serves,
}

/// Asks only as much as the choice needs. Returns none if the client has no other cluster to choose.
pub(super) async fn find_fitness(
    connected: &mut Connected,
    settings: &Settings,
    may_find_better: impl Fn(&Connected, Fitness) -> bool,
) -> Result<Option<Fitness>, ConnectError> {
    if !may_find_better(connected, Fitness::ShardWaits) {
        return Ok(None);
    }
    let fitness = match (connected.welcome.cluster_id, &connected.welcome.leader) {
        (None, _) => Fitness::Unready,
        // Without a leader, a node does not know whether its shard still waits.
        (Some(_), None) => Fitness::NoLeader,
        (Some(_), Some(_)) => ask(connected, Operation::Health, settings).await?,
    };
    let of_probe = match fitness {
        Fitness::Unready | Fitness::Refuses => return Ok(Some(fitness)),
        _ if settings.demands_users => probe_repeatedly(connected, settings).await?,
        Fitness::Serves if settings.token.is_some() && may_find_better(connected, Fitness::AcceptsAny) => {
            // The client may have got the node's last free connection, and must be able to use it.
            probe(connected, settings).await.unwrap_or(Fitness::Refuses)
        }
        _ => return Ok(Some(fitness)),
    };
    Ok(Some(match (fitness, of_probe) {
        (Fitness::Serves, Fitness::Serves) => Fitness::AcceptsAny,
        (Fitness::ShardWaits, Fitness::ShardWaits) => Fitness::ShardWaits,
        (Fitness::Serves | Fitness::NoLeader, Fitness::Refuses) => fitness,
        _ => Fitness::Unready,
    }))
}

async fn probe_repeatedly(connected: &Connected, settings: &Settings) -> Result<Fitness, ConnectError> {
    for _ in 1..PROBES_MAX {
        if let Ok(fitness) = probe(connected, settings).await {
            return Ok(fitness);
        }
        Timer::after(attempt_delay(settings)).await;
    }
    probe(connected, settings).await
}

/// Returns how the node treats the probe.
async fn probe(connected: &Connected, settings: &Settings) -> Result<Fitness, ConnectError> {
    // A handshake has three round trips.
    let timeout = settings.connect_timeout.saturating_add(connected.round_trip.saturating_mul(3));
    let handshake = handshake_as(PROBE_TOKEN.as_bytes(), connected.address, settings, || {});
    let mut probe = within(timeout, handshake).await?;
    let fitness = ask(&mut probe, Operation::Health, settings).await?;
    if fitness != Fitness::Serves {
        return Ok(fitness);
    }
    // A node that catches up may only lack the users so far. It answers no read.
    let keys = Keys(vec![RESERVED]);
    let read = Operation::GetMany { consistency: Consistency::Local, keys, values: false };
    ask(&mut probe, read, settings).await
}

/// Sends one request, and returns what the answer shows.
async fn ask(
    connected: &mut Connected,
    operation: Operation<'_>,
    settings: &Settings,
) -> Result<Fitness, ConnectError> {
    let timeout = settings.connect_timeout.saturating_add(connected.round_trip);
    let Connected { stream, tls, .. } = connected;
    let mut request = Vec::new();
    encode_extension(operation, 1, 0, &mut request);
    let exchange = async {
        match tls {
            Some(tls) => tls.send(stream, &request).await?,
            None => stream.send(&request).await?,
        }
        read_frame(stream, tls.as_mut(), limits::RESPONSE_BYTES_MAX).await
    };
    let answer = within(timeout, exchange).await?;
    // A refusal has the basic format, and the other answers have that of the extensions.
    Ok(match (parse(&answer), parse(&answer)) {
        (Ok(Response { outcome: Outcome::Refused(refusal), .. }), _) => match refusal.reason() {
            // Waiting would not help. If the client has no better node, its calls say what to do.
            Reason::Unsupported => Fitness::Refuses,
            // A node refuses strangers if its cluster has no users, but also if it has not received them yet.
            Reason::Unauthenticated if !refusal.is_stranger() => Fitness::Refuses,
            _ => Fitness::Unready,
        },
        (_, Ok(extension::Response { outcome: extension::Outcome::Health(health), .. }))
            if health.problem(ProblemKind::ShardWaits).is_some() =>
        {
            Fitness::ShardWaits
        }
        _ => Fitness::Serves,
    })
}
