//! Makes new clusters on this machine the shards of one, for `quorate-server local` and for tests.

use std::net::SocketAddr;

use quorate_protocol::shard::{Location, Map, Report, Request, Step};

use super::probe::{LOCAL_PATIENCE, Probe, ProbeError};
use crate::net::tls::TlsSettings;

/// Gives empty clusters equal parts of the slots. `leaders` has the leader of each, for the shards 1, 2 and so on.
///
/// It can be called again after an error. Returns false, and changes nothing, if a cluster has keys or other slots.
pub(crate) async fn divide(leaders: &[(SocketAddr, Option<&TlsSettings>)]) -> Result<bool, ProbeError> {
    let mut shards = Vec::new();
    for (address, tls) in leaders {
        let mut probe = Probe::connect(*address, *tls, LOCAL_PATIENCE).await?;
        let report = probe.ask_shard(Request::Report).await?;
        shards.push((probe, report));
    }
    let map =
        Map::new(shards.iter().map(|(_, its)| Location::new(its.cluster, its.addresses.clone())).collect());
    let fits = |report: &Report| match &report.state {
        Some(state) => state.map.origin() == map.origin() && state.map.owners().eq(map.owners()),
        None => report.keys == 0,
    };
    if !shards.iter().all(|(_, report)| fits(report)) {
        return Ok(false);
    }
    for (shard, (probe, report)) in (1..).zip(&mut shards) {
        let join = Step::Join { shard, map: map.clone(), replaces: false };
        if report.state.is_none() && probe.ask_shard(Request::Step(join)).await?.state.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
