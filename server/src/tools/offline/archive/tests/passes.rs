//! What a pass waits for, and what it records.

use std::cell::RefCell;

use super::*;
use crate::storage::directory::Mark;
use crate::tools::offline::archive::copier::not_before_now;
use crate::tools::offline::archive::later::{FILE_BYTES, Progress};
use crate::tools::offline::tests::node_of;

/// A clock that stands still. It calls `meanwhile` in each pause, with the number of that pause.
struct Pausing<F> {
    time: Duration,
    pauses: Cell<usize>,
    meanwhile: RefCell<F>,
}

fn pausing<F: FnMut(usize)>(seconds: f64, meanwhile: F) -> Pausing<F> {
    let time = Duration::from_secs(START) + Duration::from_secs_f64(seconds);
    Pausing { time, pauses: Cell::new(0), meanwhile: meanwhile.into() }
}

impl<F: FnMut(usize)> Clock for Pausing<F> {
    fn now(&self) -> Duration {
        self.time
    }

    fn uptime(&self) -> Duration {
        self.time
    }

    fn sleep(&self, _: Duration) {
        self.pauses.update(|pauses| pauses + 1);
        self.meanwhile.borrow_mut()(self.pauses.get());
    }
}

fn pass(disk: &dyn Disk, data: &Path, backup: &Path, clock: &dyn Clock) -> Result<Pass, PassError> {
    Copier::open(disk, backup, clock).unwrap().pass(disk, data, clock)
}

#[test]
fn a_pass_waits_for_the_commit_of_the_entries_that_it_has_found_and_not_of_later_ones() {
    let (mut site, backup) = Site::with_three_files();
    let clock = pausing(40.5, |pause| {
        if pause == 3 {
            append(&mut site.log, 1, 15, "value");
        }
    });
    pass(&*site.disk, &site.data, &backup, &clock).unwrap();
    let Progress { last, complete_at, ends_at, .. } = listed(&backup).progress;
    assert_eq!((clock.pauses.get(), last, complete_at, ends_at), (3, 14, START + 40, START + 41));
}

#[test]
fn a_pass_whose_last_entry_stays_uncommitted_ends_without_claiming_to_be_complete() {
    let (site, backup) = Site::with_three_files();
    let complete_at = listed(&backup).progress.complete_at;
    let clock = pausing(40.0, |_| {});
    assert_eq!(pass(&*site.disk, &site.data, &backup, &clock).unwrap(), Pass::Done);
    assert_eq!((clock.pauses.get(), listed(&backup).progress.complete_at), (14, complete_at));
}

#[test]
fn a_log_that_cannot_be_read_is_a_gap_only_if_it_stays_so() {
    for (returns_in_pause, is_gap) in [(3, false), (4, true)] {
        let (mut site, backup) = Site::with_three_files();
        site.log.mark(14).unwrap();
        let segment = site.data.join("log/00000000000000000001.log");
        let intact = fs::read(&segment).unwrap();
        fs::write(&segment, vec![1; intact.len()]).unwrap();
        let clock = pausing(40.0, |pause| {
            if pause == returns_in_pause {
                fs::write(&segment, &intact).unwrap();
            }
        });
        let result = pass(&*site.disk, &site.data, &backup, &clock);
        assert_eq!(matches!(result, Err(PassError::Gap(_))), is_gap, "{result:?}");
        assert_eq!(listed(&backup).progress.last, if is_gap { 13 } else { 14 });
    }
}

#[test]
fn a_log_that_fails_for_another_reason_than_a_change_is_no_gap() {
    let (site, backup) = Site::with_three_files();
    let segment = site.data.join("log/00000000000000000001.log");
    fs::remove_file(&segment).unwrap();
    fs::create_dir(&segment).unwrap();
    let clock = pausing(40.0, |_| {});
    let result = pass(&*site.disk, &site.data, &backup, &clock);
    assert!(matches!(result, Err(PassError::Failed(_))) && clock.pauses.get() == 0, "{result:?}");
}

#[test]
fn another_data_directory_does_not_continue_a_backup_even_with_the_same_entries() {
    let mut site = Site::new();
    let backup = site.back_up(1, false).unwrap();
    site.write(1, 1, "value");
    let other = node_of(quorate_protocol::Incarnation(12), five);
    let result = pass(&RealDisk, &other.path().join("data"), &backup, &site.clock);
    assert!(matches!(result, Err(PassError::Gap(why)) if why.contains("another data directory")));
}

#[test]
fn the_first_pass_compares_the_log_with_the_last_committed_entry_of_the_backup() {
    let site = Site::new();
    site.back_up(1, false).unwrap();
    site.replace_history(20);
    assert!(matches!(site.pass(), Err(PassError::Gap(why)) if why.contains("entry 4 is not the one")));
}

#[test]
fn a_large_pass_is_split_into_files_that_can_be_read() {
    let mut site = Site::new();
    let backup = site.back_up(1, false).unwrap();
    site.write(1, 11, &"v".repeat(FILE_BYTES / 8 - 10));
    site.pass().unwrap();
    let later = listed(&backup);
    assert_eq!(Vec::from_iter(later.files.iter().map(|file| (file.first, file.last))), [(5, 13), (14, 15)]);
    assert!(later.files.iter().all(|file| later.entry_bytes(&RealDisk, file).is_ok()));
}

#[test]
fn a_time_after_which_nothing_has_happened_is_rounded_up() {
    let rounded = [0.0, 0.001, 0.999].map(|seconds| not_before_now(&pausing(seconds, |_| {})) - START);
    assert_eq!(rounded, [0, 1, 1]);
}

#[test]
fn a_new_backup_gets_the_files_with_the_entries_that_were_committed_while_it_was_made() {
    for (written_before, last) in [(0, 15), (3, 18)] {
        let (mut site, _) = Site::with_three_files();
        site.write(1, written_before, "value");
        let backups = site.backups();
        let clock =
            pausing(40.0, |_| (last..=last + 1).for_each(|index| append(&mut site.log, 1, index, "value")));
        let (name, _) = Archiver::new(&backups, &site.data, &clock).add_backup(1, START + 40, false).unwrap();
        let later = listed(&site.path().join(&name));
        assert_eq!(Vec::from_iter(later.files.iter().map(|file| (file.first, file.last))), [(14, last)]);
        assert_eq!((later.progress.begins_at, later.progress.ends_at), (START + 40, START + 40));
        assert_eq!(restored(&RealDisk, &site.path().join(name), None).unwrap(), last);
    }
}

#[test]
fn a_backup_after_a_rollback_gets_no_entry_of_the_lost_history() {
    let (site, _) = Site::with_three_files();
    site.replace_history(6);
    let backup = site.back_up(9, false).unwrap();
    assert_eq!(listed(&backup).files, []);
}

#[test]
fn a_node_counts_as_away_from_a_long_pause_or_its_stop_until_it_commits_again() {
    let (mut site, backup) = Site::with_three_files();
    site.log.mark(14).unwrap();
    let after_pass_at = |site: &Site, seconds| {
        site.clock.set(START + seconds);
        site.pass().unwrap();
        let later = listed(&backup);
        (later.progress.away_since.map(|since| since - START), later.steps.len())
    };
    let found = [40, 160, 281, 290].map(|seconds| after_pass_at(&site, seconds));
    assert_eq!(found, [(None, 0), (None, 0), (Some(160), 1), (Some(160), 1)]);
    site.write(1, 1, "value");
    site.log.mark(15).unwrap();
    assert_eq!(after_pass_at(&site, 300), (None, 1));
    // Only the real disk shows that no node has the lock.
    assert_eq!(pass(&RealDisk, &site.data, &backup, &site.clock).unwrap(), Pass::NodeIsDown);
    assert_eq!(listed(&backup).progress.away_since, Some(START + 300));
}

#[test]
fn no_entry_is_archived_from_a_node_whose_data_is_not_that_of_the_cluster() {
    for mark in [Mark::Diverged, Mark::SecondCluster] {
        let (mut site, backup) = Site::with_three_files();
        site.write(1, 3, "value");
        mark.store(&RealDisk, &site.data).unwrap();
        assert!(matches!(site.pass(), Err(PassError::Failed(_))));
        assert_eq!(listed(&backup).progress.last, 13);
    }
}
