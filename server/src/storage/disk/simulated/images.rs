//! What a disk holds, and what remains of it after a crash.
//!
//! There are two images of all files: the live image, which programs see, and the durable image, which
//! survives a crash.
//!
//! Every change applies to the live image at once. It also enters a list of changes that are not durable yet.
//! A sync applies its file's or directory's changes to the durable image. A [crash](Images::crashed) keeps
//! any subset of the remaining changes: any sector of a write, and any change of a name, because a disk
//! guarantees no order between them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::contents::Contents;
use super::{BLOCK_BYTES, Inode, SECTOR_BYTES};

/// A change to the disk.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The file `inode` got the name `path`. `from` is the file's old name, if it was renamed. Any other file
    /// called `path` lost its name.
    Name { path: PathBuf, inode: Inode, from: Option<PathBuf> },
    /// A name was removed.
    Remove { path: PathBuf },
    /// A directory was created.
    Directory { path: PathBuf },
    /// Bytes were written.
    Write { inode: Inode, offset: u64, bytes: Arc<[u8]> },
    /// A file was truncated or extended.
    Length { inode: Inode, length: u64 },
    /// Everything that was written to a file became durable.
    Sync { inode: Inode },
    /// All names in a directory became durable.
    SyncDirectory { path: PathBuf },
}

/// Files and their names. The paths are compared byte by byte, because comparing their components takes much
/// longer. A directory sorts before everything that it contains.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) files: Vec<Arc<Contents>>,
    pub(super) names: BTreeMap<Arc<OsStr>, Inode>,
    pub(super) directories: BTreeSet<Arc<OsStr>>,
}

/// The directory that contains a file or directory; `None` for the root. This is [`Path::parent`] for an
/// absolute path, but it takes less time.
pub(super) fn parent_of(path: &OsStr) -> Option<&OsStr> {
    let bytes = path.as_bytes();
    let slash = bytes.iter().rposition(|byte| *byte == b'/')?;
    (bytes.len() > 1).then(|| OsStr::from_bytes(&bytes[..slash.max(1)]))
}

impl Image {
    /// The lowest unused inode number.
    pub(super) fn inodes(&self) -> Inode {
        self.names.values().map(|inode| inode + 1).max().unwrap_or(0).max(self.files.len())
    }

    fn file(&mut self, inode: Inode) -> &mut Contents {
        if self.files.len() <= inode {
            self.files.resize_with(inode + 1, Arc::default);
        }
        Arc::make_mut(&mut self.files[inode])
    }

    pub(super) fn length(&self, inode: Inode) -> usize {
        self.files.get(inode).map_or(0, |file| file.length())
    }

    /// Removes all files and directories whose parent directory does not exist.
    fn forget_unreachable(&mut self) {
        let all = std::mem::take(&mut self.directories);
        for directory in all {
            // Parents sort before their children.
            if parent_of(&directory).is_none_or(|parent| self.directories.contains(parent)) {
                self.directories.insert(directory);
            }
        }
        let directories = &self.directories;
        self.names.retain(|path, _| parent_of(path).is_some_and(|parent| directories.contains(parent)));
    }

    /// Applies a change to this image. Syncs have no effect here.
    fn apply(&mut self, change: &Change) {
        match change {
            Change::Name { path, inode, from } => {
                // The changes may be applied in any order. So another file may have got the old name, and
                // must keep it.
                if let Some(from) = from
                    && self.names.get(from.as_os_str()) == Some(inode)
                {
                    self.names.remove(from.as_os_str());
                }
                self.names.insert(path.as_os_str().into(), *inode);
            }
            Change::Remove { path } => drop(self.names.remove(path.as_os_str())),
            Change::Directory { path } => drop(self.directories.insert(path.as_os_str().into())),
            Change::Write { inode, offset, bytes } => self.file(*inode).write(*offset as usize, bytes),
            Change::Length { inode, length } => self.file(*inode).resize(*length as usize),
            Change::Sync { .. } | Change::SyncDirectory { .. } => {}
        }
    }
}

/// The state of a simulated disk. Programs see `live`. A crash leaves `durable`, with some of the `pending`
/// changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Images {
    pub(super) live: Image,
    pub(super) durable: Image,
    /// The changes that are not durable yet, oldest first.
    pub(super) pending: Vec<Change>,
}

/// A part of the disk about which a crash decides separately: a changed name, a changed length, or a written
/// sector. The crash leaves one of its versions. The first version is the durable one, and each change that
/// is not durable yet adds another.
enum Unit {
    /// A change of a name. The number is the change's position in the list of pending changes.
    Name(usize),
    /// A sector of a file. `writes` are the positions of the writes to this sector in the list of pending
    /// changes. Each write leads to another version.
    Sector { inode: Inode, sector: usize, writes: Vec<usize> },
    /// A change of a file's length. The number is the change's position in the list of pending changes.
    Length(usize),
}

impl Unit {
    fn versions(&self) -> usize {
        match self {
            Self::Name(_) | Self::Length(_) => 2,
            Self::Sector { writes, .. } => writes.len() + 1,
        }
    }
}

/// Selects which of the changes that are not durable survive a crash.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kept {
    Nothing,
    Everything,
    /// One of the states that a crash can leave, selected by a number from 0 to [`Images::combinations`] − 1.
    Combination(u64),
    /// A random combination that this seed determines. With an even seed, the sectors of each block share their fate,
    /// as on a disk with sectors of 4096 bytes.
    Random(u64),
}

impl Images {
    pub(super) fn change(&mut self, change: Change) {
        match &change {
            Change::Sync { inode } => {
                let inode = *inode;
                self.settle(|pending| match pending {
                    Change::Write { inode: of, .. } | Change::Length { inode: of, .. } => *of == inode,
                    _ => false,
                });
            }
            Change::SyncDirectory { path } => {
                let directory = path.as_os_str();
                self.settle(|pending| match pending {
                    Change::Name { path, .. } | Change::Remove { path } | Change::Directory { path } => {
                        parent_of(path.as_os_str()) == Some(directory)
                    }
                    _ => false,
                });
            }
            _ => {
                self.live.apply(&change);
                self.pending.push(change);
            }
        }
    }

    fn settle(&mut self, is_synced: impl Fn(&Change) -> bool) {
        for change in self.pending.extract_if(.., |change| is_synced(change)) {
            self.durable.apply(&change);
        }
    }

    /// The content of a file as programs see it, whether durable or not.
    pub(crate) fn contents(&self, path: &Path) -> Option<&[u8]> {
        let inode = *self.live.names.get(path.as_os_str())?;
        Some(self.live.files.get(inode).map_or(&[], |file| file.whole()))
    }

    /// The names of all files as programs see them, whether durable or not.
    pub(crate) fn names(&self) -> impl Iterator<Item = &Path> {
        self.live.names.keys().map(Path::new)
    }

    /// A hash of the names and contents of all files as programs see them, whether durable or not.
    pub(crate) fn hash(&self) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new();
        for directory in &self.live.directories {
            hasher.update(directory.as_bytes()).update(b"\0");
        }
        for (path, inode) in &self.live.names {
            hasher.update(b"\0").update(path.as_bytes()).update(b"\0");
            hasher.update(&self.live.length(*inode).to_le_bytes());
            for hash in self.live.files.get(*inode).into_iter().flat_map(|file| file.hashes()) {
                hasher.update(hash.as_bytes());
            }
        }
        hasher.finalize()
    }

    /// Durably replaces a file's content.
    pub(crate) fn replace(&mut self, path: &Path, contents: Vec<u8>) {
        let contents = Contents::new(&contents);
        for image in [&mut self.live, &mut self.durable] {
            let inode = image.names[path.as_os_str()];
            *image.file(inode) = contents.clone();
        }
    }

    pub(super) fn damage_below_cache(&mut self, path: &Path, offset: usize) {
        let file = self.durable.file(self.live.names[path.as_os_str()]);
        let byte = file.whole()[offset];
        file.write(offset, &[byte ^ 1]);
    }

    /// Lets programs see the durable content of a file. Its pending changes stay, as dirty pages do.
    pub(super) fn evict_cache(&mut self, file: Inode) {
        *self.live.file(file) = self.durable.file(file).clone();
        for change in &self.pending {
            if matches!(change, Change::Write { inode, .. } | Change::Length { inode, .. } if *inode == file)
            {
                self.live.apply(change);
            }
        }
    }

    /// Durably removes a file.
    pub(crate) fn lose(&mut self, path: &Path) {
        for image in [&mut self.live, &mut self.durable] {
            image.names.remove(path.as_os_str());
        }
    }

    /// Whether all changes are durable.
    pub(crate) fn is_durable(&self) -> bool {
        self.pending.is_empty()
    }

    /// The number of different states that a crash can leave; `None` if a `u64` cannot hold it.
    pub(crate) fn combinations(&self) -> Option<u64> {
        self.units().iter().try_fold(1u64, |product, unit| product.checked_mul(unit.versions() as u64))
    }

    /// The disk's state after a power cut. `kept` selects which changes survive it.
    pub(crate) fn crashed(&self, kept: Kept) -> Self {
        let mut image = self.durable.clone();
        image.directories.insert(OsStr::new("/").into());
        let (mut combination, mut random) = match kept {
            Kept::Nothing | Kept::Everything => (0, 0),
            Kept::Combination(number) => (number, 0),
            Kept::Random(seed) => (0, seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1),
        };
        let units = if matches!(kept, Kept::Nothing) { Vec::new() } else { self.units() };
        for unit in units {
            let versions = unit.versions() as u64;
            let version = match kept {
                Kept::Nothing => 0,
                Kept::Everything => versions - 1,
                Kept::Combination(_) => {
                    let version = combination % versions;
                    combination /= versions;
                    version
                }
                Kept::Random(seed) => {
                    let is_inner = matches!(unit, Unit::Sector { sector, .. } if !(sector * SECTOR_BYTES).is_multiple_of(BLOCK_BYTES));
                    if seed % 2 == 1 || !is_inner {
                        random = next_random(random);
                    }
                    (random >> 20) % versions
                }
            };
            if version > 0 {
                self.keep(&unit, version as usize, &mut image);
            }
        }
        image.forget_unreachable();
        Self { live: image.clone(), durable: image, pending: Vec::new() }
    }

    fn units(&self) -> Vec<Unit> {
        let mut units = Vec::new();
        let mut sectors: BTreeMap<(Inode, usize), Vec<usize>> = BTreeMap::new();
        for (place, change) in self.pending.iter().enumerate() {
            match change {
                Change::Name { .. } | Change::Remove { .. } | Change::Directory { .. } => {
                    units.push(Unit::Name(place));
                }
                Change::Length { .. } => units.push(Unit::Length(place)),
                Change::Write { inode, offset, bytes } => {
                    let first = *offset as usize / SECTOR_BYTES;
                    let end = (*offset as usize + bytes.len()).div_ceil(SECTOR_BYTES);
                    for sector in first..end {
                        sectors.entry((*inode, sector)).or_default().push(place);
                    }
                    if *offset as usize + bytes.len() > self.durable.length(*inode) {
                        units.push(Unit::Length(place));
                    }
                }
                _ => {}
            }
        }
        // Changes of length are applied before writes. Otherwise they could cut off sectors that the crash
        // has kept.
        units.extend(sectors.into_iter().map(|((inode, sector), writes)| Unit::Sector {
            inode,
            sector,
            writes,
        }));
        units
    }

    fn keep(&self, unit: &Unit, version: usize, image: &mut Image) {
        match unit {
            Unit::Name(place) => image.apply(&self.pending[*place]),
            Unit::Length(place) => match &self.pending[*place] {
                Change::Write { inode, offset, bytes } => {
                    let file = image.file(*inode);
                    file.resize(file.length().max(*offset as usize + bytes.len()));
                }
                change => image.apply(change),
            },
            Unit::Sector { inode, sector, writes } => {
                let (start, end) = (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES);
                for place in &writes[..version] {
                    let Change::Write { offset, bytes, .. } = &self.pending[*place] else { continue };
                    let offset = *offset as usize;
                    let (from, to) = (start.max(offset), end.min(offset + bytes.len()));
                    image.file(*inode).write(from, &bytes[from - offset..to - offset]);
                }
            }
        }
    }
}

/// An xorshift generator, which is random enough for tests.
pub(crate) fn next_random(mut random: u64) -> u64 {
    random ^= random << 13;
    random ^= random >> 7;
    random ^ (random << 17)
}

#[test]
fn the_parent_of_an_absolute_path_is_what_the_standard_library_finds() {
    for path in ["/", "/data", "/data/log", "/data/log/newest.tmp"] {
        let expected = Path::new(path).parent().map(Path::as_os_str);
        assert_eq!(parent_of(OsStr::new(path)), expected, "{path}");
    }
}

#[test]
fn disks_have_the_same_hash_only_if_their_files_are_the_same() {
    let name = |path: &str, inode| Change::Name { path: path.into(), inode, from: None };
    let write = |inode, bytes: &[u8]| Change::Write { inode, offset: 0, bytes: bytes.into() };
    let hash = |changes: Vec<Change>| {
        let mut images = Images::default();
        changes.into_iter().for_each(|change| images.change(change));
        images.hash()
    };
    let one = hash(vec![name("/a", 0), write(0, b"x")]);
    let cut = Change::Length { inode: 3, length: 1 };
    assert_eq!(hash(vec![write(2, b"removed"), name("/a", 3), write(3, b"xyz"), cut]), one);
    for other in [
        vec![name("/a", 0)],
        vec![name("/b", 0), write(0, b"x")],
        vec![name("/a", 0), write(0, b"y")],
        vec![name("/a", 0), write(0, b"x\0")],
        vec![name("/a", 0), write(0, b"x"), name("/b", 1)],
        vec![name("/a", 0), write(0, b"x"), Change::Directory { path: "/b".into() }],
    ] {
        assert_ne!(hash(other), one);
    }
}
