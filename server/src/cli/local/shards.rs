//! Brings the shards of a local cluster together, and says what the user has to do for that.

use std::net::SocketAddr;

use quorate_protocol::response::Refusal;
use quorate_protocol::shard::Standing;

use crate::serve::server::probe::ProbeError;
use crate::serve::server::shards::{divide, relocate};

/// Returns the text that says what to type next. `leaders` has the leader of each shard.
///
/// Only a cluster that `is_new` is divided here. Any other may have keys or users, which `quorate shards` copies.
pub(super) async fn arrange(leaders: &[SocketAddr], is_new: bool) -> Result<String, ProbeError> {
    let asked: Vec<_> = leaders.iter().map(|leader| (*leader, None)).collect();
    if is_new {
        divide(&asked).await?;
    }
    let (reports, map) = match relocate(&asked).await {
        // The cluster has users, or a node that was added by hand leads.
        Err(ProbeError::Refused(Refusal::BadRequest(_) | Refusal::NotLeader { .. })) => {
            let advice = "The status of the shards cannot be read. Keep their ports as they were.\n\
                          'quorate shards' shows them, and 'quorate shards add HOST:PORT' adds a new one.\n\n";
            return Ok(advice.into());
        }
        answer => answer?,
    };
    let mut text = String::new();
    let mut new = String::new();
    let mut restored = String::new();
    for (report, leader) in reports.iter().zip(leaders) {
        let known = map.as_ref().and_then(|map| map.location(report.shard));
        if known.is_some_and(|location| {
            location.standing != Standing::Removed && location.cluster != report.cluster
        }) || report.state.as_ref().is_some_and(|state| state.is_restored)
        {
            restored += &format!(" {leader}");
        } else if report.state.is_none() && report.shard > 1 {
            new += &format!("  quorate shards add {leader}\n");
        }
    }
    for (shard, _) in
        map.iter().flat_map(|map| map.shards()).filter(|entry| usize::from(entry.0) > leaders.len())
    {
        text += &format!("Shard {shard} is not among these nodes. Its keys are served only if it runs.\n\n");
    }
    if !restored.is_empty() {
        text +=
            &format!("Shards that were restored or lost wait for:\n  quorate shards repair{restored}\n\n");
    }
    if !new.is_empty() {
        text += &format!("New shards serve no key until you run:\n{new}  quorate shards rebalance\n\n");
    }
    if text.is_empty() {
        text += "Clients find all shards from these addresses. 'quorate shards' shows them.\n\n";
    }
    Ok(text)
}
