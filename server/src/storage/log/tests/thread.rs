//! Tests of the log's thread and its queue of commands.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::storage::directory::trace_disk::TraceDisk;

use super::*;

/// An event that has not happened after this time will never happen.
const TIMEOUT: Duration = Duration::from_secs(30);

fn append_command(generation: u64, indexes: RangeInclusive<Index>) -> LogCommand {
    let (first, last) = (*indexes.start(), *indexes.end());
    LogCommand::Append { generation, first, last, commit: 0, entries: entries(1, indexes).into() }
}

/// Starts a log thread that is blocked at its first event until the test sends a message through the returned
/// sender. Commands that are submitted meanwhile remain in the queue.
fn held_thread(directory: &Path) -> (LogThread, mpsc::Receiver<LogEvent>, mpsc::Sender<()>) {
    let (log, _) = open(directory);
    let (events, received) = mpsc::channel();
    let (go_on, held) = mpsc::channel::<()>();
    let first = AtomicBool::new(true);
    let thread = LogThread::start(log, LogThreadSettings::default(), move |event| {
        events.send(event).unwrap();
        if first.swap(false, Ordering::Relaxed) {
            held.recv().unwrap();
        }
    });
    (thread.unwrap(), received, go_on)
}

#[test]
fn appends_queued_during_a_sync_become_one_batch() {
    let directory = tempfile::tempdir().unwrap();
    let (mut thread, events, go_on) = held_thread(directory.path());
    thread.submit(append_command(1, 1..=1));
    assert!(matches!(events.recv().unwrap(), LogEvent::Durable(Durable { index: 1, .. })));
    for index in 2..=50 {
        thread.submit(append_command(1, index..=index));
    }
    thread.submit(append_command(2, 51..=51));
    thread.submit(LogCommand::Truncate { generation: 3, after: 40 });
    thread.submit(append_command(3, 41..=42));
    thread.submit(LogCommand::DropBefore(1));
    go_on.send(()).unwrap();
    let counters = Arc::clone(thread.counters());
    thread.stop(TIMEOUT);
    let events: Vec<LogEvent> = events.iter().collect();
    let [
        LogEvent::Dropped { first: 1 },
        LogEvent::Durable(Durable { generation: 1, index: 50, entries: 49, .. }),
        LogEvent::Durable(Durable { generation: 2, index: 51, entries: 1, .. }),
        LogEvent::Truncated { generation: 3, after: 40 },
        LogEvent::Durable(Durable { generation: 3, index: 42, entries: 2, .. }),
    ] = events.as_slice()
    else {
        panic!("{events:?}")
    };
    assert_eq!((counters.syncs(), counters.entries()), (4, 53));
    assert_eq!(open(directory.path()).1.mark, 42, "the mark was written at the end");
}

#[test]
fn a_mark_follows_when_the_thread_rests() {
    let directory = tempfile::tempdir().unwrap();
    let (log, _) = open(directory.path());
    let (events, received) = mpsc::channel();
    let settings = LogThreadSettings { mark_after: Duration::from_millis(1), ..LogThreadSettings::default() };
    let mut thread = LogThread::start(log, settings, move |event| events.send(event).unwrap()).unwrap();
    thread.submit(append_command(1, 1..=1));
    received.recv().unwrap();
    let file = segment_files(directory.path()).remove(0);
    let deadline = std::time::Instant::now() + Duration::from_secs(20);
    while batches(&fs::read(&file).unwrap()).0.len() < 2 {
        assert!(std::time::Instant::now() < deadline, "no mark came");
        std::thread::yield_now();
    }
    thread.stop(TIMEOUT);
}

#[test]
fn a_failure_is_reported_once_and_stops_the_thread() {
    let disk = SimDisk::default();
    let (log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), SETTINGS, 0).unwrap();
    let (events, received) = mpsc::channel();
    let report = move |event| events.send(event).unwrap();
    let mut thread = LogThread::start(log, LogThreadSettings::default(), report).unwrap();
    disk.fail(Some(FAILED_SYNC));
    thread.submit(append_command(1, 1..=1));
    assert!(matches!(received.recv().unwrap(), LogEvent::Failed(LogError::Io { .. })));
    disk.fail(None);
    thread.submit(append_command(1, 1..=1));
    thread.stop(TIMEOUT);
    assert!(received.recv().is_err(), "no event follows");
}

#[test]
fn a_thread_without_room_goes_on_when_there_is_some_and_drops_old_segments_meanwhile() {
    let disk = SimDisk::default();
    let (mut log, _) = Log::open(Arc::new(disk.clone()), "/log".into(), SETTINGS, 0).unwrap();
    for first in (1..=600).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    log.mark(0).unwrap();
    let reader = log.reader();
    let first = reader.first();
    disk.fail(Some(Fault { call: Call::Write, number: 1, failure: Failure::Full, for_ever: true }));
    let (events, received) = mpsc::channel();
    let report = move |event| events.send(event).unwrap();
    let mut thread = LogThread::start(log, LogThreadSettings::default(), report).unwrap();
    thread.submit(append_command(1, 601..=601));
    assert!(matches!(received.recv().unwrap(), LogEvent::Blocked(LogError::NoRoom { .. })));
    thread.submit(append_command(1, 602..=602));
    thread.submit(LogCommand::DropBefore(500));
    assert!(matches!(received.recv().unwrap(), LogEvent::Dropped { .. }));
    assert!(reader.first() > first);
    disk.fail(None);
    assert!(matches!(received.recv().unwrap(), LogEvent::Resumed));
    assert!(matches!(received.recv().unwrap(), LogEvent::Durable(Durable { index: 601, .. })));
    assert!(matches!(received.recv().unwrap(), LogEvent::Durable(Durable { index: 602, .. })));
    thread.stop(TIMEOUT);
    let (log, _) = Log::open(Arc::new(SimDisk::with(disk.images())), "/log".into(), SETTINGS, 499).unwrap();
    assert_eq!(log.last(), 602);
}

#[test]
fn a_log_tells_while_it_uses_the_disk() {
    let directory = tempfile::tempdir().unwrap();
    let mut worker = LogWorker::new(open(directory.path()).0, 1 << 20);
    let counters = Arc::clone(worker.counters());
    worker.push(Instant::now(), append_command(1, 1..=1));
    let clock = || {
        assert!(counters.is_working(), "the write begins and ends");
        Instant::now()
    };
    assert!(matches!(worker.step(clock).unwrap(), Some(LogEvent::Durable(Durable { .. }))));
    assert!(!counters.is_working());
}

#[test]
fn what_is_still_to_be_cut_is_not_dropped_before() {
    let disk = SimDisk::default();
    let (mut log, _) = Log::open(Arc::new(disk), "/log".into(), SETTINGS, 0).unwrap();
    for first in (1..=600).step_by(10) {
        append(&mut log, 1, first..=first + 9);
    }
    let reader = log.reader();
    let mut worker = LogWorker::new(log, 1 << 20);
    let now = Instant::now();
    worker.push(now, LogCommand::Truncate { generation: 1, after: 400 });
    worker.push(now, append_command(1, 401..=600));
    worker.push(now, LogCommand::DropBefore(590));
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Dropped { first: 2..=401 })));
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Truncated { after: 400, .. })));
    while worker.step(Instant::now).unwrap().is_some() {}
    assert_eq!((reader.last(), contents(&reader).len() as Index), (600, 601 - reader.first()));
}

#[test]
fn a_log_that_lacks_another_resource_first_reports_a_full_disk_as_well() {
    let (directory, disk) = (tempfile::tempdir().unwrap(), TraceDisk::default());
    append(&mut open(directory.path()).0, 1, 1..=5);
    let (mut log, _) = Log::open(Arc::new(disk.clone()), directory.path().to_owned(), SETTINGS, 0).unwrap();
    append(&mut log, 1, 6..=9);
    let mut worker = LogWorker::new(log, 1 << 20);
    worker.request_durable_mark();
    for (kind, is_disk_full) in [(io::ErrorKind::WouldBlock, false), (io::ErrorKind::StorageFull, true)] {
        disk.fail(&format!("write {}", segment_name(1)), kind);
        let event = worker.step(Instant::now).unwrap();
        let Some(LogEvent::Blocked(error)) = event else { panic!("{event:?}") };
        assert_eq!(error.shortage() == Some(Shortage::DiskSpace), is_disk_full);
    }
    disk.fail("nothing", io::ErrorKind::StorageFull);
    assert!(matches!(worker.step(Instant::now).unwrap(), Some(LogEvent::Resumed)));
}

#[test]
fn near_its_quota_a_log_reports_slow_syncs_and_a_stop_does_not_wait_for_their_pauses() {
    let (log, _) = Log::open(Arc::new(SimDisk::default()), "/log".into(), SETTINGS, 0).unwrap();
    let throttle = Some(Throttle { below_bytes: 1 << 30, sync_max: Duration::from_secs(1) });
    log.reader().set_quota(LogQuota { bytes: 0, throttle, ..LogQuota::AMPLE });
    let (events, received) = mpsc::channel();
    let report = move |event| events.send(event).unwrap();
    let mut thread = LogThread::start(log, LogThreadSettings::default(), report).unwrap();
    // Each generation has a batch of its own, so the pauses would add up to twice the timeout.
    let batches = 2 * TIMEOUT.as_secs();
    thread.submit_all((1..=batches).map(|index| append_command(index, index..=index)));
    let LogEvent::Durable(first) = received.recv().unwrap() else { panic!("it is no batch") };
    assert!(first.sync >= Duration::from_millis(999) && first.disk >= first.sync, "{first:?}");
    assert_eq!(thread.stop(TIMEOUT), Stopped::Finished);
    assert_eq!(received.iter().count() as u64, batches - 1);
}
