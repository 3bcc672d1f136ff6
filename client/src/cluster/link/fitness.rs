//! Asks a node how well its cluster suits a client, whose addresses may lead to several clusters.
//!
//! A cluster without users accepts every client, so that says nothing about where the client belongs. Hence **a cluster
//! with users goes before one without**, even if it refuses the client or has no leader.

use quorate_protocol::handshake::HelloRefusal;
use quorate_protocol::health::ProblemKind;
use quorate_protocol::reason::Reason;
use quorate_protocol::response::{Outcome, Refusal, Response};
use quorate_protocol::user::PROBE_TOKEN;
use quorate_protocol::{extension, limits, parse};

use super::encode_extension;
use super::handshake::{ConnectError, Connected, handshake_as, read_frame, within};
use crate::model::settings::{Settings, UsersDemand};

/// How well a cluster suits a client. Greater is better, and the first field counts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Fitness {
    /// Whether the cluster is known to have users.
    pub(crate) has_users: bool,
    pub(crate) service: Service,
}

/// Whether a cluster serves keys to a client, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Service {
    /// The shard waits to be added or repaired.
    ShardWaits,
    /// The token may be wrong, or this may be a removed shard, whose users are out of date.
    Refuses,
    NoLeader,
    Serves,
}

impl Fitness {
    const WORST: Self = Self { has_users: false, service: Service::ShardWaits };
}

/// Asks only as much as the choice needs. Returns none if the client has no other cluster to choose.
pub(super) async fn find_fitness(
    connected: &mut Connected,
    settings: &Settings,
    may_find_better: impl Fn(&Connected, Fitness) -> bool,
) -> Result<Option<Fitness>, ConnectError> {
    if !may_find_better(connected, Fitness::WORST) {
        return Ok(None);
    }
    let service = match ask_for_health(connected, settings).await? {
        Health::Refused(refusal) if !is_unsupported(&refusal) => {
            return Ok(Some(Fitness { has_users: shows_users(&refusal), service: Service::Refuses }));
        }
        // Without a leader, a node does not know whether its shard still waits.
        _ if connected.welcome.leader.is_none() => Service::NoLeader,
        Health::ShardWaits => Service::ShardWaits,
        Health::Refused(_) | Health::Other => Service::Serves,
    };
    let is_worth_asking = may_find_better(connected, Fitness { has_users: false, service });
    let has_users = is_worth_asking && has_users(connected, settings).await?;
    Ok(Some(Fitness { has_users, service }))
}

/// Whether the node refuses a token that no user has. This takes a second connection.
async fn has_users(connected: &Connected, settings: &Settings) -> Result<bool, ConnectError> {
    // A handshake has three round trips.
    let timeout = settings.connect_timeout.saturating_add(connected.round_trip.saturating_mul(3));
    let probe = within(timeout, handshake_as(PROBE_TOKEN.as_bytes(), connected.address, settings, || {}));
    match probe.await {
        Ok(mut probe) => Ok(match ask_for_health(&mut probe, settings).await? {
            Health::Refused(refusal) => shows_users(&refusal) || is_unsupported(&refusal),
            Health::ShardWaits | Health::Other => false,
        }),
        // The client may have got the node's last free connection, and must be able to use it.
        Err(ConnectError::Refused(HelloRefusal::TooManyConnections))
            if settings.users_demand != UsersDemand::Required =>
        {
            Ok(true)
        }
        Err(error) => Err(error),
    }
}

/// A cluster without users also refuses some clients, namely strangers.
fn shows_users(refusal: &Refusal) -> bool {
    refusal.reason() == Reason::Unauthenticated && !refusal.is_stranger()
}

/// An older release does not know the request, which is no reason to reject its node.
fn is_unsupported(refusal: &Refusal) -> bool {
    refusal.reason() == Reason::Unsupported
}

enum Health {
    Refused(Refusal),
    ShardWaits,
    Other,
}

/// Any node answers this request, but only to a client that it lets in.
async fn ask_for_health(connected: &mut Connected, settings: &Settings) -> Result<Health, ConnectError> {
    let timeout = settings.connect_timeout.saturating_add(connected.round_trip);
    let Connected { stream, tls, .. } = connected;
    let mut request = Vec::new();
    encode_extension(extension::Operation::Health, 1, 0, &mut request);
    let exchange = async {
        match tls {
            Some(tls) => tls.send(stream, &request).await?,
            None => stream.send(&request).await?,
        }
        read_frame(stream, tls.as_mut(), limits::RESPONSE_BYTES_MAX).await
    };
    let answer = within(timeout, exchange).await?;
    // A refusal has the basic format, and a health report has that of the extensions.
    Ok(match (parse(&answer), parse(&answer)) {
        (Ok(Response { outcome: Outcome::Refused(refusal), .. }), _) => Health::Refused(refusal),
        (_, Ok(extension::Response { outcome: extension::Outcome::Health(health), .. }))
            if health.problem(ProblemKind::ShardWaits).is_some() =>
        {
            Health::ShardWaits
        }
        _ => Health::Other,
    })
}
