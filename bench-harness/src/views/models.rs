//! The summary of `models`: its tables, and which model suits what.

use super::document::Document;
use super::remarks;
use super::spread::Detail;
use crate::analysis::models::{ALL, CONNECTED, Column};
use crate::model::floor::link_between;
use crate::model::plan::{Case, ReplicationModel};
use crate::model::report::{Percentile, Report};
use crate::model::statistics::Spread;
use crate::model::units::{
    NOT_MEASURED, count, counted, format_duration, listed, show_share, us, without_writes,
};

/// Writes go on during a cut if at least this share of them is acknowledged.
const AVAILABLE_SHARE_MIN: f64 = 0.99;

/// A line for each model.
pub(super) fn brief(document: &mut Document, columns: &[Column<'_>]) {
    let line = |model: &Column<'_>| {
        let writes = spread(model, Column::slowest_us).zip(model.slowest_us());
        let writes = writes.map(|(spread, median)| Spread { median, ..spread });
        [
            model.replication.name.to_string(),
            Detail::Brief.main_cell(writes, |time| us(Some(time))),
            us(model.visible_us()),
            show_share(model.stale_share()),
            show_share(model.lost_share()),
            show_share(model.conflict_share()),
        ]
    };
    let header = [
        "",
        "median write in the slowest site",
        "visible everywhere",
        "stale reads",
        "lost writes",
        "conflicts",
    ];
    document.table("", header, columns.iter().map(line));
}

fn spread<'a>(column: &Column<'a>, of: impl Fn(&Column<'a>) -> Option<f64>) -> Option<Spread> {
    Spread::of(&Vec::from_iter(column.repeats().filter_map(|repeat| of(&repeat))))
}

/// A line for each figure.
pub(super) fn full(document: &mut Document, report: &Report, columns: &[Column<'_>]) {
    let line = |name: &str, show: fn(Option<f64>) -> String, of: &dyn Fn(&Column<'_>) -> Option<f64>| {
        let cell = |column: &Column<'_>| Detail::Full.cell(spread(column, of), |value| show(Some(value)));
        [name.to_owned()].into_iter().chain(columns.iter().map(cell)).collect::<Vec<_>>()
    };
    let writes = ALL.map(|at| line(&format!("write in site {}", at + 1), us, &|column| column.write_us(at)));
    let reads = ALL.map(|at| line(&format!("read in site {}", at + 1), us, &|column| column.read_us(at)));
    let others = [
        line("copies at the ack", count, &|column| column.figure(|metrics| metrics.copies)),
        line("visible everywhere", us, &|column| column.visible_us()),
        line("the same, p99", us, &|column| {
            column.figure(|metrics| metrics.visible_us.known(Percentile::P99))
        }),
        line("stale reads", show_share, &|column| column.stale_share()),
        line("lost to an earlier one", show_share, &|column| column.lost_share()),
        line("conflicts", show_share, &|column| column.conflict_share()),
    ];
    let mut sections = vec![(String::new(), writes.chain(reads).chain(others).collect())];
    if let Some(load) = columns.iter().find_map(|column| Some(&column.cut.as_ref()?.case.load)) {
        let [length, deadline] = [load.duration, load.deadline].map(format_duration);
        let lines = vec![
            line("in site 1", show_share, &|column| column.went_on(0..1)),
            line("in sites 2 and 3", show_share, &|column| column.went_on(CONNECTED)),
            line("longest pause of all", pause, &|column| column.pause_s()),
        ];
        sections.push((
            format!("writes acknowledged within {deadline} while site 1 is cut off for {length}"),
            lines,
        ));
    }
    let names: Vec<_> = columns.iter().map(|column| column.replication.name.to_string()).collect();
    let header: Vec<_> = [""].into_iter().chain(names.iter().map(String::as_str)).collect();
    document.sections(&caption(columns[0].row.case), &header, sections);

    columns.iter().filter_map(|column| cost_of_regions(column, report)).for_each(|text| document.text(text));
    let skew = format_duration(columns[0].replication.clock_skew);
    document.note(format!(
        "Times are medians from the start of a call. The one leader is in site 1. \
         The clock of the client in site 3 is {skew} late, and only leaderless writes use it. \
         Multi-leader uses the clocks of the nodes, and none of those is late."
    ));
    document.note(remarks::conditions(report));
}

pub(super) fn caption(case: &Case) -> String {
    let links = [(1, 2), (1, 3), (2, 3)]
        .map(|(one, other)| format!("{} from {one} to {other}", link_between(&case.links, one, other)));
    format!("{}; each way {}", counted(case.load.keys, "key"), listed(&links))
}

fn pause(seconds: Option<f64>) -> String {
    seconds.map_or(NOT_MEASURED.to_owned(), without_writes)
}

/// For each need, the replication models that have met it. Those with the fastest writes come first.
pub(super) fn conclusion(columns: &[Column<'_>]) -> Vec<String> {
    let mut models: Vec<_> =
        columns.iter().filter(|column| column.replication.name != ReplicationModel::Unshared).collect();
    let slowest = |column: &Column<'_>| column.slowest_us().unwrap_or(f64::INFINITY);
    models.sort_by(|one, other| slowest(one).total_cmp(&slowest(other)));
    let line = |need: &str, has_met: &dyn Fn(&Column<'_>) -> Option<bool>| {
        let judged: Vec<_> = models.iter().filter_map(|column| Some((column, has_met(column)?))).collect();
        let named =
            |column: &Column<'_>| format!("{} ({})", column.replication.name, us(column.slowest_us()));
        let fit: Vec<_> =
            judged.iter().filter(|(_, has_met)| *has_met).map(|(column, _)| named(column)).collect();
        let fit = if fit.is_empty() { "none".to_owned() } else { fit.join(", ") };
        (!judged.is_empty()).then(|| format!("For {need}: {fit}."))
    };
    let lines = [
        line("the fastest write in the slowest site", &|column| {
            Some(column.slowest_us()? <= slowest(models[0]))
        }),
        line("a second copy at the acknowledgement", &|column| {
            Some(column.figure(|metrics| metrics.copies)? >= 2.0)
        }),
        // Only linearizable models qualify. Other models may avoid anomalies in a short run, but only by chance.
        line("no stale read, lost write or conflict", &|column| {
            let is_linearizable =
                matches!(column.replication.name, ReplicationModel::Leader | ReplicationModel::Abd);
            Some(
                is_linearizable
                    && column.stale_share()? + column.lost_share()? + column.conflict_share()? == 0.0,
            )
        }),
        line("writes in a site that is cut off", &|column| {
            Some(column.went_on(0..1)? >= AVAILABLE_SHARE_MIN)
        }),
        line("writes that go on when another site is lost", &|column| {
            Some(column.went_on(CONNECTED)? >= AVAILABLE_SHARE_MIN)
        }),
    ];
    lines.into_iter().flatten().collect()
}

/// What multi-leader adds to a write of nodes that share nothing.
fn cost_of_regions(column: &Column<'_>, report: &Report) -> Option<String> {
    let cost = column.row.cost.filter(|_| column.replication.name == ReplicationModel::MultiLeader)?;
    let baseline = &report.plan.cases.get(cost.baseline)?.system;
    let ratio = cost.p50_us.relative().map(|added| 1.0 + added);
    Some(format!(
        "A write in a region takes {:.2} ± {} as long as with {baseline}, in {} pairs.",
        ratio.amount,
        remarks::times(ratio.high - ratio.amount),
        cost.p50_us.pairs
    ))
}
