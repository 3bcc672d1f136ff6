use super::*;
use crate::model::figures::{COMPARED, WRITES_PER_S};
use crate::model::report::{Run, sample};
use crate::model::statistics::noisy;
use crate::views::comparison::of_reports;
use crate::views::markdown;
use crate::views::terminal::{self, WIDTH, WIDTH_MAX};

/// The figures to which these tests add random noise.
const NOISY: [&str; 3] = ["writes_per_s", "write_p50_us", "write_p99_us"];

/// A report with `repeats` runs of each case. The seed determines the noise of the measured values.
fn repeated(repeats: u32, seed: u64) -> Report {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut report = sample::whole();
    let runs = std::mem::take(&mut report.runs);
    report.plan.repeats = repeats;
    for repeat in 1..=repeats {
        for run in &runs {
            let mut run = Run { repeat, ..run.clone() };
            let latency = &mut run.writes.latency_us;
            for figure in [&mut run.writes.per_second, &mut latency.p50, &mut latency.p99] {
                *figure = noisy(&mut random, *figure, 0.03);
            }
            report.runs.push(run);
        }
    }
    report
}

fn slowed(mut report: Report, quorum: u8, by: f64) -> Report {
    for run in report.runs.iter_mut().filter(|run| run.case.quorum == quorum) {
        run.writes.per_second /= by;
        run.writes.latency_us.p50 *= by;
    }
    report
}

fn compared_with(
    before: &Report,
    after: &Report,
    figures: &[Figure],
    tolerance: f64,
) -> Result<Comparison, Failure> {
    Comparison::of(["a".to_owned(), "b".to_owned()], [before, after], figures, 0.01, tolerance)
}

impl Comparison {
    fn text(&self, all: bool, width: usize) -> String {
        terminal::render(&of_reports(self, all), width)
    }
}

fn compared(before: &Report, after: &Report) -> Comparison {
    compared_with(before, after, &COMPARED, 0.0).unwrap()
}

fn figure<'a>(comparison: &'a Comparison, quorum: usize, key: &str) -> &'a FigureComparison {
    comparison.cases[quorum - 1].figures.iter().find(|figure| figure.of.key() == key).unwrap()
}

#[test]
fn what_got_a_fifth_slower_is_worse_and_fails_the_comparison() {
    let comparison = compared(&repeated(5, 1), &slowed(repeated(5, 2), 2, 1.25));
    for key in ["writes_per_s", "write_p50_us"] {
        let slower = figure(&comparison, 2, key);
        assert_eq!((slower.verdict, slower.p), (Verdict::Worse, Some(2.0 / 252.0)), "{slower:?}");
        let [low, high] = slower.interval.unwrap();
        assert!((low..=high).contains(&slower.change.unwrap()) && low * high > 0.0, "{slower:?}");
        assert!(slower.spread_before.is_some_and(|spread| spread > 0.0), "{slower:?}");
        assert_eq!(figure(&comparison, 1, key).verdict, Verdict::NoDifferenceShown);
    }
    let Err(Failure::Worse(what)) = comparison.end() else { panic!("it passed") };
    assert!(what.starts_with("2 metrics got worse: writes/s at n = 2 fell by "), "{what}");
    assert_eq!(what.lines().count(), 1, "{what}");
}

#[test]
fn the_first_line_is_the_result_and_only_what_differs_follows() {
    let (before, after) = (repeated(5, 1), slowed(repeated(5, 2), 2, 1.25));
    let text = |before: &Report, after: &Report| compared(before, after).text(false, WIDTH_MAX);
    let equal = text(&before, &repeated(5, 2));
    let result = "no difference could be shown in 42 metrics\n";
    assert!(equal.ends_with(result) && !equal.contains("write p50"), "{equal}");
    assert!(equal.lines().nth_back(1).unwrap().starts_with("Method: "), "{equal}");

    let several = text(&before, &after);
    assert!(several.ends_with("2 of 42 metrics differ: all got worse\n"), "{several}");
    assert!(several.contains("write p50") && several.contains("quorum 2 of 3"), "{several}");
    assert!(!several.contains("write p99") && !several.contains("quorum 1 of 3"), "{several}");

    let mut larger = before.clone();
    let nodes = larger.runs.iter_mut().filter(|run| run.case.quorum == 2).flat_map(|run| &mut run.nodes);
    nodes.for_each(|node| node.disk_bytes_per_write = node.disk_bytes_per_write.map(|bytes| bytes * 1.13));
    let one = text(&before, &larger);
    let result = "1 of 42 metrics differs: disk bytes per write at n = 2 rose by 13 %\n";
    assert!(one.ends_with(result), "{one}");
    let row = one.lines().find(|line| line.starts_with("disk bytes")).unwrap();
    let row: Vec<_> = row.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect();
    assert_eq!(row, ["disk bytes per write", "212 B", "240 B", "+13 %", "WORSE"]);
}

#[test]
fn a_change_has_the_sign_and_the_size_that_follow_from_the_medians() {
    let time = "write_p99_us".parse::<Figure>().unwrap();
    let comparison = FigureComparison::of(time, &[2.0, 4.0, 9.0], &[1.0, 5.0, 7.0], 0.01).unwrap();
    assert_eq!((comparison.median, comparison.change_of_medians()), ([4.0, 5.0], Some(0.25)));
    assert!(comparison.change.unwrap() < 0.0, "the Hodges-Lehmann estimate has the other sign here");
    let same = FigureComparison::of(time, &[5.0; 5], &[5.0; 5], 0.01).unwrap();
    assert_eq!((same.change_of_medians(), same.differs()), (Some(0.0), false));
}

#[test]
fn of_a_hundred_figures_of_equal_runs_at_most_one_differs() {
    let reports: Vec<_> = (0..sample::sample_or_all(8, 20)).map(|seed| repeated(5, seed)).collect();
    let mut figures = 0;
    let mut differing = 0;
    for (index, before) in reports.iter().enumerate() {
        for after in &reports[index + 1..] {
            let comparison = compared(before, after);
            let compared: Vec<_> = comparison.cases.iter().flat_map(|case| &case.figures).collect();
            figures += compared.iter().filter(|figure| NOISY.contains(&figure.of.key().as_str())).count();
            differing += compared.iter().filter(|figure| figure.differs()).count();
        }
    }
    let pairs = reports.len() * (reports.len() - 1) / 2;
    assert!(figures == pairs * 9 && differing * 100 <= figures, "{differing} of {figures} differ");
}

#[test]
fn what_got_better_or_is_tolerated_fails_nothing() {
    let (slow, fast) = (slowed(repeated(5, 2), 2, 1.25), repeated(5, 1));
    let better = compared(&slow, &fast);
    assert_eq!(figure(&better, 2, "writes_per_s").verdict, Verdict::Better);
    assert_eq!(figure(&better, 2, "write_p50_us").verdict, Verdict::Better);
    assert!(better.end().is_ok());
    let tolerant = compared_with(&fast, &slow, &COMPARED, 0.5).unwrap();
    assert_eq!(figure(&tolerant, 2, "writes_per_s").verdict, Verdict::Worse);
    assert!(tolerant.end().is_ok());
    assert!(tolerant.text(false, WIDTH_MAX).contains("tolerated"));
}

#[test]
fn single_runs_get_no_verdict_however_much_they_differ() {
    let comparison = compared(&repeated(1, 1), &slowed(repeated(1, 2), 2, 10.0));
    let slower = figure(&comparison, 2, "writes_per_s");
    assert_eq!((slower.verdict, slower.p, slower.interval), (Verdict::NoVerdict, None, None));
    assert_eq!((slower.runs_lacking, slower.spread_before), ([4, 4], None));
    assert_eq!(comparison.figures_judged, 0);
    assert!(comparison.end().is_ok());
    assert!(comparison.warning().unwrap().contains("--repeats 5"));
    let text = comparison.text(false, WIDTH_MAX);
    assert!(text.lines().last().unwrap().starts_with("no verdict: too few runs"), "{text}");
    assert!(text.contains("writes/s") && text.contains("1 run of A, 1 run of B"), "{text}");
}

#[test]
fn false_alarms_are_expected_as_seldom_as_alpha_says_however_many_figures_there_are() {
    let comparison = compared(&repeated(5, 1), &repeated(5, 2));
    assert_eq!(comparison.figures_judged, 3 * comparison.cases[0].figures.len());
    assert_eq!(comparison.false_alarms_expected, 0.01);
    let chosen = [WRITES_PER_S];
    assert_eq!(compared_with(&repeated(5, 1), &repeated(5, 2), &chosen, 0.0).unwrap().figures_judged, 3);
}

#[test]
fn cases_of_one_report_alone_are_named_and_reports_without_a_common_case_refused() {
    let (mut before, mut after) = (repeated(5, 1), repeated(5, 2));
    before.runs.retain(|run| run.case.quorum < 3);
    after.runs.retain(|run| run.case.quorum > 1);
    let comparison = compared(&before, &after);
    assert_eq!(comparison.cases.len(), 1);
    assert!(comparison.only_before[0].starts_with("quorum 1 of 3"));
    assert!(comparison.only_after[0].starts_with("quorum 3 of 3"));
    after.runs.retain(|run| run.case.quorum == 3);
    let Err(Failure::WrongUse(advice)) = compared_with(&before, &after, &COMPARED, 0.0) else {
        panic!("they have nothing in common")
    };
    assert!(advice.contains("no case in common: one measured \"quorum 1 of 3"), "{advice}");
}

#[test]
fn a_figure_of_one_report_alone_is_a_remark() {
    let (before, mut after) = (repeated(5, 1), repeated(5, 2));
    after.runs.iter_mut().for_each(|run| run.nodes.clear());
    let comparison = compared(&before, &after);
    assert!(
        comparison.cases[0].remarks.iter().any(|remark| remark.text == "memory peak was measured in A alone")
    );
    assert!(comparison.cases[0].figures.iter().all(|figure| figure.of.key() != "memory_peak_bytes"));
}

#[test]
fn a_figure_that_was_zero_has_a_verdict_and_no_ratio() {
    let disk = "leader_disk_bytes_per_write".parse::<Figure>().unwrap();
    let comparison = FigureComparison::of(disk, &[0.0; 5], &[10.0; 5], 0.01).unwrap();
    assert_eq!((comparison.verdict, comparison.change), (Verdict::Worse, None));
    assert!(comparison.is_worse_than(0.5));
    let unchanged = FigureComparison::of(disk, &[0.0; 5], &[0.0; 5], 0.01).unwrap();
    assert_eq!((unchanged.verdict, unchanged.p), (Verdict::NoDifferenceShown, Some(1.0)));
}

#[test]
fn a_table_fits_the_terminal() {
    let mut after = slowed(repeated(5, 2), 2, 100.0);
    after.environment.cores = 64;
    for comparison in [compared(&repeated(5, 1), &after), compared(&repeated(2, 1), &after)] {
        for (all, width) in [(false, WIDTH), (true, WIDTH), (true, WIDTH_MAX)] {
            let text = comparison.text(all, width);
            assert!(text.contains("WARNING: DIFFERENT MACHINES") && text.contains("change"), "{text}");
            for line in text.lines() {
                assert!(line.trim_end().chars().count() <= width, "{line}");
            }
        }
    }
}

#[test]
fn a_page_has_a_heading_and_a_table_for_each_case() {
    let page = markdown::render(&of_reports(&compared(&repeated(5, 1), &repeated(5, 2)), true));
    assert_eq!(page.lines().filter(|line| line.starts_with("### quorum")).count(), 3);
    assert!(page.contains("| writes/s") && page.contains("| --: "), "{page}");
}

#[test]
fn json_has_a_schema_and_names_every_figure() {
    let comparison = compared(&repeated(5, 1), &slowed(repeated(5, 2), 2, 1.25));
    let json: serde_json::Value = serde_json::from_str(&crate::views::json(&comparison)).unwrap();
    assert_eq!(json["schema"], 1);
    let slower = &json["cases"][1]["figures"][0];
    assert_eq!(slower["figure"], "writes_per_s");
    assert_eq!((&slower["verdict"], &slower["better"]), (&"worse".into(), &"higher".into()));
    assert_eq!(slower["runs"], serde_json::json!([5, 5]));
    let same = &json["cases"][0]["figures"][0];
    assert_eq!(same["verdict"], "no_difference_shown");
}

#[test]
fn a_percentile_of_too_few_calls_is_called_unreliable() {
    let (before, mut after) = (repeated(5, 1), repeated(5, 2));
    after.runs[0].writes.latency_us.count = 2_000;
    let text = compared_with(&before, &after, &COMPARED, 0.0).unwrap().text(true, WIDTH_MAX);
    assert!(text.contains("too few calls for a reliable write p99.9"), "{text}");
}
