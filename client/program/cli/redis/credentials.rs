//! The proxy's certificates and token. It reloads their files by the same [rule](Rotation) as a node.
//!
//! Clients without a login act as the proxy. So it takes no user from the variables that every command reads, as those
//! are often an administrator's.

use std::env;
use std::fmt::Display;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_io::Timer;
use quorate_tls::{Credentials, Owner, Rotation, Tls, TlsError};

use crate::cli::arguments::RedisArguments;
use crate::cli::exit::{Exit, Failure};
use crate::cli::token::{self, PROXY_VARIABLE, VARIABLE};
use crate::redis::proxy::{Proxy, trusts_some};

const RELOAD_PAUSE: Duration = Duration::from_secs(1);

struct TokenFile;

impl Credentials for TokenFile {
    const CHANGED: &str = "the token file has changed: commands use the new token";
    const KEPT: &str = "the previous token stays in use";
}

/// Refuses a token that may have been meant for the proxy. To ignore it would fail the clients that rely on it.
pub(super) fn check_token(redis: &RedisArguments, own: Option<&str>) -> Result<(), Failure> {
    let has_inherited = env::var_os(VARIABLE).is_some_and(|token| !token.is_empty());
    if own.is_some() || !has_inherited || !trusts_some(redis.listen, redis.trust_network) {
        return Ok(());
    }
    let message = format!(
        "the proxy does not take {VARIABLE}, as clients without a login would get its permissions: run \
         '{VARIABLE}= quorate redis', or give it a token for those clients in {PROXY_VARIABLE} or --token-file"
    );
    Err(Failure::new(Exit::WrongUse, message))
}

/// Whose certificates the proxy may use for its connections to nodes.
pub(super) fn tls_owner(redis: &RedisArguments) -> Owner {
    if redis.inherits_tls { Owner::Anonymous } else { Owner::Client }
}

/// Loads the certificates for the connections to nodes. All their other faults were ruled out before.
pub(super) fn load_cluster_tls(redis: &RedisArguments, directory: &Path) -> Result<Tls, Failure> {
    Tls::load(directory, tls_owner(redis)).map_err(|error| {
        let message = format!(
            "{error}; the proxy takes no user from QUORATE_TLS, as clients without a login would get its \
             permissions: name a directory without one, or lend this user with --tls or QUORATE_REDIS_TLS"
        );
        Failure::new(Exit::WrongUse, message)
    })
}

/// Reloads certificates, if there are any. Never returns.
pub(super) async fn follow_certificates<C: Credentials + Clone + Send + 'static>(
    proxy: &Proxy,
    files: Option<&C>,
    reload: fn(&C) -> Result<bool, TlsError>,
) {
    let Some(files) = files else { return pending().await };
    let reload = || {
        let files = files.clone();
        smol::unblock(move || reload(&files))
    };
    follow(proxy, files, reload).await;
}

/// Reloads a token, if it has come from a file. A pipe can be read only once. Never returns.
pub(super) async fn follow_token(proxy: &Proxy, file: Option<(PathBuf, String)>) {
    let Some((path, mut in_use)) = file.filter(|(path, _)| path.is_file()) else { return pending().await };
    let reload = async || -> Result<bool, String> {
        let file = path.clone();
        let found = smol::unblock(move || token::read(&file)).await.map_err(|failure| failure.message)?;
        if found == in_use {
            return Ok(false);
        }
        let unusable = |error| format!("the new token in {} cannot be used: {error}", path.display());
        proxy.replace_token(&found).await.map_err(unusable)?;
        in_use = found;
        Ok(true)
    };
    follow(proxy, &TokenFile, reload).await;
}

async fn follow<E: Display>(
    proxy: &Proxy,
    credentials: &impl Credentials,
    mut reload: impl AsyncFnMut() -> Result<bool, E>,
) {
    let mut rotation = Rotation::new(credentials);
    loop {
        Timer::after(RELOAD_PAUSE).await;
        let notices = rotation.note(credentials, reload().await);
        notices.change.map(String::from).into_iter().chain(notices.problem).for_each(|line| proxy.log(line));
    }
}
