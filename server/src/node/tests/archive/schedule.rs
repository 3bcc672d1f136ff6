//! The backup process of node 1: makes passes and backups as `backup --follow` does, and judges how they end.

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use tempfile::TempDir;

use super::copies::StartedCopy;
use super::events::{Jump, Process};
use super::journal::{Backup, Journal, Mark};
use super::judge::{Judge, Reached};
use super::scenario::Scenario;
use super::storage::{BackupDisk, entry_files};
use super::*;
use crate::storage::disk::Cut;
use crate::storage::disk::simulated::Mounted;
use crate::tools::offline::Backups;
use crate::tools::offline::archive::{Archiver, PassError};

const ROUNDS: usize = 40;

/// No backup of a run is removed for its age.
const KEEP: usize = 100;

pub(super) struct Schedule {
    pub(super) scenario: Rc<RefCell<Scenario>>,
    pub(super) journal: Journal,
    pub(super) disk: BackupDisk,
    pub(super) kinds: Vec<Kind>,
    /// Draws the events.
    pub(super) random: fastrand::Rng,
    pub(super) jump: Option<Jump>,
    /// Whether the clock has made more than a correction since the last good pass.
    pub(super) has_stepped: bool,
    /// Whether the process or its node was away, and no pass has found an entry since.
    pub(super) is_late: bool,
    /// How far node 1 had committed at the end of the last round.
    commit_after_round: Index,
    /// The answers for times so far.
    pub(super) answers: Vec<Reached>,
    temporary: TempDir,
}

/// How a pass has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Passed {
    Done,
    Failed,
    /// The node's log does not continue the archive.
    Gap,
    /// The archiver asks for a backup, although the entries are there.
    WantsBackup,
}

impl Schedule {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = fastrand::Rng::with_seed(seed);
        let temporary = tempfile::tempdir().unwrap();
        Self {
            scenario: RefCell::new(Scenario::new(random.fork())).into(),
            journal: Journal::default(),
            disk: BackupDisk::new(temporary.path().join("backups")),
            kinds: Kind::of_seed(seed),
            random,
            jump: None,
            has_stepped: false,
            is_late: false,
            commit_after_round: 0,
            answers: Vec::new(),
            temporary,
        }
    }

    /// Returns the kinds of events and of answers that have occurred.
    pub(super) fn run(mut self) -> BTreeSet<&'static str> {
        let scenario = self.scenario.clone();
        let mut rounds = 1..=ROUNDS;
        while !rounds.is_empty() {
            let backups =
                Backups::open(&self.both_disks(), DATA.as_ref(), &self.disk.directory, Cut::default())
                    .unwrap();
            self.trace("the process starts");
            let mut archiver = Archiver::new(&backups, DATA.as_ref(), &*scenario);
            for round in rounds.by_ref() {
                self.work(&mut archiver);
                if round < ROUNDS && self.draw_events() == Process::Restarts {
                    break;
                }
            }
        }
        let mut random = self.random.fork();
        self.judge(|judge| judge.judge_all(&self.answers, &mut random));
        scenario.borrow().seen.take()
    }

    pub(super) fn both_disks(&self) -> Arc<dyn Disk> {
        let node = Arc::new(self.scenario.borrow().world.disk(1));
        Arc::new(Mounted { data: DATA.into(), node, other: Arc::new(self.disk.clone()) })
    }

    pub(super) fn judge<T>(&self, work: impl FnOnce(Judge<'_>) -> T) -> T {
        work(Judge {
            scenario: &self.scenario.borrow(),
            journal: &self.journal,
            directory: &self.disk.directory,
        })
    }

    pub(super) fn see(&self, what: &'static str) {
        self.scenario.borrow().see(what);
    }

    pub(super) fn trace(&self, what: impl Display) {
        self.scenario.borrow().trace(what);
    }

    pub(super) fn uptime(&self) -> Duration {
        self.scenario.borrow().clock.uptime
    }

    fn work(&mut self, archiver: &mut Archiver<'_>) {
        let is_copied = self.kinds.contains(&Kind::Copies) && self.random.u8(..8) == 0;
        let copy = is_copied.then(|| StartedCopy::draw(&self.disk.directory, &mut self.random));
        let commit = self.scenario.borrow().commit();
        let passed = self.pass(archiver);
        // The copy need not have what this pass has added, so it is judged before the journal counts that.
        if let Some(copy) = copy {
            let to = tempfile::tempdir_in(&self.temporary).unwrap();
            let mut random = self.random.fork();
            self.judge(|judge| copy.finish_and_judge(judge, to.path(), &mut random));
        }
        if passed == Passed::Done {
            self.note_success(commit);
            self.has_stepped = false;
            let scenario = self.scenario.borrow();
            self.is_late &= commit <= self.commit_after_round || scenario.absent == Some(1);
        } else {
            self.note_failure();
        }
        if self.random.u8(..12) == 0 || matches!(passed, Passed::Gap | Passed::WantsBackup) {
            self.back_up(archiver, passed);
        }
        self.commit_after_round = self.scenario.borrow().commit();
    }

    fn pass(&mut self, archiver: &mut Archiver<'_>) -> Passed {
        let files = self.archived_files();
        let result = archiver.pass();
        self.trace(format_args!("pass: {result:?}"));
        self.note_losses(&files);
        let passed = match result {
            Ok(_) => Passed::Done,
            Err(PassError::Failed(error)) => {
                assert!(self.disk.is_small(), "a pass has failed: {error}");
                let files = self.archived_files();
                let mut older = files.iter().rev().skip(1);
                assert!(older.all(Vec::is_empty), "a pass has failed, but older entries could make room");
                self.see("failure on a full disk");
                Passed::Failed
            }
            Err(_) if !self.may_log_continue_archive() => return Passed::Gap,
            Err(error) => {
                let is_whole = self.journal.backups.last().unwrap().is_whole;
                assert!(self.has_stepped || !is_whole, "a backup is demanded without a reason: {error:?}");
                Passed::WantsBackup
            }
        };
        self.journal.grown_at = self.uptime();
        passed
    }

    /// Whether node 1 is of the cluster of the newest backup, and still has the last entry of that.
    fn may_log_continue_archive(&self) -> bool {
        let scenario = self.scenario.borrow();
        self.journal.backups.last().is_some_and(|newest| {
            newest.cluster + 1 == scenario.histories.len() && scenario.log_first() <= newest.last + 1
        })
    }

    fn back_up(&mut self, archiver: &mut Archiver<'_>, passed: Passed) {
        let began_at = self.uptime();
        let now = self.scenario.borrow().clock.now().as_secs();
        let files = self.archived_files();
        let made = archiver.add_backup(KEEP, now, matches!(passed, Passed::Gap | Passed::WantsBackup));
        self.trace(format_args!("backup: {:?}", made.as_ref().map(|(name, _)| name)));
        self.note_losses(&files);
        if passed == Passed::Gap && made.is_ok() {
            self.journal.add_gap(began_at);
        }
        if passed != Passed::Gap || made.is_ok() {
            self.journal.grown_at = self.uptime();
        }
        // The pass that links both backups may have failed unseen.
        if self.disk.is_small() {
            self.note_failure();
        }
        let (name, manifest) = match made {
            Ok((name, backup)) => (name, backup.manifest),
            Err(error) => return assert!(self.disk.is_small(), "a backup has failed: {error}"),
        };
        if manifest.last > manifest.committed {
            self.see("backup before the log has recorded a commit");
        }
        let cluster = self.scenario.borrow().histories.len() - 1;
        let last = manifest.committed;
        self.journal.backups.push(Backup { name, cluster, manifest, last, is_whole: true, exists: true });
        self.note_success(last);
    }

    /// Notes that the newest backup now has the entries up to `commit`.
    fn note_success(&mut self, commit: Index) {
        let backup = self.journal.backups.len() - 1;
        let newest = &mut self.journal.backups[backup];
        if newest.is_whole {
            newest.last = newest.last.max(commit);
        }
        if self.jump.is_none() {
            self.journal.add_mark(Mark { at: self.uptime(), commit, backup, is_late: self.is_late });
        }
    }

    fn note_failure(&mut self) {
        self.journal.break_chain();
        self.is_late = true;
    }

    /// The files of entries of each backup.
    fn archived_files(&self) -> Vec<Vec<PathBuf>> {
        let backups = self.journal.backups.iter();
        backups.map(|backup| entry_files(&self.disk.directory.join(&backup.name))).collect()
    }

    /// Checks that only a full disk has removed something, and the oldest entries first.
    fn note_losses(&mut self, files_before: &[Vec<PathBuf>]) {
        let files = self.archived_files();
        for (place, backup) in self.journal.backups.iter_mut().enumerate() {
            let path = self.disk.directory.join(&backup.name);
            let has_lost_entries = !files[place].starts_with(&files_before[place]);
            if has_lost_entries {
                assert!(files[..place].iter().all(Vec::is_empty), "{} is not the oldest", backup.name);
                self.scenario.borrow().see("loss of entries");
            }
            if has_lost_entries || backup.is_whole && !path.join("later").exists() {
                assert!(self.disk.is_small(), "{} has lost its later entries", backup.name);
                (backup.is_whole, backup.last) = (false, backup.manifest.committed);
            }
            backup.exists = path.exists();
        }
    }
}
