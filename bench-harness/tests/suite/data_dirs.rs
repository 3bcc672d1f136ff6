//! Runs in which each node has a `--data-dir` of its own, and which directories a run without one, or a resumed
//! report, uses.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use bench_harness::model::plan::{PeerKind, Plan, ReplicationModel, System};
use bench_harness::model::report::{Report, State};
use quorate_protocol::Durability;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::{PROGRAM, said, saved, side_by_side, signal, text, wait_for_progress};

/// The directories `disk-1`, `disk-2` and so on. Each has a file of the user, where a node might put its data.
struct Disks {
    directory: TempDir,
    count: u8,
}

impl Disks {
    fn new(count: u8) -> Self {
        let disks = Self { directory: tempfile::tempdir().unwrap(), count };
        // PostgreSQL may run as another user.
        fs::set_permissions(&disks.directory, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        for node in 1..=count {
            fs::create_dir(disks.path(node)).unwrap();
            fs::write(disks.path(node).join(format!("node-{node}")), "theirs").unwrap();
        }
        disks
    }

    fn path(&self, node: u8) -> PathBuf {
        self.directory.path().canonicalize().unwrap().join(format!("disk-{node}"))
    }

    fn harness(&self, arguments: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command.args(arguments.split_whitespace().map(|argument| argument.replace('_', " ")));
        command.args((1..=self.count).map(|node| format!("--data-dir=disk-{node}")));
        command.current_dir(&self.directory).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// The names of the data directories on each disk, while the harness measures.
    fn data_while_measuring(&self, arguments: &str) -> Vec<String> {
        let mut child = self.harness(&format!("{arguments} --output out")).spawn().unwrap();
        wait_for_progress(&mut child, "measuring");
        let data = (1..=self.count).map(|node| data_in(&self.path(node)).join(" ")).collect();
        signal(&child, Signal::INT);
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(130), "{}", said(&output));
        self.assert_unchanged();
        data
    }

    fn assert_unchanged(&self) {
        for node in 1..=self.count {
            assert_eq!(fs::read_dir(self.path(node)).unwrap().count(), 1, "disk {node}");
            assert_eq!(fs::read(self.path(node).join(format!("node-{node}"))).unwrap(), b"theirs");
        }
    }
}

/// The names of the directories `node-…` that have files, at any depth.
fn data_in(directory: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_dir()) {
        let name = entry.file_name().into_string().unwrap();
        if !name.starts_with("node-") {
            names.extend(data_in(&entry.path()));
        } else if fs::read_dir(entry.path()).unwrap().next().is_some() {
            names.push(name);
        }
    }
    names
}

const ENDLESS: &str = "--duration 1h --warmup 0s --rate 100 --clients 2 --keys 100";

/// Runs the harness in `directory`, with this temporary directory.
fn with_temp_dir(temp_dir: &Path, directory: &Path, arguments: &str) -> Output {
    let mut command = Command::new(PROGRAM);
    command.args(arguments.split_whitespace()).current_dir(directory).env("TMPDIR", temp_dir);
    command.output().unwrap()
}

const BRIEF: &str = "--replicas 1 --clients 1 --duration 300ms --warmup 0s --timeout 60s --output out";

#[test]
fn the_data_is_on_a_disk_unless_the_harness_is_told_otherwise() {
    let variants =
        [("/dev/shm", "", Some("/var/tmp")), ("/var/tmp", "", None), ("/dev/shm", "--data-dir .", None)];
    side_by_side(variants, |(parent, option, elsewhere)| {
        let own = tempfile::tempdir_in(parent).unwrap();
        let output = with_temp_dir(own.path(), own.path(), &format!("{BRIEF} {option}"));
        assert!(output.status.success(), "{}", said(&output));
        let disk = saved(own.path()).environment.disks().remove(0);
        let expected = elsewhere.map_or(own.path(), Path::new).canonicalize().unwrap();
        assert_eq!((Path::new(&disk.data_dir), disk.is_in_memory()), (&*expected, !option.is_empty()));
        assert_eq!(fs::read_dir(&own).unwrap().count(), 1, "only the report is left");
    });
}

#[test]
fn a_prediction_measures_the_syncs_of_a_disk() {
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let said = said(&with_temp_dir(memory.path(), memory.path(), "predict"));
    assert!(said.contains("/var/tmp takes") && !said.contains("in memory"), "{said}");
}

#[test]
fn a_default_directory_that_cannot_be_written_is_refused_before_a_report_is_begun() {
    let directory = tempfile::tempdir().unwrap();
    let file = tempfile::NamedTempFile::new_in("/var/tmp").unwrap();
    let output = with_temp_dir(&file.path().join("inside"), directory.path(), BRIEF);
    assert!(output.status.code() == Some(2) && said(&output).contains("--data-dir"), "{}", said(&output));
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn a_wrong_number_of_directories_is_refused_before_anything_is_written() {
    for (arguments, count, nodes) in [
        ("", 2, 3),
        ("", 4, 3),
        ("--dry-run", 2, 3),
        ("--replicas 3,5", 3, 5),
        ("--shards 2", 3, 6),
        ("--fault 3s_add-shard", 3, 6),
        ("quorums", 2, 3),
        ("models", 2, 3),
        ("scale --shards 1,2 --replicas 3", 3, 6),
        ("predict --replicas 5", 3, 5),
        ("compare --against /proc/self/exe", 2, 3),
    ] {
        let disks = Disks::new(count);
        let output = disks.harness(arguments).output().unwrap();
        let advice = format!("--data-dir is given {count} times, but the largest case has {nodes} nodes");
        assert!(
            output.status.code() == Some(2) && said(&output).contains(&advice),
            "{arguments}: {}",
            said(&output)
        );
        assert_eq!(fs::read_dir(&disks.directory).unwrap().count(), usize::from(count), "{arguments}");
        disks.assert_unchanged();
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn each_node_of_each_system_keeps_its_data_in_its_own_directory() {
    let installed = PeerKind::ALL.into_iter().filter(|kind| kind.check(3, 2, Durability::Fsync).is_ok());
    for target in installed.map(|kind| format!("--target {kind}")).chain([String::new()]) {
        let data = Disks::new(3).data_while_measuring(&format!("{target} {ENDLESS}"));
        assert_eq!(data, ["node-1", "node-2", "node-3"], "{target}");
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn quorate_leads_from_the_first_disk_as_other_stores_do() {
    let disks = Disks::new(3);
    let arguments = "--clients 1 --duration 1s --warmup 0s --timeout 60s --repeats 4 --output out";
    let output = disks.harness(arguments).output().unwrap();
    assert!(output.status.success(), "{}", said(&output));
    let runs = saved(disks.directory.path()).runs;
    assert_eq!(Vec::from_iter(runs.iter().map(|run| run.leader().unwrap().node)), [1; 4]);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_smaller_cluster_takes_the_first_directories() {
    let data = Disks::new(3).data_while_measuring(&format!("--replicas 2,3 --in-order {ENDLESS}"));
    assert_eq!(data, ["node-1", "node-2", ""]);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_directories_are_counted_through_all_shards() {
    let data = Disks::new(4).data_while_measuring(&format!("--shards 2 --replicas 2 {ENDLESS}"));
    assert_eq!(data, ["node-1", "node-2", "node-1", "node-2"]);
}

#[test]
#[ignore = "slow: measures real nodes"]
fn each_site_of_a_replication_model_has_its_own_directory() {
    for (model, expected) in [
        (ReplicationModel::Leader, ["node-1", "node-2", "node-3"]),
        (ReplicationModel::Unshared, ["node-1"; 3]),
    ] {
        let disks = Disks::new(3);
        let printed = disks.harness("models --duration 60s --dry-run").output().unwrap();
        let all: Plan = serde_json::from_slice(&printed.stdout).unwrap();
        let is_model =
            |system: &System| matches!(system, System::ReplicationModel(measured) if measured.name == model);
        let case = all.cases.into_iter().find(|case| is_model(&case.system)).unwrap();
        fs::write(disks.directory.path().join("plan.json"), Plan::new(1, vec![case]).json()).unwrap();
        assert_eq!(disks.data_while_measuring("--plan plan.json"), expected);
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_report_names_the_disk_of_each_node_and_destroyed_disks_keep_the_files_of_the_user() {
    let disks = Disks::new(3);
    let arguments = "--leader 1 --duration 2s --warmup 0s --rate 100 --clients 2 --keys 100 --timeout 60s \
                     --fault 1s_destroy-disk_3 --output out";
    let output = disks.harness(arguments).output().unwrap();
    assert!(output.status.success(), "{}", said(&output));
    disks.assert_unchanged();
    let report = saved(disks.directory.path());
    assert_eq!(report.runs[0].disk_loss().unwrap().nodes, [3]);
    let environment = report.environment;
    assert_eq!((environment.node_disks.len(), Path::new(&environment.data_dir)), (3, &*disks.path(1)));
    let page = fs::read_to_string(disks.directory.path().join("out/report.html")).unwrap();
    for (node, disk) in (1..).zip(&environment.node_disks) {
        let line =
            format!("data of node {node} in: {} ({} on ", disks.path(node).display(), disk.file_system);
        assert!(page.contains(&line), "{line}");
    }
}

/// Interrupts a measurement of two cases, and returns the command that the harness prints to go on.
fn interrupt(disks: &Disks, arguments: &str) -> String {
    let load = "--leader 1 --quorum 1,2 --in-order --duration 2s --warmup 0s --clients 2 --keys 100";
    let mut child = disks.harness(&format!("{load} --output my_report {arguments}")).spawn().unwrap();
    wait_for_progress(&mut child, "measuring");
    signal(&child, Signal::INT);
    let errors = text(&child.wait_with_output().unwrap().stderr);
    errors.lines().find_map(|line| line.strip_prefix("To go on: ")).expect(&errors).to_owned()
}

/// A shell that runs `line` with a harness that has no temporary directory to fall back on.
fn shell(disks: &Disks, line: &str) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line]).current_dir(&disks.directory);
    shell.env("PATH", Path::new(PROGRAM).parent().unwrap()).env("TMPDIR", "/proc/none");
    shell
}

#[test]
#[ignore = "slow: measures real nodes"]
fn the_printed_command_resumes_on_the_same_disks_and_with_the_same_conditions() {
    for count in [1, 3] {
        let disks = Disks::new(count);
        let line = interrupt(&disks, "--fail-if max>1us");
        let output = shell(&disks, &line).output().unwrap();
        assert_eq!(output.status.code(), Some(3), "{line}: {}", said(&output));
        disks.assert_unchanged();
    }
}

#[test]
#[ignore = "slow: measures real nodes"]
fn a_report_is_resumed_in_its_own_directories_and_in_no_others() {
    for count in [1, 3] {
        let disks = Disks::new(count);
        interrupt(&disks, "");
        let file = disks.directory.path().join("my report/report.json");
        let resume = |arguments| {
            shell(&disks, &format!("bench-harness --resume 'my report' {arguments}")).output().unwrap()
        };
        let assert_refused = |arguments| {
            let (before, output) = (fs::read(&file).unwrap(), resume(arguments));
            assert_eq!(output.status.code(), Some(2), "{arguments}: {}", said(&output));
            assert!(said(&output).contains("the report was begun with its data in"), "{}", said(&output));
            assert!(fs::read(&file).unwrap() == before && !disks.directory.path().join("other").exists());
        };
        assert_refused("--data-dir other");
        assert_refused("--data-dir disk-1 --data-dir disk-1 --data-dir other");

        let json = fs::read_to_string(&file).unwrap();
        fs::write(&file, json.replace(r#""file_system": ""#, r#""file_system": "unmounted-"#)).unwrap();
        assert_refused("");
        fs::write(&file, json).unwrap();

        let output = resume("");
        assert!(output.status.success(), "{}", said(&output));
        assert_eq!(Report::load(&file).unwrap().state, State::Complete);
        disks.assert_unchanged();
    }
}

#[test]
fn a_condition_that_a_report_cannot_measure_is_refused_before_it_is_resumed() {
    let disks = Disks::new(1);
    let mut report = Report::load("tests/stored/0.1.5".as_ref()).unwrap();
    report.runs.clear();
    report.state = State::Interrupted;
    fs::write(disks.directory.path().join("report.json"), serde_json::to_string(&report).unwrap()).unwrap();
    let output = disks.harness("--resume . --fail-if recovery>1s").output().unwrap();
    assert!(
        output.status.code() == Some(2) && said(&output).contains("cannot be measured"),
        "{}",
        said(&output)
    );
}
