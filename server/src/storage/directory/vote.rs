//! The files `vote-a` and `vote-b`: the node's hard state, which is its term and its vote in that term (R5, R6,
//! R18).
//!
//! The files `vote-a` and `vote-b` have one sector each, and the same content. They are overwritten in place,
//! so that a node can promise a new term even on a full disk:
//!
//! ```text
//!   0     8   magic          "QRMVOTE\n"
//!   8     4   version        u32 LE
//!  12     8   sequence       u64 LE   rises with each stored hard state
//!  20     8   incarnation    u64 LE   of the directory
//!  28     8   term           u64 LE
//!  36     1   voted for      u8       a node's id, 0 for none
//!  37     8   led            u64 LE   the last term that this node has led; 0 for none
//!  45     8   led since      u64 LE   the first of the consecutive terms up to `led` that this node has led;
//!                                     0 for none, or if release 0.1.0 has written the file
//!  53   455   zeros
//! 508     4   CRC-32C        u32 LE   of bytes 0 to 507
//! ```
//!
//! Every version of the format has the magic number, version and checksum in the same places.
//!
//! # Invariants
//!
//! - `vote-a` is written and synced first, and then `vote-b`. A hard state takes effect only after both. So a
//!   crash can tear only one copy, and the other copy has the last hard state that took effect. If the disk
//!   damages one copy later, the other copy has the same hard state.
//! - At least one copy is intact and durable at any time. A restart rewrites both copies, and begins with the
//!   one that may not be durable.
//! - A restart puts a new file in the place of a copy that the disk cannot read. The new file is durable
//!   before the old one is gone. On a full disk, the restart overwrites the whole block of that copy instead.
//!   To overwrite only a part, the system would have to read the block first.
//! - The term never falls, and a vote never changes within its term.
//! - After a failed write or sync the node promises nothing more, because it is unknown what the disk holds.
//! - A leader first waits until its disk has all entries of earlier terms, and only then stores that it
//!   leads. Release 0.1.0 did not wait.
//!
//! The files `vote-a` and `vote-b` are created before the node's cluster forms. If they are missing after
//! that, they were lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use quorate_protocol::{Incarnation, NodeId, Term};

use crate::replica::{HardState, led_since};
use crate::storage::disk::{Disk, DiskFile};
use crate::support::mutant::{Mutant, is_on};

use super::error::{DirectoryError, SYNC, WRITE, failed};
use super::small_file::{overwrite_block, replace_file, write};
use super::{Identity, VOTE_TEMPORARY, VOTES};

const MAGIC: [u8; 8] = *b"QRMVOTE\n";
const VERSION: u32 = 1;
const FILE_BYTES: usize = 512;
const CHECKSUM_AT: usize = FILE_BYTES - 4;

/// A damaged copy of the vote. It was replaced by the intact copy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DamagedCopy {
    /// The file.
    pub path: PathBuf,
    /// The damage.
    pub why: &'static str,
}

impl fmt::Display for DamagedCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.why)
    }
}

/// The files `vote-a` and `vote-b`, which have the same content: the node's term and vote.
pub struct VoteFile {
    copies: [(PathBuf, Arc<dyn DiskFile>); 2],
    incarnation: Incarnation,
    sequence: u64,
    hard_state: HardState,
    led: Term,
    led_since: Term,
    failed: bool,
}

impl VoteFile {
    /// Loads the node's term and its vote, and writes both again, because the last run may not have synced
    /// them (R18). Creates the files if the cluster has not formed yet. Also returns the damaged copy, if
    /// there was one, so that the operator can be told.
    pub fn open(
        disk: &dyn Disk,
        directory: &Path,
        identity: &Identity,
    ) -> Result<(Self, Option<DamagedCopy>), DirectoryError> {
        let paths = VOTES.map(|name| directory.join(name));
        let copies = Copies::read(disk, &paths, identity)?;
        let [first, second] = copies.checked;
        let damaged = [&first, &second]
            .into_iter()
            .zip(&paths)
            .find_map(|(copy, path)| copy.err().map(|why| DamagedCopy { path: path.clone(), why }));
        let (stored, damaged) = match newer_copy(first, second) {
            Some(stored) => (stored, damaged),
            None if copies.are_unfinished(identity) => (Stored::FIRST, None),
            None => return Err(copies.no_intact_copy_error(&paths)),
        };
        let incarnation = identity.incarnation;
        for (place, copy) in copies.contents.iter().enumerate() {
            if let Some(Err(_)) = copy {
                replace_unreadable(disk, directory, place, &stored.encode(incarnation))?;
            }
        }
        let [first_path, second_path] = paths;
        let copies = [open_or_create(disk, first_path)?, open_or_create(disk, second_path)?];
        disk.sync_directory(directory).map_err(failed(SYNC, directory))?;
        let Stored { sequence, hard_state, led, led_since } = stored;
        let mut vote = Self { copies, incarnation, sequence, hard_state, led, led_since, failed: false };
        vote.write(write_order(first, second))?;
        Ok((vote, damaged))
    }

    /// The highest term that this node has seen, and its vote in that term.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// The last term that this node has led, according to its disk; 0 for none.
    pub fn led(&self) -> Term {
        self.led
    }

    /// The first of the consecutive terms up to [`led`](Self::led) that this node has led; 0 for none.
    pub(crate) fn led_since(&self) -> Term {
        if self.led_since == 0 { self.led } else { self.led_since }
    }

    /// The content of both copies.
    pub(crate) fn stored(&self) -> Stored {
        let Self { sequence, hard_state, led, led_since, .. } = *self;
        Stored { sequence, hard_state, led, led_since }
    }

    /// Durably stores a hard state: a term, and this node's vote in it. The node may act on the hard state only
    /// after this has returned. After an error, every later call fails, too, so the node can take no further
    /// part in elections.
    ///
    /// # Panics
    ///
    /// Panics if the new hard state has a lower term, or changes the vote within the same term.
    pub fn store(&mut self, hard_state: HardState) -> Result<(), DirectoryError> {
        assert!(hard_state.may_follow(&self.hard_state), "{hard_state:?} after {:?}", self.hard_state);
        self.hard_state = hard_state;
        self.write_next()
    }

    /// Stores a hard state (a term, and this node's vote in it) like [`store`](Self::store). The same write also
    /// records that this node leads in this term. The hard state may be the one that is already stored.
    pub fn store_led(&mut self, hard_state: HardState) -> Result<(), DirectoryError> {
        self.led_since = led_since(self.led_since(), self.led, hard_state.term);
        self.led = hard_state.term;
        self.store(hard_state)
    }

    fn write_next(&mut self) -> Result<(), DirectoryError> {
        if self.failed {
            let error = io::Error::other("an earlier write or sync failed: restart the node");
            return Err(failed(WRITE, &self.copies[0].0)(error));
        }
        self.sequence += 1;
        self.write([0, 1])
    }

    /// Writes and syncs both copies of the vote, one after the other.
    fn write(&mut self, order: [usize; 2]) -> Result<(), DirectoryError> {
        // If a write or sync below fails, it is unknown what the disk holds, so `failed` stays true.
        self.failed = true;
        let bytes = self.stored().encode(self.incarnation);
        for (path, file) in order.map(|copy| &self.copies[copy]) {
            file.write_all_at(&bytes, 0).map_err(failed(WRITE, path))?;
            if !is_on(Mutant::VoteNotSynced) {
                file.sync_data().map_err(failed(SYNC, path))?;
            }
        }
        self.failed = false;
        Ok(())
    }
}

impl fmt::Debug for VoteFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VoteFile").field("promise", &self.hard_state).field("failed", &self.failed).finish()
    }
}

/// The content of a copy of the vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stored {
    /// A number that rises each time the node stores a term and a vote. Of two copies, the one with the
    /// higher number is newer.
    pub(crate) sequence: u64,
    /// The highest term that this node has seen, and its vote in that term.
    pub(crate) hard_state: HardState,
    /// The last term that this node has led, according to its disk; 0 for none.
    pub(crate) led: Term,
    /// The first of the consecutive terms up to `led` that this node has led; 0 for none. Also 0 if an older
    /// release (0.1.0) wrote the file, because that release lacked this field.
    pub(crate) led_since: Term,
}

impl Stored {
    /// The content of new vote files, before the node has seen any term.
    const FIRST: Self =
        Self { sequence: 1, hard_state: HardState { term: 0, voted_for: None }, led: 0, led_since: 0 };

    /// Whether this node led in the stored term, and had all entries of earlier terms on its disk when it
    /// stored that it leads. Always false for a file from release 0.1.0, which did not
    /// wait until these entries were on the disk.
    pub(crate) fn led_with_intact_log(&self) -> bool {
        self.led > 0 && self.led == self.hard_state.term && self.led_since > 0
    }

    fn encode(&self, incarnation: Incarnation) -> [u8; FILE_BYTES] {
        let mut bytes = [0; FILE_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[12..20].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[20..28].copy_from_slice(&incarnation.0.to_le_bytes());
        bytes[28..36].copy_from_slice(&self.hard_state.term.to_le_bytes());
        bytes[36] = self.hard_state.voted_for.map_or(0, NodeId::get);
        bytes[37..45].copy_from_slice(&self.led.to_le_bytes());
        bytes[45..53].copy_from_slice(&self.led_since.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..CHECKSUM_AT]);
        bytes[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }
}

/// The content of a copy of the vote, or the reason why it is invalid.
pub(crate) type Checked = Result<Stored, &'static str>;

/// The bytes of a copy of the vote, or the error of the disk that could not read them. `None` if the file
/// does not exist.
type Contents = Option<io::Result<Vec<u8>>>;

/// The two copies of the vote on the disk.
struct Copies {
    contents: [Contents; 2],
    checked: [Checked; 2],
}

impl Copies {
    fn read(disk: &dyn Disk, paths: &[PathBuf; 2], identity: &Identity) -> Result<Self, DirectoryError> {
        let contents = [read(disk, &paths[0])?, read(disk, &paths[1])?];
        let checked = [
            check_copy(&paths[0], &contents[0], identity.incarnation)?,
            check_copy(&paths[1], &contents[1], identity.incarnation)?,
        ];
        Ok(Self { contents, checked })
    }

    /// Whether a crash may have interrupted the creation of both files. In that case the node has never
    /// voted.
    fn are_unfinished(&self, identity: &Identity) -> bool {
        // A restore from a backup creates both copies of the vote. So if they are missing in a restored
        // directory, they were lost.
        !identity.formed
            && identity.origin.is_none()
            && self.contents.iter().all(|copy| is_unfinished(copy, identity))
    }

    /// The error for a vote without an intact copy. If the disk could not read one of the copies, the vote
    /// does not count as lost, because the next attempt to read may succeed.
    fn no_intact_copy_error(self, paths: &[PathBuf; 2]) -> DirectoryError {
        let [first, second] = self.checked;
        let unread = self.contents.into_iter().zip(paths).find_map(|(copy, path)| Some((copy?.err()?, path)));
        match unread {
            Some((error, path)) => failed("read", path)(error),
            None => vote_lost(paths, first, second),
        }
    }
}

/// Checks both copies of the vote without changing them. `None` if the node has not finished creating them.
/// Returns an error if no copy is intact, and the disk could not read one of them.
pub(crate) fn check_copies(
    disk: &dyn Disk,
    directory: &Path,
    identity: &Identity,
) -> Result<Option<[Checked; 2]>, DirectoryError> {
    let paths = VOTES.map(|name| directory.join(name));
    let copies = Copies::read(disk, &paths, identity)?;
    let checked = copies.checked;
    if checked.iter().any(Result::is_ok) {
        return Ok(Some(checked));
    }
    if copies.are_unfinished(identity) {
        return Ok(None);
    }
    match copies.no_intact_copy_error(&paths) {
        DirectoryError::VoteLost { .. } => Ok(Some(checked)),
        error => Err(error),
    }
}

/// Reads a copy of the vote. Reads up to one byte more than a vote file has, so that a file that is too long
/// is recognised.
fn read(disk: &dyn Disk, path: &Path) -> Result<Contents, DirectoryError> {
    let file = match disk.open_read(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("open", path)(error)),
    };
    let length = file.length().map_err(failed("read", path))?;
    let mut bytes = vec![0; length.min(FILE_BYTES as u64 + 1) as usize];
    let read = file.read_exact_at(&mut bytes, 0);
    Ok(Some(read.map(|()| bytes)))
}

/// Checks a copy of the vote. The inner result says whether the copy is damaged. The outer result is an error
/// if a newer program wrote the file: this program must then not run, whatever the other copy contains.
fn check_copy(path: &Path, copy: &Contents, incarnation: Incarnation) -> Result<Checked, DirectoryError> {
    let bytes = match copy {
        Some(Ok(bytes)) => bytes.as_slice(),
        Some(Err(_)) => return Ok(Err("the disk cannot read it")),
        None => return Ok(Err("it is missing")),
    };
    let Ok(bytes) = <&[u8; FILE_BYTES]>::try_from(bytes) else { return Ok(Err("its length is wrong")) };
    let long = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("a slice of eight bytes"));
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a slice of four bytes"));
    if bytes[..8] != MAGIC {
        return Ok(Err("it does not begin with the magic number of a vote file"));
    }
    if crc32c::crc32c(&bytes[..CHECKSUM_AT]) != word(CHECKSUM_AT) {
        return Ok(Err("its checksum is wrong"));
    }
    let version = word(8);
    if version > VERSION {
        return Err(DirectoryError::NewerVersion { path: path.to_owned(), version, supported: VERSION });
    }
    if long(20) != incarnation.0 {
        return Ok(Err("it belongs to another directory"));
    }
    let voted_for = match bytes[36] {
        0 => None,
        id => match NodeId::try_from(id) {
            Ok(node) => Some(node),
            Err(_) => return Ok(Err("it contains a vote for an invalid node number")),
        },
    };
    let hard_state = HardState { term: long(28), voted_for };
    Ok(Ok(Stored { sequence: long(12), hard_state, led: long(37), led_since: long(45) }))
}

fn newer_copy(first: Checked, second: Checked) -> Option<Stored> {
    first.into_iter().chain(second).max_by_key(|stored| stored.sequence)
}

/// The order in which a restart writes the two copies: first the copy that is possibly not durable. A running
/// node always writes `vote-a` before `vote-b`. So if `vote-a` is newer or damaged, `vote-b` is durable.
/// Otherwise `vote-a` is durable.
fn write_order(first: Checked, second: Checked) -> [usize; 2] {
    let second_is_durable = match (first, second) {
        (Err(_), _) => true,
        (Ok(first), Ok(second)) => first.sequence > second.sequence,
        (Ok(_), Err(_)) => false,
    };
    if second_is_durable { [0, 1] } else { [1, 0] }
}

/// Whether a crash may have interrupted the creation of a vote file (`vote-a` or `vote-b`). Such a file is
/// missing, or it has the first bytes of a new vote file, followed by zeros or nothing.
fn is_unfinished(copy: &Contents, identity: &Identity) -> bool {
    let bytes = match copy {
        Some(Ok(bytes)) => bytes,
        Some(Err(_)) => return false,
        None => return true,
    };
    let first = Stored::FIRST.encode(identity.incarnation);
    let same = bytes.iter().zip(first).take_while(|(byte, first)| **byte == *first).count();
    bytes.len() <= FILE_BYTES && bytes[same..].iter().all(|byte| *byte == 0)
}

fn vote_lost(paths: &[PathBuf; 2], first: Checked, second: Checked) -> DirectoryError {
    let describe =
        |path: &Path, copy: Checked| format!("{}: {}", path.display(), copy.err().unwrap_or("it is whole"));
    DirectoryError::VoteLost { first: describe(&paths[0], first), second: describe(&paths[1], second) }
}

/// Replaces a copy of the vote that the disk cannot read. `place` is its index in [`VOTES`]. `bytes` is the
/// content of the other copy, which is intact.
fn replace_unreadable(
    disk: &dyn Disk,
    directory: &Path,
    place: usize,
    bytes: &[u8],
) -> Result<(), DirectoryError> {
    let replaced = replace_file(disk, directory, [VOTE_TEMPORARY, VOTES[place]], bytes);
    if !replaced.as_ref().is_err_and(DirectoryError::is_shortage) {
        return replaced;
    }
    // There is no room for a new file, so the unreadable copy is overwritten. A crash may leave it damaged,
    // so the other copy must be durable first. The other copy is therefore written again: its last sync may
    // have failed (R18).
    let [other, unreadable] = [1 - place, place].map(|place| directory.join(VOTES[place]));
    write(&*disk.open(&other).map_err(failed("open", &other))?, &other, bytes)?;
    overwrite_block(disk, &unreadable, bytes)
}

fn open_or_create(disk: &dyn Disk, path: PathBuf) -> Result<(PathBuf, Arc<dyn DiskFile>), DirectoryError> {
    let file = match disk.open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(&path),
        other => other,
    };
    let file = file.map_err(failed("open", &path))?;
    if file.length().map_err(failed("read", &path))? != FILE_BYTES as u64 {
        file.set_length(FILE_BYTES as u64).map_err(failed("set the length of", &path))?;
    }
    Ok((path, file))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_protocol::{Durability, Leadership, Quorums};
    use tempfile::TempDir;

    use super::*;
    use crate::storage::directory::trace_disk::TraceDisk;
    use crate::storage::disk::RealDisk;

    fn node(id: u8) -> NodeId {
        NodeId::try_from(id).unwrap()
    }

    fn identity(formed: bool) -> Identity {
        Identity {
            cluster: "test".into(),
            node: node(1),
            incarnation: Incarnation(11),
            quorums: Quorums::new(1, 1).unwrap(),
            leadership: Leadership::Configured(node(1)),
            durability: Durability::Fsync,
            origin: None,
            members: if formed { vec![(node(1), Incarnation(11))] } else { Vec::new() },
            formed,
        }
    }

    fn hard_state(term: u64, voted_for: u8) -> HardState {
        HardState { term, voted_for: NodeId::try_from(voted_for).ok() }
    }

    fn open(directory: &TempDir) -> Result<(VoteFile, Option<DamagedCopy>), DirectoryError> {
        VoteFile::open(&TraceDisk::default(), directory.path(), &identity(true))
    }

    /// A directory whose node has voted for node 1 in term 4, and then for node 2 in term 7.
    fn voted() -> TempDir {
        let directory = TempDir::new().unwrap();
        let (mut vote, _) = VoteFile::open(&RealDisk, directory.path(), &identity(false)).unwrap();
        vote.store(hard_state(4, 1)).unwrap();
        vote.store(hard_state(7, 2)).unwrap();
        directory
    }

    fn copies(directory: &TempDir) -> [Vec<u8>; 2] {
        VOTES.map(|name| fs::read(directory.path().join(name)).unwrap())
    }

    fn put(directory: &TempDir, copy: usize, bytes: &[u8]) {
        fs::write(directory.path().join(VOTES[copy]), bytes).unwrap();
    }

    #[test]
    fn a_new_vote_is_for_nobody_and_a_stored_one_is_loaded() {
        let directory = TempDir::new().unwrap();
        let (vote, _) = VoteFile::open(&RealDisk, directory.path(), &identity(false)).unwrap();
        assert_eq!(vote.hard_state(), HardState::default());
        let (vote, damaged) = open(&voted()).unwrap();
        assert_eq!((vote.hard_state(), damaged), (hard_state(7, 2), None));
    }

    #[test]
    fn the_format_is_as_it_was() {
        let [first, second] = copies(&voted());
        assert_eq!(first, second);
        let mut expected =
            b"QRMVOTE\n\x01\0\0\0\x03\0\0\0\0\0\0\0\x0b\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x02".to_vec();
        expected.resize(508, 0);
        expected.extend(crc32c::crc32c(&expected).to_le_bytes());
        assert_eq!(first, expected);
    }

    #[test]
    fn consecutive_terms_that_this_node_has_led_are_remembered_as_one() {
        let directory = voted();
        let (mut vote, _) = open(&directory).unwrap();
        assert_eq!((vote.led_since(), vote.led()), (0, 0));
        for (term, since) in [(8, 8), (9, 8), (9, 8), (11, 11), (12, 11)] {
            vote.store_led(hard_state(term, 1)).unwrap();
            assert_eq!((vote.led_since(), vote.led()), (since, term));
            let (stored, _) = open(&directory).unwrap();
            assert_eq!((stored.led_since(), stored.led()), (since, term));
        }
    }

    #[test]
    fn both_copies_are_written_and_synced_one_after_the_other() {
        let directory = voted();
        let disk = TraceDisk::default();
        let (mut vote, _) = VoteFile::open(&disk, directory.path(), &identity(true)).unwrap();
        disk.take_operations();
        vote.store(hard_state(8, 0)).unwrap();
        assert_eq!(disk.take_operations(), ["write vote-a", "sync vote-a", "write vote-b", "sync vote-b"]); // R5
    }

    #[test]
    fn a_restart_writes_both_again_beginning_with_the_one_that_may_not_be_durable() {
        let directory = voted();
        let newer = copies(&directory)[0].clone();
        let older = Stored { sequence: 2, hard_state: hard_state(4, 1), led: 0, led_since: 0 }
            .encode(Incarnation(11))
            .to_vec();
        let torn = [&newer[..40], &older[40..], &[1]].concat();
        let rewritten = |first: &[u8], second: &[u8]| {
            put(&directory, 0, first);
            put(&directory, 1, second);
            let disk = TraceDisk::default();
            let (vote, _) = VoteFile::open(&disk, directory.path(), &identity(true)).unwrap();
            assert_eq!(copies(&directory)[0], copies(&directory)[1]);
            let mut operations = disk.take_operations();
            operations.retain(|operation| !operation.contains("directory") && !operation.contains("length"));
            (operations, vote.hard_state())
        };
        let first_then_second =
            ["write vote-a", "sync vote-a", "write vote-b", "sync vote-b"].map(String::from);
        let second_then_first =
            ["write vote-b", "sync vote-b", "write vote-a", "sync vote-a"].map(String::from);
        assert_eq!(rewritten(&newer, &newer), (second_then_first.to_vec(), hard_state(7, 2))); // R18
        assert_eq!(rewritten(&newer, &older), (first_then_second.to_vec(), hard_state(7, 2)));
        assert_eq!(rewritten(&torn, &older), (first_then_second.to_vec(), hard_state(4, 1)));
        assert_eq!(rewritten(&newer, &torn), (second_then_first.to_vec(), hard_state(7, 2)));
    }

    #[test]
    fn every_flipped_byte_of_one_copy_is_found_and_the_other_copy_used() {
        let directory = voted();
        let whole = copies(&directory)[0].clone();
        for (copy, name) in VOTES.iter().enumerate() {
            for at in 0..FILE_BYTES {
                let mut bytes = whole.clone();
                bytes[at] ^= 1 << (at % 8);
                put(&directory, copy, &bytes);
                let (vote, damaged) = open(&directory).unwrap();
                assert_eq!(vote.hard_state(), hard_state(7, 2), "byte {at}");
                assert_eq!(damaged.unwrap().path, directory.path().join(name), "byte {at}");
                assert_eq!(copies(&directory)[copy], whole, "byte {at}");
            }
        }
    }

    #[test]
    fn every_truncation_of_one_copy_is_found_and_the_other_copy_used() {
        let directory = voted();
        let whole = copies(&directory)[0].clone();
        for length in (0..FILE_BYTES).chain([FILE_BYTES + 1]) {
            let mut bytes = whole.clone();
            bytes.resize(length, 0);
            put(&directory, length % 2, &bytes);
            let (vote, damaged) = open(&directory).unwrap();
            assert_eq!((vote.hard_state(), damaged.is_some()), (hard_state(7, 2), true), "{length} bytes");
            assert_eq!(copies(&directory)[length % 2], whole, "{length} bytes");
        }
    }

    #[test]
    fn every_torn_rewrite_leaves_the_last_hard_state_or_the_new_one() {
        let directory = voted();
        let before = copies(&directory)[0].clone();
        let after = Stored { sequence: 4, hard_state: hard_state(9, 1), led: 0, led_since: 0 }
            .encode(Incarnation(11))
            .to_vec();
        for length in 0..=FILE_BYTES {
            let torn = [&after[..length], &before[length..]].concat();
            for (first, second, second_is_written) in [(&torn, &before, false), (&after, &torn, true)] {
                put(&directory, 0, first);
                put(&directory, 1, second);
                let found = open(&directory).unwrap().0.hard_state();
                let whole = second_is_written || torn == after;
                assert_eq!(found, if whole { hard_state(9, 1) } else { hard_state(7, 2) }, "{length} bytes");
            }
        }
    }

    #[test]
    fn two_bad_copies_are_refused_for_good_and_left_as_they_are() {
        let directory = voted();
        let mut bad = copies(&directory)[0].clone();
        bad[30] ^= 1;
        put(&directory, 0, &bad);
        put(&directory, 1, &bad);
        for formed in [true, false] {
            let error = VoteFile::open(&RealDisk, directory.path(), &identity(formed)).unwrap_err();
            assert_eq!(error.kind().exit_code(), 4);
            let message = error.to_string();
            assert!(message.contains("could help to elect two leaders"), "{message}");
            assert!(message.contains("vote-a: its checksum is wrong"), "{message}");
        }
        assert_eq!(copies(&directory), [bad.clone(), bad]);
    }

    #[test]
    fn missing_or_empty_votes_are_made_anew_only_before_the_cluster_has_formed() {
        for content in [None, Some(&[][..]), Some(&[0; FILE_BYTES][..])] {
            let directory = voted();
            for name in VOTES {
                fs::remove_file(directory.path().join(name)).unwrap();
                if let Some(bytes) = content {
                    fs::write(directory.path().join(name), bytes).unwrap();
                }
            }
            assert_eq!(open(&directory).unwrap_err().kind().exit_code(), 4);
            let (vote, _) = VoteFile::open(&RealDisk, directory.path(), &identity(false)).unwrap();
            assert_eq!(vote.hard_state(), HardState::default());
        }
    }

    #[test]
    fn a_creation_that_was_cut_short_anywhere_is_done_again() {
        let first = Stored::FIRST.encode(Incarnation(11));
        for length in 0..FILE_BYTES {
            let directory = TempDir::new().unwrap();
            put(&directory, 0, &first[..length]);
            let (vote, _) =
                VoteFile::open(&TraceDisk::default(), directory.path(), &identity(false)).unwrap();
            assert_eq!(vote.hard_state(), HardState::default(), "{length} bytes");
            assert_eq!(copies(&directory), [first.to_vec(), first.to_vec()], "{length} bytes");
        }
    }

    #[test]
    fn a_vote_of_another_directory_is_a_bad_copy() {
        let directory = voted();
        put(
            &directory,
            0,
            &Stored { sequence: 9, hard_state: hard_state(20, 3), led: 0, led_since: 0 }
                .encode(Incarnation(12)),
        );
        let (vote, damaged) = open(&directory).unwrap();
        assert_eq!(vote.hard_state(), hard_state(7, 2));
        assert_eq!(damaged.unwrap().why, "it belongs to another directory");
    }

    #[test]
    fn a_newer_version_is_refused() {
        let directory = voted();
        let mut bytes = copies(&directory)[1].clone();
        bytes[8] = 2;
        let checksum = crc32c::crc32c(&bytes[..CHECKSUM_AT]);
        bytes[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        put(&directory, 1, &bytes);
        let error = open(&directory).unwrap_err();
        assert!(error.to_string().contains("vote-b has version 2"), "{error}");
    }

    #[test]
    fn after_a_failed_sync_nothing_is_promised_any_more() {
        for operation in ["write vote-a", "sync vote-a", "write vote-b", "sync vote-b"] {
            let directory = voted();
            let disk = TraceDisk::default();
            let (mut vote, _) = VoteFile::open(&disk, directory.path(), &identity(true)).unwrap();
            disk.fail(operation, io::ErrorKind::Other);
            vote.store(hard_state(8, 1)).unwrap_err();
            disk.fail("nothing", io::ErrorKind::Other);
            disk.take_operations();
            vote.store(hard_state(9, 1)).unwrap_err();
            assert_eq!(disk.take_operations(), [""; 0], "{operation}");
        }
    }

    #[test]
    #[should_panic(expected = "after HardState")]
    fn a_term_never_goes_back() {
        open(&voted()).unwrap().0.store(hard_state(6, 0)).unwrap();
    }

    #[test]
    #[should_panic(expected = "after HardState")]
    fn a_vote_is_not_changed_within_its_term() {
        open(&voted()).unwrap().0.store(hard_state(7, 1)).unwrap(); // R6
    }

    #[test]
    fn a_vote_may_be_cast_later_in_a_promised_term() {
        let directory = voted();
        let (mut vote, _) = open(&directory).unwrap();
        vote.store(hard_state(8, 0)).unwrap();
        vote.store(hard_state(8, 3)).unwrap();
        assert_eq!(open(&directory).unwrap().0.hard_state(), hard_state(8, 3));
    }
}
