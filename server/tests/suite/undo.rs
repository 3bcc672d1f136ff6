//! Undoing a delete, from the log of a node and from the archive.

use std::cell::OnceCell;

use quorate_client::internal::{Deletion, FirstEntry};
use quorate_client::prefix;
use smol::block_on;

use crate::command_line::start;
use crate::support::{PROGRAM, client, command, wait_for};

/// The number that a delete prints.
fn index_of(entry: FirstEntry) -> u64 {
    entry.to_string().strip_prefix("the deletes begin at log entry ").unwrap().parse().unwrap()
}

#[test]
fn an_export_before_the_named_entry_has_the_keys_of_all_batches_and_none_that_was_deleted_earlier() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start("--listen 127.0.0.1:0 --data data", directory.path());
    let client = client(server.announced_address());
    let jobs = (1..=1500).map(|number| client.set(format!("job/{number}"), "queued"));
    block_on(client.batch_of(jobs)).unwrap();
    block_on(client.delete("job/1")).unwrap();
    block_on(client.set("job/2", "paid")).unwrap();

    let first = OnceCell::new();
    let tell = |entry: FirstEntry| first.set(index_of(entry)).unwrap();
    assert_eq!(block_on(Deletion::new(&client).delete(prefix(b"job/").into(), tell)), Ok(1499));

    let tool = |line: &str| {
        let output = command(PROGRAM).args(line.split(' ')).current_dir(directory.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    tool("backup data undo --history");
    let keys = tool(&format!("export undo job/ --before {}", first.get().unwrap()));
    assert_eq!(keys.lines().count(), 1499);
    assert!(keys.contains("job/2\tpaid\n") && !keys.contains("job/1\t"));
}

#[test]
fn a_schedule_that_follows_archives_the_last_write_of_an_idle_node_and_restores_the_state_before_a_delete() {
    let directory = tempfile::tempdir().unwrap();
    let mut server = start("--listen 127.0.0.1:0 --data data", directory.path());
    let client = client(server.announced_address());
    let run = |line: &str| {
        let output = command(PROGRAM).args(line.split(' ')).current_dir(directory.path()).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let tool = |line: &str, code: i32, words: &str| {
        let (found_code, said) = run(line);
        assert!(found_code == code && said.contains(words), "{line}: {found_code}, {said}");
    };
    block_on(client.set("job/1", "queued")).unwrap();
    tool("backup data backups --every 1d --once", 0, "is complete");
    tool("check backups --max-lag 1h", 1, "has no backup with later entries");
    tool("export backups --before @0", 2, "only backups that are made with --follow");

    block_on(client.set("job/1", "paid")).unwrap();
    let first = OnceCell::new();
    block_on(
        Deletion::new(&client).delete(prefix(b"job/").into(), |entry| first.set(index_of(entry)).unwrap()),
    )
    .unwrap();
    let delete = first.get().unwrap();
    wait_for("the delete in the archive", || {
        tool("backup data backups --every 1d --once --follow", 0, "being copied");
        run("export backups").1.contains("0 keys").then_some(())
    });
    tool(&format!("export backups --before {delete}"), 0, "job/1\tpaid\n");
    tool("export backups --before @0", 2, "before the start of the archive");
    tool("export backups --before 2027-01-02T15:04", 2, "ambiguous without a zone");
    tool("check backups", 0, "restores    any time from");
    tool("check backups --max-lag 1h", 0, "behind");
    tool("dump backups", 0, "-- written between");
    let restore = format!("restore backups --before {delete} --data restored");
    tool(&format!("{restore} --dry-run"), 0, &format!("as with --before {delete}"));
    tool(&restore, 0, "1 key after entry");
}
