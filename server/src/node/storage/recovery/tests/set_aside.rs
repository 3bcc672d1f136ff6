//! Tests of a node that is killed while it moves a damaged log to the directory `damaged`.

use super::*;

const SEGMENT: &str = "00000000000000000001.log";

#[test]
fn a_damaged_log_is_set_aside_once_even_if_the_node_is_killed_meanwhile() {
    let disk = elected_with_entries();
    let (segment, aside) = (Path::new("/data/log").join(SEGMENT), Path::new("/data/damaged"));
    damage(&disk, &segment, 5000);
    let damaged = disk.images().contents(&segment).unwrap().to_vec();
    let before = disk.images();
    disk.record();
    drop(open_led(&disk, Leadership::Elected).unwrap_or_else(|error| panic!("{error}")));
    let changes = disk.take_recorded();
    let mut replay = Replay::new(before, &changes);
    for done in 0..=changes.len() {
        let disk = SimDisk::with(replay.after(done).clone());
        let opened = open_led(&disk, Leadership::Elected);
        let opened = opened.unwrap_or_else(|error| panic!("{done} changes: {error}"));
        assert!(opened.state.recovered.held.is_some(), "{done} changes");
        let mut segments = disk.list(aside).unwrap();
        segments.retain(|name| name.contains(".log"));
        assert_eq!(segments, [SEGMENT], "{done} changes");
        assert_eq!(disk.images().contents(&aside.join(SEGMENT)), Some(&*damaged), "{done} changes");
    }
}
