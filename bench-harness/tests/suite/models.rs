//! Tests of `models`, with real processes.

use std::path::Path;
use std::process::{Command, Output};

use bench_harness::model::plan::{ReplicationModel, System};
use bench_harness::model::report::{ModelMetrics, Report, Run};

use crate::support::{PROGRAM, nodes_of, saved, text};

fn models(directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(PROGRAM);
    command.arg("models").args(arguments.split(' '));
    command.arg("--output").arg(directory.join("out")).arg("--data-dir").arg(directory.join("data"));
    command.output().unwrap()
}

fn run_of(report: &Report, style: ReplicationModel, is_cut: bool) -> (&Run, &ModelMetrics) {
    let is_wanted = |run: &&Run| {
        matches!(run.case.system, System::ReplicationModel(replication) if replication.name == style)
            && run.case.faults.is_empty() != is_cut
    };
    let run = report.runs.iter().find(is_wanted).unwrap();
    (run, run.style.as_ref().unwrap())
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_late_clock_loses_writes_only_in_one_round_and_only_regions_write_while_they_are_cut_off() {
    let directory = tempfile::tempdir().unwrap();
    // A write can only lose against one that took less time than the clock is late.
    let sites = "--link 2=2ms --link 3=4ms --clock-skew 10s";
    let output = models(directory.path(), &format!("{sites} --keys 2 --rate 100 --duration 1500ms --cut 1s"));
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = saved(directory.path());
    assert!(nodes_of(directory.path()).is_empty());

    let (_, one_round) = run_of(&report, ReplicationModel::Leaderless, false);
    assert!(one_round.lost_writes > 0, "{one_round:?}");
    for (style, is_cut) in [ReplicationModel::Leader, ReplicationModel::Abd]
        .into_iter()
        .flat_map(|model| [(model, false), (model, true)])
    {
        let (_, figures) = run_of(&report, style, is_cut);
        assert_eq!((figures.lost_writes, figures.stale_reads, figures.conflicts), (0, 0, 0), "{style}");
    }
    let (_, unshared) = run_of(&report, ReplicationModel::Unshared, false);
    assert!(unshared.stale_reads > 0 && unshared.visible_us.count == 0, "{unshared:?}");

    for style in [
        ReplicationModel::Leader,
        ReplicationModel::MultiLeader,
        ReplicationModel::Leaderless,
        ReplicationModel::Abd,
    ] {
        let ((run, figures), (cut_run, cut)) = (run_of(&report, style, false), run_of(&report, style, true));
        for verified in [run, cut_run].map(|run| run.verified.as_ref().unwrap()) {
            assert!(verified.is_clean(), "{style}: {verified:?}");
        }
        assert!(
            figures.places.iter().all(|place| place.write_us.count > 0 && place.read_us.count > 0),
            "{style}"
        );
        assert!(figures.visible_us.count > 0, "{style}");
        let is_local = style == ReplicationModel::MultiLeader;
        assert_eq!(figures.copies.unwrap() < 2.0, is_local, "{style}");
        assert_eq!((cut.places[0].write_us.count > 0, cut.conflicts > 0), (is_local, is_local), "{style}");
    }

    let printed = text(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(printed.contains("For writes in a site that is cut off:"), "{printed}");
    let safe = printed
        .split("For no stale read, lost write or conflict:")
        .nth(1)
        .unwrap()
        .split("For")
        .next()
        .unwrap();
    assert!(
        safe.contains("one leader (") && safe.contains("ABD (") && !safe.contains("leaderless ("),
        "{safe}"
    );
    let page = std::fs::read_to_string(directory.path().join("out/report.html")).unwrap();
    assert!(page.contains("<h1>Replication models") && page.contains("one leader: 0 % stale, 0 % lost"));
    assert!(page.contains("one leader, node 1 cut off"), "the details name the cut");

    // A run that happens to see no fault must not recommend a replication model that has them.
    let mut lucky = report.clone();
    for figures in lucky.runs.iter_mut().filter_map(|run| run.style.as_mut()) {
        figures.lost_writes = 0;
        figures.stale_reads = 0;
        figures.conflicts = 0;
    }
    let page = bench_harness::views::page(&lucky);
    let safe = page.lines().find(|line| line.contains("For no stale read")).unwrap();
    assert!(safe.contains("ABD") && !safe.contains("leaderless (") && !safe.contains("multi"), "{safe}");
}

#[test]
fn what_models_cannot_measure_is_refused_before_anything_starts() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, why) in [
        ("--link 4=1ms", "there is no node 4"),
        ("--keys 0", "--keys 0 is out of range"),
        ("--duration 0s", "measures nothing"),
        ("--duration 10h", "choose a lower --rate"),
        ("--clock-skew 2h", "choose at most 1h"),
    ] {
        let output = models(directory.path(), arguments);
        assert!(text(&output.stderr).contains(why), "{arguments}: {}", text(&output.stderr));
        assert_eq!((output.status.code(), directory.path().join("out").exists()), (Some(2), false));
    }
}
