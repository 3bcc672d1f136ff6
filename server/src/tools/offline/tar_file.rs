//! Reads a backup in a tar file as if it were a directory. Nothing is unpacked, so no name in it can do harm.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Seek};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::OfflineError;
use super::archive::is_later_file;
use super::backups::time_of;
use crate::storage::directory::{BACKUP, CHECKPOINT, IDENTITY, LOG, is_own_file};
use crate::storage::disk::{Disk, DiskFile};

/// A log of 256 GiB in the smallest segments has this many files.
const FILES_MAX: usize = 1 << 18;

/// A disk that can only be read, and has the files of one backup, or of the directory of a schedule.
#[derive(Debug)]
pub(crate) struct TarFile(BTreeMap<PathBuf, Member>);

/// A file or directory in a tar file.
#[derive(Clone, Debug)]
struct Member {
    tar_file: Arc<File>,
    offset: u64,
    length: u64,
}

impl TarFile {
    pub(crate) const BLOCK_BYTES: u64 = 512;

    /// Whether the first block of a file is the header of a tar file.
    pub(crate) fn has_magic(file: &File) -> bool {
        let mut magic = [0; 5];
        file.read_exact_at(&mut magic, 257).is_ok() && magic == *b"ustar"
    }

    /// Lists a tar file, and refuses one that is cut. Its backup appears as the directory `name`.
    pub(crate) fn read(file: File, name: &Path) -> Result<Self, OfflineError> {
        let refused = |why: &str| OfflineError::Damaged(format!("{} {why}", name.display()));
        if !Self::has_magic(&file) {
            return Err(OfflineError::WrongUse(format!(
                "{} is neither a directory nor a tar file: it is empty, cut, compressed or something else",
                name.display()
            )));
        }
        let members = list(&Arc::new(file)).map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => refused(&format!("has {error}: unpack it, and give the directory")),
            _ => refused(&format!("is cut or damaged ({error}): use another copy of it")),
        })?;
        let is_manifest = |(path, member): &&(PathBuf, Member)| path.ends_with(BACKUP) && member.length > 0;
        let backups =
            Vec::from_iter(members.iter().filter(is_manifest).map(|(path, _)| path.with_file_name("")));
        let root = match &backups[..] {
            [backup] => backup.clone(),
            [] if members.iter().any(|(path, _)| path.ends_with(IDENTITY)) => {
                return Err(refused("has a data directory, not a backup: unpack it, and give the directory"));
            }
            [] => return Err(refused("has no finished backup: make it again")),
            _ => schedule_of(&backups)
                .ok_or_else(|| refused("has several backups, or one twice: unpack it, and choose one"))?,
        };
        let rooted = |(path, member): (PathBuf, _)| Some((name.join(path.strip_prefix(&root).ok()?), member));
        Ok(Self(members.into_iter().filter_map(rooted).collect()))
    }
}

/// The directory of scheduled backups that all of these are in, each of them once.
fn schedule_of(backups: &[PathBuf]) -> Option<PathBuf> {
    let directory = backups.first()?.parent()?;
    let is_scheduled = |backup: &PathBuf| {
        let name = backup.file_name().unwrap_or_default().to_string_lossy();
        backup.parent() == Some(directory) && time_of(name.trim_start_matches('.')).is_some()
    };
    let count = BTreeSet::from_iter(backups.iter().filter(|backup| is_scheduled(backup))).len();
    (count == backups.len()).then(|| directory.to_owned())
}

fn list(file: &Arc<File>) -> io::Result<Vec<(PathBuf, Member)>> {
    let (mut members, mut end) = (Vec::new(), 0);
    (&**file).rewind()?;
    for entry in tar::Archive::new(&**file).entries_with_seek()? {
        // The library's message would quote the bytes that it has found.
        let mut entry = entry.map_err(|_| io::Error::other(format!("no header at byte {end}")))?;
        let path: PathBuf =
            entry.path()?.components().filter(|part| matches!(part, Component::Normal(_))).collect();
        let unsupported = |what| Err(io::Error::new(io::ErrorKind::Unsupported, what));
        if members.len() == FILES_MAX {
            return unsupported("too many files");
        }
        let kind = entry.header().entry_type();
        if kind.is_gnu_sparse() || kind.is_file() && is_needed(&path) && is_pax_sparse(&mut entry)? {
            return unsupported("sparse files");
        }
        // tar stores a file as a link when it meets it for the second time.
        if kind.is_hard_link() && is_needed(&path) {
            return unsupported("hard links, or a file twice");
        }
        let (offset, length) = (entry.raw_file_position(), entry.size());
        end = offset.saturating_add(length.next_multiple_of(TarFile::BLOCK_BYTES));
        members.push((path, Member { tar_file: file.clone(), offset, length }));
    }
    // Two blocks of zeros end a tar file.
    match file.length()? >= end.saturating_add(2 * TarFile::BLOCK_BYTES) {
        true => Ok(members),
        false => Err(io::Error::other("its end is missing")),
    }
}

/// Whether a backup could need a file of this name. Its directory tells nothing, as sparse files get another.
fn is_needed(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name == BACKUP || is_own_file(CHECKPOINT, &name) || is_own_file(LOG, &name) || is_later_file(&name)
}

fn is_pax_sparse(entry: &mut tar::Entry<'_, &File>) -> io::Result<bool> {
    let Some(records) = entry.pax_extensions()? else { return Ok(false) };
    Ok(records.flatten().any(|record| record.key_bytes().starts_with(b"GNU.sparse.")))
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for TarFile {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(self.0.get(path).ok_or(io::ErrorKind::NotFound)?.clone()))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let inside =
            self.0.range(directory.to_owned()..).map_while(|(path, _)| path.strip_prefix(directory).ok());
        let name = |path: &Path| Some(path.iter().next()?.to_str()?.into());
        Ok(inside.filter_map(name).collect::<BTreeSet<_>>().into_iter().collect())
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.open(path)
    }

    fn create(&self, _: &Path) -> io::Result<Arc<dyn DiskFile>> {
        read_only()
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn create_directory(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        read_only()
    }
}

impl DiskFile for Member {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let bytes = self.length.saturating_sub(offset).min(buffer.len() as u64) as usize;
        self.tar_file.read_at(&mut buffer[..bytes], self.offset + offset)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.length)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn set_length(&self, _: u64) -> io::Result<()> {
        read_only()
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        read_only()
    }
}
