//! Tests of the program as a command, with real processes, files and exit codes.

use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::support::{
    PROGRAM, harness, nodes_of, saved, side_by_side, signal, text, wait_for_progress, wait_until_gone,
};
use bench_harness::model::report::{Report, State};
use rustix::process::{Pid, Signal, kill_process};

fn assert_wrong_use(output: &Output, advice: &str) {
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{errors}");
    assert!(errors.contains(advice), "{errors}");
    assert_eq!(errors.lines().count(), 1, "{errors}");
    assert_eq!(text(&output.stdout), "");
}

#[test]
fn wrong_use_ends_with_one_sentence_and_code_2_before_anything_is_written() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, advice) in [
        ("--replicas 3 --quorum 4", "from 1 to 3; change --quorum or --replicas"),
        ("--clients 0", "--clients 0 is out of range"),
        ("--duration soon", "write a number and a unit"),
        ("--format xml", "possible values: table, json, markdown, csv"),
        ("--quroum 2", "--help explains"),
        ("surplus", "--help explains"),
    ] {
        let output = harness(directory.path(), arguments).output().unwrap();
        assert_wrong_use(&output, advice);
        assert!(!directory.path().join("out").exists(), "{arguments}");
    }
}

#[test]
fn a_line_end_within_a_value_is_shown_where_the_value_is_refused() {
    for (option, value, shown) in [
        ("--connect", "127.0.0.1:7401\r", r#""127.0.0.1:7401\r" is not an address"#),
        ("--quorum", "all\r", r#""all\r" is not a quorum"#),
        ("--format", "json\r", r"invalid value 'json\r'"),
    ] {
        let output = Command::new(PROGRAM).args(["--dry-run", option, value]).output().unwrap();
        assert_wrong_use(&output, shown);
        assert!(!text(&output.stderr).contains('\r'), "{option}");
    }
}

#[test]
fn directories_that_cannot_be_written_are_wrong_use() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("out"), "a file").unwrap();
    assert_wrong_use(&harness(directory.path(), "").output().unwrap(), "choose another --output");
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("data"), "a file").unwrap();
    assert_wrong_use(&harness(directory.path(), "").output().unwrap(), "choose another");
    assert!(!directory.path().join("out").exists(), "nothing was measured, so nothing is reported");
}

#[test]
fn help_goes_to_standard_output_and_is_no_error() {
    let directory = tempfile::tempdir().unwrap();
    let output = harness(directory.path(), "--help").output().unwrap();
    assert!(output.status.success());
    let help = text(&output.stdout);
    assert!(help.contains("--quorum") && help.contains("Exit codes") && !help.contains("PARENT"), "{help}");
}

#[test]
fn it_tells_shells_and_man_about_itself() {
    let run = |arguments: &str| Command::new(PROGRAM).args(arguments.split_whitespace()).output().unwrap();
    let printed = |arguments: &str| {
        let output = run(arguments);
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        text(&output.stdout)
    };
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let text = printed(&format!("completions {shell}"));
        assert!(["versus", "quorum"].iter().all(|word| text.contains(word)), "{shell}: {text}");
    }
    for (arguments, title) in [("man", "bench-harness"), ("man compare", "bench-harness-compare")] {
        let page = printed(arguments);
        assert!(page.contains(&format!(".TH {title} 1")), "{page}");
    }
    assert_wrong_use(&run("man comparison"), "no command \"comparison\"");
}

#[test]
fn a_node_that_no_harness_started_refuses_to_serve() {
    for arguments in [&["node", "1", "--id", "1"][..], &["node", "x"], &["node"]] {
        let output = Command::new(PROGRAM).args(arguments).output().unwrap();
        assert!(!output.status.success());
        assert_eq!(text(&output.stderr).lines().count(), 1, "{}", text(&output.stderr));
    }
}

#[test]
fn the_first_command_of_the_readme_measures_a_cluster_that_elects_its_leader() {
    let command = "--replicas 3 --quorum 2";
    assert!(include_str!("../../../README.md").contains(&format!("cargo run --release -- {command}\n")));
    let directory = tempfile::tempdir().unwrap();
    let arguments = format!("{command} --duration 2s --warmup 0s --timeout 60s");
    let output = harness(directory.path(), &arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let run = &saved(directory.path()).runs[0];
    assert!(run.writes.acknowledged > 0 && run.verified.as_ref().unwrap().is_clean(), "{run:?}");
    assert!(text(&output.stdout).contains("No replica lost a write"), "{}", text(&output.stdout));
}

#[test]
fn a_short_run_measures_two_followers_and_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    // A fixed leader, a quorum of all replicas and a long deadline make this test independent of the
    // machine's speed.
    let arguments = "--duration 500ms --warmup 100ms --clients 8 --keys 1000 --format json --leader 1 --quorum 3 \
                     --timeout 60s";
    let output = harness(directory.path(), arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report = saved(directory.path());
    assert_eq!(serde_json::from_slice::<Report>(&output.stdout).unwrap(), report);
    assert_eq!((report.state, report.runs.len()), (State::Complete, 1));
    let run = &report.runs[0];
    assert!(run.writes.acknowledged > 0 && run.writes.per_second > 0.0, "{run:?}");
    assert_eq!((run.writes.refused, run.writes.unknown), (0, 0));
    let latency = &run.writes.latency_us;
    assert!(latency.p50 > 0.0 && latency.p50 <= latency.p99 && latency.p99 <= latency.max, "{run:?}");
    assert_eq!(run.nodes.iter().map(|node| node.leader).collect::<Vec<_>>(), [true, false, false]);
    assert_eq!(run.followers.iter().map(|follower| follower.node).collect::<Vec<_>>(), [2, 3]);
    assert!(
        run.followers.iter().all(|follower| follower.lag_us.as_ref().is_some_and(|lag| lag.max > 0.0)),
        "{run:?}"
    );
    let verified = run.verified.as_ref().expect("the run was not interrupted");
    assert!(verified.is_clean() && (1..=1000).contains(&verified.keys), "{run:?}");
    assert!(!directory.path().join("data").exists(), "what was made for the data is removed");
    assert!(nodes_of(directory.path()).is_empty());
}

#[test]
#[ignore = "slow: measures real nodes"]
fn every_quorum_is_a_row_of_the_table() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "--leader 1 --quorum all --duration 300ms --warmup 0s --clients 4 --durability os";
    let output = harness(directory.path(), arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let quorums: Vec<_> = saved(directory.path()).runs.iter().map(|run| run.case.quorum).collect();
    assert_eq!(quorums, [1, 2, 3]);
    let table = text(&output.stdout);
    assert_eq!(
        table.lines().filter(|line| line.starts_with("n = ") && line.contains("  ")).count(),
        3,
        "{table}"
    );
    assert!(table.lines().all(|line| line.trim_end().chars().count() <= 80), "{table}");
}

#[test]
fn an_interrupt_ends_with_130_saves_what_was_measured_and_leaves_no_node() {
    crate::nohup::undo_for_children();
    let signals = [Signal::INT, Signal::TERM, Signal::HUP];
    side_by_side(signals, |asked| {
        let directory = tempfile::tempdir().unwrap();
        let arguments = "--leader 1 --duration 60s --warmup 0s --clients 4";
        let mut child = harness(directory.path(), arguments).spawn().unwrap();
        wait_for_progress(&mut child, "measuring");
        assert_eq!(nodes_of(directory.path()).len(), 3);
        signal(&child, asked);
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(130), "{}", text(&output.stderr));
        assert!(nodes_of(directory.path()).is_empty() && !directory.path().join("data").exists());
        let report = saved(directory.path());
        assert_eq!((report.state, report.runs.len()), (State::Interrupted, 1));
        let run = &report.runs[0];
        assert!(run.interrupted && run.duration_s < 60.0 && run.writes.acknowledged > 0, "{run:?}");
        assert_eq!(run.verified, None);
    });
}

/// A shell command that runs the harness in the same way as [`harness`].
fn line(directory: &Path, arguments: &str) -> String {
    let (out, data) = (directory.join("out"), directory.join("data"));
    format!("{PROGRAM} --output {} --data-dir {} {arguments}", out.display(), data.display())
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_harness_that_was_started_with_nohup_goes_on_without_its_terminal() {
    let directory = tempfile::tempdir().unwrap();
    let line = line(directory.path(), "--leader 1 --duration 2s --warmup 0s --clients 4");
    let mut child = shell(&format!("trap '' HUP; exec {line}")).spawn().unwrap();
    wait_for_progress(&mut child, "measuring");
    signal(&child, Signal::HUP);
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(saved(directory.path()).state, State::Complete);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn output_that_cannot_be_written_ends_no_measurement() {
    side_by_side([">/dev/full 2>/dev/full", ">&- 2>&-", "| true", "2>&1 | head -n 1"], |lost| {
        let directory = tempfile::tempdir().unwrap();
        let line = line(directory.path(), "--leader 1 --duration 300ms --warmup 0s --clients 4");
        let code = directory.path().join("code");
        let output = shell(&format!("{{ {line}; echo $? >{}; }} {lost}", code.display())).output().unwrap();
        assert_eq!(std::fs::read_to_string(code).unwrap(), "0\n", "{lost}: {}", text(&output.stderr));
        assert_eq!(saved(directory.path()).state, State::Complete, "{lost}");
    });
}

#[test]
fn messages_that_cannot_be_written_change_no_exit_code() {
    for (arguments, code) in
        [("--quorum 9", 2), ("compare nowhere", 2), ("--help", 0), ("man", 0), ("--dry-run", 0)]
    {
        for lost in ["2>/dev/full", "2>&-"] {
            let output = shell(&format!("{PROGRAM} {arguments} {lost}")).output().unwrap();
            assert_eq!(output.status.code(), Some(code), "{arguments} {lost}");
        }
        // A reader that closes the pipe early is no error.
        let script = format!("{{ {PROGRAM} {arguments} 2>/dev/null; echo $? >&2; }} | true");
        let output = shell(&script).output().unwrap();
        assert_eq!(text(&output.stderr).trim(), code.to_string(), "{arguments}");
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn runs_that_begin_at_the_same_time_have_a_directory_each() {
    let directory = tempfile::tempdir().unwrap();
    let run = || {
        let mut command = Command::new(PROGRAM);
        command
            .current_dir(&directory)
            .args("--replicas 1 --duration 300ms --warmup 0s --clients 1".split(' '));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let runs: Vec<_> = (0..3).map(|_| run()).collect();
    for run in runs {
        let output = run.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    let reports = std::fs::read_dir(directory.path().join("results")).unwrap();
    let reports = reports.map(|report| Report::load(&report.unwrap().path()).unwrap().state);
    assert_eq!(reports.collect::<Vec<_>>(), [State::Complete; 3]);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_killed_harness_leaves_no_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut child = harness(directory.path(), "--duration 60s --warmup 0s --clients 4").spawn().unwrap();
    wait_for_progress(&mut child, "measuring");
    assert_eq!(nodes_of(directory.path()).len(), 3);
    signal(&child, Signal::KILL);
    child.wait().unwrap();
    wait_until_gone(directory.path());
    assert_eq!(saved(directory.path()).state, State::Running);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_node_that_dies_fails_the_run_and_its_log_is_shown_and_kept() {
    let directory = tempfile::tempdir().unwrap();
    let mut child = harness(directory.path(), "--duration 60s --warmup 0s --clients 4").spawn().unwrap();
    wait_for_progress(&mut child, "measuring");
    let node = *nodes_of(directory.path()).first().unwrap();
    kill_process(Pid::from_raw(node as i32).unwrap(), Signal::KILL).unwrap();
    let output = child.wait_with_output().unwrap();
    let errors = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains("ended by itself") && errors.contains("are kept in"), "{errors}");
    assert!(nodes_of(directory.path()).is_empty());
    assert_eq!(saved(directory.path()).state, State::Failed);
    let kept = std::fs::read_dir(directory.path().join("data")).unwrap().next().unwrap().unwrap().path();
    assert!(kept.join("node-1.log").exists() && kept.join("node-1").is_dir());
}

/// A small file system in memory, which is unmounted on drop.
struct SmallDisk(std::path::PathBuf);

impl SmallDisk {
    fn mount(at: &std::path::Path, size: &str) -> Self {
        std::fs::create_dir_all(at).unwrap();
        let mount =
            Command::new("mount").args(["-t", "tmpfs", "-o", size, "tmpfs"]).arg(at).output().unwrap();
        assert!(mount.status.success(), "{}", text(&mount.stderr));
        Self(at.to_owned())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[test]
#[ignore = "root: mounts small disks"]
fn a_full_disk_is_told_before_anything_is_started() {
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("out");
    let disk = SmallDisk::mount(&out, "size=64k");
    std::fs::write(out.join("filler"), vec![0; 60 << 10]).unwrap();
    assert_wrong_use(
        &harness(directory.path(), "").output().unwrap(),
        "free space there, or choose another --output",
    );
    drop(disk);
    let data = directory.path().join("data");
    let _disk = SmallDisk::mount(&data, "size=100m");
    assert_wrong_use(
        &harness(directory.path(), "").output().unwrap(),
        "free some space, or choose another --data-dir",
    );
}

#[test]
fn a_system_that_is_not_built_in_is_told_with_the_feature_that_has_it() {
    let directory = tempfile::tempdir().unwrap();
    for (kind, is_built_in) in [
        ("redis", cfg!(feature = "redis")),
        ("postgres", cfg!(feature = "postgres")),
        ("etcd", cfg!(feature = "etcd")),
    ] {
        if !is_built_in {
            let output = harness(directory.path(), &format!("--target {kind}")).output().unwrap();
            assert_wrong_use(&output, &format!("build with --features {kind}"));
        }
    }
    if !cfg!(any(feature = "redis", feature = "postgres", feature = "etcd")) {
        assert_wrong_use(&Command::new(PROGRAM).arg("versus").output().unwrap(), "nothing to compare with");
    }
    assert!(!directory.path().join("out").exists());
}
