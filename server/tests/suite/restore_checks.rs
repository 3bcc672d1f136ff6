//! What a restore refuses: revoked access and the wrong shard. And which keys the export of a shard has.
//!
//! Most tests write a node's log themselves, so that they decide on each entry and need no running cluster.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use quorate_client::Client;
use quorate_protocol::entry::{self, EndedSession, Entry, Payload};
use quorate_protocol::request::{Expected, Mutation, SessionSequence, Token, Write};
use quorate_protocol::shard::{Location, Map, ShardId, Slots, Step, slot_of};
use quorate_protocol::user::{Right, User, key_of};
use quorate_protocol::{ClusterId, Incarnation, Index, Term, extension};
use quorate_server::disk::RealDisk;
use quorate_server::storage::directory::{DataDirectory, Identity};
use quorate_server::storage::log::{Log, LogSettings};
use quorate_server::storage::store::Store;
use quorate_server::{DirectorySettings, Quorums};
use smol::block_on;
use tempfile::{TempDir, tempdir};

use crate::support::{PATIENCE, PROGRAM, Server, command, node, wait_for};

const IN_PLACE: &str = "tool restore backup --data data --in-place";

/// Runs a line in which `tool` is the program. Expects this exit code, and returns output and errors.
#[track_caller]
fn shell(directory: &TempDir, code: i32, line: &str) -> String {
    let line = format!("exec 2>&1; tool() {{ timeout 60 \"$0\" \"$@\"; }}; {line}");
    let done = command("bash").args(["-c", &line, PROGRAM]).current_dir(directory).output().unwrap();
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    assert_eq!(done.status.code(), Some(code), "{line}\n{said}");
    said
}

#[track_caller]
fn assert_says(directory: &TempDir, code: i32, line: &str, words: &str) {
    let said = shell(directory, code, line);
    assert!(said.contains(words), "{line}\n{said}");
}

/// Both the dry run and the restore refuse with these words.
#[track_caller]
fn assert_refused(directory: &TempDir, restore: &str, words: &str) {
    assert_says(directory, 1, &format!("{restore} --dry-run"), words);
    assert_says(directory, 2, restore, words);
}

#[track_caller]
fn assert_passes(directory: &TempDir, restore: &str) {
    assert_says(directory, 0, &format!("{restore} --dry-run"), "the backup is intact");
}

/// The data directory of a cluster of one. Each entry commits the one before it.
struct Data {
    log: Log,
    term: Term,
    store: Store,
}

impl Data {
    fn create(directory: &TempDir, name: &str, incarnation: u64) -> Self {
        let settings = DirectorySettings::new("quorate", node(1), Quorums::new(1, 1).unwrap());
        let path = directory.path().join(name);
        drop(DataDirectory::open(&RealDisk, &path, &settings, Incarnation(incarnation), None).unwrap());
        let log = LogSettings { segment_bytes: 64 << 10, ..LogSettings::default() };
        let (log, _) = Log::open(Arc::new(RealDisk), path.join("log"), log, 0).unwrap();
        Self { log, term: 1, store: Store::default() }
    }

    /// `data` with the users root and app, and `backup` of it.
    fn backed_up(directory: &TempDir) -> Self {
        let mut data = Self::create(directory, "data", 1);
        data.set_user("root", &["root"], &[Right::Administer]);
        data.set_user("app", &["stolen"], &[read("a/")]);
        shell(directory, 0, "tool backup data backup");
        data
    }

    fn append(&mut self, encode: impl FnOnce(Term, Index, &mut Vec<u8>) -> usize) -> Index {
        let index = self.log.last() + 1;
        let mut bytes = Vec::new();
        encode(self.term, index, &mut bytes);
        self.log.append([&bytes], index, index, index - 1).unwrap();
        self.store.apply_entry(&Entry::parse(&bytes).unwrap()).unwrap();
        index
    }

    fn add(&mut self, payload: &Payload<'_>) -> Index {
        self.append(|term, index, out| entry::encode(term, index, payload, out))
    }

    fn write(&mut self, session: Option<(Index, u64)>, mutation: Mutation<'_>) -> Index {
        let session =
            session.map(|(session, sequence)| SessionSequence { session, sequence, lowest_open: 1 });
        self.add(&Payload::Write { session, write: Write::One(mutation) })
    }

    fn set(&mut self, key: &str, value: &str) -> Index {
        self.write(None, Mutation::Set { key: key.as_bytes(), value: value.as_bytes() })
    }

    fn set_user(&mut self, name: &str, secrets: &[&str], rights: &[Right]) -> Index {
        self.write(None, Mutation::Set { key: &key_of(name), value: &user(name, secrets, rights) })
    }

    fn remove_user(&mut self, name: &str) -> Index {
        self.write(None, Mutation::Delete { key: &key_of(name) })
    }

    fn step(&mut self, step: Step) -> Index {
        let payload = extension::Payload::Shard(step.into());
        self.append(|term, index, out| entry::encode_extension(term, index, &payload, out))
    }

    /// Becomes one of two shards, the first of which has all slots.
    fn join(&mut self, shard: ShardId, origin: u8) -> Index {
        let location = |id| Location::new(ClusterId([id; 16]), vec!["127.0.0.1:1".into()]);
        let mut map = Map::new(vec![location(origin)]);
        map.locate(2, &location(origin + 1));
        self.step(Step::Join { shard, map, replaces: false })
    }

    /// Commits all entries, and adds them to the archive in `backups`.
    fn archive(&mut self, directory: &TempDir) {
        self.log.mark(self.log.last()).unwrap();
        shell(directory, 0, "tool backup data backups --every 1d --once --follow");
    }
}

fn read(prefix: &str) -> Right {
    Right::Read(prefix.into())
}

fn token(name: &str, secret: &str) -> String {
    format!("{name}.{secret:X<43}")
}

fn user(name: &str, secrets: &[&str], rights: &[Right]) -> Vec<u8> {
    let tokens = secrets.iter().map(|secret| *blake3::hash(token(name, secret).as_bytes()).as_bytes());
    User { tokens: tokens.collect(), rights: rights.into() }.to_value()
}

/// Starts a real node on `data`, and connects as root.
fn start(directory: &TempDir) -> (Server, Client) {
    let mut command = command(PROGRAM);
    command.args(["--data=data", "--listen=127.0.0.1:0", "--segment-mib=1", "--checkpoint-mib=1"]);
    command.current_dir(directory);
    let mut server = Server::start(command, &directory.path().join("node.log"));
    let builder = Client::builder().servers([server.announced_address().to_string()]).deadline(PATIENCE);
    (server, builder.token(token("root", "root")).connect().unwrap())
}

/// Writes 2 MB, and waits for a checkpoint that has at least 1 MiB of them.
fn fill_checkpoint(directory: &TempDir, root: &Client) {
    let is_large = |path: &Path| {
        path.extension().is_some_and(|extension| extension == "ckpt")
            && path.metadata().is_ok_and(|file| file.len() > 1 << 20)
    };
    let mut keys = (0..).map(|number| format!("filler/{}", number % 4));
    wait_for("a checkpoint", || {
        block_on(root.set(keys.next().unwrap(), vec![b'x'; 500_000])).unwrap();
        let mut files = fs::read_dir(directory.path().join("data/checkpoint")).unwrap();
        files.any(|file| is_large(&file.unwrap().path())).then_some(())
    });
}

#[test]
fn a_token_that_a_running_node_has_revoked_stops_a_restore_until_a_flag_accepts_it() {
    let directory = &tempdir().unwrap();
    let (server, root) = start(directory);
    block_on(root.set(key_of("root"), user("root", &["root"], &[Right::Administer]))).unwrap();
    block_on(root.set(key_of("app"), user("app", &["stolen"], &[read("a/")]))).unwrap();
    fill_checkpoint(directory, &root);
    shell(directory, 0, "tool backup data - >backup");
    assert_passes(directory, IN_PLACE);

    let revision = block_on(root.get(key_of("app"))).unwrap().value.unwrap().revision;
    let rotation = root.set(key_of("app"), user("app", &["new"], &[read("a/")])).if_revision(revision);
    assert!(block_on(rotation).unwrap().is_ok());
    let regains = "user \"app\" would regain a token that was revoked later (seen in data)";
    assert_says(directory, 1, &format!("{IN_PLACE} --dry-run"), regains);
    drop(server);
    shell(directory, 0, "cp -r data before");
    assert_refused(directory, IN_PLACE, regains);
    shell(directory, 0, "diff -r -x LOCK data before");

    for line in [format!("{IN_PLACE} --accept-revoked --dry-run"), format!("{IN_PLACE} --accept-revoked")] {
        let said = shell(directory, 0, &line);
        assert!(said.contains(regains) && said.contains("As soon as the nodes run"), "{said}");
        assert!(said.contains("will not work after the restore: \"app\""), "{said}");
    }
    shell(directory, 0, "tool restore backup --data plain");
    let records = |name| shell(directory, 0, &format!("tool dump {name} --checkpoint | grep ' = '"));
    assert_eq!(records("data"), records("plain"));
    assert_refused(directory, IN_PLACE, "in data/old-1");
}

#[test]
fn each_kind_of_revoked_access_is_named() {
    let assert_named = |change: fn(&mut Data) -> Index, words| {
        let directory = &tempdir().unwrap();
        change(&mut Data::backed_up(directory));
        assert_refused(directory, IN_PLACE, words);
        assert_says(directory, 0, &format!("{IN_PLACE} --without-users"), "There are no users");
    };
    assert_named(
        |data| data.remove_user("app"),
        "\"app\" would be back and would regain a token and the permission --read \"a/\", although it was removed",
    );
    assert_named(
        |data| data.set_user("app", &["stolen"], &[read("a/b")]),
        "\"app\" would regain the permission --read \"a/\" that was revoked",
    );
    assert_named(
        |data| data.set_user("root", &["root"], &[read("")]),
        "\"root\" would regain the permission --admin that",
    );
}

#[test]
fn a_state_without_users_and_a_user_without_a_token_are_access_too() {
    let directory = &tempdir().unwrap();
    let mut data = Data::create(directory, "data", 1);
    data.set("key", "value");
    let closing = data.set_user("root", &["root"], &[Right::Administer]);
    data.set_user("ann", &[], &[]);
    let removal = data.remove_user("ann");
    shell(directory, 0, "tool backup data backup");
    let before = |index| format!("tool restore backup --data new --before {index}");
    assert_refused(directory, &before(closing), "there would be no users");
    assert_refused(directory, &before(removal), "user \"ann\" would be back");
    assert_passes(directory, &before(closing + 1));
}

#[test]
fn access_that_was_only_added_or_given_back_stops_no_restore() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    data.set_user("app", &["stolen"], &[]);
    data.set_user("app", &["stolen"], &[read("")]);
    data.set_user("late", &["late"], &[read("")]);
    assert_says(
        directory,
        0,
        &format!("{IN_PLACE} --dry-run"),
        "will not work after the restore: \"late\"\n",
    );
    ["app", "late", "root"].iter().for_each(|name| _ = data.remove_user(name));
    assert_passes(directory, IN_PLACE);
}

#[test]
fn a_change_of_a_user_counts_only_if_the_node_has_executed_it() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    let key = &key_of("app");
    let revoked = &user("app", &[], &[]);
    data.write(None, Mutation::CompareAndSet { key, expected: Expected::Revision(1), value: revoked });
    let session = data.add(&Payload::OpenSession);
    data.write(Some((session, 1)), Mutation::Set { key, value: revoked });
    data.set_user("app", &["stolen"], &[read("a/")]);
    let repeated = data.write(Some((session, 1)), Mutation::Set { key, value: revoked });
    data.remove_user("app");
    data.log.truncate(repeated).unwrap();
    (data.term, data.store) = (2, Store::default());
    data.set("key", "of the next leader");
    assert_passes(directory, IN_PLACE);

    // A write of another key keeps the session alive.
    data.write(Some((session, 2)), Mutation::Delete { key: b"key" });
    data.add(&Payload::EndSessions(vec![EndedSession { session, last_used: repeated }]));
    data.write(Some((session, 3)), Mutation::Set { key, value: revoked });
    assert_refused(directory, IN_PLACE, "\"app\" would regain");
}

#[test]
fn a_directory_that_is_older_empty_or_of_a_cluster_that_began_empty_shows_no_revocation() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    shell(directory, 0, "cp -r data stale && tool restore backup --data unstarted && mkdir empty");
    data.set_user("late", &["late"], &[]);
    shell(directory, 0, "tool backup data newer");
    let mut other = Data::create(directory, "other", 2);
    (0..5).for_each(|_| _ = other.set_user("root", &["other"], &[Right::Administer]));
    for name in ["stale", "unstarted", "empty", "other"] {
        let said = shell(directory, 0, &format!("tool restore newer --data {name} --in-place"));
        assert!(!said.contains("quorate-server:"), "{said}");
    }
}

#[test]
fn the_later_entries_show_a_revocation_even_beyond_damage_which_stops_no_restore() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    data.archive(directory);
    data.set("key", "saved");
    data.archive(directory);
    let mistake = data.set("key", "mistake");
    data.archive(directory);
    let restore = &format!("tool restore backups --data new --before {mistake}");
    shell(directory, 0, "sed -i s/mistake/damaged/ backups/*/later/*.entries");
    assert_says(directory, 0, &format!("{restore} --dry-run"), "cannot be read in full");
    data.remove_user("app");
    data.archive(directory);
    assert_refused(directory, restore, "user \"app\" would be back");
    shell(directory, 0, &format!("{restore} --accept-revoked"));
}

#[test]
fn a_damaged_log_hides_no_later_revocation_and_makes_up_none() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    (0..3).for_each(|_| _ = data.set("key", "value"));
    let damage = |name: &str| {
        let line = format!("cp -r data {name} && sed -i s/app/xxx/ {name}/log/*.log");
        shell(directory, 0, &line);
        format!("tool restore backup --data {name} --in-place")
    };
    assert_says(directory, 0, &damage("first"), "first cannot be read in full");
    data.set_user("root", &["new"], &[Right::Administer]);
    assert_refused(directory, &damage("second"), "\"root\" would regain a token");
}

#[test]
fn a_newer_backup_of_a_successor_shows_its_revocation_to_a_backup_that_is_named() {
    let directory = &tempdir().unwrap();
    drop(Data::backed_up(directory));
    shell(directory, 0, &format!("mkdir backups && cp -r backup backups/2026-01-01T000000Z && {IN_PLACE}"));
    let (server, root) = start(directory);
    block_on(root.delete(key_of("app"))).unwrap();
    drop(server);
    let named = "tool restore backups/2026-01-01T000000Z --data new";
    assert_passes(directory, named);
    shell(directory, 0, "tool backup data backups/2026-01-02T000000Z");
    assert_refused(directory, named, "seen in backups/2026-01-02T000000Z");
    assert_refused(directory, IN_PLACE, "user \"app\" would be back");
    assert_passes(directory, "tool restore backups --data new");
}

#[test]
fn a_restore_that_went_too_far_back_has_revoked_nothing() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    data.set_user("late", &["late"], &[]);
    drop(data);
    shell(directory, 0, &format!("tool backup data right && {IN_PLACE}"));
    let again = "tool restore right --data data --in-place";
    let (_server, root) = start(directory);
    block_on(root.set("key", "value")).unwrap();
    assert_passes(directory, again);
    block_on(root.delete(key_of("app"))).unwrap();
    let said = shell(directory, 1, &format!("{again} --dry-run"));
    assert!(said.contains("\"app\" would be back") && !said.contains("\"late\""), "{said}");
}

/// Makes the backup `right`, which has the user late, and then restores `backup`, which lacks it.
fn restore_too_far_back(directory: &TempDir) {
    Data::backed_up(directory).set_user("late", &["late"], &[read("b/")]);
    shell(directory, 0, &format!("tool backup data right && {IN_PLACE}"));
}

/// Writes until `data` has none of its present checkpoints.
fn replace_checkpoints(directory: &TempDir, root: &Client) {
    let files = fs::read_dir(directory.path().join("data/checkpoint")).unwrap();
    let present = Vec::from_iter(files.map(|file| file.unwrap().path()));
    wait_for("newer checkpoints", || {
        block_on(root.set("filler", vec![b'x'; 500_000])).unwrap();
        present.iter().all(|path| !path.exists()).then_some(())
    });
}

#[test]
fn a_successor_without_its_first_checkpoint_has_revoked_only_what_some_file_shows_that_it_had() {
    let directory = &tempdir().unwrap();
    let (server, root) = start(directory);
    block_on(root.set(key_of("root"), user("root", &["root"], &[Right::Administer]))).unwrap();
    shell(directory, 0, "tool backup data backup");
    block_on(root.set(key_of("late"), user("late", &["late"], &[]))).unwrap();
    shell(directory, 0, "tool backup data right && cp -r data kept");
    // This backup begins after the entry from which the successor is restored.
    fill_checkpoint(directory, &root);
    drop(server);
    shell(directory, 0, "mkdir backups && tool backup data backups/2026-01-02T000000Z");
    shell(directory, 0, "rm -r data && tool restore backup --data data");
    let (server, root) = start(directory);
    block_on(root.set("key", "value")).unwrap();
    shell(directory, 0, "tool backup data first");
    replace_checkpoints(directory, &root);
    drop(server);
    assert_passes(directory, "tool restore right --data data --in-place");

    let restore = "tool restore backups/2026-01-02T000000Z --data data --in-place";
    assert_refused(directory, restore, "lacks this user, and may never have had it");
    assert!(!shell(directory, 2, restore).contains("revoked later"));
    for (evidence, place) in [
        ("kept", "data/old-1"),
        ("backup", "backups/2026-01-01T000000Z"),
        ("first", "backups/2026-01-03T000000Z"),
    ] {
        shell(directory, 0, &format!("mv {evidence} {place}"));
        assert_passes(directory, restore);
        shell(directory, 0, &format!("rm -r {place}"));
    }
}

#[test]
fn two_restores_in_a_row_that_went_too_far_back_have_revoked_only_what_they_had() {
    let directory = &tempdir().unwrap();
    restore_too_far_back(directory);
    let (server, root) = start(directory);
    block_on(root.delete(key_of("app"))).unwrap();
    drop(server);
    shell(directory, 0, "tool backup data second && rm -r data && tool restore second --data data");
    let (_server, root) = start(directory);
    block_on(root.set("key", "value")).unwrap();
    let said = shell(directory, 1, "tool restore right --data data --in-place --dry-run");
    assert!(said.contains("although it was removed later") && !said.contains("\"late\""), "{said}");
    assert_eq!(said.matches("refused: ").count(), 1, "{said}");
}

#[test]
fn access_that_a_successor_has_added_again_and_then_taken_away_is_revoked() {
    let directory = &tempdir().unwrap();
    restore_too_far_back(directory);
    shell(directory, 0, "mkdir backups && mv right backups/2026-01-01T000000Z");
    let dry_run = "tool restore backups/2026-01-01T000000Z --data data --in-place --dry-run";
    let (server, root) = start(directory);
    block_on(root.set(key_of("late"), user("late", &["again"], &[read("b/")]))).unwrap();
    shell(directory, 0, dry_run);
    block_on(root.set(key_of("late"), user("late", &["again"], &[]))).unwrap();
    assert_says(directory, 1, dry_run, "\"late\" would regain the permission --read");
    block_on(root.delete(key_of("late"))).unwrap();
    assert_says(directory, 1, dry_run, "although it was removed later");
    // From here on, only a backup that is not the newest state has the removal.
    shell(directory, 0, "tool backup data backups/2026-01-02T000000Z");
    (0..2).for_each(|_| replace_checkpoints(directory, &root));
    drop(server);
    assert_says(directory, 1, dry_run, "although it was removed later");
}

#[test]
fn an_administrator_whose_newest_token_will_not_work_is_told_what_to_use() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    let dry_run = &format!("{IN_PLACE} --dry-run");
    data.set_user("app", &["stolen", "new"], &[read("a/")]);
    assert!(!shell(directory, 0, dry_run).contains("--without-users"));
    data.set_user("root", &["root", "new"], &[Right::Administer]);
    data.set_user("ann", &["ann"], &[Right::Administer]);
    assert_says(directory, 0, dry_run, "\"root\" will not work, so you need that user's token");
    assert_says(directory, 0, dry_run, "\"ann\" will not work, so you need another administrator's token");
}

#[test]
fn a_successor_shows_a_revocation_that_it_has_inherited() {
    let directory = &tempdir().unwrap();
    Data::backed_up(directory).remove_user("app");
    shell(directory, 0, "tool backup data newer && rm -r data && tool restore newer --data data");
    let (_server, root) = start(directory);
    block_on(root.set("key", "value")).unwrap();
    assert_says(directory, 1, &format!("{IN_PLACE} --dry-run"), "user \"app\" would be back");
}

#[test]
fn the_backup_of_another_shard_is_refused() {
    let directory = &tempdir().unwrap();
    for (name, shard, origin) in [("one", 1, 1), ("two", 2, 1), ("foreign", 2, 5)] {
        Data::create(directory, name, u64::from(shard) + u64::from(origin)).join(shard, origin);
        shell(directory, 0, &format!("tool backup {name} {name}.backup"));
    }
    let restore = |backup: &str, rest: &str| format!("tool restore {backup}.backup --in-place --data {rest}");
    assert_refused(directory, &restore("one", "lost --shard 2"), "of shard 1, but --shard is 2");
    assert_refused(directory, &restore("one", "two"), "of shard 1, but the data directory has shard 2");
    assert_refused(directory, &restore("two", "one"), "of shard 2, but the data directory has shard 1");
    assert_refused(directory, &restore("two", "one"), ": use a backup of shard 1\n");
    assert_says(directory, 1, &restore("foreign", "two --shard 2 --dry-run"), "of another sharded cluster");
    for (backup, rest) in [("one", "one"), ("one", "new"), ("two", "two"), ("two", "new --shard 2")] {
        assert_passes(directory, &restore(backup, rest));
    }
    // Without a setting or a directory, this may be a trial. If it was a mistake, it can be corrected.
    let advice = "the settings are those of shard 1: use a backup of shard 1";
    assert_says(directory, 1, &restore("two", "new --dry-run"), advice);
    shell(directory, 0, "echo 'quorum = 1' >node.toml");
    assert_refused(directory, &restore("two", "new --config node.toml"), advice);
    let pair = "new --id 1 --quorum 1 --replica 1=127.0.0.1:1 --replica 2=127.0.0.1:2";
    assert_refused(directory, &restore("two", pair), advice);
    shell(directory, 0, &restore("two", &format!("{pair} --shard 2")));
    shell(directory, 0, "rm -r new");
    shell(directory, 0, &restore("two", "new"));
    shell(directory, 0, &restore("one", "new"));
}

#[test]
fn a_restore_stays_above_the_revisions_that_a_shard_has_reached_by_its_offset() {
    let directory = &tempdir().unwrap();
    let mut data = Data::create(directory, "data", 1);
    data.add(&Payload::Noop);
    shell(directory, 0, "tool backup data backup");
    let map = Map::new(vec![Location::new(ClusterId([1; 16]), vec!["127.0.0.1:1".into()])]);
    data.step(Step::Join { shard: 1, map: map.clone(), replaces: true });
    let index = data.step(Step::Resume { slots: Slots::all(), floor: 1 << 47, map });
    assert!(data.store.revision(index) > 1 << 47);
    shell(directory, 0, IN_PLACE);
    let identity = Identity::load(&RealDisk, &directory.path().join("data")).unwrap();
    assert!(identity.origin.unwrap().index > data.store.revision(index));
    assert_says(directory, 0, "tool check data", "last entry  none since the restore");
}

#[test]
fn a_dry_run_fails_for_a_state_from_before_the_sharding() {
    let directory = &tempdir().unwrap();
    let mut data = Data::backed_up(directory);
    assert_passes(directory, IN_PLACE);
    let joining = data.join(1, 1);
    shell(directory, 0, "tool backup data sharded");
    let before = |index| format!("tool restore sharded --data new --before {index}");
    assert_passes(directory, &before(joining + 1));
    assert_refused(directory, "tool restore backup --data new --shard 2", "is of no shard");
    Data::create(directory, "two", 2).join(2, 1);
    assert_refused(directory, "tool restore backup --data two --in-place", "use a backup of shard 2");
    for restore in [IN_PLACE, &before(joining)] {
        assert_says(directory, 1, &format!("{restore} --dry-run"), "from before the sharding");
        assert_says(directory, 0, restore, "warning: this state is from before the sharding");
    }
}

#[test]
fn a_dry_run_fails_for_users_without_tls_on_several_nodes_and_for_too_little_memory() {
    let directory = &tempdir().unwrap();
    drop(Data::backed_up(directory));
    shell(directory, 0, IN_PLACE);
    let (_server, root) = start(directory);
    fill_checkpoint(directory, &root);
    shell(directory, 0, "tool backup data large");
    let dry_run = "tool restore large --data new --dry-run";
    assert_says(directory, 1, &format!("{dry_run} --memory-mib 1"), "--memory-mib allows");
    shell(directory, 0, &format!("{dry_run} --memory-mib 8"));
    let two = format!("{dry_run} --id 1 --quorum 1 --replica 1=127.0.0.1:1 --replica 2=127.0.0.1:2");
    assert_says(directory, 1, &two, "would not start: the cluster has users");
    for flag in ["--trust-network", "--without-users"] {
        assert!(!shell(directory, 1, &format!("{two} {flag}")).contains("would not start"));
    }
}

#[test]
fn an_export_has_the_keys_of_released_slots_only_on_request_and_both_shards_say_where_they_are() {
    let directory = &tempdir().unwrap();
    let mut source = Data::create(directory, "source", 1);
    let mut target = Data::create(directory, "target", 2);
    source.join(1, 1);
    target.join(2, 1);
    source.set("moved", "old");
    source.set("stays", "kept");
    let slots: Slots = slot_of(b"moved").into_iter().collect();
    let secret = [7; 16];
    source.step(Step::Begin { slots: slots.clone(), to: 2, secret, after: 0 });
    let id = source.store.shard().unwrap().moving().unwrap().id;
    target.step(Step::Expect { id, slots: slots.clone(), secret });
    source.store.begin_copy();
    target.step(Step::Load(source.store.read_copy(0).unwrap()));
    let release = source.step(Step::Release { id, pages: 1, target: Token::default() });
    let take = target.step(Step::Take(source.store.shard().unwrap().moving().unwrap().ticket.unwrap()));
    target.set("moved", "new");
    shell(directory, 0, "tool backup source one && tool backup target two");

    let keys = |arguments: &str| shell(directory, 0, &format!("tool export {arguments} 2>/dev/null"));
    assert_eq!([keys("one"), keys("two")], ["stays\tkept\n", "moved\tnew\n"]);
    assert_eq!(keys(&format!("one --before {release}")), "moved\told\nstays\tkept\n");
    assert_eq!(keys(&format!("one --slots {slots}")), "moved\told\n");
    assert_eq!(keys(&format!("two --before {take}")), "");
    assert_says(directory, 0, "tool export one", &format!("export them here with --slots {slots}"));
    assert_says(directory, 0, &format!("tool export one --slots {slots}"), "may have newer values");
    assert_says(directory, 0, &format!("tool export two --before {take}"), "had not taken the slots");
    for quiet in ["one stays", "two", &format!("one --before {release}")] {
        assert!(!shell(directory, 0, &format!("tool export {quiet}")).contains("slots"));
    }
}
