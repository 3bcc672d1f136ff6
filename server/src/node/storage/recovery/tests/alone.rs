//! Tests of the start of a node that is the only voting member.

use super::*;

const SEGMENT: &str = "/data/log/00000000000000000001.log";

fn open_alone(disk: &SimDisk) -> Result<Opened, RecoveryError> {
    let quorums = Quorums::new(1, 1).unwrap();
    open_with(disk, &DirectorySettings { quorums, ..settings(Leadership::Elected) }, None)
}

/// The disk of a node that is alone in its cluster. Its log had ten entries, but those from entry 5 on have
/// become zeros.
fn with_lost_entries() -> SimDisk {
    let disk = SimDisk::default();
    let mut opened = open_alone(&disk).unwrap();
    opened.vote.store(HardState { term: 1, voted_for: None }).unwrap();
    (1..=10).for_each(|index| append(&mut opened.log, index));
    drop(opened);
    let mut bytes = disk.images().contents(Path::new(SEGMENT)).unwrap().to_vec();
    bytes[4096 + 4 * 4096..].fill(0); // Each entry has its own batch of one block.
    disk.replace(Path::new(SEGMENT), bytes);
    disk
}

#[test]
fn the_only_voting_member_is_refused_if_its_log_ends_before_its_checkpoint() {
    let disk = with_lost_entries();
    write_checkpoint(&disk, 8);
    let Err(error) = open_alone(&disk) else { panic!("acknowledged entries are lost") };
    assert!(error.is_damage() && error.to_string().contains("the log ends at entry 4"), "{error}");
    let checked = offline::check(&disk, Path::new("/data")).unwrap();
    let wrong = checked.findings.iter().filter(|finding| finding.severity == Severity::Wrong);
    let wrong: Vec<_> = wrong.map(|finding| finding.what.as_str()).collect();
    assert_eq!(wrong, ["the log ends at entry 4, before the checkpoint of 8"]);
}

#[test]
fn a_refused_start_writes_nothing_in_the_place_of_the_lost_entries() {
    let disk = with_lost_entries();
    // The log ends between the two checkpoints.
    [2, 8].into_iter().for_each(|index| write_checkpoint(&disk, index));
    let log = || disk.images().contents(Path::new(SEGMENT)).unwrap().to_vec();
    let before = log();
    let Err(error) = open_alone(&disk) else { panic!("acknowledged entries are lost") };
    assert!(error.is_damage(), "{error}");
    assert!(log() == before, "the lost entries may be readable again at the next start");
    assert_eq!(checkpoint::list(&disk, Path::new(CHECKPOINTS)).unwrap(), [2, 8]);
}

#[test]
fn a_node_continues_after_a_checkpoint_that_others_may_have_committed() {
    let continues = |disk: &SimDisk| {
        let opened = open_alone(disk).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!((opened.state.recovered.applied, opened.state.reader.first()), (8, 9));
    };
    // The node had received this checkpoint while there were other voting members.
    let disk = with_lost_entries();
    write_configured_checkpoint(&disk, 8, vec![(1, 1)], Some(configuration(2)));
    continues(&disk);
    // The node is alone now, but its log was damaged before that, and is not repaired yet.
    let disk = with_lost_entries();
    write_checkpoint(&disk, 8);
    directory::store_held(&disk, Path::new("/data"), Some((1, 10))).unwrap();
    continues(&disk);
}
