//! The part of a check that reads the data: the checkpoints and the log.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_protocol::{Index, Term};

use super::{BAD_BACKUP, Check, CheckpointSummary, LogSummary, Severity, WholeCheckpoint};
use crate::node::{Evidence, must_reach_checkpoint};
use crate::replica::Membership;
use crate::storage::checkpoint::{self, CheckpointError, CheckpointInfo, Damage, NO_CLUSTER, Owner};
use crate::storage::directory::{BACKUP, Identity, load_held};
use crate::storage::disk::Disk;
use crate::storage::log::inspect::{InspectionSummary, LogBatch, LogBatchKind, LogItem, inspect};
use crate::storage::log::{LogError, newest, segment_first};
use crate::tools::offline::manifest::Manifest;
use crate::tools::offline::{checkpoints_of, hex, log_of, newest_vote, relative};

const OBSOLETE_SEGMENT_ADVICE: &str = "the disk has damaged this segment: a node starts without it, because the newest \
                        checkpoint contains its entries; followers cannot catch up from it";

pub(super) struct LogEnd {
    last: Index,
    pub(super) last_term: Term,
}

impl Check<'_> {
    /// Checks every checkpoint, and returns the intact ones, oldest first. `is_proposal` says that the directory is
    /// restored, and that its origin can still rise.
    pub(super) fn check_checkpoints(
        &mut self,
        owner: Option<Owner>,
        is_proposal: bool,
    ) -> Vec<CheckpointInfo> {
        let directory = checkpoints_of(self.directory);
        let indexes = match checkpoint::list(self.disk, &directory) {
            Ok(indexes) => indexes,
            // Some programs copy no empty directory. The manifest says whether there was a checkpoint.
            Err(CheckpointError::Io { source, .. })
                if self.is_backup && source.kind() == ErrorKind::NotFound =>
            {
                Vec::new()
            }
            Err(CheckpointError::Io { source, .. }) => {
                let act = "without it no checkpoint can be found: make it readable, or put it back";
                self.find(Severity::Wrong, &directory, None, format!("cannot be listed: {source}"), act);
                return Vec::new();
            }
            Err(error) => unreachable!("only an I/O error can end the listing of checkpoints: {error}"),
        };
        let origin = owner.and_then(|owner| owner.origin);
        let has_origin_and_one_more =
            indexes.len() == 2 && origin.is_some_and(|origin| indexes.contains(&origin.index));
        let mut whole = Vec::new();
        for index in indexes {
            let path = checkpoint::path(&directory, index);
            let verified = checkpoint::verify(self.disk, &path, index);
            let file = relative(self.directory, &path);
            self.checked.checkpoints.push(CheckpointSummary { file, index, whole: None });
            match verified {
                Ok((header, info)) => {
                    let CheckpointInfo { term, sessions, keys, bytes, hash, .. } = info;
                    self.checked.checkpoints.last_mut().expect("the summary was just added").whole =
                        Some(WholeCheckpoint {
                            term,
                            sessions,
                            keys,
                            bytes,
                            blake3: hex(&hash),
                            is_origin: header.cluster == NO_CLUSTER,
                        });
                    match owner.map(|owner| owner.check(&path, &header, &info)) {
                        Some(Err(_))
                            if is_proposal && header.cluster == NO_CLUSTER && has_origin_and_one_more =>
                        {
                            self.checked.checkpoints.pop();
                            self.report_leftover(
                                &path,
                                "from an interrupted rise of the restored cluster's first index",
                            )
                        }
                        Some(Err(error)) => {
                            let act = "no node starts with this directory (exit code 4): move the file away, or \
                                       use the right directory";
                            self.find(Severity::Wrong, &path, Some(28), error.to_string(), act);
                        }
                        Some(Ok(())) | None => {
                            whole.push(info);
                            self.newest = Some(header);
                        }
                    }
                }
                Err(damage) => self.damaged_checkpoint(&path, &damage),
            }
        }
        whole
    }

    fn damaged_checkpoint(&mut self, path: &Path, damage: &Damage) {
        let act = match damage {
            Damage::Version(_) => {
                "no node of this version starts with this directory: use the program that wrote the file"
            }
            _ if self.is_backup => BAD_BACKUP,
            _ => {
                "the disk has damaged it: a node starts only if a newer checkpoint is intact, or its log \
                 reaches back to an intact older one, or has all entries of this one as committed; damaged \
                 values are never served"
            }
        };
        let offset = offset_in_checkpoint(self.disk, path, damage);
        let what = match damage {
            Damage::Block { problem, .. } => problem.to_string(),
            other => other.to_string(),
        };
        self.find(Severity::Wrong, path, offset, what, act);
    }

    /// Whether the log is damaged if it ends before the newest intact checkpoint. On some nodes, a crash can
    /// cause this without any damage.
    pub(super) fn must_reach_checkpoint(&self, identity: &Identity) -> bool {
        let evidence = Evidence {
            newest: self.newest.as_ref(),
            has_older: self.older_checkpoint().is_some(),
            vote: newest_vote(self.disk, self.directory, identity),
            held: load_held(self.disk, self.directory).unwrap_or_default(),
        };
        must_reach_checkpoint(identity, &evidence)
    }

    /// Checks the log. `whole` contains the intact checkpoints. If `must_reach` is true, a log that ends
    /// before the newest of them is damaged. The changes of the members after the newest checkpoint are
    /// added to `members`.
    pub(super) fn log(
        &mut self,
        whole: &[CheckpointInfo],
        must_reach: bool,
        may_be_absent: bool,
        mut members: Option<&mut Membership>,
    ) -> Option<LogEnd> {
        let directory = log_of(self.directory);
        let newest = whole.last().map_or(0, |info| info.index);
        let base = self.required_log_base(newest);
        let refuses = self.damage_advice();
        // A node whose checkpoints are all damaged needs an intact log, and does not repair it.
        let has_only_damaged = whole.is_empty() && !self.checked.checkpoints.is_empty();
        let of_damage = if has_only_damaged { refuses } else { self.of_damaged_log() };
        let mut problems = Vec::new();
        let inspected = inspect(self.disk, &directory, base, may_be_absent, |seen| match seen {
            LogItem::Problem(error) => problems.push((error, of_damage)),
            LogItem::ObsoleteProblem(error) => problems.push((error, OBSOLETE_SEGMENT_ADVICE)),
            LogItem::Entry(entry) if entry.index > newest => {
                if let Some(members) = &mut members {
                    members.set(entry.index, entry.membership_change());
                }
            }
            LogItem::Batch(LogBatch { what: LogBatchKind::Truncate { after }, .. }) => {
                if let Some(members) = &mut members {
                    members.truncate(after);
                }
            }
            LogItem::Segment { .. } | LogItem::Batch(_) | LogItem::Entry(_) => {}
        });
        let names = self.disk.list(&directory).unwrap_or_default();
        let first_needed =
            names.iter().filter_map(|name| segment_first(name)).rfind(|first| *first <= newest + 1);
        for (error, act) in problems {
            let is_covered =
                !self.is_backup && error.damaged_segment().is_some_and(|first| Some(first) < first_needed);
            self.log_problem(error, if is_covered { OBSOLETE_SEGMENT_ADVICE } else { act });
        }
        let inspected = match inspected {
            Ok(inspected) => inspected,
            Err(LogError::Io { source, .. }) if source.kind() == ErrorKind::NotFound && !self.is_backup => {
                if !may_be_absent {
                    self.log_problem(newest::absent(&directory), of_damage);
                }
                return None;
            }
            Err(error) => {
                self.find(Severity::Wrong, &directory, None, error.to_string(), refuses);
                return None;
            }
        };
        self.log_leftovers(&inspected);
        if inspected.segments > 0 && inspected.last < newest {
            let what = format!("the log ends at entry {}, before the checkpoint of {newest}", inspected.last);
            if must_reach && !self.is_backup {
                self.find(Severity::Wrong, &directory, None, what, of_damage);
            } else {
                let act =
                    "a crash can cause this on a follower: the next start continues after the checkpoint";
                self.find(Severity::Note, &directory, None, what, act);
            }
        }
        let InspectionSummary { first, last, last_term, mark, commit, segments, bytes, .. } = inspected;
        self.checked.log =
            Some(LogSummary { first, last, last_term, mark, committed: commit.max(newest), segments, bytes });
        Some(LogEnd { last, last_term })
    }

    /// The index after which the log must have all entries. This is the index of the older checkpoint,
    /// because a node needs the entries after it if the newest checkpoint is damaged. Without an older
    /// checkpoint, it is `newest`.
    fn required_log_base(&self, newest: Index) -> Index {
        match self.older_checkpoint() {
            Some(older) if !self.is_backup => older,
            _ => newest,
        }
    }

    /// The index of the checkpoint before the newest one. `None` if the newest one is damaged: the next start
    /// then uses the newest intact checkpoint, and none before it.
    fn older_checkpoint(&self) -> Option<Index> {
        let newest_intact = self.newest.as_ref()?.index;
        match self.checked.checkpoints.as_slice() {
            [.., older, newest] if newest.index == newest_intact => Some(older.index),
            _ => None,
        }
    }

    fn log_problem(&mut self, error: LogError, act: &'static str) {
        match error {
            LogError::Damaged { file, offset, what } => {
                self.find(Severity::Wrong, &file, Some(offset), what, act);
            }
            LogError::Missing { file, what } => self.find(Severity::Wrong, &file, None, what, act),
            LogError::Io { operation, file, source } => {
                let what = format!("cannot {operation} it: {source}");
                self.find(
                    Severity::Wrong,
                    &file,
                    None,
                    what,
                    format!("make it readable; otherwise {}", self.damage_advice()),
                );
            }
            LogError::Version { ref file, .. } => {
                let file = file.clone();
                self.find(
                    Severity::Wrong,
                    &file,
                    Some(8),
                    error.to_string(),
                    "no node of this version starts with this directory: use the program that wrote the file",
                );
            }
            other => self.find(
                Severity::Wrong,
                &log_of(self.directory),
                None,
                other.to_string(),
                self.damage_advice(),
            ),
        }
    }

    fn log_leftovers(&mut self, inspected: &InspectionSummary) {
        for path in &inspected.temporary_files {
            self.report_leftover(path, "an unused segment");
        }
        for path in &inspected.cut_off_segments {
            let what = "an intact segment before a damaged one; the checkpoints contain its entries";
            self.find(
                Severity::Note,
                path,
                None,
                what,
                "the node removes it by its next checkpoint, as followers cannot catch up from it",
            );
        }
        for path in &inspected.obsolete_segments {
            let what = "a removed segment that reappeared; the checkpoints contain its entries";
            self.find(Severity::Note, path, None, what, "the node removes it by its next checkpoint");
        }
        if let Some(torn) = &inspected.torn {
            let what = format!("a write of {} bytes that a crash has torn", torn.bytes);
            let (severity, act) = if self.is_backup {
                (Severity::Wrong, BAD_BACKUP)
            } else {
                (Severity::Note, "the next start removes it: this node has acknowledged none of its entries")
            };
            self.find(severity, &torn.file, Some(torn.offset), what, act);
        }
    }

    pub(super) fn against_manifest(
        &mut self,
        manifest: &Manifest,
        whole: &[CheckpointInfo],
        log: Option<&LogEnd>,
    ) {
        let path: PathBuf = self.directory.join(BACKUP);
        if let Some(wanted) = manifest.checkpoint
            && !whole.iter().any(|info| info.index == wanted.index && info.hash == wanted.hash)
        {
            let what = format!(
                "the checkpoint of entry {} is missing, or is not the one that was backed up",
                wanted.index
            );
            self.find(Severity::Wrong, &path, None, what, BAD_BACKUP);
        }
        let newest = whole.last().map_or((0, 0), |info| (info.index, info.term));
        let last = match log {
            Some(log) if log.last > newest.0 => (log.last, log.last_term),
            _ => newest,
        };
        if last != (manifest.last, manifest.last_term) {
            let what = format!(
                "the backup was made with entries up to {} of term {}, but now ends at entry {} of term {}",
                manifest.last, manifest.last_term, last.0, last.1
            );
            self.find(Severity::Wrong, &path, None, what, BAD_BACKUP);
        }
    }
}

fn offset_in_checkpoint(disk: &dyn Disk, path: &Path, damage: &Damage) -> Option<u64> {
    let footer = || Some(disk.open_read(path).ok()?.length().ok()?.saturating_sub(checkpoint::FOOTER_BYTES));
    match damage {
        Damage::Unreadable(_) => None,
        Damage::Short(bytes) => Some(*bytes),
        Damage::Header => Some(0),
        Damage::Version(_) => Some(8),
        Damage::Name(_) => Some(12),
        Damage::Block { offset, .. } => Some(*offset),
        Damage::Footer | Damage::Counts | Damage::Hash => footer(),
    }
}
