//! Copies that other programs have made while the schedule ran.

use super::*;
use crate::tools::offline::{Severity, TarFile};

/// Three files of which `progress` counts all, and the copy has this many.
fn copy_with(count: usize) -> (Site, PathBuf) {
    let (site, backup) = Site::with_three_files();
    later_files(&backup)[count..3].iter().for_each(|file| fs::remove_file(file).unwrap());
    (site, backup)
}

#[test]
fn a_copy_that_lacks_only_the_newest_entries_says_how_far_it_reaches_and_restores_that() {
    for (count, last, seconds) in [(2, 10, 20), (1, 7, 10), (0, 4, 0)] {
        let (site, backup) = copy_with(count);
        let checked = check(&RealDisk, &backup).unwrap();
        let [finding] = &checked.findings[..] else { panic!("{checked:?}") };
        assert!(checked.ok && finding.severity == Severity::Note);
        assert!(
            finding.what.contains(&format!("reaches to entry {last} ")) && finding.what.ends_with("to 13")
        );
        // The backup itself has the uncommitted entry 5.
        assert_eq!(restored(&RealDisk, &backup, None).unwrap(), last.max(5));

        let choose = |before| choose_backup(&RealDisk, site.path(), before);
        assert_eq!(choose(Before::Time(START + seconds)).unwrap().1, last + 1);
        for beyond in [Before::Time(START + seconds + 1), Before::Entry(13)] {
            assert!(choose(beyond).unwrap_err().to_string().contains("lacks its newest entries"));
        }
    }
}

#[test]
fn a_tar_file_of_such_a_copy_still_says_what_it_lacks() {
    let (_site, backup) = copy_with(2);
    let mut file = tempfile::tempfile().unwrap();
    pack(&RealDisk, &backup, &mut file).unwrap();
    let checked = check(&TarFile::read(file, "tar".as_ref()).unwrap(), "tar".as_ref()).unwrap();
    assert!(checked.ok && checked.findings[0].what.ends_with("entries, 11 to 13"), "{checked:?}");
}

#[test]
fn a_schedule_that_has_lost_its_newest_file_copies_those_entries_again() {
    let (site, backup) = copy_with(2);
    site.pass().unwrap();
    assert!(check(&RealDisk, &backup).unwrap().findings.is_empty());
    assert_eq!(restored(&RealDisk, &backup, None).unwrap(), 13);
}

#[test]
fn a_copy_without_the_empty_directories_is_intact() {
    let (_site, backup) = Site::with_three_files();
    fs::remove_dir(backup.join("checkpoint")).unwrap();
    assert!(check(&RealDisk, &backup).unwrap().findings.is_empty());
    assert_eq!(restored(&RealDisk, &backup, None).unwrap(), 13);
    pack(&RealDisk, &backup, &mut io::sink()).unwrap();
}

#[test]
fn a_directory_for_later_entries_counts_only_if_it_has_their_files() {
    let (_site, backup) = Site::with_three_files();
    let manifest = Manifest::load(&RealDisk, &backup).unwrap();
    let is_listed = || Later::list(&RealDisk, &backup, &manifest).unwrap().is_some();
    fs::remove_file(backup.join("later/progress")).unwrap();
    assert!(is_listed() && has_later_entries(&RealDisk, &backup));
    later_files(&backup).iter().for_each(|file| fs::remove_file(file).unwrap());
    fs::write(backup.join("later/notes.txt"), "").unwrap();
    assert!(!is_listed() && !has_later_entries(&RealDisk, &backup));
    fs::write(backup.join("later/progress"), "damaged").unwrap();
    assert!(is_listed());
}
