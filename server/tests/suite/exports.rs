//! What `export` refuses and says, above all around a move of slots.
//!
//! The tests write the logs and the archives themselves, so that they decide on the time of each entry and each pass.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::request::{Mutation, Token, Write};
use quorate_protocol::shard::{Location, Map, ShardId, Slots, Step, slot_of};
use quorate_protocol::{ClusterId, Incarnation, Index, extension};
use quorate_server::disk::RealDisk;
use quorate_server::storage::directory::{DataDirectory, Identity};
use quorate_server::storage::log::{Log, LogSettings};
use quorate_server::storage::store::Store;
use quorate_server::{DirectorySettings, Quorums};
use tempfile::{TempDir, tempdir};

use crate::support::{PROGRAM, command, node};

/// The time at which the archives begin.
const START: u64 = 4_000_000_000;

const ALL_KEYS: [&str; 2] = ["moved\tvalue", "stays\tvalue"];

struct Ended {
    code: i32,
    keys: String,
    said: String,
}

fn tool(directory: &Path, arguments: &str) -> Ended {
    let done = command(PROGRAM).args(arguments.split(' ')).current_dir(directory).output().unwrap();
    let [keys, said] = [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    Ended { code: done.status.code().unwrap(), keys, said }
}

fn time_name(time: u64) -> String {
    jiff::Timestamp::from_second(time.try_into().unwrap()).unwrap().strftime("%FT%H%M%SZ").to_string()
}

fn small_file(magic: &[u8], payload: &impl serde::Serialize) -> Vec<u8> {
    let payload = postcard::to_vec(payload).unwrap();
    let head = [magic, &1u32.to_le_bytes(), &u32::try_from(payload.len()).unwrap().to_le_bytes()].concat();
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&head), &payload);
    [&head[..], &checksum.to_le_bytes(), &payload].concat()
}

/// A cluster of one node, with its directories `data` and `backups`.
struct Cluster {
    directory: TempDir,
    log: Log,
    store: Store,
    /// The directory `later` of the newest backup, and the time of that backup.
    later: PathBuf,
    begins_at: u64,
    /// The last pass, and its last entry.
    passed_at: u64,
    archived: Index,
    unarchived: Vec<u8>,
}

impl Cluster {
    fn create() -> Self {
        let directory = tempdir().unwrap();
        let settings = DirectorySettings::new("quorate", node(1), Quorums::new(1, 1).unwrap());
        let data = directory.path().join("data");
        drop(DataDirectory::open(&RealDisk, &data, &settings, Incarnation(1), None).unwrap());
        let log = LogSettings { segment_bytes: 64 << 10, ..LogSettings::default() };
        let (log, _) = Log::open(Arc::new(RealDisk), data.join("log"), log, 0).unwrap();
        Self {
            directory,
            log,
            store: Store::default(),
            later: PathBuf::new(),
            begins_at: START,
            passed_at: START,
            archived: 0,
            unarchived: Vec::new(),
        }
    }

    fn shard(shard: ShardId) -> Self {
        let location = |id| Location::new(ClusterId([id; 16]), vec!["127.0.0.1:1".into()]);
        let mut map = Map::new(vec![location(1)]);
        map.locate(2, &location(2));
        let mut cluster = Self::create();
        cluster.step(Step::Join { shard, map, replaces: false });
        cluster
    }

    fn append(&mut self, encode: impl FnOnce(Index, &mut Vec<u8>) -> usize) -> Index {
        let index = self.log.last() + 1;
        let mut bytes = Vec::new();
        encode(index, &mut bytes);
        self.log.append([&bytes], index, index, index - 1).unwrap();
        self.store.apply_entry(&Entry::parse(&bytes).unwrap()).unwrap();
        self.unarchived.extend(bytes);
        index
    }

    fn set(&mut self, key: &str) {
        let write = Write::One(Mutation::Set { key: key.as_bytes(), value: b"value" });
        self.append(|index, out| entry::encode(1, index, &Payload::Write { session: None, write }, out));
    }

    fn step(&mut self, step: Step) -> Index {
        let payload = extension::Payload::Shard(step.into());
        self.append(|index, out| entry::encode_extension(1, index, &payload, out))
    }

    fn back_up(&mut self, time: u64) {
        self.log.mark(self.log.last()).unwrap();
        let backup = format!("backups/{}", time_name(time));
        fs::create_dir_all(self.directory.path().join("backups")).unwrap();
        let made = tool(self.directory.path(), &format!("backup data {backup}"));
        assert_eq!(made.code, 0, "{}", made.said);
        self.later = self.directory.path().join(backup).join("later");
        fs::create_dir(&self.later).unwrap();
        self.begins_at = time;
        self.unarchived.clear();
        self.pass(time);
    }

    fn pass(&mut self, time: u64) {
        let last = self.log.last();
        if !self.unarchived.is_empty() {
            let first = self.archived + 1;
            let source = Identity::load(&RealDisk, &self.directory.path().join("data")).unwrap().incarnation;
            let mut bytes = small_file(b"QRMLATER", &(first, last, self.passed_at, time, source));
            bytes.append(&mut self.unarchived);
            let name =
                format!("{first:020}-{last:020}-{}-{}.entries", time_name(self.passed_at), time_name(time));
            fs::write(self.later.join(name), bytes).unwrap();
        }
        let progress = (self.begins_at, time, time, last, None::<u64>);
        fs::write(self.later.join("progress"), small_file(b"QRMPROGR", &progress)).unwrap();
        self.passed_at = time;
        self.archived = last;
    }

    fn export(&self, arguments: &str) -> Ended {
        tool(self.directory.path(), &format!("export backups {arguments}"))
    }

    fn export_at(&self, second: u64) -> Ended {
        self.export(&format!("--before @{}", START + second))
    }
}

fn moved_slots() -> Slots {
    slot_of(b"moved").into_iter().collect()
}

/// Moves the slot of the key `moved`. Returns the entries of the release and of the take.
fn move_slot(source: &mut Cluster, target: &mut Cluster) -> [Index; 2] {
    let secret = [7; 16];
    let to = target.store.shard().unwrap().id();
    let after = source.store.shard().unwrap().state().last_move;
    source.step(Step::Begin { slots: moved_slots(), to, secret, after });
    let id = source.store.shard().unwrap().moving().unwrap().id;
    target.step(Step::Expect { id, slots: moved_slots(), secret });
    source.store.begin_copy();
    target.step(Step::Load(source.store.read_copy(0).unwrap()));
    let release = source.step(Step::Release { id, pages: 1, target: Token::default() });
    let take = target.step(Step::Take(source.store.shard().unwrap().moving().unwrap().ticket.unwrap()));
    source.step(Step::Finish(id));
    source.step(Step::Sweep);
    [release, take]
}

/// Two shards whose passes are 3 s out of step. The first has the keys `moved` and `stays`.
struct Shards {
    one: Cluster,
    two: Cluster,
    /// The seconds since the start.
    now: u64,
}

impl Shards {
    fn start() -> Self {
        let [mut one, mut two] = [1, 2].map(Cluster::shard);
        one.set("moved");
        one.set("stays");
        one.back_up(START);
        two.back_up(START);
        Self { one, two, now: 0 }
    }

    fn run_until(&mut self, second: u64) {
        while self.now < second {
            self.now += 1;
            match self.now % 5 {
                0 => self.one.pass(START + self.now),
                3 => self.two.pass(START + self.now),
                _ => {}
            }
        }
    }

    #[track_caller]
    fn assert_right_at(&self, second: u64) {
        let ended = [self.one.export_at(second), self.two.export_at(second)];
        ended.iter().for_each(|ended| assert_eq!(ended.code, 0, "{second}: {}", ended.said));
        let mut keys = Vec::from_iter(ended.iter().flat_map(|ended| ended.keys.lines()));
        keys.sort_unstable();
        assert_eq!(keys, ALL_KEYS, "{second}");
    }

    /// Checks that the shard refuses this time, and that the two times that it names work for both shards.
    #[track_caller]
    fn assert_refused_at(&self, shard: &Cluster, second: u64) {
        let Ended { code, keys, said } = shard.export_at(second);
        assert_eq!((code, keys.trim_end()), (2, quorate_command_line::export::FAILED), "{second}: {said}");
        assert!(said.contains(&format!("the slots {} moved", moved_slots())), "{said}");
        let named = said.split("--before @").skip(1).map(|rest| rest[..10].parse::<u64>().unwrap() - START);
        let named = Vec::from_iter(named);
        assert!(matches!(named[..], [before, after] if before < second && second < after), "{said}");
        named.into_iter().for_each(|second| self.assert_right_at(second));
    }
}

#[test]
fn each_time_around_moves_is_right_or_refused_with_times_that_work_for_all_shards() {
    let mut shards = Shards::start();
    shards.run_until(34);
    move_slot(&mut shards.one, &mut shards.two);
    shards.run_until(59);
    move_slot(&mut shards.two, &mut shards.one);
    shards.run_until(100);
    // From 35 to 37, neither state has the key. From 60 to 62, both have it.
    for second in [35, 37, 60, 62] {
        shards.assert_refused_at(&shards.one, second);
        shards.assert_refused_at(&shards.two, second);
    }
    for second in (0..30).step_by(4).chain([29, 48, 54, 73, 95]) {
        shards.assert_right_at(second);
    }
}

#[test]
fn a_shard_whose_archive_has_paused_during_a_move_refuses_the_whole_pause() {
    let mut shards = Shards::start();
    shards.run_until(30);
    move_slot(&mut shards.one, &mut shards.two);
    shards.one.pass(START + 35);
    shards.one.pass(START + 100);
    shards.now = 100;
    shards.run_until(130);
    assert_eq!(shards.one.export_at(70).keys, "stays\tvalue\n");
    shards.assert_refused_at(&shards.two, 70);
}

#[test]
fn a_move_is_found_in_the_backups_before_and_after_the_one_that_is_read() {
    let mut shards = Shards::start();
    shards.run_until(34);
    move_slot(&mut shards.one, &mut shards.two);
    shards.run_until(35);
    shards.one.back_up(START + 35);
    shards.run_until(50);
    shards.one.back_up(START + 50);
    shards.run_until(54);
    move_slot(&mut shards.two, &mut shards.one);
    shards.run_until(100);
    shards.assert_refused_at(&shards.one, 37);
}

#[test]
fn an_index_and_slots_and_a_move_before_the_first_backup_ask_nothing_more() {
    let [mut one, mut two] = [1, 2].map(Cluster::shard);
    one.set("moved");
    move_slot(&mut one, &mut two);
    two.back_up(START);
    two.pass(START + 5);
    assert_eq!(two.export_at(1).keys, "moved\tvalue\n");

    let [release, _] = move_slot(&mut two, &mut one);
    two.pass(START + 10);
    let refusal = two.export_at(6).said;
    assert!(!refusal.contains("before the move") && refusal.contains("not archived so far"), "{refusal}");
    assert_eq!(two.export(&format!("--before {release}")).keys, "moved\tvalue\n");
    let with_slots = format!("--before @{} --slots {}", START + 6, moved_slots());
    assert_eq!(two.export(&with_slots).keys, "moved\tvalue\n");
}

#[test]
fn the_hints_for_slots_that_no_export_has_lead_to_their_keys() {
    let mut shards = Shards::start();
    let [release, take] = move_slot(&mut shards.one, &mut shards.two);
    shards.run_until(5);
    let slots = format!("--slots {}", moved_slots());
    let said = shards.two.export(&format!("--before {take}")).said;
    assert!(said.contains(&format!("shard 1 lacks them too, repeat that one with {slots}")), "{said}");

    let Ended { code, said, .. } = shards.one.export(&slots);
    let advice = format!("{slots} --before {release}");
    assert!(code == 2 && said.contains(&advice), "{said}");
    assert_eq!(shards.one.export(&advice).keys, "moved\tvalue\n");

    let Ended { code, keys, said } = shards.one.export("--slots 0-16383");
    assert!(code == 0 && keys == "stays\tvalue\n" && said.contains(&advice), "{said}");
    let Ended { code, said, .. } = shards.two.export("--slots 0");
    assert!(code == 2 && said.contains("did not have the slots 0") && !said.contains("--before"), "{said}");
}

#[test]
fn an_export_names_its_shard_if_it_has_one() {
    let said = Shards::start().one.export("st").said;
    assert!(said.contains("1 key of shard 1 as of entry 3;"), "{said}");
    let mut plain = Cluster::create();
    plain.set("stays");
    plain.back_up(START);
    let said = plain.export_at(0).said;
    assert!(said.contains("1 key as of entry 1;"), "{said}");
}

#[test]
fn a_prefix_that_no_key_has_is_named_if_there_are_other_keys() {
    let shards = Shards::start();
    let Ended { code, said, .. } = shards.one.export("st*");
    assert!(code == 0 && said.contains("no key begins with 'st*'") && said.contains("0 keys"), "{said}");
    for quiet in [shards.one.export("st"), shards.one.export("st --slots 0"), shards.two.export("st*")] {
        assert!(quiet.code == 0 && !quiet.said.contains("no key begins"), "{}", quiet.said);
    }
}
