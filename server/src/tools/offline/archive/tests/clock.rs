//! Times after a step of the clock.

use super::*;
use crate::tools::offline::check;

const MONTH: u64 = 30 * 86_400;

/// The clock of a process that goes on running while the time is set.
struct Running<'a> {
    time: &'a Cell<u64>,
    /// What all steps have added to the time.
    offset: Cell<i64>,
}

impl Clock for Running<'_> {
    fn now(&self) -> Duration {
        Duration::from_secs(self.time.get().strict_add_signed(self.offset.get()))
    }

    fn uptime(&self) -> Duration {
        self.time.now()
    }

    fn sleep(&self, _: Duration) {}
}

/// Lets one process make a pass every 10 s, each after three new entries, and with its offset of the clock.
fn follow(offsets: &[i64]) -> Site {
    let mut site = Site::new();
    let backup = site.back_up(9, false).unwrap();
    let time = Cell::new(START);
    let clock = Running { time: &time, offset: Cell::new(0) };
    let mut copier = Copier::open(&RealDisk, &backup, &clock).unwrap();
    for offset in offsets {
        site.write(1, 3, "value");
        time.set(site.clock.get());
        clock.offset.set(*offset);
        copier.pass(&*site.disk, &site.data, &clock).unwrap();
    }
    site
}

/// Like [`follow`], but with a new process for each pass.
fn restart_for_each_pass(offsets: &[i64]) -> Site {
    let mut site = Site::new();
    site.back_up(9, false).unwrap();
    for offset in offsets {
        site.write(1, 3, "value");
        pass_at_offset(&site, *offset);
    }
    site
}

fn pass_at_offset(site: &Site, offset: i64) {
    let time = site.clock.replace(site.clock.get().strict_add_signed(offset));
    site.pass().unwrap();
    site.clock.set(time);
}

/// The first entry after a time, or the refusal.
fn index_at(site: &Site, seconds: u64) -> Result<Index, String> {
    let chosen = choose_backup(&RealDisk, site.path(), Before::Time(START + seconds));
    chosen.map(|(_, index)| index).map_err(|error| error.to_string())
}

fn newest(site: &Site) -> PathBuf {
    existing_backup(&RealDisk, site.path()).unwrap().unwrap()
}

/// The times that `check` promises, in seconds after the start.
fn promised(site: &Site) -> Vec<(u64, u64)> {
    let spans = check(&RealDisk, &newest(site)).unwrap().archive.unwrap().spans;
    spans.iter().map(|span| (span.from_unix_seconds - START, span.to_unix_seconds - START)).collect()
}

fn step_files(site: &Site) -> Vec<PathBuf> {
    let mut files = later_files(&newest(site));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "step"));
    files
}

#[test]
fn the_times_before_and_after_a_brief_jump_have_their_own_states() {
    for run in [follow, restart_for_each_pass] {
        for jump in [MONTH as i64, 3600, -3600, -(MONTH as i64)] {
            let site = run(&[0, 0, jump, 0, 0, 0]);
            let found = [5, 15, 40, 55, 60].map(|seconds| index_at(&site, seconds));
            assert_eq!(found, [5, 8, 17, 20, 23].map(Ok), "a jump of {jump}");
            assert!(index_at(&site, 600).is_err(), "a jump of {jump}");
        }
    }
}

#[test]
fn a_jump_that_a_pass_without_entries_has_seen_freezes_no_time() {
    let mut site = restart_for_each_pass(&[0]);
    pass_at_offset(&site, MONTH as i64);
    for _ in 0..3 {
        site.write(1, 3, "value");
        site.pass().unwrap();
    }
    assert_eq!([10, 25, 40].map(|seconds| index_at(&site, seconds)), [8, 11, 17].map(Ok));
    assert_eq!(promised(&site), [(0, 19), (9 + MONTH, 10 + MONTH), (20, 40)]);
}

#[test]
fn a_jump_that_no_file_records_is_found_by_the_times_of_the_entries() {
    let mut site = restart_for_each_pass(&[0, MONTH as i64, 0, 0]);
    // This is what 0.1.7 has left.
    step_files(&site).iter().for_each(|file| fs::remove_file(file).unwrap());
    let backup = newest(&site);
    let mut later =
        Later::list(&RealDisk, &backup, &Manifest::load(&RealDisk, &backup).unwrap()).unwrap().unwrap();
    later.extend_to(START + 20 + MONTH);
    later.store_progress(&RealDisk).unwrap();
    assert_eq!([15, 30, 40].map(|seconds| index_at(&site, seconds)), [8, 14, 17].map(Ok));
    assert!(index_at(&site, 600).is_err());

    site.write(1, 3, "value");
    let next = site.back_up(9, false).unwrap();
    site.write(1, 3, "value");
    site.pass().unwrap();
    assert_eq!(choose_backup(&RealDisk, site.path(), Before::Time(START + 60)).unwrap(), (next, 23));
}

#[test]
fn a_time_that_the_clock_has_shown_twice_is_refused_with_both_states() {
    for run in [follow, restart_for_each_pass] {
        let site = run(&[0, 0, 0, 0, -30, -30, -30, -30, -30]);
        let refusal = index_at(&site, 25).unwrap_err();
        let choices = [11, 20].map(|index| format!("\n    {} --before {index} ", newest(&site).display()));
        assert!(refusal.contains("could mean 2 states, as the clock was set back"), "{refusal}");
        assert!(choices.iter().all(|choice| refusal.contains(choice)), "{refusal}");
        assert_eq!([15, 55].map(|seconds| index_at(&site, seconds)), [8, 29].map(Ok));
        assert_eq!(promised(&site).len(), 2);
    }
}

#[test]
fn a_step_back_counts_although_no_entry_comes_until_the_clock_has_made_up_for_it() {
    let mut site = restart_for_each_pass(&[0, 0, 0]);
    pass_at_offset(&site, -25);
    site.write(1, 3, "value");
    site.pass().unwrap();
    assert!(index_at(&site, 15).unwrap_err().contains("could mean 2 states"));
    assert_eq!(index_at(&site, 30), Ok(14), "both meanings are the same state");
}

#[test]
fn a_clock_that_is_behind_for_some_rare_passes_gives_no_time_a_later_write() {
    let mut site = Site::new();
    site.back_up(9, false).unwrap();
    for (minute, offset) in [(120, 0), (121, -3600), (140, -3600), (141, 0)] {
        site.write(1, 3, "value");
        site.clock.set(START + minute * 60);
        pass_at_offset(&site, offset);
    }
    assert!(index_at(&site, 70 * 60).unwrap_err().contains("could mean 2 states"));
    assert_eq!(index_at(&site, 110 * 60), Ok(5));
    assert!(index_at(&site, 130 * 60).unwrap_err().contains("in a gap"));
}

#[test]
fn a_node_that_has_stopped_long_after_the_last_pass_was_not_cut_off() {
    let (mut site, backup) = Site::with_three_files();
    site.write(1, 3, "value");
    site.clock.update(|time| time + 60);
    let mut copier = Copier::open(&RealDisk, &backup, &site.clock).unwrap();
    assert_eq!(copier.pass(&RealDisk, &site.data, &site.clock).unwrap(), Pass::NodeIsDown);
    assert_eq!(check(&RealDisk, &backup).unwrap().doubt, None);
}

#[test]
fn the_times_that_a_step_forwards_has_skipped_are_a_gap() {
    let site = follow(&[0, 0, 3600, 3600]);
    assert!(index_at(&site, 1800).unwrap_err().contains("in a gap"));
    assert_eq!([25, 3635].map(|seconds| index_at(&site, seconds)), [11, 14].map(Ok));
    assert_eq!(promised(&site), [(0, 30), (3630, 3640)]);
}

#[test]
fn corrections_of_the_clock_and_pauses_of_the_schedule_leave_no_gap() {
    for site in [follow(&[0, -2, 0, 2, 3, 1]), restart_for_each_pass(&[0, -12, 0, 3600, 7200])] {
        assert_eq!(promised(&site).len(), 1);
        assert!((0..=61).all(|seconds| index_at(&site, seconds).is_ok()));
    }
}

#[test]
fn a_step_back_between_two_backups_is_refused_with_a_state_of_each() {
    let (mut site, first) = Site::with_three_files();
    site.clock.set(START - 100);
    site.write(1, 3, "value");
    let second = site.back_up(9, false).unwrap();
    for _ in 0..12 {
        site.write(1, 1, "value");
        site.pass().unwrap();
    }
    let refusal = index_at(&site, 15).unwrap_err();
    assert!([first, second].iter().all(|backup| refusal.contains(backup.to_str().unwrap())), "{refusal}");
}
