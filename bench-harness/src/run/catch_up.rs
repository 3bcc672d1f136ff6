//! Computes how long followers took to catch up, from samples of their lag.

use std::time::Duration;

use super::faults::InjectedFault;
use crate::model::plan::{Action, FaultTarget};
use crate::model::report::{CatchUp, LagSample};

/// Returns a [`CatchUp`] for each follower that lacked entries when a fault ended, for example when a paused
/// node was resumed.
///
/// Followers often lack a few entries even without faults. So each follower has a baseline: the most entries
/// that it lacked before the first fault. It has caught up once it lacks no more than that. A node that led
/// before the first fault has no baseline of its own, and gets the highest one of the other nodes.
pub(super) fn catch_ups<'a>(
    injected: &[InjectedFault],
    samples: impl Fn(u8) -> &'a [LagSample],
    nodes: &[u8],
) -> Vec<CatchUp> {
    let Some(first_s) = injected.first().map(|fault| fault.t_s) else { return Vec::new() };
    let most_before = |node: u8| {
        samples(node).iter().filter(|sample| sample.t_s < first_s).map(|sample| sample.entries).max()
    };
    let mut found = Vec::new();
    for (number, InjectedFault { t_s, action, .. }) in injected.iter().enumerate() {
        for node in nodes_released_by(action, nodes) {
            let usual =
                most_before(node).or_else(|| nodes.iter().filter_map(|other| most_before(*other)).max());
            let usual = usual.unwrap_or(0);
            // A new leader does not know what a follower lacks until the follower has answered. Until then,
            // the leader counts only the entries since its own election. So the last sample of the lag may be
            // too low, and the highest sample since the fault began is used instead.
            let held_up =
                injected[..number].iter().rfind(|earlier| action_targets_node(&earlier.action, node));
            let since_s = held_up.map_or(first_s, |fault| fault.t_s);
            let meanwhile = samples(node).iter().filter(|sample| (since_s..=*t_s).contains(&sample.t_s));
            let Some(then) = meanwhile.max_by_key(|sample| sample.entries) else { continue };
            if then.entries <= usual {
                continue;
            }
            let drained = samples(node).iter().find(|sample| sample.t_s > *t_s && sample.entries <= usual);
            let drained_s = drained.map(|sample| (sample.t_s - t_s).max(0.0));
            found.push(CatchUp { node, t_s: *t_s, entries: then.entries, bytes: then.bytes, drained_s });
        }
    }
    found
}

fn action_targets_node(action: &Action, node: u8) -> bool {
    action.nodes().contains(&FaultTarget::Node(node))
}

/// Returns the nodes that can catch up after this action, because it ends a fault of theirs. Empty if it ends
/// no fault.
fn nodes_released_by(action: &Action, nodes: &[u8]) -> Vec<u8> {
    match action {
        Action::Resume(FaultTarget::Node(node))
        | Action::Restart(FaultTarget::Node(node))
        | Action::SlowSync(FaultTarget::Node(node), Duration::ZERO)
        | Action::Volume(FaultTarget::Node(node), None) => vec![*node],
        Action::Heal => nodes.to_vec(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::faults::tests::injected;
    use super::*;

    /// One sample per second, from 0 on, with the number of entries that a follower lacked.
    fn samples(entries: &[u64]) -> Vec<LagSample> {
        let sample = |(second, entries): (usize, &u64)| LagSample {
            t_s: second as f64,
            entries: *entries,
            bytes: entries * 100,
            lag_us: 0,
        };
        entries.iter().enumerate().map(sample).collect()
    }

    /// A node is paused and resumed.
    fn paused(node: u8) -> [InjectedFault; 2] {
        [injected(1.5, &format!("pause {node}")), injected(4.5, &format!("resume {node}"))]
    }

    #[test]
    fn a_backlog_is_drained_when_the_follower_is_as_before() {
        let lacked = samples(&[5, 9, 300, 600, 900, 400, 9, 3]);
        let found = catch_ups(&paused(3), |_| &lacked[..], &[2, 3]);
        let expected = CatchUp { node: 3, t_s: 4.5, entries: 900, bytes: 90_000, drained_s: Some(1.5) };
        assert_eq!(found, [expected]);
    }

    #[test]
    fn a_run_that_ends_first_has_no_time() {
        let lacked = samples(&[5, 9, 300, 600, 900, 400]);
        let found = catch_ups(&paused(3), |_| &lacked[..], &[2, 3]);
        assert_eq!((found.len(), found[0].drained_s), (1, None));
    }

    #[test]
    fn healing_is_for_all_who_lack_something_and_nobody_else() {
        let faults = [injected(1.5, "isolate 3"), injected(4.5, "heal")];
        let (well, cut) = (samples(&[5, 9, 7, 8, 9, 2]), samples(&[5, 9, 300, 600, 900, 1]));
        let lacked = |node| if node == 3 { &cut[..] } else { &well[..] };
        let found = catch_ups(&faults, lacked, &[2, 3]);
        assert_eq!(found.iter().map(|catch_up| catch_up.node).collect::<Vec<_>>(), [3]);
        assert!(catch_ups(&[], lacked, &[2, 3]).is_empty());
    }

    #[test]
    fn a_former_leader_has_caught_up_when_it_lacks_no_more_than_the_others_did() {
        let faults = [injected(1.5, "kill 3"), injected(4.5, "restart 3")];
        let other = samples(&[5, 9, 7, 8, 9, 2, 3, 4]);
        let former = samples(&[0, 0, 0, 300, 600, 500, 8, 7]).split_off(3);
        let lacked = |node| if node == 3 { &former[..] } else { &other[..] };
        let found = catch_ups(&faults, lacked, &[2, 3]);
        let expected = CatchUp { node: 3, t_s: 4.5, entries: 600, bytes: 60_000, drained_s: Some(1.5) };
        assert_eq!(found, [expected]);
    }

    #[test]
    fn what_a_paused_follower_lacks_is_not_less_because_a_new_leader_has_not_heard_it() {
        let lacked = samples(&[5, 9, 300, 600, 20, 700, 9]);
        let found = catch_ups(&paused(3), |_| &lacked[..], &[2, 3]);
        assert_eq!((found[0].entries, found[0].drained_s), (600, Some(1.5)));
    }
}
