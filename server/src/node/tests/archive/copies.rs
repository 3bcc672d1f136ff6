//! Copies the directory of the backups across a pass, as the usual tools do, and judges the copy.

use std::fs;

use super::judge::{Judge, Reached};
use super::storage::{entry_files, files_in};
use super::*;
use crate::storage::disk::RealDisk;
use crate::tools::offline::{Replayed, check};

/// The number of times that are asked of each copy.
const TIMES: usize = 4;

/// What a tool has read before the pass.
enum Head {
    /// The names of all files, as rsync does. It lacks the files that the pass adds.
    Names(Vec<PathBuf>),
    /// The files `progress`. They do not count the files that the pass adds.
    Progress(Vec<(PathBuf, Vec<u8>)>),
}

pub(super) struct StartedCopy {
    head: Head,
    /// rclone leaves them out.
    has_empty_directories: bool,
}

fn copy_directories(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_dir()) {
        copy_directories(&entry.path(), &to.join(entry.file_name()));
    }
}

impl StartedCopy {
    pub(super) fn draw(from: &Path, random: &mut fastrand::Rng) -> Self {
        let files = files_in(from);
        let head = if random.u8(..3) > 0 {
            Head::Names(files)
        } else {
            let progress = files.into_iter().filter(|file| file.ends_with("later/progress"));
            Head::Progress(progress.map(|file| (file.clone(), fs::read(file).unwrap())).collect())
        };
        Self { head, has_empty_directories: random.bool() }
    }

    fn finish(self, from: &Path, to: &Path) {
        if self.has_empty_directories {
            copy_directories(from, to);
        }
        let (names, read_before) = match self.head {
            Head::Names(names) => (names, Vec::new()),
            Head::Progress(progress) => (files_in(from), progress),
        };
        // A full disk may have removed a file meanwhile.
        let read_now = names.into_iter().filter_map(|file| Some((file.clone(), fs::read(file).ok()?)));
        for (file, bytes) in read_now.chain(read_before) {
            let target = to.join(file.strip_prefix(from).unwrap());
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            fs::write(target, bytes).unwrap();
        }
    }

    /// The journal of the `original` must not count the pass yet.
    pub(super) fn finish_and_judge(self, original: Judge<'_>, to: &Path, random: &mut fastrand::Rng) {
        let Some(newest) = original.journal.backups.last() else { return };
        self.finish(original.directory, to);
        let copy = Judge { directory: to, ..original };
        copy.check_backups();

        let backup = to.join(&newest.name);
        let replayed = Replayed::read(&RealDisk, &backup, None).unwrap();
        let end = Reached { backup, last: replayed.last };
        copy.compare_unless_uncommitted(&end, &replayed);
        assert!(end.last >= newest.last, "the copy ends with {end:?}, but had entry {}", newest.last);
        assert!(copy.ask_index(&end.backup, end.last + 1).is_err(), "the copy goes beyond {end:?}");
        if entry_files(&end.backup).len() < entry_files(&original.directory.join(&newest.name)).len() {
            original.scenario.see("copy that lacks its end");
        }

        let after_pass = original.scenario.clock.now().as_secs_f64().ceil() as u64;
        for time in (0..TIMES).map(|_| original.draw_time(random)).chain([after_pass]) {
            judge_time(original, copy, time, &end, newest.last);
        }
        judge_hole(copy, &end.backup, random);
    }
}

/// The newest backup in the copy has all entries up to `archived`, and none after `end`.
fn judge_time(original: Judge<'_>, copy: Judge<'_>, time: u64, end: &Reached, archived: Index) {
    let answer = copy.ask_time(time);
    let Some(right) = original.judge_time(time) else { return };
    let is_of_newest = right.backup.file_name() == end.backup.file_name();
    if is_of_newest && right.last > end.last {
        // The copy cannot know of a step of the clock that only the pass has found.
        let may_mean_step = original.moments(time).len() > 1;
        assert!(answer.is_err() || may_mean_step, "time {time} is after {end:?}, but gives {answer:?}");
    } else if original.is_required(time) && (!is_of_newest || right.last < archived) {
        answer.unwrap_or_else(|error| panic!("the copy refuses time {time}: {error}"));
    }
}

/// Removes a file of entries that is not the last.
fn judge_hole(copy: Judge<'_>, backup: &Path, random: &mut fastrand::Rng) {
    let mut files = entry_files(backup);
    files.pop();
    let Some(file) = random.choice(files) else { return };
    fs::remove_file(&file).unwrap();
    assert!(!check(&RealDisk, backup).unwrap().ok, "check misses {}", file.display());
    assert!(Replayed::read(&RealDisk, backup, None).is_err(), "a restore misses {}", file.display());
    copy.scenario.see("copy with a hole");
}
