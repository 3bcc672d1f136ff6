//! Checks a data directory or a backup, and reports its content, every problem, and who must act.
//!
//! The check changes nothing, and continues after every problem. It refuses the directory of a running node,
//! because the files would change while they are read. In this case, a backup of the directory can be checked
//! instead.

mod summary;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use quorate_protocol::{Durability, Index, NodeId, Term};
use serde::Serialize;

use super::manifest::Manifest;
use super::{
    OfflineError, checkpoints_of, hex, list_existing, log_of, newest_vote, promised, relative, wrong_use,
};
use crate::checkpoint::{self, CheckpointError, CheckpointHeader, CheckpointInfo, Damage, NO_CLUSTER, Owner};
use crate::directory::{
    BACKUP, BACKUP_TEMPORARY, BOOT, BOOT_TEMPORARY, BootId, CHECKPOINT, DAMAGED, DirectoryError,
    FILE_SYSTEM_DIRECTORIES, HELD, HELD_TEMPORARY, IDENTITY, IDENTITY_TEMPORARY, Identity, JOINED, LOCK, LOG,
    MEMBERS, MEMBERS_COPY, MEMBERS_TEMPORARY, RESTORE_TEMPORARY, SharedLock, VOTE_TEMPORARY, VOTES,
    check_boot, check_votes, load_held, load_joined, load_members,
};
use crate::disk::Disk;
use crate::log::LogError;
use crate::log::inspect::{Inspected, LogItem, inspect};
use crate::log::newest;
use crate::node::{Evidence, can_be_repaired, must_have_log, must_reach_checkpoint};
use crate::replica::Membership;

pub use summary::{CurrentMember, IdentitySummary, MemberSummary, MembershipSummary, OriginSummary};

const REFUSES: &str = "no node starts with this directory (exit code 4): put back the file from a copy of \
                       the directory; if there is none, start this replica with an empty directory";
const REFUSES_ALONE: &str = "no node starts with this directory (exit code 4): put back the file from a copy \
                             of the directory; if there is none, restore a backup into an empty directory";
const REPAIRS: &str = "the next start sets the log aside, and gets its entries from the other replicas";
const LOST_VOTE: &str = "this replica's term and vote are lost, so it does not vote under this identity again: \
                         start it with an empty directory";
const LOST_VOTE_ALONE: &str = "this replica's term and vote are lost, so no node starts with this directory \
                               (exit code 4): make a backup of the directory, and restore the backup into an \
                               empty directory";
const OBSOLETE: &str = "the disk has damaged this segment: a node starts without it, because the checkpoints \
                        contain its entries; followers get no entries from it";
const BAD_BACKUP: &str = "this backup cannot be restored: use another copy of it, or another backup";

/// The result of a check: the content of a directory, and all problems.
#[derive(Debug, Serialize)]
pub struct Checked {
    /// The directory's path, as the caller gave it.
    pub directory: String,
    /// Whether all findings are harmless: no data is lost, and nothing prevents a start.
    pub ok: bool,
    /// The identity of the data directory. For a backup, this is the identity of the directory that was
    /// copied. `None` if it cannot be read.
    pub identity: Option<IdentitySummary>,
    /// The members and the quorum now. `None` if the cluster has not formed, or the directory is a backup.
    pub membership: Option<MembershipSummary>,
    /// A summary of the manifest; `None` if the directory is not a backup.
    pub backup: Option<BackupSummary>,
    /// The node's vote. `None` for a backup, or if the node has never voted or seen a term.
    pub vote: Option<VoteSummary>,
    /// Every checkpoint, oldest first.
    pub checkpoints: Vec<CheckpointSummary>,
    /// A summary of the log; `None` if its directory cannot be listed.
    pub log: Option<LogSummary>,
    /// All problems, including harmless ones.
    pub findings: Vec<Finding>,
}

/// A summary of a backup's manifest.
#[derive(Debug, Serialize)]
pub struct BackupSummary {
    /// The time at which the backup was made, in seconds since 1970, UTC.
    pub unix_seconds: u64,
    /// The index of the last entry in the backup.
    pub last: Index,
    /// The highest commit index that the backup's files record.
    pub committed: Index,
}

/// The highest term that a node has seen, and its vote in that term.
#[derive(Debug, Serialize)]
pub struct VoteSummary {
    /// The highest term that the node has seen.
    pub term: Term,
    /// The node for which this node voted in this term; `None` if it has not voted.
    pub voted_for: Option<NodeId>,
}

/// A summary of a checkpoint.
#[derive(Debug, Serialize)]
pub struct CheckpointSummary {
    /// The name of the file.
    pub file: String,
    /// The index of the last entry in the checkpoint, according to the file's name.
    pub index: Index,
    /// The content of the checkpoint; `None` if the checkpoint is damaged.
    pub whole: Option<WholeCheckpoint>,
}

/// The content of an intact checkpoint.
#[derive(Debug, Serialize)]
pub struct WholeCheckpoint {
    /// The term of the last entry.
    pub term: Term,
    /// The number of client sessions.
    pub sessions: u64,
    /// The number of keys.
    pub keys: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The BLAKE3 hash of the file. All replicas' checkpoints at the same index have the same hash.
    pub blake3: String,
    /// Whether the cluster began with this checkpoint, which was restored from a backup.
    pub is_origin: bool,
}

/// A summary of the log.
#[derive(Debug, Serialize)]
pub struct LogSummary {
    /// The index of the first entry; one more than `last` if the log is empty.
    pub first: Index,
    /// The index of the last entry.
    pub last: Index,
    /// The term of the last entry; 0 if the log is empty.
    pub last_term: Term,
    /// The last entry that the log itself records as durable.
    pub mark: Index,
    /// The highest commit index that the log records.
    pub committed: Index,
    /// The number of segments.
    pub segments: usize,
    /// The total size of the segments in bytes.
    pub bytes: u64,
}

/// How serious a problem is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Data is lost, or the node cannot start.
    Wrong,
    /// The problem does no harm, or the next start of the node repairs it.
    Note,
}

/// A problem in a data directory or a backup.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// How serious the problem is.
    pub severity: Severity,
    /// The path of the file, relative to the checked directory.
    pub file: String,
    /// The offset of the problem in the file, if it is known.
    pub offset: Option<u64>,
    /// The description.
    pub what: String,
    /// The consequence of the problem, and what the operator must do.
    pub act: String,
}

/// Checks a data directory or a backup. Returns an error only if the directory is neither of them, or is in
/// use.
pub fn check(disk: &dyn Disk, directory: &Path) -> Result<Checked, OfflineError> {
    let names = list_existing(disk, directory)?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let is_backup = has(BACKUP) || has(BACKUP_TEMPORARY);
    if !is_backup && ![IDENTITY, LOG, CHECKPOINT, RESTORE_TEMPORARY].into_iter().chain(VOTES).any(has) {
        return wrong_use(format!(
            "{} is neither a data directory nor a backup: give one of them",
            directory.display()
        ));
    }
    let _lock = SharedLock::take(disk, directory).map_err(|error| match error {
        // The original error advises the user to take another directory, which would be wrong here.
        DirectoryError::InUse { path, holder } => OfflineError::InUse { path, holder },
        other => other.into(),
    })?;
    let mut check = Check::new(disk, directory, is_backup);
    check.names(&names);
    let (identity, manifest) = if is_backup { check.backup(has(BACKUP)) } else { (check.identity(), None) };
    // If the identity cannot be read, it is unknown whether there must be a log. A missing log is then
    // reported as a problem, too. That does no harm, because no node can start on such a directory anyway.
    let may_be_absent =
        is_backup || !identity.as_ref().is_some_and(|own| must_have_log(own, promised(disk, directory, own)));
    let identity = identity.map(Identity::into_formed);
    if let Some(identity) = &identity {
        check.learn(identity);
    }
    let owner =
        identity.as_ref().map(|identity| Owner { cluster: identity.cluster_id(), origin: identity.origin });
    let whole = check.checkpoints(owner);
    let must_reach = identity.as_ref().is_some_and(|own| check.must_reach_checkpoint(own));
    let log = check.log(&whole, must_reach, may_be_absent);
    if let Some(manifest) = &manifest {
        check.against_manifest(manifest, &whole, log.as_ref());
    }
    if let (Some(identity), false) = (&identity, is_backup) {
        if identity.durability == Durability::Os {
            check.boot();
        }
        check.joined();
        let last_term = log.as_ref().map_or(0, |log| log.last_term);
        check.vote(identity, last_term.max(whole.last().map_or(0, |newest| newest.term)));
    }
    Ok(check.finish(identity))
}

struct Check<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    is_backup: bool,
    /// Whether the cluster has only one replica, so that no other replica has the same data.
    is_alone: bool,
    /// Whether a node that starts on this directory gets a damaged log from the other replicas.
    repairs_log: bool,
    /// The header of the newest intact checkpoint.
    newest: Option<CheckpointHeader>,
    checked: Checked,
}

impl<'a> Check<'a> {
    fn new(disk: &'a dyn Disk, directory: &'a Path, is_backup: bool) -> Self {
        let checked = Checked {
            directory: directory.display().to_string(),
            ok: true,
            identity: None,
            membership: None,
            backup: None,
            vote: None,
            checkpoints: Vec::new(),
            log: None,
            findings: Vec::new(),
        };
        Self { disk, directory, is_backup, is_alone: false, repairs_log: false, newest: None, checked }
    }

    fn finish(self, identity: Option<Identity>) -> Checked {
        let ok = self.checked.findings.iter().all(|finding| finding.severity == Severity::Note);
        Checked { ok, identity: identity.map(IdentitySummary::from), ..self.checked }
    }

    fn find(
        &mut self,
        severity: Severity,
        path: &Path,
        offset: Option<u64>,
        what: impl Into<String>,
        act: impl Into<String>,
    ) {
        let file = relative(self.directory, path);
        self.checked.findings.push(Finding { severity, file, offset, what: what.into(), act: act.into() });
    }

    /// Finds out which members the cluster has and what damage means for this directory, and stores the
    /// result in `self`.
    fn learn(&mut self, identity: &Identity) {
        self.is_alone = identity.quorums.replicas() == 1;
        let stored = if self.is_backup { None } else { self.members() };
        let quorums = identity.current_quorums(stored.as_ref());
        self.is_alone = quorums.replicas() == 1;
        self.repairs_log = identity.formed && can_be_repaired(identity.leadership, quorums);
        if identity.formed && !self.is_backup {
            self.checked.membership = Some(MembershipSummary::new(identity, stored.as_ref()));
        }
    }

    /// Describes the consequence of a damaged file, and what the operator must do.
    fn refuses(&self) -> &'static str {
        match (self.is_backup, self.is_alone) {
            (true, _) => BAD_BACKUP,
            (false, true) => REFUSES_ALONE,
            (false, false) => REFUSES,
        }
    }

    /// Describes the consequence of a damaged or missing log, and what the operator must do.
    fn of_damaged_log(&self) -> &'static str {
        if self.repairs_log && !self.is_backup { REPAIRS } else { self.refuses() }
    }

    /// Reports unfinished files, and files that do not belong in the directory.
    fn names(&mut self, names: &[String]) {
        let directory = self.directory;
        for name in names {
            match name.as_str() {
                IDENTITY_TEMPORARY => {
                    self.leftover(&directory.join(name), "an identity that was not finished")
                }
                RESTORE_TEMPORARY => {
                    let act = "no node starts with this directory: remove it, and run that command again";
                    self.find(
                        Severity::Wrong,
                        &directory.join(name),
                        None,
                        "'quorate-server restore' or 'recover' was interrupted while it made this directory",
                        act,
                    );
                }
                MEMBERS_TEMPORARY => {
                    self.leftover(&directory.join(name), "a list of the members that was not finished")
                }
                IDENTITY | HELD | HELD_TEMPORARY | MEMBERS | MEMBERS_COPY | JOINED | DAMAGED | BOOT
                | BOOT_TEMPORARY | LOCK | LOG | CHECKPOINT | BACKUP | BACKUP_TEMPORARY | VOTE_TEMPORARY => {}
                vote if VOTES.contains(&vote) => {}
                known if FILE_SYSTEM_DIRECTORIES.contains(&known) => {}
                _ => self.unknown_file(&directory.join(name)),
            }
        }
        for (part, is_ours) in [
            (checkpoints_of(directory), is_checkpoint as fn(&str) -> bool),
            (log_of(directory), is_log as fn(&str) -> bool),
        ] {
            // If this directory is missing, a later part of the check reports that.
            for name in self.disk.list(&part).unwrap_or_default() {
                if checkpoint::is_temporary(&name) {
                    self.leftover(&part.join(name), "a checkpoint that was not finished");
                } else if checkpoint::part::is_part(&name) {
                    let what = "a checkpoint that was not received in full";
                    self.find(
                        Severity::Note,
                        &part.join(name),
                        None,
                        what,
                        "the node continues to receive it, or removes it",
                    );
                } else if !is_ours(&name) {
                    self.unknown_file(&part.join(name));
                }
            }
        }
    }

    fn leftover(&mut self, path: &Path, what: &str) {
        self.find(Severity::Note, path, None, what, "the next start removes it");
    }

    fn unknown_file(&mut self, path: &Path) {
        self.find(
            Severity::Note,
            path,
            None,
            "not one of Quorate's files",
            "Quorate neither uses nor removes it",
        );
    }

    fn identity(&mut self) -> Option<Identity> {
        self.or_find(Identity::load(self.disk, self.directory), IDENTITY)
    }

    /// The members in the files `members` and `members-b`. One intact file is enough for a node.
    fn members(&mut self) -> Option<Membership> {
        self.or_find(load_members(self.disk, self.directory), MEMBERS).flatten()
    }

    /// Checks the file `joined`: the settings that the cluster had when this node joined it.
    fn joined(&mut self) {
        match load_joined(self.disk, self.directory) {
            Err(DirectoryError::Damaged { path, why }) => {
                let act =
                    "a node starts without it: if the cluster uses leases, add --lease-ms to the settings";
                self.find(Severity::Note, &path, None, why, act);
            }
            loaded => _ = self.or_find(loaded, JOINED),
        }
    }

    /// Reports a problem if the machine stopped while a node with `durability=os` was running (R30).
    fn boot(&mut self) {
        self.or_find(check_boot(self.disk, self.directory, BootId::of_this_machine()), BOOT);
    }

    fn or_find<T>(&mut self, result: Result<T, DirectoryError>, name: &str) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        let path = self.directory.join(name);
        let act = match &error {
            DirectoryError::NewerVersion { .. } => "use the newer program".into(),
            DirectoryError::OlderVersion { .. } => "use a program that reads that version".into(),
            DirectoryError::Io { .. } => format!("make it readable; otherwise {}", self.refuses()),
            _ => self.refuses().into(),
        };
        let what = match error {
            DirectoryError::Damaged { why, .. } => why.to_owned(),
            DirectoryError::Io { source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
                "it is missing".to_owned()
            }
            other => other.to_string(),
        };
        self.find(Severity::Wrong, &path, Some(0), what, act);
        None
    }

    fn backup(&mut self, is_finished: bool) -> (Option<Identity>, Option<Manifest>) {
        if !is_finished {
            let path = self.directory.join(BACKUP_TEMPORARY);
            let act = "it cannot be restored: make it again, into another directory";
            self.find(Severity::Wrong, &path, None, "the backup was not finished", act);
            return (None, None);
        }
        let Some(manifest) = self.or_find(Manifest::load(self.disk, self.directory), BACKUP) else {
            return (None, None);
        };
        let Manifest { unix_seconds, last, committed, .. } = manifest;
        self.checked.backup = Some(BackupSummary { unix_seconds, last, committed });
        (Some(manifest.source.clone()), Some(manifest))
    }

    fn vote(&mut self, identity: &Identity, last_term: Term) {
        let Some(copies) = self.or_find(check_votes(self.disk, self.directory, identity), VOTES[0]) else {
            return;
        };
        let Some(copies) = copies else { return };
        let is_any_whole = copies.iter().any(Result::is_ok);
        for (copy, name) in copies.iter().zip(VOTES) {
            let Err(why) = copy else { continue };
            let path = self.directory.join(name);
            if is_any_whole {
                let act = "the other copy counts, and the next start repairs this one: a crash or a failing disk can \
                           cause this";
                self.find(Severity::Wrong, &path, Some(0), *why, act);
            } else {
                let act = match self.is_alone {
                    true => LOST_VOTE_ALONE,
                    false => LOST_VOTE,
                };
                self.find(Severity::Wrong, &path, Some(0), *why, act);
            }
        }
        let Some(newest) = copies.into_iter().flatten().max_by_key(|stored| stored.sequence) else { return };
        let (term, voted_for) = (newest.promise.term, newest.promise.voted_for);
        self.checked.vote = Some(VoteSummary { term, voted_for });
        if term < last_term {
            let what = format!(
                "according to this file, the node has seen no term after {term}, but its log has entries of term \
                 {last_term}"
            );
            let act = match self.is_alone {
                true => LOST_VOTE_ALONE,
                false => {
                    "the vote files are out of date: put back the current ones; if they are lost, start this \
                     replica with an empty directory"
                }
            };
            self.find(Severity::Wrong, &self.directory.join(VOTES[0]), None, what, act);
        }
    }

    /// Checks every checkpoint, and returns the intact ones, oldest first.
    fn checkpoints(&mut self, owner: Option<Owner>) -> Vec<CheckpointInfo> {
        let directory = checkpoints_of(self.directory);
        let indexes = match checkpoint::list(self.disk, &directory) {
            Ok(indexes) => indexes,
            Err(CheckpointError::Io { source, .. }) => {
                let act = "without it no checkpoint can be found: make it readable, or put it back";
                self.find(Severity::Wrong, &directory, None, format!("cannot be listed: {source}"), act);
                return Vec::new();
            }
            Err(error) => unreachable!("only an I/O error can end the listing of checkpoints: {error}"),
        };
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
                        Some(Err(error)) => {
                            let act = "no node starts with this directory (exit code 4): remove the file, or \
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
    fn must_reach_checkpoint(&self, identity: &Identity) -> bool {
        let evidence = Evidence {
            newest: self.newest.as_ref(),
            has_older: self.older_checkpoint().is_some(),
            vote: newest_vote(self.disk, self.directory, identity),
            held: load_held(self.disk, self.directory).unwrap_or_default(),
        };
        must_reach_checkpoint(identity, &evidence)
    }

    /// Checks the log. `whole` contains the intact checkpoints. If `must_reach` is true, a log that ends
    /// before the newest of them is damaged.
    fn log(&mut self, whole: &[CheckpointInfo], must_reach: bool, may_be_absent: bool) -> Option<LogEnd> {
        let directory = log_of(self.directory);
        let newest = whole.last().map_or(0, |info| info.index);
        let base = self.base(newest);
        let refuses = self.refuses();
        // A node whose checkpoints are all damaged needs an intact log, and does not repair it.
        let has_only_damaged = whole.is_empty() && !self.checked.checkpoints.is_empty();
        let of_damage = if has_only_damaged { refuses } else { self.of_damaged_log() };
        let mut problems = Vec::new();
        let inspected = inspect(self.disk, &directory, base, may_be_absent, |seen| match seen {
            LogItem::Problem(error) => problems.push((error, of_damage)),
            LogItem::ObsoleteProblem(error) => problems.push((error, OBSOLETE)),
            LogItem::Segment { .. } | LogItem::Batch(_) | LogItem::Entry { .. } => {}
        });
        for (error, act) in problems {
            self.log_problem(error, act);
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
        let Inspected { first, last, last_term, mark, commit, segments, bytes, .. } = inspected;
        self.checked.log =
            Some(LogSummary { first, last, last_term, mark, committed: commit.max(newest), segments, bytes });
        Some(LogEnd { last, last_term })
    }

    /// The index after which the log must have all entries. This is the index of the older checkpoint,
    /// because a node needs the entries after it if the newest checkpoint is damaged. Without an older
    /// checkpoint, it is `newest`.
    fn base(&self, newest: Index) -> Index {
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
                    format!("make it readable; otherwise {}", self.refuses()),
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
            other => {
                self.find(Severity::Wrong, &log_of(self.directory), None, other.to_string(), self.refuses())
            }
        }
    }

    fn log_leftovers(&mut self, inspected: &Inspected) {
        for path in &inspected.temporary {
            self.leftover(path, "an unused segment");
        }
        for path in &inspected.cut_off {
            let what = "an intact segment before a damaged one; the checkpoints contain its entries";
            self.find(
                Severity::Note,
                path,
                None,
                what,
                "it is kept until there are newer checkpoints, but followers get no entries from it",
            );
        }
        for path in &inspected.obsolete {
            self.leftover(path, "a removed segment that reappeared; the checkpoints contain its entries");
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

    fn against_manifest(&mut self, manifest: &Manifest, whole: &[CheckpointInfo], log: Option<&LogEnd>) {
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

/// The position of the last entry in the log.
struct LogEnd {
    last: Index,
    last_term: Term,
}

fn is_checkpoint(name: &str) -> bool {
    checkpoint::named_index(name).is_some()
}

/// Whether a file in the log's directory belongs to the log, or was prepared for it.
fn is_log(name: &str) -> bool {
    name.ends_with(".log") || name.ends_with(".tmp") || name == newest::NAME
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
