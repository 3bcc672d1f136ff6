//! The entry that a deletion names is the one that `export --before` needs.

use std::cell::OnceCell;

use quorate_client::internal::{Deletion, FirstEntry};
use quorate_client::prefix;
use smol::block_on;

use crate::command_line::start;
use crate::support::{PROGRAM, client, command};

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
    let tell = |entry: FirstEntry| first.set(entry.index).unwrap();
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
