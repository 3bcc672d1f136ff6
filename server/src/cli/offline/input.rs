//! What the paths that the tools take can stand for.

use std::env;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_command_line::message;
use quorate_protocol::Index;

use super::quoted;
use crate::cli::PROGRAM;
use crate::cli::configuration::Configuration;
use crate::storage::directory::{IDENTITY, Replacement, failed};
use crate::storage::disk::{Disk, DiskFile};
use crate::tools::offline::archive::{Before, choose_backup};
use crate::tools::offline::{OfflineError, TarFile, existing_backup, scheduled_backups};

/// Stands for standard input or output.
pub(super) const STANDARD: &str = "-";

/// A directory or a tar file.
pub(super) struct Input {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
}

impl Input {
    /// Chooses the backup that has the state before a moment, or else the newest. Also returns the first entry that is
    /// not a part of that state.
    pub(super) fn choose(self, before: Option<Before>) -> Result<(Self, Option<Index>), OfflineError> {
        let Some(before) = before else { return Ok((self.newest()?, None)) };
        let (path, index) = choose_backup(&*self.disk, &self.path, before)?;
        if path != self.path {
            message::say(PROGRAM, format_args!("reading the backup {}", path.display()));
        }
        Ok((Self { path, ..self }, Some(index)))
    }

    /// The tools read their files more than once. So a pipe is copied to a file without a name in `scratch`.
    pub(super) fn open_as_given(
        disk: &Arc<dyn Disk>,
        path: &Path,
        scratch: &Path,
    ) -> Result<Self, OfflineError> {
        let (file, path) = if path.as_os_str() == STANDARD {
            (io::stdin().as_fd().try_clone_to_owned().map(File::from), Path::new("standard input"))
        } else if path.extension().is_some_and(|extension| extension == "toml") {
            return Ok(Self { disk: disk.clone(), path: data_directory(path)? });
        } else if path.metadata().is_ok_and(|metadata| !metadata.is_dir()) {
            (File::open(path), path)
        } else if let Some(tar_file) = path.parent().filter(|parent| parent.is_file()) {
            // The messages name one of several backups in a tar file in this way.
            return Ok(Self { path: path.into(), ..Self::open_as_given(disk, tar_file, scratch)? });
        } else {
            return Ok(Self { disk: disk.clone(), path: path.into() });
        };
        let mut file = file.map_err(failed("open", path))?;
        if file.is_terminal() {
            return Err(OfflineError::WrongUse(
                "a terminal carries no tar file: add '< FILE', or use a pipe".into(),
            ));
        }
        if !file.metadata().is_ok_and(|metadata| metadata.is_file()) {
            let copied = buffer(file, scratch);
            let advised =
                |error: io::Error| io::Error::new(error.kind(), format!("{error}; a file needs no buffer"));
            file = copied.map_err(advised).map_err(failed("buffer the pipe in", scratch))?;
        }
        refuse_compressed(&file, path)?;
        Ok(Self { disk: Arc::new(TarFile::read(file, path)?), path: path.into() })
    }

    /// The directory of a schedule stands for its newest good backup.
    pub(super) fn newest(self) -> Result<Self, OfflineError> {
        let Some(path) = existing_backup(&*self.disk, &self.path)?.filter(|path| *path != self.path) else {
            return Ok(self);
        };
        for skipped in scheduled_backups(&*self.disk, &self.path)?.iter().filter(|other| **other > path) {
            message::say(
                PROGRAM,
                format_args!("warning: {} is newer, but lacks files or parts of them", skipped.display()),
            );
        }
        message::say(PROGRAM, format_args!("reading the backup {}, the newest complete one", path.display()));
        Ok(Self { path, ..self })
    }
}

/// Where a pipe is buffered if there is no better place. /tmp is often in memory.
pub(super) fn usual_scratch() -> PathBuf {
    env::var_os("TMPDIR").filter(|directory| !directory.is_empty()).unwrap_or("/var/tmp".into()).into()
}

/// Copies a pipe to a temporary file. Of anything but a tar file, only the first block is read, which explains the error.
fn buffer(mut pipe: File, scratch: &Path) -> io::Result<File> {
    let mut copy = tempfile::tempfile_in(scratch)?;
    io::copy(&mut (&mut pipe).take(TarFile::BLOCK_BYTES), &mut copy)?;
    if TarFile::has_magic(&copy) {
        io::copy(&mut pipe, &mut copy)?;
    }
    Ok(copy)
}

/// The magic numbers are from RFC 1952 and RFC 8878. `pzstd` begins with a skippable frame.
fn refuse_compressed(file: &File, path: &Path) -> Result<(), OfflineError> {
    let mut magic = [0; 4];
    let (format, reader) = match file.read_exact_at(&mut magic, 0).map(|()| magic) {
        Ok([0x1f, 0x8b, ..]) => ("gzip", "zcat"),
        Ok([0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18]) => ("zstd", "zstdcat"),
        _ => return Ok(()),
    };
    let name = path.display().to_string();
    let argument = if path.is_file() { quoted(&name) } else { "FILE".into() };
    Err(OfflineError::WrongUse(format!(
        "{name} is compressed with {format}: put '{reader} {argument} |' before this command, and give - as the backup"
    )))
}

/// The data directory that a settings file names. Any other path is returned as it is.
pub(super) fn data_directory(path: &Path) -> Result<PathBuf, OfflineError> {
    if path.is_dir() || !path.exists() && path.extension().is_none_or(|extension| extension != "toml") {
        return Ok(path.into());
    }
    let settings = Configuration::read(path).map_err(|error| OfflineError::WrongUse(error.to_string()))?;
    // A file that names a directory says which node is meant, whatever the variable of another node says.
    let variable =
        env::var_os("QUORATE_DATA").filter(|data| !data.is_empty() && settings.value("data").is_none());
    Ok(variable.map_or_else(|| settings.data(), PathBuf::from))
}

/// Begins to replace the data of a node.
pub(super) fn replace<'a>(disk: &'a dyn Disk, data: &'a Path) -> Result<Replacement<'a>, OfflineError> {
    check_owner(data)?;
    Ok(Replacement::begin(disk, data)?)
}

/// Fails if the node could not read the files that this process makes.
pub(super) fn check_owner(data: &Path) -> Result<(), OfflineError> {
    let owner =
        data.join(IDENTITY).metadata().or_else(|_| data.metadata()).map_or(0, |metadata| metadata.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        let data = data.display();
        return Err(OfflineError::WrongUse(format!(
            "{data} belongs to user {owner}: run this as that user, not as root"
        )));
    }
    Ok(())
}
