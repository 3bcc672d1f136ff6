//! The right to change the quorum of a running cluster, and the duty to restore it.
//!
//! The claim is stored in the cluster, as a harness can be killed or run beside another harness. A lock lets one
//! harness at a time change the write quorum (n). A key without a TTL holds the original n until n is restored. An n
//! that the harness has not set itself is never overwritten.

use anyhow::{Context, bail, ensure};
use quorate_client::{Client, Error, LockGuard};

use super::PATIENCE;
use crate::systems::quorate::nodes::Nodes;

const LOCK: &str = "bench-quorum-lock";

/// The key that holds the write quorum (n) from before the harness changed it.
pub const ORIGINAL: &str = "bench-quorum";

pub(super) struct Claim {
    lock: LockGuard,
    original: u8,
    /// The revision of the key that holds the original write quorum.
    revision: u64,
}

impl Claim {
    pub(super) async fn take(nodes: &mut Nodes) -> anyhow::Result<Self> {
        const TAKEN: &str = "another harness changes the quorum of this cluster: wait until it has ended";
        let client = nodes.client.with_deadline(PATIENCE);
        let lock = client.lock(LOCK).try_once().await?.ok().context(TAKEN)?;
        let noted = async {
            let original = quorum(nodes).await?;
            ensure!(nodes.quorum == Some(original), "n has just been changed: run the harness again");
            if let Some(advice) = left_behind(&client, original).await? {
                bail!(advice);
            }
            let written = client.set(ORIGINAL, original.to_string()).await?;
            Ok((original, written.revision()))
        };
        match noted.await {
            Ok((original, revision)) => Ok(Self { lock, original, revision }),
            Err(error) => {
                let _ = lock.release().await; // It expires otherwise.
                Err(error)
            }
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.lock.is_held()
    }

    /// Gives the cluster its original n. Fails, and leaves n as it is, if somebody else has chosen a third one.
    pub(super) async fn restore(&self, nodes: &mut Nodes) -> anyhow::Result<()> {
        let original = self.original;
        let advice =
            || format!("the cluster may have another quorum than before: run 'quorate quorum {original}'");
        let now = quorum(nodes).await.with_context(advice)?;
        let is_ours = nodes.quorum.is_none_or(|set| set == now);
        if is_ours {
            nodes.set_quorum(original).await.with_context(advice)?;
        }
        // If this fails, the next harness finds that the key has the cluster's n, or asks the operator.
        let _ = nodes.client.with_deadline(PATIENCE).delete(ORIGINAL).if_revision(self.revision).await;
        ensure!(
            is_ours || now == original,
            "n stays at {now}, which the harness has not set. Before its run, n was {original}"
        );
        Ok(())
    }

    pub(super) async fn release(self) {
        let _ = self.lock.release().await; // It expires otherwise.
    }
}

async fn quorum(nodes: &mut Nodes) -> anyhow::Result<u8> {
    Ok(nodes.leader_status(PATIENCE).await.context("no leader answers")?.view().quorums.quorum())
}

/// Returns advice for the operator if a harness has set the write quorum to `now`, and has not restored it.
pub async fn left_behind(client: &Client, now: u8) -> Result<Option<String>, Error> {
    let noted = client.get(ORIGINAL).await?.value;
    let original = noted.and_then(|noted| str::from_utf8(&noted.value).ok()?.parse::<u8>().ok());
    Ok(original.filter(|original| *original != now).map(|original| {
        format!(
            "n is {now}, and was {original} before a harness changed it. If that one no longer runs, restore n with \
             'quorate quorum {original}' or keep it, and run 'quorate delete {ORIGINAL}'"
        )
    }))
}
