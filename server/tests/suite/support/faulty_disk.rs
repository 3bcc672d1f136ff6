//! The machine's disk, with faults that a test can begin and end at any time.

use std::io::{self, PipeWriter};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::{env, process, thread};

use quorate_server::disk::{Call, Disk, Hook, RealDisk};
use rustix::io::Errno;

use super::{Server, command, wait_for};

/// A fault of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// Only the next sync fails with EIO. Afterwards the kernel considers the pages clean, so later syncs
    /// succeed.
    SyncFailsOnce,
    /// Every sync fails with EIO.
    SyncFails,
    /// There is no space for new files, new names or bytes beyond a file's end. Existing bytes can be
    /// overwritten.
    Full,
    /// Every change fails with EROFS.
    ReadOnly,
    /// Syncs do not return until the fault ends.
    Hung,
    /// Every sync panics, like a bug in the program.
    Panic,
}

#[derive(Debug, Default)]
struct State {
    fault: Option<Fault>,
    /// The fault only applies to files whose path contains this.
    part: &'static str,
    /// Number of calls that the fault has hit since it began.
    hits: u64,
}

/// All clones share the same faults.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultyDisk {
    shared: Arc<(Mutex<State>, Condvar)>,
}

impl FaultyDisk {
    pub(crate) fn begin(&self, fault: Fault) {
        self.begin_at(fault, "");
    }

    /// Begins a fault for files and directories whose path contains `part`.
    pub(crate) fn begin_at(&self, fault: Fault, part: &'static str) {
        *self.state() = State { fault: Some(fault), part, hits: 0 };
    }

    pub(crate) fn end(&self) {
        self.state().fault = None;
        self.shared.1.notify_all();
    }

    /// Waits until the fault has hit a call.
    pub(crate) fn wait_hit(&self) {
        wait_for("a call that the fault hits", || (self.state().hits > 0).then_some(()));
    }

    pub(crate) fn assert_hit(&self) {
        assert!(self.state().hits > 0, "the fault did not happen");
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.0.lock().unwrap()
    }

    /// The fault, if it applies to this file.
    fn fault(&self, path: &Path) -> Option<Fault> {
        let state = self.state();
        state.fault.filter(|_| path.to_str().unwrap().contains(state.part))
    }

    fn fail(&self, errno: Errno) -> io::Result<()> {
        self.state().hits += 1;
        Err(errno.into())
    }

    /// Called before every change. `grows` says whether the change needs space.
    fn change(&self, path: &Path, grows: bool) -> io::Result<()> {
        match self.fault(path) {
            Some(Fault::Full) if grows => self.fail(Errno::NOSPC),
            Some(Fault::ReadOnly) => self.fail(Errno::ROFS),
            _ => Ok(()),
        }
    }

    fn sync(&self, path: &Path) -> io::Result<()> {
        match self.fault(path) {
            Some(Fault::SyncFailsOnce) => {
                self.state().fault = None;
                self.fail(Errno::IO)
            }
            Some(Fault::SyncFails) => self.fail(Errno::IO),
            Some(Fault::Panic) => panic!("a fault that a test has made"),
            Some(Fault::Hung) => {
                let mut state = self.state();
                state.hits += 1;
                let hung = |state: &mut State| state.fault == Some(Fault::Hung);
                drop(self.shared.1.wait_while(state, hung).unwrap());
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Hook for FaultyDisk {
    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(
        &self,
        call: Call<'_>,
        path: &Path,
        mut pass: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        match call {
            Call::Create => self.change(path, true)?,
            Call::CreateDirectory if !path.is_dir() => self.change(path, true)?,
            // Files are opened for writing, too.
            Call::Open if path.exists() => self.change(path, false)?,
            Call::Remove => self.change(path, false)?,
            Call::Rename(to) => self.change(to, false)?,
            Call::Write(file, end) | Call::SetLength(file, end) | Call::Allocate(file, end) => {
                self.change(path, end > file.length()?)?;
            }
            Call::Sync => self.sync(path)?,
            // With this path, a fault can apply to the directory and not to its files.
            Call::SyncDirectory => self.sync(&path.join("."))?,
            Call::Lock => {
                self.change(path, !path.exists())?;
                // If another test starts a program, that program holds the lock of a server that has just ended
                // until it runs.
                return Ok(wait_for("the lock of the last server", || pass().ok()));
            }
            _ => {}
        }
        pass()
    }
}

/// Environment variable with the address at which the started process must listen.
const IS_SERVER_AT: &str = "TEST_IS_SERVER_AT";

/// Starts the test's own program again, as a server. Its disk gets the fault when the returned handle is
/// dropped. The new process runs the calling test, which must therefore begin with [`serve_if_told`].
pub(crate) fn server_with_fault(
    address: &str,
    directory: &Path,
    start: impl FnOnce(Command) -> Server,
) -> (Server, PipeWriter) {
    let mut command = command(env::current_exe().unwrap().to_str().unwrap());
    let test = thread::current().name().unwrap().to_owned();
    command
        .args(["--include-ignored", "--exact", &test, "--nocapture"])
        .env(IS_SERVER_AT, address)
        .current_dir(directory);
    let (reader, trigger) = io::pipe().unwrap();
    (
        start({
            command.stdin(reader);
            command
        }),
        trigger,
    )
}

/// Runs the server, in the process that [`server_with_fault`] has started, and never returns there. Returns
/// at once in any other process.
pub(crate) fn serve_if_told(fault: Fault) {
    let Some(address) = env::var_os(IS_SERVER_AT) else { return };
    let disk = FaultyDisk::default();
    let faults = disk.clone();
    thread::spawn(move || {
        // The other process sends no data. This call returns when the other process closes the pipe.
        io::stdin().read_line(&mut String::new()).unwrap();
        faults.begin(fault);
        faults.wait_hit();
        eprintln!("the disk has its fault");
    });
    _ = quorate_server::cli::run_with_disk(
        ["quorate-server".into(), "--listen".into(), address],
        Arc::new(disk),
    );
    // An exit code that no test has.
    process::exit(7);
}
