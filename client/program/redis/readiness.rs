//! Decides whether the proxy can serve its clients, for `/readyz` and the log.

use std::mem::discriminant;
use std::time::Duration;

use async_io::Timer;
use quorate_client::{Error, ErrorKind};
use quorate_protocol::user::RESERVED;
use quorate_tls::Credentials;

use super::errors::is_unauthenticated;
use super::listener::Listener;
use super::proxy::trusts_some;
use super::users::Users;

/// The pause between two checks for the log.
const CHECK_PAUSE: Duration = Duration::from_secs(2);

/// How long a leader may take to answer, however short `--timeout` is. An election must not make the proxy unready.
pub(super) const LEADER_WAIT: Duration = Duration::from_secs(2);

/// Why the proxy cannot serve its clients.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("the certificate of {0} has expired or is not valid yet: replace its files")]
    OutOfDate(&'static str),
    #[error("commands fail until a leader answers: {0}; 'quorate status' says more")]
    NoLeader(Error),
    #[error(
        "the cluster refuses the token of the proxy, so all clients must log in: write a valid token into the file of \
         --token-file, or restart the proxy with one"
    )]
    TokenRefused,
    #[error(
        "the cluster no longer accepts the client certificate of the proxy, so all clients must log in: add its user \
         again, or restart the proxy with a token or another certificate"
    )]
    CertificateRefused,
    #[error("the cluster refuses the proxy: {0}; correct that, and restart the proxy")]
    Refused(Error),
    #[error(
        "no client can log in at this address: that needs --certificate, and a cluster with users. In a private \
         network, add --trust-network"
    )]
    NoLogins,
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        match error.kind() {
            _ if is_unauthenticated(&error) => Self::TokenRefused,
            ErrorKind::Refused => Self::Refused(error),
            _ => Self::NoLeader(error),
        }
    }
}

pub(super) async fn check(listener: &Listener) -> Result<(), Obstacle> {
    check_within(listener, listener.proxy.users.timeout().max(LEADER_WAIT)).await
}

pub(crate) async fn check_within(listener: &Listener, timeout: Duration) -> Result<(), Obstacle> {
    let Listener { proxy, address, certificate, cluster_tls, .. } = listener;
    if certificate.as_ref().is_some_and(Credentials::is_out_of_date) {
        return Err(Obstacle::OutOfDate("--certificate"));
    }
    if cluster_tls.as_ref().is_some_and(Credentials::is_out_of_date) {
        return Err(Obstacle::OutOfDate("--tls"));
    }
    // With --certificate, the proxy is meant for logins.
    check_leader(&proxy.users, listener.has_certificate_of_user && certificate.is_none(), timeout).await?;
    let admits_some = trusts_some(*address, proxy.settings.trusts_network)
        || certificate.is_some() && proxy.users.exist(timeout).await?;
    if admits_some { Ok(()) } else { Err(Obstacle::NoLogins) }
}

/// Checks that a leader answers, and accepts the proxy's own user. A proxy without a token may be meant only for logins.
async fn check_leader(users: &Users, has_certificate: bool, timeout: Duration) -> Result<(), Obstacle> {
    let own = users.own();
    if own.token.is_some() {
        return Ok(own.check(timeout).await.result?);
    }
    let user = users.best_informed();
    // The cluster has accepted the certificate before, and no client has shown that it can log in instead.
    let needs_certificate =
        has_certificate && own.token_state().was_ever_accepted() && !users.has_had_login.get();
    let result = match needs_certificate || !user.token_state().is_refused() {
        true => user.check(timeout).await.result,
        // This read needs no user, so it leaves no line in the audit log.
        false => user.client.with_deadline(timeout).get(RESERVED).await.map(drop),
    };
    match result {
        Err(error) if is_unauthenticated(&error) && needs_certificate => Err(Obstacle::CertificateRefused),
        Err(error) if !is_unauthenticated(&error) => {
            // The proxy's own user may have chosen a foreign node that is gone now.
            let takes_logins = user.may_be_astray() && users.exist(timeout).await == Ok(true);
            if takes_logins { Ok(()) } else { Err(error.into()) }
        }
        _ => Ok(()),
    }
}

/// Logs each change of the readiness. `logged` is the obstacle at the start. Never returns.
pub(crate) async fn log_changes(listener: &Listener, mut logged: Option<Obstacle>) {
    loop {
        Timer::after(CHECK_PAUSE).await;
        let obstacle = check(listener).await.err();
        if obstacle.as_ref().map(discriminant) != logged.as_ref().map(discriminant) {
            listener.proxy.log(obstacle.as_ref().map_or("the proxy is ready".into(), Obstacle::to_string));
        }
        logged = obstacle;
    }
}
