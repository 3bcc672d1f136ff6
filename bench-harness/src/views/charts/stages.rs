//! The chart of the stages that make up the lag of each follower.

use super::bars::{Bar, BarChart, Group};
use super::panel::Panel;
use super::{Figure, short_us};
use crate::model::report::Follower;
use crate::model::units::us;

/// The stages in their order, each with its CSS class.
const STAGES: [(&str, &str); 5] = [
    ("queue at the leader", "b0"),
    ("network", "b1"),
    ("wait for the disk", "b2 pale"),
    ("write and sync", "b2"),
    ("apply, after the lag", "b3"),
];

pub(super) fn figure(panel: &Panel<'_>) -> Option<Figure> {
    let followers = panel
        .rows
        .iter()
        .flat_map(|row| row.typical().followers.iter().filter_map(|follower| bar(follower, &row.name)));
    let groups: Vec<_> = followers.collect();
    let chart =
        BarChart { label: "mean time per write", unit: short_us, thickness: 10.0, legend: &STAGES, groups };
    let caption = "The longest stage is where to look first.";
    (!chart.groups.is_empty()).then(|| chart.figure(panel.titled("Stages of the lag"), caption))
}

/// None if the follower acknowledged nothing.
fn bar(follower: &Follower, case: &str) -> Option<Group> {
    let stages = follower.stages.as_ref()?;
    let [queue, network, disk, apply] =
        [&stages.queue_us, &stages.network_us, &stages.disk_us, &stages.apply_us].map(|stage| stage.mean);
    let sync = stages.sync_us.mean.min(disk);
    let lag = us(Some(queue + network + disk));
    let parts = [queue, network, disk - sync, sync, apply].into_iter().zip(STAGES.map(|(_, class)| class));
    Some(Group {
        text: format!("{case}, node {}: lag {lag}, then apply {}", follower.node, us(Some(apply))),
        bars: vec![Bar { parts: parts.collect() }],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::report::sample::run;

    #[test]
    fn the_bar_of_a_lag_has_the_stages_in_order_and_names_their_sum() {
        let mut follower = run(2).followers.remove(0);
        let stages = follower.stages.as_mut().unwrap();
        stages.queue_us.mean = 40.0;
        stages.network_us.mean = 160.0;
        stages.disk_us.mean = 500.0;
        (stages.sync_us.mean, stages.apply_us.mean) = (220.0, 300.0);
        let Group { text, bars } = bar(&follower, "n = 2").unwrap();
        assert_eq!(
            bars[0].parts,
            [(40.0, "b0"), (160.0, "b1"), (280.0, "b2 pale"), (220.0, "b2"), (300.0, "b3")]
        );
        assert_eq!(text, "n = 2, node 2: lag 700 µs, then apply 300 µs");
    }
}
