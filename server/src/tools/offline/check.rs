//! Checks a data directory or a backup, and reports its content, every problem, and who must act.
//!
//! The check changes nothing, and continues after every problem. It refuses the directory of a running node,
//! because the files would change while they are read. In this case, a backup of the directory can be checked
//! instead.

mod data;
mod later;
mod summary;

use std::path::Path;

use quorate_protocol::{Durability, Index, NodeId, Term};
use serde::Serialize;

use super::archive::{Coverage, LATER};
use super::backups::EXTRA;
use super::doubt::{DOUBT, Doubt};
use super::manifest::{Manifest, SUCCESSOR};
use super::{OfflineError, list_existing, promised, relative, wrong_use};
use crate::node::{can_be_repaired, members_at, must_have_log};
use crate::replica::Membership;
use crate::storage::checkpoint::{self, CheckpointHeader, Owner};
use crate::storage::directory::{
    BACKUP, BACKUP_TEMPORARY, BOOT, BootId, CHECKPOINT, DAMAGED, DATA_NAMES, DirectoryError,
    FILE_SYSTEM_DIRECTORIES, HELD, IDENTITY, IDENTITY_TEMPORARY, Identity, JOINED, LOCK, LOG, MEMBERS,
    MEMBERS_TEMPORARY, RESTORE_TEMPORARY, SharedLock, VOTES, check_boot, check_votes, is_backup,
    is_being_replaced, is_own_file, load_joined, load_members, old_number,
};
use crate::storage::disk::Disk;

pub use summary::{CurrentMember, IdentitySummary, MemberSummary, MembershipSummary, OriginSummary};

const START_REFUSED_ADVICE: &str = "no node starts with this directory (exit code 4): put back the file from a copy of \
                       the directory; if there is none, keep the directory aside; while another node leads, \
                       start this node with an empty directory and all members in its settings, and otherwise \
                       restore the copy with the newest data";
const REFUSES_ALONE: &str = "no node starts with this directory (exit code 4): put back the file from a copy \
                             of the directory; if there is none, keep the directory, and try 'quorate-server recover' \
                             first, as it may save newer writes. If that fails, restore a backup into an empty \
                             directory";
const LOG_REPAIR_ADVICE: &str =
    "the next start sets the log aside, and gets its entries from the other nodes";
const LOST_VOTE: &str = "this node's term and vote are lost, so it does not vote under this identity again";
const LOST_VOTE_ALONE: &str = "this node's term and vote are lost, so no node starts with this directory \
                               (exit code 4): make a backup of the directory, and restore the backup into an \
                               empty directory";
const BAD_BACKUP: &str = "this backup cannot be restored: use another copy of it, or another backup";

/// The result of a check: the content of a directory, and all problems. `check --format json` prints this.
#[derive(Debug, Serialize)]
pub struct Checked {
    /// The directory's path, as the caller gave it.
    pub directory: String,
    /// Whether all findings are harmless: no data is lost, and nothing prevents a start.
    pub ok: bool,
    /// The identity of the data directory. For a backup, this is the identity of the directory that was
    /// copied. `None` if it cannot be read.
    pub identity: Option<IdentitySummary>,
    /// The members and the quorum now. For a backup, these are the ones after its last entry. `None` if the
    /// cluster has not formed.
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
    /// Why the directory may be no good copy of its cluster.
    pub(crate) doubt: Option<Doubt>,
    /// What the later entries of a backup can restore.
    pub(crate) archive: Option<Coverage>,
}

impl Checked {
    pub(super) fn first_wrong(&self) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.severity == Severity::Wrong)
    }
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
    check_up_to(disk, directory, Index::MAX)
}

/// Makes a [`check()`]. Of the later entries of a backup, it reads only those up to `last_later`.
pub(crate) fn check_up_to(
    disk: &dyn Disk,
    directory: &Path,
    last_later: Index,
) -> Result<Checked, OfflineError> {
    let names = list_existing(disk, directory)?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let is_backup = is_backup(&names);
    if !is_backup && ![IDENTITY, LOG, CHECKPOINT, RESTORE_TEMPORARY].into_iter().chain(VOTES).any(has) {
        return wrong_use(format!(
            "{} is neither a data directory nor a backup: give one of them; 'backup --every' puts each \
             backup into a subdirectory",
            directory.display()
        ));
    }
    let _lock = SharedLock::take(disk, directory).map_err(|error| match error {
        // The original error advises the operator to choose another directory, which is wrong advice for a
        // check.
        DirectoryError::InUse { path, holder } => OfflineError::InUse { path, holder },
        other => other.into(),
    })?;
    let mut check = Check::new(disk, directory, is_backup);
    check.check_file_names(&names);
    let (identity, manifest) =
        if is_backup { check.check_backup(has(BACKUP)) } else { (check.check_identity(), None) };
    // If the identity cannot be read, it is unknown whether there must be a log. A missing log is then
    // reported as a problem, too. That does no harm, because no node can start on such a directory anyway.
    let may_be_absent =
        is_backup || !identity.as_ref().is_some_and(|own| must_have_log(own, promised(disk, directory, own)));
    let identity = identity.map(Identity::into_formed);
    if let Some(identity) = &identity {
        check.learn_membership(identity);
    }
    let owner =
        identity.as_ref().map(|identity| Owner { cluster: identity.cluster_id(), origin: identity.origin });
    let is_proposal = identity.as_ref().is_some_and(|own| own.origin.is_some() && own.members.is_empty());
    let whole = check.check_checkpoints(owner, is_proposal);
    let must_reach = identity.as_ref().is_some_and(|own| check.must_reach_checkpoint(own));
    // A backup has no files for the members, so they are taken from its checkpoint and its log.
    let source = identity.as_ref().filter(|own| is_backup && own.formed);
    let at_checkpoint = |own| check.newest.as_ref().map(|newest| members_at(newest, own));
    let mut members = source.map(|own| at_checkpoint(own).unwrap_or_else(|| own.membership()));
    let log = check.log(&whole, must_reach, may_be_absent, members.as_mut());
    if let Some(manifest) = &manifest {
        check.against_manifest(manifest, &whole, log.as_ref());
        check.checked.archive = check.later_entries(manifest, last_later, members.as_mut());
    }
    if let Some(own) = source {
        check.checked.membership = Some(MembershipSummary::new(own, members.as_ref()));
    }
    if let (Some(identity), false) = (&identity, is_backup) {
        if identity.durability == Durability::Os {
            check.check_boot_file();
        }
        check.check_joined_file();
        let last_term = log.as_ref().map_or(0, |log| log.last_term);
        check.check_vote_files(identity, last_term.max(whole.last().map_or(0, |newest| newest.term)));
    }
    check.checked.doubt = identity.as_ref().and_then(|own| match is_backup {
        // Backups of releases before 0.1.2 record no doubt, but their entries may show one.
        true => check
            .is_archive_cut_off
            .then_some(Doubt::CutOff)
            .or_else(|| Doubt::load(disk, directory))
            .or_else(|| Doubt::of_members(own, &members.unwrap_or_default())),
        false => Doubt::of_directory(disk, directory, own),
    });
    Ok(check.finish(identity))
}

struct Check<'a> {
    disk: &'a dyn Disk,
    directory: &'a Path,
    is_backup: bool,
    /// Whether the cluster has only one replica, so that no other replica has the same data.
    is_alone: bool,
    /// Whether a node that starts on this directory can repair a damaged log with entries from other
    /// replicas.
    repairs_log: bool,
    /// The header of the newest intact checkpoint.
    newest: Option<CheckpointHeader>,
    /// Whether the check has reached the end of later entries whose node was cut off by then.
    is_archive_cut_off: bool,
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
            doubt: None,
            archive: None,
        };
        Self {
            disk,
            directory,
            is_backup,
            is_alone: false,
            repairs_log: false,
            newest: None,
            is_archive_cut_off: false,
            checked,
        }
    }

    fn finish(self, identity: Option<Identity>) -> Checked {
        let ok = self.checked.first_wrong().is_none();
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
    fn learn_membership(&mut self, identity: &Identity) {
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
    fn damage_advice(&self) -> &'static str {
        match (self.is_backup, self.is_alone) {
            (true, _) => BAD_BACKUP,
            (false, true) => REFUSES_ALONE,
            (false, false) => START_REFUSED_ADVICE,
        }
    }

    /// Describes the consequence of a damaged or missing log, and what the operator must do.
    fn of_damaged_log(&self) -> &'static str {
        if self.repairs_log && !self.is_backup { LOG_REPAIR_ADVICE } else { self.damage_advice() }
    }

    /// Reports unfinished files, and files that do not belong in the directory.
    fn check_file_names(&mut self, names: &[String]) {
        let directory = self.directory;
        for name in names {
            match name.as_str() {
                IDENTITY_TEMPORARY => {
                    self.report_leftover(&directory.join(name), "an identity that was not finished")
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
                    self.report_leftover(&directory.join(name), "a list of the members that was not finished")
                }
                DAMAGED if names.iter().any(|name| name == HELD) => {
                    let what = "the log that an unfinished repair has set aside";
                    let act = "a backup lacks its entries, but 'quorate-server recover' reads them";
                    self.find(Severity::Note, &directory.join(name), None, what, act);
                }
                LOCK => {}
                BACKUP | BACKUP_TEMPORARY | DOUBT | EXTRA | LATER | SUCCESSOR if self.is_backup => {}
                known if DATA_NAMES.contains(&known) => {}
                old if old_number(old).is_some() => {
                    let (what, act) = (
                        "the data from before a restore or takeover",
                        "remove it when you no longer need it",
                    );
                    self.find(Severity::Note, &directory.join(name), None, what, act);
                }
                _ if is_being_replaced(std::slice::from_ref(name)) => self.report_leftover(
                    &directory.join(name),
                    "from a restore or takeover that was interrupted",
                ),
                known if FILE_SYSTEM_DIRECTORIES.contains(&known) => {}
                _ => self.unknown_file(&directory.join(name)),
            }
        }
        for subdirectory in [CHECKPOINT, LOG, DAMAGED] {
            let part = directory.join(subdirectory);
            // If this directory is missing, a later part of the check reports that.
            for name in self.disk.list(&part).unwrap_or_default() {
                if !is_own_file(subdirectory, &name) {
                    self.unknown_file(&part.join(name));
                } else if subdirectory == CHECKPOINT && checkpoint::is_temporary(&name) {
                    self.report_leftover(&part.join(name), "a checkpoint that was not finished");
                } else if checkpoint::part::is_part(&name) {
                    let what = "a checkpoint that was not received in full";
                    self.find(
                        Severity::Note,
                        &part.join(name),
                        None,
                        what,
                        "the node continues to receive it, or removes it",
                    );
                }
            }
        }
    }

    fn report_leftover(&mut self, path: &Path, what: &str) {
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

    fn check_identity(&mut self) -> Option<Identity> {
        self.or_find(Identity::load(self.disk, self.directory), IDENTITY)
    }

    /// The members in the files `members` and `members-b`. One intact file is enough for a node.
    fn members(&mut self) -> Option<Membership> {
        self.or_find(load_members(self.disk, self.directory), MEMBERS).flatten()
    }

    /// Checks the file `joined`: the settings that the cluster had when this node joined it.
    fn check_joined_file(&mut self) {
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
    fn check_boot_file(&mut self) {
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
            DirectoryError::Io { .. } => format!("make it readable; otherwise {}", self.damage_advice()),
            _ => self.damage_advice().into(),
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

    fn check_backup(&mut self, is_finished: bool) -> (Option<Identity>, Option<Manifest>) {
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

    fn check_vote_files(&mut self, identity: &Identity, last_term: Term) {
        let Some(copies) = self.or_find(check_votes(self.disk, self.directory, identity), VOTES[0]) else {
            return;
        };
        let Some(copies) = copies else { return };
        let is_any_intact = copies.iter().any(Result::is_ok);
        for (copy, name) in copies.iter().zip(VOTES) {
            let Err(why) = copy else { continue };
            let path = self.directory.join(name);
            let act = match (is_any_intact, self.is_alone) {
                (true, _) => {
                    "the other copy counts, and the next start repairs this one: a crash or a failing \
                              disk can cause this"
                        .into()
                }
                (false, true) => LOST_VOTE_ALONE.into(),
                (false, false) => format!("{LOST_VOTE}: {}", DirectoryError::REPLACE),
            };
            self.find(Severity::Wrong, &path, Some(0), *why, act);
        }
        let Some(newest) = copies.into_iter().flatten().max_by_key(|stored| stored.sequence) else { return };
        let (term, voted_for) = (newest.hard_state.term, newest.hard_state.voted_for);
        self.checked.vote = Some(VoteSummary { term, voted_for });
        if term < last_term {
            let what = format!(
                "according to this file, the node has seen no term after {term}, but its log has entries of term \
                 {last_term}"
            );
            let act = match self.is_alone {
                true => LOST_VOTE_ALONE.into(),
                false => format!(
                    "the vote files are out of date: put back the current ones; if they are lost, {}",
                    DirectoryError::REPLACE
                ),
            };
            self.find(Severity::Wrong, &self.directory.join(VOTES[0]), None, what, act);
        }
    }
}
