//! What a delete prints brings its keys back, although a shard's revisions are not its indexes.

use std::cell::{Cell, RefCell};
use std::process::{self, Command, ExitCode};
use std::{env, thread};

use quorate_client::blocking::Wait;
use quorate_client::internal::{Deletion, FirstEntry};
use quorate_client::shard::{ShardId, mark, slot_of};
use quorate_client::{Client, Refusal, starting_with};
use quorate_protocol::request::{Operation, Request, Token};
use quorate_protocol::response::{Item, Outcome, Receipt, Status, Versioned, WriteResult};
use quorate_server::testing::TestCluster;

use crate::commands::{end, quorate_fed, start};
use crate::fake::{self, Fake, extension_id, plain, unsupported};
use crate::programs::users::{add, ended, quorate_as, refused};
use crate::programs::{Program, quorate, servers};
use crate::restored_shards::{backup, fill, restore};
use crate::shards::{builder, connect};

/// Environment variable with the arguments of `quorate-server`, one on each line.
const TOOL: &str = "TEST_IS_TOOL";

/// Runs a tool of `quorate-server`, and returns its output. Cargo does not build that program for this suite, so the
/// calling test starts itself again, and must begin with [`be_tool_if_told`].
fn tool(arguments: &[&str]) -> String {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--quiet", "--nocapture", "--exact", thread::current().name().unwrap()]);
    command.env(TOOL, arguments.join("\n"));
    command.printed().split_once("running 1 test\n").unwrap().1.to_owned()
}

fn be_tool_if_told() {
    let Ok(arguments) = env::var(TOOL) else { return };
    let code =
        quorate_server::cli::run(["quorate-server"].into_iter().chain(arguments.lines()).map(Into::into));
    process::exit(i32::from(code != ExitCode::SUCCESS));
}

/// The keys under `job/` as a shard had them before an entry.
fn export(shard: &TestCluster, before: u64) -> String {
    let directory = tempfile::tempdir().unwrap();
    let data = shard.directory().join("node-1");
    let backup = directory.path().to_str().unwrap();
    tool(&["backup", data.to_str().unwrap(), backup, "--history"]);
    tool(&["export", backup, "job/", "--before", &before.to_string()])
}

/// The shard and the index in a line that a delete has printed.
fn entry_in(line: &str) -> (usize, u64) {
    let (deletes, index) = line.split_once(" begin at log entry ").expect(line);
    let shard = deletes.split_once("shard ").map_or(1, |(_, shard)| shard.parse().unwrap());
    (shard, index.parse().expect(line))
}

/// Follows the manual for each line. Checks that the line's entry has deleted keys, so that it is not too early.
fn undo(shards: &[&TestCluster], said: &str) {
    for (shard, index) in said.lines().map(entry_in) {
        let keys = export(shards[shard - 1], index);
        assert!(export(shards[shard - 1], index + 1).len() < keys.len(), "{said}");
        quorate_fed(&servers(shards[0]), &["import", "--if-absent"], keys).success();
    }
}

fn jobs(shard: &TestCluster) -> String {
    quorate(&servers(shard), &["export", "job/"]).printed()
}

fn import_jobs(shard: &TestCluster, prefix: &str, count: usize) {
    let lines: String = (0..count).map(|at| format!("{prefix}{at:04}\t{at}\n")).collect();
    quorate_fed(&servers(shard), &["import"], lines).success();
}

/// Deletes the jobs as a user, undoes that, and checks that all are back. Returns what the delete has said.
fn delete_and_undo(shards: &[&TestCluster], token: &str) -> String {
    import_jobs(shards[0], "job/", 2500);
    let expected = jobs(shards[0]);
    let (code, _, said) = ended(quorate_as(token, &servers(shards[0]), &["delete", "--prefix", "job/"]));
    assert_eq!((code, &*jobs(shards[0])), (Some(0), ""), "{said}");
    undo(shards, &said);
    assert!(jobs(shards[0]) == expected, "{said}");
    said
}

/// A cluster with a past, and a shard that was added later. That one's revisions are above its indexes.
fn grown() -> [TestCluster; 2] {
    let [first, second] = [1, 2].map(|shard| builder(1).shard(shard).start().unwrap());
    fill(&first, "old");
    quorate(&servers(&first), &["shards", "add", &servers(&second)]).printed();
    quorate(&servers(&first), &["shards", "rebalance"]).printed();
    [first, second]
}

/// A hash tag whose slot this shard owns.
fn tag_in(client: &Client, shard: ShardId) -> String {
    let map = client.shards().map().wait().unwrap().unwrap();
    let mut tags = ('a'..='z').map(|letter| format!("{{{letter}}}"));
    tags.find(|tag| map.slots_of(shard).has_key(tag.as_bytes())).unwrap()
}

#[test]
fn a_user_who_is_no_administrator_gets_the_indexes_that_undo_a_delete_in_an_added_shard() {
    be_tool_if_told();
    let [first, second] = grown();
    add("", &servers(&first), &["anonymous", "--admin"]);
    let app = add("", &servers(&first), &["app", "--read", "job/", "--write", "job/"]);
    assert_eq!(delete_and_undo(&[&first, &second], &app).lines().count(), 2);
}

#[test]
fn a_delete_in_a_restored_shard_is_undone() {
    be_tool_if_told();
    let [first, second] = grown();
    let saved = backup(&second);
    drop(second);
    let second = restore(&saved, 2);
    quorate(&servers(&first), &["shards", "repair", &servers(&second)]).printed();
    assert_eq!(delete_and_undo(&[&first, &second], "").lines().count(), 2);
}

#[test]
fn a_delete_in_a_restored_shard_that_has_always_had_all_slots_is_undone() {
    be_tool_if_told();
    let [first, second] = [1, 2].map(|shard| builder(1).shard(shard).start().unwrap());
    quorate(&servers(&first), &["shards", "add", &servers(&second)]).printed();
    let saved = backup(&first);
    drop(first);
    let first = restore(&saved, 1);
    quorate(&servers(&second), &["shards", "repair", &servers(&first)]).printed();
    assert_eq!(delete_and_undo(&[&first], "").lines().count(), 1);
}

#[test]
fn keys_that_move_during_a_delete_get_an_entry_of_their_own() {
    be_tool_if_told();
    let [first, second] = grown();
    let client = connect(&first);
    let moving = tag_in(&client, 1);
    // These fill the first batch, so shard 1 deletes nothing before it has lost its keys.
    import_jobs(&first, &format!("job/1/{}", tag_in(&client, 2)), 1500);
    import_jobs(&first, &format!("job/2/{moving}"), 1500);
    let expected = jobs(&first);
    let slot = slot_of(moving.as_bytes()).unwrap().to_string();
    let (said, has_moved) = (RefCell::new(String::new()), Cell::new(false));
    let tell = |entry: FirstEntry| {
        said.borrow_mut().push_str(&format!("{entry}\n"));
        if !has_moved.replace(true) {
            quorate(&servers(&first), &["shards", "move", &slot, "--to", "2"]).printed();
        }
    };
    assert_eq!(Deletion::new(&client).delete(starting_with("job/"), tell).wait(), Ok(3000));
    let said = said.into_inner();
    let lines: Vec<_> = said.lines().collect();
    assert!(lines.len() == 2 && lines[1].contains("keys that have moved to shard 2"), "{said}");
    undo(&[&first, &second], &said);
    assert!(jobs(&first) == expected, "{said}");
}

/// Plays a node whose scans find one key at `position`, and whose status says that it has applied entry 10. It refuses to
/// show its eras. Returns what the delete says, and how often it has asked for those two.
fn delete_at_fake(position: Token, session: u64) -> (String, usize) {
    let server = Fake::start();
    let command = start(&server.address, &["delete", "--prefix", "a"]);
    let mut peer = server.peer();
    let mut questions = 0;
    while let Some(body) = peer.frame() {
        let Some(Request { id, operation, .. }) = plain(&body) else {
            peer.answer(extension_id(&body), unsupported());
            continue;
        };
        questions += usize::from(matches!(operation, Operation::Status { .. } | Operation::Get { .. }));
        let outcome = match operation {
            Operation::Scan { .. } => {
                let items = vec![Item { key: b"a", versioned: Versioned { revision: 1, value: b"" } }];
                Outcome::Page { token: position, items, more: false }
            }
            Operation::Write { .. } => Outcome::Written {
                receipt: Receipt { term: position.term, ..fake::receipt(position.index + 2) },
                result: WriteResult::Applied { existed: 1 },
            },
            Operation::Status { .. } => {
                let Outcome::Status(status) = fake::status() else { unreachable!("it is a status") };
                Outcome::Status(Box::new(Status { applied: 10, ..*status }))
            }
            Operation::Get { .. } => Outcome::Refused(Refusal::BadRequest("not allowed".into())),
            Operation::OpenSession | Operation::CloseSession { .. } => fake::written(session),
            _ => continue,
        };
        peer.answer(id, outcome);
    }
    let (code, _, said) = end(command);
    assert_eq!(code, Some(0), "{said}");
    (said, questions)
}

#[test]
fn a_shard_that_does_not_show_its_eras_gets_a_lower_bound_that_is_an_index() {
    let (said, _) = delete_at_fake(Token { term: mark(1, 2), index: 40 }, 11);
    assert_eq!(said, "quorate: any deletes in shard 2 begin at log entry 11 or later\n");
}

#[test]
fn a_cluster_without_shards_is_asked_nothing_more_even_after_a_restore() {
    for index in [40, 4_000_000_000_000] {
        let expected = format!("quorate: the deletes begin at log entry {}\n", index + 2);
        assert_eq!(delete_at_fake(fake::token(index), index + 1), (expected, 0));
    }
}

#[test]
fn the_advice_for_slots_that_no_restored_shard_has_names_the_moment() {
    let [first, second] = crate::restored_shards::two_shards();
    let before = backup(&second);
    quorate(&servers(&first), &["shards", "move", "0-99", "--to", "2"]).printed();
    let after = backup(&first);
    drop((first, second));
    let (first, second) = (restore(&after, 1), restore(&before, 2));
    let said = refused("", &servers(&first), &["shards", "repair", &servers(&second)]);
    assert!(said.contains("10 s earlier") && said.contains("--slots 0-99 --before MOMENT"), "{said}");
}
