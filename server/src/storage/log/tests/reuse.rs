//! Segments in files that have held other segments, and logs of earlier releases.

use std::io;
use std::sync::Mutex;

use super::*;
use crate::sim::sample;
use crate::storage::directory::log_names::is_temporary;
use crate::storage::disk::simulated::{Images, Replay};
use crate::storage::disk::{self, Hook};

const LOG: &str = "/log";

fn open_simulated(disk: &SimDisk, base: Index) -> Result<(Log, Recovery), LogError> {
    disk.allow_direct_writes();
    Log::open(Arc::new(disk.clone()), LOG.into(), LogSettings { salt_seed: Some(1), ..SETTINGS }, base)
}

fn append_next(log: &mut Log, count: u64) {
    append(log, 1, log.last() + 1..=log.last() + count);
}

fn generation(log: &Log) -> u16 {
    log.active.layout.stamp().unwrap().generation
}

/// Appends until a batch has begun another segment.
fn fill_segment(log: &mut Log) {
    let first = log.active.first;
    while log.active.first == first {
        append_next(log, 10);
    }
}

/// A log of one segment with one batch. Its file is new, or is used for the third time. All else is the same.
fn wrapped(is_reused: bool) -> (SimDisk, Log) {
    let disk = SimDisk::default();
    let (mut log, _) = open_simulated(&disk, 0).unwrap();
    log.reader().set_quota(LogQuota { may_keep_spares: is_reused, ..LogQuota::AMPLE });
    for _ in 0..4 {
        fill_segment(&mut log);
        log.drop_before(log.active.first).unwrap();
    }
    assert_eq!(generation(&log), if is_reused { 2 } else { 0 });
    (disk, log)
}

fn active_bytes(disk: &SimDisk, log: &Log) -> Vec<u8> {
    disk.images().contents(&log.active.path).unwrap().to_vec()
}

/// The last entry that a start finds, if the log's segment has these bytes; `None` if it reports damage.
fn verdict(mut images: Images, log: &Log, bytes: Vec<u8>) -> Option<Index> {
    images.replace(&log.active.path, bytes);
    match open_simulated(&SimDisk::with(images), log.active.first - 1) {
        Ok((opened, Recovery { last, .. })) => {
            assert_eq!(contents(&opened.reader()), indexes(1, log.active.first..=last));
            Some(last)
        }
        Err(LogError::Damaged { .. }) => None,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn each_lost_block_has_the_same_verdict_as_in_a_new_file_and_only_the_last_batch_can_vanish() {
    for (size, is_marked) in [(512, false), (512, true), (4096, false), (4096, true)] {
        let [new, reused] = [false, true].map(|is_reused| {
            let (disk, mut log) = wrapped(is_reused);
            let (stale, start) = (active_bytes(&disk, &log), log.active.tail.offset as usize);
            [1, 1, 20].into_iter().for_each(|count| append_next(&mut log, count));
            if is_marked {
                log.mark(0).unwrap();
            }
            let (whole, end) = (active_bytes(&disk, &log), log.active.tail.offset as usize);
            let mut verdicts = Vec::new();
            for at in (start..end + 8192).step_by(size) {
                let with = |block: &[u8]| {
                    let mut bytes = whole.clone();
                    bytes[at..at + size].copy_from_slice(&block[..size]);
                    verdict(disk.images(), &log, bytes)
                };
                let (blank, garbage) = ([with(&stale[at..]), with(&[0; 4096])], with(&[0xFF; 4096]));
                assert!(
                    blank.iter().flatten().all(|last| *last >= log.recorded_mark),
                    "{size} bytes at {at}"
                );
                assert!(at >= end || garbage.is_none(), "{size} bytes at {at}");
                verdicts.push((at, blank, garbage, with(&whole[start..])));
            }
            verdicts
        });
        assert_eq!(new, reused);
    }
}

#[test]
fn any_flipped_bit_of_the_last_batch_in_a_reused_file_is_damage() {
    let (disk, log) = wrapped(true);
    let whole = active_bytes(&disk, &log);
    let first_stamp = (SEGMENT_HEADER_BYTES + 504) * 8..(SEGMENT_HEADER_BYTES + 512) * 8;
    for bit in sample(SEGMENT_HEADER_BYTES * 8..log.active.tail.offset as usize * 8, 200)
        .into_iter()
        .chain(first_stamp)
    {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(verdict(disk.images(), &log, bytes), None, "bit {bit}");
    }
}

#[test]
fn an_append_writes_to_no_block_of_an_earlier_batch() {
    let (disk, mut log) = wrapped(true);
    for _ in 0..9 {
        let (before, last) = (active_bytes(&disk, &log), log.last());
        append_next(&mut log, 1);
        // The power fails, and each block that was being written comes back as zeros.
        let mut bytes = active_bytes(&disk, &log);
        let written = bytes.chunks_mut(4096).zip(before.chunks(4096)).filter(|(now, before)| now != before);
        written.for_each(|(block, _)| block.fill(0));
        assert_eq!(verdict(disk.images(), &log, bytes), Some(last));
    }
}

#[test]
fn a_start_writes_to_no_block_of_an_acknowledged_batch() {
    let (disk, mut log) = wrapped(true);
    append_next(&mut log, 20);
    let acknowledged = SEGMENT_HEADER_BYTES as u64..log.active.tail.offset;
    let disk = SimDisk::with(disk.images());
    disk.record();
    assert_eq!(open_simulated(&disk, log.active.first - 1).unwrap().1.last, log.last());
    for change in disk.take_recorded() {
        if let disk::simulated::Change::Write { offset, .. } = change {
            assert!(!acknowledged.contains(&offset), "{offset}");
        }
    }
}

#[test]
fn a_start_writes_a_batch_again_that_only_the_page_cache_has() {
    let (disk, mut log) = wrapped(true);
    let (base, next) = (log.active.first - 1, log.last() + 1);
    disk.fail(Some(Fault { call: Call::Sync, number: 1, failure: Failure::Broken, for_ever: true }));
    log.append([entries(1, next..=next)], next, next, 0).unwrap_err();
    let disk = SimDisk::with(disk.images());
    assert_eq!(open_simulated(&disk, base).unwrap().1.last, next);
    let disk = SimDisk::with(disk.images().crashed(Kept::Nothing));
    assert_eq!(open_simulated(&disk, base).unwrap().1.last, next);
}

#[test]
fn whatever_a_crash_keeps_of_a_reuse_no_file_looks_damaged() {
    let (disk, mut log) = wrapped(true);
    fill_segment(&mut log);
    let (before, base) = (disk.images(), log.active.first - 1);
    disk.record();
    log.drop_before(base + 1).unwrap();
    fill_segment(&mut log);
    assert_eq!(generation(&log), 3);
    let changes = disk.take_recorded();
    let mut replay = Replay::new(before, &changes);
    for (done, seed) in (0..=changes.len()).flat_map(|done| (0..4).map(move |seed| (done, seed))) {
        let disk = SimDisk::with(replay.after(done).crashed(Kept::Random(100 * done as u64 + seed)));
        let inspected = inspect::inspect(&disk, Path::new(LOG), base, false, |item| {
            if let inspect::LogItem::Problem(error) | inspect::LogItem::ObsoleteProblem(error) = item {
                panic!("after {done} changes: {error}");
            }
        });
        assert_eq!(open_simulated(&disk, base).unwrap().1.last, inspected.unwrap().last);
        assert!(!disk.list(Path::new(LOG)).unwrap().iter().any(|name| is_temporary(name)));
    }
}

#[test]
fn a_log_that_has_wrapped_gives_the_disk_each_byte_once() {
    let disk = SimDisk::default();
    let settings = LogSettings { segment_bytes: 512 << 10, ..SETTINGS };
    let (mut log, _) = Log::open(Arc::new(disk.clone()), LOG.into(), settings, 0).unwrap();
    for batch in 0..300 {
        if batch == 150 {
            disk.record();
        }
        append_next(&mut log, 50);
        log.drop_before(log.last()).unwrap();
    }
    let written = disk.take_recorded().into_iter().map(|change| match change {
        disk::simulated::Change::Write { bytes, .. } => bytes.len(),
        _ => 0,
    });
    assert!(written.sum::<usize>() * 10 < 150 * entries(1, 1..=50).len() * 12);
}

#[test]
fn a_reader_reports_a_stale_sector_and_the_file_is_not_used_again() {
    let (disk, mut log) = wrapped(true);
    let (stale, lost) = (active_bytes(&disk, &log), log.last() + 1);
    append_next(&mut log, 10);
    disk.replace(&log.active.path, stale);
    assert!(matches!(log.reader().read(lost, 1000), Err(ReadError::Damaged { offset: 8192, .. })));
    fill_segment(&mut log);
    log.drop_before(log.active.first).unwrap();
    assert!(log.spares.is_empty());
}

#[test]
fn an_unreadable_block_among_stale_ones_is_no_damage_and_the_file_is_not_used_again() {
    let (disk, log) = wrapped(true);
    disk.lose_sector(&log.active.path, 32 << 10);
    let (mut log, _) = open_simulated(&disk, log.active.first - 1).unwrap();
    fill_segment(&mut log);
    log.drop_before(log.active.first).unwrap();
    assert!(log.spares.is_empty());
}

#[test]
fn spares_are_removed_when_space_is_short() {
    let has_spare = |disk: &SimDisk| disk.list(Path::new(LOG)).unwrap().iter().any(|name| is_temporary(name));
    for is_noticed_by_log in [false, true] {
        let (disk, mut log) = wrapped(true);
        assert!(has_spare(&disk));
        if is_noticed_by_log {
            disk.fail(Some(Fault { call: Call::Write, number: 1, failure: Failure::Full, for_ever: true }));
            assert!(log.mark(0).unwrap_err().is_no_room());
        } else {
            log.reader().set_quota(LogQuota { may_keep_spares: false, ..LogQuota::AMPLE });
            log.drop_before(0).unwrap();
        }
        assert!(!has_spare(&disk));
    }
}

#[test]
fn a_spare_that_was_removed_cut_overwritten_or_linked_is_not_used() {
    let changes: [fn(&Path) -> io::Result<()>; 4] = [
        |spare| fs::remove_file(spare),
        |spare| fs::write(spare, []),
        |spare| fs::write(spare, [1; SETTINGS.segment_bytes as usize]),
        |spare| fs::hard_link(spare, spare.with_extension("snapshot")),
    ];
    for change in changes {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path());
        fill_segment(&mut log);
        log.drop_before(log.active.first).unwrap();
        change(&log.spares[0].path).unwrap();
        fill_segment(&mut log);
        assert_eq!((generation(&log), log.reader().spare_bytes()), (0, 0));
        assert_eq!(open_at(directory.path(), log.active.first - 1).unwrap().1.last, log.last());
    }
}

/// A disk that lets a log drop its first segment, and go on, just before a chosen read of a file.
#[derive(Clone)]
struct Overtaking {
    /// The log, and the number of reads that pass first.
    armed: Arc<Mutex<Option<(Log, usize)>>>,
    has_locks: bool,
}

impl std::fmt::Debug for Overtaking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Overtaking")
    }
}

impl Hook for Overtaking {
    const SYNCS: bool = false;

    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(
        &self,
        call: disk::Call<'_>,
        path: &Path,
        mut pass: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        match call {
            disk::Call::Lock if !self.has_locks => return Err(io::ErrorKind::Unsupported.into()),
            disk::Call::Read if path.ends_with(segment_name(1)) => {
                let mut armed = self.armed.lock().unwrap();
                match armed.take() {
                    Some((mut log, 0)) => {
                        log.drop_before(log.active.first).unwrap();
                        log.roll(0).unwrap();
                    }
                    waiting => *armed = waiting.map(|(log, reads)| (log, reads - 1)),
                }
            }
            _ => {}
        }
        pass()
    }
}

#[test]
fn a_file_that_a_reader_holds_is_not_used_again() {
    let directory = tempfile::tempdir().unwrap();
    fill_segment(&mut open(directory.path()).0);
    let disk = Overtaking { armed: Arc::default(), has_locks: true };
    let (log, _) = Log::open(Arc::new(disk.clone()), directory.path().into(), SETTINGS, 0).unwrap();
    let reader = log.reader();
    *disk.armed.lock().unwrap() = Some((log, 0));
    assert_eq!(reader.read(1, 1).unwrap(), entries(1, 1..=1));
    assert_eq!(generation(&open_at(directory.path(), reader.last()).unwrap().0), 0);
}

#[test]
fn a_copy_keeps_its_files_from_being_reused_and_without_locks_it_notices_their_reuse() {
    for (has_locks, reads) in [(true, 0), (true, 2), (false, 1), (false, 2), (false, 3)] {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mut log, _) = open(from.path());
        fill_segment(&mut log);
        let last = log.last();
        let disk = Overtaking { armed: Arc::new(Mutex::new(Some((log, reads)))), has_locks };
        let copied = copy::copy(&disk, from.path(), to.path());
        assert!(disk.armed.lock().unwrap().is_none());
        match copied {
            Ok(_) => assert!(has_locks && contents(&open(to.path()).0.reader()) == indexes(1, 1..=last)),
            Err(error) => assert!(!has_locks && copy::may_have_changed(&error), "{error}"),
        }
    }
}

#[test]
fn a_packed_log_goes_on_with_stamps_and_its_files_are_not_used_again() {
    let disk = SimDisk::default();
    let packed = LogSettings { durability: Durability::Os, ..SETTINGS };
    let (mut log, _) = Log::open(Arc::new(disk.clone()), LOG.into(), packed, 0).unwrap();
    log.restart(10).unwrap();
    fill_segment(&mut log);
    assert!(log.shared.lock().list.iter().all(|segment| segment.layout == Layout::Packed));

    drop(log);
    let (mut log, _) = open_simulated(&disk, 10).unwrap();
    let last_packed = log.last();
    append_next(&mut log, 1);
    assert_eq!((log.active.first, generation(&log)), (last_packed + 1, 0));
    log.truncate(last_packed - 1).unwrap();
    append_next(&mut log, 5);
    let (mut log, _) = open_simulated(&disk, 10).unwrap();
    assert_eq!(contents(&log.reader()), indexes(1, 11..=last_packed + 4));
    log.drop_before(log.last()).unwrap();
    assert!(log.is_next_segment_stamped() && log.spares.is_empty() && log.reader().first() == last_packed);
}

#[test]
fn a_rotted_stamp_after_the_last_batch_never_shortens_the_log() {
    let (disk, log) = wrapped(true);
    for (distance, expected) in [(0, None), (512, Some(log.last())), (4096, Some(log.last()))] {
        let mut bytes = active_bytes(&disk, &log);
        bytes[log.active.tail.offset as usize + distance + 504] ^= 1;
        assert_eq!(verdict(disk.images(), &log, bytes), expected, "{distance}");
    }
}

#[test]
fn a_lost_header_is_not_reconstructed_from_a_batch_of_the_earlier_segment() {
    let (disk, mut log) = wrapped(true);
    log.roll(0).unwrap();
    let mut bytes = active_bytes(&disk, &log);
    bytes[..SEGMENT_HEADER_BYTES].fill(0);
    disk.replace(&log.active.path, bytes);
    let found = scan::SegmentFiles::list(&disk, Path::new(LOG), |_| Ok(())).unwrap();
    assert!(found.headerless_segments.iter().any(|(path, _)| *path == log.active.path));
}

#[test]
fn several_truncations_fit_before_an_unreadable_block() {
    let (disk, log) = wrapped(true);
    let first = log.active.first;
    disk.lose_sector(&log.active.path, 48 << 10);
    let (mut log, _) = open_simulated(&disk, first - 1).unwrap();
    fill_segment(&mut log);
    (first..first + 7).rev().for_each(|after| log.truncate(after).unwrap());
    assert!(log.shared.lock().list[0].tail.offset < 48 << 10);
    assert_eq!(open_simulated(&disk, first - 1).unwrap().1.last, first);
}
