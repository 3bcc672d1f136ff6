//! [`TokenFile`]: the file of `--out`.
//!
//! The token is on the disk before the cluster gets its hash. So no crash, signal or full disk can leave a user with a
//! token that nobody has.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::super::arguments::UsersChange;
use super::super::exit::{Exit, Failure};
use super::changes::Changed;

pub(super) struct TokenFile<'a> {
    path: &'a Path,
    token: &'a str,
}

impl<'a> TokenFile<'a> {
    /// Returns the file that a change names, if any. Fails if it exists.
    pub(super) fn of(change: &'a UsersChange, token: Option<&'a str>) -> Result<Option<Self>, Failure> {
        let (UsersChange::Add { out: Some(path), .. } | UsersChange::NewToken { out: Some(path), .. }) =
            change
        else {
            return Ok(None);
        };
        let wrong_use = |message| Err(Failure::new(Exit::WrongUse, message));
        let Some(token) = token else {
            return wrong_use("the user \"anonymous\" has no token: leave out --out");
        };
        if path.as_os_str() == "-" {
            return wrong_use("--out needs a file: without it, the token is printed");
        }
        let file = Self { path, token };
        match path.symlink_metadata() {
            Ok(_) => Err(file.failure(&ErrorKind::AlreadyExists.into())),
            Err(_) => Ok(Some(file)),
        }
    }

    /// Saves the token, and then makes the change. Removes the file again if the change is surely not made.
    pub(super) async fn save_before(
        &self,
        change: impl Future<Output = Result<Changed, Failure>>,
    ) -> Result<Changed, Failure> {
        let created = File::options().write(true).create_new(true).mode(0o600).open(self.path);
        let changed = match self.write(created.map_err(|error| self.failure(&error))?) {
            Ok(()) => change.await,
            Err(error) => Err(self.failure(&error)),
        };
        match changed {
            Ok(Changed::Token { name, .. }) => Ok(Changed::SavedToken { name, file: self.path.into() }),
            Err(Failure { exit, .. }) if exit != Exit::Unknown => {
                _ = fs::remove_file(self.path);
                changed
            }
            changed => changed,
        }
    }

    /// What to do if the outcome of the change is unknown.
    pub(super) fn advice(&self) -> String {
        let path = self.path.display();
        format!(
            "once the cluster takes writes, `quorate --token-file {path} status` shows whether it was made: remove \
             {path} only if its token is refused"
        )
    }

    fn write(&self, mut file: File) -> io::Result<()> {
        file.write_all(format!("{}\n", self.token).as_bytes())?;
        file.sync_all()?;
        // Some file systems cannot sync a directory, and a user may lack the permission to open it.
        _ = File::open(Path::new(".").join(self.path).with_file_name("."))
            .and_then(|parent| parent.sync_all());
        Ok(())
    }

    fn failure(&self, error: &io::Error) -> Failure {
        let path = self.path.display();
        let why = match error.kind() {
            ErrorKind::AlreadyExists => {
                format!("{path} exists already: choose another name, or move that file away")
            }
            _ => format!("{path} cannot be written: {error}"),
        };
        Failure::new(Exit::Refused, format!("no token was made, because {why}"))
    }
}
