//! `quorate-server check`: of a data directory, a backup, or all that a schedule has archived.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_command_line::duration;

use super::input::{Input, usual_scratch};
use super::{print_and, report};
use crate::cli::EXIT_FAILURE;
use crate::cli::report::describe_check;
use crate::storage::disk::Disk;
use crate::tools::offline::archive::{Later, has_later_entries};
use crate::tools::offline::{self, Checked, Finding, Manifest, OfflineError, Severity, display_time};

#[derive(Args, Debug)]
pub(in crate::cli) struct Check {
    /// A node's data directory or settings file (*.toml), or a backup: a directory, a tar file, or - for standard input.
    dir: PathBuf,
    /// The output format.
    #[arg(long, value_enum, default_value = "text")]
    format: Format,
    /// Only check that the entries of 'backup --follow' are at most this far behind, for example 5m. The time for which
    /// the node has been cut off counts, too. This reads no data, so an alert can run it every minute. It prints only text.
    #[arg(long, value_name = "DURATION", value_parser = lag, conflicts_with = "format")]
    max_lag: Option<Duration>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Format {
    Text,
    Json,
}

fn lag(text: &str) -> Result<Duration, String> {
    duration::parse(text, 365 * 24)
}

pub(super) fn run(check: &Check, disk: &Arc<dyn Disk>) -> Result<ExitCode, OfflineError> {
    let given = Input::open_as_given(disk, &check.dir, &usual_scratch())?;
    if let Some(lag_max) = check.max_lag {
        return check_lag(&*given.disk, &given.path, lag_max);
    }
    let given_path = given.path.clone();
    let Input { disk, path } = given.newest()?;
    let mut checked = offline::check(&*disk, &path)?;
    if path != given_path {
        checked.archive.get_or_insert_default();
        let others =
            offline::scheduled_backups(&*disk, &given_path)?.into_iter().filter(|other| *other != path);
        others.rev().for_each(|other| add_other_backup(&mut checked, &*disk, &other));
    }
    let code = if checked.ok { ExitCode::SUCCESS } else { EXIT_FAILURE.into() };
    match check.format {
        Format::Text => report(&describe_check(&checked), code),
        Format::Json => {
            let text = serde_json::to_string_pretty(&checked).expect("all keys of a report are names");
            print_and(&(text + "\n"), code)
        }
    }
}

/// Adds what another backup of the schedule can restore, and what is wrong with it, if it has later entries.
fn add_other_backup(checked: &mut Checked, disk: &dyn Disk, path: &Path) {
    if !has_later_entries(disk, path) {
        return;
    }
    let other = offline::check(disk, path);
    // The schedule may have removed them during the check.
    if !has_later_entries(disk, path) {
        return;
    }
    let wrong = |file: &str, what| Finding {
        severity: Severity::Wrong,
        file: file.into(),
        offset: None,
        what,
        act: "use another copy of this backup".into(),
    };
    let findings = match other {
        Ok(Checked { mut findings, archive, .. }) => {
            let mut archive = archive.unwrap_or_default();
            // With another backup after it, its end is a hole in the middle of the archive.
            findings.extend(archive.missing_end.take().map(|what| wrong("later", what)));
            checked.archive.get_or_insert_default().extend_back(archive);
            findings
        }
        Err(error) => vec![wrong("", error.to_string())],
    };
    let name = path.file_name().unwrap_or_default().display();
    for finding in findings.into_iter().filter(|finding| finding.severity == Severity::Wrong) {
        checked.ok = false;
        let file = format!("../{name}/{}", finding.file);
        let act = format!(
            "{}. If the schedule removed {name} while it was copied, delete it from the copy",
            finding.act
        );
        checked.findings.push(Finding { file, act, ..finding });
    }
}

fn check_lag(disk: &dyn Disk, path: &Path, lag_max: Duration) -> Result<ExitCode, OfflineError> {
    let later = match offline::existing_backup(disk, path)? {
        Some(backup) => Later::list(disk, &backup, &Manifest::load(disk, &backup)?)?,
        None => None,
    };
    let Some(later) = later else {
        let text = format!(
            "{} has no backup with later entries: run 'backup --every' with --follow, or read its log\n",
            path.display()
        );
        return report(&text, EXIT_FAILURE.into());
    };
    if let Some(problem) = later.first_missing() {
        return Err(problem.into());
    }
    let complete_at = later.progress.complete_at;
    // A time in the future would otherwise hide an archive that has stopped.
    let lag = Duration::from_secs(offline::now().abs_diff(complete_at));
    let state = format!("it has the writes up to {}", display_time(complete_at));
    match lag <= lag_max {
        true => {
            report(&format!("the archive is {} behind: {state}\n", duration::text(lag)), ExitCode::SUCCESS)
        }
        false => {
            let advice =
                "check that the node runs and has a leader, that 'backup --follow' runs, and read their logs";
            let text =
                format!("WRONG: the archive is {} behind: {state}\n    {advice}\n", duration::text(lag));
            report(&text, EXIT_FAILURE.into())
        }
    }
}
