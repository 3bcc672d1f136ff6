//! Which backup an index or a time leads to.

use std::ops::RangeInclusive;

use quorate_protocol::Incarnation;

use super::*;
use crate::storage::directory::BACKUP;
use crate::tools::offline::tests::node_of;

fn choose(site: &Site, before: Before) -> Result<(PathBuf, Index), String> {
    choose_backup(&RealDisk, site.path(), before).map_err(|error| error.to_string())
}

/// The first backup has later entries up to 16. The second is from second 40, and ends with the uncommitted entry 17.
fn with_two_backups() -> (Site, [PathBuf; 2]) {
    let (mut site, first) = Site::with_three_files();
    site.write(1, 3, "value");
    let second = site.back_up(9, false).unwrap();
    (site, [first, second])
}

fn replace_cluster(site: &Site) {
    let other = node_of(Incarnation(12), five);
    fs::remove_dir_all(&site.data).unwrap();
    fs::rename(other.path().join("data"), &site.data).unwrap();
}

/// The seconds and the entries of each span of two backups, and whether it begins a cluster.
fn spans(backups: [&Path; 2]) -> Vec<(RangeInclusive<u64>, RangeInclusive<Index>, bool)> {
    let [older, mut newer] = backups.map(|path| check(&RealDisk, path).unwrap().archive.unwrap());
    newer.extend_back(older);
    let describe = |span: &Span| {
        let seconds = span.from_unix_seconds - START..=span.to_unix_seconds - START;
        (seconds, span.first..=span.last, span.begins_cluster)
    };
    newer.spans.iter().map(describe).collect()
}

#[test]
fn an_index_leads_to_the_newest_complete_backup_that_reaches_it() {
    let (site, [first, second]) = with_two_backups();
    let at = |index| choose(&site, Before::Entry(index));
    assert_eq!([10, 18].map(at), [10, 18].map(|index| Ok((second.clone(), index))));
    assert!(at(19).unwrap_err().contains("the backups end at entry 17"));
    assert!(at(0).unwrap_err().contains("reach back only to --before 1"));

    fs::remove_file(second.join("log/00000000000000000001.log")).unwrap();
    assert_eq!([1, 17].map(at), [1, 17].map(|index| Ok((first.clone(), index))));
    assert!(at(18).is_err(), "a later leader may have replaced an entry that no backup shows as committed");
}

#[test]
fn a_time_is_refused_only_if_it_needs_a_missing_file() {
    let (site, backup) = Site::with_three_files();
    fs::remove_file(&later_files(&backup)[1]).unwrap();
    assert_eq!(choose(&site, Before::Time(START + 9)), Ok((backup, 5)));
    for seconds in [10, 30] {
        let refusal = choose(&site, Before::Time(START + seconds)).unwrap_err();
        assert!(
            refusal.contains("entries 8 to 10 are missing") && refusal.ends_with("--before 8"),
            "{refusal}"
        );
    }
}

#[test]
fn a_gap_names_the_copy_that_lacks_its_end() {
    let (site, [first, _]) = with_two_backups();
    fs::remove_file(&later_files(&first)[3]).unwrap();
    let refusal = choose(&site, Before::Time(START + 35)).unwrap_err();
    assert!(refusal.contains("in a gap of the archive, as this copy reaches to entry 13"), "{refusal}");
}

#[test]
fn an_index_of_two_clusters_is_refused_with_the_time_of_each_state() {
    let (site, _) = Site::with_three_files();
    replace_cluster(&site);
    site.clock.set(START + 100);
    site.back_up(9, false).unwrap();
    for (index, words) in [(3, "written before"), (4, "written before"), (5, "written by")] {
        let refusal = choose(&site, Before::Entry(index)).unwrap_err();
        assert!(refusal.contains("could mean 2 states") && refusal.matches(words).count() == 2, "{refusal}");
        assert!(refuse_ambiguous_index(&RealDisk, site.path(), index).is_err());
    }
    assert!(choose(&site, Before::Entry(14)).unwrap_err().contains("not archived yet"));
    assert!(
        refuse_ambiguous_index(&RealDisk, site.path(), 15).is_ok(),
        "the first cluster has ended before it"
    );
}

#[test]
fn the_spans_of_two_backups_are_one_unless_entries_are_missing_between_them() {
    let (mut site, first) = Site::with_three_files();
    site.write(1, 3, "value");
    site.clock.set(START + 31);
    let second = site.back_up(9, false).unwrap();
    site.clock.set(START + 35);
    site.pass().unwrap();
    assert_eq!(spans([&first, &second]), [(0..=35, 4..=16, false)]);
    fs::remove_file(&later_files(&first)[3]).unwrap();
    assert_eq!(spans([&first, &second]), [(0..=30, 4..=13, false), (31..=35, 16..=16, false)]);
}

#[test]
fn another_cluster_begins_a_span_even_in_the_next_second() {
    let (site, first) = Site::with_three_files();
    replace_cluster(&site);
    site.clock.set(START + 31);
    let second = site.back_up(9, false).unwrap();
    assert_eq!(spans([&first, &second]), [(0..=30, 4..=13, false), (31..=31, 4..=4, true)]);
}

#[test]
fn a_directory_without_a_readable_backup_says_so() {
    let (site, backup) = Site::with_three_files();
    fs::write(backup.join(BACKUP), "damaged").unwrap();
    let refusal = choose(&site, Before::Entry(5)).unwrap_err();
    assert!(refusal.contains("has no complete backup") && refusal.contains("cannot be read"), "{refusal}");
}
