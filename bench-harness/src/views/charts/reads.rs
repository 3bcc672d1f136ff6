//! The charts with which a report on reads opens.

use super::bars::{Bar, BarChart, Group};
use super::chart::STYLES;
use super::panel::Panel;
use super::{Figure, dots, over_time, percentiles, short_count, significant};
use crate::analysis::rows::Row;
use crate::model::figures::{self, READS_PER_S, STALE_SHARE};

/// The latency of reads, and then what else tells their cases apart.
pub(super) fn opening(panels: &[Panel<'_>]) -> Vec<Option<Figure>> {
    let rows = || panels.iter().flat_map(|panel| &panel.rows);
    let [latency, _] = match panels {
        [panel] if panel.rows.len() <= STYLES => percentiles::latency_and_lag(panel),
        _ => dots::latency_and_lag(panels),
    };
    let may_be_stale = rows().any(|row| row.case.load.allows_stale_reads() && row.case.load.reads < 1.0);
    let mut figures = vec![latency];
    match panels {
        [panel] if panel.rows.len() == 1 && may_be_stale => figures.push(percentiles::visibility(panel)),
        [panel] if panel.rows.len() == 1 => figures.push(over_time::throughput(panel)),
        _ => {
            // An open loop that is sustained only repeats the rate that was asked for.
            if !may_be_stale || rows().any(|row| row.is_closed() || row.often(|run| !run.keeps_up())) {
                figures.push(bars(
                    panels,
                    &READS_PER_S,
                    short_count,
                    "Reads per second",
                    "The median of the runs.",
                ));
            }
            if may_be_stale {
                let percent = |share: f64| format!("{} %", significant(share * 100.0));
                let caption = "The reads that missed an acknowledged write.";
                figures.push(bars(panels, &STALE_SHARE, percent, "Stale reads", caption));
            }
        }
    }
    figures
}

/// A bar for each case. None if all would be empty.
fn bars(
    panels: &[Panel<'_>],
    figure: &figures::Figure,
    unit: fn(f64) -> String,
    title: &str,
    caption: &str,
) -> Option<Figure> {
    let group = |panel: &Panel<'_>, row: &Row<'_>| {
        let value = row.figure(figure)?;
        let text = format!("{}: {}", panel.titled(&row.name), figure.show(value));
        Some(Group { text, bars: vec![Bar { parts: vec![(value, "b2")] }] })
    };
    let groups =
        panels.iter().flat_map(|panel| panel.rows.iter().filter_map(|row| group(panel, row))).collect();
    let has_bars = panels.iter().flat_map(|panel| &panel.rows).any(|row| row.figure(figure) > Some(0.0));
    has_bars.then(|| {
        BarChart { label: "", unit, thickness: 10.0, legend: &[], groups }.figure(title.to_owned(), caption)
    })
}
