//! The subcommands, above all the offline tools. `report` turns their results into text.

mod backup;
mod check;
mod differences;
mod export;
mod input;
mod reached;
mod recover;
mod restore;

use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Args, Subcommand};
use quorate_command_line::help::usual;
use quorate_command_line::message;
use quorate_protocol::Index;

#[cfg(feature = "tls")]
use super::certificates::{self, Certificates};
use super::configuration::Configuration;
use super::local::{self, Local};
use super::reference::Reference;
use super::report::{describe_doubt, fit};
use super::{Command, EXIT_FAILURE, EXIT_WRONG_SETTING, PROGRAM, fail};
use crate::storage::directory::{DirectoryError, SharedLock};
use crate::storage::disk::Disk;
use crate::tools::offline::archive::refuse_ambiguous_index;
use crate::tools::offline::{self, Doubt, DumpSettings, OfflineError};
use backup::BackUp;
use check::Check;
use export::Export;
use input::{Input, usual_scratch};
pub(super) use reached::Reached;
use recover::Recover;
use restore::Restore;

/// The tools that the program can run instead of a replica.
#[derive(Subcommand, Debug)]
pub(super) enum Tool {
    /// Run a whole cluster on this machine, for trials and development
    ///
    /// Starts one process for each node, listening only at 127.0.0.1, and says how to reach them once the
    /// cluster takes writes. If a node ends after that, the others go on. Ctrl-C stops all nodes. The
    /// next start goes on with their data. The nodes run with --trust-network, so users do not keep out other
    /// programs on this machine.
    #[command(after_long_help = local::AFTER_HELP)]
    Local(Local),
    /// Verify a data directory or a backup, offline
    ///
    /// Says what it holds, what is wrong and where.
    ///
    /// Reads everything and changes nothing: identity, both copies of the vote, every checkpoint down to the
    /// hash of its file, every batch and entry of the log, and whether the log reaches back to the
    /// checkpoints. It does not stop at the first problem. Traces of a crash that the next start repairs are
    /// notes, not errors.
    ///
    /// In a directory of scheduled backups, it checks the newest one and all that have later entries, and says which
    /// times they can restore.
    #[command(after_help = "\
Checkpoints of two nodes at the same entry have the same BLAKE3 hash if the
nodes hold the same data.

The directory of a running node is refused, because it changes while it is read:
check a backup instead. No node can start on the directory while it is checked.

Exit codes:
  0  nothing is wrong
  1  something is wrong
  2  usage error
  3  a node runs on the directory")]
    Check(Check),
    /// Print the log or a checkpoint of a data directory or a backup
    ///
    /// Each line is an entry: index, term, and what it does. Damage is reported in a line that begins with
    /// !!, and printing continues with the next intact data. Entries that a later truncation removed are left
    /// out unless --batches asks for everything in the files.
    #[command(after_help = "\
If a node runs on the directory, its latest writes may look damaged: print a
backup instead.

Exit codes:
  0  everything was printed
  1  something is damaged
  2  usage error")]
    Dump(Dump),
    /// Print keys of a backup for 'quorate import', also earlier ones
    ///
    /// Each key keeps its value, kind and time of expiry. This needs as much memory as a node with that data.
    #[command(after_help = "\
Undo a wrong delete, for which 'quorate delete --prefix' has named entry 812:

  quorate-server export backup.tar job/ --before 812 > jobs
  quorate import --if-absent < jobs

The same by time, from the backups of 'backup --every 1d --follow':

  quorate-server export BACKUPS job/ --before 'yesterday 15:04 UTC' > jobs

Exit codes:
  0  done
  1  failed, or the backup is damaged
  2  usage error, or --before stands for no state or for several")]
    Export(Export),
    /// Back up the data of a node, which may be running
    ///
    /// Copies the newest checkpoint and the log after it into a new directory, or as a tar file to standard
    /// output, without disturbing the node. Everything copied is verified. The manifest is written last:
    /// without it the backup is not finished, and restore refuses it.
    ///
    /// With --every, the command makes a backup whenever the newest one is as old as the interval, until SIGTERM or
    /// Ctrl-C. A restart makes no extra backup. TO is then a directory that holds all backups, each named by its
    /// time. Each is checked before an older one is removed. A failure is logged, and the next try follows after 5
    /// s, and eventually every 15 minutes. With --once, or under systemd with Type=notify, a failure ends the
    /// command.
    ///
    /// With --follow, the command also adds the node's committed entries to the newest backup every 5 s. Then export
    /// and restore can reach any time since the oldest backup. If the node has dropped entries before they were
    /// copied, the command logs the gap, and makes an extra backup.
    ///
    /// If the directory shows that it may lack acknowledged writes, for example because its node was removed, the
    /// backup is made with a warning. With --every, such a possibly incomplete backup gets the suffix -doubtful,
    /// and replaces no good backup. A learner gets only the warning.
    ///
    /// The field `doubt` of 'check --format json' gives the cause: `removed`, `no-member`, `learner`,
    /// `replaced` (by a newer data directory), `not-admitted` (after a new disk), `not-formed` (the node has
    /// not formed or joined a cluster), `repairing` (its log), `cache-lost` (the machine may have stopped with
    /// --durability os), `diverged` (from a majority), `second-cluster` (begun beside the real one), `cut-off`
    /// (not up to date with a leader for 10 s), or `unreadable` (the files that name the members).
    #[command(after_help = "\
Back up the leader, as a follower may hold less. The backup may be moved or
copied as a directory, and 'quorate-server check TO' verifies it at any time.

A backup on another machine:

  ssh NODE quorate-server backup DIR - > $(mktemp backup-XXXX.tar)

A backup every 6 hours, and those of the last week:

  quorate-server backup DIR TO --every 6h --keep 28

Exit codes:
  0  done, or stopped on request
  1  failed, or the node's data is damaged
  2  usage error
  3  another process makes backups in the directory TO")]
    Backup(BackUp),
    /// Make the data directory of a node of a new cluster from a backup
    ///
    /// Give this command the settings with which the node will be started, as flags, environment variables or
    /// a file. Only those that concern the data directory have an effect. Every node of the new cluster is
    /// restored from the same backup, each with its own --id and --data, and then started as usual: the nodes
    /// form a cluster once all of them have met. Nodes that were restored from different backups, or not at
    /// all, are refused.
    ///
    /// The settings decide the members and the quorum. Each difference from the backup gets a warning.
    ///
    /// This is not for one node of a cluster that still takes writes: start such a node with an empty
    /// directory instead.
    ///
    /// Without --before, everything in the backup is restored, even the entries after its last known commit index: the
    /// last acknowledged writes may be among them.
    #[command(after_help = "\
Three nodes from one backup:

  quorate-server restore BACKUP --id 1 --data node-1 --quorum 2 \\
      --replica 1=127.0.0.1:7501 --replica 2=127.0.0.1:7502 \\
      --replica 3=127.0.0.1:7503
  (and with --id 2 --data node-2, and --id 3 --data node-3)

Exit codes:
  0  done
  1  failed, the backup is damaged, or --dry-run has a warning
  2  usage error, or refused: nothing was changed
  3  a node runs on the directory")]
    #[command(mut_args = usual(&["config", "in-place", "dry-run", "before", "without-users", "accept-revoked", "id", "data", "replica", "quorum"]))]
    Restore(Box<Restore>),
    /// Make a cluster of one from the only copy left: the last resort
    ///
    /// For a cluster whose other members are lost for good. First says what this copy has and what may be
    /// lost, and asks for the cluster's name as a confirmation. Then makes a new data directory with
    /// everything that the copy has, also the entries that are not known to be committed. The files of the copy
    /// are kept, and no node can start on them meanwhile.
    #[command(after_help = "\
If two or more copies are left, back up the one with the newest data, and restore the
backup: 'quorate-server check DIR' shows the last entry of each and its term.

Exit codes:
  0  done
  1  failed, or the copy is damaged
  2  usage error, or not confirmed: nothing was changed
  3  a node runs on the directory")]
    Recover(Recover),
    /// Make the TLS certificates for nodes and clients
    #[cfg(feature = "tls")]
    Certificates(Certificates),
    #[command(flatten)]
    Reference(Reference),
}

#[derive(Args, Debug)]
pub(super) struct Dump {
    /// A node's data directory or settings file (*.toml), or a backup: a directory, a tar file, or - for standard input.
    dir: PathBuf,
    /// The first entry to print [default: the first there is].
    #[arg(long, value_name = "INDEX")]
    from: Option<Index>,
    /// The last entry to print [default: the last there is].
    #[arg(long, value_name = "INDEX")]
    to: Option<Index>,
    /// Print segments, batches and truncations too, and entries that a later truncation removed.
    #[arg(long)]
    batches: bool,
    /// Print the records of the newest checkpoint, or of the one at INDEX, instead of log entries.
    #[arg(long, value_name = "INDEX", num_args = 0..=1, conflicts_with_all = ["from", "to", "batches"])]
    checkpoint: Option<Option<Index>>,
    /// Print keys and values as a whole, instead of their first 64 bytes, and the results that client
    /// sessions keep.
    #[arg(long)]
    full: bool,
}

impl Tool {
    /// The configuration file, if the tool uses settings.
    pub(super) fn configuration(&self) -> Option<&Path> {
        match self {
            Self::Restore(restore) => restore.config.as_deref(),
            _ => None,
        }
    }
}

/// Runs a tool. Prints the remarks on settings only if the tool uses settings.
pub(super) fn run(
    tool: Tool,
    remarks: &[String],
    configuration: &Configuration,
    disk: &Arc<dyn Disk>,
) -> ExitCode {
    if matches!(tool, Tool::Restore(_)) {
        remarks.iter().for_each(|remark| message::say(PROGRAM, remark));
    }
    let done = match tool {
        Tool::Local(cluster) => Ok(local::run(&cluster)),
        Tool::Check(check) => check::run(&check, disk),
        Tool::Dump(dump) => run_dump(&dump, disk),
        Tool::Export(export) => export::run(&export, disk),
        Tool::Backup(backup) => backup::run(&backup, disk),
        Tool::Restore(restore) => restore::run(*restore, configuration, disk),
        Tool::Recover(recover) => recover::run(&recover, disk),
        #[cfg(feature = "tls")]
        Tool::Certificates(tool) => {
            certificates::run(&tool).and_then(|text| report(&text, ExitCode::SUCCESS))
        }
        Tool::Reference(reference) => run_reference(&reference),
    };
    match done {
        Ok(code) => code,
        // The output may go to a program that ends early, such as `head`. As in other tools, this is not an
        // error.
        Err(OfflineError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::SUCCESS,
        Err(error) => fail(&error, error.exit_code()),
    }
}

fn run_reference(reference: &Reference) -> Result<ExitCode, OfflineError> {
    match reference.render::<Command>() {
        Ok(text) => print(text).map(|()| ExitCode::SUCCESS),
        Err(error) => Ok(fail(&error, EXIT_WRONG_SETTING)),
    }
}

fn print(text: impl AsRef<[u8]>) -> Result<(), OfflineError> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_ref())?;
    Ok(out.flush()?)
}

/// Prints a text and returns `code`, even if the program that reads the output has ended.
fn print_and(text: &str, code: ExitCode) -> Result<ExitCode, OfflineError> {
    match print(text) {
        Err(OfflineError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(code),
        printed => printed.map(|()| code),
    }
}

/// Like [`print_and`], but wraps long lines if the output is a terminal.
fn report(text: &str, code: ExitCode) -> Result<ExitCode, OfflineError> {
    if io::stdout().is_terminal() { print_and(&fit(text), code) } else { print_and(text, code) }
}

/// Quotes a text for a shell, if necessary.
fn quoted(text: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_./:,@%+=".contains(character);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

fn warn_of(doubt: Option<Doubt>) {
    if let Some(doubt) = doubt {
        message::say(PROGRAM, format_args!("warning: {}", describe_doubt(doubt)));
    }
}

fn run_dump(dump: &Dump, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    let from = dump.from.unwrap_or(1);
    let to = dump.to.unwrap_or(Index::MAX);
    if from > to {
        return Err(OfflineError::WrongUse(format!("--from {from} is after --to {to}")));
    }
    let given = Input::open_as_given(disk, &dump.dir, &usual_scratch())?;
    for index in [dump.from, dump.to, dump.checkpoint.flatten()].into_iter().flatten() {
        refuse_ambiguous_index(&*given.disk, &given.path, index)?;
    }
    let Input { disk, path } = given.newest()?;
    if let Err(DirectoryError::InUse { holder, .. }) = SharedLock::take(&*disk, &path) {
        message::say(
            PROGRAM,
            format_args!("the directory is in use by {holder}: the latest writes may look damaged"),
        );
    }
    let settings = DumpSettings {
        entries: from..=to,
        batches: dump.batches,
        full: dump.full,
        checkpoint: dump.checkpoint,
    };
    let mut out = BufWriter::new(io::stdout().lock());
    let damaged = offline::dump(&*disk, &path, &settings, &mut out)?;
    out.flush()?;
    if damaged == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    Ok(fail(
        &format!("damaged parts: {damaged}; see the lines that begin with !!, or run 'quorate-server check'"),
        EXIT_FAILURE,
    ))
}
