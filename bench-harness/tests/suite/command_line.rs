//! The help, and what the harness makes of its arguments. Nothing is measured.

use std::ffi::OsString;
use std::process::Command;

use bench_harness::cli::options::{Options, ParsedCommandLine};
use bench_harness::model::plan::Plan;
use clap::CommandFactory;

use crate::support::PROGRAM;

fn read(line: &str) -> Result<ParsedCommandLine, String> {
    let arguments = std::iter::once("bench-harness").chain(line.split_whitespace());
    Options::read(arguments.map(OsString::from)).map_err(|failure| failure.to_string())
}

fn help(line: &str) -> String {
    let Ok(ParsedCommandLine::Help(help)) = read(line) else { panic!("{line} prints no help") };
    help
}

fn subcommands() -> Vec<String> {
    Options::command().get_subcommands().map(|command| command.get_name().to_owned()).collect()
}

#[test]
fn each_help_fits_80_columns_and_each_short_one_24_lines_with_the_prompt() {
    for command in subcommands().into_iter().chain([String::new()]) {
        let [short, long] = ["-h", "--help"].map(|flag| help(&format!("{command} {flag}")));
        assert!(short.lines().count() < 24, "{short}");
        assert_eq!(short.lines().chain(long.lines()).find(|line| line.chars().count() > 80), None);
    }
}

#[test]
fn the_short_help_begins_with_three_valid_examples() {
    let short = help("-h");
    for line in short.lines().skip(2).take(3) {
        let (example, _) = line.strip_prefix("  bench-harness ").unwrap().split_once("  ").unwrap();
        read(example).unwrap();
    }
}

#[test]
fn the_short_help_names_real_options_and_each_command_for_work() {
    let [short, long] = ["-h", "--help"].map(help);
    let options: Vec<_> = short.split([' ', ',']).filter(|word| word.starts_with("--")).collect();
    assert!(options.contains(&"--repeats") && options.contains(&"--fail-if"), "{short}");
    assert_eq!(options.into_iter().find(|option| !long.contains(option)), None);
    let listed = short.lines().find_map(|line| line.strip_prefix("Commands:")).unwrap();
    let left_out: Vec<_> = subcommands().into_iter().filter(|name| !listed.contains(name)).collect();
    assert_eq!(left_out, ["completions", "man"]);
}

#[test]
fn options_stand_under_headings() {
    for (command, headings) in [
        ("", &["Cluster:", "Load:", "Faults:", "Plan:", "Output:"][..]),
        ("versus", &["Cluster:", "Load:", "Plan:", "Output:"]),
        ("quorums", &["Cluster:", "Load:", "Plan:", "Output:"]),
    ] {
        let help = help(&format!("{command} --help"));
        for heading in headings {
            assert!(help.lines().any(|line| line == *heading), "{heading} {help}");
        }
        let rest = help.split("\nOptions:\n").nth(1).and_then(|rest| rest.split("\n\nCluster:").next());
        assert_eq!(rest.map(|rest| rest.matches("\n  -").count() < 3), Some(true), "{help}");
    }
}

#[test]
fn a_typo_gets_one_suggestion_in_a_clause_of_its_own() {
    for (line, suggestion) in [
        ("--replica 3", "a similar argument exists: '--replicas'"),
        ("--json", "you may mean '--format json'"),
        ("compare --markdown", "you may mean '--format markdown'"),
        ("--scenario kill-leader", "you may mean '--scenario leader-kill'"),
        ("pause-follower", "you may mean '--scenario follower-pause'"),
    ] {
        let refused = read(line).unwrap_err();
        let advice: Vec<_> = refused.split("; ").skip(1).collect();
        assert_eq!(advice, [suggestion, "bench-harness --help explains the options"]);
    }
    assert!(!read("predict --csv").unwrap_err().contains("--format"), "predict has no such format");
}

#[test]
fn a_count_takes_a_prefix_and_must_be_whole() {
    for option in
        ["--keys", "--clients", "--in-flight", "--probes", "quorums --keys", "scale --keys", "models --keys"]
    {
        let parsed = |count| read(&format!("{option}={count}")).map(|options| format!("{options:?}"));
        assert_eq!(parsed("1.1k").unwrap(), parsed("1100").unwrap());
        for wrong in ["1.5", "-1", "1e30", "nan", "many"] {
            assert!(parsed(wrong).unwrap_err().contains("is not a count"), "{option} {wrong}");
        }
    }
}

#[test]
fn runs_are_brief_and_probes_rare_only_if_no_figure_needs_more() {
    for (options, repeats, has_rare_probes) in [
        ("--rate 1k", 12, true),
        ("--rate 400", 5, true),
        ("--rate 1k --link 3=1MB/s", 5, true),
        ("--rate 4k --fail-if p99.9>1s", 5, true),
        ("--rate 1k --probes 10", 12, false),
        ("--rate 10 --fail-if visible-max>1s", 5, false),
    ] {
        let mut command = Command::new(PROGRAM);
        let output =
            command.args(["--quorum", "all", "--dry-run"]).args(options.split(' ')).output().unwrap();
        let plan: Plan = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!((plan.repeats, plan.calls_per_probe.is_some()), (repeats, has_rare_probes), "{options}");
    }
}

#[test]
fn the_help_of_quorums_gives_its_duration_once() {
    assert_eq!(help("quorums --help").matches("minutes").count(), 1);
}

#[test]
fn quorums_cuts_off_all_but_the_leader_and_its_nearest_follower_and_destroys_their_disks() {
    for (options, quorums, faults) in [
        ("--replicas 3", 3, "240ms isolate 3, 1240ms destroy-disk 1, 1240ms destroy-disk 2"),
        (
            "--replicas 5 --topology far=9ms/2ms",
            5,
            "136ms isolate 2, 136ms isolate 4, 136ms isolate 5, 1136ms destroy-disk 1, 1136ms destroy-disk 3",
        ),
        ("--replicas 2 --topology zones", 0, ""),
    ] {
        let output = Command::new(PROGRAM).args(["quorums", "--dry-run"]).args(options.split(' ')).output();
        let plan: Plan = serde_json::from_slice(&output.unwrap().stdout).unwrap();
        let cases = plan.cases.iter().filter(|case| case.destroyed_disks() == 2);
        let planned =
            cases.map(|case| Vec::from_iter(case.faults.iter().map(ToString::to_string)).join(", "));
        assert_eq!(Vec::from_iter(planned), vec![faults; quorums], "{options}");
    }
}
