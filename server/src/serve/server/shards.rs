//! Combines new clusters on this machine into one sharded cluster, for `quorate-server local` and for tests.

use std::net::SocketAddr;

use quorate_protocol::shard::{Location, Map, Report, Request, Step};

use super::probe::{LOCAL_PATIENCE, Probe, ProbeError};
use crate::serve::net::tls::TlsSettings;

type Leaders<'a> = [(SocketAddr, Option<&'a TlsSettings>)];

/// Gives empty clusters equal parts of the slots. `leaders` has the leader of each, for the shards 1, 2 and so on.
///
/// It can be called again after an error. Returns false, and changes nothing, if a cluster has keys or other slots.
pub(crate) async fn divide(leaders: &Leaders<'_>) -> Result<bool, ProbeError> {
    let mut shards = connect_to_leaders(leaders).await?;
    let map = Map::new(
        shards.iter().map(|(_, report)| Location::new(report.cluster, report.addresses.clone())).collect(),
    );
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

/// Tells the shards each other's addresses, which may have changed since they last ran. Returns their reports, and
/// their map if they have one.
pub(crate) async fn relocate(leaders: &Leaders<'_>) -> Result<(Vec<Report>, Option<Map>), ProbeError> {
    let (mut probes, reports): (Vec<_>, Vec<_>) = connect_to_leaders(leaders).await?.into_iter().unzip();
    let mut maps = reports.iter().filter_map(|report| Some(&report.state.as_ref()?.map));
    let Some(mut map) = maps.next().cloned() else { return Ok((reports, None)) };
    maps.for_each(|other| map.merge(other));
    for Report { shard, cluster, addresses, .. } in &reports {
        let is_old = |known: &&Location| known.cluster == *cluster && known.addresses != *addresses;
        if let Some(known) = map.location(*shard).filter(is_old).cloned() {
            map.locate(
                *shard,
                &Location { version: known.version + 1, addresses: addresses.clone(), ..known },
            );
        }
    }
    for (probe, report) in probes.iter_mut().zip(&reports) {
        if report.state.as_ref().is_some_and(|state| state.map != map) {
            probe.ask_shard(Request::Step(Step::Learn(map.clone()))).await?;
        }
    }
    Ok((reports, Some(map)))
}

async fn connect_to_leaders(leaders: &Leaders<'_>) -> Result<Vec<(Probe, Report)>, ProbeError> {
    let mut shards = Vec::new();
    for (address, tls) in leaders {
        let mut probe = Probe::connect(*address, *tls, LOCAL_PATIENCE).await?;
        let report = probe.ask_shard(Request::Report).await?;
        shards.push((probe, report));
    }
    Ok(shards)
}
