//! Both ways to scale: the summary of `scale`, and the result of the fault `add-shard`.

use super::document::{Document, Paragraph};
use super::overview::range_title;
use super::remarks;
use super::spread::Detail;
use crate::analysis::rows::Row;
use crate::analysis::scale::{CpuUse, Line, cpu_share, resident_bytes, store_bytes};
use crate::model::plan::ReadFrom;
use crate::model::report::{Report, Run};
use crate::model::shown::Shown;
use crate::model::statistics::Spread;
use crate::model::units::{count, counted, percent, show_count, show_seconds, show_us, shown_bytes};

pub(super) fn table(document: &mut Document, report: &Report, lines: &[Line<'_>], detail: Detail) {
    let cells = |line: &Line<'_>| {
        let cell = |values: Vec<f64>, show: fn(f64) -> Shown| detail.cell(Spread::of(&values), show);
        let rates = line.row.values(|run| Some(run.calls().per_second));
        let memory = |of: fn(&Run) -> Option<f64>| {
            cell(line.row.values(|run| of(run).filter(|_| !line.reads())), |bytes| shown_bytes(bytes as u64))
        };
        vec![
            line.size(line.row.case),
            detail.main_cell(Spread::of(&rates), |rate| count(Some(rate)).into()),
            cell(line.ratios(), |ratio| Shown::rounded(ratio, 2, "×")),
            memory(store_bytes),
            memory(resident_bytes),
            cell(line.row.values(|run| cpu_share(report, run)), |share| {
                Shown::text(percent(share).to_string(), "%")
            }),
        ]
    };
    let section = |lines: &[Line<'_>]| {
        let load = &lines[0].row.case.load;
        let calls = match (lines[0].reads(), load.read_from) {
            (false, _) => {
                &format!("writes to shards of {}", counted(lines[0].row.case.replicas.into(), "replica"))
            }
            (true, ReadFrom::Leader) => "reads from the leaders",
            (true, ReadFrom::Replicas) => "session reads, spread over the replicas",
            (true, read_from) => read_from.in_words(),
        };
        let title = format!("{calls}: {} keys of {}", show_count(load.keys), load.value_bytes);
        (title, lines.iter().map(cells).collect())
    };
    let header = [
        "",
        &range_title("calls/s", &lines[0].row),
        "ratio",
        "store of a node",
        "resident in a node",
        "CPUs used",
    ];
    document.sections("", &header, groups(lines).map(section).collect());
}

/// What has limited the rates, and whether all writes were found.
pub(super) fn notes(report: &Report, lines: &[Line<'_>]) -> Vec<String> {
    let mut notes = Vec::new();
    if lines[0].row.case.capacity.is_some() {
        notes
            .push("The capacity is emulated, so ratios only show how evenly the work is divided.".to_owned());
    }
    if let Some(cpu) = CpuUse::highest(report, lines) {
        let verdict = match cpu.may_be_limit() {
            true => "The CPUs may have been the limit, so choose a lower --capacity",
            false => "The CPUs were not the limit",
        };
        let cores = counted(report.environment.cores as u64, "core");
        let all = percent(cpu.all);
        let harness = percent(cpu.harness);
        notes.push(format!(
            "{verdict}: nodes and harness used up to {all} % of {cores}, the harness {harness} % of one."
        ));
    }
    notes
}

/// The lines that are compared with each other.
fn groups<'l, 'a>(lines: &'l [Line<'a>]) -> impl Iterator<Item = &'l [Line<'a>]> {
    lines.chunk_by(|one, next| one.first.case_number == next.first.case_number)
}

/// Says how the last cluster size of each group compares with the first, in rate and memory.
pub(super) fn sentences(lines: &[Line<'_>]) -> Vec<String> {
    let of_group = |lines: &[Line<'_>]| {
        let line = lines.last().filter(|_| lines.len() > 1)?;
        let (size, first) = (line.size(line.row.case), line.size(line.first.case));
        let memory = line.ratio_of(store_bytes).zip(line.ratio_of(resident_bytes)).filter(|_| !line.reads());
        let memory = memory.map_or(String::new(), |(store, resident)| {
            format!(
                ", and a node needs {} % of the memory for its store ({} % resident)",
                percent(store),
                percent(resident)
            )
        });
        let times = remarks::times(line.ratio()?);
        let calls = line.calls();
        Some(format!("With {size}, the rate of {calls} is {times} that with {first}{memory}."))
    };
    groups(lines).filter_map(of_group).collect()
}

/// What the fault `add-shard` did in a case: medians of its repeats, but the longest pause of any.
pub(super) fn rebalance(row: &Row<'_>) -> Option<Paragraph> {
    let took = show_seconds(row.median(|run| Some(run.rebalance?.duration_s))?);
    let (shards, keys) = (row.case.started_shards(), show_count(row.case.load.keys));
    let mut sentences = vec![format!("The rebalance of {keys} keys to {shards} shards took {took}.")];
    let all = || row.runs.iter().filter_map(|run| run.rebalance);
    let Some(pause_us) = all()
        .map(|rebalance| rebalance.pause_max_us)
        .collect::<Option<Vec<_>>>()
        .and_then(|all| all.into_iter().max())
    else {
        sentences
            .push("It outlasted the load: for its pause and rate, choose a longer --duration.".to_owned());
        return Some(sentences);
    };
    let before = all().filter_map(|rebalance| rebalance.pause_max_before_us).max();
    let before = before.map_or(String::new(), |before_us| format!(" ({} before)", show_us(before_us)));
    sentences.push(format!("Meanwhile the longest call took {}{before}.", show_us(pause_us)));
    let rates =
        row.median(|run| run.rebalance?.rate_share).zip(row.median(|run| run.rebalance?.rate_after_share));
    sentences.extend(rates.map(|(during, after)| {
        format!("The rate was {} % of that before, and {} % afterwards.", percent(during), percent(after))
    }));
    Some(sentences)
}
