//! Reloads the proxy's certificates and token from their files, by the same [rule](Rotation) as a node.

use std::fmt::Display;
use std::future::pending;
use std::path::PathBuf;
use std::time::Duration;

use async_io::Timer;
use quorate_tls::{Credentials, Rotation, TlsError};

use crate::cli::token;
use crate::redis::proxy::Proxy;

const RELOAD_PAUSE: Duration = Duration::from_secs(1);

struct TokenFile;

impl Credentials for TokenFile {
    const CHANGED: &str = "the token file has changed: commands use the new token";
    const KEPT: &str = "the previous token stays in use";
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
