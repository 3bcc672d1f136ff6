//! The hidden subcommand `node`: a server process of a cluster that this program started.
//!
//! `bench-harness node PARENT SYNC-DELAY SERVER-ARGUMENTS…` runs a server until the process PARENT ends. The
//! kernel then kills the server. So no node outlives its harness, even if the harness itself is killed.
//!
//! SYNC-DELAY is a file that can slow the node's disk. It holds the number of microseconds that are added to
//! every sync. Without this file, syncs are not slowed. The node reads the file every [`SYNC_DELAY_POLL`], so
//! it has to be replaced atomically.
//!
//! `--volume=LIMITS` among the server's arguments puts the node on an emulated [`Volume`]. While the file beside
//! SYNC-DELAY with the extension `volume` holds other limits, those apply.

mod budget;
mod volume;

use std::ffi::{OsStr, OsString};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_command_line::{message, platform};
use quorate_server::disk::{DelayedDisk, Disk, RealDisk, SyncDelay};
use rustix::process::{Pid, Signal, getppid};

use crate::model::plan::Volume;
use volume::VolumeDisk;

/// Name of the subcommand.
pub const SUBCOMMAND: &str = "node";

/// How often a node reads the file with its sync delay.
pub const SYNC_DELAY_POLL: Duration = Duration::from_millis(20);

/// Runs a server until it is told to stop or the harness ends.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let [parent, sync_delay, arguments @ ..] = arguments else {
        message::say(
            SUBCOMMAND,
            "this command is for the harness itself: start a server with quorate-server",
        );
        return ExitCode::from(2);
    };
    if let Err(error) = end_with(parent, Signal::KILL) {
        message::say(
            SUBCOMMAND,
            format!(
                "this node does not start, as the kernel could not end it together with the harness: {error}"
            ),
        );
        return ExitCode::FAILURE;
    }
    let (volume, arguments) = match split_volume(arguments) {
        Ok(split) => split,
        Err(error) => {
            message::say(SUBCOMMAND, error);
            return ExitCode::from(2);
        }
    };
    let volume = volume.map(VolumeDisk::new);
    let delay = match follow_faults(sync_delay.into(), volume.clone()) {
        Ok(delay) => delay,
        Err(error) => {
            message::say(
                SUBCOMMAND,
                format!("this node does not start, as the speed of its disk cannot be set: {error}"),
            );
            return ExitCode::FAILURE;
        }
    };
    let disk: Arc<dyn Disk> = match volume {
        Some(volume) => Arc::new(volume),
        None => Arc::new(RealDisk),
    };
    quorate_server::cli::run_with_disk(
        std::iter::once("quorate-server".into()).chain(arguments),
        Arc::new(DelayedDisk::new(disk, delay)),
    )
}

/// Separates the volume from the arguments that the server knows.
fn split_volume(arguments: &[OsString]) -> Result<(Option<Volume>, Vec<OsString>), String> {
    let (mut volume, mut rest) = (None, Vec::new());
    for argument in arguments {
        match argument.to_str().and_then(|argument| argument.strip_prefix("--volume=")) {
            Some(text) => volume = Some(text.parse()?),
            None => rest.push(argument.clone()),
        }
    }
    Ok((volume, rest))
}

/// Asks the kernel to send this process a signal when its parent process ends. Fails if the parent has
/// already ended, or if its process id is not `parent`.
pub(crate) fn end_with(parent: &OsStr, signal: Signal) -> Result<(), String> {
    platform::signal_at_end_of_parent(signal).map_err(|error| error.to_string())?;
    // If the parent ended before this request, the kernel sends no signal. So check that the parent still
    // runs.
    let now = getppid().map(Pid::as_raw_pid);
    match parent.to_str().and_then(|pid| pid.parse::<i32>().ok()) {
        Some(expected) if now == Some(expected) => Ok(()),
        _ => Err(format!(
            "the harness (process {}) has ended, or did not start this process: run the harness again",
            parent.to_string_lossy()
        )),
    }
}

/// The file with the limits that a fault has given a node's volume.
pub(super) fn volume_file(sync_delay_file: &Path) -> PathBuf {
    sync_delay_file.with_extension("volume")
}

/// Reads the sync delay and the volume's limits, and starts a thread that keeps them up to date until the process ends.
fn follow_faults(file: PathBuf, volume: Option<VolumeDisk>) -> io::Result<SyncDelay> {
    let delay = SyncDelay::new(Duration::ZERO);
    let followed = delay.clone();
    let update = move || -> io::Result<()> {
        followed.set(read_sync_delay(&file)?);
        volume.iter().try_for_each(|disk| read(&volume_file(&file)).map(|limits| disk.limit(limits)))
    };
    update()?;
    let follow = move || loop {
        thread::sleep(SYNC_DELAY_POLL);
        if let Err(error) = update() {
            return message::say(
                SUBCOMMAND,
                format!("the speed of this node's disk no longer changes: {error}"),
            );
        }
    };
    thread::Builder::new().name("sync-delay".to_owned()).spawn(follow)?;
    Ok(delay)
}

/// Reads the delay from the file. Zero if there is no file.
fn read_sync_delay(file: &Path) -> io::Result<Duration> {
    Ok(Duration::from_micros(read(file)?.unwrap_or(0)))
}

/// Parses the content of a file. None if the file is empty or missing.
fn read<T: FromStr<Err: Display>>(file: &Path) -> io::Result<Option<T>> {
    let failed =
        |error: &dyn Display| io::Error::other(format!("{} cannot be read ({error})", file.display()));
    match std::fs::read_to_string(file) {
        Ok(text) if text.is_empty() => Ok(None),
        Ok(text) => text.trim().parse().map(Some).map_err(|error| failed(&error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_delay_is_as_the_file_says_and_none_without_one() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("node-1.sync-delay");
        assert_eq!(read_sync_delay(&file).unwrap(), Duration::ZERO);
        std::fs::write(&file, "1500").unwrap();
        assert_eq!(read_sync_delay(&file).unwrap(), Duration::from_micros(1500));
        std::fs::write(&file, "soon").unwrap();
        assert!(read_sync_delay(&file).is_err());
    }

    #[test]
    fn the_server_gets_all_arguments_but_the_volume() {
        let split = split_volume(&["--id".into(), "1".into(), "--volume=cloud".into()]);
        assert_eq!(split, Ok((Some(Volume::CLOUD), vec!["--id".into(), "1".into()])));
        assert!(split_volume(&["--volume=fast".into()]).is_err());
    }
}
