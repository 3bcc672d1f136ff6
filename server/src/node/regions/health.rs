//! Judges what keeps shared keys from being written, read or sent.
//!
//! `quorate status`, `quorate regions` and the metrics all show this judgement. Only a leader makes it, as a follower
//! that is behind would take its own lag for that of the region.

use quorate_protocol::extension::Timestamp;
use quorate_protocol::health::{Problem, ProblemKind};
use quorate_protocol::region::{self, LAG_MS_MAX, Occupant, SKEW_MS_MAX, Stage, State};

use crate::storage::store::{Region, Store};

/// The problems of a store's region, the most important first. `bytes_max` is the memory limit.
pub(crate) fn problems(store: &Store, bytes_max: u64, now: Timestamp) -> Vec<Problem> {
    let Some(own) = store.region() else { return Vec::new() };
    let state = &own.state();
    let Some((_, own_region)) = state.roster.regions().find(|(occupant, _)| *occupant == state.own) else {
        return Vec::new();
    };
    let judge =
        Judge { own, state, own_region, free_bytes: bytes_max.saturating_sub(store.memory_bytes()), now };
    if let Some(problem) = judge.stage() {
        return vec![problem];
    }
    let others = state.roster.regions().filter(|(other, _)| *other != state.own);
    let of_links = others.flat_map(|(other, region)| {
        let lag = judge.lag(other, &region.name);
        let fills = lag.as_ref().and_then(|_| judge.fills(&region.name));
        [judge.difference(other, region), fills, judge.clock(other, &region.name).or(lag)]
    });
    let mut problems: Vec<_> =
        of_links.chain([judge.floor().or_else(|| judge.tombstones_ahead())]).flatten().collect();
    problems.sort_by_key(|problem| problem.kind as u8);
    problems
}

struct Judge<'a> {
    own: &'a Region,
    state: &'a State,
    own_region: &'a region::Region,
    free_bytes: u64,
    now: Timestamp,
}

impl Judge<'_> {
    fn stage(&self) -> Option<Problem> {
        let (name, servers) = (&self.own_region.name, self.own_region.addresses.join(","));
        if self.own.is_earlier_copy() {
            let steps = match self.state.others().next() {
                Some((other, _)) => self.replacement_commands(self.own_region, other),
                None => format!(
                    "as it is the last region, run `quorate --servers {servers} regions remove {name} --force`"
                ),
            };
            let text = format!(
                "the data of {name} is an earlier copy, so it neither takes nor sends changes: {steps}"
            );
            return some_problem(ProblemKind::RegionEarlierCopy, text);
        }
        let text = match self.state.stage {
            Stage::Copying => format!(
                "{name} is being added: run `quorate --servers {servers} regions add {name}={servers}`"
            ),
            Stage::Closed => {
                format!("{name} is being removed: run `quorate --servers {servers} regions remove {name}`")
            }
            _ => return None,
        };
        some_problem(ProblemKind::RegionWaits, text)
    }

    fn difference(&self, other: Occupant, region: &region::Region) -> Option<Problem> {
        let keys = Some(self.own.differences(other)).filter(|keys| *keys > 0)?;
        let name = &self.own_region.name;
        let other = &region.name;
        let steps = self.replacement_commands(region, self.own_region);
        let text = format!(
            "{name} and {other} differ in {keys} or more shared keys, and lag does not explain it. To keep those of \
             {name}, {steps}"
        );
        some_problem(ProblemKind::RegionDiffers, text)
    }

    /// The commands that give one region the keys of another.
    fn replacement_commands(&self, wrong: &region::Region, right: &region::Region) -> String {
        let name = &wrong.name;
        let servers = wrong.addresses.join(",");
        let others = right.addresses.join(",");
        let prefix = String::from_utf8_lossy(&self.state.roster.prefix).replace('\'', r"'\''");
        let empty = match prefix.is_empty() {
            true => "start it with empty directories".into(),
            false => format!("`quorate --servers {servers} delete --prefix '{prefix}'`"),
        };
        format!(
            "export what only {name} has, and run `quorate --servers {servers} regions remove {name} --force`, then \
             {empty}, then `quorate --servers {others} regions add {name}={servers}`, and start its replicator again"
        )
    }

    fn clock(&self, other: Occupant, other_name: &str) -> Option<Problem> {
        let seconds = self.own.link(other).ahead_ms.filter(|ms| *ms > SKEW_MS_MAX)? / 1000;
        let text = format!(
            "{} takes no changes from {other_name}, as their clocks last differed by {seconds} s: synchronise both with NTP",
            self.own_region.name
        );
        some_problem(ProblemKind::RegionClock, text)
    }

    fn floor(&self) -> Option<Problem> {
        let ahead_ms = (self.own.floor() / 1000).checked_sub(self.now).filter(|ms| *ms > SKEW_MS_MAX)?;
        let text = format!(
            "{} timestamps all writes {} s ahead of its clock, so the later write may lose a conflict: set the clock. If it \
             is right, wait that long, or remove all regions and add them again",
            self.own_region.name,
            ahead_ms / 1000
        );
        some_problem(ProblemKind::RegionClock, text)
    }

    /// Purges keep other tombstones below half of the spare memory, unless a region is away.
    fn tombstones_ahead(&self) -> Option<Problem> {
        let ahead_ms = Some(self.own.stamps_ahead_ms(self.now)).filter(|ms| *ms > SKEW_MS_MAX)?;
        let percent = self.tombstone_percent().filter(|percent| *percent >= 75)?;
        let text = format!(
            "tombstones take {percent} % of the spare memory of {}, and those from a wrong clock stay for up to {} s: if \
             this lasts, raise --memory-mib, or remove all regions and add them again",
            self.own_region.name,
            ahead_ms / 1000
        );
        some_problem(ProblemKind::RegionClock, text)
    }

    fn tombstone_percent(&self) -> Option<u64> {
        let bytes = self.own.tombstone_bytes();
        (100 * bytes).checked_div(bytes.saturating_add(self.free_bytes))
    }

    fn lag(&self, other: Occupant, other_name: &str) -> Option<Problem> {
        let name = &self.own_region.name;
        let peer = self.state.peer(other)?;
        let link = self.own.link(other);
        let text = if peer.lag_ms(self.now).is_some_and(|ms| ms <= LAG_MS_MAX) {
            link.taken_at.filter(|at| at.abs_diff(self.now) > LAG_MS_MAX)?;
            format!(
                "the changes of {name} do not reach {other_name}: check the replicator of {name}, and the status of \
                 {other_name}"
            )
        } else if link.swept > peer.merged {
            format!(
                "{name} lags behind {other_name}, as its memory has been full: if this lasts, raise --memory-mib"
            )
        } else {
            format!(
                "{name} lags behind {other_name}: does `quorate regions replicate` run there, and is the link fast enough?"
            )
        };
        some_problem(ProblemKind::RegionLags, text)
    }

    /// Warns once tombstones have a quarter of the memory that the keys leave. That is a quarter of the time, too.
    fn fills(&self, other_name: &str) -> Option<Problem> {
        let percent = self.tombstone_percent().filter(|percent| *percent >= 25)?;
        let text = format!(
            "tombstones that wait for {other_name} take {percent} % of the spare memory of {}, which refuses new keys at \
             100 %: bring {other_name} back, raise --memory-mib, or run `quorate --servers {} regions remove \
             {other_name} --force`",
            self.own_region.name,
            self.own_region.addresses.join(",")
        );
        some_problem(ProblemKind::RegionFills, text)
    }
}

fn some_problem(kind: ProblemKind, text: String) -> Option<Problem> {
    Some(Problem::new(kind, None, text))
}
