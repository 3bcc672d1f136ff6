//! What `compare` has found between two reports, or among the runs of one.

use super::document::{Block, Document};
use crate::analysis::compare::{Comparison, EqualRuns, FigureComparison, Verdict};
use crate::model::units::{self, NOT_MEASURED, counted, show_count};

const EXPLANATION: [(&str, &str); 3] = [
    ("noise", "how much equal runs of A differ: highest minus lowest value, as a fraction of the median"),
    ("may be chance", "equal runs differ as much; more repeats may still show a change"),
    ("lag, seen", "of the follower that was slowest in each run; CPU time and disk are the leader's"),
];

const DRIFT: &str = "\
If the machine got slower between A and B, that looks like a change, too. bench-harness compare --against PATH \
measures two builds alternately, so that drift cancels.";

const EQUAL_EXPLANATION: [(&str, &str); 3] = [
    ("spread", "highest minus lowest value, as a fraction of the median"),
    ("random", "how often two random groups of equal runs differ, which is only chance"),
    (
        "by time",
        "how often two groups differ that were measured one after the other. If they differ more often than \
         random groups, the machine's speed drifts, and two reports differ by as much",
    ),
];

/// The result, and the figures that differ. If `all` is true, the other figures follow, too.
pub fn of_reports(comparison: &Comparison, all: bool) -> Document {
    let mut document = Document::default();
    let names = [format!("A: {}", comparison.before), format!("B: {}", comparison.after)];
    let alone = [("A", &comparison.only_before), ("B", &comparison.only_after)];
    let alone = alone
        .iter()
        .flat_map(|(name, cases)| cases.iter().map(move |case| format!("in {name} alone: {case}")));
    document.list(names.into_iter().chain(comparison.remarks.iter().map(ToString::to_string)).chain(alone));
    // If there were too few runs for any verdict, all figures are shown.
    let is_judged = comparison.figures_judged > 0;
    let shows_all = all || !is_judged;
    for case in &comparison.cases {
        let figures: Vec<_> = case.figures.iter().filter(|figure| shows_all || figure.differs()).collect();
        let remarks: Vec<_> =
            case.remarks.iter().filter(|remark| remark.warning || !figures.is_empty()).collect();
        if figures.is_empty() && remarks.is_empty() {
            continue;
        }
        document.add(Block::Heading(case.case.clone()));
        let [before, after] = case.runs.map(|runs| counted(runs as u64, "run"));
        let runs = shows_all.then(|| format!("{before} of A, {after} of B"));
        document.list(runs.into_iter().chain(remarks.into_iter().map(ToString::to_string)));
        let lines = figures.into_iter().map(|figure| row(figure, comparison.tolerance, shows_all));
        document.table("", ["", "A", "B", "change", "noise", "result"], lines);
    }
    if all {
        document.add(Block::Terms(EXPLANATION.into()));
        document.note(DRIFT);
    } else if is_judged {
        document.note("--all also shows the other metrics.");
    }
    if is_judged {
        document.note(method(comparison.alpha));
    }
    document.text(result(comparison));
    document
}

/// The result of the comparison in one sentence.
fn result(comparison: &Comparison) -> String {
    if comparison.figures_judged == 0 {
        return "no verdict: too few runs to tell a change from chance".to_owned();
    }
    let figures =
        || comparison.cases.iter().flat_map(|case| case.figures.iter().map(move |figure| (case, figure)));
    let differing: Vec<_> = figures().filter(|(_, figure)| figure.differs()).collect();
    let worse = differing.iter().filter(|(_, figure)| figure.verdict == Verdict::Worse).count();
    let judged = counted(comparison.figures_judged as u64, "metric");
    let unjudged = figures().count() - comparison.figures_judged;
    let result = match differing[..] {
        [] => format!("no difference could be shown in {judged}"),
        [(case, figure)] => format!("1 of {judged} differs: {}", figure.in_words(case)),
        _ => {
            let better = differing.len() - worse;
            let how = match (worse, better) {
                (_, 0) => "all got worse".to_owned(),
                (0, _) => "all got better".to_owned(),
                _ => format!("{worse} got worse, {better} better"),
            };
            format!("{} of {judged} differ: {how}", differing.len())
        }
    };
    if unjudged > 0 {
        format!("{result}; {unjudged} more metrics have too few runs to compare")
    } else {
        result
    }
}

fn row(figure: &FigureComparison, tolerance: f64, all: bool) -> [String; 6] {
    let [before, after] = figure.median.map(|median| figure.of.show(median));
    let result = match figure.verdict {
        Verdict::Better => "better",
        Verdict::Worse if figure.is_worse_than(tolerance) => "WORSE",
        Verdict::Worse => "tolerated",
        Verdict::NoDifferenceShown => "may be chance",
        Verdict::NoVerdict => "too few runs",
    };
    [
        figure.of.name(),
        before,
        after,
        figure.change_of_medians().map_or(NOT_MEASURED.to_owned(), change),
        figure.spread_before.filter(|_| all).map_or(NOT_MEASURED.to_owned(), percent),
        result.to_owned(),
    ]
}

/// How much the repeated runs of each case differ.
pub fn of_equal_runs(equal: &EqualRuns) -> Document {
    let mut document = Document::default();
    let left_out = equal.left_out.iter().map(|case| format!("too few runs: {case}"));
    document.list(
        [format!("{}: groups of {} equal runs", equal.report, equal.group_runs)].into_iter().chain(left_out),
    );
    for case in &equal.cases {
        document.add(Block::Heading(case.case.clone()));
        let (random, by_time) =
            (format!("random of {}", equal.splits), format!("by time of {}", case.pairs_by_time));
        let lines = case.figures.iter().map(|figure| {
            let spread = figure.spread.map_or(NOT_MEASURED.to_owned(), percent);
            let [called, by_time] = [figure.called, figure.called_by_time].map(|called| called.to_string());
            [figure.of.name(), figure.of.show(figure.median), spread, called, by_time]
        });
        document.table(&counted(case.runs as u64, "run"), ["", "median", "spread", &random, &by_time], lines);
    }
    document.add(Block::Terms(EQUAL_EXPLANATION.into()));
    document.note(method(equal.alpha));
    document.text(equal_result(equal));
    document
}

/// Says how often groups of runs of the same case seemed to differ, and whether the machine's speed drifts.
fn equal_result(equal: &EqualRuns) -> String {
    let [random, by_time] = [equal.random_groups(), equal.consecutive_groups()];
    let result = format!(
        "{} of {} metrics of equal runs differ",
        random.differing,
        show_count(random.compared as u64)
    );
    if !equal.drifts() {
        return result;
    }
    format!(
        "{result}, but {} of {} between groups that were measured one after the other: the machine's speed drifts",
        by_time.differing,
        show_count(by_time.compared as u64)
    )
}

fn method(alpha: f64) -> String {
    format!(
        "Method: Mann-Whitney U test and t test with Holm's correction, at {} %.",
        (alpha * 1e6).round() / 1e4
    )
}
/// Formats a change: `+3.2 %`.
fn change(part: f64) -> String {
    format!("{}{}", if part < 0.0 { "-" } else { "+" }, percent(part.abs()))
}

fn percent(part: f64) -> String {
    format!("{} %", units::percent(part))
}
