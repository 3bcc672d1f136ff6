//! `quorate-server backup`: to a directory, to standard output, or by schedule.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quorate_command_line::{duration, message};

use super::input::{STANDARD, data_directory};
use super::{report, warn_of};
use crate::cli::report::{describe_manifest, describe_skipped};
use crate::cli::{EXIT_FAILURE, PROGRAM, fail, schedule};
use crate::storage::directory::failed;
use crate::storage::disk::Disk;
use crate::tools::offline::archive::has_later_entries;
use crate::tools::offline::{self, Backup, Doubt, Manifest, OfflineError, Original};

const BUFFER_BYTES: usize = 1 << 20;

#[derive(Args, Debug)]
pub(in crate::cli) struct BackUp {
    /// The node's data directory or settings file. If TO is -, also a backup, or the directory of --every for its
    /// newest good one.
    dir: PathBuf,
    /// The directory for the backup; must be empty or absent. - writes a tar file to standard output. With
    /// --every, the directory for all backups.
    to: PathBuf,
    /// Make a backup whenever the newest one is this old, for example 30m, 6h or 1d.
    #[arg(long, value_name = "INTERVAL", value_parser = interval)]
    every: Option<Duration>,
    /// The number of backups to keep with --every. Older ones stay, too, if they are of another cluster or
    /// hold more than the newer ones.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 7,
        requires = "every",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    keep: u32,
    /// With --every, also copy the committed entries every 5 s, so that any time can be restored.
    #[arg(long, requires = "every")]
    follow: bool,
    /// With --every, make a backup only if one is due, and then end. With --follow, also copy the new entries
    /// once. This is for cron.
    #[arg(long, requires = "every")]
    once: bool,
    /// Begin as far back as the node's log reaches, for 'export --before'. The backup is larger then.
    #[arg(long, conflicts_with = "every")]
    history: bool,
}

/// Reads the time between two backups: at most a year.
fn interval(text: &str) -> Result<Duration, String> {
    duration::parse(text, 365 * 24)
}

pub(super) fn run(backup: &BackUp, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    let from = match data_directory(&backup.dir) {
        // After a usage error, systemd would not try again when the file is corrected.
        Err(error) if backup.every.is_some() => return Ok(fail(&error, EXIT_FAILURE)),
        from => from?,
    };
    let (from, to) = (&from, &backup.to);
    match (backup.every, to.as_os_str() == STANDARD) {
        (Some(_), true) => Err(OfflineError::WrongUse("--every needs a directory, not -".into())),
        (Some(every), false) => {
            let BackUp { keep, once, follow, .. } = *backup;
            Ok(schedule::run(disk, from, to, schedule::Options { every, keep: keep as usize, once, follow }))
        }
        (None, true) => stream(&**disk, from, backup.history).map(|()| ExitCode::SUCCESS),
        (None, false) => {
            let manifest = make(&**disk, from, backup.history, |original| original.copy_to(to))?;
            if to.extension().is_some_and(|extension| extension == "tar") {
                message::say(PROGRAM, "this backup is a directory: for a tar file, write '- > FILE'");
            }
            report(&format!("backup {}\n{}", to.display(), describe_manifest(&manifest)), ExitCode::SUCCESS)
        }
    }
}

fn stream(disk: &dyn Disk, from: &Path, with_history: bool) -> Result<(), OfflineError> {
    // `Stdout` would search all bytes for line ends.
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if file.is_terminal() {
        let why =
            "a terminal would damage the tar file: add '> FILE', and leave out -t of ssh, docker or kubectl";
        return Err(OfflineError::WrongUse(why.into()));
    }
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, &file);
    let mut later = "";
    let manifest = match offline::existing_backup(disk, from)? {
        Some(backup) => {
            if backup != from {
                message::say(
                    PROGRAM,
                    format_args!("reading the backup {}, the newest complete one", backup.display()),
                );
            }
            if has_later_entries(disk, &backup) {
                later =
                    "The later entries follow these: 'quorate-server check' says which times they restore.\n";
            }
            warn_of(Doubt::load(disk, &backup));
            offline::pack(disk, &backup, &mut out)?
        }
        None => make(disk, from, with_history, |original| original.stream(&mut out))?,
    };
    if file.metadata().is_ok_and(|metadata| metadata.is_file()) {
        file.sync_all().map_err(failed("sync", "standard output".as_ref()))?;
    }
    _ = write!(io::stderr(), "backup to standard output\n{}{later}", describe_manifest(&manifest));
    Ok(())
}

fn make(
    disk: &dyn Disk,
    from: &Path,
    with_history: bool,
    copy: impl FnOnce(&Original<'_>) -> Result<Backup, OfflineError>,
) -> Result<Manifest, OfflineError> {
    let mut original = Original::find(disk, from)?;
    original.with_history = with_history;
    let Backup { manifest, passed_over } = copy(&original)?;
    passed_over.iter().for_each(|skipped| message::say(PROGRAM, describe_skipped(skipped)));
    if let Some(problem) = original.history_problem.take() {
        let first = manifest.checkpoint_index() + 1;
        let reach = format!("this backup has all data, but reaches back only to --before {first}");
        message::say(PROGRAM, format!("{reach}, as an older file cannot be used: {problem}"));
    }
    warn_of(original.doubt);
    Ok(manifest)
}
