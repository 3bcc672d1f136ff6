//! A disk for tests. It passes operations on to the real disk, records those that change something, and can
//! make one of them fail. Syncs are only recorded, because no test simulates a power cut with this disk.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::storage::disk::{Call, Disk, Hook, RealDisk};

/// The real disk, with a record of all operations that change something.
#[derive(Clone, Debug, Default)]
pub(crate) struct TraceDisk(Arc<Mutex<Trace>>);

#[derive(Debug, Default)]
struct Trace {
    operations: Vec<String>,
    fault: Option<(String, io::ErrorKind)>,
}

impl TraceDisk {
    /// Returns the recorded operations, for example "write vote-a", and clears the record.
    pub(crate) fn take_operations(&self) -> Vec<String> {
        std::mem::take(&mut self.trace().operations)
    }

    /// Makes an operation fail from now on. `operation` names it as in the record, for example "write
    /// vote-a".
    pub(crate) fn fail(&self, operation: &str, kind: io::ErrorKind) {
        self.trace().fault = Some((operation.to_owned(), kind));
    }

    fn trace(&self) -> MutexGuard<'_, Trace> {
        self.0.lock().unwrap()
    }

    fn note(&self, verb: &str, path: &Path) -> io::Result<()> {
        let operation = format!("{verb} {}", name(path));
        let mut trace = self.trace();
        let failed = trace.fault.as_ref().filter(|(fault, _)| *fault == operation).map(|(_, kind)| *kind);
        trace.operations.push(operation);
        failed.map_or(Ok(()), |kind| Err(kind.into()))
    }
}

/// The name under which a path is recorded: its last component, if it has one.
pub(crate) fn name(path: &Path) -> String {
    path.file_name().unwrap_or(path.as_os_str()).to_str().unwrap().to_owned()
}

impl Hook for TraceDisk {
    const SYNCS: bool = false;

    fn inner(&self) -> &dyn Disk {
        &RealDisk
    }

    fn around<T>(
        &self,
        call: Call<'_>,
        path: &Path,
        mut pass: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let verb = match call {
            _ if path.ends_with(super::LOCK) => return pass(),
            Call::Create => "create",
            Call::Rename(_) => "rename",
            Call::Remove => "remove",
            Call::SyncDirectory => "sync directory",
            Call::Write(..) => "write",
            Call::Sync => "sync",
            Call::SetLength(..) => "set length",
            Call::Allocate(..) => "allocate",
            _ => return pass(),
        };
        self.note(verb, path)?;
        pass()
    }
}
