//! Tests of starts with a small file that the disk cannot read.

use super::*;
use crate::storage::disk::simulated::Room;

/// The small files that a start writes, and that need not be readable.
const FILES: [&str; 5] = ["vote-a", "vote-b", "members", "members-b", "log/newest.tmp"];

#[test]
fn a_node_starts_although_the_disk_cannot_read_one_of_its_small_files() {
    for file in FILES {
        let (disk, opened) = follower_with_entries(10);
        drop(opened);
        let path = Path::new("/data").join(file);
        disk.lose_sector(&path, 0);
        for _ in 0..2 {
            let opened = open_follower(&disk).unwrap_or_else(|error| panic!("{file}: {error}"));
            assert_eq!((opened.vote.hard_state().term, opened.state.reader.last()), (2, 10), "{file}");
        }
        let read = disk.open(&path).and_then(|file| file.read_all(4096));
        assert!(read.is_ok(), "{file} is replaced: {read:?}");
    }
}

#[test]
fn a_node_with_os_durability_starts_although_the_disk_cannot_read_its_old_boot_file() {
    let (disk, boot) = (SimDisk::default(), BootId::new(7));
    let settings = DirectorySettings { durability: Durability::Os, ..settings(Leadership::Elected) };
    drop(open_with(&disk, &settings, boot).unwrap());
    directory::end_run(&disk, Path::new("/data")).unwrap();
    disk.lose_sector(Path::new("/data/boot.tmp"), 0);
    drop(open_with(&disk, &settings, boot).unwrap_or_else(|error| panic!("{error}")));
}

#[test]
fn a_vote_outlives_a_power_cut_while_a_copy_that_the_disk_cannot_read_is_replaced() {
    for (copy, room) in FILES[..2].iter().flat_map(|copy| [(copy, Room::Any), (copy, Room::None)]) {
        let (disk, opened) = follower_with_entries(1);
        drop(opened);
        let path = Path::new("/data").join(copy);
        // After the power cut, the simulated disk can read this copy again. It must not find the vote there.
        disk.replace(&path, vec![1; 512]);
        let before = disk.images();
        disk.lose_sector(&path, 0);
        disk.fill(room);
        disk.record();
        drop(open_follower(&disk).unwrap_or_else(|error| panic!("{copy}, {room:?}: {error}")));
        let changes = disk.take_recorded();
        let mut replay = Replay::new(before, &changes);
        for done in 0..=changes.len() {
            for kept in [Kept::Nothing, Kept::Everything, Kept::Random(done as u64)] {
                let opened = open_follower(&SimDisk::with(replay.after(done).crashed(kept)));
                let how = format!("{copy}, {room:?}, {done} changes, {kept:?}");
                let opened = opened.unwrap_or_else(|error| panic!("{how}: {error}"));
                assert_eq!(opened.vote.hard_state().term, 2, "{how}");
            }
        }
    }
}

#[test]
fn a_read_error_that_may_pass_does_not_count_as_the_loss_of_both_votes() {
    let (kept, opened) = follower_with_entries(1);
    drop(opened);
    let start = |number| {
        let disk = SimDisk::with(kept.images());
        disk.fail(Some(Fault { call: Call::Read, number, failure: Failure::BrokenTwice, for_ever: false }));
        open_follower(&disk).err()
    };
    let errors: Vec<RecoveryError> = (1..=5).filter_map(start).collect();
    assert!(errors.iter().any(|error| error.to_string().contains("cannot read /data/vote-a")), "{errors:?}");
    assert!(errors.iter().all(|error| error.kind() == DirectoryErrorKind::Failed), "{errors:?}");
}
