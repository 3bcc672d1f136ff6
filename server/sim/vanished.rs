//! Removes files of a node's log: all of them, or the newest segments. This is tried after each change to the
//! disk in a recorded run.
//!
//! The remaining files look like those of a log that was never longer. A node that opens them must notice the
//! loss, unless no required entry is missing. The [`crash points`](super::crash_points) use the same check.

use std::path::{Path, PathBuf};

use crate::storage::disk::simulated::{Images, Kept, Replay, SimDisk};

use super::crash_points::{Recording, recordings};
use super::history::Expectation;
use super::is_exhaustive;
use super::node::recover;
use super::process::DATA;

/// Counts what was tried.
#[derive(Default)]
struct Tally {
    losses: u64,
    /// The losses that the node noticed.
    noticed: u64,
    /// The noticed losses of nodes that had a checkpoint.
    with_checkpoint: u64,
}

fn files(images: &Images, directory: &str) -> Vec<PathBuf> {
    let directory = Path::new(DATA).join(directory);
    images.names().filter(|name| name.parent() == Some(&directory)).map(Path::to_owned).collect()
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

/// The sets of files to remove: the newest segment, the newest two and so on, all files, and all files but
/// the segments.
fn losses(images: &Images) -> Vec<Vec<PathBuf>> {
    let log = files(images, "log");
    let (segments, others): (Vec<_>, Vec<_>) = log.iter().cloned().partition(|path| is_segment(path));
    let mut losses: Vec<_> = (0..segments.len()).rev().map(|from| segments[from..].to_vec()).collect();
    losses.extend([log, others].into_iter().filter(|lost| !lost.is_empty()));
    losses
}

fn try_loss(
    recording: &Recording,
    images: &Images,
    lost: &[PathBuf],
    wanted: &Expectation,
    changes: usize,
    tally: &mut Tally,
) {
    let mut images = images.clone();
    lost.iter().for_each(|path| images.lose(path));
    tally.losses += 1;
    let what = || format!("after {changes} changes, without {lost:?}");
    match recover(&SimDisk::with(images.clone()), recording.shape) {
        Ok(found) => {
            recording.history.judge(wanted, &found).unwrap_or_else(|wrong| panic!("{}: {wrong}", what()));
        }
        Err(error) => {
            assert!(error.is_damage(), "{}: not called damage: {error}", what());
            tally.noticed += 1;
            tally.with_checkpoint += u64::from(!files(&images, "checkpoint").is_empty());
        }
    }
}

/// Removes files from each state that the disk had during a run. The next start must report the loss, unless
/// nothing that was acknowledged is lost.
pub(super) fn try_losses() {
    let stride = if is_exhaustive() { 1 } else { 211 };
    for recording in recordings() {
        let mut replay = Replay::new(Images::default(), &recording.changes);
        let mut marks = recording.history.marks.iter().peekable();
        let (mut wanted, mut tally) = (&Expectation::default(), Tally::default());
        for changes in 0..=recording.changes.len() {
            while let Some(mark) = marks.next_if(|mark| mark.changes <= changes) {
                wanted = &mark.expectation;
            }
            let images = replay.after(changes);
            if changes % stride != 0 {
                continue;
            }
            for images in [images.clone(), images.crashed(Kept::Nothing)] {
                for lost in losses(&images) {
                    try_loss(&recording, &images, &lost, wanted, changes, &mut tally);
                }
            }
        }
        let Tally { losses, noticed, with_checkpoint } = tally;
        println!(
            "{:?}: {losses} losses, {noticed} noticed, {with_checkpoint} of them with a checkpoint",
            recording.shape
        );
        assert!(noticed > losses / 2 && with_checkpoint > 0);
    }
}

#[test]
#[ignore = "slow: tries a fault at many points"]
fn a_log_or_its_end_that_vanishes_is_missed_or_held_nothing_that_counts() {
    try_losses();
}
