//! Determines what a kill has hit, from the node's files and its log.

use std::fmt;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

const SEGMENT_HEADER_BYTES: usize = 4096;
const BATCH_HEADER_BYTES: usize = 64;
const SECTOR_BYTES: usize = 512;
const BATCH_MAGIC: &[u8] = b"BtQ\xA5";
const KIND_TRUNCATION: u32 = 3;

/// Text that a node prints when it truncates its log.
pub(crate) const TRUNCATION: &str = "removing uncommitted entries";

/// Text that a node prints when it has recovered its data directory.
const RECOVERED: &str = " recovered ";

/// How often nodes were killed at each kind of moment, and what they found when they started again.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Tally {
    pub(crate) kills: u64,
    pub(crate) leader: u64,
    pub(crate) follower: u64,
    /// Kills of all nodes at once, after which no state in memory was left.
    pub(crate) all: u64,
    /// Kills while a checkpoint was being written.
    pub(crate) checkpoint: u64,
    /// Kills while the log changed to a new segment. The segment then had its header but not its name, or its
    /// name but no batch.
    pub(crate) roll: u64,
    /// Kills after which the last batch in the log was a truncation.
    pub(crate) truncation: u64,
    /// Kills before the node had finished its recovery from the previous kill.
    pub(crate) recovery: u64,
    /// Starts that found an incomplete write.
    pub(crate) torn: u64,
    /// Starts that rewrote data which was not marked as durable.
    pub(crate) rewritten: u64,
    /// Truncations, whether or not a kill followed.
    pub(crate) truncations: u64,
}

impl std::ops::AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.kills += other.kills;
        self.leader += other.leader;
        self.follower += other.follower;
        self.all += other.all;
        self.checkpoint += other.checkpoint;
        self.roll += other.roll;
        self.truncation += other.truncation;
        self.recovery += other.recovery;
        self.torn += other.torn;
        self.rewritten += other.rewritten;
        self.truncations += other.truncations;
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} kills: {} of a leader alone, {} of a follower alone, {} times all nodes together; inside a \
             checkpoint {}, a roll {}, a truncation {}, a recovery {}; starts that \
             found a torn write {}, that wrote again {}; truncations {}",
            self.kills,
            self.leader,
            self.follower,
            self.all,
            self.checkpoint,
            self.roll,
            self.truncation,
            self.recovery,
            self.torn,
            self.rewritten,
            self.truncations,
        )
    }
}

impl Tally {
    /// Kinds of kills and starts that did not occur. Incomplete writes are not required, as the kernel
    /// determines what a kill leaves of a write.
    pub(crate) fn missing(&self) -> Vec<&'static str> {
        let kinds = [
            ("a leader", self.leader),
            ("a follower", self.follower),
            ("all nodes", self.all),
            ("a checkpoint", self.checkpoint),
            ("a roll", self.roll),
            ("a truncation", self.truncation),
            ("a recovery", self.recovery),
            ("a start that wrote again", self.rewritten),
        ];
        kinds.into_iter().filter(|(_, count)| *count == 0).map(|(kind, _)| kind).collect()
    }

    /// Counts at which kind of moment a kill has hit a node. `said` is what the node has printed since its
    /// start, and `directory` is its data directory.
    pub(crate) fn look_at(&mut self, said: &str, directory: &Path) {
        self.read(said);
        if !said.contains(RECOVERED) {
            // The files may still be in the state that the previous kill left, so they do not count for this
            // kill.
            self.recovery += 1;
            return;
        }
        self.checkpoint += u64::from(in_checkpoint(directory));
        self.roll += u64::from(in_roll(directory));
        self.truncation += u64::from(ends_with_truncation(directory));
    }

    /// Counts what a node reports about its recovery and its truncations.
    pub(crate) fn read(&mut self, said: &str) {
        self.truncations += said.matches(TRUNCATION).count() as u64;
        self.torn += said.matches("removed an incomplete write from the end of the log").count() as u64;
        let wrote_again = |line: &&str| line.contains(RECOVERED) && !line.contains(" rewritten_bytes=0 ");
        self.rewritten += said.lines().filter(wrote_again).count() as u64;
    }
}

/// Whether a checkpoint is being written.
pub(crate) fn in_checkpoint(directory: &Path) -> bool {
    names(&directory.join("checkpoint")).iter().any(|name| name.ends_with(".tmp"))
}

/// Whether the log is changing to a new segment: the segment has its header but not its name, or it has no
/// batch.
pub(crate) fn in_roll(directory: &Path) -> bool {
    let log = directory.join("log");
    // The first segment of a log has no batch before its first entry, so it does not count.
    let is_first = names(&log).iter().filter(|name| name.ends_with(".log")).count() == 1;
    log.join("roll.tmp").exists() || (!is_first && last_kind(&log).is_some_and(|kind| kind == 0))
}

fn ends_with_truncation(directory: &Path) -> bool {
    last_kind(&directory.join("log")) == Some(KIND_TRUNCATION)
}

/// The kind of the last batch in the newest segment, according to the batch headers. 0 if the segment has no
/// batch.
fn last_kind(log: &Path) -> Option<u32> {
    let newest = names(log).into_iter().filter(|name| name.ends_with(".log")).max()?;
    let bytes = fs::read(log.join(newest)).ok()?;
    let word = |at: usize| Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().unwrap()));
    // From version 4 on, a batch fills blocks of eight sectors, each of which ends with a stamp of eight bytes.
    let (unit_bytes, content_bytes) =
        if word(8)? < 4 { (SECTOR_BYTES, SECTOR_BYTES) } else { (8 * SECTOR_BYTES, 8 * (SECTOR_BYTES - 8)) };
    let (mut at, mut kind) = (SEGMENT_HEADER_BYTES, 0);
    // A file that is used again still has batches with another salt.
    while bytes.get(at + 60..at + BATCH_HEADER_BYTES) == Some(BATCH_MAGIC) && word(at + 8) == word(32) {
        kind = word(at + 56)?;
        at += ((BATCH_HEADER_BYTES + word(at + 20)? as usize) / content_bytes + 1) * unit_bytes;
    }
    Some(kind)
}

fn names(directory: &Path) -> Vec<String> {
    let Ok(files) = fs::read_dir(directory) else { return Vec::new() };
    files.filter_map(|file| file.ok()?.file_name().into_string().ok()).collect()
}

/// The output of a node over all its starts, with the position up to which it has been read.
#[derive(Debug)]
pub(crate) struct Output {
    file: PathBuf,
    read: usize,
}

impl Output {
    pub(crate) fn new(file: PathBuf) -> Self {
        Self { file, read: 0 }
    }

    /// The output since the last [`take`](Self::take).
    pub(crate) fn peek(&self) -> String {
        let mut said = Vec::new();
        let read = File::open(&self.file).and_then(|mut file| {
            file.seek(SeekFrom::Start(self.read as u64))?;
            file.read_to_end(&mut said)
        });
        read.map(|_| String::from_utf8_lossy(&said).into_owned()).unwrap_or_default()
    }

    /// The output since the last call, which is then marked as read.
    pub(crate) fn take(&mut self) -> String {
        let said = self.peek();
        self.read += said.len();
        said
    }
}
