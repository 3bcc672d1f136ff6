//! A directory of scheduled backups that has several clusters.

use std::path::Path;

use smol::block_on;
use tempfile::TempDir;

use crate::support::wait_for;
use crate::tar_files::{shell, start};

/// Sets `key` to `value` in the node of `data`, and waits until the archive has that. Returns the next index.
fn archive_write(directory: &Path, data: &str, value: &str) -> u64 {
    let (_server, client) = start(directory, data);
    block_on(client.set("started", "yes")).unwrap();
    let schedule = format!("tool backup {data} backups --every 1d --once --follow");
    shell(directory, 0, &schedule);
    let revision = block_on(client.set("key", value)).unwrap().revision();
    wait_for("the write in the archive", || {
        let newest = shell(directory, 0, &format!("{schedule} && tool export $(ls -d backups/2* | tail -1)"));
        newest.contains(&format!("key\t{value}\n")).then_some(())
    });
    revision + 1
}

/// The archives of two clusters that have begun empty, and the index after the write that each has.
fn two_clusters() -> (TempDir, u64) {
    let directory = tempfile::tempdir().unwrap();
    let index = archive_write(directory.path(), "first", "old");
    assert_eq!(archive_write(directory.path(), "second", "new"), index);
    (directory, index)
}

#[test]
fn an_index_that_two_clusters_have_used_is_refused_by_each_tool_with_the_arguments_for_both() {
    let (directory, index) = two_clusters();
    let path = directory.path();
    shell(path, 0, "tar -cf all.tar backups");
    for backups in ["backups", "all.tar"] {
        for tool in ["restore --data new --before", "restore --data new --dry-run --before", "dump --to"] {
            assert!(
                shell(path, 2, &format!("tool {tool} {index} {backups}")).contains("could mean 2 states")
            );
        }
        let refusal = shell(path, 2, &format!("tool export {backups} --before {index}"));
        let choices = Vec::from_iter(refusal.lines().filter_map(|line| line.split_once("    (cluster ")));
        assert_eq!(choices.len(), 2, "{refusal}");
        for ((arguments, _), value) in choices.into_iter().zip(["old", "new"]) {
            assert!(shell(path, 0, &format!("tool export {arguments}")).contains(&format!("key\t{value}\n")));
        }
    }
}

#[test]
fn after_two_restores_from_one_backup_each_index_finds_its_own_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let original = archive_write(path, "data", "original");
    let mut written = vec![(original, "original")];
    for value in ["first", "second"] {
        let restore = format!("tool restore backups --before {} --data data --in-place", original - 1);
        shell(path, 0, &restore);
        written.push((archive_write(path, "data", value), value));
    }
    for (index, value) in written {
        let keys = shell(path, 0, &format!("tool export backups --before {index}"));
        assert!(keys.contains(&format!("key\t{value}\n")), "{keys}");
    }
}

#[test]
fn a_restore_from_an_old_backup_or_its_tar_file_stays_above_the_later_clusters_of_its_schedule() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let mut index = archive_write(path, "data", "original");
    for value in ["first", "second"] {
        shell(path, 0, "tool restore backups --data data --in-place");
        index = archive_write(path, "data", value);
    }
    let oldest = "$(ls -d backups/2* | head -1)";
    shell(
        path,
        0,
        &format!("tool restore {oldest} --data a && tool backup {oldest} - | tool restore - --data b"),
    );
    for data in ["a", "b"] {
        let (_server, client) = start(path, data);
        assert!(block_on(client.set("key", "third")).unwrap().revision() > index);
    }
    assert_eq!(shell(path, 0, "tool check backups").matches("new cluster").count(), 2);
}

#[test]
fn the_missing_end_of_an_older_backup_is_damage() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    archive_write(path, "data", "original");
    shell(path, 0, "tool restore backups --data data --in-place");
    archive_write(path, "data", "restored");
    for (pick, code) in [("tail", 0), ("head", 1)] {
        shell(path, 0, &format!("rm $(ls $(ls -d backups/2* | {pick} -1)/later/*.entries | tail -1)"));
        assert!(shell(path, code, "tool check backups").contains("lacks the newest entries"));
    }
}

#[test]
fn a_check_names_the_last_entry_of_the_archive_with_its_term() {
    let directory = tempfile::tempdir().unwrap();
    let last = archive_write(directory.path(), "data", "value") - 1;
    for copy in ["backups", "data"] {
        let said = shell(directory.path(), 0, &format!("tool check {copy}"));
        assert!(said.contains(&format!("last entry  {last} of term 1\n")), "{said}");
    }
}
