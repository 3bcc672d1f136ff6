//! Checks that an acknowledged write has happened once, and a refused one never.
//!
//! Each write has a key of its own. A repetition after the acknowledged write changes the key's revision. To show
//! one before it, every other write requires that its key is absent.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_client::blocking::{Wait, iter};
use quorate_client::{Client, Error, ErrorKind, Written, prefix};

use super::load::Call;
use super::scene::Scene;
use crate::clients::is_of_the_moment;

fn key(number: usize) -> String {
    format!("open/{number:06}")
}

pub(super) async fn make(client: &Client, number: usize, value: &[u8]) -> Result<Written, Error> {
    match number % 2 {
        0 => client.set(key(number), value).await,
        _ => Ok(client.set(key(number), value).if_absent().await?.unwrap_or_else(|unmet| unmet.written)),
    }
}

/// Compares the calls with the store. Returns words on the log, which show work that was done twice.
pub(super) fn check(scene: &Scene, calls: &[Call], patience: Duration) -> Result<String> {
    scene.slow_links(&scene.setup.nodes(), None);
    scene.slow_client_link(None);
    let client = scene.cluster.members().client_of_all()?.with_deadline(patience);
    // What still waits in the log is applied before this write.
    let last = client.set("last", "").wait().context("no write succeeds after the load")?.receipt;
    let stored = iter(client.scan(prefix(b"open/")).keys_only());
    let stored: BTreeMap<_, _> =
        stored.map(|item| item.map(|item| (item.key, item.revision))).collect::<Result<_, _>>()?;
    for (number, Call { result, .. }) in calls.iter().enumerate() {
        let revision = stored.get(key(number).as_bytes()).copied();
        let is_right = match result {
            Ok(written) => written.applied() && revision == Some(written.revision()),
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => true,
            Err(error) => is_of_the_moment(error) && revision.is_none(),
        };
        ensure!(is_right, "wrong outcome: {} has revision {revision:?} after {result:?}", key(number));
    }
    let entries = stored.values().min().map_or(0, |first| last.index - first);
    Ok(format!("{} writes in {entries} entries, term {}", stored.len(), last.term))
}
