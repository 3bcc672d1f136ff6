//! Loads the newest intact checkpoint.
//!
//! The file is checked while it is loaded. If it turns out to be damaged, all that was loaded from it is dropped.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use quorate_protocol::{ClusterId, Index, Term};
use thiserror::Error;

use crate::storage::disk::{Disk, DiskFile, is_unreadable};
use crate::support::mutant::{Mutant, is_on};

use super::format::{
    self, BLOCK_HEADER_BYTES, BlockProblem, Contents, FOOTER_BYTES, Footer, HEADER_BYTES, Header, Kind,
    PAYLOAD_BYTES_MAX, VERSION, VERSION_WITHOUT_CONFIGURATION,
};
use super::{
    CheckpointError, CheckpointHeader, CheckpointInfo, Item, Owner, TEMPORARY_SUFFIX, failed, list,
    parse_name, path, remove_parts, sync_failed,
};

/// The newest intact checkpoint.
#[derive(Debug)]
pub(crate) struct Loaded<T> {
    /// What was built from the sessions and records.
    pub state: T,
    /// The checkpoint's last entry, cluster, terms, members and configuration.
    pub header: CheckpointHeader,
    /// Damaged checkpoints that are newer than the loaded one, newest first. If the log has all entries after
    /// the loaded checkpoint, the caller removes the damaged ones with [`remove_skipped`], and continues.
    pub skipped: Vec<Skipped>,
}

/// A checkpoint that is damaged.
#[derive(Debug)]
pub struct Skipped {
    /// The file.
    pub file: PathBuf,
    /// The checkpoint's last entry, according to the file's name.
    pub index: Index,
    /// The damage.
    pub why: Damage,
}

impl fmt::Display for Skipped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.display(), self.why)
    }
}

/// The damage in a checkpoint's file.
#[derive(Debug, Error)]
pub enum Damage {
    /// The file cannot be read.
    #[error("the file cannot be read: {0}")]
    Unreadable(#[from] io::Error),
    /// The file is too short to contain a header and a footer.
    #[error("the file has only {0} bytes, too few for a checkpoint")]
    Short(u64),
    /// The header's magic number or checksum is wrong.
    #[error("the header is damaged")]
    Header,
    /// The file is intact, but another version of this program wrote it.
    #[error(
        "the file has version {0} of the checkpoint format, not {VERSION_WITHOUT_CONFIGURATION} to \
         {VERSION}: use the program that wrote the file"
    )]
    Version(u32),
    /// The footer's magic number or checksum is wrong. Usually the file was truncated.
    #[error("the end of the file is damaged or missing")]
    Footer,
    /// The header has this index, but the file's name has another one.
    #[error("the file name is wrong, as this is the checkpoint of entry {0}")]
    Name(Index),
    /// A block breaks a rule.
    #[error("{problem} (at byte {offset})")]
    Block {
        /// The offset at which the block begins in the file.
        offset: u64,
        /// The broken rule.
        problem: BlockProblem,
    },
    /// The index, term or counts in the footer do not match the rest of the file.
    #[error("the end of the file does not match the rest")]
    Counts,
    /// Every block is valid, but the hash of the file is wrong.
    #[error("the content of the file does not match its checksum")]
    Hash,
}

/// Loads the newest intact checkpoint. Returns `None` if there is no checkpoint. `restore` adds each item to a new
/// state: first the number of keys, then the sessions, ordered by id, then the records, ordered by key.
///
/// Damaged checkpoints are skipped, and listed in [`Loaded::skipped`]. Unfinished checkpoints are removed.
/// The name of the loaded file is made durable, so that the caller can remove older checkpoints.
///
/// `owner` describes the expected cluster, as far as it is known. This returns an error if it finds a
/// checkpoint of another cluster or of another program version, because the operator must act.
pub(crate) fn load_newest<T: Default>(
    disk: &dyn Disk,
    directory: &Path,
    owner: Owner,
    mut restore: impl FnMut(Item<'_>, &mut T),
) -> Result<Option<Loaded<T>>, CheckpointError> {
    remove_temporary_files(disk, directory)?;
    let mut skipped = Vec::new();
    for index in list(disk, directory)?.into_iter().rev() {
        let path = path(directory, index);
        let file = disk.open(&path).map_err(failed("open", &path))?;
        let mut state = T::default();
        match Reader::open(&*file, index)
            .and_then(|reader| reader.load(|item| restore(item, &mut state), |_| {}))
        {
            Ok((header, info)) => {
                owner.check(&path, &header, &info)?;
                remove_parts(disk, directory, |part| part <= index)?;
                // If an earlier process was killed after it renamed the file, the new name may be only in the
                // page cache. The name must be durable before the caller removes older checkpoints, or log
                // entries that this checkpoint contains.
                disk.sync_directory(directory).map_err(sync_failed(directory))?;
                return Ok(Some(Loaded { state, header, skipped }));
            }
            Err(Damage::Version(version)) => {
                return Err(CheckpointError::OtherVersion { path, version, supported: VERSION });
            }
            Err(why) => skipped.push(Skipped { file: path, index, why }),
        }
    }
    if skipped.is_empty() { Ok(None) } else { Err(CheckpointError::AllDamaged(skipped)) }
}

/// Checks the complete file of the checkpoint at `index`, and changes nothing. The checkpoint may belong to
/// any cluster.
pub fn verify(
    disk: &dyn Disk,
    path: &Path,
    index: Index,
) -> Result<(CheckpointHeader, CheckpointInfo), Damage> {
    verify_file(&*disk.open_read(path)?, index)
}

/// Reads only the cluster's id from the checkpoint at `index`.
pub(crate) fn read_cluster(disk: &dyn Disk, directory: &Path, index: Index) -> Result<ClusterId, Damage> {
    let file = disk.open_read(&path(directory, index))?;
    Ok(Reader::open(&*file, index)?.header.cluster)
}

/// Reads only the [terms](CheckpointHeader::terms) from the checkpoint at `index`.
pub(crate) fn read_terms(
    disk: &dyn Disk,
    directory: &Path,
    index: Index,
) -> Result<Vec<(Index, Term)>, Damage> {
    let file = disk.open_read(&path(directory, index))?;
    let mut reader = Reader::open(&*file, index)?;
    let mut contents = Contents::new(&reader.header);
    while let Some(offset) = reader.next()?
        && let (Kind::Terms, payload) = reader.block(offset)?
    {
        contents.take(Kind::Terms, payload).map_err(block_damage_at(offset))?;
    }
    Ok(contents.terms)
}

/// Like [`verify`], for a file that is open.
pub(crate) fn verify_file(
    file: &dyn DiskFile,
    index: Index,
) -> Result<(CheckpointHeader, CheckpointInfo), Damage> {
    Reader::open(file, index)?.check()
}

/// Like [`verify_file`], but reads what a start after a reboot would find. Only this justifies the removal of another
/// copy. The file must be synced. `on_progress` gets the bytes read so far, and may wait to limit the rate.
pub(crate) fn verify_on_device(
    file: &dyn DiskFile,
    index: Index,
    on_progress: impl FnMut(u64),
) -> Result<(CheckpointHeader, CheckpointInfo), Damage> {
    if !is_on(Mutant::VerifiedInCache) {
        file.evict_cache();
    }
    Reader::open(file, index)?.load(|_| {}, on_progress)
}

/// Reads a checkpoint file without changing it. Calls `on` with each item of the intact blocks, and with each
/// damage that is found. If the length of a block is wrong, reading ends there, because the next block cannot
/// be found. This does not check whether the blocks fit together, nor the hash of the file; [`verify`] does
/// that.
pub(crate) fn read_intact(
    disk: &dyn Disk,
    path: &Path,
    index: Index,
    mut on: impl FnMut(Result<Item<'_>, Damage>),
) {
    let opened = disk.open_read(path).map_err(Damage::from);
    let read = opened.and_then(|file| {
        hand_out(&*file, index, |item| {
            on(item);
            Ok(())
        })
    });
    if let Err(damage) = read {
        on(Err(damage));
    }
}

/// Removes the damaged checkpoints that [`load_newest`] has skipped, so that they do not count towards
/// [`KEPT`](super::KEPT). A read error may be temporary. So an unreadable file is read twice more, and is
/// removed only if the disk fails both times.
pub(crate) fn remove_skipped(
    disk: &dyn Disk,
    directory: &Path,
    skipped: &[Skipped],
) -> Result<(), CheckpointError> {
    let is_lost = |skipped: &&Skipped| match skipped.why {
        Damage::Unreadable(_) => (0..2).all(|_| has_bad_sector(disk, skipped)),
        _ => true,
    };
    for Skipped { file, .. } in skipped.iter().filter(is_lost) {
        disk.remove(file).map_err(failed("remove", file))?;
    }
    disk.sync_directory(directory).map_err(sync_failed(directory))
}

fn has_bad_sector(disk: &dyn Disk, skipped: &Skipped) -> bool {
    let verified = verify(disk, &skipped.file, skipped.index);
    matches!(verified, Err(Damage::Unreadable(error)) if is_unreadable(&error))
}

fn remove_temporary_files(disk: &dyn Disk, directory: &Path) -> Result<(), CheckpointError> {
    for name in disk.list(directory).map_err(failed("list", directory))? {
        if parse_name(&name, TEMPORARY_SUFFIX).is_some() {
            let path = directory.join(name);
            disk.remove(&path).map_err(failed("remove", &path))?;
        }
    }
    Ok(())
}

/// Passes every item of a checkpoint file to `on`. For a damaged block, it passes the damage instead. The
/// number of keys is left out if the footer is damaged. If `on` returns an error, reading ends.
pub(super) fn hand_out(
    file: &dyn DiskFile,
    index: Index,
    mut on: impl FnMut(Result<Item<'_>, Damage>) -> Result<(), Damage>,
) -> Result<(), Damage> {
    let mut reader = Reader::open(file, index)?;
    if reader.header.is_extended() {
        on(Ok(Item::Extended))?;
    }
    if let Ok(footer) = reader.footer() {
        on(Ok(Item::Keys(footer.keys)))?;
    }
    while let Some(offset) = reader.next()? {
        match reader.block(offset) {
            Ok((kind, payload)) => hand_out_block(kind, payload, offset, &mut on)?,
            Err(damage) => on(Err(damage))?,
        }
    }
    Ok(())
}

/// Passes the sessions or records of the block at `offset` to `on`.
fn hand_out_block(
    kind: Kind,
    payload: &[u8],
    offset: u64,
    mut on: impl FnMut(Result<Item<'_>, Damage>) -> Result<(), Damage>,
) -> Result<(), Damage> {
    match kind {
        Kind::Terms | Kind::Members | Kind::Configuration => Ok(()),
        Kind::Sessions => format::sessions(payload).try_for_each(|session| {
            on(session.map(|(id, session)| Item::Session(id, session)).map_err(block_damage_at(offset)))
        }),
        Kind::Records => format::records(payload)
            .try_for_each(|record| on(record.map(Item::Record).map_err(block_damage_at(offset)))),
    }
}

fn block_damage_at(offset: u64) -> impl FnOnce(BlockProblem) -> Damage {
    move |problem| Damage::Block { offset, problem }
}

/// Reads a checkpoint file block by block.
pub(super) struct Reader<'a> {
    file: &'a dyn DiskFile,
    header_bytes: [u8; HEADER_BYTES],
    header: Header,
    /// The offset of the next block.
    position: u64,
    /// The offset of the footer.
    end: u64,
    /// The block that was read last, with its header.
    frame: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(super) fn open(file: &'a dyn DiskFile, index: Index) -> Result<Self, Damage> {
        let length = file.length()?;
        if length < (HEADER_BYTES + FOOTER_BYTES) as u64 {
            return Err(Damage::Short(length));
        }
        let mut header_bytes = [0; HEADER_BYTES];
        file.read_exact_at(&mut header_bytes, 0)?;
        let header = Header::parse(&header_bytes).ok_or(Damage::Header)?;
        if !(VERSION_WITHOUT_CONFIGURATION..=VERSION).contains(&header.version) {
            return Err(Damage::Version(header.version));
        }
        if header.index != index {
            return Err(Damage::Name(header.index));
        }
        let end = length - FOOTER_BYTES as u64;
        Ok(Self { file, header_bytes, header, position: HEADER_BYTES as u64, end, frame: Vec::new() })
    }

    /// Checks the whole file.
    pub(super) fn check(self) -> Result<(CheckpointHeader, CheckpointInfo), Damage> {
        self.load(|_| {}, |_| {})
    }

    /// Checks the whole file, and passes the items of each checked block to `on_item`.
    fn load(
        mut self,
        mut on_item: impl FnMut(Item<'_>),
        mut on_progress: impl FnMut(u64),
    ) -> Result<(CheckpointHeader, CheckpointInfo), Damage> {
        let Header { index, term, cluster, .. } = self.header;
        let footer = self.footer()?;
        if self.header.is_extended() {
            on_item(Item::Extended);
        }
        // The count is not verified yet, and memory is reserved by it.
        on_item(Item::Keys(footer.keys.min(self.end / format::RECORD_HEADER_BYTES as u64)));
        let mut contents = Contents::new(&self.header);
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.header_bytes);
        while let Some(offset) = self.next()? {
            let (kind, payload) = self.block(offset)?;
            contents.take(kind, payload).map_err(|problem| Damage::Block { offset, problem })?;
            hasher.update(&self.frame);
            hand_out_block(kind, payload, offset, |item| item.map(&mut on_item))?;
            on_progress(self.position);
        }
        contents
            .check_terms()
            .and_then(|()| contents.check_version(&self.header))
            .map_err(|problem| Damage::Block { offset: self.end, problem })?;
        if (footer.index, footer.term, footer.keys, footer.blocks)
            != (index, term, contents.keys, contents.blocks)
        {
            return Err(Damage::Counts);
        }
        if *hasher.update(&footer.encode_hashed()).finalize().as_bytes() != footer.hash {
            return Err(Damage::Hash);
        }
        let bytes = self.end + FOOTER_BYTES as u64;
        Ok((
            CheckpointHeader {
                index,
                term,
                cluster,
                terms: contents.terms,
                members: contents.members,
                configuration: contents.configuration,
                is_extended: self.header.is_extended(),
                is_shard: self.header.is_shard(),
            },
            CheckpointInfo {
                index,
                term,
                sessions: contents.sessions,
                keys: contents.keys,
                bytes,
                hash: footer.hash,
            },
        ))
    }

    pub(super) fn footer(&self) -> Result<Footer, Damage> {
        let mut bytes = [0; FOOTER_BYTES];
        self.file.read_exact_at(&mut bytes, self.end)?;
        Footer::parse(&bytes).ok_or(Damage::Footer)
    }

    /// Reads and checks the next block, and returns its kind and payload; `None` at the footer.
    pub(super) fn next_block(&mut self) -> Result<Option<(Kind, &[u8])>, Damage> {
        let Some(offset) = self.next()? else { return Ok(None) };
        self.block(offset).map(Some)
    }

    /// Reads the next block and returns its offset; `None` at the footer.
    fn next(&mut self) -> Result<Option<u64>, Damage> {
        let offset = self.position;
        if offset == self.end {
            return Ok(None);
        }
        let left = (self.end - offset) as usize;
        let impossible = |length| Damage::Block { offset, problem: BlockProblem::Length(length) };
        if left < BLOCK_HEADER_BYTES {
            return Err(impossible(left));
        }
        self.frame.resize(BLOCK_HEADER_BYTES, 0);
        self.file.read_exact_at(&mut self.frame, offset)?;
        let length = format::payload_bytes(&self.frame);
        if length > PAYLOAD_BYTES_MAX || length > left - BLOCK_HEADER_BYTES {
            return Err(impossible(length));
        }
        self.frame.resize(BLOCK_HEADER_BYTES + length, 0);
        self.file.read_exact_at(&mut self.frame[BLOCK_HEADER_BYTES..], offset + BLOCK_HEADER_BYTES as u64)?;
        self.position += self.frame.len() as u64;
        Ok(Some(offset))
    }

    /// Checks the block that was read last, and returns its kind and payload. `offset` is the block's
    /// position in the file.
    fn block(&self, offset: u64) -> Result<(Kind, &[u8]), Damage> {
        format::parse_block(&self.frame).map_err(|problem| Damage::Block { offset, problem })
    }
}
