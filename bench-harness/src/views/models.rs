//! The summary of `models`: its tables, and which model suits what.

use super::document::Document;
use super::remarks;
use super::spread::Detail;
use crate::analysis::models::{ALL, CONNECTED, Column, Need, suitable};
use crate::model::distances::link_between;
use crate::model::plan::{Case, ReplicationModel};
use crate::model::report::{Percentile, Report};
use crate::model::shown::Shown;
use crate::model::statistics::Spread;
use crate::model::units::{
    count, counted, format_duration, listed, show_share, shown_share, shown_us, shown_without_writes, us,
};

/// A line for each model.
pub(super) fn brief(document: &mut Document, columns: &[Column<'_>]) {
    let line = |model: &Column<'_>| {
        let writes = spread(model, Column::slowest_us).zip(model.slowest_us());
        let writes = writes.map(|(spread, median)| Spread { median, ..spread });
        [
            model.replication.name.to_string(),
            Detail::Brief.main_cell(writes, shown_us),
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
    let line = |name: &str, show: fn(f64) -> Shown, of: &dyn Fn(&Column<'_>) -> Option<f64>| {
        let cell = |column: &Column<'_>| Detail::Full.cell(spread(column, of), show);
        [name.to_owned()].into_iter().chain(columns.iter().map(cell)).collect::<Vec<_>>()
    };
    let writes =
        ALL.map(|at| line(&format!("write in site {}", at + 1), shown_us, &|column| column.write_us(at)));
    let reads =
        ALL.map(|at| line(&format!("read in site {}", at + 1), shown_us, &|column| column.read_us(at)));
    let others = [
        line("copies at the ack", |copies| count(Some(copies)).into(), &|column| {
            column.figure(|metrics| metrics.copies)
        }),
        line("visible everywhere", shown_us, &|column| column.visible_us()),
        line("the same, p99", shown_us, &|column| {
            column.figure(|metrics| metrics.visible_us.known(Percentile::P99))
        }),
        line("stale reads", shown_share, &|column| column.stale_share()),
        line("lost to an earlier one", shown_share, &|column| column.lost_share()),
        line("conflicts", shown_share, &|column| column.conflict_share()),
    ];
    let mut sections = vec![(String::new(), writes.chain(reads).chain(others).collect())];
    if let Some(load) = columns.iter().find_map(|column| Some(&column.cut.as_ref()?.case.load)) {
        let [length, deadline] = [load.duration, load.deadline].map(format_duration);
        let lines = vec![
            line("in site 1", shown_share, &|column| column.went_on(0..1)),
            line("in sites 2 and 3", shown_share, &|column| column.went_on(CONNECTED)),
            line("longest pause of all", shown_without_writes, &|column| column.pause_s()),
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

/// For each need, the replication models that have met it.
pub(super) fn conclusion(columns: &[Column<'_>]) -> Vec<String> {
    let line = |(need, models): (Need, Vec<&Column<'_>>)| {
        let need = match need {
            Need::FastestWrite => "the fastest write in the slowest site",
            Need::SecondCopy => "a second copy at the acknowledgement",
            Need::NoAnomaly => "no stale read, lost write or conflict",
            Need::WritesWhenCutOff => "writes in a site that is cut off",
            Need::WritesWithoutOtherSite => "writes that go on when another site is lost",
        };
        let names: Vec<_> = models
            .iter()
            .map(|model| format!("{} ({})", model.replication.name, us(model.slowest_us())))
            .collect();
        format!("For {need}: {}.", if names.is_empty() { "none".to_owned() } else { names.join(", ") })
    };
    suitable(columns).into_iter().map(line).collect()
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
