//! Cuts the power while a follower receives, checks and installs a checkpoint.
//!
//! The follower has run for a while, and then lacks entries that the leader's log no longer holds. Its own
//! log may end before the checkpoint, differ from it at its end, or continue after it. The power fails after
//! every change to the disk, from the first piece to the first entry after the checkpoint. The next start
//! must find either the old content or that of the checkpoint. Once the follower has acknowledged the
//! checkpoint, only the content of the checkpoint is correct.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::entry::{self, Entry, Payload};
use quorate_protocol::peer::{Append, CheckpointChunk, CheckpointState, PeerMessage};
use quorate_protocol::request::{Mutation, Write};
use quorate_protocol::{Index, Term};

use crate::storage::checkpoint::{self, CheckpointHeader, CheckpointWriter};
use crate::storage::disk::Disk;
use crate::storage::disk::simulated::{Images, Kept, Replay, SimDisk};
use crate::storage::store::Store;

use super::crash_points::{FOLLOWER, Known};
use super::effects::Effect;
use super::history::{History, checksum_of, digest_of};
use super::node::{Found, SimNode, recover};
use super::script::Script;
use super::{Random, is_exhaustive};

/// Size of a piece in bytes. The checkpoint needs several.
const PIECE_BYTES: usize = 3000;

/// How the follower's log relates to the checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Log {
    EndsBefore,
    Differs,
    GoesOnAfter,
}

/// A checkpoint from another node.
struct Checkpoint {
    header: CheckpointHeader,
    bytes: Vec<u8>,
    /// The digest of the store.
    digest: u32,
}

/// A recorded run of a follower.
struct Recording {
    log: Log,
    before: Images,
    found_before: Found,
    /// All changes to the follower's disk during the run, in order.
    changes: Vec<crate::storage::disk::simulated::Change>,
    /// The number of changes that were made before the follower acknowledged the checkpoint.
    acknowledged: usize,
    /// The number of changes up to and including the first one that the leader's next entry causes. If the
    /// power fails after fewer changes, the log cannot contain this entry.
    went_on: usize,
    checkpoint: Checkpoint,
    /// The leader's term.
    term: Term,
}

fn write_of(term: Term, index: Index) -> Bytes {
    let (key, value) = (format!("key {index}"), vec![index as u8; 500]);
    let write = Write::One(Mutation::Set { key: key.as_bytes(), value: &value });
    let mut bytes = Vec::new();
    entry::encode(term, index, &Payload::Write { session: None, write }, &mut bytes);
    bytes.into()
}

/// The committed log of a leader. The follower's log has the entries `held`, of which the first `applied` are
/// committed.
fn leaders_log(log: Log, held: &[Bytes], applied: Index, term: Term) -> Vec<Bytes> {
    let (same, end) = match log {
        Log::EndsBefore => (applied as usize, held.len() + 30),
        Log::Differs => (applied as usize, held.len() - 1),
        Log::GoesOnAfter => (held.len() - 1, held.len() - 1),
    };
    let own = (same..end).map(|place| write_of(term, place as Index + 1));
    held[..same].iter().cloned().chain(own).collect()
}

/// Writes a checkpoint of a log.
fn checkpoint_of(log: &[Bytes], node: &SimNode) -> Checkpoint {
    let (mut store, mut terms) = (Store::default(), Vec::new());
    for bytes in log {
        let entry = Entry::parse(bytes).unwrap();
        if terms.last().is_none_or(|(_, term)| *term < entry.term) {
            terms.push((entry.index, entry.term));
        }
        store.apply_entry(&entry).unwrap();
    }
    let cluster = node.process.node.introduction().stored.unwrap();
    let header = CheckpointHeader {
        index: log.len() as Index,
        term: terms.last().unwrap().1,
        cluster,
        terms,
        members: Vec::new(),
        configuration: None,
        is_extended: false,
        is_shard: false,
    };
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::default());
    let directory = Path::new("/other");
    disk.create_directory(directory).unwrap();
    let mut writer = CheckpointWriter::create(disk.clone(), directory, &header).unwrap();
    store.begin_snapshot();
    let mut is_last = false;
    while !is_last {
        let block;
        (block, is_last) = checkpoint::next_block(&mut store);
        if !block.is_empty() {
            writer.block(&block).unwrap();
        }
    }
    writer.finish().unwrap();
    let bytes =
        disk.open(&checkpoint::path(directory, header.index)).unwrap().read_all(usize::MAX / 2).unwrap();
    Checkpoint { digest: digest_of(&store), header, bytes }
}

/// Delivers a piece of the checkpoint to the follower. Without bytes, the message only asks how much the
/// follower has.
fn send(node: &mut SimNode, checkpoint: &Checkpoint, term: Term, offset: usize, bytes: &[u8]) {
    let chunk = CheckpointChunk {
        term,
        index: checkpoint.header.index,
        total_bytes: checkpoint.bytes.len() as u64,
        offset: offset as u64,
        round: u64::from(bytes.is_empty()),
        bytes,
    };
    node.hear(1, PeerMessage::CheckpointChunk(chunk)).unwrap();
}

/// The follower's last answer about the checkpoint.
fn heard(node: &mut SimNode) -> Option<CheckpointState> {
    let mut states = std::mem::take(&mut node.said).into_iter().filter_map(|effect| match effect {
        Effect::Send { message, .. } => match PeerMessage::parse(&message).unwrap().0 {
            PeerMessage::CheckpointAck(ack) => Some(ack.state),
            _ => None,
        },
        _ => None,
    });
    states.next_back()
}

/// Sends the pieces that the follower lacks, until it has installed the checkpoint.
fn transfer(node: &mut SimNode, checkpoint: &Checkpoint, term: Term) {
    send(node, checkpoint, term, 0, &[]);
    for _ in 0..1000 {
        node.work_transfer().unwrap();
        while node.work_log() || node.deliver().unwrap() {}
        match heard(node) {
            Some(CheckpointState::Installed) => return,
            Some(CheckpointState::Received(bytes)) if (bytes as usize) < checkpoint.bytes.len() => {
                let offset = bytes as usize;
                let end = (offset + PIECE_BYTES).min(checkpoint.bytes.len());
                send(node, checkpoint, term, offset, &checkpoint.bytes[offset..end]);
            }
            // The part left by a crash differs from the checkpoint, so the transfer starts again.
            Some(CheckpointState::Damaged) => send(node, checkpoint, term, 0, &[]),
            _ => {}
        }
    }
    panic!("the checkpoint is never installed");
}

/// Sends the entry after the checkpoint, and completes all work.
fn go_on(node: &mut SimNode, checkpoint: &Checkpoint, term: Term) {
    let CheckpointHeader { index, term: previous_term, .. } = checkpoint.header;
    let entries = write_of(term, index + 1);
    let append =
        Append { term, previous_index: index, previous_term, commit: index, round: 1, entries: &entries };
    node.hear(1, PeerMessage::Append(append)).unwrap();
    while node.work_log() || node.deliver().unwrap() {}
}

/// Sends entries that the follower stores, but does not know to be committed. Returns these entries.
fn append_uncommitted(disk: &SimDisk, held: &[Bytes]) -> Vec<Bytes> {
    let (mut node, found) = SimNode::open(disk, FOLLOWER, History::off()).unwrap();
    node.finish_iteration().unwrap();
    let term = found.hard_state.term + 1;
    let last = held.len() as Index;
    let entries: Vec<_> = (last + 1..=last + 6).map(|index| write_of(term, index)).collect();
    let append = Append {
        term,
        previous_index: last,
        previous_term: Entry::parse(&held[held.len() - 1]).unwrap().term,
        commit: 0,
        round: 1,
        entries: &entries.concat(),
    };
    node.hear(1, PeerMessage::Append(append)).unwrap();
    while node.work_log() || node.deliver().unwrap() {}
    entries
}

fn record(log: Log, seed: u64) -> Recording {
    let disk = SimDisk::default();
    let (mut node, _) = SimNode::open(&disk, FOLLOWER, History::new()).unwrap();
    let mut script = Script::new(FOLLOWER, seed);
    script.begin(&mut node).unwrap();
    (0..250).for_each(|_| script.step(&mut node).unwrap());
    script.settle(&mut node).unwrap();
    let mut held = node.history.log().to_vec();
    drop(node);
    held.extend(append_uncommitted(&disk, &held));

    let (mut node, found) = SimNode::open(&disk, FOLLOWER, History::off()).unwrap();
    let term = found.hard_state.term + 1;
    assert_eq!(found.first as usize - 1 + found.log.len(), held.len());
    assert!(found.applied + 2 < held.len() as Index, "some of the log is not committed");
    let leaders = leaders_log(log, &held, found.applied, term);
    let checkpoint = checkpoint_of(&leaders, &node);
    assert!(checkpoint.bytes.len() > 3 * PIECE_BYTES);

    let before = disk.images();
    disk.record();
    node.finish_iteration().unwrap();
    transfer(&mut node, &checkpoint, term);
    let acknowledged = disk.recorded();
    while node.work_log() || node.deliver().unwrap() {}
    let went_on = disk.recorded() + 1;
    go_on(&mut node, &checkpoint, term);
    let changes = disk.take_recorded();
    Recording { log, before, found_before: found, changes, acknowledged, went_on, checkpoint, term }
}

impl Recording {
    /// Checks the content found after a number of disk changes.
    fn judge(&self, found: &Found, changes: usize) -> Result<(), String> {
        let before = Found { hard_state: found.hard_state, ..self.found_before.clone() };
        if found.is_same(&before) && changes < self.acknowledged {
            return Ok(());
        }
        let index = self.checkpoint.header.index;
        if (found.applied, found.digest) != (index, self.checkpoint.digest) {
            return Err(format!("the store is not that of the checkpoint: applied {}", found.applied));
        }
        let after: &[u32] = match self.log {
            Log::GoesOnAfter => &before.log[(index + 1 - before.first) as usize..],
            Log::EndsBefore | Log::Differs => &[],
        };
        let from = (index + 1).saturating_sub(found.first) as usize;
        let found_after = found.log.get(from..).unwrap_or_default();
        let next = checksum_of(&write_of(self.term, index + 1));
        match found_after {
            same if same == after => Ok(()),
            [only] if *only == next && changes >= self.went_on => Ok(()),
            // The follower has truncated its old entries to replace them by the leader's next entry. That
            // entry was not durable yet.
            [] if changes >= self.went_on => Ok(()),
            other => Err(format!("the log after it has {} entries, not {}", other.len(), after.len())),
        }
    }

    /// Cuts the power after every change. Returns the number of crashes.
    fn try_crashes(&self) -> u64 {
        let (mut random, mut known) = (Random::new(5), Known::default());
        let mut replay = Replay::new(self.before.clone(), &self.changes);
        let (combinations, torn_stride, goes_on_stride) =
            if is_exhaustive() { (64, 13, 7) } else { (1, 4999, 61) };
        let mut states = 0;
        for changes in 0..=self.changes.len() {
            let now = replay.after(changes).clone();
            let mut crashed: Vec<Images> = vec![now.clone()];
            crashed.extend([Kept::Nothing, Kept::Everything].map(|kept| now.crashed(kept)));
            crashed.extend((0..combinations).map(|_| now.crashed(Kept::Random(random.next()))));
            let bytes = replay.next_write_bytes().unwrap_or(0);
            let torn = (0..bytes).step_by(torn_stride).filter_map(|bytes| replay.torn(bytes));
            crashed.extend(torn.map(|torn| torn.crashed(Kept::Everything)));
            for images in crashed {
                states += 1;
                self.check(&images, changes, states % goes_on_stride == 0, &mut known);
            }
        }
        states
    }

    fn check(&self, images: &Images, changes: usize, goes_on: bool, known: &mut Known) {
        let wrong = |what: String| -> ! {
            panic!("{:?}: after {changes} of {} changes: {what}", self.log, self.changes.len())
        };
        if !goes_on && let Some(found) = known.get(images, true) {
            self.judge(found, changes).unwrap_or_else(|what| wrong(what));
            return;
        }
        let disk = SimDisk::with(images.clone());
        let found = recover(&disk, FOLLOWER).unwrap_or_else(|error| wrong(format!("refused: {error}")));
        self.judge(&found, changes).unwrap_or_else(|what| wrong(what));
        let again = known
            .recover(&disk.images().crashed(Kept::Nothing), FOLLOWER)
            .unwrap_or_else(|error| wrong(format!("refused when recovered again: {error}")));
        if !found.is_same(&again) {
            wrong("another state when recovered again".into());
        }
        known.add(images, &found, true);
        if !goes_on {
            return;
        }
        let (mut node, _) = SimNode::open(&disk, FOLLOWER, History::off()).unwrap();
        node.finish_iteration().unwrap();
        transfer(&mut node, &self.checkpoint, self.term);
        go_on(&mut node, &self.checkpoint, self.term);
        let found = recover(&SimDisk::with(disk.images().crashed(Kept::Nothing)), FOLLOWER)
            .unwrap_or_else(|error| wrong(format!("refused after going on: {error}")));
        let index = self.checkpoint.header.index;
        let last = found.first + found.log.len() as Index - 1;
        if found.applied < index || last <= index {
            wrong(format!("it went on, and has applied {} and ends at {last}", found.applied));
        }
    }
}

/// Records an install, and tries its crashes.
pub(super) fn try_install(log: Log, seed: u64) {
    let recording = record(log, seed);
    let states = recording.try_crashes();
    println!("{log:?}, seed {seed}: {} changes, {states} crash states", recording.changes.len());
}

#[test]
#[ignore = "slow: tries a fault at many points"]
fn a_crash_while_a_checkpoint_is_installed_leaves_what_was_there_or_what_it_leads_to() {
    for seed in if is_exhaustive() { 1..20 } else { 1..2 } {
        for log in [Log::EndsBefore, Log::Differs, Log::GoesOnAfter] {
            try_install(log, seed);
        }
    }
}
