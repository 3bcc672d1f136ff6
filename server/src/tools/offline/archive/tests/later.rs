//! What the files of later entries say.

use std::ops::RangeInclusive;

use quorate_protocol::entry::{self, Payload};

use super::*;
use crate::tools::offline::archive::later::{EntryFile, Progress};
use crate::tools::offline::text::time_name;

/// The indexes of the entries that a read passes on, or its first problem.
fn read(later: &Later, range: RangeInclusive<Index>) -> Result<Vec<Index>, String> {
    let mut found = Vec::new();
    let result = later.read(&RealDisk, range, |item| item.map(|(_, entry)| found.push(entry.index)));
    result.map(|()| found).map_err(|problem| problem.what)
}

fn add_file(later: &mut Later, named: RangeInclusive<Index>, content: RangeInclusive<Index>) {
    let mut bytes = Vec::new();
    for index in content {
        entry::encode(1, index, &Payload::Noop, &mut bytes);
    }
    let file = EntryFile { first: *named.start(), last: *named.end(), since: START, until: START };
    later.add_file(&RealDisk, file, &bytes).unwrap();
}

#[test]
fn a_read_passes_on_each_entry_of_its_range_once_and_none_that_the_backup_has_itself() {
    let (_site, backup) = Site::with_three_files();
    let mut later = listed(&backup);
    add_file(&mut later, 12..=15, 12..=15);
    add_file(&mut later, 16..=16, 17..=17);
    assert_eq!(read(&later, 9..=14), Ok(Vec::from_iter(9..=14)));
    assert_eq!(read(&later, 15..=16), Err("entry 17 is where 16 should be".into()));
    later.base = 5;
    assert_eq!(read(&later, 0..=7), Ok(vec![6, 7]));
}

#[test]
fn a_file_that_is_missing_or_damaged_disturbs_no_read_that_ends_before_it() {
    let (_site, backup) = Site::with_three_files();
    let files = later_files(&backup);
    fs::remove_file(&files[1]).unwrap();
    fs::write(&files[2], "damaged").unwrap();
    assert_eq!(read(&listed(&backup), 0..=7), Ok(vec![5, 6, 7]));
    assert_eq!(read(&listed(&backup), 0..=8), Err("entries 8 to 10 are missing".into()));
}

#[test]
fn a_file_progress_that_cannot_be_read_is_named_with_the_cause() {
    let (_site, backup) = Site::with_three_files();
    let (path, problem) = (backup.join("later/progress"), || listed(&backup).first_missing().unwrap().what);
    fs::write(&path, [1; 40]).unwrap();
    assert!(problem().starts_with("it does not begin with the magic number"), "{}", problem());
    fs::remove_file(&path).unwrap();
    assert!(problem().starts_with("it is missing"), "{}", problem());
}

#[test]
fn a_copy_that_lacks_its_end_keeps_only_the_steps_of_the_clock_before_its_last_entry() {
    let (_site, backup) = Site::with_three_files();
    let mut later = listed(&backup);
    for last in [7, 10, 13] {
        later.progress = Progress { last, complete_at: START + last, away_since: None, ..later.progress };
        later.add_step(&RealDisk, START + 30, START + 3600).unwrap();
    }
    let steps = || Vec::from_iter(listed(&backup).steps.iter().map(|step| (step.number, step.last)));
    assert_eq!(steps(), [(0, 7), (1, 10), (2, 13)]);
    assert_eq!(later.state_time(10).complete_at, Some(START + 10));
    fs::remove_file(later.path(&later.files[2])).unwrap();
    assert_eq!(steps(), [(0, 7)]);
}

#[test]
fn only_the_names_that_a_pass_writes_are_files_of_the_archive() {
    let time = time_name(START);
    let entries = |first: Index, last: Index| format!("{first:020}-{last:020}-{time}-{time}.entries");
    let step = format!("{:010}-{:020}-{time}-{time}-{time}.step", 0, 5);
    for name in ["progress", "progress.tmp", "entries.tmp", &entries(1, 1), &step] {
        assert!(is_later_file(name), "{name}");
        assert!(!is_later_file(&format!("{name}.old")), "{name}");
    }
    for name in [entries(0, 1), entries(2, 1), entries(1, Index::MAX)] {
        assert!(!is_later_file(&name), "{name}");
    }
}

#[test]
fn a_file_under_the_name_of_another_time_is_refused() {
    let (_site, backup) = Site::with_three_files();
    let later = listed(&backup);
    let renamed = EntryFile { until: START + 9, ..later.files[0] };
    fs::rename(later.path(&later.files[0]), later.path(&renamed)).unwrap();
    let error = restored(&RealDisk, &backup, None).unwrap_err().to_string();
    assert!(error.contains("belongs to another file"), "{error}");
}

#[test]
fn a_node_counts_as_cut_off_if_passes_without_entries_have_found_it_away_for_long() {
    let (_site, backup) = Site::with_three_files();
    let mut later = listed(&backup);
    // The last file is from second 30.
    for (away_since, complete_at, ends_at, is_cut_off) in [
        (Some(30), 30, 41, true),
        (Some(30), 30, 40, false),
        (Some(29), 30, 41, false),
        (None, 30, 41, false),
        (Some(10), 10, 30, false),
    ] {
        let away_since = away_since.map(|seconds| START + seconds);
        later.progress = Progress {
            away_since,
            complete_at: START + complete_at,
            ends_at: START + ends_at,
            ..later.progress
        };
        assert_eq!(later.is_cut_off(), is_cut_off, "{:?}", later.progress);
    }
}

#[test]
fn a_state_is_written_by_the_end_of_its_file_and_complete_until_the_next_entry_may_have_come() {
    let (mut site, backup) = Site::with_three_files();
    for seconds in [40, 50] {
        site.log.mark(site.log.last()).unwrap();
        site.pass().unwrap();
        site.write(1, 2, "value");
        assert_eq!(site.clock.get(), START + seconds);
    }
    site.log.mark(18).unwrap();
    site.pass().unwrap();
    let later = listed(&backup);
    let times = |last| {
        let StateTime { complete_at, written_by } = later.state_time(last);
        (complete_at.map(|time| time - START), written_by - START)
    };
    assert_eq!([14, 15, 16, 18].map(times), [(Some(30), 30), (Some(30), 40), (Some(40), 40), (Some(50), 50)]);
    let manifest = Manifest::load(&RealDisk, &backup).unwrap();
    let complete_at = |(last, seconds)| later.complete_at(&manifest, last, START + seconds);
    assert_eq!([(16, 45), (16, 50), (14, 45)].map(complete_at), [Some(START + 40), None, None]);
}
