//! Calls that fail, a full disk, sectors that cannot be read, and lost power.
//!
//! A [`Fault`] makes a chosen call fail, and possibly all later calls of the same kind. A failed sync loses
//! the data that it should have made durable. A later sync succeeds, but does not bring the data back. Linux
//! behaves in the same way.
//!
//! On a [full](SimDisk::fill) disk, no file can get another block, and there may be no room for new file
//! names. Existing blocks can still be overwritten, and files can be renamed and removed.
//!
//! A test can choose a [sector](SimDisk::lose_sector) that can no longer be read. Linux reads and writes
//! whole blocks, so this affects the complete block. A write of only a part of the block fails, too, because
//! the system would have to read the rest first.

use std::io;
use std::path::Path;
use std::sync::MutexGuard;

use rustix::io::Errno;

use super::{BLOCK_BYTES, DiskState, Inode, SECTOR_BYTES, SimDisk};

/// The kinds of calls to the disk that can be counted and made to fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Call {
    Create,
    Open,
    Rename,
    Remove,
    List,
    CreateDirectory,
    SyncDirectory,
    Lock,
    Read,
    Write,
    Sync,
    Length,
    SetLength,
    Allocate,
}

impl Call {
    pub(crate) const ALL: [Self; 14] = [
        Self::Create,
        Self::Open,
        Self::Rename,
        Self::Remove,
        Self::List,
        Self::CreateDirectory,
        Self::SyncDirectory,
        Self::Lock,
        Self::Read,
        Self::Write,
        Self::Sync,
        Self::Length,
        Self::SetLength,
        Self::Allocate,
    ];
}

/// The ways in which a call can fail.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Failure {
    /// EIO.
    Broken,
    /// EIO, also for the next call of this kind.
    BrokenTwice,
    /// ENOSPC.
    Full,
    /// EROFS.
    ReadOnly,
    /// EMFILE.
    NoDescriptor,
    /// Only half of the bytes are read or written, without an error.
    Short,
    /// Half of the bytes are written, and the next write fails with ENOSPC.
    ShortThenFull,
}

impl Failure {
    /// The failures that the simulations try with every call.
    pub(crate) const ALL: [Self; 6] =
        [Self::Broken, Self::Full, Self::ReadOnly, Self::NoDescriptor, Self::Short, Self::ShortThenFull];

    pub(super) fn error(self) -> io::Error {
        match self {
            Self::Broken | Self::BrokenTwice | Self::Short => Errno::IO.into(),
            Self::Full | Self::ShortThenFull => Errno::NOSPC.into(),
            Self::ReadOnly => Errno::ROFS.into(),
            Self::NoDescriptor => Errno::MFILE.into(),
        }
    }
}

/// Determines which calls fail, and how.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) call: Call,
    /// The number of the first call that fails, counted from 1 among the calls of this kind.
    pub(crate) number: u64,
    pub(crate) failure: Failure,
    /// Whether all later calls of this kind fail, too.
    pub(crate) for_ever: bool,
}

/// The free space on the simulated disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Room {
    #[default]
    Any,
    /// New files can be created, but no file can get another block.
    Names,
    None,
}

impl DiskState {
    /// Returns an error if a file cannot get the blocks that it needs for this length.
    pub(super) fn find_room(&self, file: Inode, length: usize) -> io::Result<()> {
        let needed = (length.next_multiple_of(BLOCK_BYTES) as u64).saturating_sub(self.file_bytes(file));
        let fits = || self.room == Room::Any && self.free_bytes().is_none_or(|free| needed <= free);
        if needed == 0 || fits() { Ok(()) } else { Err(Failure::Full.error()) }
    }

    pub(super) fn free_bytes(&self) -> Option<u64> {
        Some(self.size?.saturating_sub(self.used_bytes()))
    }

    fn used_bytes(&self) -> u64 {
        self.images.live.names.values().map(|file| self.file_bytes(*file)).sum()
    }

    fn file_bytes(&self, file: Inode) -> u64 {
        self.images.live.length(file).next_multiple_of(BLOCK_BYTES) as u64
    }

    /// The number of bytes that can be read from the range `start..end` of a file. Reading ends before a
    /// block with a lost sector. Returns EIO if the range begins in that block.
    pub(super) fn readable(&self, file: Inode, start: usize, end: usize) -> io::Result<usize> {
        match self.lost {
            Some((inode, block)) if inode == file && start.max(block) < end.min(block + BLOCK_BYTES) => {
                let before = block.saturating_sub(start);
                if before == 0 { Err(Failure::Broken.error()) } else { Ok(before) }
            }
            _ => Ok(end - start),
        }
    }

    /// The number of bytes that can be written to the range `start..end` of a file. Writing ends before a
    /// block with a lost sector, unless the range contains the complete block. In that case the device stores
    /// the block in another place, and it can be read again.
    pub(super) fn writable(&mut self, file: Inode, start: usize, end: usize) -> io::Result<usize> {
        let is_covered = |block: usize| start <= block && block + BLOCK_BYTES <= end;
        if self.lost.is_some_and(|(inode, block)| inode == file && is_covered(block)) {
            self.lost = None;
        }
        self.readable(file, start, end)
    }
}

impl SimDisk {
    /// Makes all reads of the block that contains the sector at `offset` fail with EIO, and all writes of
    /// only a part of this block. There is at most one such block: a later call replaces it.
    pub(crate) fn lose_sector(&self, path: &Path, offset: usize) {
        let mut state = self.lock_state();
        state.lost = Some((state.images.live.names[path.as_os_str()], offset - offset % BLOCK_BYTES));
    }

    /// Selects the calls that fail. Also sets the counts of calls to 0, so [`Fault::number`] refers to later
    /// calls only.
    pub(crate) fn fail(&self, fault: Option<Fault>) {
        let mut state = self.lock_state();
        state.fault = fault;
        state.faults_met = 0;
        state.calls.clear();
    }

    /// Sets the bytes that all files together may take.
    pub(crate) fn resize(&self, bytes: u64) {
        self.lock_state().size = Some(bytes);
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.lock_state().used_bytes()
    }

    /// Makes the disk full or not, whatever its size is.
    pub(crate) fn fill(&self, room: Room) {
        self.lock_state().room = room;
    }

    /// The number of calls that have failed since the last call of [`fail`](Self::fail).
    pub(crate) fn faults_met(&self) -> u64 {
        self.lock_state().faults_met
    }

    /// The bytes that all reads have returned.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.lock_state().read_bytes
    }

    /// The number of calls of one kind since the last call of [`fail`](Self::fail).
    pub(crate) fn calls(&self, call: Call) -> u64 {
        self.lock_state().calls.get(&call).copied().unwrap_or(0)
    }

    /// Cuts the power after this many further operations that change the disk. All later ones fail.
    pub(crate) fn cut_power_after(&self, changes: u64) {
        self.lock_state().power = Some(changes);
    }

    /// Counts a call. If it must fail, returns an error, or the failure that the caller must simulate.
    pub(super) fn call(&self, call: Call) -> Result<(MutexGuard<'_, DiskState>, Option<Failure>), io::Error> {
        let mut state = self.lock_state();
        let changes = !matches!(call, Call::Open | Call::List | Call::Read | Call::Length);
        if let Some(power) = &mut state.power
            && changes
        {
            *power = power.checked_sub(1).ok_or_else(|| io::Error::other("power was lost"))?;
        }
        let count = state.calls.entry(call).or_default();
        *count += 1;
        let count = *count;
        let fails = |fault: &Fault| {
            let due = if fault.for_ever { count >= fault.number } else { count == fault.number };
            // These two failures also affect the next call. For instance, if only half of the bytes were
            // written, the caller tries to write the rest, and then finds the disk full.
            let fails_twice = matches!(fault.failure, Failure::BrokenTwice | Failure::ShortThenFull);
            fault.call == call && (due || fails_twice && count == fault.number + 1)
        };
        let Some(fault) = state.fault.filter(fails) else { return Ok((state, None)) };
        state.faults_met += 1;
        let is_transfer = matches!(call, Call::Read | Call::Write);
        match fault.failure {
            Failure::Short if is_transfer => Ok((state, Some(fault.failure))),
            Failure::ShortThenFull if is_transfer && count == fault.number => {
                Ok((state, Some(Failure::Short)))
            }
            Failure::Short => Ok((state, None)),
            failure => {
                if call == Call::Sync {
                    // The caller discards the data that this sync should have made durable, and then reports
                    // the error.
                    return Ok((state, Some(failure)));
                }
                Err(failure.error())
            }
        }
    }
}

/// The number of bytes that an interrupted write of `length` bytes still writes: about half of them. If
/// possible, the written part ends at the end of a sector.
pub(super) fn half(offset: usize, length: usize) -> usize {
    let half = length.div_ceil(2);
    let boundary = (offset + half).next_multiple_of(SECTOR_BYTES) - offset;
    if boundary < length { boundary } else { half }
}

#[test]
fn a_block_with_a_lost_sector_can_only_be_written_as_a_whole() {
    use crate::storage::disk::{Disk, is_unreadable};
    let (disk, path) = (SimDisk::default(), Path::new("/file"));
    let file = disk.create(path).unwrap();
    file.write_all_at(&[1; 3 * BLOCK_BYTES], 0).unwrap();
    disk.lose_sector(path, BLOCK_BYTES + SECTOR_BYTES);
    let is_lost = |done: io::Result<usize>| done.is_err_and(|error| is_unreadable(&error));
    let mut buffer = [0; 3 * BLOCK_BYTES];
    assert_eq!(file.read_at(&mut buffer, 1).unwrap(), BLOCK_BYTES - 1);
    assert!(is_lost(file.read_at(&mut buffer, BLOCK_BYTES as u64)));
    assert_eq!(file.read_at(&mut buffer, 2 * BLOCK_BYTES as u64).unwrap(), BLOCK_BYTES);
    assert_eq!(file.write_at(&buffer[..BLOCK_BYTES], 1).unwrap(), BLOCK_BYTES - 1);
    assert!(is_lost(file.write_at(&[2], BLOCK_BYTES as u64)));
    file.write_all_at(&[2; BLOCK_BYTES], BLOCK_BYTES as u64).unwrap();
    file.read_exact_at(&mut buffer, 0).unwrap();
    assert_eq!((buffer[BLOCK_BYTES], buffer[2 * BLOCK_BYTES]), (2, 1));
}
