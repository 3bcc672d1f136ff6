//! How Quorate differs from other stores under one load. Its proxy stands in for Redis, and is compared with that.

use super::answer::{Group, Line};
use crate::model::plan::{PeerKind, System};
use crate::model::report::Run;
use crate::model::statistics::Spread;

const PROXY: System = System::Peer(PeerKind::Proxy);
const REDIS: System = System::Peer(PeerKind::Redis);

/// Quorate or its proxy, beside at least one other store.
pub(crate) struct Comparison<'a> {
    pub(crate) is_of_proxy: bool,
    /// In an open loop all stores get the same rate, so their median latency is compared instead.
    pub(crate) is_of_throughput: bool,
    pub(crate) ratios: Vec<Ratio<'a>>,
}

/// Our figure divided by that of another store.
pub(crate) struct Ratio<'a> {
    pub(crate) store: &'a str,
    pub(crate) of_medians: f64,
    pub(crate) of_pairs: Spread,
}

pub(crate) fn compare<'a>(group: &'a Group<'_>) -> Vec<Comparison<'a>> {
    let of_proxy = compare_with(group, &PROXY, |system| *system == REDIS);
    let is_other = |system: &System| *system != System::Quorate && (*system != PROXY || of_proxy.is_none());
    let of_quorate = compare_with(group, &System::Quorate, is_other);
    of_quorate.into_iter().chain(of_proxy).collect()
}

fn compare_with<'a>(
    group: &'a Group<'_>,
    subject: &System,
    is_other: impl Fn(&System) -> bool,
) -> Option<Comparison<'a>> {
    let ours = &group.lines.iter().find(|line| line.row.case.system == *subject)?.row;
    let is_of_throughput = ours.is_closed();
    let figure = |run: &Run| {
        let calls = if run.case.load.is_mostly_reads() { run.reads.as_ref()? } else { &run.writes };
        Some(if is_of_throughput { calls.per_second } else { calls.latency_us.p50 })
    };
    let ratio = |Line { row, name, .. }: &'a Line<'_>| {
        let pairs = ours.values(figure).into_iter().zip(row.values(figure));
        let ratios: Vec<_> =
            pairs.map(|(ours, other)| ours / other).filter(|ratio| ratio.is_finite()).collect();
        Some(Ratio {
            store: row.runs[0].peer.as_ref().map_or(name, |peer| &peer.name),
            of_medians: ours.median(figure)? / row.median(figure)?,
            of_pairs: Spread::of(&ratios)?,
        })
    };
    let ratios: Vec<_> =
        group.lines.iter().filter(|line| is_other(&line.row.case.system)).filter_map(ratio).collect();
    (!ratios.is_empty()).then_some(Comparison { is_of_proxy: *subject == PROXY, is_of_throughput, ratios })
}
